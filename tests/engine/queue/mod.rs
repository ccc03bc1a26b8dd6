//! Job queues.

mod attempts;
mod dead_letters;
mod jobs;
mod letter_workers;
mod order;
mod settings;
mod surprises;

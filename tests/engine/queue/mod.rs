//! Job queues.

mod attempts;
mod dead_letters;
mod jobs;
mod order;
mod settings;
mod surprises;

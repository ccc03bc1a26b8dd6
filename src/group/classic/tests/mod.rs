//! Tests of the classic group: its state tables, timers and records, and an exhaustive model check of all three
//! together.

mod client;
mod joins;
mod model;
mod random;
mod records;
mod replacements;
mod states;
mod test_group;
mod timers;
mod world;

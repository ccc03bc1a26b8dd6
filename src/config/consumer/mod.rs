//! [`ConsumerConfig`](settings::ConsumerConfig) and its value types: `settings` declares its keys, and `config` has its
//! handwritten methods.

pub(super) mod assignment_strategy;
pub(super) mod auto_offset_reset;
pub(super) mod close_options;
mod config;
pub(super) mod group_protocol;
pub(super) mod isolation_level;
pub(super) mod settings;
#[cfg(test)]
mod tests;

//! [`ProducerConfig`](settings::ProducerConfig) and its value types: `settings` declares its keys, `config` has its
//! handwritten methods, and `other_keys` handles the Kafka keys that have no field.

pub(super) mod acks;
mod config;
pub(super) mod linger;
mod other_keys;
pub(super) mod settings;
#[cfg(test)]
pub(super) mod tests;

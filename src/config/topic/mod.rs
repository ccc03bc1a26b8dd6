//! [`TopicConfig`](settings::TopicConfig) and its value types: `settings` declares its keys, and `config` has its
//! handwritten methods.

pub(super) mod cleanup_policy;
pub(super) mod compression;
pub(super) mod config;
mod explicit;
mod group_names;
pub(super) mod settings;
#[cfg(test)]
mod tests;

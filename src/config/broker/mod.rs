//! [`BrokerConfig`](settings::BrokerConfig): `settings` declares its keys, `config` has its handwritten methods, and
//! `group_checks` validates the group settings against each other.

pub(super) mod config;
mod group_checks;
pub(super) mod settings;
#[cfg(test)]
mod tests;

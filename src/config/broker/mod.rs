//! [`BrokerConfig`](settings::BrokerConfig): `settings` declares its keys, `config` has its handwritten methods,
//! `group_checks` validates the group settings against each other, and `replica` interprets those of the replica.

pub(super) mod config;
mod group_checks;
pub(super) mod replica;
pub(super) mod settings;
#[cfg(test)]
mod tests;

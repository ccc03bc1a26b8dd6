//! [`ShareConsumerConfig`](settings::ShareConsumerConfig) and its value types.

pub(super) mod modes;
pub(super) mod settings;

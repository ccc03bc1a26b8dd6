//! The settings of brokers, topics, producers and consumers, and their values. The manual has a [table](crate::manual::settings)
//! of all keys.

// One struct for each thing that is configured, made from one entry for each of Kafka's keys (`keys`). Setters never fail: a
// struct is checked once, where the engine takes it, or right away when it comes from properties.

mod acks;
mod assignment_strategy;
mod auto_offset_reset;
mod broker;
mod broker_groups;
mod broker_settings;
#[cfg(test)]
mod broker_tests;
mod cleanup_policy;
mod client_keys;
mod close_options;
mod consumer;
mod consumer_settings;
#[cfg(test)]
mod consumer_tests;
mod group_protocol;
mod isolation_level;
mod keys;
mod other_keys;
mod producer;
mod producer_keys;
mod producer_settings;
#[cfg(test)]
pub(crate) mod producer_tests;
#[cfg(any(feature = "server", test))]
#[cfg_attr(
    not(feature = "server"),
    expect(dead_code, unreachable_pub, reason = "the manual has its table in any case")
)]
mod server_settings;
#[cfg(test)]
mod settings_page_tests;
mod share_modes;
mod share_settings;
mod topic;
mod topic_compression;
mod topic_settings;
#[cfg(test)]
mod topic_tests;
mod typing;

pub use crate::types::{Compression, Durability, OnCorruption, ReadMode, TimestampType};
pub use acks::Acks;
pub use assignment_strategy::AssignmentStrategy;
pub use auto_offset_reset::AutoOffsetReset;
pub use broker::StoreFullPolicy;
pub use broker_settings::BrokerConfig;
pub use cleanup_policy::CleanupPolicy;
pub use client_keys::UnknownKey;
pub use close_options::{CloseOptions, GroupMembershipOperation};
pub use consumer_settings::ConsumerConfig;
pub use group_protocol::GroupProtocol;
pub use isolation_level::IsolationLevel;
pub use producer_settings::ProducerConfig;
#[cfg(feature = "server")]
pub use server_settings::{ClientAuth, ServerConfig};
pub use share_modes::{AcknowledgementMode, AcquireMode, ShareOrder, ShareTopicOrder};
pub use share_settings::ShareConsumerConfig;
pub use topic_compression::TopicCompression;
pub use topic_settings::TopicConfig;
pub(crate) use typing::mistakes;

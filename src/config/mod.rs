//! The settings of brokers, topics, producers and consumers, and their values. The manual has a [table](crate::manual::settings)
//! of all keys.

// Each configuration struct is generated from one entry per key (see `keys`). Setters never fail. A struct is validated
// once: when the engine receives it, or immediately if it is parsed from properties.

mod broker;
mod connection;
mod consumer;
mod keys;
mod producer;
#[cfg(any(feature = "server", test))]
#[cfg_attr(
    not(feature = "server"),
    expect(
        dead_code,
        unreachable_pub,
        reason = "without the feature, only the test that generates the settings page uses this module"
    )
)]
mod server;
#[cfg(test)]
mod settings_page_tests;
mod share;
mod topic;

pub use crate::types::{Compression, Durability, OnCorruption, ReadMode, TimestampType};
pub use broker::config::StoreFullPolicy;
pub(crate) use broker::replica::ReplicaLocation;
pub use broker::replica::S3Credentials;
#[cfg(feature = "s3")]
pub(crate) use broker::replica::{CredentialSource, S3Settings};
pub use broker::settings::BrokerConfig;
pub use connection::ConnectionConfig;
pub use consumer::assignment_strategy::AssignmentStrategy;
pub use consumer::auto_offset_reset::AutoOffsetReset;
pub use consumer::close_options::{CloseOptions, GroupMembershipOperation};
pub use consumer::group_protocol::GroupProtocol;
pub use consumer::isolation_level::IsolationLevel;
pub use consumer::settings::ConsumerConfig;
pub use keys::client::UnknownKey;
pub(crate) use keys::edit_distance::typo_distance;
pub(crate) use keys::invalid_config_error;
pub use producer::acks::Acks;
pub(crate) use producer::linger::DEFAULT_LINGER;
pub use producer::settings::ProducerConfig;
#[cfg(test)]
pub(crate) use producer::tests::capture_log;
#[cfg(feature = "server")]
pub use server::{ClientAuth, ServerConfig};
pub use share::modes::{AcknowledgementMode, AcquireMode, ShareOrder, ShareTopicOrder};
pub use share::settings::ShareConsumerConfig;
pub use topic::cleanup_policy::CleanupPolicy;
pub use topic::compression::TopicCompression;
pub use topic::settings::TopicConfig;

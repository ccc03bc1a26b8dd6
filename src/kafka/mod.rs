//! Clients for a Kafka cluster, and replication to and from one. Requires the feature `kafka`.
//!
//! - A [`Cluster`] creates producers, consumers and job queues that work on a Kafka cluster instead of a data directory.
//! - A [`Mirror`] replicates local topics to a cluster exactly once, or keeps local copies of a cluster's topics. Create one with
//!   [`Broker::mirror`](crate::Broker::mirror).
//!
//! [`manual::cluster`](crate::manual::cluster) explains both.

mod admin;
mod admin_route;
mod client;
mod corruption;
mod error_mapping;
mod failure;
#[allow(unsafe_code, reason = "one FFI call into librdkafka, with a SAFETY comment")]
mod flush;
#[allow(unsafe_code, reason = "two FFI calls into librdkafka, with SAFETY comments")]
mod headers;
mod mirror;
#[allow(unsafe_code, reason = "bindings that the rdkafka crate lacks, with SAFETY comments")]
mod native;
mod replication;
mod threads;
mod topic_fit;

pub use client::{Cluster, ClusterConfig};
pub use mirror::{MigrationNotice, Mirror, MirrorConfig, MirrorStats};

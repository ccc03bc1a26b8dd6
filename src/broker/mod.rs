//! The broker: owner of the data directory, the topics, the groups and the background threads.
//!
//! # In the data directory
//!
//! | name | content |
//! |---|---|
//! | `.lock` | locked while a broker has the directory open; holds its process id |
//! | `meta.properties` | Kafka's file that marks a data directory and names it |
//! | `.kafka_cleanshutdown` | there between a close in order and the next open |
//! | `thalweg.running` | there while a broker writes, see [`RunningMark`](crate::sys::RunningMark) |
//! | `thalweg.reserve`, `thalweg.reserve.0` and so on | space and inodes for making room on a full disk |
//! | topics and partitions | see [`crate::topic`] |

// First, because rustdoc shows methods in the order of these lines.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod broker;

mod administration;
mod backup;
#[cfg(feature = "simulation")]
mod by_hand;
mod compaction;
mod directory;
mod engine;
mod groups;
mod metrics;
#[cfg(test)]
mod no_inodes_tests;
mod producer_ids;
mod publisher;
mod read_only;
mod scheduled;
mod schemas;
mod share_groups;
mod stats;
mod tasks;
mod throttle;
mod topic_changes;
mod writable;

pub use broker::Broker;
pub use compaction::Compacted;
pub(crate) use engine::Engine;
#[cfg(feature = "kafka")]
pub(crate) use engine::MirrorCounts;
pub use groups::OffsetReset;
pub use read_only::ReadOnlyBroker;
pub use stats::BrokerStats;
#[cfg(feature = "simulation")]
pub(crate) use tasks::Background;

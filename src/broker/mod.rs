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

mod admin;
mod background;
mod directory;
mod engine;
mod monitoring;
mod read_only;
mod schemas;

pub use admin::compaction::Compacted;
pub use admin::groups::OffsetReset;
#[cfg(feature = "simulation")]
pub(crate) use background::threads::Background;
pub use broker::Broker;
pub(crate) use engine::Engine;
#[cfg(feature = "kafka")]
pub(crate) use engine::MirrorCounts;
pub use monitoring::stats::BrokerStats;
pub use read_only::ReadOnlyBroker;

//! The broker, which owns the data directory, the topics, the groups and the background threads.
//!
//! # Files in the data directory
//!
//! | name | content |
//! |---|---|
//! | `.lock` | locked while a broker has the directory open; contains its process id |
//! | `meta.properties` | Kafka's file that identifies a data directory |
//! | `.kafka_cleanshutdown` | the clean-shutdown marker; exists from a clean close until the next open, and is a directory while there is a journal |
//! | `thalweg.running` | exists while a broker is running, see [`RunningMarker`](crate::sys::RunningMarker) |
//! | `thalweg.sock` | the socket for other processes; exists while a broker is running |
//! | `thalweg.reserve`, `thalweg.reserve.0` and so on | reserved space and inodes, so that deletions work on a full disk |
//! | topics and partitions | see [`crate::topic`] |

// `broker` is declared before the other modules so that rustdoc, which follows the order of declaration, lists its
// methods of `Broker` first.
#[expect(clippy::module_inception, reason = "the file is named after its main type")]
mod broker;

mod admin;
mod append_watch;
mod background;
mod client_schemas;
mod directory;
mod engine;
mod idle_readers;
mod monitoring;
mod possible_losses;
mod read_only;
mod schemas;

pub(crate) use crate::topic::store_settings;
pub use admin::compaction::Compacted;
pub use admin::groups::OffsetReset;
pub(crate) use append_watch::WatchPartitions;
pub(crate) use background::threads::BackgroundMode;
pub use broker::Broker;
pub(crate) use client_schemas::{AddSchema, ClientSchemas, FindSchema};
pub(crate) use directory::backup_export::{BackupExport, ExportGuard};
pub(crate) use directory::backup_target::{BackupTarget, resolve_symlinks};
pub(crate) use directory::data_directory::LOCK_RETRY_INTERVAL;
pub(crate) use directory::image::{finish_restore, has_data, with_image};
pub(crate) use engine::Engine;
#[cfg(feature = "kafka")]
pub(crate) use engine::MirrorMetrics;
pub(crate) use monitoring::replica::ReplicaHook;
pub use monitoring::replica::{ReplicaState, ReplicaStats};
pub use monitoring::stats::BrokerStats;
pub use possible_losses::{clear_possible_losses, possible_losses};
pub use read_only::ReadOnlyBroker;

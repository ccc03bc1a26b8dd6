//! The log of one partition: segments in a row, of which the last one is appended to.
//!
//! # In the partition's directory
//!
//! | file | content |
//! |---|---|
//! | `<base>.log`, `.index`, `.timeindex` | the segments, see [`crate::segment`] |
//! | `<offset>.snapshot` | what is known of idempotent producers, see [`producers`] |
//! | `<base>.txnindex` | aborted transactions, see [`aborted_index`] |
//! | `leader-epoch-checkpoint` | the leader epochs, see [`leader_epochs`] |
//! | `thalweg-checkpoint`, and `.copy` | how far everything is known to be durable, see [`checkpoint`] |
//! | `<base>.log.<position>.corrupt`, `<base>.log.corrupt` | what recovery cut off and could not account for |
//!
//! # Invariants
//!
//! - log start <= last stable offset <= high watermark <= log end; durable <= log end.
//! - A record is visible below the high watermark only, and the high watermark follows the promise of the topic's
//!   durability: the log end in modes `os` and `interval`, the durable end in mode `fsync`.
//! - The segment list is immutable and swapped as a whole; segments are sorted by base and do not overlap.
//! - After a failed sync, or a write that could not be undone, nothing more is appended; reading goes on.
//!
//! # Written and read
//!
//! [`Log::append`] takes the writer's lock, assigns offsets, writes with one `pwrite` and publishes. [`Log::sync_to`]
//! makes appends durable, one caller for all who wait. [`Log::fetch`] takes no lock.
//!
//! # After a crash
//!
//! [`Log::open`] walks what lies behind the checkpoint's recovery point, cuts a torn end off, and reports it.
//!
//! It neither spawns threads nor asks for the time, and knows nothing of topics and groups.

mod backup;
mod clean;
mod counts;
mod decode;
mod entry_points;
mod fetch;
mod flush;
mod follow;
mod leader_epochs;
mod lock_order;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod log;
mod producer;
mod reader_view;
mod recovery;
mod retention;
mod settings;
#[cfg(test)]
mod tests;
mod view;
mod writer;

pub(crate) use clean::{Cleanable, Cleaned, CleaningMemory, Pace, UnfinishedOffsets, Urgency};
pub(crate) use counts::LogCounts;
pub(crate) use decode::buffer_pool::Inflating;
pub(crate) use decode::completed_fetch::RecordQueue;
#[cfg(feature = "kafka")]
pub(crate) use decode::memory_records::ReceivedRecords;
pub use decode::record_batches::{BatchRecords, RecordBatches};
pub use decode::records::{Records, RecordsIter};
#[cfg(feature = "server")]
pub(crate) use fetch::file_region::InFile;
pub use fetch::list_offsets::{OffsetSpec, TimestampOffset};
pub use fetch::read::Fetched;
pub(crate) use fetch::read::{FetchBudget, Stop};
pub(crate) use fetch::read_ahead::ReadAhead;
pub(crate) use flush::checkpoint::{CHECKPOINT_COPY, CHECKPOINT_FILE, Checkpoint};
pub(crate) use flush::group_commit::Turn;
pub(crate) use follow::PARTITION_METADATA;
pub(crate) use leader_epochs::{LEADER_EPOCHS, LeaderEpochs};
pub(crate) use log::{Log, LogPlace};
pub use producer::aborted_txns::AbortedTransaction;
pub(crate) use producer::snapshot::{ProducerEntry, parse_snapshot, snapshot_offset};
pub(crate) use recovery::decision::{Found, Judge};
pub(crate) use recovery::quarantine::{CORRUPT, copy_file, keep_end, set_aside};
pub(crate) use recovery::recover::LeftBy;
pub use recovery::report::{Cut, DamagedFile, PartitionRecovery};
pub(crate) use recovery::swap_files::LeftoverPlan;
pub(crate) use retention::delete_segments::{OldestSegment, Removed};
pub(crate) use retention::usage::Usage;
pub(crate) use writer::Appended;

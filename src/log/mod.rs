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

mod aborted_index;
mod backup;
mod batch_check;
mod checkpoint;
mod checkpoint_owner;
mod clean;
mod counts;
mod cut;
mod decision;
mod decode;
mod deletions;
mod follow;
mod housekeeping;
#[cfg(feature = "server")]
mod in_file;
mod inflated;
mod inherited;
#[cfg(test)]
mod inherited_tests;
#[cfg(test)]
mod interleaved_tests;
mod known_parts;
mod leader_epochs;
mod leftovers;
#[cfg(test)]
mod leftovers_tests;
mod lock_order;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod log;
mod lookup;
mod made_records;
mod open_transactions;
mod partition_recovery;
#[cfg(test)]
mod preallocate_tests;
mod producer_snapshot;
mod producer_state;
mod producers;
#[cfg(test)]
mod producers_tests;
mod read;
mod read_ahead;
#[cfg(test)]
mod read_failure_tests;
mod readable;
mod reader_view;
mod record_batches;
mod record_queue;
mod records;
mod recover;
mod recover_killed;
mod residency;
mod retention;
mod room;
mod seal;
mod settings;
mod side_file;
mod slice;
mod stale_tail;
mod sync;
mod sync_together;
#[cfg(test)]
mod tests;
mod transactions;
#[cfg(test)]
mod transactions_tests;
mod usage;
mod view;
mod workspace;
mod writer;

pub(crate) use checkpoint::{CHECKPOINT_COPY, CHECKPOINT_FILE, Checkpoint};
pub(crate) use clean::{Cleanable, Cleaned, CleaningMemory, Pace, UnfinishedOffsets, Urgency};
pub(crate) use counts::LogCounts;
pub(crate) use decision::{Found, Judge};
pub(crate) use follow::PARTITION_METADATA;
#[cfg(feature = "server")]
pub(crate) use in_file::InFile;
pub(crate) use inflated::Inflating;
pub(crate) use leader_epochs::{LEADER_EPOCHS, LeaderEpochs};
pub(crate) use leftovers::LeftoverPlan;
pub(crate) use log::{Log, LogPlace};
pub use lookup::{OffsetSpec, TimestampOffset};
#[cfg(feature = "kafka")]
pub(crate) use made_records::ReceivedRecords;
pub use partition_recovery::{Cut, DamagedFile, PartitionRecovery};
pub(crate) use producer_snapshot::{ProducerEntry, parse_snapshot, snapshot_offset};
pub use read::Fetched;
pub(crate) use read::{FetchBudget, Stop};
pub(crate) use read_ahead::ReadAhead;
pub use record_batches::{BatchRecords, RecordBatches};
pub(crate) use record_queue::RecordQueue;
pub use records::{Records, RecordsIter};
pub(crate) use recover::LeftBy;
pub(crate) use retention::{OldestSegment, Removed};
pub(crate) use side_file::{CORRUPT, copy_file, keep_end, set_aside};
pub(crate) use sync::Turn;
pub use transactions::AbortedTransaction;
pub(crate) use usage::Usage;
pub(crate) use writer::Appended;

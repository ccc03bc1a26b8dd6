//! The log of one partition: a sequence of segments, of which the last one is appended to.
//!
//! [`crate::entries`] lists the files in the partition's directory.
//!
//! # Components
//!
//! | module | responsibility |
//! |---|---|
//! | [`writer`] | appends and segment rolls |
//! | [`flush`] | group commit, sealing and the checkpoint |
//! | [`journal`] | one fsync for many logs |
//! | [`fetch`], [`decode`] | reading batches, and decoding them into records |
//! | [`producer`] | idempotent producers and transactions |
//! | [`retention`], [`clean`] | deletion of old segments, and compaction |
//! | [`recovery`] | opening a log, after a clean close or a crash |
//! | [`follow`] | reading a log that another process writes |
//! | [`cut`], [`backup`] | the state of many logs at one instant, and its copy |
//!
//! # Invariants
//!
//! - Log start offset <= last stable offset <= high watermark <= log end offset, and durable offset <= log end offset.
//! - Only records below the high watermark are visible. The high watermark depends on the topic's durability: it is the
//!   log end offset with `os` and `interval`, and the durable offset with `fsync`. Records that were visible before a
//!   change to `fsync` stay visible, even if they are not durable yet.
//! - The segment list is immutable and is replaced as a whole. Segments are sorted by base offset and do not overlap.
//! - After a failed sync, or a write that could not be undone, the log rejects all appends. It stays readable.
//!
//! # Writing and reading
//!
//! [`Log::append`] takes the writer lock, assigns offsets, writes the batch and publishes it. The write is a `pwrite`,
//! except that with durability `os` small batches may be copied into a memory map of the segment without a system call.
//! [`Log::sync_to`] makes appends durable, with one fsync for all waiting threads. [`Log::fetch`] normally takes no
//! lock.
//!
//! # After a crash
//!
//! [`Log::open`] scans the data after the checkpoint's recovery point, truncates a torn tail, and reports what it
//! removed.
//!
//! This layer spawns no threads, does not read the clock, and does not depend on topics or groups.

mod backup;
mod clean;
mod counts;
mod cut;
mod decode;
mod entry_points;
mod fetch;
mod flush;
mod follow;
#[cfg(feature = "_fuzzing")]
pub(crate) mod fuzzing;
mod image;
mod journal;
mod leader_epochs;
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

pub(crate) use backup::write_backup_file;
pub(crate) use clean::{
    CleanableRange, CleanerMemoryLimit, CleanerOptions, CleanerOutcome, CleanerStats, CleanerThrottle,
    SpaceReclaimUrgency, UnfinishedJobOffsets,
};
pub(crate) use counts::LogCounts;
pub(crate) use cut::{CutInstant, DeletedSegments, LogCut};
pub(crate) use decode::buffer_pool::PooledDecompressor;
pub(crate) use decode::completed_fetch::CompletedFetch;
#[cfg(feature = "kafka")]
pub(crate) use decode::memory_records::ReceivedRecordsBuilder;
pub use decode::record_batches::{BatchRecords, RecordBatches};
pub use decode::records::{Records, RecordsIter};
#[cfg(feature = "server")]
pub(crate) use fetch::file_region::FileRegion;
pub use fetch::list_offsets::{OffsetSpec, TimestampOffset};
pub use fetch::read::Fetched;
pub(crate) use fetch::read::{FetchBudget, FetchStopReason};
pub(crate) use flush::checkpoint::Checkpoint;
pub(crate) use flush::group_commit::SyncLeader;
pub(crate) use image::{CutSegment, LogMetadata, SegmentId, create_segment_copy};
pub(crate) use journal::{
    JournalContent, JournalContext, JournalDirectory, JournalScope, JournaledLog, LogId, LogOwner, OnMissingFiles,
    SharedJournal, replay_together,
};
pub(crate) use leader_epochs::LeaderEpochs;
pub(crate) use log::{Log, LogContext};
pub use producer::aborted_txns::AbortedTransaction;
pub(crate) use producer::snapshot::{ProducerEntry, parse_snapshot};
pub(crate) use producer::state::ProducerBatch;
pub(crate) use producer::txn_index::{TxnIndexEntry, txn_index_path};
pub(crate) use recovery::decision::{DamageClassifier, DamageKind, DamageLocation};
pub(crate) use recovery::device_cache::DeviceCheck;
pub use recovery::losses::PossibleLoss;
pub(crate) use recovery::losses::{EMPTIED_LOG_MESSAGE, LossRecorder, append_loss_line};
pub(crate) use recovery::missing_segments::MissingSegment;
pub(crate) use recovery::quarantine::{QUARANTINE_SUFFIX, quarantine_file, quarantine_range};
pub(crate) use recovery::recover::{LastShutdown, take_empty_segments};
pub use recovery::report::{Cut, DamagedFile, PartitionRecovery};
pub(crate) use recovery::shared_syncs::SharedSyncs;
pub(crate) use recovery::swap_files::{SwapRecoveryPlan, is_segment_swap_temp_file};
pub(crate) use recovery::torn_write::{declared_batch_size, is_blank, is_explained_by_power_cut, is_noise};
pub(crate) use retention::delete_segments::RetentionStats;
pub(crate) use retention::eviction::OldestPart;
pub(crate) use retention::history::DeletedRecords;
pub(crate) use retention::spool::SpoolMark;
pub(crate) use retention::usage::{DeferredBytes, DiskUsage};
pub(crate) use writer::{AppendInfo, FollowingBatches};

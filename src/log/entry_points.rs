//! The methods through which higher layers reach the components of a [`Log`].
//!
//! Each one forwards to the component that owns the state, where the full contract is documented.

use std::ops::Range;

use super::clean::{
    self, CleanableRange, Cleaner, CleanerMemory, CleanerStats, CleanerThrottle, ReclaimUrgency, UnfinishedOffsets,
};
use super::flush::group_commit::SyncLeader;
use super::log::Log;
use super::producer::state::ProducerState;
use super::retention::delete_segments::{OldestSegment, RetentionStats};
use crate::error::Result;
use crate::types::{Offset, Timestamp};

impl Log {
    /// Blocks until every record below `target` is durable.
    ///
    /// See [`GroupCommit::sync_to`](super::flush::group_commit::GroupCommit::sync_to) for the errors.
    #[inline]
    pub(crate) fn sync_to(&self, target: Offset) -> Result<()> {
        self.group_commit.sync_to(self, target)
    }

    /// Joins or leads a group commit, and waits for its fsync.
    ///
    /// See [`GroupCommit::commit_group`](super::flush::group_commit::GroupCommit::commit_group).
    #[inline]
    pub(crate) fn commit_group(
        &self,
        target: Option<Offset>,
        write: impl FnOnce(),
        delegate: impl FnOnce() -> bool,
    ) -> Result<()> {
        self.group_commit.commit_group(self, target, write, delegate)
    }

    /// Becomes the sync leader, unless a sync is running or waiting to run, or the log has failed.
    #[inline]
    pub(crate) fn try_lead_sync(&self) -> Option<SyncLeader<'_>> {
        self.group_commit.try_lead(self)
    }

    /// Becomes the sync leader of the group that is waiting for the next fsync, if there is one.
    #[inline]
    pub(crate) fn take_over_sync(&self) -> Option<SyncLeader<'_>> {
        self.group_commit.take_over(self)
    }

    /// Returns whether a group of threads is waiting for the next fsync to start.
    #[cfg(test)]
    pub(crate) fn has_waiting_sync_group(&self) -> bool {
        self.group_commit.has_waiting_group()
    }

    /// Syncs the logs of all `leaders` concurrently, and returns one result for each, in the same order.
    #[inline]
    pub(crate) fn sync_together(leaders: &[SyncLeader<'_>]) -> Vec<Result<()>> {
        SyncLeader::sync_together(leaders)
    }

    /// Syncs and indexes the rolled segments, and advances the recovery point.
    ///
    /// See [`Checkpointer::seal_rolled`](super::flush::seal::Checkpointer::seal_rolled) for the errors.
    #[inline]
    pub(crate) fn seal_rolled(&self) -> Result<()> {
        self.checkpointer.seal_rolled(self)
    }

    /// Returns whether rolled segments are waiting for [`seal_rolled`](Log::seal_rolled).
    #[inline]
    pub(crate) fn has_unsealed(&self) -> bool {
        self.checkpointer.has_unsealed(self)
    }

    /// Syncs the log and writes a checkpoint if enough was appended since the last one.
    ///
    /// See [`Checkpointer::checkpoint`](super::flush::seal::Checkpointer::checkpoint).
    #[inline]
    pub(crate) fn checkpoint(&self) -> Result<()> {
        self.checkpointer.checkpoint(self)
    }

    /// Returns whether the log has data from a killed process that has not yet been verified to be on disk.
    #[inline]
    pub(crate) fn has_unverified_tail(&self) -> bool {
        self.unverified_tail.is_pending()
    }

    /// Returns whether another thread is verifying the data from a killed process, which can take seconds.
    #[inline]
    pub(crate) fn is_verifying_tail(&self) -> bool {
        self.unverified_tail.is_verifying()
    }

    /// Durably advances the log start offset to `before`, and returns the log start offset.
    ///
    /// See [`Retention::delete_records`](super::retention::delete_segments::Retention::delete_records).
    #[inline]
    pub(crate) fn delete_records(&self, before: Offset, now: Timestamp) -> Result<Offset> {
        self.retention.delete_records(self, before, now)
    }

    /// Deletes the segments that exceed `retention.bytes` or, if `expire_by_age` is set, `retention.ms`.
    #[inline]
    pub(crate) fn enforce_retention(&self, now: Timestamp, expire_by_age: bool) -> Result<RetentionStats> {
        self.retention.enforce_retention(self, now, expire_by_age)
    }

    /// Returns the first segment if it may be evicted.
    ///
    /// See [`Retention::oldest_segment`](super::retention::delete_segments::Retention::oldest_segment).
    #[inline]
    pub(crate) fn oldest_segment(&self, is_active: bool, now: Timestamp) -> Option<OldestSegment> {
        self.retention.oldest_segment(self, is_active, now)
    }

    /// Deletes a segment that [`oldest_segment`](Log::oldest_segment) returned, unless it has been deleted since.
    #[inline]
    pub(crate) fn remove_oldest(&self, oldest: OldestSegment, now: Timestamp) -> Result<RetentionStats> {
        self.retention.remove_oldest(self, oldest, now)
    }

    /// Rolls the active segment unless it is empty, even on a full disk. Returns the base offset of the active segment.
    #[inline]
    pub(crate) fn roll_now(&self) -> Result<Offset> {
        self.retention.roll_now(self)
    }

    /// Records the offset below which all share groups have durably finished every record. With `retention.share.hold`,
    /// retention deletes nothing beyond that offset.
    #[inline]
    pub(crate) fn record_share_progress(&self, unfinished: &UnfinishedOffsets) {
        self.retention.record_share_progress(unfinished);
    }

    /// Records that a share group starts at `start` or is reset to it, so that the records from there on are retained.
    #[inline]
    pub(crate) fn on_share_group_start(&self, start: Offset) {
        self.retention.on_share_group_start(start);
    }

    /// Returns the number of times that a share group has started or been reset on this log.
    #[inline]
    pub(crate) fn share_rewinds(&self) -> u64 {
        self.retention.share_rewinds()
    }

    /// Returns the range that compaction may clean at `now`, or `None` if the log is not compacted or not writable.
    #[inline]
    pub(crate) fn cleanable(&self, now: Timestamp) -> Result<Option<CleanableRange>> {
        clean::cleanable(self, now)
    }

    /// Compacts the log, unless cleaning has been stopped.
    ///
    /// See [`Cleaner::clean`] for the errors.
    #[inline]
    pub(crate) fn clean(
        &self,
        memory: CleanerMemory,
        now: Timestamp,
        throttle: &CleanerThrottle<'_>,
    ) -> Result<CleanerStats> {
        Cleaner::begin(self).map_or(Ok(CleanerStats::default()), |cleaner| cleaner.clean(memory, now, throttle))
    }

    /// Rewrites a queue's segments without their finished jobs, and returns the bytes freed.
    ///
    /// See [`clean::remove_finished`].
    #[inline]
    pub(crate) fn remove_finished(
        &self,
        unfinished: &UnfinishedOffsets,
        urgency: ReclaimUrgency,
        now: Timestamp,
    ) -> Result<u64> {
        clean::remove_finished(self, unfinished, urgency, now)
    }

    /// Drops the state of producers that have been idle for at least `limit` milliseconds, and returns their number.
    #[inline]
    pub(crate) fn expire_producers(&self, now: Timestamp, limit: i64) -> usize {
        self.writer.lock().producers().expire_producers(now, limit)
    }

    /// Returns the state of every known producer, sorted by producer id.
    #[inline]
    pub(crate) fn producers(&self, now: Timestamp) -> Result<Vec<(i64, ProducerState)>> {
        self.writer.lock().producers().producers(self, now)
    }

    /// Returns the producer state as the entries that a snapshot would contain.
    #[cfg(test)]
    pub(crate) fn known_producers(&self) -> Vec<super::ProducerEntry> {
        self.writer.lock().producers().known_producers(self)
    }

    /// Registers a transaction that an earlier process left open, so that it holds back the last stable offset.
    #[inline]
    pub(crate) fn resume_transaction(&self, producer_id: i64, first: Offset) {
        self.open_transactions.resume_transaction(producer_id, first);
    }

    /// Returns the first offset of the producer's transaction, unless its marker has been appended.
    #[inline]
    pub(crate) fn transaction_start(&self, producer_id: i64) -> Option<Offset> {
        self.open_transactions.transaction_start(producer_id)
    }

    /// Returns the producers whose transactions hold back the last stable offset.
    #[inline]
    pub(crate) fn unstable_producers(&self) -> Vec<i64> {
        self.open_transactions.unstable_producers(self)
    }

    /// Returns whether no record of the producer's open transaction is missing or corrupt within `offsets`.
    #[inline]
    pub(crate) fn has_transaction_records(&self, producer_id: i64, offsets: Range<Offset>) -> Result<bool> {
        self.open_transactions.has_transaction_records(self, producer_id, offsets)
    }
}

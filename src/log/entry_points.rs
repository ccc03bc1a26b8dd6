//! The methods through which higher layers reach the components of a [`Log`].
//!
//! Each one forwards to the component that owns the state, where the full contract is documented. An operation that
//! needs several components is a method of [`Log`] in the file of its subject.

use super::clean::{Cleaner, CleanerOptions, CleanerOutcome, UnfinishedJobOffsets};
use super::log::Log;
use super::producer::state::{ProducerBatch, ProducerState};
use crate::error::Result;
use crate::record::BatchStamp;
use crate::types::{Offset, Timestamp};

impl Log {
    /// Returns whether a group of threads is waiting for the next fsync to start.
    #[cfg(test)]
    pub(crate) fn has_threads_waiting_for_sync(&self) -> bool {
        self.group_commit.has_threads_waiting_for_sync()
    }

    /// Records the offset below which all share groups have durably finished every record. With `retention.share.hold`,
    /// retention deletes nothing beyond that offset.
    pub(crate) fn record_share_group_progress(&self, unfinished: &UnfinishedJobOffsets) {
        self.retention.record_share_group_progress(unfinished);
    }

    /// Records that a share group starts at `start` or is reset to it, so that the records from there on are retained.
    pub(crate) fn on_share_group_start(&self, start: Offset) {
        self.retention.on_share_group_start(start);
    }

    /// Waits for a running deletion. With `retention.share.hold`, none follows until the groups' progress is recorded again.
    pub(crate) fn hold_all_records(&self) {
        let _removing = self.retention.lock_for_deletion(self);
        self.retention.on_share_group_start(0);
    }

    /// Returns the number of times that a share group has started or been reset on this log.
    pub(crate) fn share_group_reset_count(&self) -> u64 {
        self.retention.share_group_reset_count()
    }

    /// Makes the cleaner's next round compact all present records. The caller must wake the partition's waiters.
    pub(crate) fn request_compaction(&self) -> Result<()> {
        self.cleaner_state.request_below(self.roll_now()?);
        self.seal_rolled_segments()
    }

    /// Compacts the log, unless cleaning has been stopped.
    ///
    /// See [`Cleaner::clean`] for the errors.
    pub(crate) fn clean_with(&self, options: CleanerOptions<'_>, now: Timestamp) -> Result<CleanerOutcome> {
        Cleaner::acquire(self).map_or(Ok(CleanerOutcome::default()), |cleaner| cleaner.clean(options, now))
    }

    #[cfg(test)]
    pub(crate) fn clean(
        &self,
        memory: super::clean::CleanerMemoryLimit,
        now: Timestamp,
        throttle: &super::clean::CleanerThrottle<'_>,
    ) -> Result<super::clean::CleanerStats> {
        let never = &|| false;
        let options = CleanerOptions {
            memory,
            includes_dirty_segments: true,
            is_scan_time_over: never,
            is_time_over: never,
            throttle,
        };
        self.clean_with(options, now).map(|outcome| outcome.stats)
    }

    /// Drops the state of producers that have been idle for at least `idle_ms` milliseconds, and returns their number.
    pub(crate) fn expire_producers(&self, now: Timestamp, idle_ms: i64) -> usize {
        self.writer.lock().producers().expire_producers(self, now, idle_ms)
    }

    /// Returns whether the log has state for this producer.
    #[cfg(feature = "server")]
    pub(crate) fn has_producer(&self, producer_id: i64, now: Timestamp) -> Result<bool> {
        self.writer.lock().producers().with_loaded_states(self, now, |states| states.contains(producer_id))
    }

    /// Adds the producers of the newest snapshot to the directory's number of producer states, unless they are counted.
    #[cfg(feature = "server")]
    pub(crate) fn count_producers_in_snapshot(&self, now: Timestamp) {
        self.writer.lock().producers().count_snapshot(self, now);
    }

    /// Returns the batch with this stamp, even if it has been deleted since. It must be the last of its producer id.
    pub(crate) fn find_stamped(&self, stamp: BatchStamp, now: Timestamp) -> Result<Option<ProducerBatch>> {
        self.writer.lock().producers().with_loaded_states(self, now, |states| states.find_stamped(stamp))
    }

    /// Returns the state of every known producer, sorted by producer id.
    pub(crate) fn producers(&self, now: Timestamp) -> Result<Vec<(i64, ProducerState)>> {
        self.writer.lock().producers().with_loaded_states(self, now, |states| {
            states.sorted_by_id().into_iter().map(|(id, state)| (id, *state)).collect()
        })
    }

    /// Returns the state of all producers, in the form in which a producer snapshot file stores it.
    #[cfg(test)]
    pub(crate) fn producer_snapshot_entries(&self) -> Vec<super::ProducerEntry> {
        use super::producer::snapshot::{encode_snapshot, parse_snapshot};

        self.writer
            .lock()
            .producers()
            .with_loaded_states(self, 0, |states| parse_snapshot(&encode_snapshot(states)).unwrap())
            .unwrap()
    }

    /// Registers a transaction that an earlier process left open, so that it holds back the last stable offset.
    pub(crate) fn resume_transaction(&self, producer_id: i64, first: Offset) {
        self.open_transactions.resume_transaction(producer_id, first);
    }

    /// Returns the first offset of the producer's open transaction. Returns `None` if there is none, or if its commit
    /// or abort marker has already been appended.
    pub(crate) fn open_transaction_first_offset(&self, producer_id: i64) -> Option<Offset> {
        self.open_transactions.open_transaction_first_offset(producer_id)
    }

    /// Returns the offset after the last batch that this process has appended to the producer's open transaction.
    pub(crate) fn open_transaction_end_offset(&self, producer_id: i64) -> Option<Offset> {
        self.open_transactions.open_transaction_end_offset(producer_id)
    }
}

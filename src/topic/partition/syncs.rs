//! Syncs that a caller waits for, and checks of how durable a partition's records are.

use super::{FLUSH_RETRY_DELAY, Partition};
use crate::error::Result;
use crate::log::Log;
use crate::sync::Arc;
use crate::topic::background::flusher::FlushUrgency;
use crate::types::{Durability, Offset};

/// A producer's unwritten batches for one partition, which the sync leader writes just before it syncs.
pub(crate) trait UnwrittenProducerBatches: std::fmt::Debug + Send + Sync {
    /// Writes the batches. The caller is responsible for the sync and for waking the partition's waiters. Returns
    /// whether the batches have waiters of their own, which need a call to [`notify_written`](UnwrittenProducerBatches::notify_written) once the caller
    /// has released sync leadership.
    fn write(&self) -> bool;

    /// Notifies the batches' waiters that they were written. Their tasks may run inline, so the caller must hold no
    /// lock.
    fn notify_written(&self);
}

impl Partition {
    /// Queues `batches` to be written before the next sync, and waits for that sync. The outcome for each record must
    /// be read from its batch and the log's offsets. The caller must hold no lock.
    ///
    /// Queued batches stay open while an earlier sync is running, so the records of all callers that wait for it share
    /// one batch.
    pub(crate) fn write_and_sync(self: &Arc<Self>, batches: &Arc<dyn UnwrittenProducerBatches>) -> Result<()> {
        let log = self.log()?;
        self.flush_state.queue_batches(batches);
        self.handle_sync_result(log.join_group_commit(
            None,
            || self.write_queued_batches(),
            || self.flusher.sync_thread.request(self),
        ))
    }

    /// Writes the batches that are queued for the next sync. The sync leader calls this.
    pub(in crate::topic) fn write_queued_batches(&self) {
        self.flush_state.write_queued_batches();
    }

    /// Blocks until every record below `target` is durable and visible. The caller must hold no lock. After a retriable
    /// error, the flush thread retries the sync.
    pub(crate) fn sync_to(self: &Arc<Self>, target: Offset) -> Result<()> {
        self.sync_to_with_callback(target, Self::handle_sync_result)
    }

    /// Like [`sync_to`](Partition::sync_to), but calls `after` instead of the default handler after each sync.
    pub(crate) fn sync_to_with_callback(
        self: &Arc<Self>,
        target: Offset,
        after: impl Fn(&Arc<Self>, Result<()>) -> Result<()>,
    ) -> Result<()> {
        let log = self.log()?;
        let target = target.min(log.log_end()); // a target past the log end could never be reached
        while log.durable_offset() < target {
            let synced = log.join_group_commit(
                Some(target),
                || self.write_queued_batches(),
                || self.flusher.sync_thread.request(self),
            );
            after(self, synced)?;
        }
        Ok(())
    }

    /// Like [`handle_sync_result`](Partition::handle_sync_result), but wakes waiters on the flush thread, for a caller that holds a
    /// lock that their tasks may need.
    pub(crate) fn handle_sync_result_under_lock(self: &Arc<Self>, outcome: Result<()>) -> Result<()> {
        self.wake_waiters_on_flush_thread(outcome.clone());
        self.fail_if_topic_deleted(outcome)
    }

    /// Handles the outcome of a sync: wakes the waiters, and schedules a retry after a retriable error.
    pub(in crate::topic) fn handle_sync_result(self: &Arc<Self>, outcome: Result<()>) -> Result<()> {
        let log = self.log()?;
        match outcome {
            Ok(()) => self.wake_waiters(),
            Err(error) => {
                if log.check_not_failed().is_ok() {
                    self.request_flush(FlushUrgency::Now, FLUSH_RETRY_DELAY);
                }
                self.wake_all();
                return self.fail_if_topic_deleted(Err(error));
            }
        }
        Ok(())
    }

    /// Returns the end (exclusive) of the synced records, or 0 if the log could not be opened.
    #[inline]
    pub(crate) fn durable_end_offset(&self) -> Offset {
        self.log.as_ref().map_or(0, Log::durable_offset)
    }

    /// Returns whether the records below `end` are visible, and meet the stronger of the topic's durability and
    /// `requested`. Visibility alone is not enough, because records can become visible before the topic's durability is
    /// raised.
    ///
    /// This ignores the durability that individual appends requested. [`is_acknowledgeable`](Partition::is_acknowledgeable)
    /// includes it.
    pub(crate) fn meets_durability(&self, end: Offset, requested: Durability) -> Result<bool> {
        let log = self.log()?;
        if end <= log.durable_offset() {
            return Ok(end <= log.high_watermark());
        }
        Ok(match log.config().get_durability().max(requested) {
            Durability::Fsync => false,
            // A failed log will never run the interval sync, so report its error.
            Durability::Interval => log.check_not_failed().map(|()| end <= log.high_watermark())?,
            Durability::Os => end <= log.high_watermark(),
        })
    }

    /// Returns whether the records below `end` can be acknowledged, whichever appends wrote them.
    ///
    /// They must pass [`meets_durability`](Partition::meets_durability) for the topic's own durability. In addition, the log
    /// must be synced up to `end`, or up to the end of the last append that requested more than [`Durability::Os`] if
    /// that is lower. Use this check if the caller does not know what those appends requested.
    pub(crate) fn is_acknowledgeable(&self, end: Offset) -> Result<bool> {
        let synced_end = self.flush_state.requested_sync_end().min(end);
        Ok(self.meets_durability(end, Durability::Os)? && synced_end <= self.log()?.durable_offset())
    }

    /// Returns whether a record with the `requested` durability is acknowledged only after an fsync, taking the topic's
    /// durability into account.
    pub(crate) fn requires_fsync(&self, requested: Durability) -> Result<bool> {
        Ok(self.log()?.config().get_durability().max(requested) == Durability::Fsync)
    }

    /// Returns the durability that the records below `offset` have reached, given that they were appended with
    /// `requested`.
    pub(crate) fn durability_reached(&self, offset: Offset, requested: Durability) -> Result<Durability> {
        let log = self.log()?;
        if log.durable_offset() >= offset {
            return Ok(Durability::Fsync);
        }
        // The records are not synced. If the topic now requires fsync, that setting was changed after the append.
        Ok(match log.config().get_durability() {
            Durability::Interval => Durability::Interval,
            Durability::Os | Durability::Fsync => requested.min(Durability::Interval),
        })
    }
}

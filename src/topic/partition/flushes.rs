//! A partition's background flushes: syncs that no caller waits for, and the sealing of rolled segments.

use std::time::Duration;

use super::{BACKGROUND_SYNC_DELAY, FLUSH_RETRY_DELAY, Partition};
use crate::error::Result;
use crate::log::Log;
use crate::sync::Arc;
use crate::topic::background::flusher::FlushUrgency;
use crate::topic::background::seal_thread::SealTask;
use crate::types::{Durability, Offset};

impl Partition {
    /// Queues a background flush that is due after the delay `after`. Does nothing if a flush with the same urgency is
    /// already pending, even if that flush is due later.
    pub(super) fn request_flush(self: &Arc<Self>, flush: FlushUrgency, after: Duration) {
        if self.flush_state.try_mark_flush_pending(flush) {
            self.flusher.request(self, flush, self.clock.instant() + after);
        }
    }

    /// Queues a flush that is due after `flush.ms`, unless a delayed one is pending.
    pub(super) fn request_flush_after_interval(self: &Arc<Self>, log: &Log) {
        if self.flush_state.try_mark_flush_pending(FlushUrgency::Later) {
            // A change of the settings clears the mark. Settings that were read before it was set could be older than that change,
            // and all later appends would wait for their interval.
            let config = log.config();
            let is_fsync = config.get_durability() == Durability::Fsync;
            let delay = if is_fsync { BACKGROUND_SYNC_DELAY } else { config.get_flush_interval() };
            self.flusher.request(self, FlushUrgency::Later, self.clock.instant() + delay);
        }
    }

    /// Requests a flush that is due `after` from now, and that also seals the rolled segments.
    pub(super) fn request_seal(self: &Arc<Self>, after: Duration) {
        self.flush_state.request_segment_seal();
        self.request_flush(FlushUrgency::Now, after);
    }

    /// Schedules a delayed background sync of the records below `end`, which is skipped if a waiting caller syncs them
    /// first.
    pub(super) fn schedule_delayed_sync(self: &Arc<Self>, end: Offset) {
        if self.flush_state.try_mark_delayed_sync_pending(end) {
            self.flusher.request_within(self, self.clock.instant(), BACKGROUND_SYNC_DELAY);
        }
    }

    /// Requests an immediate background sync if the topic or `requested` requires fsync and unsynced records exist.
    /// This is for callers that wait for a record without syncing it themselves.
    pub(crate) fn request_immediate_sync_if_needed(self: &Arc<Self>, requested: Durability) {
        let has_unsynced = self.log().is_ok_and(|log| log.durable_offset() < log.log_end());
        if has_unsynced && self.requires_fsync(requested).is_ok_and(|is_required| is_required) {
            self.request_flush(FlushUrgency::Now, Duration::ZERO);
        }
    }

    /// Asks the flush thread to wake this partition's waiters after a sync, and to retry if `outcome` is an error.
    /// Waking can run application code, so this is for callers that must not wake the waiters themselves.
    pub(in crate::topic) fn wake_waiters_on_flush_thread(self: &Arc<Self>, outcome: Result<()>) {
        if outcome.is_err() || !self.has_no_waiters() || self.flush_state.has_batches_to_notify() {
            self.request_flush(FlushUrgency::Now, Duration::ZERO);
        }
    }

    /// Starts a background flush, and returns the offset up to which the flush thread must sync the log. Returns `None`
    /// if the log failed to open. The flush also covers appends made since it was requested,
    /// because they did not request one of their own.
    pub(in crate::topic) fn begin_flush(self: &Arc<Self>, flush: FlushUrgency) -> Option<Offset> {
        // The flag of a prompt sync was cleared before its write. A batch that has set it since then needs the next one.
        if flush != FlushUrgency::Prompt {
            self.flush_state.clear_pending_flush(flush);
        }
        let log = self.log.as_ref().ok()?;
        Some(match (log.config().get_durability(), flush) {
            (Durability::Os, _) => self.flush_state.wanted_sync_end(),
            // Another thread has already synced the records that this delayed flush was scheduled for, so skip the
            // fsync. `end_flush` schedules a new delayed flush for any newer records, which gives their producers time
            // to sync them first.
            (Durability::Fsync, FlushUrgency::Later)
                if self.flush_state.delayed_sync_end_offset() <= log.durable_offset() =>
            {
                log.durable_offset()
            }
            (Durability::Interval | Durability::Fsync, _) => log.log_end(),
        })
    }

    /// Completes a background flush: has rolled segments sealed, schedules retries and wakes waiters. A permanent error is
    /// reported by the partition's next append or acknowledgement.
    pub(in crate::topic) fn end_flush(self: &Arc<Self>, synced: Result<()>) {
        let Ok(log) = &self.log else { return };
        if self.flush_state.take_seal_request() && !self.flusher.seal_thread.request(self, SealTask::SealRolledSegments)
        {
            self.seal_rolled_segments();
        }
        if log.check_not_failed().is_ok() {
            if self.requires_fsync(Durability::Os).is_ok_and(|is_required| is_required)
                && log.durable_offset() < log.log_end()
            {
                match synced {
                    // Some records are still unsynced, so schedule another sync. Their appends may not have scheduled
                    // one, because this flush was still pending at the time.
                    Ok(()) => self.schedule_delayed_sync(log.log_end()),
                    Err(_) => self.request_flush(FlushUrgency::Now, FLUSH_RETRY_DELAY),
                }
            }
            self.wake_waiters();
        } else {
            self.wake_all();
        }
    }

    /// Leaves a rolled segment to the seal thread while there are commits, and returns whether it has done so. A flush would
    /// write the whole segment at once, and they would wait for that.
    #[cold]
    pub(super) fn try_seal_between_commits(self: &Arc<Self>, log: &Log) -> bool {
        log.is_background_io_paced() && self.flusher.seal_thread.request(self, SealTask::SealRolledSegments)
    }

    /// Syncs the truncation of a failed write, and seals the rolled segments. After an error, the flush thread retries that or
    /// wakes the waiters.
    pub(in crate::topic) fn seal_rolled_segments(self: &Arc<Self>) {
        let Ok(log) = &self.log else { return };
        let synced = if log.has_unsynced_failed_write() { log.sync_undone_appends() } else { Ok(()) };
        if synced.and_then(|()| log.seal_rolled_segments()).is_err() {
            if log.check_not_failed().is_ok() {
                self.request_seal(FLUSH_RETRY_DELAY);
            } else {
                self.request_flush(FlushUrgency::Now, Duration::ZERO);
            }
        } else if log.config().get_cleanup_policy().compacts() {
            self.flusher.cleaner_signal.notify_segment_sealed();
        }
    }

    /// Runs the partition's periodic maintenance. It rolls the active segment if that is due by time, and updates the
    /// checkpoint to shorten recovery after a crash.
    pub(crate) fn run_maintenance(self: &Arc<Self>) -> Result<()> {
        let log = self.log()?;
        let rolled = log.roll_if_due_by_wall_clock(self.clock.now());
        if log.has_unsealed_rolled_segments() {
            self.request_seal(Duration::ZERO);
        }
        let outcome = rolled.and_then(|_| log.checkpoint_if_due());
        if outcome.is_err() {
            self.wake_all(); // the log may have failed permanently
        }
        outcome
    }

    /// Queues [`checkpoint_if_due`](Partition::checkpoint_if_due) on the seal thread, unless it is already queued.
    #[cold]
    pub(in crate::topic) fn request_checkpoint(self: &Arc<Self>) {
        if !self.flush_state.set_checkpoint_pending(true) {
            self.flusher.seal_thread.request(self, SealTask::Checkpoint);
        }
    }

    /// Writes a checkpoint if enough was appended since the last one. After an error, the flush thread wakes the waiters.
    pub(in crate::topic) fn checkpoint_if_due(self: &Arc<Self>) {
        self.flush_state.set_checkpoint_pending(false);
        let Ok(log) = self.log() else { return };
        if let Err(error) = log.check_not_failed().and_then(|()| log.checkpoint_if_due()) {
            self.wake_waiters_on_flush_thread(Err(error));
        }
    }
}

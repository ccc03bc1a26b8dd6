//! What a partition leaves to the flusher: syncs that nobody waits for, and the sealing of rolled segments.

use std::time::Duration;

use super::{Partition, RETRY_AFTER, UNAWAITED};
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::background::flusher::Flush;
use crate::types::{Durability, Offset};

impl Partition {
    pub(super) fn request_flush(self: &Arc<Self>, flush: Flush, after: Duration) {
        if !self.requested(flush).swap(true, Ordering::AcqRel) {
            self.flusher.request(self, flush, self.clock.instant() + after);
        }
    }

    fn requested(&self, flush: Flush) -> &AtomicBool {
        match flush {
            Flush::Now => &self.flush_now,
            Flush::Later => &self.flush_later,
        }
    }

    /// Has the background sync what lies below `end`, unless somebody who waits does so before.
    pub(super) fn request_unawaited(self: &Arc<Self>, end: Offset) {
        if !self.flush_later.swap(true, Ordering::AcqRel) {
            self.unawaited.store(end, Ordering::Release);
            self.flusher.request(self, Flush::Later, self.clock.instant() + UNAWAITED);
        }
    }

    /// Has the background sync at once, for somebody who waits for a record and does not sync, if that is what the record waits
    /// for.
    pub(crate) fn hurry_sync(self: &Arc<Self>, wanted: Durability) {
        let is_behind = self.log().is_ok_and(|log| log.durable() < log.log_end());
        if is_behind && self.promises_syncs(wanted).is_ok_and(|promises| promises) {
            self.request_flush(Flush::Now, Duration::ZERO);
        }
    }

    /// As [`after_sync`](Partition::after_sync), for a thread that must not be kept: another one wakes those who wait.
    pub(in crate::topic) fn wake_in_background(self: &Arc<Self>, outcome: Result<()>) {
        if outcome.is_err() || !self.is_idle() || self.has_untold.load(Ordering::Acquire) {
            self.request_flush(Flush::Now, Duration::ZERO);
        }
    }

    /// The background thread's turn begins: what has been appended by now, and by those who find their request still
    /// standing, is to be durable below the offset that is returned. `None` if there is nothing to do now.
    pub(in crate::topic) fn begin_flush(self: &Arc<Self>, flush: Flush) -> Option<Offset> {
        // Swapped, not stored: who finds the flag still set has to be seen with the end that it raised before.
        self.requested(flush).swap(false, Ordering::AcqRel);
        let log = self.log.as_ref().ok()?;
        if log.is_settling() {
            self.request_flush(flush, RETRY_AFTER); // other partitions do not wait for that
            return None;
        }
        Some(match (log.config().get_durability(), flush) {
            (Durability::Os, _) => self.sync_wanted.load(Ordering::Acquire),
            // Somebody else has done it: what came since then is younger, and may be synced by who sent it.
            (Durability::Fsync, Flush::Later) if self.unawaited.load(Ordering::Acquire) <= log.durable() => {
                log.durable()
            }
            (Durability::Interval | Durability::Fsync, _) => log.log_end(),
        })
    }

    /// The background thread's turn ends: seals what was rolled over. An error is not lost: it is what the next append or
    /// acknowledgement of this partition gets. What can be tried again is.
    pub(in crate::topic) fn end_flush(self: &Arc<Self>, synced: Result<()>) {
        let Ok(log) = &self.log else { return };
        let has_rolled = self.seal_requested.swap(false, Ordering::AcqRel);
        let sealed = if has_rolled { log.seal_rolled() } else { Ok(()) };
        if sealed.is_err() {
            self.seal_requested.store(true, Ordering::Release);
        } else if has_rolled && log.config().get_cleanup_policy().compacts() {
            self.flusher.alarm.note_sealed();
        }
        if sealed.is_err() && synced.is_ok() && log.check_failure().is_ok() {
            self.request_flush(Flush::Now, RETRY_AFTER);
        }
        if log.check_failure().is_ok() {
            if self.promises_syncs(Durability::Os).is_ok_and(|promises| promises) && log.durable() < log.log_end() {
                match synced {
                    Ok(()) => self.request_unawaited(log.log_end()), // those who came meanwhile found a request
                    Err(_) => self.request_flush(Flush::Now, RETRY_AFTER),
                }
            }
            self.wake_waiters();
        } else {
            self.wake_all();
        }
    }

    /// Does what is to be done every now and then whatever is appended: keeps short what the next open has to read after a
    /// crash, and rolls the segment of a topic whose segments roll by the clock.
    pub(crate) fn tick(self: &Arc<Self>) -> Result<()> {
        let log = self.log()?;
        let rolled = log.roll_by_clock(self.clock.now());
        if let Ok(true) = rolled {
            self.seal_requested.store(true, Ordering::Release);
            self.request_flush(Flush::Now, Duration::ZERO);
        }
        let outcome = rolled.and_then(|_| log.checkpoint());
        if outcome.is_err() {
            self.wake_all(); // it may have failed for good
        }
        outcome
    }

    /// Has the device get what a killed process had written, and the checkpoint say so. What could not be done now and can be
    /// tried again, the background thread tries.
    pub(in crate::topic) fn settle_inherited(self: &Arc<Self>) -> Result<()> {
        let log = self.log()?;
        let settled = self.sync_to(log.log_end()).and_then(|()| log.seal_rolled()).and_then(|()| log.checkpoint());
        if settled.is_err() && log.check_failure().is_ok() {
            self.seal_requested.store(true, Ordering::Release);
            self.request_flush(Flush::Now, RETRY_AFTER);
        }
        settled
    }
}

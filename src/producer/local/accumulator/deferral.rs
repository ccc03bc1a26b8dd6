//! A full batch waits briefly for the next ones, so that one system call writes them all.
//!
//! The kernel stores one large write faster than several small ones. A batch that leaves with the next sync waits for that. Any
//! other waits only while batches keep filling quickly, and never beyond `linger.ms`. A waiter, a flush and a lack of memory or space end the wait at once.

use std::time::{Duration, Instant};

use super::writing::FOLLOWING_BATCHES_MAX;
use super::{PartitionQueue, QueueState};
use crate::cap::Cap;
use crate::producer::local::producer_core::ProducerCore;
use crate::sync::{Arc, Ordering};

/// Size in bytes at which the deferred batches are written. It is small enough for them to stay in the CPU cache.
const DEFERRED_BYTES_MAX: Cap<u64> = Cap::new(256 << 10, 1500);

/// Maximum time from a full batch's first record to its write, if `linger.ms` is longer.
const DEFERRAL_TIME_MAX: Duration = Duration::from_millis(5);

/// A batch that fills within this time is a sign of load.
const FILL_TIME_MAX: Duration = Duration::from_millis(2);

/// The load counts as sustained once batches of this many bytes have filled quickly.
const SUSTAINED_LOAD_BYTES: Cap<usize> = Cap::new(256 << 10, 256);

/// The state for deferring the writes of one queue.
#[derive(Debug, Default)]
pub(super) struct WriteDeferral {
    /// Bytes in the recent batches that filled quickly. A batch that fills slowly halves it, so that one pause of the sender,
    /// such as an eviction or a commit, does not end a sustained load, but two consecutive ones do.
    quickly_filled_bytes: usize,
    /// The time at which the timer writes the deferred batches, if it was scheduled for them. It is separate from the
    /// queue's linger deadline, which would otherwise be scheduled again after each deferral.
    timer_deadline: Option<Instant>,
}

impl WriteDeferral {
    /// Counts a full batch of `len` bytes, and returns whether the queue is under sustained load.
    fn record_full_batch(&mut self, len: usize, fill_time: Duration) -> bool {
        let is_quick = fill_time < FILL_TIME_MAX;
        let bytes = self.quickly_filled_bytes;
        let sustained = SUSTAINED_LOAD_BYTES.get();
        self.quickly_filled_bytes = if is_quick { bytes.saturating_add(len).min(2 * sustained) } else { bytes / 2 };
        is_quick && sustained <= self.quickly_filled_bytes
    }

    /// Records that the timer visits the queue at `now`.
    pub(super) fn on_timer(&mut self, now: Instant) {
        self.timer_deadline.take_if(|deadline| *deadline <= now);
    }
}

impl PartitionQueue {
    /// Returns whether full batches are waiting, although no thread is writing.
    pub(in crate::producer::local) fn has_deferred_batches(&self) -> bool {
        let state = self.state.lock();
        state.in_flight.is_empty() && !state.closed_batches.is_empty()
    }

    /// Closes the open batch, which is full. Returns whether its write may be left to a later sender or the timer.
    pub(super) fn close_full_batch_and_defer_write(
        self: &Arc<Self>,
        state: &mut QueueState,
        core: &ProducerCore,
    ) -> bool {
        let Some(pending) = &state.open_batch else { return false };
        let (opened, len, limits) = (pending.batch.opened, pending.reservation.builder.len(), state.limits);
        let (is_prompt, deadline) = (pending.is_prompt, pending.linger_deadline.min(opened + DEFERRAL_TIME_MAX));
        self.close_open_batch(state);
        let fill_time = || core.engine.clock.instant().saturating_duration_since(opened);
        let is_deferred = limits.size > 0
            && opened < deadline
            && limits.can_write_batches_together(core)
            && (is_prompt || state.deferral.record_full_batch(len, fill_time()))
            && self.queued_bytes() + len as u64 <= DEFERRED_BYTES_MAX.get()
            && state.closed_batches.len() <= FOLLOWING_BATCHES_MAX.get()
            && core.memory.limit() / 2 <= core.memory.available()
            && !core.is_broker_closing()
            && self.count_last_batch_toward_store_limit(state, core);
        let visits = [state.linger_timer_deadline, state.deferral.timer_deadline];
        if is_deferred && !visits.into_iter().flatten().any(|visit| visit <= deadline) {
            state.deferral.timer_deadline = Some(deadline);
            core.linger_schedule.add(deadline, self, core);
        }
        is_deferred
    }

    /// Lets other senders see the size of the last closed batch. Returns whether `store.max.bytes` allows deferring it.
    fn count_last_batch_toward_store_limit(&self, state: &mut QueueState, core: &ProducerCore) -> bool {
        let usage = core.engine.topics.disk_usage();
        let Some(pending) = state.closed_batches.back_mut().filter(|_| usage.limit_bytes().is_some()) else {
            return true;
        };
        let Some(deferred) = usage.count_deferred(pending.reservation.builder.len() as u64) else { return false };
        self.deferred_bytes.fetch_add(deferred.bytes(), Ordering::Relaxed);
        pending.deferred_bytes = Some(deferred);
        true
    }
}

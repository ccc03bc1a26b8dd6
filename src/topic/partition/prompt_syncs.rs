//! Prompt syncs: the flush thread makes a record durable as soon as the device is free, although its sender does not wait for it.
//!
//! A sender that is about to wait is faster on its own, because it needs no other thread and only one sync. No prompt sync is
//! therefore requested while the senders keep waiting. If they stop, the linger timer and the delayed sync cover the record.

use std::time::{Duration, Instant};

use super::{Partition, UnwrittenProducerBatches};
use crate::cap::Cap;
use crate::sync::Arc;
use crate::topic::background::flusher::{FlushUrgency, PromptSync};
use crate::types::Durability;

/// A waiter counts only if it arrives this soon after the first record that it covers.
const WAITER_DELAY_MAX: Duration = Duration::from_millis(1);

/// The number of consecutive waiters after which the next one is expected.
const WAITERS_TO_EXPECT_NEXT: Cap<u8> = Cap::new(3, 2);

/// Predicts whether a sender will wait for the next record. A wrong prediction costs only time.
///
/// A partition has one for the records that are appended at once. Each producer has its own, because another's waiter would not write its batch.
#[derive(Debug, Default)]
pub(crate) struct WaiterHistory {
    /// The time of the first record since the last waiter.
    unawaited_since: Option<Instant>,
    consecutive_waiters: u8,
}

impl WaiterHistory {
    /// Counts a record, and returns whether a waiter is expected for it.
    pub(crate) fn on_record(&mut self, now: Instant) -> bool {
        if *self.unawaited_since.get_or_insert(now) + WAITER_DELAY_MAX < now {
            self.consecutive_waiters = 0;
        }
        WAITERS_TO_EXPECT_NEXT.get() <= self.consecutive_waiters
    }

    pub(crate) fn on_waiter(&mut self, now: impl FnOnce() -> Instant) {
        if let Some(since) = self.unawaited_since.take() {
            let is_in_time = now() <= since + WAITER_DELAY_MAX;
            self.consecutive_waiters = if is_in_time { self.consecutive_waiters.saturating_add(1) } else { 0 };
        }
    }
}

impl Partition {
    /// Requests a prompt sync of the records that the caller has just appended, if the topic requires a sync.
    pub(crate) fn request_prompt_sync(self: &Arc<Self>) {
        if self.flusher.has_prompt_syncs()
            && self.requires_fsync(Durability::Os).is_ok_and(|is_required| is_required)
            && !self.waiter_history.lock().on_record(self.clock.instant())
        {
            self.queue_prompt_sync();
        }
    }

    /// Requests a prompt sync for a producer's open batch. The batch accepts records until the flush thread
    /// writes it, just before the sync.
    pub(crate) fn request_prompt_write_and_sync<B: UnwrittenProducerBatches + 'static>(
        self: &Arc<Self>,
        batches: &Arc<B>,
    ) -> PromptSync {
        if self.log.is_err() {
            return PromptSync::MayBeLate; // the batch's waiters would be notified after a sync that never starts
        }
        self.flush_state.queue_batches(Arc::<B>::downgrade(batches));
        self.queue_prompt_sync()
    }

    /// Records that a sender waits for its records in this partition.
    pub(super) fn on_sender_waits(&self) {
        self.waiter_history.lock().on_waiter(|| self.clock.instant());
    }

    /// Starts a prompt sync by writing the producers' batches.
    pub(in crate::topic) fn write_for_prompt_sync(&self) {
        self.flush_state.clear_pending_flush(FlushUrgency::Prompt);
        self.write_queued_batches();
    }

    fn queue_prompt_sync(self: &Arc<Self>) -> PromptSync {
        let is_new = self.flush_state.try_mark_flush_pending(FlushUrgency::Prompt);
        if is_new { self.flusher.request_prompt_sync(self) } else { PromptSync::MayBeLate }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};

    /// Sends a record at `now`, waits for it after `delay`, and returns whether that waiter was expected.
    fn send_and_wait(history: &mut WaiterHistory, now: &mut Instant, delay: Duration) -> bool {
        let was_expected = history.on_record(*now);
        history.on_waiter(|| *now + delay);
        *now += Duration::from_secs(1);
        was_expected
    }

    #[test]
    fn waiter_is_expected_only_after_several_that_came_at_once() {
        let (mut history, mut now) = (WaiterHistory::default(), SystemClock.instant());
        let delays = [0, 0, 0, 0, 1000, 1001, 0, 0, 0, 0].map(Duration::from_micros);
        let expected = delays.map(|delay| send_and_wait(&mut history, &mut now, delay));
        assert_eq!(expected, [false, false, false, true, true, true, false, false, false, true]);
    }

    #[test]
    fn record_without_a_waiter_ends_the_expectation() {
        let (mut history, mut now) = (WaiterHistory::default(), SystemClock.instant());
        for _ in 0..300 {
            send_and_wait(&mut history, &mut now, Duration::ZERO);
        }
        assert!(history.on_record(now));
        assert!(!history.on_record(now + 2 * WAITER_DELAY_MAX));
    }
}

//! The end of a delay: when it is due, or earlier on request.

use std::ops::Range;

use super::ranges::available;
use super::runs::{AvailableOffsetRun, DelayedOffsetRun, due_time};
use super::{DeliveryTime, InFlightRecords, Micros};
use crate::share::state::record::StateRange;
use crate::types::Offset;

impl InFlightRecords {
    /// Queues the retries that are due, as far as the queue has room. Returns whether idle members must be woken.
    pub(in crate::share) fn queue_due_retries(&mut self, now: DeliveryTime) -> bool {
        let queue = &self.due_retries_and_unblocked;
        let (is_late, had_retry) = (queue.has_retry_backlog, queue.has_retry());
        // Of a retry that has waited for room, only its time tells which new records are older.
        let log_end = Some(self.log_end).filter(|log_end| !is_late || *log_end <= self.end);
        self.queue_due_retries_behind(log_end, now) && !(is_late && had_retry)
    }

    /// Queues the due retries behind the new records below `log_end`, and returns whether there were any.
    pub(super) fn queue_due_retries_behind(&mut self, log_end: Option<Offset>, now: DeliveryTime) -> bool {
        let (queue, mut has_queued) = (&mut self.due_retries_and_unblocked, false);
        loop {
            let next = self.delayed.earliest().filter(|(due, _)| *due <= due_time(now.monotonic));
            queue.has_retry_backlog = next.is_some();
            let Some((due, first)) = next.filter(|_| queue.has_room_for_retry()) else { return has_queued };
            let Some(run) = self.delayed.remove(first) else { return has_queued };
            queue.push_retry(first, run, now.wall_time_of(due), log_end);
            has_queued = true;
        }
    }

    /// Notes that all due retries are queued. Returns whether that is news.
    pub(in crate::share) fn end_retry_backlog(&mut self) -> bool {
        std::mem::take(&mut self.due_retries_and_unblocked.has_retry_backlog)
    }

    /// Returns when the first retry that is not queued is due.
    pub(in crate::share) fn next_retry_time(&self) -> Option<Micros> {
        self.delayed.earliest().map(|(due, _)| due.max(0).unsigned_abs())
    }

    /// Returns whether a retry is due and waits for a worker.
    pub(in crate::share) fn has_due_retry(&self) -> bool {
        self.due_retries_and_unblocked.has_retry()
    }

    /// Makes the record at `offset` available early, if `defer_delivery` has delayed it until `until`. Returns whether
    /// it did.
    pub(in crate::share) fn make_deferred_record_available(&mut self, offset: Offset, until: Micros) -> bool {
        let is_deferred = self.delayed.runs().find(offset).is_some_and(|(_, run)| run.due == due_time(until));
        let Some(run) = is_deferred.then(|| self.delayed.remove(offset)).flatten() else { return false };
        self.available.insert(offset, AvailableOffsetRun::new(run.last, run.delivery_count));
        true
    }

    /// Makes the retries within `offsets` due now. Returns the ranges that the state log must store.
    pub(in crate::share) fn end_delays(&mut self, offsets: Range<Offset>, now: DeliveryTime) -> Vec<StateRange> {
        let (due, mut ranges) = (due_time(now.monotonic), Vec::new());
        for (first, run) in self.delayed.remove_range(offsets.start, offsets.end - 1) {
            if run.due <= due || self.is_deferred(first) {
                self.delayed.insert(first, run);
                continue;
            }
            self.delayed.insert(first, DelayedOffsetRun { due, ..run });
            ranges.push(available(first, run.last, run.delivery_count, Some(now.wall.max(1))));
        }
        ranges
    }
}

//! The operations that the jobs layer and job handlers perform on single records of a queue.

use super::{BatchedStateWrite, SharePartition, SharePartitionState};
use crate::error::Result;
use crate::share::in_flight::UnfinishedOffsets;
use crate::share::in_flight::{DeliveryRange, RecordProgress, StateAfterDelivery, StateChange};
use crate::share::queue::{JobLocation, QueueControls, QueueEvent};
use crate::share::wakeups::DeferredWakeups;
use crate::sync::Arc;
use crate::types::Offset;

/// Whether the handler of a delivery should continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryStanding {
    Acquired,
    /// The delivery still holds its record, but the job was cancelled.
    CancelRequested,
    /// The record was released or deleted, or its lock has expired.
    Lost,
}

impl SharePartitionState {
    /// Starts to archive the records that were withdrawn while their failure or release was being written. Returns the write
    /// of these changes, if there are any.
    pub(super) fn archive_records_withdrawn_during_write(
        &mut self,
        written: &[StateChange],
    ) -> Option<Arc<BatchedStateWrite>> {
        let count_before = self.unwritten_changes.len();
        for change in written {
            let StateChange::DeliveryEnded { part, next, .. } = *change else { continue };
            let mut from = part.first;
            while let Some(offset) = self.in_flight.first_withdrawn(from, part.last).filter(|_| !next.is_finished()) {
                self.unwritten_changes.extend(self.in_flight.withdraw(offset, false));
                from = offset + 1;
            }
        }
        (count_before < self.unwritten_changes.len()).then(|| Arc::clone(&self.next_write))
    }
}

impl SharePartition {
    /// Returns the controls of the queue that this share-partition belongs to, and the location of `offset` in it.
    pub(crate) fn queue_location(&self, offset: Offset) -> Option<(&Arc<QueueControls>, JobLocation)> {
        self.queue.as_ref().map(|queue| (&queue.controls, queue.location(offset)))
    }

    /// Returns the state of the record at `offset`. An offset beyond the end of the log counts as waiting.
    pub(crate) fn progress_of(&self, offset: Offset) -> Result<RecordProgress> {
        let mut state = self.lock_state_if_open()?;
        self.advance_to_log_start(&mut state)?;
        Ok(state.in_flight.progress_of(offset, self.group.context.read_clocks()))
    }

    pub(in crate::share) fn unfinished_offsets(&self) -> Result<UnfinishedOffsets> {
        let mut state = self.lock_state_if_open()?;
        self.advance_to_log_start(&mut state)?;
        Ok(state.in_flight.unfinished_offsets(self.partition.known_high_watermark()?))
    }

    /// Returns the first unfinished offset at or after `from`, which may be beyond the end of the log.
    pub(crate) fn next_unfinished_offset(&self, from: Offset) -> Offset {
        let in_flight = &self.state.lock().in_flight;
        in_flight.first_unfinished_range_from(from).map_or(in_flight.end().max(from), |(first, _)| first)
    }

    /// Returns the share-partition end offset. No record at or above it has been acquired.
    pub(crate) fn end_offset(&self) -> Offset {
        self.state.lock().in_flight.end()
    }

    /// Ensures that the visible record at `offset` is not acquired again. If it is acquired now, only an acceptance
    /// takes effect, and any other end of its delivery archives it without a dead letter.
    pub(crate) fn withdraw(&self, offset: Offset, signals_handler: bool, wakeups: &mut DeferredWakeups) -> Result<()> {
        let mut state = self.lock_state_if_open()?;
        let Some(change) = state.in_flight.withdraw(offset, signals_handler) else {
            if signals_handler && state.in_flight.acquired_at(offset).is_some() {
                wakeups.wake_delivery_watchers(&self.group);
            }
            return Ok(());
        };
        state.unwritten_changes.push(change);
        let round = Arc::clone(&state.next_write);
        drop(state);
        let _ = self.write_state_changes_deferring(&round, wakeups); // the timer retries a failed write
        Ok(())
    }

    pub(crate) fn is_withdrawn(&self, offset: Offset) -> bool {
        self.state.lock().in_flight.first_withdrawn(offset, offset).is_some()
    }

    /// Makes the record at `offset` available now, if it was deferred.
    pub(crate) fn end_deferral(&self, offset: Offset, wakeups: &mut DeferredWakeups) {
        if self.state.lock().in_flight.end_deferral(offset) {
            wakeups.wake_members(&self.group);
        }
    }

    pub(crate) fn standing_of(&self, range: DeliveryRange) -> DeliveryStanding {
        match self.lock_state_if_open() {
            Ok(state) if state.in_flight.is_acquired(range) && state.in_flight.is_handler_signalled(range.first) => {
                DeliveryStanding::CancelRequested
            }
            Ok(state) if state.in_flight.is_acquired(range) => DeliveryStanding::Acquired,
            _ => DeliveryStanding::Lost,
        }
    }

    /// Returns whether accepting a single delivery would succeed now, which means that no later attempt has started.
    pub(crate) fn can_accept(&self, range: DeliveryRange, delivery_count: i16) -> bool {
        let _ = self.write_pending_changes(&mut DeferredWakeups::default()); // the lock expiry may be a pending change
        self.lock_state_if_open().is_ok_and(|state| {
            state.in_flight.is_acquired(range)
                || state.handlers_outliving_delivery.contains(range.delivery_id)
                    && state.in_flight.can_reacquire_expired(range, delivery_count)
        })
    }

    /// Reports the records that written `changes` have finished. The caller must hold the `state` lock.
    pub(super) fn report_finished(&self, changes: &[StateChange], wakeups: &mut DeferredWakeups) {
        let Some(queue) = self.queue.as_ref().filter(|queue| queue.controls.reports_finished()) else { return };
        for change in changes {
            let (first, last, is_accepted) = match *change {
                StateChange::DeliveryEnded { part, next, .. } if next.is_finished() => {
                    (part.first, part.last, next == StateAfterDelivery::Accepted)
                }
                StateChange::DeadLettered { first, last, .. } => (first, last, false),
                _ => continue,
            };
            queue.controls.push_event(QueueEvent::Finished { first: queue.location(first), last, is_accepted });
            wakeups.dispatch_queue_events(&queue.controls);
        }
    }

    /// Returns whether a handler still runs the record at `offset`, although its delivery has ended.
    pub(crate) fn has_outliving_handler(&self, offset: Offset) -> bool {
        self.state.lock().handlers_outliving_delivery.has_offset(offset)
    }

    /// The caller must hold the `state` lock until it has forgotten the handler.
    pub(super) fn report_handler_returned(&self, offset: Offset, wakeups: &mut DeferredWakeups) {
        if let Some(queue) = self.queue.as_ref().filter(|queue| queue.controls.inspects_jobs()) {
            queue.controls.push_event(QueueEvent::HandlerReturned(queue.location(offset)));
            wakeups.dispatch_queue_events(&queue.controls);
        }
    }

    /// Reports that unfinished records below the start offset were dropped. The timer dispatches the event.
    pub(super) fn report_skipped(&self, state: &mut SharePartitionState) {
        if let Some(queue) = &self.queue {
            let (partition, start) = (Arc::clone(&self.partition), state.in_flight.start());
            queue.controls.push_event(QueueEvent::Skipped { partition, start });
            state.must_wake_members = true;
            self.schedule_timer(state);
        }
    }

    /// Fails if this share-partition belongs to a queue whose stored job state could not be loaded.
    pub(in crate::share) fn check_job_state_is_loaded(&self) -> Result<()> {
        self.queue.as_ref().map_or(Ok(()), |queue| queue.controls.check_available())
    }

    /// Tells the jobs layer that a reset to `start` is about to skip unfinished records, if it does. The caller must not hold
    /// a lock.
    pub(in crate::share) fn announce_reset(&self, start: Offset) {
        let Some(queue) = self.queue.as_ref().filter(|_| self.state.lock().in_flight.start() < start) else { return };
        if let Some(observer) = queue.controls.observer() {
            observer.before_skip(&queue.controls, &self.partition, start);
        }
    }

    /// Lets the jobs layer withdraw cancelled jobs again, after this share-partition was created or reset. The caller
    /// must not hold a lock.
    pub(in crate::share) fn restore_withdrawn_records(&self) -> Result<()> {
        let Some(queue) = &self.queue else { return Ok(()) };
        queue.controls.observer().map_or(Ok(()), |observer| observer.on_delivery_state_reset(&queue.controls))
    }

    /// Waits for an acquisition that is in progress.
    pub(in crate::share) fn wait_for_acquisition(&self) {
        drop(self.reader.lock());
    }
}

//! The operations that the jobs layer and job handlers perform on single records of a queue.

use std::ops::Range;
use std::time::Instant;

use super::{AckAction, BatchedStateWrite, SharePartition, SharePartitionState};
use crate::cap::Cap;
use crate::error::Result;
use crate::share::in_flight::UnfinishedOffsets;
use crate::share::in_flight::{DeliveryRange, RecordProgress, StateAfterDelivery, StateChange};
use crate::share::queue::{JobLocation, Priority, QueueControls, QueueEvent, RecordEnd};
use crate::share::state::record::Update;
use crate::share::wakeups::DeferredWakeups;
use crate::sync::{Arc, count_rare_path};
use crate::topic::{FetchOptions, PendingWrite};
use crate::types::{MissCause, Offset};

/// The number of runs in one state that a pass over all records visits under one lock.
const RUNS_PER_LOCK: Cap<usize> = Cap::new(1024, 1);

/// The size of a read in the search for gaps. The last one may end far beyond them.
const GAP_FETCH_BYTES: usize = 64 << 10;

/// Whether the handler of a delivery should continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryStanding {
    Acquired,
    /// The delivery still holds its record, but the job was cancelled.
    CancelRequested,
    /// The record was released or deleted, or its lock has expired.
    Lost,
}

pub(crate) struct PurgeGuard<'a>(&'a SharePartition);

impl Drop for PurgeGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().purges -= 1;
        self.0.group.notify_available();
    }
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

    /// Returns the deliveries of a record that was delivered `total` times.
    #[cfg(feature = "kafka")]
    pub(crate) fn with_exemptions(&self, offset: Offset, total: i16) -> crate::share::attempts::DeliveryCount {
        self.state.lock().in_flight.with_exemptions(offset, offset, total)
    }

    pub(in crate::share) fn unfinished_offsets(&self) -> Result<UnfinishedOffsets> {
        let mut state = self.lock_state_if_open()?;
        self.advance_to_log_start(&mut state)?;
        Ok(state
            .in_flight
            .unfinished_offsets(self.partition.known_high_watermark()?, state.dead_letter_failure.is_some()))
    }

    /// Returns the first unfinished offset at or after `from`, which may be beyond the end of the log.
    pub(crate) fn next_unfinished_offset(&self, from: Offset) -> Offset {
        self.state.lock().in_flight.next_unfinished_offset(from)
    }

    /// Returns the share-partition end offset. No record at or above it has been acquired.
    pub(crate) fn end_offset(&self) -> Offset {
        self.state.lock().in_flight.end()
    }

    pub(crate) fn unfinished_ranges(&self, end: Offset) -> Vec<Range<Offset>> {
        self.unfinished_ranges_up_to_count(end, usize::MAX)
    }

    /// Returns the unfinished offsets below `end`, and perhaps some that finish during the call. After about `count` ranges, all
    /// later offsets count as unfinished.
    pub(in crate::share) fn unfinished_ranges_up_to_count(&self, end: Offset, count: usize) -> Vec<Range<Offset>> {
        let (mut ranges, mut start) = (Vec::<Range<Offset>>::new(), 0);
        while start < end {
            let (found, next) = if count <= ranges.len() {
                (Vec::from_iter(Some(start..end)), end)
            } else {
                let in_flight = &self.state.lock().in_flight;
                let next = end.min(in_flight.end_of_runs_from(start, RUNS_PER_LOCK.get()));
                (in_flight.unfinished_ranges(start..next), next)
            };
            for range in found {
                match ranges.last_mut() {
                    Some(last) if last.end == range.start => last.end = range.end,
                    _ => ranges.push(range),
                }
            }
            start = next;
        }
        ranges
    }

    /// Returns the parts of `offsets` without the withdrawn records that no delivery has passed, of which it omits about `count` ranges.
    ///
    /// The first part may be empty. It keeps the log start from passing those records, which would be reported as missed.
    pub(in crate::share) fn without_withdrawn_records(
        &self,
        offsets: Range<Offset>,
        count: usize,
    ) -> Vec<Range<Offset>> {
        let (mut parts, mut start) = (Vec::new(), offsets.start);
        for _ in 0..count.div_ceil(RUNS_PER_LOCK.get()) {
            let withdrawn = self.state.lock().in_flight.withdrawn_ranges_ahead(start, RUNS_PER_LOCK.get());
            if withdrawn.is_empty() {
                break;
            }
            for range in withdrawn {
                parts.push(start..range.start);
                start = range.end;
            }
        }
        parts.push(start..offsets.end);
        parts
    }

    /// Keeps the removed records that no worker has passed out of the backlog. An unreadable batch ends the search.
    pub(crate) fn withdraw_gaps(&self) -> Result<()> {
        let end = self.partition.log()?.offset_gaps_allowed_below().min(self.partition.high_watermark()?);
        let mut next = self.end_offset().max(self.partition.log_start()?);
        while next < end {
            let records = self.partition.fetch(next, &FetchOptions::new().max_bytes(GAP_FETCH_BYTES))?.decode(true)?;
            if records.next_offset() <= next {
                break;
            }
            let mut state = self.lock_state_if_open()?;
            for offset in records.iter().map(|record| record.offset()) {
                state.in_flight.withdraw_gap(next..offset);
                next = offset + 1;
            }
            state.in_flight.withdraw_gap(next..records.next_offset());
            next = records.next_offset();
        }
        Ok(())
    }

    /// Makes the retries within `offsets` due now, and returns their number. That is durable on return. The caller must hold no lock.
    pub(crate) fn end_delays(&self, offsets: Range<Offset>) -> Result<u64> {
        // A job that fails again during the call keeps its new delay, because its offset has been passed.
        let (mut start, end, mut count) = (offsets.start, offsets.end.min(self.end_offset()), 0);
        while start < end {
            let mut wakeups = DeferredWakeups::default(); // dropped after the locks
            let (mut writer, now) = (self.writer.lock(), self.group.context.read_clocks());
            let mut state = self.lock_state_if_open()?;
            let next = end.min(state.in_flight.end_of_runs_from(start, RUNS_PER_LOCK.get()));
            let ranges = state.in_flight.end_delays(std::mem::replace(&mut start, next)..next, now);
            // This also queues the retries that were just due, for which the timer then wakes no member.
            if self.queue_due_retries(&mut state) || !ranges.is_empty() {
                wakeups.wake_members(&self.group);
            }
            drop(state);
            if !ranges.is_empty() {
                count += ranges.iter().map(|range| range.last.abs_diff(range.first) + 1).sum::<u64>();
                let appended = writer.append_update(&mut Update { ranges, ..Update::default() }, now.wall);
                appended.inspect_err(|_| self.state.lock().has_unwritten_due_times = true)?;
                self.advance_snapshot_if_due(&mut writer);
            }
        }
        if std::mem::take(&mut self.state.lock().has_unwritten_due_times) {
            self.write_snapshot(true).inspect_err(|_| self.state.lock().has_unwritten_due_times = true)?;
        }
        self.sync_state().map(|()| count)
    }

    /// Returns the first offset from `from` on whose job may have ended. Beyond the end offset, only a withdrawn one has.
    pub(crate) fn next_offset_that_may_have_ended(&self, from: Offset) -> Offset {
        let state = self.state.lock();
        if from < state.in_flight.end() || 0 < state.unreviewed_resets || !self.is_initialized() {
            return from;
        }
        state.in_flight.first_withdrawn(from, Offset::MAX).unwrap_or(Offset::MAX)
    }

    /// Ensures that the visible record at `offset` is not acquired again, and returns whether a worker or a handler still has it. If
    /// so, only an acceptance takes effect, and any other end of its delivery archives it without a dead letter.
    pub(crate) fn withdraw(
        &self,
        offset: Offset,
        signals_handler: bool,
        wakeups: &mut DeferredWakeups,
    ) -> Result<bool> {
        let mut state = self.lock_state_if_open()?;
        let is_running = state.in_flight.acquired_at(offset).is_some()
            || state.handlers_outliving_delivery.offsets().contains(&offset);
        if signals_handler && is_running {
            wakeups.wake_delivery_watchers(&self.group);
        }
        if let Some(change) = state.in_flight.withdraw(offset, signals_handler) {
            let round = state.stage(change);
            drop(state);
            let _ = self.write_state_changes_deferring(&round, wakeups); // the timer retries a failed write
        }
        Ok(is_running)
    }

    pub(crate) fn is_withdrawn(&self, offset: Offset) -> bool {
        self.state.lock().in_flight.first_withdrawn(offset, offset).is_some()
    }

    /// Makes the next acquisition of the record at `offset` ask the jobs layer again, without a delay.
    pub(crate) fn reconsider(&self, offset: Offset, wakeups: &mut DeferredWakeups) {
        let mut state = self.state.lock();
        state.is_admission_stale = true;
        if state.in_flight.end_deferral(offset) {
            wakeups.wake_members(&self.group);
        }
    }

    /// Returns the number of resets that the jobs layer is about to handle, and the offsets that workers or handlers have.
    pub(crate) fn begin_review(&self) -> (u32, Vec<Offset>) {
        let mut state = self.state.lock();
        state.is_admission_stale = true;
        let acquired = state.in_flight.acquired_offset_runs().flat_map(|(first, run)| first..=run.last);
        (state.unreviewed_resets, acquired.chain(state.handlers_outliving_delivery.offsets()).collect())
    }

    pub(crate) fn end_review(&self, resets: u32, wakeups: &mut DeferredWakeups) {
        self.state.lock().unreviewed_resets -= resets;
        wakeups.wake_members(&self.group);
    }

    /// Stops deliveries until the guard is dropped, and writes the dead letters of the records below `end` if that is possible. Fails
    /// if anything but a lack of space prevents them.
    pub(crate) fn begin_purge(&self, end: Offset) -> Result<PurgeGuard<'_>> {
        self.state.lock().purges += 1;
        let guard = PurgeGuard(self);
        self.write_waiting_letters(end).map(|_| guard)
    }

    /// Implements [`ShareGroups::skip_records`](crate::share::ShareGroups::skip_records).
    pub(in crate::share) fn skip_to(&self, end: Offset) -> Result<u64> {
        let (mut state, unwritten) = self.lock_state_after_dead_letters(end)?;
        let (log_end, round) = (state.in_flight.end().max(end), Arc::clone(&state.next_write));
        let backlog = state.in_flight.backlog(log_end);
        if let Some(error) = &unwritten {
            let dead = state.in_flight.offsets_to_archive().take_while(|(offset, ..)| *offset < end);
            count_rare_path("a purge drops a dead job without its letter", || true);
            let without_letter = dead.filter(|(.., has_letter)| !has_letter).map(|(offset, ..)| offset);
            self.report_dropped(without_letter, MissCause::PurgeOnFullDisk, error);
        }
        self.advance_start(&mut state, end);
        let count = backlog.abs_diff(state.in_flight.backlog(log_end));
        drop(state);
        self.group.delivery_watchers().wake_all();
        self.write_state_changes(&round).and_then(|_| self.sync_state()).map(|()| count)
    }

    /// Returns when the delivery `range` has begun, if its records are still acquired.
    pub(crate) fn acquired_at(&self, range: DeliveryRange) -> Option<Instant> {
        let since = self.state.lock().in_flight.acquired_at(range.first)?;
        Some(self.to_instant(since))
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
        // This check comes first, so that the write below includes a lock expiry that has made it fail.
        if self.lock_state_if_open().is_ok_and(|state| state.in_flight.is_acquired(range)) {
            return true;
        }
        let _ = self.write_pending_changes(&mut DeferredWakeups::default());
        self.lock_state_if_open().is_ok_and(|state| {
            state.in_flight.is_acquired(range)
                || state.handlers_outliving_delivery.contains(range.delivery_id)
                    && state.in_flight.can_reacquire_expired(range, delivery_count)
        })
    }

    /// Reports the records that written `changes` have ended.
    pub(super) fn report_finished(
        &self,
        state: &SharePartitionState,
        changes: &[StateChange],
        wakeups: &mut DeferredWakeups,
    ) {
        let Some(queue) = self.queue.as_ref().filter(|queue| queue.controls.reports_finished()) else { return };
        for change in changes {
            let (first, last, end) = match *change {
                StateChange::DeliveryEnded { part, next, .. } => match next {
                    StateAfterDelivery::Accepted => (part.first, part.last, RecordEnd::Accepted),
                    StateAfterDelivery::Archiving => (part.first, part.last, RecordEnd::Rejected),
                    StateAfterDelivery::Archived => (part.first, part.last, RecordEnd::Archived),
                    _ => continue,
                },
                StateChange::DeadLettered { first, last, .. } => (first, last, RecordEnd::Archived),
                StateChange::Acquired { .. } => continue,
            };
            let handlers = state.handlers_outliving_delivery.offsets();
            queue.controls.push_event(QueueEvent::Ended { first: queue.location(first), last, end, handlers });
            wakeups.dispatch_queue_events(&queue.controls);
        }
    }

    /// The caller must hold the `state` lock until it has forgotten the handler.
    pub(super) fn report_handler_returned(&self, offset: Offset, wakeups: &mut DeferredWakeups) {
        if let Some(queue) =
            self.queue.as_ref().filter(|it| it.controls.inspects_jobs() || it.controls.reports_finished())
        {
            queue.controls.push_event(QueueEvent::HandlerReturned(queue.location(offset)));
            wakeups.dispatch_queue_events(&queue.controls);
        }
    }

    /// Handles acquisitions that have failed after a purge had already counted their handlers as running.
    #[cold]
    pub(super) fn forget_handlers_that_never_start(
        &self,
        state: &mut SharePartitionState,
        failed: &[StateChange],
        wakeups: &mut DeferredWakeups,
    ) {
        for change in failed {
            if let StateChange::Acquired { part, .. } = change
                && state.handlers_outliving_delivery.contains(part.delivery_id)
            {
                state.handlers_outliving_delivery.remove(part.delivery_id);
                self.report_handler_returned(part.first, wakeups);
            }
        }
    }

    /// Lets the jobs layer store the successes among the acknowledgements of a share consumer, and returns its last write.
    /// The caller must not hold a lock.
    pub(super) fn announce_acceptances(&self, actions: &[(DeliveryRange, AckAction)]) -> Result<Option<PendingWrite>> {
        let queue = self.queue.as_ref().filter(|queue| queue.controls.reports_finished());
        let Some((queue, observer)) = queue.and_then(|queue| Some((queue, queue.controls.observer()?))) else {
            return Ok(None);
        };
        let mut accepted = actions.iter().filter(|(range, action)| {
            matches!(action, AckAction::Accept) && self.standing_of(*range) != DeliveryStanding::Lost
        });
        accepted.try_fold(None, |write, (range, _)| {
            Ok(observer.before_accept(&queue.controls, queue.location(range.first), range.last)?.or(write))
        })
    }

    /// Drops the records below `to`, and returns how many were unfinished. Their handlers keep their keys until they return.
    #[cold]
    pub(super) fn advance_start(&self, state: &mut SharePartitionState, to: Offset) -> i64 {
        for (offset, run) in state.in_flight.acquired_offset_runs().take_while(|(offset, _)| *offset < to) {
            if let Some((_, key)) = state.in_flight.handler_delivery_and_key_hash(offset) {
                state.handlers_outliving_delivery.add(run.delivery_id, offset, key);
            }
        }
        if let Some(queue) = self.queue.as_ref().filter(|_| state.in_flight.start() < to) {
            let (ranges, handlers) =
                (state.in_flight.unfinished_ranges(0..to), state.handlers_outliving_delivery.offsets());
            queue.controls.push_event(QueueEvent::Skipped { partition: queue.location(0), ranges, handlers });
        }
        state.must_wake_handlers |= state.in_flight.acquired_offset_runs().any(|(offset, _)| offset < to);
        let count = state.in_flight.advance_start(to);
        self.release_poison_permit_if_unused(state);
        self.wake_members_soon(state); // records may have waited for their keys; the timer also dispatches the event
        count
    }

    /// Fails if this share-partition belongs to a queue whose stored job state could not be loaded.
    pub(in crate::share) fn check_job_state_is_loaded(&self) -> Result<()> {
        self.check_queue_is_readable()?;
        self.queue.as_ref().map_or(Ok(()), |queue| queue.controls.check_available())
    }

    /// Fails if this is a priority of a queue whose own topic is unreadable. It then has no link to the jobs layer, so its jobs would
    /// end without an outcome, and their dead letters would lack their ids.
    pub(in crate::share) fn check_queue_is_readable(&self) -> Result<()> {
        let (queue, _) = Priority::split_topic(self.partition.name().topic());
        if self.queue.is_none() && queue == &*self.group.name {
            self.group.context.topics.find(queue)?;
        }
        Ok(())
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

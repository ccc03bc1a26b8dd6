//! Selection of the next records to deliver, and their acquisition.

use super::ready::NextRecords;
use super::runs::{AcquiredOffsetRun, AvailableOffsetRun, DelayedOffsetRun, PendingChange, due_time};
use super::{DeliveryRange, InFlightRecords, Micros, StateAfterDelivery, StateChange};
use crate::share::attempts::{Caution, DeliveryCount};
use crate::share::settings::rules::GroupRules;
use crate::types::{Offset, Timestamp};

/// The range of offsets to read next for a member that acquires records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) struct ReadPlan {
    pub(in crate::share) first: Offset,
    /// The last offset, inclusive.
    pub(in crate::share) last: Offset,
    /// The delivery count before this delivery.
    pub(in crate::share) delivery_count: i16,
    /// The maximum number of records to acquire.
    pub(in crate::share) max_records: i64,
    /// Whether the record must be delivered on its own, without others in the same poll.
    pub(in crate::share) is_unbatched: bool,
    pub(in crate::share) is_poison_suspect: bool,
    /// Whether a crash interrupted the last delivery.
    pub(in crate::share) was_interrupted: bool,
    source: ReadPlanSource,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadPlanSource {
    Available,
    PoisonSuspects,
    Retry,
    Successor,
    New,
}

impl ReadPlan {
    /// Returns whether this plan reads records that have never been delivered, as opposed to redelivering earlier ones.
    pub(in crate::share) fn reads_new_records(&self) -> bool {
        self.source == ReadPlanSource::New
    }
}

/// The owner and the duration of a new acquisition lock. The default has no owner, and has expired.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::share) struct LockRequest {
    pub(in crate::share) member: u32,
    pub(in crate::share) since: Micros,
    pub(in crate::share) until: Micros,
    /// Whether a handler in this process will run the record.
    pub(in crate::share) has_handler: bool,
    /// Whether the worker can [claim it](super::lent) from the next broker.
    pub(in crate::share) is_lent: bool,
}

impl InFlightRecords {
    /// Applies new or changed group settings to the available records, and returns the changes to write.
    ///
    /// A record whose last delivery was interrupted by a crash becomes a suspected poison record if its delivery count
    /// is high. A record that has reached the delivery limit is archived.
    pub(in crate::share) fn apply_rules(&mut self, rules: &GroupRules) -> Vec<StateChange> {
        // A suspect from the crash of a worker's process stays one.
        let candidates = self.suspected_poison_records.iter().chain(self.available.iter());
        let interrupted: Vec<_> = candidates.filter(|(_, free)| free.was_interrupted_by_crash).collect();
        for (first, _) in interrupted {
            // The range that started at `first` may no longer exist, because an earlier iteration of this loop can have
            // merged it into the preceding range.
            let Some(free) = self.suspected_poison_records.remove(first).or_else(|| self.available.remove(first))
            else {
                continue;
            };
            let count = self.with_exemptions(first, free.last, free.delivery_count);
            let is_suspect = count.caution_after_crash(rules.delivery_limit) != Caution::None;
            self.make_available(first, free, is_suspect);
        }
        self.split_available_by_delivery_limit();
        let is_exhausted = |(first, free): &(Offset, AvailableOffsetRun)| {
            self.is_exhausted(*first, free.last, free.delivery_count, rules)
        };
        let exhausted: Vec<_> = self.available_runs().filter(is_exhausted).collect();
        let changes = exhausted.into_iter().map(|(first, free)| {
            let _ = self.available.remove(first).or_else(|| self.suspected_poison_records.remove(first));
            if free.was_interrupted_by_crash {
                self.annotations.set_failure_reason(
                    first,
                    free.last,
                    &format!("the process ended during delivery {}", free.delivery_count),
                );
            }
            self.archive(first, free.last, free.delivery_count, rules.state_after_rejection())
        });
        changes.collect()
    }

    /// Returns the ranges of records whose delivery limit can be applied without another acquisition.
    pub(in crate::share) fn ranges_that_may_be_exhausted(&self) -> Vec<(Offset, Offset)> {
        let available = self.available_runs();
        let available = available.filter(|(_, run)| 0 < run.delivery_count).map(|(first, run)| (first, run.last));
        available.chain(self.acquired.iter().map(|(first, run)| (first, run.last))).collect()
    }

    /// Returns whether a range of records has no attempts left after `count` deliveries.
    pub(in crate::share) fn is_exhausted(&self, first: Offset, last: Offset, count: i16, rules: &GroupRules) -> bool {
        self.delivery_limit_of(first, rules).is_reached(self.with_exemptions(first, last, count).attempts())
    }

    /// Returns the deliveries of a range of records that was delivered `total` times.
    pub(in crate::share) fn with_exemptions(&self, first: Offset, last: Offset, total: i16) -> DeliveryCount {
        DeliveryCount { total, exempt: self.annotations.largest_exemption_within(first, last).exempted_delivery_count }
    }

    /// Returns the ranges of available records whose last delivery was interrupted by a crash, and still counts towards
    /// the delivery limit.
    fn unexempted_crash_interrupted_runs(&self) -> impl Iterator<Item = (Offset, AvailableOffsetRun)> + '_ {
        let interrupted = self.available.iter().filter(|(_, free)| free.was_interrupted_by_crash);
        interrupted.filter(|(first, free)| {
            self.annotations.largest_exemption_within(*first, free.last).last_exempted_delivery != free.delivery_count
        })
    }

    /// Returns whether the last crash has interrupted a suspect that was delivered after the end of the search.
    pub(in crate::share) fn has_interrupted_unisolated_suspect(&self) -> bool {
        self.unexempted_crash_interrupted_runs().any(|(first, free)| {
            let mut marks = (first..=free.last).map(|offset| self.annotations.largest_exemption_within(offset, offset));
            marks.any(|mark| mark.last_exempted_delivery == -free.delivery_count)
        })
    }

    /// Returns the number of exemptions of the suspect that is next in turn.
    pub(in crate::share) fn crash_count_of_next_suspect(&self) -> Option<i16> {
        let first = self.suspected_poison_records.first_offset()?;
        Some(self.annotations.largest_exemption_within(first, first).exempted_delivery_count)
    }

    pub(in crate::share) fn has_unexempted_crash_interruptions(&self) -> bool {
        self.unexempted_crash_interrupted_runs().next().is_some()
    }

    /// Stops counting the deliveries that the last crash interrupted towards the delivery limit. Returns whether there
    /// were any.
    pub(in crate::share) fn exempt_interrupted_from_delivery_limit(&mut self) -> bool {
        let offset_runs: Vec<_> = self.unexempted_crash_interrupted_runs().collect();
        for (first, free) in &offset_runs {
            self.annotations.exempt_from_delivery_limit(*first, free.last, free.delivery_count);
        }
        !offset_runs.is_empty()
    }

    /// Returns the due time of the first queued retry, if it is not known where the log ended at that time. The caller
    /// must then look up that log end offset, which decides which new records are delivered before the retry.
    pub(in crate::share) fn retry_due_time_with_unknown_log_end(&self) -> Option<Timestamp> {
        self.due_retries_and_unblocked.retry_due_time_with_unknown_log_end()
    }

    /// Stores where the log ended when the first queued retry became due. The caller looks this offset up for the time
    /// that `retry_due_time_with_unknown_log_end` returns.
    pub(in crate::share) fn set_log_end_at_retry_due_time(&mut self, log_end: Offset) {
        self.due_retries_and_unblocked.set_log_end_at_retry_due_time(log_end);
    }

    /// Archives the records from `first` to `last` of `plan` without a delivery. The offsets in `plan` before them hold no record, and
    /// are marked as finished.
    pub(in crate::share) fn archive_planned(
        &mut self,
        plan: &ReadPlan,
        first: Offset,
        last: Offset,
        next: StateAfterDelivery,
    ) -> StateChange {
        self.remove_planned_offsets(plan, last + 1);
        self.archive(first, last, plan.delivery_count, next)
    }

    /// Starts archiving the records from `first` to `last`, which enter the state `next`, and returns the change to
    /// write. The caller must have removed the records from their previous state.
    pub(super) fn archive(
        &mut self,
        first: Offset,
        last: Offset,
        delivery_count: i16,
        next: StateAfterDelivery,
    ) -> StateChange {
        self.last_delivery_id += 1;
        let range = DeliveryRange::new(first, last, self.last_delivery_id);
        let changing = if next == StateAfterDelivery::Archived {
            self.pending_finished_count += range.record_count;
            PendingChange::Finishing
        } else {
            PendingChange::Updating
        };
        // If the write fails, the lock expires and it is retried.
        let held = AcquiredOffsetRun::new(range, delivery_count, LockRequest::default());
        self.acquired.insert(first, AcquiredOffsetRun { pending_change: changing, ..held });
        StateChange::DeliveryEnded { part: range, count: delivery_count, next }
    }

    /// Chooses the offsets to read and deliver next. The caller passes false for `may_have_new_records` if it has just
    /// found that the log has no never-delivered records.
    pub(in crate::share) fn plan_next_read(
        &self,
        rules: &GroupRules,
        may_deliver_poison_suspect: bool,
        may_have_new_records: bool,
    ) -> Option<ReadPlan> {
        let max_locks = i64::try_from(rules.record_lock_limit()).unwrap_or(i64::MAX);
        if max_locks <= self.acquired.offset_count() {
            return None;
        }
        let plan_for = |first, free: AvailableOffsetRun, source| {
            let is_poison_suspect = source == ReadPlanSource::PoisonSuspects;
            let is_unbatched = is_poison_suspect || rules.requires_unbatched_delivery(free.delivery_count);
            let max_records =
                if is_unbatched || rules.is_ordered_by_key { 1 } else { max_locks - self.acquired.offset_count() };
            let AvailableOffsetRun { last, delivery_count, was_interrupted_by_crash: was_interrupted } = free;
            ReadPlan {
                first,
                last,
                delivery_count,
                max_records,
                is_unbatched,
                is_poison_suspect,
                was_interrupted,
                source,
            }
        };
        if let Some((first, suspect)) = self.suspected_poison_records.first().filter(|_| may_deliver_poison_suspect) {
            return Some(plan_for(first, suspect, ReadPlanSource::PoisonSuspects));
        }
        if let Some((first, free)) = self.available.first() {
            return Some(plan_for(first, free, ReadPlanSource::Available));
        }
        let next_new_offset =
            (may_have_new_records && !self.has_reached_waiting_record_limit(rules)).then_some(self.end);
        Some(match self.due_retries_and_unblocked.choose_next_records(next_new_offset, self.log_end)? {
            NextRecords::DeliverableOffsetRun(first, run) => {
                let source = if run.due_at == 0 { ReadPlanSource::Successor } else { ReadPlanSource::Retry };
                plan_for(first, AvailableOffsetRun::new(run.last, run.delivery_count), source)
            }
            NextRecords::NewBelow(end) => plan_for(self.end, AvailableOffsetRun::new(end - 1, 0), ReadPlanSource::New),
        })
    }

    /// Returns whether the records that `plan` selected can still be acquired.
    ///
    /// The caller reads the records from the log without holding the share-partition's state lock. Meanwhile, some of
    /// them may have been deleted. A job handler whose acquisition lock had expired may also have accepted one of them.
    pub(in crate::share) fn is_plan_still_valid(&self, plan: &ReadPlan) -> bool {
        let last = match plan.source {
            ReadPlanSource::New => return plan.first == self.end,
            ReadPlanSource::Available => self.available.find(plan.first).map(|(_, run)| run.last),
            ReadPlanSource::PoisonSuspects => self.suspected_poison_records.find(plan.first).map(|(_, run)| run.last),
            ReadPlanSource::Retry | ReadPlanSource::Successor => {
                self.due_retries_and_unblocked.runs().find(plan.first).map(|(_, run)| run.last)
            }
        };
        last.is_some_and(|last| plan.last <= last)
    }

    /// Returns whether a suspected poison record is acquired.
    pub(in crate::share) fn has_suspected_poison_record_in_flight(&self) -> bool {
        self.acquired.iter().any(|(_, held)| held.is_poison_suspect)
    }

    /// Handles records that `plan` selected but that are no longer in the log, by unblocking later records with the
    /// same keys. Returns whether any record was unblocked. Call this before `acquire`.
    ///
    /// `offset_runs` has the offset ranges that the read returned. Every other offset of `plan` below `next` is
    /// missing.
    pub(in crate::share) fn skip_records_missing_from_log(
        &mut self,
        plan: &ReadPlan,
        offset_runs: &[(Offset, Offset)],
        next: Offset,
    ) -> bool {
        let (mut from, mut has_available) = (plan.first, false);
        for (first, last) in offset_runs.iter().copied().chain([(next, next)]) {
            if from < first {
                has_available |= self.finish_and_unblock_keys(from, first - 1);
            }
            from = last + 1;
        }
        has_available
    }

    /// Acquires the records that were read for a plan. `offset_runs` are sorted and end before `next`. The offsets between
    /// them hold no record and count as finished.
    ///
    /// Returns the acquired range and its delivery count, or `None` if `offset_runs` is empty or an earlier record with the
    /// same key blocks the record.
    pub(in crate::share) fn acquire(
        &mut self,
        plan: &ReadPlan,
        offset_runs: &[(Offset, Offset)],
        next: Offset,
        key: Option<u64>,
        lock: LockRequest,
    ) -> Option<(DeliveryRange, i16)> {
        self.remove_planned_offsets(plan, next);
        let (&(first, _), &(_, last)) = (offset_runs.first()?, offset_runs.last()?);
        if let Some(key) = key
            && !self.key_ordering.admit_or_block_behind_same_key(key, first, plan.delivery_count)
        {
            return None;
        }
        self.clear_deferral(first);
        match plan.source {
            ReadPlanSource::New => self.due_retries_and_unblocked.on_new_records_delivered(),
            ReadPlanSource::Successor => self.due_retries_and_unblocked.on_successor_delivered(),
            ReadPlanSource::Retry => self.due_retries_and_unblocked.on_retry_delivered(),
            ReadPlanSource::PoisonSuspects if !plan.is_poison_suspect => {
                self.annotations.mark_unisolated(first, last, plan.delivery_count.saturating_add(1));
            }
            ReadPlanSource::Available | ReadPlanSource::PoisonSuspects => {}
        }
        self.last_delivery_id += 1;
        let mut range = DeliveryRange { first, last, record_count: 0, delivery_id: self.last_delivery_id };
        for (first, last) in offset_runs {
            range.record_count += last - first + 1;
            let held = AcquiredOffsetRun {
                last: *last,
                is_poison_suspect: plan.is_poison_suspect,
                pending_change: PendingChange::Updating,
                ..AcquiredOffsetRun::new(range, plan.delivery_count.saturating_add(1), lock)
            };
            self.acquired.insert(*first, held);
        }
        Some((range, plan.delivery_count.saturating_add(1)))
    }

    /// Postpones the record at `offset`, which was read for `plan`, until the time `until`. Its delivery count is not
    /// incremented. Returns false and changes nothing if the record must wait for an earlier record with its key
    /// anyway.
    pub(in crate::share) fn defer_delivery(
        &mut self,
        plan: &ReadPlan,
        offset: Offset,
        key: Option<u64>,
        until: Micros,
    ) -> bool {
        if key.is_some_and(|key| self.key_ordering.would_block(key, offset)) {
            return false;
        }
        self.remove_planned_offsets(plan, offset + 1);
        if let Some(key) = key {
            self.key_ordering.add_head_if_allowed(key, offset);
        }
        self.marks.mark_deferred(offset);
        self.delayed.insert(
            offset,
            DelayedOffsetRun { last: offset, due: due_time(until), delivery_count: plan.delivery_count },
        );
        true
    }

    /// Restores the acquisition of a record whose acquisition lock has expired, so that the member that received it can
    /// still acknowledge it. `delivery_count` is the record's delivery count when that member received it. Returns
    /// false if the record has been redelivered or archived since.
    pub(in crate::share) fn reacquire_expired(
        &mut self,
        range: DeliveryRange,
        delivery_count: i16,
        now: Micros,
    ) -> bool {
        if !self.can_reacquire_expired(range, delivery_count) {
            return false;
        }
        self.remove_delayed_and_available(range.first, range.first);
        let lock = LockRequest { since: now, until: now, ..LockRequest::default() };
        self.restore_lock(DeliveryRange { last: range.first, ..range }, delivery_count, lock);
        true
    }

    /// Removes the offsets of `plan` below `next` from the collection that they were waiting in, such as the available
    /// records or the due retries.
    pub(super) fn remove_planned_offsets(&mut self, plan: &ReadPlan, next: Offset) {
        match plan.source {
            ReadPlanSource::New => self.end = self.end.max(next),
            ReadPlanSource::Available => _ = self.available.remove_range(plan.first, next - 1),
            ReadPlanSource::PoisonSuspects => _ = self.suspected_poison_records.remove_range(plan.first, next - 1),
            ReadPlanSource::Retry | ReadPlanSource::Successor => {
                self.due_retries_and_unblocked.remove_range(plan.first, next - 1)
            }
        }
    }
}

//! Selection of the next records to deliver, and their acquisition.

use super::ready::NextRecords;
use super::runs::{AcquiredRun, AvailableRun, DelayedRun, PendingChange};
use super::{DeliveryRange, InFlight, Micros, NextState, StateChange};
use crate::share::isolation::EXEMPTIONS_BEFORE_ISOLATION;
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
    source: PlanSource,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlanSource {
    Available,
    PoisonSuspects,
    Retry,
    Successor,
    New,
}

impl ReadPlan {
    /// Returns whether the plan covers new records, from the end offset on.
    pub(in crate::share) fn is_new(&self) -> bool {
        self.source == PlanSource::New
    }
}

/// The owner and the duration of a new acquisition lock.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) struct LockRequest {
    pub(in crate::share) member: u32,
    pub(in crate::share) since: Micros,
    pub(in crate::share) until: Micros,
    /// Whether a handler in this process will run the record.
    pub(in crate::share) has_handler: bool,
}

impl InFlight {
    /// Applies new or changed group settings to the available records, and returns the changes to write.
    ///
    /// A record whose last delivery was interrupted by a crash becomes a suspected poison record if its delivery count
    /// is high. A record that has reached the delivery limit is archived.
    pub(in crate::share) fn apply_rules(&mut self, rules: &GroupRules) -> Vec<StateChange> {
        let interrupted: Vec<_> =
            self.poison_suspects.iter().chain(self.available.iter().filter(|(_, free)| free.was_interrupted)).collect();
        for (first, _) in interrupted {
            // A range can be missing because an earlier iteration of this loop merged it into the preceding range.
            let Some(free) = self.poison_suspects.remove(first).or_else(|| self.available.remove(first)) else {
                continue;
            };
            let exemptions = self.annotations.exemption_within(first, free.last).crashes;
            let is_suspect = rules.requires_unbatched_delivery(free.delivery_count.saturating_sub(exemptions))
                || EXEMPTIONS_BEFORE_ISOLATION <= exemptions;
            let list = if is_suspect { &mut self.poison_suspects } else { &mut self.available };
            list.insert(first, free);
        }
        let is_exhausted = |(first, free): &(Offset, AvailableRun)| {
            rules.delivery_limit <= self.attempts(*first, free.last, free.delivery_count)
        };
        let exhausted: Vec<_> = self.available.iter().chain(self.poison_suspects.iter()).filter(is_exhausted).collect();
        let changes = exhausted.into_iter().map(|(first, free)| {
            let _ = self.available.remove(first).or_else(|| self.poison_suspects.remove(first));
            if free.was_interrupted {
                self.annotations.set_reason(
                    first,
                    free.last,
                    &format!("the process ended during delivery {}", free.delivery_count),
                );
            }
            self.archive(first, free.last, free.delivery_count, rules)
        });
        changes.collect()
    }

    /// Returns how many of `count` deliveries of a range of records count towards the delivery limit.
    pub(in crate::share) fn attempts(&self, first: Offset, last: Offset, count: i16) -> i16 {
        // The delivery count stops at `i16::MAX`. From then on, stop subtracting the deliveries that crashes
        // interrupted, or the record might never reach the delivery limit.
        if count == i16::MAX {
            count
        } else {
            count.saturating_sub(self.annotations.exemption_within(first, last).crashes)
        }
    }

    /// Returns the offset ranges whose last delivery was interrupted by a crash and has not yet been exempted from the
    /// delivery limit.
    fn new_interruptions(&self) -> impl Iterator<Item = (Offset, AvailableRun)> + '_ {
        let interrupted = self.available.iter().filter(|(_, free)| free.was_interrupted);
        interrupted.filter(|(first, free)| {
            self.annotations.exemption_within(*first, free.last).delivery != free.delivery_count
        })
    }

    pub(in crate::share) fn has_new_interruptions(&self) -> bool {
        self.new_interruptions().next().is_some()
    }

    /// Exempts the interrupted deliveries from the delivery limit. Returns whether there were any.
    pub(in crate::share) fn exempt_interruptions(&mut self) -> bool {
        let runs: Vec<_> = self.new_interruptions().collect();
        for (first, free) in &runs {
            self.annotations.exempt_delivery(*first, free.last, free.delivery_count);
        }
        !runs.is_empty()
    }

    /// Returns the due time of the next retry, if the log end offset at that time is unknown. The caller must look that
    /// offset up, because it orders the retry relative to new records.
    pub(in crate::share) fn retry_needing_lookup(&self) -> Option<Timestamp> {
        self.ready.retry_needing_lookup()
    }

    /// Sets the log end offset at the time that [`retry_needing_lookup`](InFlight::retry_needing_lookup) returned.
    pub(in crate::share) fn set_retry_log_end(&mut self, log_end: Offset) {
        self.ready.set_retry_log_end(log_end);
    }

    /// Archives the unreadable record at `offset`. Earlier offsets of the plan hold no record and count as finished.
    pub(in crate::share) fn archive_unreadable(
        &mut self,
        plan: &ReadPlan,
        offset: Offset,
        rules: &GroupRules,
    ) -> StateChange {
        self.remove_planned(plan, offset + 1);
        self.archive(offset, offset, plan.delivery_count, rules)
    }

    /// Starts archiving the records from `first` to `last`, through the dead-letter topic if the group has one, and
    /// returns the change to write. The caller must have removed the records from their previous state.
    fn archive(&mut self, first: Offset, last: Offset, count: i16, rules: &GroupRules) -> StateChange {
        self.last_delivery_id += 1;
        let part = DeliveryRange { first, last, len: last - first + 1, delivery_id: self.last_delivery_id };
        let next = rules.rejected_state();
        let changing = if next == NextState::Archived { PendingChange::Finishing } else { PendingChange::Updating };
        self.finishing_count += if changing == PendingChange::Finishing { part.len } else { 0 };
        let held = AcquiredRun {
            last,
            delivery_id: part.delivery_id,
            acquired_at: 0,
            lock_expiry: 0, // if the write fails, the lock expires and it is retried
            member: 0,
            delivery_count: count,
            is_poison_suspect: false,
            has_handler: false,
            pending_change: changing,
        };
        self.acquired.insert(first, held);
        StateChange::DeliveryEnded { part, count, next }
    }

    /// Chooses the next records to read. `has_new` is false if a read at the end offset has just returned nothing.
    pub(in crate::share) fn plan(&self, rules: &GroupRules, may_take_suspect: bool, has_new: bool) -> Option<ReadPlan> {
        let max_locks = i64::try_from(rules.max_record_locks).unwrap_or(i64::MAX);
        if max_locks <= self.acquired.len() {
            return None;
        }
        let plan_for = |(first, free): (Offset, AvailableRun), source| {
            let is_unbatched =
                source == PlanSource::PoisonSuspects || rules.requires_unbatched_delivery(free.delivery_count);
            let max_records = if is_unbatched || rules.is_ordered_by_key { 1 } else { max_locks - self.acquired.len() };
            let is_suspect = source == PlanSource::PoisonSuspects;
            let AvailableRun { last, delivery_count: count, was_interrupted: was_cut } = free;
            ReadPlan {
                first,
                last,
                delivery_count: count,
                max_records,
                is_unbatched,
                is_poison_suspect: is_suspect,
                was_interrupted: was_cut,
                source,
            }
        };
        if let Some(suspect) = self.poison_suspects.first().filter(|_| may_take_suspect) {
            return Some(plan_for(suspect, PlanSource::PoisonSuspects));
        }
        if let Some(free) = self.available.first() {
            return Some(plan_for(free, PlanSource::Available));
        }
        Some(match self.ready.choose((has_new && !self.is_full(rules)).then_some(self.end))? {
            NextRecords::ReadyRun(first, run) => {
                let source = if run.due_at == 0 { PlanSource::Successor } else { PlanSource::Retry };
                plan_for(
                    (
                        first,
                        AvailableRun { last: run.last, delivery_count: run.delivery_count, was_interrupted: false },
                    ),
                    source,
                )
            }
            NextRecords::NewBelow(end) => plan_for(
                (self.end, AvailableRun { last: end - 1, delivery_count: 0, was_interrupted: false }),
                PlanSource::New,
            ),
        })
    }

    /// Returns whether all records of a plan are still in the state in which the plan found them.
    ///
    /// The caller reads the records without the state lock. Meanwhile the first ones may have been deleted, and a handler
    /// whose delivery had already ended may have [accepted](InFlight::reacquire_expired) any of them.
    pub(in crate::share) fn is_current(&self, plan: &ReadPlan) -> bool {
        let last = match plan.source {
            PlanSource::New => return plan.first == self.end,
            PlanSource::Available => self.available.find(plan.first).map(|(_, run)| run.last),
            PlanSource::PoisonSuspects => self.poison_suspects.find(plan.first).map(|(_, run)| run.last),
            PlanSource::Retry | PlanSource::Successor => self.ready.runs().find(plan.first).map(|(_, run)| run.last),
        };
        last.is_some_and(|last| plan.last <= last)
    }

    /// Returns a plan for reading a range of records without acquiring them.
    pub(in crate::share) fn read_only_plan(first: Offset, last: Offset) -> ReadPlan {
        let (is_unbatched, is_suspect, was_cut) = (false, false, false);
        ReadPlan {
            first,
            last,
            delivery_count: 0,
            max_records: i64::MAX,
            is_unbatched,
            is_poison_suspect: is_suspect,
            was_interrupted: was_cut,
            source: PlanSource::Available,
        }
    }

    /// Returns whether a suspected poison record is acquired.
    pub(in crate::share) fn has_poison_suspect(&self) -> bool {
        self.acquired.iter().any(|(_, held)| held.is_poison_suspect)
    }

    /// Handles offsets that `plan` covers but that hold no record, by unblocking later records with their keys. These
    /// are the offsets below `next` that are outside `runs`, the ranges that were actually read. Returns whether other
    /// records have become available. Call it before [`acquire`](InFlight::acquire).
    pub(in crate::share) fn skip_missing(&mut self, plan: &ReadPlan, runs: &[(Offset, Offset)], next: Offset) -> bool {
        let (mut from, mut has_available) = (plan.first, false);
        for (first, last) in runs.iter().copied().chain([(next, next)]) {
            if from < first {
                has_available |= self.finish(from, first - 1);
            }
            from = last + 1;
        }
        has_available
    }

    /// Acquires the records that were read for a plan. `runs` are sorted and end before `next`. The offsets between
    /// them hold no record and count as finished.
    ///
    /// Returns the acquired range and its delivery count, or `None` if `runs` is empty or an earlier record with the
    /// same key blocks the record.
    pub(in crate::share) fn acquire(
        &mut self,
        plan: &ReadPlan,
        runs: &[(Offset, Offset)],
        next: Offset,
        key: Option<u64>,
        lock: LockRequest,
    ) -> Option<(DeliveryRange, i16)> {
        self.remove_planned(plan, next);
        let (&(first, _), &(_, last)) = (runs.first()?, runs.last()?);
        if let Some(key) = key
            && !self.keys.admit_or_block(key, first, plan.delivery_count)
        {
            return None;
        }
        if matches!(plan.source, PlanSource::New | PlanSource::Successor) {
            self.ready.on_delivery(plan.source == PlanSource::Successor);
        }
        self.last_delivery_id += 1;
        let mut part = DeliveryRange { first, last, len: 0, delivery_id: self.last_delivery_id };
        for (first, last) in runs {
            part.len += last - first + 1;
            let held = AcquiredRun {
                last: *last,
                delivery_id: part.delivery_id,
                acquired_at: lock.since,
                lock_expiry: lock.until,
                member: lock.member,
                delivery_count: plan.delivery_count.saturating_add(1),
                is_poison_suspect: plan.is_poison_suspect,
                has_handler: lock.has_handler,
                pending_change: PendingChange::Updating,
            };
            self.acquired.insert(*first, held);
        }
        Some((part, plan.delivery_count.saturating_add(1)))
    }

    /// Delays the single record read for a plan until `until`, without counting a delivery. Returns false and changes
    /// nothing if its key blocks the record anyway.
    pub(in crate::share) fn defer(&mut self, plan: &ReadPlan, offset: Offset, key: Option<u64>, until: Micros) -> bool {
        if key.is_some_and(|key| self.keys.head_of(key).is_some_and(|head| head != offset)) {
            return false;
        }
        self.remove_planned(plan, offset + 1);
        if let Some(key) = key {
            self.keys.set_head_if_absent(key, offset);
        }
        self.insert_delayed(offset, DelayedRun { last: offset, until, delivery_count: plan.delivery_count });
        true
    }

    /// Acquires a record again on behalf of a delivery whose lock has expired, so that the delivery can still be
    /// acknowledged. `count` is that delivery's delivery count. Returns false if the record has been redelivered or
    /// archived since.
    pub(in crate::share) fn reacquire_expired(&mut self, part: DeliveryRange, count: i16, now: Micros) -> bool {
        if self.waiting_delivery_count(part.first) != Some(count) {
            return false;
        }
        self.remove_waiting(part.first, part.first);
        let held = AcquiredRun {
            last: part.first,
            delivery_id: part.delivery_id,
            acquired_at: now,
            lock_expiry: now,
            member: 0,
            delivery_count: count,
            is_poison_suspect: false,
            has_handler: false,
            pending_change: PendingChange::Nothing,
        };
        self.acquired.insert(part.first, held);
        self.lock_expiries.insert((now, part.first));
        true
    }

    /// Removes the offsets of `plan` below `next` from the collection that they were waiting in, such as the available
    /// records or the due retries.
    fn remove_planned(&mut self, plan: &ReadPlan, next: Offset) {
        match plan.source {
            PlanSource::New => self.end = self.end.max(next),
            PlanSource::Available => _ = self.available.remove_range(plan.first, next - 1),
            PlanSource::PoisonSuspects => _ = self.poison_suspects.remove_range(plan.first, next - 1),
            PlanSource::Retry | PlanSource::Successor => self.ready.remove_range(plan.first, next - 1),
        }
    }
}

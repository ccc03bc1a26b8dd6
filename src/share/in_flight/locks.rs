//! Acquisition locks: which member and delivery own a record, and when the lock expires.

use super::runs::{AcquiredOffsetRun, PendingChange};
use super::{InFlightRecords, LockRequest, Micros};
use crate::share::run_map::OffsetRunMap;
use crate::types::Offset;

/// A range of the records that one delivery has acquired. Acknowledgements and renewals refer to such ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeliveryRange {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    /// The number of records. It is less than the width of the range if the offsets have gaps.
    pub(crate) record_count: i64,
    pub(crate) delivery_id: u64,
}

impl DeliveryRange {
    /// Returns a range without gaps.
    pub(super) fn new(first: Offset, last: Offset, delivery_id: u64) -> Self {
        DeliveryRange { first, last, record_count: last - first + 1, delivery_id }
    }
}

impl InFlightRecords {
    /// Marks the records of `range` as acquired, without a change to write.
    pub(super) fn restore_lock(&mut self, range: DeliveryRange, delivery_count: i16, lock: LockRequest) {
        self.acquired.insert(range.first, AcquiredOffsetRun::new(range, delivery_count, lock));
        self.lock_expiries.insert((lock.until, range.first));
    }

    /// Returns each range of consecutive acquired records, with its first offset.
    pub(in crate::share) fn acquired_offset_runs(&self) -> impl Iterator<Item = (Offset, AcquiredOffsetRun)> + '_ {
        self.acquired.iter()
    }

    /// Returns when the record at `offset` was acquired, or `None` if it is not acquired.
    pub(in crate::share) fn acquired_at(&self, offset: Offset) -> Option<Micros> {
        self.acquired.find(offset).map(|(_, acquired)| acquired.acquired_at)
    }

    /// Returns how many delivery attempts the acquired records in `range` have used up, not counting deliveries that
    /// are exempt from the delivery limit.
    pub(in crate::share) fn counted_delivery_attempts_of(&self, range: DeliveryRange) -> i16 {
        self.acquired.find(range.first).map_or(0, |(_, acquired)| {
            self.with_exemptions(range.first, range.last, acquired.delivery_count).attempts()
        })
    }

    /// If a job handler in this process is processing the record at `offset`, returns the record's acquisition state
    /// and its key hash.
    pub(in crate::share) fn handler_delivery_and_key_hash(
        &self,
        offset: Offset,
    ) -> Option<(AcquiredOffsetRun, Option<u64>)> {
        let (_, acquired) = self.acquired.find(offset).filter(|(_, acquired)| acquired.has_handler)?;
        Some((acquired, self.key_ordering.key_hash_at_offset(offset)))
    }

    pub(in crate::share) fn has_handler_timed_out(&self, offset: Offset, now: Micros) -> bool {
        self.acquired.find(offset).is_some_and(|(_, run)| run.has_handler && (run.is_overdue || run.lock_expiry <= now))
    }

    /// Returns whether all records in `range` are still acquired by its delivery and have no pending change.
    pub(in crate::share) fn is_acquired(&self, range: DeliveryRange) -> bool {
        let is_held = |acquired: &AcquiredOffsetRun| {
            acquired.delivery_id == range.delivery_id && acquired.pending_change == PendingChange::Nothing
        };
        if let Some(acquired) = self.acquired.get_exact(range.first, range.last) {
            return is_held(acquired) && range.record_count == range.last - range.first + 1;
        }
        let delivery_runs =
            self.acquired.runs_overlapping(range.first, range.last).filter(|(_, acquired)| is_held(acquired));
        let len = delivery_runs
            .map(|(first, acquired)| acquired.last.min(range.last) - first.max(range.first) + 1)
            .sum::<i64>();
        0 < len && len == range.record_count
    }

    /// Returns `range` without the offsets below the share-partition start offset. Their records may have been deleted
    /// from the log since they were delivered.
    pub(in crate::share) fn trim_to_start_offset(&self, range: DeliveryRange) -> DeliveryRange {
        let first = self.start();
        if first <= range.first {
            return range;
        }
        let delivery_runs = self
            .acquired
            .runs_starting_within(first, range.last)
            .filter(|(_, acquired)| acquired.delivery_id == range.delivery_id);
        DeliveryRange {
            first,
            record_count: delivery_runs.map(|(first, acquired)| acquired.last.min(range.last) - first + 1).sum(),
            ..range
        }
    }

    /// Returns the ranges that `member` has acquired, or for `None` all that are not lent. Ranges with a pending change
    /// are left out.
    pub(in crate::share) fn ranges_acquired_by(&self, member: Option<u32>) -> Vec<DeliveryRange> {
        let acquired = self.acquired.iter().filter(|(_, acquired)| acquired.pending_change == PendingChange::Nothing);
        let acquired =
            acquired.filter(|(_, acquired)| member.map_or(!acquired.is_lent, |member| acquired.member == member));
        acquired.map(|(first, acquired)| delivery_range(first, acquired)).collect()
    }

    /// Returns the ranges that `member` has acquired from `first` to `last`, inclusive.
    #[cfg(feature = "server")]
    pub(in crate::share) fn ranges_acquired_within(
        &self,
        member: u32,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = DeliveryRange> + '_ {
        let acquired = self.acquired.runs_overlapping(first, last);
        let delivery_runs = acquired.filter(move |(_, acquired)| {
            acquired.member == member && acquired.pending_change == PendingChange::Nothing
        });
        delivery_runs.map(move |(from, run)| DeliveryRange::new(from.max(first), run.last.min(last), run.delivery_id))
    }

    /// Sets the lock expiry of `range` to `until`. Returns false if the records are no longer acquired by its delivery.
    pub(in crate::share) fn renew_lock(&mut self, range: DeliveryRange, until: Micros) -> bool {
        if !self.is_acquired(range) {
            return false;
        }
        self.split_acquired_around(range);
        for (first, acquired) in delivery_runs_mut(&mut self.acquired, range) {
            self.lock_expiries.remove(&(acquired.lock_expiry, first));
            (acquired.lock_expiry, acquired.is_overdue) = (until, false);
            self.lock_expiries.insert((until, first));
        }
        true
    }

    /// Renews the expired lock of a handler's record, and notes that the handler has exceeded its time limit.
    pub(in crate::share) fn keep_overdue_lock(&mut self, range: DeliveryRange, until: Micros) {
        if self.renew_lock(range, until) {
            delivery_runs_mut(&mut self.acquired, range).for_each(|(_, acquired)| acquired.is_overdue = true);
        }
    }

    /// Extends every acquisition lock by `by` microseconds.
    pub(in crate::share) fn extend_locks(&mut self, by: Micros) {
        for (until, first) in std::mem::take(&mut self.lock_expiries) {
            let later = until.saturating_add(by);
            if let Some(acquired) = self.acquired.get_mut(first) {
                acquired.lock_expiry = later;
            }
            self.lock_expiries.insert((later, first));
        }
    }

    /// Returns the ranges whose acquisition locks have expired.
    pub(in crate::share) fn ranges_with_expired_locks(&self, now: Micros) -> Vec<DeliveryRange> {
        let due = self.lock_expiries.iter().take_while(|(until, _)| *until <= now);
        due.filter_map(|(_, first)| Some(delivery_range(*first, self.acquired.find(*first)?.1))).collect()
    }

    /// Removes and returns the first run within `range` that still belongs to its delivery. Advances `range.first` past
    /// that run.
    pub(super) fn remove_next_delivery_run(
        &mut self,
        range: &mut DeliveryRange,
    ) -> Option<(Offset, AcquiredOffsetRun)> {
        if range.last < range.first {
            return None;
        }
        let (first, _) = delivery_runs_mut(&mut self.acquired, *range).next()?;
        let run = self.acquired.remove(first)?;
        range.first = run.last + 1;
        Some((first, run))
    }

    /// Splits the runs of acquired records that cross an end of `range`.
    pub(super) fn split_acquired_around(&mut self, range: DeliveryRange) {
        if self.acquired.get_exact(range.first, range.last).is_none() {
            self.split_acquired_at(range.first);
            self.split_acquired_at(range.last + 1);
        }
    }

    pub(super) fn split_acquired_at(&mut self, offset: Offset) {
        if let Some(tail) = self.acquired.split_at(offset)
            && tail.pending_change == PendingChange::Nothing
        {
            self.lock_expiries.insert((tail.lock_expiry, offset));
        }
    }
}

/// Returns the runs of acquired records that start within `range` and still belong to its delivery.
#[inline]
pub(super) fn delivery_runs_mut(
    acquired: &mut OffsetRunMap<AcquiredOffsetRun>,
    range: DeliveryRange,
) -> impl Iterator<Item = (Offset, &mut AcquiredOffsetRun)> {
    acquired
        .runs_starting_within_mut(range.first, range.last)
        .filter(move |(_, run)| run.delivery_id == range.delivery_id)
}

fn delivery_range(first: Offset, acquired_run: AcquiredOffsetRun) -> DeliveryRange {
    DeliveryRange::new(first, acquired_run.last, acquired_run.delivery_id)
}

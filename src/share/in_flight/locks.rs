//! Acquisition locks: which member and delivery own a record, and when the lock expires.

use super::runs::{AcquiredRun, PendingChange};
use super::{InFlight, Micros};
#[cfg(feature = "server")]
use crate::share::run_map::OffsetRun;
use crate::types::Offset;

/// A range of the records that one delivery has acquired. Acknowledgements and renewals refer to such ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeliveryRange {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    /// The number of records. It is less than the width of the range if the offsets have gaps.
    pub(crate) len: i64,
    pub(crate) delivery_id: u64,
}

impl InFlight {
    /// Returns each range of consecutive acquired records, with its first offset.
    pub(in crate::share) fn acquired_runs(&self) -> impl Iterator<Item = (Offset, AcquiredRun)> + '_ {
        self.acquired.iter()
    }

    /// Returns when the record at `offset` was acquired, or `None` if it is not acquired.
    pub(in crate::share) fn acquired_at(&self, offset: Offset) -> Option<Micros> {
        self.acquired.find(offset).map(|(_, acquired_runs)| acquired_runs.acquired_at)
    }

    /// Returns how many of the deliveries of the acquired records in `part` count towards the delivery limit.
    pub(in crate::share) fn attempts_of_acquired(&self, part: DeliveryRange) -> i16 {
        self.acquired
            .find(part.first)
            .map_or(0, |(_, acquired_runs)| self.attempts(part.first, part.last, acquired_runs.delivery_count))
    }

    /// If a job handler in this process is processing the record at `offset`, returns the record's acquisition state
    /// and its key hash.
    pub(in crate::share) fn running_handler(&self, offset: Offset) -> Option<(AcquiredRun, Option<u64>)> {
        let (_, acquired_runs) = self.acquired.find(offset).filter(|(_, acquired_runs)| acquired_runs.has_handler)?;
        Some((acquired_runs, self.keys.key_of(offset)))
    }

    /// Returns whether all records in `part` are still acquired by its delivery and have no pending change.
    pub(in crate::share) fn is_acquired(&self, part: DeliveryRange) -> bool {
        let from = self.acquired.find(part.first).map_or(part.first, |(first, _)| first);
        let runs_of_delivery = self.acquired.within(from, part.last);
        let runs_of_delivery = runs_of_delivery.filter(|(_, acquired_runs)| {
            acquired_runs.delivery_id == part.delivery_id && acquired_runs.pending_change == PendingChange::Nothing
        });
        let len = runs_of_delivery
            .map(|(first, acquired_runs)| acquired_runs.last.min(part.last) - first.max(part.first) + 1)
            .sum::<i64>();
        0 < len && len == part.len
    }

    /// Returns `part` without the records below the start offset, which may have been deleted since the delivery.
    pub(in crate::share) fn trim_to_start(&self, part: DeliveryRange) -> DeliveryRange {
        let first = self.start();
        if first <= part.first {
            return part;
        }
        let runs_of_delivery = self
            .acquired
            .within(first, part.last)
            .filter(|(_, acquired_runs)| acquired_runs.delivery_id == part.delivery_id);
        DeliveryRange {
            first,
            len: runs_of_delivery.map(|(first, acquired_runs)| acquired_runs.last.min(part.last) - first + 1).sum(),
            ..part
        }
    }

    /// Returns the ranges that `member` has acquired, or those of all members for `None`. Ranges with a pending change
    /// are left out.
    pub(in crate::share) fn acquired_by(&self, member: Option<u32>) -> Vec<DeliveryRange> {
        let acquired_runs =
            self.acquired.iter().filter(|(_, acquired_runs)| acquired_runs.pending_change == PendingChange::Nothing);
        let acquired_runs =
            acquired_runs.filter(|(_, acquired_runs)| member.is_none_or(|member| acquired_runs.member == member));
        acquired_runs.map(|(first, acquired_runs)| delivery_range(first, acquired_runs)).collect()
    }

    /// Returns the ranges that `member` has acquired from `first` to `last`, inclusive.
    #[cfg(feature = "server")]
    pub(in crate::share) fn acquired_within(
        &self,
        member: u32,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = DeliveryRange> + '_ {
        let acquired_runs = self.acquired.within(self.acquired.find(first).map_or(first, |(from, _)| from), last);
        let runs_of_delivery = acquired_runs.filter(move |(_, acquired_runs)| {
            acquired_runs.member == member && acquired_runs.pending_change == PendingChange::Nothing
        });
        runs_of_delivery.map(move |(from, acquired_runs)| {
            delivery_range(from.max(first), acquired_runs.with_last(acquired_runs.last.min(last)))
        })
    }

    /// Sets the lock expiry of `part` to `until`. Returns false if the records are no longer acquired by its delivery.
    pub(in crate::share) fn renew(&mut self, part: DeliveryRange, until: Micros) -> bool {
        if !self.is_acquired(part) {
            return false;
        }
        self.split_acquired_at(part.first);
        self.split_acquired_at(part.last + 1);
        for first in self.runs_of_delivery(part) {
            if let Some(acquired_runs) = self.acquired.get_mut(first) {
                self.lock_expiries.remove(&(acquired_runs.lock_expiry, first));
                acquired_runs.lock_expiry = until;
                self.lock_expiries.insert((until, first));
            }
        }
        true
    }

    /// Extends every acquisition lock by `by` microseconds.
    pub(in crate::share) fn extend_locks(&mut self, by: Micros) {
        for (until, first) in std::mem::take(&mut self.lock_expiries) {
            let later = until.saturating_add(by);
            if let Some(acquired_runs) = self.acquired.get_mut(first) {
                acquired_runs.lock_expiry = later;
            }
            self.lock_expiries.insert((later, first));
        }
    }

    /// Returns the ranges whose acquisition locks have expired.
    pub(in crate::share) fn expired(&self, now: Micros) -> Vec<DeliveryRange> {
        let due = self.lock_expiries.iter().take_while(|(until, _)| *until <= now);
        due.filter_map(|(_, first)| Some(delivery_range(*first, self.acquired.find(*first)?.1))).collect()
    }

    /// Returns the first offset of each stored range within `part` that is still acquired by the delivery that `part`
    /// belongs to.
    pub(super) fn runs_of_delivery(&self, part: DeliveryRange) -> Vec<Offset> {
        let runs = self.acquired.within(part.first, part.last);
        runs.filter(|(_, acquired_runs)| acquired_runs.delivery_id == part.delivery_id)
            .map(|(first, _)| first)
            .collect()
    }

    pub(super) fn split_acquired_at(&mut self, offset: Offset) {
        if let Some((_, tail)) = self.acquired.split_at(offset)
            && tail.pending_change == PendingChange::Nothing
        {
            self.lock_expiries.insert((tail.lock_expiry, offset));
        }
    }
}

fn delivery_range(first: Offset, held: AcquiredRun) -> DeliveryRange {
    DeliveryRange { first, last: held.last, len: held.last - first + 1, delivery_id: held.delivery_id }
}

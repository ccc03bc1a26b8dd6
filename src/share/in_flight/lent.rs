//! Records that are lent to a worker in another process, which can outlive this one or crash on its own.
//!
//! A lent record stays acquired when the broker closes or crashes. The next broker *holds* it, with its key, until the worker claims
//! it again or a grace period ends.

use super::runs::{AcquiredOffsetRun, PendingChange};
use super::{DeliveryRange, InFlightRecords, LockRequest, Micros, StateAfterDelivery};
use crate::share::attempts::{AttemptLimit, Blame, Caution, Setback};
use crate::share::state::record::{RecordState, StateRange};
use crate::types::{Offset, Timestamp};

/// The stored time of a lent record's next delivery. Earlier releases read any time up to 0 as "at once".
pub(super) const LENT: Timestamp = -2;

impl AcquiredOffsetRun {
    fn is_held(&self) -> bool {
        self.is_lent && self.member == 0
    }
}

impl InFlightRecords {
    /// Holds the records below `log_end` that the loaded `ranges` mark as lent. They have no time limit yet.
    pub(in crate::share) fn hold_lent_records(&mut self, ranges: &[StateRange], log_end: Offset, now: Micros) {
        let is_lent =
            |range: &&StateRange| range.state == RecordState::Available && range.deliver_not_before == Some(LENT);
        for offset in ranges.iter().filter(is_lent).flat_map(|range| range.first.max(0)..log_end.min(range.last + 1)) {
            let Some((_, run)) = self.available.remove_range(offset, offset).pop() else { continue };
            let lock = LockRequest { since: now.max(1), until: Micros::MAX, is_lent: true, ..LockRequest::default() };
            let range = self.new_delivery(offset);
            self.restore_lock(range, run.delivery_count, lock);
        }
    }

    /// Lets the locks of the held records expire at `until`.
    pub(in crate::share) fn limit_holds(&mut self, until: Micros) {
        for range in self.ranges_acquired_by(Some(0)) {
            if self.is_held(range.first) {
                self.renew_lock(range, until);
            }
        }
    }

    pub(in crate::share) fn is_held(&self, offset: Offset) -> bool {
        self.acquired.find(offset).is_some_and(|(_, run)| run.is_held())
    }

    /// Gives a held record back to the worker that has delivery number `delivery_count` of it.
    pub(in crate::share) fn reclaim(
        &mut self,
        offset: Offset,
        delivery_count: i16,
        lock: LockRequest,
    ) -> Option<DeliveryRange> {
        let run = self.acquired.get_mut(offset).filter(|run| {
            run.is_held() && run.delivery_count == delivery_count && run.pending_change == PendingChange::Nothing
        })?;
        (run.member, run.has_handler) = (lock.member, lock.has_handler);
        let range = DeliveryRange::new(offset, offset, run.delivery_id);
        self.renew_lock(range, lock.until).then_some(range)
    }

    /// Returns the range of a new delivery that has not acquired its record.
    pub(in crate::share) fn new_delivery(&mut self, offset: Offset) -> DeliveryRange {
        self.last_delivery_id += 1;
        DeliveryRange::new(offset, offset, self.last_delivery_id)
    }

    pub(in crate::share) fn is_poison_suspect(&self, range: DeliveryRange) -> bool {
        self.acquired
            .find(range.first)
            .is_some_and(|(_, run)| run.delivery_id == range.delivery_id && run.is_poison_suspect)
    }

    pub(in crate::share) fn has_held_records(&self) -> bool {
        self.acquired.iter().any(|(_, run)| run.is_held())
    }

    /// Returns the delivery count with which a handler that has lost its record can still accept it. A release without an attempt has
    /// lowered the count.
    pub(in crate::share) fn count_for_late_success(&self, offset: Offset, delivery_count: i16) -> i16 {
        self.delivery_count_of_waiting_record(offset)
            .filter(|count| *count == delivery_count.saturating_sub(1))
            .unwrap_or(delivery_count)
    }

    /// Notes that a worker's crash has interrupted the acquired record of `range`, and returns its next state if it has attempts left.
    pub(in crate::share) fn state_after_worker_crash(
        &mut self,
        range: DeliveryRange,
        blame: Blame,
        limit: Option<AttemptLimit>,
    ) -> StateAfterDelivery {
        let delivery_count = self.acquired.find(range.first).map_or(0, |(_, run)| run.delivery_count);
        if !Setback::Crashed(blame).uses_attempt() {
            self.annotations.exempt_from_delivery_limit(range.first, range.last, delivery_count);
        }
        let count = self.with_exemptions(range.first, range.last, delivery_count);
        match count.caution_after_crash(limit.unwrap_or(AttemptLimit::new(i32::MAX))) {
            Caution::None => StateAfterDelivery::Available,
            Caution::Suspect | Caution::Isolated => StateAfterDelivery::Suspected,
        }
    }
}

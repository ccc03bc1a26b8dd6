//! Persistent state changes. Each is first marked as pending, and takes effect once it is written to the state log.

use super::runs::{AcquiredRun, ArchivingRun, AvailableRun, DelayedRun, PendingChange};
use super::{DeliveryRange, InFlight, Micros};
use crate::types::{Offset, Timestamp};

/// The state that records enter when their delivery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) enum NextState {
    Accepted,
    /// Rejected or out of attempts, in a group without a dead-letter topic.
    Archived,
    Archiving,
    /// Available again. The delivery counts towards the delivery limit.
    Available,
    /// Available again. The delivery does not count towards the delivery limit.
    AvailableUncounted,
    /// Available again after a delay. `not_before` is the wall-clock due time that the state log stores.
    Delayed {
        until: Micros,
        not_before: Timestamp,
        counts_as_attempt: bool,
    },
}

impl NextState {
    /// Returns whether a record in this state is finished.
    pub(in crate::share) fn is_finished(self) -> bool {
        matches!(self, NextState::Accepted | NextState::Archived)
    }
}

/// A state change that must be written to the state log.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) enum StateChange {
    Acquired { part: DeliveryRange, count: i16, was_interrupted: bool },
    DeliveryEnded { part: DeliveryRange, count: i16, next: NextState },
    DeadLettered { first: Offset, last: Offset, count: i16 },
}

impl InFlight {
    /// Marks the end of a delivery as pending, and returns the change to write. Returns `None` and changes nothing
    /// unless all records in `part` are still acquired by that delivery.
    pub(in crate::share) fn end_delivery(
        &mut self,
        part: DeliveryRange,
        next: impl FnOnce(&AcquiredRun) -> NextState,
    ) -> Option<StateChange> {
        if !self.is_acquired(part) {
            return None;
        }
        self.split_acquired_at(part.first);
        self.split_acquired_at(part.last + 1);
        let runs = self.runs_of_delivery(part);
        let next = next(&self.acquired.find(*runs.first()?)?.1);
        let changing = if next.is_finished() { PendingChange::Finishing } else { PendingChange::Updating };
        let mut count = 0;
        for first in runs {
            if let Some(held) = self.acquired.get_mut(first) {
                held.pending_change = changing;
                held.has_handler = false;
                count = held.delivery_count;
                self.lock_expiries.remove(&(held.lock_expiry, first));
            }
        }
        self.finishing_count += if changing == PendingChange::Finishing { part.len } else { 0 };
        Some(StateChange::DeliveryEnded { part, count, next })
    }

    /// Returns the next range of at most `max` consecutive records that wait to be dead-lettered and archived: first
    /// offset, last offset, delivery count, and whether their dead letters are already written.
    pub(in crate::share) fn next_archiving_run(&self, max: i64) -> Option<(Offset, Offset, i16, bool)> {
        let (first, dead) = self.archiving.iter().find(|(_, dead)| !dead.is_finishing)?;
        Some((first, dead.last.min(first + max - 1), dead.delivery_count, dead.is_dead_letter_written))
    }

    /// Marks records whose dead letters are durable as pending archival, and returns the change to write.
    pub(in crate::share) fn mark_dead_lettered(&mut self, first: Offset, last: Offset) -> Option<StateChange> {
        let mut count = None;
        for (first, dead) in self.archiving.remove_range(first, last) {
            self.finishing_count += dead.last - first + 1;
            count = Some(dead.delivery_count);
            self.archiving.insert(first, ArchivingRun { is_dead_letter_written: true, is_finishing: true, ..dead });
        }
        count.map(|count| StateChange::DeadLettered { first, last, count })
    }

    /// Applies a pending change if it was written, and rolls it back otherwise. Returns whether records have become
    /// available.
    pub(in crate::share) fn complete_change(&mut self, change: &StateChange, is_written: bool) -> bool {
        match *change {
            StateChange::Acquired { part, .. } if is_written => {
                for first in self.runs_of_delivery(part) {
                    if let Some(held) = self.acquired.get_mut(first) {
                        held.pending_change = PendingChange::Nothing;
                        self.lock_expiries.insert((held.lock_expiry, first));
                    }
                }
                false
            }
            StateChange::Acquired { part, count, was_interrupted } => {
                for first in self.runs_of_delivery(part) {
                    if let Some(held) = self.acquired.remove(first) {
                        let list = if held.is_poison_suspect { &mut self.poison_suspects } else { &mut self.available };
                        list.insert(
                            first,
                            AvailableRun { last: held.last, delivery_count: count - 1, was_interrupted },
                        );
                    }
                }
                true
            }
            StateChange::DeliveryEnded { part, next, .. } => {
                let mut has_available = false;
                for first in self.runs_of_delivery(part) {
                    let len = self.acquired.find(first).map_or(0, |(_, held)| held.last - first + 1);
                    self.finishing_count -= if next.is_finished() { len } else { 0 };
                    if is_written {
                        has_available |=
                            self.acquired.remove(first).is_some_and(|held| self.enter_next_state(first, held, next));
                    } else if let Some(held) = self.acquired.get_mut(first) {
                        held.pending_change = PendingChange::Nothing;
                        self.lock_expiries.insert((held.lock_expiry, first));
                    }
                }
                has_available
            }
            StateChange::DeadLettered { first, last, .. } => {
                let mut has_available = false;
                for (first, dead) in self.archiving.remove_range(first, last) {
                    self.finishing_count -= dead.last - first + 1;
                    if is_written {
                        has_available |= self.finish(first, dead.last);
                    } else {
                        self.archiving.insert(first, ArchivingRun { is_finishing: false, ..dead });
                    }
                }
                has_available
            }
        }
    }

    fn enter_next_state(&mut self, first: Offset, held: AcquiredRun, next: NextState) -> bool {
        let (last, count) = (held.last, held.delivery_count);
        match next {
            NextState::Accepted | NextState::Archived => self.finish(first, last),
            NextState::Archiving => {
                self.archiving.insert(
                    first,
                    ArchivingRun { last, delivery_count: count, is_dead_letter_written: false, is_finishing: false },
                );
                false
            }
            NextState::Available => {
                self.available.insert(first, AvailableRun { last, delivery_count: count, was_interrupted: false });
                true
            }
            NextState::AvailableUncounted => {
                self.available.insert(first, AvailableRun { last, delivery_count: count - 1, was_interrupted: false });
                true
            }
            NextState::Delayed { until, counts_as_attempt, .. } => {
                self.insert_delayed(
                    first,
                    DelayedRun { last, until, delivery_count: count - i16::from(!counts_as_attempt) },
                );
                false
            }
        }
    }
}

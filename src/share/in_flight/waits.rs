//! What the records that are not acquired are waiting for.

use super::{DeliveryTime, InFlightRecords};
use crate::types::{Offset, Timestamp};

/// The waits of one record, or of all.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::share) struct RecordWaits {
    /// The first record that was never delivered and needs only a worker.
    pub(in crate::share) first_new: Option<Offset>,
    /// When the first retry that needs only a worker became due.
    pub(in crate::share) retry_due_since: Option<Timestamp>,
    /// The first other record that needs only a worker.
    pub(in crate::share) first_available: Option<Offset>,
    /// Whether only suspected poison records need a worker.
    pub(in crate::share) has_only_suspects: bool,
    /// When the next retry is due.
    pub(in crate::share) next_retry: Option<Timestamp>,
    pub(in crate::share) waits_for_key: bool,
    /// The first record that waits behind others with its key, and its delivery count.
    pub(in crate::share) first_blocked: Option<(Offset, i16)>,
}

impl InFlightRecords {
    /// Returns the waits of all records below `log_end`, in logarithmic time apart from cancelled jobs behind a key.
    pub(in crate::share) fn waits(&self, log_end: Offset, now: DeliveryTime) -> RecordWaits {
        let ready = &self.due_retries_and_unblocked;
        let first_new = Some(self.first_not_withdrawn_from(self.end)).filter(|offset| *offset < log_end);
        let other = self.available.first_offset().or(ready.runs().first_offset().filter(|_| !ready.has_retry()));
        let suspect = self.suspected_poison_records.first_offset();
        let (deferred, retry) = match self.delayed.earliest() {
            Some((_, first)) if self.is_deferred(first) => (true, None),
            earliest => (false, earliest.map(|(due, _)| now.wall_time_of(due))),
        };
        RecordWaits {
            first_new,
            retry_due_since: ready.first_retry_due_time(),
            first_available: other.or(suspect),
            has_only_suspects: first_new.or(other).is_none() && !ready.has_retry() && suspect.is_some(),
            next_retry: retry,
            waits_for_key: deferred || 0 < self.key_ordering.blocked().run_count(),
            first_blocked: self.key_ordering.blocked().iter().find_map(|(first, run)| {
                Some((self.first_not_withdrawn_from(first), run.value)).filter(|(offset, _)| *offset <= run.last)
            }),
        }
    }

    /// Returns the wait of the record at `offset`.
    pub(in crate::share) fn waits_of(&self, offset: Offset, now: DeliveryTime) -> RecordWaits {
        let none = RecordWaits::default();
        let queued = self.due_retries_and_unblocked.runs().find(offset).map(|(_, run)| run.due_at);
        let delayed = self.delayed.runs().find(offset).map(|(_, run)| now.wall_time_of(run.due));
        let has_only_suspects = self.suspected_poison_records.find(offset).is_some();
        match delayed.or(queued.filter(|due_at| 0 < *due_at)) {
            _ if self.end <= offset => RecordWaits { first_new: Some(offset), ..none },
            _ if self.is_deferred(offset) || self.key_ordering.blocked().find(offset).is_some() => RecordWaits {
                waits_for_key: true,
                first_blocked: self.key_ordering.blocked().find(offset).map(|(_, run)| (offset, run.value)),
                ..none
            },
            Some(due_at) if now.wall < due_at => RecordWaits { next_retry: Some(due_at), ..none },
            Some(due_at) => RecordWaits { retry_due_since: Some(due_at), ..none },
            None if self.delivery_count_of_waiting_record(offset).is_some() => {
                RecordWaits { first_available: Some(offset), has_only_suspects, ..none }
            }
            None => none,
        }
    }
}

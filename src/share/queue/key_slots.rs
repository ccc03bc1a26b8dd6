//! Which priority gets the next free slot of a record key. It uses no lock, clock or I/O.

use super::JobLocation;
use crate::collections::SortedMap;
use crate::share::in_flight::Micros;

/// A deferred job renews its claim whenever a worker looks at it. The claim of one that was cancelled or lacks workers must expire.
const CLAIM_MICROS: Micros = 1_000_000;

/// For each key hash, the job of the highest priority that waits for a slot, and when its claim expires.
#[derive(Debug, Default)]
pub(in crate::share) struct KeySlots {
    claims: SortedMap<u64, (JobLocation, Micros)>,
    pruned_at: Micros,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) enum SlotDecision {
    Start,
    Wait,
    /// The free slot belongs to this deferred job.
    YieldTo(JobLocation),
}

impl KeySlots {
    /// Decides about a job that nothing but its key keeps from starting.
    pub(in crate::share) fn request(
        &mut self,
        key: u64,
        job: JobLocation,
        has_free_slot: bool,
        now: Micros,
    ) -> SlotDecision {
        if self.pruned_at + CLAIM_MICROS <= now {
            self.claims.retain(|_, (_, until)| now < *until);
            self.pruned_at = now;
        }
        let rival =
            self.claims.get(&key).filter(|(other, until)| *other != job && now < *until).map(|(other, _)| *other);
        match rival {
            Some(other) if has_free_slot && job.priority < other.priority => SlotDecision::YieldTo(other),
            Some(other) if !has_free_slot && job.priority <= other.priority => SlotDecision::Wait,
            Some(_) if has_free_slot => SlotDecision::Start, // the claim stays, because this job may wait behind its rival
            None if has_free_slot => {
                self.claims.remove(&key);
                SlotDecision::Start
            }
            _ => {
                self.claims.insert(key, (job, now + CLAIM_MICROS));
                SlotDecision::Wait
            }
        }
    }
}

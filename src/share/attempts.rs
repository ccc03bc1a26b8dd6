//! The rules for attempts: which deliveries use one, when a job is dead, and when it runs apart from others.
//!
//! Queues in this process, behind the local socket and on a cluster all decide by this module. It has no lock, clock or I/O.
//!
//! Each delivery is recorded before it starts. A crash therefore always raises the delivery count, but it uses an attempt only if the job
//! is to [blame](Blame). The other crashes are *exempt*, and lead to a *search* in which the suspects run apart until one of them crashes.

use std::hash::BuildHasher;
use std::time::Duration;

/// The number of exempt crashes after which a job runs while the other queues are paused.
const CRASHES_BEFORE_ISOLATION: i16 = 2;

const FIRST_SEARCH_TIME: Duration = Duration::from_secs(10);

/// The number of attempts that a job has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttemptLimit(i16);

impl AttemptLimit {
    /// Creates a limit. `count` saturates at 32767.
    pub(crate) fn new(count: i32) -> Self {
        AttemptLimit(i16::try_from(count).unwrap_or(i16::MAX))
    }

    /// Returns whether a job that has used these `attempts` is dead.
    pub(crate) fn is_reached(self, attempts: i16) -> bool {
        self.0 <= attempts
    }

    /// Returns whether a job has so few attempts left that it must not share the fate of others.
    pub(crate) fn is_half_reached(self, attempts: i16) -> bool {
        0 < attempts && self.0 <= attempts.saturating_mul(2)
    }
}

/// The deliveries of a job so far, without those that it was returned from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryCount {
    pub(crate) total: i16,
    /// Those that a crash has interrupted, for which the job was not to blame.
    pub(crate) exempt: i16,
}

impl DeliveryCount {
    /// Returns the number of attempts that the job has used.
    pub(crate) fn attempts(self) -> i16 {
        // The total saturates, so a job with exemptions might otherwise never reach its limit.
        if self.total == i16::MAX { self.total } else { self.total.saturating_sub(self.exempt) }
    }

    /// Returns how the job must run, if a crash has interrupted its last delivery.
    pub(crate) fn caution_after_crash(self, limit: AttemptLimit) -> Caution {
        match needs_isolation(self.exempt) {
            true => Caution::Isolated,
            false if limit.is_half_reached(self.attempts()) => Caution::Suspect,
            false => Caution::None,
        }
    }
}

/// How a job is kept apart from others, until its [search](search_time) has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caution {
    None,
    /// The job runs only while no other suspect of its queue does.
    Suspect,
    /// The job is a suspect, and the other queues are paused while it runs.
    Isolated,
}

/// Returns whether a suspect with this number of `exempt` crashes pauses the other queues.
pub(crate) fn needs_isolation(exempt: i16) -> bool {
    CRASHES_BEFORE_ISOLATION <= exempt
}

/// Returns how long suspects with this number of `exempt` crashes are kept apart, and how long they wait for the other queues to finish.
///
/// The time is limited because a suspect may just be a long job. It doubles, so that a job that crashes its process late is still found.
pub(crate) fn search_time(exempt: i16) -> Duration {
    FIRST_SEARCH_TIME * (1 << exempt.saturating_sub(CRASHES_BEFORE_ISOLATION).clamp(0, 20))
}

/// The part that a job had in the crash of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The crash is attributed to the job.
    Culprit,
    /// It was the only job that was already suspected. A new job beside it can be the cause, but is suspected after two crashes.
    OnlySuspect,
    /// Another job can be the cause.
    Unproven,
}

impl Blame {
    /// Judges the jobs of a process that knows all its queues. The crash is attributed to all of them if they belong to one queue, unless a
    /// suspect ran beside others because its search had ended.
    pub(crate) fn of_process(busy_queues: usize, has_unisolated_suspect: bool) -> Self {
        if busy_queues <= 1 && !has_unisolated_suspect { Blame::Culprit } else { Blame::Unproven }
    }

    /// Judges a job of a connected worker. `suspects` of the interrupted jobs were delivered as suspects.
    pub(crate) fn of_connected_worker(is_alone: bool, is_suspect: bool, suspects: usize) -> Self {
        match is_suspect && suspects == 1 {
            _ if is_alone => Blame::Culprit,
            true => Blame::OnlySuspect,
            false => Blame::Unproven,
        }
    }

    /// Makes the only suspect the culprit, if the other queues were paused for it.
    pub(crate) fn settle(self, exempt: i16, had_search_ended: bool) -> Self {
        if self == Blame::OnlySuspect && needs_isolation(exempt) && !had_search_ended { Blame::Culprit } else { self }
    }
}

/// The end of a delivery after which the job may run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setback {
    /// The handler has returned an error or panicked, or the delivery was dropped or has expired.
    Failed,
    /// The job was postponed, or its queue was closed.
    Returned {
        has_timed_out: bool,
    },
    Crashed(Blame),
}

impl Setback {
    pub(crate) fn uses_attempt(self) -> bool {
        matches!(self, Setback::Failed | Setback::Returned { has_timed_out: true } | Setback::Crashed(Blame::Culprit))
    }
}

/// Returns the retry backoff after this number of `attempts`. `seed` selects the jitter, which spreads out jobs that failed together.
/// It only shortens the wait, so that the documented time is an upper bound.
pub(crate) fn retry_backoff(first: Duration, longest: Duration, attempts: i16, seed: u64) -> Duration {
    let attempts = u32::from(attempts.unsigned_abs());
    let wait = first.saturating_mul(attempts.saturating_pow(4)).min(longest);
    let jitter = u32::try_from(foldhash::quality::FixedState::with_seed(seed).hash_one(attempts) % 101).unwrap_or(0);
    (wait / 1000).saturating_mul(900 + jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exempt_crashes_use_no_attempt_and_lead_to_isolation() {
        let judge = |(total, exempt)| {
            let (count, limit) = (DeliveryCount { total, exempt }, AttemptLimit::new(5));
            (limit.is_reached(count.attempts()), count.caution_after_crash(limit))
        };
        let (none, suspect, isolated) = (Caution::None, Caution::Suspect, Caution::Isolated);
        assert_eq!(
            [(2, 0), (3, 0), (3, 1), (2, 2), (5, 0), (6, 2), (7, 2), (i16::MAX, i16::MAX)].map(judge),
            [
                (false, none),
                (false, suspect),
                (false, none),
                (false, isolated),
                (true, suspect),
                (false, isolated),
                (true, isolated),
                (true, isolated)
            ]
        );
    }

    #[test]
    fn search_time_doubles_with_each_crash_after_the_second() {
        assert_eq!(
            [i16::MIN, 2, 3, 4, i16::MAX].map(|exempt| search_time(exempt).as_secs()),
            [10, 10, 20, 40, 10 << 20]
        );
    }

    #[test]
    fn crash_uses_an_attempt_only_if_it_is_attributed() {
        let only_suspect = Blame::of_connected_worker(false, true, 1);
        let attributed =
            [Blame::of_process(1, false), Blame::of_connected_worker(true, false, 0), only_suspect.settle(2, false)];
        let exempt = [
            Blame::of_process(2, false),
            Blame::of_process(1, true),
            Blame::of_connected_worker(false, true, 2).settle(2, false),
            only_suspect.settle(1, false),
            only_suspect.settle(2, true),
        ];
        assert_eq!(attributed.map(|blame| Setback::Crashed(blame).uses_attempt()), [true; 3]);
        assert_eq!(exempt.map(|blame| Setback::Crashed(blame).uses_attempt()), [false; 5]);
    }
}

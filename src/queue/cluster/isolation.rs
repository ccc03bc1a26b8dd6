//! Which jobs may run together, so that a crash can be attributed to one of them.
//!
//! A crash ends the jobs of all queues, so this state belongs to the process.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::progress::Crashes;
use super::topics::Position;

/// How long other jobs first pause before a last attempt, and again during it.
const PAUSE: Duration = Duration::from_secs(10);

/// How long a pause outlasts the last request of a job that has not started.
const REQUEST_LIFETIME: Duration = Duration::from_secs(1);

/// How long other jobs wait until a job is no longer on record as alone. Its cluster may be unreachable.
const RETRACTION_TIME: Duration = Duration::from_secs(5);

static PROCESS: Mutex<RunningJobs> = Mutex::new(RunningJobs { count: 0, has_suspect: false, pause: None, alone: None });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caution {
    None,
    /// The job runs only while no other suspect does.
    Suspect,
    /// The job is a suspect, and all others pause for up to this time.
    LastAttempt(Duration),
}

impl Caution {
    pub(super) fn for_job(failures: i16, crashes: Crashes, max_attempts: i16) -> Self {
        let (deliveries, max_attempts) = (i32::from(failures) + i32::from(crashes.all), i32::from(max_attempts));
        match u32::try_from(deliveries + 1 - max_attempts) {
            _ if crashes.all == 0 => Caution::None,
            // The pauses double until they are long enough for the job to crash alone.
            Ok(excess) => Caution::LastAttempt(PAUSE * (1 << excess.min(20))),
            Err(_) if max_attempts <= 2 * deliveries => Caution::Suspect,
            Err(_) => Caution::None,
        }
    }
}

#[derive(Debug, Default)]
struct RunningJobs {
    count: usize,
    has_suspect: bool,
    pause: Option<Pause>,
    /// Set while the cluster may have it on record that a job is alone.
    alone: Option<Alone>,
}

#[derive(Debug)]
struct Alone {
    job: Position,
    /// When another job first asked to start.
    contested_at: Option<Instant>,
}

#[derive(Debug)]
struct Pause {
    job: Position,
    since: Instant,
    until: Instant,
}

impl RunningJobs {
    fn admit(&mut self, job: Position, caution: Caution, now: Instant) -> bool {
        self.pause.take_if(|pause| pause.until <= now);
        if self.pause.as_ref().is_some_and(|pause| pause.job != job) || caution != Caution::None && self.has_suspect {
            return false;
        }
        if self.alone.as_mut().is_some_and(|alone| now < *alone.contested_at.get_or_insert(now) + RETRACTION_TIME) {
            return false;
        }
        if let Caution::LastAttempt(limit) = caution {
            let pause = self.pause.get_or_insert(Pause { job, since: now, until: now });
            let must_wait = 0 < self.count && now < pause.since + limit;
            pause.until = now + if must_wait { REQUEST_LIFETIME } else { limit };
            if must_wait {
                return false;
            }
        }
        self.has_suspect |= caution != Caution::None;
        self.count += 1;
        true
    }

    /// Returns whether `job` may be, or stay, on record as alone.
    fn claim_to_be_alone(&mut self, job: Position) -> bool {
        self.count == 1 && self.alone.get_or_insert(Alone { job, contested_at: None }).contested_at.is_none()
    }

    fn retract(&mut self, job: Position) {
        self.alone.take_if(|alone| alone.job == job);
    }

    fn release(&mut self, caution: Caution) {
        self.count -= 1;
        if caution != Caution::None {
            (self.has_suspect, self.pause) = (false, None);
        }
    }
}

/// The permission to run one job.
#[derive(Debug)]
pub(super) struct Permit {
    job: Position,
    caution: Caution,
}

impl Permit {
    pub(super) fn request(job: Position, caution: Caution, now: Instant) -> Option<Self> {
        PROCESS.lock().admit(job, caution, now).then(|| Permit { job, caution })
    }

    /// Returns whether the job may be stored as alone. No other job then starts until that is [retracted](Permit::on_retracted).
    pub(super) fn claim_to_be_alone(&self) -> bool {
        PROCESS.lock().claim_to_be_alone(self.job)
    }

    pub(super) fn on_retracted(&self) {
        PROCESS.lock().retract(self.job);
    }

    pub(super) fn is_for_suspect(&self) -> bool {
        self.caution != Caution::None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut process = PROCESS.lock();
        process.retract(self.job);
        process.release(self.caution);
    }
}

#[cfg(test)]
mod tests {
    use super::super::topics::PartitionId;
    use super::*;
    use crate::clock::{Clock, SystemClock};

    const ID: PartitionId = PartitionId { tag: 0, number: 0 };
    const LAST: Caution = Caution::LastAttempt(PAUSE);

    #[test]
    fn caution_grows_with_crashes_but_not_with_failures_alone() {
        let caution = |(failures, all)| Caution::for_job(failures, Crashes { all, started: 0 }, 5);
        let expected = [Caution::None, Caution::None, Caution::Suspect, LAST, LAST, Caution::LastAttempt(2 * PAUSE)];
        assert_eq!([(4, 0), (0, 2), (0, 3), (0, 4), (3, 1), (0, 5)].map(caution), expected);
    }

    #[test]
    fn suspects_run_one_at_a_time_beside_other_jobs() {
        let (mut jobs, now) = (RunningJobs::default(), SystemClock.instant());
        let requests = [(0, Caution::Suspect), (1, Caution::Suspect), (2, LAST), (3, Caution::None)];
        assert_eq!(
            requests.map(|(offset, caution)| jobs.admit((ID, offset), caution, now)),
            [true, false, false, true]
        );
        jobs.release(Caution::Suspect);
        assert!(jobs.admit((ID, 1), Caution::Suspect, now));
    }

    #[test]
    fn no_job_starts_beside_one_that_is_on_record_as_alone() {
        let (mut jobs, now) = (RunningJobs::default(), SystemClock.instant());
        assert!(jobs.admit((ID, 0), Caution::None, now) && jobs.claim_to_be_alone((ID, 0)));
        assert!(!jobs.admit((ID, 1), Caution::None, now) && !jobs.claim_to_be_alone((ID, 0)));
        jobs.retract((ID, 0));
        assert!(jobs.admit((ID, 1), Caution::None, now) && !jobs.claim_to_be_alone((ID, 0)));
    }

    #[test]
    fn last_attempt_pauses_other_jobs_for_a_bounded_time() {
        let (mut jobs, start) = (RunningJobs::default(), SystemClock.instant());
        assert!(jobs.admit((ID, 0), Caution::None, start));
        for now in (0..20).map(|step| start + PAUSE / 20 * step) {
            assert!(!jobs.admit((ID, 1), LAST, now) && !jobs.admit((ID, 2), Caution::None, now));
        }
        assert!(jobs.admit((ID, 1), LAST, start + PAUSE));
        assert_eq!(
            [19, 20].map(|tenths| jobs.admit((ID, 2), Caution::None, start + PAUSE / 10 * tenths)),
            [false, true]
        );
    }
}

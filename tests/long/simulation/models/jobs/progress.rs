//! The rule that a healthy job starts soon while a worker is idle, whatever happens to other jobs.

use std::time::Duration;

use thalweg::Durability;
use thalweg::queue::JobStatus;
use thalweg::scheduler::{last_reached, reach};

use super::{Ending, FREE_SLACK, Job, Jobs, RAISED_JOB_TIMEOUT, Run};
use crate::allowances::Allowance;
use crate::history::Moment;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::{Restart, has_reached_since};
use crate::plan::Feature;

/// The free time within which the engine notices a jump of the clock or room in the store, or repeats what has failed.
const RECHECK_TIME: Duration = Duration::from_millis(1100);

/// The time after which a worker looks again at a job that another job has kept from starting.
pub(super) const DEFERRAL_TIME: Duration = Duration::from_millis(200);

/// The time for which a suspect may pause other groups after two crashes: first while they finish, and then while it runs. Each further
/// crash doubles it.
const SUSPECT_PAUSE_TIME: Duration = Duration::from_secs(20);

impl Job {
    /// Returns by how much the restarts since the last run may have advanced the job's due time.
    fn stored_rounding_ms(&self) -> u32 {
        self.runs.last().map_or(0, |run| 2 * run.restarts)
    }

    /// Returns whether the job may wait for a retry, or for its key.
    fn may_wait(&self) -> bool {
        let has_final_run =
            self.runs.last().is_some_and(|run| run.has_succeeded() && !run.may_have_timed_out(run.start));
        self.absence.is_none() && !has_final_run && !matches!(self.ended, Some((_, "done" | "dead")))
    }
}

impl Jobs {
    /// Records that `count` more handlers can run, or fewer if it is negative.
    pub(crate) fn add_workers(&mut self, count: isize, now: Moment) {
        self.check_progress(now);
        self.workers = self.workers.saturating_add_signed(count);
    }

    /// Records that the store may have no room for a job, so that the recurring entry may have to wait.
    pub(crate) fn on_full_store(&mut self, now: Moment) {
        self.last_full_store = Some(now);
        self.recurring.interrupt();
    }

    /// Accounts for the time since the previous call. Every change of the number of idle workers must call this first.
    pub(crate) fn check_progress(&mut self, now: Moment) {
        let (since, wall_clock_then) = std::mem::replace(&mut self.last_progress_check, (now, timestamp()));
        let (plan, faults, clock) = (&self.environment.plan, &self.environment.faults, &self.environment.clock);
        let is_disturbed = self.is_being_deleted
            || self.is_closing
            || faults.disturbs(Need::Queue, since)
            || clock.has_jumped_since(since);
        if is_disturbed {
            self.jobs.iter_mut().for_each(|job| job.wait = Duration::ZERO);
            return self.recurring.interrupt();
        }
        self.recurring.attend(now);
        let running = self.jobs.iter().filter(|job| job.running().is_some()).count();
        let may_be_paused = self.is_paused.possible_values(|at| at < since).any(|is_paused| is_paused);
        let last_start =
            self.jobs.iter().filter_map(|job| job.runs.last()).map(|run| run.start).max().unwrap_or_default();
        let may_be_rate_limited =
            plan.has(Feature::RateLimit) && since.time < last_start.max(self.opened).time + plan.times.start_interval;
        let locks = running + faults.count_within(Need::Queue, self.lock_time(), since);
        if may_be_paused || may_be_rate_limited || self.workers <= running || plan.record_locks <= locks {
            return;
        }
        let was_disturbed = faults.may_delay_work()
            || clock.has_jumped_since(self.process_start)
            || Some(self.process_start) < self.last_full_store;
        let may_await_suspect = self.may_await_suspect(last_start.max(self.process_start), since);
        for number in 0..self.jobs.len() {
            if !self.could_start(number, since, now, wall_clock_then, running)
                || Allowance::PauseForSuspect.applies(may_await_suspect)
            {
                continue;
            }
            if self.jobs[number].options.due.is_some() && self.may_fill_schedule_index() {
                continue; // `settle_queue` reports this known fault
            }
            let has_conflicts = self.may_be_deferred(&self.jobs[number]);
            let Job { wait, options, .. } = &mut self.jobs[number];
            *wait += now.free_since(since);
            let was_disturbed = was_disturbed || options.due.is_some_and(|due| clock.had_reached(due, now));
            assert!(
                *wait <= FREE_SLACK
                    || Allowance::DeferredJob.applies(has_conflicts && *wait <= DEFERRAL_TIME + FREE_SLACK)
                    || Allowance::LateJobAfterDisturbance.applies(was_disturbed && *wait <= RECHECK_TIME),
                "the healthy job#{number} has waited {wait:.1?} beside an idle worker"
            );
        }
    }

    /// Returns whether a suspect has held up the queue after `last_start`, and may have done so until `since`. The queue's own suspect
    /// does that only while the other groups finish.
    fn may_await_suspect(&self, last_start: Moment, since: Moment) -> bool {
        let time_max = SUSPECT_PAUSE_TIME * (1 << self.environment.plan.endings.len().saturating_sub(2));
        let may_last =
            |path, time| last_reached(path).is_some_and(|at| last_start.time <= at && since.time < at + time);
        may_last("another group's suspect pauses a queue", time_max)
            || may_last("a queue's suspect waits for other groups", time_max / 2)
    }

    /// Returns whether a conflict over its key or its schedule can defer a job by [`DEFERRAL_TIME`].
    pub(super) fn may_be_deferred(&self, job: &Job) -> bool {
        let (options, plan) = (&job.options, &self.environment.plan);
        options.key.is_some()
            || options.due.is_some()
            || options.record_key.is_some() && plan.has(Feature::KeyLimit) && plan.has(Feature::Priorities)
    }

    /// Returns how long a job keeps its lock if its delivery or its end could not be written.
    fn lock_time(&self) -> Duration {
        if self.timeout_change.is_some() { RAISED_JOB_TIMEOUT } else { self.environment.plan.times.job_timeout }
    }

    /// Returns whether the retry of a job, or the end of its postponement, was due at `since`.
    fn is_due_again(&self, job: &Job, since: Moment) -> bool {
        let last = self.undisturbed_runs(job).last().filter(|run| !run.may_have_timed_out(since));
        let Some((run, (end, ending))) = last.and_then(|run| Some((run, run.end?))) else { return false };
        let wait = match ending {
            Ending::Postponed(time) => time,
            Ending::Failed => run.retry_after.unwrap_or_else(|| self.longest_backoff(job, run)),
            _ => return false,
        };
        let may_share_due_time = || {
            has_reached_since("retries share a due time", run.start)
                && since.time <= end.time + 2 * wait + Duration::from_secs(1)
        };
        end.time + wait < since.time
            && !self.may_be_dead(job, since)
            && !Allowance::SharedDueTime.applies(may_share_due_time())
    }

    /// Returns the backoff before the jitter, for a job that has used `attempts`.
    fn backoff(&self, first: Duration, attempts: usize) -> Duration {
        self.environment.plan.times.retry_backoff_max.min(first * attempts.min(10).pow(4) as u32)
    }

    fn longest_backoff(&self, job: &Job, run: &Run) -> Duration {
        let first = self.retry_backoff.possible_values(|at| at < run.start).max().unwrap();
        let attempts = job.runs.len() + self.attempts_without_run(job);
        self.environment.plan.times.retry_backoff_max.min(self.backoff(first, attempts) * 11 / 10)
    }

    /// Returns whether a job is waiting for a run, and nothing of its own has kept it from starting since `since`.
    fn could_start(&self, number: usize, since: Moment, now: Moment, wall_clock_then: i64, running: usize) -> bool {
        let job = &self.jobs[number];
        let is_waiting = job.runs.is_empty() || self.is_due_again(job, since);
        let is_healthy = is_waiting && job.is_stored_before(since) && !job.may_be_cancelled && job.ended.is_none();
        let shares_key = |other: &Job| {
            let plan = &self.environment.plan;
            let has_given_up_turn = 1 < plan.jobs_per_key && self.is_delayed_throughout(other, since, now);
            let has_key_limit = plan.has(Feature::KeyLimit) && job.options.record_key.is_some() && !has_given_up_turn;
            job.options.key.is_some() && job.options.key == other.options.key
                || has_key_limit && job.options.record_key == other.options.record_key
        };
        let is_in_the_way = |(index, other): (usize, &Job)| {
            let is_open =
                other.may_wait() || other.runs.last().is_some_and(|run| run.end.is_none_or(|(end, _)| since < end));
            let may_repeat = other.pushed < self.rewound || other.pushed < self.process_start && other.ended.is_none();
            let may_keep_lock = other.runs.last().is_some_and(|run| {
                since.time < run.start.time + self.lock_time()
                    && self.environment.faults.disturbs(Need::Queue, run.start)
            });
            index != number && shares_key(other) && (is_open || may_repeat || may_keep_lock)
        };
        // A crash may have interrupted its delivery, after which it can have to run alone.
        is_healthy
            && job.options.due <= Some(wall_clock_then)
            && (job.crashes == 0 || running == 0 && !self.may_be_dead(job, since))
            && !self.jobs.iter().enumerate().any(is_in_the_way)
    }

    /// Returns whether a job has waited for its retry, or for the end of its postponement, from `since` until `now`.
    fn is_delayed_throughout(&self, job: &Job, since: Moment, now: Moment) -> bool {
        let last = job.runs.last().filter(|run| self.process_start < run.start && !run.may_have_timed_out(now));
        let Some((run, (end, ending))) = last.and_then(|run| Some((run, run.end?))) else { return false };
        let is_plain =
            job.hurried.is_none() && !job.may_be_cancelled && job.redriven.is_none() && self.rewound < job.pushed;
        is_plain
            && !self.is_disturbed(job)
            && !self.may_be_dead(job, now)
            && end < since
            && now.time < end.time + self.shortest_delay(job, run, ending)
    }

    fn shortest_delay(&self, job: &Job, run: &Run, ending: Ending) -> Duration {
        let failures = self.undisturbed_runs(job).filter(|run| run.ending() == Some(Ending::Failed)).count();
        let first = self.retry_backoff.possible_values(|at| at < run.start).min().unwrap();
        match ending {
            Ending::Postponed(time) => time,
            Ending::Failed => run.retry_after.unwrap_or(self.backoff(first, failures) * 9 / 10),
            _ => Duration::ZERO,
        }
    }

    /// Returns the end of a job's last run, and the time for which the job must wait after it.
    fn required_delay(&self, job: &Job, now: Moment) -> Option<(Moment, Duration)> {
        let (run, (end, ending)) = job.runs.last().and_then(|run| Some((run, run.end?)))?;
        if run.start < self.process_start {
            // A new process goes by the wall clock.
            let is_plain = !self.environment.clock.has_jumped_since(run.start)
                && self.rewound < run.start
                && job.redriven < Some(run.start);
            return Some((end, run.stored_delay.filter(|_| is_plain)?));
        }
        let is_judged =
            self.undisturbed_runs(job).any(|other| other.start == run.start) && !run.may_have_timed_out(now);
        is_judged.then(|| (end, self.shortest_delay(job, run, ending)))
    }

    /// Checks that a job which must still wait reports that time.
    pub(super) fn check_reported_delay(&self, number: usize, status: &JobStatus, now: Moment) {
        let job = &self.jobs[number];
        let Some((end, wait)) = self.required_delay(job, now).filter(|(end, _)| job.hurried < Some(*end)) else {
            return;
        };
        let left = (end.time + wait).saturating_sub(now.time).as_millis() as i64;
        let rounding = i64::from(job.stored_rounding_ms().max(2));
        let is_early = match status {
            JobStatus::Retrying { next_attempt_at, .. } => *next_attempt_at + rounding < timestamp() + left,
            status => *status == JobStatus::Waiting,
        };
        let is_judged = rounding < left && !self.environment.clock.has_jumped_since(end);
        assert!(!is_judged || !is_early, "job#{number} is {status:?}, but must wait for another {left} ms");
        if is_judged && end < self.process_start {
            reach("a retry waits beyond a restart");
        }
    }

    /// Keeps the delays that an ending process has stored (D23).
    pub(super) fn keep_delays(&mut self, restart: &Restart) {
        let may_lose_unsynced = restart.may_lose_unsynced(Need::Queue, &self.environment.faults);
        for number in 0..self.jobs.len() {
            let job = &self.jobs[number];
            let is_synced = job.runs.last().is_some_and(|run| run.is_acknowledged)
                && self.environment.plan.queue_durability == Durability::Fsync;
            let is_written = |end| !may_lose_unsynced && FREE_SLACK < restart.stopped.free_since(end);
            let delay = self.required_delay(job, restart.stopped);
            let delay = delay.filter(|(end, _)| !restart.is_restore() && (is_synced || is_written(*end)));
            if let Some(run) = self.jobs[number].runs.last_mut() {
                run.stored_delay = delay.map(|(_, time)| time);
                run.restarts += 1;
            }
        }
    }

    /// Checks that a retry or a postponed job has waited for as long as it must.
    pub(super) fn check_has_waited(&self, number: usize, now: Moment) {
        let job = &self.jobs[number];
        let Some((end, wait)) = self.required_delay(job, now).filter(|(end, _)| job.hurried < Some(*end)) else {
            return;
        };
        let rounding = Duration::from_millis(job.stored_rounding_ms().max(1).into()); // times are whole milliseconds
        assert!(end.time + wait <= now.time + rounding, "job#{number} starts again before {wait:?}");
    }
}

//! The rule that a healthy job starts soon while a worker is idle, whatever happens to other jobs.

use std::time::Duration;

use thalweg::scheduler::has_reached;

use super::{
    Ending, JOB_TIMEOUT, Job, Jobs, RAISED_JOB_TIMEOUT, RETRY_BACKOFF, RETRY_BACKOFF_MAX, Run, STARTS_PER_SECOND,
};
use crate::history::Moment;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::plan::Feature;

/// The free time for which a healthy job may wait beside an idle worker. Several of the engine's timers tick once a second.
const WAIT_MAX: Duration = Duration::from_millis(1500);

impl Job {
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
        let start_interval = Duration::from_secs(1) / STARTS_PER_SECOND as u32;
        let may_be_rate_limited =
            plan.has(Feature::RateLimit) && since.time < last_start.max(self.process_start).time + start_interval;
        let locks = running + faults.count_within(Need::Queue, self.lock_time(), since);
        if may_be_paused || may_be_rate_limited || self.workers <= running || plan.record_locks <= locks {
            return;
        }
        for number in 0..self.jobs.len() {
            if !self.could_start(number, since, now, wall_clock_then, running) {
                continue;
            }
            if self.jobs[number].options.due.is_some() && self.may_fill_schedule_index() {
                continue; // `settle_queue` reports this known fault
            }
            let wait = &mut self.jobs[number].wait;
            *wait += now.free_since(since);
            assert!(*wait <= WAIT_MAX, "the healthy job#{number} has waited {wait:.1?} beside an idle worker");
        }
    }

    /// Returns how long a job keeps its lock if its delivery or its end could not be written.
    fn lock_time(&self) -> Duration {
        if self.timeout_change.is_some() { RAISED_JOB_TIMEOUT } else { JOB_TIMEOUT }
    }

    /// Returns whether the retry of a job, or the end of its postponement, was due at `since`.
    fn is_due_again(&self, job: &Job, since: Moment) -> bool {
        let last = self.undisturbed_runs(job).last().filter(|run| !run.may_have_timed_out(since));
        let Some((end, ending)) = last.and_then(|run| run.end) else { return false };
        let wait = match ending {
            Ending::Postponed(time) => time,
            Ending::Failed => last.and_then(|run| run.retry_after).unwrap_or(RETRY_BACKOFF_MAX),
            _ => return false,
        };
        let wait = if has_reached("retries share a due time") { 2 * wait + Duration::from_secs(1) } else { wait };
        end.time + wait < since.time && !self.may_be_dead(job, since)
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
        match ending {
            Ending::Postponed(time) => time,
            Ending::Failed => {
                run.retry_after.unwrap_or(RETRY_BACKOFF_MAX.min(RETRY_BACKOFF * failures.pow(4) as u32) * 9 / 10)
            }
            _ => Duration::ZERO,
        }
    }

    /// Checks that a retry or a postponed job has waited for as long as it must.
    pub(super) fn check_has_waited(&self, number: usize, now: Moment) {
        let job = &self.jobs[number];
        let Some((run, (end, ending))) = job.runs.last().and_then(|run| Some((run, run.end?))) else { return };
        let wait = self.shortest_delay(job, run, ending);
        let is_judged =
            self.undisturbed_runs(job).any(|other| other.start == run.start) && !run.may_have_timed_out(now);
        assert!(
            !is_judged || job.hurried > Some(end) || end.time + wait <= now.time + Duration::from_millis(1),
            "job#{number} starts again before {wait:?}"
        );
    }
}

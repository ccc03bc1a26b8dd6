//! The rules for when a handler may start, and when it may be told to stop.

use std::ops::Range;
use std::time::Duration;

use thalweg::queue::{JobId, MissedRuns, Priority};
use thalweg::scheduler::{reach, wall_clock};

use super::recurring::RECURRENCE_MS;
use super::{Ending, FREE_SLACK, Job, JobKey, JobOptions, Jobs, Run, SLACK};
use crate::allowances::Allowance;
use crate::history::Moment;
use crate::models::faults::Need;
use crate::models::has_reached_since;
use crate::plan::Feature;

impl Jobs {
    /// Returns the number of a job of the recurring entry. `time` is when it was due, or when it was triggered by hand.
    pub(crate) fn identify_occurrence(&mut self, id: JobId, time: i64, now: Moment) -> usize {
        if let Some(number) = self.number_of(id) {
            return number;
        }
        let number = self.begin_push(JobOptions::default(), now);
        // The model has not seen what has happened to this job so far.
        let job = &mut self.jobs[number];
        job.crashes = self.crash_times.iter().filter(|latest| time <= **latest).count();
        job.crashes += self.environment.faults.count(Need::Deliveries, self.process_start);
        job.was_disturbed = 0 < job.crashes || self.environment.faults.disturbs(Need::Queue, self.process_start);
        (job.recurs_at, job.may_be_purged) = (Some(time), self.purges.is_some());
        self.confirm(number, id, now);
        if let Some(due) = Some(time).filter(|time| time % RECURRENCE_MS == 0) {
            let first = *self.occurrences.entry(due).or_insert(number);
            let is_days_ahead = self.occurrences.range(..due - 86_400_000).next().is_some();
            assert!(first == number || is_days_ahead, "D31: job#{first} and job#{number} are the same occurrence");
            let age = wall_clock().saturating_sub(Duration::from_millis(due as u64));
            let spans_due_time = |run: &Run| age < run.duration(now) && !run.may_have_timed_out(now);
            let is_first_try =
                |job: &Job| job.redriven.is_none() && self.rewound < job.pushed && self.process_start < job.pushed;
            let earlier = self.find(|job| {
                job.recurs_at.is_some()
                    && !job.may_be_purged
                    && is_first_try(job)
                    && job.running().is_some_and(spans_due_time)
            });
            assert!(
                earlier.is_none_or(|earlier| self.may_overlap(&self.jobs[earlier])),
                "job#{number} recurs during job#{}",
                earlier.unwrap()
            );
        }
        number
    }

    fn may_overlap(&self, earlier: &Job) -> bool {
        // The jobs of several missed runs are pushed together.
        let is_catching_up = matches!(self.environment.plan.missed_runs, MissedRuns::UpTo(_));
        self.environment.plan.allows_overlap
            || Allowance::OverlapWhileCatchingUp.applies(
                is_catching_up
                    || has_reached_since("a recurring job has too many runs", self.process_start)
                    || self.environment.clock.has_jumped_since(earlier.pushed),
            )
    }

    /// Returns the payload with which a process that has started at `now` declares the recurring entry.
    pub(crate) fn declare_recurring(&mut self, now: i64) -> String {
        if self.environment.plan.has(Feature::NewPayloads) {
            self.downtimes.push(self.last_process_end.saturating_add(1)..now); // a process can push in its last millisecond
        }
        format!("version {}", self.downtimes.len())
    }

    pub(crate) fn check_recurring_payload(&self, number: usize, due: i64, payload: &str) {
        let is_missed = self.downtimes.last().is_some_and(|downtime| downtime.contains(&due));
        let is_disturbed = self.environment.faults.disturbs(Need::Queue, self.process_start)
            || self.environment.clock.is_near_jump(due);
        assert!(
            !is_missed || is_disturbed || payload == format!("version {}", self.downtimes.len()),
            "the missed job#{number} has an old payload"
        );
    }

    pub(crate) fn has_recurred(&self, times: Range<i64>) -> bool {
        self.occurrences.range(times).next().is_some()
    }

    pub(super) fn find(&self, matches: impl Fn(&Job) -> bool) -> Option<usize> {
        self.jobs.iter().position(matches)
    }

    pub(crate) fn start_run(&mut self, number: usize, id: JobId, now: Moment) {
        self.check_progress(now);
        if !self.is_being_deleted {
            self.confirm(number, id, now);
            self.check_has_waited(number, now);
            self.check_is_newest_version(number, now);
            self.check_job_may_start(number, now);
            self.check_keys_are_free(number, now);
            self.check_queue_may_start_job(number, now);
            self.check_was_not_starved(number, now);
        }
        self.jobs[number].wait = Default::default();
        let timeout = self.environment.plan.times.job_timeout;
        self.jobs[number].runs.push(Run {
            start: now,
            end: None,
            retry_after: None,
            timeout,
            is_acknowledged: false,
            stored_delay: None,
            restarts: 0,
        });
    }

    fn check_job_may_start(&self, number: usize, now: Moment) {
        let job = &self.jobs[number];
        // A purge takes a job from the worker that has acquired it, so it can be cancelled before its handler has started.
        let ended = job.ended.filter(|(at, status)| {
            *status != "cancelled" || !job.may_be_purged || self.is_before_acquisition(*at, now)
        });
        assert!(ended.is_none(), "D23, D28: job#{number} starts although it is {}", ended.unwrap().1);
        let is_cancelled = job.cancelled.is_some_and(|cancelled| self.is_before_acquisition(cancelled, now));
        assert!(!is_cancelled, "D28: job#{number} starts after its cancellation");
        assert!(
            !job.purged.is_some_and(|at| self.is_before_acquisition(at, now)),
            "job#{number} starts after its purge"
        );
        let is_running = if job.redriven.is_some() { self.has_handler(job) } else { job.running().is_some() };
        assert!(!is_running, "D22: job#{number} runs twice at the same time");
        let is_due = job.options.due <= Some(self.environment.clock.latest_in_use_since(job.pushed));
        assert!(is_due || job.hurried.is_some(), "D20: job#{number} starts before it is due");
        if !is_due {
            reach("a job starts early on request");
        }

        let runs = || self.undisturbed_runs(job);
        let is_final = |run: &Run| run.has_succeeded() || run.ending() == Some(Ending::Rejected);
        assert!(
            !runs().any(|run| is_final(run) && !run.may_have_timed_out(now)),
            "job#{number} starts after its last run"
        );
        let has_timed_out = |run: &Run| run.timeout - FREE_SLACK < run.duration(now);
        let attempts = runs()
            .filter(|run| run.ending() == Some(Ending::Failed) || has_timed_out(run) && self.timeout_change.is_none());
        assert!(attempts.count() < self.max_attempts(job), "job#{number} starts although it has used all attempts");
    }

    /// Checks that no other version of a `replace` key should have run instead.
    fn check_is_newest_version(&self, number: usize, now: Moment) {
        let job = &self.jobs[number];
        let starts_after = |job: &Job, at: Moment| {
            let slack = if self.is_disturbed(job) { SLACK } else { FREE_SLACK };
            job.runs.first().is_some_and(|run| slack < run.start.free_since(at))
        };
        for &(first, second, stored) in
            self.rivals.iter().filter(|(first, second, _)| [first, second].contains(&&number))
        {
            let is_first_start = job.runs.is_empty() && self.is_before_acquisition(stored, now);
            let other = &self.jobs[first + second - number];
            assert!(
                !is_first_start || !starts_after(other, stored) || job.redriven.or(other.redriven).is_some(),
                "D30: neither job#{first} nor job#{second} has replaced the other"
            );
        }
        let Some(redriven) = job.redriven.filter(|_| matches!(job.options.key, Some(JobKey::Replace(_)))) else {
            return;
        };
        let is_newer = |new: &Job| new.options.key == job.options.key && job.is_stored_before(new.pushed);
        // A reset repeats the old version without a redrive.
        let new =
            self.find(|new| is_newer(new) && new.status_before(redriven) == Some("done") && self.rewound < job.pushed);
        assert!(new.is_none(), "job#{number} runs after its newer version job#{}", new.unwrap());
    }

    /// A job from `take` has no handler that the queue could wait for after a purge. No worker uses `take` beside overruns.
    fn has_handler(&self, job: &Job) -> bool {
        job.running().is_some() && (!job.may_be_purged || self.environment.plan.has(Feature::Overruns))
    }

    fn check_keys_are_free(&self, number: usize, now: Moment) {
        let JobOptions { key, record_key, priority, .. } = self.jobs[number].options;
        let is_running = |job: &Job| self.has_handler(job);
        let holder = self.find(|job| key.is_some() && job.options.key == key && is_running(job));
        assert!(holder.is_none(), "D30: job#{number} starts while job#{} runs with its key", holder.unwrap());
        if record_key.is_none() || !self.environment.plan.has(Feature::KeyLimit) {
            return;
        }
        let with_key = || self.jobs.iter().enumerate().filter(|(_, job)| job.options.record_key == record_key);
        let running: Vec<_> = with_key().filter(|(_, job)| is_running(job)).collect();
        assert!(
            running.len() < self.environment.plan.jobs_per_key,
            "job#{number} exceeds the limit of its key with job#{}",
            running[0].0
        );

        // Only the first High job is sure not to be waiting behind a retry.
        let freed =
            with_key().flat_map(|(_, job)| &job.runs).filter_map(|run| Some(run.end?.0)).max().unwrap_or_default();
        let is_open =
            |job: &Job| job.options.priority == Priority::High && !job.runs.last().is_some_and(Run::has_succeeded);
        if let Some((high, job)) = with_key().find(|(_, job)| is_open(job)).filter(|_| priority == Priority::Low) {
            let is_plain = job.options.due.is_none()
                && job.options.key.is_none()
                && !job.may_be_cancelled
                && job.crashes == 0
                && !self.is_disturbed(job);
            let has_waited =
                is_plain && job.runs.is_empty() && job.is_stored_before(freed) && now.time < freed.time + SLACK / 100;
            // One start can be the minimum share of the Low level.
            let mut low_runs = with_key()
                .filter(|(_, other)| other.options.priority == Priority::Low)
                .flat_map(|(_, other)| &other.runs);
            let was_overtaken =
                low_runs.any(|run| job.stored.is_some_and(|at| self.is_before_acquisition(at, run.start)));
            assert!(
                !has_waited || !was_overtaken || 1 < self.environment.plan.jobs_per_key,
                "job#{number} gets a key for which the High job#{high} waits"
            );
        }
    }

    /// Checks a job's first start. A job that runs again goes behind those that are waiting, so it cannot keep overtaking them.
    fn check_was_not_starved(&self, number: usize, now: Moment) {
        /// One run may have been waiting longer, and the next can become due before the turn of the key passes on.
        const OVERTAKING_RUNS_MAX: usize = 2;
        const QUEUED_RETRIES_MAX_IF_LOWERED: usize = 2;

        let (job, plan) = (&self.jobs[number], &self.environment.plan);
        let is_plain = job.options.due.is_none() && job.options.key.is_none() && job.recurs_at.is_none();
        let is_first_start =
            job.runs.is_empty() && job.crashes == 0 && job.redriven.is_none() && self.rewound < job.pushed;
        let is_calm = !self.is_disturbed(job) && !self.environment.clock.has_jumped_since(job.pushed);
        let Some(stored) = job.stored.filter(|_| is_plain && is_first_start && is_calm) else { return };
        let is_limited = plan.has(Feature::KeyLimit) && job.options.record_key.is_some();
        let competes = |other: &Job| {
            other.options.priority == job.options.priority
                && (!is_limited || 1 < plan.jobs_per_key && other.options.record_key == job.options.record_key)
        };
        let overtakes =
            |run: &&Run| self.is_before_acquisition(stored, run.start) && self.is_before_acquisition(run.start, now);
        let repeating = self.jobs.iter().filter(|other| 1 < other.runs.len()).count();
        let has_backlog = plan.may_lower_caps() && QUEUED_RETRIES_MAX_IF_LOWERED < repeating;
        let is_ahead = |other: &&Job| other.runs.first().is_some_and(|run| stored < run.start);
        let new_jobs_ahead = self.jobs[..number].iter().filter(is_ahead).count();
        for (other_number, other) in self.jobs.iter().enumerate().filter(|(_, other)| competes(other)) {
            let count = self.undisturbed_runs(other).filter(overtakes).count();
            assert!(
                count <= OVERTAKING_RUNS_MAX
                    || Allowance::TurnsInRetryBacklog
                        .applies(has_backlog && count <= OVERTAKING_RUNS_MAX + new_jobs_ahead),
                "job#{other_number} has run {count} times while job#{number} was waiting"
            );
        }
    }

    fn check_queue_may_start_job(&self, number: usize, now: Moment) {
        let is_paused =
            self.is_paused.possible_values(|at| self.is_before_acquisition(at, now)).all(|is_paused| is_paused);
        assert!(!is_paused, "D32: job#{number} starts during a pause");
        // Each priority has its own partition, and a job that has timed out or was purged no longer holds a lock.
        let holds_lock = |job: &&Job| {
            let is_held = job.running().is_some_and(|run| !run.may_have_timed_out(now))
                && !job.may_be_purged
                && !job.may_be_cancelled;
            is_held && job.options.priority == self.jobs[number].options.priority && !self.is_disturbed(job)
        };
        let locks = self.jobs.iter().filter(holds_lock).count();
        assert!(
            locks < self.environment.plan.record_locks || self.is_closing,
            "job#{number} exceeds share.partition.max.record.locks"
        );
        if self.environment.plan.has(Feature::RateLimit) {
            // An open measures the downtime by the wall clock.
            let since = self.process_start.min(self.environment.clock.last_jump());
            let mut starts: Vec<_> = self
                .jobs
                .iter()
                .flat_map(|job| &job.runs)
                .filter(|run| since < run.start)
                .map(|run| run.start)
                .collect();
            starts.sort_unstable();
            let (plan, is_disturbed) = (&self.environment.plan, self.environment.faults.has_failure());
            // The earliest of these starts can be that much later than its acquisition.
            let slack = |start: Moment| if is_disturbed { SLACK } else { start.step_time() };
            let allowed = |start: Moment| {
                plan.rate_burst
                    + (now.time - start.time + slack(start)).div_duration_f64(plan.times.start_interval) as usize
            };
            let losses = |start: Moment| self.lossy_restarts.iter().filter(|restart| start < **restart).count();
            let are_within = |extra: &dyn Fn(Moment) -> usize| {
                starts.iter().rev().zip(2..).all(|(start, count)| count <= allowed(*start) + extra(*start))
            };
            assert!(
                are_within(&|_| 0) || Allowance::ExtraStartAfterLoss.applies(are_within(&losses)),
                "job#{number} exceeds the rate limit"
            );
        }
    }

    /// Returns whether `moment` is sure to precede the acquisition of a job whose handler starts at `start`.
    fn is_before_acquisition(&self, moment: Moment, start: Moment) -> bool {
        let has_waited = if self.environment.faults.disturbs(Need::Queue, moment) {
            moment.time + SLACK < start.time
        } else {
            FREE_SLACK < start.free_since(moment)
        };
        moment <= self.process_start || has_waited
    }

    /// Checks that a handler has a reason to be signalled, other than a close.
    pub(crate) fn check_signal(&self, number: usize, start: Moment, now: Moment) {
        let job = &self.jobs[number];
        let has_timeout = self.timeout_change.is_none_or(|change| !self.is_before_acquisition(change.end, start));
        let is_late =
            has_timeout && start.time + self.environment.plan.times.job_timeout <= now.time + start.step_time();
        // A worker that fails closes its queue.
        let has_failed = self.environment.faults.disturbs(Need::Queue, self.process_start.max(job.pushed));
        let has_cause = is_late || job.may_be_cancelled || job.may_be_purged || self.is_being_deleted;
        assert!(
            has_cause || Allowance::SignalAfterFault.applies(has_failed),
            "job#{number} is told to stop without a cause"
        );
    }

    /// Checks a handler that has not been dropped, and that has been told to stop if `is_signalled`.
    pub(crate) fn check_may_continue(
        &self,
        number: usize,
        start: Moment,
        is_signalled: bool,
        is_async: bool,
        now: Moment,
    ) {
        if self.is_being_deleted || self.environment.faults.disturbs(Need::Queue, start) || is_signalled && !is_async {
            return;
        }
        let times = &self.environment.plan.times;
        let has_timed_out = self.timeout_change.is_none() && times.job_timeout + FREE_SLACK < now.free_since(start);
        assert!(!has_timed_out, "job#{number} outlives its timeout");
        let grace = if is_signalled { times.cancel_grace } else { Duration::ZERO };
        // A job that is replaced is not interrupted.
        let job = &self.jobs[number];
        let cancelled =
            job.cancelled.filter(|_| !matches!(job.options.key, Some(JobKey::Replace(_)))).map(|at| at.max(start));
        assert!(
            cancelled.is_none_or(|at| now.free_since(at) < grace + FREE_SLACK),
            "job#{number} outlives its cancellation"
        );
    }

    /// Checks a close that began at `start`, and has reported `unfinished` jobs. Returns a job that it should have counted.
    pub(crate) fn find_missed_by_close(&self, unfinished: u64, start: Moment, now: Moment) -> Option<usize> {
        let is_held = |job: &Job| {
            !job.may_be_purged
                && !job.may_be_cancelled
                && job.running().is_some_and(|run| !run.may_have_timed_out(now) && run.start < start)
        };
        let is_missed = unfinished < self.jobs.iter().filter(|job| is_held(job)).count() as u64;
        self.find(is_held).filter(|_| is_missed && !self.environment.faults.disturbs(Need::Queue, self.process_start))
    }
}

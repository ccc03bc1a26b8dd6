//! The jobs of one queue. This file keeps the facts; the others have the rules.

pub(crate) mod answers;
mod progress;
pub(crate) mod recurring;
mod starts;
mod waits;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thalweg::Durability;
use thalweg::queue::{DeadLetter, JobId, Priority};
use thalweg::scheduler::reach;

use self::recurring::Recurring;
use super::clock::timestamp;
use super::faults::Need;
use super::register::Register;
use super::{Environment, Restart, Span, has_reached_since};
use crate::history::{LATENESS_MAX, Moment, STEP_TIME_MAX};
use crate::plan::Feature;

/// The number of late entries that fill the index of the schedule in a run that lowers it.
const SCHEDULE_INDEX_MAX_IF_LOWERED: usize = 4;

pub(crate) const RAISED_JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest time between the acquisition of a job and the start of its handler, or between its end and the queue's reaction.
const SLACK: Duration = STEP_TIME_MAX;

/// The same in free time.
const FREE_SLACK: Duration = LATENESS_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobKey {
    Unique(usize),
    /// A unique key with a window that is longer than any run.
    Window(usize),
    Replace(usize),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobOptions {
    pub(crate) key: Option<JobKey>,
    pub(crate) record_key: Option<usize>,
    pub(crate) priority: Priority,
    pub(crate) due: Option<i64>,
    pub(crate) max_attempts: Option<usize>,
}

impl fmt::Display for JobOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.iter().try_for_each(|key| write!(f, " {key:?}"))?;
        self.record_key.iter().try_for_each(|key| write!(f, " with key {key}"))?;
        self.due.iter().try_for_each(|due| write!(f, " at {due}"))?;
        self.max_attempts.iter().try_for_each(|count| write!(f, " with {count} attempts"))?;
        write!(f, " {:?}", self.priority)
    }
}

/// The number of offsets after a loss whose push times the queue stores, in a run that lowers it.
const PUSH_TIMES_IF_LOWERED: usize = 16;

/// How a handler has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded {
        has_result: bool,
    },
    Failed,
    Rejected,
    Postponed(Duration),
    /// It has failed because the queue is closing.
    Closed,
    /// A crash has ended it, or it was dropped.
    Interrupted,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    start: Moment,
    end: Option<(Moment, Ending)>,
    /// The delay that the handler has chosen with its failure.
    retry_after: Option<Duration>,
    timeout: Duration,
    /// Whether its worker has waited for the acknowledgement of its end.
    is_acknowledged: bool,
    /// The delay that a later process must keep after this run.
    stored_delay: Option<Duration>,
    /// The number of restarts since this run. Each process can store the due time again, and rounds it down by less than 2 ms.
    restarts: u32,
}

#[derive(Clone, Default)]
struct Job {
    options: JobOptions,
    /// The time at which it was due or triggered, if the recurring entry has pushed it.
    recurs_at: Option<i64>,
    id: Option<JobId>,
    pushed: Moment,
    /// The wall clock at its push, in milliseconds.
    pushed_at: i64,
    /// When the job was known to be stored, unless it may have been lost or purged since.
    stored: Option<Moment>,
    may_be_purged: bool,
    /// Whether the operator may have deleted its record.
    may_be_deleted: bool,
    /// When a purge had durably removed the job, unless it had ended before.
    purged: Option<Moment>,
    /// An upper bound on the power cuts since its push. One also follows each repair.
    power_cuts: usize,
    /// Why the job must not exist.
    absence: Option<&'static str>,
    runs: Vec<Run>,
    may_be_cancelled: bool,
    /// Whether `cancel` was called. Otherwise only a purge or a `replace` push can have cancelled it.
    is_cancel_requested: bool,
    has_failed_cancel: bool,
    /// When its push has succeeded.
    push_end: Option<Moment>,
    /// Whether a crash is known to have lost its record.
    is_lost: bool,
    /// Whether a restore or a power cut may have lost it after many others, while the time in its id was still to come.
    may_be_lost_early: bool,
    /// When a cancellation was known to be durable.
    cancelled: Option<Moment>,
    /// Whether only a `replace` push has cancelled the job, so that the loss of that push revives it.
    is_only_replaced: bool,
    /// When the job was known to have ended, and its status then.
    ended: Option<(Moment, &'static str)>,
    is_end_durable: bool,
    /// When its dead letter was last selected for a redrive.
    redriven: Option<Moment>,
    /// The crashes, and the failed writes of deliveries in earlier processes, each of which may have used an attempt without a run.
    crashes: usize,
    /// Whether a fault has hit the queue since its push, in an earlier process.
    was_disturbed: bool,
    /// The free time for which it could have started, but has not.
    wait: Duration,
    /// When the last call that may have ended its wait has returned.
    hurried: Option<Moment>,
    /// The start and the end of the last such call that has succeeded.
    made_due: Option<Span>,
}

#[derive(Clone)]
pub(crate) struct Jobs {
    environment: Arc<Environment>,
    jobs: Vec<Job>,
    is_paused: Register<bool>,
    retry_backoff: Register<Duration>,
    /// The job of each occurrence of the recurring entry, by its due time.
    occurrences: BTreeMap<i64, usize>,
    /// For each declaration of that entry, the times before it at which no process was running.
    downtimes: Vec<Range<i64>>,
    last_process_end: i64,
    /// The due times of the scheduled records, which share the index of the schedule with the jobs.
    record_due_times: Vec<i64>,
    /// The pairs of an older and a newer job with one `replace` key that were redriven together.
    redriven_versions: Vec<(usize, usize, Moment)>,
    /// The dead letters that may have been discarded.
    discarded: Vec<DeadLetter>,
    is_redriving: bool,
    is_purging: bool,
    /// The job of each call in progress that runs jobs now, or `None` for all jobs.
    hurrying: Vec<Option<usize>>,
    /// The jobs that were dead when the last purge began.
    dead_before_purge: Vec<usize>,
    /// When the job timeout was raised beyond any handler's time. Its end is `NEVER` until that has succeeded.
    timeout_change: Option<Span>,
    /// The end of the last reset to the start of the queue, which makes finished jobs run again.
    rewound: Moment,
    process_start: Moment,
    /// When this process had opened the queue.
    opened: Moment,
    /// The first restart after which new jobs may have got the offsets of lost ones.
    first_loss: Moment,
    /// Whether the files of this process have a second hard link.
    has_linked_copy: bool,
    /// The restarts before which writes may have been lost.
    lossy_restarts: Vec<Moment>,
    /// The latest time that the wall clock had shown at each event that counts in [`Job::crashes`].
    crash_times: Vec<i64>,
    /// The start of the first purge, and the end of the last.
    purges: Option<Span>,
    /// Whether a fault in an earlier process may have kept the queue from recording which jobs a purge has removed.
    has_disturbed_purge: bool,
    /// The pairs of jobs with one `replace` key whose pushes have overlapped, and when both had returned.
    rivals: Vec<(usize, usize, Moment)>,
    /// When the store was last seen without room for a job.
    last_full_store: Option<Moment>,
    /// The number of handlers that can run at a time.
    workers: usize,
    /// When progress was last checked, and the wall clock then.
    last_progress_check: (Moment, i64),
    pub(crate) recurring: Recurring,
    is_closing: bool,
    is_being_deleted: bool,
}

impl Run {
    fn ending(&self) -> Option<Ending> {
        self.end.map(|(_, ending)| ending)
    }

    fn has_succeeded(&self) -> bool {
        matches!(self.ending(), Some(Ending::Succeeded { .. }))
    }

    fn duration(&self, now: Moment) -> Duration {
        self.end.map_or(now, |(end, _)| end).time - self.start.time
    }

    fn may_have_timed_out(&self, now: Moment) -> bool {
        self.timeout < self.duration(now) + SLACK
    }
}

impl Job {
    fn running(&self) -> Option<&Run> {
        self.runs.iter().find(|run| run.end.is_none())
    }

    fn is_stored_before(&self, moment: Moment) -> bool {
        !self.may_be_purged && self.stored.is_some_and(|stored| stored < moment)
    }

    fn status_before(&self, moment: Moment) -> Option<&'static str> {
        self.ended.filter(|(seen, _)| *seen < moment).map(|(_, status)| status)
    }
}

impl Jobs {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        Jobs {
            environment: Arc::clone(environment),
            jobs: Vec::new(),
            is_paused: Register::default(),
            retry_backoff: Register::default(),
            occurrences: BTreeMap::new(),
            downtimes: Vec::new(),
            last_process_end: i64::MAX,
            record_due_times: Vec::new(),
            redriven_versions: Vec::new(),
            discarded: Vec::new(),
            is_redriving: false,
            is_purging: false,
            hurrying: Vec::new(),
            dead_before_purge: Vec::new(),
            timeout_change: None,
            rewound: Moment::default(),
            process_start: Moment::default(),
            opened: Moment::default(),
            first_loss: Moment::NEVER,
            has_linked_copy: false,
            lossy_restarts: Vec::new(),
            crash_times: Vec::new(),
            purges: None,
            has_disturbed_purge: false,
            rivals: Vec::new(),
            last_full_store: None,
            workers: 0,
            last_progress_check: Default::default(),
            recurring: Recurring::new(environment),
            is_closing: false,
            is_being_deleted: false,
        }
    }

    pub(crate) fn on_open(&mut self, now: Moment) {
        self.opened = now;
    }

    pub(crate) fn begin_push(&mut self, options: JobOptions, now: Moment) -> usize {
        let mut new = Job { options, pushed: now, ..Job::default() };
        (new.may_be_purged, new.pushed_at) = (self.is_purging, timestamp());
        new.hurried = self.hurrying.contains(&None).then_some(Moment::NEVER);
        if matches!(options.key, Some(JobKey::Replace(_))) {
            for other in self.jobs.iter_mut().filter(|other| other.options.key == options.key) {
                other.may_be_cancelled = true;
                new.may_be_cancelled |= other.stored.is_none(); // that push may still overtake this one
            }
        }
        self.jobs.push(new);
        self.jobs.len() - 1
    }

    /// Returns the jobs whose ids are known.
    pub(crate) fn ids(&self) -> Vec<(usize, JobId)> {
        self.jobs.iter().enumerate().filter_map(|(number, job)| Some((number, job.id?))).collect()
    }

    pub(crate) fn due(&self, number: usize) -> Option<i64> {
        self.jobs[number].options.due
    }

    pub(crate) fn pushed(&self, number: usize) -> Moment {
        self.jobs[number].pushed
    }

    /// Returns whether the queue may keep a job that was sent by a wrong clock, until the schedule reaches it again.
    pub(crate) fn may_keep_finished_job(&self) -> bool {
        let (clock, now) = (&self.environment.clock, timestamp());
        self.jobs
            .iter()
            .any(|job| job.options.due.is_some_and(|due| now < due && due <= clock.latest_since(job.pushed)))
    }

    pub(crate) fn on_scheduled_records(&mut self, due: i64, count: usize) {
        self.record_due_times.extend(std::iter::repeat_n(due, count));
    }

    /// Returns whether the jobs and records that a wrong clock has passed, and that are not due yet, may fill the index of the schedule.
    pub(crate) fn may_fill_schedule_index(&self) -> bool {
        let (Environment { plan, clock, .. }, now) = (&*self.environment, timestamp() - SLACK.as_millis() as i64);
        let passed = now..=clock.latest_since(Moment::default());
        let due_times = self.jobs.iter().filter_map(|job| job.options.due).chain(self.record_due_times.iter().copied());
        let count = due_times.filter(|due| passed.contains(due)).count();
        plan.may_lower_caps() && timestamp() < *passed.end() && SCHEDULE_INDEX_MAX_IF_LOWERED <= count
    }

    pub(crate) fn may_be_purged(&self, number: usize) -> bool {
        self.jobs[number].may_be_purged
    }

    /// Returns the latest time at which a job is due.
    pub(crate) fn last_due(&self) -> Option<i64> {
        self.jobs.iter().filter(|job| job.stored.is_some()).filter_map(|job| job.options.due).max()
    }

    fn max_attempts(&self, job: &Job) -> usize {
        job.options.max_attempts.unwrap_or(self.environment.plan.max_attempts)
    }

    /// Returns whether a fault may have hit the queue since the push of `job`.
    fn is_disturbed(&self, job: &Job) -> bool {
        job.was_disturbed || self.environment.faults.disturbs(Need::Queue, job.pushed)
    }

    /// Returns the runs of `job` in this process since its last redrive, whose outcomes no fault can have undone.
    fn undisturbed_runs<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Run> {
        let since = self.process_start.max(job.redriven.unwrap_or_default());
        job.runs
            .iter()
            .filter(move |run| since < run.start && !self.environment.faults.disturbs(Need::Queue, run.start))
    }

    /// Returns whether an earlier process has pushed a job at about this time by the wall clock.
    pub(crate) fn has_earlier_push_near(&self, time: i64) -> bool {
        self.jobs.iter().any(|job| job.pushed < self.process_start && job.pushed_at.abs_diff(time) < 50)
    }

    pub(crate) fn number_of(&self, id: JobId) -> Option<usize> {
        self.jobs.iter().position(|job| job.id == Some(id))
    }

    fn confirm(&mut self, number: usize, id: JobId, now: Moment) {
        let owner = self.number_of(id).unwrap_or(number);
        assert!(owner == number, "D27: job#{number} has the id of job#{owner}");
        let job = &mut self.jobs[number];
        assert!(job.absence.is_none(), "job#{number} exists, but {}", job.absence.unwrap());
        assert!(*job.id.get_or_insert(id) == id, "D27: the id of job#{number} has changed");
        job.stored.get_or_insert(now);
        (job.is_lost, job.may_be_lost_early) = (false, false);
    }

    pub(crate) fn end_run(&mut self, number: usize, start: Moment, ending: Ending, now: Moment) {
        self.check_progress(now);
        self.jobs[number].runs.iter_mut().find(|run| run.start == start).unwrap().end = Some((now, ending));
    }

    /// Records that a worker has waited for the acknowledgement of the run that has followed `taken` (D23).
    pub(crate) fn confirm_end_of_run(&mut self, number: usize, taken: Moment) {
        if let [.., earlier, _] = self.jobs[number].runs[..]
            && taken < earlier.start
        {
            return; // the last run may be another worker's
        }
        self.jobs[number].runs.last_mut().into_iter().for_each(|run| run.is_acknowledged = run.end.is_some());
    }

    /// Records that a worker has waited for the acknowledgement of a success (D23).
    pub(crate) fn confirm_success(&mut self, number: usize, now: Moment) {
        if !self.jobs[number].may_be_purged {
            (self.jobs[number].ended, self.jobs[number].is_end_durable) = (Some((now, "done")), true);
        }
    }

    pub(crate) fn begin_cancel(&mut self, number: usize) {
        (self.jobs[number].may_be_cancelled, self.jobs[number].is_cancel_requested) = (true, true);
        if self.is_redriving {
            reach("a job is cancelled during a redrive");
        }
    }

    pub(crate) fn on_failed_cancel(&mut self, number: usize) {
        self.jobs[number].has_failed_cancel = true;
    }

    pub(crate) fn retry_backoffs(&mut self) -> &mut Register<Duration> {
        &mut self.retry_backoff
    }

    pub(crate) fn pauses(&mut self) -> &mut Register<bool> {
        &mut self.is_paused
    }

    pub(crate) fn select_for_redrive(&mut self, number: usize) {
        self.is_redriving = true;
        (self.jobs[number].redriven, self.jobs[number].purged) = (Some(Moment::NEVER), None);
        self.jobs[number].ended.take_if(|(_, status)| *status == "dead");
    }

    pub(crate) fn select_for_discard(&mut self, letter: &DeadLetter) {
        self.discarded.push(letter.clone());
    }

    pub(crate) fn end_redrive(&mut self) {
        self.is_redriving = false;
    }

    pub(crate) fn confirm_redrive(&mut self, selected: &[usize], start: Moment, now: Moment) {
        for &old in selected {
            self.jobs[old].redriven = Some(now);
            let key = self.jobs[old].options.key.filter(|key| matches!(key, JobKey::Replace(_)));
            let is_newer =
                |new: &Job| key.is_some() && new.options.key == key && self.jobs[old].is_stored_before(new.pushed);
            let newer = selected.iter().filter(|new| is_newer(&self.jobs[**new]));
            self.redriven_versions.extend(newer.map(|new| (old, *new, start)));
        }
    }

    /// Records that the jobs which have been pushed so far may be removed without running.
    pub(crate) fn purge(&mut self, now: Moment) {
        self.purges.get_or_insert(Span { start: now, end: now }).end = Moment::NEVER;
        self.jobs.iter_mut().for_each(|job| job.may_be_purged = true);
    }

    /// Records that a call which [`purge`](Self::purge) or [`delete_records`](Self::delete_records) has announced has returned.
    pub(crate) fn end_removal(&mut self, now: Moment) {
        self.purges.iter_mut().for_each(|purges| purges.end = now);
    }

    pub(crate) fn delete_records(&mut self, now: Moment) {
        self.purge(now);
        self.jobs.iter_mut().for_each(|job| job.may_be_deleted = true);
    }

    pub(crate) fn begin_purge(&mut self, now: Moment) {
        self.is_purging = true;
        let is_dead = |job: &Job| !job.may_be_purged && job.status_before(Moment::NEVER) == Some("dead");
        self.dead_before_purge = (0..self.jobs.len()).filter(|number| is_dead(&self.jobs[*number])).collect();
        self.purge(now);
    }

    /// `start` is that of the call, if it has succeeded.
    pub(crate) fn end_purge(&mut self, start: Option<Moment>, now: Moment) {
        self.is_purging = false;
        self.end_removal(now);
        let keeps_dead_jobs = |start| {
            !self.environment.faults.disturbs(Need::Queue, start)
                && !has_reached_since("a purge drops a dead job without its letter", start)
        };
        if start.is_some_and(keeps_dead_jobs) {
            self.dead_before_purge.iter().for_each(|number| self.jobs[*number].may_be_purged = false);
        }
        for job in self.jobs.iter_mut().filter(|job| job.stored.is_some() && job.stored < start) {
            job.purged.get_or_insert(now);
        }
    }

    pub(crate) fn rewind(&mut self, now: Moment) {
        self.rewound = now;
        self.rivals.clear();
        for job in &mut self.jobs {
            job.purged = None;
            job.ended.take_if(|(_, status)| *status != "cancelled");
            job.cancelled.take_if(|_| job.runs.iter().any(Run::has_succeeded));
        }
    }

    pub(crate) fn begin_raising_timeout(&mut self, now: Moment) {
        self.timeout_change.get_or_insert(Span { start: now, end: Moment::NEVER });
    }

    pub(crate) fn confirm_raised_timeout(&mut self, now: Moment) {
        self.timeout_change.iter_mut().for_each(|change| change.end = change.end.min(now));
    }

    /// Suspends most rules, until the next process has completed the deletion of the queue.
    pub(crate) fn begin_deletion(&mut self) {
        self.is_being_deleted = true;
    }

    pub(crate) fn is_being_deleted(&self) -> bool {
        self.is_being_deleted
    }

    pub(crate) fn confirm_deletion(&mut self) {
        let deleted = |job: &Job| {
            let options = JobOptions { due: job.options.due, ..JobOptions::default() }; // the schedule keeps its entry
            Job { options, absence: Some("its queue was deleted"), ..Job::default() }
        };
        let jobs = self.jobs.iter().map(deleted).collect();
        let Jobs { process_start, first_loss, has_linked_copy, .. } = *self;
        let record_due_times = std::mem::take(&mut self.record_due_times);
        *self =
            Jobs { jobs, record_due_times, process_start, first_loss, has_linked_copy, ..Jobs::new(&self.environment) };
    }

    pub(crate) fn on_linked_copy(&mut self) {
        self.has_linked_copy = true;
    }

    pub(crate) fn begin_close(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.keep_delays(restart);
        let Environment { plan, faults, clock } = &*self.environment;
        let (may_lose_unsynced, is_synced) =
            (restart.may_lose_unsynced(Need::Queue, faults), plan.queue_durability == Durability::Fsync);
        let may_lose_jobs = may_lose_unsynced && !is_synced;
        let may_be_lost = |job: &&Job| may_lose_jobs || restart.is_restore() && restart.keep(job.stored).is_none();
        // A delay or a redrive appends a record later than the job's push, perhaps after a backup that has the job.
        let is_appended_later = |job: &Job| job.options.due.is_some() || job.redriven.is_some();
        let lost = self.jobs.iter().filter(|job| may_be_lost(job) || restart.is_restore() && is_appended_later(job));
        let lost_appends = Vec::from_iter(lost.flat_map(|job| [Some(job.pushed), job.redriven]).flatten());
        let may_lack_space = faults.has_lacked_space();
        // After a disk error, or the copy of a linked segment, a process does not leave the file that tells a kill from a power cut.
        let may_have_unshared = std::mem::take(&mut self.has_linked_copy) && !restart.is_after_close;
        let looks_like_loss =
            !is_synced && (may_have_unshared || faults.disturbs(Need::Everything, self.process_start));
        let crashes = |since| usize::from(!restart.is_after_close) + faults.count(Need::Deliveries, since);
        for job in &mut self.jobs {
            for run in &mut job.runs {
                run.end.get_or_insert((restart.stopped.max(run.start), Ending::Interrupted));
            }
            job.stored = restart.keep(job.stored).filter(|_| !may_lose_jobs);
            let appended = if is_appended_later(job) { None } else { job.push_end };
            let lost_until_job = lost_appends.iter().filter(|start| **start < appended.unwrap_or(Moment::NEVER));
            job.may_be_lost_early |=
                job.stored.is_none() && timestamp() < job.pushed_at && PUSH_TIMES_IF_LOWERED < lost_until_job.count();
            job.cancelled = restart.keep(job.cancelled).filter(|_| !(may_lose_jobs && job.is_only_replaced));
            let is_disturbed = faults.disturbs(Need::Queue, job.runs.last().map_or(job.pushed, |run| run.start));
            let is_end_kept = job.is_end_durable || !may_lose_unsynced && !is_disturbed;
            // The schedule sends a job again if its record was lost or deleted, even if it had run by then (D20).
            let is_end_kept =
                is_end_kept && !((may_lose_jobs || may_lack_space || job.may_be_deleted) && job.options.due.is_some());
            // A lost occurrence is pushed again, and can get the same id.
            let is_end_kept = is_end_kept && !(may_lose_jobs && job.recurs_at.is_some());
            job.ended = job.ended.filter(|(seen, _)| is_end_kept && restart.keep(Some(*seen)).is_some());
            job.purged = restart
                .keep(job.purged)
                .filter(|_| !((may_lack_space || job.may_be_deleted) && job.options.due.is_some()));
            job.redriven = job.redriven.map(|redriven| redriven.min(restart.at));
            job.hurried = job.hurried.map(|hurried| hurried.min(restart.at));
            job.made_due = job.made_due.filter(|call| restart.keep(Some(call.end)).is_some());
            job.crashes += match job.ended {
                None => crashes(job.pushed),
                Some((_, "dead")) => faults.count(Need::Deliveries, job.pushed), // these may explain its death
                Some(_) => 0,
            };
            job.was_disturbed |= faults.disturbs(Need::Queue, job.pushed);
            job.power_cuts += usize::from(restart.is_power_cut || looks_like_loss || plan.has(Feature::Repairs));
            job.wait = Duration::ZERO;
            if restart.undoes_changes_after < job.pushed && job.recurs_at.is_none() {
                job.absence = Some("it was pushed after the backup (D17)");
            }
        }
        if restart.is_restore() || may_lose_jobs {
            self.occurrences.clear();
            self.rivals.clear();
        }
        if restart.is_restore() || may_lose_jobs || looks_like_loss {
            self.first_loss = self.first_loss.min(restart.at);
        }
        if restart.is_restore() || restart.is_power_cut {
            self.lossy_restarts.push(restart.at);
        }
        self.is_paused.restart(restart);
        self.retry_backoff.restart(restart);
        self.redriven_versions.clear();
        self.hurrying.clear();
        self.recurring.restart(restart);
        self.crash_times.extend(vec![clock.latest_since(self.process_start); crashes(self.process_start)]);
        self.has_disturbed_purge |= self.purges.is_some_and(|purges| faults.disturbs(Need::Queue, purges.start));
        self.purges.iter_mut().for_each(|purges| purges.end = purges.end.min(restart.at));
        (self.process_start, self.last_process_end, self.timeout_change) = (restart.at, timestamp(), None);
        (self.is_purging, self.is_redriving, self.is_closing, self.workers) = (false, false, false, 0);
    }
}

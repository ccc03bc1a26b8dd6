//! The calls that create, fill, question and administer the queue.

use std::cell::RefCell;
use std::fmt::Debug;
use std::time::Duration;

use thalweg::admin::OffsetReset;
use thalweg::queue::{DeadLetter, JobId, JobState, JobStatus, Priority, Queue, Recurrence};
use thalweg::scheduler::thread;
use thalweg::{Error, ErrorKind, FetchOptions, TopicPartition};

use super::Actors;
use super::operator::is_missing_topic;
use crate::executor::{block_on, timeout};
use crate::history::{Moment, STEP_TIME_MAX};
use crate::known_faults::KnownFault;
use crate::models::Span;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::jobs::recurring::RECURRENCE_MS;
use crate::models::jobs::{JobKey, JobOptions, RAISED_JOB_TIMEOUT};
use crate::plan::Feature::{self, *};
use crate::random::{below, millis, one_in, pick, recent_index};
use crate::settings::choose_retry_backoff;

pub(crate) const QUEUE: &str = "jobs";
const ENTRY: &str = "tick";
const SECOND: Duration = Duration::from_secs(1);

const HOUR_MS: i64 = 3_600_000;

pub(super) fn trace_of(job: usize) -> String {
    format!("00-{:032x}-{:016x}-01", job + 1, 1)
}

/// Returns an id that no job has, because its time is decades away.
fn years_after(id: JobId) -> JobId {
    id.to_string().replacen("-l", "-z", 1).parse().unwrap()
}

impl Actors<'_> {
    /// Makes a call that may also fail because the queue is being deleted.
    #[track_caller]
    pub(super) fn call_queue<T: Debug>(
        &self,
        what: impl Into<String>,
        call: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<T> {
        self.process.try_call(Need::Queue, what, |_| self.process.models().jobs.is_being_deleted(), call)?.ok()
    }

    /// Makes a call that may also fail because the store is full.
    #[track_caller]
    fn add_jobs<T: Debug>(&self, what: &str, call: impl FnOnce() -> thalweg::Result<T>) -> Option<T> {
        self.process.try_call(Need::Queue, what, |error| self.is_refusal_of_job(error), call)?.ok()
    }

    /// Opens a handle of the queue, whose settings replace the stored ones.
    fn open_handle(&self, what: &str, job_timeout: Duration) -> Option<Queue> {
        let (process, start, backoff) = (self.process, self.process.now(), choose_retry_backoff());
        process.models().jobs.retry_backoffs().begin_write(backoff, start);
        let open = || self.broker.queue_with(QUEUE, process.plan.queue_config(backoff, job_timeout));
        let queue = process.open(Need::Queue, &format!("{what} with a backoff of {backoff:?}"), open)?;
        process.models().jobs.retry_backoffs().confirm_write(start, process.now());
        Some(queue)
    }

    fn delete_queue(&self) -> thalweg::Result<()> {
        // Without its topic, only stored settings show that a group was a queue, and a full disk can prevent those.
        if one_in(2) && self.broker.topic(QUEUE).is_ok() {
            self.broker.delete_queue(QUEUE)
        } else {
            self.broker.delete_topic(QUEUE)
        }
    }

    pub(super) fn open_queue(&self) -> Option<Queue> {
        let (process, plan) = (self.process, &self.process.plan);
        if process.models().jobs.is_being_deleted() {
            let delete = || {
                self.delete_queue().or_else(|error| if is_missing_topic(error.kind()) { Ok(()) } else { Err(error) })
            };
            process.call(Need::Queue, "* complete the deletion of the queue", delete)?;
            process.models().jobs.confirm_deletion();
        } else if let Some(reset) = plan
            .pick(&[Rewind, Purge])
            .filter(|_| one_in(2) && self.broker.share_group(QUEUE).is_ok() && self.broker.topic(QUEUE).is_ok())
        {
            let to = if reset == Rewind { OffsetReset::Earliest } else { OffsetReset::Latest };
            if reset == Rewind {
                process.models().jobs.rewind(process.now())
            } else {
                process.models().jobs.purge(process.now())
            }
            let partitions = [TopicPartition::new(QUEUE, 0)];
            process.open(Need::Queue, &format!("* reset the queue to {to:?}"), || {
                self.broker.reset_share_group_offsets(QUEUE, &partitions, to)
            });
            if reset == Purge {
                process.models().jobs.end_removal(process.now());
            }
        }
        let queue = self.open_handle("open the queue", plan.times.job_timeout)?;
        process.models().jobs.on_open(process.now());
        if plan.has(Recurring) {
            let payload = process.models().jobs.declare_recurring(process.started_at);
            let recurrence = Recurrence::cron("*/2 * * * * *").missed_runs(plan.missed_runs);
            let recurrence = if plan.allows_overlap { recurrence.allow_overlap() } else { recurrence };
            if process
                .call(Need::Queue, "declare the recurring job", || queue.recurring(ENTRY, recurrence, payload))
                .is_some()
            {
                process.models().jobs.recurring.confirm_declaration(process.now());
            }
        }
        let ids = process.models().jobs.ids();
        ids.into_iter().filter(|_| one_in(2)).for_each(|job| _ = self.ask(&queue, job));
        Some(queue)
    }

    /// Compares the pause and the status of every job with the model.
    pub(super) fn audit_queue(&self, queue: &Queue) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        let is_paused = self.call_queue("ask for the pause", || queue.is_paused())?;
        let is_possible = process.models().jobs.pauses().possible_values(|at| at < start).any(|it| it == is_paused);
        assert!(is_possible, "D32: the pause of the queue is {is_paused}");
        let ids = process.models().jobs.ids();
        ids.into_iter().try_for_each(|job| self.ask(queue, job).map(drop))?;
        self.audit_letters()
    }

    /// Checks that each dead job has its letter, or gets it soon. Only a full store may hold a letter back (D24).
    fn audit_letters(&self) -> Option<()> {
        let process = self.process;
        let find = |letters: &[DeadLetter]| process.models().jobs.find_job_without_letter(letters, true);
        find(&[]).filter(|_| !self.has_store_limit() && !process.models().jobs.is_being_deleted())?;
        let find = || find(&process.open(Need::Queue, "read the dead letters", || self.broker.dead_letters(QUEUE))?);
        find()?;
        thread::sleep(STEP_TIME_MAX);
        panic!("D24: job#{} is dead, but has no dead letter", find()?)
    }

    pub(super) fn push_and_ask(&self, _: usize) {
        let (process, queue) = (self.process, self.queue.as_ref().unwrap());
        self.repeat(|| {
            let ids = process.models().jobs.ids();
            let Some((number, id)) = recent_index(ids.len()).filter(|_| !one_in(3)).map(|index| ids[index]) else {
                return self.push(queue);
            };
            let start = process.now();
            if process.plan.sometimes(Cancellation, 4) {
                process.models().jobs.begin_cancel(number);
                let cancel = || if one_in(3) { block_on(queue.cancel_async(id)) } else { queue.cancel(id) };
                let Some(status) = self.call_queue(format!("cancel job#{number}"), cancel) else {
                    process.models().jobs.on_failed_cancel(number);
                    return None;
                };
                process.models().jobs.check_cancellation(number, &status, start, process.now());
            } else if process.plan.sometimes(RunNow, 3) {
                self.run_now(queue, (number, id))?;
            } else if one_in(5) {
                let id = (!one_in(3)).then_some(id);
                let why = || id.map_or_else(|| queue.why_waiting(), |id| queue.why_job_is_waiting(id));
                let wait = self.call_queue(format!("ask why job#{number} waits, by its id: {}", id.is_some()), why)?;
                process.models().jobs.check_wait(number, id.is_some(), wait.map(|wait| wait.reason), start);
            } else if one_in(5) {
                let wait = || block_on(timeout(SECOND, queue.finished(id))).transpose();
                let status = self.call_queue(format!("await job#{number}"), wait)??;
                assert!(status.is_finished(), "job#{number} is {status} after its end");
                process.models().jobs.check_status(number, &status, start, process.now());
            } else if one_in(12) {
                let status = self
                    .call_queue(format!("ask for an id like that of job#{number}"), || queue.status(years_after(id)))?;
                process.models().jobs.check_invented_id(number, &status);
            } else {
                self.ask(queue, (number, id))?;
            }
            Some(())
        });
    }

    /// Ends the wait of a job, or of all jobs.
    fn run_now(&self, queue: &Queue, (number, id): (usize, JobId)) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        let only = (!one_in(4)).then_some(number);
        process.models().jobs.begin_run_now(only);
        let run = || match only {
            Some(_) => queue.run_now(id).map(drop),
            None => [JobState::Scheduled, JobState::Retrying]
                .into_iter()
                .try_for_each(|state| queue.run_all_now(state).map(drop)),
        };
        let what = only.map_or("* run all jobs now".to_owned(), |number| format!("run job#{number} now"));
        let is_expected = |error: &Error| self.is_refusal_of_job(error) || process.models().jobs.is_being_deleted();
        let is_done = matches!(process.try_call(Need::Queue, what, is_expected, run), Some(Ok(())));
        process.models().jobs.end_run_now(only, is_done.then_some(start), process.now());
        self.ask(queue, (number, id)).map(drop)
    }

    fn ask(&self, queue: &Queue, (number, id): (usize, JobId)) -> Option<JobStatus> {
        let start = self.process.now();
        let status = self.call_queue(format!("ask for job#{number}"), || queue.status(id))?;
        self.process.models().jobs.check_status(number, &status, start, self.process.now());
        Some(status)
    }

    fn push(&self, queue: &Queue) -> Option<()> {
        let plan = &self.process.plan;
        let options = JobOptions {
            key: plan.pick(&[UniqueKeys, KeyWindows, Replacement]).filter(|_| !one_in(3)).map(
                |feature| match feature {
                    UniqueKeys => JobKey::Unique(below(2)),
                    KeyWindows => JobKey::Window(below(6)),
                    _ => JobKey::Replace(below(2)),
                },
            ),
            record_key: (plan.has_any(&[CompactedQueue, PollingJobs]) || one_in(2)).then(|| below(2)),
            priority: if plan.has(Priorities) {
                pick(&[Priority::High, Priority::Normal, Priority::Low])
            } else {
                Priority::Normal
            },
            max_attempts: plan.sometimes(OwnAttempts, 2).then(|| 1 + below(4)),
            due: plan.sometimes(Delays, 2).then(|| match plan.sometimes(Purge, 8) || plan.sometimes(RunNow, 3) {
                true => timestamp() + 5 * HOUR_MS,
                false => timestamp() + pick(&[-3000, 0, 100, 1000, 5000]),
            }),
        };
        self.push_with(queue, options)?.ok()
    }

    /// Returns an error if the store is full, or if the queue is being deleted.
    pub(super) fn push_with(&self, queue: &Queue, options: JobOptions) -> Option<thalweg::Result<()>> {
        let (process, plan) = (self.process, &self.process.plan);
        while plan.has(ClockJumps) && process.models().jobs.has_earlier_push_near(timestamp()) {
            // If that job is lost, and this one got its offset in the same millisecond, it would get its id too (D27).
            thread::sleep(Duration::from_millis(10));
        }
        if plan.has(Recurring) && timestamp() % RECURRENCE_MS == 0 {
            // If this job were lost, a missed occurrence could get its offset with the same time, and thus its id.
            thread::sleep(Duration::from_millis(1));
        }
        let number = process.models().jobs.begin_push(options, process.now());
        let mut job = queue.job(number.to_string()).priority(options.priority);
        if plan.sometimes(ForwardedTraces, 8) {
            job = job.header("traceparent", trace_of(number + 1));
        }
        job = options.record_key.into_iter().fold(job, |job, key| job.key(key.to_string()));
        job = options.due.into_iter().fold(job, |job, due| job.at(due)).traceparent(trace_of(number));
        job = options.max_attempts.into_iter().fold(job, |job, count| job.max_attempts(count as i32));
        job = match options.key {
            Some(key @ JobKey::Unique(_)) => job.unique(format!("{key:?}")),
            Some(key @ JobKey::Window(_)) => job.unique_for(format!("{key:?}"), 3 * 3600 * SECOND),
            Some(key @ JobKey::Replace(_)) => job.replace(format!("{key:?}")),
            None => job,
        };
        let push = || if one_in(3) { block_on(job.push()) } else { job.push().wait() };
        let is_full = |error: &Error| {
            error.to_string().contains("queue.unique.max.keys")
                && matches!(error.kind(), ErrorKind::IllegalState { .. })
        };
        let is_expected = |error: &Error| {
            let (is_refused, jobs) = (self.is_refusal_of_job(error), &process.models().jobs);
            is_refused || jobs.is_being_deleted() || is_full(error) && jobs.may_lack_room_for_key(number)
        };
        if self.has_store_limit() {
            self.note_store_usage(self.broker.stats().bytes);
        }
        let start = process.now();
        let pushed = match process.try_call(Need::Queue, format!("push job#{number}{options}"), is_expected, push)? {
            Ok(pushed) => pushed,
            Err(error) if is_full(&error) => {
                process.models().jobs.reject_push(number);
                return Some(Ok(()));
            }
            Err(error) => return Some(Err(error)),
        };
        if pushed.is_duplicate {
            process.models().jobs.check_duplicate_push(number, pushed.id, process.now());
            process.world().branches().on_rare_event("duplicate", PowerCuts);
        } else {
            process.models().jobs.check_stored_push(number, pushed.id, process.now());
            process.models().replica.on_change(QUEUE, Span { start, end: process.now() });
        }
        Some(Ok(()))
    }

    pub(super) fn operate_queue(&self, queue: &Queue, task: Feature) -> Option<()> {
        let process = self.process;
        match task {
            _ if process.models().jobs.is_being_deleted() => {}
            Redrive if !process.plan.has(Outage) || one_in(4) => self.redrive()?,
            Pause => self.set_paused(queue, one_in(3))?,
            Triggers if process.models().jobs.recurring.is_stored() => {
                thread::sleep(millis(&[3, 30])); // so that its time tells it apart from an occurrence
                let time = timestamp() | 1;
                let id = self.add_jobs("trigger the recurring job", || queue.trigger_recurring(ENTRY))?;
                process.models().jobs.identify_occurrence(id, time, process.now());
            }
            NewTimeouts => {
                process.models().jobs.begin_raising_timeout(process.now());
                self.open_handle("* raise the job timeout", RAISED_JOB_TIMEOUT)?;
                process.models().jobs.confirm_raised_timeout(process.now());
            }
            NewBackoffs if !process.plan.has(NewTimeouts) => {
                self.open_handle("open another handle", process.plan.times.job_timeout)?;
            }
            Purge if one_in(3) => {
                let log = self.broker.partition(&TopicPartition::new(QUEUE, 0)).ok()?;
                let before = (log.high_watermark().ok()? - below(3) as i64).max(0);
                process.models().jobs.delete_records(process.now());
                process.call(Need::Queue, format!("* purge the jobs before offset {before}"), || {
                    log.delete_records(before)
                });
                process.models().jobs.end_removal(process.now());
            }
            Purge if one_in(4) => self.purge(queue)?,
            DeletedQueue if self.has_successor && one_in(8) => {
                process.models().jobs.begin_deletion();
                let deleted = process.call(Need::Queue, "* delete the queue", || self.delete_queue());
                process.models().replica.on_failure(process.now()); // a point that overlaps a deletion is tried again
                deleted.is_none().then(|| process.faults().add_unfinished_deletion(QUEUE, process.now()));
            }
            _ => {}
        }
        Some(())
    }

    fn purge(&self, queue: &Queue) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        process.models().jobs.begin_purge(start);
        let purged = process.call(Need::Queue, "* purge the queue", || queue.purge());
        process.models().jobs.end_purge(purged.map(|_| start), process.now());
        purged.map(drop)
    }

    /// Closes the workers' handle of the queue or another one, and checks that the close counts the jobs which it leaves running.
    pub(super) fn close_queue(&self, own: &Queue) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        let is_other = one_in(4) && !process.models().jobs.is_being_deleted();
        let other = if is_other {
            Some(process.open(Need::Queue, "open another handle", || self.broker.queue(QUEUE))?)
        } else {
            None
        };
        let unfinished =
            self.call_queue("* close the queue", || other.as_ref().unwrap_or(own).close(millis(&[0, 100, 5000])))?;
        let jobs = &process.models().jobs;
        let missed =
            jobs.find_missed_by_close(unfinished, start, process.now()).filter(|_| !jobs.is_being_deleted())?;
        panic!("a close neither waits for job#{missed} nor counts it")
    }

    fn set_paused(&self, queue: &Queue, is_paused: bool) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        process.models().jobs.pauses().begin_write(is_paused, start);
        if is_paused {
            process.call(Need::Queue, "pause", || queue.pause())
        } else {
            process.call(Need::Queue, "resume", || queue.resume())
        }?;
        process.models().jobs.pauses().confirm_write(start, process.now());
        Some(())
    }

    fn redrive(&self) -> Option<()> {
        let (process, start, selected) = (self.process, self.process.now(), RefCell::new(Vec::new()));
        let select = |letter: &DeadLetter| {
            let number = process.models().jobs.number_of(letter.job_id().unwrap());
            let Some(number) = number else { return false };
            process.note(format!("select job#{number} for the redrive"));
            process.models().jobs.select_for_redrive(number);
            selected.borrow_mut().push(number);
            true
        };
        let redriven = self.add_jobs("redrive", || self.broker.redrive(QUEUE, select, None));
        process.models().jobs.end_redrive();
        redriven?;
        process.models().jobs.confirm_redrive(&selected.borrow(), start, process.now());
        Some(())
    }

    pub(super) fn settle_queue(&self) {
        let (process, plan, queue) = (self.process, &self.process.plan, self.queue.as_ref().unwrap());
        process.models().space.on_enforcement(process.now());
        self.set_paused(queue, false).unwrap();
        assert!(self.push(queue).is_some() || self.has_store_limit(), "D11: a push fails after the faults");
        if plan.has(Recurring) {
            let since = timestamp();
            self.wait_until_none(|| {
                let has_recurred = process.models().jobs.has_recurred(since..timestamp());
                (!has_recurred && !self.may_lack_room_for_job()).then(|| "the job does not recur".to_owned())
            });
            process.models().jobs.recurring.begin_removal();
            assert!(queue.remove_recurring(ENTRY).unwrap());
        }
        if let Some(number) = self.find_job_behind_full_schedule(queue) {
            return KnownFault::WrongClockFillsScheduleIndex
                .report(format_args!("job#{number} is due, but stays scheduled"));
        }
        self.wait_for_jobs(queue);
        if plan.sometimes(Redrive, 2) {
            assert!(self.redrive().is_some() || self.is_beyond_all_reserves(), "a redrive fails after the faults");
            self.wait_for_jobs(queue);
        }
        let ids = process.models().jobs.ids();
        self.check_state_shrinks(queue);
        let letters = self.broker.dead_letters(QUEUE).unwrap();
        process.models().jobs.check_settled(&letters);
        self.check_purge_frees_space(queue);
        if plan.has(ShortRetention) && !process.clock().has_jumped_since(Moment::default()) {
            let is_remembered = |(number, id): &&(usize, JobId)| {
                // The schedule still has the record of a job that is not due, even if it was cancelled.
                let is_due = process.models().jobs.due(*number) <= Some(timestamp());
                is_due && queue.status(*id).unwrap() != JobStatus::Unknown
            };
            self.wait_until_none(|| {
                ids.iter().find(is_remembered).map(|job| format!("job#{} is still remembered", job.0))
            });
        }
        if self.has_store_limit() && !self.has_successor && one_in(2) {
            self.go_through_outage();
            self.inspect_replica(); // the outage deletes segments faster than a slow link can upload them
        }
        self.check_empty_queue_accepts_job(queue);
    }

    /// Checks that jobs which are due in several hours free their space within minutes after a purge.
    fn check_purge_frees_space(&self, queue: &Queue) -> Option<()> {
        let due = self.process.models().jobs.last_due().filter(|due| timestamp() + 2 * HOUR_MS < *due && one_in(8))?;
        self.purge(queue).unwrap();
        thread::sleep(120 * SECOND);
        self.broker.enforce_retention().unwrap();
        let slot = TopicPartition::new("__schedule", (due / HOUR_MS % 256) as i32);
        let log = self.broker.partition(&slot).unwrap();
        let entries = log.fetch(log.log_start().unwrap(), &FetchOptions::new()).unwrap().decode(true).unwrap();
        // The small mark of a job that was sent early stays until its hour, and the few bytes after it are not worth a rewrite.
        let job = entries.iter().next().and_then(|entry| entry.value().map(String::from_utf8_lossy));
        let may_be_sent = self.process.models().jobs.may_keep_finished_job();
        assert!(job.is_none() || may_be_sent, "{slot} still has job#{}", job.unwrap());
        Some(())
    }

    fn find_job_behind_full_schedule(&self, queue: &Queue) -> Option<usize> {
        self.process.models().jobs.may_fill_schedule_index().then_some(())?;
        thread::sleep(10 * SECOND); // all short delays end
        self.process.models().jobs.may_fill_schedule_index().then_some(())?;
        let is_overdue =
            |id| matches!(queue.status(id), Ok(JobStatus::Scheduled { due_at }) if due_at + 2000 < timestamp());
        let ids = self.process.models().jobs.ids();
        ids.into_iter().find(|(_, id)| is_overdue(*id)).map(|(number, _)| number)
    }

    fn wait_for_jobs(&self, queue: &Queue) {
        // A job that was pushed while the clock was ahead is not due yet.
        let is_far =
            |status: &JobStatus| matches!(status, JobStatus::Scheduled { due_at } if timestamp() + 60_000 < *due_at);
        let ids = self.process.models().jobs.ids();
        for job in ids {
            self.wait_until_none(|| {
                let status = self.ask(queue, job).unwrap();
                (!status.is_finished() && !is_far(&status)).then(|| format!("D21: job#{} is {status}", job.0))
            });
        }
    }

    /// Checks that the queue tracks no job, and frees the space of those that have finished. Under a limit, dead jobs can wait for
    /// the room of earlier letters, so this discards the letters.
    fn check_state_shrinks(&self, queue: &Queue) {
        let collect = |letter: &DeadLetter| {
            self.process.models().jobs.select_for_discard(letter);
            true
        };
        self.wait_until_none(|| {
            if self.has_store_limit() {
                self.broker.discard(QUEUE, collect).unwrap();
            }
            self.broker.enforce_retention().unwrap();
            let mut len = queue.len().unwrap();
            let partitions = queue.describe().unwrap().partitions;
            let log_end = |name| self.broker.partition(name).unwrap().log_end().unwrap();
            let is_all_in_schedule = 0 < len && partitions.iter().all(|state| state.start == log_end(&state.partition));
            if is_all_in_schedule && self.process.models().jobs.may_fill_schedule_index() {
                KnownFault::WrongClockFillsScheduleIndex.report(format_args!("{len} removed jobs still count as due"));
                len = 0;
            }
            let holds_jobs = |state: &thalweg::queue::SharePartitionDescription| {
                let log = self.broker.partition(&state.partition).unwrap();
                // The active segment may stay.
                let may_keep_job = self.process.models().jobs.may_keep_finished_job();
                let has_old_segment = self.process.plan.segment_bytes < log.size().unwrap()
                    && !may_keep_job
                    && !self.process.plan.has(CompactedQueue);
                0 < len || state.start != state.end || has_old_segment
            };
            partitions.into_iter().find(holds_jobs).map(|state| format!("the queue still holds {len} jobs: {state:?}"))
        });
    }
}

//! Threaded and async workers, and their handler.

use std::future::pending;
use std::time::Duration;

use thalweg::queue::{Delivery, End, Queue};
use thalweg::scheduler::{reach, thread};
use thalweg::{Error, ErrorKind};

use super::Actors;
use super::jobs::trace_of;
use crate::executor::{block_on, timeout};
use crate::history::{LATENESS_MAX, Moment, STEP_TIME_MAX};
use crate::models::faults::Need;
use crate::models::jobs::answers::failure_reason;
use crate::models::jobs::{Ending, JobOptions};
use crate::plan::Feature::*;
use crate::process::{Phase, Process};
use crate::random::{below, millis, one_in, pick};

/// How long a job waits whose handler has found the store full.
const POSTPONEMENT: Duration = Duration::from_secs(1);

/// In a run with polling jobs, this many of the first jobs keep postponing themselves.
const POLLING_JOBS: usize = 12;

/// The call that runs a handler.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    Work,
    WorkAsync,
    Take,
}

/// One execution of the handler. Dropping it reports its end, even if the handler's future is dropped.
struct Execution<'a> {
    process: &'a Process,
    number: usize,
    start: Moment,
    ending: Ending,
}

impl Drop for Execution<'_> {
    fn drop(&mut self) {
        let Execution { process, number, start, ending } = *self;
        if process.phase() != Phase::Dead {
            if ending == Ending::Interrupted {
                reach("an async handler is dropped");
            }
            process.note(format!("job#{number} ends: {ending:?}"));
            process.models().jobs.end_run(number, start, ending, process.now());
        }
    }
}

impl Actors<'_> {
    pub(super) fn work(&self, _: usize) {
        let (process, queue) = (self.process, self.queue.as_ref().unwrap());
        // `take` does not wait for a handler that overruns.
        let (is_async, takes) = (
            process.plan.pick(&[ThreadedWorkers, AsyncWorkers]) == Some(AsyncWorkers),
            !process.plan.has(Overruns) && one_in(3),
        );
        while process.phase() < Phase::Closing {
            let count = if takes { 1 } else { 1 + below(3) };
            self.add_workers(count as isize);
            let worked = if takes {
                self.take(queue)
            } else if is_async {
                self.call_queue("work_async", || {
                    block_on(queue.work_async(count, async |job| self.handle(job, Runner::WorkAsync).await))
                })
            } else {
                self.call_queue("work", || queue.work(count, |job| block_on(self.handle(job, Runner::Work))))
            };
            self.add_workers(-(count as isize));
            if worked.is_none() || !takes {
                thread::sleep(Duration::from_millis(500));
            }
        }
    }

    fn add_workers(&self, count: isize) {
        if self.process.phase() != Phase::Dead {
            self.process.models().jobs.add_workers(count, self.process.now());
        }
    }

    fn take(&self, queue: &Queue) -> Option<()> {
        let (process, start, mut job) = (self.process, self.process.now(), None);
        self.call_queue("take", || queue.take(Duration::from_secs(20)).map(|taken| job = taken))?;
        let job = job?;
        let (id, end) = (job.id(), block_on(self.handle(&job, Runner::Take)));
        let number = process.models().jobs.number_of(id)?;
        // A close, also that by a failed `work`, releases the job. Its acknowledgement is then ignored (D22).
        let may_be_released = job.is_cancelled() && process.is_disturbed(Need::Queue, start);
        let is_success = end == End::Accept && !may_be_released;
        let is_expected = |error: &Error| {
            let jobs = &process.models().jobs;
            let may_be_taken_away = jobs.may_be_purged(number) || process.is_disturbed(Need::Queue, start);
            matches!(error.kind(), ErrorKind::InvalidRecordState { .. }) && may_be_taken_away
                || jobs.is_being_deleted()
                || process.explains(error, Need::Queue, start)
        };
        process
            .try_call(Need::Queue, format!("acknowledge job#{number}"), is_expected, || job.end(end).wait())?
            .ok()?;
        if !may_be_released {
            process.models().jobs.confirm_end_of_run(number, start);
        }
        if is_success {
            process.models().jobs.confirm_success(number, process.now());
        }
        Some(())
    }

    fn begin_execution(&self, job: &Delivery) -> Option<Execution<'_>> {
        let (process, id) = (&**self.process, job.id());
        let place = format!("delivery {} from {}@{}", job.delivery_count(), job.topic(), job.offset());
        let (payload, trace, timestamp) = (job.text(), job.traceparent(), job.timestamp());
        let (start, models) = (process.now(), process.models());
        let jobs = &mut (process.phase() != Phase::Dead).then_some(models)?.jobs;
        let number = if let Ok(number) = payload.parse() {
            assert!(trace == Some(&trace_of(number)), "job#{number} has the trace context of another job");
            number
        } else {
            let number = jobs.identify_occurrence(id, timestamp, start);
            jobs.check_recurring_payload(number, timestamp, &payload);
            number
        };
        process.note(format!("job#{number} starts {place}"));
        jobs.start_run(number, id, start);
        Some(Execution { process, number, start, ending: Ending::Interrupted })
    }

    /// Pushes the next job of a workflow, and returns the error with which the handler must fail. It blocks, so no async handler does this.
    fn push_follow_up(&self, runner: Runner) -> Option<Error> {
        let options = JobOptions { record_key: Some(below(2)), ..JobOptions::default() };
        let error = self.push_with(self.queue.as_ref()?, options)?.err()?;
        if runner == Runner::Work {
            self.check_refusal_of_follow_up(&error);
        }
        Some(error).filter(|error| matches!(error.kind(), ErrorKind::StoreFull { .. }))
    }

    async fn handle(&self, job: &Delivery, runner: Runner) -> End {
        let (process, plan, is_async) = (self.process, &self.process.plan, runner == Runner::WorkAsync);
        let job_timeout = plan.times.job_timeout;
        self.check_store_bound();
        let Some(mut execution) = self.begin_execution(job) else { return End::Postpone(job_timeout) };
        let is_settling = process.phase() == Phase::Settling;
        let is_polling = !is_settling && plan.has(PollingJobs) && execution.number < POLLING_JOBS && !one_in(12);
        let mut time = millis(match (is_settling, is_polling) {
            (true, _) => &[0, 10],
            (_, true) => &[100],
            _ => &[0, 0, 1, 100, 500, 2000],
        });
        if !is_settling && !is_polling && plan.sometimes(Overruns, 6) {
            reach("a handler overruns");
            time = job_timeout - 2 * LATENESS_MAX + millis(&[0, 100, 200, 2000]);
        }
        let obeys = plan.has(StopSignal);
        let is_stopped =
            timeout(time, async { if obeys { job.cancelled().await } else { pending().await } }).await.is_some();
        let (asked, is_signalled) = (process.now(), job.is_cancelled());
        if process.phase() < Phase::Closing {
            let jobs = &process.models().jobs;
            is_signalled.then(|| jobs.check_signal(execution.number, execution.start, process.now()));
            jobs.check_may_continue(execution.number, execution.start, is_signalled, is_async, asked);
        }
        let pushes = !is_stopped && !is_async && !is_settling && plan.sometimes(FollowUps, 2);
        if let Some(refusal) = pushes.then(|| self.push_follow_up(runner)).flatten() {
            let is_taken = runner == Runner::Take;
            reach(if is_taken {
                "a handler behind `take` finds the store full"
            } else {
                "a handler finds the store full"
            });
            execution.ending = Ending::Postponed(POSTPONEMENT);
            return End::Fail(refusal.to_string());
        }
        let postponed = Ending::Postponed(millis(&[0, 500, 500, 5000]));
        execution.ending = if is_stopped {
            pick(&[if process.phase() == Phase::Closing { Ending::Closed } else { Ending::Failed }, postponed])
        } else if is_polling {
            Ending::Postponed(Duration::ZERO)
        } else if !is_settling && plan.has(Outage) && plan.has(Redrive) {
            Ending::Rejected
        } else if !is_settling && plan.has(Outage) && execution.number % 2 == 0 && time < job_timeout - STEP_TIME_MAX {
            Ending::Postponed(Duration::from_secs(5))
        } else if !is_settling && plan.has_any(&[Failures, Redrive]) && one_in(2) {
            pick(&[
                Ending::Failed,
                Ending::Failed,
                Ending::Rejected,
                if time < job_timeout - STEP_TIME_MAX { postponed } else { Ending::Failed },
            ])
        } else {
            Ending::Succeeded {
                has_result: plan.sometimes(Results, 2) && job.set_result(execution.number.to_string()).is_ok(),
            }
        };
        match execution.ending {
            Ending::Succeeded { .. } => End::Accept,
            Ending::Rejected => End::Reject("rejected".to_owned()),
            Ending::Postponed(time) => End::Postpone(time),
            Ending::Failed if plan.sometimes(OwnAttempts, 2) => {
                let time = millis(&[0, 50, 3000]);
                process.models().jobs.set_retry_after(execution.number, execution.start, time);
                End::RetryAfter(time, failure_reason(execution.number))
            }
            _ => End::Fail(failure_reason(execution.number)),
        }
    }
}

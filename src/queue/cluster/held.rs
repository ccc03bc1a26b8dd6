//! The jobs that a member has taken out of their windows, until their outcomes are stored. They outlive its assignments.
//!
//! A job ends in two steps. First its successor is written, if it has one. Then a commit finishes its record, or a report does if
//! the member no longer has the partition.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use super::assignment::{Assignment, CorruptRecord};
use super::isolation::{Caution, Permit};
use super::job::dead_letter_of_corrupt;
use super::progress::Stage;
use super::reporter::Reporter;
use super::settings::ClusterQueueSettings;
use super::state::Report;
use super::topics::{Position, QueueTopics};
use super::window::Job;
use super::writer::Writer;
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::queue::end::End;
use crate::share::attempts::retry_backoff;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::types::Timestamp;
use crate::wait::OneShot;

/// How long the acknowledgement of a job waits for an unreachable cluster. The member keeps trying afterwards.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// One delivery of a job.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) job: Arc<Job>,
    /// The number of this attempt, starting at 1.
    pub(super) number: i16,
    crashes: i16,
    /// Set once by the worker. If the member reads it late, a crash only uses no attempt.
    is_started: AtomicBool,
}

impl Attempt {
    pub(super) fn start(&self) {
        self.is_started.store(true, Ordering::Relaxed);
    }
}

type EndReply = Arc<OneShot<Result<()>>>;

#[derive(Debug)]
pub(super) struct Ending {
    pub(super) attempt: Arc<Attempt>,
    /// `None` if the job goes back to its place in the queue without using an attempt.
    pub(super) outcome: Option<End>,
    /// Receives the result, if a worker has chosen the outcome.
    pub(super) reply: Option<EndReply>,
}

struct RunningJob {
    attempt: Arc<Attempt>,
    permit: Permit,
    stage: Stage,
    /// Whether a crash alone would make the job dead. It is reset once another job has had to start beside it.
    may_be_alone: bool,
    /// Whether the cluster may have the stage `Alone`.
    was_alone: bool,
}

impl RunningJob {
    fn update_stage(&mut self) {
        let is_started = self.attempt.is_started.load(Ordering::Relaxed);
        // A suspect may end its process before the next commit, so its claim must count.
        let is_alone =
            self.may_be_alone && (is_started || self.permit.is_for_suspect()) && self.permit.claim_to_be_alone();
        self.may_be_alone &= is_alone || !self.was_alone;
        self.was_alone |= is_alone;
        self.stage = match is_alone {
            true => Stage::Alone,
            false if is_started => Stage::Started,
            false => Stage::Claimed,
        };
    }
}

struct EndedJob {
    /// The copy or the dead letter, until the cluster has it.
    successor: Option<OwnedRecord>,
    reply: Option<EndReply>,
    ended_at: Instant,
    /// The number of crashes before its delivery, if a worker has had the job.
    crashes: Option<i16>,
}

impl EndedJob {
    fn reply(&mut self, result: Result<()>) {
        self.reply.take().inspect(|reply| reply.complete(result));
    }

    fn on_error(&mut self, error: &Error) {
        if !error.is_retriable() || self.ended_at + REPLY_TIMEOUT <= SystemClock.instant() {
            self.reply(Err(error.clone()));
        }
    }
}

impl Drop for EndedJob {
    fn drop(&mut self) {
        if self.reply.is_some() {
            self.reply(Err(Error::new(ErrorKind::Closed)));
        }
    }
}

pub(super) struct HeldJobs {
    topics: QueueTopics,
    settings: ClusterQueueSettings,
    running: HashMap<Position, RunningJob, foldhash::fast::RandomState>,
    ended: BTreeMap<Position, EndedJob>,
    /// The permits of jobs that have ended, but are still on record as alone.
    lingering: Vec<Permit>,
}

impl HeldJobs {
    pub(super) fn new(topics: QueueTopics, settings: ClusterQueueSettings) -> Self {
        HeldJobs { topics, settings, running: HashMap::default(), ended: BTreeMap::new(), lingering: Vec::new() }
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.running.contains_key(&position) || self.ended.contains_key(&position)
    }

    pub(super) fn has_unstored_outcomes(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Claims jobs for up to `workers`. They must not start before the next commit has succeeded.
    pub(super) fn claim(&mut self, assignment: &mut Assignment, workers: usize) -> Vec<Arc<Attempt>> {
        let (mut claimed, max_attempts, now) = (Vec::new(), self.settings.max_attempts, SystemClock.instant());
        for (job, mark) in assignment.candidates(workers) {
            let (position, failures) = (job.position, job.failures());
            let Some(window) = assignment.window(position.0) else { continue };
            if mark.stage == Stage::CrashedAlone && max_attempts <= failures.saturating_add(mark.crashes.all) {
                window.take(position.1);
                self.push(position, self.dead_letter(&job, max_attempts, "the worker stopped, or lost its connection"));
                break; // a further crash before the dead letter is committed would repeat it
            }
            if claimed.len() == workers {
                break;
            }
            let Some(permit) = Permit::request(position, Caution::for_job(failures, mark.crashes, max_attempts), now)
            else {
                continue;
            };
            window.take(position.1);
            window.set_stage(position.1, Stage::Claimed, true);
            // Only a crash that is attributed to the job can use its last attempt.
            let used = failures.saturating_add(mark.crashes.started).min(max_attempts - 1).max(failures);
            let attempt = Arc::new(Attempt {
                job,
                number: used.saturating_add(1),
                crashes: mark.crashes.all,
                is_started: AtomicBool::new(false),
            });
            let may_be_alone = max_attempts - 1 <= failures.saturating_add(mark.crashes.all);
            let job = RunningJob {
                attempt: Arc::clone(&attempt),
                permit,
                stage: Stage::Claimed,
                may_be_alone,
                was_alone: false,
            };
            self.running.insert(position, job);
            claimed.push(attempt);
        }
        claimed
    }

    pub(super) fn end(&mut self, assignment: &mut Assignment, Ending { attempt, outcome, reply }: Ending) {
        let (job, number, position) = (&attempt.job, attempt.number, attempt.job.position);
        let permit = self.running.remove(&position).filter(|job| job.was_alone).map(|job| job.permit);
        // A record that may be committed as alone must be finished, or a failed commit would bury its job.
        let is_put_back = outcome.is_none() && permit.is_none();
        self.lingering.extend(permit);
        if let Some(window) = assignment.window(position.0) {
            if is_put_back {
                return window.put_back(Arc::clone(job));
            }
            window.set_stage(position.1, Stage::Waiting, true); // a crash can no longer be its fault
        }
        let copy = |used_attempts, due_at| Some(job.content.copy(&self.topics, Some(used_attempts), due_at));
        let after = |delay: Duration| {
            SystemClock.now().saturating_add(Timestamp::try_from(delay.as_millis()).unwrap_or(Timestamp::MAX))
        };
        let successor = match outcome {
            None => copy(number - 1, job.runnable_at),
            Some(End::Accept) => None,
            Some(End::Postpone(delay)) => copy(number - 1, after(delay)),
            Some(End::Fail(_)) if number < self.settings.max_attempts => {
                let (first, longest) = self.settings.backoff;
                copy(number, after(retry_backoff(first, longest, number, position.1.unsigned_abs())))
            }
            Some(End::RetryAfter(delay, _)) if number < self.settings.max_attempts => copy(number, after(delay)),
            Some(End::Fail(reason) | End::Reject(reason) | End::RetryAfter(_, reason)) => {
                self.dead_letter(job, number, &reason)
            }
        };
        let crashes = Some(attempt.crashes);
        self.ended.insert(position, EndedJob { successor, reply, ended_at: SystemClock.instant(), crashes });
    }

    pub(super) fn end_corrupt(&mut self, (position, record, reason): CorruptRecord) {
        tracing::error!(partition = %record.partition, offset = record.offset, reason, "a job cannot be read");
        let topic = self.settings.dead_letter_topic.as_ref();
        self.push(position, topic.map(|topic| dead_letter_of_corrupt(&record, &self.topics.jobs, topic, &reason)));
    }

    /// Moves the delayed jobs whose stay is over to their next class.
    pub(super) fn move_overstaying_jobs(&mut self, assignment: &mut Assignment) {
        for job in assignment.overstaying_jobs() {
            let Some(window) = assignment.window(job.position.0) else { continue };
            window.take(job.position.1);
            self.push(job.position, Some(job.content.copy(&self.topics, job.content.used_attempts, job.runnable_at)));
        }
    }

    fn push(&mut self, position: Position, successor: Option<OwnedRecord>) {
        self.ended
            .insert(position, EndedJob { successor, reply: None, ended_at: SystemClock.instant(), crashes: None });
    }

    fn dead_letter(&self, job: &Job, used_attempts: i16, reason: &str) -> Option<OwnedRecord> {
        let queue = &*self.topics.jobs;
        tracing::error!(queue, job.id = %job.content.id, used_attempts, reason, "a job is dead");
        Some(job.content.dead_letter(queue, self.settings.dead_letter_topic.as_ref()?, used_attempts, reason))
    }

    pub(super) fn write_successors(&mut self, writer: &mut Writer) -> Result<()> {
        let results = writer.write(&Vec::from_iter(self.ended.values().filter_map(|job| job.successor.as_ref())));
        for (job, result) in self.ended.values_mut().filter(|job| job.successor.is_some()).zip(&results) {
            match result {
                Ok(()) => job.successor = None,
                Err(error) => job.on_error(error),
            }
        }
        results.into_iter().collect()
    }

    /// Finishes the records that need no further successor. Returns those that the next commit covers, and those that need a report.
    pub(super) fn finish_records(&self, assignment: &mut Assignment) -> (Vec<Position>, Vec<Position>) {
        let finished = self.ended.iter().filter(|(_, job)| job.successor.is_none()).map(|(position, _)| *position);
        finished.partition(|(id, offset)| assignment.window(*id).is_some_and(|window| window.finish(*offset)))
    }

    /// Applies the result of the commit or the reports that finish `positions`.
    pub(super) fn on_stored(&mut self, positions: &[Position], result: &Result<()>) {
        for position in positions {
            match result {
                Ok(()) => self.ended.remove(position).into_iter().for_each(|mut job| job.reply(Ok(()))),
                Err(error) => self.ended.get_mut(position).into_iter().for_each(|job| job.on_error(error)),
            }
        }
    }

    /// Copies the stages of the running jobs into their windows. Unless `is_urgent`, that causes no commit by itself.
    pub(super) fn update_stages(&mut self, assignment: &mut Assignment, is_urgent: bool) {
        for (&(id, offset), job) in &mut self.running {
            job.update_stage();
            let Some(window) = assignment.window(id) else { continue };
            window.set_stage(offset, job.stage, is_urgent || job.was_alone);
        }
    }

    /// Lets other jobs start, after the cluster has stored that a job is no longer alone. Returns whether there was such a job.
    pub(super) fn on_stages_stored(&mut self) -> bool {
        let mut has_retracted = !std::mem::take(&mut self.lingering).is_empty();
        for job in self.running.values_mut().filter(|job| job.was_alone && job.stage != Stage::Alone) {
            job.permit.on_retracted();
            (job.was_alone, has_retracted) = (false, true);
        }
        has_retracted
    }

    /// Tells the next owners of the partitions to wait for the running jobs.
    pub(super) fn mark_as_elsewhere(&self, assignment: &mut Assignment) {
        for ((id, offset), _) in self.reports() {
            let Some(window) = assignment.window(id) else { continue };
            window.set_stage(offset, Stage::Elsewhere, true);
        }
    }

    /// Reports on the running jobs outside `assignment`.
    pub(super) fn report(&self, assignment: &Assignment, reporter: &mut Reporter) -> Result<()> {
        let outside = self.reports().filter(|((id, _), _)| !assignment.contains(*id));
        reporter.set(outside.collect(), |(id, _)| assignment.contains(id))
    }

    /// A job whose successor is not written yet counts as running, because another member would repeat it.
    fn reports(&self) -> impl Iterator<Item = (Position, Report)> {
        let running =
            self.running.iter().map(|(position, job)| (*position, job.attempt.crashes, job.stage == Stage::Alone));
        let ending = self.ended.iter().filter(|(_, job)| job.successor.is_some());
        let ending = ending.filter_map(|(position, job)| Some((*position, job.crashes?, false)));
        running.chain(ending).map(|(position, crashes, is_alone)| (position, Report::Running { crashes, is_alone }))
    }
}

//! The jobs that a member has taken out of their windows, until their outcomes are stored. They outlive its assignments.
//!
//! A job ends in two steps. First its successor is written, if it has one. Then a commit finishes its record, or a report does if
//! the member no longer has the partition.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use super::assignment::{Assignment, CorruptRecord};
use super::isolation::{Isolation, Permit};
use super::progress::Stage;
use super::reporter::Reporter;
use super::retry_topic::RetryTopic;
use super::settings::ClusterQueueSettings;
use super::state::Report;
use super::successor::{Form, Successor};
use super::topics::Position;
use super::window::Job;
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::queue::end::End;
use crate::share::attempts::{Blame, Caution, DeliveryCount, Setback, retry_backoff};
use crate::sync::Arc;
use crate::types::whole_millis;
use crate::wait::{OneShot, Waiter};

/// How long the acknowledgement of a job waits for an unreachable cluster. The member keeps trying afterwards.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// One delivery of a job.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) job: Arc<Job>,
    /// The job's deliveries, including this one.
    pub(super) count: DeliveryCount,
    /// The number of earlier crashes of the job's record, which tells its deliveries apart.
    crashes: i16,
}

pub(super) type EndReply = Arc<OneShot<Result<()>>>;

#[derive(Debug)]
pub(super) struct Ending {
    pub(super) attempt: Arc<Attempt>,
    /// `None` if the job goes back to its place in the queue without using an attempt.
    pub(super) outcome: Option<End>,
    /// Receives the result, if a worker has chosen the outcome.
    pub(super) reply: Option<EndReply>,
}

/// What the next owner must know about a delivery if this process crashes.
#[derive(Clone, Copy)]
struct InFlight {
    crashes: i16,
    uses_attempt: bool,
}

struct EndedJob {
    /// The copy or the dead letter, until the cluster has it.
    successor: Option<Successor>,
    reply: Option<EndReply>,
    ended_at: Instant,
    /// The delivery, if a worker has had the job.
    delivery: Option<InFlight>,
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
            self.reply(Err(Error::closed()));
        }
    }
}

pub(super) struct HeldJobs {
    retry: Arc<RetryTopic>,
    pub(super) settings: ClusterQueueSettings,
    isolation: Isolation,
    /// What a crash means for the running jobs, as of the last [`update_stages`](Self::update_stages).
    blame: Blame,
    running: HashMap<Position, (Arc<Attempt>, Permit), foldhash::fast::RandomState>,
    ended: BTreeMap<Position, EndedJob>,
    /// The jobs that are back in their windows, but that the cluster may still have as running, with their crashes. If the partition is
    /// lost before a commit corrects that, they must not use an attempt.
    returned: BTreeMap<Position, i16>,
}

impl HeldJobs {
    pub(super) fn new(retry: Arc<RetryTopic>, settings: ClusterQueueSettings, waiter: &Arc<Waiter>) -> Self {
        HeldJobs {
            isolation: Isolation::join(&retry.queue().topics.jobs, waiter),
            retry,
            settings,
            blame: Blame::Unproven,
            running: HashMap::default(),
            ended: BTreeMap::new(),
            returned: BTreeMap::new(),
        }
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.running.contains_key(&position) || self.ended.contains_key(&position)
    }

    pub(super) fn has_unstored_outcomes(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Claims jobs for up to `workers`. They must not start before the next commit has succeeded.
    pub(super) fn claim(&mut self, assignment: &mut Assignment, mut workers: usize) -> Vec<Arc<Attempt>> {
        let (mut claimed, limit, now) = (Vec::new(), self.settings.limit, SystemClock.instant());
        for (job, mark) in assignment.candidates(workers) {
            let (position, crashes) = (job.position, mark.crashes.all);
            let count = job.deliveries(mark).unwrap_or_default();
            let Some(window) = assignment.window(position.0) else { continue };
            if limit.is_reached(count.attempts()) {
                window.take(position.1);
                let reason = match crashes {
                    0 => "the job has no attempts left under the queue's limit".to_owned(),
                    _ => {
                        format!("the worker's process ended or stopped responding during attempt {}", count.attempts())
                    }
                };
                self.push(position, self.dead_letter(job, count, reason));
                workers = 0; // a further crash before the dead letter is committed would repeat it
                continue;
            }
            if workers <= claimed.len() {
                break;
            }
            let caution = if 0 < crashes { count.caution_after_crash(limit) } else { Caution::None };
            let Some(permit) = self.isolation.request(caution, count.exempt, now) else { continue };
            window.take(position.1);
            let count = DeliveryCount { total: count.total.saturating_add(1), ..count };
            let attempt = Arc::new(Attempt { job, count, crashes });
            self.returned.remove(&position);
            self.running.insert(position, (Arc::clone(&attempt), permit));
            claimed.push(attempt);
        }
        claimed
    }

    pub(super) fn end(&mut self, assignment: &mut Assignment, Ending { attempt, outcome, reply }: Ending) {
        let (job, count, position, now) = (&attempt.job, attempt.count, attempt.job.position, SystemClock.instant());
        if let Some((_, permit)) = self.running.remove(&position) {
            self.isolation.release(permit, now);
        }
        if let (None, Some(window)) = (&outcome, assignment.window(position.0)) {
            self.returned.insert(position, attempt.crashes);
            return window.put_back(Arc::clone(job));
        }
        let uses_attempt = !matches!(outcome, None | Some(End::Postpone(_)));
        let count = DeliveryCount { total: count.total - i16::from(!uses_attempt), ..count };
        let copy =
            |due_at, failure| Some(Successor::Copy { job: Arc::clone(job), count: Some(count), due_at, failure });
        let after = |delay: Duration| SystemClock.now().saturating_add(whole_millis(delay));
        let may_retry = !self.settings.limit.is_reached(count.attempts());
        let successor = match outcome {
            None => copy(job.runnable_at, None),
            Some(End::Accept) => None,
            Some(End::Postpone(delay)) => copy(after(delay), None),
            Some(End::Fail(reason)) if may_retry => {
                let group = &self.settings.group;
                let (first, longest) = (group.get_share_retry_backoff(), group.get_share_retry_backoff_max());
                copy(after(retry_backoff(first, longest, count.attempts(), position.1.unsigned_abs())), Some(reason))
            }
            Some(End::RetryAfter(delay, reason)) if may_retry => copy(after(delay), Some(reason)),
            Some(End::Fail(reason) | End::Reject(reason) | End::RetryAfter(_, reason)) => {
                self.dead_letter(Arc::clone(job), count, reason)
            }
        };
        let delivery = Some(InFlight { crashes: attempt.crashes, uses_attempt });
        self.ended.insert(position, EndedJob { successor, reply, ended_at: now, delivery });
    }

    pub(super) fn end_corrupt(&mut self, (position, record, reason): CorruptRecord) {
        tracing::error!(partition = %record.partition, offset = record.offset, reason, "a job cannot be read");
        let letter = Successor::Corrupt { position: record, reason: format!("the record cannot be read: {reason}") };
        self.push(position, self.settings.dead_letter_topic.is_some().then_some(letter));
    }

    /// Copies the waiting jobs that must move to their next class, or that the retention would soon delete.
    pub(super) fn move_overstaying_jobs(&mut self, assignment: &mut Assignment) {
        for (job, mark) in assignment.overstaying_jobs(self.retry.renewal_age()) {
            let Some(window) = assignment.window(job.position.0) else { continue };
            window.take(job.position.1);
            let (count, due_at) = (job.deliveries(mark), job.runnable_at);
            self.push(job.position, Some(Successor::Copy { job, count, due_at, failure: None }));
        }
    }

    fn push(&mut self, position: Position, successor: Option<Successor>) {
        self.returned.remove(&position);
        self.ended
            .insert(position, EndedJob { successor, reply: None, ended_at: SystemClock.instant(), delivery: None });
    }

    fn dead_letter(&self, job: Arc<Job>, count: DeliveryCount, reason: String) -> Option<Successor> {
        let (queue, used_attempts) = (&*self.retry.queue().topics.jobs, count.attempts());
        tracing::error!(queue, job.id = %job.content.id, used_attempts, reason, "a job is dead");
        self.settings.dead_letter_topic.is_some().then_some(Successor::DeadLetter { job, count, reason })
    }

    pub(super) fn write_successors(&mut self, writer: &mut Writer) -> Result<()> {
        let (mut errors, letters) = (BTreeMap::<Position, Error>::new(), self.settings.dead_letter_topic.as_deref());
        for form in Form::ALL {
            let is_too_large = |error: &Error| matches!(error.kind(), ErrorKind::RecordTooLarge { .. });
            let pending = self.ended.iter().filter(|(position, _)| errors.get(position).is_none_or(is_too_large));
            let (positions, records): (Vec<Position>, Vec<_>) = pending
                .filter_map(|(position, job)| {
                    Some((*position, job.successor.as_ref()?.record(form, &self.retry, letters)?))
                })
                .unzip();
            for (position, result) in positions.into_iter().zip(writer.write(&Vec::from_iter(&records))) {
                match result {
                    Ok(()) => {
                        errors.remove(&position);
                        self.ended
                            .get_mut(&position)
                            .and_then(|job| job.successor.take())
                            .inspect(|it| it.on_stored(form));
                    }
                    Err(error) => _ = errors.insert(position, error),
                }
            }
        }
        for (position, error) in &errors {
            self.ended.get_mut(position).into_iter().for_each(|job| job.on_error(error));
        }
        errors.into_values().next().map_or(Ok(()), Err)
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

    /// Notes that the cluster has the windows of `assignment`.
    pub(super) fn on_committed(&mut self, assignment: &Assignment) {
        self.returned.retain(|(id, _), _| !assignment.contains(*id));
    }

    /// Writes into the windows what a crash would mean for each job. The next commit of a claimed job is the record of its delivery.
    pub(super) fn update_stages(&mut self, assignment: &mut Assignment) {
        self.blame = self.isolation.blame(SystemClock.instant());
        for ((id, offset), InFlight { uses_attempt, .. }) in self.in_flight() {
            assignment.window(id).into_iter().for_each(|window| window.set_stage(offset, Stage::running(uses_attempt)));
        }
        for (&(id, offset), &crashes) in &self.returned {
            assignment.window(id).into_iter().for_each(|window| window.exempt(offset, crashes));
        }
    }

    /// Notes that the cluster has the stages and the reports.
    pub(super) fn on_stages_stored(&mut self) {
        self.returned.clear();
        self.isolation.on_stored(self.blame);
    }

    /// Tells the next owners of the partitions to wait for the running jobs, and reports on those.
    pub(super) fn hand_over(&self, assignment: &mut Assignment, reporter: &mut Reporter) -> Result<()> {
        for ((id, offset), _) in self.in_flight() {
            assignment.window(id).into_iter().for_each(|window| window.set_stage(offset, Stage::Elsewhere));
        }
        reporter.set(self.in_flight().chain(self.returned_outside(assignment)).map(report_of).collect(), |_| false)
    }

    /// Reports on the jobs outside `assignment`.
    pub(super) fn report(&self, assignment: &Assignment, reporter: &mut Reporter) -> Result<()> {
        let outside = self.in_flight().filter(|((id, _), _)| !assignment.contains(*id));
        // The report on a returned job stays if its partition comes back, because the window may have the job as running.
        let is_regained = |position: Position| assignment.contains(position.0) && self.contains(position);
        reporter.set(outside.chain(self.returned_outside(assignment)).map(report_of).collect(), is_regained)
    }

    fn returned_outside(&self, assignment: &Assignment) -> impl Iterator<Item = (Position, InFlight)> {
        let outside = self.returned.iter().filter(|((id, _), _)| !assignment.contains(*id));
        outside.map(|(position, &crashes)| (*position, InFlight { crashes, uses_attempt: false }))
    }

    /// A job whose successor is not written yet counts as running, because another member would repeat it.
    fn in_flight(&self) -> impl Iterator<Item = (Position, InFlight)> {
        let uses_attempt = Setback::Crashed(self.blame).uses_attempt();
        let running = self
            .running
            .iter()
            .map(move |(position, (attempt, _))| (*position, InFlight { crashes: attempt.crashes, uses_attempt }));
        let ending = self.ended.iter().filter(|(_, job)| job.successor.is_some());
        running.chain(ending.filter_map(|(position, job)| Some((*position, job.delivery?))))
    }
}

fn report_of((position, InFlight { crashes, uses_attempt }): (Position, InFlight)) -> (Position, Report) {
    (position, Report::Running { crashes, uses_attempt })
}

//! The thread of one member of the share group. It fetches jobs, and stores their outcomes.

use std::time::Duration;

use super::job::Job;
use super::pool::{MemberNumber, MemberStep, PoolCore};
use super::transport::{FetchedRecord, ShareClient};
use crate::client::ProducerRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{ErrorKind, Result};
use crate::producer::Ack;
use crate::sync::Arc;
use crate::wait::{OneShot, Waiter};

/// How long a poll waits. Nothing can interrupt it, so this is also how long a close waits for a fetching member.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The delay before a member tries again to store a copy or a dead letter.
const STORE_BACKOFF: Duration = Duration::from_secs(1);

/// How a delivery has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// The attempt has failed for this reason.
    Failed(String),
    Rejected(String),
    /// The job goes back to the queue without using an attempt.
    Returned,
    /// Kafka has delivered the record before, and no outcome has arrived.
    Interrupted,
}

#[derive(Debug)]
pub(super) struct Ending {
    pub(super) job: Arc<Job>,
    pub(super) outcome: Outcome,
    /// Receives the result, if a worker has chosen the outcome.
    pub(super) reply: Option<Arc<OneShot<Result<()>>>>,
}

/// Removes the member from its pool when its thread ends, also after a panic.
struct Membership<'a> {
    pool: &'a PoolCore,
    number: MemberNumber,
    result: Result<()>,
}

impl Drop for Membership<'_> {
    fn drop(&mut self) {
        self.pool.remove_member(self.number, self.result.clone().err());
    }
}

pub(super) fn run(pool: &Arc<PoolCore>, number: MemberNumber, waiter: &Waiter) {
    let mut membership = Membership { pool, number, result: Ok(()) };
    let joined = pool.transport.join(&pool.queue);
    membership.result = joined.and_then(|client| Member { pool, number, waiter, client }.run());
}

struct Member<'a> {
    pool: &'a Arc<PoolCore>,
    number: MemberNumber,
    waiter: &'a Waiter,
    client: Box<dyn ShareClient>,
}

impl Member<'_> {
    fn run(mut self) -> Result<()> {
        loop {
            match self.pool.next_step(self.number) {
                MemberStep::Fetch => self.fetch()?,
                MemberStep::Store(endings) => self.store(endings)?,
                MemberStep::Wait(deadline) => drop(self.waiter.wait_until(deadline)),
                MemberStep::Leave => return Ok(()),
            }
        }
    }

    fn fetch(&mut self) -> Result<()> {
        let records = self.client.poll(POLL_TIMEOUT)?;
        let triage = |fetched: FetchedRecord| {
            let outcome = match &fetched.corruption {
                Some(reason) => Some(Outcome::Rejected(format!("the record cannot be read: {reason}"))),
                None => (1 < fetched.delivery_count).then_some(Outcome::Interrupted),
            };
            (Job::new(fetched), outcome)
        };
        if !records.is_empty() {
            self.pool.admit(self.number, records.into_iter().map(triage).collect());
        }
        Ok(())
    }

    /// Writes the copies and dead letters, and accepts each record once the cluster has its successor.
    ///
    /// A failed write is repeated until the pool is released, also beyond the record's lock. Kafka may have discarded the record
    /// by then, so a duplicate is the smaller risk.
    fn store(&mut self, mut endings: Vec<Ending>) -> Result<()> {
        let mut was_stalled = false;
        loop {
            let sends: Vec<_> = endings.iter().map(|ending| self.send_successor(ending, false)).collect();
            let (mut stored, mut error) = (Vec::new(), None);
            for (mut ending, sent) in std::mem::take(&mut endings).into_iter().zip(sends) {
                match self.wait_for_successor(&ending, sent) {
                    Ok(()) => stored.push(ending),
                    Err(failure) => {
                        ending.reply.take().inspect(|reply| reply.complete(Err(failure.clone())));
                        error = Some(failure);
                        endings.push(ending);
                    }
                }
            }
            self.accept(stored);
            let Some(error) = error else { break };
            if !self.pool.set_stalled(self.number, Some(&error)) {
                for Ending { job, .. } in &endings {
                    let (queue, offset) = (&*self.pool.queue, job.record.offset);
                    tracing::error!(queue, job.id = %job.id, offset, "cannot store the outcome of a job: {error}");
                }
                return Err(error);
            }
            was_stalled = true;
            self.waiter.wait_until(Some(SystemClock.instant() + STORE_BACKOFF));
            endings.extend(self.pool.take_endings(self.number)); // the other jobs of the batch must not wait
        }
        if was_stalled {
            self.pool.set_stalled(self.number, None);
        }
        Ok(())
    }

    /// Sends the record that continues a job, if it needs one. A job whose copy `is_too_large` for its topic is dead-lettered.
    fn send_successor(&self, Ending { job, outcome, .. }: &Ending, is_too_large: bool) -> Result<Option<Ack>> {
        let (used_attempts, reason) = match outcome {
            Outcome::Done => return Ok(None),
            Outcome::Failed(reason) | Outcome::Rejected(reason) => (job.used_attempts.saturating_add(1), &**reason),
            Outcome::Interrupted => (job.used_attempts, "the worker stopped, or lost its connection"),
            Outcome::Returned => (job.used_attempts, "the job was returned to the queue"),
        };
        let is_retried = match outcome {
            Outcome::Failed(_) | Outcome::Interrupted => used_attempts < self.pool.settings.max_attempts,
            outcome => *outcome == Outcome::Returned,
        };
        let (topic, record) = if is_retried && !is_too_large {
            (&*self.pool.queue, job.copy(used_attempts))
        } else {
            let suffix = if is_retried { " (a retry would exceed max.message.bytes)" } else { "" };
            let reason = format!("{reason}{suffix}");
            tracing::error!(queue = &*self.pool.queue, job.id = %job.id, used_attempts, reason, "a job is dead");
            let Some(topic) = &self.pool.settings.dead_letter_topic else { return Ok(None) };
            (topic.as_str(), job.dead_letter(used_attempts, &reason))
        };
        self.pool.producer()?.send(ProducerRecord::forward(topic, &record)).map(Some)
    }

    fn wait_for_successor(&self, ending: &Ending, sent: Result<Option<Ack>>) -> Result<()> {
        let wait = |sent: Result<Option<Ack>>| sent?.map_or(Ok(()), |ack| ack.wait().map(drop));
        let is_too_large = |result: &Result<()>| {
            result.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::RecordTooLarge { .. }))
        };
        let mut result = wait(sent);
        if is_too_large(&result) && ending.outcome == Outcome::Returned {
            // The job has not failed, and it fitted without the headers of a copy. Omitting them only changes its id.
            let original = ProducerRecord::forward(&self.pool.queue, &ending.job.record);
            result = wait(self.pool.producer()?.send(original).map(Some));
        }
        if is_too_large(&result) { wait(self.send_successor(ending, true)) } else { result }
    }

    fn accept(&mut self, endings: Vec<Ending>) {
        let records: Vec<_> =
            endings.iter().map(|ending| (&ending.job.record.partition, ending.job.record.offset)).collect();
        let results = self.client.accept(&records);
        for (ending, result) in endings.into_iter().zip(results) {
            match (ending.reply, result) {
                (Some(reply), result) => reply.complete(result),
                (None, Err(error)) => {
                    tracing::warn!(queue = &*self.pool.queue, job.id = %ending.job.id, "a job may run twice: {error}");
                }
                (None, Ok(())) => {}
            }
        }
    }
}

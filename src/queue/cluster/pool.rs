//! The exchange of jobs between the workers of a handle and the thread of their [member](super::member).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use super::delivery::ClusterDelivery;
use super::held::{Attempt, EndReply, Ending};
use super::member::{self, TICK};
use super::retry_topic::RetryTopic;
use super::settings::ClusterQueueSettings;
use super::topics::ClusterQueue;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::queue::end::End;
use crate::queue::gate::PoolGate;
use crate::queue::source::Pool;
use crate::share::TIMEOUT_REASON;
use crate::share::attempts::{AttemptLimit, Setback};
use crate::sync::{Arc, Mutex};
use crate::wait::{Completion, Deadlines, OneShot, Reply, Waiter, Waiters};

/// How long a `take` waits at least while a job is due, because the claim needs a commit.
const CLAIM_WAIT: Duration = Duration::from_secs(1);

/// How long claimed jobs wait for workers that no longer ask.
const OFFER_TIME: Duration = Duration::from_secs(2);

/// How long closing and dropping the pool wait for the member to store the outcomes and leave.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const DROP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type JobNumber = u64;

/// The application's handle. The member's thread does not hold it, so dropping it ends that thread.
#[derive(Debug)]
pub(in crate::queue) struct ClusterPool(Arc<PoolCore>);

/// The state that the workers and the member share.
#[derive(Debug)]
pub(super) struct PoolCore {
    pub(super) queue: ClusterQueue,
    pub(super) retry_topic: Arc<RetryTopic>,
    /// The settings of the handle, which stored ones can replace.
    pub(super) settings: ClusterQueueSettings,
    gate: PoolGate,
    watchers: Waiters,
    pub(super) member_waiter: Arc<Waiter>,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The claimed jobs that no worker has taken.
    offered: VecDeque<Arc<Attempt>>,
    running: HashMap<JobNumber, RunningJob, foldhash::fast::RandomState>,
    endings: Vec<Ending>,
    /// The workers that wait for a job, by the address of their waiter.
    takers: BTreeMap<usize, Arc<Waiter>>,
    /// The taker that was woken and has not arrived yet. It wakes the next one, so that short jobs do not wake every worker.
    woken: Option<(usize, Instant)>,
    last_wanted: Option<Instant>,
    /// The member sets this before it offers a job.
    job_timeout: Duration,
    /// That of the stored settings, once they are known.
    attempt_limit: Option<AttemptLimit>,
    has_due_jobs: bool,
    /// An error for the next worker.
    error: Option<Error>,
    last_number: JobNumber,
    has_member: bool,
    is_released: bool,
    /// The closing calls that wait for the member, each with the number of jobs that it has returned.
    closers: Vec<(Arc<OneShot<Result<u64>>>, u64)>,
}

#[derive(Debug)]
struct RunningJob {
    attempt: Arc<Attempt>,
    deadline: Instant,
    /// A handler keeps its job beyond the deadline, so that the job never runs twice at the same time.
    is_for_handler: bool,
    is_overdue: bool,
}

/// The state of the workers, as their member needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// The number of waiting workers for which no job is claimed.
    pub(super) workers: usize,
    pub(super) last_wanted: Instant,
    pub(super) is_closing: bool,
    pub(super) is_released: bool,
}

/// A worker's wait for a job. Dropping it withdraws the worker.
struct Taker<'a> {
    pool: &'a Arc<ClusterPool>,
    waiter: Arc<Waiter>,
    is_for_handler: bool,
}

enum TakeAttempt {
    /// A job, or `None` if the pool is closing.
    Ready(Option<Box<ClusterDelivery>>),
    Waiting {
        has_due_jobs: bool,
    },
}

impl Taker<'_> {
    fn key(&self) -> usize {
        Arc::as_ptr(&self.waiter).addr()
    }

    /// Takes a job, or registers the worker and asks the member to claim one.
    fn attempt(&self) -> Result<TakeAttempt> {
        let (core, now) = (&self.pool.0, SystemClock.instant());
        let mut state = core.state.lock();
        core.queue.transport.check_open()?;
        if core.gate.is_closing() {
            return Ok(TakeAttempt::Ready(None));
        }
        state.last_wanted = Some(now);
        state.withdraw(self.key());
        let Some(attempt) = state.offered.pop_front() else {
            state.error.take().map_or(Ok(()), Err)?;
            if !state.has_member {
                let own = Arc::clone(core);
                core.queue.transport.spawn(Box::new(move || own.run_member()))?;
                state.has_member = true;
            }
            state.takers.insert(self.key(), Arc::clone(&self.waiter));
            let has_due_jobs = state.has_due_jobs;
            drop(state);
            core.member_waiter.wake();
            return Ok(TakeAttempt::Waiting { has_due_jobs });
        };
        core.gate.enter(); // under the lock, which closing takes before it counts the deliveries
        state.last_number += 1;
        let (number, deadline) = (state.last_number, now + state.job_timeout);
        let job = RunningJob {
            attempt: Arc::clone(&attempt),
            deadline,
            is_for_handler: self.is_for_handler,
            is_overdue: false,
        };
        state.running.insert(number, job);
        let needs_claims = state.offered.is_empty() && !state.takers.is_empty();
        drop(state);
        if needs_claims {
            core.member_waiter.wake();
        }
        ClusterDelivery::new(Arc::clone(self.pool), number, attempt, deadline)
            .map(|job| TakeAttempt::Ready(Some(Box::new(job))))
    }
}

impl Drop for Taker<'_> {
    fn drop(&mut self) {
        let mut state = self.pool.0.state.lock();
        state.withdraw(self.key());
        let next = state.next_taker();
        drop(state);
        wake(next);
    }
}

impl PoolState {
    fn withdraw(&mut self, taker: usize) {
        self.takers.remove(&taker);
        self.woken.take_if(|(woken, _)| *woken == taker);
    }

    /// Returns the taker to wake, if a job is offered and no taker is on its way.
    fn next_taker(&mut self) -> Option<Arc<Waiter>> {
        let (key, waiter) =
            self.takers.first_key_value().filter(|_| self.woken.is_none() && !self.offered.is_empty())?;
        self.woken = Some((*key, SystemClock.instant()));
        Some(Arc::clone(waiter))
    }

    /// Returns the running jobs to the queue, and their number to the caller.
    fn release(&mut self) -> u64 {
        self.is_released = true;
        let running = std::mem::take(&mut self.running);
        let count = running.len() as u64;
        self.endings.extend(running.into_values().map(|job| job.into_ending(None, None)));
        count
    }
}

impl RunningJob {
    /// Ends the job. Without an `outcome`, it is returned to the queue, which is a failure if it has timed out.
    fn into_ending(self, outcome: Option<End>, reply: Option<EndReply>) -> Ending {
        let uses_attempt =
            || Setback::Returned { has_timed_out: self.deadline <= SystemClock.instant() }.uses_attempt();
        let outcome = outcome.or_else(|| uses_attempt().then(|| End::Fail(TIMEOUT_REASON.to_owned())));
        Ending { attempt: self.attempt, outcome, reply }
    }
}

fn wake(waiters: impl IntoIterator<Item = Arc<Waiter>>) {
    waiters.into_iter().for_each(|waiter| waiter.wake_catching_panic());
}

impl ClusterPool {
    pub(in crate::queue) fn new(retry_topic: Arc<RetryTopic>, settings: ClusterQueueSettings) -> Arc<Self> {
        Arc::new(ClusterPool(Arc::new(PoolCore {
            queue: retry_topic.queue().clone(),
            retry_topic,
            settings,
            gate: PoolGate::default(),
            watchers: Waiters::default(),
            member_waiter: Arc::default(),
            state: Mutex::default(),
        })))
    }

    /// Waits up to `timeout` for a job, or up to [`CLAIM_WAIT`] if one is due.
    pub(in crate::queue) fn take(
        self: &Arc<Self>,
        timeout: Duration,
        is_for_handler: bool,
    ) -> Result<Option<Box<ClusterDelivery>>> {
        let (taker, began) = (Taker { pool: self, waiter: Arc::default(), is_for_handler }, SystemClock.instant());
        loop {
            let timeout = match taker.attempt()? {
                TakeAttempt::Ready(job) => return Ok(job),
                TakeAttempt::Waiting { has_due_jobs: true } => timeout.max(CLAIM_WAIT),
                TakeAttempt::Waiting { has_due_jobs: false } => timeout,
            };
            if !taker.waiter.wait_until(began.checked_add(timeout)) {
                return Ok(None);
            }
        }
    }

    /// Waits for a job until the pool is closed.
    pub(in crate::queue) async fn take_async(
        self: &Arc<Self>,
        is_for_handler: bool,
    ) -> Result<Option<Box<ClusterDelivery>>> {
        let taker = Taker { pool: self, waiter: Arc::default(), is_for_handler };
        loop {
            if let TakeAttempt::Ready(job) = taker.attempt()? {
                return Ok(job);
            }
            taker.waiter.woken().await;
        }
    }

    pub(super) fn is_running(&self, number: JobNumber) -> bool {
        self.0.state.lock().running.contains_key(&number)
    }

    pub(super) fn attempt_limit(&self) -> AttemptLimit {
        self.0.state.lock().attempt_limit.unwrap_or(self.0.settings.limit)
    }

    /// Restarts the time limit of a job, and returns its new deadline. Returns `None` if the old one has passed.
    pub(super) fn renew(&self, number: JobNumber) -> Option<Instant> {
        let (mut state, now) = (self.0.state.lock(), SystemClock.instant());
        let deadline = now + state.job_timeout;
        let job = state.running.get_mut(&number).filter(|job| now < job.deadline)?;
        job.deadline = deadline;
        Some(job.deadline)
    }

    /// Ends a delivery. Returns `None` if its job has already timed out or was returned to the queue.
    pub(super) fn end(&self, number: JobNumber, outcome: Option<End>) -> Option<Reply<()>> {
        let (reply, slot) = Reply::pending();
        let mut state = self.0.state.lock();
        let job = state.running.remove(&number)?;
        let is_for_handler = job.is_for_handler;
        state.endings.push(job.into_ending(outcome, Some(slot)));
        drop(state);
        // A handler's worker asks for its next job at once, and one commit should serve both.
        if !is_for_handler {
            self.0.member_waiter.wake();
        }
        Some(reply)
    }

    /// Returns all jobs to the queue. The reply is the number of those that were running, once the member has left.
    fn start_release(&self) -> Reply<u64> {
        let (reply, slot) = Reply::pending();
        let mut state = self.0.state.lock();
        let count = state.release();
        if state.has_member {
            state.closers.push((slot, count));
        } else {
            slot.complete(Ok(count));
        }
        drop(state);
        self.0.member_waiter.wake();
        self.0.watchers.wake_all();
        reply
    }

    /// Releases the jobs like [`Pool::release_all`], without blocking the task.
    pub(in crate::queue) async fn release_all_async(&self) -> Result<u64> {
        let deadline = SystemClock.instant() + CLOSE_TIMEOUT;
        self.start_release().wait_async(self.deadlines(), deadline).await.unwrap_or_else(|| Err(unconfirmed_close()))
    }
}

fn unconfirmed_close() -> Error {
    Error::timeout("the cluster did not confirm the close, so the last jobs may run again")
}

impl PoolCore {
    pub(super) fn apply_stored_settings(&self, settings: &ClusterQueueSettings) {
        let mut state = self.state.lock();
        (state.job_timeout, state.attempt_limit) = (settings.group.get_max_poll_interval(), Some(settings.limit));
    }

    /// Applies the deadlines that have passed, and returns the jobs that have ended since the last call.
    pub(super) fn collect(&self, withdraws_offers: bool) -> (Vec<Ending>, Demand) {
        let (mut state, now) = (self.state.lock(), SystemClock.instant());
        if self.queue.transport.check_open().is_err() {
            state.release();
        }
        // The future of that worker may no longer be polled. If it is, it registers again.
        if let Some((taker, _)) = state.woken.filter(|(_, since)| *since + TICK <= now) {
            state.withdraw(taker);
        }
        let last_wanted = state.last_wanted.filter(|_| state.takers.is_empty()).unwrap_or(now);
        state.last_wanted = Some(last_wanted);
        let is_closing = self.gate.is_closing() || state.is_released;
        if withdraws_offers || is_closing || last_wanted + OFFER_TIME <= now {
            for attempt in std::mem::take(&mut state.offered) {
                state.endings.push(Ending { attempt, outcome: None, reply: None }); // does not use an attempt
            }
        }
        for (_, job) in Vec::from_iter(state.running.extract_if(|_, job| job.deadline <= now && !job.is_for_handler)) {
            state.endings.push(job.into_ending(None, None));
        }
        let mut overdue = Vec::new();
        for job in state.running.values_mut().filter(|job| job.deadline <= now && !job.is_overdue) {
            job.is_overdue = true;
            overdue.push(job.attempt.job.content.id);
        }
        let workers = if is_closing { 0 } else { state.takers.len().saturating_sub(state.offered.len()) };
        let (endings, is_released) = (std::mem::take(&mut state.endings), state.is_released);
        drop(state); // a subscriber is the application's code
        for id in overdue {
            tracing::warn!(queue = &*self.queue.topics.jobs, job.id = %id, "a handler has exceeded the job timeout");
        }
        (endings, Demand { workers, last_wanted, is_closing, is_released })
    }

    /// Passes claimed jobs to the workers.
    pub(super) fn offer(&self, claimed: Vec<Arc<Attempt>>, has_due_jobs: bool) {
        let mut state = self.state.lock();
        state.error.take_if(|_| !claimed.is_empty());
        state.offered.extend(claimed);
        state.has_due_jobs = has_due_jobs;
        let next = state.next_taker();
        drop(state);
        wake(next);
    }

    /// Passes an error to the next worker.
    pub(super) fn fail(&self, error: Error) {
        self.state.lock().error = Some(error);
        self.wake_takers();
    }

    pub(super) fn clear_error(&self) {
        self.state.lock().error = None;
    }

    fn wake_takers(&self) {
        let takers = std::mem::take(&mut self.state.lock().takers);
        wake(takers.into_values());
    }

    fn run_member(&self) {
        let result = catch_unwind(AssertUnwindSafe(|| member::run(self)));
        let result =
            result.unwrap_or_else(|_| Err(Error::illegal_state("internal error: the thread of a queue has panicked")));
        let mut state = self.state.lock();
        let (error, last_number, is_released) = (result.clone().err(), state.last_number, state.is_released);
        let old = std::mem::replace(&mut *state, PoolState { error, last_number, is_released, ..PoolState::default() });
        drop(state);
        for reply in old.endings.into_iter().filter_map(|ending| ending.reply) {
            reply.complete(Err(Error::closed()));
        }
        for (reply, count) in old.closers {
            reply.complete(result.clone().map(|()| count));
        }
        wake(old.takers.into_values());
        self.watchers.wake_all();
    }
}

impl Pool for ClusterPool {
    fn group_name(&self) -> &str {
        &self.0.queue.topics.jobs
    }

    fn gate(&self) -> &PoolGate {
        &self.0.gate
    }

    fn check_open(&self) -> Result<()> {
        self.0.queue.transport.check_open()
    }

    fn clock(&self) -> &dyn Clock {
        &SystemClock
    }

    fn deadlines(&self) -> &Deadlines {
        self.0.queue.transport.deadlines()
    }

    fn watchers(&self) -> &Waiters {
        &self.0.watchers
    }

    fn wake_idle_workers(&self) {
        self.0.wake_takers();
    }

    fn release_all(&self) -> Result<u64> {
        self.start_release().wait_timeout(CLOSE_TIMEOUT).unwrap_or_else(|| Err(unconfirmed_close()))
    }
}

impl Drop for ClusterPool {
    fn drop(&mut self) {
        let _ = self.start_release().wait_timeout(DROP_TIMEOUT); // the member continues afterwards
    }
}

//! The pool of workers, which starts a member of the share group for each job that a worker waits for.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use super::delivery::ClusterDelivery;
use super::job::Job;
use super::member::{self, Ending, Outcome};
use super::settings::{ClusterQueueSettings, PREFETCH_TIME, producer_config};
use super::transport::ShareTransport;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::Producer;
use crate::queue::gate::PoolGate;
use crate::queue::source::Pool;
use crate::sync::{Arc, Mutex};
use crate::wait::{Completion, Deadlines, OneShot, Reply, Waiter, Waiters};

/// The largest number of members, and so of running jobs. Kafka allows 200 members in a group by default.
const MEMBERS_MAX: usize = 64;

/// How long a member stays in the group without work. An idle member blocks the partitions that only it is assigned, so all
/// but the first leave early.
const IDLE_TIME: Duration = Duration::from_secs(10);
const IDLE_TIME_OF_FIRST_MEMBER: Duration = Duration::from_secs(60);

/// The shortest wait of a `take` while jobs arrive too late for their workers. Without it, a worker that polls with a zero timeout
/// less often than every [`PREFETCH_TIME`] would never get a job.
const WAIT_AFTER_UNCLAIMED_JOB: Duration = Duration::from_secs(1);

/// How long closing and dropping the pool wait for the members to store their outcomes and leave.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const DROP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type MemberNumber = u64;
pub(super) type JobNumber = u64;

/// The application's handle. The members' threads do not hold it, so dropping it ends them.
#[derive(Debug)]
pub(in crate::queue) struct ClusterPool(Arc<PoolCore>);

/// The state that workers and members share.
#[derive(Debug)]
pub(super) struct PoolCore {
    pub(super) queue: Arc<str>,
    pub(super) settings: ClusterQueueSettings,
    pub(super) transport: Box<dyn ShareTransport>,
    job_timeout: Duration,
    max_job_bytes: usize,
    /// Writes copies and dead letters. It is not the queue's producer, which the application can close or fill.
    producer: Mutex<Option<Arc<Producer>>>,
    gate: PoolGate,
    watchers: Waiters,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    members: BTreeMap<MemberNumber, MemberState>,
    /// The fetched jobs that no worker has taken, oldest first.
    ready: VecDeque<HeldJob>,
    running: HashMap<JobNumber, HeldJob>,
    /// The workers that wait for a job, by the address of their waiter. Waking a worker removes it, so a future that is no
    /// longer polled causes no further fetches.
    takers: HashMap<usize, Arc<Waiter>>,
    /// An error for the next worker.
    error: Option<Error>,
    /// Whether a job has gone back to the queue unclaimed, and no `take` has timed out since.
    has_unclaimed_job: bool,
    last_number: u64,
    is_released: bool,
    closers: Vec<Closer>,
}

/// A closing call that waits for the last member.
#[derive(Debug)]
struct Closer {
    reply: Arc<OneShot<Result<u64>>>,
    /// The number of jobs that the call has returned to the queue, or why a member has left without storing an outcome.
    result: Result<u64>,
}

#[derive(Debug)]
struct MemberState {
    waiter: Arc<Waiter>,
    /// Whether a worker has asked for a job from this member. A fetch cannot be cancelled, so only its records reset this.
    is_fetching: bool,
    /// Whether the member cannot store a copy or a dead letter. No fetch starts meanwhile, because each would use up one of
    /// the deliveries after which Kafka discards a record.
    is_stalled: bool,
    /// Whether the member has stopped for good, and is leaving the group.
    is_leaving: bool,
    /// The number of its jobs in `ready` and `running`.
    held_jobs: usize,
    endings: Vec<Ending>,
    last_needed: Instant,
}

#[derive(Debug)]
struct HeldJob {
    job: Arc<Job>,
    member: MemberNumber,
    /// When the member takes the job back.
    deadline: Instant,
}

/// The next task of a member.
pub(super) enum MemberStep {
    Store(Vec<Ending>),
    Fetch,
    /// Wait for a wake-up, or until this time.
    Wait(Option<Instant>),
    Leave,
}

/// A worker's wait for a job. Dropping it withdraws the worker.
struct Taker<'a> {
    pool: &'a Arc<ClusterPool>,
    waiter: Arc<Waiter>,
}

enum TakeAttempt {
    Job(Box<ClusterDelivery>),
    Closed,
    Waiting,
}

impl Taker<'_> {
    fn key(&self) -> usize {
        Arc::as_ptr(&self.waiter).addr()
    }

    /// Takes a job, or registers the worker and asks a member to fetch one.
    fn attempt(&self) -> Result<TakeAttempt> {
        let core = &self.pool.0;
        core.transport.check_open()?;
        let mut state = core.state.lock();
        if core.gate.is_closing() {
            return Ok(TakeAttempt::Closed);
        }
        let now = SystemClock.instant();
        state.return_unclaimed_jobs(now);
        let Some(held) = state.ready.pop_front() else {
            if let Some(error) = state.error.take() {
                return Err(error);
            }
            state.takers.insert(self.key(), Arc::clone(&self.waiter));
            core.request_fetches(&mut state)?;
            return Ok(TakeAttempt::Waiting);
        };
        core.gate.enter(); // under the lock, which closing takes before it counts the deliveries
        let (number, job, deadline) = (state.next_number(), Arc::clone(&held.job), now + core.job_timeout);
        if let Some(member) = state.members.get(&held.member).filter(|_| deadline < held.deadline) {
            member.waiter.wake();
        }
        state.running.insert(number, HeldJob { deadline, ..held });
        drop(state);
        ClusterDelivery::new(Arc::clone(self.pool), number, job, deadline).map(|job| TakeAttempt::Job(Box::new(job)))
    }
}

impl Drop for Taker<'_> {
    fn drop(&mut self) {
        self.pool.0.state.lock().takers.remove(&self.key());
    }
}

impl PoolState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Passes the outcome of a job that is no longer in `ready` or `running` to its member.
    fn end(&mut self, held: HeldJob, outcome: Outcome, reply: Option<Arc<OneShot<Result<()>>>>) {
        if let Some(member) = self.members.get_mut(&held.member) {
            member.held_jobs -= 1;
            member.endings.push(Ending { job: held.job, outcome, reply });
            member.waiter.wake();
        }
    }

    fn return_unclaimed_jobs(&mut self, now: Instant) {
        while self.ready.front().is_some_and(|held| held.deadline <= now)
            && let Some(held) = self.ready.pop_front()
        {
            self.has_unclaimed_job = true;
            self.end(held, Outcome::Returned, None);
        }
    }

    fn drain_takers(&mut self) -> Vec<Arc<Waiter>> {
        self.takers.drain().map(|(_, waiter)| waiter).collect()
    }
}

fn wake_all(waiters: Vec<Arc<Waiter>>) {
    waiters.iter().for_each(|waiter| waiter.wake_catching_panic());
}

impl ClusterPool {
    pub(in crate::queue) fn new(
        transport: Box<dyn ShareTransport>,
        queue: Arc<str>,
        settings: ClusterQueueSettings,
        job_timeout: Duration,
        max_job_bytes: usize,
    ) -> Arc<Self> {
        Arc::new(ClusterPool(Arc::new(PoolCore {
            queue,
            settings,
            transport,
            job_timeout,
            max_job_bytes,
            producer: Mutex::default(),
            gate: PoolGate::default(),
            watchers: Waiters::default(),
            state: Mutex::default(),
        })))
    }

    /// Waits up to `timeout` for a job, or up to [`WAIT_AFTER_UNCLAIMED_JOB`] if an earlier call has missed one.
    pub(in crate::queue) fn take(self: &Arc<Self>, timeout: Duration) -> Result<Option<Box<ClusterDelivery>>> {
        let has_unclaimed_job = self.0.state.lock().has_unclaimed_job;
        let timeout = if has_unclaimed_job { timeout.max(WAIT_AFTER_UNCLAIMED_JOB) } else { timeout };
        let (taker, deadline) =
            (Taker { pool: self, waiter: Arc::default() }, self.clock().instant().checked_add(timeout));
        loop {
            match taker.attempt()? {
                TakeAttempt::Job(job) => return Ok(Some(job)),
                TakeAttempt::Waiting if taker.waiter.wait_until(deadline) => {}
                TakeAttempt::Waiting | TakeAttempt::Closed => break,
            }
        }
        if has_unclaimed_job {
            self.0.state.lock().has_unclaimed_job = false;
        }
        Ok(None)
    }

    /// Waits for a job until the pool is closed.
    pub(in crate::queue) async fn take_async(self: &Arc<Self>) -> Result<Option<Box<ClusterDelivery>>> {
        let taker = Taker { pool: self, waiter: Arc::default() };
        loop {
            match taker.attempt()? {
                TakeAttempt::Job(job) => return Ok(Some(job)),
                TakeAttempt::Closed => return Ok(None),
                TakeAttempt::Waiting => {}
            }
            taker.waiter.woken().await;
        }
    }

    pub(super) fn is_running(&self, number: JobNumber) -> bool {
        self.0.state.lock().running.contains_key(&number)
    }

    /// Ends a delivery. Returns `None` if its job has already timed out or was returned to the queue.
    pub(super) fn end(&self, number: JobNumber, outcome: Outcome) -> Option<Reply<()>> {
        let mut state = self.0.state.lock();
        let held = state.running.remove(&number)?;
        let (reply, slot) = Reply::pending();
        state.end(held, outcome, Some(slot));
        Some(reply)
    }

    /// Returns all jobs to the queue. The reply is the number of those that were running, once every member has left.
    pub(in crate::queue) fn start_release(&self) -> Reply<u64> {
        let mut state = self.0.state.lock();
        state.is_released = true;
        let (ready, running) = (std::mem::take(&mut state.ready), std::mem::take(&mut state.running));
        let count = running.len() as u64;
        for held in ready.into_iter().chain(running.into_values()) {
            state.end(held, Outcome::Returned, None);
        }
        state.members.values().for_each(|member| member.waiter.wake());
        let (reply, slot) = Reply::pending();
        if state.members.is_empty() {
            slot.complete(Ok(count));
        } else {
            state.closers.push(Closer { reply: slot, result: Ok(count) });
        }
        drop(state);
        self.0.watchers.wake_all();
        reply
    }
}

impl PoolCore {
    /// Asks members to fetch, and starts new ones, until each waiting worker can expect a job.
    fn request_fetches(self: &Arc<Self>, state: &mut PoolState) -> Result<()> {
        if self.gate.is_closing() || state.is_released || state.members.values().any(|member| member.is_stalled) {
            return Ok(());
        }
        let now = SystemClock.instant();
        let mut missing = state.takers.len().saturating_sub(state.ready.len());
        // The oldest members come first, so that the others become idle when the load falls.
        for is_fetching in [true, false] {
            let is_free = |member: &&mut MemberState| {
                member.is_fetching == is_fetching && member.held_jobs == 0 && !member.is_leaving
            };
            for member in state.members.values_mut().filter(is_free).take(missing) {
                if !is_fetching {
                    member.waiter.wake();
                }
                (member.is_fetching, member.last_needed) = (true, now);
                missing -= 1;
            }
        }
        for _ in 0..missing.min(MEMBERS_MAX.saturating_sub(state.members.len())) {
            let (number, waiter) = (state.next_number(), Arc::<Waiter>::default());
            let (core, own_waiter) = (Arc::clone(self), Arc::clone(&waiter));
            self.transport.spawn(Box::new(move || member::run(&core, number, &own_waiter)))?;
            let member = MemberState {
                waiter,
                is_fetching: true,
                is_stalled: false,
                is_leaving: false,
                held_jobs: 0,
                endings: Vec::new(),
                last_needed: now,
            };
            state.members.insert(number, member);
        }
        Ok(())
    }

    /// Applies the deadlines that have passed, and decides what a member does next.
    pub(super) fn next_step(self: &Arc<Self>, number: MemberNumber) -> MemberStep {
        let (mut state, now) = (self.state.lock(), SystemClock.instant());
        state.return_unclaimed_jobs(now);
        let timed_out: Vec<_> = state.running.extract_if(|_, held| held.deadline <= now).collect();
        for (_, held) in timed_out {
            state.end(held, Outcome::Failed("the worker did not finish in time".to_owned()), None);
        }
        if let Err(error) = self.request_fetches(&mut state) {
            tracing::warn!(queue = &*self.queue, "cannot start another worker: {error}");
        }
        let is_closing = self.gate.is_closing() || state.is_released;
        let is_other_fetching = state.members.iter().any(|(other, member)| *other != number && member.is_fetching);
        let is_first = state.members.keys().next() == Some(&number);
        let held = state.ready.iter().find(|held| held.member == number).into_iter().chain(state.running.values());
        let next_deadline = held.filter(|held| held.member == number).map(|held| held.deadline).min();
        let Some(member) = state.members.get_mut(&number) else { return MemberStep::Leave };
        let idle_deadline = member.last_needed + if is_first { IDLE_TIME_OF_FIRST_MEMBER } else { IDLE_TIME };
        if !member.endings.is_empty() {
            if is_closing {
                member.is_fetching = false;
            }
            // A member that is about to leave would acquire the copy, and so use up one of its attempts.
            if is_closing
                && is_other_fetching
                && member.endings.iter().all(|ending| ending.outcome == Outcome::Returned)
            {
                return MemberStep::Wait(next_deadline);
            }
            member.last_needed = now;
            MemberStep::Store(std::mem::take(&mut member.endings))
        } else if 0 < member.held_jobs {
            MemberStep::Wait(next_deadline)
        } else if is_closing || idle_deadline <= now || self.transport.check_open().is_err() {
            member.is_leaving = true;
            MemberStep::Leave
        } else if member.is_fetching {
            MemberStep::Fetch
        } else {
            MemberStep::Wait(Some(idle_deadline))
        }
    }

    /// Removes and returns the outcomes that wait for a member.
    pub(super) fn take_endings(&self, number: MemberNumber) -> Vec<Ending> {
        self.state.lock().members.get_mut(&number).map(|member| std::mem::take(&mut member.endings)).unwrap_or_default()
    }

    /// Offers fetched jobs to the workers, except those that already have an outcome.
    pub(super) fn admit(&self, number: MemberNumber, jobs: Vec<(Job, Option<Outcome>)>) {
        let mut state = self.state.lock();
        let deadline = SystemClock.instant() + PREFETCH_TIME;
        if let Some(member) = state.members.get_mut(&number) {
            (member.is_fetching, member.held_jobs) = (false, jobs.len());
        }
        let is_closing = self.gate.is_closing() || state.is_released;
        for (job, outcome) in jobs {
            let held = HeldJob { job: Arc::new(job), member: number, deadline };
            match outcome.or(is_closing.then_some(Outcome::Returned)) {
                Some(outcome) => state.end(held, outcome, None),
                None => state.ready.push_back(held),
            }
        }
        if is_closing {
            state.members.values().for_each(|member| member.waiter.wake());
        }
        let takers = state.drain_takers();
        drop(state);
        wake_all(takers);
    }

    /// Records whether a member has failed to store an outcome, and reports the error to a worker. Returns whether the member
    /// should try again.
    pub(super) fn set_stalled(&self, number: MemberNumber, error: Option<&Error>) -> bool {
        let mut state = self.state.lock();
        if let Some(member) = state.members.get_mut(&number) {
            member.is_stalled = error.is_some();
        }
        state.error = error.cloned();
        let (takers, is_released) = (state.drain_takers(), state.is_released);
        drop(state);
        wake_all(takers);
        !is_released && self.transport.check_open().is_ok()
    }

    /// Removes a member that has left the group. A worker gets its `error`.
    pub(super) fn remove_member(&self, number: MemberNumber, error: Option<Error>) {
        let mut state = self.state.lock();
        let member = state.members.remove(&number);
        state.ready.retain(|held| held.member != number);
        state.running.retain(|_, held| held.member != number);
        if let Some(error) = error.as_ref().filter(|_| member.as_ref().is_some_and(|member| member.is_stalled)) {
            for closer in &mut state.closers {
                closer.result = Err(error.clone());
            }
        }
        state.error = error.or(state.error.take());
        state.members.values().for_each(|member| member.waiter.wake());
        let closers = if state.members.is_empty() { std::mem::take(&mut state.closers) } else { Vec::new() };
        let takers = state.drain_takers();
        drop(state);
        for reply in member.into_iter().flat_map(|member| member.endings).filter_map(|ending| ending.reply) {
            reply.complete(Err(Error::new(ErrorKind::Closed)));
        }
        for closer in closers {
            closer.reply.complete(closer.result);
        }
        wake_all(takers);
    }

    pub(super) fn producer(&self) -> Result<Arc<Producer>> {
        let mut producer = self.producer.lock();
        if let Some(producer) = &*producer {
            return Ok(Arc::clone(producer));
        }
        let timeout = Duration::from_secs(10);
        let config =
            producer_config(self.max_job_bytes).max_block(timeout).request_timeout(timeout).delivery_timeout(timeout);
        Ok(Arc::clone(producer.insert(Arc::new(self.transport.producer(config)?))))
    }
}

impl Pool for ClusterPool {
    fn group_name(&self) -> &str {
        &self.0.queue
    }

    fn gate(&self) -> &PoolGate {
        &self.0.gate
    }

    fn check_open(&self) -> Result<()> {
        self.0.transport.check_open()
    }

    fn clock(&self) -> &dyn Clock {
        &SystemClock
    }

    fn deadlines(&self) -> &Deadlines {
        self.0.transport.deadlines()
    }

    fn watchers(&self) -> &Waiters {
        &self.0.watchers
    }

    fn wake_idle_workers(&self) {
        let takers = self.0.state.lock().drain_takers();
        wake_all(takers);
    }

    fn release_all(&self) -> Result<u64> {
        self.start_release().wait_timeout(CLOSE_TIMEOUT).unwrap_or_else(|| {
            let what =
                "the cluster did not confirm the close; it redelivers the jobs when their locks expire".to_owned();
            Err(Error::new(ErrorKind::Timeout { what }))
        })
    }
}

impl Drop for ClusterPool {
    fn drop(&mut self) {
        let _ = self.start_release().wait_timeout(DROP_TIMEOUT); // the members continue afterwards
    }
}

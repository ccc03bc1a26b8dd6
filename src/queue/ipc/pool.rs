//! A pool of workers that takes its jobs through the local socket.

use std::time::{Duration, Instant};

use super::calls::{Claim, ClosePool, DeliveryNumber, EndJob, LentJob, PoolSpec, ReclaimJobs, TakeJob, WatchJobs};
use super::delivery::IpcDelivery;
use crate::clock::{Clock, SystemClock};
use crate::collections::{HashSet, SharedSort, SortedMap};
use crate::error::{ErrorKind, Result};
use crate::ipc::{CallId, Client, SessionHook};
use crate::queue::gate::PoolGate;
use crate::queue::source::Pool;
use crate::random::random_u64;
use crate::share::DeliveryStanding;
use crate::sync::{Arc, Condvar, Mutex, Weak};
use crate::wait::{Completion, CompletionFuture, Deadlines, Reply, Waiters, check_may_wait_for_replies};

/// How long a call with a timeout waits beyond it for a response that the owner can give at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of claims that fit into the smallest limit on the size of a request.
const CLAIMS_PER_REQUEST: usize = 400;

#[derive(Debug)]
pub(in crate::queue) struct IpcPool {
    this: Weak<IpcPool>,
    client: Arc<Client>,
    spec: PoolSpec,
    gate: PoolGate,
    state: Mutex<PoolState>,
    ends_answered: Condvar,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The requests for a job that have no response yet.
    takes: HashSet<CallId>,
    /// The deliveries whose ends the owner has not answered.
    jobs: SortedMap<DeliveryNumber, RunningJob>,
    /// The request that waits for a change of their standings.
    watch: Option<CallId>,
    ends_in_flight: usize,
    /// Whether the owner may have opened its side of the pool.
    is_used: bool,
    is_released: bool,
}

#[derive(Debug)]
struct RunningJob {
    claim: Claim,
    deadline: Instant,
    /// As last reported by an owner.
    standing: DeliveryStanding,
    /// Whether its worker has given it back while the owner was away.
    is_returned: bool,
}

/// An acquisition or a delivery, which closing the pool waits for.
#[derive(Debug)]
pub(super) struct ActiveDelivery {
    pub(super) pool: Arc<IpcPool>,
}

impl Drop for ActiveDelivery {
    fn drop(&mut self) {
        self.pool.gate.leave();
    }
}

/// A request for a job. Dropping it cancels the request, and releases a job that was not claimed.
struct PendingTake<'a> {
    pool: &'a IpcPool,
    id: CallId,
    reply: CompletionFuture<Reply<()>>,
    job: Arc<Mutex<Option<IpcDelivery>>>,
}

impl PendingTake<'_> {
    fn finish(&self, result: Result<()>) -> Result<Option<IpcDelivery>> {
        match result {
            Err(error) if *error.kind() == ErrorKind::Wakeup => Ok(None),
            Err(error) => Err(error),
            Ok(()) => {
                let job = self.job.lock().take();
                // A close that began meanwhile may have returned already. Dropping the unclaimed job releases it.
                Ok(job.filter(|_| !self.pool.gate.is_closing()).map(IpcDelivery::claim))
            }
        }
    }
}

impl Drop for PendingTake<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().takes.remove(&self.id);
        if self.reply.completion().try_get().is_none() {
            self.pool.client.cancel(self.id);
        }
    }
}

impl IpcPool {
    pub(in crate::queue) fn new(client: &Arc<Client>, queue: &Arc<str>) -> Arc<Self> {
        Arc::new_cyclic(|this| IpcPool {
            this: Weak::clone(this),
            client: Arc::clone(client),
            spec: PoolSpec { number: random_u64(), queue: Arc::clone(queue), job_timeout: None },
            gate: PoolGate::default(),
            state: Mutex::default(),
            ends_answered: Condvar::new(),
        })
    }

    pub(in crate::queue) fn client(&self) -> &Client {
        &self.client
    }

    /// Waits up to `timeout` for a job. The owner tries at least once, even if the timeout is zero.
    pub(in crate::queue) fn take(
        self: &Arc<Self>,
        timeout: Duration,
        is_for_handler: bool,
    ) -> Result<Option<IpcDelivery>> {
        check_may_wait_for_replies()?;
        let Some(take) = self.request_job(is_for_handler, true)? else { return Ok(None) };
        let reply = take.reply.completion();
        let result = reply.wait_timeout(timeout).or_else(|| {
            self.client.cancel(take.id);
            reply.wait_timeout(RESPONSE_TIMEOUT)
        });
        result.map_or(Ok(None), |result| take.finish(result))
    }

    /// Waits for a job until the pool is closed.
    ///
    /// The future of a handler's worker is polled until it is dropped. Any other may not be, so the owner does not acquire a
    /// job for it after a wait.
    pub(in crate::queue) async fn take_async(self: &Arc<Self>, is_for_handler: bool) -> Result<Option<IpcDelivery>> {
        while let Some(mut take) = self.request_job(is_for_handler, is_for_handler)? {
            let result = (&mut take.reply).await;
            if let Some(job) = take.finish(result)? {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Asks for a job, unless the pool is closing.
    fn request_job(
        self: &Arc<Self>,
        is_for_handler: bool,
        acquires_after_wait: bool,
    ) -> Result<Option<PendingTake<'_>>> {
        self.client.check_open()?;
        self.gate.enter();
        let active = ActiveDelivery { pool: Arc::clone(self) };
        if self.gate.is_closing() {
            return Ok(None);
        }
        let ((reply, result), job) = (Reply::pending(), Arc::<Mutex<Option<IpcDelivery>>>::default());
        let slot = Arc::clone(&job);
        let on_response = move |lent: Result<Option<LentJob>>| {
            let received =
                lent.and_then(|lent| lent.map(|lent| IpcDelivery::new(active, lent, is_for_handler)).transpose());
            result.complete(received.map(|received| *slot.lock() = received));
        };
        let mut state = self.state.lock();
        if state.is_released {
            return Ok(None); // the request would make the owner open the pool again
        }
        if !std::mem::replace(&mut state.is_used, true) {
            self.client.add_session_hook(self.this.clone());
            self.send_claims(Vec::new());
        }
        let request = TakeJob { pool: self.spec.clone(), is_for_handler, acquires_after_wait };
        let id = self.client.submit(&request, on_response)?;
        state.takes.insert(id);
        drop(state);
        if self.gate.is_closing() {
            self.client.cancel(id); // `close` may have missed it
        }
        Ok(Some(PendingTake { pool: self, id, reply: CompletionFuture::new(reply), job }))
    }

    /// Starts to track a delivery that has just arrived.
    pub(super) fn track(self: &Arc<Self>, claim: Claim, deadline: Instant) {
        let mut state = self.state.lock();
        if !state.is_released {
            state.jobs.insert(
                claim.delivery,
                RunningJob { claim, deadline, standing: DeliveryStanding::Acquired, is_returned: false },
            );
            self.watch_standings(&mut state);
        }
    }

    pub(super) fn on_renewed(&self, delivery: DeliveryNumber, deadline: Instant) {
        self.state.lock().jobs.entry(delivery).and_modify(|job| job.deadline = deadline);
    }

    fn send_claims(&self, claims: Vec<Claim>) {
        let (pool, claimed) = (self.this.clone(), Vec::from_iter(claims.iter().map(|claim| claim.delivery)));
        let on_response = move |gone: Result<Vec<DeliveryNumber>>| {
            // Without a session, no owner has answered, and the next one gets the claims.
            let Some(pool) = pool.upgrade().filter(|pool| gone.is_ok() || pool.client.session().is_some()) else {
                return;
            };
            let mut state = pool.state.lock();
            for delivery in gone.unwrap_or(claimed) {
                state.jobs.remove(&delivery);
            }
            drop(state);
            pool.watchers().wake_all();
        };
        let _ =
            self.client.submit(&ReclaimJobs { pool: self.spec.clone(), process: process_token(), claims }, on_response); // fails once it is closed
    }

    fn watch_standings(self: &Arc<Self>, state: &mut PoolState) {
        if state.watch.is_some() || state.is_released {
            return;
        }
        let pool = Arc::downgrade(self);
        let on_change = move |changes: Result<Vec<(DeliveryNumber, DeliveryStanding)>>| {
            let Some(pool) = pool.upgrade() else { return };
            let mut state = pool.state.lock();
            state.watch = None;
            let Ok(changes) = changes else { return }; // the next delivery or session starts another watch
            for (delivery, standing) in changes {
                state.jobs.entry(delivery).and_modify(|job| job.standing = standing);
            }
            pool.watch_standings(&mut state);
            drop(state);
            pool.watchers().wake_all();
        };
        state.watch = self.client.submit(&WatchJobs { pool: self.spec.clone() }, on_change).ok();
    }

    pub(super) fn standing_of(&self, delivery: DeliveryNumber) -> DeliveryStanding {
        if self.client.check_open().is_err() {
            return DeliveryStanding::Lost;
        }
        let state = self.state.lock();
        state.jobs.get(&delivery).filter(|_| !state.is_released).map_or(DeliveryStanding::Lost, |job| job.standing)
    }

    /// Leaves the return of a job to the next session, if the pool is closing and the owner is away, so that the close need not wait.
    pub(super) fn try_return_later(&self, delivery: DeliveryNumber) -> bool {
        let mut state = self.state.lock();
        let is_later = self.gate.is_closing() && self.client.session().is_none();
        state.jobs.entry(delivery).and_modify(|job| job.is_returned = is_later);
        is_later
    }

    /// Counts the end of a delivery as in flight until the result is dropped.
    pub(super) fn begin_end(active: ActiveDelivery, delivery: DeliveryNumber) -> EndInFlight {
        active.pool.state.lock().ends_in_flight += 1;
        EndInFlight(active, delivery)
    }

    /// Blocks until the owner has handled the ends of all deliveries so far.
    pub(in crate::queue) fn wait_for_ends(&self) {
        let mut state = self.state.lock();
        while 0 < state.ends_in_flight {
            self.ends_answered.wait(&mut state);
        }
    }

    /// Asks the owner to release the pool's jobs, unless it has none, and returns their number. If the owner is away, its next session
    /// asks for that.
    pub(in crate::queue) fn start_release(&self) -> Reply<u64> {
        if self.client.check_not_forked().is_err() {
            return Reply::ready(Ok(0));
        }
        let mut state = self.state.lock();
        let (watch, must_tell_owner) = (state.watch.take(), state.is_used && !state.is_released);
        state.is_released = true;
        let held = state.jobs.values().filter(|job| job.standing != DeliveryStanding::Lost).count();
        let interrupted = if must_tell_owner { held.saturating_sub(state.ends_in_flight) } else { 0 };
        drop(state);
        watch.inspect(|id| self.client.cancel(*id));
        self.watchers().wake_all();
        if must_tell_owner && self.client.session().is_some() && self.client.check_open().is_ok() {
            self.send_close()
        } else {
            Reply::ready(Ok(interrupted as u64))
        }
    }

    /// Releases the jobs like [`Pool::release_all`], without blocking the task.
    pub(in crate::queue) async fn release_all_async(&self) -> Result<u64> {
        let deadline = self.clock().instant() + RESPONSE_TIMEOUT;
        self.start_release().wait_async(self.deadlines(), deadline).await.unwrap_or(Ok(0))
    }

    /// The jobs stay tracked until the owner has answered, because the next one must release them otherwise.
    fn send_close(&self) -> Reply<u64> {
        let ((reply, result), pool) = (Reply::pending(), self.this.clone());
        let on_response = move |released| {
            pool.upgrade().inspect(|pool| pool.state.lock().jobs.clear());
            result.complete(released);
        };
        let submitted = self.client.submit(&ClosePool { pool: self.spec.number }, on_response);
        submitted.map_or_else(|error| Reply::ready(Err(error)), |_| reply)
    }
}

impl SessionHook for IpcPool {
    fn before_session(self: Arc<Self>) {
        let (mut state, now) = (self.state.lock(), SystemClock.instant());
        let renewed = |RunningJob { claim, deadline, standing, .. }: &RunningJob| Claim {
            time_left: deadline.saturating_duration_since(now),
            is_lost: *standing == DeliveryStanding::Lost,
            ..claim.clone()
        };
        let mut claims: Vec<_> = state.jobs.values().map(renewed).collect();
        claims.shared_sort_by_key(|claim| (claim.location, claim.is_lost)); // the owner reads their records in this order
        claims.chunks(CLAIMS_PER_REQUEST).for_each(|claims| self.send_claims(claims.to_vec()));
        if !state.is_released {
            state.jobs.retain(|&delivery, job| {
                let end = EndJob { delivery, end: None, result: None, waits_for_sync: false };
                !job.is_returned || self.client.submit(&end, |_| {}).is_err()
            });
        }
        match (claims.is_empty(), state.is_released) {
            (true, true) => {}
            (true, false) => self.send_claims(claims),
            (false, true) => drop(self.send_close()),
            (false, false) => self.watch_standings(&mut state),
        }
    }
}

/// Process ids repeat across containers, so this adds an address, which the system randomizes.
fn process_token() -> u64 {
    static ANCHOR: u8 = 0;
    (std::ptr::from_ref(&ANCHOR).addr() as u64).rotate_left(20) ^ u64::from(std::process::id())
}

/// The end of a delivery that the owner has not answered yet.
pub(super) struct EndInFlight(ActiveDelivery, DeliveryNumber);

impl Drop for EndInFlight {
    fn drop(&mut self) {
        let pool = &self.0.pool;
        let mut state = pool.state.lock();
        state.jobs.remove(&self.1);
        state.ends_in_flight -= 1;
        drop(state);
        pool.ends_answered.notify_all();
    }
}

impl Pool for IpcPool {
    fn group_name(&self) -> &str {
        &self.spec.queue
    }

    fn gate(&self) -> &PoolGate {
        &self.gate
    }

    fn check_open(&self) -> Result<()> {
        self.client.check_open()
    }

    fn clock(&self) -> &dyn Clock {
        &SystemClock
    }

    fn deadlines(&self) -> &Deadlines {
        self.client.deadlines()
    }

    fn watchers(&self) -> &Waiters {
        self.client.session_watchers()
    }

    fn wake_idle_workers(&self) {
        let takes = self.state.lock().takes.clone();
        for id in takes {
            self.client.cancel(id);
        }
    }

    fn release_all(&self) -> Result<u64> {
        self.start_release().wait_timeout(RESPONSE_TIMEOUT).unwrap_or(Ok(0))
    }
}

impl Drop for IpcPool {
    fn drop(&mut self) {
        self.start_release();
    }
}

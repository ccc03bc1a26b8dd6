//! A pool of workers that takes its jobs through the local socket.

use std::time::Duration;

use super::calls::{ClosePool, DeliveryNumber, LentJob, PoolSpec, TakeJob, WatchJobs};
use super::delivery::RemoteDelivery;
use crate::clock::{Clock, SystemClock};
use crate::collections::{HashMap, HashSet};
use crate::error::{ErrorKind, Result};
use crate::ipc::{CallId, Client};
use crate::queue::gate::PoolGate;
use crate::queue::source::Pool;
use crate::share::DeliveryStanding;
use crate::sync::{Arc, AtomicU64, Condvar, Mutex, Ordering};
use crate::wait::{Completion, CompletionFuture, Deadlines, Reply, Waiters, check_may_wait_for_replies};

/// How long a call with a timeout waits beyond it for a response that the owner can give at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(in crate::queue) struct RemotePool {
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
    /// The standing of each live delivery, as last reported by the owner.
    standings: HashMap<DeliveryNumber, DeliveryStanding>,
    /// The request that waits for a change of `standings`.
    watch: Option<CallId>,
    ends_in_flight: usize,
    /// Whether the owner may have opened its side of the pool.
    is_used: bool,
    is_released: bool,
}

/// An acquisition or a delivery, which closing the pool waits for.
#[derive(Debug)]
pub(super) struct ActiveDelivery(Arc<RemotePool>);

impl ActiveDelivery {
    pub(super) fn pool(&self) -> &Arc<RemotePool> {
        &self.0
    }
}

impl Drop for ActiveDelivery {
    fn drop(&mut self) {
        self.0.gate.leave();
    }
}

/// A request for a job. Dropping it cancels the request, and releases a job that was not claimed.
struct PendingTake<'a> {
    pool: &'a RemotePool,
    id: CallId,
    reply: CompletionFuture<Reply<()>>,
    job: Arc<Mutex<Option<RemoteDelivery>>>,
}

impl PendingTake<'_> {
    fn finish(&self, result: Result<()>) -> Result<Option<RemoteDelivery>> {
        match result {
            Err(error) if *error.kind() == ErrorKind::Wakeup => Ok(None),
            Err(error) => Err(error),
            Ok(()) => {
                let job = self.job.lock().take();
                // A close that began meanwhile may have returned already. Dropping the unclaimed job releases it.
                Ok(job.filter(|_| !self.pool.gate.is_closing()).map(RemoteDelivery::claim))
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

impl RemotePool {
    pub(in crate::queue) fn new(client: &Arc<Client>, queue: &Arc<str>) -> Arc<Self> {
        static POOLS_CREATED: AtomicU64 = AtomicU64::new(0);
        let number = POOLS_CREATED.fetch_add(1, Ordering::Relaxed);
        Arc::new(RemotePool {
            client: Arc::clone(client),
            spec: PoolSpec { number, queue: Arc::clone(queue), job_timeout: None },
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
    ) -> Result<Option<RemoteDelivery>> {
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
    pub(in crate::queue) async fn take_async(self: &Arc<Self>, is_for_handler: bool) -> Result<Option<RemoteDelivery>> {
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
        let active = ActiveDelivery(Arc::clone(self));
        if self.gate.is_closing() {
            return Ok(None);
        }
        let ((reply, result), job) = (Reply::pending(), Arc::<Mutex<Option<RemoteDelivery>>>::default());
        let slot = Arc::clone(&job);
        let on_response = move |lent: Result<Option<LentJob>>| {
            let received = lent.and_then(|lent| lent.map(|lent| RemoteDelivery::new(active, lent)).transpose());
            result.complete(received.map(|received| *slot.lock() = received));
        };
        let mut state = self.state.lock();
        if state.is_released {
            return Ok(None); // the request would make the owner open the pool again
        }
        let request = TakeJob { pool: self.spec.clone(), is_for_handler, acquires_after_wait };
        let id = self.client.submit(&request, on_response)?;
        state.is_used = true;
        state.takes.insert(id);
        drop(state);
        if self.gate.is_closing() {
            self.client.cancel(id); // `close` may have missed it
        }
        Ok(Some(PendingTake { pool: self, id, reply: CompletionFuture::new(reply), job }))
    }

    /// Starts to track the standing of a delivery that has just arrived.
    pub(super) fn track(self: &Arc<Self>, delivery: DeliveryNumber) {
        let mut state = self.state.lock();
        if !state.is_released {
            state.standings.insert(delivery, DeliveryStanding::Acquired);
            self.watch_standings(&mut state);
        }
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
            let Ok(changes) = changes else { return }; // the next delivery starts another watch
            for (delivery, standing) in changes {
                state.standings.entry(delivery).and_modify(|known| *known = standing);
            }
            pool.watch_standings(&mut state);
            drop(state);
            pool.watchers().wake_all();
        };
        state.watch = self.client.submit(&WatchJobs { pool: self.spec.clone() }, on_change).ok();
    }

    pub(super) fn standing_of(&self, delivery: DeliveryNumber) -> DeliveryStanding {
        self.state.lock().standings.get(&delivery).copied().unwrap_or(DeliveryStanding::Lost)
    }

    /// Stops tracking a delivery, and counts its end as in flight until the result is dropped.
    pub(super) fn begin_end(active: ActiveDelivery, delivery: DeliveryNumber) -> EndInFlight {
        let mut state = active.0.state.lock();
        state.standings.remove(&delivery);
        state.ends_in_flight += 1;
        drop(state);
        EndInFlight(active)
    }

    /// Blocks until the owner has handled the ends of all deliveries so far.
    pub(in crate::queue) fn wait_for_ends(&self) {
        let mut state = self.state.lock();
        while 0 < state.ends_in_flight {
            self.ends_answered.wait(&mut state);
        }
    }

    /// Asks the owner to release the pool's jobs, unless it has none.
    pub(in crate::queue) fn start_release(&self) -> Reply<u64> {
        if self.client.check_not_forked().is_err() {
            return Reply::ready(Ok(0));
        }
        let mut state = self.state.lock();
        state.standings.clear();
        let (watch, must_tell_owner) = (state.watch.take(), state.is_used && !state.is_released);
        state.is_released = true;
        drop(state);
        watch.inspect(|id| self.client.cancel(*id));
        self.watchers().wake_all();
        if must_tell_owner && self.client.session().is_some() && self.client.check_open().is_ok() {
            self.client.start(&ClosePool { pool: self.spec.number })
        } else {
            Reply::ready(Ok(0))
        }
    }
}

/// The end of a delivery that the owner has not answered yet.
pub(super) struct EndInFlight(ActiveDelivery);

impl Drop for EndInFlight {
    fn drop(&mut self) {
        let pool = self.0.pool();
        pool.state.lock().ends_in_flight -= 1;
        pool.ends_answered.notify_all();
    }
}

impl Pool for RemotePool {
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

impl Drop for RemotePool {
    fn drop(&mut self) {
        self.start_release();
    }
}

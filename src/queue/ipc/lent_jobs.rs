//! The owner's side of the workers of one session.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::calls::{
    ClosePool, DeliveryNumber, EndJob, LeaseTerms, LentJob, PoolSpec, ReclaimJobs, RenewJob, SetJobProgress, TakeJob,
    WatchJobs,
};
use crate::broker::Engine;
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind, Result};
use crate::queue::delivery::{check_progress_len, check_result_len};
use crate::queue::local::{LocalDelivery, WorkerPool};
use crate::queue::source::{Lease, Pool};
use crate::random::random_uuid;
use crate::share::attempts::Blame;
use crate::share::{AckAction, DeliveryStanding};
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering, Weak};
use crate::topic::check_topic_name;
use crate::wait::{Waiter, Waiters};

/// The largest number of open pools of a session.
const POOLS_MAX: usize = 1000;

/// The largest number of jobs that a session may hold.
const DELIVERIES_MAX: usize = 20_000;

/// The connected processes with workers, while any of their sessions lasts.
#[derive(Debug, Default)]
pub(crate) struct WorkerProcesses(Mutex<HashMap<u64, Weak<WorkerProcess>>>);

#[derive(Debug, Default)]
struct WorkerProcess {
    /// The number of sessions with workers that it has opened.
    sessions: AtomicUsize,
    /// Whether one of them was lost with jobs. The others end a moment later, and can get further jobs until then.
    has_crashed: AtomicBool,
}

impl WorkerProcesses {
    fn add_session(&self, process: u64) -> Arc<WorkerProcess> {
        let mut processes = self.0.lock();
        processes.retain(|_, known| 0 < known.strong_count());
        let known = processes.get(&process).and_then(Weak::upgrade).unwrap_or_default();
        processes.insert(process, Arc::downgrade(&known));
        known.sessions.fetch_add(1, Ordering::Relaxed);
        known
    }
}

/// The pools and deliveries that the owner keeps for one session. Dropping it ends the jobs as in a crash of their process.
#[derive(Debug)]
pub(crate) struct LentJobs {
    engine: Arc<Engine>,
    pools: RefCell<HashMap<u64, Arc<WorkerPool>>>,
    deliveries: RefCell<HashMap<DeliveryNumber, Lent>>,
    /// The pool of each job whose end has arrived, but still waits for the sync of its result.
    ending: RefCell<HashMap<DeliveryNumber, u64>>,
    /// Woken when a job leaves `ending`.
    end_waiters: Waiters,
    last_delivery: Cell<DeliveryNumber>,
    /// Set if the client claims its jobs from the next owner. Those of release 58814e4d do not.
    process: OnceCell<Arc<WorkerProcess>>,
    is_closed: Cell<bool>,
}

#[derive(Debug)]
struct Lent {
    delivery: LocalDelivery,
    pool: u64,
    /// The standing that the client knows.
    reported: DeliveryStanding,
    /// Whether its process had already crashed, so that the job cannot be the cause.
    follows_crash: bool,
}

impl LentJobs {
    pub(crate) fn new(engine: &Arc<Engine>) -> Rc<Self> {
        Rc::new(LentJobs {
            engine: Arc::clone(engine),
            pools: RefCell::default(),
            deliveries: RefCell::default(),
            ending: RefCell::default(),
            end_waiters: Waiters::default(),
            last_delivery: Cell::new(random_uuid().as_u64_pair().0),
            process: OnceCell::new(),
            is_closed: Cell::new(false),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deliveries.borrow().is_empty()
    }

    fn pool(&self, spec: &PoolSpec) -> Result<Arc<WorkerPool>> {
        if self.is_closed.get() {
            return Err(Error::closed());
        }
        if let Some(pool) = self.pools.borrow().get(&spec.number) {
            return Ok(Arc::clone(pool));
        }
        if POOLS_MAX <= self.pools.borrow().len() {
            return Err(Error::illegal_state(format!("a connection can work on at most {POOLS_MAX} queue handles")));
        }
        check_topic_name(&spec.queue)?;
        let member = self.engine.share_groups.join_queue(&spec.queue, None)?;
        member.subscribe(&[&spec.queue])?;
        let pool = WorkerPool::new(Arc::clone(&self.engine), member, None, self.reclaims());
        self.pools.borrow_mut().insert(spec.number, Arc::clone(&pool));
        Ok(pool)
    }

    pub(crate) async fn take(self: Rc<Self>, request: TakeJob) -> Result<Option<LentJob>> {
        if self.engine.config.is_borrowing() {
            // The tool is about to end, and the application may have been stopped so that no job runs.
            return std::future::pending().await;
        }
        let pool = self.pool(&request.pool)?;
        let taken = pool.take_for_other_process(request.is_for_handler, request.acquires_after_wait).await?;
        let Some(mut delivery) = taken else { return Ok(None) };
        if DELIVERIES_MAX <= self.deliveries.borrow().len() {
            delivery.release_on_drop();
            return Err(Error::illegal_state(format!("a connection can hold at most {DELIVERIES_MAX} jobs")));
        }
        Ok(Some(self.lend(delivery, request.pool.number)))
    }

    fn reclaims(&self) -> bool {
        self.process.get().is_some()
    }

    pub(crate) fn reclaim(&self, request: &ReclaimJobs, processes: &WorkerProcesses) -> Result<Vec<DeliveryNumber>> {
        self.process.get_or_init(|| processes.add_session(request.process));
        let mut gone = Vec::new();
        for claim in &request.claims {
            let is_acceptable =
                |known: &HashMap<_, _>| known.len() < DELIVERIES_MAX && !known.contains_key(&claim.delivery);
            let (pool, is_acceptable) = (self.pool(&request.pool)?, is_acceptable(&self.deliveries.borrow()));
            // A job whose record cannot be read is released by the end of the grace period.
            match is_acceptable.then(|| pool.reclaim(claim).ok().flatten()).flatten() {
                Some(delivery) => self.insert(claim.delivery, delivery, request.pool.number, false),
                None => gone.push(claim.delivery),
            }
        }
        Ok(gone)
    }

    fn lend(&self, delivery: LocalDelivery, pool: u64) -> LentJob {
        self.last_delivery.set(self.last_delivery.get().wrapping_add(1));
        let follows_crash = self.process.get().is_some_and(|process| process.has_crashed.load(Ordering::Acquire));
        let terms = LeaseTerms {
            delivery: self.last_delivery.get(),
            id: delivery.id(),
            priority: delivery.priority(),
            delivery_count: delivery.delivery_count(),
            time_left: self.time_left(&delivery),
            cancel_grace: delivery.cancel_grace(),
            max_result_bytes: self.engine.share_groups.job_limits(delivery.pool().group_name()).max_result_bytes,
            is_last_attempt: crate::ipc::Added(delivery.is_last_attempt()),
        };
        let record = delivery.record().to_stored();
        self.insert(terms.delivery, delivery, pool, follows_crash);
        LentJob { record, terms }
    }

    fn insert(&self, number: DeliveryNumber, delivery: LocalDelivery, pool: u64, follows_crash: bool) {
        let lent = Lent { delivery, pool, reported: DeliveryStanding::Acquired, follows_crash };
        self.deliveries.borrow_mut().insert(number, lent);
    }

    fn time_left(&self, delivery: &LocalDelivery) -> Duration {
        delivery.deadline().saturating_duration_since(self.engine.clock.instant())
    }

    pub(crate) async fn end(self: Rc<Self>, request: EndJob) -> Result<()> {
        let removed = self.deliveries.borrow_mut().remove(&request.delivery);
        let Lent { mut delivery, pool, .. } = removed.ok_or_else(unknown_delivery_error)?;
        delivery.release_on_drop();
        let Some(end) = request.end else { return Ok(()) };
        if let Some(result) = request.result {
            // The limit may have been lowered since the worker checked it. The job has succeeded either way.
            match delivery.max_result_bytes().and_then(|limit| check_result_len(&result, limit)) {
                Ok(()) => delivery.set_result(result),
                Err(error) => tracing::warn!("the result of job {} is not stored: {error}", delivery.id()),
            }
        }
        self.ending.borrow_mut().insert(request.delivery, pool);
        let mut ack = delivery.submit_async(end).await;
        self.ending.borrow_mut().remove(&request.delivery);
        self.end_waiters.wake_all();
        if request.waits_for_sync { ack.await } else { ack.try_wait().unwrap_or(Ok(())) }
    }

    pub(crate) fn renew(&self, request: &RenewJob) -> Result<Duration> {
        let deliveries = self.deliveries.borrow();
        let delivery = &deliveries.get(&request.delivery).ok_or_else(unknown_delivery_error)?.delivery;
        delivery.renew().map(|()| self.time_left(delivery))
    }

    pub(crate) fn set_progress(&self, request: SetJobProgress) -> Result<()> {
        check_progress_len(&request.text)?;
        let deliveries = self.deliveries.borrow();
        deliveries.get(&request.delivery).ok_or_else(unknown_delivery_error)?.delivery.set_progress(request.text)
    }

    pub(crate) async fn watch(self: Rc<Self>, request: WatchJobs) -> Result<Vec<(DeliveryNumber, DeliveryStanding)>> {
        let (pool, waiter) = (self.pool(&request.pool)?, Arc::<Waiter>::default());
        loop {
            let _registration = pool.watchers().register(&waiter);
            let changes = self.take_changed_standings(request.pool.number);
            if !changes.is_empty() {
                return Ok(changes);
            }
            waiter.woken().await;
        }
    }

    fn take_changed_standings(&self, pool: u64) -> Vec<(DeliveryNumber, DeliveryStanding)> {
        let mut deliveries = self.deliveries.borrow_mut();
        let changed = deliveries.iter_mut().filter(|(_, lent)| lent.pool == pool).filter_map(|(number, lent)| {
            let standing = lent.delivery.standing();
            (std::mem::replace(&mut lent.reported, standing) != standing).then_some((*number, standing))
        });
        changed.collect()
    }

    /// Releases the jobs of a pool that have not ended, and returns their number.
    pub(crate) async fn close_pool(self: Rc<Self>, request: ClosePool) -> Result<u64> {
        let Some(pool) = self.pools.borrow_mut().remove(&request.pool) else { return Ok(0) };
        pool.gate().begin_close();
        pool.wake_idle_workers();
        self.wait_for_ends(request.pool).await;
        let released = pool.release_all();
        self.release_where(&|lent| lent.pool == request.pool);
        released
    }

    async fn wait_for_ends(&self, pool: u64) {
        let waiter = Arc::<Waiter>::default();
        while self.ending.borrow().values().any(|ending| *ending == pool) {
            let _registration = self.end_waiters.register(&waiter);
            waiter.woken().await;
        }
    }

    /// Releases all jobs without counting their attempts, because the client is closing.
    pub(crate) fn close(&self) {
        // Stop lending first, so that no pending take of this session acquires a released job.
        self.is_closed.set(true);
        for pool in self.pools.borrow().values() {
            pool.gate().begin_close();
        }
        self.release_where(&|_| true);
    }

    /// Leaves the jobs to the client, or releases them if it cannot claim them from the next owner.
    pub(crate) fn close_for_shutdown(&self) {
        if self.reclaims() {
            self.deliveries.take().into_values().for_each(|lent| lent.delivery.leave_acquired());
        }
        self.close();
    }

    fn release_where(&self, is_selected: &dyn Fn(&Lent) -> bool) {
        let released: Vec<_> = self.deliveries.borrow_mut().extract_if(|_, lent| is_selected(lent)).collect();
        for (_, lent) in released {
            lent.delivery.abandon(AckAction::ReleaseUncounted);
        }
    }
}

impl Drop for LentJobs {
    fn drop(&mut self) {
        let judged = |lent: Lent| (lent.delivery.is_poison_suspect(), lent);
        let jobs: Vec<_> = self.deliveries.take().into_values().map(judged).collect();
        let process = self.process.get().filter(|_| !jobs.is_empty());
        process.inspect(|process| process.has_crashed.store(true, Ordering::Release));
        let has_other_sessions = process.is_some_and(|process| 1 < process.sessions.load(Ordering::Relaxed));
        let (is_alone, suspects) =
            (jobs.len() == 1 && !has_other_sessions, jobs.iter().filter(|(is_suspect, _)| *is_suspect).count());
        for (is_suspect, Lent { delivery, follows_crash, .. }) in jobs {
            let blame = if follows_crash {
                Blame::Unproven
            } else {
                Blame::of_connected_worker(is_alone, is_suspect, suspects)
            };
            delivery.abandon(AckAction::WorkerCrashed(blame));
        }
    }
}

fn unknown_delivery_error() -> Error {
    Error::new(ErrorKind::InvalidRecordState { offset: -1 })
}

//! Delivery of single records to a pool of workers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::delivery::Delivery;
use super::end::{End, IntoEnd, job_outcome_from_panic};
use super::exchange::{ExchangeSlot, JobExchanger};
use super::idle::IdleWorkers;
use super::signal::Registration;
use super::yielding::yield_periodically;
use crate::broker::Engine;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::share::{AcquireRequest, ShareMember, StagedAcquisition};
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering, fence};
use crate::wait::Waiter;

/// A source of records for a pool of workers. Each record is delivered to one of any number of threads and tasks, and
/// clones share the same pool. Created by [`ShareConsumer::into_deliveries`](super::ShareConsumer::into_deliveries). It
/// starts no threads.
///
/// ```
/// use std::thread;
/// use std::time::Duration;
/// use thalweg::queue::ShareConsumerConfig;
/// use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let broker = Broker::open(dir.path())?;
/// broker.create_topic("mails", 4, TopicConfig::new())?;
/// broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("mails", "to: ann"))?.wait()?;
///
/// let mut consumer = broker.share_consumer(ShareConsumerConfig::new().group_id("mail"))?;
/// consumer.subscribe(&["mails"])?;
/// let jobs = consumer.into_deliveries();
/// thread::scope(|scope| {
///     for _ in 0..8 {
///         let jobs = jobs.clone();
///         scope.spawn(move || {
///             jobs.work(|job| {
///                 assert_eq!(job.value(), b"to: ann");
///                 Ok::<_, std::io::Error>(()) // after an error, the job is retried later
///             })
///         });
///     }
///     while broker.share_group("mail")?.partitions.iter().any(|partition| partition.backlog != Some(0)) {
///         thread::sleep(Duration::from_millis(1));
///     }
///     jobs.close(Duration::from_secs(10))
/// })?;
/// # broker.close()
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Deliveries {
    pool: Arc<WorkerPool>,
}

/// The state that all workers of a [`Deliveries`] share.
#[derive(Debug)]
pub(super) struct WorkerPool {
    pub(super) engine: Arc<Engine>,
    share_member: Arc<ShareMember>,
    /// The acquisition lock duration, or `None` to use the job timeout in the queue's settings.
    lock_duration: Option<Duration>,
    idle_workers: IdleWorkers,
    exchanger: JobExchanger,
    /// Whether the worker pool is closing and delivers no more records. It is set once, before the idle workers are
    /// woken.
    is_closing: AtomicBool,
    /// The number of live [`Delivery`] values plus acquisitions in progress.
    active_deliveries: AtomicUsize,
    /// The `close` calls that wait for `active_deliveries` to reach zero.
    close_waiters: Mutex<Vec<Arc<Waiter>>>,
}

/// How long a worker sleeps after a retriable error.
pub(super) const ERROR_BACKOFF: Duration = Duration::from_millis(200);

impl WorkerPool {
    /// Returns the duration of a worker's acquisition lock.
    pub(super) fn lock_duration(&self) -> Duration {
        self.lock_duration.unwrap_or_else(|| self.share_member.group.job_timeout())
    }

    pub(super) fn group_name(&self) -> &str {
        self.share_member.group.name()
    }

    /// Returns how long an async handler may continue after its job was cancelled.
    pub(super) fn cancel_grace(&self) -> Duration {
        self.engine.share_groups.job_limits(self.group_name()).cancel_grace
    }

    fn acquire_request(&self, is_for_in_process_handler: bool) -> AcquireRequest {
        AcquireRequest {
            member_number: self.share_member.member_number,
            max_records: 1,
            max_bytes: usize::MAX,
            whole_batches: false,
            is_first_record_of_poll: true,
            lock_duration: self.lock_duration(),
            is_for_in_process_handler,
        }
    }

    /// Stages the acquisition of a handler's next job. Its previous delivery must still be active, so that a concurrent
    /// `close` waits for this acquisition.
    pub(super) fn stage_next_job(&self) -> Option<StagedAcquisition> {
        if self.is_closing() || self.engine.check_open().is_err() {
            return None;
        }
        self.share_member.try_stage_acquisition(self.acquire_request(true))
    }

    pub(super) fn on_delivery_ended(&self) {
        if self.active_deliveries.fetch_sub(1, Ordering::AcqRel) == 1 {
            let close_waiters = self.close_waiters.lock().clone();
            for closer in &close_waiters {
                closer.wake_catching_panic();
            }
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }
}

impl Deliveries {
    pub(super) fn new(engine: Arc<Engine>, member: Arc<ShareMember>, lock_duration: Option<Duration>) -> Self {
        let pool = WorkerPool {
            engine,
            share_member: member,
            lock_duration,
            idle_workers: IdleWorkers::default(),
            exchanger: JobExchanger::default(),
            is_closing: AtomicBool::new(false),
            active_deliveries: AtomicUsize::new(0),
            close_waiters: Mutex::default(),
        };
        Deliveries { pool: Arc::new(pool) }
    }

    /// Acquires the next record without waiting, or returns `None` if none is available.
    ///
    /// # Errors
    ///
    /// The same as [`take`](Deliveries::take).
    pub fn try_take(&self) -> Result<Option<Delivery>> {
        self.acquire(false)
    }

    /// Acquires one record. If `is_for_in_process_handler` is set, a record is skipped while a job handler is still
    /// processing an earlier delivery of it, or of another record with the same key.
    pub(super) fn acquire(&self, is_for_in_process_handler: bool) -> Result<Option<Delivery>> {
        self.pool.engine.check_open()?;
        // Increment `active_deliveries` before checking `is_closing`, so that a concurrent `close` also waits for this
        // acquisition.
        self.pool.active_deliveries.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        let request = self.pool.acquire_request(is_for_in_process_handler);
        let taken = if self.pool.is_closing() { Ok(None) } else { self.pool.share_member.acquire(request) };
        match taken {
            Ok(Some(acquired)) => Ok(Some(Delivery::new(&self.pool, acquired))),
            nothing => {
                self.pool.on_delivery_ended();
                nothing.map(|_| None)
            }
        }
    }

    /// Waits up to `timeout` for the next record and acquires it. Returns `None` if the timeout expires, and after
    /// [`close`](Deliveries::close).
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed) if the broker is closed. Also disk errors, because each delivery is recorded in
    /// the state log before it starts.
    pub fn take(&self, timeout: Duration) -> Result<Option<Delivery>> {
        self.acquire_within(timeout, false)
    }

    fn acquire_within(&self, timeout: Duration, is_for_in_process_handler: bool) -> Result<Option<Delivery>> {
        let clock = &self.pool.engine.clock;
        let deadline = clock.instant().checked_add(timeout);
        if let Some(delivery) = self.acquire(is_for_in_process_handler)? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let idle_entry = self.pool.idle_workers.register_idle_worker(&waiter);
        loop {
            let _watch = if idle_entry.is_first_idle_worker() {
                Some(self.pool.share_member.watch_for_available_records(&waiter)?)
            } else {
                None
            };
            let taken = self.acquire(is_for_in_process_handler)?;
            let is_timed_out = || deadline.is_some_and(|deadline| deadline <= clock.instant());
            if taken.is_some() || self.pool.is_closing() || is_timed_out() {
                return Ok(taken);
            }
            waiter.wait_until(deadline);
        }
    }

    /// Waits for the next record like [`take`](Deliveries::take), but asynchronously and without a timeout. Dropping
    /// the future cancels the wait and loses no record.
    ///
    /// A future that is not being polled does not delay other workers. Every few calls, the future yields to the runtime once even
    /// if a record is available, so that a loop does not starve other tasks.
    ///
    /// # Errors
    ///
    /// The same as [`take`](Deliveries::take).
    pub async fn take_async(&self) -> Result<Option<Delivery>> {
        yield_periodically().await;
        if let Some(delivery) = self.try_take()? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        loop {
            // An async task registers its own waiter instead of joining the queue of idle worker threads. Its future
            // may stop being polled at any time, so other workers must not depend on it to wake them.
            let _watch = self.pool.share_member.watch_for_available_records(&waiter)?;
            let taken = self.try_take()?;
            if taken.is_some() || self.pool.is_closing() {
                return Ok(taken);
            }
            waiter.woken().await;
        }
    }

    /// Waits for the next record for an async handler. Only the first of the `idle` workers waits on the log.
    pub(super) async fn take_for_async_handler(&self, idle: &IdleWorkers) -> Result<Option<Delivery>> {
        yield_periodically().await;
        if let Some(delivery) = self.acquire_for_async_handler().await? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let idle_entry = idle.register_idle_worker(&waiter);
        loop {
            if idle_entry.is_first_idle_worker() {
                if self.pool.share_member.must_resolve_subscription() {
                    let member = Arc::clone(&self.pool.share_member);
                    self.pool.engine.offload.run(move || member.prefetch()).await;
                }
                let _watch = self.pool.share_member.watch_for_available_records(&waiter)?;
                let taken = self.acquire_for_async_handler().await?;
                if taken.is_some() || self.pool.is_closing() {
                    return Ok(taken); // leaving the idle queue wakes the next worker
                }
                waiter.woken().await;
            } else {
                waiter.woken().await;
            }
        }
    }

    /// Acquires one record, on the timer thread if that may have to wait for the disk.
    async fn acquire_for_async_handler(&self) -> Result<Option<Delivery>> {
        self.pool.engine.check_open()?;
        if !self.pool.share_member.acquisition_may_block() {
            return self.acquire(true);
        }
        let this = self.clone();
        let acquire = move || {
            this.pool.share_member.prefetch();
            let mut taken = this.acquire(true)?;
            taken.iter_mut().for_each(Delivery::release_on_drop); // in case the task is dropped meanwhile
            Ok(taken)
        };
        self.pool.engine.offload.run(acquire).await
    }

    pub(super) async fn sleep(&self, time: Duration) {
        let (engine, waiter) = (&self.pool.engine, Arc::<Waiter>::default());
        let _ticket = engine.deadlines.add(engine.clock.instant() + time, &waiter);
        let watchers = self.pool.share_member.group.delivery_watchers(); // they are woken when the broker closes
        let _registration = Registration::new(watchers, &waiter);
        if engine.check_open().is_ok() {
            waiter.woken().await;
        }
    }

    /// Runs `handler` for each record on the calling thread, until [`close`](Deliveries::close) is called. Returning
    /// `Ok` or `()` accepts the record. After an error or a panic, the record is retried later. Return an
    /// [`End`](super::End) for other outcomes.
    ///
    /// The outcome is appended to the state log before the handler gets the next record. It is synced within a second,
    /// unless `share.coordinator.state.topic.durability` is `os`.
    ///
    /// A handler that exceeds the job timeout is logged. Until it returns, no other handler of this broker starts its
    /// record, or with `share.order=key` another record with its key. If it succeeds before the record is redelivered
    /// elsewhere, the record is accepted.
    ///
    /// # Errors
    ///
    /// The same as [`take`](Deliveries::take). Retriable errors, such as a full disk, are logged and do not stop the
    /// loop.
    pub fn work<E: IntoEnd>(&self, handler: impl FnMut(&Delivery) -> E) -> Result<()> {
        self.work_until(handler, Duration::MAX, || Ok(false))
    }

    /// Runs like [`work`](Deliveries::work), but also stops when `is_done` returns true. That is checked after each
    /// `idle_timeout` without a record.
    pub(super) fn work_until<E: IntoEnd>(
        &self,
        mut handler: impl FnMut(&Delivery) -> E,
        idle_timeout: Duration,
        is_done: impl Fn() -> Result<bool>,
    ) -> Result<()> {
        let (slot, mut next) = (ExchangeSlot::default(), None);
        loop {
            let mut job = match next.take() {
                Some(job) => job,
                None => match self.acquire_within(idle_timeout, true) {
                    Ok(Some(job)) => job,
                    Ok(None) if self.pool.is_closing() || is_done()? => return Ok(()),
                    Ok(None) => continue,
                    Err(error) if error.is_retriable() => {
                        tracing::warn!("a worker cannot acquire a record and will retry: {error}");
                        Arc::<Waiter>::default().wait_until(Some(self.pool.engine.clock.instant() + ERROR_BACKOFF));
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };
            let (action, _) = job.prepare_end(run_handler(&job, &mut handler)); // an error has failed the job, and is logged
            next = self.pool.exchanger.exchange(&self.pool, &slot, job, action);
        }
    }

    /// Stops delivering records, and waits up to `grace` for the workers to finish their current ones.
    ///
    /// Records that are still acquired after that are released without counting as an attempt, and their number is
    /// returned. Later acknowledgements of these records have no effect.
    ///
    /// # Errors
    ///
    /// A disk error, in which case the records are redelivered when their locks expire.
    pub fn close(&self, grace: Duration) -> Result<u64> {
        let waiter = self.begin_close();
        let deadline = self.pool.engine.clock.instant().checked_add(grace);
        while self.has_active_deliveries() && waiter.wait_until(deadline) {}
        self.finish_close(&waiter)
    }

    /// Closes the pool like [`close`](Deliveries::close), but waits without blocking the task. Dropping the future
    /// releases no records.
    ///
    /// # Errors
    ///
    /// The same as [`close`](Deliveries::close).
    pub async fn close_async(&self, grace: Duration) -> Result<u64> {
        let (waiter, engine) = (self.begin_close(), &self.pool.engine);
        let deadline = engine.clock.instant().checked_add(grace);
        let _ticket = deadline.map(|deadline| engine.deadlines.add(deadline, &waiter));
        while self.has_active_deliveries() && deadline.is_none_or(|deadline| engine.clock.instant() < deadline) {
            waiter.woken().await;
        }
        self.finish_close(&waiter)
    }

    /// Stops new deliveries. Returns a waiter that is woken when the last delivery has ended.
    fn begin_close(&self) -> Arc<Waiter> {
        let waiter = Arc::<Waiter>::default();
        self.pool.close_waiters.lock().push(Arc::clone(&waiter));
        self.pool.is_closing.store(true, Ordering::Release);
        fence(Ordering::SeqCst); // either this thread sees a worker's increment, or the worker sees `is_closing`
        self.pool.idle_workers.wake_all();
        self.pool.share_member.wake_watchers();
        self.pool.share_member.group.delivery_watchers().wake_all();
        waiter
    }

    fn has_active_deliveries(&self) -> bool {
        0 < self.pool.active_deliveries.load(Ordering::Acquire)
    }

    /// Releases the records that are still acquired, and leaves the group.
    fn finish_close(&self, waiter: &Arc<Waiter>) -> Result<u64> {
        self.pool.close_waiters.lock().retain(|closer| !Arc::ptr_eq(closer, waiter));
        if self.pool.engine.check_open().is_err() {
            return Ok(0); // the broker released them when it closed
        }
        let released = self.pool.share_member.release_all(false);
        self.pool.share_member.leave();
        released
    }
}

/// Calls a handler in the span of its job, and converts its return value or its panic to the job's outcome.
pub(super) fn run_handler<E: IntoEnd>(job: &Delivery, handler: impl FnOnce(&Delivery) -> E) -> End {
    let _entered = job.span().entered();
    catch_unwind(AssertUnwindSafe(|| handler(job).into_end())).unwrap_or_else(|panic| job_outcome_from_panic(&*panic))
}

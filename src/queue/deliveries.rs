//! Delivery of single records to a pool of workers.

use std::time::{Duration, Instant};

#[cfg(feature = "kafka")]
use super::cluster::ClusterPool;
use super::delivery::{Acquired, Delivery};
use super::end::{End, IntoEnd, catch_job_panic};
use super::ipc::IpcPool;
use super::local::{ExchangeSlot, IdleWorkers, WorkerPool};
use super::source::Pool;
use super::yielding::BusyWorker;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::HandlerScope;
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
pub struct Deliveries(pub(super) Source);

#[derive(Clone, Debug)]
pub(super) enum Source {
    Local(Arc<WorkerPool>),
    Ipc(Arc<IpcPool>),
    #[cfg(feature = "kafka")]
    Cluster(Arc<ClusterPool>),
}

/// How long a worker sleeps after a retriable error.
pub(super) const ERROR_BACKOFF: Duration = Duration::from_millis(200);

impl Deliveries {
    fn pool(&self) -> &dyn Pool {
        match &self.0 {
            Source::Local(pool) => &**pool,
            Source::Ipc(pool) => &**pool,
            #[cfg(feature = "kafka")]
            Source::Cluster(pool) => &**pool,
        }
    }

    /// Acquires the next record without waiting, or returns `None` if none is available.
    ///
    /// # Errors
    ///
    /// The same as [`take`](Deliveries::take).
    pub fn try_take(&self) -> Result<Option<Delivery>> {
        self.acquire(false)
    }

    /// Acquires one record without waiting. See [`WorkerPool::acquire`].
    pub(super) fn acquire(&self, is_for_handler: bool) -> Result<Option<Delivery>> {
        match &self.0 {
            Source::Local(pool) => Ok(pool.acquire(is_for_handler)?.map(Delivery::local)),
            _ => self.acquire_within(Duration::ZERO, is_for_handler),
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

    fn acquire_within(&self, timeout: Duration, is_for_handler: bool) -> Result<Option<Delivery>> {
        match &self.0 {
            Source::Local(pool) => Ok(pool.acquire_within(timeout, is_for_handler)?.map(Delivery::local)),
            Source::Ipc(pool) => Ok(pool.take(timeout, is_for_handler)?.map(Delivery::remote)),
            #[cfg(feature = "kafka")]
            Source::Cluster(pool) => Ok(pool.take(timeout, is_for_handler)?.map(Delivery::cluster)),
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
        match &self.0 {
            Source::Local(pool) => Ok(pool.take_async().await?.map(Delivery::local)),
            Source::Ipc(pool) => Ok(pool.take_async(false).await?.map(Delivery::remote)),
            #[cfg(feature = "kafka")]
            Source::Cluster(pool) => Ok(pool.take_async(false).await?.map(Delivery::cluster)),
        }
    }

    /// Waits for the next record for an async handler, which is one of the workers that share `idle`.
    pub(super) async fn take_for_async_handler(&self, idle: &IdleWorkers) -> Result<Option<Delivery>> {
        match &self.0 {
            Source::Local(pool) => Ok(pool.take_for_async_handler(idle).await?.map(Delivery::local)),
            Source::Ipc(pool) => Ok(pool.take_async(true).await?.map(Delivery::remote)),
            #[cfg(feature = "kafka")]
            Source::Cluster(pool) => Ok(pool.take_async(true).await?.map(Delivery::cluster)),
        }
    }

    pub(super) async fn sleep(&self, time: Duration) {
        let (pool, waiter) = (self.pool(), Arc::<Waiter>::default());
        let _ticket = pool.deadlines().add(pool.clock().instant() + time, &waiter);
        let _registration = pool.watchers().register(&waiter);
        if pool.check_open().is_ok() {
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
        let mut worker = BusyWorker::new();
        loop {
            let job = match next.take() {
                Some(job) => job,
                None => match self.acquire_within(idle_timeout, true) {
                    Ok(Some(job)) => job,
                    Ok(None) if self.pool().gate().is_closing() || is_done()? => return Ok(()),
                    Ok(None) => continue,
                    Err(error) if error.is_retriable() => {
                        tracing::warn!("a worker cannot acquire a record and will retry: {error}");
                        Arc::<Waiter>::default().wait_until(Some(self.pool().clock().instant() + ERROR_BACKOFF));
                        continue;
                    }
                    Err(error) => {
                        self.log_stop(&error);
                        return Err(error);
                    }
                },
            };
            let end = run_handler(&job, &mut handler);
            worker.on_job_ended();
            match (job.0, &self.0) {
                (Acquired::Local(job), Source::Local(pool)) => {
                    next = pool.exchange(&slot, job, end).map(|job| Delivery(Acquired::Local(job)))
                }
                (Acquired::Local(job), _) => job.end(end).detach(),
                #[cfg(feature = "kafka")]
                (Acquired::Cluster(job), _) => job.end(end).detach(),
                (Acquired::Ipc(job), _) => job.end(end, false).detach(),
            }
        }
    }

    /// Stops delivering records, and waits up to `grace` for the workers to finish their current ones.
    ///
    /// Records that are still acquired after that are released, and their number is returned. That counts as an attempt
    /// only for a handler that has exceeded its time limit. Later acknowledgements of these records have no effect.
    ///
    /// # Errors
    ///
    /// A disk error, in which case the records are redelivered when their locks expire.
    pub fn close(&self, grace: Duration) -> Result<u64> {
        Deliveries::close_all(std::slice::from_ref(self), grace)
    }

    /// Closes pools that have one clock, with one grace period for all.
    pub(super) fn close_all(pools: &[Deliveries], grace: Duration) -> Result<u64> {
        // Every pool stops taking jobs before the first wait, so that they share one grace period.
        let closing: Vec<_> = pools.iter().filter_map(|pool| pool.begin_close(grace)).collect();
        let mut released = Ok(0);
        for (deliveries, waiter, deadline) in closing {
            let pool = deliveries.pool();
            while pool.gate().has_active_deliveries() && waiter.wait_until(deadline) {}
            pool.gate().finish_close(&waiter);
            released = add_counts(released, pool.release_all());
        }
        released
    }

    /// Closes the pool like [`close`](Deliveries::close), but waits without blocking the task. Dropping the future
    /// releases no records.
    ///
    /// # Errors
    ///
    /// The same as [`close`](Deliveries::close).
    pub async fn close_async(&self, grace: Duration) -> Result<u64> {
        Deliveries::close_all_async(std::slice::from_ref(self), grace).await
    }

    pub(super) async fn close_all_async(pools: &[Deliveries], grace: Duration) -> Result<u64> {
        // Every pool stops taking jobs before the first wait, so that they share one grace period.
        let closing: Vec<_> = pools.iter().filter_map(|pool| pool.begin_close(grace)).collect();
        let mut released = Ok(0);
        for (deliveries, waiter, deadline) in closing {
            let pool = deliveries.pool();
            let _ticket = deadline.map(|deadline| pool.deadlines().add(deadline, &waiter));
            while pool.gate().has_active_deliveries()
                && deadline.is_none_or(|deadline| pool.clock().instant() < deadline)
            {
                waiter.woken().await;
            }
            pool.gate().finish_close(&waiter);
            let count = match &deliveries.0 {
                Source::Local(pool) => pool.release_all_in_task(),
                Source::Ipc(pool) => pool.release_all_async().await,
                #[cfg(feature = "kafka")]
                Source::Cluster(pool) => pool.release_all_async().await,
            };
            released = add_counts(released, count);
        }
        released
    }

    /// Returns whether a record was ever asked for.
    pub(super) fn is_used(&self) -> bool {
        self.pool().gate().is_used()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.pool().gate().is_closing()
    }

    /// Logs the error that ends the workers, because a service may await them only at its shutdown.
    pub(super) fn log_stop(&self, error: &Error) {
        if !self.is_closing() {
            tracing::warn!(queue = self.pool().group_name(), "the workers stop: {error}");
        }
    }

    /// Stops new deliveries. Returns `self`, a waiter that is woken when the last delivery has ended, and the end of
    /// the grace period. Returns `None` if the workers belong to the parent of this process.
    fn begin_close(&self, grace: Duration) -> Option<(&Self, Arc<Waiter>, Option<Instant>)> {
        if matches!(&self.0, Source::Ipc(pool) if pool.client().check_not_forked().is_err()) {
            return None;
        }
        let pool = self.pool();
        let waiter = pool.gate().begin_close();
        pool.wake_idle_workers();
        pool.watchers().wake_all();
        Some((self, waiter, pool.clock().instant().checked_add(grace)))
    }
}

fn add_counts(first: Result<u64>, second: Result<u64>) -> Result<u64> {
    Ok(first? + second?)
}

/// Calls a handler in the span of its job, and converts its return value or its panic to the job's outcome.
pub(super) fn run_handler<E: IntoEnd>(job: &Delivery, handler: impl FnOnce(&Delivery) -> E) -> End {
    // The span's subscriber can panic too. That would abort the process while the handler's panic is unwinding.
    let in_span = || job.span().in_scope(|| catch_job_panic(|| handler(job).into_end()));
    let mut scope = HandlerScope::default();
    let (Ok(Ok(end) | Err(end)) | Err(end)) = scope.enter(|| catch_job_panic(in_span));
    end.with_refusal_in(scope)
}

//! Records one by one, for a pool of workers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::delivery::Delivery;
use super::end::{IntoEnd, of_panic};
use super::idle::Idle;
use super::yielding::yield_periodically;
use crate::broker::Engine;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::share::{ShareMember, Want};
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering, fence};
use crate::wait::Waiter;

/// Hands out records one by one to any number of threads and tasks: clones share them. Made by
/// [`ShareConsumer::into_deliveries`](super::ShareConsumer::into_deliveries). It starts no threads.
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
///                 Ok::<_, std::io::Error>(()) // an error has it tried again later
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
    pool: Arc<Pool>,
}

/// What the workers share.
#[derive(Debug)]
pub(super) struct Pool {
    engine: Arc<Engine>,
    member: Arc<ShareMember>,
    /// `None` if the time limit follows the settings of the queue.
    lock: Option<Duration>,
    idle: Idle,
    /// Whether nothing more is handed out. Set once, before everybody is woken.
    is_closing: AtomicBool,
    /// Deliveries that have not ended.
    in_hand: AtomicUsize,
    /// Who waits for them to end.
    closers: Mutex<Vec<Arc<Waiter>>>,
}

/// The pause of a worker that met an error which can pass.
const PAUSE: Duration = Duration::from_millis(200);

impl Pool {
    /// How long a worker may have a record.
    pub(super) fn lock(&self) -> Duration {
        self.lock.unwrap_or_else(|| self.member.group.job_time_limit())
    }

    pub(super) fn note_end(&self) {
        if self.in_hand.fetch_sub(1, Ordering::AcqRel) == 1 {
            let closers = self.closers.lock().clone();
            closers.iter().for_each(|closer| closer.wake_among_others());
        }
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }
}

impl Deliveries {
    pub(super) fn new(engine: Arc<Engine>, member: Arc<ShareMember>, lock: Option<Duration>) -> Self {
        let pool = Pool {
            engine,
            member,
            lock,
            idle: Idle::default(),
            is_closing: AtomicBool::new(false),
            in_hand: AtomicUsize::new(0),
            closers: Mutex::default(),
        };
        Deliveries { pool: Arc::new(pool) }
    }

    /// The next record, if there is one now.
    ///
    /// # Errors
    ///
    /// As [`take`](Deliveries::take).
    pub fn try_take(&self) -> Result<Option<Delivery>> {
        self.acquire(false)
    }

    /// Acquires one record. With `has_handler`, it skips records that conflict with a handler that is still running.
    fn acquire(&self, has_handler: bool) -> Result<Option<Delivery>> {
        self.pool.engine.check_open()?;
        // Counted before it is known: whoever closes waits for those who are just taking one.
        self.pool.in_hand.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        let want = Want {
            member: self.pool.member.number,
            count: 1,
            bytes: usize::MAX,
            is_whole: false,
            is_first: true,
            lock: self.pool.lock(),
            has_handler,
        };
        let taken = if self.pool.is_closing() { Ok(None) } else { self.pool.member.acquire(want) };
        match taken {
            Ok(Some(acquired)) => Ok(Some(Delivery::new(&self.pool, acquired))),
            nothing => {
                self.pool.note_end();
                nothing.map(|_| None)
            }
        }
    }

    /// The next record, as soon as there is one; `None` after `timeout`, and once [`close`](Deliveries::close) was called.
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed) after the broker's close, and what the disk answers: each delivery is written down before it
    /// begins.
    pub fn take(&self, timeout: Duration) -> Result<Option<Delivery>> {
        self.acquire_within(timeout, false)
    }

    fn acquire_within(&self, timeout: Duration, has_handler: bool) -> Result<Option<Delivery>> {
        let clock = &self.pool.engine.clock;
        let deadline = clock.instant().checked_add(timeout);
        if let Some(delivery) = self.acquire(has_handler)? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let place = self.pool.idle.enter(&waiter);
        loop {
            let _watch = if place.is_first() { Some(self.pool.member.watch(&waiter)?) } else { None };
            let taken = self.acquire(has_handler)?;
            let is_over = || deadline.is_some_and(|deadline| deadline <= clock.instant());
            if taken.is_some() || self.pool.is_closing() || is_over() {
                return Ok(taken);
            }
            waiter.wait_until(deadline);
        }
    }

    /// As [`take`](Deliveries::take) without a limit, for asynchronous code: the task is not blocked while it waits. Dropping the
    /// future ends the wait, and no record is lost by it.
    ///
    /// A future that is not being polled does not delay other workers. Every few calls, the future yields to the runtime once even
    /// if a record is available, so that a loop does not starve other tasks.
    ///
    /// # Errors
    ///
    /// As [`take`](Deliveries::take).
    pub async fn take_async(&self) -> Result<Option<Delivery>> {
        yield_periodically().await;
        if let Some(delivery) = self.try_take()? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        loop {
            // A task may stop polling at any time, so it watches for itself and never on behalf of other workers.
            let _watch = self.pool.member.watch(&waiter)?;
            let taken = self.try_take()?;
            if taken.is_some() || self.pool.is_closing() {
                return Ok(taken);
            }
            waiter.woken().await;
        }
    }

    /// Takes records and handles them on the calling thread, until [`close`](Deliveries::close). A handler that returns `Ok` or
    /// nothing accepts the record. An error or a panic has it tried again later; [`End`](super::End) says everything else.
    ///
    /// What the handler says is in the log before it gets the next record, and is synced within a second.
    ///
    /// A handler that exceeds its time limit is logged. Until it returns, no other handler of this broker starts its record, or
    /// with `share.order=key` another record with its key. If it succeeds before the record is delivered elsewhere, the record is
    /// done.
    ///
    /// # Errors
    ///
    /// As [`take`](Deliveries::take). It goes on after what can pass, such as a full disk.
    pub fn work<E: IntoEnd>(&self, handler: impl FnMut(&Delivery) -> E) -> Result<()> {
        self.work_until(handler, Duration::MAX, || Ok(false))
    }

    /// The same, until `is_over` as well, which is asked after each `pause` without a record.
    pub(super) fn work_until<E: IntoEnd>(
        &self,
        mut handler: impl FnMut(&Delivery) -> E,
        pause: Duration,
        is_over: impl Fn() -> Result<bool>,
    ) -> Result<()> {
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => job,
                None => match self.acquire_within(pause, true) {
                    Ok(Some(job)) => job,
                    Ok(None) if self.pool.is_closing() || is_over()? => return Ok(()),
                    Ok(None) => continue,
                    Err(error) if error.is_retriable() => {
                        tracing::warn!("a worker goes on after an error: {error}");
                        Arc::<Waiter>::default().wait_until(Some(self.pool.engine.clock.instant() + PAUSE));
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };
            let end = match catch_unwind(AssertUnwindSafe(|| handler(&job).into_end())) {
                Ok(end) => end,
                Err(panic) => of_panic(&*panic),
            };
            let write = job.end_later(end);
            next = self.acquire(true).unwrap_or(None); // an error comes again
            write(); // with the next one, if that is of the same partition
        }
    }

    /// Hands out nothing more, and waits for the records that workers have. What they still have after `grace` is given back,
    /// without counting as a try, and their number returned: what they say of these records later has no effect.
    ///
    /// # Errors
    ///
    /// What the disk answers: then the records come again when their time is over.
    pub fn close(&self, grace: Duration) -> Result<u64> {
        let waiter = self.begin_close();
        let deadline = self.pool.engine.clock.instant().checked_add(grace);
        while self.has_some_in_hand() && waiter.wait_until(deadline) {}
        self.end_close(&waiter)
    }

    /// As [`close`](Deliveries::close), for asynchronous code: the task is not blocked while it waits. Dropping the future
    /// gives nothing back.
    ///
    /// # Errors
    ///
    /// As [`close`](Deliveries::close).
    pub async fn close_async(&self, grace: Duration) -> Result<u64> {
        let (waiter, engine) = (self.begin_close(), &self.pool.engine);
        let deadline = engine.clock.instant().checked_add(grace);
        let _ticket = deadline.map(|deadline| engine.deadlines.add(deadline, &waiter));
        while self.has_some_in_hand() && deadline.is_none_or(|deadline| engine.clock.instant() < deadline) {
            waiter.woken().await;
        }
        self.end_close(&waiter)
    }

    /// Lets nothing more be handed out. Returns who is woken when the last delivery has ended.
    fn begin_close(&self) -> Arc<Waiter> {
        let waiter = Arc::<Waiter>::default();
        self.pool.closers.lock().push(Arc::clone(&waiter));
        self.pool.is_closing.store(true, Ordering::Release);
        fence(Ordering::SeqCst); // either this thread sees who is just taking a record, or they see that it closes
        self.pool.idle.wake_all();
        self.pool.member.wake_watchers();
        waiter
    }

    fn has_some_in_hand(&self) -> bool {
        0 < self.pool.in_hand.load(Ordering::Acquire)
    }

    /// Gives back what somebody still has.
    fn end_close(&self, waiter: &Arc<Waiter>) -> Result<u64> {
        self.pool.closers.lock().retain(|closer| !Arc::ptr_eq(closer, waiter));
        if self.pool.engine.check_open().is_err() {
            return Ok(0); // the broker has
        }
        let given_back = self.pool.member.give_back(false);
        self.pool.member.leave();
        given_back
    }
}

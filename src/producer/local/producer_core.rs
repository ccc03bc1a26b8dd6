//! The state of a local producer, and its timer tasks.

use std::time::{Duration, Instant};

use super::accumulator::PartitionQueue;
use super::cached_clock;
use super::memory::BufferPool;
use super::missing_topics::MissingTopics;
use super::topic_queues::QueuesByTopic;
use super::transaction_manager::{TransactionManager, TxnNumber};
use super::unsynced_queues::UnsyncedQueues;
use crate::broker::Engine;
use crate::config::{DEFAULT_LINGER, ProducerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::interceptors::Interceptors;
use crate::producer::stats::ProducerCounters;
use crate::random::random_u64;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, OnceLock, Ordering, Weak};
use crate::types::Timestamp;
use crate::wait::{DueQueue, TimerTask};

/// The state of a local producer, shared with its partition queues, futures and timer tasks.
#[derive(Debug)]
pub(in crate::producer) struct ProducerCore {
    pub(super) weak_self: Weak<ProducerCore>,
    /// An id that is unique among the producers of this process.
    pub(in crate::producer) number: u64,
    pub(in crate::producer) engine: Arc<Engine>,
    pub(in crate::producer) config: ProducerConfig,
    pub(in crate::producer) memory: BufferPool,
    pub(in crate::producer) stats: ProducerCounters,
    pub(super) created_at: Instant,
    pub(super) linger_schedule: LingerSchedule,
    pub(super) expiry: Arc<DeliveryTimeoutTask>,
    pub(in crate::producer) queues: QueuesByTopic,
    pub(super) unsynced: UnsyncedQueues,
    pub(in crate::producer) interceptors: Interceptors,
    pub(super) missing: MissingTopics,
    /// The name of the queue whose handle owns this producer, if one does.
    pub(in crate::producer) queue: OnceLock<String>,
    /// Whether the engine's clock is the system clock, whose time can be cached.
    has_system_clock: bool,
    producer_id: OnceLock<i64>,
    pub(in crate::producer) transactional: Option<TransactionManager>,
    /// Whether `send` needs further checks, because the producer is closed or transactional. One flag covers both
    /// cases, so that a normal send needs only one atomic load. `close` sets it after setting `closed`.
    needs_send_check: AtomicBool,
    /// Set by `close`. A concurrent `send` that still reads `false` is treated as having happened before the close.
    closed: AtomicBool,
}

/// See [`ProducerCore::prompt_batch_deadline`].
const DEADLINE_GRID_NANOS: u32 = 1_000_000;

static NEXT_PRODUCER_NUMBER: AtomicU64 = AtomicU64::new(1);

impl ProducerCore {
    pub(in crate::producer) fn new(engine: Arc<Engine>, config: ProducerConfig) -> Arc<Self> {
        let limit = crate::producer::record_limits::buffer_bytes_max(&config);
        Arc::new_cyclic(|this| ProducerCore {
            weak_self: Weak::clone(this),
            number: NEXT_PRODUCER_NUMBER.fetch_add(1, Ordering::Relaxed),
            memory: BufferPool::new(limit),
            stats: ProducerCounters::default(),
            created_at: engine.clock.instant(),
            linger_schedule: LingerSchedule::default(),
            expiry: Arc::new(DeliveryTimeoutTask { core: Weak::clone(this), is_scheduled: AtomicBool::new(false) }),
            queues: QueuesByTopic::default(),
            unsynced: UnsyncedQueues::default(),
            interceptors: Interceptors::new(&config),
            missing: MissingTopics::default(),
            queue: OnceLock::new(),
            has_system_clock: engine.clock.is_system_clock(),
            producer_id: OnceLock::new(),
            transactional: config.get_transactional_id().map(TransactionManager::new),
            needs_send_check: AtomicBool::new(config.get_transactional_id().is_some()),
            closed: AtomicBool::new(false),
            engine,
            config,
        })
    }

    /// Returns the producer's name for log messages.
    pub(in crate::producer) fn name(&self) -> String {
        match self.config.get_client_id() {
            "" => format!("producer-{}", self.number),
            id => id.to_owned(),
        }
    }

    pub(in crate::producer) fn check_open(&self) -> Result<()> {
        self.engine.check_open()?;
        if self.closed.load(Ordering::Acquire) { Err(Error::closed()) } else { Ok(()) }
    }

    /// Returns the time for the timestamps of records.
    #[inline(always)]
    pub(in crate::producer) fn now(&self) -> Timestamp {
        let cached = if self.has_system_clock { cached_clock::cached_system_time() } else { None };
        match cached {
            Some(now) => now,
            None => cached_clock::read_and_cache(&*self.engine.clock),
        }
    }

    /// Like [`check_open`](ProducerCore::check_open), but a transactional producer also needs an open transaction, which is
    /// returned.
    #[inline(always)]
    pub(super) fn check_can_send(&self) -> Result<TxnNumber> {
        self.engine.check_open()?;
        if self.needs_send_check.load(Ordering::Acquire) { self.check_can_send_slow_path() } else { Ok(None) }
    }

    #[cold]
    fn check_can_send_slow_path(&self) -> Result<TxnNumber> {
        self.check_open()?;
        self.transactional.as_ref().map_or(Ok(None), TransactionManager::check_can_send)
    }

    /// Returns whether the transaction in which a send started has stopped accepting records.
    pub(in crate::producer) fn has_transaction_ended(&self, txn: TxnNumber) -> bool {
        txn.is_some() && self.transactional.as_ref().is_some_and(|transactional| transactional.has_ended(txn))
    }

    /// Fails the transaction of a record that was rejected before it reached a batch. See
    /// [`TransactionManager::on_record_rejected`].
    #[cold]
    pub(super) fn on_record_rejected(&self, txn: TxnNumber, error: &Error) -> Result<()> {
        self.transactional.as_ref().map_or(Ok(()), |transactional| transactional.on_record_rejected(txn, error))
    }

    /// Fails the current transaction, if there is one, because one of its records failed.
    #[cold]
    pub(super) fn on_record_failed(&self, error: &Error) {
        if let Some(transactional) = &self.transactional {
            transactional.record_failure(error);
        }
    }

    /// Tells the coordinator to abort the open transaction, if there is one.
    pub(super) fn abandon_transaction(&self) {
        if let Some(transactional) = &self.transactional {
            transactional.notify_coordinator_of_shutdown(self);
        }
    }

    /// Stops accepting records. Returns whether the producer was open.
    pub(in crate::producer) fn close(&self) -> bool {
        let was_open = !self.closed.swap(true, Ordering::AcqRel);
        self.needs_send_check.store(true, Ordering::Release);
        was_open
    }

    /// Returns the interval between checks for batches that have exceeded `delivery.timeout.ms`.
    pub(super) fn expiry_check_interval(&self) -> Duration {
        (self.config.get_delivery_timeout() / 8).clamp(Duration::from_millis(10), EXPIRY_CHECK_INTERVAL_MAX)
    }

    /// Returns whether the broker is closing. Remaining batches must then be written or failed immediately, because the
    /// timers will stop.
    pub(super) fn is_broker_closing(&self) -> bool {
        self.engine.check_open().is_err()
    }

    /// Returns the latest time at which a batch that waits for the next sync is written. It is rounded down to a grid, so that the
    /// batches of many partitions share a wake-up of the linger timer.
    pub(super) fn prompt_batch_deadline(&self, opened: Instant) -> Instant {
        let since_grid = opened.saturating_duration_since(self.created_at).subsec_nanos() % DEADLINE_GRID_NANOS;
        opened + (DEFAULT_LINGER - Duration::from_nanos(since_grid.into()))
    }

    /// Returns the idempotent producer id, and allocates it on first use.
    pub(super) fn producer_id(&self) -> Result<i64> {
        if let Some(id) = self.producer_id.get() {
            return Ok(*id);
        }
        let id = self.new_producer_id()?;
        Ok(*self.producer_id.get_or_init(|| id)) // if another thread won the race, its id is used
    }

    /// Allocates a producer id that has never been used.
    pub(super) fn new_producer_id(&self) -> Result<i64> {
        self.engine.producer_ids.next()
    }

    /// Returns the timeout error for a batch whose writes failed with `cause` until `delivery.timeout.ms` expired.
    #[cold]
    pub(super) fn delivery_timeout_error(&self, cause: &Error) -> Error {
        let what = format!("the batch could not be written within {:?}", self.config.get_delivery_timeout());
        Error::timeout(what).caused_by(cause.clone())
    }

    /// Returns when to retry a batch that was opened at `batch_opened_at`, has been retried `attempts` times and has now failed
    /// with `error`. Returns `None` if it must not be retried, and a timeout error if `delivery.timeout.ms` has
    /// expired.
    pub(super) fn next_retry_at(
        &self,
        error: &Error,
        attempts: u32,
        batch_opened_at: Instant,
        now: Instant,
    ) -> Option<Result<Instant>> {
        let is_transient = error.is_transient_io() || *error.kind() == ErrorKind::StorageFull;
        if !is_transient || self.config.get_retries() <= attempts || self.is_broker_closing() {
            return None;
        }
        let expires_at = batch_opened_at + self.config.get_delivery_timeout();
        if expires_at <= now {
            return Some(Err(self.delivery_timeout_error(error)));
        }
        let (first, longest) = self.config.initial_and_max_retry_backoff();
        let backoff = first.saturating_mul(1 << attempts.min(20)).min(longest);
        Some(Ok((now + backoff.mul_f64(jitter())).min(expires_at)))
    }
}

/// Returns a random factor from 0.8 to 1.2, as in Kafka's `ExponentialBackoff`.
fn jitter() -> f64 {
    let random = random_u64() % 1000;
    0.8 + random as f64 * 0.0004
}

impl TimerTask for ProducerCore {
    /// Writes the batches whose linger time has expired, or all batches if the broker is closing. Fails the batches of
    /// deleted topics.
    fn run(&self, now: Instant) -> Option<Instant> {
        self.queues.drop_queues_of_deleted_topics(self);
        if self.is_broker_closing() {
            self.memory.wake_all(); // blocked senders must see that the broker is closing
            for queue in self.queues.all() {
                queue.write_due_batches(self, now);
            }
            self.memory.wake_all(); // waiting senders cannot count on memory being released
            self.abandon_transaction();
            return None;
        }
        while let Some(queue) = self.linger_schedule.pop_due_queue(now) {
            queue.write_due_batches(self, now);
        }
        self.linger_schedule.next_deadline()
    }
}

/// The timer task that fails batches after `delivery.timeout.ms`. It is separate from the linger task, so that it runs
/// even while every writing thread is blocked on the disk.
#[derive(Debug)]
pub(in crate::producer) struct DeliveryTimeoutTask {
    core: Weak<ProducerCore>,
    /// Whether the task is scheduled. Set when a batch is opened, and cleared when no incomplete batch remains.
    is_scheduled: AtomicBool,
}

/// Maximum interval between checks for expired batches.
const EXPIRY_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl DeliveryTimeoutTask {
    /// Schedules the task, if necessary, because a batch was opened at `now`.
    pub(super) fn on_batch_opened(&self, core: &ProducerCore, now: Instant) {
        if !self.is_scheduled.swap(true, Ordering::AcqRel) {
            core.engine.timer.wake_at(self, now + core.expiry_check_interval());
        }
    }
}

impl TimerTask for DeliveryTimeoutTask {
    fn run(&self, now: Instant) -> Option<Instant> {
        let core = self.core.upgrade()?;
        if !self.is_scheduled.swap(false, Ordering::AcqRel) {
            return None;
        }
        let has_incomplete = core
            .queues
            .all()
            .iter()
            .map(|queue| queue.fail_expired_batches(&core, now))
            .fold(false, |all, one| all | one);
        if !has_incomplete {
            return None; // opening the next batch schedules the task again
        }
        self.is_scheduled.store(true, Ordering::Release);
        Some(now + core.expiry_check_interval())
    }
}

/// The partition queues that the linger timer must visit, ordered by due time.
#[derive(Debug, Default)]
pub(in crate::producer) struct LingerSchedule(Mutex<DueQueue<Arc<PartitionQueue>>>);

impl LingerSchedule {
    /// Schedules the linger timer to visit `queue` at `at`.
    pub(in crate::producer) fn add(&self, at: Instant, queue: &Arc<PartitionQueue>, core: &ProducerCore) {
        let is_next = self.0.lock().add(at, Arc::clone(queue));
        if is_next {
            core.engine.linger_timer.wake_at(core, at);
        }
    }

    fn pop_due_queue(&self, now: Instant) -> Option<Arc<PartitionQueue>> {
        self.0.lock().pop_if_due(now)
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.0.lock().next_due_time()
    }
}

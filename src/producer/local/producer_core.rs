//! The state of a local producer, and its timer tasks.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::accumulator::PartitionQueue;
use super::memory::Memory;
use super::missing_topics::MissingTopics;
use super::topic_queues::TopicQueues;
use super::transaction_manager::{SentIn, Transactional};
use crate::broker::Engine;
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::producer::interceptors::Interceptors;
use crate::producer::stats::Counters;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, OnceLock, Ordering, Weak};
use crate::wait::{Agenda, Task};

/// The state of a local producer, shared with its partition queues, futures and timer tasks.
#[derive(Debug)]
pub(in crate::producer) struct Shared {
    this: Weak<Shared>,
    /// An id that is unique among the producers of this process.
    pub(in crate::producer) number: u64,
    pub(in crate::producer) engine: Arc<Engine>,
    pub(in crate::producer) config: ProducerConfig,
    pub(in crate::producer) memory: Memory,
    pub(in crate::producer) stats: Counters,
    pub(super) dues: Dues,
    pub(super) expiry: Arc<Expiry>,
    pub(in crate::producer) queues: TopicQueues,
    pub(in crate::producer) interceptors: Interceptors,
    pub(super) missing: MissingTopics,
    producer_id: OnceLock<i64>,
    pub(in crate::producer) transactional: Option<Transactional>,
    /// Whether the producer is closed or transactional, so that the common case needs only one load per record. Set
    /// after `closed`.
    may_refuse: AtomicBool,
    /// Set by `close`. A concurrent `send` that does not see it yet counts as having come first.
    closed: AtomicBool,
}

static NUMBERS: AtomicU64 = AtomicU64::new(1);

impl Shared {
    pub(in crate::producer) fn new(engine: Arc<Engine>, config: ProducerConfig) -> Arc<Self> {
        let limit = usize::try_from(config.get_buffer_memory()).unwrap_or(usize::MAX);
        Arc::new_cyclic(|this| Shared {
            this: Weak::clone(this),
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            memory: Memory::new(limit),
            stats: Counters::new(engine.clock.instant()),
            dues: Dues::default(),
            expiry: Arc::new(Expiry { shared: Weak::clone(this), is_awaited: AtomicBool::new(false) }),
            queues: TopicQueues::default(),
            interceptors: Interceptors::new(&config),
            missing: MissingTopics::default(),
            producer_id: OnceLock::new(),
            transactional: config.get_transactional_id().map(Transactional::new),
            may_refuse: AtomicBool::new(config.get_transactional_id().is_some()),
            closed: AtomicBool::new(false),
            engine,
            config,
        })
    }

    pub(super) fn this(&self) -> Weak<Shared> {
        Weak::clone(&self.this)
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
        if self.closed.load(Ordering::Acquire) { Err(Error::new(ErrorKind::Closed)) } else { Ok(()) }
    }

    /// Like [`check_open`](Shared::check_open), but a transactional producer also needs an open transaction, which is
    /// returned.
    #[inline]
    pub(super) fn check_send(&self) -> Result<SentIn> {
        self.engine.check_open()?;
        if self.may_refuse.load(Ordering::Acquire) { self.check_send_closely() } else { Ok(None) }
    }

    #[cold]
    fn check_send_closely(&self) -> Result<SentIn> {
        self.check_open()?;
        self.transactional.as_ref().map_or(Ok(None), Transactional::check_send)
    }

    /// Returns whether the transaction in which a send started has stopped accepting records.
    #[inline]
    pub(in crate::producer) fn is_over(&self, sent_in: SentIn) -> bool {
        sent_in.is_some() && self.transactional.as_ref().is_some_and(|transactional| transactional.is_over(sent_in))
    }

    /// Fails the transaction of a record that was rejected before it reached a batch. See
    /// [`Transactional::note_refusal`].
    #[cold]
    pub(super) fn note_refusal(&self, sent_in: SentIn, error: &Error) -> Result<()> {
        self.transactional.as_ref().map_or(Ok(()), |transactional| transactional.note_refusal(sent_in, error))
    }

    /// Fails the current transaction, if there is one, because one of its records failed.
    #[cold]
    pub(super) fn note_failure(&self, error: &Error) {
        if let Some(transactional) = &self.transactional {
            transactional.note_failure(error);
        }
    }

    /// Tells the coordinator to abort the open transaction, if there is one.
    pub(super) fn abandon_transaction(&self) {
        if let Some(transactional) = &self.transactional {
            transactional.abandon(self);
        }
    }

    /// Stops accepting records. Returns whether the producer was open.
    pub(in crate::producer) fn close(&self) -> bool {
        let was_open = !self.closed.swap(true, Ordering::AcqRel);
        self.may_refuse.store(true, Ordering::Release);
        was_open
    }

    /// Returns the interval between checks for batches that have exceeded `delivery.timeout.ms`.
    pub(super) fn look_interval(&self) -> Duration {
        (self.config.get_delivery_timeout() / 8).clamp(Duration::from_millis(10), LOOK_INTERVAL)
    }

    /// Returns whether the broker is closing. Remaining batches must then be written or failed immediately, because the
    /// timers will stop.
    pub(super) fn is_ending(&self) -> bool {
        self.engine.check_open().is_err()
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
    pub(super) fn never_written(&self, cause: &Error) -> Error {
        let what = format!("the batch could not be written within {:?}", self.config.get_delivery_timeout());
        Error::new(ErrorKind::Timeout { what }).caused_by(cause.clone())
    }

    /// Returns when to retry a batch that was opened at `opened`, has been retried `attempts` times and has now failed
    /// with `error`. Returns `None` if it must not be retried, and a timeout error if `delivery.timeout.ms` has
    /// expired.
    pub(super) fn try_again_at(
        &self,
        error: &Error,
        attempts: u32,
        opened: Instant,
        now: Instant,
    ) -> Option<Result<Instant>> {
        let is_passing = error.is_retriable() && matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::Io { .. });
        if !is_passing || self.config.get_retries() <= attempts || self.is_ending() {
            return None;
        }
        let over = opened + self.config.get_delivery_timeout();
        if over <= now {
            return Some(Err(self.never_written(error)));
        }
        let (first, longest) = self.config.get_retry_backoff();
        let backoff = first.saturating_mul(1 << attempts.min(20)).min(longest.max(first));
        Some(Ok((now + backoff.mul_f64(jitter())).min(over)))
    }
}

/// Returns a random factor from 0.8 to 1.2, as in Kafka's `ExponentialBackoff`.
fn jitter() -> f64 {
    let drawn = RandomState::new().hash_one(0) % 1000;
    0.8 + drawn as f64 * 0.0004
}

impl Task for Shared {
    /// Writes the batches whose linger time has expired, or all batches if the broker is closing. Fails the batches of
    /// deleted topics.
    fn run(&self, now: Instant) -> Option<Instant> {
        self.queues.drop_deleted(self);
        if self.is_ending() {
            self.memory.wake_all(); // blocked senders must see that the broker is closing
            for queue in self.queues.all() {
                queue.run_due(self, now);
            }
            self.memory.wake_all(); // waiting senders cannot count on memory being released
            self.abandon_transaction();
            return None;
        }
        while let Some(queue) = self.dues.take(now) {
            queue.run_due(self, now);
        }
        self.dues.next()
    }
}

/// The timer task that fails batches after `delivery.timeout.ms`. It is separate from the linger task, so that it runs
/// even while every writing thread is blocked on the disk.
#[derive(Debug)]
pub(in crate::producer) struct Expiry {
    shared: Weak<Shared>,
    /// Whether the task is scheduled. Set when a batch is opened, and cleared when no incomplete batch remains.
    is_awaited: AtomicBool,
}

/// Maximum interval between checks for expired batches.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl Expiry {
    /// Schedules the task, if necessary, because a batch was opened at `now`.
    pub(super) fn note_opened(&self, shared: &Shared, now: Instant) {
        if !self.is_awaited.swap(true, Ordering::AcqRel) {
            shared.engine.timer.wake_at(self, now + shared.look_interval());
        }
    }
}

impl Task for Expiry {
    fn run(&self, now: Instant) -> Option<Instant> {
        let shared = self.shared.upgrade()?;
        if !self.is_awaited.swap(false, Ordering::AcqRel) {
            return None;
        }
        let is_left =
            shared.queues.all().iter().map(|queue| queue.expire(&shared, now)).fold(false, |all, one| all | one);
        if !is_left {
            return None; // opening the next batch schedules the task again
        }
        self.is_awaited.store(true, Ordering::Release);
        Some(now + shared.look_interval())
    }
}

/// The partition queues that the linger timer must visit, ordered by due time.
#[derive(Debug, Default)]
pub(in crate::producer) struct Dues(Mutex<Agenda<Arc<PartitionQueue>>>);

impl Dues {
    /// Schedules the linger timer to visit `queue` at `at`.
    pub(in crate::producer) fn add(&self, at: Instant, queue: &Arc<PartitionQueue>, shared: &Shared) {
        let is_next = self.0.lock().add(at, Arc::clone(queue));
        if is_next {
            shared.engine.lingering.wake_at(shared, at);
        }
    }

    fn take(&self, now: Instant) -> Option<Arc<PartitionQueue>> {
        self.0.lock().take(now)
    }

    fn next(&self) -> Option<Instant> {
        self.0.lock().next()
    }
}

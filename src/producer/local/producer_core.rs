//! What the parts of a producer share.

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

/// What the parts of a producer share.
#[derive(Debug)]
pub(in crate::producer) struct Shared {
    this: Weak<Shared>,
    /// Tells producers of this process apart.
    pub(in crate::producer) number: u64,
    pub(in crate::producer) engine: Arc<Engine>,
    pub(in crate::producer) config: ProducerConfig,
    pub(in crate::producer) memory: Memory,
    pub(in crate::producer) stats: Counters,
    pub(super) dues: Dues,
    pub(super) expiry: Arc<Expiry>,
    pub(in crate::producer) queues: TopicQueues,
    pub(in crate::producer) interceptors: Interceptors,
    pub(in crate::producer) missing: MissingTopics,
    producer_id: OnceLock<i64>,
    pub(in crate::producer) transactional: Option<Transactional>,
    /// Whether it is closed or transactional, so that others pay for one look with each record. Set after `closed`.
    may_refuse: AtomicBool,
    /// Set by `close`; a `send` that does not see it yet is as if it had come before.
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

    /// What it is called in the log of the process.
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

    /// As [`check_open`](Shared::check_open), and refuses a record for which there is no transaction.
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

    /// Whether a send began in a transaction that takes no more records.
    #[inline]
    pub(in crate::producer) fn is_over(&self, sent_in: SentIn) -> bool {
        sent_in.is_some() && self.transactional.as_ref().is_some_and(|transactional| transactional.is_over(sent_in))
    }

    /// See [`Transactional::note_refusal`].
    #[cold]
    pub(super) fn note_refusal(&self, sent_in: SentIn, error: &Error) -> Result<()> {
        self.transactional.as_ref().map_or(Ok(()), |transactional| transactional.note_refusal(sent_in, error))
    }

    /// A record fails, and with it its transaction, if it is in one.
    #[cold]
    pub(super) fn note_failure(&self, error: &Error) {
        self.transactional.iter().for_each(|transactional| transactional.note_failure(error));
    }

    /// Has what is open of a transaction aborted.
    pub(super) fn abandon_transaction(&self) {
        self.transactional.iter().for_each(|transactional| transactional.abandon(self));
    }

    /// Takes no more records. Returns whether it was open.
    pub(in crate::producer) fn close(&self) -> bool {
        let was_open = !self.closed.swap(true, Ordering::AcqRel);
        self.may_refuse.store(true, Ordering::Release);
        was_open
    }

    /// Time between two looks at batches that wait too long.
    pub(super) fn look_interval(&self) -> Duration {
        (self.config.get_delivery_timeout() / 8).clamp(Duration::from_millis(10), LOOK_INTERVAL)
    }

    /// Whether what is left is to be written or given up at once: nobody will be there later.
    pub(super) fn is_ending(&self) -> bool {
        self.engine.check_open().is_err()
    }

    /// The id that the log knows this producer by.
    pub(super) fn producer_id(&self) -> Result<i64> {
        if let Some(id) = self.producer_id.get() {
            return Ok(*id);
        }
        let id = self.new_producer_id()?;
        Ok(*self.producer_id.get_or_init(|| id)) // another thread may have been faster: its id counts
    }

    /// An id that no producer has had.
    pub(super) fn new_producer_id(&self) -> Result<i64> {
        self.engine.producer_ids.next()
    }

    /// The error of a batch that was refused with `cause` until its time was up.
    #[cold]
    pub(super) fn never_written(&self, cause: &Error) -> Error {
        let what = format!("the batch could not be written within {:?}", self.config.get_delivery_timeout());
        Error::new(ErrorKind::Timeout { what }).caused_by(cause.clone())
    }

    /// When a batch that was opened at `opened` and refused `attempts` times before is tried again after `error`: `None`
    /// if it fails with that error, an error if it has no time left.
    pub(super) fn try_again_at(
        &self,
        error: &Error,
        attempts: u32,
        (opened, now): (Instant, Instant),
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

/// Rule: Kafka's `ExponentialBackoff`: 0.8 to 1.2.
fn jitter() -> f64 {
    let drawn = RandomState::new().hash_one(0) % 1000;
    0.8 + drawn as f64 * 0.0004
}

impl Task for Shared {
    /// Writes batches that have lingered long enough; all of them when the broker is being closed. Those of topics that
    /// were deleted fail.
    fn run(&self, now: Instant) -> Option<Instant> {
        self.queues.drop_deleted(self);
        if self.is_ending() {
            self.memory.wake_all(); // nobody gets into a batch any more
            self.queues.all().iter().for_each(|queue| queue.run_due(self, now));
            self.memory.wake_all(); // nobody may give it back
            self.abandon_transaction();
            return None;
        }
        while let Some(queue) = self.dues.take(now) {
            queue.run_due(self, now);
        }
        self.dues.next()
    }
}

/// Gives up batches that have waited for `delivery.timeout.ms`, also while every thread that writes is kept by the disk.
#[derive(Debug)]
pub(in crate::producer) struct Expiry {
    shared: Weak<Shared>,
    /// Whether it will look again. Set by who opens a batch, taken back when there is none.
    is_awaited: AtomicBool,
}

/// Longest time between two looks.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl Expiry {
    /// A batch was opened at `now`.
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
            return None; // who opens a batch from here on says so
        }
        self.is_awaited.store(true, Ordering::Release);
        Some(now + shared.look_interval())
    }
}

/// Queues in which there will be something to do.
#[derive(Debug, Default)]
pub(in crate::producer) struct Dues(Mutex<Agenda<Arc<PartitionQueue>>>);

impl Dues {
    /// Has the timer look at `queue` of the producer `shared` at `at`.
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

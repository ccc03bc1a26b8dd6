//! Tasks that wait for room in a full store.
//!
//! A task must not free space itself, because that syncs. While any is waiting, a timer thread does what a blocked writer would do.

use std::time::{Duration, Instant};

use super::{Patience, RETRY_INTERVAL, SpaceRequest, WriteKind};
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering, Weak};
use crate::topic::partition::Partition;
use crate::topic::topics::Topics;
use crate::wait::{Completion, CompletionFuture, Timer, TimerTask, Waiter, Waiters};

/// An allowance for what the engine adds to a record: the header of its batch, and the headers of a job.
const FRAMING_BYTES: u64 = 512;

/// How long tasks wait without progress before that counts as a refused write, as it would for a blocked writer.
const SILENT_WAIT: Duration = Duration::from_secs(60);

/// The waiting tasks of one broker.
#[derive(Debug)]
pub(super) struct RoomWaiters {
    topics: Weak<Topics>,
    timer: Arc<Timer>,
    /// The target of each waiter is the number of bytes that it needs.
    waiters: Waiters,
    /// Since when no waiter has got its room.
    full_since: Mutex<Option<Instant>>,
    /// Set once, before the waiters are woken.
    is_closed: AtomicBool,
}

impl TimerTask for RoomWaiters {
    fn run(&self, now: Instant) -> Option<Instant> {
        let topics = self.topics.upgrade().filter(|_| !self.is_closed.load(Ordering::Acquire))?;
        let since = self.full_since.lock().take().unwrap_or(now);
        let bytes = self.waiters.lowest_target()?.cast_unsigned();
        topics.make_room();
        if let Err(refusal) = topics.admit(SpaceRequest::new(WriteKind::New, bytes), Patience::Free) {
            if now < since + SILENT_WAIT {
                *self.full_since.lock() = Some(since);
            } else {
                refusal.report();
            }
        }
        self.waiters.wake(i64::try_from(topics.room_bytes()).unwrap_or(i64::MAX));
        Some(topics.layout.clock.instant() + RETRY_INTERVAL)
    }
}

/// The wait of one task.
#[derive(Debug)]
pub(crate) struct RoomWait {
    waiters: Arc<RoomWaiters>,
    bytes: u64,
}

impl Completion for RoomWait {
    type Output = Result<()>;

    fn try_get(&self) -> Option<Result<()>> {
        match self.waiters.topics.upgrade().filter(|_| !self.waiters.is_closed.load(Ordering::Acquire)) {
            Some(topics) => (self.bytes <= topics.room_bytes()).then_some(Ok(())),
            None => Some(Err(Error::closed())),
        }
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        let RoomWaiters { topics, timer, waiters, .. } = &*self.waiters;
        waiters.add(self.bytes.cast_signed(), waiter);
        if let Some(topics) = topics.upgrade() {
            timer.wake_at(&*self.waiters, topics.layout.clock.instant());
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.waiters.waiters.remove(waiter);
    }
}

impl Topics {
    /// Lets tasks wait for room. The tasks of `timer` may block.
    pub(crate) fn attach_room_waiters(self: &Arc<Self>, timer: &Arc<Timer>) {
        let waiters = self.admission.room_waiters.get_or_init(|| {
            Arc::new(RoomWaiters {
                topics: Arc::downgrade(self),
                timer: Arc::clone(timer),
                waiters: Waiters::default(),
                full_since: Mutex::default(),
                is_closed: AtomicBool::new(false),
            })
        });
        timer.add(Arc::<RoomWaiters>::downgrade(waiters));
    }

    /// Ends all waits with `Closed`. The caller must hold no lock.
    pub(crate) fn close_room_waiters(&self) {
        if let Some(room) = self.admission.room_waiters.get() {
            room.is_closed.store(true, Ordering::Release);
            room.waiters.wake_all();
        }
    }

    /// Returns a future that completes when a record of `bytes` fits.
    pub(crate) fn room_for(&self, bytes: usize) -> Result<CompletionFuture<RoomWait>> {
        let limit = self.disk_usage().limit_bytes().unwrap_or(u64::MAX).min(i32::MAX as u64);
        if limit < bytes as u64 {
            let reason = Error::illegal_argument("no write of that size can fit; store.max.bytes limits it");
            return Err(Error::record_too_large(bytes, limit as usize).caused_by(reason));
        }
        let waiters = Arc::clone(self.admission.room_waiters.get().ok_or_else(Error::closed)?);
        Ok(CompletionFuture::new(RoomWait { waiters, bytes: (bytes as u64 + FRAMING_BYTES).min(limit) }))
    }
}

impl Partition {
    /// Waits until the store has room for a record of `bytes` bytes: those of its key, its value and its headers.
    ///
    /// [`send_async`](crate::Producer::send_async) and an awaited push fail with `StoreFull` instead of waiting, under every
    /// `store.full.policy`. Call this after such an error. It reserves nothing, so another writer can take the room first. The future
    /// works with any runtime, has no timeout, and can be dropped at any time. A wait of a minute counts as a
    /// [refused write](crate::admin::RefusedWrites).
    ///
    /// ```
    /// use thalweg::{ErrorKind, Partition, Producer, ProducerRecord};
    ///
    /// async fn write(producer: &Producer, buffer: &Partition, value: &[u8]) -> thalweg::Result<()> {
    ///     loop {
    ///         match async { producer.send_async(ProducerRecord::new("buffer", value)).await?.await }.await {
    ///             Err(error) if matches!(error.kind(), ErrorKind::StoreFull { .. }) => buffer.wait_for_room(value.len()).await?,
    ///             sent => return sent.map(drop),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge) if `bytes` exceeds `store.max.bytes`.
    /// - [`Closed`](crate::ErrorKind::Closed) if the broker closes.
    /// - The error of a partition that accepts no appends at the time of the call.
    pub async fn wait_for_room(&self, bytes: usize) -> Result<()> {
        self.log()?.check_not_failed()?;
        let room = self.topics().ok_or_else(Error::closed)?.room_for(bytes)?;
        room.await
    }
}

//! The batches of one partition, from their first record until they are appended to the log.
//!
//! There are two locks, so that adding a record never waits for another thread's disk write:
//!
//! - `state` is held only as long as it takes to encode a record. It guards the open batch and the queue of closed
//!   batches.
//! - `writer` is held by the thread that appends. It takes closed batches from the queue one by one, so they reach the
//!   log in the order in which they were closed. If a sender closes a batch while another thread holds `writer`, it
//!   leaves the batch in the queue. That thread checks the queue again after unlocking, so the batch is not stranded.
//!
//! A batch that fails with a transient error stays in `writer` and is retried. Later batches wait until it is done.
//!
//! Waiters and callbacks are notified with no lock held, because a woken task may run inline and send again.

mod direct_append;
mod timers;
mod writing;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(in crate::producer) use self::direct_append::{ALONE_MAX, Alone};
use self::writing::{Turn, Writer};
use super::batch::SentBatch;
use super::callbacks::Callbacks;
use super::compression_ratio::CompressionRatio;
use super::memory::{Granted, Share};
use super::producer_core::Shared;
use super::sending::Attempt;
use super::split::Pieces;
use crate::client::ProducerRecord;
use crate::config::Acks;
use crate::producer::stats::AloneCounts;
use crate::record::BatchBuilder;
use crate::sync::{Arc, AtomicI64, AtomicU64, CachePadded, Mutex, MutexGuard, Ordering, Weak};
use crate::sys::prefetch_room;
use crate::topic::{OpenBatches, Partition};
use crate::types::{Compression, Durability, Offset, Timestamp, TopicPartition};

/// The settings that determine when a batch is closed and how it is written.
#[derive(Clone, Copy, Debug)]
pub(in crate::producer) struct BatchLimits {
    /// Size in bytes at which a batch is full.
    pub(in crate::producer) size: usize,
    /// Time after its first record at which a batch is written even if it is not full.
    pub(super) linger: Duration,
    /// The compression codec. `level` is its compression level.
    pub(in crate::producer) compression: Compression,
    pub(super) level: Option<i32>,
    pub(in crate::producer) acks: Acks,
}

/// The batches of one partition that have not been appended to its log yet.
#[derive(Debug)]
pub(in crate::producer) struct PartitionQueue {
    /// Weak, because thread-local caches keep queues alive and must not keep the producer alive too.
    shared: Weak<Shared>,
    this: Weak<PartitionQueue>,
    /// The topic's estimated compression ratio.
    ratio: Arc<CompressionRatio>,
    pub(in crate::producer) name: TopicPartition,
    open: CachePadded<Mutex<Open>>,
    writer: CachePadded<Mutex<Writer>>,
    /// Bytes in closed batches that are not in the log yet. Increased under `state`, and decreased by the thread that
    /// removes a batch. A stale value only makes the partition look more or less busy than it is.
    queued_bytes: AtomicU64,
    /// End offset of the last append from this queue, or -1 if there was none. Increased under `writer`.
    written: AtomicI64,
    /// Statistics of the records that were appended directly, without batching.
    pub(in crate::producer) alone: Arc<AloneCounts>,
    pub(in crate::producer) callbacks: Callbacks,
    /// Batches that were completed by a thread that could not run callbacks at the time, each with the waiters that
    /// were granted its memory. Both still have to be notified.
    untold: Mutex<Vec<(Arc<SentBatch>, Granted)>>,
}

#[derive(Debug)]
struct Open {
    limits: BatchLimits,
    /// `None` once the queue is retired and accepts no more records.
    partition: Option<Arc<Partition>>,
    filling: Option<Filling>,
    /// Closed batches that wait to be written, oldest first.
    line: VecDeque<Filling>,
    /// The batch that is being written or retried.
    in_flight: Option<Arc<SentBatch>>,
    next_number: u64,
    /// Ordering index for the next directly appended record. It is negative, so that its callback runs before those of
    /// the next batch.
    next_alone: i32,
    /// The time for which this queue is scheduled on the linger timer, if any.
    listed: Option<Instant>,
}

/// A batch that has not been written yet, with its encoded records.
#[derive(Debug)]
struct Filling {
    share: Share,
    batch: Arc<SentBatch>,
    /// The highest durability that any of its records requested. It applies if it exceeds the topic's.
    wanted: Durability,
    /// The time at which `linger.ms` expires for this batch.
    due: Instant,
    /// Maximum size of the batch in bytes, before compression.
    len_max: usize,
    /// The results so far, if the batch had to be split.
    pieces: Pieces,
}

/// The result of adding a record to a batch. It is written into the send attempt instead of being returned, which
/// avoids copies on the hot path.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::producer) struct Placed {
    /// The record's offset delta within the batch.
    pub(in crate::producer) delta: i32,
    /// The number of bytes added to the batch.
    pub(in crate::producer) size: usize,
    /// Whether the batch is now full.
    pub(super) complete: bool,
}

/// Why a record could not be added to a batch.
#[derive(Debug)]
pub(in crate::producer) enum Unplaced {
    /// A new batch needs this many bytes of `buffer.memory`, which are not available now.
    NeedsMemory(usize),
    /// The queue accepts no more records, because the producer was closed or the topic was deleted.
    Retired,
    /// The transaction in which the send started has ended.
    TooLate,
}

/// Maximum uncompressed size of a compressed batch, as a multiple of `batch.size`. It is bounded because readers
/// decompress whole batches.
const PLAIN_MAX: usize = 16;

/// Maximum number of bytes of the batch buffer to prefetch for the next record.
const PREFETCH_MAX: usize = 2048;

/// Maximum number of batches that one call writes before it leaves the rest to the timer thread. Without a limit, a
/// sender could be kept writing for as long as other threads keep filling batches.
const BATCHES_MAX: usize = 32;

impl PartitionQueue {
    pub(super) fn new(
        shared: &Shared,
        ratio: &Arc<CompressionRatio>,
        partition: Arc<Partition>,
        limits: BatchLimits,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| PartitionQueue {
            shared: shared.this(),
            this: Weak::clone(this),
            ratio: Arc::clone(ratio),
            name: partition.name().clone(),
            open: Mutex::new(Open {
                limits,
                partition: Some(partition),
                filling: None,
                line: VecDeque::new(),
                in_flight: None,
                next_number: 0,
                next_alone: i32::MIN,
                listed: None,
            })
            .into(),
            writer: Mutex::default().into(),
            queued_bytes: AtomicU64::new(0),
            written: AtomicI64::new(-1),
            alone: shared.stats.of_partition(),
            callbacks: Callbacks::default(),
            untold: Mutex::default(),
        })
    }

    /// Returns whether this queue appends to `partition`.
    pub(super) fn leads_to(&self, partition: &Arc<Partition>) -> bool {
        self.open.lock().partition.as_ref().is_some_and(|own| Arc::ptr_eq(own, partition))
    }

    pub(super) fn set_limits(&self, limits: BatchLimits) {
        self.open.lock().limits = limits;
    }

    /// Returns the number of bytes in closed batches that are not in the log yet.
    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Adds a record to the open batch, or opens a new batch with memory that was granted to the attempt or is free.
    /// Then writes the closed batches, unless another thread is already writing.
    #[inline]
    pub(in crate::producer) fn push(
        self: &Arc<Self>,
        shared: &Shared,
        attempt: &mut Attempt<'_, '_>,
    ) -> Result<Arc<SentBatch>, Unplaced> {
        let Attempt { record, timestamp, .. } = *attempt;
        let mut open = self.open.lock();
        loop {
            if shared.is_over(attempt.sent_in) {
                return Err(Unplaced::TooLate);
            }
            let is_hasty = open.limits.linger.is_zero();
            let Some(filling) = &mut open.filling else { break };
            let builder = &mut filling.share.builder;
            let batch = Arc::clone(&filling.batch); // first, because an atomic would wait for the stores below
            let pushed = builder.push_within(filling.len_max, timestamp, record.key, record.value, &record.headers);
            if let Some(size) = pushed {
                let before = builder.len();
                attempt.taken = push_behind(builder, filling.len_max, timestamp, attempt.behind);
                let size = size + builder.len() - before;
                let complete = builder.len() >= filling.len_max || attempt.taken < attempt.behind.len();
                // Unlocking waits for all pending stores, so prefetch the buffer for the next record to keep its stores
                // from missing the cache.
                prefetch_room(builder.room(size.min(PREFETCH_MAX)));
                let delta = builder.last_offset_delta() - attempt.taken as i32; // a batch's record count fits
                attempt.placed = Placed { delta, size, complete };
                filling.wanted = filling.wanted.max(record.durability);
                if complete {
                    self.close(&mut open);
                }
                let is_due = complete || is_hasty || shared.memory.is_short();
                drop(open);
                if is_due {
                    self.write_line(shared);
                }
                return Ok(batch);
            }
            self.close(&mut open);
            drop(open);
            // Write before opening a new batch, so that the new batch can reuse this buffer while it is still in the
            // CPU cache.
            self.write_line(shared);
            open = self.open.lock();
        }
        self.push_first(open, shared, attempt)
    }

    /// Opens a new batch with the attempt's record as its first.
    #[inline(never)]
    fn push_first(
        self: &Arc<Self>,
        mut open: MutexGuard<'_, Open>,
        shared: &Shared,
        attempt: &mut Attempt<'_, '_>,
    ) -> Result<Arc<SentBatch>, Unplaced> {
        let Attempt { record, timestamp, .. } = *attempt;
        let headers = || record.headers.iter().copied();
        let limits = open.limits;
        let Some(partition) = open.partition.clone() else { return Err(Unplaced::Retired) };
        let needed = limits.size.max(BatchBuilder::size_alone(timestamp, record.key, record.value, headers()));
        let wished = self.plain_size(&limits, shared.memory.limit()).max(needed);
        let share = attempt.granted.take_if(|share| needed <= share.bytes);
        let share = share.or_else(|| shared.memory.try_take(wished)).or_else(|| shared.memory.try_take(needed));
        let Some(mut share) = share else { return Err(Unplaced::NeedsMemory(needed)) };
        let len_max = if limits.size == 0 { needed } else { share.bytes };
        let opened = shared.engine.clock.instant();
        let batch = SentBatch::new(Arc::clone(self), partition, open.next_number, limits.acks, opened);
        open.next_number += 1;
        open.next_alone = i32::MIN;
        let pushed = share.builder.push_within(usize::MAX, timestamp, record.key, record.value, &record.headers);
        let before = share.builder.len();
        attempt.taken = push_behind(&mut share.builder, len_max, timestamp, attempt.behind);
        let size = pushed.unwrap_or_default() + share.builder.len() - before; // the first push has no size limit
        shared.expiry.note_opened(shared, opened);
        let due = opened + limits.linger;
        let complete = share.builder.len() >= len_max || limits.size == 0 || attempt.taken < attempt.behind.len();
        let (batch, pieces) = (Arc::new(batch), Pieces::default());
        let filling = Filling { share, batch: Arc::clone(&batch), wanted: record.durability, due, len_max, pieces };
        open.filling = Some(filling);
        if complete {
            self.close(&mut open);
        }
        if !limits.linger.is_zero() {
            self.list(&mut open, shared, due);
        }
        drop(open);
        attempt.placed = Placed { delta: 0, size, complete };
        if complete || limits.linger.is_zero() || shared.memory.is_short() {
            self.write_line(shared);
        }
        Ok(batch)
    }

    /// Returns the uncompressed size at which a batch is expected to reach `batch.size` after compression.
    fn plain_size(&self, limits: &BatchLimits, memory: usize) -> usize {
        if limits.compression == Compression::None {
            return limits.size;
        }
        let compressed = self.ratio.estimated_size(limits.compression, 0, limits.size).max(1);
        let plain = limits.size.saturating_mul(limits.size) / compressed;
        plain.min(limits.size.saturating_mul(PLAIN_MAX)).min(memory / 4).max(limits.size)
    }

    /// Closes the open batch, if there is one, and queues it for writing.
    fn close(&self, open: &mut Open) {
        if let Some(filling) = open.filling.take() {
            self.queued_bytes.fetch_add(filling.share.builder.len() as u64, Ordering::Relaxed);
            open.line.push_back(filling);
        }
    }

    /// Schedules the linger timer to visit this queue at `at`, unless it is already due earlier.
    fn list(self: &Arc<Self>, open: &mut Open, shared: &Shared, at: Instant) {
        if open.listed.is_none_or(|listed| at < listed) {
            open.listed = Some(at);
            shared.dues.add(at, self, shared);
        }
    }

    /// Writes the closed batches on the calling thread, unless another thread is already writing.
    fn write_line(self: &Arc<Self>, shared: &Shared) {
        let mut written = 0;
        loop {
            let later = match self.write_next(shared, self.writer.try_lock(), false) {
                Turn::Taken => return,
                Turn::Nothing => None,
                Turn::Settled(batch, granted) => {
                    granted.wake();
                    self.tell_of(&batch);
                    written += 1;
                    (written == BATCHES_MAX).then(|| shared.engine.clock.instant())
                }
                Turn::Blocked(at) => Some(at),
            };
            let mut open = self.open.lock();
            if later.is_none() && !open.has_next(shared) {
                return;
            }
            if let Some(at) = later {
                self.list(&mut open, shared, at);
                if !shared.is_ending() && open.partition.is_some() {
                    return; // the timer thread will write the rest
                }
            }
        }
    }

    /// Schedules the timer thread to write any batches that are ready now.
    fn list_if_left(self: &Arc<Self>, shared: &Shared) {
        let now = shared.engine.clock.instant();
        let mut open = self.open.lock();
        if open.has_next(shared) {
            self.list(&mut open, shared, now);
        }
    }

    /// Runs the callbacks and wakes the waiters of a completed batch. No lock may be held, because woken tasks may run
    /// inside this call.
    fn tell_of(self: &Arc<Self>, batch: &SentBatch) {
        self.callbacks.run(self);
        batch.wake();
        batch.partition.wake_waiters();
    }

    /// Closes `batch` if it is still open, and writes it now. If another thread is writing, that thread writes it
    /// instead.
    pub(in crate::producer) fn hurry(self: &Arc<Self>, batch: &Arc<SentBatch>) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut open = self.open.lock();
        if open.filling.as_ref().is_some_and(|filling| Arc::ptr_eq(&filling.batch, batch)) {
            self.close(&mut open);
        }
        drop(open);
        self.write_line(&shared);
    }

    /// Calls [`hurry`](PartitionQueue::hurry), then blocks until the batch completes or `deadline` passes. Returns
    /// whether it completed.
    pub(in crate::producer) fn wait(self: &Arc<Self>, batch: &Arc<SentBatch>, deadline: Option<Instant>) -> bool {
        if !batch.is_settled() {
            self.hurry(batch);
        }
        batch.wait_settled(deadline)
    }

    /// Closes the open batch and starts writing all batches. Returns the last batch if it has not completed yet.
    pub(super) fn write_all(self: &Arc<Self>, shared: &Shared) -> Option<Arc<SentBatch>> {
        let mut open = self.open.lock();
        self.close(&mut open);
        let last = open.line.back().map(|filling| Arc::clone(&filling.batch)).or_else(|| open.in_flight.clone());
        drop(open);
        self.write_line(shared);
        last.filter(|last| !last.is_settled())
    }

    /// Like [`write_all`](PartitionQueue::write_all), but without the limit on the number of batches per call.
    pub(super) fn write_out(self: &Arc<Self>, shared: &Shared) -> Option<Arc<SentBatch>> {
        let last = self.write_all(shared)?;
        while !last.is_settled()
            && let Turn::Settled(batch, granted) = self.write_next(shared, self.writer.try_lock(), false)
        {
            granted.wake();
            self.tell_of(&batch);
        }
        self.write_line(shared); // batches that other senders queued while the lock was held here
        Some(last).filter(|last| !last.is_settled())
    }

    /// Writes all batches, waiting until `deadline` for another thread that is writing. It does not wait for a batch
    /// that is in retry backoff. Returns whether all batches completed.
    pub(super) fn wait_for_writer(self: &Arc<Self>, shared: &Shared, deadline: Option<Instant>) -> bool {
        while let Some(last) = self.write_out(shared) {
            if self.writer.try_lock().is_some_and(|writer| writer.retrying.is_some()) {
                return false;
            }
            if !last.wait_settled(deadline) {
                return false;
            }
        }
        true
    }

    /// Closes the open batch and schedules the timer thread to write all batches now.
    pub(in crate::producer) fn press(self: &Arc<Self>, shared: &Shared) {
        let mut open = self.open.lock();
        self.close(&mut open);
        if !open.line.is_empty() {
            self.list(&mut open, shared, shared.engine.clock.instant());
        }
    }

    /// Returns the partition and the end offset of this queue's last append, or `None` if it has appended nothing or is
    /// retired.
    pub(in crate::producer) fn written(&self) -> Option<(Arc<Partition>, Offset)> {
        let partition = self.open.lock().partition.clone()?;
        Some((partition, self.written.load(Ordering::Acquire))).filter(|(_, end)| 0 <= *end)
    }
}

/// Adds `records` to the batch for as long as they fit. Returns how many were added.
#[inline]
fn push_behind(
    builder: &mut BatchBuilder,
    len_max: usize,
    timestamp: Timestamp,
    records: &[ProducerRecord<'_>],
) -> usize {
    let push = |record: &&ProducerRecord<'_>| {
        builder.push_within(len_max, timestamp, record.key, record.value, &record.headers).is_some()
    };
    records.iter().take_while(push).count()
}

impl Open {
    /// Returns whether a batch should be written now.
    fn has_next(&self, shared: &Shared) -> bool {
        !self.line.is_empty()
            || self.filling.is_some()
                && (self.limits.linger.is_zero() || shared.memory.is_short() || shared.is_ending())
    }
}

impl OpenBatches for PartitionQueue {
    fn write(&self) -> bool {
        let (Some(shared), Some(this)) = (self.shared.upgrade(), self.this.upgrade()) else { return false };
        let end = {
            let mut open = self.open.lock();
            self.close(&mut open);
            open.next_number
        };
        let mut is_awaited = false;
        loop {
            match self.write_next(&shared, Some(self.writer.lock()), true) {
                Turn::Settled(batch, granted) => {
                    let is_last = end <= batch.number + 1;
                    if batch.is_waited_for() || !self.callbacks.is_empty() || !granted.is_empty() {
                        self.untold.lock().push((batch, granted));
                        is_awaited = true;
                    }
                    if is_last && !self.is_ending(&shared) {
                        break;
                    }
                }
                Turn::Blocked(_) if self.is_ending(&shared) => {} // shutting down: retry immediately, one last time
                Turn::Blocked(at) => {
                    this.list(&mut self.open.lock(), &shared, at);
                    return is_awaited;
                }
                Turn::Nothing | Turn::Taken => break,
            }
        }
        this.list_if_left(&shared); // other senders may have queued batches while the lock was held here
        is_awaited
    }

    fn tell(&self) {
        let Some(this) = self.this.upgrade() else { return };
        let untold = std::mem::take(&mut *self.untold.lock());
        for (batch, granted) in untold {
            granted.wake();
            this.tell_of(&batch);
        }
    }
}

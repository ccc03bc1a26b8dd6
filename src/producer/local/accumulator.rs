//! The batches of one partition, from their first record until they are appended to the log.
//!
//! There are two locks, so that adding a record never waits for another thread's disk write:
//!
//! - `state` guards the open batch and the queue of closed batches. It is held only to encode a record or, for a direct
//!   append, to copy it into the mapped log.
//! - `writer` is held by the thread that appends. It takes closed batches from the front of the queue, so they reach the
//!   log in the order in which they were closed. If a sender closes a batch while another thread holds `writer`, it
//!   leaves the batch in the queue. That thread checks the queue again after unlocking, so the batch is not stranded.
//!
//! A batch that fails with a transient error stays in `writer` and is retried. Later batches wait until it is done.
//!
//! Waiters and callbacks are notified with no lock held, because a woken task may run inline and send again.

mod deferral;
mod direct_append;
mod pushing;
mod syncing;
mod timers;
mod writing;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use self::deferral::WriteDeferral;
use self::direct_append::SynchronousSenders;
pub(in crate::producer) use self::direct_append::{DirectAppend, append_unbatched};
pub(in crate::producer) use self::pushing::{PushResult, push_record};
pub(in crate::producer) use self::writing::encoding_error;
use self::writing::{CompletedBatches, WriteAttempt, WriterState};
use super::batch::SentBatch;
use super::callbacks::Callbacks;
use super::compression_ratio::CompressionRatio;
use super::memory::BufferReservation;
use super::producer_core::ProducerCore;
use super::split::BatchSplitProgress;
use crate::cap::Cap;
use crate::config::Acks;
use crate::error::Error;
use crate::log::DeferredBytes;
use crate::producer::stats::DirectAppendCounts;
use crate::sync::{Arc, AtomicBool, AtomicI64, AtomicU64, CachePadded, Mutex, Ordering, Weak};
use crate::topic::{Partition, UnwrittenProducerBatches, WaiterHistory};
use crate::types::{Compression, Durability, Offset, TopicPartition};

/// The settings that determine when a batch is closed and how it is written.
#[derive(Clone, Copy, Debug)]
pub(in crate::producer) struct BatchLimits {
    /// Size in bytes at which a batch is full.
    pub(in crate::producer) size: usize,
    /// Time after its first record at which a batch is written even if it is not full.
    pub(super) linger: Duration,
    /// Whether a batch that needs a sync leaves with the next one. `linger` is then only an upper bound.
    pub(super) leaves_with_next_sync: bool,
    /// The compression codec. `level` is its compression level.
    pub(in crate::producer) compression: Compression,
    pub(in crate::producer) level: Option<i32>,
    pub(in crate::producer) acks: Acks,
    /// The topic's durability.
    pub(in crate::producer) durability: Durability,
    /// Whether the topic is a job queue, whose log appends one batch at a time.
    pub(super) is_job_queue: bool,
    /// Whether the log sets the timestamps, which the acknowledgement of a direct append cannot report.
    pub(super) uses_log_append_time: bool,
}

impl BatchLimits {
    /// Returns whether every batch leaves with the next sync, whatever durability its records request.
    pub(super) fn are_all_batches_prompt(&self) -> bool {
        self.leaves_with_next_sync && self.durability == Durability::Fsync
    }

    /// Returns whether consecutive batches can share a system call. That would gain little next to compression, and
    /// each batch of a transaction passes through the coordinator.
    fn can_write_batches_together(&self, core: &ProducerCore) -> bool {
        self.compression == Compression::None && core.transactional.is_none() && !self.is_job_queue
    }
}

/// The batches of one partition that have not been appended to its log yet.
#[derive(Debug)]
pub(in crate::producer) struct PartitionQueue {
    /// Weak, because thread-local caches keep queues alive and must not keep the producer alive too.
    core: Weak<ProducerCore>,
    this: Weak<PartitionQueue>,
    /// The partition, for syncing the records that were written before the queue was retired.
    partition: Weak<Partition>,
    /// The topic's estimated compression ratio.
    ratio: Arc<CompressionRatio>,
    pub(in crate::producer) name: TopicPartition,
    state: CachePadded<Mutex<QueueState>>,
    writer: CachePadded<Mutex<WriterState>>,
    /// Bytes in closed batches that are not in the log yet. Increased while the `state` lock is held, and decreased by
    /// the thread that removes a batch. Reading a stale value is harmless: it only makes the sticky partitioner's
    /// choice and the `store.max.bytes` check less accurate.
    queued_bytes: AtomicU64,
    /// The part of `queued_bytes` that already counts toward `store.max.bytes`. It is updated in the same way.
    deferred_bytes: AtomicU64,
    /// End offset of the last append from this queue, or -1 if there was none. Increased while the `writer` lock is
    /// held.
    last_append_end_offset: AtomicI64,
    /// Whether the queue is in the producer's list of unsynced queues. A sender sets it, and the waiter that takes the
    /// queue from the list clears it before it writes the open batch. A stale value only costs a separate sync.
    is_listed_as_unsynced: AtomicBool,
    pub(in crate::producer) synchronous_senders: SynchronousSenders,
    /// Statistics of the records that were appended directly, without batching.
    pub(in crate::producer) direct_stats: Arc<DirectAppendCounts>,
    pub(in crate::producer) callbacks: Callbacks,
    /// Completed batches whose callbacks and waiters have not been notified yet, because the completing thread could
    /// not run callbacks at the time.
    unnotified: Mutex<Vec<CompletedBatches>>,
}

#[derive(Debug)]
struct QueueState {
    limits: BatchLimits,
    /// The partition to append to. `None` once the queue accepts no more records, because the producer was closed or
    /// the topic was deleted.
    partition: Option<Arc<Partition>>,
    open_batch: Option<PendingBatch>,
    /// Closed batches that wait to be written, oldest first.
    closed_batches: VecDeque<PendingBatch>,
    /// The batches that are being written, or the one that is being retried.
    in_flight: Vec<Arc<SentBatch>>,
    /// The batch that was opened last. The next one takes over its allocation if nothing else refers to it. It refers to this
    /// queue, so it is dropped together with `partition`.
    last_batch: Option<Arc<SentBatch>>,
    /// The size in bytes of the batch that was closed last, as an estimate for the next one.
    last_batch_len: usize,
    deferral: WriteDeferral,
    waiter_history: WaiterHistory,
    next_batch_number: u64,
    /// The sort index for the callback of the next record that is appended without batching. Callbacks run in order of
    /// batch number and index. Such a record uses the next batch's number with this negative index, so its callback
    /// runs before the callbacks of that batch.
    next_direct_append_callback_order: i32,
    /// The time for which this queue is scheduled on the linger timer, if any.
    linger_timer_deadline: Option<Instant>,
}

/// A batch that has not been written yet, with its encoded records.
#[derive(Debug)]
struct PendingBatch {
    reservation: BufferReservation,
    batch: Arc<SentBatch>,
    /// The highest durability that any of its records requested. It applies if it exceeds the topic's.
    durability: Durability,
    /// Whether the batch leaves with the next sync.
    is_prompt: bool,
    /// The time at which `linger.ms` expires for this batch.
    linger_deadline: Instant,
    /// Maximum size of the batch in bytes, before compression.
    len_max: usize,
    /// The results so far, if the batch had to be split.
    split_progress: BatchSplitProgress,
    /// The error of a write that it shared with earlier batches, which counts as its first attempt.
    write_error: Option<Error>,
    /// Set if its write was deferred in a store that has a limit.
    deferred_bytes: Option<DeferredBytes>,
}

/// Maximum number of batches after which one call stops writing and leaves the rest to the timer thread. Without a limit, a
/// sender could be kept writing for as long as other threads keep filling batches.
const BATCHES_WRITTEN_PER_CALL_MAX: Cap<usize> = Cap::new(32, 2);

impl PartitionQueue {
    pub(super) fn new(
        core: &ProducerCore,
        ratio: &Arc<CompressionRatio>,
        partition: Arc<Partition>,
        limits: BatchLimits,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| PartitionQueue {
            core: Weak::clone(&core.weak_self),
            this: Weak::clone(this),
            partition: Arc::downgrade(&partition),
            ratio: Arc::clone(ratio),
            name: partition.name().clone(),
            state: Mutex::new(QueueState {
                limits,
                partition: Some(partition),
                open_batch: None,
                closed_batches: VecDeque::new(),
                in_flight: Vec::new(),
                last_batch: None,
                last_batch_len: 0,
                deferral: WriteDeferral::default(),
                waiter_history: WaiterHistory::default(),
                next_batch_number: 0,
                next_direct_append_callback_order: i32::MIN,
                linger_timer_deadline: None,
            })
            .into(),
            writer: Mutex::default().into(),
            queued_bytes: AtomicU64::new(0),
            deferred_bytes: AtomicU64::new(0),
            last_append_end_offset: AtomicI64::new(-1),
            is_listed_as_unsynced: AtomicBool::new(false),
            synchronous_senders: SynchronousSenders::default(),
            direct_stats: core.stats.register_partition(),
            callbacks: Callbacks::default(),
            unnotified: Mutex::default(),
        })
    }

    /// Returns whether this queue appends to `partition`.
    pub(super) fn appends_to(&self, partition: &Arc<Partition>) -> bool {
        self.state.lock().partition.as_ref().is_some_and(|own| Arc::ptr_eq(own, partition))
    }

    pub(super) fn set_limits(&self, limits: BatchLimits) {
        self.state.lock().limits = limits;
    }

    /// Returns the number of bytes in closed batches that are not in the log yet.
    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Returns the queued bytes that do not count toward `store.max.bytes` yet.
    pub(super) fn uncounted_bytes(&self) -> u64 {
        self.queued_bytes().saturating_sub(self.deferred_bytes.load(Ordering::Relaxed))
    }

    /// Returns the queue's partition, unless its topic was deleted.
    pub(super) fn target(&self) -> Option<Arc<Partition>> {
        self.partition.upgrade()
    }

    /// Stops counting a closed batch that has completed.
    fn remove_queued_bytes(&self, reservation: &BufferReservation, deferred: Option<DeferredBytes>) {
        self.queued_bytes.fetch_sub(reservation.builder.len() as u64, Ordering::Relaxed);
        if let Some(deferred) = deferred {
            self.deferred_bytes.fetch_sub(deferred.bytes(), Ordering::Relaxed);
        }
    }

    /// Closes the open batch, if there is one, and queues it for writing.
    fn close_open_batch(&self, state: &mut QueueState) {
        if let Some(pending) = state.open_batch.take() {
            state.last_batch_len = pending.reservation.builder.len();
            self.queued_bytes.fetch_add(state.last_batch_len as u64, Ordering::Relaxed);
            state.closed_batches.push_back(pending);
        }
    }

    /// Schedules the linger timer to visit this queue at `at`, unless it is already due earlier.
    fn schedule_timer(self: &Arc<Self>, state: &mut QueueState, core: &ProducerCore, at: Instant) {
        if state.linger_timer_deadline.is_none_or(|scheduled_at| at < scheduled_at) {
            state.linger_timer_deadline = Some(at);
            core.linger_schedule.add(at, self, core);
        }
    }

    /// Writes the closed batches on the calling thread, unless another thread is already writing.
    pub(super) fn write_closed_batches(self: &Arc<Self>, core: &ProducerCore) {
        self.write_ready_batches(core, false);
    }

    /// Like [`write_closed_batches`](PartitionQueue::write_closed_batches). `synced_by_caller` means that the caller
    /// will sync the partition or request its sync.
    fn write_ready_batches(self: &Arc<Self>, core: &ProducerCore, synced_by_caller: bool) {
        let mut batches_written = 0;
        loop {
            let resume_at = match self.write_next_batch(core, self.writer.try_lock(), synced_by_caller) {
                WriteAttempt::WriterBusy => return,
                WriteAttempt::Empty => None,
                WriteAttempt::Completed(completed) => {
                    batches_written += completed.iter().count();
                    self.notify_all(completed);
                    (batches_written >= BATCHES_WRITTEN_PER_CALL_MAX.get()).then(|| core.engine.clock.instant())
                }
                WriteAttempt::RetryAt(at) => Some(at),
            };
            let mut state = self.state.lock();
            if resume_at.is_none() && !state.has_ready_batch(core) {
                return;
            }
            if let Some(at) = resume_at {
                self.schedule_timer(&mut state, core, at);
                if !core.is_broker_closing() && state.partition.is_some() {
                    return; // the timer thread will write the rest
                }
            }
        }
    }

    /// Schedules the timer thread to write any batches that are ready now.
    fn schedule_write_of_ready_batches(self: &Arc<Self>, core: &ProducerCore) {
        let now = core.engine.clock.instant();
        let mut state = self.state.lock();
        if state.has_ready_batch(core) {
            self.schedule_timer(&mut state, core, now);
        }
    }

    /// Runs the callbacks and wakes the waiters of a completed batch. No lock may be held, because woken tasks may run
    /// inside this call.
    fn notify_completed(self: &Arc<Self>, batch: &SentBatch) {
        self.callbacks.run(self);
        batch.wake();
        batch.partition.wake_waiters();
    }

    /// Closes `batch` if it is still open, and writes it now. If another thread is writing, that thread writes it
    /// instead.
    pub(in crate::producer) fn write_now(self: &Arc<Self>, batch: &Arc<SentBatch>) {
        let Some(core) = self.core.upgrade() else { return };
        let mut state = self.state.lock();
        if state.open_batch.as_ref().is_some_and(|pending| Arc::ptr_eq(&pending.batch, batch)) {
            self.close_open_batch(&mut state);
        }
        drop(state);
        self.write_closed_batches(&core);
    }

    /// Calls [`write_now`](PartitionQueue::write_now), then blocks until the batch completes or `deadline` passes. Returns
    /// whether it completed.
    pub(in crate::producer) fn wait(self: &Arc<Self>, batch: &Arc<SentBatch>, deadline: Option<Instant>) -> bool {
        if !batch.is_completed() {
            self.write_now(batch);
        }
        batch.wait_completed(deadline)
    }

    /// Closes the open batch and starts writing all batches. Returns the last batch if it has not completed yet.
    pub(super) fn start_flush(self: &Arc<Self>, core: &ProducerCore) -> Option<Arc<SentBatch>> {
        let mut state = self.state.lock();
        self.close_open_batch(&mut state);
        let last = state.closed_batches.back().map(|pending| &pending.batch).or(state.in_flight.last()).cloned();
        drop(state);
        self.write_closed_batches(core);
        last.filter(|last| !last.is_completed())
    }

    /// Like [`start_flush`](PartitionQueue::start_flush), but without the limit on the number of batches per call.
    pub(super) fn drain(self: &Arc<Self>, core: &ProducerCore) -> Option<Arc<SentBatch>> {
        let last = self.start_flush(core)?;
        while !last.is_completed()
            && let WriteAttempt::Completed(completed) = self.write_next_batch(core, self.writer.try_lock(), false)
        {
            self.notify_all(completed);
        }
        self.write_closed_batches(core); // batches that other senders queued while the lock was held here
        Some(last).filter(|last| !last.is_completed())
    }

    /// Writes all batches, waiting until `deadline` for another thread that is writing. It does not wait for a batch
    /// that is in retry backoff. Returns whether all batches completed.
    pub(super) fn drain_and_wait(self: &Arc<Self>, core: &ProducerCore, deadline: Option<Instant>) -> bool {
        while let Some(last) = self.drain(core) {
            let is_in_backoff = self.writer.try_lock().is_some_and(|writer| writer.retrying.is_some());
            self.write_closed_batches(core); // another thread may have left its batches to the holder of that lock
            if is_in_backoff || !last.wait_completed(deadline) {
                return false;
            }
        }
        true
    }

    /// If the queue is retired, waits until `deadline` for the batches that another thread is still writing. Retiring
    /// fails the later batches first, so the result of the last batch says nothing about these.
    pub(super) fn wait_if_retired(self: &Arc<Self>, core: &ProducerCore, deadline: Option<Instant>) -> bool {
        let is_retired = self.state.lock().partition.is_none();
        !is_retired || std::iter::from_fn(|| self.drain(core)).all(|batch| batch.wait_completed(deadline))
    }

    /// Closes the open batch and schedules the timer thread to write all batches now.
    pub(in crate::producer) fn schedule_flush(self: &Arc<Self>, core: &ProducerCore) {
        let mut state = self.state.lock();
        self.close_open_batch(&mut state);
        if !state.closed_batches.is_empty() {
            self.schedule_timer(&mut state, core, core.engine.clock.instant());
        }
    }

    /// Returns the partition and the end offset of this queue's last append, or `None` if the queue has appended
    /// nothing or the partition has been dropped.
    pub(in crate::producer) fn last_append_end_offset(&self) -> Option<(Arc<Partition>, Offset)> {
        let partition = self.partition.upgrade()?;
        Some((partition, self.last_append_end_offset.load(Ordering::Acquire))).filter(|(_, end)| 0 <= *end)
    }
}

impl QueueState {
    /// Returns whether a batch should be written now.
    fn has_ready_batch(&self, core: &ProducerCore) -> bool {
        !self.closed_batches.is_empty() || self.open_batch.is_some() && self.must_not_linger(core)
    }

    /// Returns whether an open batch must be written at once. A closing broker may have stopped the linger timer.
    fn must_not_linger(&self, core: &ProducerCore) -> bool {
        let is_prompt =
            self.open_batch.as_ref().or(self.closed_batches.back()).is_some_and(|pending| pending.is_prompt);
        (self.limits.linger.is_zero() && !is_prompt) || core.memory.has_waiters() || core.is_broker_closing()
    }
}

impl UnwrittenProducerBatches for PartitionQueue {
    fn write(&self) -> bool {
        let (Some(core), Some(this)) = (self.core.upgrade(), self.this.upgrade()) else { return false };
        let (end, limits) = {
            let mut state = self.state.lock();
            let is_retrying =
                !state.in_flight.is_empty() && self.writer.try_lock().is_some_and(|writer| writer.retrying.is_some());
            match state.open_batch.as_ref().filter(|pending| pending.is_prompt && is_retrying) {
                // It cannot leave yet, and a batch for each record would soon exhaust `buffer.memory`.
                Some(&PendingBatch { linger_deadline, .. }) => this.schedule_timer(&mut state, &core, linger_deadline),
                None => self.close_open_batch(&mut state),
            }
            (state.next_batch_number, state.limits)
        };
        let mut is_awaited = false;
        loop {
            match self.write_next_batch(&core, Some(self.writer.lock()), true) {
                WriteAttempt::Completed(completed) => {
                    let is_last = end <= completed.end_number();
                    if completed.are_awaited() || !self.callbacks.is_empty() {
                        self.unnotified.lock().push(completed);
                        is_awaited = true;
                        if limits.leaves_with_next_sync && limits.acks != Acks::All {
                            // These results must not wait for the sync, nor the sync for their callbacks.
                            this.schedule_timer(&mut self.state.lock(), &core, core.engine.clock.instant());
                        }
                    }
                    if is_last && !self.is_shutting_down(&core) {
                        break;
                    }
                }
                WriteAttempt::RetryAt(_) if self.is_shutting_down(&core) => {} // shutting down: retry immediately, one last time
                WriteAttempt::RetryAt(at) => {
                    this.schedule_timer(&mut self.state.lock(), &core, at);
                    return is_awaited;
                }
                WriteAttempt::Empty | WriteAttempt::WriterBusy => break,
            }
        }
        this.schedule_write_of_ready_batches(&core); // other senders may have queued batches while the lock was held here
        is_awaited
    }

    fn notify_written(&self) {
        let Some(this) = self.this.upgrade() else { return };
        let unnotified = std::mem::take(&mut *self.unnotified.lock());
        for completed in unnotified {
            this.notify_all(completed);
        }
    }
}

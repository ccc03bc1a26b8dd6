//! The pending flush work of one partition.

use smallvec::SmallVec;

use super::UnwrittenProducerBatches;
use crate::sync::{Arc, AtomicBool, AtomicI64, Mutex, Ordering, Weak};
use crate::topic::background::flusher::FlushUrgency;
use crate::types::Offset;

/// The flushes that a partition has requested, and the batches that wait for its next sync.
///
/// This only records what is pending. [`Partition`](super::Partition) decides when to flush, and performs the I/O.
#[derive(Debug, Default)]
pub(super) struct FlushState {
    /// Whether an immediate flush is requested and has not started. Appends set it, and the flush thread clears it before
    /// it syncs.
    immediate_flush_pending: AtomicBool,
    /// Like `immediate_flush_pending`, for a prompt sync.
    prompt_sync_pending: AtomicBool,
    /// Like `immediate_flush_pending`, for a delayed flush.
    delayed_flush_pending: AtomicBool,
    /// The end offset of the records that the pending delayed flush was scheduled for, in `fsync` mode. If another
    /// thread syncs those records first, that flush skips its fsync. The value is set before the flush is queued.
    delayed_sync_end_offset: AtomicI64,
    /// The highest end offset of any append that asked for a stronger durability than `Durability::Os`, and so needs an
    /// fsync. The value never decreases.
    requested_sync_end: AtomicI64,
    /// The highest offset up to which `sync_async` was asked to sync. Unlike `requested_sync_end`, it delays no acknowledgement.
    on_demand_sync_end: AtomicI64,
    /// Whether a segment was rolled and is not sealed yet.
    segment_seal_pending: AtomicBool,
    /// Whether a checkpoint is requested and has not started.
    checkpoint_pending: AtomicBool,
    /// Unwritten producer batches that wait for an fsync. The batches keep accepting records until the
    /// thread that runs the next fsync writes them to the log, just before that fsync.
    batches_to_write: Mutex<SmallVec<[Weak<dyn UnwrittenProducerBatches>; 1]>>,
    /// Producer batches that were written to the log for an fsync, and whose waiters have not been notified yet. They
    /// are notified only after the writing thread has finished its turn as the log's sync leader.
    written_batches_to_notify: Mutex<Vec<Arc<dyn UnwrittenProducerBatches>>>,
    /// Whether `written_batches_to_notify` is non-empty, so that readers can check without locking it. The flag is only
    /// written while that list is locked. A stale value is harmless: it is the same as reading the flag slightly
    /// earlier.
    has_batches_to_notify: AtomicBool,
}

impl FlushState {
    fn pending_flag(&self, flush: FlushUrgency) -> &AtomicBool {
        match flush {
            FlushUrgency::Now => &self.immediate_flush_pending,
            FlushUrgency::Prompt => &self.prompt_sync_pending,
            FlushUrgency::Later => &self.delayed_flush_pending,
        }
    }

    /// Marks an immediate or delayed flush as pending. Returns true if no such flush was pending before. The caller
    /// must then queue a request with the `Flusher`.
    pub(super) fn try_mark_flush_pending(&self, flush: FlushUrgency) -> bool {
        !self.pending_flag(flush).swap(true, Ordering::AcqRel)
    }

    /// Like [`try_mark_flush_pending`](FlushState::try_mark_flush_pending), for a delayed sync of the records below `end`.
    pub(super) fn try_mark_delayed_sync_pending(&self, end: Offset) -> bool {
        let is_new = self.try_mark_flush_pending(FlushUrgency::Later);
        if is_new {
            self.delayed_sync_end_offset.store(end, Ordering::Release);
        }
        is_new
    }

    /// Clears the flag that marks an immediate or delayed flush as pending. This is called when that flush starts or the
    /// settings change, so that later appends request a new one.
    pub(super) fn clear_pending_flush(&self, flush: FlushUrgency) {
        // An append that finds the flag already set relies on this flush to sync its records. Use a swap instead of a
        // store: its acquire ordering ensures that the flush sees the log end offset of every such append.
        self.pending_flag(flush).swap(false, Ordering::AcqRel);
    }

    /// Returns the end offset of the records that the most recently scheduled delayed sync is meant to cover.
    pub(super) fn delayed_sync_end_offset(&self) -> Offset {
        self.delayed_sync_end_offset.load(Ordering::Acquire)
    }

    /// Records that an append needs the log to be synced up to offset `end`, even if the topic's own durability
    /// requires no fsync.
    pub(super) fn raise_requested_sync_end(&self, end: Offset) {
        self.requested_sync_end.fetch_max(end, Ordering::AcqRel);
    }

    /// Returns the end offset of the last append that requested a sync, or 0 if none has.
    pub(super) fn requested_sync_end(&self) -> Offset {
        self.requested_sync_end.load(Ordering::Acquire)
    }

    pub(super) fn raise_on_demand_sync_end(&self, end: Offset) {
        self.on_demand_sync_end.fetch_max(end, Ordering::AcqRel);
    }

    /// Returns the offset up to which a background flush must sync a topic that needs no syncs itself.
    pub(super) fn wanted_sync_end(&self) -> Offset {
        self.requested_sync_end().max(self.on_demand_sync_end.load(Ordering::Acquire))
    }

    /// Records that the next background flush must seal rolled segments.
    pub(super) fn request_segment_seal(&self) {
        self.segment_seal_pending.store(true, Ordering::Release);
    }

    /// Returns whether sealing was requested, and clears the request.
    pub(super) fn take_seal_request(&self) -> bool {
        self.segment_seal_pending.swap(false, Ordering::AcqRel)
    }

    /// Sets whether a checkpoint is pending, and returns whether one was.
    pub(super) fn set_checkpoint_pending(&self, is_pending: bool) -> bool {
        self.checkpoint_pending.swap(is_pending, Ordering::AcqRel)
    }

    /// Queues `batches` to be written before the next sync, unless they are already queued.
    pub(super) fn queue_batches(&self, batches: Weak<dyn UnwrittenProducerBatches>) {
        let mut batches_to_write = self.batches_to_write.lock();
        if !batches_to_write.iter().rev().any(|queued| std::ptr::addr_eq(queued.as_ptr(), batches.as_ptr())) {
            batches_to_write.push(batches);
        }
    }

    /// Writes the queued producer batches to the log. Batches that have waiters are kept in a list, so that
    /// `notify_written_batches` can wake those waiters later.
    pub(super) fn write_queued_batches(&self) {
        let queued = std::mem::take(&mut *self.batches_to_write.lock());
        let mut written: Vec<_> = queued.iter().filter_map(Weak::upgrade).filter(|batches| batches.write()).collect();
        if !written.is_empty() {
            let mut written_batches_to_notify = self.written_batches_to_notify.lock();
            written_batches_to_notify.append(&mut written);
            self.has_batches_to_notify.store(true, Ordering::Release);
        }
    }

    /// Returns whether written batches have waiters that are not notified yet.
    pub(super) fn has_batches_to_notify(&self) -> bool {
        self.has_batches_to_notify.load(Ordering::Acquire)
    }

    /// Notifies the waiters of written batches. Their tasks may run inline, so the caller must hold no lock.
    pub(super) fn notify_written_batches(&self) {
        if self.has_batches_to_notify() {
            let written = {
                let mut written_batches_to_notify = self.written_batches_to_notify.lock();
                self.has_batches_to_notify.store(false, Ordering::Release);
                std::mem::take(&mut *written_batches_to_notify)
            };
            for batches in &written {
                batches.notify_written();
            }
        }
    }
}

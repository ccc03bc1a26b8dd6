//! Adding a record to its partition: to the open batch, directly to the log, or to a new batch.

use std::num::NonZero;

use super::direct_append::DirectAttempt;
use super::{BatchLimits, PartitionQueue, PendingBatch, QueueState};
use crate::client_types::ProducerRecord;
use crate::error::Error;
use crate::producer::local::batch::SentBatch;
use crate::producer::local::producer_core::ProducerCore;
use crate::producer::local::sending::{SendAttempt, SendFailure};
use crate::producer::local::split::BatchSplitProgress;
use crate::producer::local::transaction_manager::{TxnNumber, transaction_ended_error};
use crate::record::BatchBuilder;
use crate::sync::{Arc, MutexGuard};
use crate::sys::prefetch;
use crate::types::{Compression, Durability, Timestamp};

/// The result of adding a record to a batch. It is stored in the record's `SendAttempt` instead of being returned,
/// which avoids copies on the hot path.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::producer) struct PushResult {
    /// The record's offset delta within the batch.
    pub(in crate::producer) delta: i32,
    /// The number of bytes added to the batch.
    pub(in crate::producer) size: usize,
    /// Whether the batch is now full.
    pub(in crate::producer) is_full: bool,
}

/// Maximum uncompressed size of a compressed batch, as a multiple of `batch.size`. It is bounded because readers
/// decompress whole batches.
const UNCOMPRESSED_BATCH_SIZE_MULTIPLE_MAX: usize = 16;

/// The record sizes in bytes for which the batch buffer is prefetched. The CPU does that itself for smaller records.
const PREFETCH_BYTES: std::ops::Range<usize> = 192..2048;

impl PartitionQueue {
    /// Adds a record that has passed all checks except that of its size, if that takes no more than encoding it into the
    /// open batch.
    ///
    /// The batch stays within `len_max` bytes, which checks the record's size. Returns `None`, with nothing changed, if
    /// the record needs [`push`](PartitionQueue::push).
    #[inline(always)]
    pub(in crate::producer) fn try_push(
        &self,
        core: &ProducerCore,
        record: &ProducerRecord<'_>,
        txn: TxnNumber,
        now: Timestamp,
        len_max: usize,
    ) -> Option<(Arc<SentBatch>, PushResult)> {
        let mut state = self.state.lock();
        let pending = state.open_batch.as_mut()?;
        if pending.durability < record.durability || core.memory.has_waiters() || core.has_transaction_ended(txn) {
            return None;
        }
        let len_max = len_max.min(pending.len_max - 1); // a batch that becomes full must be closed
        let builder = &mut pending.reservation.builder;
        let size = try_push_short_record(builder, len_max, now, record)?.get();
        Some((Arc::clone(&pending.batch), PushResult { delta: builder.last_offset_delta(), size, is_full: false }))
    }

    /// Adds the attempt's record to the queue, and writes the batches that are due unless another thread is already
    /// writing. Returns the record's batch, or `None` if the record was appended directly.
    pub(in crate::producer) fn push(
        self: &Arc<Self>,
        core: &ProducerCore,
        attempt: &mut SendAttempt<'_, '_>,
    ) -> Result<Option<Arc<SentBatch>>, SendFailure> {
        let SendAttempt { record, timestamp, now, .. } = *attempt;
        let mut state = self.state.lock();
        if state.open_batch.is_none() && attempt.following.is_empty() {
            match self.try_append_directly(state, core, record, timestamp, now, usize::MAX) {
                DirectAttempt::Appended(direct, size) => {
                    (attempt.direct, attempt.pushed) = (Some(direct), PushResult { delta: 0, size, is_full: true });
                    return Ok(None);
                }
                DirectAttempt::Failed(error) => return Err(SendFailure::Rejected(error)),
                DirectAttempt::NeedsBatch(locked) => state = locked,
            }
        }
        let batch = loop {
            if core.has_transaction_ended(attempt.txn) {
                return Err(SendFailure::Rejected(transaction_ended_error()));
            }
            if state.open_batch.is_none() {
                break self.open_batch(&mut state, core, attempt)?;
            }
            if let Some(batch) = self.push_into_open_batch(&mut state, core, attempt) {
                break batch;
            }
            // Write the full batch before opening a new one, so that the new batch can reuse a buffer that is still in
            // the CPU cache. Another sender may open the next batch meanwhile.
            self.write_if_due(state, core, true);
            state = self.state.lock();
        };
        self.write_if_due(state, core, attempt.pushed.is_full);
        Ok(Some(batch))
    }

    /// Encodes the record into the open batch. Returns `None` if there is none, or if the record does not fit.
    fn push_into_open_batch(
        self: &Arc<Self>,
        state: &mut QueueState,
        core: &ProducerCore,
        attempt: &mut SendAttempt<'_, '_>,
    ) -> Option<Arc<SentBatch>> {
        let SendAttempt { record, timestamp, following, .. } = *attempt;
        let pending = state.open_batch.as_mut()?;
        let (builder, len_max) = (&mut pending.reservation.builder, pending.len_max);
        let batch = Arc::clone(&pending.batch); // clone first: the atomic increment would wait for the stores below
        let size = push_record(builder, len_max, timestamp, record)?;
        attempt.pushed = PushResult { delta: builder.last_offset_delta(), size, is_full: builder.len() >= len_max };
        if !following.is_empty() {
            push_following_records(builder, len_max, attempt);
        }
        prefetch_next_record(builder, size);
        if pending.durability < record.durability {
            pending.durability = record.durability;
            if record.durability == Durability::Fsync && state.limits.durability < Durability::Fsync {
                self.schedule_open_batch(state, core);
            }
        }
        Some(batch)
    }

    /// Closes the open batch if it `is_full`, and writes the batches that must not wait.
    fn write_if_due(self: &Arc<Self>, mut state: MutexGuard<'_, QueueState>, core: &ProducerCore, is_full: bool) {
        let is_due = is_full && !self.close_full_batch_and_defer_write(&mut state, core);
        if is_due || state.must_not_linger(core) {
            drop(state);
            self.write_closed_batches(core);
        }
    }

    /// Opens a new batch with the attempt's record as its first. The batch uses the buffer memory that this send was
    /// granted after waiting, or else free memory.
    fn open_batch(
        self: &Arc<Self>,
        state: &mut QueueState,
        core: &ProducerCore,
        attempt: &mut SendAttempt<'_, '_>,
    ) -> Result<Arc<SentBatch>, SendFailure> {
        let SendAttempt { record, timestamp, .. } = *attempt;
        let (headers, limits) = (record.headers.iter().copied(), state.limits);
        let Some(partition) = &state.partition else {
            return Err(core.missing_queue_failure(Error::unknown_topic(self.name.topic())));
        };
        let needed =
            limits.size.max(BatchBuilder::single_record_batch_size(timestamp, record.key, record.value, headers));
        let preferred = self.uncompressed_target_size(&limits, core.memory.limit()).max(needed);
        let reservation = attempt.granted.take_if(|reservation| needed <= reservation.bytes);
        let reservation =
            reservation.or_else(|| core.memory.try_reserve(preferred)).or_else(|| core.memory.try_reserve(needed));
        let Some(mut reservation) = reservation else { return Err(SendFailure::NeedsMemory(needed)) };
        let len_max = if limits.size == 0 { needed } else { reservation.bytes };
        let opened = core.engine.clock.instant();
        let number = state.next_batch_number;
        let is_reused =
            state.last_batch.as_mut().and_then(Arc::get_mut).map(|last| last.reopen(number, opened)).is_some();
        let batch = state.last_batch.take().filter(|_| is_reused).unwrap_or_else(|| {
            Arc::new(SentBatch::new(Arc::clone(self), Arc::clone(partition), number, limits.acks, opened))
        });
        state.last_batch = Some(Arc::clone(&batch));
        state.next_batch_number += 1;
        state.next_direct_append_callback_order = i32::MIN;
        let builder = &mut reservation.builder;
        if limits.are_all_batches_prompt() {
            // The flush thread has read this buffer, so its core shares the cache lines. One pass takes them all back, whereas each
            // record would wait for its own when it unlocks the queue.
            builder.zero_spare_capacity(state.last_batch_len);
        }
        let size = push_record(builder, usize::MAX, timestamp, record).unwrap_or_default(); // without a limit, it fits
        attempt.pushed = PushResult { delta: 0, size, is_full: builder.len() >= len_max || limits.size == 0 };
        push_following_records(builder, len_max, attempt);
        core.expiry.on_batch_opened(core, opened);
        state.open_batch = Some(PendingBatch {
            reservation,
            batch: Arc::clone(&batch),
            durability: record.durability,
            is_prompt: false,
            linger_deadline: opened + limits.linger,
            len_max,
            split_progress: BatchSplitProgress::default(),
            write_error: None,
            deferred_bytes: None,
        });
        self.schedule_open_batch(state, core);
        Ok(batch)
    }

    /// Returns the uncompressed size at which a batch is expected to reach `batch.size` after compression.
    fn uncompressed_target_size(&self, limits: &BatchLimits, memory: usize) -> usize {
        if limits.compression == Compression::None {
            return limits.size;
        }
        let compressed = self.ratio.estimated_size(limits.compression, limits.size).max(1);
        let plain = limits.size.saturating_mul(limits.size) / compressed;
        plain.min(limits.size.saturating_mul(UNCOMPRESSED_BATCH_SIZE_MULTIPLE_MAX)).min(memory / 4).max(limits.size)
    }
}

/// Adds the attempt's following records to the batch of its record for as long as they can join it, and updates its
/// result.
#[inline(never)]
fn push_following_records(builder: &mut BatchBuilder, len_max: usize, attempt: &mut SendAttempt<'_, '_>) {
    let SendAttempt { record: first, timestamp, following, join_rule, .. } = *attempt;
    let (len_before, count_before, limit) = (builder.len(), builder.count(), len_max.min(join_rule.len_max));
    for record in following {
        if !join_rule.admits(first, record) {
            break;
        }
        if push_record(builder, limit, timestamp, record).is_none() {
            attempt.pushed.is_full |= limit == len_max;
            break;
        }
    }
    attempt.following_added = (builder.count() - count_before) as usize;
    attempt.pushed.size += builder.len() - len_before;
    attempt.pushed.is_full |= builder.len() >= len_max;
}

/// Encodes a record of less than 8 KiB if it fits, and returns its size.
#[inline(never)] // so that the encoder has all registers available
fn try_push_short_record(
    builder: &mut BatchBuilder,
    len_max: usize,
    timestamp: Timestamp,
    record: &ProducerRecord<'_>,
) -> Option<NonZero<usize>> {
    let size = builder.push_short_record(len_max, timestamp, record.key, record.value, &record.headers)?;
    prefetch_next_record(builder, size);
    NonZero::new(size)
}

/// Prefetches the part of the batch buffer that another record of `size` bytes will be written to. Unlocking the queue
/// waits for all pending CPU stores, so a cache miss while writing that record would slow down its send.
#[inline(always)]
fn prefetch_next_record(builder: &BatchBuilder, size: usize) {
    if PREFETCH_BYTES.start <= size {
        prefetch(builder.spare_capacity(size.min(PREFETCH_BYTES.end)));
    }
}

#[inline(always)]
pub(in crate::producer) fn push_record(
    builder: &mut BatchBuilder,
    len_max: usize,
    timestamp: Timestamp,
    record: &ProducerRecord<'_>,
) -> Option<usize> {
    builder.push_if_fits(len_max, timestamp, record.key, record.value, &record.headers)
}

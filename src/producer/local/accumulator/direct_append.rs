//! The fast path for synchronous senders: a record is appended as a batch of its own, if no batch precedes it and the
//! append does not block.

use std::cell::RefCell;

use super::writing::WriterState;
use super::{PartitionQueue, QueueState};
use crate::cap::Cap;
use crate::client_types::ProducerRecord;
use crate::config::Acks;
use crate::producer::local::producer_core::ProducerCore;
use crate::record::BatchBuilder;
use crate::segment::MAPPED_APPEND_BYTES_MAX;
use crate::sync::{Arc, AtomicU32, MutexGuard, Ordering};
use crate::topic::Partition;
use crate::types::{Compression, Durability, Offset, Timestamp};

/// The location of a record that was appended directly.
#[derive(Clone, Debug)]
pub(in crate::producer) struct DirectAppend {
    pub(in crate::producer) queue: Arc<PartitionQueue>,
    pub(in crate::producer) offset: Offset,
    /// The partition's durable end offset at the time of the append.
    pub(in crate::producer) durable: Offset,
    /// The key that determines when this record's callback runs. It consists of the number of the queue's next batch
    /// and a negative index, so the callback runs before the callbacks of that batch.
    pub(in crate::producer) send_order: (u64, i32),
}

/// Maximum size in bytes of a record that is appended without batching. The log's memory-mapped append path accepts
/// nothing larger. The limit also bounds the encoding buffer, which does not count against `buffer.memory`.
const UNBATCHED_APPEND_BYTES_MAX: usize = MAPPED_APPEND_BYTES_MAX as usize;

/// The number of senders that have waited for a batch of one record in a queue, and have not sent to it since.
///
/// Such a sender gains nothing from lingering, because its wait makes each record a batch of its own anyway. So each of
/// these waits lets one record skip batching. Senders and waiters update the count without synchronization: a lost
/// update only sends one record the other way.
#[derive(Debug, Default)]
pub(in crate::producer) struct SynchronousSenders(AtomicU32);

/// Bounds the records that skip batching after a sender has stopped waiting for each.
const SYNCHRONOUS_SENDERS_MAX: Cap<u32> = Cap::new(8, 2);

impl SynchronousSenders {
    /// Records that a thread has waited for a batch of one record.
    #[inline]
    pub(in crate::producer) fn add(&self) {
        self.0.store((self.0.load(Ordering::Relaxed) + 1).min(SYNCHRONOUS_SENDERS_MAX.get()), Ordering::Relaxed);
    }

    /// Returns whether the next record should skip batching.
    #[inline]
    pub(in crate::producer) fn has_any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the next record should skip batching, and counts that record.
    #[inline]
    pub(super) fn take(&self) -> bool {
        let left = self.0.load(Ordering::Relaxed).checked_sub(1);
        left.inspect(|left| self.0.store(*left, Ordering::Relaxed)).is_some()
    }
}

/// Exponential backoff for the fast path that appends a record without batching. On a file system without mapped
/// appends, it always fails, and trying it would encode every record twice. On others, a failure is usually
/// temporary.
#[derive(Debug, Default)]
pub(super) struct DirectAppendBackoff {
    /// Number of records that take the batching path before the next attempt.
    records_until_next_attempt: u8,
    /// The value of `records_until_next_attempt` after the next failure.
    records_to_skip_after_failure: u8,
}

impl DirectAppendBackoff {
    fn should_try(&mut self) -> bool {
        let should_try = self.records_until_next_attempt == 0;
        self.records_until_next_attempt = self.records_until_next_attempt.saturating_sub(1);
        should_try
    }

    fn on_failure(&mut self) {
        *self = DirectAppendBackoff {
            records_until_next_attempt: self.records_to_skip_after_failure,
            records_to_skip_after_failure: self.records_to_skip_after_failure.saturating_mul(2).saturating_add(1),
        };
    }
}

thread_local! {
    /// The buffer for encoding directly appended records. It is per thread, because one per partition would use
    /// unbounded memory.
    static BUILDER: RefCell<BatchBuilder> = const { RefCell::new(BatchBuilder::new()) };
}

impl PartitionQueue {
    /// Like [`try_append_directly`](PartitionQueue::try_append_directly), for a record with the timestamp `now`. Returns
    /// `None` if the queue has an open batch.
    #[inline(never)]
    pub(in crate::producer) fn try_append_if_unbatched(
        self: &Arc<Self>,
        core: &ProducerCore,
        record: &ProducerRecord<'_>,
        now: Timestamp,
        len_max: usize,
    ) -> Option<(DirectAppend, usize)> {
        let state = Some(self.state.lock()).filter(|state| state.open_batch.is_none())?;
        self.try_append_directly(state, core, record, now, now, len_max).ok()
    }

    /// Appends `record` as a batch of its own of at most `len_max` bytes, if its sender is expected to wait for it. The
    /// queue must have no open batch. Returns the record's location and the batch's size, or the lock, with nothing
    /// written, if the record must be batched.
    #[inline(always)]
    pub(super) fn try_append_directly<'q>(
        self: &Arc<Self>,
        mut state: MutexGuard<'q, QueueState>,
        core: &ProducerCore,
        record: &ProducerRecord<'_>,
        timestamp: Timestamp,
        now: Timestamp,
        len_max: usize,
    ) -> Result<(DirectAppend, usize), MutexGuard<'q, QueueState>> {
        let append = |partition: &Partition, builder: &mut BatchBuilder| {
            append_unbatched(partition, builder, record, timestamp, now, len_max)
        };
        let is_wanted = self.synchronous_senders.take() && record.durability == Durability::Os;
        let appended = if is_wanted { self.append_if_idle(&state, core, append) } else { None };
        let Some((partition, offset, len)) = appended else { return Err(state) };
        let awaited = (!partition.has_nothing_to_notify()).then(|| Arc::clone(partition));
        let send_order = (state.next_batch_number, state.next_direct_append_callback_order);
        let direct =
            DirectAppend { queue: Arc::clone(self), offset, durable: partition.durable_end_offset(), send_order };
        state.next_direct_append_callback_order = state.next_direct_append_callback_order.saturating_add(1).min(-1);
        drop(state);
        if let Some(partition) = awaited {
            partition.wake_waiters();
        }
        Ok((direct, len))
    }

    /// Calls `append` with an empty builder for the next sequence number, if no batch is waiting to be written.
    #[inline(always)]
    fn append_if_idle<'s>(
        &self,
        state: &'s QueueState,
        core: &ProducerCore,
        append: impl FnOnce(&Partition, &mut BatchBuilder) -> Option<Offset>,
    ) -> Option<(&'s Arc<Partition>, Offset, usize)> {
        let limits = &state.limits;
        let is_possible = state.closed_batches.is_empty()
            && state.in_flight.is_empty()
            && limits.durability == Durability::Os
            && limits.compression == Compression::None
            && limits.acks != Acks::None;
        let partition = state.partition.as_ref().filter(|_| is_possible)?;
        // Normally, a thread that releases the `writer` lock must check for batches that others queued in the meantime.
        // That is unnecessary here: the queue is empty, and no batch can be added while this thread holds `state`.
        let mut writer = self.writer.try_lock()?;
        let WriterState { sequence_state, direct_append_backoff: backoff, .. } = &mut *writer;
        if !backoff.should_try() {
            return None;
        }
        if core.transactional.is_some() || sequence_state.is_none() && core.config.get_enable_idempotence() {
            return None; // the batching path allocates the producer id
        }
        let encode_and_append = |builder: &RefCell<BatchBuilder>| {
            let mut builder = builder.try_borrow_mut().ok()?;
            builder.clear();
            if let Some(sequence_state) = &*sequence_state {
                sequence_state.write_to_batch_header(&mut builder);
            }
            append(partition, &mut builder).map(|offset| (offset, builder.len()))
        };
        let Ok(Some((offset, len))) = BUILDER.try_with(encode_and_append) else {
            backoff.on_failure();
            return None;
        };
        *backoff = DirectAppendBackoff::default();
        if let Some(sequence_state) = sequence_state {
            sequence_state.advance(1);
        }
        self.last_append_end_offset.store(offset + 1, Ordering::Release); // only ever increased under the writer lock
        self.direct_stats.record(len);
        Some((partition, offset, len))
    }
}

/// Encodes `record` into the empty `builder` and appends it to `partition`, if the batch has at most `len_max` bytes and
/// needs neither blocking nor a system call. The caller must then wake the partition's waiters.
#[inline(always)]
pub(in crate::producer) fn append_unbatched(
    partition: &Partition,
    builder: &mut BatchBuilder,
    record: &ProducerRecord<'_>,
    timestamp: Timestamp,
    now: Timestamp,
    len_max: usize,
) -> Option<Offset> {
    builder.push_if_fits(
        len_max.min(UNBATCHED_APPEND_BYTES_MAX),
        timestamp,
        record.key,
        record.value,
        &record.headers,
    )?;
    partition.try_append_mapped(builder.finish_uncompressed().ok()?, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbatched_appends_are_attempted_less_often_after_failures() {
        let mut backoff = DirectAppendBackoff::default();
        let tries = |backoff: &mut DirectAppendBackoff| (0..10_000).filter(|_| backoff.should_try()).count();
        assert_eq!(tries(&mut backoff), 10_000);
        let mut failures = 0;
        for _ in 0..10_000 {
            if backoff.should_try() {
                backoff.on_failure();
                failures += 1;
            }
        }
        assert!((8..60).contains(&failures), "{failures}");
    }
}

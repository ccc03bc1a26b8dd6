//! The fast path for synchronous senders: a record is appended as a batch of its own, if no batch precedes it.
//!
//! The append normally copies the batch into a memory map. If that keeps failing, as on XFS or Btrfs, it makes a system call instead.

use std::cell::Cell;
use std::time::Instant;

use super::pushing::push_record;
use super::writing::{WriterState, fail_partition_on_panic};
use super::{PartitionQueue, QueueState};
use crate::cap::Cap;
use crate::client_types::ProducerRecord;
use crate::config::Acks;
use crate::error::{Error, ErrorKind, Result};
use crate::log::AppendInfo;
use crate::producer::local::producer_core::ProducerCore;
use crate::record::BatchBuilder;
use crate::segment::MAPPED_APPEND_BYTES_MAX;
use crate::sync::{Arc, AtomicU32, MutexGuard, Ordering, count_rare_path};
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

/// The result of an attempt to append a record directly.
pub(super) enum DirectAttempt<'q> {
    /// The record's location, and the size of its batch in bytes.
    Appended(DirectAppend, usize),
    /// The write has failed, and must not be retried.
    Failed(Error),
    /// The record is not in the log. The queue may have changed, because its lock may have been released.
    NeedsBatch(MutexGuard<'q, QueueState>),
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
    pub(in crate::producer) fn add(&self) {
        self.0.store((self.0.load(Ordering::Relaxed) + 1).min(SYNCHRONOUS_SENDERS_MAX.get()), Ordering::Relaxed);
    }

    /// Returns whether the next record should skip batching.
    pub(in crate::producer) fn has_any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the next record should skip batching, and counts that record.
    pub(super) fn take(&self) -> bool {
        let left = self.0.load(Ordering::Relaxed).checked_sub(1);
        left.inspect(|left| self.0.store(*left, Ordering::Relaxed)).is_some()
    }
}

/// Exponential backoff for mapped appends. On a file system without them,
/// they always fail, and trying them would encode every record twice. On others, a failure is usually
/// temporary.
#[derive(Debug, Default)]
pub(super) struct DirectAppendBackoff {
    /// Number of records that take another path before the next attempt.
    records_until_next_attempt: u8,
    /// The value of `records_until_next_attempt` after the next failure.
    records_to_skip_after_failure: u8,
}

/// The length of a backoff from which mapped appends count as unavailable. It is reached after 16 records.
const LASTING_BACKOFF_RECORDS: Cap<u8> = Cap::new(31, 1);

impl DirectAppendBackoff {
    fn is_lasting(&self) -> bool {
        LASTING_BACKOFF_RECORDS.get() <= self.records_to_skip_after_failure
    }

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
    /// unbounded memory. An append takes it out, so that its code need not be in a closure that the compiler does not inline.
    static BUILDER: Cell<Option<Box<BatchBuilder>>> = const { Cell::new(None) };
}

impl PartitionQueue {
    /// Like [`try_append_directly`](PartitionQueue::try_append_directly), for a record with the timestamp `now`. Returns
    /// `None` if the record must be batched.
    #[inline(never)]
    pub(in crate::producer) fn try_append_if_unbatched(
        self: &Arc<Self>,
        core: &ProducerCore,
        record: &ProducerRecord<'_>,
        now: Timestamp,
        len_max: usize,
    ) -> Option<Result<(DirectAppend, usize)>> {
        let state = Some(self.state.lock()).filter(|state| state.open_batch.is_none())?;
        match self.try_append_directly(state, core, record, now, now, len_max) {
            DirectAttempt::Appended(direct, size) => Some(Ok((direct, size))),
            DirectAttempt::Failed(error) => Some(Err(error)),
            DirectAttempt::NeedsBatch(_) => None,
        }
    }

    /// Appends `record` as a batch of its own of at most `len_max` bytes, if its sender is expected to wait for it. The
    /// queue must have no open batch.
    #[inline(always)]
    pub(super) fn try_append_directly<'q>(
        self: &'q Arc<Self>,
        mut state: MutexGuard<'q, QueueState>,
        core: &ProducerCore,
        record: &ProducerRecord<'_>,
        timestamp: Timestamp,
        now: Timestamp,
        len_max: usize,
    ) -> DirectAttempt<'q> {
        let is_wanted = self.synchronous_senders.take() && record.durability == Durability::Os;
        let writer = if is_wanted { self.lock_writer_if_idle(&state, core) } else { None };
        // Normally, a thread that releases the `writer` lock must check for batches that others queued in the meantime.
        // That is unnecessary while it holds `state`: the queue is empty, and no batch can be added.
        let (Some(mut writer), Some(partition)) = (writer, &state.partition) else {
            return DirectAttempt::NeedsBatch(state);
        };
        if !writer.direct_append_backoff.should_try() {
            if !writer.direct_append_backoff.is_lasting() {
                return DirectAttempt::NeedsBatch(state);
            }
            let append = |partition: &Arc<Partition>, builder: &mut _| {
                let batch = encode_unbatched(builder, record, timestamp, len_max)?;
                Some(fail_partition_on_panic(core, partition, || partition.append_without_sync(batch, now)))
            };
            return self.write_directly(state, writer, core, append);
        }
        let appended = self.append_next_in_sequence(
            &mut writer,
            #[inline(always)]
            |builder| append_unbatched(partition, builder, record, timestamp, now, len_max),
        );
        let Some((offset, len)) = appended else {
            writer.direct_append_backoff.on_failure();
            return DirectAttempt::NeedsBatch(state);
        };
        writer.direct_append_backoff = DirectAppendBackoff::default();
        drop(writer);
        let awaited = (!partition.has_nothing_to_notify()).then(|| Arc::clone(partition));
        let durable = partition.durable_end_offset();
        let direct = DirectAppend { queue: Arc::clone(self), offset, durable, send_order: state.take_send_order() };
        drop(state);
        if let Some(partition) = awaited {
            partition.wake_waiters();
        }
        DirectAttempt::Appended(direct, len)
    }

    /// Calls `append`, which encodes a record and writes it with a system call. The queue's `state` is unlocked meanwhile, because
    /// the timer thread takes that lock and must never wait for the disk.
    #[inline(never)]
    fn write_directly<'q>(
        self: &'q Arc<Self>,
        mut state: MutexGuard<'q, QueueState>,
        mut writer: MutexGuard<'q, WriterState>,
        core: &ProducerCore,
        append: impl FnOnce(&Arc<Partition>, &mut BatchBuilder) -> Option<Result<AppendInfo>>,
    ) -> DirectAttempt<'q> {
        let Some(partition) = state.partition.clone() else { return DirectAttempt::NeedsBatch(state) };
        let send_order = state.take_send_order();
        drop(state);
        count_rare_path("a record is written without a batch", || true);
        let mut failure = None;
        let appended = self.append_next_in_sequence(&mut writer, |builder| {
            append(&partition, builder)?
                .map_err(|error| failure = Some(error))
                .ok()
                .map(|appended| appended.base_offset)
        });
        drop(writer);
        let has_ready_batch = self.state.lock().has_ready_batch(core);
        if has_ready_batch {
            self.write_closed_batches(core);
        }
        partition.wake_waiters();
        let Some((offset, len)) = appended else {
            return match failure.filter(|error| is_final_write_error(core, error)) {
                Some(error) => DirectAttempt::Failed(error),
                None => DirectAttempt::NeedsBatch(self.state.lock()),
            };
        };
        let durable = partition.durable_end_offset();
        DirectAttempt::Appended(DirectAppend { queue: Arc::clone(self), offset, durable, send_order }, len)
    }

    /// Waits until `deadline` for a direct append that began before the queue was retired. Returns whether none is left.
    pub(in crate::producer::local) fn wait_for_direct_append(&self, deadline: Option<Instant>) -> bool {
        deadline.map_or_else(|| Some(self.writer.lock()), |deadline| self.writer.try_lock_until(deadline)).is_some()
    }

    /// Locks `writer` if the settings allow a direct append, and no batch is waiting to be written.
    #[inline(always)]
    fn lock_writer_if_idle(&self, state: &QueueState, core: &ProducerCore) -> Option<MutexGuard<'_, WriterState>> {
        let limits = &state.limits;
        let is_possible = state.closed_batches.is_empty()
            && state.in_flight.is_empty()
            && limits.durability == Durability::Os
            && limits.compression == Compression::None
            && limits.acks != Acks::None
            && !limits.uses_log_append_time
            && core.transactional.is_none();
        let writer = if is_possible { self.writer.try_lock()? } else { return None };
        // The batching path allocates the producer id.
        let is_sequenced = writer.sequence_state.is_some() || !core.config.get_enable_idempotence();
        is_sequenced.then_some(writer)
    }

    /// Calls `append` with an empty builder for the next sequence number. Returns the offset and the size of its batch.
    #[inline(always)]
    fn append_next_in_sequence(
        &self,
        writer: &mut WriterState,
        append: impl FnOnce(&mut BatchBuilder) -> Option<Offset>,
    ) -> Option<(Offset, usize)> {
        let mut builder = BUILDER.try_with(Cell::take).ok()?.unwrap_or_else(|| Box::new(BatchBuilder::new()));
        builder.clear();
        if let Some(sequence_state) = &writer.sequence_state {
            sequence_state.write_to_batch_header(&mut builder);
        }
        let (offset, len) = (append(&mut builder), builder.len());
        let _ = BUILDER.try_with(|kept| kept.replace(Some(builder)));
        let offset = offset?;
        if let Some(sequence_state) = &mut writer.sequence_state {
            sequence_state.advance(1);
        }
        self.last_append_end_offset.store(offset + 1, Ordering::Release); // only ever increased under the writer lock
        self.direct_stats.record(len);
        Some((offset, len))
    }
}

impl QueueState {
    /// Returns the [`DirectAppend::send_order`] of the next record that is appended directly.
    #[inline(always)]
    fn take_send_order(&mut self) -> (u64, i32) {
        let index = self.next_direct_append_callback_order;
        self.next_direct_append_callback_order = index.saturating_add(1).min(-1);
        (self.next_batch_number, index)
    }
}

/// Returns whether `error` is that of a write which the producer may not retry. The record's batch meets any other error again.
#[cold]
fn is_final_write_error(core: &ProducerCore, error: &Error) -> bool {
    let now = core.engine.clock.instant();
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::Io { .. } | ErrorKind::Storage { .. })
        && core.next_retry_at(error, 0, now, now).is_none()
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
    partition.try_append_mapped(encode_unbatched(builder, record, timestamp, len_max)?, now)
}

/// Encodes `record` into the empty `builder`, and returns the batch if it has at most `len_max` bytes.
#[inline(always)]
fn encode_unbatched<'b>(
    builder: &'b mut BatchBuilder,
    record: &ProducerRecord<'_>,
    timestamp: Timestamp,
    len_max: usize,
) -> Option<&'b mut [u8]> {
    push_record(builder, len_max.min(UNBATCHED_APPEND_BYTES_MAX), timestamp, record)?;
    builder.finish_uncompressed().ok()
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

//! The fast path for synchronous senders: a record is appended as a batch of its own, if no batch precedes it and the
//! append does not block.

use std::cell::RefCell;

use super::PartitionQueue;
use super::writing::WriterState;
use crate::config::Acks;
use crate::producer::local::producer_core::ProducerCore;
use crate::producer::local::sending::SendAttempt;
use crate::record::BatchBuilder;
use crate::segment::MAPPED_APPEND_BYTES_MAX;
use crate::sync::{Arc, Ordering};
use crate::types::{Compression, Offset, Timestamp};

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
pub(in crate::producer) const UNBATCHED_APPEND_BYTES_MAX: usize = MAPPED_APPEND_BYTES_MAX as usize;

/// Exponential backoff for the fast path that appends a record without batching. On a partition that requires fsyncs,
/// the fast path always fails, and trying it would encode every record twice. On other partitions, a failure is usually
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
    static BUILDER: RefCell<BatchBuilder> = RefCell::new(BatchBuilder::new());
}

impl PartitionQueue {
    /// Appends the attempt's record as a batch of its own, and stores its location in `attempt`. Returns `None`, with
    /// nothing written, if the record must take the batching path.
    #[inline]
    pub(in crate::producer) fn try_append_without_batching(
        self: &Arc<Self>,
        core: &ProducerCore,
        attempt: &mut SendAttempt<'_, '_>,
        now: Timestamp,
    ) -> Option<()> {
        let record = attempt.record;
        let mut state = self.state.lock();
        let is_idle = state.open_batch.is_none() && state.closed_batches.is_empty() && state.in_flight.is_none();
        if !is_idle || state.limits.compression != Compression::None || state.limits.acks == Acks::None {
            return None;
        }
        // Normally, a thread that releases the `writer` lock must check for batches that others queued in the meantime.
        // That is unnecessary here: the queue is empty, and no batch can be added while this thread holds `state`.
        let mut writer = self.writer.try_lock()?;
        let partition = state.partition.as_ref()?;
        let WriterState { sequence_state, direct_append_backoff: backoff, .. } = &mut *writer;
        if !backoff.should_try() {
            return None;
        }
        if sequence_state.is_none() && core.config.get_enable_idempotence() {
            return None; // the batching path allocates the producer id
        }
        let append = |builder: &mut BatchBuilder| {
            builder.clear();
            builder.push_if_fits(usize::MAX, attempt.timestamp, record.key, record.value, &record.headers);
            if let Some(sequence_state) = &*sequence_state {
                sequence_state.write_to_batch_header(builder);
            }
            let batch = builder.finish(Compression::None, None).ok()?;
            Some((batch.len(), partition.try_append_mapped(batch, now)?))
        };
        let appended =
            BUILDER.try_with(|builder| builder.try_borrow_mut().ok().and_then(|mut builder| append(&mut builder)));
        let Some((len, offset)) = appended.ok().flatten() else {
            backoff.on_failure();
            return None;
        };
        *backoff = DirectAppendBackoff::default();
        if let Some(sequence_state) = sequence_state {
            sequence_state.advance(1);
        }
        self.last_append_end_offset.store(offset + 1, Ordering::Release); // only ever increased under the writer lock
        self.direct_stats.record(len);
        drop(writer);
        attempt.pushed.size = len;
        attempt.pushed.is_full = true;
        let awaited = (!partition.has_nothing_to_notify()).then(|| Arc::clone(partition));
        let send_order = (state.next_batch_number, state.next_direct_append_callback_order);
        attempt.direct =
            Some(DirectAppend { queue: Arc::clone(self), offset, durable: partition.durable_end_offset(), send_order });
        state.next_direct_append_callback_order = state.next_direct_append_callback_order.saturating_add(1).min(-1);
        drop(state);
        if let Some(partition) = awaited {
            partition.wake_waiters();
        }
        Some(())
    }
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

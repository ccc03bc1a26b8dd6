//! The fast path for synchronous senders: a record is appended as a batch of its own, if no batch precedes it and the
//! append does not block.

use std::cell::RefCell;

use super::PartitionQueue;
use super::writing::Writer;
use crate::config::Acks;
use crate::producer::local::producer_core::Shared;
use crate::producer::local::sending::Attempt;
use crate::record::BatchBuilder;
use crate::segment::STORED_MAX;
use crate::sync::{Arc, Ordering};
use crate::types::{Compression, Offset, Timestamp};

/// The location of a record that was appended directly.
#[derive(Clone, Debug)]
pub(in crate::producer) struct Alone {
    pub(in crate::producer) queue: Arc<PartitionQueue>,
    pub(in crate::producer) offset: Offset,
    /// The partition's durable end offset at the time of the append.
    pub(in crate::producer) durable: Offset,
    /// The sort key for callbacks: the number of the queue's next batch, and a negative index that sorts before that
    /// batch's records.
    pub(in crate::producer) place: (u64, i32),
}

/// Maximum size in bytes of a directly appended record. The log's mapped append accepts no larger batch, and the
/// encoding buffer is not counted against `buffer.memory`.
pub(in crate::producer) const ALONE_MAX: usize = STORED_MAX as usize;

/// Exponential backoff after a failed direct append. On a partition that requires syncs every attempt fails, and
/// encoding each record twice would waste time. On other partitions, the next attempt usually succeeds.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// Number of records that take the batching path before the next attempt.
    left: u8,
    /// The value of `remaining` after the next failure.
    next: u8,
}

impl Pause {
    fn is_over(&mut self) -> bool {
        let is_over = self.left == 0;
        self.left = self.left.saturating_sub(1);
        is_over
    }

    fn lengthen(&mut self) {
        *self = Pause { left: self.next, next: self.next.saturating_mul(2).saturating_add(1) };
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
    pub(in crate::producer) fn append_alone(
        self: &Arc<Self>,
        shared: &Shared,
        attempt: &mut Attempt<'_, '_>,
        now: Timestamp,
    ) -> Option<()> {
        let record = attempt.record;
        let mut open = self.open.lock();
        let is_idle = open.filling.is_none() && open.line.is_empty() && open.in_flight.is_none();
        if !is_idle || open.limits.compression != Compression::None || open.limits.acks == Acks::None {
            return None;
        }
        // A thread that fails to get this lock while `state` is held has nothing to write, because the queue is idle.
        // So there is no need to check the queue again after unlocking.
        let mut writer = self.writer.try_lock()?;
        let partition = open.partition.as_ref()?;
        let Writer { identity, alone_pause, .. } = &mut *writer;
        if !alone_pause.is_over() {
            return None;
        }
        if identity.is_none() && shared.config.get_enable_idempotence() {
            return None; // the batching path allocates the producer id
        }
        let store = |builder: &mut BatchBuilder| {
            builder.clear();
            builder.push_within(usize::MAX, attempt.timestamp, record.key, record.value, &record.headers);
            if let Some(identity) = &*identity {
                identity.sign(builder);
            }
            let batch = builder.finish(Compression::None, None).ok()?;
            Some((batch.len(), partition.try_store(batch, now)?))
        };
        let stored =
            BUILDER.try_with(|builder| builder.try_borrow_mut().ok().and_then(|mut builder| store(&mut builder)));
        let Some((len, offset)) = stored.ok().flatten() else {
            alone_pause.lengthen();
            return None;
        };
        *alone_pause = Pause::default();
        if let Some(identity) = identity {
            identity.go_on(1);
        }
        self.written.store(offset + 1, Ordering::Release); // only ever increased under the writer lock
        self.alone.note(len);
        drop(writer);
        attempt.placed.size = len;
        attempt.placed.complete = true;
        let awaited = (!partition.has_nobody_waiting()).then(|| Arc::clone(partition));
        let place = (open.next_number, open.next_alone);
        attempt.alone = Some(Alone { queue: Arc::clone(self), offset, durable: partition.durable_end(), place });
        open.next_alone = open.next_alone.saturating_add(1).min(-1);
        drop(open);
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
    fn direct_append_backs_off_after_failures() {
        let mut pause = Pause::default();
        let tries = |pause: &mut Pause| (0..10_000).filter(|_| pause.is_over()).count();
        assert_eq!(tries(&mut pause), 10_000);
        let mut refused = 0;
        for _ in 0..10_000 {
            if pause.is_over() {
                pause.lengthen();
                refused += 1;
            }
        }
        assert!((8..60).contains(&refused), "{refused}");
    }
}

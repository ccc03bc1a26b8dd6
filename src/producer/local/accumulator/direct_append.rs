//! A record that somebody waits for goes into the log alone, at once, where nothing is before it and that takes no time.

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

/// Where a record is that was appended alone.
#[derive(Clone, Debug)]
pub(in crate::producer) struct Alone {
    pub(in crate::producer) queue: Arc<PartitionQueue>,
    pub(in crate::producer) offset: Offset,
    /// End of what was durable then.
    pub(in crate::producer) durable: Offset,
    /// Its place among the records of the queue: the number of the next batch, in front of whose records it is.
    pub(in crate::producer) place: (u64, i32),
}

/// Bytes that a record may take to go alone. No larger batch is stored, and what it is encoded in counts for no `buffer.memory`.
pub(in crate::producer) const ALONE_MAX: usize = STORED_MAX as usize;

/// When to try again after a record that could not go alone. Where syncs are promised none can, and encoding each for nothing
/// takes time; elsewhere the next one mostly can.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// Records that go the usual way before the next try.
    left: u8,
    /// How many will after one more refusal.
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
    /// Where this thread encodes records that go alone: a buffer for each partition would take memory that nothing bounds.
    static BUILDER: RefCell<BatchBuilder> = RefCell::new(BatchBuilder::new());
}

impl PartitionQueue {
    /// Appends the record of `attempt` as a batch of its own, and notes there where it is. `None` if it has to go the usual way:
    /// nothing has happened then.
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
        // Who wants this lock while `open` is held finds nothing to write. Nobody else is told of what is done here.
        let mut writer = self.writer.try_lock()?;
        let partition = open.partition.as_ref()?;
        let Writer { identity, alone_pause, .. } = &mut *writer;
        if !alone_pause.is_over() {
            return None;
        }
        if identity.is_none() && shared.config.get_enable_idempotence() {
            return None; // it has to get one
        }
        let store = |builder: &mut BatchBuilder| {
            builder.clear();
            builder.push_within(usize::MAX, attempt.timestamp, (record.key, record.value), &record.headers);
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
        self.written.store(offset + 1, Ordering::Release); // under the writer's lock, as all who raise it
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
    fn tries_in_vain_get_rare() {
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

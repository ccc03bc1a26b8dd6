//! The memory limit for records that share-partitions keep between the fetches of remote members.
//!
//! A fetch may decompress more records than it acquires, and the next fetch continues with the rest. Clients choose the
//! number of groups, so these buffers need a common limit. A share-partition whose buffer does not fit reads the batch again.

use super::SharePartition;
use crate::sync::{Arc, AtomicUsize, Ordering};

#[derive(Debug)]
pub(in crate::share) struct BufferBudget {
    /// The bytes that no reservation holds. The counter synchronizes no other memory.
    available_bytes: AtomicUsize,
}

/// Bytes of a [`BufferBudget`], which are returned on drop.
#[derive(Debug)]
pub(super) struct BufferReservation {
    budget: Arc<BufferBudget>,
    bytes: usize,
}

impl BufferBudget {
    pub(in crate::share) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(BufferBudget { available_bytes: AtomicUsize::new(bytes) })
    }

    pub(super) fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<BufferReservation> {
        self.available_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).ok()?;
        Some(BufferReservation { budget: Arc::clone(self), bytes })
    }
}

impl Drop for BufferReservation {
    fn drop(&mut self) {
        self.budget.available_bytes.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

impl SharePartition {
    /// Charges the buffered records to `budget`, or discards them if they do not fit.
    pub(in crate::share) fn charge_buffer_to(&self, budget: &Arc<BufferBudget>) {
        self.reader.lock().charge_to(budget, self.group.context.topics.fetches_use_mmap());
    }

    /// Discards the buffered records if they are charged to a budget, so that an idle group does not hold it.
    pub(in crate::share) fn discard_charged_buffer(&self) {
        self.reader.lock().discard_if_charged();
    }
}

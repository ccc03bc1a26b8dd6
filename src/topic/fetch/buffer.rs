//! The fetched records that a consumer has not returned yet.
//!
//! A consumer that is paused or idle would keep the disk space of their segment for as long as it likes. So the broker knows all
//! such buffers, and copies those of removed segments to the heap.

use crate::error::Result;
use crate::log::{CompletedFetch, Records};
use crate::sync::{Arc, Mutex, Weak};
use crate::topic::partition::Partition;

type Slot = Mutex<Option<Box<CompletedFetch>>>;

/// A consumer's buffer for one partition.
#[derive(Debug, Default)]
pub(crate) struct FetchBuffer {
    /// Created by the first fetch.
    slot: Option<Arc<Slot>>,
    /// The size of the fetch in `slot`, or `None` if that is empty.
    fetched_bytes: Option<usize>,
}

impl FetchBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.fetched_bytes.is_none()
    }

    /// Returns the size in bytes of the buffered fetch, including the records that were taken.
    pub(crate) fn fetched_bytes(&self) -> usize {
        self.fetched_bytes.unwrap_or(0)
    }

    /// Replaces the content with a fetch from `partition`.
    pub(crate) fn fill(&mut self, partition: &Partition, fetch: CompletedFetch) {
        self.fetched_bytes = Some(fetch.fetched_bytes());
        *self.slot.get_or_insert_with(|| partition.fetch_limits().buffers.add()).lock() = Some(Box::new(fetch));
    }

    pub(crate) fn clear(&mut self) {
        if let (Some(_), Some(slot)) = (self.fetched_bytes.take(), &self.slot) {
            *slot.lock() = None;
        }
    }

    /// Takes up to `count` records, as [`CompletedFetch::take`] does. The fetch is dropped once it is empty or corrupt.
    pub(crate) fn take(&mut self, count: usize) -> Option<Result<Records>> {
        let mut slot = self.fetched_bytes.and(self.slot.as_ref())?.lock();
        let fetch = slot.as_mut()?;
        let taken = fetch.take(count);
        if taken.is_err() || fetch.is_empty() {
            (*slot, self.fetched_bytes) = (None, None);
        }
        Some(taken)
    }
}

/// The buffers of a broker's consumers.
#[derive(Debug, Default)]
pub(crate) struct FetchBuffers(Mutex<Vec<Weak<Slot>>>);

impl FetchBuffers {
    fn add(&self) -> Arc<Slot> {
        let (slot, mut slots) = (Arc::default(), self.0.lock());
        if slots.len() == slots.capacity() {
            slots.retain(|slot| 0 < slot.strong_count());
        }
        slots.push(Arc::downgrade(&slot));
        slot
    }

    /// Copies the buffered batches of removed segments to the heap. It skips a buffer that its consumer is reading.
    pub(in crate::topic) fn unpin_removed_segments(&self) {
        let slots: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        for mut slot in slots.iter().filter_map(|slot| slot.try_lock()) {
            slot.iter_mut().for_each(|fetch| fetch.unpin_removed_segments());
        }
    }
}

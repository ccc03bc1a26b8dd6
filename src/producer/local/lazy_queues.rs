//! The partition queues of a topic, each created when its partition gets its first record.

use super::accumulator::PartitionQueue;
use crate::sync::{Arc, OnceLock};

/// Number of queue slots that are allocated together.
const TOGETHER: usize = 64;

type Together = [OnceLock<Arc<PartitionQueue>>; TOGETHER];

/// The queues of a topic, indexed by partition number. They are created lazily, and their slots are allocated in
/// chunks, because a queue takes more than a kilobyte and most producers write to few partitions of a large topic.
#[derive(Debug)]
pub(super) struct MadeQueues {
    parts: Box<[OnceLock<Box<Together>>]>,
}

impl MadeQueues {
    /// Creates an empty table for `count` partitions.
    pub(super) fn new(count: usize) -> Self {
        MadeQueues { parts: (0..count.div_ceil(TOGETHER)).map(|_| OnceLock::new()).collect() }
    }

    /// Returns the queue of a partition, if it has been created.
    #[inline]
    pub(super) fn get(&self, number: usize) -> Option<&Arc<PartitionQueue>> {
        self.parts.get(number / TOGETHER)?.get()?.get(number % TOGETHER)?.get()
    }

    /// Returns the queue of a partition, calling `create` if it does not exist yet. Returns `None` if `number` is
    /// beyond the table.
    pub(super) fn get_or_make(
        &self,
        number: usize,
        make: impl FnOnce() -> Arc<PartitionQueue>,
    ) -> Option<&Arc<PartitionQueue>> {
        let together =
            self.parts.get(number / TOGETHER)?.get_or_init(|| Box::new([const { OnceLock::new() }; TOGETHER]));
        Some(together.get(number % TOGETHER)?.get_or_init(make))
    }

    /// Returns the existing queues with their partition numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Arc<PartitionQueue>)> {
        let parts = self.parts.iter().enumerate().filter_map(|(part, queues)| Some((part * TOGETHER, queues.get()?)));
        parts.flat_map(|(first, queues)| {
            queues.iter().enumerate().filter_map(move |(at, queue)| Some((first + at, queue.get()?)))
        })
    }
}

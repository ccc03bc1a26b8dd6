//! The partition queues of a topic, each created when its partition gets its first record.

use super::accumulator::PartitionQueue;
use crate::sync::{Arc, OnceLock};

/// Number of queue slots that are allocated together.
const CHUNK_LEN: usize = 64;

type QueueChunk = [OnceLock<Arc<PartitionQueue>>; CHUNK_LEN];

/// The queues of a topic, indexed by partition number. They are created lazily, and their slots are allocated in
/// chunks, because a queue takes more than a kilobyte and most producers write to few partitions of a large topic.
#[derive(Debug)]
pub(super) struct LazyQueues {
    chunks: Box<[OnceLock<Box<QueueChunk>>]>,
    partition_count: usize,
}

impl LazyQueues {
    /// Creates an empty table for `count` partitions.
    pub(super) fn new(count: usize) -> Self {
        LazyQueues { chunks: (0..count.div_ceil(CHUNK_LEN)).map(|_| OnceLock::new()).collect(), partition_count: count }
    }

    /// Returns the queue of a partition, if it has been created.
    pub(super) fn get(&self, number: usize) -> Option<&Arc<PartitionQueue>> {
        self.chunks.get(number / CHUNK_LEN)?.get()?.get(number % CHUNK_LEN)?.get()
    }

    /// Returns the queue of a partition, calling `create` if it does not exist yet. Returns `None` if `number` is
    /// beyond the table.
    pub(super) fn get_or_create(
        &self,
        number: usize,
        create: impl FnOnce() -> Arc<PartitionQueue>,
    ) -> Option<&Arc<PartitionQueue>> {
        let chunk =
            self.chunks.get(number / CHUNK_LEN)?.get_or_init(|| Box::new([const { OnceLock::new() }; CHUNK_LEN]));
        Some(chunk.get(number % CHUNK_LEN)?.get_or_init(create))
    }

    /// Returns the existing queues with their partition numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Arc<PartitionQueue>)> {
        let chunks =
            self.chunks.iter().enumerate().filter_map(|(part, queues)| Some((part * CHUNK_LEN, queues.get()?)));
        chunks.flat_map(|(first, queues)| {
            (first..self.partition_count).zip(&**queues).filter_map(|(number, queue)| Some((number, queue.get()?)))
        })
    }
}

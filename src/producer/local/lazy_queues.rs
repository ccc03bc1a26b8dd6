//! The queues of a topic's partitions, made when the first record goes there.

use super::accumulator::PartitionQueue;
use crate::sync::{Arc, OnceLock};

/// Queues that lie together.
const TOGETHER: usize = 64;

type Together = [OnceLock<Arc<PartitionQueue>>; TOGETHER];

/// The queues of a topic, by the number of their partition. One takes more than a kilobyte, and most producers write to few
/// partitions of a wide topic: there are those that have had a record, and room for their neighbours.
#[derive(Debug)]
pub(super) struct MadeQueues {
    parts: Box<[OnceLock<Box<Together>>]>,
}

impl MadeQueues {
    /// Room for the queues of `count` partitions.
    pub(super) fn new(count: usize) -> Self {
        MadeQueues { parts: (0..count.div_ceil(TOGETHER)).map(|_| OnceLock::new()).collect() }
    }

    /// The queue of a partition, if it has one.
    #[inline]
    pub(super) fn get(&self, number: usize) -> Option<&Arc<PartitionQueue>> {
        self.parts.get(number / TOGETHER)?.get()?.get(number % TOGETHER)?.get()
    }

    /// The queue of a partition; `make` makes it if there is none. `None` for a number behind the last one.
    pub(super) fn get_or_make(
        &self,
        number: usize,
        make: impl FnOnce() -> Arc<PartitionQueue>,
    ) -> Option<&Arc<PartitionQueue>> {
        let together =
            self.parts.get(number / TOGETHER)?.get_or_init(|| Box::new([const { OnceLock::new() }; TOGETHER]));
        Some(together.get(number % TOGETHER)?.get_or_init(make))
    }

    /// Those that there are, with their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Arc<PartitionQueue>)> {
        let parts = self.parts.iter().enumerate().filter_map(|(part, queues)| Some((part * TOGETHER, queues.get()?)));
        parts.flat_map(|(first, queues)| {
            queues.iter().enumerate().filter_map(move |(at, queue)| Some((first + at, queue.get()?)))
        })
    }
}

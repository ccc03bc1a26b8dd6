//! The round-robin partitioner.

use super::{Partitioner, ProducerRecord};
use crate::collections::HashMap;
use crate::sync::{AtomicU32, Ordering, RwLock};

/// Kafka's `RoundRobinPartitioner`: cycles through the partitions of each topic, ignoring keys.
///
/// Every partition gets the same number of records. Batches fill more slowly than with the built-in sticky partitioner,
/// which stays on one partition until it has filled a batch.
///
/// ```
/// use thalweg::{ProducerConfig, RoundRobinPartitioner};
///
/// let config = ProducerConfig::new().partitioner(RoundRobinPartitioner::new());
/// let same = ProducerConfig::from_properties([("partitioner.class", "RoundRobinPartitioner")])?;
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct RoundRobinPartitioner {
    /// Number of records sent to each topic, modulo 2^32. The write lock is taken only for a topic's first record.
    records_sent_by_topic: RwLock<HashMap<Box<str>, AtomicU32>>,
}

impl RoundRobinPartitioner {
    /// Creates a partitioner that starts with partition 0 of each topic.
    pub fn new() -> Self {
        RoundRobinPartitioner::default()
    }

    fn increment_topic_counter(&self, topic: &str) -> u32 {
        // `Relaxed` is enough, because the counter does not guard any other data.
        let increment = |count: &AtomicU32| count.fetch_add(1, Ordering::Relaxed);
        if let Some(count) = self.records_sent_by_topic.read().get(topic) {
            return increment(count);
        }
        increment(self.records_sent_by_topic.write().entry(topic.into()).or_default())
    }
}

/// Follows Kafka's `RoundRobinPartitioner.partition`, which masks off the counter's sign bit.
impl Partitioner for RoundRobinPartitioner {
    fn partition(&self, record: &ProducerRecord<'_>, partitions: i32) -> i32 {
        (self.increment_topic_counter(record.get_topic()).cast_signed() & i32::MAX) % partitions.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_cycles_through_partitions_independently() {
        let partitioner = RoundRobinPartitioner::new();
        let next = |topic| partitioner.partition(&ProducerRecord::new(topic, "v").key("same"), 3);
        assert_eq!([next("a"), next("a"), next("b"), next("a"), next("a"), next("b")], [0, 1, 0, 2, 0, 1]);
    }

    #[test]
    fn round_robin_picks_valid_partition_after_its_counter_overflows() {
        let partitioner = RoundRobinPartitioner::new();
        let record = ProducerRecord::new("t", "v");
        for (count, expected) in [(i32::MAX as u32, i32::MAX % 10), (1 << 31, 0), (u32::MAX, i32::MAX % 10), (0, 0)] {
            partitioner.records_sent_by_topic.write().insert("t".into(), AtomicU32::new(count));
            assert_eq!(partitioner.partition(&record, 10), expected, "{count}");
        }
        assert_eq!(partitioner.partition(&record, 0), 0);
    }

    #[test]
    fn concurrent_threads_spread_records_evenly() {
        let partitioner = RoundRobinPartitioner::new();
        let record = ProducerRecord::new("t", "v");
        let counts = [const { AtomicU32::new(0) }; 4];
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..1000 {
                        counts[partitioner.partition(&record, 4) as usize].fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
        assert_eq!(counts.map(|count| count.load(Ordering::Relaxed)), [1000; 4]);
    }
}

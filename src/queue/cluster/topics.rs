//! The names of a queue's topics and group, and the identities of their records.

use std::fmt;

use super::delay::DELAY_CLASSES;
use super::transport::QueueTransport;
use crate::jobs::JobId;
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};

const RETRY_SUFFIX: &str = ".thalweg-retry";
const STATE_SUFFIX: &str = ".thalweg-state";

/// The longest name that still fits Kafka's limit with a suffix.
const STEM_LEN_MAX: usize = 249 - RETRY_SUFFIX.len();

/// A queue and the connection to its cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterQueue {
    pub(crate) topics: QueueTopics,
    pub(crate) transport: Arc<dyn QueueTransport>,
}

#[derive(Clone, Debug)]
pub(crate) struct QueueTopics {
    /// The topic with the queue's name, to which jobs are pushed.
    pub(crate) jobs: Arc<str>,
    /// The topic of jobs with a due time. It has one partition for each [delay class](super::delay) in each of its lanes.
    pub(crate) retry: Arc<str>,
    /// The compacted topic with the [state](super::state) that commits cannot hold.
    pub(crate) state: Arc<str>,
    /// The consumer group. It cannot have the queue's name, which a share group may have.
    pub(crate) group: Arc<str>,
}

impl QueueTopics {
    /// The least partition count of a retry topic.
    pub(crate) const RETRY_PARTITIONS: i32 = DELAY_CLASSES;

    pub(crate) fn of(queue: &str) -> Self {
        let stem = match queue.get(..STEM_LEN_MAX - 8).filter(|_| STEM_LEN_MAX < queue.len()) {
            Some(start) => format!("{start}{:08x}", crc32fast::hash(queue.as_bytes())),
            None => queue.to_owned(),
        };
        let [retry, state, group] =
            [RETRY_SUFFIX, STATE_SUFFIX, ".thalweg-workers"].map(|suffix| format!("{stem}{suffix}").into());
        QueueTopics { jobs: queue.into(), retry, state, group }
    }

    /// Returns whether `topic` has the name of a retry topic or a state topic.
    pub(crate) fn is_reserved(topic: &str) -> bool {
        topic.ends_with(RETRY_SUFFIX) || topic.ends_with(STATE_SUFFIX)
    }

    /// Returns whether `id` is of a job that was pushed to this queue, unlike a migrated one.
    pub(super) fn has_issued(&self, id: JobId) -> bool {
        id.queue() == super::job::tag_of(&self.jobs)
    }

    pub(super) fn is_retry(&self, partition: &TopicPartition) -> bool {
        partition.topic() == &*self.retry
    }
}

pub(super) fn partitions_of(topic: &str, count: i32) -> Vec<TopicPartition> {
    (0..count).map(|number| TopicPartition::new(topic, number)).collect()
}

/// A partition of one incarnation of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PartitionId {
    pub(super) tag: u64,
    pub(super) number: i32,
}

/// The identity of a record.
pub(super) type Position = (PartitionId, Offset);

impl PartitionId {
    pub(super) const MIN: Self = PartitionId { tag: 0, number: i32::MIN };

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (tag, number) = text.split_once('-')?;
        Some(PartitionId { tag: u64::from_str_radix(tag, 16).ok()?, number: number.parse().ok()? })
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.tag, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_queue_names_get_distinct_valid_topics() {
        let [a, b] = ["a", "b"].map(|end| QueueTopics::of(&("q".repeat(248) + end)));
        assert!(a.retry != b.retry && a.state != b.state && a.group != b.group);
        assert_eq!((a.retry.len(), a.state.len()), (249, 249));
    }
}

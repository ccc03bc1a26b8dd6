//! A snapshot of which share groups read each partition, and of where they write their dead letters.

use super::group::{PartitionKey, partition_key};
use super::groups::ShareGroups;
use super::partition::SharePartition;
use crate::collections::{HashMap, HashSet};
use crate::config::TopicConfig;
use crate::sync::Arc;
use crate::topic::Partition;

/// The topic to which a mirror writes the records that its cluster has rejected.
const MIRROR_DEAD_LETTER_TOPIC: &str = "dlq.mirror";

/// The share-partitions and the dead-letter topics of all groups.
#[derive(Debug, Default)]
pub(crate) struct ShareReaders {
    share_partitions: HashMap<PartitionKey, Vec<Arc<SharePartition>>>,
    dead_letter_topics: HashSet<String>,
}

impl ShareGroups {
    pub(crate) fn readers(&self) -> ShareReaders {
        let mut readers = ShareReaders::default();
        readers.dead_letter_topics.insert(MIRROR_DEAD_LETTER_TOPIC.to_owned());
        for group in self.all() {
            // Letters can remain in the default topic after a group has chosen another one.
            readers.dead_letter_topics.insert(format!("dlq.{}", group.name));
            for share in group.share_partitions() {
                readers.share_partitions.entry(partition_key(&share.partition)).or_default().push(share);
            }
        }
        readers.dead_letter_topics.extend(self.chosen_dead_letter_topics().into_iter().map(|(_, topic)| topic));
        readers
    }
}

impl ShareReaders {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<SharePartition>> {
        self.share_partitions.values().flatten()
    }

    /// Returns the share-partitions of all groups that read `partition`.
    pub(super) fn of(&self, partition: &Partition) -> &[Arc<SharePartition>] {
        self.share_partitions.get(&partition_key(partition)).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a topic receives dead letters. Its settings do not show that if the application has created it
    /// without `retention.share.hold`, or if an earlier release has written its letters.
    pub(crate) fn is_dead_letter_topic(&self, name: &str, config: &TopicConfig) -> bool {
        self.dead_letter_topics.contains(name) || config.get_errors_deadletterqueue_group_enable()
    }

    /// Counts the deleted records of `partition` that each group had not finished. Returns whether any group reads it. The caller
    /// must log the due warnings.
    pub(crate) fn count_deleted_unfinished(&self, partition: &Partition) -> bool {
        for share in self.of(partition) {
            let _ = share.count_deleted_unfinished(&mut share.state.lock()); // fails only if the topic was deleted
        }
        !self.of(partition).is_empty()
    }
}

//! Topics for tests.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::group::modern::topics_image::{TopicImage, TopicsImage};
use crate::group::record::TopicIdPartition;
use crate::sync::Arc;

/// An in-memory set of topics for tests.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestTopics {
    topics: BTreeMap<Arc<str>, TopicImage>,
    version: u64,
}

impl TestTopics {
    pub(crate) fn new(topics: &[(&str, i32)]) -> Self {
        let mut image = TestTopics::default();
        topics.iter().for_each(|(name, partitions)| image.set(name, *partitions));
        image
    }

    /// Creates a topic with a new id, or sets the partition count of an existing one.
    pub(in crate::group::modern) fn set(&mut self, name: &str, partition_count: i32) {
        self.set_with_id(name, Uuid::from_u64_pair(0x1122, self.version + 1), partition_count);
    }

    /// Like [`set`](TestTopics::set), but a new topic gets the id `id`.
    pub(in crate::group::modern) fn set_with_id(&mut self, name: &str, id: Uuid, partition_count: i32) {
        self.version += 1;
        self.topics.entry(name.into()).or_insert(TopicImage { id, partition_count }).partition_count = partition_count;
    }

    pub(in crate::group::modern) fn delete(&mut self, name: &str) {
        self.version += 1;
        self.topics.remove(name);
    }

    /// Formats a partition as `t-0`. Returns `None` if its topic does not exist.
    pub(in crate::group::modern) fn name_of(&self, partition: &TopicIdPartition) -> Option<String> {
        let (name, _) = self.topics.iter().find(|(_, topic)| topic.id == partition.topic_id)?;
        Some(format!("{name}-{}", partition.partition))
    }
}

impl TopicsImage for TestTopics {
    fn version(&self) -> u64 {
        self.version
    }

    fn find(&self, name: &str) -> Option<TopicImage> {
        self.topics.get(name).copied()
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.topics.keys().cloned().collect()
    }
}

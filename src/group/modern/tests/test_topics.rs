//! Topics for tests.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::group::modern::topics_image::{TopicImage, TopicsImage};
use crate::group::record::TopicIdPartition;
use crate::sync::Arc;

/// Topics that exist in tests alone.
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

    /// Creates a topic, which gets an id that none had before, or adds partitions to it.
    pub(in crate::group::modern) fn set(&mut self, name: &str, partition_count: i32) {
        self.set_with_id(name, Uuid::from_u64_pair(0x1122, self.version + 1), partition_count);
    }

    /// As [`set`](TestTopics::set), with the id that a new topic gets.
    pub(in crate::group::modern) fn set_with_id(&mut self, name: &str, id: Uuid, partition_count: i32) {
        self.version += 1;
        self.topics.entry(name.into()).or_insert(TopicImage { id, partition_count }).partition_count = partition_count;
    }

    pub(in crate::group::modern) fn delete(&mut self, name: &str) {
        self.version += 1;
        self.topics.remove(name);
    }

    /// `t-0` for the partition, if its topic is there.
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

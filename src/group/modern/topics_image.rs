//! The topic metadata that a KIP-848 group needs.

use std::fmt;

use uuid::Uuid;

use crate::sync::Arc;
use crate::topic::{Topics, is_internal};

/// A view of the existing topics.
pub(crate) trait TopicsImage: fmt::Debug {
    /// Returns a number that grows when a topic is created, altered or deleted. It is not comparable across restarts.
    fn version(&self) -> u64;

    /// Returns the topic that currently has this name.
    fn find(&self, name: &str) -> Option<TopicImage>;

    /// Returns the names that patterns are matched against: those of all topics except internal ones.
    fn names(&self) -> Vec<Arc<str>>;
}

/// The id and partition count of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TopicImage {
    pub(crate) id: Uuid,
    pub(crate) partition_count: i32,
}

/// A view of the broker's topics that is not a snapshot: a concurrent topic change may or may not be visible in it.
/// Such a change is not missed, because the next view has a higher `metadata_version`, which makes the group check its
/// topics again.
#[derive(Debug)]
pub(crate) struct BrokerTopics<'t> {
    topics: &'t Topics,
    /// A counter that increases whenever a topic is created, altered or deleted. It is read before any topic is looked
    /// up.
    metadata_version: u64,
}

impl<'t> BrokerTopics<'t> {
    pub(crate) fn new(topics: &'t Topics) -> Self {
        BrokerTopics { topics, metadata_version: topics.topic_map_version() }
    }
}

impl TopicsImage for BrokerTopics<'_> {
    fn version(&self) -> u64 {
        self.metadata_version
    }

    fn find(&self, name: &str) -> Option<TopicImage> {
        let topic = self.topics.get(name).ok()?;
        Some(TopicImage { id: topic.id(), partition_count: topic.partition_count() })
    }

    fn names(&self) -> Vec<Arc<str>> {
        let topics = self.topics.all();
        topics.iter().map(|topic| topic.name()).filter(|name| !is_internal(name)).cloned().collect()
    }
}

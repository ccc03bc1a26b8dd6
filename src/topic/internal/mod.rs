//! Internal topics, in which the engine stores its own state: committed offsets, share-group state, transactions, scheduled
//! records, job outcomes, schemas and group settings.
//!
//! [`InternalTopic`] creates a topic on first use and finds its partitions. [`replay`] reads a partition back. The owner of each
//! topic supplies the record format and the policy for corrupt records.

mod on_demand;
mod partitioning;
mod recovered_ends;
mod replay;

pub(crate) use partitioning::partition_for_group;
pub(crate) use recovered_ends::{ALL_PARTITIONS, RecoveredEnds};
pub(crate) use replay::{Replay, replay};

use crate::config::TopicConfig;
use crate::error::{ErrorKind, Result};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, Topics};

/// The definition of an internal topic, which may not exist yet.
#[derive(Clone, Debug)]
pub(crate) struct InternalTopic {
    topics: Arc<Topics>,
    name: &'static str,
    /// The partition count of a new topic whose partitions each get their directory when they are first written. An existing
    /// topic keeps its own count. `None` means one partition, which is created together with the topic.
    on_demand_partitions: Option<i32>,
    config: TopicConfig,
}

impl InternalTopic {
    /// Defines a topic whose partitions are created when they are first written.
    pub(crate) fn with_on_demand_partitions(
        topics: &Arc<Topics>,
        name: &'static str,
        partitions: i32,
        config: TopicConfig,
    ) -> Self {
        InternalTopic { topics: Arc::clone(topics), name, on_demand_partitions: Some(partitions), config }
    }

    /// Defines a topic with one partition.
    pub(crate) fn with_single_partition(topics: &Arc<Topics>, name: &'static str, config: TopicConfig) -> Self {
        InternalTopic { topics: Arc::clone(topics), name, on_demand_partitions: None, config }
    }

    /// Returns the topic, or `None` if it has not been created.
    pub(crate) fn get_if_exists(&self) -> Result<Option<Arc<Topic>>> {
        self.topics.find(self.name)
    }

    /// Returns partition `number`, after durably creating the topic and the partition if necessary.
    pub(crate) fn partition(&self, number: i32) -> Result<Arc<Partition>> {
        self.get_or_create_partition(&|_| number)
    }

    /// Returns the partition that stores the records of `key`, after durably creating the topic and the partition if necessary.
    pub(crate) fn partition_for(&self, key: &str) -> Result<Arc<Partition>> {
        self.get_or_create_partition(&|count| partition_for_group(key, count))
    }

    /// Returns the partition whose number `choose` computes from the topic's partition count.
    fn get_or_create_partition(&self, choose: &dyn Fn(i32) -> i32) -> Result<Arc<Partition>> {
        let topic = match (self.get_if_exists()?, self.on_demand_partitions) {
            (Some(topic), _) => topic,
            (None, Some(partitions)) => self.get_or_create(partitions, Some(choose(partitions)))?,
            (None, None) => match self.topics.create(self.name, 1, self.config.clone()) {
                // Another thread has just created the topic, so use that one.
                Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {
                    self.topics.get(self.name)?
                }
                created => created?,
            },
        };
        let partition = topic.partition(choose(topic.partition_count()))?;
        self.topics.create_partition(partition)?;
        Ok(Arc::clone(partition))
    }

    /// Returns the topic, after creating it with `partitions` partitions if it does not exist. Only partition `first` gets a
    /// directory.
    pub(crate) fn get_or_create(&self, partitions: i32, first: Option<i32>) -> Result<Arc<Topic>> {
        self.topics.get_or_create_on_demand(self.name, partitions, first, self.config.clone())
    }

    /// Replaces the settings of the existing internal topic with the ones defined here. They can differ if the topic
    /// was created by Kafka, by another release, or by a repair.
    pub(crate) fn apply_own_config(&self) {
        self.apply_given_config(&self.config);
    }

    /// Changes the settings of the internal topic to `config`, if the topic exists. A failure is only logged, because
    /// the topic also works with its old settings and a full disk must not prevent the broker from opening.
    pub(crate) fn apply_given_config(&self, config: &TopicConfig) {
        if let Ok(Some(topic)) = self.get_if_exists()
            && *topic.config() != *config
            && let Err(error) = self.topics.alter(self.name, config.clone())
        {
            tracing::warn!("cannot update the configuration of {}; the next open tries again: {error}", self.name);
        }
    }
}

//! The replication of the topics that serve another one, such as a queue's retries or a mirror's checkpoints.
//!
//! A cluster's default is often a single replica. A topic that got it would stop its queue or mirror whenever one broker is down.

use rdkafka::metadata::{Metadata, MetadataTopic};

use super::admin::ClusterAdmin;
use crate::error::Result;

/// The replication of a topic that has several replicas. The topics that serve it get the same.
#[derive(Clone, Debug)]
pub(super) struct Replication {
    topic: String,
    pub(super) replicas: i32,
}

/// Returns the replicas of the partition that has the fewest, because a reassignment adds some for a while.
fn replica_count(topic: &MetadataTopic) -> Option<i32> {
    topic.partitions().iter().map(|partition| partition.replicas().len()).min()?.try_into().ok()
}

impl Replication {
    /// Returns the highest replication among the topics that `is_served` selects, or `None` unless one has several replicas.
    pub(super) fn highest_in(metadata: &Metadata, is_served: impl Fn(&str) -> bool) -> Option<Self> {
        let served = metadata.topics().iter().filter(|topic| is_served(topic.name()));
        let (replicas, topic) = served.filter_map(|topic| Some((replica_count(topic)?, topic.name()))).max()?;
        (1 < replicas).then(|| Replication { topic: topic.to_owned(), replicas })
    }

    pub(super) fn of_topic(cluster: &ClusterAdmin, topic: &str) -> Result<Option<Self>> {
        Ok(Replication::highest_in(&cluster.metadata(Some(topic))?, |name| name == topic))
    }

    /// Returns the served topic's `min.insync.replicas`, if the cluster discloses it.
    pub(super) fn min_insync_replicas(&self, cluster: &ClusterAdmin) -> Result<Option<String>> {
        Ok(cluster.describe_topic_config_once(&self.topic)?.remove("min.insync.replicas"))
    }

    /// Returns a warning if `topic` has fewer replicas.
    pub(super) fn warning_for(&self, cluster: &ClusterAdmin, topic: &str) -> Result<Option<String>> {
        let metadata = cluster.metadata(Some(topic))?;
        let count = metadata.topics().iter().find(|found| found.name() == topic).and_then(replica_count);
        Ok(count.filter(|count| *count < self.replicas).map(|count| {
            format!(
                "topic {topic} has a replication factor of {count}, but it serves topic {} with {} replicas, so the loss of a broker \
                 can stop the work or lose data: add replicas with kafka-reassign-partitions.sh",
                self.topic, self.replicas
            )
        }))
    }
}

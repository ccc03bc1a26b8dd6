//! An assignor for tests.

use std::collections::BTreeMap;

use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// An assignor that gives partition p of a topic to subscriber p mod n, so that many partitions move when the
/// membership changes.
#[derive(Debug)]
pub(super) struct ModuloAssignor;

impl PartitionAssignor for ModuloAssignor {
    fn name(&self) -> &str {
        "modulo"
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let mut assigned = vec![Vec::new(); members.len()];
        for (topic, count) in partition_counts {
            let subscribers: Vec<_> =
                (0..members.len()).filter(|index| members[*index].topics.contains(topic)).collect();
            for (partition, subscriber) in (0..*count).zip(subscribers.iter().cycle()) {
                assigned[*subscriber].push(TopicPartition::new(Arc::clone(topic), partition));
            }
        }
        assigned
    }
}

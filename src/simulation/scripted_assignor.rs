//! An assignor whose result a test can set.

use std::collections::BTreeMap;

use crate::client_types::{MemberSubscription, PartitionAssignor, RebalanceProtocol};
use crate::sync::{Arc, Mutex};
use crate::types::TopicPartition;

/// The assignment that the test has requested, or `None` if it has not requested one.
pub(super) type RequestedAssignment = Arc<Mutex<Option<Vec<TopicPartition>>>>;

/// An assignor that delegates to another one until the test requests specific partitions. It reports the other
/// assignor's name and protocols.
#[derive(Debug)]
pub(super) struct ScriptedAssignor {
    pub(super) base_assignor: Arc<dyn PartitionAssignor>,
    pub(super) requested: RequestedAssignment,
}

impl PartitionAssignor for ScriptedAssignor {
    fn name(&self) -> &str {
        self.base_assignor.name()
    }

    fn protocols(&self) -> &[RebalanceProtocol] {
        self.base_assignor.protocols()
    }

    fn user_data(&self, last_assignment: &[TopicPartition], generation: Option<i32>) -> Option<Vec<u8>> {
        self.base_assignor.user_data(last_assignment, generation)
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let requested = self.requested.lock().clone();
        let Some(requested) = requested else { return self.base_assignor.assign(partition_counts, members) };
        let mut assigned = vec![Vec::new(); members.len()];
        for partition in requested {
            let exists = partition_counts.get(partition.topic()).is_some_and(|count| partition.partition() < *count);
            let subscribes =
                |member: &MemberSubscription| member.topics.iter().any(|topic| **topic == *partition.topic());
            let member = members.iter().position(subscribes).filter(|_| exists);
            if let Some(assignment) = member.and_then(|member| assigned.get_mut(member)) {
                assignment.push(partition);
            }
        }
        assigned
    }
}

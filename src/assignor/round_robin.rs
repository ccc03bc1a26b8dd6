//! The `roundrobin` assignor: one partition to each member in turn.

use std::collections::BTreeMap;

use super::IndexedAssignmentInput;
use super::pool::static_members_first;
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `roundrobin` assignor. It assigns the partitions of all topics one at a time, to each member in turn.
///
/// If members subscribe to the same topics, their partition counts differ by at most one. When a member joins or
/// leaves, most partitions change owner; [`StickyAssignor`](crate::StickyAssignor) avoids that.
///
/// ```
/// use std::collections::BTreeMap;
/// use thalweg::{MemberSubscription, PartitionAssignor, RoundRobinAssignor};
///
/// let members = ["a", "b"].map(|id| MemberSubscription::new(id, ["clicks", "users"]));
/// let assigned = RoundRobinAssignor.assign(&BTreeMap::from([("clicks".into(), 3), ("users".into(), 3)]), &members);
/// let a: Vec<_> = assigned[0].iter().map(ToString::to_string).collect();
/// assert_eq!(a, ["clicks-0", "clicks-2", "users-1"]);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundRobinAssignor;

/// Follows Kafka's `RoundRobinAssignor`.
impl PartitionAssignor for RoundRobinAssignor {
    fn name(&self) -> &str {
        "roundrobin"
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = IndexedAssignmentInput::new(partition_counts, members, static_members_first);
        let mut owners = Vec::with_capacity(pool.partition_count());
        let mut next_member = 0;
        for topic in pool.topics() {
            // Members that do not subscribe to the topic are skipped.
            let next = topic.subscriber_indexes.partition_point(|member| *member < next_member);
            let rotation = topic.subscriber_indexes.iter().cycle().skip(next).take(topic.partition_count);
            owners.extend(rotation.copied().map(Some));
            next_member = owners.last().copied().flatten().map_or(0, |last| last + 1);
        }
        pool.partitions_by_member(&owners)
    }
}

//! The `range` assignor: a contiguous range of each topic's partitions for each member.

use std::collections::BTreeMap;

use super::IndexedAssignmentInput;
use super::pool::static_members_first;
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `range` assignor. It splits each topic into one contiguous range of partitions for each subscriber.
///
/// Topics with the same partition count and the same subscribers are split identically, so one member reads all records
/// with a given key, in whichever of these topics they are. Ranges differ by at most one partition, but the same
/// members always get the longer ones. With many small topics, those members get much more load.
///
/// ```
/// use std::collections::BTreeMap;
/// use thalweg::{MemberSubscription, PartitionAssignor, RangeAssignor};
///
/// let members = ["a", "b"].map(|id| MemberSubscription::new(id, ["clicks", "users"]));
/// let assigned = RangeAssignor.assign(&BTreeMap::from([("clicks".into(), 3), ("users".into(), 3)]), &members);
/// let a: Vec<_> = assigned[0].iter().map(ToString::to_string).collect();
/// assert_eq!(a, ["clicks-0", "clicks-1", "users-0", "users-1"]);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct RangeAssignor;

/// Follows Kafka's `RangeAssignor`, without rack awareness.
impl PartitionAssignor for RangeAssignor {
    fn name(&self) -> &str {
        "range"
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = IndexedAssignmentInput::new(partition_counts, members, static_members_first);
        let mut owners = Vec::with_capacity(pool.partition_count());
        for topic in pool.topics() {
            let len = topic.partition_count / topic.subscriber_indexes.len();
            let longer = topic.partition_count % topic.subscriber_indexes.len();
            for (index, member) in topic.subscriber_indexes.iter().enumerate() {
                let len = len + usize::from(index < longer);
                owners.extend(std::iter::repeat_n(Some(*member), len));
            }
        }
        pool.partitions_by_member(&owners)
    }
}

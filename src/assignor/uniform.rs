//! As many partitions for each, by the coordinator.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::pool::by_member_id;
use super::{Claims, Pool, heterogeneous};
use crate::client::{MemberSubscription, PartitionAssignor};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `uniform`, with which the coordinator shares out partitions among members of the `consumer` protocol: evenly, and
/// most stay where they are. What a member owns is its present target assignment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UniformAssignor;

/// Rule: Kafka's UniformAssignor.
impl PartitionAssignor for UniformAssignor {
    fn name(&self) -> &str {
        "uniform"
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = Pool::new(partition_counts, members, by_member_id);
        let mut claims = Claims::new(&pool);
        for (member, subscription) in pool.members().enumerate() {
            claims.add(&pool, member, &subscription.owned_partitions, None);
        }
        let owners = if pool.has_equal_subscriptions() {
            share_out(&pool, &claims)
        } else {
            // Topics with most partitions for each subscriber first. The fraction has 32 binary places.
            heterogeneous::share_out(&pool, &claims, |topic| {
                let per_subscriber = ((topic.count as u64) << 32) / topic.subscribers.len() as u64;
                (Reverse(per_subscriber), topic.subscribers.len())
            })
        };
        pool.assignment(&owners)
    }
}

/// An owner for each partition, for members that subscribe to the same topics.
///
/// A member keeps what it had up to its quota. What is left goes in one run to each member that has room, in their order.
/// Rule: Kafka's UniformHomogeneousAssignmentBuilder.
fn share_out(pool: &Pool<'_>, claims: &Claims) -> Vec<Option<usize>> {
    let member_count = pool.members().len();
    let mut owners = vec![None; pool.partition_count()];
    let Some(quota) = owners.len().checked_div(member_count) else { return owners };
    // How many members may have one more than the quota.
    let mut larger_shares = owners.len() % member_count;
    let mut free: Vec<_> = (0..owners.len()).filter(|partition| claims.owner(*partition).is_none()).collect();
    let mut rooms = Vec::new();
    for (member, owned) in claims.by_member(pool).iter().enumerate() {
        let (kept, released) = owned.split_at(owned.len().min(quota + usize::from(0 < larger_shares)));
        kept.iter().for_each(|partition| owners[*partition] = Some(member));
        free.extend_from_slice(released);
        // A larger share is for those who have one already, or for the last members if nobody has.
        let has_larger_share = 0 < larger_shares && (quota < kept.len() || member_count - member <= larger_shares);
        larger_shares -= usize::from(has_larger_share);
        rooms.push(quota + usize::from(has_larger_share) - kept.len());
    }
    let takers = rooms.iter().enumerate().flat_map(|(member, room)| std::iter::repeat_n(member, *room));
    for (partition, member) in free.into_iter().zip(takers) {
        owners[partition] = Some(member);
    }
    owners
}

//! The `uniform` assignor, which runs in the coordinator.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::pool::by_member_id;
use super::{IndexedAssignmentInput, OwnershipClaims, heterogeneous};
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `uniform` assignor, which the coordinator runs for groups with the `consumer` protocol. The assignment is
/// balanced and sticky. A member's owned partitions are its current target assignment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UniformAssignor;

/// Follows Kafka's `UniformAssignor`.
impl PartitionAssignor for UniformAssignor {
    fn name(&self) -> &str {
        "uniform"
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = IndexedAssignmentInput::new(partition_counts, members, by_member_id);
        let mut claims = OwnershipClaims::new(&pool);
        for (member, subscription) in pool.members().enumerate() {
            claims.add(&pool, member, &subscription.owned_partitions, None);
        }
        let owners = if pool.has_equal_subscriptions() {
            assign_homogeneous(&pool, &claims)
        } else {
            // Topics with the most partitions per subscriber come first. The ratio is fixed-point, with 32 fractional
            // bits.
            heterogeneous::assign_owners(&pool, &claims, |topic| {
                let per_subscriber = ((topic.partition_count as u64) << 32) / topic.subscriber_indexes.len() as u64;
                (Reverse(per_subscriber), topic.subscriber_indexes.len())
            })
        };
        pool.partitions_by_member(&owners)
    }
}

/// Returns an owner for each partition, for members that all subscribe to the same topics.
///
/// A member keeps its previous partitions up to its quota. The remaining partitions fill the members below their quota,
/// one member after another. Follows Kafka's `UniformHomogeneousAssignmentBuilder`.
fn assign_homogeneous(pool: &IndexedAssignmentInput<'_>, claims: &OwnershipClaims) -> Vec<Option<usize>> {
    let member_count = pool.members().len();
    let mut owners = vec![None; pool.partition_count()];
    let Some(quota) = owners.len().checked_div(member_count) else { return owners };
    // If the partitions do not divide evenly, this many members get one partition more than the others.
    let mut extra_partitions = owners.len() % member_count;
    let mut free: Vec<_> = (0..owners.len()).filter(|partition| claims.previous_owner(*partition).is_none()).collect();
    let mut deficits = Vec::new();
    for (member, owned) in claims.owned_partitions_by_member(pool).iter().enumerate() {
        let (kept, released) = owned.split_at(owned.len().min(quota + usize::from(0 < extra_partitions)));
        kept.iter().for_each(|partition| owners[*partition] = Some(member));
        free.extend_from_slice(released);
        // Decide whether this member gets one of the leftover partitions. It does if it already owns more than the
        // quota, or if there are only as many members left as leftover partitions.
        let gets_extra = 0 < extra_partitions && (quota < kept.len() || member_count - member <= extra_partitions);
        extra_partitions -= usize::from(gets_extra);
        deficits.push(quota + usize::from(gets_extra) - kept.len());
    }
    let takers = deficits.iter().enumerate().flat_map(|(member, deficit)| std::iter::repeat_n(member, *deficit));
    for (partition, member) in free.into_iter().zip(takers) {
        owners[partition] = Some(member);
    }
    owners
}

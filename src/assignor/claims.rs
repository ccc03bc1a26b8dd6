//! The previous owner of each partition.

use super::PartitionPool;
use crate::types::TopicPartition;

/// The previous owner of each partition, as claimed by the members in their subscriptions.
///
/// Claims can conflict, because a member that missed a rebalance still lists partitions that have been reassigned. The
/// claim with the highest generation wins. If two members claim a partition in that generation, neither does. Follows
/// Kafka's `AbstractStickyAssignor.allSubscriptionsEqual`.
#[derive(Debug)]
pub(super) struct OwnershipClaims {
    /// The claim with the highest generation, by partition index. `None` if no member claims the partition.
    latest: Vec<Option<OwnershipClaim>>,
}

#[derive(Clone, Copy, Debug)]
struct OwnershipClaim {
    generation: Option<i32>,
    /// The claiming member. `None` if several members claim the partition in this generation.
    member: Option<usize>,
}

impl OwnershipClaims {
    pub(super) fn new(pool: &PartitionPool<'_>) -> Self {
        OwnershipClaims { latest: vec![None; pool.partition_count()] }
    }

    /// Records that `member` owned `partitions` in `generation`. Partitions that do not exist or have no subscriber are
    /// skipped.
    pub(super) fn add(
        &mut self,
        pool: &PartitionPool<'_>,
        member: usize,
        partitions: &[TopicPartition],
        generation: Option<i32>,
    ) {
        let claim = OwnershipClaim { generation, member: Some(member) };
        for partition in partitions.iter().filter_map(|partition| pool.partition(partition)) {
            match &mut self.latest[partition] {
                Some(latest) if generation < latest.generation => {}
                Some(latest) if generation == latest.generation => {
                    latest.member = latest.member.filter(|other| *other == member);
                }
                latest => *latest = Some(claim),
            }
        }
    }

    /// Returns the previous owner of the partition, or `None` if it is unclaimed or the claims conflict.
    pub(super) fn owner(&self, partition: usize) -> Option<usize> {
        self.latest[partition]?.member
    }

    /// Returns whether another member must revoke the partition before `member` can own it.
    pub(super) fn awaits_revocation(&self, partition: usize, member: usize) -> bool {
        self.latest[partition].is_some_and(|claim| claim.member != Some(member))
    }

    /// Returns the previously owned partitions of each member, in ascending order.
    pub(super) fn by_member(&self, pool: &PartitionPool<'_>) -> Vec<Vec<usize>> {
        let mut owned = vec![Vec::new(); pool.members().len()];
        for partition in 0..pool.partition_count() {
            if let Some(member) = self.owner(partition) {
                owned[member].push(partition);
            }
        }
        owned
    }
}

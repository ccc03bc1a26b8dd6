//! The previous owner of each partition.

use super::IndexedAssignmentInput;
use crate::types::TopicPartition;

/// The previous owner of each partition, as claimed by the members in their subscriptions.
///
/// Claims can conflict, because a member that missed a rebalance still lists partitions that have been reassigned. The
/// claim with the highest generation wins. If two members claim a partition in that generation, neither does. Follows
/// Kafka's `AbstractStickyAssignor.allSubscriptionsEqual`.
#[derive(Debug)]
pub(super) struct OwnershipClaims {
    /// For each partition index, the member that reported owning the partition in the highest generation. `None` if no
    /// member reports owning it.
    latest_claim_by_partition: Vec<Option<OwnershipClaim>>,
}

#[derive(Clone, Copy, Debug)]
struct OwnershipClaim {
    generation: Option<i32>,
    /// The member that reports owning the partition. `None` if several members do so in this generation.
    member_index: Option<usize>,
}

impl OwnershipClaims {
    pub(super) fn new(pool: &IndexedAssignmentInput<'_>) -> Self {
        OwnershipClaims { latest_claim_by_partition: vec![None; pool.partition_count()] }
    }

    /// Records that `member` owned `partitions` in `generation`. Partitions that do not exist or have no subscriber are
    /// skipped.
    pub(super) fn add(
        &mut self,
        pool: &IndexedAssignmentInput<'_>,
        member: usize,
        partitions: &[TopicPartition],
        generation: Option<i32>,
    ) {
        let claim = OwnershipClaim { generation, member_index: Some(member) };
        for partition in partitions.iter().filter_map(|partition| pool.partition_index(partition)) {
            match &mut self.latest_claim_by_partition[partition] {
                Some(latest_claim_by_partition) if generation < latest_claim_by_partition.generation => {}
                Some(latest_claim_by_partition) if generation == latest_claim_by_partition.generation => {
                    latest_claim_by_partition.member_index =
                        latest_claim_by_partition.member_index.filter(|other| *other == member);
                }
                latest_claim_by_partition => *latest_claim_by_partition = Some(claim),
            }
        }
    }

    /// Returns the previous owner of the partition, or `None` if it is unclaimed or the claims conflict.
    pub(super) fn previous_owner(&self, partition: usize) -> Option<usize> {
        self.latest_claim_by_partition[partition]?.member_index
    }

    /// Returns whether another member must revoke the partition before `member` can own it.
    pub(super) fn awaits_revocation(&self, partition: usize, member: usize) -> bool {
        self.latest_claim_by_partition[partition].is_some_and(|claim| claim.member_index != Some(member))
    }

    /// Returns the previously owned partitions of each member, in ascending order.
    pub(super) fn owned_partitions_by_member(&self, pool: &IndexedAssignmentInput<'_>) -> Vec<Vec<usize>> {
        let mut owned = vec![Vec::new(); pool.members().len()];
        for partition in 0..pool.partition_count() {
            if let Some(member) = self.previous_owner(partition) {
                owned[member].push(partition);
            }
        }
        owned
    }
}

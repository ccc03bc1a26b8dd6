//! The `cooperative-sticky` assignor: a balanced assignment in which only the partitions that move are revoked.

use std::collections::BTreeMap;

use super::pool::by_member_id;
use super::{IndexedAssignmentInput, OwnershipClaims, sticky};
use crate::client_types::{MemberSubscription, PartitionAssignor, RebalanceProtocol};
use crate::primitive::Reader;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `cooperative-sticky` assignor. It assigns like [`StickyAssignor`](crate::StickyAssignor), but members keep
/// consuming the partitions that they retain during a rebalance.
///
/// Moving a partition takes two rebalances. The first leaves the partition unassigned, so that its owner revokes it and
/// rejoins. The second assigns it to the new owner.
///
/// ```
/// use std::collections::BTreeMap;
/// use thalweg::{CooperativeStickyAssignor, MemberSubscription, PartitionAssignor, TopicPartition};
///
/// let counts = BTreeMap::from([("orders".into(), 2)]);
/// let mut members = ["a", "b"].map(|id| MemberSubscription::new(id, ["orders"]));
/// let [first, second] = [0, 1].map(|partition| TopicPartition::new("orders", partition));
/// members[0].owned_partitions = vec![first.clone(), second.clone()]; // before `b` joined
/// assert_eq!(CooperativeStickyAssignor.assign(&counts, &members), [vec![first.clone()], vec![]]);
/// members[0].owned_partitions.pop();
/// assert_eq!(CooperativeStickyAssignor.assign(&counts, &members), [vec![first], vec![second]]);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct CooperativeStickyAssignor;

/// Follows Kafka's `CooperativeStickyAssignor`.
impl PartitionAssignor for CooperativeStickyAssignor {
    fn name(&self) -> &str {
        "cooperative-sticky"
    }

    fn protocols(&self) -> &[RebalanceProtocol] {
        &[RebalanceProtocol::Cooperative, RebalanceProtocol::Eager]
    }

    /// Encodes the generation as an i32, for leaders that cannot read it from the subscription.
    fn user_data(&self, _: &[TopicPartition], generation: Option<i32>) -> Option<Vec<u8>> {
        Some(generation.unwrap_or(-1).to_be_bytes().to_vec())
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = IndexedAssignmentInput::new(partition_counts, members, by_member_id);
        let mut claims = OwnershipClaims::new(&pool);
        for (member, subscription) in pool.members().enumerate() {
            claims.add(&pool, member, &subscription.owned_partitions, generation(subscription));
        }
        let mut owners = sticky::assign_owners(&pool, &claims);
        for (partition, owner) in owners.iter_mut().enumerate() {
            *owner = owner.filter(|member| !claims.awaits_revocation(partition, *member));
        }
        pool.partitions_by_member(&owners)
    }
}

/// Returns the member's generation. Older clients send it in the user data instead of the subscription.
fn generation(subscription: &MemberSubscription) -> Option<i32> {
    let from_user_data = || Reader::new(subscription.user_data.as_deref()?).i32().ok();
    subscription.generation.or_else(from_user_data).filter(|generation| 0 <= *generation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_of_older_clients_is_read_from_user_data() {
        let owned = |partitions: [i32; 2]| partitions.map(|partition| TopicPartition::new("t", partition)).to_vec();
        let mut members = ["a", "b"].map(|id| MemberSubscription::new(id, ["t"]));
        members[0].owned_partitions = owned([0, 1]);
        members[0].user_data = CooperativeStickyAssignor.user_data(&[], Some(7));
        members[1].owned_partitions = owned([1, 2]);
        members[1].generation = Some(6);
        let assign = |members: &_| CooperativeStickyAssignor.assign(&BTreeMap::from([("t".into(), 4)]), members);
        assert_eq!(members[0].user_data.as_deref(), Some(&[0, 0, 0, 7][..]));
        assert_eq!(assign(&members), [owned([0, 1]), owned([2, 3])]);
        members[0].user_data = CooperativeStickyAssignor.user_data(&[], None);
        assert_eq!(members[0].user_data.as_deref(), Some(&[0xff; 4][..]));
        assert_eq!(assign(&members), [owned([0, 3]), owned([1, 2])]);
    }
}

//! The `sticky` assignor: a balanced assignment in which most partitions keep their owner.

use std::collections::BTreeMap;

use super::pool::by_member_id;
use super::{IndexedAssignmentInput, OwnershipClaims, heterogeneous, homogeneous, read_partitions, write_partitions};
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::primitive::{Encoding, Malformed, Reader, Writer};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Kafka's `sticky` assignor. It balances as evenly as [`RoundRobinAssignor`](crate::RoundRobinAssignor), but keeps
/// partitions with their previous owners where possible.
///
/// It uses the eager protocol, so members still revoke all their partitions before each rebalance. With
/// [`CooperativeStickyAssignor`](crate::CooperativeStickyAssignor), they keep consuming the partitions that they
/// retain.
///
/// ```
/// use std::collections::BTreeMap;
/// use thalweg::{MemberSubscription, PartitionAssignor, StickyAssignor};
///
/// let counts = BTreeMap::from([("orders".into(), 6)]);
/// let mut members = ["a", "b", "c"].map(|id| MemberSubscription::new(id, ["orders"]));
/// let before = StickyAssignor.assign(&counts, &members[..2]);
/// for (member, assigned) in members.iter_mut().zip(&before) {
///     member.user_data = StickyAssignor.user_data(assigned, Some(1)); // as a group does it
/// }
/// let after = StickyAssignor.assign(&counts, &members);
/// assert!(after.iter().all(|assigned| assigned.len() == 2));
/// assert!(after[0].iter().all(|partition| before[0].contains(partition)));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct StickyAssignor;

/// Follows Kafka's `StickyAssignor`.
impl PartitionAssignor for StickyAssignor {
    fn name(&self) -> &str {
        "sticky"
    }

    /// Encodes the member's last assignment, followed by the generation as an i32.
    fn user_data(&self, last_assignment: &[TopicPartition], generation: Option<i32>) -> Option<Vec<u8>> {
        let generation = generation?;
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        // This cannot fail, because the name of an assigned topic is never too long to encode.
        write_partitions(&mut writer, last_assignment).ok()?;
        writer.i32(generation);
        Some(bytes)
    }

    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>> {
        let pool = IndexedAssignmentInput::new(partition_counts, members, by_member_id);
        let mut claims = OwnershipClaims::new(&pool);
        for (member, subscription) in pool.members().enumerate() {
            let user_data = subscription.user_data.as_deref().unwrap_or_default();
            // A member whose user data cannot be decoded is treated as having owned no partitions.
            let (partitions, generation) = read_user_data(user_data).unwrap_or_default();
            claims.add(&pool, member, &partitions, generation);
        }
        pool.partitions_by_member(&assign_owners(&pool, &claims))
    }
}

/// Returns a balanced and sticky choice of owner for each partition. Follows Kafka's `AbstractStickyAssignor`.
pub(super) fn assign_owners(pool: &IndexedAssignmentInput<'_>, claims: &OwnershipClaims) -> Vec<Option<usize>> {
    if pool.has_equal_subscriptions() {
        homogeneous::assign_owners(pool, claims)
    } else {
        heterogeneous::assign_owners(pool, claims, |topic| topic.subscriber_indexes.len())
    }
}

/// Decodes a member's previous partitions and generation. The oldest clients send no generation.
fn read_user_data(bytes: &[u8]) -> Result<(Vec<TopicPartition>, Option<i32>), Malformed> {
    let mut reader = Reader::new(bytes);
    let partitions = read_partitions(&mut reader)?;
    Ok((partitions, reader.i32().ok().filter(|generation| 0 <= *generation)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_data_has_kafka_encoding() {
        let owned = [TopicPartition::new("t", 1), TopicPartition::new("t", 0)];
        let bytes = [0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 7];
        assert_eq!(StickyAssignor.user_data(&owned, Some(7)).as_deref(), Some(&bytes[..]));
        assert_eq!(StickyAssignor.user_data(&[], None), None);
        let (mut partitions, generation) = read_user_data(&bytes).unwrap();
        partitions.reverse();
        assert_eq!((&*partitions, generation), (&owned[..], Some(7)));
        assert_eq!(read_user_data(&bytes[..19]).unwrap().1, None);
        assert_eq!(read_user_data(&bytes[..18]), Err(Malformed::UnexpectedEnd { needed: 4, left: 3 }));
    }

    #[test]
    fn malformed_user_data_is_ignored() {
        let counts = BTreeMap::from([("t".into(), 4)]);
        let mut members = ["a", "b"].map(|id| MemberSubscription::new(id, ["t"]));
        let fresh = StickyAssignor.assign(&counts, &members);
        members[1].user_data = Some(vec![0, 0, 0, 1, 0, 1, b't', 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        assert_eq!(StickyAssignor.assign(&counts, &members), fresh);
    }
}

//! Sticky assignment for groups whose members all subscribe to the same topics.

use std::cmp::Ordering;
use std::collections::VecDeque;

use super::{IndexedAssignmentInput, OwnershipClaims};

/// Returns an owner for each partition, such that the members' partition counts differ by at most one and few
/// partitions move.
///
/// A member keeps its previous partitions up to its quota, lowest partition numbers first. The remaining partitions are
/// assigned round-robin, first to members below their quota and then to members that may have one extra. Follows
/// Kafka's `AbstractStickyAssignor.ConstrainedAssignmentBuilder`.
pub(super) fn assign_owners(pool: &IndexedAssignmentInput<'_>, claims: &OwnershipClaims) -> Vec<Option<usize>> {
    let mut owners = vec![None; pool.partition_count()];
    let Some(quota) = owners.len().checked_div(pool.members().len()) else { return owners };
    // If the partitions do not divide evenly, this many members get one partition more than the others.
    let mut extra_partitions = owners.len() % pool.members().len();
    // The members that can take more partitions. Those below the quota are paired with their partition count.
    let (mut below_quota, mut at_quota) = (VecDeque::new(), Vec::new());
    for (member, mut owned) in claims.owned_partitions_by_member(pool).into_iter().enumerate() {
        let gets_extra = quota < owned.len() && 0 < extra_partitions;
        extra_partitions -= usize::from(gets_extra);
        keep_lowest_numbered_partitions(pool, &mut owned, quota + usize::from(gets_extra));
        owned.iter().for_each(|partition| owners[*partition] = Some(member));
        match owned.len().cmp(&quota) {
            Ordering::Less => below_quota.push_back((member, owned.len())),
            Ordering::Equal => at_quota.push(member),
            Ordering::Greater => {}
        }
    }
    let mut unowned = owners.iter_mut().filter(|owner| owner.is_none());
    while let Some((member, count)) = below_quota.pop_front()
        && let Some(owner) = unowned.next()
    {
        *owner = Some(member);
        if count + 1 < quota {
            below_quota.push_back((member, count + 1));
        } else {
            at_quota.push(member);
        }
    }
    // Only extra partitions are left, and there are enough members at the quota to take them.
    for (owner, member) in unowned.zip(at_quota) {
        *owner = Some(member);
    }
    owners
}

/// Truncates `owned` to the `count` partitions with the lowest partition numbers. The result is unordered.
fn keep_lowest_numbered_partitions(pool: &IndexedAssignmentInput<'_>, owned: &mut Vec<usize>, count: usize) {
    if count < owned.len() {
        owned.select_nth_unstable_by_key(count, |partition| (pool.partition_number_in_topic(*partition), *partition));
        owned.truncate(count);
    }
}

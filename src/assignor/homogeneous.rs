//! Sharing out partitions among members that subscribe to the same topics.

use std::cmp::Ordering;
use std::collections::VecDeque;

use super::{Claims, Pool};

/// An owner for each partition, so that all members have as many, give or take one, and few partitions move.
///
/// A member keeps what it had up to its quota, the lowest numbers first. What is left goes round the members that are below
/// theirs, and then to those that may have one more. Rule: Kafka's AbstractStickyAssignor.ConstrainedAssignmentBuilder.
pub(super) fn share_out(pool: &Pool<'_>, claims: &Claims) -> Vec<Option<usize>> {
    let mut owners = vec![None; pool.partition_count()];
    let Some(quota) = owners.len().checked_div(pool.members().len()) else { return owners };
    // How many members may have one more than the quota.
    let mut larger_shares = owners.len() % pool.members().len();
    let mut takers = Takers { quota, below_quota: VecDeque::new(), at_quota: VecDeque::new() };
    for (member, mut owned) in claims.by_member(pool).into_iter().enumerate() {
        let has_larger_share = quota < owned.len() && 0 < larger_shares;
        larger_shares -= usize::from(has_larger_share);
        keep_lowest(pool, &mut owned, quota + usize::from(has_larger_share));
        owned.iter().for_each(|partition| owners[*partition] = Some(member));
        takers.push(member, owned.len());
    }
    for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
        // The quotas and the larger shares add up to the number of partitions, so that there is somebody for each.
        let Some((member, count)) = takers.pop() else { break };
        *owner = Some(member);
        takers.push(member, count + 1);
    }
    owners
}

/// The members that may get more, with what they have.
struct Takers {
    quota: usize,
    below_quota: VecDeque<(usize, usize)>,
    at_quota: VecDeque<(usize, usize)>,
}

impl Takers {
    fn push(&mut self, member: usize, count: usize) {
        match count.cmp(&self.quota) {
            Ordering::Less => self.below_quota.push_back((member, count)),
            Ordering::Equal => self.at_quota.push_back((member, count)),
            Ordering::Greater => {}
        }
    }

    fn pop(&mut self) -> Option<(usize, usize)> {
        self.below_quota.pop_front().or_else(|| self.at_quota.pop_front())
    }
}

/// Cuts `owned` down to the `count` partitions with the lowest numbers within their topics, in any order.
fn keep_lowest(pool: &Pool<'_>, owned: &mut Vec<usize>, count: usize) {
    if count < owned.len() {
        owned.select_nth_unstable_by_key(count, |partition| (pool.number_in_topic(*partition), *partition));
        owned.truncate(count);
    }
}

//! Reconciliation of a member's current assignment with its target assignment.

use uuid::Uuid;

use super::group_records::PersistedGroupState;
use super::topics_image::TopicsImage;
use crate::collections::{SortedMap, SortedSet};
use crate::group::event::GroupError;
use crate::group::record::{MemberAssignment, MemberState, TopicIdPartition};

/// The inputs for computing a member's next assignment.
///
/// A partition moves in three steps: the target assignment changes; the current owner is asked to revoke the partition
/// and confirms that; the new owner gets it. So it never has two owners.
#[derive(Debug)]
pub(super) struct Reconciliation<'r> {
    /// The epoch of the target assignment.
    pub(super) target_epoch: i32,
    /// The member's target partitions, restricted to the topics that it subscribes to.
    pub(super) target: SortedSet<TopicIdPartition>,
    /// The partitions in `target` that other members still own.
    pub(super) still_owned_by_others: SortedSet<TopicIdPartition>,
    /// The ids of the topics that the member subscribes to. Left empty if the computation does not need them.
    pub(super) subscribed_topic_ids: SortedSet<Uuid>,
    /// Whether the current request changed the member's subscription.
    pub(super) has_subscription_changed: bool,
    /// The partitions that the member reports as owned, if the request has them.
    pub(super) owned: Option<&'r SortedSet<TopicIdPartition>>,
}

impl Reconciliation<'_> {
    /// Collects what is needed to compute the next assignment of `member_id`, leaving `owned` as `None`.
    ///
    /// This runs for all members whenever one joins. Its cost is therefore kept proportional to the size of the
    /// member's target assignment, and not to the number of the group's topics.
    pub(super) fn new(
        group: &PersistedGroupState,
        member_id: &str,
        has_subscription_changed: bool,
        topics: &dyn TopicsImage,
    ) -> Self {
        let member = group.member(member_id);
        let target_epoch = group.target_epoch().epoch;
        let target = group.target_of(member_id);
        // If the target assignment was computed for the current group epoch, it contains only subscribed topics and
        // need not be filtered.
        let (subscribed, target): (_, SortedSet<_>) = if !has_subscription_changed && target_epoch == group.epoch() {
            (SortedSet::new(), target.collect())
        } else {
            let names = group.topics_of(&member);
            let subscribed: SortedSet<_> = names.into_iter().filter_map(|name| Some(topics.find(name)?.id)).collect();
            let target = target.filter(|partition| subscribed.contains(&partition.topic_id)).collect();
            (subscribed, target)
        };
        let is_owned_by_other = |partition: &&_| {
            !member.assignment.assigned.contains_key(*partition) && group.is_owned_by_other_member(partition, member_id)
        };
        Reconciliation {
            target_epoch,
            still_owned_by_others: target.iter().filter(is_owned_by_other).copied().collect(),
            target,
            subscribed_topic_ids: subscribed,
            has_subscription_changed,
            owned: None,
        }
    }

    /// Returns the member's next assignment, which equals `current` if it cannot advance.
    ///
    /// Follows Kafka's `CurrentAssignmentBuilder`.
    pub(super) fn next_assignment(&self, current: &MemberAssignment) -> Result<MemberAssignment, GroupError> {
        let is_at_target = current.epoch == Some(self.target_epoch);
        let stays_in_epoch = match current.state {
            MemberState::Stable => is_at_target,
            MemberState::UnrevokedPartitions => self.owns_any(&current.revoking),
            MemberState::UnreleasedPartitions => false,
            MemberState::Unknown if self.owned.is_some_and(SortedSet::is_empty) => false,
            MemberState::Unknown => return Err(GroupError::FencedMemberEpoch),
        };
        Ok(match stays_in_epoch {
            false => self.step_toward_target_assignment(current),
            true if self.has_subscription_changed => self.revoke_unsubscribed_partitions(current),
            true => current.clone(),
        })
    }

    /// Revokes the partitions that are not in the target. Once the member owns none of those, moves it to the target
    /// epoch and assigns the target partitions that no other member owns.
    fn step_toward_target_assignment(&self, current: &MemberAssignment) -> MemberAssignment {
        let (mut assigned, revoking): (SortedMap<_, _>, SortedMap<_, _>) =
            current.assigned.clone().into_iter().partition(|(partition, _)| self.target.contains(partition));
        if self.owns_any(&revoking) {
            return MemberAssignment {
                epoch: current.epoch,
                previous_epoch: current.epoch,
                state: MemberState::UnrevokedPartitions,
                assigned,
                revoking,
            };
        }
        let mut state = MemberState::Stable;
        for partition in &self.target {
            if self.still_owned_by_others.contains(partition) {
                state = MemberState::UnreleasedPartitions;
            } else {
                assigned.entry(*partition).or_insert(self.target_epoch);
            }
        }
        let epoch = Some(self.target_epoch);
        MemberAssignment { epoch, previous_epoch: current.epoch, state, assigned, revoking: SortedMap::new() }
    }

    /// Revokes the partitions of topics that the member no longer subscribes to, without waiting for a new target
    /// assignment.
    fn revoke_unsubscribed_partitions(&self, current: &MemberAssignment) -> MemberAssignment {
        let (assigned, dropped): (SortedMap<_, _>, SortedMap<_, _>) = current
            .assigned
            .clone()
            .into_iter()
            .partition(|(partition, _)| self.subscribed_topic_ids.contains(&partition.topic_id));
        if dropped.is_empty() {
            return current.clone();
        }
        let next = MemberAssignment { previous_epoch: current.epoch, assigned, ..current.clone() };
        let revoking = current.revoking.iter().map(|(partition, epoch)| (*partition, *epoch)).chain(dropped).collect();
        if !self.owns_any(&revoking) {
            return next;
        }
        MemberAssignment { state: MemberState::UnrevokedPartitions, revoking, ..next }
    }

    /// Returns whether the member may still own any of `partitions`. If it did not report its partitions, it is assumed
    /// to own them all.
    fn owns_any(&self, partitions: &SortedMap<TopicIdPartition, i32>) -> bool {
        match self.owned {
            Some(owned) => partitions.keys().any(|partition| owned.contains(partition)),
            None => !partitions.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: Uuid = Uuid::from_u128(1);
    const OTHER_TOPIC: Uuid = Uuid::from_u128(2);

    fn partition(partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TOPIC, partition }
    }

    fn set(partitions: &[i32]) -> SortedSet<TopicIdPartition> {
        partitions.iter().copied().map(partition).collect()
    }

    fn map(partitions: &[(i32, i32)]) -> SortedMap<TopicIdPartition, i32> {
        partitions.iter().map(|(number, epoch)| (partition(*number), *epoch)).collect()
    }

    /// Returns a member in epoch 10 that was assigned partitions 1 and 2 in epoch 9.
    fn member() -> MemberAssignment {
        MemberAssignment { epoch: Some(10), assigned: map(&[(1, 9), (2, 9)]), ..MemberAssignment::default() }
    }

    /// Returns a reconciliation toward `target` in epoch 11, for a member that does not report its owned partitions.
    fn towards(target: &[i32]) -> Reconciliation<'static> {
        Reconciliation {
            target_epoch: 11,
            target: set(target),
            still_owned_by_others: SortedSet::new(),
            subscribed_topic_ids: SortedSet::from_iter([TOPIC]),
            has_subscription_changed: false,
            owned: None,
        }
    }

    #[test]
    fn unowned_partitions_are_assigned_immediately() {
        let next = towards(&[1, 2, 3]).next_assignment(&member()).unwrap();
        let assigned = map(&[(1, 9), (2, 9), (3, 11)]);
        let expected = MemberAssignment { epoch: Some(11), previous_epoch: Some(10), assigned, ..member() };
        assert_eq!(next, expected);
        let reached = Reconciliation { target: set(&[]), ..towards(&[]) };
        assert_eq!(reached.next_assignment(&expected).unwrap(), expected, "a reconciled member must stay unchanged");
    }

    #[test]
    fn member_revokes_old_partitions_before_getting_new_ones() {
        let revoking = towards(&[2, 3]).next_assignment(&member()).unwrap();
        let expected = MemberAssignment {
            epoch: Some(10),
            previous_epoch: Some(10),
            state: MemberState::UnrevokedPartitions,
            assigned: map(&[(2, 9)]),
            revoking: map(&[(1, 9)]),
        };
        assert_eq!(revoking, expected);
        // Nothing changes while the member does not report its partitions, or still reports the revoked one.
        let (still, gone) = (set(&[1, 2]), set(&[2]));
        assert_eq!(towards(&[2, 3]).next_assignment(&revoking).unwrap(), revoking);
        let owning = |owned| Reconciliation { owned: Some(owned), ..towards(&[2, 3]) };
        assert_eq!(owning(&still).next_assignment(&revoking).unwrap(), revoking);
        let next = owning(&gone).next_assignment(&revoking).unwrap();
        assert_eq!((next.epoch, next.state), (Some(11), MemberState::Stable));
        assert_eq!((next.assigned, next.revoking), (map(&[(2, 9), (3, 11)]), map(&[])));
        // A member that has already dropped the partition skips the revocation step.
        assert_eq!(owning(&gone).next_assignment(&member()).unwrap().state, MemberState::Stable);
    }

    #[test]
    fn partition_is_assigned_only_after_its_owner_releases_it() {
        let waiting = Reconciliation { still_owned_by_others: set(&[3]), ..towards(&[1, 2, 3, 4]) };
        let next = waiting.next_assignment(&member()).unwrap();
        assert_eq!((next.epoch, next.state), (Some(11), MemberState::UnreleasedPartitions));
        assert_eq!(next.assigned, map(&[(1, 9), (2, 9), (4, 11)]));
        assert_eq!(waiting.next_assignment(&next).unwrap().assigned, next.assigned);
        let last = towards(&[1, 2, 3, 4]).next_assignment(&next).unwrap();
        assert_eq!((last.epoch, last.state), (Some(11), MemberState::Stable));
        assert_eq!(last.assigned, map(&[(1, 9), (2, 9), (3, 11), (4, 11)]));
    }

    #[test]
    fn revoked_partition_can_be_reassigned_to_the_same_member() {
        let revoking = towards(&[2]).next_assignment(&member()).unwrap();
        let gone = set(&[2]);
        let newer = Reconciliation { target_epoch: 12, owned: Some(&gone), ..towards(&[1, 2]) };
        assert_eq!(newer.next_assignment(&revoking).unwrap().assigned, map(&[(1, 12), (2, 9)]));
    }

    #[test]
    fn partitions_of_unsubscribed_topics_are_revoked_immediately() {
        let at_target = Reconciliation {
            target_epoch: 10,
            subscribed_topic_ids: SortedSet::from_iter([OTHER_TOPIC]),
            ..towards(&[])
        };
        assert_eq!(at_target.next_assignment(&member()).unwrap(), member());
        let changed = Reconciliation { has_subscription_changed: true, ..at_target };
        let next = changed.next_assignment(&member()).unwrap();
        assert_eq!((next.epoch, next.state), (Some(10), MemberState::UnrevokedPartitions));
        assert_eq!((&next.assigned, &next.revoking), (&map(&[]), &member().assigned));
        assert_eq!(changed.next_assignment(&next).unwrap(), next);
        let nothing = SortedSet::new();
        let gone = Reconciliation { owned: Some(&nothing), ..changed };
        let next = gone.next_assignment(&member()).unwrap();
        assert_eq!((next.state, next.assigned, next.revoking), (MemberState::Stable, map(&[]), map(&[])));
    }

    #[test]
    fn member_in_an_unrecognized_state_is_fenced_until_it_rejoins() {
        let unknown = MemberAssignment { state: MemberState::Unknown, ..member() };
        assert!(matches!(towards(&[1]).next_assignment(&unknown), Err(GroupError::FencedMemberEpoch)));
        let nothing = SortedSet::new();
        let next = Reconciliation { owned: Some(&nothing), ..towards(&[1]) }.next_assignment(&unknown).unwrap();
        assert_eq!((next.epoch, next.state, next.assigned), (Some(11), MemberState::Stable, map(&[(1, 9)])));
    }
}

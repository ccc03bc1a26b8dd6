use std::collections::BTreeMap;
use std::time::Duration;

use super::test_assignor::ModuloAssignor;
use super::test_group::{
    REBALANCE, SECOND, TestGroup, heartbeat_owning, join_request, plain_heartbeat, static_join_request,
};
use super::test_topics::TestTopics;
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::collections::SortedSet;
use crate::group::GroupState;
use crate::group::event::{ConsumerHeartbeat, EventTime, GroupError, MemberIdentity};
use crate::group::modern::config::ConsumerProtocolConfig;
use crate::group::modern::group::RECORD_WRITE_RETRY_INTERVAL;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord, GroupEpoch, TopicIdPartition};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Creates a stable group in which `a` and `b` share the 4 partitions of `t`. Also returns the partitions of each.
fn stable_pair() -> (TestGroup, SortedSet<TopicIdPartition>, SortedSet<TopicIdPartition>) {
    let mut group = TestGroup::new(&[("t", 4)]);
    let all = group.heartbeat(&join_request("a", &["t"])).unwrap().assignment.unwrap();
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    group.advance_time(SECOND);
    let of_a = group.heartbeat(&heartbeat_owning("a", group.epoch("a"), &all)).unwrap().assignment.unwrap();
    group.heartbeat(&heartbeat_owning("a", group.epoch("a"), &of_a)).unwrap();
    let of_b = group.heartbeat(&plain_heartbeat("b", group.epoch("b"))).unwrap().assignment.unwrap();
    assert_eq!(group.group.state(), GroupState::Stable);
    (group, of_a, of_b)
}

#[test]
fn partition_is_revoked_before_it_is_reassigned() {
    let mut group = TestGroup::new(&[("t", 4)]);
    assert_eq!(group.group.state(), GroupState::Empty);
    let first = group.heartbeat(&join_request("a", &["t"])).unwrap();
    let all = first.assignment.unwrap();
    assert_eq!(group.names(&all), ["t-0", "t-1", "t-2", "t-3"]);
    assert_eq!(group.group.state(), GroupState::Stable);
    let second = group.heartbeat(&join_request("b", &["t"])).unwrap();
    assert_eq!(second.assignment, Some(SortedSet::new()));
    assert_eq!(group.group.state(), GroupState::Assigning, "the assignment interval has not passed yet");
    group.advance_time(SECOND);
    assert_eq!(group.group.state(), GroupState::Reconciling);
    assert_eq!(group.group.members_with_pending_assignment_change(&group.topics), ["a", "b"]);
    let response = group.heartbeat(&plain_heartbeat("a", first.member_epoch)).unwrap();
    let half = response.assignment.unwrap();
    assert_eq!(
        (response.member_epoch, group.names(&half)),
        (first.member_epoch, vec!["t-0".to_owned(), "t-2".to_owned()])
    );
    let waiting = group.heartbeat(&plain_heartbeat("b", second.member_epoch)).unwrap();
    assert_eq!(waiting.assignment, None);
    assert!(
        group.group.members_with_pending_assignment_change(&group.topics).is_empty(),
        "no member can advance until a reports its revocation"
    );
    let done = group.heartbeat(&heartbeat_owning("a", first.member_epoch, &half)).unwrap();
    assert_eq!(done.member_epoch, waiting.member_epoch);
    assert_eq!(group.group.members_with_pending_assignment_change(&group.topics), ["b"]);
    let rest = group.heartbeat(&plain_heartbeat("b", waiting.member_epoch)).unwrap().assignment.unwrap();
    assert_eq!(group.names(&rest), ["t-1", "t-3"]);
    assert_eq!(group.group.state(), GroupState::Stable);
    assert!(group.group.members_with_pending_assignment_change(&group.topics).is_empty());
}

#[test]
fn partitions_of_a_leaving_member_are_reassigned_immediately() {
    let (mut group, _, of_b) = stable_pair();
    group.advance_time(SECOND);
    group.leave("a", None, false).unwrap();
    assert_eq!(group.group.next_deadline(), Some(group.now.instant));
    group.run_due_changes();
    assert_eq!(group.group.members_with_pending_assignment_change(&group.topics), ["b"]);
    let all = group.heartbeat(&heartbeat_owning("b", group.epoch("b"), &of_b)).unwrap().assignment.unwrap();
    assert_eq!(all.len(), 4);
}

#[test]
fn member_is_removed_exactly_when_its_session_expires() {
    let (mut group, ..) = stable_pair();
    group.advance_time(10 * SECOND);
    group.heartbeat(&plain_heartbeat("b", group.epoch("b"))).unwrap();
    let session_end = group.now.instant + 35 * SECOND;
    assert_eq!(group.group.next_deadline(), Some(session_end));
    group.advance_time(35 * SECOND - Duration::from_millis(1));
    assert_eq!(group.group.describe().members.len(), 2);
    group.advance_time(Duration::from_millis(1));
    assert_eq!(group.group.describe().members.len(), 1);
    assert!(matches!(group.heartbeat(&plain_heartbeat("a", 1)), Err(GroupError::UnknownMemberId)));
}

#[test]
fn member_that_revokes_partitions_too_slowly_is_removed() {
    let mut group = TestGroup::new(&[("t", 4)]);
    let all = group.heartbeat(&join_request("a", &["t"])).unwrap().assignment.unwrap();
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    group.advance_time(SECOND);
    for _ in 0..4 {
        group.heartbeat(&heartbeat_owning("a", group.epoch("a"), &all)).unwrap();
        group.heartbeat(&plain_heartbeat("b", group.epoch("b"))).unwrap();
        group.advance_time(REBALANCE / 4 - Duration::from_millis(1));
    }
    assert_eq!(group.group.describe().members.len(), 2);
    group.advance_time(Duration::from_millis(4));
    assert_eq!(group.group.describe().members.len(), 1);
    assert_eq!(group.heartbeat(&plain_heartbeat("b", group.epoch("b"))).unwrap().assignment.unwrap().len(), 4);
}

#[test]
fn removing_an_expired_member_is_retried_after_a_failed_write() {
    let (mut group, ..) = stable_pair();
    group.now.instant += 45 * SECOND;
    let records = group.group.records_for_timeouts_and_topic_changes(&group.topics, group.now);
    assert!(!records.is_empty());
    assert!(group.group.records_for_timeouts_and_topic_changes(&group.topics, group.now).is_empty());
    let again = group.group.next_deadline().unwrap();
    assert_eq!(again, group.now.instant + RECORD_WRITE_RETRY_INTERVAL);
    assert_eq!(
        group
            .group
            .records_for_timeouts_and_topic_changes(&group.topics, EventTime { instant: again, ..group.now })
            .len(),
        records.len()
    );
}

#[test]
fn added_partitions_are_assigned_even_after_a_failed_write() {
    let (mut group, ..) = stable_pair();
    group.topics.set("t", 6);
    group.now.instant += 45 * SECOND;
    assert!(!group.group.records_for_timeouts_and_topic_changes(&group.topics, group.now).is_empty());
    for member_id in ["a", "b"] {
        group.heartbeat(&plain_heartbeat(member_id, group.epoch(member_id))).unwrap();
    }
    group.advance_time(SECOND);
    let all: usize = group.group.describe().members.iter().map(|member| member.target_partitions.len()).sum();
    assert_eq!(all, 6);
}

#[test]
fn heartbeat_changes_the_group_only_when_its_records_are_applied() {
    let (mut group, ..) = stable_pair();
    let before = group.group.describe();
    group.group.heartbeat(&join_request("c", &["t"]), &group.topics, group.now).unwrap();
    assert_eq!(group.group.describe(), before);
    assert!(matches!(group.heartbeat(&plain_heartbeat("c", before.epoch)), Err(GroupError::UnknownMemberId)));
}

#[test]
fn target_assignment_is_computed_at_most_once_per_interval() {
    let mut group = TestGroup::new(&[("t", 4)]);
    group.heartbeat(&join_request("a", &["t"])).unwrap();
    let targets = |group: &TestGroup| group.group.describe().target_assignment_epoch;
    let first = targets(&group);
    for member_id in ["b", "c", "d"] {
        group.heartbeat(&join_request(member_id, &["t"])).unwrap();
        group.advance_time(SECOND / 4);
    }
    assert_eq!((targets(&group), group.group.describe().epoch), (first, first + 3));
    assert_eq!(group.group.next_deadline(), Some(group.now.instant + SECOND / 4));
    group.advance_time(SECOND / 4);
    assert_eq!(targets(&group), first + 3);
    // If the wall clock is set back, the group must not wait until it reaches the old time again.
    group.now.timestamp -= 1_000_000;
    group.heartbeat(&join_request("e", &["t"])).unwrap();
    assert_eq!(targets(&group), first + 4);
}

#[test]
fn added_partitions_and_recreated_topics_are_assigned() {
    let (mut group, ..) = stable_pair();
    let epoch = group.group.describe().epoch;
    group.topics.set("other", 1);
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().epoch, epoch, "an unsubscribed topic must not bump the epoch");
    group.topics.set("t", 6);
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().epoch, epoch + 1);
    let all: usize = group.group.describe().members.iter().map(|member| member.target_partitions.len()).sum();
    assert_eq!(all, 6);
    group.topics.delete("t");
    group.topics.set("t", 2);
    group.advance_time(SECOND);
    let description = group.group.describe();
    let target: Vec<_> = description.members.iter().flat_map(|member| &member.target_partitions).collect();
    assert_eq!(target.len(), 2);
    let response = group.heartbeat(&plain_heartbeat("a", group.epoch("a"))).unwrap().assignment;
    assert_eq!(response, Some(SortedSet::new()), "the partitions of the deleted topic must be revoked first");
}

/// An assignor that gives all partitions to the first member in id order, or to the last.
#[derive(Debug)]
struct SingleOwnerAssignor {
    name: &'static str,
    to_last: bool,
}

impl PartitionAssignor for SingleOwnerAssignor {
    fn name(&self) -> &str {
        self.name
    }

    fn assign(&self, counts: &BTreeMap<Arc<str>, i32>, members: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        let topics =
            counts.iter().flat_map(|(topic, count)| (0..*count).map(|p| TopicPartition::new(Arc::clone(topic), p)));
        let mut assigned = vec![Vec::new(); members.len()];
        let index = if self.to_last { members.len() - 1 } else { 0 };
        assigned[index] = topics.collect();
        assigned
    }
}

#[test]
fn assignor_requested_by_most_members_is_used() {
    let assignors: [Arc<dyn PartitionAssignor>; 3] = [
        Arc::new(ModuloAssignor),
        Arc::new(SingleOwnerAssignor { name: "first", to_last: false }),
        Arc::new(SingleOwnerAssignor { name: "last", to_last: true }),
    ];
    let config = ConsumerProtocolConfig {
        min_assignment_interval: Duration::ZERO,
        ..ConsumerProtocolConfig::new(assignors.to_vec())
    };
    let mut group = TestGroup::with_config(&[("t", 4)], config);
    let requesting = |member_id, assignor: &str| ConsumerHeartbeat {
        assignor: Some(assignor.to_owned()),
        ..join_request(member_id, &["t"])
    };
    let target_sizes = |group: &TestGroup| -> Vec<usize> {
        group.group.describe().members.iter().map(|member| member.target_partitions.len()).collect()
    };
    group.heartbeat(&join_request("a", &["t"])).unwrap();
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    assert_eq!(target_sizes(&group), [2, 2]);
    group.heartbeat(&requesting("c", "last")).unwrap();
    assert_eq!((target_sizes(&group), group.group.describe().assignor), (vec![0, 0, 4], "last".to_owned()));
    group
        .heartbeat(&ConsumerHeartbeat { assignor: Some("first".to_owned()), ..plain_heartbeat("a", group.epoch("a")) })
        .unwrap();
    assert_eq!(group.group.describe().assignor, "first", "a tie must go to the earlier configured assignor");
    group.heartbeat(&requesting("d", "last")).unwrap();
    assert_eq!(target_sizes(&group), [0, 0, 0, 4]);
}

#[test]
fn pattern_subscription_tracks_matching_topics() {
    let mut group = TestGroup::new(&[("orders-eu", 1), ("orders-us", 1), ("other", 1)]);
    let by_pattern = |member_id, pattern: &str| ConsumerHeartbeat {
        topics: None,
        pattern: Some(pattern.to_owned()),
        ..join_request(member_id, &[])
    };
    let invalid = group.heartbeat(&by_pattern("a", "orders-(")).unwrap_err();
    assert!(matches!(invalid, GroupError::InvalidRegularExpression { reason } if reason == "unclosed group"));
    let assigned = group.heartbeat(&by_pattern("a", "orders-.*")).unwrap().assignment.unwrap();
    assert_eq!(group.names(&assigned), ["orders-eu-0", "orders-us-0"]);
    assert!(group.group.topics().contains("orders-eu") && !group.group.topics().contains("other"));
    group.topics.set("orders-asia", 1);
    group.advance_time(SECOND);
    assert_eq!(group.group.members_with_pending_assignment_change(&group.topics), ["a"]);
    let assigned = group.heartbeat(&plain_heartbeat("a", group.epoch("a"))).unwrap().assignment.unwrap();
    assert_eq!(assigned.len(), 3);
    // Names and a pattern can be combined. An empty pattern removes the pattern.
    let topics = Some(vec!["other".to_owned()]);
    group.heartbeat(&ConsumerHeartbeat { topics: topics.clone(), ..plain_heartbeat("a", group.epoch("a")) }).unwrap();
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().members[0].target_partitions.len(), 4);
    group
        .heartbeat(&ConsumerHeartbeat { pattern: Some(String::new()), ..plain_heartbeat("a", group.epoch("a")) })
        .unwrap();
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().members[0].target_partitions.len(), 1);
    assert!(matches!(
        group.log.iter().rfind(|record| matches!(record, ConsumerGroupRecord::Pattern { .. })),
        Some(ConsumerGroupRecord::Pattern { topics: None, .. })
    ));
}

#[test]
fn subscription_pattern_is_matched_again_after_a_restart() {
    let mut group = TestGroup::new(&[("t1", 1)]);
    let request = ConsumerHeartbeat { topics: None, pattern: Some("t.".to_owned()), ..join_request("a", &[]) };
    group.heartbeat(&request).unwrap();
    group.topics = TestTopics::new(&[("t1", 1), ("t2", 1)]); // the topics version starts again
    group.restart();
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().members[0].target_partitions.len(), 2);
}

#[test]
fn stale_member_epoch_can_commit_only_continuously_owned_partitions() {
    let (mut group, of_a, of_b) = stable_pair();
    let identity = |group: &TestGroup, member_id: &str, epochs_ago| MemberIdentity {
        member_id: member_id.to_owned(),
        instance_id: None,
        generation: group.epoch(member_id) - epochs_ago,
    };
    let check = |group: &TestGroup, member: &MemberIdentity, partition| {
        group.group.validate_offset_commit(Some(member), [partition])
    };
    let (own, other) = (of_a.first().copied(), of_b.first().copied());
    let current = identity(&group, "a", 0);
    assert!(check(&group, &current, own).is_ok() && check(&group, &current, other).is_ok());
    assert!(group.group.validate_offset_fetch(&current).is_ok());
    let late = identity(&group, "a", 1);
    assert!(check(&group, &late, own).is_ok());
    assert!(matches!(check(&group, &late, other), Err(GroupError::StaleMemberEpoch)));
    assert!(matches!(check(&group, &late, None), Err(GroupError::StaleMemberEpoch)));
    assert!(matches!(group.group.validate_offset_fetch(&late), Err(GroupError::StaleMemberEpoch)));
    // `b` was assigned its partitions only in its latest epoch.
    assert!(matches!(check(&group, &identity(&group, "b", 1), other), Err(GroupError::StaleMemberEpoch)));
    let early = identity(&group, "a", -1);
    assert!(matches!(check(&group, &early, own), Err(GroupError::StaleMemberEpoch)));
    let unknown = MemberIdentity { member_id: "c".to_owned(), ..current };
    assert!(matches!(check(&group, &unknown, own), Err(GroupError::UnknownMemberId)));
    assert!(matches!(group.group.validate_offset_commit(None, []), Err(GroupError::UnknownMemberId)));
    group.leave("a", None, false).unwrap();
    group.leave("b", None, false).unwrap();
    assert!(group.group.validate_offset_commit(None, []).is_ok());
}

#[test]
fn group_tombstones_remove_all_state() {
    let mut group = TestGroup::new(&[("t", 4)]);
    group.write(vec![CoordinatorRecord::ConsumerGroup {
        group: "g".to_owned(),
        record: ConsumerGroupRecord::PartitionMetadata { has_value: true },
    }]);
    assert!(!group.group.has_no_records());
    group.heartbeat(&static_join_request("i", "a", &["t"])).unwrap();
    group.heartbeat(&ConsumerHeartbeat { pattern: Some("t".to_owned()), ..join_request("b", &["t"]) }).unwrap();
    let records = group.group.tombstones();
    group.write(records);
    assert!(group.group.has_no_records());
    assert_eq!(group.group.state(), GroupState::Empty);
}

#[test]
fn group_epoch_bump_deletes_the_legacy_partition_metadata_record() {
    let mut group = TestGroup::new(&[("t", 4)]);
    for record in [
        ConsumerGroupRecord::PartitionMetadata { has_value: true },
        ConsumerGroupRecord::Epoch(Some(GroupEpoch { epoch: 7, metadata_hash: 0 })),
    ] {
        group.write(vec![CoordinatorRecord::ConsumerGroup { group: "g".to_owned(), record }]);
    }
    assert_eq!(group.heartbeat(&join_request("a", &["t"])).unwrap().member_epoch, 8);
    assert!(group.log.contains(&ConsumerGroupRecord::PartitionMetadata { has_value: false }));
}

#[test]
fn first_member_of_an_emptied_group_gets_partitions_immediately() {
    let mut group = TestGroup::new(&[("t", 4)]);
    for member_id in ["a", "b"] {
        assert_eq!(group.heartbeat(&join_request(member_id, &["t"])).unwrap().assignment.unwrap().len(), 4);
        group.leave(member_id, None, false).unwrap();
        assert_eq!(group.group.state(), GroupState::Empty);
    }
}

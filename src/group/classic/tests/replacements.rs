//! Tests of static members that rejoin under a new member id.

use super::test_group::*;
use crate::group::GroupState::{CompletingRebalance, PreparingRebalance, Stable};
use crate::group::event::{JoinGroup, LeavingMember, MemberIdentity, Protocol, SyncGroup};
use crate::group::protocol::{Assignment, Subscription};
use crate::types::TopicPartition;

/// Creates a stable group with the static leader `a` (instance id `i`) and the static follower `b` (instance id `j`).
fn stable() -> TestGroup {
    let mut group = TestGroup::new();
    group.join(static_member("i", "a"));
    group.join(static_member("j", "b"));
    group.advance_time(2 * DELAY);
    group.sync_all(&["a", "b"]);
    assert_eq!(group.state(), Stable);
    group.notified.clear();
    group
}

fn with_instance(group: &TestGroup, id: &str, instance_id: &str) -> MemberIdentity {
    MemberIdentity { instance_id: Some(instance_id.to_owned()), ..group.identity(id) }
}

#[test]
fn static_follower_rejoins_without_a_rebalance() {
    let mut group = stable();
    group.advance_time(SESSION - SECOND);
    group.heartbeat("a").unwrap();
    let request_id = group.join(static_member("j", "c"));
    let joined = group.joined(request_id).clone();
    assert_eq!((joined.member_id.as_str(), joined.generation, joined.leader.as_str()), ("c", 1, "a"));
    assert_eq!((joined.skip_assignment, joined.members.len()), (false, 0));
    assert_eq!(
        (group.state(), group.notified.clone()),
        (Stable, vec!["b".to_owned()]),
        "the old member id must be notified of its removal"
    );
    assert_eq!(group.recorded.as_deref(), Some(&group.group.metadata()));
    let sync = group.sync_all(&["c"])[0];
    assert_eq!(group.synced(sync), b"b", "the new member id must inherit the assignment");
    group.advance_time(SECOND * 2);
    assert_eq!(group.state(), Stable, "the new member id must get a new session");
}

#[test]
fn rejoining_static_leader_is_told_to_skip_the_assignment() {
    let mut group = stable();
    let request_id = group.join(static_member("i", "c"));
    let joined = group.joined(request_id);
    assert_eq!((joined.leader.as_str(), joined.skip_assignment, joined.members.len()), ("c", true, 2));

    let mut group = stable();
    let request_id = group.join(JoinGroup { supports_skip_assignment: false, ..static_member("i", "c") });
    let joined = group.joined(request_id);
    assert_eq!(
        (joined.leader.as_str(), joined.skip_assignment, joined.members.len()),
        ("a", false, 0),
        "a client without KIP-814 must be treated as a follower"
    );
    let request_id = group.join(JoinGroup { instance_id: Some("i".to_owned()), ..known_member("c") });
    assert_eq!(
        (group.outcome(request_id).as_str(), group.state()),
        ("waits", PreparingRebalance),
        "the member must still be the leader"
    );
}

#[test]
fn replaced_static_member_is_fenced_in_every_request() {
    let mut group = stable();
    group.join(static_member("j", "c"));
    let old = with_instance(&group, "b", "j");
    assert_eq!(name(&group.group.heartbeat(&old, group.now)), "FencedInstanceId");
    assert_eq!(name(&group.group.validate_offset_commit(Some(&old), group.now)), "FencedInstanceId");
    let sync = group.sync(sync_request(&old));
    let join = group.join(JoinGroup { instance_id: Some("j".to_owned()), ..known_member("b") });
    assert_eq!((group.outcome(sync).as_str(), group.outcome(join).as_str()), ("FencedInstanceId", "FencedInstanceId"));
    let left = LeavingMember { member_id: Some("b".to_owned()), instance_id: Some("j".to_owned()) };
    assert_eq!(name(&group.leave(&[left])[0]), "FencedInstanceId");
    assert_eq!(
        name(&group.heartbeat("b")),
        "UnknownMemberId",
        "without the instance id, the old member id must be unknown"
    );
    let new = with_instance(&group, "c", "j");
    group.group.heartbeat(&new, group.now).unwrap();
}

#[test]
fn waiting_requests_of_a_replaced_static_member_are_fenced() {
    let mut group = stable();
    group.join(new_member("d"));
    let join = group.join_all(&["b"])[0];
    let next = group.join(static_member("j", "c"));
    assert_eq!((group.outcome(join).as_str(), group.outcome(next).as_str()), ("FencedInstanceId", "waits"));
    group.join_all(&["a"]);
    assert_eq!((group.outcome(next).as_str(), group.state()), ("ok", CompletingRebalance));

    // The leader may be computing an assignment for the old id, so the group must rebalance again.
    let sync = group.sync_all(&["c"])[0];
    group.join(static_member("j", "e"));
    assert_eq!((group.outcome(sync).as_str(), group.state()), ("FencedInstanceId", PreparingRebalance));
}

#[test]
fn static_member_rejoin_rebalances_if_the_assignor_changes() {
    let offering = |names, request| JoinGroup { protocols: protocols(names), ..request };
    let mut group = TestGroup::new();
    group.join(offering(&["range", "sticky"], static_member("i", "a")));
    group.join(offering(&["range", "sticky"], static_member("j", "b")));
    group.advance_time(2 * DELAY);
    group.sync_all(&["a", "b"]);
    let request_id = group.join(offering(&["sticky", "range"], static_member("j", "c")));
    assert_eq!(
        (group.outcome(request_id).as_str(), group.state()),
        ("ok", Stable),
        "the leader's preference must still break the tie"
    );
    let request_id = group.join(offering(&["sticky"], static_member("j", "d")));
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("waits", PreparingRebalance));
}

#[test]
fn static_member_rejoin_rebalances_if_its_predecessor_had_partitions_to_revoke() {
    let partitions = |count| Vec::from_iter((0..count).map(|number| TopicPartition::new("t", number)));
    let owning = |count, request| {
        let (topics, owned_partitions) = (vec!["t".into()], partitions(count));
        let subscription = Subscription { topics, owned_partitions, user_data: None, generation: None, rack: None };
        let protocol = Protocol { name: "cooperative-sticky".to_owned(), metadata: subscription.encode().unwrap() };
        JoinGroup { protocols: vec![protocol], ..request }
    };
    for (assigned, expected) in [(0, PreparingRebalance), (1, PreparingRebalance), (2, Stable), (3, Stable)] {
        let mut group = TestGroup::new();
        group.join(owning(0, static_member("i", "a")));
        group.join(owning(2, static_member("j", "b")));
        group.advance_time(2 * DELAY);
        let assignment = Assignment { partitions: partitions(assigned), user_data: None }.encode().unwrap();
        // A leader may omit a member to which it assigns nothing.
        let assignments = Vec::from_iter((0 < assigned).then(|| ("b".to_owned(), assignment)));
        group.sync(SyncGroup { assignments, ..sync_request(&group.identity("a")) });
        assert_eq!(group.state(), Stable);
        group.join(owning(0, static_member("j", "c")));
        assert_eq!(group.state(), expected, "with {assigned} assigned partitions");
    }
}

#[test]
fn static_member_is_removed_when_its_session_expires() {
    let mut group = stable();
    group.advance_time(SESSION - SECOND);
    group.heartbeat("a").unwrap();
    group.advance_time(SECOND);
    assert_eq!(group.state(), PreparingRebalance);
    let request_id = group.join(JoinGroup { instance_id: Some("j".to_owned()), ..known_member("b") });
    assert_eq!(group.outcome(request_id), "UnknownMemberId");
}

#[test]
fn static_member_can_be_removed_by_instance_id() {
    let mut group = stable();
    let instance = |id: &str| LeavingMember { member_id: None, instance_id: Some(id.to_owned()) };
    let without_ids = LeavingMember { member_id: None, instance_id: None };
    let results = group.leave(&[instance("j"), instance("k"), without_ids]);
    assert_eq!(results.iter().map(name).collect::<Vec<_>>(), ["ok", "UnknownMemberId", "UnknownMemberId"]);
    assert_eq!((group.state(), group.notified.clone()), (PreparingRebalance, vec!["b".to_owned(), "a".to_owned()]));
}

#[test]
fn join_with_mismatched_member_and_instance_id_is_rejected() {
    let mut group = stable();
    group.join(JoinGroup { requires_known_member_id: true, ..new_member("d") });
    for (id, instance_id, expected) in
        [("a", "j", "FencedInstanceId"), ("a", "k", "UnknownMemberId"), ("d", "k", "UnknownMemberId")]
    {
        let request_id = group.join(JoinGroup { instance_id: Some(instance_id.to_owned()), ..known_member(id) });
        assert_eq!(group.outcome(request_id), expected, "{id} as {instance_id}");
    }
}

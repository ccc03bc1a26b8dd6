//! Table tests of the response to each request in each group state.

use super::test_group::*;
use crate::group::GroupState::{self, CompletingRebalance, Dead, Empty, PreparingRebalance, Stable};
use crate::group::event::{JoinGroup, MemberIdentity, SyncGroup};

/// Creates a group in `state` with the leader `a` and the follower `b`, or with no members if it is `Empty`. In
/// `PreparingRebalance`, `c` has joined and the other two have not.
fn group_in(state: GroupState) -> TestGroup {
    match state {
        GroupState::Assigning | GroupState::Reconciling | GroupState::Unknown => unreachable!("not a classic state"),
        Empty => {
            let mut group = TestGroup::stable(&["a", "b"]);
            group.leave(&[leaving("a"), leaving("b")]);
            group
        }
        PreparingRebalance => {
            let mut group = TestGroup::stable(&["a", "b"]);
            group.join(new_member("c"));
            group
        }
        CompletingRebalance => TestGroup::completing(&["a", "b"]),
        Stable => TestGroup::stable(&["a", "b"]),
        Dead => {
            let mut group = TestGroup::stable(&["a", "b"]);
            group.group.close();
            group
        }
    }
}

/// One table cell: the state before the request, the expected outcome, and the state afterwards.
type Transition = (GroupState, &'static str, GroupState);

fn check(request: &str, cells: [Transition; 5], send: impl Fn(&mut TestGroup) -> String) {
    assert_eq!(cells.map(|(state, ..)| state), [Empty, PreparingRebalance, CompletingRebalance, Stable, Dead]);
    for (state, expected, next) in cells {
        let mut group = group_in(state);
        assert_eq!(group.state(), state);
        let outcome = send(&mut group);
        assert_eq!((outcome.as_str(), group.state()), (expected, next), "{request} in {state}");
    }
}

fn join(request: JoinGroup) -> impl Fn(&mut TestGroup) -> String {
    move |group| {
        let request_id = group.join(request.clone());
        group.outcome(request_id)
    }
}

#[test]
fn join_response_depends_on_the_group_state() {
    let cells = [
        (Empty, "waits", PreparingRebalance),
        (PreparingRebalance, "waits", PreparingRebalance),
        (CompletingRebalance, "waits", PreparingRebalance),
        (Stable, "waits", PreparingRebalance),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("a new member's JoinGroup", cells, join(new_member("d")));
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "waits", PreparingRebalance),
        (CompletingRebalance, "ok", CompletingRebalance),
        (Stable, "ok", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("an unchanged follower's JoinGroup", cells, join(known_member("b")));
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "waits", PreparingRebalance),
        (CompletingRebalance, "waits", PreparingRebalance),
        (Stable, "waits", PreparingRebalance),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    let changed = JoinGroup { protocols: protocols(&["range", "sticky"]), ..known_member("b") };
    check("a changed follower's JoinGroup", cells, join(changed));
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "waits", PreparingRebalance),
        (CompletingRebalance, "ok", CompletingRebalance),
        (Stable, "waits", PreparingRebalance),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("the leader's JoinGroup", cells, join(known_member("a")));
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "UnknownMemberId", PreparingRebalance),
        (CompletingRebalance, "UnknownMemberId", CompletingRebalance),
        (Stable, "UnknownMemberId", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("an unknown member's JoinGroup", cells, join(known_member("z")));
    let pending_member = JoinGroup { requires_known_member_id: true, ..new_member("d") };
    let cells = [Empty, PreparingRebalance, CompletingRebalance, Stable, Dead]
        .map(|state| (state, if state == Dead { "CoordinatorNotAvailable" } else { "MemberIdRequired" }, state));
    check("JoinGroup of a new member that supports KIP-394", cells, join(pending_member));
}

#[test]
fn sync_response_depends_on_the_group_state() {
    let sync = |id: &'static str| {
        move |group: &mut TestGroup| {
            let request_id = group.sync(sync_request(&group.identity(id)));
            group.outcome(request_id)
        }
    };
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "RebalanceInProgress", PreparingRebalance),
        (CompletingRebalance, "waits", CompletingRebalance),
        (Stable, "ok", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("a follower's SyncGroup", cells, sync("b"));
    let cells =
        cells.map(|cell| if cell.0 == CompletingRebalance { (CompletingRebalance, "ok", Stable) } else { cell });
    check("the leader's SyncGroup", cells, sync("a"));
}

#[test]
fn heartbeat_response_depends_on_the_group_state() {
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "RebalanceInProgress", PreparingRebalance),
        (CompletingRebalance, "ok", CompletingRebalance),
        (Stable, "ok", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("Heartbeat", cells, |group| name(&group.heartbeat("b")));
}

#[test]
fn leave_response_depends_on_the_group_state() {
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "ok", PreparingRebalance),
        (CompletingRebalance, "ok", PreparingRebalance),
        (Stable, "ok", PreparingRebalance),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("LeaveGroup", cells, |group| name(&group.leave(&[leaving("b")])[0]));
}

#[test]
fn member_commit_response_depends_on_the_group_state() {
    let cells = [
        (Empty, "UnknownMemberId", Empty),
        (PreparingRebalance, "ok", PreparingRebalance),
        (CompletingRebalance, "RebalanceInProgress", CompletingRebalance),
        (Stable, "ok", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("a member's OffsetCommit", cells, |group| {
        let identity = group.identity("b");
        name(&group.group.validate_offset_commit(Some(&identity), group.now))
    });
}

#[test]
fn non_member_commit_response_depends_on_the_group_state() {
    let cells = [
        (Empty, "ok", Empty),
        (PreparingRebalance, "UnknownMemberId", PreparingRebalance),
        (CompletingRebalance, "UnknownMemberId", CompletingRebalance),
        (Stable, "UnknownMemberId", Stable),
        (Dead, "CoordinatorNotAvailable", Dead),
    ];
    check("a non-member's OffsetCommit", cells, |group| name(&group.group.validate_offset_commit(None, group.now)));
    let cells =
        cells.map(|cell| if cell.0 == Empty || cell.0 == Dead { cell } else { (cell.0, "IllegalGeneration", cell.2) });
    check("OffsetCommit without a generation", cells, |group| {
        let identity = MemberIdentity { generation: -1, ..group.identity("b") };
        name(&group.group.validate_offset_commit(Some(&identity), group.now))
    });
}

/// Each request gets the error of its first failing check, in Kafka's order.
#[test]
fn instance_id_is_validated_before_member_id_and_generation() {
    let mut group = TestGroup::completing(&["a"]);
    group.join(static_member("i", "s"));
    group.join_all(&["a"]);
    assert_eq!(group.state(), CompletingRebalance);
    for (member_id, instance_id, generation, expected) in [
        ("s", Some("i"), 2, "ok"),
        ("s", None, 2, "ok"),
        ("a", Some("i"), 1, "FencedInstanceId"),
        ("z", Some("i"), 1, "FencedInstanceId"),
        ("s", Some("j"), 1, "UnknownMemberId"),
        ("z", None, 1, "UnknownMemberId"),
        ("s", Some("i"), 1, "IllegalGeneration"),
        ("s", Some("i"), 3, "IllegalGeneration"),
    ] {
        let member =
            MemberIdentity { member_id: member_id.to_owned(), instance_id: instance_id.map(str::to_owned), generation };
        assert_eq!(name(&group.group.heartbeat(&member, group.now)), expected, "heartbeat of {member:?}");
        let expected = if expected == "ok" { "InconsistentGroupProtocol" } else { expected };
        let request_id = group.sync(SyncGroup { protocol_type: Some("connect".to_owned()), ..sync_request(&member) });
        assert_eq!(group.outcome(request_id), expected, "sync of {member:?}");
    }
}

//! Tests of `JoinGroup`, `SyncGroup` and `LeaveGroup`: admission, leader election and the choice of assignor.

use super::test_group::*;
use crate::group::GroupState;
use crate::group::GroupState::{CompletingRebalance, PreparingRebalance, Stable};
use crate::group::classic::{ClassicConfig, ClassicGroup};

use crate::group::event::{JoinGroup, SyncGroup};
use crate::sync::Arc;

#[test]
fn second_member_triggers_a_rebalance_that_assigns_both_members() {
    let mut group = TestGroup::stable(&["a"]);
    let second = group.join(new_member("b"));
    assert_eq!(group.notified, ["a"]);
    assert_eq!(name(&group.heartbeat("a")), "RebalanceInProgress");
    let first = group.join_all(&["a"])[0];
    let (leader, follower) = (group.joined(first).clone(), group.joined(second).clone());
    assert_eq!((leader.generation, leader.leader.as_str(), leader.protocol.as_deref()), (2, "a", Some("range")));
    assert_eq!((follower.generation, follower.leader.as_str(), follower.members), (2, "a", vec![]));
    let members: Vec<_> =
        leader.members.iter().map(|member| (member.member_id.as_str(), &member.metadata[..])).collect();
    assert_eq!(members, [("a", &b"range"[..]), ("b", &b"range"[..])]);
    let request_ids = group.sync_all(&["b", "a"]);
    assert_eq!((group.synced(request_ids[0]), group.synced(request_ids[1])), (&b"b"[..], &b"a"[..]));
}

#[test]
fn requests_from_an_old_generation_are_rejected() {
    let mut group = TestGroup::new();
    group.join(JoinGroup { session_timeout: 2 * REBALANCE, ..static_member("i", "z") });
    group.advance_time(DELAY);
    group.sync_all(&["z"]);
    let zombie = group.identity("z");
    group.join(new_member("a"));
    group.advance_time(REBALANCE);
    assert_eq!((group.state(), group.group.generation()), (CompletingRebalance, 2));
    assert_eq!(name(&group.group.heartbeat(&zombie, group.now)), "IllegalGeneration");
    assert_eq!(name(&group.group.validate_offset_commit(Some(&zombie), group.now)), "IllegalGeneration");
    let request_id = group.sync(sync_request(&zombie));
    assert_eq!(group.outcome(request_id), "IllegalGeneration");
}

#[test]
fn session_timeout_outside_bounds_is_rejected() {
    let mut group = TestGroup::new();
    let (min, max) = (group.config.session_timeout_min, group.config.session_timeout_max);
    for (session_timeout, expected) in [
        (min - SECOND / 2, "InvalidSessionTimeout"),
        (min, "waits"),
        (max, "waits"),
        (max + SECOND, "InvalidSessionTimeout"),
    ] {
        let request_id = group.join(JoinGroup { session_timeout, ..new_member("a") });
        assert_eq!(group.outcome(request_id), expected, "{session_timeout:?}");
        group.leave(&[leaving("a")]);
    }
}

#[test]
fn join_with_incompatible_protocols_is_rejected() {
    let offering = |names: &[&str]| JoinGroup { protocols: protocols(names), ..new_member("d") };
    let mut group = TestGroup::new();
    for request in [offering(&[]), JoinGroup { protocol_type: String::new(), ..new_member("d") }] {
        let request_id = group.join(request);
        assert_eq!(group.outcome(request_id), "InconsistentGroupProtocol", "an empty group must reject it too");
    }
    group.join(JoinGroup { protocols: protocols(&["range", "sticky"]), ..new_member("a") });
    group.join(JoinGroup { protocols: protocols(&["sticky", "mine"]), ..new_member("b") });
    for (request, expected) in [
        (offering(&["range"]), "InconsistentGroupProtocol"),
        (offering(&["mine", "range"]), "InconsistentGroupProtocol"),
        (JoinGroup { protocol_type: "connect".to_owned(), ..offering(&["sticky"]) }, "InconsistentGroupProtocol"),
        (offering(&["mine", "sticky", "sticky"]), "waits"),
    ] {
        let request_id = group.join(request.clone());
        assert_eq!(group.outcome(request_id), expected, "{request:?}");
    }
}

#[test]
fn assignor_with_the_most_member_votes_is_chosen() {
    for (offers, expected) in [
        (&[&["range", "coop"][..], &["coop", "range"], &["coop"]][..], "coop"),
        (&[&["range", "rr"], &["rr", "range"], &["rr", "range"]], "rr"),
        (&[&["range", "rr"], &["rr", "range"]], "range"),
        (&[&["rr", "range"], &["range", "rr"]], "rr"),
        (&[&["mine", "rr", "range"], &["range", "rr", "yours"], &["rr", "range"], &["range", "rr"]], "rr"),
        (&[&["range", "range", "rr"], &["rr", "range"]], "range"),
    ] {
        let mut group = TestGroup::new();
        let join = |(number, names): (usize, &&[&str])| {
            group.join(JoinGroup { protocols: protocols(names), ..new_member(&format!("m{number}")) })
        };
        let request_ids: Vec<_> = offers.iter().enumerate().map(join).collect();
        group.advance_time(2 * DELAY);
        assert_eq!(group.joined(request_ids[0]).protocol.as_deref(), Some(expected), "{offers:?}");
        assert!(group.joined(request_ids[0]).members.iter().all(|member| member.metadata == expected.as_bytes()));
    }
}

#[test]
fn first_member_stays_leader_until_it_leaves() {
    let mut group = TestGroup::stable(&["b", "a", "c"]);
    let request_ids = group.join_all(&["b", "a", "c"]);
    assert_eq!(group.joined(request_ids[1]).leader, "b");
    group.sync_all(&["a", "b", "c"]);
    group.leave(&[leaving("b")]);
    let request_ids = group.join_all(&["c", "a"]);
    assert_eq!(group.joined(request_ids[0]).leader, "a");
}

#[test]
fn join_is_rejected_when_the_group_is_full() {
    let mut group = group_with_max_size(2);
    let request_ids = ["a", "b", "c"].map(|id| group.join(new_member(id)));
    assert_eq!(request_ids.map(|request_id| group.outcome(request_id)), ["waits", "waits", "GroupMaxSizeReached"]);
    group.advance_time(2 * DELAY);
    assert_eq!(group.state(), CompletingRebalance);
    for state in [CompletingRebalance, Stable] {
        assert_eq!(group.state(), state);
        let request_ids = [group.join(new_member("c")), group.join(known_member("b"))];
        assert_eq!(request_ids.map(|request_id| group.outcome(request_id)), ["GroupMaxSizeReached", "ok"], "{state}");
        group.sync_all(&["a", "b"]);
    }
}

#[test]
fn static_member_can_rejoin_a_full_group() {
    let mut group = group_with_max_size(1);
    group.join(static_member("i", "a"));
    group.advance_time(DELAY);
    group.sync_all(&["a"]);
    let request_id = group.join(static_member("i", "b"));
    assert_eq!(group.outcome(request_id), "ok");
}

#[test]
fn oversized_group_keeps_the_members_that_rejoin_first() {
    let mut group = TestGroup::stable(&["a", "b", "c"]);
    let config = Arc::new(ClassicConfig { size_max: 2, ..(*group.config).clone() });
    let recorded = group.recorded.clone().unwrap();
    group.group = ClassicGroup::restore(&config, &recorded, group.now, |_| false);
    assert_eq!(group.state(), PreparingRebalance);
    let request_ids = group.join_all(&["c", "a", "b"]);
    let outcomes: Vec<_> = request_ids.iter().map(|request_id| group.outcome(*request_id)).collect();
    assert_eq!(outcomes, ["ok", "ok", "GroupMaxSizeReached"]);
    assert_eq!(group.joined(request_ids[1]).members.len(), 2);
}

fn group_with_max_size(size_max: usize) -> TestGroup {
    TestGroup::with_config(ClassicConfig { size_max, ..(*TestGroup::new().config).clone() })
}

#[test]
fn repeated_request_replaces_the_members_waiting_request() {
    let mut group = TestGroup::stable(&["a", "b"]);
    let request_ids = group.join_all(&["a", "a"]);
    assert_eq!(
        (group.outcome(request_ids[0]).as_str(), group.outcome(request_ids[1]).as_str()),
        ("RebalanceInProgress", "waits")
    );
    group.join_all(&["b"]);
    assert_eq!(group.outcome(request_ids[1]), "ok");
    let request_ids = group.sync_all(&["b", "b", "a"]);
    assert_eq!(group.outcome(request_ids[0]), "RebalanceInProgress");
    assert_eq!(group.synced(request_ids[1]), b"b");
}

#[test]
fn leaving_fails_the_members_waiting_requests() {
    let mut group = TestGroup::completing(&["a", "b"]);
    let sync = group.sync_all(&["b"])[0];
    group.leave(&[leaving("b")]);
    assert_eq!(group.outcome(sync), "UnknownMemberId");
    let join = group.join(new_member("c"));
    group.leave(&[leaving("c")]);
    assert_eq!(group.outcome(join), "UnknownMemberId");
}

#[test]
fn removing_several_members_at_once_triggers_one_rebalance() {
    let mut group = TestGroup::stable(&["a", "b", "c"]);
    let results = group.leave(&[leaving("a"), leaving("z"), leaving("b"), leaving("a")]);
    let names: Vec<_> = results.iter().map(name).collect();
    assert_eq!(names, ["ok", "UnknownMemberId", "ok", "UnknownMemberId"]);
    assert_eq!((group.state(), group.group.generation()), (PreparingRebalance, 1));
    group.leave(&[leaving("c")]);
    assert_eq!((group.state(), group.group.generation()), (GroupState::Empty, 2));
}

#[test]
fn leave_before_completing_the_join_causes_no_rebalance() {
    let pending_member = JoinGroup { requires_known_member_id: true, ..new_member("b") };
    let mut group = TestGroup::new();
    group.join(pending_member.clone());
    assert!(!group.group.is_unused());
    assert_eq!(name(&group.leave(&[leaving("b")])[0]), "ok");
    assert!(group.group.is_unused());

    let mut group = TestGroup::stable(&["a"]);
    group.join(pending_member.clone());
    group.leave(&[leaving("b")]);
    assert_eq!(group.state(), Stable);
    group.join(pending_member);
    let request_id = group.join_all(&["a"])[0];
    assert_eq!(group.outcome(request_id), "waits");
    group.leave(&[leaving("b")]);
    assert_eq!(group.outcome(request_id), "ok");
}

#[test]
fn generation_wraps_to_one_after_i32_max() {
    let mut group = TestGroup::stable(&["a"]);
    group.group.generation = i32::MAX;
    let request_id = group.join_all(&["a"])[0];
    assert_eq!(group.joined(request_id).generation, 1);
}

#[test]
fn member_omitted_by_the_leader_gets_an_empty_assignment() {
    let mut group = TestGroup::completing(&["a", "b"]);
    let follower = group.sync_all(&["b"])[0];
    let assignments = vec![("a".to_owned(), vec![1]), ("z".to_owned(), vec![2])];
    let leader = group.sync(SyncGroup { assignments, ..sync_request(&group.identity("a")) });
    assert_eq!((group.synced(leader), group.synced(follower)), (&[1][..], &[][..]));
}

#[test]
fn sync_with_mismatched_protocol_is_rejected() {
    let mut group = TestGroup::stable(&["a"]);
    for (protocol_type, protocol, expected) in [
        (Some("consumer"), Some("range"), "ok"),
        (None, Some("range"), "ok"),
        (Some("connect"), Some("range"), "InconsistentGroupProtocol"),
        (None, Some("sticky"), "InconsistentGroupProtocol"),
    ] {
        let protocol_type = protocol_type.map(str::to_owned);
        let protocol = protocol.map(str::to_owned);
        let request_id = group.sync(SyncGroup { protocol_type, protocol, ..sync_request(&group.identity("a")) });
        assert_eq!(group.outcome(request_id), expected);
    }
}

#[test]
fn closing_the_group_fails_waiting_requests() {
    let mut group = TestGroup::completing(&["a", "b"]);
    let sync = group.sync_all(&["b"])[0];
    let effects = group.group.close();
    group.apply_effects(effects);
    assert_eq!(group.outcome(sync), "CoordinatorNotAvailable");
    let mut group = TestGroup::new();
    let join = group.join(new_member("a"));
    let effects = group.group.close();
    group.apply_effects(effects);
    assert_eq!(group.outcome(join), "CoordinatorNotAvailable");
    group.advance_time(10 * SESSION);
    assert_eq!(group.state(), GroupState::Dead);
}

#[test]
fn oversized_subscription_fails_only_the_joining_member() {
    let config = ClassicConfig { subscriptions_len_max: 2 * "range".len(), ..(*TestGroup::new().config).clone() };
    let mut group = TestGroup::with_config(config);
    let request_ids = ["a", "b", "c"].map(|id| group.join(new_member(id)));
    while group.state() == PreparingRebalance {
        group.advance_time(DELAY);
    }
    assert_eq!(request_ids.map(|request_id| group.outcome(request_id)), ["ok", "ok", "SubscriptionsTooLarge"]);
    group.sync_all(&["a", "b"]);
    let request_id = group.join(new_member("c"));
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("SubscriptionsTooLarge", Stable));
    let request_id = group.join_all(&["a"])[0];
    assert_eq!(group.outcome(request_id), "waits", "an existing member must be able to rejoin");
    group.leave(&[leaving("b")]);
    let request_id = group.join(new_member("c"));
    assert_eq!(group.outcome(request_id), "waits", "the join must fit after a member has left");
}

//! Tests of each timer of a classic group: what its expiry does, what restarts it, and that it does not fire early.

use std::time::Duration;

use super::test_group::*;
use crate::group::GroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
use crate::group::event::JoinGroup;

const MILLISECOND: Duration = Duration::from_millis(1);

#[test]
fn new_group_waits_for_the_initial_rebalance_delay() {
    let mut group = TestGroup::new();
    let request_id = group.join(new_member("a"));
    group.advance_time(DELAY - MILLISECOND);
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("waits", PreparingRebalance));
    group.advance_time(MILLISECOND);
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("ok", CompletingRebalance));
}

#[test]
fn initial_rebalance_delay_is_extended_while_members_join() {
    let mut group = TestGroup::new();
    let request_id = group.join(new_member("a"));
    group.advance_time(DELAY - MILLISECOND);
    group.join(new_member("b"));
    group.advance_time(DELAY);
    assert_eq!(group.outcome(request_id), "waits");
    group.advance_time(MILLISECOND);
    assert_eq!(group.joined(request_id).members.len(), 2);
}

#[test]
fn initial_rebalance_delay_is_capped_by_the_rebalance_timeout() {
    let mut group = TestGroup::new();
    let request_id = group.join(JoinGroup { rebalance_timeout: 3 * DELAY - SECOND, ..new_member("a") });
    for id in ["b", "c", "d"] {
        assert_eq!(group.outcome(request_id), "waits");
        group.advance_time(DELAY - SECOND);
        group.join(new_member(id));
    }
    group.advance_time(SECOND);
    assert_eq!(group.outcome(request_id), "waits");
    group.advance_time(SECOND);
    assert_eq!(group.joined(request_id).members.len(), 4);
}

#[test]
fn zero_initial_delay_completes_the_first_join_immediately() {
    let mut group = TestGroup::new();
    let mut config = (*group.config).clone();
    config.initial_rebalance_delay = Duration::ZERO;
    group = TestGroup::with_config(config);
    let request_id = group.join(new_member("a"));
    assert_eq!(group.outcome(request_id), "ok");
}

#[test]
fn member_is_removed_exactly_when_its_session_expires() {
    let mut group = TestGroup::stable(&["a", "b"]);
    group.advance_time(SECOND);
    group.heartbeat("a").unwrap();
    group.advance_time(SESSION - SECOND - MILLISECOND);
    assert_eq!(group.state(), Stable);
    group.advance_time(MILLISECOND);
    assert_eq!(group.state(), PreparingRebalance);
    assert_eq!(group.notified, ["b", "a"], "b must be notified of its removal, and a of the rebalance");
    let request_ids = group.join_all(&["a", "b"]);
    assert_eq!(group.joined(request_ids[0]).members.len(), 1);
    assert_eq!(group.outcome(request_ids[1]), "UnknownMemberId");
}

#[test]
fn commits_keep_a_session_alive_without_heartbeats() {
    let mut group = TestGroup::stable(&["a"]);
    for _ in 0..10 {
        group.advance_time(SESSION - MILLISECOND);
        let identity = group.identity("a");
        group.group.validate_offset_commit(Some(&identity), group.now).unwrap();
    }
    assert_eq!(group.state(), Stable);
    group.advance_time(SESSION);
    assert_eq!(group.state(), Empty);
}

#[test]
fn group_is_stored_as_empty_when_its_last_member_expires() {
    let mut group = TestGroup::stable(&["a"]);
    group.advance_time(SESSION);
    let recorded = group.recorded.as_deref().unwrap();
    assert_eq!((recorded.generation, recorded.members.len(), recorded.protocol_type.as_str()), (2, 0, "consumer"));
    assert_eq!(
        (&recorded.protocol, &recorded.leader, recorded.state_timestamp),
        (&None, &None, Some(group.now.timestamp))
    );
    assert_eq!(group.group.next_deadline(), None, "an empty group must have no timer");
}

#[test]
fn session_does_not_expire_while_the_member_awaits_a_response() {
    let mut group = TestGroup::stable(&["a", "b"]);
    let join = group.join_all(&["a"])[0];
    for _ in 0..2 {
        group.advance_time(SESSION - MILLISECOND);
        assert_eq!(name(&group.heartbeat("b")), "RebalanceInProgress");
    }
    assert_eq!(group.outcome(join), "waits");
    group.join_all(&["b"]);
    assert_eq!(group.joined(join).members.len(), 2);
    let sync = group.sync_all(&["b"])[0];
    for _ in 0..2 {
        group.advance_time(SESSION - MILLISECOND);
        group.heartbeat("a").unwrap();
    }
    assert_eq!(group.outcome(sync), "waits");
    group.sync_all(&["a"]);
    group.synced(sync);
    group.advance_time(SESSION - MILLISECOND);
    assert_eq!(group.state(), Stable, "the session must restart with the response");
}

#[test]
fn new_member_join_times_out_after_five_minutes() {
    let mut group = TestGroup::new();
    group.join(JoinGroup { session_timeout: 1000 * SECOND, rebalance_timeout: 1000 * SECOND, ..new_member("a") });
    group.advance_time(DELAY);
    group.sync_all(&["a"]);
    let request_id = group.join(new_member("b"));
    group.advance_time(300 * SECOND - MILLISECOND);
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("waits", PreparingRebalance));
    group.advance_time(MILLISECOND);
    assert_eq!((group.outcome(request_id).as_str(), group.state()), ("UnknownMemberId", PreparingRebalance));
    let request_id = group.join_all(&["a"])[0];
    assert_eq!(group.joined(request_id).members.len(), 1);
}

#[test]
fn rebalance_waits_for_a_member_that_was_issued_an_id() {
    let pending_member = JoinGroup { requires_known_member_id: true, session_timeout: 10 * SECOND, ..new_member("b") };
    let mut group = TestGroup::stable(&["a"]);
    group.join(pending_member.clone());
    let request_id = group.join_all(&["a"])[0];
    group.advance_time(10 * SECOND - MILLISECOND);
    assert_eq!(group.outcome(request_id), "waits");
    group.advance_time(MILLISECOND);
    assert_eq!(group.outcome(request_id), "ok");

    let mut group = TestGroup::stable(&["a"]);
    group.join(pending_member);
    let request_ids = group.join_all(&["a", "b"]);
    assert_eq!(
        group.joined(request_ids[0]).members.len(),
        2,
        "the join phase must complete as soon as the pending member joins"
    );
}

#[test]
fn members_that_miss_the_join_timeout_are_removed() {
    let mut group = TestGroup::stable(&["a", "b"]);
    group.join(new_member("c"));
    let request_id = group.join_all(&["b"])[0];
    let mut left = REBALANCE;
    while left > SESSION {
        group.advance_time(SESSION - MILLISECOND);
        left -= SESSION - MILLISECOND;
        assert_eq!(name(&group.heartbeat("a")), "RebalanceInProgress", "the member is alive but does not rejoin");
    }
    group.advance_time(left - MILLISECOND);
    assert_eq!(group.outcome(request_id), "waits");
    group.advance_time(MILLISECOND);
    let joined = group.joined(request_id);
    assert_eq!((joined.leader.as_str(), joined.members.len()), ("b", 2));
    assert_eq!(name(&group.heartbeat("a")), "UnknownMemberId");
}

#[test]
fn static_members_are_kept_despite_missing_the_join_timeout() {
    let mut group = TestGroup::new();
    let long_timeout = |request| JoinGroup { session_timeout: 5 * REBALANCE, ..request };
    group.join(long_timeout(static_member("i", "a")));
    group.advance_time(DELAY);
    group.sync_all(&["a"]);
    let request_id = group.join(new_member("b"));
    group.advance_time(REBALANCE);
    let joined = group.joined(request_id);
    assert_eq!((joined.leader.as_str(), joined.generation, joined.members.len()), ("b", 2, 2));

    // The only responsive member leaves, so the group keeps waiting for the static member.
    group.sync_all(&["b"]);
    group.leave(&[leaving("b")]);
    group.advance_time(REBALANCE);
    assert_eq!((group.state(), group.group.generation()), (PreparingRebalance, 2));
    let request_id = group.join(long_timeout(JoinGroup { instance_id: Some("i".to_owned()), ..known_member("a") }));
    assert_eq!(group.joined(request_id).generation, 3);
}

#[test]
fn members_that_miss_the_sync_timeout_are_removed() {
    for (present, absent) in [("a", "b"), ("b", "a")] {
        let mut group = TestGroup::completing(&["a", "b"]);
        let request_id = group.sync_all(&[present])[0];
        for _ in 0..4 {
            assert_ne!(group.state(), PreparingRebalance);
            group.heartbeat(absent).unwrap();
            group.heartbeat(present).unwrap();
            group.advance_time(REBALANCE / 4);
        }
        assert_eq!(group.outcome(request_id), if present == "a" { "ok" } else { "RebalanceInProgress" });
        assert_eq!(group.state(), PreparingRebalance, "without {absent}");
        let request_ids = group.join_all(&[absent, present]);
        assert_eq!(
            (group.outcome(request_ids[0]).as_str(), group.outcome(request_ids[1]).as_str()),
            ("UnknownMemberId", "ok")
        );
    }
}

#[test]
fn sync_timeout_does_not_remove_members_that_have_synced() {
    let mut group = TestGroup::stable(&["a", "b"]);
    for _ in 0..5 {
        group.advance_time(SESSION - MILLISECOND);
        group.heartbeat("a").unwrap();
        group.heartbeat("b").unwrap();
    }
    assert_eq!(group.state(), Stable);
}

/// If the join timeout and a new member's timeout expire together, the member gets its response and is not removed.
#[test]
fn new_member_survives_a_timeout_just_as_the_join_completes() {
    let mut group = TestGroup::stable(&["a"]);
    let long_timeout = JoinGroup { rebalance_timeout: 300 * SECOND, ..new_member("b") };
    let request_id = group.join(long_timeout);
    for _ in 0..10 {
        _ = group.heartbeat("a");
        group.advance_time(30 * SECOND);
    }
    assert_eq!(group.joined(request_id).members.len(), 1);
}

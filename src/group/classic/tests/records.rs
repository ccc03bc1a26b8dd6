//! Tests of the group metadata record: when it is written, how it is restored, and what happens if the write fails.

use super::test_group::*;
use crate::group::GroupState;
use crate::group::GroupState::{Empty, PreparingRebalance, Stable};
use crate::group::classic::ClassicGroup;
use crate::group::event::JoinGroup;
use crate::group::record::GroupMetadata;

/// Restores the group from its last record, as after a restart. `gone` lists the members that were in the broker's
/// process.
fn restart(group: &mut TestGroup, gone: &[&str]) {
    let recorded = group.recorded.clone().unwrap();
    let is_gone = |member: &crate::group::record::MemberMetadata| gone.contains(&member.member_id.as_str());
    group.group = ClassicGroup::restore(&group.config, &recorded, group.now, is_gone);
    group.notified.clear();
}

#[test]
fn group_metadata_is_written_when_the_group_becomes_stable() {
    let mut group = TestGroup::completing(&["a", "b"]);
    assert_eq!(group.recorded, None);
    group.advance_time(SECOND);
    group.sync_all(&["a", "b"]);
    let recorded = group.recorded.as_deref().unwrap();
    let names = (recorded.protocol_type.as_str(), recorded.protocol.as_deref(), recorded.leader.as_deref());
    assert_eq!(names, ("consumer", Some("range"), Some("a")));
    assert_eq!((recorded.generation, recorded.state_timestamp), (1, Some(group.now.timestamp)));
    let member = &recorded.members[1];
    assert_eq!((member.member_id.as_str(), member.client_id.as_str()), ("b", "client of b"));
    assert_eq!((member.session_timeout_ms, member.rebalance_timeout_ms), (45_000, Some(120_000)));
    assert_eq!((&member.subscription[..], &member.assignment[..]), (&b"range"[..], &b"b"[..]));
}

/// This applies to remote members, which the coordinator knows only from the record after a restart.
#[test]
fn remote_members_continue_after_restart_without_rebalance() {
    let mut group = TestGroup::stable(&["a", "b"]);
    let before = group.group.metadata();
    group.advance_time(SESSION - SECOND);
    restart(&mut group, &[]);
    assert_eq!((group.state(), group.group.metadata()), (Stable, before));
    group.advance_time(SESSION - SECOND);
    group.heartbeat("a").unwrap();
    let request_id = group.sync_all(&["b"])[0];
    assert_eq!(group.synced(request_id), b"b");
    assert_eq!(group.state(), Stable, "the restart must restart the sessions");
}

#[test]
fn in_process_members_are_removed_after_restart() {
    let mut group = TestGroup::stable(&["a", "b"]);
    restart(&mut group, &["a"]);
    group.advance_time(SECOND);
    assert_eq!((group.state(), group.notified.clone()), (PreparingRebalance, vec!["a".to_owned(), "b".to_owned()]));
    let request_id = group.join_all(&["b"])[0];
    assert_eq!((group.joined(request_id).leader.as_str(), group.joined(request_id).members.len()), ("b", 1));

    let mut group = TestGroup::stable(&["a", "b"]);
    restart(&mut group, &["a", "b"]);
    group.advance_time(SECOND);
    assert_eq!(group.state(), Empty);
    assert_eq!(
        group.recorded.as_deref(),
        Some(&group.group.metadata()),
        "the time at which the group became empty must be recorded"
    );
}

#[test]
fn failure_to_write_the_assignment_starts_a_new_rebalance() {
    let mut group = TestGroup::completing(&["a", "b"]);
    group.is_failing = true;
    let request_ids = group.sync_all(&["b", "a"]);
    assert!(request_ids.iter().all(|request_id| group.outcome(*request_id) == "Unwritten"));
    assert_eq!((group.state(), group.recorded.as_ref()), (PreparingRebalance, None));
    assert_eq!(group.notified, ["a", "b"]);
    group.is_failing = false;
    let request_ids = group.join_all(&["a", "b"]);
    assert_eq!(group.joined(request_ids[0]).generation, 2);
    let request_ids = group.sync_all(&["a", "b"]);
    assert_eq!(group.synced(request_ids[1]), b"b");
}

#[test]
fn group_becomes_empty_even_if_its_metadata_write_fails() {
    let mut group = TestGroup::stable(&["a"]);
    group.is_failing = true;
    group.leave(&[leaving("a")]);
    assert_eq!((group.state(), group.group.generation()), (Empty, 2));
    restart(&mut group, &[]);
    assert_eq!(group.state(), Stable);
    group.advance_time(SESSION);
    assert_eq!(group.state(), Empty, "the session of the restored member must expire");
}

/// The record may have been written by another coordinator, or be corrupt.
#[test]
fn group_restored_from_inconsistent_metadata_still_works() {
    let mut group = TestGroup::stable(&["a", "b"]);
    let recorded = (**group.recorded.as_ref().unwrap()).clone();
    let mut twice = recorded.clone();
    twice.members.extend(recorded.members.clone());
    twice.members.iter_mut().for_each(|member| member.instance_id = Some("i".to_owned()));
    let mut timeless = recorded.clone();
    timeless
        .members
        .iter_mut()
        .for_each(|member| (member.session_timeout_ms, member.rebalance_timeout_ms) = (-1, None));
    for odd in [
        GroupMetadata { leader: None, ..recorded.clone() },
        GroupMetadata { leader: Some("z".to_owned()), ..recorded.clone() },
        GroupMetadata { protocol: None, ..recorded.clone() },
        GroupMetadata { generation: -7, ..recorded.clone() },
        GroupMetadata { protocol_type: String::new(), members: vec![], ..recorded.clone() },
        twice,
        timeless,
    ] {
        group.recorded = Some(odd.clone().into());
        restart(&mut group, &[]);
        group.advance_time(SESSION);
        assert_eq!(group.state(), Empty, "{odd:?}");
        let request_id = group.join(new_member("c"));
        group.advance_time(DELAY);
        assert!(group.joined(request_id).generation > 0);
        group.sync_all(&["c"]);
        assert_eq!(group.state(), Stable);
    }
}

#[test]
fn group_is_unused_only_until_its_first_generation() {
    let group = TestGroup::new();
    assert!(group.group.is_unused());
    assert_eq!((group.group.generation(), group.group.state_timestamp(), group.group.next_deadline()), (0, None, None));
    let group = TestGroup::stable(&["a"]);
    assert!(!group.group.is_unused());
    assert_eq!(group.group.state_timestamp(), Some(group.now.timestamp));
    assert_eq!(group.group.subscriptions().collect::<Vec<_>>(), [b"range"]);
    assert_eq!(group.group.protocol_type(), "consumer");
}

#[test]
fn state_names_match_kafka() {
    let all = [Empty, PreparingRebalance, GroupState::CompletingRebalance, Stable, GroupState::Dead];
    assert_eq!(
        all.map(|state| state.to_string()),
        ["Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"]
    );
}

/// A static member's new id must be in the log before any member learns of it.
#[test]
fn failed_rejoin_write_restores_the_static_members_old_id() {
    let mut group = TestGroup::new();
    group.join(static_member("i", "a"));
    group.advance_time(DELAY);
    group.sync_all(&["a"]);
    let before = group.group.metadata();
    group.is_failing = true;
    let request_id = group.join(JoinGroup { protocols: protocols(&["range", "sticky"]), ..static_member("i", "b") });
    assert_eq!(group.outcome(request_id), "Unwritten");
    assert_eq!((group.state(), group.group.metadata()), (Stable, before));
    group.heartbeat("a").unwrap();
    assert_eq!(name(&group.heartbeat("b")), "UnknownMemberId");
}

use std::collections::BTreeSet;

use super::test_assignor::Modulo;
use super::test_group::{SECOND, TestGroup, beating, joining, joining_as, owning};
use crate::group::event::{ConsumerHeartbeat, Refusal};
use crate::group::modern::config::ModernConfig;
use crate::sync::Arc;

fn refusal(group: &mut TestGroup, request: &ConsumerHeartbeat) -> Refusal {
    let records = group.log.len();
    let refusal = group.beat(request).unwrap_err();
    assert_eq!(group.log.len(), records);
    refusal
}

#[test]
fn malformed_heartbeats_are_rejected() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let whole = joining("a", &["t"]);
    let blank = || Some(" ".to_owned());
    for request in [
        ConsumerHeartbeat { member_id: String::new(), ..whole.clone() },
        ConsumerHeartbeat { instance_id: blank(), ..whole.clone() },
        ConsumerHeartbeat { rack_id: blank(), ..whole.clone() },
        ConsumerHeartbeat { member_epoch: -1, ..whole.clone() },
        ConsumerHeartbeat { rebalance_timeout: None, ..whole.clone() },
        ConsumerHeartbeat { topics: None, ..whole.clone() },
        ConsumerHeartbeat { owned: None, ..whole.clone() },
    ] {
        assert!(matches!(refusal(&mut group, &request), Refusal::InvalidRequest { .. }), "{request:?}");
    }
    let unknown = ConsumerHeartbeat { assignor: Some("other".to_owned()), ..whole.clone() };
    assert!(matches!(refusal(&mut group, &unknown), Refusal::UnsupportedAssignor));
    let all = group.beat(&whole).unwrap().assignment.unwrap();
    let with_partitions = ConsumerHeartbeat { owned: Some(all), ..whole };
    assert!(matches!(refusal(&mut group, &with_partitions), Refusal::InvalidRequest { .. }));
}

#[test]
fn heartbeat_and_leave_of_an_unknown_member_are_rejected() {
    let mut group = TestGroup::new(&[("t", 2)]);
    assert!(matches!(refusal(&mut group, &beating("a", 1)), Refusal::UnknownMemberId));
    assert!(matches!(group.leave("a", None, false).unwrap_err(), Refusal::UnknownMemberId));
}

#[test]
fn heartbeat_with_another_epoch_is_fenced() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let epoch = group.beat(&joining("a", &["t"])).unwrap().member_epoch;
    for other in [epoch - 1, epoch + 1] {
        assert!(matches!(refusal(&mut group, &beating("a", other)), Refusal::FencedMemberEpoch), "{other}");
    }
    group.beat(&beating("a", epoch)).unwrap();
    group.beat(&joining("a", &["t"])).unwrap();
}

#[test]
fn previous_epoch_is_accepted_after_a_lost_response() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let first = group.beat(&joining("a", &["t"])).unwrap();
    let all = first.assignment.unwrap();
    group.beat(&joining("b", &["t"])).unwrap();
    group.pass(SECOND);
    let half = group.beat(&owning("a", first.member_epoch, &all)).unwrap().assignment.unwrap();
    let last = group.beat(&owning("a", first.member_epoch, &half)).unwrap();
    assert!(first.member_epoch < last.member_epoch);
    // The member has not received the response with the latest epoch.
    assert!(matches!(refusal(&mut group, &beating("a", first.member_epoch)), Refusal::FencedMemberEpoch));
    assert!(matches!(refusal(&mut group, &owning("a", first.member_epoch, &all)), Refusal::FencedMemberEpoch));
    assert_eq!(group.beat(&owning("a", first.member_epoch, &half)).unwrap().member_epoch, last.member_epoch);
}

#[test]
fn full_group_admits_only_existing_members() {
    let config = ModernConfig { size_max: 2, ..ModernConfig::new(vec![Arc::new(Modulo)]) };
    let mut group = TestGroup::with_config(&[("t", 2)], config);
    group.beat(&joining("a", &["t"])).unwrap();
    group.beat(&joining_as("i", "b", &["t"])).unwrap();
    for request in [joining("c", &["t"]), joining_as("j", "c", &["t"])] {
        assert!(matches!(refusal(&mut group, &request), Refusal::GroupMaxSizeReached { limit: 2 }));
    }
    group.beat(&joining("a", &["t"])).unwrap();
    group.leave("b", Some("i"), true).unwrap();
    group.beat(&joining_as("i", "c", &["t"])).unwrap();
}

#[test]
fn instance_id_cannot_be_used_by_a_second_member() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let epoch = group.beat(&joining_as("i", "a", &["t"])).unwrap().member_epoch;
    assert!(matches!(refusal(&mut group, &joining_as("i", "b", &["t"])), Refusal::UnreleasedInstanceId));
    let as_instance = |member_id, instance_id: &str| ConsumerHeartbeat {
        instance_id: Some(instance_id.to_owned()),
        ..beating(member_id, epoch)
    };
    assert!(matches!(refusal(&mut group, &as_instance("b", "i")), Refusal::FencedInstanceId));
    assert!(matches!(refusal(&mut group, &as_instance("a", "j")), Refusal::UnknownMemberId));
    assert!(matches!(group.leave("b", Some("i"), false).unwrap_err(), Refusal::FencedInstanceId));
    assert!(matches!(group.leave("a", Some("j"), false).unwrap_err(), Refusal::UnknownMemberId));
    assert!(matches!(group.leave("a", None, true).unwrap_err(), Refusal::InvalidRequest { .. }));
    group.beat(&as_instance("a", "i")).unwrap();
}

#[test]
fn returning_static_member_keeps_its_partitions() {
    let mut group = TestGroup::new(&[("t", 4)]);
    let first = group.beat(&joining_as("i", "a", &["t"])).unwrap();
    group.beat(&joining("b", &["t"])).unwrap();
    group.leave("a", Some("i"), true).unwrap();
    let epoch = group.group.describe().epoch;
    group.pass(5 * SECOND);
    let waiting = group.beat(&beating("b", group.epoch("b"))).unwrap();
    assert_eq!(waiting.assignment, None, "the absent member's partitions must not be reassigned");
    assert!(matches!(refusal(&mut group, &beating("a", first.member_epoch)), Refusal::FencedMemberEpoch));
    let back = group.beat(&joining_as("i", "c", &["t"])).unwrap();
    let kept = back.assignment.unwrap();
    assert!(!kept.is_empty() && kept.is_subset(&first.assignment.unwrap()));
    let description = group.group.describe();
    assert_eq!(description.epoch, epoch, "the return of a static member must not bump the group epoch");
    let members: Vec<_> = description.members.iter().map(|member| &*member.member_id).collect();
    assert_eq!(members, ["b", "c"]);
}

#[test]
fn absent_static_member_is_removed_when_its_session_expires() {
    let mut group = TestGroup::new(&[("t", 4)]);
    group.beat(&joining_as("i", "a", &["t"])).unwrap();
    group.leave("a", Some("i"), true).unwrap();
    group.pass(44 * SECOND);
    group.beat(&joining("b", &["t"])).unwrap();
    assert_eq!(group.group.describe().members.len(), 2);
    group.pass(SECOND);
    assert_eq!(group.group.describe().members.len(), 1);
    let all = group.beat(&owning("b", group.epoch("b"), &BTreeSet::new())).unwrap().assignment.unwrap();
    assert_eq!(all.len(), 4);
}

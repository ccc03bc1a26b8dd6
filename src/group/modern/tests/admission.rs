use super::test_assignor::ModuloAssignor;
use super::test_group::{SECOND, TestGroup, heartbeat_owning, join_request, plain_heartbeat, static_join_request};
use crate::group::event::{ConsumerHeartbeat, GroupError};
use crate::group::modern::config::ConsumerProtocolConfig;
use crate::sync::Arc;

fn expect_rejection(group: &mut TestGroup, request: &ConsumerHeartbeat) -> GroupError {
    let records = group.log.len();
    let error = group.heartbeat(request).unwrap_err();
    assert_eq!(group.log.len(), records);
    error
}

#[test]
fn malformed_heartbeats_are_rejected() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let valid = join_request("a", &["t"]);
    let blank = || Some(" ".to_owned());
    for request in [
        ConsumerHeartbeat { member_id: String::new(), ..valid.clone() },
        ConsumerHeartbeat { instance_id: blank(), ..valid.clone() },
        ConsumerHeartbeat { rack_id: blank(), ..valid.clone() },
        ConsumerHeartbeat { member_epoch: -1, ..valid.clone() },
        ConsumerHeartbeat { rebalance_timeout: None, ..valid.clone() },
        ConsumerHeartbeat { topics: None, ..valid.clone() },
        ConsumerHeartbeat { owned_partitions: None, ..valid.clone() },
    ] {
        assert!(matches!(expect_rejection(&mut group, &request), GroupError::InvalidRequest { .. }), "{request:?}");
    }
    let unknown = ConsumerHeartbeat { assignor: Some("other".to_owned()), ..valid.clone() };
    assert!(matches!(expect_rejection(&mut group, &unknown), GroupError::UnsupportedAssignor));
    let all = group.heartbeat(&valid).unwrap().assignment.unwrap();
    let with_partitions = ConsumerHeartbeat { owned_partitions: Some(all), ..valid };
    assert!(matches!(expect_rejection(&mut group, &with_partitions), GroupError::InvalidRequest { .. }));
}

#[test]
fn requests_from_an_unknown_member_are_rejected() {
    let mut group = TestGroup::new(&[("t", 2)]);
    assert!(matches!(expect_rejection(&mut group, &plain_heartbeat("a", 1)), GroupError::UnknownMemberId));
    assert!(matches!(group.leave("a", None, false).unwrap_err(), GroupError::UnknownMemberId));
}

#[test]
fn heartbeat_with_wrong_member_epoch_is_fenced() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let epoch = group.heartbeat(&join_request("a", &["t"])).unwrap().member_epoch;
    for other in [epoch - 1, epoch + 1] {
        assert!(
            matches!(expect_rejection(&mut group, &plain_heartbeat("a", other)), GroupError::FencedMemberEpoch),
            "{other}"
        );
    }
    group.heartbeat(&plain_heartbeat("a", epoch)).unwrap();
    group.heartbeat(&join_request("a", &["t"])).unwrap();
}

#[test]
fn previous_member_epoch_is_accepted_after_a_lost_response() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let first = group.heartbeat(&join_request("a", &["t"])).unwrap();
    let all = first.assignment.unwrap();
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    group.advance_time(SECOND);
    let half = group.heartbeat(&heartbeat_owning("a", first.member_epoch, &all)).unwrap().assignment.unwrap();
    let last = group.heartbeat(&heartbeat_owning("a", first.member_epoch, &half)).unwrap();
    assert!(first.member_epoch < last.member_epoch);
    // The member has not received the response with the latest epoch.
    assert!(matches!(
        expect_rejection(&mut group, &plain_heartbeat("a", first.member_epoch)),
        GroupError::FencedMemberEpoch
    ));
    assert!(matches!(
        expect_rejection(&mut group, &heartbeat_owning("a", first.member_epoch, &all)),
        GroupError::FencedMemberEpoch
    ));
    assert_eq!(
        group.heartbeat(&heartbeat_owning("a", first.member_epoch, &half)).unwrap().member_epoch,
        last.member_epoch
    );
}

#[test]
fn full_group_admits_only_existing_members() {
    let config =
        ConsumerProtocolConfig { max_group_size: 2, ..ConsumerProtocolConfig::new(vec![Arc::new(ModuloAssignor)]) };
    let mut group = TestGroup::with_config(&[("t", 2)], config);
    group.heartbeat(&join_request("a", &["t"])).unwrap();
    group.heartbeat(&static_join_request("i", "b", &["t"])).unwrap();
    for request in [join_request("c", &["t"]), static_join_request("j", "c", &["t"])] {
        assert!(matches!(expect_rejection(&mut group, &request), GroupError::GroupMaxSizeReached { limit: 2 }));
    }
    group.heartbeat(&join_request("a", &["t"])).unwrap();
    group.leave("b", Some("i"), true).unwrap();
    group.heartbeat(&static_join_request("i", "c", &["t"])).unwrap();
}

#[test]
fn instance_id_cannot_be_used_by_a_second_member() {
    let mut group = TestGroup::new(&[("t", 2)]);
    let epoch = group.heartbeat(&static_join_request("i", "a", &["t"])).unwrap().member_epoch;
    assert!(matches!(
        expect_rejection(&mut group, &static_join_request("i", "b", &["t"])),
        GroupError::UnreleasedInstanceId
    ));
    let as_instance = |member_id, instance_id: &str| ConsumerHeartbeat {
        instance_id: Some(instance_id.to_owned()),
        ..plain_heartbeat(member_id, epoch)
    };
    assert!(matches!(expect_rejection(&mut group, &as_instance("b", "i")), GroupError::FencedInstanceId));
    assert!(matches!(expect_rejection(&mut group, &as_instance("a", "j")), GroupError::UnknownMemberId));
    assert!(matches!(group.leave("b", Some("i"), false).unwrap_err(), GroupError::FencedInstanceId));
    assert!(matches!(group.leave("a", Some("j"), false).unwrap_err(), GroupError::UnknownMemberId));
    assert!(matches!(group.leave("a", None, true).unwrap_err(), GroupError::InvalidRequest { .. }));
    group.heartbeat(&as_instance("a", "i")).unwrap();
}

#[test]
fn returning_static_member_keeps_its_partitions() {
    let mut group = TestGroup::new(&[("t", 4)]);
    let first = group.heartbeat(&static_join_request("i", "a", &["t"])).unwrap();
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    group.leave("a", Some("i"), true).unwrap();
    let epoch = group.group.describe().epoch;
    group.advance_time(5 * SECOND);
    let waiting = group.heartbeat(&plain_heartbeat("b", group.epoch("b"))).unwrap();
    assert_eq!(waiting.assignment, None, "the absent member's partitions must not be reassigned");
    assert!(matches!(
        expect_rejection(&mut group, &plain_heartbeat("a", first.member_epoch)),
        GroupError::FencedMemberEpoch
    ));
    let back = group.heartbeat(&static_join_request("i", "c", &["t"])).unwrap();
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
    group.heartbeat(&static_join_request("i", "a", &["t"])).unwrap();
    group.leave("a", Some("i"), true).unwrap();
    group.advance_time(44 * SECOND);
    group.heartbeat(&join_request("b", &["t"])).unwrap();
    assert_eq!(group.group.describe().members.len(), 2);
    group.advance_time(SECOND);
    assert_eq!(group.group.describe().members.len(), 1);
    let all =
        group.heartbeat(&heartbeat_owning("b", group.epoch("b"), &Default::default())).unwrap().assignment.unwrap();
    assert_eq!(all.len(), 4);
}

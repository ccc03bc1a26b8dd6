//! Consumer group membership and committed offsets.

use std::time::Duration;

use thalweg::server::{Server, ServerConfig};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    AssignmentStrategy, Broker, BrokerConfig, Consumer, ConsumerConfig, ErrorKind, GroupProtocol, TopicConfig,
    TopicPartition,
};

use crate::wire::*;

/// A consumer's subscription to `t`.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff";

pub(crate) fn join(group: &str) -> k::JoinGroupRequestData {
    let protocols = vec![m!(JoinGroupRequestProtocol { name: s("range"), metadata: SUBSCRIPTION.into() })];
    let (session_timeout_ms, rebalance_timeout_ms) = (60_000, 60_000);
    m!(JoinGroupRequestData {
        group_id: s(group),
        session_timeout_ms,
        rebalance_timeout_ms,
        protocol_type: s("consumer"),
        protocols
    })
}

pub(crate) fn join_modern(group: &str) -> k::ConsumerGroupHeartbeatRequestData {
    m!(ConsumerGroupHeartbeatRequestData {
        group_id: s(group),
        member_id: s("remote"),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![s("t")]),
        topic_partitions: Some(Vec::new()),
    })
}

pub(crate) fn commit(group: &str, topic: &str, committed_offset: i64) -> k::OffsetCommitRequestData {
    let partitions = vec![m!(OffsetCommitRequestPartition { committed_offset, committed_metadata: Some(s("note")) })];
    m!(OffsetCommitRequestData {
        group_id: s(group),
        topics: vec![m!(OffsetCommitRequestTopic { name: s(topic), partitions })]
    })
}

pub(crate) fn delete_offset(group: &str, topic: &str) -> k::OffsetDeleteRequestData {
    let topics = vec![m!(OffsetDeleteRequestTopic { name: s(topic), partitions: vec![Default::default()] })];
    m!(OffsetDeleteRequestData { group_id: s(group), topics })
}

/// Returns the offset that group `g` has committed for partition 0 of `t`.
fn committed(wire: &mut WireClient, version: i16) -> i64 {
    if version < 8 {
        let topics = Some(vec![m!(OffsetFetchRequestTopic { name: s("t"), partition_indexes: vec![0] })]);
        return wire.round_trip(version, &m!(OffsetFetchRequestData { group_id: s("g"), topics })).topics[0].partitions
            [0]
        .committed_offset;
    }
    let groups = vec![m!(OffsetFetchRequestGroup { group_id: s("g") })];
    wire.round_trip(version, &m!(OffsetFetchRequestData { groups })).groups[0].topics[0].partitions[0].committed_offset
}

/// Joins group `g` as its only member and leader. Returns the member's heartbeat request.
fn join_as_leader(wire: &mut WireClient, version: i16) -> k::HeartbeatRequestData {
    let mut joined = wire.round_trip(version, &join("g"));
    if version >= 4 {
        assert_eq!(Code::from(joined.error_code), Code::MemberIdRequired);
        joined = wire.round_trip(version, &k::JoinGroupRequestData { member_id: joined.member_id, ..join("g") });
    }
    assert_eq!((&joined.leader, &joined.members[0].metadata[..]), (&joined.member_id, SUBSCRIPTION));
    let (member_id, generation_id) = (joined.member_id, joined.generation_id);
    let assignments = vec![m!(SyncGroupRequestAssignment { member_id: member_id.clone(), assignment: "mine".into() })];
    let sync = m!(SyncGroupRequestData { group_id: s("g"), member_id: member_id.clone(), generation_id, assignments });
    assert_eq!(wire.round_trip(version.min(5), &sync).assignment, "mine");
    m!(HeartbeatRequestData { group_id: s("g"), member_id, generation_id })
}

#[test]
fn classic_join_commit_and_leave_work_in_every_api_version() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    for version in 0..=9 {
        let heartbeat = join_as_leader(&mut wire, version);
        assert_eq!(wire.round_trip(version.min(4), &heartbeat).error_code, 0);
        for (generation, code) in
            [(heartbeat.generation_id, Code::None), (99, Code::IllegalGeneration), (-1, Code::UnknownMemberId)]
        {
            let mut request = commit("g", "t", 100 + i64::from(generation));
            (request.member_id, request.generation_id_or_member_epoch) = (heartbeat.member_id.clone(), generation);
            assert_eq!(Code::from(wire.round_trip(version.max(2), &request).topics[0].partitions[0].error_code), code);
        }
        assert_eq!(committed(&mut wire, version.max(1)), 100 + i64::from(heartbeat.generation_id));
        let groups =
            wire.round_trip(version.min(6), &m!(DescribeGroupsRequestData { groups: vec![s("g"), s("none")] })).groups;
        assert_eq!(
            [&groups[0].group_state, &groups[0].members[0].client_host].map(KafkaString::as_str),
            ["Stable", "/127.0.0.1"]
        );
        assert_eq!((groups[1].group_state.as_str(), groups[1].error_code), ("Dead", if version < 6 { 0 } else { 69 }));
        assert_eq!(wire.round_trip(version.min(5), &m!(ListGroupsRequestData {})).groups[0].group_id, s("g"));
        let delete = m!(DeleteGroupsRequestData { groups_names: vec![s("g")] });
        assert_eq!(Code::from(wire.round_trip(version.min(2), &delete).results[0].error_code), Code::NonEmptyGroup);
        assert_eq!(
            Code::from(wire.round_trip(0, &delete_offset("g", "t")).topics[0].partitions[0].error_code),
            Code::GroupSubscribedToTopic
        );
        let member_id = heartbeat.member_id.clone();
        let leave = match version {
            ..3 => m!(LeaveGroupRequestData { group_id: s("g"), member_id }),
            _ => m!(LeaveGroupRequestData { group_id: s("g"), members: vec![m!(MemberIdentity { member_id })] }),
        };
        assert_eq!(wire.round_trip(version.min(5), &leave).error_code, 0);
        assert_eq!(Code::from(wire.round_trip(version.min(4), &heartbeat).error_code), Code::UnknownMemberId);
    }
    wire.round_trip(0, &delete_offset("g", "t"));
    assert_eq!(committed(&mut wire, 7), -1);
}

#[test]
fn offset_commit_reports_errors_per_partition() {
    let server = serve(ServerConfig::new());
    let (mut wire, mut request) = (WireClient::to(&server), commit("g", "t", 5));
    request.topics[0].partitions.extend([
        m!(OffsetCommitRequestPartition { partition_index: 1, committed_metadata: Some(s(&"x".repeat(5000))) }),
        m!(OffsetCommitRequestPartition { partition_index: 2 }),
    ]);
    let codes: Vec<Code> =
        wire.round_trip(9, &request).topics[0].partitions.iter().map(|one| one.error_code.into()).collect();
    assert_eq!(codes, [Code::None, Code::OffsetMetadataTooLarge, Code::UnknownTopicOrPartition]);
    assert_eq!(committed(&mut wire, 7), 5);
    wire.round_trip(9, &commit("g", "t", -1));
    assert_eq!(committed(&mut wire, 7), -1);
    for group in ["", "__schedule", &"g".repeat(40_000)] {
        assert_eq!(
            Code::from(wire.round_trip(9, &commit(group, "t", 1)).topics[0].partitions[0].error_code),
            Code::InvalidGroupId
        );
    }
}

#[test]
fn membership_survives_a_server_restart() {
    let (dir, mut heartbeat) = (tempfile::tempdir().unwrap(), None);
    for _ in 0..2 {
        let broker = Broker::open(dir.path()).unwrap();
        let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
        let mut wire = WireClient::connect(server.local_addr());
        let cluster_id = wire.round_trip(13, &m!(MetadataRequestData {})).cluster_id.unwrap();
        let (heartbeat, first_id) = heartbeat.get_or_insert_with(|| (join_as_leader(&mut wire, 9), cluster_id.clone()));
        assert_eq!((wire.round_trip(4, heartbeat).error_code, &*first_id, cluster_id.len()), (0, &cluster_id, 22));
    }
}

/// Returns a closed directory in which group `g` has one remote member and a committed offset.
fn directory_with_remote_member(protocol: GroupProtocol) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let mut wire = WireClient::connect(server.local_addr());
    wire.round_trip(9, &commit("g", "t", 1));
    if protocol == GroupProtocol::Consumer {
        assert_eq!(wire.round_trip(1, &join_modern("g")).error_code, 0);
    } else {
        let k::JoinGroupResponseData { member_id, generation_id, .. } = wire.round_trip(3, &join("g"));
        let assignments = vec![m!(SyncGroupRequestAssignment { member_id: member_id.clone() })];
        let sync = m!(SyncGroupRequestData { group_id: s("g"), member_id, generation_id, assignments });
        assert_eq!(wire.round_trip(3, &sync).error_code, 0);
    }
    server.close();
    broker.close().unwrap();
    dir
}

#[test]
fn restored_member_expires_although_no_client_connects() {
    let (dir, disk) = (directory_with_remote_member(GroupProtocol::Classic), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    Background::of(&broker).run_due();
    assert_eq!(broker.group("g").unwrap().members.len(), 1);
    disk.clock().advance(Duration::from_secs(60));
    Background::of(&broker).run_due();
    assert!(broker.group("g").unwrap().members.is_empty());
}

#[test]
fn restored_member_blocks_changes_to_its_group_only_once_a_server_is_bound() {
    let changes: [fn(&Broker) -> thalweg::Result<()>; 3] = [
        |broker| broker.alter_group_offsets("g", &[(TopicPartition::new("t", 0), 0.into())]),
        |broker| broker.delete_group_offsets("g", &[TopicPartition::new("t", 0)]),
        |broker| broker.delete_group("g"),
    ];
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        for change in changes {
            let dir = directory_with_remote_member(protocol);
            let broker = Broker::open(dir.path()).unwrap();
            let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
            let error = change(&broker).unwrap_err();
            assert!(
                matches!(error.kind(), ErrorKind::NonEmptyGroup { .. } | ErrorKind::GroupSubscribedToTopic { .. }),
                "{error}"
            );
            server.close();
            broker.close().unwrap();
            change(&Broker::open(dir.path()).unwrap()).unwrap();
        }
    }
}

fn has_partitions(consumer: &mut Consumer, count: usize) -> bool {
    consumer.poll(Duration::ZERO).unwrap();
    consumer.assignment().len() == count
}

#[test]
fn local_classic_member_takes_over_when_the_remote_member_disappears() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let settings = BrokerConfig::new().group_min_session_timeout(Duration::from_millis(1));
    let broker = disk.open_broker(dir.path(), settings).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let wait_for_partitions = |consumer: &mut Consumer, count: usize| {
        eventually(|| {
            Background::of(&broker).run_due();
            has_partitions(consumer, count)
        });
    };
    let config = ConsumerConfig::new().group_id("g").partition_assignment_strategy([AssignmentStrategy::Range]);
    let mut local = broker.consumer(config).unwrap();
    local.subscribe(&["t"]).unwrap();
    wait_for_partitions(&mut local, 2);
    let mut wire = WireClient::connect(server.local_addr());
    wire.send(3, &k::JoinGroupRequestData { session_timeout_ms: 3000, ..join("g") });
    wait_for_partitions(&mut local, 1);
    let k::JoinGroupResponseData { member_id, generation_id, .. } = wire.receive::<k::JoinGroupRequestData>(3);
    let assignment =
        wire.round_trip(3, &m!(SyncGroupRequestData { group_id: s("g"), member_id, generation_id })).assignment;
    let other = 1 - local.assignment()[0].partition();
    assert_eq!(assignment[2..17], [&b"\0\0\0\x01\0\x01t\0\0\0\x01"[..], &other.to_be_bytes()].concat());
    drop(wire);
    disk.clock().advance(Duration::from_secs(3));
    wait_for_partitions(&mut local, 2);
}

#[test]
fn consumer_protocol_divides_partitions_between_local_and_remote_members() {
    let server = serve(ServerConfig::new());
    let config = ConsumerConfig::new().group_id("g").group_protocol(GroupProtocol::Consumer);
    let (mut local, mut wire) = (server.broker().consumer(config).unwrap(), WireClient::to(&server));
    local.subscribe(&["t"]).unwrap();
    for version in 0..=1 {
        eventually(|| has_partitions(&mut local, 2));
        let mut heartbeat = join_modern("g");
        heartbeat.member_epoch = wire.round_trip(version, &heartbeat).member_epoch;
        let mut given = Vec::new();
        eventually(|| {
            given = wire.round_trip(version, &heartbeat).assignment.unwrap().topic_partitions;
            has_partitions(&mut local, 1) && !given.is_empty()
        });
        assert_eq!(given[0].partitions, [1 - local.assignment()[0].partition()]);
        let group = wire
            .round_trip(version, &m!(ConsumerGroupDescribeRequestData { group_ids: vec![s("g")] }))
            .groups
            .remove(0);
        assert_eq!(
            group.members.iter().map(|member| member.client_host.as_str()).collect::<Vec<_>>(),
            ["embedded", "/127.0.0.1"]
        );
        for (member_epoch, code) in [(99, Code::FencedMemberEpoch), (-1, Code::None), (-1, Code::UnknownMemberId)] {
            heartbeat.member_epoch = member_epoch;
            assert_eq!(Code::from(wire.round_trip(version, &heartbeat).error_code), code);
        }
    }
}

#[test]
fn group_join_is_rejected_when_it_exceeds_server_limits() {
    let server = serve(ServerConfig::new());
    let (mut wire, mut huge) = (WireClient::to(&server), join("g"));
    huge.protocols[0].metadata = vec![0; 1 << 20].into();
    for request in [huge, k::JoinGroupRequestData { group_instance_id: Some(s(&"i".repeat(40_000))), ..join("g") }] {
        assert_eq!(Code::from(wire.round_trip(9, &request).error_code), Code::InvalidRequest);
    }
    for (pattern, code) in [(r"\w{100}", Code::InvalidRegularExpression), (r"\w+\.\w+-\d+", Code::None)] {
        let request =
            k::ConsumerGroupHeartbeatRequestData { subscribed_topic_regex: Some(s(pattern)), ..join_modern("h") };
        assert_eq!(Code::from(wire.round_trip(1, &request).error_code), code);
    }
    let mut codes = (0..1001).map(|_| Code::from(wire.round_trip(9, &join("g")).error_code));
    assert_eq!(codes.position(|code| code == Code::GroupMaxSizeReached), Some(1000));
}

#[test]
fn server_limits_memory_used_by_group_members() {
    let server = serve(ServerConfig::new().queued_max_request_bytes(1 << 20));
    let join_with = |group, len| {
        let mut request = join(group);
        request.protocols[0].metadata = vec![0; len].into();
        Code::from(WireClient::to(&server).round_trip(3, &request).error_code)
    };
    let codes = [join_with("a", 300_000), join_with("b", 300_000), join_with("c", 100)];
    assert_eq!(codes, [Code::None, Code::CoordinatorNotAvailable, Code::None]);
    server.broker().remove_group_members("a", None).unwrap();
    eventually(|| join_with("b", 300_000) == Code::None);
}

#[test]
fn last_entry_wins_when_offset_commit_repeats_a_partition() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    for offsets in [[-1, 5], [6, -1]] {
        let mut request = commit("g", "t", offsets[0]);
        request.topics.extend(commit("g", "t", offsets[1]).topics);
        wire.round_trip(9, &request);
        assert_eq!(committed(&mut wire, 7), offsets[1]);
    }
    wire.round_trip(9, &commit("g", "t", 7));
    join_as_leader(&mut wire, 9);
    assert_eq!(
        Code::from(wire.round_trip(9, &commit("g", "t", -1)).topics[0].partitions[0].error_code),
        Code::UnknownMemberId
    );
    assert_eq!(committed(&mut wire, 7), 7);
}

#[test]
fn rejoining_static_member_keeps_its_assignment() {
    let server = serve(ServerConfig::new());
    let (mut wire, group_instance_id) = (WireClient::to(&server), Some(s("one")));
    let request = k::JoinGroupRequestData { group_instance_id: group_instance_id.clone(), ..join("g") };
    let sync = |joined: &k::JoinGroupResponseData, assignments| {
        let (member_id, group_instance_id) = (joined.member_id.clone(), group_instance_id.clone());
        m!(SyncGroupRequestData {
            group_id: s("g"),
            generation_id: joined.generation_id,
            member_id,
            group_instance_id,
            assignments
        })
    };
    let first = wire.round_trip(9, &request);
    let own = m!(SyncGroupRequestAssignment { member_id: first.member_id.clone(), assignment: "mine".into() });
    wire.round_trip(5, &sync(&first, vec![own]));
    let second = wire.round_trip(9, &request);
    assert_eq!((second.error_code, second.generation_id, second.skip_assignment), (0, first.generation_id, true));
    assert_eq!(wire.round_trip(5, &sync(&second, Vec::new())).assignment, "mine");
    assert_eq!(Code::from(wire.round_trip(5, &sync(&first, Vec::new())).error_code), Code::FencedInstanceId);
}

#[test]
fn repeated_join_sync_and_heartbeat_requests_cause_no_rebalance() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    let member_id = wire.round_trip(9, &join("g")).member_id;
    let request = k::JoinGroupRequestData { member_id: member_id.clone(), ..join("g") };
    let [first, second] = [(); 2].map(|()| wire.round_trip(9, &request));
    assert_eq!((first.error_code, &first), (0, &second));
    let assignments = vec![m!(SyncGroupRequestAssignment { member_id: member_id.clone(), assignment: "mine".into() })];
    let sync =
        m!(SyncGroupRequestData { group_id: s("g"), member_id, generation_id: first.generation_id, assignments });
    assert_eq!([(); 2].map(|()| wire.round_trip(5, &sync).assignment), ["mine"; 2]);

    let [first, second] = [(); 2].map(|()| wire.round_trip(1, &join_modern("h")));
    assert_eq!((first.error_code, &first), (0, &second));
}

#[test]
fn repeated_heartbeat_waits_until_its_assignment_is_durable() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new().offsets_topic_num_partitions(1)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let [mut first, mut second] = [(); 2].map(|()| WireClient::connect(server.local_addr()));
    first.round_trip(1, &join_modern("other")); // creates the offsets topic
    let held = disk.hold_syncs();
    first.send(1, &join_modern("g"));
    held.wait_for(1);
    second.send(1, &join_modern("g"));
    second.0.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let responded_early = second.0.peek(&mut [0]).is_ok();
    drop(held);
    assert!(!responded_early);
    assert_eq!(first.receive::<k::ConsumerGroupHeartbeatRequestData>(1).error_code, 0);
}

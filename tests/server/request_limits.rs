//! Requests with too many items or bytes get an error response, and their connection stays open.

use std::fmt::Debug;
use std::io::Write;

use thalweg::server::ServerConfig;

use crate::administration::{
    alter_config, create_partitions, create_topic, delete_records, describe_configs, metadata,
};
use crate::groups::{commit, join, join_modern};
use crate::records::list_offset;
use crate::wire::*;

/// A client of a server that limits requests to 1024 bytes. It records which APIs it has tried.
struct OversizedRequests {
    wire: WireClient,
    untested: Vec<k::ApiVersion>,
}

impl OversizedRequests {
    /// Pads the request beyond the limit in each advertised version. The response must have `errors` error codes, and
    /// repeat all of `echoed`. Both are read from its `Debug` output, because each response has its own type.
    fn check<R: Request<Response: Debug>>(&mut self, echoed: &[&str], errors: usize, request: impl Fn(i16) -> R) {
        self.check_by_version(|_| (echoed, errors), request);
    }

    fn check_by_version<'a, R: Request<Response: Debug>>(
        &mut self,
        expected: impl Fn(i16) -> (&'a [&'a str], usize),
        request: impl Fn(i16) -> R,
    ) {
        let api = self.untested.remove(self.untested.iter().position(|api| api.api_key == R::KEY).unwrap());
        for version in api.min_version..=api.max_version {
            let body = [&request(version).body(version)[..], &[0; 1024]].concat();
            self.wire.0.write_all(&frame(R::KEY, version, &body)).unwrap();
            let response = format!("{:?}", self.wire.receive::<R>(version));
            let (echoed, errors) = expected(version);
            assert_eq!(response.matches("error_code: 42").count(), errors, "version {version}: {response}");
            assert!(echoed.iter().all(|part| response.contains(part)), "version {version}: {response}");
        }
    }

    fn check_whole<R: Request<Response: Debug> + Default>(&mut self) {
        self.check(&[], 1, |_| R::default());
    }
}

/// Builds the items `first` and `second`.
fn two<T>(item: impl Fn(KafkaString) -> T) -> Vec<T> {
    vec![item(s("first")), item(s("second"))]
}

/// Builds the partitions 701 and 702.
fn numbered<T>(partition: impl Fn(i32) -> T) -> Vec<T> {
    vec![partition(701), partition(702)]
}

#[test]
fn oversized_request_gets_an_error_in_every_version_of_every_api() {
    const NAMES: &[&str] = &["first", "second"];
    const PARTITIONS: &[&str] = &["first", "second", ": 701", ": 702"];
    let server = serve(ServerConfig::new().socket_request_max_bytes(1024));
    let mut wire = WireClient::to(&server);
    let untested = wire.round_trip(0, &m!(ApiVersionsRequestData {})).api_keys;
    let mut client = OversizedRequests { wire, untested };
    let (names, indexes) = (|| two(|name| name), || numbered(|index| index));

    client.check_by_version(
        |version| if version < 7 { (PARTITIONS, 4) } else { (&[], 1) },
        |_| {
            let partitions = || numbered(|partition| m!(fetch_request::FetchPartition { partition }));
            m!(FetchRequestData {
                topics: two(|topic| m!(fetch_request::FetchTopic { topic, partitions: partitions() }))
            })
        },
    );
    client.check(PARTITIONS, 4, |_| {
        let partitions = || numbered(|partition_index| m!(ListOffsetsPartition { partition_index }));
        m!(ListOffsetsRequestData { topics: two(|name| m!(ListOffsetsTopic { name, partitions: partitions() })) })
    });
    client.check(NAMES, 2, |_| {
        m!(MetadataRequestData { topics: Some(two(|name| m!(MetadataRequestTopic { name: Some(name) }))) })
    });
    client.check(PARTITIONS, 4, |_| {
        let partitions = || {
            numbered(|partition_index| {
                m!(OffsetCommitRequestPartition { partition_index, committed_metadata: Some(s("note")) })
            })
        };
        let topics = two(|name| m!(OffsetCommitRequestTopic { name, partitions: partitions() }));
        m!(OffsetCommitRequestData { group_id: s("g"), member_id: s("m"), topics })
    });
    client.check_by_version(
        |version| match version {
            ..2 => (PARTITIONS, 4),
            2..8 => (&[], 1),
            8.. => (NAMES, 2),
        },
        |version| {
            if version < 8 {
                let topics = Some(two(|name| m!(OffsetFetchRequestTopic { name, partition_indexes: indexes() })));
                return m!(OffsetFetchRequestData { group_id: s("g"), topics });
            }
            let topics = || Some(two(|name| m!(OffsetFetchRequestTopics { name, partition_indexes: indexes() })));
            m!(OffsetFetchRequestData {
                groups: two(|group_id| m!(OffsetFetchRequestGroup { group_id, topics: topics() }))
            })
        },
    );
    client.check_by_version(
        |version| if version < 4 { (&[], 1) } else { (NAMES, 2) },
        |version| m!(FindCoordinatorRequestData { coordinator_keys: if version < 4 { Vec::new() } else { names() } }),
    );
    client.check(&["first", "second", "socket.request.max.bytes"], 2, |_| {
        let assignments =
            || numbered(|partition_index| m!(CreatableReplicaAssignment { partition_index, broker_ids: vec![1, 2] }));
        let configs = || two(|name| m!(CreatableTopicConfig { name, value: None }));
        m!(CreateTopicsRequestData {
            topics: two(|name| m!(CreatableTopic { name, assignments: assignments(), configs: configs() }))
        })
    });
    client.check(NAMES, 2, |version| match version {
        ..6 => m!(DeleteTopicsRequestData { topic_names: names() }),
        _ => m!(DeleteTopicsRequestData { topics: two(|name| m!(DeleteTopicState { name: Some(name) })) }),
    });
    client.check(PARTITIONS, 4, |_| {
        let partitions = || numbered(|partition_index| m!(DeleteRecordsPartition { partition_index }));
        m!(DeleteRecordsRequestData { topics: two(|name| m!(DeleteRecordsTopic { name, partitions: partitions() })) })
    });
    client.check(PARTITIONS, 4, |_| {
        let partitions = || numbered(|partition| m!(OffsetForLeaderPartition { partition }));
        let topics = two(|topic| m!(OffsetForLeaderTopic { topic, partitions: partitions() }));
        m!(OffsetForLeaderEpochRequestData { topics })
    });
    client.check(PARTITIONS, 4, |_| {
        let v3_and_below_topics = two(|name| m!(AddPartitionsToTxnTopic { name, partitions: indexes() }));
        m!(AddPartitionsToTxnRequestData { v3_and_below_transactional_id: s("id"), v3_and_below_topics })
    });
    client.check(PARTITIONS, 4, |_| {
        let partitions = || numbered(|partition_index| m!(TxnOffsetCommitRequestPartition { partition_index }));
        let topics = two(|name| m!(TxnOffsetCommitRequestTopic { name, partitions: partitions() }));
        m!(TxnOffsetCommitRequestData { transactional_id: s("id"), group_id: s("g"), topics })
    });
    const RESOURCES: &[&str] = &["first", "second", "resource_type: 2"];
    client.check(RESOURCES, 2, |_| {
        let resource = |resource_name| {
            m!(DescribeConfigsResource { resource_type: 2, resource_name, configuration_keys: Some(names()) })
        };
        m!(DescribeConfigsRequestData { resources: two(resource) })
    });
    client.check(RESOURCES, 2, |_| {
        let configs = || two(|name| m!(alter_configs_request::AlterableConfig { name, value: Some(s("v")) }));
        let resource = |resource_name| {
            m!(alter_configs_request::AlterConfigsResource { resource_type: 2, resource_name, configs: configs() })
        };
        m!(AlterConfigsRequestData { resources: two(resource) })
    });
    client.check(RESOURCES, 2, |_| {
        let resources = two(|name| alter_config(name.as_str(), 0, "key", "value").resources.remove(0));
        m!(IncrementalAlterConfigsRequestData { resources })
    });
    client.check(NAMES, 2, |_| {
        let assignments = || Some(numbered(|id| m!(CreatePartitionsAssignment { broker_ids: vec![id] })));
        m!(CreatePartitionsRequestData {
            topics: two(|name| m!(CreatePartitionsTopic { name, assignments: assignments() }))
        })
    });
    client.check(PARTITIONS, 4, |_| {
        let topics = two(|name| m!(describe_producers_request::TopicRequest { name, partition_indexes: indexes() }));
        m!(DescribeProducersRequestData { topics })
    });
    client.check(NAMES, 2, |_| {
        m!(DescribeTopicPartitionsRequestData {
            topics: two(|name| m!(describe_topic_partitions_request::TopicRequest { name }))
        })
    });
    client.check(NAMES, 2, |_| {
        let topics =
            || Some(two(|topic_name| m!(DescribeShareGroupOffsetsRequestTopic { topic_name, partitions: indexes() })));
        let groups = two(|group_id| m!(DescribeShareGroupOffsetsRequestGroup { group_id, topics: topics() }));
        m!(DescribeShareGroupOffsetsRequestData { groups })
    });
    client.check(NAMES, 2, |_| m!(DescribeGroupsRequestData { groups: names() }));
    client.check(NAMES, 2, |_| m!(DeleteGroupsRequestData { groups_names: names() }));
    client.check(NAMES, 2, |_| m!(DescribeTransactionsRequestData { transactional_ids: names() }));
    client.check(NAMES, 2, |_| m!(ConsumerGroupDescribeRequestData { group_ids: names() }));
    client.check(NAMES, 2, |_| m!(ShareGroupDescribeRequestData { group_ids: names() }));
    client.check_whole::<k::JoinGroupRequestData>();
    client.check_whole::<k::HeartbeatRequestData>();
    client.check_whole::<k::LeaveGroupRequestData>();
    client.check_whole::<k::SyncGroupRequestData>();
    client.check_whole::<k::ListGroupsRequestData>();
    client.check_whole::<k::ApiVersionsRequestData>();
    client.check_whole::<k::InitProducerIdRequestData>();
    client.check_whole::<k::AddOffsetsToTxnRequestData>();
    client.check_whole::<k::EndTxnRequestData>();
    client.check_whole::<k::DescribeLogDirsRequestData>();
    client.check_whole::<k::OffsetDeleteRequestData>();
    client.check_whole::<k::ListTransactionsRequestData>();
    client.check_whole::<k::ListConfigResourcesRequestData>();
    client.check_whole::<k::DescribeAclsRequestData>();
    client.check_whole::<k::ListPartitionReassignmentsRequestData>();
    client.check_whole::<k::DescribeClusterRequestData>();
    client.check_whole::<k::ConsumerGroupHeartbeatRequestData>();
    client.check_whole::<k::ShareGroupHeartbeatRequestData>();
    client.check_whole::<k::ShareFetchRequestData>();
    client.check_whole::<k::ShareAcknowledgeRequestData>();
    client.check_whole::<k::AlterShareGroupOffsetsRequestData>();
    client.check_whole::<k::DeleteShareGroupOffsetsRequestData>();

    let untested: Vec<_> = client.untested.iter().map(|api| api.api_key).collect();
    assert_eq!(untested, [0, 17, 36], "only Produce, which has its own test, and SASL should remain");
}

#[test]
fn commit_above_4_mib_fails_for_every_partition_and_keeps_the_order_of_responses() {
    let server = serve(ServerConfig::new());
    let (mut wire, mut request) = (WireClient::to(&server), commit("g", "t", 1));
    let committed_metadata = Some(s(&"x".repeat(4000)));
    let partition = |partition_index| {
        m!(OffsetCommitRequestPartition { partition_index, committed_metadata: committed_metadata.clone() })
    };
    request.topics[0].partitions = (0..1100).map(partition).collect();
    wire.send(12, &metadata("t"));
    wire.send(9, &request);
    wire.send(12, &metadata("t"));
    wire.receive::<k::MetadataRequestData>(12);
    let partitions = wire.receive::<k::OffsetCommitRequestData>(9).topics.remove(0).partitions;
    let errors = partitions.iter().map(|partition| (partition.partition_index, Code::from(partition.error_code)));
    assert!(errors.eq((0..1100).map(|index| (index, Code::InvalidRequest))));
    assert_eq!(wire.receive::<k::MetadataRequestData>(12).topics[0].error_code, 0);
    assert_eq!(server.broker().groups().len(), 0);
}

#[test]
fn request_with_too_many_items_gets_an_error_and_has_no_effect() {
    fn repeat<T: Clone>(items: &mut Vec<T>, count: usize) {
        *items = vec![items[0].clone(); count];
    }
    #[track_caller]
    fn assert_rejected(codes: impl IntoIterator<Item = i16>, count: usize) {
        assert!(codes.into_iter().eq(std::iter::repeat_n(Code::InvalidRequest.code(), count)));
    }
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);

    let mut request = metadata("new");
    repeat(request.topics.as_mut().unwrap(), 10_001);
    let response = wire.round_trip(12, &request);
    assert_eq!(response.brokers.len(), 1);
    assert_rejected(response.topics.iter().map(|topic| topic.error_code), 10_001);

    let mut request = create_topic("new", 1, 1, "retention.ms");
    repeat(&mut request.topics, 10_001);
    let topics = wire.round_trip(7, &request).topics;
    assert!(topics[10_000].error_message.as_ref().unwrap().as_str().contains("10000 items"));
    assert_rejected(topics.iter().map(|topic| topic.error_code), 10_001);
    assert!(server.broker().topic("new").is_err());

    let mut request = create_partitions("t", 3);
    repeat(&mut request.topics, 10_001);
    assert_rejected(wire.round_trip(3, &request).results.iter().map(|topic| topic.error_code), 10_001);

    let mut request = describe_configs(2, "t");
    repeat(&mut request.resources, 10_001);
    assert_rejected(wire.round_trip(4, &request).results.iter().map(|topic| topic.error_code), 10_001);

    let mut request = delete_records("t", 0);
    repeat(&mut request.topics[0].partitions, 10_001);
    assert_rejected(wire.round_trip(2, &request).topics[0].partitions.iter().map(|one| one.error_code), 10_001);

    let mut request = produce("t", &batch(b"a"));
    repeat(&mut request.topic_data[0].partition_data, 10_001);
    let partitions = wire.round_trip(9, &request).responses.remove(0).partition_responses;
    assert_rejected(partitions.iter().map(|one| one.error_code), 10_001);
    assert_eq!(wire.round_trip(8, &list_offset("t", -1)).topics[0].partitions[0].offset, 0);

    let mut request = list_offset("t", -1);
    repeat(&mut request.topics[0].partitions, 100_001);
    assert_rejected(wire.round_trip(8, &request).topics[0].partitions.iter().map(|one| one.error_code), 100_001);

    let mut request = join("g");
    repeat(&mut request.protocols, 10_001);
    assert_rejected([wire.round_trip(9, &request).error_code], 1);

    let mut request = join_modern("g");
    repeat(request.subscribed_topic_names.as_mut().unwrap(), 10_001);
    assert_rejected([wire.round_trip(1, &request).error_code], 1);

    let request = m!(ShareFetchRequestData { topics: vec![Default::default(); 10_001] });
    assert_rejected([wire.round_trip(2, &request).error_code], 1);
}

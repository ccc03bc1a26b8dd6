//! Administration of topics and their settings.

use std::time::Duration;

use thalweg::server::ServerConfig;
use thalweg::{CleanupPolicy, TopicConfig};

use crate::wire::*;

pub(crate) fn metadata(topic: &str) -> k::MetadataRequestData {
    m!(MetadataRequestData { topics: Some(vec![m!(MetadataRequestTopic { name: Some(s(topic)) })]) })
}

pub(crate) fn create_topic(
    topic: &str,
    num_partitions: i32,
    replication_factor: i16,
    key: &str,
) -> k::CreateTopicsRequestData {
    let configs = vec![m!(CreatableTopicConfig { name: s(key), value: Some(s("5000")) })];
    m!(CreateTopicsRequestData {
        topics: vec![m!(CreatableTopic { name: s(topic), num_partitions, replication_factor, configs })]
    })
}

pub(crate) fn create_partitions(topic: &str, count: i32) -> k::CreatePartitionsRequestData {
    m!(CreatePartitionsRequestData { topics: vec![m!(CreatePartitionsTopic { name: s(topic), count })] })
}

pub(crate) fn describe_configs(resource_type: i8, name: &str) -> k::DescribeConfigsRequestData {
    m!(DescribeConfigsRequestData {
        resources: vec![m!(DescribeConfigsResource { resource_type, resource_name: s(name) })]
    })
}

pub(crate) fn alter_config(
    topic: &str,
    config_operation: i8,
    key: &str,
    value: &str,
) -> k::IncrementalAlterConfigsRequestData {
    let configs = vec![m!(incremental_alter_configs_request::AlterableConfig {
        name: s(key),
        config_operation,
        value: Some(s(value))
    })];
    let resource = m!(incremental_alter_configs_request::AlterConfigsResource {
        resource_type: 2,
        resource_name: s(topic),
        configs
    });
    m!(IncrementalAlterConfigsRequestData { resources: vec![resource] })
}

pub(crate) fn reset_configs(topic: &str) -> k::AlterConfigsRequestData {
    let resource = m!(alter_configs_request::AlterConfigsResource { resource_type: 2, resource_name: s(topic) });
    m!(AlterConfigsRequestData { resources: vec![resource] })
}

pub(crate) fn delete_records(topic: &str, offset: i64) -> k::DeleteRecordsRequestData {
    let partitions = vec![m!(DeleteRecordsPartition { offset })];
    m!(DeleteRecordsRequestData { topics: vec![m!(DeleteRecordsTopic { name: s(topic), partitions })] })
}

#[test]
fn metadata_request_auto_creates_topics_when_allowed() {
    let server = serve(ServerConfig::new().num_partitions(3));
    let mut wire = WireClient::to(&server);
    for version in 0..=13 {
        assert_eq!(wire.round_trip(version, &metadata(&format!("new-{version}"))).topics[0].partitions.len(), 3);
        let none = m!(MetadataRequestData { topics: Some(Vec::new()) });
        assert_eq!(wire.round_trip(version, &none).topics.is_empty(), version > 0);
    }
    for (request, code) in [
        (k::MetadataRequestData { allow_auto_topic_creation: false, ..metadata("u") }, Code::UnknownTopicOrPartition),
        (metadata("__consumer_offsets"), Code::UnknownTopicOrPartition),
        (metadata("../u"), Code::InvalidTopicException),
    ] {
        assert_eq!(Code::from(wire.round_trip(13, &request).topics[0].error_code), code);
    }
    let strict = serve(ServerConfig::new().auto_create_topics_enable(false));
    assert_eq!(
        Code::from(WireClient::to(&strict).round_trip(13, &metadata("u")).topics[0].error_code),
        Code::UnknownTopicOrPartition
    );
}

#[test]
fn metadata_request_with_librdkafkas_trailing_bytes_is_accepted() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    std::io::Write::write_all(&mut wire.0, &frame(3, 13, &[0, 0, 0, 0, 1, 0, 0])).unwrap();
    assert_eq!(wire.receive::<k::MetadataRequestData>(13).topics[0].name, Some(s("t")));
}

#[test]
fn topic_create_alter_and_delete_work_in_every_api_version() {
    let defaults = TopicConfig::new().max_message_bytes(7000);
    let (server, batch) = (serve(ServerConfig::new().topic_defaults(defaults.clone())), batch(b"a"));
    let (mut wire, config) = (WireClient::to(&server), || server.broker().topic("u").unwrap().config().clone());
    for version in 0..=7 {
        assert_eq!(wire.round_trip(version.max(2), &create_topic("u", -1, -1, "retention.ms")).topics[0].error_code, 0);
        wire.round_trip(version.min(3), &create_partitions("u", 3));
        assert_eq!(server.broker().topic("u").unwrap().partitions(), 3);
        (0..2).for_each(|_| drop(wire.round_trip(9, &produce("u", &batch))));
        let sizes = wire.round_trip(version.clamp(1, 4), &m!(DescribeLogDirsRequestData {})).results.remove(0);
        assert_eq!(sizes.topics[1].partitions[0].partition_size as usize, 2 * batch.len());
        let starts = [1, 3, -1]
            .map(|to| wire.round_trip(version.min(2), &delete_records("u", to)).topics[0].partitions[0].low_watermark);
        assert_eq!(starts, [1, -1, 2]);

        wire.round_trip(version.min(1), &alter_config("u", 2, "cleanup.policy", "compact"));
        wire.round_trip(version.min(1), &alter_config("u", 3, "cleanup.policy", "delete"));
        assert_eq!(
            config(),
            defaults.clone().retention(Some(Duration::from_secs(5))).cleanup_policy(CleanupPolicy::Compact)
        );
        wire.round_trip(version.min(1), &alter_config("u", 1, "retention.ms", ""));
        let mut set = wire.round_trip(version.clamp(1, 4), &describe_configs(2, "u")).results.remove(0).configs;
        set.retain(|entry| entry.config_source == 1);
        assert_eq!(set.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["cleanup.policy"]);
        wire.round_trip(version.min(2), &reset_configs("u"));
        assert_eq!(config(), defaults);

        let delete = match version {
            ..6 => m!(DeleteTopicsRequestData { topic_names: vec![s("u")] }),
            _ => m!(DeleteTopicsRequestData {
                topics: vec![m!(DeleteTopicState { topic_id: topic_id(server.broker(), "u") })]
            }),
        };
        let codes = [(); 2].map(|()| wire.round_trip(version.clamp(1, 6), &delete).responses[0].error_code);
        assert_eq!(codes, [0, if version < 6 { 3 } else { 100 }]);
    }
}

#[test]
fn rejected_and_validate_only_requests_change_nothing() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    let (mut twice, mut elsewhere) =
        (create_topic("u", 1, 1, "retention.ms"), create_topic("u", -1, -1, "retention.ms"));
    twice.topics.extend_from_within(..);
    elsewhere.topics[0].assignments = vec![m!(CreatableReplicaAssignment { broker_ids: vec![77] })];
    for (request, code) in [
        (create_topic("t", 1, 1, "retention.ms"), Code::TopicAlreadyExists),
        (create_topic("u", 0, 1, "retention.ms"), Code::InvalidPartitions),
        (create_topic("u", i32::MAX, 1, "retention.ms"), Code::InvalidPartitions),
        (create_topic("u", 1, 3, "retention.ms"), Code::InvalidReplicationFactor),
        (create_topic("u", 1, 1, "retension.ms"), Code::InvalidConfig),
        (create_topic("__consumer_offsets", 1, 1, "retention.ms"), Code::InvalidTopicException),
        (twice, Code::InvalidRequest),
        (elsewhere, Code::InvalidReplicaAssignment),
        (k::CreateTopicsRequestData { validate_only: true, ..create_topic("u", 1, 1, "retention.ms") }, Code::None),
    ] {
        assert_eq!(Code::from(wire.round_trip(7, &request).topics[0].error_code), code);
    }
    assert_eq!(
        Code::from(wire.round_trip(3, &create_partitions("t", 2)).results[0].error_code),
        Code::InvalidPartitions
    );
    assert_eq!(
        Code::from(wire.round_trip(1, &alter_config("t", 2, "retention.ms", "1")).responses[0].error_code),
        Code::InvalidConfig
    );
    wire.round_trip(3, &k::CreatePartitionsRequestData { validate_only: true, ..create_partitions("t", 3) });
    wire.round_trip(
        1,
        &k::IncrementalAlterConfigsRequestData { validate_only: true, ..alter_config("t", 0, "retention.ms", "1") },
    );
    let [topic] = &server.broker().topics()[..] else { panic!("no further topic should have been created") };
    assert_eq!((topic.partitions(), topic.config()), (2, &TopicConfig::new()));
}

#[test]
fn incremental_change_of_settings_keeps_a_concurrent_change() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    std::thread::scope(|scope| {
        let requests = scope.spawn(move || {
            for _ in 0..200 {
                assert_eq!(wire.round_trip(1, &alter_config("t", 0, "retention.ms", "1")).responses[0].error_code, 0);
            }
        });
        for limit in (100_000..).take_while(|_| !requests.is_finished()) {
            server.broker().alter_topic("t", TopicConfig::new().retention_bytes(Some(limit))).unwrap();
            std::thread::sleep(Duration::from_millis(1)); // lets a request store its settings
            assert_eq!(server.broker().topic("t").unwrap().config().get_retention_bytes(), Some(limit));
        }
    });
}

#[test]
fn describe_topic_partitions_pages_list_each_partition_once() {
    let server = serve(ServerConfig::new());
    server.broker().create_topic("u", 3, TopicConfig::new()).unwrap();
    let mut wire = WireClient::to(&server);
    for response_partition_limit in 1..=6 {
        let (mut request, mut seen) = (m!(DescribeTopicPartitionsRequestData { response_partition_limit }), Vec::new());
        for _ in 0..5_u32.div_ceil(response_partition_limit as u32) {
            let page = wire.round_trip(0, &request);
            for topic in &page.topics {
                seen.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|one| format!("{}{}", topic.name.as_ref().unwrap(), one.partition_index)),
                );
            }
            request.cursor = page.next_cursor.map(|at| {
                Box::new(m!(describe_topic_partitions_request::Cursor {
                    topic_name: at.topic_name,
                    partition_index: at.partition_index
                }))
            });
        }
        assert_eq!((seen.join(" "), request.cursor), ("t0 t1 u0 u1 u2".into(), None));
    }
}

#[test]
fn unavailable_groups_and_topics_are_reported_as_errors() {
    let dir = tempfile::tempdir().unwrap();
    let config = thalweg::BrokerConfig::new().offsets_topic_num_partitions(1);
    let broker = thalweg::Broker::open_with(dir.path(), config).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.alter_group_offsets("g", &[(thalweg::TopicPartition::new("t", 0), 0.into())]).unwrap();
    broker.close().unwrap();
    std::fs::remove_dir_all(dir.path().join("__consumer_offsets-0")).unwrap();
    for name in ["t.topic", "t-0/thalweg-topic.copy"] {
        std::fs::write(dir.path().join(name), "").unwrap();
    }
    let broker = thalweg::Broker::open(dir.path()).unwrap();
    let server = thalweg::server::Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let mut wire = WireClient::connect(server.local_addr());
    let listed = wire.round_trip(4, &m!(ListGroupsRequestData {}));
    let described = wire.round_trip(4, &m!(DescribeGroupsRequestData { groups: vec![s("g")] }));
    for code in [listed.error_code, described.groups[0].error_code] {
        assert_eq!(Code::from(code), Code::CoordinatorNotAvailable);
    }
    let topic = wire.round_trip(9, &m!(MetadataRequestData { topics: None })).topics.pop().unwrap();
    assert_eq!((topic.name, Code::from(topic.error_code)), (Some(s("t")), Code::KafkaStorageError));
}

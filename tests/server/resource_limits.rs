//! The limits on the number of topics, partitions, groups, transactional ids and producers.

use std::ops::Range;
use std::path::Path;
use std::sync::Barrier;

use thalweg::server::{Server, ServerConfig};
use thalweg::testing::TestServer;
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use crate::administration::{create_partitions, create_topic, metadata};
use crate::groups::{commit, join, join_modern};
use crate::records::produced;
use crate::shares::set_config_of;
use crate::transactions::TransactionalClient;
use crate::wire::*;

const REJECTED: Code = Code::PolicyViolation;

#[track_caller]
pub(crate) fn assert_names_setting(error_code: i16, message: Option<&KafkaString>, setting: &str) {
    assert_eq!(Code::from(error_code), REJECTED);
    assert!(message.unwrap().as_str().contains(setting), "{message:?}");
}

pub(crate) fn create(wire: &mut WireClient, topic: &str, partitions: i32) -> k::CreatableTopicResult {
    wire.round_trip(7, &create_topic(topic, partitions, 1, "segment.ms")).topics.remove(0)
}

fn commit_offset(wire: &mut WireClient, group: &str) -> Code {
    wire.round_trip(9, &commit(group, "t", 0)).topics[0].partitions[0].error_code.into()
}

fn join_share_group(wire: &mut WireClient, group: &str) -> k::ShareGroupHeartbeatResponseData {
    let subscribed_topic_names = Some(vec![s("t")]);
    wire.round_trip(
        1,
        &m!(ShareGroupHeartbeatRequestData { group_id: s(group), member_id: s("a"), subscribed_topic_names }),
    )
}

fn init_transactional_id(wire: &mut WireClient, id: &str) -> Code {
    let request = m!(InitProducerIdRequestData { transactional_id: Some(s(id)), transaction_timeout_ms: 60_000 });
    wire.round_trip(4, &request).error_code.into()
}

fn produce_as(
    wire: &mut WireClient,
    topic: &str,
    batch: &Bytes,
    id: i64,
    sequence: i32,
) -> k::PartitionProduceResponse {
    produced(wire.round_trip(9, &produce(topic, &with_producer(batch, id, 0, sequence))))
}

/// Opens `dir`, runs `test` against a server, and closes both.
pub(crate) fn with_server(
    dir: &Path,
    broker: BrokerConfig,
    config: ServerConfig,
    test: impl FnOnce(&Broker, &mut WireClient),
) {
    let broker = Broker::open_with(dir, broker).unwrap();
    let server = Server::bind(&broker, config.listeners("127.0.0.1:0")).unwrap();
    test(&broker, &mut WireClient::connect(server.local_addr()));
    server.close();
    broker.close().unwrap();
}

#[test]
fn clients_cannot_create_topics_or_partitions_beyond_the_limits() {
    let server = serve(ServerConfig::from_properties([("max.topics", "3"), ("max.partitions", "6")]).unwrap());
    let wire = &mut WireClient::to(&server);
    assert_eq!(commit_offset(wire, "g"), Code::None, "internal topics should not count");

    let mut request = k::CreateTopicsRequestData { validate_only: true, ..create_topic("a", 3, 1, "segment.ms") };
    request.topics.extend(create_topic("b", 3, 1, "segment.ms").topics);
    let validated = wire.round_trip(7, &request).topics;
    assert_eq!(validated[0].error_code, 0);
    assert_names_setting(validated[1].error_code, validated[1].error_message.as_ref(), "max.partitions=6");

    assert_eq!([create(wire, "a", 1).error_code, wire.round_trip(12, &metadata("b")).topics[0].error_code], [0; 2]);
    let rejected = create(wire, "c", 1);
    assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "max.topics=3");
    assert_eq!(Code::from(wire.round_trip(12, &metadata("c")).topics[0].error_code), REJECTED);
    assert_eq!(set_config_of(wire, "share", "errors.deadletterqueue.topic.name", Some("c")), REJECTED);
    assert_eq!(Code::from(create(wire, "a", 1).error_code), Code::TopicAlreadyExists);

    let rejected = wire.round_trip(3, &create_partitions("t", 5)).results.remove(0);
    assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "max.partitions=6");
    assert_eq!(wire.round_trip(3, &create_partitions("t", 4)).results[0].error_code, 0);

    server.broker().create_topic("embedded", 9, TopicConfig::new()).unwrap();
    assert_eq!(produced(wire.round_trip(9, &produce("embedded", &batch(b"a")))).error_code, 0);
    ["embedded", "a"].iter().for_each(|topic| server.broker().delete_topic(topic).unwrap());
    assert_eq!(create(wire, "c", 1).error_code, 0);
}

#[test]
fn no_request_creates_a_group_beyond_the_limit() {
    let server = serve(ServerConfig::new().max_groups(4));
    let wire = &mut WireClient::to(&server);
    let mut producer = TransactionalClient::new(WireClient::to(&server));
    let mut commit_in_transaction = |group| {
        assert_eq!(producer.add_group(group), Code::None);
        producer.commit(group, 0)
    };
    assert_eq!(commit_in_transaction("pending"), Code::None);
    assert_eq!(commit_offset(wire, "offsets"), Code::None);
    assert_eq!(
        [wire.round_trip(1, &join_modern("modern")).error_code, join_share_group(wire, "share").error_code],
        [0; 2]
    );

    assert_eq!([commit_offset(wire, "new"), commit_in_transaction("new")], [REJECTED; 2]);
    assert_eq!(Code::from(wire.round_trip(3, &join("new")).error_code), REJECTED);
    let response = wire.round_trip(1, &join_modern("new"));
    assert_names_setting(response.error_code, response.error_message.as_ref(), "max.groups=4");
    let response = join_share_group(wire, "new");
    assert_names_setting(response.error_code, response.error_message.as_ref(), "max.groups=4");
    let response = wire.round_trip(0, &m!(AlterShareGroupOffsetsRequestData { group_id: s("new") }));
    assert_names_setting(response.error_code, response.error_message.as_ref(), "max.groups=4");
    assert_eq!(set_config_of(wire, "new", "share.auto.offset.reset", Some("latest")), REJECTED);

    assert_eq!([commit_offset(wire, "offsets"), commit_in_transaction("pending")], [Code::None; 2]);
    assert_eq!([wire.round_trip(3, &join("offsets")).error_code, join_share_group(wire, "share").error_code], [0; 2]);
    assert_eq!(set_config_of(wire, "share", "share.auto.offset.reset", Some("latest")), Code::None);

    assert_eq!(producer.end(false), Code::None);
    let codes =
        ["one", "two", "one"].map(|group| set_config_of(wire, group, "share.auto.offset.reset", Some("latest")));
    assert_eq!(codes, [Code::None, REJECTED, Code::None]);
    assert_eq!([commit_offset(wire, "new"), commit_offset(wire, "newer")], [Code::None, REJECTED]);
    server.broker().queue("embedded").unwrap();
}

#[test]
fn partitions_accept_no_new_producer_beyond_the_limit() {
    let (server, batch) = (serve(ServerConfig::new().max_producer_ids(2)), batch(b"a"));
    let wire = &mut WireClient::to(&server);
    server.broker().create_topic("u", 1, TopicConfig::new()).unwrap();
    assert_eq!(["t", "u"].map(|topic| produce_as(wire, topic, &batch, 7, 0).error_code), [0; 2]);
    let rejected = produce_as(wire, "t", &batch, 8, 0);
    assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "max.producer.ids=2");
    let mut transactional = TransactionalClient::new(WireClient::to(&server));
    assert_eq!(transactional.add(&["t"]), [REJECTED]);

    assert_eq!([0, 1].map(|sequence| produce_as(wire, "t", &batch, 7, sequence).base_offset), [0, 1]);
    assert_eq!(produced(wire.round_trip(9, &produce("t", &batch))).error_code, 0);
    let embedded = server.broker().producer(ProducerConfig::new().enable_idempotence(true)).unwrap();
    embedded.send(ProducerRecord::new("u", "a")).unwrap().wait().unwrap();

    server.broker().delete_topic("u").unwrap();
    assert_eq!([transactional.add(&["t"])[0], transactional.send(0), transactional.end(true)], [Code::None; 3]);
    assert_eq!(Code::from(produce_as(wire, "t", &batch, 8, 0).error_code), REJECTED);
}

#[test]
fn limits_hold_after_a_restart() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    let config = || ServerConfig::new().max_topics(2).max_groups(1).max_transactional_ids(1).max_producer_ids(1);
    with_server(dir.path(), BrokerConfig::new(), config(), |_, wire| {
        assert_eq!(["t", "u"].map(|topic| create(wire, topic, 1).error_code), [0; 2]);
        assert_eq!([commit_offset(wire, "old"), init_transactional_id(wire, "old")], [Code::None; 2]);
        assert_eq!(produce_as(wire, "u", &batch, 7, 0).error_code, 0);
    });
    with_server(dir.path(), BrokerConfig::new(), config(), |_, wire| {
        assert_eq!(
            [create(wire, "v", 1).error_code, produce_as(wire, "t", &batch, 8, 0).error_code],
            [REJECTED.code(); 2]
        );
        assert_eq!([commit_offset(wire, "new"), init_transactional_id(wire, "new")], [REJECTED; 2]);
        assert_eq!([commit_offset(wire, "old"), init_transactional_id(wire, "old")], [Code::None; 2]);
        assert_eq!(produce_as(wire, "u", &batch, 7, 1).error_code, 0);
    });
}

/// Sends `request` from many connections at once, and then from one until it is rejected. Returns the number of successes.
fn count_successes(server: &TestServer, request: impl Fn(&mut WireClient, i64) -> i16 + Sync) -> usize {
    const CLIENTS: i64 = 24;
    let start = Barrier::new(CLIENTS as usize);
    let is_accepted = |wire: &mut WireClient, number| {
        let code = Code::from(request(wire, number));
        assert!(code == Code::None || code == REJECTED, "{code:?}");
        code == Code::None
    };
    let concurrent = std::thread::scope(|scope| {
        let clients = (0..CLIENTS).map(|number| {
            let (mut wire, start, is_accepted) = (WireClient::to(server), &start, &is_accepted);
            scope.spawn(move || {
                start.wait();
                is_accepted(&mut wire, number)
            })
        });
        Vec::from_iter(clients).into_iter().map(|client| usize::from(client.join().unwrap())).sum::<usize>()
    });
    concurrent + (CLIENTS..2 * CLIENTS).take_while(|number| is_accepted(&mut WireClient::to(server), *number)).count()
}

#[test]
fn concurrent_requests_do_not_exceed_the_limits_together() {
    let config = ServerConfig::new().max_topics(6).max_groups(5).max_transactional_ids(5).max_producer_ids(5);
    let (server, batch) = (serve(config.num_network_threads(8)), batch(b"a"));
    let topics = count_successes(&server, |wire, number| {
        if number % 2 == 0 {
            return create(wire, &format!("n{number}"), 1).error_code;
        }
        // A large `Metadata` request runs in another work queue than `CreateTopics`.
        let mut request = metadata(&format!("n{number}"));
        request.topics.as_mut().unwrap().extend(vec![m!(MetadataRequestTopic { name: Some(s("t")) }); 4000]);
        wire.round_trip(12, &request).topics[0].error_code
    });
    let groups = count_successes(&server, |wire, number| match (format!("g{number}"), number % 4) {
        (group, 0) => commit_offset(wire, &group).code(),
        (group, 1) => wire.round_trip(3, &join(&group)).error_code,
        (group, 2) => wire.round_trip(1, &join_modern(&group)).error_code,
        (group, _) => join_share_group(wire, &group).error_code,
    });
    let ids = count_successes(&server, |wire, number| init_transactional_id(wire, &number.to_string()).code());
    let producers = count_successes(&server, |wire, number| produce_as(wire, "t", &batch, number, 0).error_code);
    assert_eq!([topics, groups, ids, producers], [5; 4]);
}

#[test]
fn long_ids_reach_the_limits_sooner() {
    let server = serve(ServerConfig::new().max_groups(256).max_transactional_ids(256));
    let wire = &mut WireClient::to(&server);
    let long = ["a", "b", "c"].map(|letter| letter.repeat(32_600));
    for request in [commit_offset, init_transactional_id] {
        assert_eq!(long.each_ref().map(|id| request(wire, id)), [Code::None, Code::None, REJECTED]);
        assert_eq!([request(wire, &long[0]), request(wire, "short")], [Code::None; 2]);
    }
}

#[test]
fn store_limit_bounds_the_number_of_groups_and_transactional_ids() {
    let (dir, config) = (tempfile::tempdir().unwrap(), BrokerConfig::new().store_max_bytes(Some(2 << 20)));
    with_server(dir.path(), config, ServerConfig::new(), |broker, wire| {
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let long = |number: i32| format!("{number:32600}");
        assert_eq!((0..20).take_while(|number| init_transactional_id(wire, &long(*number)) == Code::None).count(), 8);
        assert_eq!((0..20).take_while(|number| join_share_group(wire, &long(*number)).error_code == 0).count(), 8);
        let response = join_share_group(wire, &long(8));
        assert_names_setting(response.error_code, response.error_message.as_ref(), "store.max.bytes");
    });
}

/// Commits an offset with `metadata_bytes` of metadata for each of these partitions of `t`.
fn commit_partitions(wire: &mut WireClient, group: &str, numbers: Range<i32>, metadata_bytes: usize) -> Vec<Code> {
    let (mut request, metadata) = (commit(group, "t", 0), "m".repeat(metadata_bytes));
    let partition =
        |partition_index| m!(OffsetCommitRequestPartition { partition_index, committed_metadata: Some(s(&metadata)) });
    request.topics[0].partitions = numbers.map(partition).collect();
    wire.round_trip(9, &request).topics[0].partitions.iter().map(|partition| partition.error_code.into()).collect()
}

#[test]
fn committed_offsets_are_bounded_but_existing_ones_can_advance() {
    let (dir, group) = (tempfile::tempdir().unwrap(), "g".repeat(30_000));
    let config = || BrokerConfig::new().store_max_bytes(Some(2 << 20));
    with_server(dir.path(), config(), ServerConfig::new(), |broker, wire| {
        broker.create_topic("t", 10, TopicConfig::new()).unwrap();
        assert_eq!(commit_partitions(wire, &group, 1..10, 0), [&[Code::None; 8][..], &[REJECTED]].concat());
    });
    with_server(dir.path(), config(), ServerConfig::new(), |broker, wire| {
        assert_eq!(commit_partitions(wire, &group, 0..2, 50), [REJECTED, Code::None]);
        assert_eq!(commit_partitions(wire, &group, 1..9, 4000), [&[Code::None; 5][..], &[REJECTED; 3]].concat());

        let mut producer = TransactionalClient::new(WireClient(wire.0.try_clone().unwrap()));
        assert_eq!([producer.add_group(&group), producer.commit(&group, 1)], [Code::None, REJECTED]);
        broker.delete_group(&group).unwrap();
        assert_eq!(producer.commit(&group, 1), Code::None);
        assert_eq!(commit_partitions(wire, &group, 1..9, 0), [&[Code::None; 7][..], &[REJECTED]].concat());
        assert_eq!(producer.end(false), Code::None);
        assert_eq!(commit_partitions(wire, &group, 8..10, 0), [Code::None, REJECTED]);
    });
}

#[test]
fn groups_can_commit_on_a_full_store() {
    let (dir, config) = (tempfile::tempdir().unwrap(), BrokerConfig::new().store_max_bytes(Some(2 << 20)));
    with_server(dir.path(), config, ServerConfig::new(), |broker, wire| {
        broker.create_topic("t", 2, TopicConfig::new()).unwrap();
        assert_eq!(commit_offset(wire, "old"), Code::None);
        for batch in [100_000, 5000, 200, 1].map(|len| batch(&vec![1; len])) {
            while produced(wire.round_trip(9, &produce("t", &batch))).error_code == 0 {}
        }
        assert_eq!(["old", "new"].map(|group| commit_partitions(wire, group, 0..2, 10)), [[Code::None; 2]; 2]);
    });
}

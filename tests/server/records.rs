//! The `Produce`, `Fetch` and `ListOffsets` APIs.

use std::io::Write;

use thalweg::server::ServerConfig;
use thalweg::{Compression, ProducerConfig, ProducerRecord, TimestampType, TopicConfig, TopicPartition};

use crate::wire::*;

pub(crate) fn produced(mut response: k::ProduceResponseData) -> k::PartitionProduceResponse {
    response.responses.remove(0).partition_responses.remove(0)
}

pub(crate) fn fetched(mut response: k::FetchResponseData) -> k::fetch_response::PartitionData {
    response.responses.remove(0).partitions.remove(0)
}

pub(crate) fn list_offset(topic: &str, timestamp: i64) -> k::ListOffsetsRequestData {
    let partitions = vec![m!(ListOffsetsPartition { timestamp })];
    m!(ListOffsetsRequestData { replica_id: -1, topics: vec![m!(ListOffsetsTopic { name: s(topic), partitions })] })
}

#[test]
fn fetch_returns_exact_segment_bytes_in_every_api_version() {
    let (server, batch) = (serve(ServerConfig::new()), batch(&[7; 200_000]));
    let mut wire = WireClient::to(&server); // skips ApiVersions, as kafkajs does
    for (offset, version) in (0..).zip(3..=12) {
        let response = produced(wire.round_trip(version, &produce("t", &batch)));
        assert_eq!((response.error_code, response.base_offset, response.log_append_time_ms), (0, offset, -1));
    }
    let file = std::fs::read(server.path().join("t-0/00000000000000000000.log")).unwrap();
    for (version, isolation_level) in (4..=17).flat_map(|version| [(version, 0), (version, 1)]) {
        let mut request = k::FetchRequestData { isolation_level, ..fetch("t", 1) };
        request.topics[0].topic_id = topic_id(server.broker(), "t");
        let response = fetched(wire.round_trip(version, &request));
        assert_eq!((response.error_code, response.high_watermark, response.last_stable_offset), (0, 10, 10));
        assert_eq!(response.aborted_transactions.is_some(), isolation_level == 1);
        assert!(response.records.unwrap() == file[batch.len()..10 * batch.len()], "version {version}");
    }
}

#[test]
fn fetch_response_stays_intact_when_its_segment_files_are_replaced() {
    let server = serve(ServerConfig::new());
    let fill = |byte| {
        server.broker().delete_topic("t").unwrap();
        server.broker().create_topic("t", 1, TopicConfig::new().segment_bytes(1 << 20)).unwrap();
        let (mut wire, batch) = (WireClient::to(&server), batch(&vec![byte; 900_000]));
        (0..16).for_each(|_| drop(wire.round_trip(9, &produce("t", &batch)))); // more than the socket buffers hold
        (wire, batch)
    };
    let (mut slow, first) = fill(1);
    slow.send(12, &fetch("t", 0));
    slow.0.peek(&mut [0]).unwrap();
    fill(2);
    let records = fetched(slow.receive::<k::FetchRequestData>(12)).records.unwrap();
    assert_eq!(records.chunks(first.len()).filter(|batch| batch[8..] == first[8..]).count(), 16);
}

#[test]
fn responses_keep_request_order_however_the_stream_is_split() {
    let (server, batches) = (serve(ServerConfig::new()), [batch(b"a"), batch(&[1; 50_000]), batch(&[2; 140_000])]);
    let mut wire = WireClient::to(&server);
    let mut stream = Vec::new();
    for number in 0..60 {
        let request = k::ProduceRequestData { acks: [-1, 0, 1, -1][number % 4], ..produce("t", &batches[number % 3]) };
        stream.extend(frame(0, 9, &request.body(9)));
    }
    stream.extend(frame(2, 1, &list_offset("t", -1).body(1)));
    let (slowly, fast) = stream.split_at(300);
    slowly.chunks(1).chain(fast.chunks(99_991)).for_each(|part| wire.0.write_all(part).unwrap());
    for offset in (0..60).filter(|offset| offset % 4 != 1) {
        assert_eq!(produced(wire.receive::<k::ProduceRequestData>(9)).base_offset, offset);
    }
    assert_eq!(wire.receive::<k::ListOffsetsRequestData>(1).topics[0].partitions[0].offset, 60);
}

#[test]
fn records_sent_before_a_disconnect_are_appended() {
    let (server, batch) = (serve(ServerConfig::new()), batch(b"a"));
    let mut wire = WireClient::to(&server);
    (0..100).for_each(|_| wire.send(9, &k::ProduceRequestData { acks: 0, ..produce("t", &batch) }));
    drop(wire);
    let partition = server.broker().partition(&TopicPartition::new("t", 0)).unwrap();
    eventually(|| partition.high_watermark().unwrap() == 100);
}

#[test]
fn latest_offset_includes_all_acknowledged_records() {
    let (server, batch) = (serve(ServerConfig::new()), batch(b"a"));
    let mut wire = WireClient::to(&server);
    for version in 1..=8 {
        wire.round_trip(9, &k::ProduceRequestData { acks: 1, ..produce("t", &batch) });
        let found = [-1, -2, 0, i64::MAX]
            .map(|time| wire.round_trip(version, &list_offset("t", time)).topics[0].partitions[0].offset);
        assert_eq!(found, [version.into(), 0, 0, -1]);
    }
    for version in 2..=4 {
        let partitions = [0, 1].map(|leader_epoch| m!(OffsetForLeaderPartition { leader_epoch })).into();
        let request = m!(OffsetForLeaderEpochRequestData {
            topics: vec![m!(OffsetForLeaderTopic { topic: s("t"), partitions })]
        });
        let ends = wire.round_trip(version, &request).topics.remove(0).partitions;
        assert_eq!(ends.iter().map(|end| (end.leader_epoch, end.end_offset)).collect::<Vec<_>>(), [(0, 8), (-1, -1)]);
    }
}

#[test]
fn duplicate_batch_gets_the_original_response() {
    let (server, batch) = (serve(ServerConfig::new()), batch_with(ProducerConfig::new(), b"a"));
    let stamped = TopicConfig::new().message_timestamp_type(TimestampType::LogAppendTime);
    server.broker().alter_topic("t", stamped).unwrap();
    let [first, second] = [(); 2].map(|()| produced(WireClient::to(&server).round_trip(9, &produce("t", &batch))));
    assert!(first.base_offset == 0 && first.log_append_time_ms > 0);
    assert_eq!(first, second);
}

#[test]
fn invalid_batches_get_kafkas_error_codes() {
    let (server, good) = (serve(ServerConfig::new()), batch(&[1; 2000]));
    server.broker().create_topic("small", 1, TopicConfig::new().max_message_bytes(1000)).unwrap();
    let mut damaged = good.to_vec();
    damaged[100] ^= 1;
    let zstd = batch_with(ProducerConfig::new().compression_type(Compression::Zstd), &[1; 2000]);
    let mut wire = WireClient::to(&server);
    for (version, request, code) in [
        (9, produce("t", &damaged.into()), Code::CorruptMessage),
        (9, produce("t", &good.repeat(2).into()), Code::InvalidRecord),
        (9, produce("t", &Bytes::new()), Code::InvalidRecord),
        (9, produce("small", &good), Code::MessageTooLarge),
        (9, produce("missing", &good), Code::UnknownTopicOrPartition),
        (9, k::ProduceRequestData { acks: 2, ..produce("t", &good) }, Code::InvalidRequiredAcks),
        (6, produce("t", &zstd), Code::UnsupportedCompressionType),
    ] {
        assert_eq!(Code::from(produced(wire.round_trip(version, &request)).error_code), code);
    }
    assert_eq!(produced(wire.round_trip(7, &produce("t", &zstd))).base_offset, 0);
    wire.send(9, &k::ProduceRequestData { acks: 0, ..produce("missing", &good) });
    assert_eq!(wire.read_frame(), None);
}

#[test]
fn produce_request_at_store_size_limit_follows_store_full_policy() {
    let request = produce("t", &batch(&[1; 200_000]));
    for (policy, code) in [("refuse", Code::KafkaStorageError), ("drop-oldest", Code::None)] {
        let config =
            thalweg::BrokerConfig::from_properties([("store.max.bytes", "2000000"), ("store.full.policy", policy)]);
        let server = thalweg::testing::server_with(config.unwrap(), ServerConfig::new()).unwrap();
        server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
        let mut wire = WireClient::to(&server);
        assert_eq!((0..15).map(|_| produced(wire.round_trip(9, &request)).error_code).max(), Some(code.code()));
    }
}

#[test]
fn one_network_thread_serves_many_waiting_fetches() {
    let server = serve(ServerConfig::new().num_network_threads(1));
    let mut waiting: Vec<_> = (0..100).map(|_| WireClient::to(&server)).collect();
    waiting.iter_mut().for_each(|wire| wire.send(12, &fetch("t", 0)));
    let impatient = k::FetchRequestData { max_wait_ms: 20, ..fetch("t", 0) };
    assert_eq!(fetched(WireClient::to(&server).round_trip(12, &impatient)).records, Some(Bytes::new()));
    let producer = server.broker().producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "local").partition(0)).unwrap().wait().unwrap();
    for mut wire in waiting {
        assert!(fetched(wire.receive::<k::FetchRequestData>(12)).records.unwrap().ends_with(b"local\0"));
    }
}

#[test]
fn fetch_limits_apply_at_batch_boundaries_and_always_allow_the_first_batch() {
    let (server, batch) = (serve(ServerConfig::new()), batch(&[1; 1000]));
    let mut wire = WireClient::to(&server);
    for index in [0, 0, 0, 1, 1] {
        let mut request = produce("t", &batch);
        request.topic_data[0].partition_data[0].index = index;
        wire.round_trip(9, &request);
    }
    for (max_bytes, partition_max_bytes, min_bytes, batches) in
        [(1, 9000, 1, [1, 0]), (9000, 1, 1, [1, 0]), (4500, 9000, 1, [3, 1]), (9000, 1500, 2900, [1, 1])]
    {
        let mut request = k::FetchRequestData { max_bytes, min_bytes, ..fetch("t", 0) };
        let fetch_partition = |partition| m!(fetch_request::FetchPartition { partition, partition_max_bytes });
        request.topics[0].partitions = [0, 1, 0].map(fetch_partition).into();
        let response = wire.round_trip(12, &request).responses.remove(0).partitions;
        let lens: Vec<_> = response.into_iter().map(|partition| partition.records.unwrap().len()).collect();
        assert_eq!(lens, batches.map(|count| count * batch.len()));
    }
}

#[test]
fn failing_fetch_responds_without_waiting() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    let (mut from_the_future, mut diverged) = (fetch("t", 0), fetch("t", 5));
    from_the_future.topics[0].partitions[0].current_leader_epoch = 1;
    diverged.topics[0].partitions[0].last_fetched_epoch = 0;
    for (version, request, code) in [
        (12, fetch("t", 1), Code::OffsetOutOfRange),
        (12, fetch("t", i64::MIN), Code::OffsetOutOfRange),
        (12, fetch("missing", 0), Code::UnknownTopicOrPartition),
        (13, fetch("t", 0), Code::UnknownTopicId),
        (12, from_the_future, Code::UnknownLeaderEpoch),
    ] {
        assert_eq!(Code::from(fetched(wire.round_trip(version, &request)).error_code), code);
    }
    let divergence = fetched(wire.round_trip(12, &diverged)).diverging_epoch;
    assert_eq!((divergence.epoch, divergence.end_offset), (0, 0));
    let in_session = k::FetchRequestData { session_id: 9, session_epoch: 1, ..fetch("t", 0) };
    assert_eq!(Code::from(wire.round_trip(12, &in_session).error_code), Code::FetchSessionIdNotFound);
    wire.send(12, &fetch("t", 0));
    server.broker().delete_topic("t").unwrap();
    assert_eq!(Code::from(fetched(wire.receive::<k::FetchRequestData>(12)).error_code), Code::UnknownTopicOrPartition);
}

#[test]
fn list_offsets_rejects_a_duplicate_partition() {
    let (server, mut request) = (serve(ServerConfig::new()), list_offset("t", -1));
    request.topics.push(request.topics[0].clone());
    request.topics[1].partitions.push(m!(ListOffsetsPartition { partition_index: 1, timestamp: -1 }));
    let response = WireClient::to(&server).round_trip(8, &request).topics;
    let codes: Vec<Code> =
        response.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code.into()).collect();
    assert_eq!(codes, [Code::InvalidRequest, Code::InvalidRequest, Code::None]);
}

#[test]
fn old_fetch_versions_never_receive_zstd_batches() {
    let (server, plain) = (serve(ServerConfig::new()), batch(b"a"));
    let zstd = batch_with(ProducerConfig::new().compression_type(Compression::Zstd), &[1; 2000]);
    let mut wire = WireClient::to(&server);
    [&plain, &zstd].into_iter().for_each(|batch| drop(wire.round_trip(9, &produce("t", batch))));
    let responses = [(9, 0), (9, 1), (10, 1)].map(|(version, offset)| {
        let response = fetched(wire.round_trip(version, &fetch("t", offset)));
        (response.error_code.into(), response.records.unwrap().len())
    });
    assert_eq!(responses, [(Code::None, plain.len()), (Code::UnsupportedCompressionType, 0), (Code::None, zstd.len())]);
}

#[test]
fn waiting_fetches_are_served_in_pread_mode() {
    let config = thalweg::BrokerConfig::new().read_mode(thalweg::ReadMode::Pread);
    let server = thalweg::testing::server_with(config, ServerConfig::new().num_network_threads(1)).unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let mut waiting: Vec<_> = (0..40).map(|_| WireClient::to(&server)).collect(); // more than the limit on concurrent reads
    waiting.iter_mut().for_each(|wire| wire.send(12, &fetch("t", 0)));
    let (mut wire, batch) = (WireClient::to(&server), batch(&[7; 200_000]));
    let impatient = k::FetchRequestData { max_wait_ms: 20, ..fetch("t", 0) };
    assert_eq!(fetched(wire.round_trip(12, &impatient)).records, Some(Bytes::new()));
    wire.round_trip(9, &produce("t", &batch));
    for mut wire in waiting {
        assert!(fetched(wire.receive::<k::FetchRequestData>(12)).records.unwrap() == batch);
    }
}

#[test]
fn rejected_batch_reports_the_offending_records() {
    let server = serve(ServerConfig::new());
    server.broker().alter_topic("t", TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
    let response = produced(WireClient::to(&server).round_trip(9, &produce("t", &batch(b"no key"))));
    let [record] = &response.record_errors[..] else { panic!("{response:?}") };
    assert_eq!((response.error_code.into(), record.batch_index), (Code::InvalidRecord, 0));
    assert!(record.batch_index_error_message.as_ref().unwrap().as_str().contains("key"));
}

#[test]
fn stale_leader_epoch_is_fenced() {
    // Only a log imported from Kafka can have an epoch above 0.
    let (dir, mut batch) = (tempfile::tempdir().unwrap(), batch(b"a").to_vec());
    batch[12..16].copy_from_slice(&2_i32.to_be_bytes());
    thalweg::Broker::open(dir.path()).unwrap().close().unwrap();
    std::fs::create_dir(dir.path().join("t-0")).unwrap();
    std::fs::write(dir.path().join("t-0/00000000000000000000.log"), batch).unwrap();
    std::fs::write(dir.path().join("t-0/leader-epoch-checkpoint"), "0\n1\n2 0\n").unwrap();
    let broker = thalweg::Broker::open(dir.path()).unwrap();
    let server = thalweg::server::Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let mut wire = WireClient::connect(server.local_addr());
    for (epoch, code) in [(1, Code::FencedLeaderEpoch), (2, Code::None)] {
        let (mut records, mut offset) = (fetch("t", 0), list_offset("t", -1));
        records.topics[0].partitions[0].current_leader_epoch = epoch;
        offset.topics[0].partitions[0].current_leader_epoch = epoch;
        let codes = [
            fetched(wire.round_trip(12, &records)).error_code,
            wire.round_trip(8, &offset).topics[0].partitions[0].error_code,
        ];
        assert_eq!(codes, [code.code(); 2]);
    }
}

//! Fetch sessions (KIP-227), and fetches of very many partitions.

use std::collections::BTreeMap;

use thalweg::server::ServerConfig;
use thalweg::testing::TestServer;
use thalweg::{ProducerConfig, ProducerRecord, TopicConfig};

use crate::wire::*;

/// A client's end of a session on the topic `t`.
struct Session {
    wire: WireClient,
    version: i16,
    topic_id: KafkaUuid,
    /// The fields that every request has, including the session's id and next epoch.
    template: k::FetchRequestData,
}

impl Session {
    fn new(server: &TestServer, version: i16) -> Self {
        let template = m!(FetchRequestData { min_bytes: 1, max_wait_ms: 0, session_id: 0, session_epoch: 0 });
        Session { wire: WireClient::to(server), version, topic_id: topic_id(server.broker(), "t"), template }
    }

    fn send(&mut self, offsets: &[(i32, i64)], forgotten: &[i32]) {
        let partition = |&(partition, fetch_offset): &(i32, i64)| {
            m!(fetch_request::FetchPartition { partition, fetch_offset, partition_max_bytes: i32::MAX })
        };
        let (mut request, topic_id) = (self.template.clone(), self.topic_id);
        if !offsets.is_empty() {
            let partitions = offsets.iter().map(partition).collect();
            request.topics = vec![m!(fetch_request::FetchTopic { topic: s("t"), topic_id, partitions })];
        }
        if !forgotten.is_empty() {
            let partitions = forgotten.to_vec();
            request.forgotten_topics_data =
                vec![m!(fetch_request::ForgottenTopic { topic: s("t"), topic_id, partitions })];
        }
        self.wire.send(self.version, &request);
    }

    fn receive(&mut self) -> Result<Vec<k::fetch_response::PartitionData>, Code> {
        let response = self.wire.receive::<k::FetchRequestData>(self.version);
        if response.error_code != 0 {
            return Err(response.error_code.into());
        }
        self.template.session_id = response.session_id;
        self.template.session_epoch = if response.session_id == 0 { 0 } else { self.template.session_epoch + 1 };
        Ok(response.responses.into_iter().flat_map(|topic| topic.partitions).collect())
    }

    /// Returns each partition of the response with its high watermark and whether it has records.
    fn fetch(&mut self, offsets: &[(i32, i64)], forgotten: &[i32]) -> Result<Vec<(i32, i64, bool)>, Code> {
        self.send(offsets, forgotten);
        self.receive().map(summary)
    }
}

fn summary(partitions: Vec<k::fetch_response::PartitionData>) -> Vec<(i32, i64, bool)> {
    let has_records =
        |data: &k::fetch_response::PartitionData| data.records.as_ref().is_some_and(|bytes| !bytes.is_empty());
    partitions.iter().map(|data| (data.partition_index, data.high_watermark, has_records(data))).collect()
}

fn serve_partitions(config: ServerConfig, count: i32) -> TestServer {
    let server = serve(config);
    server.broker().create_partitions("t", count).unwrap();
    server
}

fn append(server: &TestServer, partition: i32) {
    let producer = server.broker().producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "value").partition(partition)).unwrap().wait().unwrap();
}

fn from_start(count: i32) -> Vec<(i32, i64)> {
    (0..count).map(|partition| (partition, 0)).collect()
}

#[test]
fn incremental_response_lists_only_changed_partitions_in_every_version() {
    for version in 7..=17 {
        let server = serve_partitions(ServerConfig::new(), 3);
        let mut session = Session::new(&server, version);
        assert_eq!(session.fetch(&from_start(3), &[]), Ok(vec![(0, 0, false), (1, 0, false), (2, 0, false)]));
        assert!(0 < session.template.session_id);
        assert_eq!(session.fetch(&[], &[]), Ok(vec![]));
        append(&server, 1);
        session.template.max_wait_ms = 600_000; // a background sync may wake the session after the acknowledgement
        assert_eq!(session.fetch(&[], &[]), Ok(vec![(1, 1, true)]));
        session.template.max_wait_ms = 0;
        assert_eq!(session.fetch(&[], &[]), Ok(vec![(1, 1, true)]), "the client has not advanced its offset");
        assert_eq!(session.fetch(&[(1, 1)], &[]), Ok(vec![]));
        assert_eq!(session.fetch(&[(1, 0)], &[]), Ok(vec![(1, 1, true)]), "a seek applies to an idle partition");
        (1..=2).for_each(|partition| append(&server, partition));
        assert_eq!(session.fetch(&[], &[1, 2]), Ok(vec![]));
        assert_eq!(session.fetch(&[(2, 1)], &[]), Ok(vec![(2, 1, false)]), "a new partition reports its offsets");
        assert_eq!((session.fetch(&[], &[0, 2]), session.template.session_id), (Ok(vec![]), 0));
    }
}

#[test]
fn wrong_id_epoch_or_version_is_refused_as_in_kafka() {
    let server = serve(ServerConfig::new());
    let mut session = Session::new(&server, 12);
    session.fetch(&from_start(1), &[]).unwrap();
    let valid = session.template.clone();
    for (version, session_id, session_epoch, code) in [
        (12, valid.session_id + 1, 1, Code::FetchSessionIdNotFound),
        (12, valid.session_id, 2, Code::InvalidFetchSessionEpoch),
        (12, valid.session_id, -2, Code::InvalidFetchSessionEpoch),
        (13, valid.session_id, 1, Code::FetchSessionTopicIdError),
    ] {
        (session.version, session.template) =
            (version, k::FetchRequestData { session_id, session_epoch, ..valid.clone() });
        assert_eq!(session.fetch(&[], &[]), Err(code));
    }
    (session.version, session.template) = (12, valid.clone());
    assert_eq!(session.fetch(&[], &[]), Ok(vec![]), "a refused request leaves the session intact");

    let mut other = Session { template: session.template.clone(), ..Session::new(&server, 12) };
    assert_eq!(other.fetch(&[], &[]), Err(Code::FetchSessionIdNotFound), "a session belongs to its connection");

    session.template.session_epoch = -1;
    assert_eq!((session.fetch(&from_start(1), &[]), session.template.session_id), (Ok(vec![(0, 0, false)]), 0));
    session.template = k::FetchRequestData { session_epoch: 2, ..valid };
    assert_eq!(session.fetch(&[], &[]), Err(Code::FetchSessionIdNotFound), "the epoch -1 closes the session");
}

#[test]
fn waiting_fetch_ends_when_an_idle_partition_gets_a_record_or_is_deleted() {
    let server = serve_partitions(ServerConfig::new(), 3);
    let mut session = Session::new(&server, 12);
    session.fetch(&from_start(3), &[]).unwrap();
    session.template.max_wait_ms = 20;
    assert_eq!(session.fetch(&[], &[]), Ok(vec![]));
    session.template.max_wait_ms = 600_000;
    for (seek, partition) in [(&[][..], 2), (&[(2, 1)], 0)] {
        session.send(seek, &[]);
        append(&server, partition);
        assert_eq!(session.receive().map(summary), Ok(vec![(partition, 1, true)]));
    }
    session.send(&[], &[0]);
    server.broker().delete_topic("t").unwrap();
    assert_eq!(Code::from(session.receive().unwrap()[0].error_code), Code::UnknownTopicOrPartition);

    server.broker().create_topic("t", 3, TopicConfig::new()).unwrap();
    append(&server, 1);
    assert_eq!(session.fetch(&[], &[2]), Ok(vec![(1, 1, true)]), "the name now refers to the new topic");
}

#[test]
fn min_bytes_counts_the_records_of_all_idle_partitions() {
    let server = serve_partitions(ServerConfig::new(), 20);
    let mut session = Session::new(&server, 12);
    session.fetch(&from_start(20), &[]).unwrap();
    session.template.max_wait_ms = 600_000;
    append(&server, 0);
    session.send(&[], &[]);
    let batch_bytes = session.receive().unwrap()[0].records.as_ref().unwrap().len() as i32;
    session.template.min_bytes = 20 * batch_bytes;
    session.send(&[], &[]);
    (1..20).for_each(|partition| append(&server, partition));
    assert_eq!(session.receive().unwrap().len(), 20);
}

#[test]
fn small_max_bytes_starves_no_partition() {
    let server = serve_partitions(ServerConfig::new(), 3);
    (0..3).for_each(|partition| append(&server, partition));
    let mut session = Session::new(&server, 12);
    session.template.max_bytes = 1;
    assert_eq!(session.fetch(&from_start(3), &[]), Ok(vec![(0, 1, true), (1, 1, false), (2, 1, false)]));
    for partition in [1, 2, 0, 1] {
        assert_eq!(session.fetch(&[], &[]), Ok(vec![(partition, 1, true)]));
    }
}

#[test]
fn committed_transaction_reaches_a_read_committed_session() {
    let server = serve(ServerConfig::new());
    let mut session = Session::new(&server, 12);
    session.template.isolation_level = 1;
    session.fetch(&from_start(1), &[]).unwrap();
    let producer = server.broker().producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    producer.send(ProducerRecord::new("t", "value").partition(0)).unwrap().wait().unwrap();
    producer.flush().unwrap();
    assert!(session.fetch(&[], &[]).unwrap().iter().all(|(_, _, has_records)| !has_records));
    session.template.max_wait_ms = 600_000;
    session.send(&[], &[]);
    producer.commit_transaction().unwrap();
    let woken = session.receive().unwrap();
    assert!(woken[0].records.as_ref().unwrap().windows(5).any(|bytes| bytes == b"value"));
    // A commit is visible before its marker, for which this fetch waits.
    assert_eq!(session.fetch(&[(0, 1)], &[]), Ok(vec![(0, 2, true)]));
}

#[test]
fn no_record_is_missed_while_partitions_become_idle_and_active() {
    const RECORDS: i64 = 600;
    let server = serve_partitions(ServerConfig::new(), 8);
    let mut session = Session::new(&server, 13);
    session.fetch(&from_start(8), &[]).unwrap();
    session.template.max_wait_ms = 600_000;
    std::thread::scope(|scope| {
        scope.spawn(|| (0..RECORDS).for_each(|number| append(&server, (number * number % 61 % 8) as i32)));
        let (mut ends, mut advanced) = (BTreeMap::new(), Vec::new());
        while ends.values().sum::<i64>() < RECORDS {
            let response = session.fetch(&advanced, &[]).unwrap();
            advanced = response
                .iter()
                .filter(|(.., has_records)| *has_records)
                .map(|(index, end, _)| (*index, *end))
                .collect();
            ends.extend(advanced.iter().copied());
        }
    });
}

#[test]
fn client_fetches_without_a_session_while_the_memory_for_sessions_is_used_up() {
    // Half of this limit is enough for one session of 1,000 partitions.
    let server = serve(ServerConfig::new().queued_max_request_bytes(1 << 20));
    let [mut first, mut second] = [(); 2].map(|()| Session::new(&server, 12));
    for (session, has_session) in [(&mut first, true), (&mut second, false)] {
        assert_eq!(session.fetch(&from_start(1000), &[]).unwrap().len(), 1000);
        assert_eq!(session.template.session_id != 0, has_session);
    }
    assert_eq!(first.fetch(&from_start(2000), &[]), Err(Code::FetchSessionIdNotFound));
    second.fetch(&from_start(1000), &[]).unwrap();
    assert_ne!(second.template.session_id, 0, "a session that outgrows the memory is closed");

    drop(second);
    first.template.session_epoch = 0;
    eventually(|| first.fetch(&from_start(1000), &[]).is_ok() && first.template.session_id != 0);
}

#[test]
fn consumer_requests_can_name_more_than_10_000_partitions() {
    let (server, numbers) = (serve(ServerConfig::new()), 0..10_001);
    for version in [4, 12] {
        let mut session = Session::new(&server, version);
        session.template.session_epoch = -1;
        assert_eq!(session.fetch(&from_start(10_001), &[]).unwrap().len(), 10_001);
    }
    let mut session = Session::new(&server, 7);
    assert_eq!(session.fetch(&from_start(100_001), &[]), Err(Code::InvalidRequest));

    let partitions = numbers.clone().map(|partition_index| m!(ListOffsetsPartition { partition_index })).collect();
    let topics = vec![m!(ListOffsetsTopic { name: s("t"), partitions })];
    let response = session.wire.round_trip(7, &m!(ListOffsetsRequestData { replica_id: -1, topics }));
    assert_eq!(response.topics[0].partitions.len(), 10_001);
    let partitions =
        numbers.clone().map(|partition_index| m!(OffsetCommitRequestPartition { partition_index })).collect();
    let topics = vec![m!(OffsetCommitRequestTopic { name: s("t"), partitions })];
    let response = session.wire.round_trip(8, &m!(OffsetCommitRequestData { group_id: s("g"), topics }));
    assert_eq!(response.topics[0].partitions.len(), 10_001);
    let topics = Some(vec![m!(OffsetFetchRequestTopic { name: s("t"), partition_indexes: numbers.collect() })]);
    let response = session.wire.round_trip(7, &m!(OffsetFetchRequestData { group_id: s("g"), topics }));
    assert_eq!(response.topics[0].partitions.len(), 10_001);
}

//! Transactions over the wire protocol.

use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, Compression, TopicConfig};

use crate::records::{fetched, list_offset, produced};
use crate::wire::*;

requests! {
    24 AddPartitionsToTxnRequestData => AddPartitionsToTxnResponseData;
    25 AddOffsetsToTxnRequestData => AddOffsetsToTxnResponseData;
    26 EndTxnRequestData => EndTxnResponseData;
    28 TxnOffsetCommitRequestData => TxnOffsetCommitResponseData;
    61 DescribeProducersRequestData => DescribeProducersResponseData;
    65 DescribeTransactionsRequestData => DescribeTransactionsResponseData;
    66 ListTransactionsRequestData => ListTransactionsResponseData;
}

/// A transactional producer with its own connection. It uses only partition 0.
pub(crate) struct TransactionalClient {
    wire: WireClient,
    name: &'static str,
    id: i64,
    epoch: i16,
    version: i16,
}

impl TransactionalClient {
    pub(crate) fn new(wire: WireClient) -> Self {
        let mut writer = TransactionalClient { wire, name: "id", id: -1, epoch: -1, version: 3 };
        assert_eq!(writer.init(60_000), Code::None);
        writer
    }

    fn init(&mut self, transaction_timeout_ms: i32) -> Code {
        let (transactional_id, producer_id, producer_epoch) = (Some(s(self.name)), self.id, self.epoch);
        let request =
            m!(InitProducerIdRequestData { transactional_id, transaction_timeout_ms, producer_id, producer_epoch });
        let response = self.wire.round_trip(4, &request);
        if response.error_code == 0 {
            (self.id, self.epoch) = (response.producer_id, response.producer_epoch);
        }
        response.error_code.into()
    }

    pub(crate) fn add(&mut self, topics: &[&str]) -> Vec<Code> {
        let topics = topics.iter().map(|name| m!(AddPartitionsToTxnTopic { name: s(name), partitions: vec![0] }));
        let request = m!(AddPartitionsToTxnRequestData {
            v3_and_below_transactional_id: s(self.name),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: topics.collect(),
        });
        let topics = self.wire.round_trip(self.version, &request).results_by_topic_v3_and_below;
        topics.iter().map(|topic| topic.results_by_partition[0].partition_error_code.into()).collect()
    }

    fn batch(&self, sequence: i32) -> Bytes {
        let mut batch = batch(b"v").to_vec();
        batch[22] |= 0x10;
        with_producer(&batch, self.id, self.epoch, sequence)
    }

    pub(crate) fn send(&mut self, sequence: i32) -> Code {
        let request =
            k::ProduceRequestData { transactional_id: Some(s(self.name)), ..produce("t", &self.batch(sequence)) };
        produced(self.wire.round_trip(9, &request)).error_code.into()
    }

    pub(crate) fn add_group(&mut self, group: &str) -> Code {
        let (transactional_id, producer_id, producer_epoch) = (s(self.name), self.id, self.epoch);
        let request =
            m!(AddOffsetsToTxnRequestData { transactional_id, producer_id, producer_epoch, group_id: s(group) });
        self.wire.round_trip(self.version, &request).error_code.into()
    }

    pub(crate) fn commit(&mut self, group: &str, committed_offset: i64) -> Code {
        let (transactional_id, producer_id, producer_epoch) = (s(self.name), self.id, self.epoch);
        let partitions = vec![m!(TxnOffsetCommitRequestPartition { committed_offset })];
        let topics = vec![m!(TxnOffsetCommitRequestTopic { name: s("t"), partitions })];
        let request = m!(TxnOffsetCommitRequestData {
            transactional_id,
            producer_id,
            producer_epoch,
            group_id: s(group),
            topics
        });
        self.wire.round_trip(self.version, &request).topics[0].partitions[0].error_code.into()
    }

    pub(crate) fn end(&mut self, committed: bool) -> Code {
        let (transactional_id, producer_id, producer_epoch) = (s(self.name), self.id, self.epoch);
        let request = m!(EndTxnRequestData { transactional_id, producer_id, producer_epoch, committed });
        self.wire.round_trip(self.version, &request).error_code.into()
    }

    /// Adds one record in `t` and one offset commit of `g` to the transaction.
    fn write_record_and_offset(&mut self, number: i32) {
        let codes = [self.add(&["t"])[0], self.send(number), self.add_group("g"), self.commit("g", number.into())];
        assert_eq!(codes, [Code::None; 4]);
    }
}

fn committed(wire: &mut WireClient, require_stable: bool) -> (Code, i64) {
    let topics = Some(vec![m!(OffsetFetchRequestTopic { name: s("t"), partition_indexes: vec![0] })]);
    let mut response = wire.round_trip(7, &m!(OffsetFetchRequestData { group_id: s("g"), topics, require_stable }));
    let response = response.topics[0].partitions.remove(0);
    (response.error_code.into(), response.committed_offset)
}

/// Returns the last stable offset and the first offset of each aborted transaction.
fn stable_offsets(wire: &mut WireClient) -> (i64, Vec<i64>) {
    let response =
        fetched(wire.round_trip(12, &k::FetchRequestData { isolation_level: 1, max_wait_ms: 0, ..fetch("t", 0) }));
    let listed = wire.round_trip(7, &k::ListOffsetsRequestData { isolation_level: 1, ..list_offset("t", -1) });
    assert_eq!(listed.topics[0].partitions[0].offset, response.last_stable_offset);
    (response.last_stable_offset, response.aborted_transactions.unwrap().iter().map(|it| it.first_offset).collect())
}

#[test]
fn transactional_writes_stay_invisible_until_commit_in_every_api_version() {
    let server = serve(ServerConfig::new());
    server.broker().alter_topic("t", TopicConfig::new().compression_type(Compression::Lz4)).unwrap();
    let (mut writer, mut wire, mut offset) =
        (TransactionalClient::new(WireClient::to(&server)), WireClient::to(&server), -1);
    for (version, commits) in (0..).zip([true, false, true, false]) {
        writer.version = version;
        writer.write_record_and_offset(version.into());
        assert_eq!(writer.send(version.into()), Code::None, "a duplicate batch should be accepted");
        assert_eq!(stable_offsets(&mut wire).0, 2 * i64::from(version));
        assert_eq!(
            [true, false].map(|require_stable| committed(&mut wire, require_stable)),
            [(Code::UnstableOffsetCommit, -1), (Code::None, offset)]
        );
        assert_eq!(
            [commits, commits, !commits].map(|how| writer.end(how)),
            [Code::None, Code::None, Code::InvalidTxnState]
        );
        offset = if commits { version.into() } else { offset };
        assert_eq!(committed(&mut wire, true), (Code::None, offset));
    }
    assert_eq!(stable_offsets(&mut wire), (8, vec![2, 6]));
}

#[test]
fn writes_outside_a_transaction_or_by_a_fenced_producer_are_rejected() {
    let server = serve(ServerConfig::new());
    let mut writer = TransactionalClient::new(WireClient::to(&server));
    assert_eq!([0, -1, 900_001].map(|timeout| writer.init(timeout)), [Code::InvalidTransactionTimeout; 3]);
    let codes = [Code::OperationNotAttempted, Code::UnknownTopicOrPartition, Code::InvalidTopicException];
    assert_eq!(writer.add(&["t", "none", "__transaction_state"]), codes);
    assert_eq!([writer.send(0), writer.commit("g", 0), writer.end(true)], [Code::InvalidTxnState; 3]);
    writer.write_record_and_offset(0);
    let without_id = produce("t", &writer.batch(1));
    assert_ne!(produced(writer.wire.round_trip(9, &without_id)).error_code, 0);
    let mut next = TransactionalClient::new(WireClient::to(&server));
    assert_eq!([writer.send(1), writer.commit("g", 1)], [Code::InvalidProducerEpoch; 2]);
    assert_eq!([writer.add(&["t"])[0], writer.end(false), writer.init(1000)], [Code::ProducerFenced; 3]);
    writer.version = 1;
    assert_eq!(writer.end(true), Code::InvalidProducerEpoch);
    next.id += 1;
    assert_eq!(next.add(&["t"]), [Code::InvalidProducerIdMapping]);
    next.name = "";
    assert_eq!(next.init(1000), Code::InvalidRequest);
    assert_eq!(stable_offsets(&mut next.wire), (2, vec![0]));
}

#[test]
fn restoring_backup_aborts_open_transaction_and_producer_can_start_a_new_one() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let start = || {
        let broker = Broker::open(&dir).unwrap();
        (Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap(), broker)
    };
    let first = start();
    first.1.create_topic("t", 1, TopicConfig::new()).unwrap();
    let mut writer = TransactionalClient::new(WireClient::connect(first.0.local_addr()));
    writer.write_record_and_offset(0);
    first.1.checkpoint(root.path().join("backup")).unwrap();
    drop(first);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(root.path().join("backup"), &dir).unwrap();
    drop(start()); // a restart that the producer does not notice
    let second = start();
    writer.wire = WireClient::connect(second.0.local_addr());
    assert_eq!([writer.add_group("g"), writer.commit("g", 1)], [Code::None; 2]);
    assert_eq!(committed(&mut writer.wire, true), (Code::None, -1));
    assert_eq!([writer.send(1), writer.end(true)], [Code::TransactionAbortable, Code::UnknownProducerId]);
    assert_eq!([writer.end(false), writer.init(60_000)], [Code::None; 2]);
    writer.write_record_and_offset(0);
    assert_eq!((writer.end(true), stable_offsets(&mut writer.wire)), (Code::None, (4, vec![0])));
}

#[test]
fn open_transaction_survives_restart_unless_its_records_were_lost() {
    for (acks, is_truncated) in [(-1, false), (1, false), (-1, true), (1, true)] {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            let broker = Broker::open(dir.path()).unwrap();
            (Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap(), broker)
        };
        let first = start();
        first.1.create_topic("t", 1, TopicConfig::new().durability(thalweg::Durability::Os)).unwrap();
        let mut writer = TransactionalClient::new(WireClient::connect(first.0.local_addr()));
        writer.write_record_and_offset(0);
        let batch = writer.batch(1);
        let request = k::ProduceRequestData { transactional_id: Some(s("id")), acks, ..produce("t", &batch) };
        assert_eq!(produced(writer.wire.round_trip(9, &request)).error_code, 0);
        drop(first);
        if is_truncated {
            // Remove the checkpoints too, so that the log itself cannot detect the loss.
            let files = dir.path().join("t-0");
            let segment = std::fs::File::options().write(true).open(files.join("00000000000000000000.log")).unwrap();
            segment.set_len(batch.len() as u64).unwrap();
            for name in ["thalweg-checkpoint", "thalweg-checkpoint.copy"] {
                std::fs::remove_file(files.join(name)).unwrap();
            }
        }
        Broker::open(dir.path()).unwrap().close().unwrap(); // as a CLI command would
        let second = start();
        writer.wire = WireClient::connect(second.0.local_addr());
        if is_truncated {
            assert_eq!(writer.end(true), Code::UnknownProducerId);
            assert_eq!(committed(&mut writer.wire, true), (Code::None, -1));
        } else {
            assert_eq!(stable_offsets(&mut writer.wire).0, 0);
            assert_eq!(committed(&mut writer.wire, true), (Code::UnstableOffsetCommit, -1));
            assert_eq!([writer.send(1), writer.send(2), writer.end(true)], [Code::None; 3]);
            assert_eq!(
                (stable_offsets(&mut writer.wire), committed(&mut writer.wire, true)),
                ((4, vec![]), (Code::None, 0))
            );
        }
    }
}

#[test]
fn transactional_records_are_always_synced_before_acknowledgement() {
    let server = serve(ServerConfig::new());
    server.broker().alter_topic("t", TopicConfig::new().durability(thalweg::Durability::Os)).unwrap();
    let (mut writer, local) = (
        TransactionalClient::new(WireClient::to(&server)),
        server.broker().producer(thalweg::ProducerConfig::new()).unwrap(),
    );
    assert_eq!(writer.add(&["t"]), [Code::None]);
    for (sequence, acks) in [(0, 1), (1, -1)] {
        let request =
            k::ProduceRequestData { transactional_id: Some(s("id")), acks, ..produce("t", &writer.batch(sequence)) };
        let offset = produced(writer.wire.round_trip(9, &request)).base_offset;
        let probe = local.send(thalweg::ProducerRecord::new("t", "probe").partition(0)).unwrap().wait().unwrap();
        assert!(offset < probe.durable_offset, "acks={acks}");
    }
}

#[test]
#[cfg(unix)]
fn read_committed_fetch_fails_if_the_transaction_marker_may_be_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let mut writer = TransactionalClient::new(WireClient::connect(server.local_addr()));
    let mut ends = Vec::new();
    for (number, commits) in (0..).zip([true, false, false]) {
        writer.write_record_and_offset(number);
        assert_eq!(writer.end(commits), Code::None);
        ends.push(fetched(writer.wire.round_trip(12, &fetch("t", 0))).records.unwrap().len());
    }
    let segment = std::fs::File::options().write(true).open(dir.path().join("t-0/00000000000000000000.log")).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&segment, &[0xff], ends[1] as u64 - 2).unwrap();
    let responses = [0, 2, 4].map(|offset| {
        let response =
            fetched(writer.wire.round_trip(12, &k::FetchRequestData { isolation_level: 1, ..fetch("t", offset) }));
        let aborted = response.aborted_transactions.iter().flatten().map(|it| it.first_offset).collect::<Vec<_>>();
        (Code::from(response.error_code), response.records.unwrap().len(), aborted)
    });
    // The last transaction has a marker of its own, so the damage does not affect it.
    let after_damage = (Code::None, ends[2] - ends[1], vec![4]);
    assert_eq!(responses, [(Code::None, ends[0], vec![4]), (Code::CorruptMessage, 0, vec![]), after_damage]);
}

#[test]
fn acls_apply_to_transactional_and_describe_apis() {
    let rules = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&rules, "allow * all topic t\nallow * all group g\nallow * write transactional-id id\n").unwrap();
    let server = serve(ServerConfig::new().acl_file(rules.path()));
    let local = server.broker().producer(thalweg::ProducerConfig::new().transactional_id("secret")).unwrap();
    local.init_transactions().unwrap();
    let (mut writer, mut wire) = (TransactionalClient::new(WireClient::to(&server)), WireClient::to(&server));
    writer.write_record_and_offset(0);
    assert_eq!(writer.add(&["other"]), [Code::TopicAuthorizationFailed]);
    assert_eq!([writer.add_group("other"), writer.commit("other", 0)], [Code::GroupAuthorizationFailed; 2]);
    writer.name = "secret";
    let codes = [
        writer.init(1),
        writer.add(&["t"])[0],
        writer.send(1),
        writer.add_group("g"),
        writer.commit("g", 0),
        writer.end(true),
    ];
    assert_eq!(codes, [Code::TransactionalIdAuthorizationFailed; 6]);

    let states = wire
        .round_trip(0, &m!(DescribeTransactionsRequestData { transactional_ids: vec![s("id"), s("secret")] }))
        .transaction_states;
    assert_eq!(
        (states[0].transaction_state.as_str(), states[0].producer_id, states[0].topics.len()),
        ("Ongoing", writer.id, 1)
    );
    assert_eq!(Code::from(states[1].error_code), Code::TransactionalIdAuthorizationFailed);
    for (request, count) in [
        (m!(ListTransactionsRequestData {}), 1),
        (
            m!(ListTransactionsRequestData {
                state_filters: vec![s("Ongoing")],
                transactional_id_pattern: Some(s("i."))
            }),
            1,
        ),
        (m!(ListTransactionsRequestData { state_filters: vec![s("Empty")] }), 0),
        (m!(ListTransactionsRequestData { producer_id_filters: vec![writer.id + 1] }), 0),
        (m!(ListTransactionsRequestData { duration_filter: 3_600_000 }), 0),
        (m!(ListTransactionsRequestData { transactional_id_pattern: Some(s("i")) }), 0),
    ] {
        assert_eq!(wire.round_trip(2, &request).transaction_states.len(), count, "{request:?}");
    }
    let topic = |name| m!(describe_producers_request::TopicRequest { name: s(name), partition_indexes: vec![0] });
    let topics =
        wire.round_trip(0, &m!(DescribeProducersRequestData { topics: vec![topic("t"), topic("other")] })).topics;
    let producer = &topics[0].partitions[0].active_producers[0];
    assert_eq!((producer.producer_id, producer.last_sequence, producer.current_txn_start_offset), (writer.id, 0, 0));
    assert_eq!(Code::from(topics[1].partitions[0].error_code), Code::TopicAuthorizationFailed);
}

#[test]
fn repeated_epoch_bump_gets_the_same_epoch_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        let broker = Broker::open(dir.path()).unwrap();
        (Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap(), broker)
    };
    let mut running = start();
    running.1.create_topic("t", 1, TopicConfig::new()).unwrap();
    let mut writer = TransactionalClient::new(WireClient::connect(running.0.local_addr()));
    for has_open_transaction in [false, true] {
        if has_open_transaction {
            writer.write_record_and_offset(0);
        }
        let former = writer.epoch;
        assert_eq!(writer.init(60_000), Code::None);
        let bumped = writer.epoch;
        assert!(former < bumped);
        for restarts in [false, true] {
            if restarts {
                drop(running);
                running = start();
                writer.wire = WireClient::connect(running.0.local_addr());
            }
            writer.epoch = former;
            assert_eq!((writer.init(60_000), writer.epoch), (Code::None, bumped));
        }
    }
}

#[test]
fn repeated_transaction_requests_take_effect_once() {
    let server = serve(ServerConfig::new());
    let mut writer = TransactionalClient::new(WireClient::to(&server));
    for (number, commits) in [(0, true), (1, false)] {
        writer.write_record_and_offset(number);
        writer.write_record_and_offset(number);
        assert_eq!(
            [commits, commits, !commits].map(|it| writer.end(it)),
            [Code::None, Code::None, Code::InvalidTxnState]
        );
    }
    assert_eq!((stable_offsets(&mut writer.wire), committed(&mut writer.wire, true)), ((4, vec![2]), (Code::None, 0)));
}

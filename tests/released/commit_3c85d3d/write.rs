//! Writes the directories that `data.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit 3c85d3d.
//!
//! `tests/fixtures/thalweg-3c85d3d/HOW.md` describes the result.

#![allow(dead_code, unused_imports, clippy::unwrap_used, reason = "a failed step should end the program")]

#[macro_use]
mod wire;

use std::any::Any;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thalweg::queue::{AcknowledgeType, AcknowledgementMode, Delivery, Queue, QueueConfig, ShareConsumerConfig};
use thalweg::server::{Server, ServerConfig};
use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};
use wire::*;

requests! {
    24 AddPartitionsToTxnRequestData => AddPartitionsToTxnResponseData;
    25 AddOffsetsToTxnRequestData => AddOffsetsToTxnResponseData;
    26 EndTxnRequestData => EndTxnResponseData;
    28 TxnOffsetCommitRequestData => TxnOffsetCommitResponseData;
    76 ShareGroupHeartbeatRequestData => ShareGroupHeartbeatResponseData;
}

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// The value of each transaction's record, the offset that it commits, and whether it ends with a commit.
const TRANSACTIONS: [(&str, i64, Option<bool>); 3] =
    [("committed", 1, Some(true)), ("aborted", 2, Some(false)), ("open", 3, None)];

/// Deliveries, producers and connections that are still alive when the broker is closed or killed.
type Alive = Box<dyn Any>;

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let out = Path::new(&arguments[0]);
    if arguments.len() == 2 {
        let _alive = fill(&out.join("killed"));
        Command::new("kill").args(["-KILL", &std::process::id().to_string()]).status().unwrap();
        unreachable!("the process was killed");
    }
    let (broker, server, _alive) = fill(&out.join("closed"));
    server.close();
    broker.close().unwrap();
    let status = Command::new(std::env::current_exe().unwrap()).arg(out).arg("killed").status().unwrap();
    assert!(status.code().is_none(), "{status}");
}

fn fill(out: &Path) -> (Broker, Server, Vec<Alive>) {
    let config = BrokerConfig::new().store_reserve_bytes(4096);
    let broker = Broker::open_with(out.join("data"), config).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    fs::write(out.join("time.txt"), format!("{now}\n")).unwrap();

    untouched(&broker);
    tries(&broker);
    dead_letters(&broker);
    share_group(&broker);
    schedule(&broker, now, out);
    let alive = vec![
        states(&broker),
        keyed(&broker),
        embedded_transactions(&broker),
        remote_transactions(&broker, &server),
        group_settings(&broker, &server),
    ];
    (broker, server, alive)
}

fn kept() -> TopicConfig {
    TopicConfig::new().retention(None)
}

fn take(queue: &Queue, expected: &str) -> Delivery {
    let job = queue.take(MINUTE).unwrap().unwrap();
    assert_eq!(job.text(), expected);
    job
}

fn wait_until_len(queue: &Queue, len: u64) {
    eventually(|| queue.len().unwrap() == len);
}

fn untouched(broker: &Broker) {
    let queue = broker.queue_with("untouched", QueueConfig::new().durability(Durability::Os)).unwrap();
    queue.push("first").unwrap().wait().unwrap();
    let record = ProducerRecord::new("untouched", "second").key("key").header("trace", Some("7"));
    queue.producer().send(record).unwrap().wait().unwrap();
}

fn states(broker: &Broker) -> Alive {
    let queue = broker.queue_with("states", QueueConfig::new().first_retry_after(HOUR)).unwrap();
    let jobs = ["done", "retrying", "done early", "postponed", "in flight", "rejected", "waiting 1", "waiting 2"];
    queue.push_all(jobs).unwrap().wait().unwrap();
    take(&queue, "done").accept().wait().unwrap();
    take(&queue, "retrying").fail("timed out").wait().unwrap();
    take(&queue, "done early").accept().wait().unwrap();
    take(&queue, "postponed").postpone(3 * HOUR).wait().unwrap();
    let in_flight = take(&queue, "in flight");
    take(&queue, "rejected").reject("malformed").wait().unwrap();
    wait_until_len(&queue, 5);
    Box::new((in_flight, queue))
}

fn keyed(broker: &Broker) -> Alive {
    let queue = broker.queue_with("keyed", QueueConfig::new().first_retry_after(HOUR).one_at_a_time_by_key()).unwrap();
    for job in ["a1", "b1", "a2", "b2", "b3", "c1"] {
        queue.push_with_key(&job[..1], job).unwrap().wait().unwrap();
    }
    take(&queue, "a1").fail("timed out").wait().unwrap();
    take(&queue, "b1").accept().wait().unwrap();
    Box::new((take(&queue, "b2"), queue))
}

/// Two jobs that have used 6 of 20 tries. One waits about a day for the next try, and the other is due.
fn tries(broker: &Broker) {
    let open = |wait| broker.queue_with("tries", QueueConfig::new().tries(20).first_retry_after(wait)).unwrap();
    let queue = open(Duration::ZERO);
    queue.push_all(["backing off", "due"]).unwrap().wait().unwrap();
    for round in 1..=6 {
        let (first, second) = (take(&queue, "backing off"), take(&queue, "due"));
        if round < 6 { first.fail("timed out") } else { first.postpone(Duration::ZERO) }.wait().unwrap();
        second.fail("timed out").wait().unwrap();
    }
    drop(queue);
    take(&open(HOUR), "backing off").fail("timed out").wait().unwrap();
}

fn dead_letters(broker: &Broker) {
    let queue = broker.queue_with("letters", QueueConfig::new().tries(2).first_retry_after(Duration::ZERO)).unwrap();
    for job in ["redriven", "rejected", "discarded"] {
        let record = ProducerRecord::new("letters", job).key("key").header("trace", Some("7"));
        queue.producer().send(record).unwrap().wait().unwrap();
        take(&queue, job).reject(format!("reason of {job}")).wait().unwrap();
        wait_until_len(&queue, 0);
    }
    queue.push("exhausted").unwrap().wait().unwrap();
    for reason in ["first failure", "second failure"] {
        take(&queue, "exhausted").fail(reason).wait().unwrap();
    }
    wait_until_len(&queue, 0);
    assert_eq!(broker.redrive("letters", |letter| letter.offset == 0, None).unwrap().sent, 1);
    assert_eq!(broker.discard("letters", |letter| letter.offset == 2).unwrap(), 1);
}

/// A share group on an ordinary topic, whose dead letters go to a topic of its choice and have no copy of the record.
fn share_group(broker: &Broker) {
    broker.create_topic("events", 2, kept()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send = |partition, value| {
        producer.send(ProducerRecord::new("events", value).partition(partition)).unwrap().wait().unwrap();
    };
    let config = ShareConsumerConfig::new()
        .group_id("workers")
        .share_acknowledgement_mode(AcknowledgementMode::Explicit)
        .errors_deadletterqueue_topic_name("failed-events")
        .errors_deadletterqueue_copy_record_enable(false);
    let mut consumer = broker.share_consumer(config).unwrap();
    consumer.subscribe(&["events"]).unwrap();
    for (partition, value, acknowledgement) in [
        (0, "accepted", AcknowledgeType::Accept),
        (1, "rejected", AcknowledgeType::Reject),
        (1, "released", AcknowledgeType::Release),
    ] {
        send(partition, value);
        for record in &consumer.poll(MINUTE).unwrap() {
            consumer.acknowledge(&record, acknowledgement).unwrap();
        }
        consumer.commit_sync().unwrap();
    }
    eventually(|| broker.share_group("workers").unwrap().partitions[1].start == 1);
    consumer.close().unwrap();
    send(0, "waiting");
}

/// Writes the ids of the records that are still scheduled to `scheduled.tsv`.
fn schedule(broker: &Broker, now: i64, out: &Path) {
    let at = |delay: Duration| now + i64::try_from(delay.as_millis()).unwrap();
    let queue = broker.queue("later").unwrap();
    let mut ids = String::new();
    for (job, delay) in
        [("in a minute", MINUTE), ("in 2 hours", 2 * HOUR), ("in 3 hours", 3 * HOUR), ("in 12 days", 12 * DAY)]
    {
        ids += &format!("{job}\t{}\n", queue.push_at(at(delay), job).unwrap().wait().unwrap());
    }
    fs::write(out.join("scheduled.tsv"), ids).unwrap();
    for delay in [2 * HOUR, 12 * DAY] {
        let id = queue.push_at(at(delay), "cancelled").unwrap().wait().unwrap();
        assert!(broker.cancel_scheduled(id).unwrap());
    }

    broker.create_topic("reminders", 2, kept().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.schedule(ProducerRecord::new("reminders", "delivered").partition(0), now).unwrap().wait().unwrap();
    let record = ProducerRecord::new("reminders", "pending").key("key").header("trace", Some("7"));
    producer.schedule(record.partition(1).durability(Durability::Fsync), at(2 * HOUR)).unwrap().wait().unwrap();
    eventually(|| broker.stats().schedule.sent == 1);
}

/// Appends a record outside any transaction. The open transaction hides it from `read_committed` consumers.
fn send_plain(broker: &Broker, topic: &str) {
    broker.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new(topic, "plain")).unwrap().wait().unwrap();
}

/// The topic, the transactional id and the group are all called `embedded`.
fn embedded_transactions(broker: &Broker) -> Alive {
    broker.create_topic("embedded", 1, kept()).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("embedded")).unwrap();
    producer.init_transactions().unwrap();
    let consumer = broker.consumer(ConsumerConfig::new().group_id("embedded").enable_auto_commit(false)).unwrap();
    for (value, offset, commits) in TRANSACTIONS {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("embedded", value)).unwrap().wait().unwrap();
        let offsets = [(TopicPartition::new("embedded", 0), offset.into())];
        producer.send_offsets_to_transaction(&offsets, &consumer.group_metadata().unwrap()).unwrap();
        match commits {
            Some(true) => producer.commit_transaction().unwrap(),
            Some(false) => producer.abort_transaction().unwrap(),
            None => {}
        }
    }
    send_plain(broker, "embedded");
    Box::new(producer)
}

/// The topic, the transactional id and the group are all called `remote`.
fn remote_transactions(broker: &Broker, server: &Server) -> Alive {
    broker.create_topic("remote", 1, kept()).unwrap();
    let (mut wire, name) = (Wire::connect(server.local_addr()), || s("remote"));
    let request = m!(InitProducerIdRequestData { transactional_id: Some(name()), transaction_timeout_ms: 600_000 });
    let response = wire.ask(4, &request);
    let (producer_id, producer_epoch) = (response.producer_id, response.producer_epoch);
    for (sequence, (value, committed_offset, commits)) in (0_i32..).zip(TRANSACTIONS) {
        let request = m!(AddPartitionsToTxnRequestData {
            v3_and_below_transactional_id: name(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![m!(AddPartitionsToTxnTopic { name: name(), partitions: vec![0] })],
        });
        wire.ask(3, &request);
        let batch = transactional_batch(value, producer_id, producer_epoch, sequence);
        let request = k::ProduceRequestData { transactional_id: Some(name()), ..produce("remote", &batch) };
        assert_eq!(wire.ask(9, &request).responses[0].partition_responses[0].error_code, 0);

        let request =
            m!(AddOffsetsToTxnRequestData { transactional_id: name(), producer_id, producer_epoch, group_id: name() });
        wire.ask(3, &request);
        let partitions = vec![m!(TxnOffsetCommitRequestPartition { committed_offset })];
        let request = m!(TxnOffsetCommitRequestData {
            transactional_id: name(),
            producer_id,
            producer_epoch,
            group_id: name(),
            topics: vec![m!(TxnOffsetCommitRequestTopic { name: name(), partitions })],
        });
        assert_eq!(wire.ask(3, &request).topics[0].partitions[0].error_code, 0);
        if let Some(committed) = commits {
            let request = m!(EndTxnRequestData { transactional_id: name(), producer_id, producer_epoch, committed });
            assert_eq!(wire.ask(3, &request).error_code, 0);
        }
    }
    send_plain(broker, "remote");
    Box::new(wire)
}

/// Sets the transactional flag and the producer fields of a batch, and recomputes its CRC-32C.
fn transactional_batch(value: &str, producer_id: i64, epoch: i16, sequence: i32) -> Bytes {
    let mut batch = batch(value.as_bytes()).to_vec();
    batch[22] |= 0x10;
    let producer = [&producer_id.to_be_bytes()[..], &epoch.to_be_bytes(), &sequence.to_be_bytes()].concat();
    batch[43..57].copy_from_slice(&producer);
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    let crc = !batch[21..].iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// Stores settings in both ways: by an administrator's request, and from a local member when a remote member joins.
fn group_settings(broker: &Broker, server: &Server) -> Alive {
    let mut wire = Wire::connect(server.local_addr());
    let settings = [
        ("share.auto.offset.reset", "latest"),
        ("share.delivery.count.limit", "7"),
        ("share.session.timeout.ms", "50000"),
        ("errors.deadletterqueue.topic.name", "failed-events"),
    ];
    let configs = settings.map(|(key, value)| {
        m!(incremental_alter_configs_request::AlterableConfig { name: s(key), value: Some(s(value)) })
    });
    let group = m!(incremental_alter_configs_request::AlterConfigsResource {
        resource_type: 32,
        resource_name: s("configured"),
        configs: configs.to_vec(),
    });
    let response = wire.ask(1, &m!(IncrementalAlterConfigsRequestData { resources: vec![group] }));
    assert_eq!(response.responses[0].error_code, 0);

    let queue = broker.queue_with("mixed", QueueConfig::new().tries(9)).unwrap();
    queue.push("waiting").unwrap().wait().unwrap();
    let request = m!(ShareGroupHeartbeatRequestData {
        group_id: s("mixed"),
        member_id: s("remote worker"),
        subscribed_topic_names: Some(vec![s("mixed")]),
    });
    assert_eq!(wire.ask(1, &request).error_code, 0);
    Box::new((queue, wire))
}

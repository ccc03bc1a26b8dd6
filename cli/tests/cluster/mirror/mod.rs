//! Tests of `thalweg mirror` and the library's `Mirror` against Apache Kafka on loopback: see `tests/kafka/README.md`.

mod expiry;
mod on_server;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use thalweg::kafka::{Cluster, Mirror, MirrorConfig};
use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use crate::kafka::{Kafka, KafkaRecord};

fn mirror(data: &Path, kafka: &str, arguments: &[&str]) -> Command {
    command(data, &[&["--to", kafka], arguments].concat())
}

fn command(data: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(data).args(["mirror", "--once"]).args(arguments).stdin(Stdio::null());
    command
}

fn data(dir: &tempfile::TempDir) -> PathBuf {
    dir.path().join("data")
}

fn send(broker: &Broker, from: u32, to: u32) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in from..to {
        let value = number.to_be_bytes();
        producer.send(ProducerRecord::new("t", &value).partition((number % 2) as i32)).unwrap().detach();
    }
    producer.close().unwrap();
}

/// Asserts that the cluster has each sent record exactly once, in order.
fn assert_all_once(kafka: &Kafka, topic: &str, count: u32) {
    for partition in 0..2 {
        let found = kafka.records(topic, partition);
        let numbers = found.iter().map(|seen| u32::from_be_bytes(seen.value.as_deref().unwrap().try_into().unwrap()));
        let expected = (0..count).filter(|number| number % 2 == partition as u32);
        assert!(numbers.eq(expected), "partition {partition}: {} records", found.len());
    }
}

/// Runs a command repeatedly, killing it after a growing time, until it finishes by itself. Returns the number of
/// kills.
fn kill_until_done(command: impl Fn() -> Command, mut killed: impl FnMut(u32)) -> u32 {
    let mut time = Duration::from_millis(200);
    for kills in 0.. {
        let mut child = command().stderr(Stdio::null()).spawn().unwrap();
        let end = Instant::now() + time;
        time = time * 5 / 4;
        while Instant::now() < end {
            if let Some(status) = child.try_wait().unwrap() {
                assert!(status.success());
                return kills;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        child.kill().unwrap();
        child.wait().unwrap();
        killed(kills + 1);
    }
    unreachable!("the time limit grows until the command finishes")
}

/// All scenarios share one Kafka broker, because it starts slowly. Each uses its own topics.
#[test]
fn mirror_scenarios_pass_against_apache_kafka() {
    let Some(kafka) = Kafka::start() else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| rejected_records_are_reported_or_dead_lettered(&kafka));
        scope.spawn(|| diverged_or_corrupt_log_is_detected(&kafka));
        scope.spawn(|| a_directory_moves_to_a_cluster_and_back_with_its_groups(&kafka));
        scope.spawn(|| local_records_are_kept_if_the_target_topic_was_deleted(&kafka));
    });
    records_replicate_unchanged_and_once_despite_kills(&kafka);

    kafka.kill();
    let dir = tempfile::tempdir().unwrap();
    broker_with(&dir, "t", 1, 1).close().unwrap();
    let output = mirror_output(&data(&dir), &kafka.address(), &["--patience", "1s"]);
    assert!(output.contains("could not") && output.lines().count() == 1, "{output}");
}

fn records_replicate_unchanged_and_once_despite_kills(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(data(&dir)).unwrap();
    broker.create_topic("kinds", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let header = |name: &str, value: Option<&[u8]>| (name.to_owned(), value.map(<[u8]>::to_vec));
    let kinds = [
        (ProducerRecord::new("kinds", "value").timestamp(1_766_000_000_000), (None, Some("value"))),
        (ProducerRecord::new("kinds", "").key("k").timestamp(1), (Some("k"), Some(""))),
        (
            ProducerRecord::tombstone("kinds", "k").timestamp(2).header("h", Some("v")).header("h", None::<&str>),
            (Some("k"), None),
        ),
    ];
    let mut expected = Vec::new();
    for (record, (key, value)) in kinds {
        let time = [1_766_000_000_000, 1, 2][expected.len()];
        let headers = if value.is_none() { vec![header("h", Some(b"v")), header("h", None)] } else { Vec::new() };
        let bytes = |text: &str| text.as_bytes().to_vec();
        expected.push(KafkaRecord { key: key.map(bytes), value: value.map(bytes), time: Some(time), headers });
        producer.send(record).unwrap().wait().unwrap();
    }
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    send(&broker, 0, 100_000);
    producer.close().unwrap();
    broker.close().unwrap();

    // Kill the mirror at arbitrary points, and every third time the cluster too.
    let kills = kill_until_done(
        || mirror(&data(&dir), &kafka.address(), &["--prefix", "m."]),
        |kills| {
            if kills % 3 == 0 {
                kafka.kill();
                assert!(kafka.start_process());
            }
        },
    );
    assert!(2 < kills, "{kills}");
    assert_eq!(kafka.records("m.kinds", 0), expected);
    assert_all_once(kafka, "m.t", 100_000);

    // Replicated records are deleted locally, except those that a group has not read yet.
    let broker = Broker::open(data(&dir)).unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    assert_eq!(partition.log_start().unwrap(), 50_000);
    let consumer = ConsumerConfig::new().group_id("slow");
    broker.consumer(consumer).unwrap().commit_sync_offsets(&[(TopicPartition::new("t", 0), 50_001.into())]).unwrap();
    send(&broker, 100_000, 100_010);
    let config = MirrorConfig::new(kafka.address()).rename(|topic| format!("m.{topic}"));
    let mirror = broker.mirror(config).unwrap();
    mirror.run_once().unwrap();
    assert_eq!(
        (mirror.stats().records_mirrored(), mirror.stats().backlog, partition.log_start().unwrap()),
        (10, 0, 50_001)
    );
    assert_all_once(kafka, "m.t", 100_010);
}

fn rejected_records_are_reported_or_dead_lettered(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(data(&dir)).unwrap();
    broker.create_topic("small", 1, TopicConfig::new()).unwrap();
    kafka.create("small", 1, &[("max.message.bytes", "2000")]);
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for size in [10, 3000, 20, 30] {
        let value: Vec<_> = (0..size).map(|at| (at * at / 7 % 251) as u8).collect();
        producer.send(ProducerRecord::new("small", &value)).unwrap().detach();
    }
    producer.close().unwrap();
    let mirror =
        broker.mirror(MirrorConfig::new(kafka.address()).max_attempts(2).property("compression.type", "none")).unwrap();
    mirror.run_once().unwrap();
    let sizes: Vec<_> = kafka.records("small", 0).iter().map(|seen| seen.value.as_ref().unwrap().len()).collect();
    assert_eq!((sizes, mirror.stats().records_dead_lettered()), (vec![10, 20, 30], 1));
    let letters = broker.dead_letters("mirror").unwrap();
    assert_eq!((letters.len(), letters[0].offset, letters[0].delivery_count), (1, 1, 2));
    assert!(letters[0].message.to_lowercase().contains("large"), "{}", letters[0].message);

    // One oversized record among many is found by bisection.
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..5000 {
        let size = if number == 3000 { 4000 } else { 100 };
        let value: Vec<_> = (0..size).map(|at| (at * at / 7 % 251) as u8).collect();
        producer.send(ProducerRecord::new("small", &value)).unwrap().detach();
    }
    producer.close().unwrap();
    mirror.run_once().unwrap();
    assert_eq!((kafka.records("small", 0).len(), mirror.stats().records_dead_lettered()), (3 + 4999, 2));
    assert_eq!(broker.dead_letters("mirror").unwrap().len(), 2);

    record_is_kept_until_its_dead_letter_is_written(kafka);
    keyless_records_for_a_compacted_topic_are_dead_lettered(kafka);
    records_with_future_timestamps_block_their_partition(kafka);

    broker.create_topic("wide", 3, TopicConfig::new()).unwrap();
    kafka.create("wide", 2, &[]);
    let error = mirror.run_once().unwrap_err().to_string();
    assert!(error.contains("topic wide has 2 partitions on the cluster, but the local topic has 3"), "{error}");
}

/// Opens a broker with one topic that holds `count` records of 3,000 bytes with this timestamp.
fn broker_with(dir: &tempfile::TempDir, topic: &str, count: u32, time: i64) -> Broker {
    let broker = Broker::open(data(dir)).unwrap();
    broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let records = (0..count).map(|_| ProducerRecord::new(topic, &[7; 3000]).timestamp(time));
    producer.send_all(records).unwrap().wait().unwrap();
    broker
}

fn fail_fast_config(kafka: &Kafka) -> MirrorConfig {
    MirrorConfig::new(kafka.address()).max_attempts(1).property("compression.type", "none")
}

/// Runs a mirror until its first failure, which must have this message. A continuous run has no timeout that could come first.
fn assert_fails_with(mirror: &Mirror, reason: &str) {
    let deadline = Instant::now() + Duration::from_secs(90);
    let error = std::thread::scope(|scope| {
        scope.spawn(|| mirror.run());
        let error = loop {
            match mirror.stats().failure {
                None if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(10)),
                error => break error,
            }
        };
        mirror.stop();
        error
    });
    assert!(error.as_ref().is_some_and(|error| error.to_string().contains(reason)), "{error:?}");
}

fn record_is_kept_until_its_dead_letter_is_written(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = broker_with(&dir, "tiny", 1, jiff::Timestamp::now().as_millisecond());
    kafka.create("tiny", 1, &[("max.message.bytes", "2000")]);
    broker.create_topic("dlq.mirror", 1, TopicConfig::new().max_message_bytes(100)).unwrap();
    let mirror = broker.mirror(fail_fast_config(kafka)).unwrap();
    assert_fails_with(&mirror, "dlq.mirror");
    broker.delete_topic("dlq.mirror").unwrap();
    mirror.run_once().unwrap();
    assert_eq!(broker.dead_letters("mirror").unwrap().len(), 1);
}

fn keyless_records_for_a_compacted_topic_are_dead_lettered(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = broker_with(&dir, "keyed", 100, 1);
    kafka.create("keyed", 1, &[("cleanup.policy", "compact")]);
    broker.mirror(MirrorConfig::new(kafka.address()).max_attempts(1)).unwrap().run_once().unwrap();
    assert_eq!(broker.dead_letters("mirror").unwrap().len(), 100);
}

fn records_with_future_timestamps_block_their_partition(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = broker_with(&dir, "early", 8, jiff::Timestamp::now().as_millisecond() + 3_000_000);
    kafka.create("early", 1, &[("message.timestamp.after.max.ms", "1000")]);
    let mirror = broker.mirror(fail_fast_config(kafka)).unwrap();
    assert_fails_with(&mirror, "check the clocks");
    assert_eq!((mirror.stats().records_dead_lettered(), mirror.stats().backlog), (0, 8));
}

#[test]
fn mirror_reports_its_backlog_before_connecting_to_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let broker = broker_with(&dir, "t", 5, jiff::Timestamp::now().as_millisecond() - 3_600_000);
    // The unknown setting prevents a client from being created, so nothing connects.
    let mirror = broker.mirror(MirrorConfig::new("127.0.0.1:1").property("no.such.setting", "1")).unwrap();
    assert!(mirror.run_once().unwrap_err().to_string().contains("no.such.setting"));
    assert_eq!((mirror.stats().backlog, mirror.stats().lag.as_secs() / 3600), (5, 1));
}

/// Runs the command, asserts that it exits with 1, and returns its standard error.
fn mirror_output(data: &Path, kafka: &str, arguments: &[&str]) -> String {
    let output = mirror(data, kafka, arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8(output.stderr).unwrap()
}

/// Returns the values that a group has not consumed yet.
fn unread_values(broker: &Broker, group: &str) -> Vec<u32> {
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id(group).enable_auto_commit(false)).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    let mut found = Vec::new();
    loop {
        let records = consumer.poll(Duration::from_secs(1)).unwrap();
        if records.is_empty() {
            return found;
        }
        found.extend(records.iter().map(|record| u32::from_be_bytes(record.value().unwrap().try_into().unwrap())));
    }
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to);
        } else if entry.path().is_file() {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn diverged_or_corrupt_log_is_detected(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(data(&dir)).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    send(&broker, 0, 1000);
    broker.close().unwrap();
    let older = dir.path().join("older");
    copy_directory(&data(&dir), &older);
    let run_mirror = |data: &Path| mirror(data, &kafka.address(), &["--keep", "--prefix", "o."]).output().unwrap();
    let broker = Broker::open(data(&dir)).unwrap();
    send(&broker, 1000, 2000);
    broker.close().unwrap();
    assert!(run_mirror(&data(&dir)).status.success());
    assert_all_once(kafka, "o.t", 2000);
    // The older copy gets new records before the mirror sees it, so that it is longer than the cluster's topic.
    let broker = Broker::open(&older).unwrap();
    send(&broker, 5000, 9000);
    broker.close().unwrap();
    let output = run_mirror(&older);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && text.contains("older copy"), "{text}");
    assert_all_once(kafka, "o.t", 2000);

    // Records before a corrupt batch are replicated once, and the corruption is reported.
    let log = data(&dir).join("t-1/00000000000000000000.log");
    let broker = Broker::open(data(&dir)).unwrap();
    send(&broker, 2000, 60_000);
    broker.close().unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let mut counts = Vec::new();
    for _ in 0..2 {
        let output = run_mirror(&data(&dir));
        assert_eq!(output.status.code(), Some(3), "{}", String::from_utf8_lossy(&output.stderr));
        counts.push(kafka.records("o.t", 1).len());
    }
    assert!(counts[0] == counts[1] && 1000 < counts[0] && counts[0] < 30_000, "{counts:?}");
    assert_eq!(kafka.records("o.t", 0).len(), 30_000, "the intact partition should be replicated completely");
}

fn a_directory_moves_to_a_cluster_and_back_with_its_groups(kafka: &Kafka) {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let broker = Broker::open(data(&here)).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    send(&broker, 0, 100_000);
    let offsets = [(0, 49_000), (1, 49_990)].map(|(number, offset)| (TopicPartition::new("t", number), offset.into()));
    broker.consumer(ConsumerConfig::new().group_id("g")).unwrap().commit_sync_offsets(&offsets).unwrap();
    let mut expected = unread_values(&broker, "g");
    assert_eq!(expected.len(), 1010);
    broker.close().unwrap();
    assert!(mirror_output(&data(&here), &kafka.address(), &["--topics", "none"]).contains("no topic matches none"));
    assert!(mirror(&data(&here), &kafka.address(), &["--groups"]).status().unwrap().success());
    assert_all_once(kafka, "t", 100_000);

    let address = kafka.address();
    let from = || command(&data(&there), &["--from", &address, "--topics", "t", "--groups"]);
    let kills = kill_until_done(from, |_| {});
    let broker = Broker::open(data(&there)).unwrap();
    for number in 0..2 {
        let partition = broker.partition(&TopicPartition::new("t", number)).unwrap();
        assert_eq!(partition.log_end().unwrap(), 50_000, "after {kills} kills");
    }
    let mut found = unread_values(&broker, "g");
    found.sort_unstable();
    expected.sort_unstable();
    assert!(found == expected, "{} records instead of {}", found.len(), expected.len());
    send(&broker, 0, 2);
    broker.close().unwrap();
    let output = from().output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && text.contains("records that the mirror did not write"), "{text}");
}

/// If the target topic is deleted, the local records are the last copy and must not be deleted.
fn local_records_are_kept_if_the_target_topic_was_deleted(kafka: &Kafka) {
    let dir = tempfile::tempdir().unwrap();
    let count = || {
        let broker = Broker::open(data(&dir)).unwrap();
        (0..2)
            .map(|number| broker.partition(&TopicPartition::new("t", number)).unwrap())
            .map(|partition| partition.high_watermark().unwrap() - partition.log_start().unwrap())
            .sum::<i64>()
    };
    let broker = Broker::open(data(&dir)).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    send(&broker, 0, 100);
    broker.close().unwrap();
    assert!(mirror(&data(&dir), &kafka.address(), &["--prefix", "g.", "--keep"]).status().unwrap().success());
    let cluster = Cluster::connect(kafka.address()).unwrap();
    cluster.delete_topic("g.t").unwrap();
    while cluster.topic("g.t").is_ok() {
        std::thread::sleep(Duration::from_millis(50));
    }
    let output = mirror(&data(&dir), &kafka.address(), &["--prefix", "g."]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("the topic was deleted"), "{text}");
    assert_eq!(count(), 100);
    assert!(mirror(&data(&dir), &kafka.address(), &["--prefix", "g.", "--id", "again"]).status().unwrap().success());
    assert_all_once(kafka, "g.t", 100);
    assert_eq!(count(), 0);
}

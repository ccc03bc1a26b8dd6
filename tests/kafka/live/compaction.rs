//! Logs that thalweg has compacted, checked by Kafka's dump tool, broker, consumer and cleaner.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use thalweg::{BrokerConfig, CleanupPolicy, NO_TIMESTAMP, Offset, verify};

use super::*;
use crate::cleaned::{Header, segments};

const GROUPS: i64 = 3;
const ROUNDS: i64 = 3;
/// Commits per group and round. Together they fill a segment of the offsets topic.
const COMMITS: i64 = 40;

/// Topic `twice` stays uncompacted until both implementations compact it.
const TOPICS: [&str; 3] = ["packed", "stamped", "twice"];

/// Opens a broker without background compaction.
fn open(directory: &Path) -> Broker {
    Broker::open_with(directory, BrokerConfig::new().log_cleaner_backoff(Duration::MAX)).unwrap()
}

/// Sends records and compacts them, in several rounds.
fn write_compacted(directory: &Path) {
    let broker = open(directory);
    let compacted =
        TopicConfig::new().durability(Durability::Os).internal_segment_bytes(4000).index_interval_bytes(300);
    broker.create_topic("twice", 1, compacted.clone()).unwrap();
    let compacted = compacted.cleanup_policy(CleanupPolicy::Compact);
    broker.create_topic("packed", 1, compacted.clone()).unwrap();
    broker.create_topic("stamped", 1, compacted.message_timestamp_type(TimestampType::LogAppendTime)).unwrap();
    commit(&broker, 0);
    broker.close().unwrap();
    send_future_record(directory);
    for round in 0..ROUNDS {
        let broker = open(directory);
        for (topic, codec) in TOPICS.into_iter().flat_map(|topic| codecs().map(move |codec| (topic, codec))) {
            let config = ProducerConfig::new().compression_type(codec).batch_size(700).enable_idempotence(true);
            let producer = broker.producer(config).unwrap();
            for number in 0..150 {
                let key = format!("key {}", number * (number + round) % 41);
                let value = format!("value {number} of {round} ").repeat(number as usize % 4);
                let record = match number % 9 {
                    0 => ProducerRecord::tombstone(topic, &key),
                    1 if topic == "twice" => ProducerRecord::new(topic, &value),
                    _ => ProducerRecord::new(topic, &value).key(&key).header("h", Some("v")),
                };
                producer.send(record).unwrap().detach();
            }
            producer.close().unwrap();
        }
        for time in 0..COMMITS {
            commit(&broker, 10 * round + time);
        }
        assert!(broker.compact_now().unwrap().records_removed > 300);
        broker.close().unwrap();
    }
}

/// Sends a record with the largest timestamp in the log, in a batch that compaction will empty.
fn send_future_record(directory: &Path) {
    let broker = open(directory);
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let record = || ProducerRecord::new("twice", "v").key("key 0");
    let now = producer.send(record()).unwrap().wait().unwrap().timestamp;
    producer.send(record().timestamp(now + 600_000)).unwrap().wait().unwrap();
    producer.close().unwrap();
    broker.close().unwrap();
}

/// Commits an offset for every group.
fn commit(broker: &Broker, offset: i64) {
    for group in 0..GROUPS {
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id(format!("group-{group}"))).unwrap();
        let offset = OffsetAndMetadata::new(offset + group).with_metadata("m".repeat(4000));
        let offsets = TOPICS.map(|topic| (TopicPartition::new(topic, 0), offset.clone()));
        consumer.commit_sync_offsets(&offsets).unwrap();
    }
}

/// Returns group, topic, partition and offset of every commit that Kafka's coordinator reports.
fn committed(kafka: &KafkaBroker) -> BTreeSet<[String; 4]> {
    let tool = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";
    let arguments = [tool, "--bootstrap-server", &kafka.server(), "--describe", "--all-groups", "--offsets"];
    let output = script("run.sh", &arguments).unwrap();
    let fields = |row: &str| row.split_whitespace().take(4).map(str::to_owned).collect::<Vec<_>>().try_into().ok();
    text(&output).lines().filter(|row| row.starts_with("group-")).filter_map(fields).collect()
}

/// Returns the number of records that remain in the offsets topic.
fn commits_left(directory: &Path) -> i32 {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let logs = names.filter(|path| path.is_dir() && path.to_str().unwrap().contains("__consumer_offsets-"));
    logs.flat_map(|log| segments(&log).into_values().flatten()).map(|batch| batch.record_count).sum()
}

#[test]
fn kafka_reads_compacted_logs_and_compacts_identically() {
    let dir = tempfile::tempdir().unwrap();
    write_compacted(dir.path());
    let found = verify(dir.path()).unwrap();
    assert!(found.findings.is_empty(), "{found}");
    let commits = GROUPS * TOPICS.len() as i64 * ROUNDS * COMMITS;
    assert!(i64::from(commits_left(dir.path())) < commits / 3);
    let Some(output) = script("check.sh", &["--gaps", dir.path().to_str().unwrap()]) else { return };
    assert!(output.status.success(), "{}", text(&output));

    let kafka = KafkaBroker::new();
    let (logs, data, port) = (dir.path().to_str().unwrap(), kafka.path("data"), kafka.port.to_string());
    run("adopt.sh", &[logs, &data, &port]).and_then(|()| kafka.list()).unwrap();
    let broker = open(dir.path());
    assert!(compare(&broker, kafka.dir.path(), 1 << 20) > 1000);
    let last = 10 * (ROUNDS - 1) + COMMITS - 1;
    let expected = (0..GROUPS).flat_map(|group| {
        TOPICS.map(|topic| [format!("group-{group}"), topic.into(), "0".into(), (last + group).to_string()])
    });
    assert_eq!(committed(&kafka), expected.collect());

    compact_with_both(&kafka, &broker, dir.path());
    kafka.list().unwrap();
    assert!(compare(&broker, kafka.dir.path(), 1 << 20) > 200);
    for topic in TOPICS.map(|topic| format!("{topic}-0")) {
        compare_batches(&dir.path().join(&topic), &Path::new(&data).join("logs").join(&topic));
    }
}

/// Restarts Kafka's broker so that it recovers every segment and compacts all topics, and compacts `directory` with
/// thalweg.
fn compact_with_both(kafka: &KafkaBroker, broker: &Broker, directory: &Path) {
    let (data, port) = (kafka.path("data"), kafka.port.to_string());
    run("broker.sh", &["stop", &data]).unwrap();
    let logs = Path::new(&data).join("logs");
    for mark in [".kafka_cleanshutdown", "recovery-point-offset-checkpoint"] {
        fs::remove_file(logs.join(mark)).unwrap();
    }
    let policy = ["log.cleanup.policy=compact", "log.cleaner.min.cleanable.ratio=0"];
    let soon = ["log.cleaner.backoff.ms=50", "log.initial.task.delay.ms=100", "log.segment.delete.delay.ms=0"];
    run("broker.sh", &[&["start", &data, &port], &policy[..], &soon].concat()).unwrap();
    broker.alter_topic("twice", TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    assert!(broker.compact_now().unwrap().records_removed > 300);
    for topic in TOPICS {
        let active = *segments(&directory.join(format!("{topic}-0"))).keys().last().unwrap();
        await_cleaned(&logs, topic, active);
    }
}

/// Waits until Kafka's cleaner has reached the active segment of `topic`, whose base offset is `active`.
fn await_cleaned(logs: &Path, topic: &str, active: Offset) {
    for _ in 0..600 {
        let checkpoint = fs::read_to_string(logs.join("cleaner-offset-checkpoint")).unwrap_or_default();
        if checkpoint.lines().any(|line| line == format!("{topic} 0 {active}")) {
            return;
        }
        thread::sleep(Duration::from_millis(50));
    }
    panic!("Kafka did not compact {topic} in time");
}

/// Compares the two compacted copies of a partition, batch by batch.
///
/// Only thalweg keeps the header of a segment's last batch when that is emptied, to mark where the segment ends. That
/// header has no timestamp: if a segment's largest timestamp belongs to no record, Kafka's lookup finds nothing there
/// and does not search further.
fn compare_batches(thalweg: &Path, kafka: &Path) {
    // A delete horizon depends on when it was set.
    let fixed = |batch: Header| Header { horizon: batch.horizon.map(|_| 0), ..batch };
    let kafka: Vec<_> = segments(kafka).into_values().flatten().map(fixed).collect();
    let is_kafkas = |batch: &Header| kafka.iter().any(|other| other.base_offset == batch.base_offset);
    let mut batches = Vec::new();
    for mut segment in segments(thalweg).into_values() {
        if let Some(last) = segment.pop_if(|last| last.record_count == 0 && !is_kafkas(last)) {
            assert_eq!(last.max_timestamp, NO_TIMESTAMP);
        }
        batches.extend(segment.into_iter().map(fixed));
    }
    assert_eq!(batches, kafka, "{}", thalweg.display());
}

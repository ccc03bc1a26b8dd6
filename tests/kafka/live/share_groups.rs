//! Share group state that moves between Kafka and thalweg, in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use thalweg::queue::{AcknowledgeType, AcknowledgementMode, Deliveries, ShareConsumerConfig};
use thalweg::simulation::SimulatedDisk;
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Durability, Offset, OffsetReset, ProducerConfig, ProducerRecord, Severity,
    TopicConfig, TopicPartition, verify,
};

use super::{KafkaBroker, run, script, text};

/// Runs a Java program in `tests/kafka` and returns its output.
fn java(program: &str, arguments: &[&str]) -> Option<String> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka").join(program);
    let output = script("run.sh", &[&[program.to_str().unwrap()], arguments].concat())?;
    assert!(output.status.success(), "{arguments:?}: {}", text(&output));
    Some(String::from_utf8(output.stdout).unwrap())
}

fn fill(broker: &Broker, count: i64) {
    broker.create_topic("jobs", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    send(broker, 0..count);
}

fn send(broker: &Broker, numbers: std::ops::Range<i64>) {
    let values: Vec<_> = numbers.map(|number| number.to_string()).collect();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send_all(values.iter().map(|value| ProducerRecord::new("jobs", value))).unwrap().wait().unwrap();
}

fn config(group: &str) -> ShareConsumerConfig {
    ShareConsumerConfig::new().group_id(group).errors_deadletterqueue_topic_name("")
}

fn jobs(broker: &Broker, config: ShareConsumerConfig) -> Deliveries {
    let mut consumer = broker.share_consumer(config).unwrap();
    consumer.subscribe(&["jobs"]).unwrap();
    consumer.into_deliveries()
}

/// Formats offsets with their delivery count, as `ShareConsumers.java` prints them.
fn list(offsets: impl IntoIterator<Item = Offset>, count: i16) -> String {
    offsets.into_iter().map(|offset| format!("{offset}:{count}")).collect::<Vec<_>>().join(" ")
}

/// Calls `take` until Kafka's consumer has received the `expected` records, and compares the delivery count at which
/// each was first seen. The broker may spread them over several calls, by which time released records have a higher
/// count.
fn assert_taken(take: impl Fn() -> String, expected: &str) {
    let (mut first, mut found) = (BTreeMap::new(), String::new());
    for _ in 0..5 {
        for record in take().split_whitespace() {
            let (offset, _) = record.split_once(':').unwrap();
            first.entry(offset.parse::<Offset>().unwrap()).or_insert_with(|| record.to_owned());
        }
        found = first.values().cloned().collect::<Vec<_>>().join(" ");
        if found == expected {
            return;
        }
    }
    assert_eq!(found, expected);
}

#[test]
fn share_groups_migrate_from_kafka_to_thalweg_and_back() {
    let kafka = KafkaBroker::new();
    let (data, port, server) = (kafka.path("data"), kafka.port.to_string(), kafka.server());
    let start = ["start", &data, &port, "log.retention.ms=-1"];
    let consumers =
        |arguments: &[&str]| java("ShareConsumers.java", &[&[server.as_str()], arguments].concat()).unwrap();
    let Some(()) = run("broker.sh", &start) else { return };
    consumers(&["fill", "20"]);
    let ends = ["0=accept", "1=accept", "2=accept", "3=accept", "5=reject", "7=accept"];
    assert_taken(|| consumers(&[&["take", "mail"], &ends[..]].concat()), &list(0..20, 1));
    consumers(&["stay", "crew", "earliest"]);
    consumers(&["stay", "late", "latest"]); // acknowledges no record
    run("broker.sh", &["stop", &data]).unwrap();

    let logs = Path::new(&data).join("logs");
    let found = verify(&logs).unwrap();
    assert!(found.worst() < Some(Severity::Warning), "{found}");
    let broker = Broker::open(&logs).unwrap();
    let report = broker.recovery();
    assert!(report.is_whole() && report.ignored == ["__cluster_metadata-0"], "{report}");
    let mail = &broker.share_group("mail").unwrap().partitions[0];
    assert_eq!((mail.start, mail.end, mail.backlog), (4, 20, Some(14)));
    let pool = jobs(&broker, config("mail"));
    let held: Vec<_> = std::iter::from_fn(|| pool.try_take().unwrap()).collect();
    let counts: BTreeMap<_, _> = held.iter().map(|job| (job.offset(), job.delivery_count())).collect();
    assert!(counts.keys().copied().eq([4, 6].into_iter().chain(8..20)), "{counts:?}");
    assert!(counts.values().all(|count| (2..=5).contains(count)), "{counts:?}"); // above 2 if Kafka's client was slow
    for job in held {
        match job.offset() {
            4 | 6 | 10 => job.accept().wait().unwrap(),
            8 => job.reject("no such address").wait().unwrap(),
            _ => job.fail("the server is away").wait().unwrap(),
        }
    }
    drop(pool);
    let late = jobs(&broker, config("late").share_auto_offset_reset(AutoOffsetReset::Latest));
    assert!(late.try_take().unwrap().is_none(), "the group should start where its member's reset policy says");
    send(&broker, 20..21);
    late.take(Duration::from_secs(1)).unwrap().unwrap().fail("not yet").wait().unwrap();
    drop(late);
    broker.delete_group("crew").unwrap(); // one of its members never left
    broker.close().unwrap();

    run("broker.sh", &start).unwrap();
    let again: Vec<_> = [9].into_iter().chain(11..20).map(|offset| list([offset], counts[&offset] + 1)).collect();
    assert_eq!(consumers(&["drain", "mail", "11"]).trim(), again.join(" ") + " 20:1");
    assert_eq!(consumers(&["drain", "late", "1"]).trim(), "20:2");
    assert_eq!(consumers(&["drain", "crew", "21"]).trim(), list(0..21, 1)); // the deleted group starts over
}

#[test]
fn kafka_decodes_thalweg_share_group_state() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let settings = BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1);
    let broker = disk.open_broker(dir.path(), settings).unwrap();
    fill(&broker, 10);
    drop(jobs(&broker, config("gone")));
    broker.delete_group("gone").unwrap();
    broker.create_topic("full", 1, TopicConfig::new().max_message_bytes(10)).unwrap(); // too small for any dead letter
    let pool = jobs(&broker, config("mail").errors_deadletterqueue_topic_name("full"));
    let mut held: Vec<_> = (0..7).map(|_| pool.try_take().unwrap().unwrap()).collect();
    held.remove(4).reject("no such address").wait().unwrap();
    held.remove(3).fail("the server is away").wait().unwrap();
    for job in held.drain(1..3) {
        job.accept().wait().unwrap();
    }
    drop(jobs(&broker, config("again")));
    broker.reset_share_group_offsets("again", &[TopicPartition::new("jobs", 0)], OffsetReset::To(7)).unwrap();
    disk.kill(); // offsets 0, 5 and 6 are still acquired
    let Some(read) = java("ShareState.java", &[dir.path().to_str().unwrap()]) else { return };

    let states: BTreeSet<_> = read.lines().filter(|line| line.starts_with("state")).collect();
    let expected = ["state\tagain\t7\t0\t", "state\tmail\t0\t2\t0-0:0:1 1-2:2:1 3-3:0:1 4-4:3:1 5-6:0:1"];
    assert!(states.iter().eq(&expected), "{states:?}");
    // The simulated clock starts at the beginning of this second.
    let topic = read.split(r#""topicId":""#).nth(1).unwrap().split('"').next().unwrap();
    let read = read.replace(topic, "ID");
    let times: Vec<_> = read.split("Timestamp\":").skip(1).map(|rest| &rest[..13]).collect();
    assert!(times.iter().all(|time| time.starts_with("1700000000")), "{times:?}");
    let read = times.iter().fold(read.clone(), |read, time| read.replace(time, "NOW"));
    let state = |key_type: i32, group: &str, value: &str| {
        let key = format!(r#"{{"type":{key_type},"data":{{"groupId":"{group}","topicId":"ID","partition":0}}}}"#);
        format!("record\t__share_group_state-0\t{{\"key\":{key},\"value\":{value}}}")
    };
    let group = |key_type: i32, group: &str, value: &str| {
        let key = format!(r#"{{"type":{key_type},"data":{{"groupId":"{group}"}}}}"#);
        format!("record\t__consumer_offsets-0\t{{\"key\":{key},\"value\":{value}}}")
    };
    for line in [
        state(0, "gone", "null"),
        state(
            0,
            "mail",
            r#"{"version":0,"data":{"snapshotEpoch":1,"stateEpoch":0,"leaderEpoch":0,"startOffset":0,"deliveryCompleteCount":0,"createTimestamp":NOW,"writeTimestamp":NOW,"stateBatches":[]}}"#,
        ),
        state(
            1,
            "mail",
            r#"{"version":0,"data":{"snapshotEpoch":1,"leaderEpoch":0,"startOffset":0,"deliveryCompleteCount":0,"stateBatches":[{"firstOffset":4,"lastOffset":4,"deliveryState":3,"deliveryCount":1}]}}"#,
        ),
        state(
            0,
            "again",
            r#"{"version":0,"data":{"snapshotEpoch":2,"stateEpoch":1,"leaderEpoch":0,"startOffset":7,"deliveryCompleteCount":0,"createTimestamp":NOW,"writeTimestamp":NOW,"stateBatches":[]}}"#,
        ),
        group(11, "mail", r#"{"version":0,"data":{"epoch":1,"metadataHash":0}}"#),
        group(
            15,
            "mail",
            r#"{"version":0,"data":{"initializingTopics":[],"initializedTopics":[{"topicId":"ID","topicName":"jobs","partitions":[0]}],"deletingTopics":[]}}"#,
        ),
        group(11, "gone", "null"),
        group(15, "gone", "null"),
    ] {
        assert!(read.lines().any(|read| read == line), "{line}\n{read}");
    }
}

#[test]
fn kafka_decodes_share_state_that_spans_several_records() {
    check_share_state_in_several_records(false);
}

#[test]
fn kafka_decodes_share_state_whose_snapshot_a_crash_has_interrupted() {
    check_share_state_in_several_records(true);
}

fn check_share_state_in_several_records(is_killed: bool) {
    const COUNT: Offset = 25_000;
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let mut broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    fill(&broker, COUNT);
    let config = config("mail").max_poll_records(1000).share_partition_max_record_locks(COUNT as usize);
    let config = config.share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut consumers = Vec::new();
    for _ in 0..COUNT / 1000 {
        let mut consumer = broker.share_consumer(config.clone()).unwrap();
        consumer.subscribe(&["jobs"]).unwrap();
        let records = consumer.poll(Duration::ZERO).unwrap();
        for record in records.iter().filter(|record| record.offset() % 2 == 1) {
            consumer.acknowledge(&record, AcknowledgeType::Accept).unwrap();
        }
        consumer.commit_sync().unwrap();
        consumers.push(consumer); // keeps the other half acquired
    }
    if is_killed {
        drop(consumers); // the releases start a snapshot
        disk.kill_broker(broker);
        broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    }
    broker.close().unwrap();
    let Some(read) = java("ShareState.java", &[dir.path().to_str().unwrap()]) else { return };
    // The first record of a large snapshot has no ranges. They follow in updates.
    let snapshot = read.lines().rfind(|line| line.contains("stateEpoch")).unwrap();
    assert!(snapshot.contains(r#""stateBatches":[]"#) && !snapshot.contains(r#""snapshotEpoch":0,"#), "{snapshot}");
    let state = read.lines().last().unwrap();
    let (head, ranges) = state.rsplit_once('\t').unwrap();
    assert_eq!(head, format!("state\tmail\t0\t{}", COUNT / 2));
    let (mut next, mut done) = (0, 0);
    for range in ranges.split(' ') {
        let [offsets, state, _] = range.split(':').collect::<Vec<_>>()[..] else { panic!("{range}") };
        next += i64::from(!is_killed); // a close does not count the deliveries that it releases, so they need no range
        assert_eq!(offsets, format!("{next}-{next}"));
        assert_eq!(state, if next % 2 == 1 { "2" } else { "0" }, "{range}");
        done += i64::from(state == "2");
        next += 1;
    }
    assert_eq!((next, done), (COUNT, COUNT / 2));
}

/// The unit tests of the share record codecs use this fixture.
#[test]
fn share_state_record_fixture_matches_what_live_kafka_writes() {
    let Some(written) = java("ShareRecords.java", &[]) else { return };
    let kept = include_str!("../../fixtures/kafka-4.2.1-share-records.tsv");
    assert!(written.lines().eq(kept.lines()), "{written}");
}

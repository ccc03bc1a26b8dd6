//! Writes the directories that `data.rs` opens: `write OUT_DIR KAFKA_LOGS`, where `KAFKA_LOGS` has logs of Apache Kafka's.
//!
//! It is a program of the released version, and `write.sh` builds it with that.

#[path = "../kafka/compare.rs"]
pub(crate) mod compare;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, CleanupPolicy, CloseOptions, Compression, Consumer, ConsumerConfig,
    Durability, GroupMembershipOperation, GroupProtocol, IsolationLevel, Offset, OffsetAndMetadata, OnCorruption,
    ProducerConfig, ProducerRecord, Severity, TimestampType, TopicConfig, TopicPartition, verify,
};

/// When the first record was sent; each has a millisecond of its own.
const TIME: i64 = 1_700_000_000_000;

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// A process that writes beyond this position of a file is killed by the system, after the part that lies before.
const FILE_SIZE_MAX: u64 = 16_384;

const CHILD: &str = "append until killed";

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [first, second] = &arguments[..] else { panic!("write OUT_DIR KAFKA_LOGS") };
    if first == CHILD {
        return append_until_killed(Path::new(second));
    }
    let (out, kafka) = (Path::new(first), Path::new(second));
    let closed = out.join("closed");
    write(&closed, kafka);
    kill(&closed.join("data"), &out.join("killed"));
    interrupt(out);
}

/// A directory `data` in `out` that is closed in order, with lists of what is in it.
pub(crate) fn write(out: &Path, kafka: &Path) {
    let data = out.join("data");
    adopt(kafka, &data);
    let broker = open(&data);
    for topic in broker.topics().iter().filter(|topic| !topic.is_internal()) {
        broker.alter_topic(topic.name(), kept()).unwrap(); // Kafka's
    }
    codecs(&broker);
    segments(&broker);
    settings(&broker);
    groups(&broker);
    compacted(&broker);
    broker.close().unwrap();
    let verification = verify(&data).unwrap();
    assert!(verification.worst() <= Some(Severity::Note), "{verification}"); // Kafka's logs lack some small files
    list(&data, out);
}

/// Producers are remembered for ever, so that they still are when somebody tests with the directory. Nothing is compacted but
/// by call: a close in the middle of it would leave a file. What is kept back for a full disk is small.
pub(crate) fn open(dir: &Path) -> Broker {
    Broker::open_with(dir, config()).unwrap()
}

fn config() -> BrokerConfig {
    let config = BrokerConfig::new().offsets_topic_num_partitions(1).producer_id_expiration(Duration::MAX);
    config.log_cleaner_backoff(Duration::MAX).store_reserve_bytes(4096)
}

/// Topics stay as long as somebody tests with them.
fn kept() -> TopicConfig {
    TopicConfig::new().retention(None)
}

/// Kafka's logs take their place in a directory that nobody has open.
fn adopt(kafka: &Path, data: &Path) {
    fs::create_dir_all(data).unwrap();
    fs::write(data.join("meta.properties"), "version=1\nnode.id=1\n").unwrap();
    for entry in fs::read_dir(kafka).unwrap().map(|entry| entry.unwrap()) {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() {
            // The only partition that this directory has of it.
            let name = if name.starts_with("__consumer_offsets-") { "__consumer_offsets-0" } else { &name };
            copy(&entry.path(), &data.join(name));
        }
    }
}

/// A topic for each codec: batches of several records, with and without key, value and headers.
fn codecs(broker: &Broker) {
    for codec in CODECS.into_iter().filter(|codec| codec.is_supported()) {
        let topic = format!("codec-{codec}");
        broker.create_topic(&topic, 1, kept()).unwrap();
        let producer = broker.producer(ProducerConfig::new().compression_type(codec).linger(Duration::from_secs(3600)));
        let producer = producer.unwrap();
        for batch in 0..3 {
            let value = format!("batch {batch}, in {codec} ").repeat(4);
            let records = (0..4).map(|number| {
                let record = match number {
                    0 => ProducerRecord::new(&topic, &value),
                    1 => ProducerRecord::tombstone(&topic, "only a key"),
                    2 => ProducerRecord::new(&topic, "").key("").header("empty", Some("")).header("null", None::<&str>),
                    _ => ProducerRecord::new(&topic, &[0, 0xff, b'\n'])
                        .key("k")
                        .header("a", Some("1"))
                        .header("a", Some("2")),
                };
                record.partition(0).timestamp(TIME + batch * 10 + number)
            });
            producer.send_all(records).unwrap().wait().unwrap();
        }
        producer.close().unwrap();
    }
}

/// Several segments, whose first records are deleted up to the middle of one of them; a second partition without records.
fn segments(broker: &Broker) {
    let config = kept().internal_segment_bytes(700).index_interval_bytes(100);
    broker.create_topic("segments", 2, config).unwrap();
    send(broker, "segments", 40, |number| number);
    let partition = broker.partition(&TopicPartition::new("segments", 0)).unwrap();
    assert_eq!(partition.delete_records(13).unwrap(), 13);
}

/// A topic that has hardly a setting's default.
fn settings(broker: &Broker) {
    let config = TopicConfig::new()
        .segment_bytes(2 << 20)
        .segment_age(Duration::from_secs(3 * 3600))
        .segment_jitter(Duration::from_millis(7))
        .segment_roll_timer(true)
        .index_interval_bytes(17)
        .max_message_bytes(70_000)
        .compression_type(Compression::Gzip)
        .compression_gzip_level(4)
        .compression_lz4_level(5)
        .compression_zstd_level(6)
        .message_timestamp_type(TimestampType::LogAppendTime)
        .message_timestamp_before_max(Duration::from_secs(1_000_000 * 3600))
        .message_timestamp_after_max(Duration::from_secs(2 * 3600))
        .cleanup_policy(CleanupPolicy::CompactAndDelete)
        .retention(None)
        .retention_bytes(Some(1 << 30))
        .delete_retention(Duration::from_secs(5 * 3600))
        .min_cleanable_dirty_ratio(0.25)
        .min_compaction_lag(Duration::from_secs(8))
        .max_compaction_lag(Duration::from_secs(9 * 3600))
        .on_corruption(OnCorruption::Quarantine)
        .durability(Durability::Interval)
        .flush_interval(Duration::from_millis(300))
        .flush_messages(99);
    broker.create_topic("settings", 1, config).unwrap();
    send(broker, "settings", 5, |number| number);
}

/// Old values and tombstones are gone from its beginning, and there are some again at its end.
fn compacted(broker: &Broker) {
    let config = kept().internal_segment_bytes(700).cleanup_policy(CleanupPolicy::Compact);
    let config = config.min_cleanable_dirty_ratio(0.0).delete_retention(Duration::ZERO);
    broker.create_topic("keys", 1, config).unwrap();
    let seldom_or_often = |number| if number % 7 == 0 { 100 + number } else { number % 5 };
    for _ in 0..2 {
        send(broker, "keys", 50, seldom_or_often);
        broker.compact_now().unwrap();
        thread::sleep(Duration::from_millis(5)); // tombstones have had their time
    }
    send(broker, "keys", 8, |number| number % 3);
}

/// Records one by one, every fifth of them without a value.
fn send(broker: &Broker, topic: &str, count: i64, key: impl Fn(i64) -> i64) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..count {
        let (key, value) = (format!("key {}", key(number)), format!("{topic}, value {number}"));
        let record = if number % 5 == 4 {
            ProducerRecord::tombstone(topic, &key)
        } else {
            ProducerRecord::new(topic, &value).key(&key)
        };
        producer.send(record.partition(0).timestamp(TIME + number)).unwrap().wait().unwrap();
    }
}

/// Groups of both protocols: one whose member left, and one whose static member may come back.
fn groups(broker: &Broker) {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        for is_static in [false, true] {
            let mut consumer = member(broker, protocol, is_static);
            join(&mut consumer);
            let offset = 3 + Offset::from(is_static);
            let with_metadata = OffsetAndMetadata::new(offset).with_leader_epoch(0).with_metadata("what it says");
            let partitions = [TopicPartition::new("codec-none", 0), TopicPartition::new("segments", 0)];
            consumer
                .commit_sync_offsets(&[(partitions[0].clone(), with_metadata), (partitions[1].clone(), 20.into())])
                .unwrap();
            let stays =
                if is_static { GroupMembershipOperation::RemainInGroup } else { GroupMembershipOperation::LeaveGroup };
            consumer.close_with(CloseOptions::new().membership(stays)).unwrap();
        }
    }
}

/// A consumer that joins with its first poll.
pub(crate) fn member(broker: &Broker, protocol: GroupProtocol, is_static: bool) -> Consumer {
    let group = format!("{}{}", protocol.name(), if is_static { "-static" } else { "" });
    let config = ConsumerConfig::new().group_id(group).group_protocol(protocol).enable_auto_commit(false);
    let config = config.auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(if is_static { config.group_instance_id("one") } else { config }).unwrap();
    consumer.subscribe(&["codec-none", "segments"]).unwrap();
    consumer
}

fn join(consumer: &mut Consumer) {
    while consumer.assignment().is_empty() {
        consumer.poll(Duration::from_millis(10)).unwrap();
    }
}

/// Has a process killed that appends to a copy of `closed`, in the middle of a write.
fn kill(closed: &Path, out: &Path) {
    let data = out.join("data");
    copy(closed, &data);
    let mut child = Command::new("prlimit");
    child.arg(format!("--fsize={FILE_SIZE_MAX}")).arg(std::env::current_exe().unwrap()).arg(CHILD).arg(&data);
    let status = child.status().unwrap();
    assert!(status.code().is_none(), "{status}"); // a signal
    list_copy(out);
}

/// As [`list`], of what opens in `out`, which stays as it is.
fn list_copy(out: &Path) {
    let recovered = out.join("recovered");
    copy(&out.join("data"), &recovered);
    list(&recovered, out);
    fs::remove_dir_all(&recovered).unwrap();
}

/// What is there when a process ends at the worst moment of a compaction, whose result has not got its name yet and is the
/// only copy, and of the deletion of a topic.
fn interrupt(out: &Path) {
    let (disk, data) = (SimulatedDisk::new(), out.join("simulated"));
    let broker = disk.open_broker(&data, config()).unwrap();
    broker.create_topic("deleted", 1, kept()).unwrap();
    send(&broker, "deleted", 5, |number| number);
    let config = kept().internal_segment_bytes(700).cleanup_policy(CleanupPolicy::Compact);
    broker.create_topic("keys", 1, config.min_cleanable_dirty_ratio(0.0)).unwrap();
    send(&broker, "keys", 30, |number| number % 7);
    broker.compact_now().unwrap();
    broker.delete_topic("deleted").unwrap();
    for (name, after) in [("compacting", SyncPoint::ReplacementStep), ("deleting", SyncPoint::PartitionRenamed)] {
        let at = disk.history().iter().position(|operation| operation.point == Some(after)).unwrap() + 1;
        let mut left = disk.cut(&Cut { at, survival: Survival::Everything, seed: 0 });
        assert!(left.write(&data, out.join(name).join("data")).unwrap());
        list_copy(&out.join(name));
    }
    drop(broker);
    fs::remove_dir_all(data).unwrap();
}

/// Everything that a process can be at: members in groups, a segment with room, records that are acknowledged, and one that
/// never is.
fn append_until_killed(data: &Path) {
    let broker = open(data);
    let mut members =
        [GroupProtocol::Classic, GroupProtocol::Consumer].map(|protocol| member(&broker, protocol, false));
    members.iter_mut().for_each(join);
    broker.create_topic("room", 1, kept().internal_segment_bytes(2000).preallocate(true)).unwrap();
    broker.create_topic("torn", 1, kept()).unwrap();
    for topic in ["room", "torn", "codec-gzip", "keys", "segments"] {
        send(&broker, topic, 6, |number| number);
    }
    let long = "never acknowledged ".repeat(FILE_SIZE_MAX as usize / 19);
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let sent = producer.send(ProducerRecord::new("torn", &long).partition(0).timestamp(TIME)).unwrap().wait();
    panic!("it goes on after a write that cannot be: {sent:?}");
}

/// Writes what the version that this is built with finds in `data`: records, topics and groups, and what recovery cut off.
fn list(data: &Path, out: &Path) {
    let broker = open(data);
    let (mut ends, mut topics, mut groups, mut cuts) = (String::new(), String::new(), String::new(), String::new());
    let mut records = [String::new(), String::new()];
    for topic in broker.topics() {
        let id: String = topic.id().iter().map(|byte| format!("{byte:02x}")).collect();
        write!(topics, "{}\t{id}\t{}", topic.name(), topic.partitions()).unwrap();
        topic.config().to_properties().iter().for_each(|(key, value)| write!(topics, "\t{key}={value}").unwrap());
        topics.push('\n');
        for number in (0..topic.partitions()).filter(|_| !topic.is_internal()) {
            let name = TopicPartition::new(topic.name(), number);
            let partition = broker.partition(&name).unwrap();
            let (start, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
            assert_eq!(end, partition.log_end().unwrap());
            for (level, records) in
                [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted].into_iter().zip(&mut records)
            {
                writeln!(ends, "{}\t{}\t{number}\t{start}\t{end}", level.name(), topic.name()).unwrap();
                let rows = match compare::read(&broker, &name, level, start, 1 << 20) {
                    Err(error) if compare::is_codec_left_out(&error) => continue,
                    rows => rows.unwrap(),
                };
                rows.iter().for_each(|(_, row)| writeln!(records, "{row}").unwrap());
            }
        }
    }
    for listing in broker.groups() {
        for committed in broker.group(&listing.group).unwrap().offsets {
            let Some(offset) = committed.committed else { continue };
            let epoch = offset.leader_epoch().unwrap_or(-1);
            let (group, partition) = (&listing.group, &committed.partition);
            writeln!(groups, "{group}\t{partition}\t{}\t{epoch}\t{}", offset.offset(), offset.metadata()).unwrap();
        }
    }
    for partition in &broker.recovery().partitions {
        if let Some(cut) = &partition.cut {
            writeln!(cuts, "{}\t{}\t{}\t{}", partition.partition, cut.file_pos, cut.bytes, cut.log_end).unwrap();
        }
    }
    broker.close().unwrap();
    let [uncommitted, committed] = records;
    for (name, text) in [
        ("ends", ends),
        ("read_uncommitted", uncommitted),
        ("read_committed", committed),
        ("topics", topics),
        ("groups", groups),
        ("cuts", cuts),
    ] {
        fs::write(out.join(name).with_extension("tsv"), text).unwrap();
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else if entry.path().is_file() {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

//! Reading logs that Apache Kafka wrote. `tests/fixtures/kafka-*/HOW.md` describes the fixtures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::queue::ShareConsumerConfig;
use thalweg::{
    AutoOffsetReset, Broker, Compression, ConsumerConfig, ErrorKind, ReadOnlyBroker, Record, TopicDescription,
    TopicPartition, verify,
};

/// The partition count of Kafka's `__consumer_offsets`. The fixture contains only the partitions with records.
const OFFSETS_PARTITIONS: i32 = 50;

/// The offsets partition of group `billing`.
const BILLING: i32 = 9;

/// Offset, key, value, timestamp and headers, as in the listing of the records that were sent.
type Row = (i64, Option<Vec<u8>>, Option<Vec<u8>>, i64, String);

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1")
}

/// Copies the fixture into a new data directory.
fn copy() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("meta.properties"), "version=1\nnode.id=1\n").unwrap();
    for entry in fs::read_dir(fixture()).unwrap().map(|entry| entry.unwrap()) {
        if entry.file_type().unwrap().is_dir() {
            let to = dir.path().join(entry.file_name());
            fs::create_dir(&to).unwrap();
            for file in fs::read_dir(entry.path()).unwrap().map(|file| file.unwrap()) {
                fs::copy(file.path(), to.join(file.file_name())).unwrap();
            }
        }
    }
    for number in 0..OFFSETS_PARTITIONS {
        fs::create_dir_all(dir.path().join(format!("__consumer_offsets-{number}"))).unwrap();
    }
    dir
}

/// Returns the rows of a listing, split at tabs, without its header line.
fn rows(file: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(fixture().join(file)).unwrap();
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect()
}

/// Reverses the listing's escapes: `\N` is null, and `\xHH` is a byte.
fn unescape(text: &str) -> Option<Vec<u8>> {
    if text == "\\N" {
        return None;
    }
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((first, tail)) = rest.split_first() {
        rest = tail;
        match (first, tail) {
            (b'\\', [b'x', high, low, after @ ..]) => {
                bytes.push(u8::from_str_radix(std::str::from_utf8(&[*high, *low]).unwrap(), 16).unwrap());
                rest = after;
            }
            (b'\\', [b'\\', after @ ..]) => {
                bytes.push(b'\\');
                rest = after;
            }
            _ => bytes.push(*first),
        }
    }
    Some(bytes)
}

fn escape(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b' '..=b'~' if !b"\\,=".contains(byte) => char::from(*byte).to_string(),
        b'\\' => "\\\\".to_owned(),
        _ => format!("\\x{byte:02x}"),
    };
    bytes.iter().map(escape).collect()
}

fn expected() -> BTreeMap<TopicPartition, Vec<Row>> {
    let mut expected: BTreeMap<_, Vec<Row>> = BTreeMap::new();
    for row in rows("records.tsv") {
        let [topic, partition, offset, key, value, timestamp, headers, _] = &row[..] else { panic!("{row:?}") };
        let partition = TopicPartition::new(topic.as_str(), partition.parse().unwrap());
        expected.entry(partition).or_default().push((
            offset.parse().unwrap(),
            unescape(key),
            unescape(value),
            timestamp.parse().unwrap(),
            headers.clone(),
        ));
    }
    expected
}

fn row_of(record: Record<'_>) -> Row {
    let value = |value: Option<&[u8]>| value.map_or("\\N".to_owned(), escape);
    let headers: Vec<_> =
        record.headers().map(|header| format!("{}={}", escape(header.key_bytes()), value(header.value()))).collect();
    let headers = if headers.is_empty() { "-".to_owned() } else { headers.join(",") };
    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
    (record.offset(), owned(record.key()), owned(record.value()), record.timestamp(), headers)
}

#[test]
fn kafka_records_are_read_and_control_records_skipped() {
    let dir = copy();
    for open in ["copied", "after a clean close"] {
        let broker = Broker::open(dir.path()).unwrap();
        assert!(broker.recovery().failed.is_empty(), "{open}: {}", broker.recovery());
        assert_eq!(broker.recovery().cut_bytes(), 0);
        let mut compared = 0;
        for (name, expected) in expected() {
            let partition = broker.partition(&name).unwrap();
            let mut read = Vec::new();
            let mut offset = partition.log_start().unwrap();
            while offset < partition.high_watermark().unwrap() {
                let records = match partition.fetch(offset, &Default::default()).unwrap().decode(true) {
                    Ok(records) => records,
                    Err(error) => {
                        assert!(matches!(error.kind(), ErrorKind::UnsupportedCompression { .. }), "{error}");
                        assert!(name.topic().contains("zstd") && !Compression::Zstd.is_supported(), "{error}");
                        read.clone_from(&expected);
                        break;
                    }
                };
                read.extend(records.iter().map(row_of));
                offset = records.next_offset();
            }
            assert_eq!(read, expected, "{open}: {name}");
            compared += read.len();
        }
        assert!(compared > 350);
        broker.close().unwrap();
    }
}

#[test]
fn kafka_committed_offsets_are_loaded() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    let rows = rows("committed.tsv");
    assert_eq!(rows.len(), 8);
    for row in rows {
        let [group, topic, partition, offset, epoch, metadata] = &row[..] else { panic!("{row:?}") };
        let consumer = broker.consumer(ConsumerConfig::new().group_id(group.as_str())).unwrap();
        let partition = TopicPartition::new(topic.as_str(), partition.parse().unwrap());
        let committed = consumer.committed(&[partition]).unwrap()[0].1.clone().unwrap();
        assert_eq!(committed.offset().to_string(), *offset, "{row:?}");
        assert_eq!(committed.leader_epoch().unwrap_or(-1).to_string(), *epoch);
        let expected = if metadata == "-" { Vec::new() } else { unescape(metadata).unwrap() };
        assert_eq!(committed.metadata().as_bytes(), expected);
    }
}

#[test]
fn deleting_kafka_group_writes_metadata_tombstone() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    let groups: BTreeSet<String> = rows("committed.tsv").into_iter().map(|row| row[0].clone()).collect();
    for group in &groups {
        broker.delete_group(group).unwrap();
    }
    // The last record of a deleted classic group is a tombstone for its metadata.
    let partition = broker.partition(&TopicPartition::new("__consumer_offsets", BILLING)).unwrap();
    let records = partition.fetch(partition.high_watermark().unwrap() - 1, &Default::default()).unwrap();
    let records = records.decode(true).unwrap();
    let last = records.iter().last().unwrap();
    assert_eq!((last.key(), last.value()), (Some(&b"\0\x02\0\x07billing"[..]), None));
    broker.close().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    for group in &groups {
        let error = broker.delete_group(group).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }), "{error}");
    }
}

/// Copies the complete directory that a Kafka broker left after a clean shutdown. It has deleted records, groups of
/// both protocols, a share group, and an offsets topic with three partitions.
fn directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1-directory"), dir.path());
    dir
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn log_starts(broker: &Broker) -> [i64; 2] {
    [0, 1].map(|number| broker.partition(&TopicPartition::new("orders", number)).unwrap().log_start().unwrap())
}

#[test]
fn kafka_directory_opens_with_its_log_starts_and_offsets() {
    for is_clean in [true, false] {
        let dir = directory();
        if !is_clean {
            fs::remove_file(dir.path().join(".kafka_cleanshutdown")).unwrap();
        }
        for open in ["first", "second"] {
            let broker = Broker::open(dir.path()).unwrap();
            let report = broker.recovery();
            assert!(
                report.is_whole() && report.cut_bytes() == 0 && report.damaged_files.is_empty(),
                "{open}: {report}"
            );
            assert_eq!(report.ignored, ["__cluster_metadata-0"], "{open}: {report}");
            assert_eq!(log_starts(&broker), [2, 1], "deleted records stay deleted");
            let names: Vec<_> =
                broker.topics().iter().map(|topic| (topic.name().to_owned(), topic.partitions())).collect();
            let expected = [("__consumer_offsets", 3), ("__share_group_state", 1), ("orders", 2)];
            assert_eq!(names, expected.map(|(name, partitions)| (name.to_owned(), partitions)));
            // A state update has the same key as the previous one, so compaction would lose updates.
            let state = broker.topic("__share_group_state").unwrap();
            let settings: BTreeMap<_, _> = state.config().to_properties().into_iter().collect();
            assert_eq!((&*settings["cleanup.policy"], &*settings["retention.ms"]), ("delete", "-1"));
            for group in ["classic", "modern"] {
                let consumer = broker.consumer(ConsumerConfig::new().group_id(group)).unwrap();
                for number in [0, 1] {
                    let partition = TopicPartition::new("orders", number);
                    let end = broker.partition(&partition).unwrap().log_end().unwrap();
                    let committed = consumer.committed(&[partition]).unwrap()[0].1.clone().unwrap();
                    assert_eq!(committed.offset(), end, "{group} has consumed everything");
                }
            }
            broker.close().unwrap();
        }
    }
}

#[test]
fn kafka_directory_is_readable_without_conversion() {
    let dir = directory();
    let reader = ReadOnlyBroker::open(dir.path()).unwrap();
    let describe = |topics: Vec<TopicDescription>| {
        let describe = |topic: &TopicDescription| (topic.name().to_owned(), topic.id(), topic.partitions());
        topics.iter().map(describe).collect::<Vec<_>>()
    };
    let topics = describe(reader.topics().unwrap());
    let groups = reader.groups().unwrap();
    let names: Vec<_> = groups.iter().map(|group| (&*group.group, &*group.protocol_type)).collect();
    assert_eq!(names, [("classic", "consumer"), ("modern", "consumer"), ("shared", "share")]);
    let group = |name| reader.group(name).unwrap();
    let [classic, modern] = ["classic", "modern"].map(group);
    for group in [&classic, &modern] {
        let found: Vec<_> = group.offsets.iter().map(|offset| (offset.start, offset.lag())).collect();
        assert_eq!(found, [(Some(2), Some(0)), (Some(1), Some(0))], "{group}");
    }
    let shared = reader.share_group("shared").unwrap();
    assert_eq!(shared.partitions, [], "the group's member has acquired no record");
    assert!(fs::read_dir(dir.path()).unwrap().all(|entry| entry.unwrap().path().extension() != Some("topic".as_ref())));

    let broker = Broker::open(dir.path()).unwrap();
    assert_eq!(describe(broker.topics()), topics);
    assert_eq!([classic, modern], ["classic", "modern"].map(|name| broker.group(name).unwrap()));
}

#[test]
fn read_only_broker_reads_kafka_groups() {
    let dir = copy();
    let reader = ReadOnlyBroker::open(dir.path()).unwrap();
    for row in rows("committed.tsv") {
        let [group, topic, partition, offset, ..] = &row[..] else { panic!("{row:?}") };
        let partition = TopicPartition::new(topic.as_str(), partition.parse().unwrap());
        let offsets = reader.group(group).unwrap().offsets;
        let found = offsets.iter().find(|found| found.partition == partition).unwrap();
        assert_eq!(found.committed.as_ref().unwrap().offset().to_string(), *offset, "{row:?}");
    }
}

/// The group's member acquired no record, so Kafka stored no start offset.
#[test]
fn imported_share_group_without_start_offset_uses_auto_offset_reset() {
    for (reset, expected) in [(AutoOffsetReset::Earliest, 7), (AutoOffsetReset::Latest, 0)] {
        let dir = directory();
        let found = verify(dir.path()).unwrap();
        assert!(found.to_string().contains("__share_group_state-0"), "{found}");
        let broker = Broker::open(dir.path()).unwrap();
        let mut other = broker.consumer(ConsumerConfig::new().group_id("shared")).unwrap();
        other.subscribe(&["orders"]).unwrap();
        let error = other.poll(Duration::from_secs(1)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InconsistentGroupProtocol { .. }), "{error}");
        let config = ShareConsumerConfig::new().group_id("shared").share_auto_offset_reset(reset);
        let mut consumer = broker.share_consumer(config).unwrap();
        consumer.subscribe(&["orders"]).unwrap();
        let pool = consumer.into_deliveries();
        let taken: Vec<_> = std::iter::from_fn(|| pool.try_take().unwrap()).collect();
        assert_eq!(taken.len(), expected, "{reset:?}");
    }
}

/// Data below Kafka's recovery point is not truncated silently, and a corrupt checkpoint is reported.
#[test]
fn kafka_checkpoints_are_trusted_unless_corrupt() {
    let dir = directory();
    let log = dir.path().join("orders-0/00000000000000000000.log");
    let content = fs::read(&log).unwrap();
    fs::write(&log, &content[..content.len() - 1]).unwrap();
    for open in ["first", "second"] {
        let broker = Broker::open(dir.path()).unwrap();
        let report = broker.recovery();
        assert!(report.partitions.iter().any(|partition| partition.damage.is_some()), "{open}: {report}");
        assert_eq!(log_starts(&broker), [2, 1], "{open}");
        broker.close().unwrap();
    }

    let dir = directory();
    fs::write(dir.path().join("log-start-offset-checkpoint"), "0\n2\norders 0 2\n").unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    assert!(
        broker.recovery().to_string().contains("log-start-offset-checkpoint: the file has 1 entries"),
        "{}",
        broker.recovery()
    );
    assert_eq!(log_starts(&broker), [0, 0]);
}

//! Directories that the released version wrote, opened by this one: `tests/fixtures/thalweg-ddf2e0a/HOW.md` says what is in
//! them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg::{
    Acks, Broker, Compression, FetchOptions, GroupProtocol, IsolationLevel, Offset, Partition, ProducerConfig,
    ProducerRecord, ReadOnlyBroker, Result, Severity, TopicPartition, verify,
};

use crate::archive::Archive;
use crate::write::compare::{is_codec_left_out, listed, read_partition};
use crate::write::{self, open};

/// One was closed in order; a process that wrote to the other was killed.
const DIRECTORIES: [&str; 2] = ["closed", "killed"];

fn archive(name: &str) -> Archive<'_> {
    Archive { commit: "ddf2e0a", name }
}

/// Returns a directory with the lists that `listed` reads.
fn lists(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for list in ["ends.tsv", "read_committed.tsv", "read_uncommitted.tsv"] {
        fs::write(dir.path().join(list), archive(name).read(list)).unwrap();
    }
    dir
}

/// The lines of a list, split at tabs.
fn rows(name: &str, list: &str) -> Vec<Vec<String>> {
    let text = archive(name).read(list);
    text.lines().map(|line| line.split('\t').map(str::to_owned).collect()).collect()
}

/// Every record, log start and log end, at both isolation levels.
fn assert_records(name: &str, partition: impl Fn(&TopicPartition) -> Result<Arc<Partition>>) {
    for (topic_partition, listed) in listed(lists(name).path()) {
        let partition = partition(&topic_partition).unwrap();
        let ends = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
        assert_eq!(ends, (listed.log_start, listed.high_watermark), "{name}: {topic_partition}");
        for level in [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted] {
            match read_partition(&partition, level, listed.log_start, 1 << 20) {
                Ok(rows) => assert_eq!(rows, listed.expected(level), "{name}: {topic_partition}, {level:?}"),
                Err(error) => assert!(is_codec_left_out(&error), "{name}: {error}"),
            }
        }
    }
}

/// Topics with their ids and settings, and what groups have committed.
fn assert_topics_and_groups(name: &str, broker: &Broker) {
    for row in rows(name, "topics.tsv") {
        let topic = broker.topic(&row[0]).unwrap();
        let id: String = topic.id().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((id, topic.partitions().to_string()), (row[1].clone(), row[2].clone()), "{name}: {}", row[0]);
        let settings: Vec<_> =
            topic.config().to_properties().iter().map(|(key, value)| format!("{key}={value}")).collect();
        for setting in &row[3..] {
            assert!(settings.contains(setting), "{name}: {} had {setting}, and now {settings:?}", row[0]);
        }
    }
    assert_eq!(committed(broker), rows(name, "groups.tsv"), "{name}");
}

/// Group, partition, offset, leader epoch and metadata of all that is committed.
fn committed(broker: &Broker) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for group in broker.groups().into_iter().map(|listing| listing.group) {
        for of_group in broker.group(&group).unwrap().offsets {
            let Some(offset) = of_group.committed else { continue };
            let epoch = offset.leader_epoch().unwrap_or(-1).to_string();
            let (partition, metadata) = (of_group.partition.to_string(), offset.metadata().to_owned());
            rows.push(vec![group.clone(), partition, offset.offset().to_string(), epoch, metadata]);
        }
    }
    rows
}

#[test]
fn the_fixture_has_what_it_is_for() {
    for name in DIRECTORIES {
        let (listed, dir) = (listed(lists(name).path()), archive(name).data());
        let of = |topic: &str| &listed[&TopicPartition::new(topic, 0)];
        let gaps = |topic: &str| of(topic).uncommitted.windows(2).filter(|pair| pair[0].0 + 1 < pair[1].0).count();
        assert!(gaps("keys") > 3 && of("keys").uncommitted.iter().any(|(_, row)| row.contains("\t\\N\t")), "compacted");
        assert!(listed.values().map(|listed| listed.uncommitted.len() + listed.committed.len()).sum::<usize>() > 500);
        assert!(of("mixed").committed.len() < of("mixed").uncommitted.len(), "transactions");
        let segments = fs::read_dir(dir.path().join("segments-0")).unwrap();
        let segments =
            segments.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|end| end == "log"));
        assert!(segments.count() > 3);
        assert_eq!(of("segments").log_start, 13);
        let is_clean = dir.path().join(".kafka_cleanshutdown").exists();
        assert_eq!((is_clean, rows(name, "cuts.tsv").is_empty()), (name == "closed", name == "closed"));
    }
}

/// What a kill left is cut off as the released version did it, and nothing else is missing or reported.
#[test]
fn all_of_it_is_there() {
    for name in DIRECTORIES {
        let dir = archive(name).data();
        let broker = open(dir.path());
        let report = broker.recovery();
        assert_eq!((report.created, report.clean), (false, name == "closed"), "{name}: {report}");
        let changed = [&report.removed, &report.adopted, &report.ignored].map(Vec::len);
        assert_eq!((report.failed.len(), report.clamped_offsets, changed), (0, 0, [0; 3]), "{name}: {report}");
        let mut cuts = Vec::new();
        for partition in &report.partitions {
            assert!(partition.damage.is_none() && partition.moved_start.is_none(), "{name}: {partition:?}");
            if let Some(cut) = &partition.cut {
                let numbers = [cut.file_pos.to_string(), cut.bytes.to_string(), cut.log_end.to_string()];
                cuts.push([vec![partition.partition.to_string()], numbers.to_vec()].concat());
            }
        }
        assert_eq!(cuts, rows(name, "cuts.tsv"), "{name}: {report}");
        assert_records(name, |partition| broker.partition(partition));
        assert_topics_and_groups(name, &broker);
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.clean && verification.worst() <= Some(Severity::Note), "{name}: {verification}");
        let broker = open(dir.path());
        assert!(broker.recovery().clean && broker.recovery().is_whole(), "{name}: {}", broker.recovery());
        assert_records(name, |partition| broker.partition(partition));
        assert_topics_and_groups(name, &broker);
    }
}

#[test]
fn readers_in_another_process_see_the_same() {
    for name in DIRECTORIES {
        let dir = archive(name).data();
        let broker = ReadOnlyBroker::open(dir.path()).unwrap();
        assert_records(name, |partition| broker.partition(partition));
    }
}

#[test]
fn groups_go_on_where_they_were() {
    for name in DIRECTORIES {
        let dir = archive(name).data();
        let broker = open(dir.path());
        for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
            for is_static in [false, true] {
                let mut consumer = write::member(&broker, protocol, is_static);
                let mut first = BTreeMap::new();
                while first.len() < 2 {
                    for record in consumer.poll(Duration::from_secs(1)).unwrap().iter() {
                        first.entry(record.topic().to_owned()).or_insert(record.offset());
                    }
                }
                let committed = [("codec-none", 3 + Offset::from(is_static)), ("segments", 20)];
                let committed = committed.map(|(topic, offset)| (topic.to_owned(), offset));
                assert_eq!(first, BTreeMap::from(committed), "{name}: {protocol:?}, static: {is_static}");
                consumer.seek_to_end(&consumer.assignment()).unwrap();
                consumer.commit_sync().unwrap();
                consumer.close().unwrap();
            }
        }
    }
}

/// The last batch of a producer, sent once more as by one that got no answer.
#[test]
fn producers_are_remembered() {
    for name in DIRECTORIES {
        let dir = archive(name).data();
        let broker = open(dir.path());
        for topic in ["codec-none", "codec-gzip", "codec-snappy", "codec-lz4", "codec-zstd", "segments", "keys"] {
            let partition = broker.partition(&TopicPartition::new(topic, 0)).unwrap();
            let end = partition.high_watermark().unwrap();
            let last = partition.fetch(end - 1, &FetchOptions::new()).unwrap();
            let mut batch = last.slices().next().unwrap().to_vec();
            batch[..8].fill(0); // the base offset, which a producer does not know
            match partition.append_batch(&batch, Acks::All) {
                Ok(again) => assert!(again.is_duplicate && again.last_offset == end - 1, "{name}: {topic}, {again:?}"),
                Err(error) => assert!(is_codec_left_out(&error), "{name}: {error}"),
            }
            assert_eq!(partition.log_end().unwrap(), end, "{name}: {topic}");
        }
    }
}

/// A process was killed between two steps: of a compaction, whose result is the only copy and has not got its name yet, and
/// of the deletion of a topic.
#[test]
fn what_was_begun_is_finished() {
    for name in ["compacting", "deleting"] {
        let dir = archive(name).data();
        let broker = open(dir.path());
        assert!(broker.recovery().is_whole(), "{name}: {}", broker.recovery());
        assert_records(name, |partition| broker.partition(partition));
        assert_topics_and_groups(name, &broker);
        assert_eq!(broker.topics().len(), rows(name, "topics.tsv").len(), "{name}");
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.clean && verification.worst() <= Some(Severity::Note), "{name}: {verification}");
    }
}

/// Every log takes records, is compacted if it is to be, and has both old and new ones when it is opened again.
#[test]
fn work_goes_on_in_it() {
    for name in DIRECTORIES {
        let dir = archive(name).data();
        let broker = open(dir.path());
        let before = last_values(&broker);
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let mut ends = BTreeMap::new();
        for (partition, listed) in listed(lists(name).path()) {
            for number in 0..5 {
                let value = format!("new {number}");
                let record = ProducerRecord::new(partition.topic(), &value).partition(partition.partition()).key("new");
                let sent = producer.send(record).unwrap().wait().unwrap();
                assert_eq!(sent.offset, listed.high_watermark + number, "{name}: {partition}");
            }
            ends.insert(partition, listed.high_watermark + 5);
        }
        producer.close().unwrap();
        broker.compact_now().unwrap();
        broker.close().unwrap();
        let broker = open(dir.path());
        assert!(broker.recovery().clean && broker.recovery().is_whole(), "{name}: {}", broker.recovery());
        for (partition, end) in ends {
            assert_eq!(broker.partition(&partition).unwrap().high_watermark().unwrap(), end, "{name}: {partition}");
        }
        let mut after = last_values(&broker);
        assert_eq!(after.remove("new").as_deref(), Some("new 4"), "{name}");
        assert_eq!(after, before, "{name}: compaction keeps the last value of every key");
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.worst() <= Some(Severity::Note), "{name}: {verification}");
    }
}

/// The last value of every key of the compacted topic.
fn last_values(broker: &Broker) -> BTreeMap<String, String> {
    let partition = broker.partition(&TopicPartition::new("keys", 0)).unwrap();
    let rows = read_partition(&partition, IsolationLevel::ReadCommitted, 0, 1 << 20).unwrap();
    assert!(rows.len() < 50, "it is compacted");
    let mut values = BTreeMap::new();
    for (_, row) in rows {
        let [key, value] = row.split('\t').skip(3).take(2).collect::<Vec<_>>()[..] else { panic!("{row}") };
        if value == "\\N" {
            values.remove(key)
        } else {
            values.insert(key.to_owned(), value.to_owned())
        };
    }
    values
}

/// The program that wrote them does the same with this version.
#[test]
fn what_was_written_is_written_today() {
    let out = tempfile::tempdir().unwrap();
    write::write(out.path(), &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1-transactions"));
    let (then, now) = (listed(lists("closed").path()), listed(out.path()));
    for (partition, then) in then {
        match partition.topic() {
            "settings" | "keys" => {} // it has the time of the day; what compaction takes when is its own business
            "codec-zstd" | "zstd" if !Compression::Zstd.is_supported() => {}
            _ => assert_eq!(now[&partition], then, "{partition}"),
        }
    }
    assert_eq!(fs::read_to_string(out.path().join("groups.tsv")).unwrap(), archive("closed").read("groups.tsv"));
}

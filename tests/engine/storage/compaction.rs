//! Log compaction.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::Background;
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, ErrorKind, FetchOptions, Fetched, Offset, Partition, Producer,
    ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{
    SimulatedBroker, TestDir, assert_elapsed, eventually, in_virtual_time, open, open_read_only, overwrite, tp,
};

/// Returns a configuration that disables background compaction.
fn manual_compaction() -> BrokerConfig {
    BrokerConfig::new().log_cleaner_backoff(Duration::MAX)
}

fn compacted() -> TopicConfig {
    TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).durability(Durability::Os).internal_segment_bytes(1000)
}

fn producer(broker: &Broker) -> Producer {
    broker.producer(ProducerConfig::new().batch_size(200)).unwrap()
}

/// Sends `count` values for ten keys, and returns the last value of each key.
fn send(broker: &Broker, topic: &str, count: usize) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let producer = producer(broker);
    let mut latest = BTreeMap::new();
    for number in 0..count {
        let (key, value) = (format!("key {}", number % 10), format!("value {number}"));
        producer.send(ProducerRecord::new(topic, &value).key(&key).partition(0)).unwrap().detach();
        latest.insert(key.into_bytes(), value.into_bytes());
    }
    producer.close().unwrap();
    latest
}

/// Reads from `offset` to the end. Returns the last value of each key, and the number of records read.
fn latest_from(partition: &Partition, offset: Offset) -> Latest {
    latest_unless_deleted(partition, offset).expect("the log start should not move during the read")
}

type Latest = (BTreeMap<Vec<u8>, Vec<u8>>, usize);

/// Like `latest_from`, but returns `None` if the log start overtakes the reader.
fn latest_unless_deleted(partition: &Partition, mut offset: Offset) -> Option<Latest> {
    let (mut latest, mut count) = (BTreeMap::new(), 0);
    loop {
        let records = match partition.fetch(offset, &Default::default()) {
            Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { log_start, .. } if offset < *log_start) =>
            {
                return None;
            }
            fetched => fetched.unwrap().decode(true).unwrap(),
        };
        for record in &records {
            assert!(offset <= record.offset());
            let (key, value) = (record.key().unwrap().to_vec(), record.value().map(<[u8]>::to_vec));
            match value {
                Some(value) => latest.insert(key, value),
                None => latest.remove(&key),
            };
            count += 1;
        }
        if records.next_offset() <= offset {
            return Some((latest, count));
        }
        offset = records.next_offset();
    }
}

fn latest(broker: &Broker) -> (BTreeMap<Vec<u8>, Vec<u8>>, usize) {
    latest_from(&broker.partition(&tp(0)).unwrap(), 0)
}

#[test]
fn compaction_runs_in_background() {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().log_cleaner_backoff(Duration::from_millis(1)));
    broker.create_topic("t", 1, compacted()).unwrap();
    let expected = send(&broker, "t", 1000);
    while broker.stats().compaction.records_removed <= 800 {
        thread::yield_now();
    }
    let (found, count) = latest(&broker);
    assert_eq!(found, expected);
    assert!(count < 200, "{count}");
    let stats = broker.stats();
    assert!(stats.compaction.runs > 0 && stats.compaction.last_run.is_some() && stats.compaction.failed.is_empty());
    assert!(stats.compaction.bytes_read > stats.compaction.bytes_written);
}

#[test]
fn only_logs_above_dirty_ratio_are_compacted_in_background() {
    let simulated = SimulatedBroker::new(manual_compaction());
    let broker = &simulated.broker;
    for (topic, ratio) in [("a", 0.99), ("b", 0.5), ("c", 0.5)] {
        broker.create_topic(topic, 1, compacted().min_cleanable_dirty_ratio(ratio)).unwrap();
        send(broker, topic, 200);
    }
    broker.create_topic("deletes", 1, compacted().cleanup_policy(CleanupPolicy::Delete)).unwrap();
    send(broker, "deletes", 200);
    let size = |topic: &str| broker.partition(&TopicPartition::new(topic, 0)).unwrap().size().unwrap();
    let before = ["a", "b", "c", "deletes"].map(size);
    let compact = || {
        Background::of(broker).flush(); // makes the sealed segments durable
        Background::of(broker).compact();
    };
    compact();
    assert!(
        before.iter().zip(["a", "b", "c"].map(size)).all(|(before, now)| now < *before / 2),
        "fully dirty logs should be compacted"
    );
    assert_eq!(size("deletes"), before[3]);
    // A few new records do not reach the dirty ratio of topic `a`.
    for topic in ["a", "b"] {
        send(broker, topic, 60);
    }
    let before = ["a", "b"].map(size);
    compact();
    assert_eq!(size("a"), before[0]);
    assert!(size("b") < before[1]);
    assert!(broker.compact_now().unwrap().records_removed > 0);
    assert!(size("a") < before[0], "compact_now should ignore the dirty ratio");
}

#[test]
fn compaction_honors_min_and_max_compaction_lag() {
    let simulated = SimulatedBroker::new(manual_compaction());
    let broker = &simulated.broker;
    let hour = Duration::from_secs(3600);
    broker.create_topic("t", 1, compacted().min_compaction_lag(hour)).unwrap();
    broker.create_topic("u", 1, compacted().min_cleanable_dirty_ratio(1.0).max_compaction_lag(hour)).unwrap();
    let size = |topic: &str| broker.partition(&TopicPartition::new(topic, 0)).unwrap().size().unwrap();
    for topic in ["t", "u"] {
        send(broker, topic, 200);
    }
    Background::of(broker).flush();
    let before = ["t", "u"].map(size);
    Background::of(broker).compact();
    broker.partition(&tp(0)).unwrap();
    assert_eq!(["t", "u"].map(size), before);
    simulated.advance(2 * hour);
    Background::of(broker).compact();
    assert!(size("t") < before[0] / 2 && size("u") < before[1] / 2);
}

#[test]
fn failed_compaction_is_reported_and_does_not_block_other_logs() {
    let simulated = SimulatedBroker::new(manual_compaction().log_cleaner_backoff(Duration::from_secs(10)));
    let broker = &simulated.broker;
    for topic in ["t", "u"] {
        broker.create_topic(topic, 1, compacted()).unwrap();
        send(broker, topic, 200);
    }
    Background::of(broker).flush();
    let path = simulated.store.file("00000000000000000000.log");
    let whole = fs::read(&path).unwrap();
    let mut corrupt = whole.clone();
    corrupt[100] ^= 1;
    fs::write(&path, &corrupt).unwrap();
    Background::of(broker).compact();
    let stats = broker.stats().compaction;
    assert_eq!((stats.runs, stats.failed.len()), (1, 1), "{stats:?}");
    let failed = &stats.failed[0];
    assert_eq!((&failed.partition, failed.tries), (&tp(0), 1));
    assert!(failed.uncleanable_bytes > 5000 && failed.reason.contains("checksum"), "{failed:?}");
    assert!(broker.stats().to_string().contains("1 partitions that cannot be compacted"));
    assert!(broker.partition(&TopicPartition::new("u", 0)).unwrap().size().unwrap() < 3000);
    assert_eq!(fs::read(&path).unwrap(), corrupt);
    let error = broker.compact_now().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
    assert_eq!(error.file(), Some(path.as_path()));
    // Appends still work, and compaction is retried only after a backoff.
    send(broker, "t", 10);
    fs::write(&path, whole).unwrap();
    Background::of(broker).compact();
    assert_eq!(broker.stats().compaction.failed.len(), 1);
    simulated.advance(Duration::from_secs(21)); // the failed `compact_now` has not doubled the backoff
    Background::of(broker).compact();
    assert!(broker.stats().compaction.failed.is_empty());
}

#[test]
fn compaction_failure_is_cleared_when_topic_is_deleted() {
    let simulated = SimulatedBroker::new(manual_compaction());
    let broker = &simulated.broker;
    broker.create_topic("t", 1, compacted()).unwrap();
    send(broker, "t", 200);
    Background::of(broker).flush();
    let path = simulated.store.file("00000000000000000000.log");
    let mut corrupt = fs::read(&path).unwrap();
    corrupt[100] ^= 1;
    fs::write(&path, corrupt).unwrap();
    Background::of(broker).compact();
    assert_eq!(broker.stats().compaction.failed.len(), 1);
    broker.delete_topic("t").unwrap();
    Background::of(broker).compact();
    assert!(broker.stats().compaction.failed.is_empty());
}

/// Throttled compaction can sleep for minutes between two batches.
#[test]
fn topic_deletion_and_close_interrupt_throttled_compaction() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with(BrokerConfig::new().log_cleaner_io_max_bytes_per_second(Some(1)));
        for topic in ["t", "u"] {
            broker.create_topic(topic, 1, compacted()).unwrap();
            send(&broker, topic, 100);
            let is_in_progress = || {
                let current = broker.stats().compaction.current;
                current.is_some_and(|(partition, bytes)| partition.topic() == topic && bytes > 0)
            };
            while !is_in_progress() {
                thread::sleep(Duration::from_millis(1));
            }
            if topic == "t" {
                let start = elapsed();
                broker.delete_topic(topic).unwrap();
                assert_elapsed(start, Duration::ZERO);
            }
        }
        let start = elapsed();
        broker.close().unwrap();
        assert_elapsed(start, Duration::ZERO);
    });
}

#[test]
fn compact_and_delete_policy_applies_both_compaction_and_retention() {
    let simulated = SimulatedBroker::new(manual_compaction());
    let broker = &simulated.broker;
    let day = Duration::from_secs(86_400);
    let config = compacted().cleanup_policy(CleanupPolicy::CompactAndDelete).retention(Some(day));
    broker.create_topic("t", 1, config).unwrap();
    send(broker, "t", 200);
    broker.compact_now().unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    assert_eq!(partition.delete_records(30).unwrap(), 30, "this policy should allow delete_records");
    simulated.advance(2 * day);
    let expected = send(broker, "t", 100);
    broker.enforce_retention().unwrap();
    assert!(partition.log_start().unwrap() > 150);
    broker.compact_now().unwrap();
    assert_eq!(latest_from(&partition, partition.log_start().unwrap()).0, expected);
}

#[test]
fn compaction_is_safe_under_concurrent_reads_deletions_and_backups() {
    let store = TestDir::new();
    let broker = store.open_with(manual_compaction());
    let config = compacted().cleanup_policy(CleanupPolicy::CompactAndDelete).retention(None);
    broker.create_topic("t", 1, config.clone()).unwrap();
    send(&broker, "t", 300);
    let (ended, rounds) = (AtomicBool::new(false), search_size(15, 40));
    let [reads, followed_reads, copies] = [0; 3].map(AtomicUsize::new);
    let is_running = || !ended.load(Ordering::Relaxed);
    let partition = broker.partition(&tp(0)).unwrap();
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut held: Vec<Fetched> = Vec::new();
            while is_running() {
                let start = partition.log_start().unwrap();
                let Ok(fetched) = partition.fetch(start, &Default::default()) else { continue }; // deleted meanwhile
                let from = fetched.next_offset().max(partition.log_start().unwrap());
                let Some((found, _)) = latest_unless_deleted(&partition, from) else { continue };
                assert!(found.len() <= 10);
                held.push(fetched);
                for fetched in held.drain(..held.len().saturating_sub(20)) {
                    drop(fetched.decode(true).unwrap());
                }
                reads.fetch_add(1, Ordering::Relaxed);
            }
        });
        let follower = scope.spawn(|| {
            let read_only = open_read_only(store.dir.path()).unwrap().partition(&tp(0)).unwrap();
            while is_running() {
                let end = read_only.high_watermark().unwrap();
                // Each key has ten values after this offset. Only a reader that stalls for several rounds finds it deleted.
                let Some((found, _)) = latest_unless_deleted(&read_only, end - 100) else { continue };
                assert_eq!(found.len(), 10, "reading from offset {}", end - 100);
                followed_reads.fetch_add(1, Ordering::Relaxed);
            }
        });
        let administrator = scope.spawn(|| {
            while is_running() {
                let copy = tempfile::tempdir().unwrap();
                broker.checkpoint(copy.path().join("copy")).unwrap();
                let opened = open(copy.path().join("copy")).unwrap();
                assert!(opened.recovery().is_whole() && opened.recovery().cut_bytes() == 0, "{}", opened.recovery());
                assert_eq!(latest_from(&opened.partition(&tp(0)).unwrap(), start_of(&opened)).0.len(), 10);
                broker.create_topic("short", 1, config.clone()).unwrap();
                send(&broker, "short", 100);
                broker.delete_topic("short").unwrap();
                copies.fetch_add(1, Ordering::Relaxed);
            }
        });
        for round in 0..rounds {
            // Every thread must keep up, so that its passes overlap the compactions.
            for (thread, passes) in [(&reader, &reads), (&follower, &followed_reads), (&administrator, &copies)] {
                eventually("another pass", || round / 5 <= passes.load(Ordering::Relaxed) || thread.is_finished());
            }
            let expected = send(&broker, "t", 130);
            if round % 5 == 4 {
                let end = partition.high_watermark().unwrap();
                partition.delete_records(end - 400).unwrap();
            }
            if let Err(error) = broker.compact_now() {
                assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
            }
            assert_eq!(latest_from(&partition, partition.log_start().unwrap()).0, expected);
        }
        ended.store(true, Ordering::Relaxed);
    });
    assert!(latest_from(&partition, start_of(&broker)).1 < 400);
    broker.close().unwrap();
    assert!(thalweg::verify(store.dir.path()).unwrap().findings.is_empty());
}

fn start_of(broker: &Broker) -> Offset {
    broker.partition(&tp(0)).unwrap().log_start().unwrap()
}

/// The process has crashed while it replaced segments with a compacted `.swap` file.
#[test]
fn read_only_broker_reads_all_records_after_interrupted_compaction() {
    let store = TestDir::new();
    let broker = store.open_with(manual_compaction());
    broker.create_topic("t", 1, compacted()).unwrap();
    let expected = send(&broker, "t", 300);
    let before = logs(&store);
    broker.compact_now().unwrap();
    let after = logs(&store);
    let (_, count) = latest(&broker);
    broker.close().unwrap();
    // Restore the first compacted segment under its `.swap` name, with some of the segments that it replaces.
    let (name, new) = after.first_key_value().unwrap();
    fs::write(store.file(&format!("{name}.swap")), new).unwrap();
    fs::write(store.file(name), &before[name]).unwrap();
    let next = after.keys().nth(1).unwrap();
    let replaced: Vec<_> = before.keys().filter(|other| name < *other && *other < next).collect();
    assert!(replaced.len() > 3);
    for left in 0..replaced.len() {
        for (at, name) in replaced.iter().enumerate() {
            let path = store.file(name);
            if at < left { fs::write(path, &before[*name]).unwrap() } else { _ = fs::remove_file(path) }
        }
        let reader = open_read_only(store.dir.path()).unwrap().partition(&tp(0)).unwrap();
        assert_eq!(latest_from(&reader, 0), (expected.clone(), count), "with {left} old segments remaining");
    }
    assert_eq!(latest(&store.open_with(manual_compaction())), (expected, count));
    assert_eq!(logs(&store).keys().collect::<Vec<_>>(), after.keys().collect::<Vec<_>>());
}

/// The reader must not fall back to the replaced segment, however little of the `.swap` file is readable.
#[test]
fn read_only_broker_reports_corrupt_swap_file() {
    let store = TestDir::new();
    let broker = store.open_with(manual_compaction());
    broker.create_topic("t", 1, compacted()).unwrap();
    send(&broker, "t", 300);
    broker.close().unwrap();
    let logs = logs(&store);
    let (name, old) = logs.first_key_value().unwrap();
    fs::write(store.file(&format!("{name}.swap")), vec![0; old.len()]).unwrap();
    let reader = open_read_only(store.dir.path()).unwrap().partition(&tp(0)).unwrap();
    let error = reader.fetch(0, &Default::default()).and_then(|fetched| fetched.decode(true)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 0, .. }), "{error}");
    let second: i64 = logs.keys().nth(1).unwrap().trim_end_matches(".log").parse().unwrap();
    assert_eq!(
        reader.fetch(second, &Default::default()).unwrap().decode(true).unwrap().iter().next().unwrap().offset(),
        second
    );
}

/// Returns the contents of the segment files, by name.
fn logs(store: &TestDir) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let logs = entries.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    let name = |path: &Path| path.file_name().unwrap().to_str().unwrap().to_owned();
    logs.map(|path| (name(&path), fs::read(&path).unwrap())).collect()
}

/// The checksum does not cover a batch's base offset, and its last offset is used before the checksum is verified. In a
/// log with compaction gaps, corruption of either must not hide records or show them at other offsets.
#[test]
fn corrupt_batch_offsets_next_to_compaction_gap_are_detected() {
    let store = TestDir::new();
    let broker = Broker::open_with(store.dir.path(), manual_compaction()).unwrap();
    broker.create_topic("t", 1, compacted().internal_segment_bytes(4000).min_cleanable_dirty_ratio(1.0)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send = |batches: std::ops::Range<i64>, is_superseded: bool| {
        for batch in batches {
            let keys = (0..10).map(|at| match at % 2 {
                1 if is_superseded => format!("old{at}"),
                _ => format!("{batch}-{at}"),
            });
            let keys: Vec<_> = keys.collect();
            let records = keys.iter().map(|key| ProducerRecord::new("t", key.as_str()).key(key.as_str()));
            producer.send_all(records).unwrap().wait().unwrap();
        }
    };
    send(0..60, true);
    broker.compact_now().unwrap();
    send(60..260, false);
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let offsets_from = |from: Offset| {
        let fetched = partition.fetch(from, &FetchOptions::new().max_bytes(0))?;
        Ok::<_, thalweg::Error>(fetched.decode(true)?.iter().map(|record| record.offset()).collect::<Vec<_>>())
    };
    assert_eq!(offsets_from(40).unwrap(), [40, 42, 44, 46, 48]);
    let path = store.dir.path().join("t-0/00000000000000000000.log");
    let whole = fs::read(&path).unwrap();
    let mut at = 0;
    while i64::from_be_bytes(whole[at..at + 8].try_into().unwrap()) != 40 {
        at += 12 + i32::from_be_bytes(whole[at + 8..at + 12].try_into().unwrap()) as usize;
    }
    for (field_pos, bit, from) in [(6, 4, 40), (26, 8, 42)] {
        overwrite(&path, at + field_pos, &[whole[at + field_pos] ^ bit]);
        let outcome = offsets_from(from);
        assert!(
            matches!(outcome.as_ref().map_err(|error| error.kind()), Err(ErrorKind::CorruptRecord { .. })),
            "{outcome:?}"
        );
        overwrite(&path, at, &whole[at..at + 61]);
    }
    assert_eq!(offsets_from(41).unwrap(), [42, 44, 46, 48]);
}

/// A compaction with nothing to do ends where it starts, which can be within a segment.
#[test]
fn unpublished_records_in_the_segment_of_the_log_start_are_not_corruption() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(
        1,
        compacted().durability(Durability::Fsync).cleanup_policy(CleanupPolicy::CompactAndDelete),
    );
    (0..2).for_each(|_| _ = send(broker, "t", 1));
    broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
    for len in [200, 800] {
        producer(broker).send(ProducerRecord::new("t", &vec![0; len]).key("k")).unwrap().detach(); // the second rolls
    }
    broker.compact_now().unwrap();
}

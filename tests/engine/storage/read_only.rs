//! Reading through a `ReadOnlyBroker` while another broker has the directory open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use thalweg::{Broker, Durability, ErrorKind, FetchOptions, Offset, OffsetSpec, Partition, ProducerRecord};
use thalweg::{BrokerConfig, ProducerConfig, TopicConfig};

use crate::search_size::search_size;
use crate::support::{
    SimulatedBroker, TestDir, before_each_operation, no_fsync, open_read_only, producer, send_each, tp,
};

fn value(offset: Offset) -> Vec<u8> {
    format!("{offset:08}").repeat(1 + offset as usize % 9).into_bytes()
}

/// Reads and checks every record from `offset` on, and returns the end offset.
fn read_to_end(partition: &Partition, mut offset: Offset) -> Offset {
    loop {
        let records = match partition.fetch(offset, &FetchOptions::new().max_bytes(3000)) {
            Ok(fetched) => fetched.decode(true).unwrap(),
            Err(error) => match error.kind() {
                // The owner has deleted these records. Continue at the new log start.
                ErrorKind::OffsetOutOfRange { requested, log_start, .. } if requested < log_start => {
                    offset = *log_start;
                    continue;
                }
                _ => panic!("{error}"),
            },
        };
        if records.next_offset() == offset {
            return offset;
        }
        for record in &records {
            assert_eq!(record.offset(), offset, "offsets should be contiguous");
            assert_eq!(record.value(), Some(value(offset).as_slice()));
            offset += 1;
        }
    }
}

#[test]
fn read_only_partition_sees_changes_made_by_the_writing_broker() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(600).index_interval_bytes(100));
    let reader = open_read_only(store.dir.path()).unwrap();
    let partition = reader.partition(&tp(0)).unwrap();
    assert_eq!((partition.log_start().unwrap(), partition.high_watermark().unwrap()), (0, 0));
    let mut end = 0;
    for round in 1..=20 {
        send_each(&broker, (end..end + 7).map(value)); // rolls a segment in some rounds
        end += 7;
        assert_eq!(partition.log_end().unwrap(), end);
        let start = partition.log_start().unwrap();
        assert_eq!(read_to_end(&partition, start), end);
        if round % 5 == 0 {
            let own = broker.partition(&tp(0)).unwrap();
            own.delete_records(end - 10).unwrap();
            assert_eq!(partition.log_start().unwrap(), end - 10);
            assert_eq!(partition.size().unwrap(), own.size().unwrap());
            let error = partition.fetch(0, &FetchOptions::new()).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }), "{error}");
        }
        assert_eq!(
            partition.list_offset(OffsetSpec::MaxTimestamp).unwrap(),
            broker.partition(&tp(0)).unwrap().list_offset(OffsetSpec::MaxTimestamp).unwrap()
        );
    }
    broker.close().unwrap();
    assert_eq!(read_to_end(&partition, end - 5), end, "reads should work after the owner has closed");
    let broker = store.open();
    assert!(broker.recovery().clean && broker.recovery().cut_bytes() == 0, "the reader must not modify the directory");
}

#[test]
fn read_only_partition_rejects_delete_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let reader = open_read_only(store.dir.path()).unwrap();
    let error = reader.partition(&tp(0)).unwrap().delete_records(1).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    assert_eq!(broker.partition(&tp(0)).unwrap().log_start().unwrap(), 0);
}

#[test]
fn read_only_broker_follows_topic_creation_and_deletion() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let reader = open_read_only(store.dir.path()).unwrap();
    let names = || reader.topics().unwrap().iter().map(|topic| topic.name().to_owned()).collect::<Vec<_>>();
    assert_eq!(names(), ["t"]);
    broker.create_topic("u", 3, TopicConfig::new()).unwrap();
    assert_eq!(names(), ["t", "u"]);
    assert_eq!(reader.topic("u").unwrap().partitions(), 3);
    for (topic, number) in [("u", 3), ("u", -1), ("none", 0), ("../t", 0)] {
        let error = reader.partition(&thalweg::TopicPartition::new(topic, number)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    }

    send_each(&broker, ["old"]);
    let old = reader.partition(&tp(0)).unwrap();
    let held = old.fetch(0, &FetchOptions::new()).unwrap();
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    send_each(&broker, ["new", "newer"]);
    for outcome in [old.log_end().map(|_| ()), old.fetch(0, &FetchOptions::new()).map(|_| ())] {
        let error = outcome.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    }
    assert_eq!(held.decode(true).unwrap().iter().next().unwrap().value(), Some(&b"old"[..]));
    let new = reader.partition(&tp(0)).unwrap();
    assert_eq!(new.log_end().unwrap(), 2);
}

#[test]
fn read_only_open_rejects_non_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let error = open_read_only(dir.path()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::NotADataDirectory { .. }), "{error}");
    assert!(open_read_only(dir.path().join("none")).is_err());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "no file should be created");
}

#[test]
fn partially_written_batch_is_invisible_to_read_only_broker() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let checkpoint = std::fs::read(store.file("thalweg-checkpoint")).unwrap();
    send_each(&broker, (0..3).map(value));
    broker.close().unwrap();
    std::fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap(); // it never covers a write in progress
    let path = store.file("00000000000000000000.log");
    let whole = std::fs::read(&path).unwrap();
    let batch = 12 + u32::from_be_bytes(whole[8..12].try_into().unwrap()) as usize;
    std::fs::write(&path, &whole[..batch]).unwrap();
    let partition = open_read_only(store.dir.path()).unwrap().partition(&tp(0)).unwrap();
    for len in batch..=whole.len() {
        let file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        std::io::Write::write_all(&mut &file, &whole[len.max(batch + 1) - 1..len]).unwrap();
        let end = read_to_end(&partition, 0);
        assert!((1..=3).contains(&end) && (end == 3) == (len == whole.len()), "{end} at {len}");
    }
}

/// The owner appends, rolls segments and enforces retention.
#[test]
fn read_only_brokers_keep_up_with_continuously_writing_broker() {
    for durability in [Durability::Os, Durability::Fsync] {
        let store = TestDir::new();
        let config = TopicConfig::new().durability(durability).internal_segment_bytes(2000).index_interval_bytes(200);
        let broker = store.open_with_topic(1, config.retention_bytes(Some(20_000)));
        let done = Arc::new(AtomicBool::new(false));
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let (path, done) = (store.dir.path().to_owned(), Arc::clone(&done));
                std::thread::spawn(move || {
                    let partition = open_read_only(path).unwrap().partition(&tp(0)).unwrap();
                    let mut offset = 0;
                    while !done.load(Ordering::Acquire) {
                        offset = read_to_end(&partition, offset);
                    }
                    read_to_end(&partition, offset)
                })
            })
            .collect();
        let end = append_and_retain(
            &broker,
            if durability == Durability::Os { search_size(800, 3000) } else { search_size(100, 500) },
        );
        done.store(true, Ordering::Release);
        for reader in readers {
            assert_eq!(reader.join().unwrap(), end);
        }
    }
}

fn append_and_retain(broker: &Broker, count: Offset) -> Offset {
    let producer = producer(broker);
    for offset in 0..count {
        producer.send(ProducerRecord::new("t", &value(offset)).partition(0)).unwrap().wait().unwrap();
        if offset % 50 == 0 {
            broker.enforce_retention().unwrap();
        }
    }
    count
}

#[test]
fn read_only_broker_reads_growing_segments_after_segment_bytes_is_raised() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(5_000));
    let reader = open_read_only(store.dir.path()).unwrap();
    let partition = reader.partition(&tp(0)).unwrap();
    send_each(&broker, (0..3).map(|_| vec![7; 1000]));
    assert_eq!(partition.high_watermark().unwrap(), 3);
    broker.alter_topic("t", no_fsync().internal_segment_bytes(50_000)).unwrap();
    let (mut at, mut seen) = (0, Vec::new());
    let producer = producer(&broker);
    for _ in 0..150 {
        producer.send(ProducerRecord::new("t", &vec![7; 1000][..]).partition(0)).unwrap().wait().unwrap();
        let end = partition.high_watermark().unwrap();
        while at < end {
            let records = partition.fetch(at, &FetchOptions::new()).unwrap().decode(true).unwrap();
            seen.extend(records.iter().map(|record| record.offset()));
            at = records.next_offset();
        }
    }
    assert_eq!(seen, (0..153).collect::<Vec<_>>());
}

#[test]
fn read_only_fetch_below_new_log_start_is_out_of_range() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let reader = open_read_only(store.dir.path()).unwrap();
    let partition = reader.partition(&tp(0)).unwrap();
    send_each(&broker, (0..10).map(|_| vec![7; 10]));
    assert_eq!(partition.high_watermark().unwrap(), 10);
    broker.partition(&tp(0)).unwrap().delete_records(5).unwrap();
    let outcome = partition.fetch(0, &FetchOptions::new()).map(|f| f.decode(true).unwrap().len());
    assert!(outcome.as_ref().is_err_and(|e| matches!(e.kind(), ErrorKind::OffsetOutOfRange { .. })), "{outcome:?}");
}

#[test]
fn reader_refuses_partitions_if_it_cannot_tell_whether_the_journal_is_lost() {
    let store = TestDir::new();
    store.open_with_topic(1, TopicConfig::new()).close().unwrap();
    let read = || open_read_only(store.dir.path())?.partition(&tp(0))?.fetch(0, &FetchOptions::new()).map(drop);
    read().unwrap();
    // A directory in place of this marker shows that a journal is needed.
    let guard = store.dir.path().join(".kafka_cleanshutdown");
    std::fs::remove_file(&guard).unwrap();
    std::fs::create_dir(&guard).unwrap();
    std::fs::write(store.dir.path().join("thalweg.journal"), "cannot be listed").unwrap();
    let error = read().unwrap_err();
    assert!(error.to_string().contains("journal"), "{error}");
}

/// After a roll, the checkpoint can still have the end of the previous segment. The delete horizon makes the batch of a tombstone
/// longer, so after a compaction that position is inside the batch.
#[test]
fn read_only_broker_reads_a_compacted_segment_that_the_checkpoint_still_names() {
    let store = TestDir::new();
    let (broker, checkpoint) = (store.open(), store.dir.path().join("t-0/thalweg-checkpoint"));
    let config = TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(256);
    broker.create_topic("t", 1, config).unwrap();
    producer(&broker).send(ProducerRecord::tombstone("t", "deleted")).unwrap().wait().unwrap();
    broker.close().unwrap();
    let (before_roll, broker) = (std::fs::read_to_string(&checkpoint).unwrap(), store.open());
    producer(&broker).send(ProducerRecord::new("t", &[0; 150]).key("kept")).unwrap().wait().unwrap();
    broker.compact_now().unwrap();
    broker.close().unwrap();
    let [old, new] = [0, 1].map(|offset| format!("gaps-below {offset:020}"));
    let fields = before_roll.split_once("crc32").unwrap().0.replace(&old, &new);
    std::fs::write(&checkpoint, format!("{fields}crc32 {:08x}\n", crc32fast::hash(fields.as_bytes()))).unwrap();
    let reader = open_read_only(store.dir.path()).unwrap();
    let records = reader.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().next().unwrap().key(), Some(&b"deleted"[..]));
}

#[test]
fn read_only_last_stable_offset_is_correct_during_a_compaction() {
    assert_lookup_during_compaction(Partition::last_stable_offset, 3);
}

#[test]
fn read_only_lookup_by_time_is_correct_during_a_compaction() {
    for spec in [OffsetSpec::Timestamp(4), OffsetSpec::MaxTimestamp] {
        assert_lookup_during_compaction(|partition| Ok(partition.list_offset(spec)?.unwrap().offset), 4);
    }
}

/// The compaction runs before each of the reader's disk operations in turn.
fn assert_lookup_during_compaction(look_up: impl Fn(&Partition) -> thalweg::Result<Offset>, expected: Offset) {
    for compact_at in 0.. {
        let config = no_fsync().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(256);
        let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, config);
        let record = || ProducerRecord::new("t", &[0; 150]).key("k"); // fills a segment
        let transactional = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        transactional.init_transactions().unwrap();
        transactional.begin_transaction().unwrap();
        let plain = producer(&broker);
        for (offset, sender) in (0..).zip([&plain, &plain, &plain, &transactional, &plain]) {
            sender.send(record().timestamp(offset)).unwrap().wait().unwrap();
        }
        let reader = disk.open_read_only(store.dir.path(), &BrokerConfig::new().read_mode(crate::read_mode())).unwrap();
        let partition = reader.partition(&tp(0)).unwrap();
        let size = partition.size().unwrap();

        let (operations, broker) = (Arc::new(AtomicUsize::new(0)), Arc::new(broker));
        let (counter, owner) = (Arc::clone(&operations), Arc::clone(&broker));
        before_each_operation(&disk, move |_| {
            if counter.fetch_add(1, Ordering::Relaxed) == compact_at {
                // This thread holds the reader's locks, so the owner's would violate the lock order.
                std::thread::scope(|scope| _ = scope.spawn(|| owner.compact_now().unwrap()));
            }
        });
        let found = look_up(&partition);
        disk.set_observer(None);
        assert_eq!(found.map_err(|error| error.to_string()), Ok(expected), "compaction before operation {compact_at}");
        if operations.load(Ordering::Relaxed) <= compact_at {
            break;
        }
        assert!(partition.size().unwrap() < size, "the compaction should have removed records");
    }
}

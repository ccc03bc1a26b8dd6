//! Real file systems that are completely full: which operations fail, which still work, and how space is freed.
//!
//! This is a separate binary because the tests mount and unmount file systems, which child processes of other tests
//! could keep busy, and because the soak test runs it as a child with a panic hook.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]

mod queue;
mod queue_space;
#[path = "../../src/search_size.rs"]
mod search_size;
mod small;
mod soak;

use std::path::Path;
use std::time::Duration;

use search_size::search_size;
use small::{FileSystem, SmallFileSystem};
use thalweg::scheduler::{Simulation, thread, wall_clock};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, Durability, Error, ErrorKind, FetchOptions,
    Offset, OffsetAndMetadata, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

/// The free space that a test leaves for its records.
const FREE_BYTES: u64 = 2 << 20;

/// Defends D11.
#[test]
fn full_tmpfs_recovers_after_space_is_freed() {
    run_all_scenarios(FileSystem::Tmpfs);
}

/// Defends D11.
#[test]
fn full_ext4_recovers_after_space_is_freed() {
    run_all_scenarios(FileSystem::Ext4);
}

/// Defends D11.
#[test]
fn full_xfs_recovers_after_space_is_freed() {
    run_all_scenarios(FileSystem::Xfs);
}

/// The copy shares the blocks of the segment, so a store to a map of it would need a new block. XFS therefore gets no map.
#[test]
fn small_append_to_a_copied_segment_on_a_full_xfs_fails_without_a_signal() {
    let disk = match SmallFileSystem::mount(FileSystem::Xfs) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: XFS cannot be mounted here: {reason}"),
    };
    let broker = Broker::open(disk.data()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let send = || producer.send(ProducerRecord::new("t", &[7; 1000])).unwrap().wait();
    (0..10_000).for_each(|_| _ = send().unwrap());
    let segment = disk.data().join("t-0/00000000000000000000.log");
    std::fs::copy(&segment, disk.data().with_file_name("copy")).unwrap();
    disk.fill_except(0);
    disk.fill_completely();
    let (stored, error) = (10_000..).find_map(|count| Some((count, send().err()?))).unwrap();
    assert_eq!(*error.kind(), ErrorKind::StorageFull, "{error}");
    disk.remove_ballast();
    (0..100).for_each(|_| _ = send().unwrap());
    broker.close().unwrap();
    let broker = Broker::open(disk.data()).unwrap();
    assert_eq!((broker.recovery().is_whole(), count_records(&broker)), (true, stored + 100));
}

/// Recovery cuts the zeros from a block that the two directories share.
#[test]
fn copy_of_an_open_directory_is_readable_on_a_full_xfs() {
    let disk = match SmallFileSystem::mount(FileSystem::Xfs) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: XFS cannot be mounted here: {reason}"),
    };
    let broker = Broker::open(disk.data()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    (0..1000).for_each(|_| _ = producer.send(ProducerRecord::new("t", &[7; 1000])).unwrap().wait().unwrap());
    let copy = disk.data().with_file_name("copy");
    for dir in ["", "t-0"] {
        std::fs::create_dir(copy.join(dir)).unwrap();
    }
    for name in ["meta.properties", "t.topic", ".lock", "t-0/thalweg-checkpoint", "t-0/00000000000000000000.log"] {
        std::fs::copy(disk.data().join(name), copy.join(name)).unwrap();
    }
    std::fs::write(copy.join("thalweg.reserve"), vec![0; 1 << 20]).unwrap();
    disk.fill_except(0);
    disk.fill_completely();
    assert_eq!(count_records(&Broker::open(copy).unwrap()), 1000);
}

/// Defends D11.
#[test]
fn inode_exhaustion_is_reported_and_deletion_still_works() {
    let disk = match SmallFileSystem::mount(FileSystem::FewInodes) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: ext4 cannot be mounted here: {reason}"),
    };
    let broker = Broker::open(disk.data()).unwrap();
    for topic in ["t", "u"] {
        broker.create_topic(topic, 1, config()).unwrap();
    }
    consumer(&broker).commit_sync_offsets(&[(name(), 0.into())]).unwrap();
    disk.exhaust_inodes();
    let error = broker.create_topic("new", 1, config()).unwrap_err();
    assert!(*error.kind() == ErrorKind::StorageFull && error.to_string().contains("inodes"), "{error}");
    let error = fill(&broker, 1000); // fails when the next segment needs an inode
    assert!(*error.kind() == ErrorKind::StorageFull && error.to_string().contains("inodes"), "{error}");
    let end = partition(&broker).high_watermark().unwrap();
    assert_eq!(partition(&broker).delete_records(end).unwrap(), end);
    assert_eq!(count_records(&broker), 0);
    broker.close().unwrap();
    let broker = Broker::open(disk.data()).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    disk.exhaust_inodes();
    broker.delete_topic("t").unwrap();
    broker.delete_topic("u").unwrap();
    broker.create_topic("new", 1, config()).unwrap();
}

/// Scheduled records wait in order, new ones are rejected, and the reserve stays available for commits.
///
/// Defends D11.
#[test]
fn scheduled_records_wait_for_free_space() {
    let disk = match SmallFileSystem::mount(FileSystem::Tmpfs) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: tmpfs cannot be mounted here: {reason}"),
    };
    assert_eq!(
        Simulation { time_slice: 10_000, ..Simulation::new(0) }
            .run(move || check_scheduled_records_wait(&disk))
            .failure,
        None
    );
}

/// Runs in virtual time, so that the records cannot become due before the disk is full.
fn check_scheduled_records_wait(disk: &SmallFileSystem) {
    let broker = Broker::open(disk.data()).unwrap();
    broker.create_topic("t", 1, config()).unwrap();
    broker.create_topic("u", 1, config()).unwrap();
    let mut consumer = consumer(&broker);
    consumer.commit_sync_offsets(&[(name(), 0.into())]).unwrap();
    let clock = || i64::try_from(wall_clock().as_millis()).unwrap();
    let (producer, at) = (broker.producer(ProducerConfig::new()).unwrap(), clock() + 1500);
    let schedule = |number: usize| {
        let value = format!("{number:01000}");
        producer.schedule(ProducerRecord::new("u", &value), at)?.wait()
    };
    for number in 0..500 {
        _ = schedule(number).unwrap();
    }
    disk.fill_except(FREE_BYTES);
    assert_eq!(fill(&broker, 1000).kind(), &ErrorKind::StorageFull);
    disk.fill_completely();
    assert!(clock() < at);
    let (error, taken) = (500..).find_map(|number| Some((schedule(number).err()?, number))).unwrap();
    assert_eq!(error.kind(), &ErrorKind::StorageFull, "{error}");
    thread::sleep(Duration::from_millis(1600));
    consumer.subscribe(&["t"]).unwrap();
    consume_and_commit(&mut consumer);
    let due = broker.partition(&TopicPartition::new("u", 0)).unwrap();
    assert!(due.log_end().unwrap() < 500, "the disk should be too full for all due records");
    partition(&broker).delete_records(partition(&broker).log_end().unwrap()).unwrap();
    let mut found = Vec::new();
    while found.len() < taken {
        let options = FetchOptions::new().max_wait(Duration::from_secs(20));
        let records = due.fetch(found.len() as Offset, &options).unwrap().decode(true).unwrap();
        assert!(!records.is_empty(), "{} of {taken}", found.len());
        found.extend(records.iter().map(|record| String::from_utf8(record.value().unwrap().to_vec()).unwrap()));
    }
    assert!(found.iter().enumerate().all(|(number, value)| *value == format!("{number:01000}")));
}

fn run_all_scenarios(kind: FileSystem) {
    if let Err(reason) = SmallFileSystem::mount(kind) {
        println!("skipped: {kind:?} cannot be mounted here: {reason}");
        return;
    }
    for durability in [Durability::Os, Durability::Fsync] {
        // The sample preallocates in one of the two modes.
        for preallocate in search_size(vec![durability == Durability::Fsync], vec![false, true]) {
            check_delete_records_frees_space(kind, config().durability(durability).preallocate(preallocate));
        }
    }
    check_size_retention_frees_space(kind);
    check_time_retention_frees_whole_log(kind);
}

fn check_delete_records_frees_space(kind: FileSystem, config: TopicConfig) {
    on_a_full_disk(kind, config, |broker| {
        let (start, end) = (partition(broker).log_start().unwrap(), partition(broker).high_watermark().unwrap());
        partition(broker).delete_records(start + (end - start) / 2).unwrap();
    });
}

fn check_size_retention_frees_space(kind: FileSystem) {
    on_a_full_disk(kind, config(), |broker| {
        // Changing the settings writes a file, which may not fit. In that case, free some space first.
        let limit = config().retention_bytes(Some(300_000));
        if broker.alter_topic("t", limit.clone()).is_err() {
            partition(broker).delete_records(partition(broker).log_start().unwrap() + 400).unwrap();
            broker.alter_topic("t", limit).unwrap();
        }
        broker.enforce_retention().unwrap();
    });
}

fn check_time_retention_frees_whole_log(kind: FileSystem) {
    let disk = SmallFileSystem::mount(kind).unwrap();
    let broker = open_with_retention_on_request(&disk);
    broker.create_topic("t", 1, config().retention(Some(Duration::from_secs(3600)))).unwrap(); // the records have timestamps from 1970
    disk.fill_except(FREE_BYTES);
    fill(&broker, 1000);
    disk.fill_completely();
    let end = partition(&broker).log_end().unwrap();
    assert!(broker.enforce_retention().unwrap() > 1 << 20);
    while partition(&broker).log_start().unwrap() < end {
        assert!(broker.enforce_retention().unwrap() > 0);
    }
    assert_eq!(fill(&broker, 1000).kind(), &ErrorKind::StorageFull);
    assert!(count_records(&broker) > 300);
    broker.close().unwrap_or_else(|error| assert!(error.is_retriable(), "{error}"));
    drop(Broker::open(disk.data()).unwrap());
}

/// Opens a broker that does not apply retention by itself, which would keep the disk from filling up.
fn open_with_retention_on_request(disk: &SmallFileSystem) -> Broker {
    Broker::open_with(disk.data(), BrokerConfig::new().log_retention_check_interval(Duration::MAX)).unwrap()
}

/// Repeatedly fills a disk and frees space with `free`, and checks the records and offsets each time and after a
/// restart.
fn on_a_full_disk(kind: FileSystem, config: TopicConfig, free: impl Fn(&Broker)) {
    let disk = SmallFileSystem::mount(kind).unwrap();
    let broker = open_with_retention_on_request(&disk);
    broker.create_topic("t", 1, config).unwrap();
    let mut consumer = consumer(&broker);
    consumer.commit_sync_offsets(&[(name(), 0.into())]).unwrap(); // the first commit creates the offsets topic
    consumer.subscribe(&["t"]).unwrap();
    disk.fill_except(FREE_BYTES);
    for len in [3000, 100, 4] {
        let error = fill(&broker, len);
        assert_eq!(error.kind(), &ErrorKind::StorageFull, "{error}");
    }
    disk.fill_completely();
    let mut committed = 0;
    for round in 0..search_size(2, 3) {
        assert_eq!(fill(&broker, 4).kind(), &ErrorKind::StorageFull);
        let before = count_records(&broker);
        assert!(before > 300);
        consume_and_commit(&mut consumer);
        free(&broker);
        let after = count_records(&broker);
        assert!(after < before, "{after} of {before}");
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        producer.send(ProducerRecord::new("t", "there is room again").timestamp(1)).unwrap().wait().unwrap();
        assert_eq!(count_records(&broker), after + 1);
        committed = consume_and_commit(&mut consumer);
        let error = fill(&broker, 1000);
        assert_eq!(error.kind(), &ErrorKind::StorageFull, "round {round}: {error}");
    }
    let (start, end) = (partition(&broker).log_start().unwrap(), partition(&broker).log_end().unwrap());
    free(&broker);
    drop(consumer);
    broker.close().unwrap();
    reopen(&disk.data(), start, end, committed);
}

/// Consumes the new records and commits several times, using the reserved space. Returns the committed offset.
fn consume_and_commit(consumer: &mut Consumer) -> Offset {
    while !consumer.poll(Duration::ZERO).unwrap().is_empty() {}
    let position = consumer.position(&name()).unwrap();
    // Each large commit needs a new block. Small commits would fit into the end of an existing one.
    for _ in 0..4 {
        let large = OffsetAndMetadata::new(position).with_metadata("m".repeat(4000));
        consumer.commit_sync_offsets(&[(name(), large)]).unwrap();
    }
    consumer.commit_sync().unwrap();
    assert_eq!(committed(consumer), position);
    position
}

fn reopen(path: &Path, start: Offset, end: Offset, committed: Offset) {
    for _ in 0..2 {
        let broker = Broker::open(path).unwrap();
        assert!(broker.recovery().is_whole() && broker.recovery().clamped_offsets == 0, "{}", broker.recovery());
        let partition = partition(&broker);
        assert!(partition.log_start().unwrap() >= start);
        assert_eq!(partition.log_end().unwrap(), end);
        count_records(&broker);
        assert_eq!(self::committed(&consumer(&broker)), committed);
        drop(broker);
        let _ = std::fs::remove_file(path.join(".kafka_cleanshutdown"));
    }
}

fn config() -> TopicConfig {
    TopicConfig::new().internal_segment_bytes(100_000).retention(None)
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn partition(broker: &Broker) -> std::sync::Arc<thalweg::Partition> {
    broker.partition(&name()).unwrap()
}

fn consumer(broker: &Broker) -> Consumer {
    let config = ConsumerConfig::new().group_id("group").auto_offset_reset(AutoOffsetReset::Earliest);
    broker.consumer(config.enable_auto_commit(false)).unwrap()
}

fn committed(consumer: &Consumer) -> Offset {
    let committed = consumer.committed(&[name()]).unwrap();
    committed[0].1.as_ref().map(OffsetAndMetadata::offset).unwrap()
}

/// Sends records of `len` bytes, each in its own batch, until one fails. Returns that error.
fn fill(broker: &Broker, len: usize) -> Error {
    let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
    for number in 0..100_000u32 {
        let mut value = vec![7; len];
        value[..4].copy_from_slice(&number.to_be_bytes());
        let send = |_| producer.send(ProducerRecord::new("t", &value).timestamp(1)).unwrap();
        let acks: Vec<_> = (0..8).map(send).collect();
        let outcomes: Vec<_> = acks.into_iter().map(thalweg::Ack::wait).collect();
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            return error;
        }
    }
    panic!("the disk did not fill up");
}

/// Returns the number of records in the log, and asserts that all are readable.
fn count_records(broker: &Broker) -> i64 {
    let partition = partition(broker);
    let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
    let mut offset = start;
    while offset < end {
        let records = partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        assert!(records.iter().all(|record| record.value().unwrap().len() >= 4));
        offset = records.next_offset();
    }
    end - start
}

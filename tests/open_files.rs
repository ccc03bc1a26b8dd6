//! Many partitions with few file descriptors and few memory maps.
//!
//! This is a separate binary because the tests change and count resources of the whole process.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]

#[path = "../src/search_size.rs"]
mod search_size;

use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use search_size::search_size;
use thalweg::{
    Broker, BrokerConfig, Durability, Fetched, ProducerConfig, ProducerRecord, ReadMode, TopicConfig, TopicPartition,
};

const FEW: usize = 8;

/// Serializes the tests, which count the descriptors and maps of the process.
static PROCESS: Mutex<()> = Mutex::new(());

/// Returns the number of partitions, which exceeds every limit that the tests set.
fn partitions() -> i32 {
    search_size(70, 300)
}

fn lock_process() -> MutexGuard<'static, ()> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates a directory on tmpfs if possible. The counts do not depend on the disk, and real syncs are slow.
fn memory_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn small_limits() -> BrokerConfig {
    BrokerConfig::new().max_open_files(Some(FEW)).max_mapped_segments(FEW)
}

fn is_log(path: &str, dir: &Path) -> bool {
    path.contains(dir.to_str().unwrap()) && path.trim_end_matches(" (deleted)").ends_with(".log")
}

/// Returns the number of segments under `dir` that this process has open.
fn handles(dir: &Path) -> usize {
    let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| is_log(target.to_str().unwrap_or_default(), dir)).count()
}

/// Returns the number of maps of segments under `dir` in this process.
fn maps(dir: &Path) -> usize {
    fs::read_to_string("/proc/self/maps").unwrap().lines().filter(|line| is_log(line, dir)).count()
}

fn value(partition: i32, round: usize) -> [u8; 50] {
    let mut value = [round as u8; 50];
    value[..4].copy_from_slice(&partition.to_be_bytes());
    value
}

/// Sends one record to every partition.
fn append_to_all(broker: &Broker, round: usize) {
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    let send = |partition| {
        producer.send(ProducerRecord::new("t", &value(partition, round)).partition(partition).timestamp(1)).unwrap()
    };
    let sent: Vec<_> = (0..partitions()).map(send).collect();
    for ack in sent {
        drop(ack.wait().unwrap());
    }
}

fn fetch(broker: &Broker, partition: i32) -> Fetched {
    broker.partition(&TopicPartition::new("t", partition)).unwrap().fetch(0, &Default::default()).unwrap()
}

fn assert_values(fetched: &Fetched, partition: i32, rounds: usize) {
    let records = fetched.decode(true).unwrap();
    assert_eq!(records.len(), rounds, "partition {partition}");
    for (round, record) in records.iter().enumerate() {
        assert_eq!(record.value().unwrap(), value(partition, round), "partition {partition}, round {round}");
    }
}

fn read_all(broker: &Broker, rounds: usize) {
    for partition in 0..partitions() {
        assert_values(&fetch(broker, partition), partition, rounds);
    }
}

fn config_of_topic() -> TopicConfig {
    // A few rounds fill a segment, so that there are sealed segments too.
    TopicConfig::new().durability(Durability::Os).internal_segment_bytes(300)
}

#[test]
fn many_partitions_stay_within_open_file_and_map_limits() {
    let _guard = lock_process();
    let dir = memory_dir();
    let broker = Broker::open_with(dir.path(), small_limits()).unwrap();
    broker.create_topic("t", partitions(), config_of_topic()).unwrap();
    for round in 0..5 {
        append_to_all(&broker, round);
        read_all(&broker, round + 1);
        assert!(handles(dir.path()) <= 2 * FEW, "{} handles", handles(dir.path()));
        assert!(broker.stats().open_files <= 2 * FEW, "{}", broker.stats());
    }
    let segments = broker.stats().segments;
    assert!(segments >= 2 * partitions() as usize, "{segments}");
    broker.close().unwrap();
    assert_eq!(handles(dir.path()), 0);

    let broker = Broker::open_with(dir.path(), small_limits()).unwrap();
    for _ in 0..3 {
        read_all(&broker, 5);
        assert!(maps(dir.path()) <= 2 * FEW, "{} maps", maps(dir.path()));
        assert!(broker.stats().mapped_segments <= 2 * FEW, "{}", broker.stats());
    }
    assert_eq!(handles(dir.path()), 0, "a read should hold a descriptor only briefly");
    // The limits also hold for active segments.
    append_to_all(&broker, 5);
    read_all(&broker, 6);
    assert!(broker.stats().mapped_segments <= 3 * FEW, "{}", broker.stats());
    assert!(maps(dir.path()) <= 4 * FEW, "{} maps", maps(dir.path()));
    assert!(handles(dir.path()) <= 2 * FEW, "{} handles", handles(dir.path()));
    broker.close().unwrap();
}

#[test]
fn fetched_slices_stay_readable_after_their_segments_are_evicted_from_mmap_cache() {
    let _guard = lock_process();
    let dir = memory_dir();
    let broker = Broker::open_with(dir.path(), small_limits()).unwrap();
    broker.create_topic("t", partitions(), config_of_topic()).unwrap();
    for round in 0..3 {
        append_to_all(&broker, round);
    }
    broker.close().unwrap();

    let broker = Broker::open_with(dir.path(), small_limits()).unwrap();
    let held: Vec<_> = (0..partitions()).map(|partition| fetch(&broker, partition)).collect();
    let bytes: Vec<Vec<u8>> = held.iter().map(|fetched| fetched.slices().flatten().collect()).collect();
    read_all(&broker, 3);
    assert!(maps(dir.path()) >= partitions() as usize, "held segments should stay mapped");
    assert!(broker.stats().mapped_segments <= 2 * FEW, "the cache should have evicted its own references");
    append_to_all(&broker, 3);
    read_all(&broker, 4);
    broker.delete_topic("t").unwrap();
    broker.close().unwrap();
    for ((partition, fetched), bytes) in (0..).zip(&held).zip(&bytes) {
        assert_eq!(&fetched.slices().flatten().collect::<Vec<u8>>(), bytes);
        assert_values(fetched, partition, 3);
    }
    drop(held);
    assert_eq!(maps(dir.path()), 0);
}

/// In `pread` mode, reads need descriptors too, but at most as many as writes.
#[test]
fn pread_mode_stays_within_open_file_limit() {
    let _guard = lock_process();
    let dir = memory_dir();
    let config = || small_limits().max_mapped_segments(1024).read_mode(ReadMode::Pread);
    let broker = Broker::open_with(dir.path(), config()).unwrap();
    broker.create_topic("t", partitions(), config_of_topic()).unwrap();
    for round in 0..3 {
        append_to_all(&broker, round);
        read_all(&broker, round + 1);
        assert!(handles(dir.path()) <= 3 * FEW, "{} handles", handles(dir.path()));
        assert_eq!(maps(dir.path()), 0);
    }
    broker.close().unwrap();
    assert_eq!(handles(dir.path()), 0);

    let broker = Broker::open_with(dir.path(), config()).unwrap();
    let held: Vec<_> = (0..partitions()).map(|partition| fetch(&broker, partition)).collect();
    assert!(
        (1..=2 * FEW).contains(&handles(dir.path())),
        "fetched data must hold no descriptor: {}",
        handles(dir.path())
    );
    read_all(&broker, 3);
    append_to_all(&broker, 3);
    read_all(&broker, 4);
    assert!(handles(dir.path()) <= 3 * FEW, "{} handles", handles(dir.path()));
    assert_eq!(maps(dir.path()), 0);
    broker.delete_topic("t").unwrap();
    assert_eq!(handles(dir.path()), 0);
    for (partition, fetched) in (0..).zip(&held) {
        assert_values(fetched, partition, 3);
    }
    broker.close().unwrap();
}

/// Lowers a resource limit of the process until it is dropped.
struct RlimitGuard(Resource, Rlimit);

impl RlimitGuard {
    fn to(resource: Resource, limit: u64) -> Self {
        let before = getrlimit(resource);
        let limited = Rlimit { current: Some(limit), maximum: before.maximum };
        setrlimit(resource, limited).unwrap();
        RlimitGuard(resource, before)
    }
}

impl Drop for RlimitGuard {
    fn drop(&mut self) {
        let _ = setrlimit(self.0, Rlimit { current: self.1.current, maximum: self.1.maximum });
    }
}

/// An address space limit makes large maps fail, as all maps do when a process has too many.
#[cfg(feature = "_scheduler")]
#[test]
fn reads_fall_back_to_pread_when_mmap_fails() {
    let _guard = lock_process();
    assert_eq!(thalweg::scheduler::Simulation::new(0).run(read_with_and_without_address_space).failure, None);
}

#[cfg(feature = "_scheduler")]
fn read_with_and_without_address_space() {
    let dir = memory_dir();
    let broker = Broker::open_with(dir.path(), small_limits()).unwrap();
    let pages: u64 = fs::read_to_string("/proc/self/statm").unwrap().split(' ').next().unwrap().parse().unwrap();
    let limited = RlimitGuard::to(Resource::As, pages * rustix::param::page_size() as u64 + (2000 << 20)); // leaves space for thread stacks
    broker
        .create_topic("t", partitions(), TopicConfig::new().durability(Durability::Os).segment_bytes((1 << 31) - 1))
        .unwrap();
    for round in 0..2 {
        append_to_all(&broker, round);
        read_all(&broker, round + 1);
        assert_eq!(maps(dir.path()), 0);
        assert!(handles(dir.path()) <= 2 * FEW, "{} handles", handles(dir.path()));
    }
    drop(limited);
    append_to_all(&broker, 2);
    read_all(&broker, 3);
    thalweg::scheduler::thread::sleep(std::time::Duration::from_millis(1)); // a background thread releases large maps
    assert!((1..=4 * FEW).contains(&maps(dir.path())), "{} maps", maps(dir.path()));
    broker.close().unwrap();
}

#[test]
fn many_partitions_work_under_low_nofile_limit_with_mmap() {
    many_partitions(ReadMode::Mmap);
}

#[test]
fn many_partitions_work_under_low_nofile_limit_with_pread() {
    many_partitions(ReadMode::Pread);
}

#[test]
fn max_open_files_above_the_nofile_limit_does_not_starve_partitions() {
    let _guard = lock_process();
    let _limited = RlimitGuard::to(Resource::Nofile, 128);
    let dir = memory_dir();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().max_open_files(Some(100_000))).unwrap();
    broker.create_topic("t", 200, config_of_topic()).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    for partition in 0..200 {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }
    drop(producer);
    broker.close().unwrap();
}

#[test]
fn descriptors_of_sealed_segments_do_not_starve_partitions_with_pread() {
    let _guard = lock_process();
    let _limited = RlimitGuard::to(Resource::Nofile, 128);
    let dir = memory_dir();
    let config = BrokerConfig::new().max_open_files(Some(100_000)).read_mode(ReadMode::Pread);
    let broker = Broker::open_with(dir.path(), config).unwrap();
    broker.create_topic("t", 200, config_of_topic()).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let send =
        |partition| _ = producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    (0..400).for_each(|_| send(0));
    let fetched =
        broker.partition(&TopicPartition::new("t", 0)).unwrap().fetch(0, &thalweg::FetchOptions::new()).unwrap();
    assert_eq!(fetched.next_offset(), 400);
    (0..200).for_each(send);
    drop(producer);
    broker.close().unwrap();
}

fn many_partitions(mode: ReadMode) {
    let _guard = lock_process();
    let _limited = RlimitGuard::to(Resource::Nofile, 64);
    let dir = memory_dir();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap(); // uses a quarter of the limit, but at least 16
    broker.create_topic("t", partitions(), config_of_topic().durability(Durability::Interval)).unwrap();
    for round in 0..3 {
        append_to_all(&broker, round);
        read_all(&broker, round + 1);
        assert!(handles(dir.path()) <= 3 * 16, "{} handles", handles(dir.path()));
    }
    broker.close().unwrap();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    read_all(&broker, 3);
    append_to_all(&broker, 3);
    broker.close().unwrap();
    fs::remove_file(dir.path().join(".kafka_cleanshutdown")).unwrap();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    read_all(&broker, 4);
}

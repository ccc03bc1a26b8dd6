//! `Partition::is_cached`, compared with the reads that a fetch really causes.

#![cfg(target_os = "linux")]
#![expect(clippy::print_stdout, reason = "reports skipped tests and tolerated errors")]

use std::path::Path;

use thalweg::{
    Broker, BrokerConfig, Durability, FetchOptions, ProducerConfig, ProducerRecord, ReadMode, TopicConfig,
    TopicPartition,
};

use crate::search_size::search_size;

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Returns the number of bytes that this thread has read from block devices.
fn read_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    text.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
}

fn drop_cache(path: &Path) {
    let file = std::fs::File::open(path).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

const SEGMENT: &str = "t-0/00000000000000000000.log";

/// Creates a cleanly closed log whose batches have ten records and about `batch` bytes each.
fn closed_log(batch: usize) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).segment_bytes(10 << 20);
    broker.create_topic("t", 1, config).unwrap();
    let config = ProducerConfig::new().linger(std::time::Duration::from_secs(3600)).batch_size(2 << 20);
    let producer = broker.producer(config).unwrap();
    let value: Vec<u8> = (0..batch / 10).map(|number| (number * 7 % 251) as u8).collect();
    for _ in 0..(25 << 20) / batch {
        for _ in 0..10 {
            _ = producer.send(ProducerRecord::new("t", &value).partition(0)).unwrap();
        }
        producer.flush().unwrap();
    }
    drop(producer);
    broker.close().unwrap();
    dir
}

/// Returns the base offset and the file position of each batch in a segment.
fn batches(bytes: &[u8]) -> Vec<(i64, usize)> {
    let (mut at, mut found) = (0, Vec::new());
    while at + 61 <= bytes.len() {
        let base = i64::from_be_bytes(bytes[at..at + 8].try_into().unwrap());
        found.push((base, at));
        at += 12 + i32::from_be_bytes(bytes[at + 8..at + 12].try_into().unwrap()) as usize;
    }
    found
}

/// Checks that a fetch of `bytes` reads nothing from the device if `is_cached` returned true. Batches have `batch`
/// bytes.
fn check_cached_fetch(batch: usize, bytes: usize) -> Result<(), String> {
    use std::os::unix::fs::FileExt;
    let dir = closed_log(batch);
    let path = dir.path().join(SEGMENT);
    let positions = batches(&std::fs::read(&path).unwrap());
    let (offset, at) = positions[positions.len() / 2];
    let before = positions[positions.len() / 2 - 1].1;
    for entry in std::fs::read_dir(dir.path().join("t-0")).unwrap() {
        drop_cache(&entry.unwrap().path());
    }
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&tp()).unwrap();
    partition.warm_up(offset, 0).unwrap(); // opens the segment
    drop_cache(&path);
    // Cache only the pages that a fetch of the previous batch would have read.
    let file = std::fs::File::open(&path).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).unwrap();
    let mut buffer = vec![0; bytes + 8192];
    let had = read_bytes();
    file.read_exact_at(&mut buffer, before as u64).unwrap();
    if read_bytes() == had {
        println!("skipped: the cache could not be dropped");
        return Ok(());
    }
    let is_cached = partition.is_cached(offset, bytes).unwrap();
    let had = read_bytes();
    let options = FetchOptions::new().max_bytes(bytes).max_partition_bytes(bytes);
    let fetched = partition.fetch(offset, &options).unwrap();
    let records = fetched.decode(true).unwrap();
    assert_eq!(records.iter().next().unwrap().offset(), offset);
    let read = read_bytes() - had;
    let what = format!(
        "batch size {batch}, position {at}: is_cached({bytes}) = {is_cached}, fetched {}, read {read} from the device",
        fetched.len()
    );
    if is_cached && read > 0 { Err(what) } else { Ok(()) }
}

#[test]
fn fetch_causes_no_disk_read_when_is_cached_returns_true() {
    let mut wrong = Vec::new();
    for (batch, bytes) in [
        (1000, 100_000),
        (16_000, 16_400),
        (16_000, 100_000),
        (100_000, 100_400),
        (500_000, 1),
        (500_000, 500_200),
        (900_000, 1 << 20),
    ]
    .into_iter()
    .step_by(search_size(3, 1))
    {
        wrong.extend(check_cached_fetch(batch, bytes).err());
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Another broker has since opened the directory and recreated the topic under the same name.
#[test]
fn stale_partition_handle_never_returns_records_of_recreated_topic() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        for segment in [2000, 1 << 20] {
            let dir = tempfile::tempdir().unwrap();
            let config = || BrokerConfig::new().read_mode(mode);
            let topic = || TopicConfig::new().durability(Durability::Os).internal_segment_bytes(segment);
            let send = |broker: &Broker, value: &str, count: usize| {
                let producer = broker.producer(ProducerConfig::new()).unwrap();
                for _ in 0..count {
                    producer.send(ProducerRecord::new("t", value).partition(0)).unwrap().wait().unwrap();
                }
            };
            let broker = Broker::open_with(dir.path(), config()).unwrap();
            broker.create_topic("t", 1, topic()).unwrap();
            send(&broker, "the old topic's", 100);
            broker.close().unwrap();
            let broker = Broker::open_with(dir.path(), config()).unwrap();
            let old = broker.partition(&tp()).unwrap();
            broker.close().unwrap();
            let broker = Broker::open_with(dir.path(), config()).unwrap();
            broker.delete_topic("t").unwrap();
            broker.create_topic("t", 1, topic()).unwrap();
            send(&broker, "the new topic's", 100);
            for offset in 0..100 {
                match old.fetch(offset, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)) {
                    Ok(records) => {
                        for record in &records {
                            let value = String::from_utf8_lossy(record.value().unwrap()).into_owned();
                            assert_eq!(value, "the old topic's", "{mode} {segment} at {offset}");
                        }
                    }
                    Err(error) => println!("{mode} {segment}: {error}"),
                }
            }
        }
    }
}

//! `Partition::is_cached`, compared with the reads that a fetch really causes.

#![cfg(target_os = "linux")]

use std::io::IoSliceMut;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};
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

/// Runs `action`, and returns its result and the number of bytes that it requested from block devices.
fn count_reads<T>(action: impl FnOnce() -> T) -> (T, u64) {
    let before = read_bytes();
    (action(), read_bytes() - before)
}

/// Evicts the unmapped pages of the file, and loads `range` without read-ahead. Returns whether that read the device.
fn cache_only(path: &Path, range: Range<usize>) -> bool {
    let len = std::fs::read(path).unwrap().len(); // waits for reads in flight, whose pages cannot be evicted
    let file = std::fs::File::open(path).unwrap();
    file.sync_all().unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    fadvise(&file, 0, None, Advice::Random).unwrap();
    let mut buffer = vec![0; range.end.min(len) - range.start];
    count_reads(|| file.read_exact_at(&mut buffer, range.start as u64).unwrap()).1 > 0
}

const SEGMENT: &str = "t-0/00000000000000000000.log";

/// Creates a cleanly closed log whose batches have ten records and about `batch` bytes each.
fn closed_log(batch: usize) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).segment_bytes(10 << 20).retention(None);
    broker.create_topic("t", 1, config).unwrap();
    let config = ProducerConfig::new().linger(std::time::Duration::from_secs(3600)).batch_size(2 << 20);
    let producer = broker.producer(config).unwrap();
    let value: Vec<u8> = (0..batch / 10).map(|number| (number * 7 % 251) as u8).collect();
    // Opening a segment reads the first batch with its largest timestamp. Rising timestamps make that the last batch.
    for timestamp in (1_700_000_000_000..).take((25 << 20) / batch) {
        for _ in 0..10 {
            _ = producer.send(ProducerRecord::new("t", &value).partition(0).timestamp(timestamp)).unwrap();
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

/// Returns the number of bytes to cache before and after the start of a batch, given the size of the side that grows.
type Window = fn(usize) -> (usize, usize);

/// Caches more and more of a segment until `is_cached` returns true, and checks that a fetch of `bytes` then reads
/// nothing from the device.
fn check_cached_fetch(dir: &Path, bytes: usize, window: Window) -> Result<(), String> {
    let path = dir.join(SEGMENT);
    let positions = batches(&std::fs::read(&path).unwrap());
    let (offset, at) = positions[positions.len() / 2];
    cache_only(&path, 0..0);
    let broker = Broker::open(dir).unwrap();
    let partition = broker.partition(&tp()).unwrap();
    partition.warm_up(0, 0).unwrap(); // opens the segment, and maps pages far from `at`
    for (before, after) in [1, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20].map(window) {
        if !cache_only(&path, at - before..at + after) {
            println!("skipped: the page cache of this file system cannot be dropped");
            return Ok(());
        }
        // A probe of a missing page starts read-ahead, and returns true if the device is faster than the thread. The
        // fetch would continue that read-ahead in the background, which the counter cannot tell from a blocking read.
        if count_reads(|| partition.is_cached(offset, bytes).unwrap()) != (true, 0) {
            continue;
        }
        let options = FetchOptions::new().max_bytes(bytes).max_partition_bytes(bytes);
        let (records, read) = count_reads(|| partition.fetch(offset, &options).unwrap().decode(true).unwrap());
        assert_eq!(records.iter().next().unwrap().offset(), offset);
        let what = format!("with {before} + {after} bytes cached, is_cached({bytes}) is true, but {read} were read");
        return if read > 0 { Err(what) } else { Ok(()) };
    }
    let (file, mut byte) = (std::fs::File::open(&path).unwrap(), [0]);
    let can_probe = preadv2(&file, &mut [IoSliceMut::new(&mut byte)], at as u64, ReadWriteFlags::NOWAIT).is_ok();
    if can_probe && cfg!(not(thalweg_portable)) {
        return Err(format!("is_cached({bytes}) is never true"));
    }
    println!("skipped: segments are not mapped, or this file system has no non-blocking reads");
    Ok(())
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
        let dir = closed_log(batch);
        let windows: [Window; 2] = [|len| (len, 4 << 20), |len| (2 << 20, len)];
        let errors = windows.into_iter().filter_map(|window| check_cached_fetch(dir.path(), bytes, window).err());
        wrong.extend(errors.map(|error| format!("batch size {batch}: {error}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn reader_of_an_uncached_log_has_the_next_segment_loaded_for_it() {
    let dir = closed_log(100_000);
    if !cache_only(&dir.path().join(SEGMENT), 0..1) || cfg!(thalweg_portable) {
        return println!("skipped: segments are not mapped, or the page cache of this file system cannot be dropped");
    }
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&tp()).unwrap();
    let is_loaded = || partition.is_cached(1200, 1 << 20).unwrap(); // in the second segment
    let mut fetcher = thalweg::Fetcher::new(FetchOptions::new().max_bytes(1 << 20));
    fetcher.add(partition.clone(), 0).unwrap();
    assert!(!is_loaded());
    let (fetched, read) = count_reads(|| fetcher.fetch().remove(0).unwrap());
    assert!(fetched.next_offset() < 200);
    // The engine tests a page that is more than 4 MiB from the fetched bytes and from the end of the segment.
    if read > 5 << 20 {
        return println!("skipped: the kernel reads so far ahead on this device that no page is missing");
    }
    crate::support::eventually("the second segment is loaded", is_loaded);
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

//! Fetches of corrupted copies of Kafka's transactional logs, at both isolation levels.
//!
//! `THALWEG_TEST_SEED` sets the seed of the randomized test.

#![cfg(target_os = "linux")]

use std::path::{Path, PathBuf};

use thalweg::{
    Broker, BrokerConfig, FetchOptions, IsolationLevel, Offset, Partition, ReadMode, ReadOnlyBroker, TopicPartition,
};

use crate::random::Random;
use crate::search_size::search_size;

const TOPICS: [&str; 4] = ["mixed-0", "trimmed-0", "compacted-0", "zstd-0"];

fn copy() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
    std::fs::write(dir.path().join("meta.properties"), "version=1\nnode.id=1\n").unwrap();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1-transactions");
    for topic in TOPICS {
        let to = dir.path().join(topic);
        std::fs::create_dir(&to).unwrap();
        for file in std::fs::read_dir(fixture.join(topic)).unwrap().map(|file| file.unwrap()) {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
    dir
}

fn logs(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    logs.sort();
    logs
}

/// Mutates one batch of the segment at `path`, and recomputes its checksum three times out of four.
fn mutate_batch(path: &Path, rng: &mut Random) {
    let mut content = std::fs::read(path).unwrap();
    let (mut at, mut positions) = (0, Vec::new());
    while at + 61 <= content.len() {
        let size = 12 + i32::from_be_bytes(content[at + 8..at + 12].try_into().unwrap()) as usize;
        if size < 61 || content.len() < at + size {
            break;
        }
        positions.push((at, size));
        at += size;
    }
    if positions.is_empty() {
        return;
    }
    let (at, size) = positions[rng.below(positions.len())];
    let is_last = content.len() <= at + size;
    match rng.below(7) {
        3 if is_last => {}                                         // has its own test below
        0 => content[at + 22] ^= 0x10,                             // transactional
        1 => content[at + 22] ^= 0x20,                             // control
        2 => content[at + 43 + rng.below(8)] ^= 1 << rng.below(8), // producer id
        3 => content[at + 26] ^= 1 << rng.below(3),                // last offset delta
        4 if is_last => {}
        4 => content[at + 7] = content[at + 7].wrapping_add(1), // base offset
        5 => content[at + 61 + rng.below(size - 61)] ^= 1 << rng.below(8),
        _ => content[at + 60] ^= 1 << rng.below(3), // number of records
    }
    if rng.below(4) != 0 {
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &content[at + 21..at + size]) as u32;
        content[at + 17..at + 21].copy_from_slice(&crc.to_be_bytes());
    }
    std::fs::write(path, content).unwrap();
}

type ReadOutcome = (Vec<RecordFields>, Option<String>);

/// The offset and the timestamp of a record, followed by its key, its value, and the keys and values of its headers.
type RecordFields = (Offset, i64, Vec<Option<Vec<u8>>>);

fn fields_of(record: thalweg::Record<'_>) -> RecordFields {
    let headers = record.headers().flat_map(|header| [Some(header.key_bytes()), header.value()]);
    let bytes = [record.key(), record.value()].into_iter().chain(headers);
    (record.offset(), record.timestamp(), bytes.map(|bytes| bytes.map(<[u8]>::to_vec)).collect())
}

fn read(partition: &Partition, mut offset: Offset, options: &FetchOptions, borrowed: bool) -> ReadOutcome {
    let mut seen = Vec::new();
    loop {
        let fetched = match partition.fetch(offset, options) {
            Ok(fetched) if fetched.is_empty() && fetched.next_offset() <= offset => return (seen, None),
            Ok(fetched) => fetched,
            Err(error) => return (seen, Some(format!("{:?}", std::mem::discriminant(error.kind())))),
        };
        _ = fetched.aborted_transactions().count();
        let next = if borrowed {
            let mut batches = fetched.batches(true);
            loop {
                match batches.next_batch() {
                    Ok(Some(records)) => seen.extend(records.map(fields_of)),
                    Ok(None) => break,
                    Err(error) => return (seen, Some(format!("{:?}", std::mem::discriminant(error.kind())))),
                }
            }
            batches.next_offset()
        } else {
            match fetched.decode(true) {
                Ok(records) => {
                    seen.extend(records.iter().map(fields_of));
                    records.next_offset()
                }
                Err(error) => return (seen, Some(format!("{:?}", std::mem::discriminant(error.kind())))),
            }
        };
        assert!(offset < next, "no progress at {offset}");
        offset = next;
    }
}

fn read_in_every_mode(partition: &Partition, what: &str) -> Vec<ReadOutcome> {
    let (Ok(start), Ok(end)) = (partition.log_start(), partition.log_end()) else { return Vec::new() };
    let mut all = Vec::new();
    for level in [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted] {
        for max_bytes in [0, 1 << 20] {
            let options = FetchOptions::new().isolation_level(level).max_bytes(max_bytes);
            for offset in (start..=end).step_by(1 + (end - start) as usize / search_size(2, 5)) {
                let (decoded, borrowed) =
                    (read(partition, offset, &options, false), read(partition, offset, &options, true));
                assert_eq!(decoded.1, borrowed.1, "{what} at {offset} {options:?}");
                assert!(borrowed.0.starts_with(&decoded.0), "{what} at {offset} {options:?}");
                assert!(borrowed.1.is_some() || borrowed.0 == decoded.0, "{what} at {offset}");
                all.push(decoded);
            }
        }
    }
    all
}

#[test]
fn mmap_and_pread_modes_read_corrupt_kafka_logs_identically() {
    let seed = std::env::var("THALWEG_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let rounds = search_size(2, 15);
    let mut rng = Random(seed * 7919 + 999);
    for round in 0..rounds {
        let dir = copy();
        for topic in TOPICS {
            let logs = logs(&dir.path().join(topic));
            for _ in 0..rng.below(3) {
                mutate_batch(&logs[rng.below(logs.len())], &mut rng);
            }
            if rng.below(8) == 0 {
                let log = &logs[rng.below(logs.len())];
                std::fs::remove_file(log).unwrap();
            }
        }
        let mut of_modes = Vec::new();
        for mode in [ReadMode::Mmap, ReadMode::Pread] {
            let what = format!("seed {seed} round {round} {mode}");
            let config = || BrokerConfig::new().read_mode(mode);
            let broker = match Broker::open_with(dir.path(), config()) {
                Ok(broker) => broker,
                Err(_) => continue,
            };
            let mut all = Vec::new();
            for topic in TOPICS {
                let Ok(partition) = broker.partition(&TopicPartition::new(&topic[..topic.len() - 2], 0)) else {
                    continue;
                };
                let own = read_in_every_mode(&partition, &format!("{what} {topic}"));
                if let Ok(reader) = ReadOnlyBroker::open_with(dir.path(), config())
                    && let Ok(partition) = reader.partition(partition.name())
                {
                    read_in_every_mode(&partition, &format!("{what} {topic} read only"));
                }
                all.push(own);
            }
            of_modes.push(all);
            broker.close().unwrap();
        }
        if let [one, other] = &of_modes[..] {
            assert_eq!(one, other, "seed {seed} round {round}");
        }
    }
}

/// The last batch of a segment claims an offset of the next segment. `Fetched::decode` and `Fetched::batches` must
/// agree.
#[test]
fn read_apis_agree_when_batch_offsets_overlap_next_segment() {
    let dir = copy();
    let path = dir.path().join("compacted-0/00000000000000000080.log");
    let mut content = std::fs::read(&path).unwrap();
    let mut at = 0;
    let size = loop {
        let size = 12 + i32::from_be_bytes(content[at + 8..at + 12].try_into().unwrap()) as usize;
        if at + size == content.len() {
            break size;
        }
        at += size;
    };
    content[at + 26] += 1; // the last offset delta
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &content[at + 21..at + size]) as u32;
    content[at + 17..at + 21].copy_from_slice(&crc.to_be_bytes());
    std::fs::write(&path, content).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&TopicPartition::new("compacted", 0)).unwrap();
    read_in_every_mode(&partition, "the overlap");
}

/// The checksum does not cover the base offset. One flipped bit raises it, so the following batches seem to start below
/// this batch's end. A reader that follows `next_offset` must not skip them without an error.
#[test]
fn corrupt_base_offset_never_makes_reader_skip_records_without_error() {
    for bit in 0..6 {
        let dir = copy();
        let path = dir.path().join("mixed-0/00000000000000000035.log");
        let original = std::fs::read(&path).unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let read_all = |broker: &Broker| {
            let partition = broker.partition(&TopicPartition::new("mixed", 0)).unwrap();
            read(&partition, 0, &FetchOptions::new(), false)
        };
        let before = read_all(&broker);
        broker.close().unwrap();
        let second = 12 + i32::from_be_bytes(original[8..12].try_into().unwrap()) as usize;
        let mut content = original.clone();
        if content[second + 7] & 1 << bit != 0 {
            continue;
        }
        content[second + 7] |= 1 << bit;
        std::fs::write(&path, content).unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let after = read_all(&broker);
        let lost = before.0.len() as i64 - after.0.len() as i64;
        assert!(after.1.is_some() || lost == 0, "bit {bit}: {lost} records were skipped without an error");
    }
}

//! Fetches of malformed batches, most of which have a valid checksum.
//!
//! `THALWEG_TEST_SEED` sets the seed of the randomized tests.

#![cfg(target_os = "linux")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Compression, ConsumerConfig, Durability, ErrorKind, FetchOptions, Offset,
    Partition, ProducerConfig, ProducerRecord, ReadMode, TopicConfig, TopicPartition,
};

use crate::random::Random;
use crate::search_size::search_size;

fn dir() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// The bytes of a record batch, for tests to modify.
#[derive(Clone)]
struct RawBatch {
    header: [u8; 61],
    records: Vec<u8>,
}

impl RawBatch {
    fn all(mut bytes: &[u8]) -> Vec<RawBatch> {
        let mut all = Vec::new();
        while bytes.len() >= 61 {
            let size = 12 + i32::from_be_bytes(bytes[8..12].try_into().unwrap()) as usize;
            all.push(RawBatch { header: bytes[..61].try_into().unwrap(), records: bytes[61..size].to_vec() });
            bytes = &bytes[size..];
        }
        all
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = [&self.header[..], &self.records].concat();
        let size = (bytes.len() - 12) as i32;
        bytes[8..12].copy_from_slice(&size.to_be_bytes());
        let crc = crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    fn base(&self) -> i64 {
        i64::from_be_bytes(self.header[..8].try_into().unwrap())
    }

    fn set_codec(&mut self, codec: u8) {
        self.header[22] = self.header[22] & !7 | codec;
    }

    fn set_count(&mut self, count: i32) {
        self.header[57..61].copy_from_slice(&count.to_be_bytes());
    }

    fn set_last_delta(&mut self, delta: i32) {
        self.header[23..27].copy_from_slice(&delta.to_be_bytes());
    }
}

fn varint(value: i64, out: &mut Vec<u8>) {
    let mut value = ((value << 1) ^ (value >> 63)) as u64;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Encodes one record with the given timestamp delta and offset delta.
fn record(time: i64, delta: i64, key: Option<&[u8]>, value: Option<&[u8]>, headers: &[u8]) -> Vec<u8> {
    let mut body = vec![0];
    varint(time, &mut body);
    varint(delta, &mut body);
    for bytes in [key, value] {
        match bytes {
            None => varint(-1, &mut body),
            Some(bytes) => {
                varint(bytes.len() as i64, &mut body);
                body.extend_from_slice(bytes);
            }
        }
    }
    body.extend_from_slice(headers);
    let mut record = Vec::new();
    varint(body.len() as i64, &mut record);
    record.extend(body);
    record
}

/// Creates a cleanly closed log with five records per batch. Returns the data directory and the segment's path.
fn create_log(compression: Compression, batches: usize) -> (tempfile::TempDir, PathBuf) {
    let dir = dir();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let config = ProducerConfig::new().compression_type(compression).linger(Duration::from_secs(3600));
    let producer = broker.producer(config).unwrap();
    for batch in 0..batches {
        for number in 0..5 {
            let (key, value) = (format!("key {number}"), format!("value {number} of batch {batch}, text text text"));
            let mut record = ProducerRecord::new("t", &value).partition(0).key(key.as_bytes());
            if number % 2 == 0 {
                record = record.header("a header", Some(&b"its value"[..]));
            }
            let _ack = producer.send(record).unwrap();
        }
        producer.flush().unwrap();
    }
    drop(producer);
    broker.close().unwrap();
    let log = dir.path().join("t-0/00000000000000000000.log");
    (dir, log)
}

type ReadOutcome = (Vec<String>, Option<String>);

fn describe_error(error: &thalweg::Error) -> String {
    format!("{:?}", std::mem::discriminant(error.kind()))
}

/// Reads from `offset` with `Fetched::decode`. Returns the records, and the error that stopped the read, if any.
fn by_decode(partition: &Partition, mut offset: Offset, crcs: bool, options: &FetchOptions) -> ReadOutcome {
    let mut seen = Vec::new();
    loop {
        let fetched = match partition.fetch(offset, options) {
            Ok(fetched) if fetched.is_empty() => return (seen, None),
            Ok(fetched) => fetched,
            Err(error) => return (seen, Some(describe_error(&error))),
        };
        match fetched.decode(crcs) {
            Ok(records) => {
                assert_eq!(records.iter().count(), records.len());
                let mut last = offset - 1;
                for record in &records {
                    assert!(last < record.offset() && record.offset() < records.next_offset(), "order");
                    last = record.offset();
                    seen.push(format!("{record:?}"));
                }
                assert!(offset < records.next_offset(), "no progress at {offset}");
                offset = records.next_offset();
            }
            Err(error) => return (seen, Some(describe_error(&error))),
        }
    }
}

fn by_batches(partition: &Partition, mut offset: Offset, crcs: bool, options: &FetchOptions) -> ReadOutcome {
    let mut seen = Vec::new();
    loop {
        let fetched = match partition.fetch(offset, options) {
            Ok(fetched) if fetched.is_empty() => return (seen, None),
            Ok(fetched) => fetched,
            Err(error) => return (seen, Some(describe_error(&error))),
        };
        let mut batches = fetched.batches(crcs);
        let mut last = offset - 1;
        loop {
            match batches.next_batch() {
                Ok(Some(records)) => {
                    for record in records {
                        assert!(last < record.offset(), "order");
                        last = record.offset();
                        seen.push(format!("{record:?}"));
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(
                        describe_error(&batches.next_batch().unwrap_err()),
                        describe_error(&error),
                        "a second call must return the same error"
                    );
                    assert!(offset <= batches.next_offset());
                    return (seen, Some(describe_error(&error)));
                }
            }
        }
        assert!(offset < batches.next_offset(), "no progress at {offset}");
        offset = batches.next_offset();
    }
}

fn by_consumer(broker: &Broker, offset: Offset) -> ReadOutcome {
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::None).max_poll_records(3);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[name()]).unwrap();
    consumer.seek(&name(), offset).unwrap();
    let mut seen = Vec::new();
    for _ in 0..10_000 {
        let before = consumer.position(&name()).unwrap();
        match consumer.poll(Duration::ZERO) {
            // A poll may return no records and still advance, for example past control records.
            Ok(records) if records.is_empty() && consumer.position(&name()).unwrap() == before => return (seen, None),
            Ok(records) => seen.extend(
                records.iter().map(|record| (record.offset(), record.value().map(<[u8]>::to_vec)).0.to_string()),
            ),
            Err(error) => return (seen, Some(describe_error(&error))),
        }
    }
    panic!("the consumer did not reach the end of the log");
}

/// Reads the log through every API and read mode. Returns a description of the first disagreement, if any.
fn find_mismatch(dir: &Path, end: Offset) -> Option<String> {
    find_mismatch_with_step(dir, end, 1)
}

fn find_mismatch_with_step(dir: &Path, end: Offset, step: usize) -> Option<String> {
    let mut of_modes = Vec::new();
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let broker = Broker::open_with(dir, BrokerConfig::new().read_mode(mode)).unwrap();
        let Ok(partition) = broker.partition(&name()) else { return None };
        if partition.log_end().is_err() {
            return None;
        }
        let mut all = Vec::new();
        for options in [FetchOptions::new(), FetchOptions::new().max_bytes(0)] {
            for crcs in [true, false] {
                for offset in (0..=end).step_by(step) {
                    let decoded = by_decode(&partition, offset, crcs, &options);
                    let borrowed = by_batches(&partition, offset, crcs, &options);
                    if decoded.1 != borrowed.1 || !borrowed.0.starts_with(&decoded.0) {
                        return Some(format!("at {offset} {mode}: decode {decoded:#?} batches {borrowed:#?}"));
                    }
                    if decoded.1.is_none() && borrowed.0 != decoded.0 {
                        return Some(format!("at {offset} {mode}: decode {decoded:#?} batches {borrowed:#?}"));
                    }
                    if crcs {
                        let polled = by_consumer(&broker, offset);
                        if (polled.0.len(), &polled.1) != (decoded.0.len(), &decoded.1) {
                            return Some(format!("at {offset} {mode}: decode {decoded:#?} polled {polled:#?}"));
                        }
                    }
                    all.push((decoded, borrowed));
                }
            }
        }
        of_modes.push(all);
    }
    if of_modes[0] != of_modes[1] { Some("the read modes differ".to_owned()) } else { None }
}

fn write(log: &Path, batches: &[RawBatch]) {
    std::fs::write(log, batches.iter().flat_map(RawBatch::bytes).collect::<Vec<_>>()).unwrap();
}

/// The checksum is valid, but the offset deltas are out of order. A fetch from the middle of the batch must return the
/// same error as a fetch from its start.
#[test]
fn batch_with_unordered_offset_deltas_is_rejected_whichever_offset_is_fetched() {
    let (dir, log) = create_log(Compression::None, 3);
    let batches = RawBatch::all(&std::fs::read(&log).unwrap());
    let with = |deltas: [i64; 5]| {
        let mut changed = batches.clone();
        changed[1].records = deltas.iter().flat_map(|delta| record(0, *delta, None, Some(b"value"), &[0])).collect();
        changed
    };
    let mut wrong = Vec::new();
    for deltas in
        [[0, 2, 1, 3, 4], [1, 0, 2, 3, 4], [0, 0, 2, 3, 4], [-5, 0, 1, 2, 4], [0, 1, 2, 3, 5], [0, 1, 2, 3, 1 << 30]]
    {
        write(&log, &with(deltas));
        wrong.extend(find_mismatch(dir.path(), 15).map(|what| format!("{deltas:?}: {what}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The malformed headers belong to a record that may lie below the fetch offset.
#[test]
fn malformed_record_headers_are_detected_even_in_record_below_fetch_offset() {
    let (dir, log) = create_log(Compression::None, 3);
    let batches = RawBatch::all(&std::fs::read(&log).unwrap());
    for headers in [&[2][..], &[0xff, 0xff, 0xff, 0xff, 0x0f], &[1], &[], &[0, 0], &[2, 1, 0], &[2, 0x80]] {
        let mut changed = batches.clone();
        let of = |delta: i64| record(0, delta, None, Some(b"value"), if delta == 1 { headers } else { &[0] });
        changed[1].records = (0..5).flat_map(of).collect();
        write(&log, &changed);
        let wrong = find_mismatch(dir.path(), 15);
        assert!(wrong.is_none(), "{headers:?}: {}", wrong.unwrap());
    }
}

/// Mutates plain and compressed batches at random, and recomputes their checksums.
#[test]
fn read_apis_agree_on_mutated_batches_with_valid_checksum() {
    let seed = std::env::var("THALWEG_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let rounds = search_size(5, 15);
    let step = 5;
    let mut rng = Random(seed * 7919 + 12345);
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    for compression in codecs.into_iter().filter(|codec| codec.is_supported()) {
        let (dir, log) = create_log(compression, 4);
        let original = RawBatch::all(&std::fs::read(&log).unwrap());
        for round in 0..rounds {
            let mut batches = original.clone();
            let at = rng.below(batches.len());
            let batch = &mut batches[at];
            for _ in 0..=rng.below(3) {
                match rng.below(8) {
                    0 => batch.set_count(rng.below(12) as i32 - 1),
                    1 => batch.set_last_delta(rng.below(12) as i32 - 1),
                    2 => batch.set_codec(rng.below(8) as u8),
                    3 => batch.header[22] ^= [0x08, 0x10, 0x20, 0x40][rng.below(4)],
                    4 => {
                        let len = rng.below(batch.records.len() + 1);
                        batch.records.truncate(len);
                    }
                    5 => batch.records.extend_from_slice(&[0; 3]),
                    _ if batch.records.is_empty() => {}
                    _ => {
                        let at = rng.below(batch.records.len().min(120));
                        batch.records[at] = match rng.below(4) {
                            0 => 0xff,
                            1 => 0x80,
                            2 => batch.records[at] ^ 1 << rng.below(8),
                            _ => rng.next() as u8,
                        };
                    }
                }
            }
            write(&log, &batches);
            // A step of 1 is slower and mostly repeats the cases of the tests above.
            if let Some(wrong) = find_mismatch_with_step(dir.path(), 19, step) {
                panic!("{compression} round {round} seed {seed}: {wrong}");
            }
            write(&log, &original);
        }
    }
}

/// Flips bits, truncates files and appends noise to segments and indexes, without recomputing checksums.
#[test]
fn read_apis_agree_on_randomly_corrupted_files() {
    let seed = std::env::var("THALWEG_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let rounds = search_size(8, 25);
    let mut rng = Random(seed * 7919 + 54321);
    for round in 0..rounds {
        let (dir, log) = create_log([Compression::None, Compression::Lz4][round % 2], 6);
        let mut what = Vec::new();
        for _ in 0..=rng.below(3) {
            let file = match rng.below(4) {
                0 => log.with_extension("index"),
                1 => log.with_extension("timeindex"),
                _ => log.clone(),
            };
            let Ok(mut content) = std::fs::read(&file) else { continue };
            match rng.below(5) {
                0 => {
                    let len = rng.below(content.len() + 1);
                    content.truncate(len);
                }
                1 => content.extend((0..rng.below(100)).map(|_| rng.0 as u8)),
                _ if content.is_empty() => content = (0..24).map(|_| rng.next() as u8).collect(),
                _ => {
                    let at = rng.below(content.len());
                    content[at] ^= 1 << rng.below(8);
                    what.push(format!("{} at {at}", file.display()));
                }
            }
            std::fs::write(&file, content).unwrap();
        }
        let mut all = Vec::new();
        for mode in [ReadMode::Mmap, ReadMode::Pread] {
            let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
            let partition = broker.partition(&name()).unwrap();
            let Ok(end) = partition.log_end() else { continue };
            for offset in 0..=end {
                let options = FetchOptions::new();
                let (decoded, borrowed) =
                    (by_decode(&partition, offset, true, &options), by_batches(&partition, offset, true, &options));
                assert_eq!(decoded, borrowed, "seed {seed} round {round} at {offset}: {what:?}");
                _ = partition.is_cached(offset, usize::MAX);
                partition.warm_up(offset, usize::MAX).unwrap();
                all.push((mode, offset, decoded));
            }
            broker.close().unwrap();
        }
    }
}

#[test]
fn decompression_bomb_fails_with_bounded_memory() {
    use std::io::Write;
    if !crate::support::enter_own_process("fetch::malformed_batches::decompression_bomb_fails_with_bounded_memory") {
        return;
    }
    let (dir, log) = create_log(Compression::None, 3);
    let batches = RawBatch::all(&std::fs::read(&log).unwrap());
    let size = 80_usize << 20; // 64 MiB is the limit
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    let zeros = vec![0_u8; 1 << 20];
    for _ in 0..size >> 20 {
        gzip.write_all(&zeros).unwrap();
    }
    let gzip = gzip.finish().unwrap();
    let info = lz4_flex::frame::FrameInfo::new().block_mode(lz4_flex::frame::BlockMode::Independent);
    let mut lz4 = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
    for _ in 0..size >> 20 {
        lz4.write_all(&zeros).unwrap();
    }
    let lz4 = lz4.finish().unwrap();
    let mut snappy = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    let block = snap::raw::Encoder::new().compress_vec(&zeros).unwrap();
    for _ in 0..size >> 20 {
        snappy.extend((block.len() as i32).to_be_bytes());
        snappy.extend(&block);
    }
    for (codec, stream) in [(1, gzip), (2, snappy), (3, lz4)] {
        let mut changed = batches.clone();
        changed[1].set_codec(codec);
        changed[1].records = stream;
        write(&log, &changed);
        let broker = Broker::open(dir.path()).unwrap();
        let partition = broker.partition(&name()).unwrap();
        let options = FetchOptions::new();
        let before = peak_kib();
        assert_eq!(by_decode(&partition, 5, true, &options).0.len(), 0);
        assert!(matches!(
            partition.fetch(5, &options).unwrap().decode(true).unwrap_err().kind(),
            ErrorKind::CorruptRecord { .. }
        ));
        assert_eq!(by_batches(&partition, 5, true, &options).0.len(), 0);
        assert!(peak_kib() - before < 160 << 10, "codec {codec}: {} KiB", peak_kib() - before);
    }
}

fn peak_kib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn many_empty_compressed_streams_decode_in_bounded_time() {
    let (dir, log) = create_log(Compression::None, 3);
    let batches = RawBatch::all(&std::fs::read(&log).unwrap());
    let empty = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best()).finish().unwrap();
    let mut snappy = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    snappy.extend([0, 0, 0, 1, 0].repeat(200_000));
    for (codec, stream) in [(1, empty.repeat(50_000)), (2, snappy)] {
        let mut changed = batches.clone();
        changed[1].set_codec(codec);
        changed[1].records = stream;
        changed[1].set_count(0);
        write(&log, &changed);
        let broker = Broker::open(dir.path()).unwrap();
        let partition = broker.partition(&name()).unwrap();
        let begin = cpu_ticks();
        by_decode(&partition, 5, true, &FetchOptions::new());
        assert!(cpu_ticks() - begin < 1000, "codec {codec}: decoding took over ten seconds of CPU time");
    }
}

fn cpu_ticks() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields: Vec<_> = text.rsplit_once(')').unwrap().1.split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// Checks the helpers of this module.
#[test]
fn unmodified_batches_round_trip_through_test_helpers() {
    let (dir, log) = create_log(Compression::None, 4);
    let batches = RawBatch::all(&std::fs::read(&log).unwrap());
    assert_eq!(batches.iter().map(RawBatch::base).collect::<Vec<_>>(), [0, 5, 10, 15]);
    write(&log, &batches);
    assert!(find_mismatch(dir.path(), 20).is_none());
}

/// A batch claims offsets past the log end. `Records::next_offset` must still not exceed `Fetched::next_offset`.
#[test]
fn corrupt_last_offset_delta_cannot_push_next_offset_past_fetched_range() {
    let (dir, log) = create_log(Compression::None, 4);
    let mut batches = RawBatch::all(&std::fs::read(&log).unwrap());
    batches[2].set_last_delta(10);
    write(&log, &batches);
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&name()).unwrap();
    let fetched = partition.fetch(0, &FetchOptions::new()).unwrap();
    let records = fetched.decode(true).unwrap();
    assert!(
        records.next_offset() <= fetched.next_offset(),
        "{} is past {}, the log ends at {}",
        records.next_offset(),
        fetched.next_offset(),
        partition.log_end().unwrap()
    );
}

/// A batch claims offsets past the log end. A consumer with `auto.offset.reset=earliest` must not reset and reread
/// forever.
#[test]
fn oversized_last_offset_delta_causes_no_offset_reset_loop() {
    let (dir, log) = create_log(Compression::None, 4);
    let mut batches = RawBatch::all(&std::fs::read(&log).unwrap());
    batches[2].set_last_delta(10);
    write(&log, &batches);
    let broker = Broker::open(dir.path()).unwrap();
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[name()]).unwrap();
    let mut seen = 0;
    for _ in 0..100 {
        match consumer.poll(Duration::ZERO) {
            Ok(records) => seen += records.iter().count(),
            Err(_) => return,
        }
        assert!(seen <= 20, "read {seen} records from a log of 20 without an error");
    }
}

#[test]
fn corrupt_last_offset_delta_never_silently_skips_records() {
    let (dir, log) = create_log(Compression::None, 6);
    let original = std::fs::read(&log).unwrap();
    let at: usize = RawBatch::all(&original)[..1].iter().map(|batch| batch.bytes().len()).sum();
    for bit in 0..5 {
        let mut content = original.clone();
        content[at + 26] ^= 1 << bit; // the last offset delta of the second batch
        std::fs::write(&log, content).unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let partition = broker.partition(&name()).unwrap();
        let seen = by_decode(&partition, 0, false, &FetchOptions::new());
        assert!(seen.1.is_some() || seen.0.len() == 30, "bit {bit}: {} of 30 records", seen.0.len());
    }
}

//! Tests of `RecordBatches` with corrupt batches, and with malformed records in batches whose checksum is valid.

use std::path::Path;

use crate::config::TopicConfig;
use crate::log::{FetchBudget, LastShutdown, Log, LogContext};
use crate::record::{BatchBuilder, Compression, HEADER_LEN, crc32c};
use crate::sync::Arc;
use crate::sys::{FileExt, OpenFiles, RealDisk};
use crate::types::{Durability, TopicPartition};

/// Creates an empty log.
fn log(dir: &Path) -> Log {
    let context = LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(RealDisk::default()),
        open_files: OpenFiles::new(4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config: TopicConfig::new().durability(Durability::Os),
        offset_gaps_allowed_below: 0,
    };
    Log::open(context, LastShutdown::Crash).unwrap().0
}

/// Sets the byte at `position` in the records of a two-record batch to `value`, and returns the errors of `decode` and
/// `batches`.
fn decode_errors(position: usize, value: u8) -> [String; 2] {
    let dir = tempfile::tempdir().unwrap();
    let log = log(dir.path());
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, Some(b"v"), std::iter::empty());
    builder.push(1000, None, Some(b"v"), std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
    let path = dir.path().join("00000000000000000000.log");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[HEADER_LEN + position] = value;
    let crc = crc32c(&bytes[21..HEADER_LEN + 16]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    std::fs::OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&bytes, 0).unwrap();
    let fetched = log.fetch(0, FetchBudget::new(1 << 20)).unwrap();
    let decoded = fetched.decode(true).unwrap_err();
    let mut batches = fetched.batches(true);
    batches.next_batch().unwrap().unwrap().for_each(drop);
    let from_batches = batches.next_batch().unwrap_err();
    [decoded.to_string(), from_batches.to_string()]
}

#[test]
fn decode_and_batch_iterator_report_same_offset_delta_error() {
    // The second record's offset delta, 1, becomes 5.
    let [decoded, from_batches] = decode_errors(8 + 3, 10);
    assert_eq!(decoded, from_batches);
}

#[test]
fn decode_and_batch_iterator_report_same_record_length_error() {
    // The second record's length now extends past the batch.
    let [decoded, from_batches] = decode_errors(8, 0x7e);
    assert_eq!(decoded, from_batches);
}

/// The fast path from one batch to the next must not accept anything that `decode` rejects.
#[test]
#[cfg_attr(
    any(not(unix), thalweg_portable),
    ignore = "on this platform a fetch copies the bytes instead of mapping them"
)]
fn decode_and_batch_iterator_detect_same_corrupt_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let log = log(dir.path());
    let mut builder = BatchBuilder::new();
    for time in 0..4 {
        (0..=time % 2).for_each(|_| _ = builder.push(time, None, Some(b"v"), std::iter::empty()));
        log.append(builder.finish(Compression::None, None).unwrap(), 0).unwrap();
        builder.clear();
    }
    let path = dir.path().join("00000000000000000000.log");
    let whole = std::fs::read(&path).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap(); // in place, because it is mapped
    let fetched = log.fetch(0, FetchBudget::new(1 << 20)).unwrap();
    let mut stopped = 0;
    for index in 0..whole.len() {
        file.write_all_at(&[whole[index] ^ 1], index as u64).unwrap();
        let (mut batches, mut from_batches) = (fetched.batches(true), Vec::new());
        let error = loop {
            match batches.next_batch() {
                Ok(Some(records)) => from_batches.extend(records.map(|record| record.offset())),
                Ok(None) => break None,
                Err(error) => break Some(error.to_string()),
            }
        };
        match fetched.decode(true) {
            Ok(records) => {
                assert!(records.iter().map(|record| record.offset()).eq(from_batches), "byte {index}");
                assert_eq!(records.next_offset(), batches.next_offset(), "byte {index}");
                assert_eq!(records.next_offset() < fetched.next_offset(), error.is_some(), "byte {index}");
            }
            Err(decoded) => {
                assert_eq!((from_batches, error.clone()), (Vec::new(), Some(decoded.to_string())), "byte {index}")
            }
        }
        stopped += usize::from(error.is_some());
        file.write_all_at(&whole[index..=index], index as u64).unwrap();
    }
    // Every byte is detected except the leader epoch, 4 bytes per batch, which no checksum covers and decoding ignores.
    assert_eq!(stopped, whole.len() - 4 * 4);
}

/// Creates a log with one batch of 200 records. Each value is the record's index, repeated 500 times.
fn log_of_a_large_batch(dir: &Path) -> Log {
    let log = log(dir);
    let mut builder = BatchBuilder::new();
    (0..200_u8).for_each(|index| _ = builder.push(1000, None, Some(&[index; 500]), std::iter::empty()));
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
    log
}

/// After repeated reads, only one chunk is verified at first, and the rest of the batch when iteration reaches it.
#[test]
fn cached_chunk_checksums_never_let_corrupt_record_through() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_of_a_large_batch(dir.path());
    let read = |from: i64| {
        let fetched = log.fetch(from, FetchBudget::new(0)).unwrap();
        let mut batches = fetched.batches(true);
        let records = batches.next_batch().map_err(|error| error.to_string())?;
        let mut offsets = Vec::new();
        for record in records.unwrap() {
            assert!(record.value().unwrap().iter().all(|byte| i64::from(*byte) == record.offset()));
            offsets.push(record.offset());
        }
        Ok::<_, String>((offsets, batches.next_batch().map(|next| next.is_none()).map_err(|error| error.to_string())))
    };
    let rest = || (150..200).collect::<Vec<_>>();
    for _ in 0..4 {
        assert_eq!(read(150), Ok((rest(), Ok(true))));
    }
    let path = dir.path().join("00000000000000000000.log");
    let (whole, file) = (std::fs::read(&path).unwrap(), std::fs::OpenOptions::new().write(true).open(path).unwrap());
    let value_of = |record: u8| whole.windows(500).position(|value| value == [record; 500]).unwrap() as u64;
    let flip = |record: u8| file.write_all_at(&[99], value_of(record) + 100).unwrap();
    flip(10);
    let (returned, error) = read(150).unwrap();
    assert!(!returned.is_empty() && returned.len() < 50 && rest().starts_with(&returned), "{returned:?}");
    assert!(error.unwrap_err().contains("checksum"));
    flip(150);
    assert!(read(150).unwrap_err().contains("checksum"));
}

#[test]
#[cfg_attr(
    any(not(unix), thalweg_portable),
    ignore = "on this platform a fetch copies the bytes instead of mapping them"
)]
fn point_read_of_a_cached_batch_detects_a_corrupt_header() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_of_a_large_batch(dir.path());
    let fetched = log.fetch(150, FetchBudget::new(0)).unwrap();
    let first = || fetched.batches(true).next_batch().map(|records| records?.next().map(|record| record.offset())).ok();
    let path = dir.path().join("00000000000000000000.log");
    let whole = std::fs::read(&path).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap(); // in place, because it is mapped
    for (index, mask) in (0..HEADER_LEN).flat_map(|index| [(index, 1), (index, 0x80)]) {
        assert_eq!(first(), Some(Some(150)));
        file.write_all_at(&[whole[index] ^ mask], index as u64).unwrap();
        let is_leader_epoch = (12..16).contains(&index); // no checksum covers it, and decoding ignores it
        assert_eq!(first(), is_leader_epoch.then_some(Some(150)), "byte {index}, mask {mask}");
        file.write_all_at(&whole[index..=index], index as u64).unwrap();
    }
}

/// A malformed record ends its batch on every read, even after the checksum cache has seen the batch.
#[test]
fn malformed_record_in_large_batch_is_detected_on_every_read() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_of_a_large_batch(dir.path());
    let path = dir.path().join("00000000000000000000.log");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[HEADER_LEN + 11 * 509 - 1] = 2; // the header count of record 10, which has no headers
    let crc = crc32c(&bytes[21..log.size() as usize]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    std::fs::OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&bytes, 0).unwrap();
    for _ in 0..5 {
        let fetched = log.fetch(150, FetchBudget::new(0)).unwrap();
        assert_eq!(fetched.batches(true).next_batch().unwrap().unwrap().count(), 0);
    }
}

/// Returns the offsets that `batches` yields for a fetch of one batch at `offset`.
fn offsets_of_batch_at(log: &Log, offset: i64) -> Vec<i64> {
    let fetched = log.fetch(offset, FetchBudget::new(0)).unwrap();
    let mut batches = fetched.batches(true);
    let records = batches.next_batch().unwrap().unwrap();
    let count_max = records.size_hint().1.unwrap();
    let offsets: Vec<_> = records.map(|record| record.offset()).collect();
    assert!(offsets.len() <= count_max && batches.next_batch().unwrap().is_none());
    offsets
}

#[test]
fn cached_batch_with_offset_gaps_and_mixed_sizes_returns_records_from_each_offset() {
    let dir = tempfile::tempdir().unwrap();
    let log = log(dir.path());
    let deltas: Vec<i32> = (0..300).filter(|delta| delta % 7 != 0 && !(100..140).contains(delta)).collect();
    let mut builder = BatchBuilder::new();
    for delta in &deltas {
        let value = vec![7; if delta % 50 == 1 { 9000 } else { *delta as usize % 90 }];
        builder.push_at(*delta, 1000, None, Some(&value), std::iter::empty());
    }
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
    for offset in (0..300).rev() {
        let expected: Vec<_> = deltas.iter().map(|delta| i64::from(*delta)).filter(|delta| offset <= *delta).collect();
        assert_eq!(offsets_of_batch_at(&log, offset), expected, "from {offset}");
    }
}

#[test]
fn scan_continues_after_a_batch_that_was_verified_in_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_of_a_large_batch(dir.path());
    let mut builder = BatchBuilder::new();
    for _ in 0..3 {
        builder.push(1000, None, Some(b"v"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
        builder.clear();
    }
    for from in [150, 150, 199, 1] {
        let fetched = log.fetch(from, FetchBudget::new(1 << 20)).unwrap();
        let (mut batches, mut offsets) = (fetched.batches(true), Vec::new());
        while let Some(records) = batches.next_batch().unwrap() {
            offsets.extend(records.map(|record| record.offset()));
        }
        assert!(offsets.into_iter().eq(from..203) && batches.next_offset() == 203, "from {from}");
    }
}

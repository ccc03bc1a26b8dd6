//! Tests that the range checked for page cache residency covers everything that a fetch reads, and that a reader sees its end.

use std::io::{Seek, Write};

use super::*;
use crate::record::{Batch, BatchBuilder, Compression};
use crate::scheduler::{Simulation, thread};
use crate::segment::{AppendOptions, Segment};
use crate::sys::{Disk, OpenFiles, OpenMode, RealDisk};
use crate::types::ReadMode;

/// Creates a segment of `count` batches, each with two records that total `len` bytes.
fn reader(count: Offset, len: usize) -> (tempfile::TempDir, SegmentReader) {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
    let context = SegmentContext {
        disk: Arc::clone(&disk),
        open_files: OpenFiles::new(1, 1),
        dir: dir.path().into(),
        base: 0,
        index_interval: 4096,
        offset_gaps_allowed_below: 0,
    };
    let mut content = Vec::new();
    for offset in 0..count {
        let mut builder = BatchBuilder::new();
        for _ in 0..2 {
            builder.push(1000, None, Some(&vec![7; len / 2]), std::iter::empty());
        }
        let batch = builder.finish(Compression::None, None).unwrap();
        batch[..8].copy_from_slice(&(2 * offset).to_be_bytes());
        content.extend_from_slice(batch);
    }
    let path = context.path(SegmentFile::Log);
    std::fs::write(&path, &content).unwrap();
    let end = SegmentEnd { offset: 2 * count, file_pos: content.len() as FilePos };
    let file = disk.open(&path, OpenMode::Read).unwrap();
    let bytes = Arc::new(FileBytes::with_fixed_len(ReadMode::Mmap, file, end.file_pos).unwrap());
    (dir, SegmentReader::new(context, Arc::default(), bytes, end, None))
}

#[track_caller]
fn assert_spans(len: usize, budget: impl Fn(&BatchHeader) -> usize) {
    let (_dir, reader) = reader(8, len);
    for offset in 0..16 {
        let (file_pos, batch) = reader.find_batch(offset, reader.end).unwrap().unwrap();
        let (range, _) =
            reader.file_range_and_bytes_past_end(reader.indexes().unwrap(), offset, budget(&batch), reader.end);
        let fetched = file_pos..file_pos + batch.size() as FilePos;
        assert!(
            range.start <= fetched.start && fetched.end <= range.end,
            "a fetch of {} bytes at {offset} reads {fetched:?}, but only {range:?} is checked",
            budget(&batch)
        );
    }
}

#[test]
fn page_cache_check_covers_fetch_of_small_batches() {
    assert_spans(100, |batch| batch.size());
}

#[test]
fn page_cache_check_covers_fetch_of_large_batches() {
    assert_spans(1 << 20, |batch| batch.size());
}

/// A fetch returns the whole first batch, however few bytes were requested.
#[test]
fn page_cache_check_covers_batch_larger_than_fetch_size() {
    assert_spans(6000, |_| 1);
}

/// Otherwise a fetch would find no batch, and continue after the records that the corrupt header hides.
#[test]
fn lowered_last_offset_delta_of_the_last_batch_is_reported() {
    const LAST_OFFSET_DELTA_AT: u64 = 23;
    let (_dir, reader) = reader(3, 100);
    let (file_pos, _) = reader.find_batch(5, reader.end).unwrap().unwrap();
    let path = reader.context.path(SegmentFile::Log);
    let mut file = std::fs::File::options().write(true).open(path).unwrap();
    file.seek(io::SeekFrom::Start(u64::from(file_pos) + LAST_OFFSET_DELTA_AT)).unwrap();
    file.write_all(&0i32.to_be_bytes()).unwrap();

    assert!(matches!(reader.find_batch(5, reader.end), Err(ReadFailure::Damage(at)) if at.file_pos == file_pos));
    assert!(matches!(reader.find_batch(6, reader.end), Ok(None)));
}

/// Returns the first schedule that fails to read the last batch beside the segment's first append, which replaces its reader.
fn failure_beside_first_append(open: fn(&Arc<Segment>) -> (Arc<SegmentReader>, SegmentEnd)) -> Option<u64> {
    let race = move || {
        let (_dir, stored) = reader(1, 100);
        let segment = Arc::new(Segment::open(SegmentContext::clone(&stored.context), stored.end));
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(b"new"), std::iter::empty());
        let bytes = builder.finish(Compression::None, None).unwrap();
        crate::record::assign_offsets(bytes, stored.end.offset, 0);
        thread::scope(|scope| {
            scope.spawn(|| {
                let options = AppendOptions { capacity: 1 << 20, preallocate: false, requires_sync: false };
                let batch = Batch::parse_first(bytes).unwrap().unwrap();
                segment.append(&mut segment.writer(options).unwrap(), &batch, &[], false, &Default::default()).unwrap();
            });
            let (reader, end) = open(&segment);
            assert!(matches!(reader.find_batch(end.offset - 1, end), Ok(Some(_))));
        });
    };
    let stall_max = std::time::Duration::from_micros(200);
    let fails =
        |seed: &u64| Simulation { time_slice: 10, stall_max, ..Simulation::new(*seed) }.run(race).failure.is_some();
    (0..1500).find(fails)
}

#[test]
fn reader_sees_its_end_beside_the_first_append() {
    assert_eq!(failure_beside_first_append(|segment| segment.reader_to_end().unwrap()), None);
}

#[test]
fn negative_control_reader_must_be_opened_after_its_end_is_known() {
    assert_ne!(failure_beside_first_append(|segment| (segment.reader().unwrap(), segment.written_end())), None);
}

//! A model of how a segment publishes appends. The writer appends, adds an index entry, and raises the written end and
//! then the visible end. Readers load the visible end once, and read below it.

#![expect(unsafe_code, reason = "loom's UnsafeCell models the data that is read without a lock")]

use loom::cell::UnsafeCell;
use loom::thread;

use crate::end::{AtomicSegmentEnd, SegmentEnd};
use crate::sync::{Arc, Flaw};
use crate::{explore, explore_with};

/// The segment's base offset. Each batch has two offsets and one byte.
const BASE: i64 = 100;
const BATCHES: usize = 2;

struct Segment {
    bytes: [UnsafeCell<u8>; BATCHES],
    index: [UnsafeCell<u32>; BATCHES],
    /// The readable end of the memory map.
    published: AtomicSegmentEnd,
    written: AtomicSegmentEnd,
    visible: AtomicSegmentEnd,
}

// SAFETY: loom checks that no cell is read while it is being written.
unsafe impl Sync for Segment {}
// SAFETY: as above.
unsafe impl Send for Segment {}

fn end(batches: usize) -> SegmentEnd {
    SegmentEnd { offset: BASE + 2 * batches as i64, file_pos: batches as u32 }
}

impl Segment {
    fn new() -> Arc<Self> {
        let ends = || AtomicSegmentEnd::new(BASE, end(0));
        Arc::new(Segment {
            bytes: [(); BATCHES].map(|()| UnsafeCell::new(0)),
            index: [(); BATCHES].map(|()| UnsafeCell::new(u32::MAX)),
            published: ends(),
            written: ends(),
            visible: ends(),
        })
    }

    fn append(&self, batch: usize) {
        // SAFETY: there is only one writer, and readers access only published batches.
        self.bytes[batch].with_mut(|byte| unsafe { *byte = 7 });
        self.published.advance_to(BASE, end(batch + 1));
        // SAFETY: as above.
        self.index[batch].with_mut(|entry| unsafe { *entry = batch as u32 });
        self.written.advance_to(BASE, end(batch + 1));
    }

    /// Reads everything below an end that was loaded once.
    fn read(&self, to: SegmentEnd) {
        let batches = to.file_pos as usize;
        assert_eq!(to, end(batches), "offset and position belong together");
        assert!(to.file_pos <= self.published.load(BASE).file_pos, "visible data must be in the map");
        for batch in 0..batches {
            // SAFETY: the batch is published.
            self.bytes[batch].with(|byte| assert_eq!(unsafe { *byte }, 7));
            // SAFETY: as above.
            self.index[batch].with(|entry| assert_eq!(unsafe { *entry }, batch as u32));
        }
    }
}

/// The writer makes each batch visible itself, as in topics without syncs.
fn one_writer() {
    let segment = Segment::new();
    let reader = Arc::clone(&segment);
    let reader = thread::spawn(move || {
        let first = reader.visible.load(BASE);
        reader.read(first);
        let second = reader.visible.load(BASE);
        assert!(first.file_pos <= second.file_pos, "the visible end must not decrease");
        reader.read(second);
        assert!(second.file_pos <= reader.written.load(BASE).file_pos, "visible data must be written");
    });
    for batch in 0..BATCHES {
        segment.append(batch);
        segment.visible.advance_to(BASE, end(batch + 1));
    }
    reader.join().unwrap();
}

/// A third thread makes the written batches visible, as after a sync. The reader never synchronizes directly with the
/// writer.
fn published_by_syncer() {
    let segment = Segment::new();
    let (reader, syncer) = (Arc::clone(&segment), Arc::clone(&segment));
    let reader = thread::spawn(move || reader.read(reader.visible.load(BASE)));
    let syncer = thread::spawn(move || syncer.visible.advance_to(BASE, syncer.written.load(BASE)));
    for batch in 0..BATCHES {
        segment.append(batch);
    }
    reader.join().unwrap();
    syncer.join().unwrap();
}

/// Two threads raise the visible end concurrently, and neither may lower it.
fn published_by_two_threads() {
    let segment = Segment::new();
    let syncer = Arc::clone(&segment);
    segment.append(0);
    let late = segment.written.load(BASE);
    let syncer = thread::spawn(move || syncer.visible.advance_to(BASE, late));
    segment.append(1);
    segment.visible.advance_to(BASE, end(2));
    assert_eq!(segment.visible.load(BASE), end(2));
    syncer.join().unwrap();
    assert_eq!(segment.visible.load(BASE), end(2));
    segment.read(end(2));
}

#[test]
fn reader_sees_all_data_below_published_log_end() {
    explore(one_writer);
}

#[test]
fn reader_sees_data_made_visible_by_another_thread() {
    explore(published_by_syncer);
}

#[test]
fn published_log_end_never_decreases() {
    explore(published_by_two_threads);
}

#[test]
#[should_panic]
fn negative_control_relaxed_ordering_exposes_unwritten_bytes_to_reader() {
    explore_with(Flaw::Relaxed, one_writer);
}

#[test]
#[should_panic]
fn negative_control_relaxed_ordering_breaks_log_end_publication_across_threads() {
    explore_with(Flaw::Relaxed, published_by_syncer);
}

/// The end is raised before the index has its entry.
#[test]
#[should_panic]
fn negative_control_publishing_log_end_before_append_is_detected() {
    explore(|| {
        let segment = Segment::new();
        let reader = Arc::clone(&segment);
        let reader = thread::spawn(move || reader.read(reader.visible.load(BASE)));
        segment.visible.advance_to(BASE, end(1));
        segment.append(0);
        reader.join().unwrap();
    });
}

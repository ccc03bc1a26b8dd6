//! The model of one partition's log, made of plain vectors.

use thalweg::{ErrorKind, Offset, Timestamp};

use super::op::{InjectedBug, Setup};
use super::record::{Batch, OpenBatch, Record};

/// The model of a partition, including the records that its producer has buffered.
#[derive(Clone, Debug)]
pub struct Log {
    pub setup: Setup,
    pub injected_bug: InjectedBug,
    /// The log start offset.
    pub start: Offset,
    /// The segments. There is at least one, and the last one is active.
    pub segments: Vec<Segment>,
    /// All records below this offset were synced by a close or are covered by a checkpoint.
    pub synced: Offset,
    /// Whether a deletion by offset has replaced the active segment since the broker was opened.
    pub has_rolled_on_request: bool,
    /// The segments that the previous operation removed.
    pub removed: Vec<Segment>,
    /// Every record that was written and not lost in a crash, indexed by offset. Includes those below the log start.
    pub records: Vec<Record>,
    /// The records that were sent but not written yet.
    pub open: OpenBatch,
}

/// The model of a segment file.
#[derive(Clone, Debug)]
pub struct Segment {
    pub base: Offset,
    pub batches: Vec<Batch>,
}

impl Segment {
    pub fn end(&self) -> Offset {
        self.batches.last().map_or(self.base, |batch| batch.end)
    }

    pub fn size(&self) -> usize {
        self.batches.iter().map(|batch| batch.size).sum()
    }

    /// Returns the largest timestamp, or `None` if the segment is empty.
    pub fn max_timestamp(&self) -> Option<Timestamp> {
        self.batches.iter().map(|batch| batch.max_timestamp).max()
    }
}

/// The expected result of a fetch.
#[derive(Debug, PartialEq, Eq)]
pub struct ExpectedFetch {
    /// Total size of the batches in bytes.
    pub len: usize,
    pub next_offset: Offset,
}

impl Log {
    pub fn new(setup: &Setup, injected_bug: InjectedBug) -> Self {
        Log {
            setup: setup.clone(),
            injected_bug,
            start: 0,
            segments: vec![Segment { base: 0, batches: Vec::new() }],
            synced: 0,
            has_rolled_on_request: false,
            removed: Vec::new(),
            records: Vec::new(),
            open: OpenBatch::new(),
        }
    }

    /// Returns the offset after the last written record.
    pub fn end(&self) -> Offset {
        self.segments.last().unwrap().end()
    }

    pub fn size(&self) -> usize {
        self.segments.iter().map(Segment::size).sum()
    }

    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.segments.iter().flat_map(|segment| &segment.batches)
    }

    /// Sends a record and returns its offset. Writes any batch that becomes full.
    pub fn send(&mut self, record: Record) -> Offset {
        let limit = self.setup.batch_size.min(self.setup.segment_bytes);
        if self.open.size + self.open.added_by(&record) > limit {
            self.write();
        }
        let offset = self.end() + self.open.records.len() as Offset;
        self.open.push(record);
        if self.open.size >= limit {
            self.write();
        }
        offset
    }

    /// Writes the producer's buffered records as one batch.
    pub fn write(&mut self) {
        let OpenBatch { records, size } = std::mem::replace(&mut self.open, OpenBatch::new());
        let Some(max_timestamp) = records.iter().map(|record| record.timestamp).max() else { return };
        let base = self.end();
        let batch = Batch { base, end: base + records.len() as Offset, size, max_timestamp };
        if self.rolls_before(&batch) {
            self.segments.push(Segment { base, batches: Vec::new() });
        }
        self.segments.last_mut().unwrap().batches.push(batch);
        self.records.extend(records);
        match self.injected_bug {
            InjectedBug::ForgetRecord => drop(self.records.pop()),
            InjectedBug::ChangeRecord => self.records.last_mut().unwrap().value = Some(b"changed".to_vec()),
            _ => {}
        }
    }

    /// Returns whether the segment must be rolled before `batch`, because of its size or the records' timestamps.
    fn rolls_before(&self, batch: &Batch) -> bool {
        let active = self.segments.last().unwrap();
        let Some(first) = active.batches.first() else { return false };
        let full = active.size() + batch.size > self.setup.segment_bytes;
        let waited = batch.max_timestamp - first.max_timestamp;
        (full && self.injected_bug != InjectedBug::NeverRoll) || waited > self.setup.segment_ms as Timestamp
    }

    /// Returns the expected fetch result: whole batches from the one that contains `offset`, up to `bytes_max` but at
    /// least one.
    pub fn fetch(&self, offset: Offset, bytes_max: usize) -> Result<ExpectedFetch, ErrorKind> {
        self.check_offset(offset, self.start)?;
        let mut result = ExpectedFetch { len: 0, next_offset: offset };
        for batch in self.batches().filter(|batch| offset < batch.end) {
            if result.len > 0 && result.len + batch.size > bytes_max {
                break;
            }
            result = ExpectedFetch { len: result.len + batch.size, next_offset: batch.end };
        }
        Ok(result)
    }

    /// Fails with `OffsetOutOfRange` unless `offset` is in `from..=end`.
    pub fn check_offset(&self, offset: Offset, from: Offset) -> Result<(), ErrorKind> {
        if from <= offset && offset <= self.end() {
            return Ok(());
        }
        let (high_watermark, log_end) = (self.end(), self.end());
        Err(ErrorKind::OffsetOutOfRange { requested: offset, log_start: self.start, high_watermark, log_end })
    }
}

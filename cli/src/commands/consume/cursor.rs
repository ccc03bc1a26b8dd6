//! The range of one partition that `consume` reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use thalweg::fetch::{Fetched, Fetcher, Partition, Record};
use thalweg::{ErrorKind, FetchOptions, IsolationLevel, Offset, TopicPartition};

use crate::failure::Result;
use crate::output::notice;
use crate::position::Position;

/// Maximum bytes per fetch.
const MAX_FETCH_BYTES: usize = 8 << 20;

/// A position in a partition, which advances as records are read.
pub(super) struct Cursor {
    partition: Arc<Partition>,
    isolation: IsolationLevel,
    /// The next offset to read.
    pub(super) offset: Offset,
    /// The offset before which reading stops.
    pub(super) limit: Offset,
    /// The log start when the cursor was created. A lower offset was out of range from the beginning, which is an error.
    first_log_start: Offset,
}

impl Cursor {
    /// Creates a cursor for the whole of `partition`.
    pub(super) fn new(partition: Arc<Partition>, isolation: IsolationLevel) -> Result<Self> {
        let offset = partition.log_start()?;
        Ok(Cursor { offset, limit: Offset::MAX, first_log_start: offset, partition, isolation })
    }

    pub(super) fn partition(&self) -> &Partition {
        &self.partition
    }

    pub(super) fn name(&self) -> &TopicPartition {
        self.partition.name()
    }

    /// Returns the end of the records that can be read now. An open transaction hides its own and all later ones.
    pub(super) fn visible_end(&self) -> Result<Offset> {
        Ok(match self.isolation {
            IsolationLevel::ReadCommitted => self.partition.last_stable_offset()?,
            _ => self.partition.high_watermark()?,
        })
    }

    pub(super) fn resolve(&self, position: Position) -> Result<Offset> {
        match position {
            Position::Relative(distance @ ..0) => self.start_of_last_records(distance.unsigned_abs()),
            _ => position.offset_in(&self.partition, || self.visible_end()),
        }
    }

    /// Returns the offset of the first of the last `count` records. Transactions and compaction leave offsets without one.
    fn start_of_last_records(&self, count: u64) -> Result<Offset> {
        let (start, mut end) = (self.partition.log_start()?, self.visible_end()?);
        let (mut missing, mut step) = (count, count);
        while start < end {
            let from = end.saturating_sub_unsigned(step).max(start);
            let mut found = 0;
            self.visit_range(from, end, |_| found += 1)?;
            if let Some(mut surplus) = u64::checked_sub(found, missing) {
                let mut first = None;
                self.visit_range(from, end, |record| match surplus.checked_sub(1) {
                    Some(left) => surplus = left,
                    None => _ = first.get_or_insert(record.offset()),
                })?;
                return Ok(first.unwrap_or(from));
            }
            (missing, end, step) = (missing - found, from, step.saturating_mul(2));
        }
        Ok(start)
    }

    fn visit_range(&self, offset: Offset, limit: Offset, mut visit: impl FnMut(&Record<'_>)) -> Result<()> {
        let mut range = Cursor { partition: Arc::clone(&self.partition), offset, limit, ..*self };
        let mut visit_all = |record: &Record<'_>| {
            visit(record);
            Ok(true)
        };
        while range.read(&mut visit_all)? {}
        Ok(())
    }

    /// Fetches once, and passes the records to `visit` until it returns false. Returns whether the cursor has advanced.
    pub(super) fn read(&mut self, mut visit: impl FnMut(&Record<'_>) -> Result<bool>) -> Result<bool> {
        let start = self.offset;
        if self.limit <= start {
            return Ok(false);
        }
        let options = FetchOptions::new().max_bytes(MAX_FETCH_BYTES).max_partition_bytes(MAX_FETCH_BYTES);
        let fetched = match self.partition.fetch(start, &options.isolation_level(self.isolation)) {
            Ok(fetched) => fetched,
            Err(error) => match *error.kind() {
                ErrorKind::OffsetOutOfRange { log_start, .. } if (self.first_log_start..log_start).contains(&start) => {
                    self.offset = log_start.min(self.limit);
                    let (name, last) = (self.name(), self.offset - 1);
                    notice(format!(
                        "skipped offsets {start} to {last} of {name}, which were deleted before they were read"
                    ));
                    return Ok(true);
                }
                _ => return Err(error.into()),
            },
        };
        let mut batches = fetched.batches(true);
        while let Some(records) = batches.next_batch()? {
            for record in records {
                if self.limit <= record.offset() {
                    self.offset = self.limit;
                    return Ok(true);
                }
                let wants_more = visit(&record)?;
                self.offset = record.offset() + 1;
                if !wants_more || self.offset == self.limit {
                    return Ok(true);
                }
            }
        }
        self.offset = fetched.next_offset().min(self.limit);
        Ok(start != self.offset)
    }
}

/// Waits until one of the cursors may have a record, for at most `timeout`.
pub(super) fn wait_for_records(cursors: &[Cursor], timeout: Duration) -> Result<()> {
    let started = Instant::now();
    let isolation = cursors.first().map_or(IsolationLevel::ReadCommitted, |cursor| cursor.isolation);
    let mut fetcher =
        Fetcher::new(FetchOptions::new().min_bytes(1).max_bytes(1).max_wait(timeout).isolation_level(isolation));
    for cursor in cursors.iter().filter(|cursor| cursor.offset < cursor.limit) {
        fetcher.add(Arc::clone(&cursor.partition), cursor.offset)?;
    }
    // A fetch also ends early at corrupt data, which must not make the caller spin.
    if fetcher.fetch().iter().flatten().all(Fetched::is_empty) {
        std::thread::sleep(timeout.saturating_sub(started.elapsed()));
    }
    Ok(())
}

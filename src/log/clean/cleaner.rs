//! One compaction run, from choosing the range to writing the checkpoint.

use std::io;
use std::ops::ControlFlow;

use super::cleanable::{cleanable, stable_segments};
use crate::error::{Error, ErrorKind, Result};
use crate::log::fetch::read::SegmentReadError;
use crate::log::lock_order::RankedGuard;
use crate::log::log::Log;
use crate::record::{Batch, Malformed};
use crate::segment::{Damage, ReadFailure, ScanOffsets, Segment, scan_until};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::{FilePos, Offset, Timestamp};

/// The memory limit for the offset map of a compaction run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CleanerMemory {
    /// The value of `log.cleaner.dedupe.buffer.size`.
    pub(crate) bytes: usize,
    /// The value of `log.cleaner.io.buffer.load.factor`.
    pub(crate) load_factor: f64,
}

/// A callback that receives the number of bytes that the cleaner reads or writes. It may sleep to limit the I/O rate,
/// and returns `false` to abort the run.
pub(crate) type CleanerThrottle<'a> = dyn Fn(usize) -> bool + 'a;

/// Statistics of a compaction run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CleanerStats {
    /// Bytes of batches that were read. A batch that both passes read counts twice.
    pub(crate) bytes_read: u64,
    /// Bytes of batches that were written.
    pub(crate) bytes_written: u64,
    /// Bytes by which the log has shrunk.
    pub(crate) bytes_removed: u64,
    /// Number of records that were removed.
    pub(crate) records_removed: u64,
}

impl std::ops::AddAssign for CleanerStats {
    fn add_assign(&mut self, other: Self) {
        self.bytes_read += other.bytes_read;
        self.bytes_written += other.bytes_written;
        self.bytes_removed += other.bytes_removed;
        self.records_removed += other.records_removed;
    }
}

/// The reason why a compaction run stops early.
#[derive(Debug)]
pub(super) enum CleanerAbort {
    /// The run was cancelled, for example because the log is closing or retention has deleted its segments.
    Cancelled,
    Failed(Error),
    /// A batch is corrupt. The caller adds the segment and file position.
    Malformed(Malformed),
}

impl From<Error> for CleanerAbort {
    fn from(error: Error) -> Self {
        CleanerAbort::Failed(error)
    }
}

impl From<Malformed> for CleanerAbort {
    fn from(malformed: Malformed) -> Self {
        CleanerAbort::Malformed(malformed)
    }
}

/// Exclusive access to a log for one compaction run, or for one pass that removes the finished jobs from a queue's log.
pub(in crate::log) struct Cleaner<'a> {
    pub(super) log: &'a Log,
    _busy: RankedGuard<'a, ()>,
}

impl<'a> Cleaner<'a> {
    /// Waits for a running cleaner to finish and takes the cleaning lock. Returns `None` if cleaning has been stopped.
    pub(in crate::log) fn begin(log: &'a Log) -> Option<Self> {
        log.cleaner_state.begin().map(|busy| Cleaner { log, _busy: busy })
    }

    /// Compacts the cleanable range at `now`, and removes expired tombstones from the part that is already clean.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` for a corrupt batch, which is not rewritten and blocks compaction for as long as it is in the
    /// log. `UnsupportedCompression`, or an I/O error. The log stays consistent in every case.
    pub(in crate::log) fn clean(
        &self,
        memory: CleanerMemory,
        now: Timestamp,
        throttle: &CleanerThrottle<'_>,
    ) -> Result<CleanerStats> {
        let mut stats = CleanerStats::default();
        match self.clean_into(&mut stats, memory, now, throttle) {
            Ok(()) | Err(CleanerAbort::Cancelled) => Ok(stats),
            Err(CleanerAbort::Failed(error)) => Err(error),
            Err(CleanerAbort::Malformed(corruption_error)) => Err(self.corruption_error(None, 0, corruption_error)), // unreachable: callees add the location
        }
    }

    fn clean_into(
        &self,
        stats: &mut CleanerStats,
        memory: CleanerMemory,
        now: Timestamp,
        throttle: &CleanerThrottle<'_>,
    ) -> std::result::Result<(), CleanerAbort> {
        self.finish_replacing()?;
        self.log.seal_rolled()?;
        let Some(cleanable) = cleanable(self.log, now)? else { return Ok(()) };
        let key_scan = self.scan_keys(&cleanable, memory, throttle)?;
        stats.bytes_read += key_scan.bytes;
        self.allow_gaps_below(key_scan.end)?;
        let view = self.log.view.load_full();
        let mut filter = self.compaction_filter(key_scan, now)?;
        let segments = stable_segments(self.log, &view).take_while(|(segment, _)| segment.base() < filter.end());
        let mut segments: Vec<_> = segments.map(|(segment, next_base)| (Arc::clone(segment), next_base)).collect();
        drop(view);
        while !segments.is_empty() {
            let count = self.clean_group(&segments, &mut filter, stats, throttle)?;
            segments.drain(..count); // lets the replaced segments be freed
        }
        self.log.aborted_transactions.on_compacted(filter.end());
        self.checkpoint_cleaner_offset(filter.end())?;
        Ok(())
    }

    /// Reports `bytes` to the throttle, and returns whether the run may continue. The stop flag is checked again
    /// afterwards, because the throttle may sleep.
    pub(super) fn should_continue(&self, throttle: &CleanerThrottle<'_>, bytes: usize) -> bool {
        !self.log.cleaner_state.is_stopped() && throttle(bytes) && !self.log.cleaner_state.is_stopped()
    }

    /// Opens the file of a sealed segment for [`scan_for_cleaning`](Cleaner::scan_for_cleaning).
    pub(super) fn open_for_cleaning(
        &self,
        segment: &Arc<Segment>,
    ) -> std::result::Result<Arc<dyn DiskFile>, CleanerAbort> {
        self.log.context.disk.open(&segment.path(), OpenMode::Read).map_err(|error| self.on_read_error(segment, error))
    }

    /// Calls `visit` with each batch of a sealed segment and its file position, until `visit` breaks. Uses read system
    /// calls instead of the memory map, so that a device error in long-unread data is returned as an error.
    pub(super) fn scan_for_cleaning(
        &self,
        segment: &Arc<Segment>,
        file: &dyn DiskFile,
        throttle: &CleanerThrottle<'_>,
        mut visit: impl FnMut(FilePos, &Batch<'_>) -> std::result::Result<ControlFlow<()>, CleanerAbort>,
    ) -> std::result::Result<(), CleanerAbort> {
        let end = segment.written().file_pos;
        let offsets = ScanOffsets { base: segment.base(), from: segment.base(), gaps_below: self.log.gaps_below() };
        let mut abort = None;
        let scan = scan_until(file, 0..end, offsets, |file_pos, batch| {
            if !self.should_continue(throttle, batch.size()) {
                abort = Some(CleanerAbort::Cancelled);
                return ControlFlow::Break(());
            }
            visit(file_pos, batch).unwrap_or_else(|stopped| {
                abort = Some(self.with_location(segment, file_pos, stopped));
                ControlFlow::Break(())
            })
        });
        let scan = scan.map_err(|error| self.on_read_error(segment, error))?;
        match (abort, scan.damage) {
            (Some(abort), _) => Err(abort),
            (None, Some(Damage::Malformed(corruption_error))) => {
                Err(self.corruption_error(Some((segment, scan.next_offset)), scan.valid_end, corruption_error).into())
            }
            (None, Some(damage)) => {
                let corrupt = SegmentReadError::Corrupt(scan.next_offset, scan.valid_end, damage.to_string());
                Err(self.log.read_error(segment, segment.base(), corrupt).into())
            }
            (None, None) => Ok(()),
        }
    }

    /// Converts a `Malformed` abort into an error that names the segment and file position.
    pub(super) fn with_location(&self, segment: &Arc<Segment>, file_pos: FilePos, abort: CleanerAbort) -> CleanerAbort {
        match abort {
            CleanerAbort::Malformed(corruption_error) => {
                CleanerAbort::Failed(self.corruption_error(Some((segment, segment.base())), file_pos, corruption_error))
            }
            abort => abort,
        }
    }

    #[cold]
    fn corruption_error(
        &self,
        location: Option<(&Arc<Segment>, Offset)>,
        file_pos: FilePos,
        corruption_error: Malformed,
    ) -> Error {
        let kind = match corruption_error {
            Malformed::UnsupportedCompression(codec) => ErrorKind::UnsupportedCompression { codec },
            corruption_error => ErrorKind::CorruptRecord {
                offset: location.map_or(0, |(_, offset)| offset),
                reason: corruption_error.to_string(),
            },
        };
        let error = Error::new(kind).in_partition(self.log.partition());
        match location {
            Some((segment, _)) => error.at_file(&segment.path()).at_file_pos(u64::from(file_pos)),
            None => error,
        }
    }

    /// Converts a read error into an abort. If the segment has been deleted meanwhile, the run is cancelled without an
    /// error.
    pub(super) fn on_read_error(&self, segment: &Arc<Segment>, error: io::Error) -> CleanerAbort {
        let is_deleted = !self.log.view.load().segments().iter().any(|known| Arc::ptr_eq(known, segment));
        if is_deleted {
            CleanerAbort::Cancelled
        } else {
            self.log.read_error(segment, segment.base(), SegmentReadError::Io(error)).into()
        }
    }

    /// Like [`on_read_error`](Cleaner::on_read_error), but for a read that can also fail on corrupt data.
    pub(super) fn on_read_failure(&self, segment: &Arc<Segment>, failure: ReadFailure) -> CleanerAbort {
        match failure {
            ReadFailure::Io(error) => self.on_read_error(segment, error),
            damage => self
                .log
                .read_error(segment, segment.base(), SegmentReadError::from_failure(damage, segment.base()))
                .into(),
        }
    }
}

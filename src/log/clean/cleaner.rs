//! One compaction run, from choosing the range to writing the checkpoint.

use std::io;
use std::ops::ControlFlow;

use super::cleanable::{CleanableRange, durable_segments_below_lso};
use super::progress::{CompactionProgress, UnfinishedRun};
use crate::error::{Error, Result};
use crate::log::decode::batch_check::decode_error;
use crate::log::fetch::read::SegmentReadError;
use crate::log::log::Log;
use crate::record::{Batch, Malformed};
use crate::segment::{Damage, ExpectedOffsets, ReadFailure, Segment, scan_until};
use crate::sync::{Arc, RankedGuard};
use crate::sys::{DiskFile, OpenMode};
use crate::types::{FilePos, Timestamp};

type BatchVisitor<'a> = dyn FnMut(FilePos, &Batch<'_>) -> std::result::Result<ControlFlow<()>, CleanerAbort> + 'a;

/// The memory limit for the offset map of a compaction run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CleanerMemoryLimit {
    /// The value of `log.cleaner.dedupe.buffer.size`.
    pub(crate) dedupe_buffer_bytes: usize,
    /// The value of `log.cleaner.io.buffer.load.factor`.
    pub(crate) load_factor: f64,
}

/// A callback that receives the number of bytes that the cleaner reads or writes. It may sleep to limit the I/O rate,
/// and returns `false` to abort the run.
pub(crate) type CleanerThrottle<'a> = dyn Fn(usize) -> bool + 'a;

/// The extent and the limits of a compaction run.
#[derive(Clone, Copy)]
pub(crate) struct CleanerOptions<'a> {
    pub(crate) memory: CleanerMemoryLimit,
    /// Whether the run compacts new records. Otherwise it only removes expired tombstones, or finishes an earlier run.
    pub(crate) includes_dirty_segments: bool,
    /// Returns whether the key scan should end with the current segment. A restart repeats the scan, so a young process keeps it short.
    pub(crate) is_scan_time_over: &'a dyn Fn() -> bool,
    /// Returns whether the run should pause as soon as it has stored some progress.
    pub(crate) is_time_over: &'a dyn Fn() -> bool,
    pub(crate) throttle: &'a CleanerThrottle<'a>,
}

/// The result of a compaction run that has not failed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CleanerOutcome {
    pub(crate) stats: CleanerStats,
    /// False if the run was cancelled.
    pub(crate) is_complete: bool,
}

/// Statistics of a compaction run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CleanerStats {
    /// Bytes of batches that were read. Compaction reads the log twice, to collect the keys and to copy the retained
    /// records, so a batch can count twice.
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
    /// The run was cancelled, for example because the log is closing, or one step was, because its segment was deleted.
    Cancelled,
    Failed(Error),
    /// A batch is corrupt. `Cleaner::add_error_location` turns this into an error that names the segment and file
    /// position.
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
    pub(in crate::log) fn acquire(log: &'a Log) -> Option<Self> {
        log.cleaner_state.lock_unless_stopped().map(|busy| Cleaner { log, _busy: busy })
    }

    /// Like [`acquire`](Self::acquire), but returns `None` instead of waiting.
    pub(super) fn try_acquire(log: &'a Log) -> Option<Self> {
        log.cleaner_state.try_lock_unless_stopped().map(|busy| Cleaner { log, _busy: busy })
    }

    /// Compacts the cleanable range at `now`, and removes expired tombstones from the part that is already clean.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` for a corrupt batch, which is not rewritten and blocks compaction for as long as it is in the
    /// log. `UnsupportedCompression`, or an I/O error. The log stays consistent in every case.
    pub(in crate::log) fn clean(&self, options: CleanerOptions<'_>, now: Timestamp) -> Result<CleanerOutcome> {
        let mut stats = CleanerStats::default();
        match self.clean_and_update_stats(&mut stats, options, now) {
            Ok(()) => Ok(CleanerOutcome { stats, is_complete: true }),
            Err(CleanerAbort::Cancelled) => Ok(CleanerOutcome { stats, is_complete: false }),
            Err(CleanerAbort::Failed(error)) => Err(error),
            // Unreachable: callees add the location.
            Err(CleanerAbort::Malformed(malformed)) => {
                Err(decode_error(0, malformed).in_partition(self.log.partition()))
            }
        }
    }

    fn clean_and_update_stats(
        &self,
        stats: &mut CleanerStats,
        options: CleanerOptions<'_>,
        now: Timestamp,
    ) -> std::result::Result<(), CleanerAbort> {
        let log = self.log;
        self.resolve_interrupted_replacement()?;
        log.seal_rolled_segments()?;
        let settings = log.retention.lock_settings(log);
        let cleanable = log.cleanable_range(now)?.ok_or(CleanerAbort::Cancelled)?;
        drop(settings);
        let CleanableRange { first_dirty_offset: first_dirty, first_uncleanable_offset: cleanable_end, .. } = cleanable;
        let mut progress = CompactionProgress::of(log, now);
        let earlier_run = progress.unfinished_run.filter(|run| run.cleaned_below <= cleanable_end);
        let (cleaned_below, end) = match earlier_run {
            Some(run) => (run.cleaned_below, run.scanned_below.min(cleanable_end).max(first_dirty)),
            None if options.includes_dirty_segments => (0, cleanable_end),
            None => (0, first_dirty),
        };
        let key_scan = self.scan_keys(first_dirty.max(cleaned_below).min(end)..end, options)?;
        stats.bytes_read += key_scan.bytes_read;
        let scanned_below = key_scan.end_offset;
        let view = log.view.load_full();
        // The clean part can end within a segment that is too young, for example at the log start offset.
        let segments = durable_segments_below_lso(log, &view)
            .skip_while(|(_, next_base)| *next_base <= cleaned_below)
            .take_while(|(segment, next_base)| segment.base() < scanned_below && *next_base <= cleanable_end);
        let mut segments: Vec<_> = segments.map(|(segment, next_base)| (Arc::clone(segment), next_base)).collect();
        drop(view);
        // The key scan can end within the last segment, whose aborted records are removed beyond that point too.
        self.allow_offset_gaps_below(segments.last().map_or(0, |(_, end)| *end).max(scanned_below))?;
        let mut filter = self.compaction_filter(key_scan, now)?;
        if earlier_run.is_some() {
            crate::sync::count_rare_path("an interrupted compaction continues", || true);
            filter.continue_earlier_run(progress.tombstones_expire_at);
        }
        while !segments.is_empty() {
            let count = self.clean_next_segments(&segments, &mut filter, stats, options)?;
            segments.drain(..count); // lets the replaced segments be freed
            progress.tombstones_expire_at = filter.tombstones_expire_at();
            if let Some((next, _)) = segments.first() {
                progress.unfinished_run = Some(UnfinishedRun { cleaned_below: next.base(), scanned_below });
                progress.store(log);
                if (options.is_time_over)() {
                    return Err(CleanerAbort::Cancelled);
                }
            }
        }
        log.cleaner_state.record_removal(stats.bytes_removed, stats.records_removed);
        self.checkpoint_cleaner_offset(scanned_below)?;
        let compacted_at = if first_dirty < scanned_below { now } else { progress.compacted_at.min(now) };
        CompactionProgress { compacted_at, tombstones_expire_at: filter.tombstones_expire_at(), unfinished_run: None }
            .store(log);
        if scanned_below < end {
            log.cleaner_state.request_below(end); // the rest may be below the dirty ratio
        }
        Ok(())
    }

    /// Returns whether retention or the application has deleted all records of a sealed segment.
    pub(super) fn is_deleted(&self, segment: &Segment) -> bool {
        segment.written_end().offset <= self.log.log_start()
    }

    /// Passes the number of `bytes` read or written to the `throttle` callback, and returns whether compaction may
    /// continue. The callback may sleep, so this checks both before and after the call whether compaction was told to
    /// stop.
    pub(super) fn should_continue(&self, throttle: &CleanerThrottle<'_>, bytes: usize) -> bool {
        !self.log.cleaner_state.is_stopped() && throttle(bytes) && !self.log.cleaner_state.is_stopped()
    }

    /// Opens the file of a sealed segment for [`for_each_segment_batch`](Cleaner::for_each_segment_batch).
    pub(super) fn open_for_cleaning(
        &self,
        segment: &Arc<Segment>,
    ) -> std::result::Result<Arc<dyn DiskFile>, CleanerAbort> {
        self.log
            .context
            .disk
            .open(&segment.path(), OpenMode::Read)
            .map_err(|error| self.abort_from_read_error(segment, error))
    }

    /// Calls `visit` with each batch of a sealed segment and its file position, until `visit` returns `Break`.
    ///
    /// Reads with system calls instead of through the memory map. A disk failure is then returned as an error, and does
    /// not raise a signal.
    pub(super) fn for_each_segment_batch(
        &self,
        segment: &Arc<Segment>,
        file: &dyn DiskFile,
        throttle: &CleanerThrottle<'_>,
        visit: &mut BatchVisitor<'_>,
    ) -> std::result::Result<(), CleanerAbort> {
        let end = segment.written_end().file_pos;
        let offsets = ExpectedOffsets::new(segment.base(), self.log.offset_gaps_allowed_below());
        let mut abort = None;
        let scan = scan_until(file, 0..end, offsets, &mut |file_pos, batch| {
            // The open file would keep the space of a deleted segment.
            if !self.should_continue(throttle, batch.size()) || self.is_deleted(segment) {
                abort = Some(CleanerAbort::Cancelled);
                return ControlFlow::Break(());
            }
            visit(file_pos, batch).unwrap_or_else(|stopped| {
                abort = Some(self.add_error_location(segment, file_pos, stopped));
                ControlFlow::Break(())
            })
        });
        let scan = scan.map_err(|error| self.abort_from_read_error(segment, error))?;
        match (abort, scan.damage) {
            (Some(abort), _) => Err(abort),
            (None, Some(Damage::Malformed(malformed))) => {
                Err(self.log.malformed_batch_error(segment, scan.next_offset, scan.valid_end, malformed).into())
            }
            (None, Some(damage)) => {
                let corrupt = SegmentReadError::Corrupt(scan.next_offset, scan.valid_end, damage.to_string());
                Err(self.log.read_error(segment, segment.base(), corrupt).into())
            }
            (None, None) => Ok(()),
        }
    }

    /// Converts a `Malformed` abort into an error that names the segment and file position.
    pub(super) fn add_error_location(
        &self,
        segment: &Arc<Segment>,
        file_pos: FilePos,
        abort: CleanerAbort,
    ) -> CleanerAbort {
        match abort {
            CleanerAbort::Malformed(malformed) => {
                CleanerAbort::Failed(self.log.malformed_batch_error(segment, segment.base(), file_pos, malformed))
            }
            abort => abort,
        }
    }

    /// Converts an I/O error from reading `segment` into the reason for stopping compaction. If the segment has been
    /// deleted meanwhile, the result is `Cancelled`, which is not reported as an error.
    pub(super) fn abort_from_read_error(&self, segment: &Arc<Segment>, error: io::Error) -> CleanerAbort {
        let is_deleted = !self.log.view.load().contains(segment);
        if is_deleted {
            CleanerAbort::Cancelled
        } else {
            self.log.read_error(segment, segment.base(), SegmentReadError::Io(error)).into()
        }
    }

    /// Like [`abort_from_read_error`](Cleaner::abort_from_read_error), but for a read that can also fail on corrupt data.
    pub(super) fn abort_from_read_failure(&self, segment: &Arc<Segment>, failure: ReadFailure) -> CleanerAbort {
        match failure {
            ReadFailure::Io(error) => self.abort_from_read_error(segment, error),
            damage => self
                .log
                .read_error(segment, segment.base(), SegmentReadError::from_failure(damage, segment.base()))
                .into(),
        }
    }
}

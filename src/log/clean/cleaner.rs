//! One compaction run, from choosing the range to writing the checkpoint.

use std::io;
use std::ops::ControlFlow;

use super::cleanable::{cleanable, finished};
use crate::error::{Error, ErrorKind, Result};
use crate::log::fetch::read::Unreadable;
use crate::log::lock_order::OrderedGuard;
use crate::log::log::Log;
use crate::record::{Batch, Malformed};
use crate::segment::{Damage, ReadFailure, ScanOffsets, Segment, scan_until};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::{FilePos, Offset, Timestamp};

/// The memory limit for the offset map of a compaction run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CleaningMemory {
    /// The value of `log.cleaner.dedupe.buffer.size`.
    pub(crate) bytes: usize,
    /// The value of `log.cleaner.io.buffer.load.factor`.
    pub(crate) load_factor: f64,
}

/// A callback that receives the number of bytes that the cleaner reads or writes. It may sleep to limit the I/O rate,
/// and returns `false` to abort the run.
pub(crate) type Pace<'a> = dyn Fn(usize) -> bool + 'a;

/// Statistics of a compaction run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cleaned {
    /// Bytes of batches that were read. A batch that both passes read counts twice.
    pub(crate) bytes_read: u64,
    /// Bytes of batches that were written.
    pub(crate) bytes_written: u64,
    /// Bytes by which the log has shrunk.
    pub(crate) bytes_removed: u64,
    /// Number of records that were removed.
    pub(crate) records_removed: u64,
}

impl std::ops::AddAssign for Cleaned {
    fn add_assign(&mut self, other: Self) {
        self.bytes_read += other.bytes_read;
        self.bytes_written += other.bytes_written;
        self.bytes_removed += other.bytes_removed;
        self.records_removed += other.records_removed;
    }
}

/// The reason why a compaction run stops early.
#[derive(Debug)]
pub(super) enum Halt {
    /// The run was cancelled, for example because the log is closing or retention has deleted its segments.
    Over,
    Failed(Error),
    /// A batch is corrupt. The caller adds the segment and file position.
    Malformed(Malformed),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Halt::Failed(error)
    }
}

impl From<Malformed> for Halt {
    fn from(malformed: Malformed) -> Self {
        Halt::Malformed(malformed)
    }
}

/// Exclusive access to a log for one run of compaction, or for one removal of finished jobs.
pub(in crate::log) struct Cleaner<'a> {
    pub(super) log: &'a Log,
    _busy: OrderedGuard<'a, ()>,
}

impl<'a> Cleaner<'a> {
    /// Waits for a running cleaner to finish and takes the cleaning lock. Returns `None` if cleaning has been stopped.
    pub(in crate::log) fn begin(log: &'a Log) -> Option<Self> {
        log.cleaning.begin().map(|busy| Cleaner { log, _busy: busy })
    }

    /// Compacts the cleanable range at `now`, and removes expired tombstones from the part that is already clean.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` for a corrupt batch, which is not rewritten and blocks compaction for as long as it is in the
    /// log. `UnsupportedCompression`, or an I/O error. The log stays consistent in every case.
    pub(in crate::log) fn clean(&self, memory: CleaningMemory, now: Timestamp, pace: &Pace<'_>) -> Result<Cleaned> {
        let mut cleaned = Cleaned::default();
        match self.clean_into(&mut cleaned, memory, now, pace) {
            Ok(()) | Err(Halt::Over) => Ok(cleaned),
            Err(Halt::Failed(error)) => Err(error),
            Err(Halt::Malformed(malformed)) => Err(self.malformed(None, 0, malformed)), // unreachable: callees add the location
        }
    }

    fn clean_into(
        &self,
        cleaned: &mut Cleaned,
        memory: CleaningMemory,
        now: Timestamp,
        pace: &Pace<'_>,
    ) -> std::result::Result<(), Halt> {
        self.finish_replacing()?;
        self.log.seal_rolled()?;
        let Some(cleanable) = cleanable(self.log, now)? else { return Ok(()) };
        let survey = self.survey(&cleanable, memory, pace)?;
        cleaned.bytes_read += survey.bytes;
        self.allow_gaps_below(survey.end)?;
        let view = self.log.view.load_full();
        let mut copying = self.begin_copying(survey, now)?;
        let segments = finished(self.log, &view).take_while(|(segment, _)| segment.base() < copying.end());
        let mut segments: Vec<_> = segments.map(|(segment, next_base)| (Arc::clone(segment), next_base)).collect();
        drop(view);
        while !segments.is_empty() {
            let count = self.clean_group(&segments, &mut copying, cleaned, pace)?;
            segments.drain(..count); // lets the replaced segments be freed
        }
        self.log.transactions.forget_cleaned(copying.end());
        self.note_cleaned(copying.end())?;
        Ok(())
    }

    /// Reports `bytes` to the throttle, and returns whether the run may continue. The stop flag is checked again
    /// afterwards, because the throttle may sleep.
    pub(super) fn goes_on(&self, pace: &Pace<'_>, bytes: usize) -> bool {
        !self.log.cleaning.is_stopped() && pace(bytes) && !self.log.cleaning.is_stopped()
    }

    /// Opens the file of a sealed segment for [`scan_for_cleaning`](Cleaner::scan_for_cleaning).
    pub(super) fn open_for_cleaning(&self, segment: &Arc<Segment>) -> std::result::Result<Arc<dyn DiskFile>, Halt> {
        self.log.place.disk.open(&segment.path(), OpenMode::Read).map_err(|error| self.not_read(segment, error))
    }

    /// Calls `visit` with each batch of a sealed segment and its file position, until `visit` breaks. Uses read system
    /// calls instead of the memory map, so that a device error in long-unread data is returned as an error.
    pub(super) fn scan_for_cleaning(
        &self,
        segment: &Arc<Segment>,
        file: &dyn DiskFile,
        pace: &Pace<'_>,
        mut visit: impl FnMut(FilePos, &Batch<'_>) -> std::result::Result<ControlFlow<()>, Halt>,
    ) -> std::result::Result<(), Halt> {
        let end = segment.written().file_pos;
        let offsets = ScanOffsets { base: segment.base(), from: segment.base(), gaps_below: self.log.gaps_below() };
        let mut halt = None;
        let found = scan_until(file, 0..end, offsets, |file_pos, batch| {
            if !self.goes_on(pace, batch.size()) {
                halt = Some(Halt::Over);
                return ControlFlow::Break(());
            }
            visit(file_pos, batch).unwrap_or_else(|stopped| {
                halt = Some(self.at(segment, file_pos, stopped));
                ControlFlow::Break(())
            })
        });
        let found = found.map_err(|error| self.not_read(segment, error))?;
        match (halt, found.damage) {
            (Some(halt), _) => Err(halt),
            (None, Some(Damage::Malformed(malformed))) => {
                Err(self.malformed(Some((segment, found.next_offset)), found.valid_end, malformed).into())
            }
            (None, Some(damage)) => {
                let corrupt = Unreadable::Corrupt(found.next_offset, found.valid_end, damage.to_string());
                Err(self.log.unreadable(segment, segment.base(), corrupt).into())
            }
            (None, None) => Ok(()),
        }
    }

    /// Converts a `Malformed` abort into an error that names the segment and file position.
    pub(super) fn at(&self, segment: &Arc<Segment>, file_pos: FilePos, halt: Halt) -> Halt {
        match halt {
            Halt::Malformed(malformed) => {
                Halt::Failed(self.malformed(Some((segment, segment.base())), file_pos, malformed))
            }
            halt => halt,
        }
    }

    #[cold]
    fn malformed(&self, place: Option<(&Arc<Segment>, Offset)>, file_pos: FilePos, malformed: Malformed) -> Error {
        let kind = match malformed {
            Malformed::UnsupportedCompression(codec) => ErrorKind::UnsupportedCompression { codec },
            malformed => ErrorKind::CorruptRecord {
                offset: place.map_or(0, |(_, offset)| offset),
                reason: malformed.to_string(),
            },
        };
        let error = Error::new(kind).in_partition(self.log.partition());
        match place {
            Some((segment, _)) => error.at_file(&segment.path()).at_file_pos(u64::from(file_pos)),
            None => error,
        }
    }

    /// Converts a read error into an abort. If the segment has been deleted meanwhile, the run is cancelled without an
    /// error.
    pub(super) fn not_read(&self, segment: &Arc<Segment>, error: io::Error) -> Halt {
        let is_gone = !self.log.view.load().segments().iter().any(|known| Arc::ptr_eq(known, segment));
        if is_gone { Halt::Over } else { self.log.unreadable(segment, segment.base(), Unreadable::Io(error)).into() }
    }

    /// Like [`not_read`](Cleaner::not_read), but for a read that can also fail on corrupt data.
    pub(super) fn not_found(&self, segment: &Arc<Segment>, failure: ReadFailure) -> Halt {
        match failure {
            ReadFailure::Io(error) => self.not_read(segment, error),
            damage => self.log.unreadable(segment, segment.base(), Unreadable::of(damage, segment.base())).into(),
        }
    }
}

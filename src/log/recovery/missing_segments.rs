//! The detection of missing segments that the remaining batches do not reveal.
//!
//! In a compacted log, a missing segment looks like an offset gap, and after a crash, a missing last segment looks like the end
//! of the log. Other files still name such a segment: its indexes, or the checkpoint. A name can also be left over from a
//! segment that compaction has merged into the previous one. That one then reaches beyond the name's offset, because compaction
//! retains the last batch of what it merges.

use std::io;
use std::path::{Path, PathBuf};

use super::decision::DamageClassifier;
use super::losses::LossRecorder;
use super::recover::corruption_error;
use super::report::DamagedFile;
use super::swap_files::is_segment_swap_temp_file;
use crate::collections::SortedSet;
use crate::error::{Error, Result};
use crate::log::LogContext;
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::leader_epochs::LeaderEpochs;
use crate::segment::{SegmentEnd, SegmentFile, end_offset, segment_bases, segment_path};
use crate::sys::{Disk, IoContext, SyncPoint, create_file, if_exists};
use crate::types::{Offset, OnCorruption};

/// A segment whose `.log` file is missing or was emptied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingSegment {
    pub(crate) path: PathBuf,
    pub(crate) base: Offset,
    /// The base offset of the next segment, or `None` if the segment was the active one, so that its end is unknown.
    pub(crate) end: Option<Offset>,
}

impl MissingSegment {
    /// Finds the missing segments of the log in `dir`, whose entries are `names`. `was_closed` is whether the checkpoint is
    /// known to be the log's last change. The call reads a segment only if the names suggest that the next one is missing.
    ///
    /// Segments that are missing before the first or below the checkpoint's end offset after the last are not included,
    /// because the checkpoint's offsets reveal them.
    pub(crate) fn find_all(
        disk: &dyn Disk,
        dir: &Path,
        names: &[String],
        checkpoint: Option<Checkpoint>,
        was_closed: bool,
    ) -> io::Result<Vec<Self>> {
        let Some(checkpoint) = checkpoint.filter(Checkpoint::has_file_positions) else { return Ok(Vec::new()) };
        if names.iter().any(|name| is_segment_swap_temp_file(name)) {
            return Ok(Vec::new());
        }
        let bases_of = |file: SegmentFile| names.iter().filter_map(move |name| file.parse_base_offset(name));
        let path = |base| segment_path(dir, base, SegmentFile::Log);
        let active = checkpoint.active_segment_base_offset;
        let (mut present, mut named) = (SortedSet::new(), SortedSet::new());
        for base in bases_of(SegmentFile::Log) {
            let is_emptied = base < active && disk.entry(&path(base))?.len == 0;
            if is_emptied { &mut named } else { &mut present }.insert(base);
        }
        named.extend(bases_of(SegmentFile::OffsetIndex).chain(bases_of(SegmentFile::TimeIndex)));
        named.retain(|base| *base < active);
        if !was_closed && checkpoint.recovery_point == active {
            named.insert(active);
        }
        let has_content = |base, file| match disk.entry(&segment_path(dir, base, file)) {
            Ok(entry) => entry.len > 0,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let mut missing = Vec::new();
        for &base in named.difference(&present) {
            let end = present.range(base..).next().copied().filter(|_| base < active);
            if base < active && end.is_none_or(|end| end <= checkpoint.log_start) {
                continue;
            }
            // Kafka's compaction can leave an empty segment, but then its indexes are empty too.
            if base < active
                && !has_content(base, SegmentFile::TimeIndex)
                && !has_content(base, SegmentFile::OffsetIndex)
            {
                continue;
            }
            let is_missing = match present.range(..base).next_back() {
                Some(previous) => end_offset(disk, dir, *previous)? == Some(base),
                None => bases_of(SegmentFile::Log).min() == Some(base),
            };
            if is_missing {
                missing.push(MissingSegment { path: path(base), base, end });
            }
        }
        Ok(missing)
    }

    /// Returns whether a reader would notice the gap, because the log allows none there.
    pub(crate) fn is_noticed_by_readers(&self, offset_gaps_allowed_below: Offset) -> bool {
        self.end.is_some_and(|end| offset_gaps_allowed_below < end)
    }

    /// Describes the damage.
    pub(crate) fn describe(&self) -> String {
        match self.end {
            Some(end) => format!("the segment with the offsets {} to {} is missing or empty", self.base, end - 1),
            None => format!("the segment with the newest records, from offset {} on, is missing", self.base),
        }
    }

    /// Returns the error for calls that need the segment.
    pub(in crate::log) fn error(&self, context: &LogContext) -> Error {
        let reason = format!(
            "{}: restore it, or repair the directory with the option to accept the loss (--accept-loss)",
            self.describe()
        );
        corruption_error(context, &self.path, SegmentEnd::start_of(self.base), reason)
    }

    /// Durably changes the log in `dir`, so that it continues without the segment's records.
    pub(crate) fn accept_loss(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let is_first = !segment_bases(&disk.names(dir)?).into_iter().any(|base| base < self.base);
        let emptied = (!is_first).then_some(SegmentFile::Log); // an empty first segment marks the log start
        for file in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex].into_iter().chain(emptied) {
            if_exists(disk.remove_file(&segment_path(dir, self.base, file)))?;
        }
        if self.end.is_none() {
            LeaderEpochs::load(disk, dir)?.0.after_truncation(self.base).store(disk, dir)?; // the offsets will be reused
            create_file(disk, &self.path)?.sync(SyncPoint::Repair)?;
        }
        disk.sync_dir(dir, SyncPoint::RepairName)
    }
}

/// Handles `missing` segments as `on.corruption` says, and returns the reports of those whose loss it accepts. The remaining
/// ones make the log read-only.
pub(super) fn apply_policy_to_missing_segments(
    context: &LogContext,
    checkpoint: Option<Checkpoint>,
    missing: &mut Vec<MissingSegment>,
    losses: Option<LossRecorder<'_>>,
) -> Result<Vec<DamagedFile>> {
    let accepts_loss = context.config.get_on_corruption() != OnCorruption::Fail;
    // A gap that readers notice affects no other offset, unless the broker rebuilds its state from the whole log.
    if accepts_loss || !context.may_use_disk_space_reserve {
        let gaps_below = DamageClassifier(checkpoint).offset_gaps_allowed_below();
        missing.retain(|segment| !segment.is_noticed_by_readers(gaps_below));
    }
    if !accepts_loss {
        return missing
            .iter()
            .find(|segment| segment.end.is_none())
            .map_or(Ok(Vec::new()), |last| Err(last.error(context)));
    }
    let accept = |segment: MissingSegment| {
        let what = format!("{}, and the log continues without it", segment.describe());
        losses.map_or(Ok(()), |losses| losses.record(&segment.path, &what))?;
        let accepted = segment.accept_loss(&*context.disk, &context.dir);
        accepted.context("skip the segment", &segment.path)?;
        Ok(DamagedFile::new(segment.path, what))
    };
    missing.drain(..).map(accept).collect::<Result<_>>().map_err(|error| error.in_partition(&context.partition))
}

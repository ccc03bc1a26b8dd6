//! Deciding what to do with each file that an interrupted segment replacement left behind. This module modifies no
//! file, so read-only brokers use it as well as recovery.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::content::{SegmentFileScan, first_stored_offset_in_ranges, subtract_ranges};
use super::discarded::{find_discarded_segments, suspect_segments};
use super::superseded::find_superseded_segments;
use super::{DELETED_SUFFIX, SEGMENT_COPY_TEMP_FILES, parse_base_offset};
use crate::collections::{SharedSort, SortedMap};
use crate::log::flush::checkpoint::Checkpoint;
use crate::segment::{
    CLEANED_SUFFIX, Damage, SWAP_SUFFIX, SegmentEnd, SegmentFile, end_offset, segment_bases, segment_path,
};
use crate::sys::{Disk, OpenMode};
use crate::types::Offset;

/// The plan for the files that an interrupted segment replacement left in a partition's directory.
#[derive(Debug, Default)]
pub(crate) struct SwapRecoveryPlan {
    /// The offset range of each `.log.swap` file that is to become a segment. It replaces all old segments whose base
    /// offset is in that range.
    pub(crate) swap_file_offset_ranges: Vec<Range<Offset>>,
    /// A `.log.swap` file that should replace old segments but is corrupt: its name, the position of the damage, and
    /// the kind of damage.
    pub(crate) corrupt_swap_file: Option<(String, SegmentEnd, Damage)>,
    /// Base offsets of old segments whose files still exist, although compaction has merged their records into an
    /// earlier segment, or recovery has cut them off.
    pub(crate) superseded_base_offsets: Vec<Offset>,
    /// The files left by an interrupted segment replacement that must not be deleted, because they hold records that no
    /// segment has. Each file name is paired with the first such offset.
    pub(crate) files_with_unique_records: Vec<(String, Offset)>,
    /// The smallest base offset of any `.cleaned` file that is not stale. A `.swap` file at or above it may belong to a
    /// replacement that was still being written, so its name does not prove that it replaces the old segments.
    pub(super) first_uncommitted_swap_offset: Offset,
}

impl SwapRecoveryPlan {
    /// Builds the plan for the files `names` in `dir`. Reads the files that an interrupted replacement left behind, and
    /// the segments whose offsets overlap theirs.
    pub(crate) fn from_directory(
        disk: &dyn Disk,
        dir: &Path,
        names: &[String],
        checkpoint: Option<Checkpoint>,
    ) -> io::Result<Self> {
        let mut bases = segment_bases(names);
        bases.shared_sort();
        // Discarded files come first, because their batches would not match those of a merged segment that covers them.
        let find_discarded = |checkpoint| find_discarded_segments(disk, dir, names, &bases, checkpoint);
        let mut superseded = checkpoint.map_or(Ok(Vec::new()), find_discarded)?;
        bases.retain(|base| !superseded.contains(base));
        let gaps_below = checkpoint.map_or(0, |checkpoint| checkpoint.offset_gaps_allowed_below);
        let swap_base = |name: &String| SegmentFile::Log.parse_base_offset(name.strip_suffix(SWAP_SUFFIX)?);
        let swap_bases: Vec<_> = names.iter().filter_map(swap_base).collect();
        superseded.extend(find_superseded_segments(disk, dir, &bases, &swap_bases, gaps_below)?);
        bases.retain(|base| !superseded.contains(base));
        let plan = SwapRecoveryPlan {
            superseded_base_offsets: superseded,
            first_uncommitted_swap_offset: Offset::MAX,
            ..Self::default()
        };
        let mut planner = SwapRecoveryPlanner {
            disk,
            dir,
            checkpoint,
            segment_base_offsets: bases,
            swap_base_offsets: swap_bases,
            scanned_segments: SortedMap::new(),
            plan,
        };
        planner.find_first_uncommitted_swap_offset(names)?;
        planner.choose_swap_files_to_install(names)?;
        planner.find_files_with_unique_records(names)?;
        Ok(planner.plan)
    }

    /// Returns whether `names` may include a segment that an earlier recovery has cut off. It reads no file.
    pub(crate) fn may_find_discarded_segment(names: &[String], checkpoint: Option<Checkpoint>) -> bool {
        checkpoint.is_some_and(|checkpoint| !suspect_segments(names, checkpoint).is_empty())
    }

    /// Returns whether the `.log.swap` at `base` becomes a segment.
    pub(crate) fn installs_swap_file_at(&self, base: Offset) -> bool {
        self.swap_file_offset_ranges.iter().any(|range| range.start == base)
    }

    /// Returns whether a `.log.swap` replaces the segment at `base`.
    pub(crate) fn replaces_segment_at(&self, base: Offset) -> bool {
        self.installs_swap_file_at(base) || self.swap_file_offset_ranges.iter().any(|range| range.contains(&base))
    }
}

struct SwapRecoveryPlanner<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    checkpoint: Option<Checkpoint>,
    /// Base offsets of the segments, sorted.
    segment_base_offsets: Vec<Offset>,
    swap_base_offsets: Vec<Offset>,
    /// The segments that have been read, by base offset.
    scanned_segments: SortedMap<Offset, SegmentFileScan>,
    plan: SwapRecoveryPlan,
}

impl SwapRecoveryPlanner<'_> {
    fn log_start(&self) -> Offset {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.log_start)
    }

    fn durable_end_offset(&self) -> Offset {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.recovery_point)
    }

    fn find_first_uncommitted_swap_offset(&mut self, names: &[String]) -> io::Result<()> {
        let has_own_swap_file = self.checkpoint.is_some() && names.iter().any(|name| name.ends_with(SWAP_SUFFIX));
        for stem in names.iter().filter_map(|name| name.strip_suffix(CLEANED_SUFFIX)) {
            if let Some(base) = parse_base_offset(stem).filter(|base| *base < self.plan.first_uncommitted_swap_offset)
                && !(has_own_swap_file && self.is_stale_cleaned_file(stem, names)?)
            {
                self.plan.first_uncommitted_swap_offset = base;
            }
        }
        Ok(())
    }

    /// Returns whether `<stem>.cleaned` cannot be the first file of an uncommitted replacement: no segment starts at its base
    /// offset, or its batches also exist under a later name. A power cut can bring back such a name after the commit.
    fn is_stale_cleaned_file(&self, stem: &str, names: &[String]) -> io::Result<bool> {
        let Some(base) = SegmentFile::Log.parse_base_offset(stem) else { return Ok(false) };
        if !self.segment_base_offsets.contains(&base) {
            return Ok(true);
        }
        let scan = |name: &str| {
            let file = SegmentFileScan::read(self.disk, &self.dir.join(name), base, 0)?;
            io::Result::Ok((file.valid_end, file.record_count))
        };
        let (cleaned, swap) = (scan(&format!("{stem}{CLEANED_SUFFIX}"))?, format!("{stem}{SWAP_SUFFIX}"));
        Ok(names.contains(&swap) && scan(&swap)? == cleaned || scan(stem)? == cleaned)
    }

    fn choose_swap_files_to_install(&mut self, names: &[String]) -> io::Result<()> {
        let swaps = names
            .iter()
            .filter_map(|name| Some((SegmentFile::Log.parse_base_offset(name.strip_suffix(SWAP_SUFFIX)?)?, name)));
        // One old segment may have been split into several `.swap` files. Group such files, because they must be either
        // all installed or all discarded.
        let mut groups: Vec<Vec<SegmentFileScan>> = Vec::new();
        for (base, name) in swaps.collect::<SortedMap<_, _>>() {
            let previous_end = groups.last().and_then(|group| group.last()).map(|previous| previous.valid_end.offset);
            if previous_end.is_some_and(|end| base < end) {
                continue; // an older output, since merged into the previous one, so damage to it does not matter
            }
            let swap = SegmentFileScan::read(self.disk, &self.dir.join(name), base, self.log_start())?;
            if let Some(damage) = swap.damage {
                if base < self.plan.first_uncommitted_swap_offset {
                    self.plan.corrupt_swap_file.get_or_insert((name.clone(), swap.valid_end, damage));
                    self.plan.swap_file_offset_ranges.push(swap.offset_range()); // a read-only broker reports it on read
                }
                continue;
            }
            let continues = previous_end == Some(base) && self.base_of_segment_spanning(base)?.is_some();
            match groups.last_mut() {
                Some(group) if continues => group.push(swap),
                _ => groups.push(vec![swap]),
            }
        }
        for group in groups {
            if self.should_install_swap_files(&group)? {
                self.plan.swap_file_offset_ranges.extend(group.iter().map(SegmentFileScan::offset_range));
            }
        }
        Ok(())
    }

    fn should_install_swap_files(&mut self, group: &[SegmentFileScan]) -> io::Result<bool> {
        let (Some(first), Some(last)) = (group.first(), group.last()) else { return Ok(false) };
        let range = first.base..last.valid_end.offset;
        // If an existing segment crosses the start or the end of the offsets in these `.swap` files, that segment is
        // newer, and the `.swap` files are discarded. There is one exception, for a log from Kafka: its cleaner can
        // drop the last records of the segments that it merges, so a valid `.swap` file can end inside an old segment.
        if self.base_of_segment_spanning(range.start)?.is_some() {
            return Ok(false);
        }
        let has_checkpoint = self.checkpoint.is_some();
        if self.base_of_segment_spanning(range.end)?.is_some_and(|base| has_checkpoint || base <= range.start) {
            return Ok(false);
        }
        let old = self.scan_segments_overlapping(&range)?;
        let live = range.start.max(self.log_start())..range.end;
        if !subtract_ranges(live.clone(), old.iter().map(SegmentFileScan::offset_range).collect()).is_empty() {
            return Ok(true); // old segments are deleted only after the commit, so it was committed
        }
        // Compaction never adds records. So if the `.swap` files have more records than the segments that they would
        // replace, they are older than those segments.
        let records = |files: &[SegmentFileScan]| files.iter().map(|file| file.record_count).sum::<u64>();
        Ok(!live.is_empty() && range.start < self.plan.first_uncommitted_swap_offset && records(group) <= records(&old))
    }

    fn find_files_with_unique_records(&mut self, names: &[String]) -> io::Result<()> {
        let durable_end = self.durable_end_offset();
        for name in names {
            let path = self.dir.join(name);
            let log_base = |suffix| SegmentFile::Log.parse_base_offset(name.strip_suffix(suffix)?);
            let rejected_swap = log_base(SWAP_SUFFIX).filter(|base| !self.plan.installs_swap_file_at(*base));
            let (base, needed) = if let Some(base) = log_base(CLEANED_SUFFIX).or(rejected_swap) {
                (base, self.log_start()..Offset::MAX)
            } else if let Some(base) = log_base(DELETED_SUFFIX) {
                // Without a checkpoint, take the base offset of the first segment as the log start offset. Kafka's
                // retention renames segments to `.deleted` before it records the new log start offset, so Kafka's own
                // value may be too low.
                let bases = self
                    .segment_base_offsets
                    .iter()
                    .copied()
                    .chain(self.plan.swap_file_offset_ranges.iter().map(|range| range.start));
                (base, self.checkpoint.map_or(bases.min().unwrap_or(0), |checkpoint| checkpoint.log_start)..Offset::MAX)
            } else if SEGMENT_COPY_TEMP_FILES.contains(&name.as_str()) {
                let mut base_offset = [0; 8];
                self.disk.open(&path, OpenMode::Read)?.read_at(&mut base_offset, 0)?;
                (Offset::from_be_bytes(base_offset).max(0), self.log_start()..durable_end)
            } else {
                continue;
            };
            let content = SegmentFileScan::read(self.disk, &path, base, 0)?;
            let is_whole = matches!(content.damage, None | Some(Damage::Zeros));
            let end = if is_whole { content.valid_end.offset } else { content.valid_end.offset.max(durable_end) };
            if let Some(offset) =
                self.first_offset_missing_from_log(&path, &content, base.max(needed.start)..end.min(needed.end))?
            {
                self.plan.files_with_unique_records.push((name.clone(), offset));
            }
        }
        Ok(())
    }

    /// Returns the first offset in `range` that would be lost if the file at `path` were deleted, because no segment of
    /// the recovered log contains it. The file was left by an interrupted segment replacement, and `leftover` is the
    /// result of scanning it.
    fn first_offset_missing_from_log(
        &mut self,
        path: &Path,
        leftover: &SegmentFileScan,
        range: Range<Offset>,
    ) -> io::Result<Option<Offset>> {
        // To avoid reading many segments, first read only those that overlap the file's valid batches. If the file is
        // corrupt, it may have more valid batches after the corruption. Further segments are read only if it does.
        let mut read_range = range.start..range.end.min(leftover.valid_end.offset);
        let mut held = self.plan.swap_file_offset_ranges.clone();
        loop {
            let segments =
                if read_range.is_empty() { Vec::new() } else { self.scan_segments_overlapping(&read_range)? };
            held.extend(
                segments
                    .iter()
                    .filter(|segment| !self.plan.replaces_segment_at(segment.base))
                    .map(SegmentFileScan::offset_range),
            );
            let gaps = subtract_ranges(range.clone(), held.clone());
            if gaps.is_empty() {
                return Ok(None);
            }
            match first_stored_offset_in_ranges(self.disk, path, leftover.base, &gaps, self.durable_end_offset())? {
                // The segments for this offset have not been read yet. Read a range that doubles in size each time, so
                // that the leftover file is scanned only a few times.
                Some(offset) if read_range.end <= offset => {
                    read_range = offset..offset.saturating_add(offset - leftover.base + 1).min(range.end);
                }
                found => return Ok(found),
            }
        }
    }

    /// Reads the segments that hold offsets in `range`.
    fn scan_segments_overlapping(&mut self, range: &Range<Offset>) -> io::Result<Vec<SegmentFileScan>> {
        let from = self.segment_base_offsets.partition_point(|base| *base <= range.start).saturating_sub(1);
        let bases: Vec<_> =
            self.segment_base_offsets.iter().skip(from).copied().take_while(|base| *base < range.end).collect();
        let mut found = Vec::new();
        for base in bases {
            let path = segment_path(self.dir, base, SegmentFile::Log);
            let known = self.scanned_segments.get(&base).copied();
            let segment = known.map_or_else(|| SegmentFileScan::read(self.disk, &path, base, self.log_start()), Ok)?;
            self.scanned_segments.insert(base, segment);
            if range.start < segment.valid_end.offset {
                found.push(segment);
            }
        }
        Ok(found)
    }

    /// Returns the base offset of the segment that starts before `offset` and ends after it, if there is one. If the
    /// end of a segment cannot be read, it is assumed to extend to the next segment, unless the segment has been deleted.
    fn base_of_segment_spanning(&self, offset: Offset) -> io::Result<Option<Offset>> {
        let index = self.segment_base_offsets.partition_point(|base| *base < offset);
        let Some(base) = index.checked_sub(1).and_then(|index| self.segment_base_offsets.get(index)) else {
            return Ok(None);
        };
        let end = match end_offset(self.disk, self.dir, *base)? {
            // A `.swap` file that ends where no other file starts is older than this segment, however little of that is left.
            None if self.swap_base_offsets.contains(&offset) && self.is_below_log_start(*base)? => return Ok(None),
            end => end.or(self.segment_base_offsets.get(index).copied()),
        };
        Ok(end.is_none_or(|end| offset < end).then_some(*base))
    }

    /// Returns whether the segment at `base` starts below the log start offset, and has no valid batch from there on. A power cut can
    /// bring back such a deleted segment, which need not have been sealed or synced.
    fn is_below_log_start(&self, base: Offset) -> io::Result<bool> {
        let (path, live) = (segment_path(self.dir, base, SegmentFile::Log), self.log_start()..Offset::MAX);
        Ok(base < live.start
            && first_stored_offset_in_ranges(self.disk, &path, base, &[live], self.durable_end_offset())?.is_none())
    }
}

//! The decision what to do with each file that an interrupted segment replacement left behind. Planning modifies
//! nothing, so recovery and read-only brokers share it.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use super::content::{FileContent, first_offset_in, uncovered};
use super::superseded::superseded;
use super::{DELETED, SEGMENT_COPIES, base_of};
use crate::log::flush::checkpoint::Checkpoint;
use crate::segment::{CLEANED, Damage, SWAP, SegmentEnd, SegmentFile, end_offset, segment_path};
use crate::sys::{Disk, OpenMode};
use crate::types::Offset;

/// The plan for the files that an interrupted segment replacement left in a partition's directory.
#[derive(Debug, Default)]
pub(crate) struct LeftoverPlan {
    /// The offset range of each `.log.swap` that replaces the segments starting in that range.
    pub(crate) replacements: Vec<Range<Offset>>,
    /// The name of a committed `.log.swap` that is corrupt, with the position and kind of the damage.
    pub(crate) corrupt: Option<(String, SegmentEnd, Damage)>,
    /// Base offsets of the segments that an earlier segment has replaced.
    pub(crate) superseded: Vec<Offset>,
    /// The files of an interrupted replacement that hold the only copy of some record, each with the first offset that
    /// no segment contains.
    pub(crate) only_copies: Vec<(String, Offset)>,
    /// The `.swap` files with this base offset or a higher one are uncommitted, because a `.cleaned` file precedes
    /// them.
    pub(super) uncommitted_from: Offset,
}

impl LeftoverPlan {
    /// Builds the plan for the files `names` in `dir`. Reads the files that an interrupted replacement left behind, and
    /// the segments whose offsets overlap theirs.
    pub(crate) fn examine(
        disk: &dyn Disk,
        dir: &Path,
        names: &[String],
        checkpoint: Option<Checkpoint>,
    ) -> io::Result<Self> {
        let mut bases: Vec<_> = names.iter().filter_map(|name| SegmentFile::Log.base_of(name)).collect();
        bases.sort_unstable();
        let superseded = superseded(disk, dir, &bases, checkpoint.map_or(0, |checkpoint| checkpoint.gaps_below))?;
        bases.retain(|base| !superseded.contains(base));
        let cleaned = names.iter().filter_map(|name| base_of(name.strip_suffix(CLEANED)?));
        let plan =
            LeftoverPlan { superseded, uncommitted_from: cleaned.min().unwrap_or(Offset::MAX), ..Self::default() };
        let mut planner = LeftoverPlanner { disk, dir, checkpoint, bases, segments: BTreeMap::new(), plan };
        planner.choose_replacements(names)?;
        planner.find_only_copies(names)?;
        Ok(planner.plan)
    }

    /// Returns whether the `.log.swap` at `base` becomes a segment.
    pub(crate) fn installs(&self, base: Offset) -> bool {
        self.replacements.iter().any(|range| range.start == base)
    }

    /// Returns whether a `.log.swap` replaces the segment at `base`.
    pub(crate) fn replaces(&self, base: Offset) -> bool {
        self.installs(base) || self.replacements.iter().any(|range| range.contains(&base))
    }
}

struct LeftoverPlanner<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    checkpoint: Option<Checkpoint>,
    /// Base offsets of the segments, sorted.
    bases: Vec<Offset>,
    /// The segments that have been read, by base offset.
    segments: BTreeMap<Offset, FileContent>,
    plan: LeftoverPlan,
}

impl LeftoverPlanner<'_> {
    fn log_start(&self) -> Offset {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.log_start)
    }

    fn durable_end(&self) -> Offset {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.recovery_point)
    }

    fn choose_replacements(&mut self, names: &[String]) -> io::Result<()> {
        let swaps = names.iter().filter_map(|name| Some((SegmentFile::Log.base_of(name.strip_suffix(SWAP)?)?, name)));
        // Group adjacent `.swap` files if an old segment spans the boundary between them. Each group is installed or
        // rejected as a whole.
        let mut groups: Vec<Vec<FileContent>> = Vec::new();
        for (base, name) in swaps.collect::<BTreeMap<_, _>>() {
            let swap = FileContent::read(self.disk, &self.dir.join(name), base, self.log_start())?;
            if let Some(damage) = swap.damage {
                if base < self.plan.uncommitted_from {
                    self.plan.corrupt.get_or_insert((name.clone(), swap.end, damage));
                    self.plan.replacements.push(swap.range()); // a read-only broker reports it on read
                }
                continue;
            }
            let previous_end = groups.last().and_then(|group| group.last()).map(|previous| previous.end.offset);
            let continues = previous_end == Some(base) && self.segment_across(base)?.is_some();
            match groups.last_mut() {
                Some(group) if continues => group.push(swap),
                _ if previous_end.is_some_and(|end| base < end) => {} // an older output, since merged into the previous one
                _ => groups.push(vec![swap]),
            }
        }
        for group in groups {
            if self.should_install(&group)? {
                self.plan.replacements.extend(group.iter().map(FileContent::range));
            }
        }
        Ok(())
    }

    fn should_install(&mut self, group: &[FileContent]) -> io::Result<bool> {
        let (Some(first), Some(last)) = (group.first(), group.last()) else { return Ok(false) };
        let range = first.base..last.end.offset;
        // If an existing segment extends beyond this group of `.swap` files, that segment is newer than the group. The
        // exception is Kafka's cleaner, which can drop the last records of a later segment.
        if self.segment_across(range.start)?.is_some() {
            return Ok(false);
        }
        let has_checkpoint = self.checkpoint.is_some();
        if self.segment_across(range.end)?.is_some_and(|base| has_checkpoint || base <= range.start) {
            return Ok(false);
        }
        let old = self.segments_in(&range)?;
        let live = range.start.max(self.log_start())..range.end;
        if !uncovered(live.clone(), old.iter().map(FileContent::range).collect()).is_empty() {
            return Ok(true); // old segments are deleted only after the commit, so it was committed
        }
        // Compaction never adds records. So if the `.swap` files have more records than the segments that they would
        // replace, they are older than those segments.
        let records = |files: &[FileContent]| files.iter().map(|file| file.records).sum::<u64>();
        Ok(!live.is_empty() && range.start < self.plan.uncommitted_from && records(group) <= records(&old))
    }

    fn find_only_copies(&mut self, names: &[String]) -> io::Result<()> {
        let durable_end = self.durable_end();
        for name in names {
            let path = self.dir.join(name);
            let log_base = |suffix| SegmentFile::Log.base_of(name.strip_suffix(suffix)?);
            let (base, needed) = if let Some(base) = log_base(CLEANED) {
                (base, self.log_start()..Offset::MAX)
            } else if let Some(base) = log_base(SWAP).filter(|base| !self.plan.installs(*base)) {
                (base, self.log_start()..Offset::MAX)
            } else if let Some(base) = log_base(DELETED) {
                // Kafka's retention renames segments to `.deleted` before it records the new log start offset, so the
                // recorded offset may be too low.
                let bases = self.bases.iter().copied().chain(self.plan.replacements.iter().map(|range| range.start));
                (base, self.checkpoint.map_or(bases.min().unwrap_or(0), |checkpoint| checkpoint.log_start)..Offset::MAX)
            } else if SEGMENT_COPIES.contains(&name.as_str()) {
                let mut base_offset = [0; 8];
                self.disk.open(&path, OpenMode::Read)?.read_at(&mut base_offset, 0)?;
                (Offset::from_be_bytes(base_offset).max(0), self.log_start()..durable_end)
            } else {
                continue;
            };
            let content = FileContent::read(self.disk, &path, base, 0)?;
            let is_whole = matches!(content.damage, None | Some(Damage::Zeros));
            let end = if is_whole { content.end.offset } else { content.end.offset.max(durable_end) };
            if let Some(offset) =
                self.first_uncovered_offset(&path, &content, base.max(needed.start)..end.min(needed.end))?
            {
                self.plan.only_copies.push((name.clone(), offset));
            }
        }
        Ok(())
    }

    /// Returns the first offset in `range` that the file at `path`, left by an interrupted replacement, contains and
    /// that the recovered log would lack.
    fn first_uncovered_offset(
        &mut self,
        path: &Path,
        leftover: &FileContent,
        range: Range<Offset>,
    ) -> io::Result<Option<Offset>> {
        // A torn file may have valid batches anywhere up to the end of the range. Start with the offsets of its valid
        // prefix, and read further segments only if it has later batches.
        let mut read_range = range.start..range.end.min(leftover.end.offset);
        let mut held = self.plan.replacements.clone();
        loop {
            let segments = if read_range.is_empty() { Vec::new() } else { self.segments_in(&read_range)? };
            held.extend(segments.iter().filter(|segment| !self.plan.replaces(segment.base)).map(FileContent::range));
            let gaps = uncovered(range.clone(), held.clone());
            if gaps.is_empty() {
                return Ok(None);
            }
            match first_offset_in(self.disk, path, leftover.base, &gaps, self.durable_end())? {
                // Double the examined offset range each time, which bounds the number of passes over the file.
                Some(offset) if read_range.end <= offset => {
                    read_range = offset..offset.saturating_add(offset - leftover.base + 1).min(range.end);
                }
                found => return Ok(found),
            }
        }
    }

    /// Reads the segments that hold offsets in `range`.
    fn segments_in(&mut self, range: &Range<Offset>) -> io::Result<Vec<FileContent>> {
        let from = self.bases.partition_point(|base| *base <= range.start).saturating_sub(1);
        let bases: Vec<_> = self.bases.iter().skip(from).copied().take_while(|base| *base < range.end).collect();
        let mut found = Vec::new();
        for base in bases {
            let path = segment_path(self.dir, base, SegmentFile::Log);
            let known = self.segments.get(&base).copied();
            let segment = known.map_or_else(|| FileContent::read(self.disk, &path, base, self.log_start()), Ok)?;
            self.segments.insert(base, segment);
            if range.start < segment.end.offset {
                found.push(segment);
            }
        }
        Ok(found)
    }

    /// Returns the base offset of the segment that starts before `offset` and continues past it. A segment whose end is
    /// unknown is assumed to reach the next one.
    fn segment_across(&self, offset: Offset) -> io::Result<Option<Offset>> {
        let index = self.bases.partition_point(|base| *base < offset);
        let Some(base) = index.checked_sub(1).and_then(|index| self.bases.get(index)) else { return Ok(None) };
        let end = end_offset(self.disk, self.dir, *base)?.or(self.bases.get(index).copied());
        Ok(end.is_none_or(|end| offset < end).then_some(*base))
    }
}

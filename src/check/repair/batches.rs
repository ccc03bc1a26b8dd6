//! The part of a partition's repair that drops unreadable batches.

use std::fmt::Write;
use std::io;

use super::directory::{LostRecords, RepairContext};
use super::log_dir::LogDir;
use super::lost_markers::restore_transaction_markers;
use super::salvage::SegmentSalvage;
use super::segment::{RewritePolicy, SegmentRepair, UnreadableSegmentRange};
use crate::check::inspect::index_check::index_entries;
use crate::check::locked_directory::read_file;
use crate::error::{Error, Result};
use crate::log::{Checkpoint, DamageClassifier, is_explained_by_power_cut};
use crate::segment::{SegmentEnd, SegmentFile, nonzero_data_end, open_segment_file, segment_path};
use crate::sys::DiskFile;
use crate::types::{FilePos, Offset, TopicPartition};

/// The planned rewrites of the corrupt segments of one log.
pub(super) struct CorruptBatchRepair<'a> {
    log: LogDir<'a>,
    name: &'a TopicPartition,
    /// The base offset and file length of each segment, sorted by base offset.
    segments: &'a [(Offset, u64)],
    checkpoint: Option<Checkpoint>,
    planned_rewrites: Vec<SegmentRepair>,
}

impl<'a> CorruptBatchRepair<'a> {
    pub(super) fn new(
        log: LogDir<'a>,
        name: &'a TopicPartition,
        segments: &'a [(Offset, u64)],
        checkpoint: Option<Checkpoint>,
    ) -> Self {
        CorruptBatchRepair { log, name, segments, checkpoint, planned_rewrites: Vec::new() }
    }

    /// Plans the rewrite of the segment at `index`, and returns the position where the segment's batches end. Returns
    /// `None` if a rewrite cannot repair the segment.
    pub(super) fn plan_segment_rewrite(
        &mut self,
        index: usize,
        policy: RewritePolicy,
    ) -> io::Result<Option<SegmentEnd>> {
        let Some((base, _)) = self.segments.get(index) else { return Ok(None) };
        let file = open_segment_file(self.log.disk, self.log.dir, *base)?;
        let planned = SegmentRepair::plan(&self.salvage(index, &*file)?, DamageClassifier(self.checkpoint), policy)?;
        let end = planned.as_ref().map(|planned| planned.end);
        self.planned_rewrites.extend(planned);
        Ok(end)
    }

    /// Returns the offset after the last record of a damaged log, and whether it is exact instead of an upper bound.
    pub(super) fn estimate_log_end(&self, may_be_power_cut: bool) -> io::Result<(Offset, bool)> {
        let Some((base, _)) = self.segments.last() else { return Ok((0, true)) };
        let file = open_segment_file(self.log.disk, self.log.dir, *base)?;
        let salvage = self.salvage(self.segments.len() - 1, &*file)?;
        if let Some(end) = salvage.known_end_offset {
            return Ok((end, true));
        }
        let intact = salvage.find_batches_to_keep()?.last().map_or(SegmentEnd::start_of(*base), |run| run.end);
        if may_be_power_cut && is_explained_by_power_cut(&*file, intact)? {
            return Ok((intact.offset, false)); // the rest never became part of the log
        }
        let end = salvage.estimate_end_offset(intact)?;
        Ok((end, end == intact.offset))
    }

    /// Prepares the search for intact batches in `file`, the segment at `index`.
    fn salvage<'f>(&self, index: usize, file: &'f dyn DiskFile) -> io::Result<SegmentSalvage<'f>> {
        let (base, len) = self.segments.get(index).copied().unwrap_or_default();
        let (len, classifier) = (FilePos::try_from(len).map_err(io::Error::other)?, DamageClassifier(self.checkpoint));
        let data_end = nonzero_data_end(file, 0, len)?;
        let unchanged = self.checkpoint.filter(|checkpoint| {
            base < checkpoint.active_segment_base_offset
                || (base == checkpoint.active_segment_base_offset && data_end <= checkpoint.active_segment_size)
        });
        let limit =
            self.segments.get(index + 1).map(|(next, _)| *next).or(unchanged.map(|checkpoint| checkpoint.log_end));
        let index =
            read_file(self.log.disk, &segment_path(self.log.dir, base, SegmentFile::OffsetIndex)).unwrap_or_default();
        let index = index_entries(SegmentFile::OffsetIndex, &index).filter_map(|entry| {
            Some((FilePos::try_from(entry.position_or_timestamp).ok()?, base.saturating_add(entry.relative_offset)))
        });
        Ok(SegmentSalvage {
            file,
            base,
            len,
            compacted_below_offset: classifier.offset_gaps_allowed_below(),
            known_end_offset: limit,
            offset_index: index.collect(),
        })
    }

    /// Adds the planned segment rewrites to the report and, unless this is a dry run, performs them. Returns false, and
    /// rewrites nothing, if lost transaction markers cannot be restored safely.
    pub(super) fn execute(&mut self, context: &mut RepairContext<'_>) -> Result<bool> {
        if self.planned_rewrites.is_empty() {
            return Ok(true);
        }
        let restored = restore_transaction_markers(self.log, self.segments, &mut self.planned_rewrites);
        let io_error = |what, path: &_, error| Error::io(what, path, error).in_partition(self.name);
        if let Some(offset) = restored.map_err(|error| io_error("read the transactions", self.log.dir, error))? {
            let what = format!(
                "a transaction marker at offset {offset} is lost, and the repair cannot tell which of several \
                 open transactions it ended; restore the segment from a backup, or use the option to cut at \
                 damage (--cut-damage)"
            );
            context.record_unrepaired(Some(self.name), self.log.dir, what);
            return Ok(false);
        }
        for repair in &self.planned_rewrites {
            let (path, mut executes) = (segment_path(self.log.dir, repair.base, SegmentFile::Log), false);
            let mut lost_below = repair.base;
            for hole in &repair.unreadable_ranges {
                let lost = self.lost_records(hole);
                lost_below = lost.as_ref().map_or(lost_below, |lost| lost.offsets.end);
                executes = context.begin_step(Some(self.name), &path, self.describe(hole, lost.as_ref()))?;
                context.record_loss(lost);
            }
            if !executes {
                continue;
            }
            context.before_dropping_records(self.name, lost_below)?;
            let end = repair.apply(self.log).map_err(|error| io_error("write a repaired copy", &path, error))?;
            let is_last = self.segments.last().is_some_and(|(last, _)| *last == repair.base);
            let outdated = self.checkpoint.filter(|old| old.has_file_positions() && old.log_end <= end.offset);
            if let Some(old) = outdated.filter(|old| old.active_segment_base_offset == repair.base || is_last) {
                let new = Checkpoint {
                    recovery_point: end.offset,
                    log_end: end.offset,
                    active_segment_base_offset: repair.base,
                    active_segment_size: end.file_pos,
                    ..old
                };
                let stored = new.store(self.log.disk, self.log.dir);
                stored.map_err(|error| io_error("write the checkpoint", self.log.dir, error))?;
                self.checkpoint = Some(new);
            }
        }
        Ok(true)
    }

    /// Returns the records that are lost with the unreadable segment range `hole`. The count excludes offsets below the
    /// log start, and transaction markers that are restored with their known outcome.
    fn lost_records(&self, hole: &UnreadableSegmentRange) -> Option<LostRecords> {
        let log_start = self.checkpoint.map_or(0, |checkpoint| checkpoint.log_start);
        let offsets = hole.offsets.start.max(log_start)..hole.offsets.end;
        let restored = hole
            .transaction_markers
            .iter()
            .filter(|marker| marker.unknown_outcome_first_offset.is_none() && offsets.contains(&marker.offset));
        let count = u64::try_from(offsets.end - offsets.start).ok()?.saturating_sub(restored.count() as u64);
        (count > 0).then(|| LostRecords {
            partition: self.name.clone(),
            offsets,
            count,
            is_exact: hole.every_offset_had_record,
        })
    }

    fn describe(&self, hole: &UnreadableSegmentRange, lost: Option<&LostRecords>) -> String {
        let mut what = match hole.bytes.len() {
            0 => format!("batches are missing at byte {}", hole.bytes.start),
            len => format!("{len} unreadable bytes at byte {} are moved to a .corrupt file", hole.bytes.start),
        };
        // Writing to a String cannot fail.
        let _ = match lost {
            Some(lost) => write!(what, ": {lost}; all other records keep their offsets"),
            None => write!(what, ": no record is lost"),
        };
        for marker in &hole.transaction_markers {
            let id = marker.producer.id;
            let _ = match marker.unknown_outcome_first_offset {
                Some(first) => write!(
                    what,
                    "; the transaction that producer {id} started at offset {first} has an unknown outcome, so \
                     it is aborted, and only read_uncommitted consumers see its records"
                ),
                None => {
                    write!(what, "; the transaction marker of producer {id} at offset {} is restored", marker.offset)
                }
            };
        }
        if lost.is_some() && self.name.topic() == crate::topic::SCHEDULE_TOPIC {
            what.push_str(
                "; this topic holds scheduled records: lost records will not be delivered, and lost \
                 cancellations no longer take effect",
            );
        } else if lost.is_some() && self.name.topic().starts_with("__") {
            what.push_str("; this topic holds the broker's internal state, so records and jobs may be delivered again");
        }
        what
    }
}

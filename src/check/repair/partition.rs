//! Repair of one partition: scanning its segments, planning the changes, and applying them.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};

use super::batches::CorruptBatchRepair;
use super::directory::{LostRecords, RepairContext};
use super::log_dir::LogDir;
use super::segment::RewritePolicy;
use crate::check::finding::Severity;
use crate::check::inspect::classify::{is_segment_swap_or_delete_file, segments_and_empty_log_files};
use crate::check::inspect::missing_data::is_compacted_segment_missing;
use crate::check::inspect::segment_check::{SegmentCheckContext, SegmentCheckResult, check_segment};
use crate::check::verify::partition::{IntactSegments, PartitionCheckContext, verify_partition};
use crate::entries::{CHECKPOINT_FILE, topic_file_name};
use crate::error::{Error, Result};
use crate::log::{
    Checkpoint, DamageClassifier, DamageKind, DamageLocation, LeaderEpochs, MissingSegment, SwapRecoveryPlan,
    is_explained_by_power_cut,
};
use crate::segment::{
    ExpectedOffsets, SegmentEnd, SegmentFile, batch_after_corrupt_batch, file_names, has_valid_batch_after_damage,
    open_segment_file, scan, segment_path,
};
use crate::sys::{Disk, DiskEntry, SyncPoint};
use crate::topic::{TopicState, is_partially_created_partition_dir};
use crate::types::{FilePos, Offset, TopicPartition};

/// The state of the repair of one partition.
pub(super) struct PartitionRepair<'r, 'a> {
    context: &'r mut RepairContext<'a>,
    name: &'r TopicPartition,
    dir: &'r Path,
    checkpoint: Option<Checkpoint>,
    /// A description of the corruption in the checkpoint file, if any.
    checkpoint_corruption_reason: Option<&'static str>,
    /// The base offset and file length of each segment, sorted by base offset.
    segments: Vec<(Offset, u64)>,
}

/// The result of scanning a log from its start: where its intact batches end, and the corruption that follows them, if
/// any.
struct LogScan {
    /// The index, in `PartitionRepair::segments`, of the segment in which the scan ended.
    last_segment: usize,
    end: SegmentEnd,
    /// The kind and a description of the corruption that stopped the scan, if any.
    damage: Option<(DamageKind, String)>,
}

/// The change that a repair makes to the end of a log.
enum RepairPlan {
    Keep,
    Truncate { segment: usize, end: SegmentEnd, reason: String },
    Reset { offset: Offset, reason: String },
}

impl<'r, 'a> PartitionRepair<'r, 'a> {
    pub(super) fn new(context: &'r mut RepairContext<'a>, name: &'r TopicPartition, dir: &'r Path) -> Self {
        PartitionRepair {
            context,
            name,
            dir,
            checkpoint: None,
            checkpoint_corruption_reason: None,
            segments: Vec::new(),
        }
    }

    pub(super) fn run(mut self) -> Result<()> {
        let disk = self.disk();
        if self.is_left_by_interrupted_creation() {
            return Ok(()); // the next open removes it
        }
        let entries = disk.list(self.dir).map_err(|error| self.io_error("list", self.dir, error))?;
        if self.defers_to_segment_swap(&entries) {
            return Ok(());
        }
        (self.checkpoint, self.checkpoint_corruption_reason) =
            Checkpoint::load(disk, self.dir).map_err(|error| self.io_error("read the checkpoint", self.dir, error))?;
        self.segments = segments_and_empty_log_files(&entries, self.checkpoint).0;
        let below =
            self.damage_classifier().count_segments_below_log_start(self.segments.iter().map(|(base, _)| *base));
        self.segments.drain(..below); // the next open removes them
        if !entries.iter().any(|entry| entry.name == CHECKPOINT_FILE) {
            self.checkpoint_corruption_reason = None; // not corrupt, only missing: the next open writes one
        }
        if self.segments.is_empty() {
            return self.repair_log_without_segments();
        }
        let segments = self.segments.clone();
        let mut batches = CorruptBatchRepair::new(self.log_dir(), self.name, &segments, self.checkpoint);
        let drops = self.context.options.drop_damaged && self.requested_truncation_offset().is_none();
        let Some(mut log_scan) = self.scan_log(drops.then_some(&mut batches))? else { return Ok(()) };
        if !batches.execute(self.context)? {
            if !self.context.options.cut_damage {
                return Ok(());
            }
            let Some(undropped) = self.scan_log(None)? else { return Ok(()) };
            log_scan = undropped;
        }
        if let Some(plan) = self.plan(&log_scan)? {
            self.execute(&log_scan, plan)?;
        }
        Ok(())
    }

    /// Returns whether an open must complete an interrupted segment replacement before the log can be repaired. Reports that,
    /// unless the log needs no repair.
    fn defers_to_segment_swap(&mut self, entries: &[DiskEntry]) -> bool {
        let files = file_names(entries);
        let checkpoint = Checkpoint::load(self.disk(), self.dir).ok().and_then(|(checkpoint, _)| checkpoint);
        let plan = SwapRecoveryPlan::from_directory(self.disk(), self.dir, &files, checkpoint).unwrap_or_default();
        let superseded = plan.superseded_base_offsets.first().map(|base| format!("{base:020}.log"));
        let Some(leftover) = files.into_iter().find(|name| is_segment_swap_or_delete_file(name)).or(superseded) else {
            return false;
        };
        let only_copy = plan
            .files_with_unique_records
            .iter()
            .find(|(name, _)| checkpoint.is_some() && is_segment_swap_or_delete_file(name));
        let (name, what) = match (&plan.corrupt_swap_file, only_copy) {
            (Some((name, ..)), _) => (
                name,
                "this replacement segment is corrupt. If the segments that it replaces still exist, move \
                     this file out of the directory; otherwise remove the suffix `.swap` from its name. Then \
                     run the repair again",
            ),
            (None, Some((name, _))) => (
                name,
                "this file holds records that are missing from the log: rename it so that its name ends in \
                     `.log`, then run the repair again",
            ),
            (None, None) if !self.needs_repair_after_segment_swap() => return true,
            (None, None) => (
                &leftover,
                "a segment replacement or deletion was interrupted: open the data directory with a broker \
                     to complete it, then run the repair again",
            ),
        };
        self.record_unrepaired(&self.dir.join(name), what);
        true
    }

    fn needs_repair_after_segment_swap(&self) -> bool {
        let context = PartitionCheckContext {
            disk: self.context.directory.disk.clone(),
            dir: self.dir.to_owned(),
            name: self.name.clone(),
            topic_id: None,
            is_listed_in_topic_file: self.is_listed_in_topic_file(),
            was_closed_cleanly: false,
            may_have_lost_unsynced_writes: self.context.directory.may_have_lost_unsynced_writes,
            is_live: false,
        };
        self.requested_truncation_offset().is_some() || {
            let found = verify_partition(&context, &mut IntactSegments::default());
            found.has_unreadable_batches || found.worst() == Some(Severity::Error)
        }
    }

    fn disk(&self) -> &'a dyn Disk {
        &*self.context.directory.disk
    }

    /// Repairs a log that has no segment files, by resetting it to an empty log if the options allow that. Does nothing
    /// if the log has no checkpoint and the topic file does not list the partition, because no records were lost then.
    fn repair_log_without_segments(&mut self) -> Result<()> {
        let (offset, reason) = match self.checkpoint {
            Some(Checkpoint { log_start, log_end, .. }) => {
                (log_start, format!("all segments are missing, and the log had reached at least offset {log_end}"))
            }
            None if self.is_listed_in_topic_file() => (0, "all segments and the checkpoint are missing".to_owned()),
            None => return Ok(()),
        };
        let is_resuming =
            self.checkpoint.map_or(Ok(false), |checkpoint| self.log_dir().is_interrupted_reset(checkpoint));
        let is_resuming = is_resuming.map_err(|error| self.io_error("read the leader epochs", self.dir, error))?;
        if !self.context.options.accept_loss && !is_resuming {
            self.record_unrepaired(
                self.dir,
                &format!("{reason}; to reset it to an empty log at offset {offset}, use the option to accept the loss (--accept-loss)"),
            );
            return Ok(());
        }
        self.reset_log(offset, &reason)
    }

    /// Returns whether the topic file says that the topic is live and that this partition's directory has been created.
    fn is_listed_in_topic_file(&self) -> bool {
        let file = self.context.read_topic_file(self.name.topic());
        file.is_some_and(|file| file.state == TopicState::Live && file.has_partition_directory(self.name.partition()))
    }

    /// Returns whether the directory has no records and was never part of its topic. Its files may then be incomplete.
    fn is_left_by_interrupted_creation(&self) -> bool {
        let has_topic_file = self.context.directory.contains(&topic_file_name(self.name.topic()));
        is_partially_created_partition_dir(self.disk(), self.dir, None).unwrap_or(false)
            && (!has_topic_file
                || self.context.read_topic_file(self.name.topic()).is_some() && !self.is_listed_in_topic_file())
    }

    /// Scans the segments in order, and removes invalid index files. The scan stops at the first segment that is
    /// corrupt or followed by an offset gap. If `batches` is given and can plan a rewrite of that segment, the scan
    /// continues instead. If a segment cannot be read, this adds the problem to the report and returns `None`.
    fn scan_log(&mut self, mut batches: Option<&mut CorruptBatchRepair<'_>>) -> Result<Option<LogScan>> {
        let mut log_scan: Option<LogScan> = None;
        for (index, (base, len)) in self.segments.clone().into_iter().enumerate() {
            let path = segment_path(self.dir, base, SegmentFile::Log);
            let Some(checked_len) = FilePos::try_from(len).ok().filter(|len| *len <= i32::MAX as FilePos) else {
                self.record_unrepaired(
                    &path,
                    "the segment exceeds the maximum size of 2^31 bytes: truncate or remove it manually",
                );
                return Ok(None);
            };
            let checked = match self.scan_segment(base, checked_len) {
                Ok(checked) => checked,
                Err(error) => {
                    self.record_unrepaired(&path, &format!("could not read the segment: {error}"));
                    return Ok(None);
                }
            };
            let next = self.segments.get(index + 1).map(|(next, _)| *next);
            let end = checked.scan.end();
            // The last argument tells `classify` whether intact batches follow the corruption. The repair does not need
            // that distinction here, so it passes `false` without searching.
            let Ok(found) = self.damage_classifier().classify(
                checked.scan.damage,
                end.offset,
                next,
                self.is_scanned_by_recovery(index),
                || Ok::<_, Infallible>(false),
            );
            let found = found.or_else(|| {
                is_compacted_segment_missing(
                    self.disk(),
                    self.dir,
                    self.name.topic(),
                    self.checkpoint,
                    end.offset..next?,
                )
                .then_some(DamageKind::Gap)
            });
            if let Some(batches) = batches.as_deref_mut() {
                let planned = self.plan_dropping_unreadable_batches(batches, index, &checked, found);
                if let Some(end) = planned.map_err(|error| self.io_error("search for intact batches", &path, error))? {
                    log_scan = Some(LogScan { last_segment: index, end, damage: None });
                    continue;
                }
            }
            let damage =
                found.filter(|found| *found != DamageKind::Short).map(|found| match (checked.scan.damage, next) {
                    (None, Some(next)) => {
                        (found, format!("the segment ends at offset {}, but the next one starts at {next}", end.offset))
                    }
                    (damage, _) => (found, damage.map(|damage| damage.to_string()).unwrap_or_default()),
                });
            self.remove_invalid_indexes(base, &checked)?;
            let is_damaged = damage.is_some();
            log_scan = Some(LogScan { last_segment: index, end, damage });
            if is_damaged {
                break;
            }
        }
        Ok(log_scan)
    }

    /// Plans to drop the unreadable batches of the segment at `index`. Returns the segment's end, or `None` if it needs
    /// no rewrite or cannot be repaired by one.
    fn plan_dropping_unreadable_batches(
        &self,
        batches: &mut CorruptBatchRepair<'_>,
        index: usize,
        checked: &SegmentCheckResult,
        found: Option<DamageKind>,
    ) -> io::Result<Option<SegmentEnd>> {
        let (base, len) = self.segments.get(index).copied().unwrap_or_default();
        let location =
            self.damage_classifier().locate_damage(checked.scan.next_offset, index + 1 == self.segments.len());
        let may_be_power_cut = self.context.directory.may_have_lost_unsynced_writes;
        let is_damaged = match found {
            None => checked.batch_findings.iter().any(|finding| finding.severity == Severity::Error),
            Some(found)
                if !self.is_scanned_by_recovery(index) || !DamageClassifier::is_truncated_on_open(found, location) =>
            {
                true
            }
            // Recovery truncates the log here. That is right for an interrupted write, but would remove the intact batches
            // after a corrupt one. A batch with a corrupt length field looks torn, except that intact batches follow it.
            Some(found) => {
                let file = open_segment_file(self.disk(), self.dir, base)?;
                let end = checked.scan.end();
                let range = end.file_pos..FilePos::try_from(len).unwrap_or(FilePos::MAX);
                let has_later_batch = has_valid_batch_after_damage(&*file, range, base, end.offset)?;
                if may_be_power_cut && is_explained_by_power_cut(&*file, end)? {
                    has_later_batch && self.context.options.accept_loss
                } else {
                    has_later_batch || found == DamageKind::Damaged
                }
            }
        };
        let policy = RewritePolicy {
            accepts_loss: self.context.options.accept_loss,
            is_followed_by_gap: found == Some(DamageKind::Gap),
            may_be_power_cut,
        };
        if is_damaged { batches.plan_segment_rewrite(index, policy) } else { Ok(None) }
    }

    /// Returns the records that are lost if the log is truncated at offset `end`.
    fn records_lost_from(&self, end: Offset, log_scan: &LogScan) -> Result<Option<LostRecords>> {
        let (log_end, is_known) = match log_scan.damage {
            None => (log_scan.end.offset, true),
            Some(_) => CorruptBatchRepair::new(self.log_dir(), self.name, &self.segments, self.checkpoint)
                .estimate_log_end(self.context.directory.may_have_lost_unsynced_writes)
                .map_err(|error| self.io_error("read the last segment", self.dir, error))?,
        };
        let offsets =
            self.checkpoint.map_or(end..log_end, |known| end.max(known.log_start)..log_end.max(known.log_end));
        let count = u64::try_from(offsets.end - offsets.start).ok().filter(|count| *count > 0);
        let is_exact = is_known && self.damage_classifier().offset_gaps_allowed_below() <= offsets.start;
        Ok(count.map(|count| LostRecords { partition: self.name.clone(), offsets, count, is_exact }))
    }

    /// Checks the batches and indexes of one segment. Unless this is a dry run, it first syncs the file and evicts it
    /// from the page cache. After an earlier failed fsync, cached pages can differ from the data on disk.
    fn scan_segment(&self, base: Offset, len: FilePos) -> io::Result<SegmentCheckResult> {
        let disk = self.disk();
        let file = open_segment_file(disk, self.dir, base)?;
        if !self.context.options.dry_run {
            file.sync(SyncPoint::Repair)?;
            file.drop_cache()?;
        }
        let check_context = SegmentCheckContext {
            disk,
            dir: self.dir,
            base,
            len,
            gaps_below: self.damage_classifier().offset_gaps_allowed_below(),
            epochs: &LeaderEpochs::default(),
            is_sealed: false,
        };
        check_segment(&*file, &check_context)
    }

    fn damage_classifier(&self) -> DamageClassifier {
        DamageClassifier(self.checkpoint)
    }

    /// Returns whether recovery would scan the segment at `index` on the next open.
    fn is_scanned_by_recovery(&self, index: usize) -> bool {
        self.damage_classifier().first_segment_index_to_scan(&self.segments) <= index
    }

    fn remove_invalid_indexes(&mut self, base: Offset, checked: &SegmentCheckResult) -> Result<()> {
        let Some(finding) = checked.index_findings.iter().find(|finding| finding.severity > Severity::Note) else {
            return Ok(());
        };
        let what = format!("{}: both indexes of the segment are removed, and will be rebuilt", finding.what);
        if self.begin_step(&finding.file, what)? {
            self.log_dir().remove_indexes(base).map_err(|error| self.io_error("remove", &finding.file, error))?;
        }
        Ok(())
    }

    /// Decides how to repair the log. Returns `None` if the options do not allow the necessary repair. If the user
    /// requested a truncation (`RepairOptions::truncate_to`), that truncation is the plan, since it also removes any
    /// later corruption.
    fn plan(&mut self, log_scan: &LogScan) -> Result<Option<RepairPlan>> {
        if let Some(cut) = self.plan_requested_truncation(log_scan)? {
            return Ok(self.check_plan_against_checkpoint(log_scan, cut, true));
        }
        let truncated = self.is_already_truncated_as_requested(log_scan)?;
        let is_left_to_open = self.is_damage_truncated_by_open(log_scan).map_err(|error| {
            self.io_error("search for intact batches", &self.segment_path(log_scan.last_segment), error)
        })?;
        let plan = if is_left_to_open { Some(RepairPlan::Keep) } else { self.plan_for_damaged_log_end(log_scan) };
        Ok(plan.and_then(|plan| self.check_plan_against_checkpoint(log_scan, plan, truncated)))
    }

    /// Returns whether the next open truncates the log at its damage. It does not if that would remove intact batches after a corrupt one.
    fn is_damage_truncated_by_open(&self, log_scan: &LogScan) -> io::Result<bool> {
        let (Some((found, _)), end) = (&log_scan.damage, log_scan.end) else { return Ok(false) };
        let is_last = log_scan.last_segment + 1 == self.segments.len();
        let location = self.damage_classifier().locate_damage(end.offset, is_last);
        if !self.is_scanned_by_recovery(log_scan.last_segment)
            || !DamageClassifier::is_truncated_on_open(*found, location)
        {
            return Ok(false);
        }
        if *found == DamageKind::Gap {
            return Ok(true);
        }
        let (base, len) = self.segments.get(log_scan.last_segment).copied().unwrap_or_default();
        let file = open_segment_file(self.disk(), self.dir, base)?;
        let range = end.file_pos..FilePos::try_from(len).unwrap_or(FilePos::MAX);
        let offsets = ExpectedOffsets::new(end.offset, self.damage_classifier().offset_gaps_allowed_below());
        let is_single_batch = batch_after_corrupt_batch(&*file, range.clone(), offsets, None)?.is_some();
        let has_later_batch = has_valid_batch_after_damage(&*file, range, base, end.offset)?;
        let is_followed =
            if *found == DamageKind::Damaged { has_later_batch || !is_last } else { has_later_batch && !is_last };
        let hides_batches = is_single_batch || is_followed && location == DamageLocation::AfterRecoveryPoint;
        Ok(!hides_batches
            || self.context.directory.may_have_lost_unsynced_writes && is_explained_by_power_cut(&*file, end)?)
    }

    fn plan_for_damaged_log_end(&mut self, log_scan: &LogScan) -> Option<RepairPlan> {
        let Some((found, damage)) = &log_scan.damage else { return Some(RepairPlan::Keep) };
        let reason = format!("{damage}, at byte {} and offset {}", log_scan.end.file_pos, log_scan.end.offset);
        if self.context.options.cut_damage {
            return Some(RepairPlan::Truncate { segment: log_scan.last_segment, end: log_scan.end, reason });
        }
        let path = self.segment_path(log_scan.last_segment);
        let advice = match found {
            DamageKind::Gap => {
                "to keep all other records, use the option to drop damaged batches (--drop-damaged) together with the option to \
                 accept the loss (--accept-loss)"
            }
            _ => "to keep all other records, use the option to drop damaged batches (--drop-damaged)",
        };
        self.record_unrepaired(
            &path,
            &format!("{reason}; {advice}; to truncate the log there, use the option to cut at damage (--cut-damage)"),
        );
        None
    }

    /// Returns whether an earlier, interrupted repair has already performed the truncation that the options request.
    fn is_already_truncated_as_requested(&self, log_scan: &LogScan) -> Result<bool> {
        let end = log_scan.end.offset;
        if log_scan.damage.is_some() || self.requested_truncation_offset().is_none_or(|offset| offset < end) {
            return Ok(false);
        }
        let cut = self.log_dir().was_truncated_at(end);
        cut.map_err(|error| self.io_error("read the leader epochs", self.dir, error))
    }

    /// Returns the lowest offset at which the options request a truncation of this partition.
    fn requested_truncation_offset(&self) -> Option<Offset> {
        let requested = self.context.options.truncate_to.iter().filter(|(name, _)| name == self.name);
        requested.map(|(_, offset)| *offset).min()
    }

    /// Plans the truncation that the options request, if it would remove anything.
    fn plan_requested_truncation(&self, log_scan: &LogScan) -> Result<Option<RepairPlan>> {
        let end = log_scan.end.offset;
        let is_before = |offset: &Offset| *offset < end || (*offset == end && log_scan.damage.is_some());
        let Some(offset) = self.requested_truncation_offset().filter(is_before) else { return Ok(None) };
        let reason = format!("truncation at offset {offset} was requested");
        let walked = self.segments.get(..=log_scan.last_segment).unwrap_or_default();
        let Some(segment) = walked.partition_point(|(base, _)| *base <= offset).checked_sub(1) else {
            return Ok(Some(RepairPlan::Reset { offset, reason }));
        };
        let path = self.segment_path(segment);
        let end = self
            .start_of_batch_containing(segment, offset)
            .map_err(|error| self.io_error("read the segment", &path, error))?;
        Ok(Some(RepairPlan::Truncate { segment, end, reason }))
    }

    /// Returns the start of the batch that contains `offset`. That batch must be in the segment at index `segment`,
    /// before any corruption.
    fn start_of_batch_containing(&self, segment: usize, offset: Offset) -> io::Result<SegmentEnd> {
        let (base, len) = self.segments.get(segment).copied().unwrap_or_default();
        let file = open_segment_file(self.disk(), self.dir, base)?;
        let offsets = ExpectedOffsets::new(base, self.damage_classifier().offset_gaps_allowed_below());
        let mut end = SegmentEnd::start_of(base);
        let range = 0..FilePos::try_from(len).unwrap_or(FilePos::MAX);
        scan(&*file, range, offsets, &mut |file_pos, batch| {
            if batch.next_offset() <= offset {
                end = SegmentEnd::after(file_pos, batch);
            }
        })?;
        Ok(end)
    }

    /// Checks whether records that the checkpoint expects would be missing from the start or end of the log after
    /// `plan`. Returns the plan to execute, or `None` if records are missing and the options do not accept their loss.
    /// `truncated` is true if the log ends where the user asked to truncate it.
    fn check_plan_against_checkpoint(
        &mut self,
        log_scan: &LogScan,
        plan: RepairPlan,
        truncated: bool,
    ) -> Option<RepairPlan> {
        let Some(checkpoint) = self.checkpoint else { return Some(plan) };
        let first_base = self.base_of(0);
        let accepts = self.context.options.accept_loss;
        let (end, may_end_early) = match &plan {
            RepairPlan::Keep => (log_scan.end.offset, accepts || truncated || self.context.options.cut_damage),
            RepairPlan::Truncate { end, .. } => (end.offset, true),
            RepairPlan::Reset { .. } => return Some(plan),
        };
        let file = self.dir.join(CHECKPOINT_FILE);
        if end < checkpoint.recovery_point.max(checkpoint.log_start) && !may_end_early {
            let what = format!(
                "the log ends at offset {end}, below its recovery point or log start {}; to continue without \
                 the missing records, use the option to accept the loss (--accept-loss)",
                checkpoint.recovery_point.max(checkpoint.log_start)
            );
            self.record_unrepaired(&file, &what);
            return None;
        }
        if checkpoint.log_start < first_base && !accepts {
            let what = format!(
                "the segments from the log start {} to offset {first_base} are missing; to move the log start \
                 to {first_base}, use the option to accept the loss (--accept-loss)",
                checkpoint.log_start
            );
            self.record_unrepaired(&file, &what);
            return None;
        }
        if end < checkpoint.log_start && !truncated {
            let reason = format!("the log ends at offset {end}, below its log start {}", checkpoint.log_start);
            return Some(RepairPlan::Reset { offset: checkpoint.log_start, reason });
        }
        Some(plan)
    }

    fn execute(&mut self, log_scan: &LogScan, plan: RepairPlan) -> Result<()> {
        match plan {
            RepairPlan::Keep => self.replace_missing_last_segment().and_then(|()| self.correct_checkpoint(log_scan)),
            RepairPlan::Reset { offset, reason } => {
                let lost = self.records_lost_from(self.segments.first().map_or(offset, |(base, _)| *base), log_scan)?;
                self.context.record_loss(lost);
                self.reset_log(offset, &reason)
            }
            RepairPlan::Truncate { segment, end, reason } => {
                let path = self.segment_path(segment);
                let lost = self.records_lost_from(end.offset, log_scan)?;
                let what = format!(
                    "{reason}: the log is truncated to offset {}, the removed data is kept in .corrupt files, and \
                     a new leader epoch starts{}",
                    end.offset,
                    lost.as_ref().map(|lost| format!("; {lost}")).unwrap_or_default()
                );
                self.context.record_loss(lost);
                if !self.begin_step(&path, what)? {
                    return Ok(());
                }
                self.context.before_dropping_records(self.name, end.offset)?;
                let checkpoint = self.new_checkpoint(segment, end);
                let (base, len) = self.segments.get(segment).copied().unwrap_or_default();
                let later_segments = self.segments.get(segment + 1..).unwrap_or_default();
                self.log_dir()
                    .truncate(base, len, end, later_segments, checkpoint)
                    .map_err(|error| self.io_error("truncate", &path, error))
            }
        }
    }

    /// Returns the checkpoint for a log that ends at `end`, in the segment at index `segment`.
    ///
    /// If the log had no checkpoint, it counts as imported, and compaction may have left offset gaps anywhere in it.
    /// The new checkpoint then allows gaps up to `end`, as a broker does when it opens an imported log.
    fn new_checkpoint(&self, segment: usize, end: SegmentEnd) -> Checkpoint {
        let first_base = self.base_of(0);
        let log_start = self.checkpoint.map_or(first_base, |checkpoint| checkpoint.log_start.max(first_base));
        Checkpoint {
            recovery_point: end.offset,
            log_start: log_start.min(end.offset),
            cleaner_offset: self.checkpoint.map_or(0, |checkpoint| checkpoint.cleaner_offset.min(end.offset)),
            offset_gaps_allowed_below: self.damage_classifier().offset_gaps_allowed_below().min(end.offset),
            log_end: end.offset,
            active_segment_base_offset: self.base_of(segment),
            active_segment_size: end.file_pos,
        }
    }

    /// Replaces the active segment with an empty one, if it is missing and the options accept its loss.
    fn replace_missing_last_segment(&mut self) -> Result<()> {
        let (disk, dir) = (self.disk(), self.dir);
        let missing =
            disk.names(dir).and_then(|names| MissingSegment::find_all(disk, dir, &names, self.checkpoint, false));
        let missing = missing.map_err(|error| self.io_error("look for missing segments", dir, error))?;
        let Some(last) = missing.into_iter().find(|segment| segment.end.is_none()) else { return Ok(()) };
        if !self.context.options.accept_loss {
            let what = format!(
                "{}; to continue without it, use the option to accept the loss (--accept-loss)",
                last.describe()
            );
            self.record_unrepaired(&last.path, &what);
        } else if self.begin_step(&last.path, format!("{}: a new leader epoch starts there", last.describe()))? {
            self.context.before_dropping_records(self.name, last.base)?;
            last.accept_loss(disk, dir).map_err(|error| self.io_error("replace", &last.path, error))?;
        }
        Ok(())
    }

    /// Rewrites the checkpoint if it is corrupt, or if it refers to offsets that the segments no longer contain.
    fn correct_checkpoint(&mut self, log_scan: &LogScan) -> Result<()> {
        let path = self.dir.join(CHECKPOINT_FILE);
        let corrected = self.new_checkpoint(log_scan.last_segment, log_scan.end);
        let end = corrected.log_end;
        let (what, lost_end) = match self.checkpoint {
            Some(old) if end < old.recovery_point.max(old.log_start) => {
                let what = format!(
                    "the log ends at offset {end}, below its recovery point or log start {}: the repair accepts \
                     the shorter log, and a new leader epoch starts",
                    old.recovery_point.max(old.log_start)
                );
                (what, true)
            }
            Some(old) if old.log_start < corrected.log_start => {
                (format!("the log start offset is raised to {} (it was {})", corrected.log_start, old.log_start), false)
            }
            _ => match self.checkpoint_corruption_reason {
                Some(what) => {
                    (format!("{what}; the checkpoint is rewritten for offsets {} to {end}", corrected.log_start), false)
                }
                None => return Ok(()),
            },
        };
        if !self.begin_step(&path, what)? {
            return Ok(());
        }
        if lost_end || self.checkpoint.is_none_or(|old| old.log_start < corrected.log_start) {
            self.context.before_dropping_records(self.name, end)?;
        }
        let log_dir = self.log_dir();
        let raised = if lost_end { log_dir.increment_leader_epoch(end) } else { Ok(()) };
        raised
            .and_then(|()| corrected.store(log_dir.disk, log_dir.dir))
            .map_err(|error| self.io_error("write", &path, error))
    }

    fn reset_log(&mut self, offset: Offset, reason: &str) -> Result<()> {
        let dir = self.dir;
        let what = format!(
            "{reason}: the log is reset to an empty log at offset {offset}; any remaining segments are kept as .corrupt files"
        );
        if self.begin_step(dir, what)? {
            self.context.before_dropping_records(self.name, offset)?;
            self.log_dir()
                .replace_with_empty_log(offset, &self.segments)
                .map_err(|error| self.io_error("reset the log", dir, error))?;
        }
        Ok(())
    }

    fn segment_path(&self, segment: usize) -> PathBuf {
        segment_path(self.dir, self.base_of(segment), SegmentFile::Log)
    }

    fn base_of(&self, segment: usize) -> Offset {
        self.segments.get(segment).map_or(0, |(base, _)| *base)
    }

    fn log_dir(&self) -> LogDir<'r> {
        LogDir { disk: self.disk(), dir: self.dir }
    }

    fn begin_step(&mut self, file: &Path, what: String) -> Result<bool> {
        self.context.begin_step(Some(self.name), file, what)
    }

    fn record_unrepaired(&mut self, file: &Path, what: &str) {
        self.context.record_unrepaired(Some(self.name), file, what);
    }

    fn io_error(&self, operation: &'static str, path: &Path, error: io::Error) -> Error {
        Error::io(operation, path, error).in_partition(self.name)
    }
}

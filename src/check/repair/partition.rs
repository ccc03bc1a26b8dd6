//! Repair of one partition: scanning its segments, planning the changes, and applying them.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};

use super::batches::BatchRepair;
use super::directory::{LostRecords, Repairing};
use super::log_dir::LogDir;
use crate::check::finding::Severity;
use crate::check::inspect::classify::{is_of_replacement, segments};
use crate::check::inspect::segment_check::{SegmentWalk, WalkPlace, walk_segment};
use crate::error::{Error, Result};
use crate::log::{CHECKPOINT_FILE, Checkpoint, Found, Judge, LeaderEpochs, LeftoverPlan};
use crate::segment::{End, ScanOffsets, SegmentFile, holds_batch_behind, scan, segment_path};
use crate::sys::{Disk, OpenMode, SyncPoint};
use crate::topic::{TOPIC_FILE_EXTENSION, TopicFile, TopicState, read_text};
use crate::types::{FilePos, Offset, TopicPartition};

/// The state of the repair of one partition.
pub(super) struct PartitionRepair<'r, 'a> {
    repairing: &'r mut Repairing<'a>,
    name: TopicPartition,
    dir: PathBuf,
    checkpoint: Option<Checkpoint>,
    /// A description of the corruption in the checkpoint file, if any.
    damaged_checkpoint: Option<&'static str>,
    /// The base offset and file length of each segment, sorted by base offset.
    segments: Vec<(Offset, u64)>,
}

/// The result of scanning a log: where its valid prefix ends, and why.
struct Survey {
    /// The index in `segments` of the segment in which the valid prefix ends.
    last: usize,
    end: End,
    /// The kind and a description of the corruption that ends the valid prefix, if any.
    damage: Option<(Found, String)>,
}

/// The change that a repair makes to the end of a log.
enum Plan {
    Keep,
    Cut { segment: usize, end: End, why: String },
    Restart { offset: Offset, why: String },
}

impl<'r, 'a> PartitionRepair<'r, 'a> {
    pub(super) fn new(repairing: &'r mut Repairing<'a>, name: TopicPartition) -> Self {
        let dir = repairing.directory.path.join(name.to_string());
        let (segments, damaged_checkpoint) = (Vec::new(), None);
        PartitionRepair { repairing, name, dir, checkpoint: None, damaged_checkpoint, segments }
    }

    pub(super) fn run(mut self) -> Result<()> {
        let disk = self.disk();
        let entries = disk.list(&self.dir).map_err(|error| self.refused("list", &self.dir, error))?;
        if let Some(entry) = entries.iter().find(|entry| is_of_replacement(&entry.name)) {
            let files: Vec<_> = entries.iter().filter(|entry| !entry.is_dir).map(|entry| entry.name.clone()).collect();
            let checkpoint = Checkpoint::load(disk, &self.dir).ok().and_then(|(checkpoint, _)| checkpoint);
            let plan = LeftoverPlan::of(disk, &self.dir, &files, checkpoint).unwrap_or_default();
            let only_copy = plan.only_copies.iter().find(|(name, _)| checkpoint.is_some() && is_of_replacement(name));
            let (name, what) = match (&plan.corrupt, only_copy) {
                (Some((name, ..)), _) => (
                    name,
                    "this replacement segment is corrupt: if the segments that it replaces still exist, move it \
                     out of the directory; otherwise remove the suffix `.swap`. Then run the repair again",
                ),
                (None, Some((name, _))) => (
                    name,
                    "no segment holds the records of this file: remove the suffix after `.log` to use it, then repair again",
                ),
                (None, None) => (
                    &entry.name,
                    "a segment replacement or deletion was interrupted: open the directory first, which completes it",
                ),
            };
            self.leave(&self.dir.join(name), what);
            return Ok(());
        }
        self.segments = segments(&entries).0;
        (self.checkpoint, self.damaged_checkpoint) = Checkpoint::load(disk, &self.dir)
            .map_err(|error| self.refused("read the checkpoint of", &self.dir, error))?;
        let below = self.judge().count_below_start(self.segments.iter().map(|(base, _)| *base));
        self.segments.drain(..below); // the next open removes them
        if !entries.iter().any(|entry| entry.name == CHECKPOINT_FILE) {
            self.damaged_checkpoint = None; // not corrupt, only missing: the next open writes one
        }
        if self.segments.is_empty() {
            return self.repair_empty();
        }
        let (dir, name, segments) = (self.dir.clone(), self.name.clone(), self.segments.clone());
        let mut batches = BatchRepair::new(LogDir { disk, dir: &dir }, &name, &segments, self.checkpoint);
        let drops = self.repairing.options.drop_damaged && self.asked_end().is_none();
        let Some(mut survey) = self.survey(drops.then_some(&mut batches))? else { return Ok(()) };
        if !batches.carry_out(self.repairing)? {
            if !self.repairing.options.cut_damage {
                return Ok(());
            }
            let Some(undropped) = self.survey(None)? else { return Ok(()) };
            survey = undropped;
        }
        if let Some(plan) = self.plan(&survey)? {
            self.carry_out(&survey, plan)?;
        }
        Ok(())
    }

    fn disk(&self) -> &'a dyn Disk {
        &*self.repairing.directory.disk
    }

    /// Repairs a log that has no segments. If it has no checkpoint either and the topic file does not list it, nothing
    /// was lost, and the next open creates it.
    fn repair_empty(&mut self) -> Result<()> {
        let (offset, why) = match self.checkpoint {
            Some(Checkpoint { log_start, log_end, .. }) => {
                (log_start, format!("all segments are missing, and the log had reached at least offset {log_end}"))
            }
            None if self.is_in_use() => (0, "all segments and the checkpoint are missing".to_owned()),
            None => return Ok(()),
        };
        let goes_on = self.checkpoint.map_or(Ok(false), |checkpoint| self.log_dir().is_restarting(checkpoint));
        let goes_on = goes_on.map_err(|error| self.refused("read the leader epochs of", &self.dir, error))?;
        if !self.repairing.options.accept_loss && !goes_on {
            self.leave(
                &self.dir.clone(),
                &format!("{why}; to reset it to an empty log at offset {offset}, use the option to accept the loss"),
            );
            return Ok(());
        }
        self.restart(offset, &why)
    }

    /// Returns whether the topic file lists this partition as live and created.
    fn is_in_use(&self) -> bool {
        let path = self.repairing.directory.path.join(format!("{}{TOPIC_FILE_EXTENSION}", self.name.topic()));
        let file = read_text(self.disk(), &path).ok().and_then(|text| TopicFile::from_text(&text).ok());
        file.is_some_and(|file| file.state == TopicState::Live && file.is_made(self.name.partition()))
    }

    /// Scans the segments up to the first one that is corrupt or followed by a gap, and removes invalid index files. A
    /// segment that `batches` can repair counts as intact. Returns `None`, and reports the problem, if a segment cannot
    /// be read.
    fn survey(&mut self, mut batches: Option<&mut BatchRepair<'_>>) -> Result<Option<Survey>> {
        let mut survey: Option<Survey> = None;
        for (at, (base, len)) in self.segments.clone().into_iter().enumerate() {
            let path = segment_path(&self.dir, base, SegmentFile::Log);
            let Some(short) = FilePos::try_from(len).ok().filter(|len| *len <= i32::MAX as FilePos) else {
                self.leave(&path, "the segment exceeds the maximum size of 2^31 bytes: truncate or remove it manually");
                return Ok(None);
            };
            let walk = match self.walk(base, short) {
                Ok(walk) => walk,
                Err(error) => {
                    self.leave(&path, &format!("could not read the segment: {error}"));
                    return Ok(None);
                }
            };
            let next = self.segments.get(at + 1).map(|(next, _)| *next);
            let end = End { offset: walk.found.next_offset, file_pos: walk.found.valid_end };
            // It does not matter here whether intact batches follow the corruption.
            let Ok(found) = self
                .judge()
                .look_at(walk.found.damage, end.offset, next, self.is_walked(at), || Ok::<_, Infallible>(false));
            if let Some(batches) = batches.as_deref_mut() {
                let planned = self.plan_drop(batches, at, &walk, found);
                if let Some(end) =
                    planned.map_err(|error| self.refused("search for intact batches in", &path, error))?
                {
                    survey = Some(Survey { last: at, end, damage: None });
                    continue;
                }
            }
            let damage = found.filter(|found| *found != Found::Short).map(|found| match (walk.found.damage, next) {
                (None, Some(next)) => {
                    (found, format!("the segment ends at offset {}, but the next one starts at {next}", end.offset))
                }
                (damage, _) => (found, damage.map(|damage| damage.to_string()).unwrap_or_default()),
            });
            self.remove_wrong_indexes(base, &walk)?;
            let is_damaged = damage.is_some();
            survey = Some(Survey { last: at, end, damage });
            if is_damaged {
                break;
            }
        }
        Ok(survey)
    }

    /// Plans to drop the unreadable batches of the segment at `index`. Returns the segment's end, or `None` if it needs
    /// no rewrite or cannot be repaired by one.
    fn plan_drop(
        &self,
        batches: &mut BatchRepair<'_>,
        at: usize,
        walk: &SegmentWalk,
        found: Option<Found>,
    ) -> io::Result<Option<End>> {
        let (base, len) = self.segments.get(at).copied().unwrap_or_default();
        let place = self.judge().place(walk.found.next_offset, at + 1 == self.segments.len());
        let is_damaged = match found {
            None => walk.batch_findings.iter().any(|finding| finding.severity == Severity::Error),
            Some(Found::Damaged) => true,
            Some(found) if !self.is_walked(at) || !Judge::is_cut(found, place) => true,
            // Recovery removes a torn write by itself. But if intact batches follow, this is a corrupt length field and
            // not a torn write.
            Some(_) => {
                let file = self.disk().open(&self.segment_path(at), OpenMode::Read)?;
                let range = walk.found.valid_end..FilePos::try_from(len).unwrap_or(FilePos::MAX);
                holds_batch_behind(&*file, range, base, walk.found.next_offset)?
            }
        };
        if is_damaged { batches.plan(at, self.repairing.options.accept_loss) } else { Ok(None) }
    }

    /// Returns the records that a truncation at `end` removes, estimating the log end from the checkpoint and the scan.
    fn lost_from(&self, end: Offset, survey: &Survey) -> Option<LostRecords> {
        let known_end = self.checkpoint.map_or(0, |checkpoint| checkpoint.log_end).max(survey.end.offset);
        let (base, len) = self.segments.last().copied().unwrap_or_default();
        let is_known = survey.damage.is_none()
            || self.checkpoint.is_some_and(|known| (known.active_base, u64::from(known.active_size)) == (base, len));
        // Where the checkpoint does not give the log end, assume at most one record per byte.
        let log_end = if is_known { known_end } else { known_end.max(base).saturating_add_unsigned(len) };
        let count = u64::try_from(log_end - end).ok().filter(|count| *count > 0)?;
        let is_exact = is_known && self.judge().gaps_below() <= end;
        Some(LostRecords { partition: self.name.clone(), offsets: end..log_end, count, is_exact })
    }

    /// Checks one segment. Unless this is a dry run, it first drops the cached pages, because after a failed sync they
    /// may differ from the device.
    fn walk(&self, base: Offset, len: FilePos) -> io::Result<SegmentWalk> {
        let disk = self.disk();
        let path = segment_path(&self.dir, base, SegmentFile::Log);
        let file = disk.open(&path, OpenMode::Read)?;
        if !self.repairing.options.dry_run {
            file.sync(SyncPoint::Repair)?;
            file.drop_cache()?;
        }
        let place = WalkPlace {
            disk,
            dir: &self.dir,
            base,
            len,
            gaps_below: self.judge().gaps_below(),
            epochs: &LeaderEpochs::default(),
            complete: false,
        };
        walk_segment(&*file, &place)
    }

    fn judge(&self) -> Judge {
        Judge(self.checkpoint)
    }

    /// Returns whether recovery would scan the segment at `index` on the next open.
    fn is_walked(&self, at: usize) -> bool {
        self.judge().first_walked(self.segments.iter().map(|(base, _)| *base)) <= at
    }

    fn remove_wrong_indexes(&mut self, base: Offset, walk: &SegmentWalk) -> Result<()> {
        let Some(finding) = walk.index_findings.iter().find(|finding| finding.severity > Severity::Note) else {
            return Ok(());
        };
        let what = format!("{}: both indexes of the segment are removed, and will be rebuilt", finding.what);
        if self.step(&finding.file, what)? {
            self.log_dir().remove_indexes(base).map_err(|error| self.refused("remove", &finding.file, error))?;
        }
        Ok(())
    }

    /// Decides how to repair the log. Returns `None` if the options do not allow the necessary repair. A requested
    /// truncation takes precedence, and also removes any corruption after it.
    fn plan(&mut self, survey: &Survey) -> Result<Option<Plan>> {
        if let Some(cut) = self.plan_truncation(survey)? {
            return Ok(self.plan_start(survey, cut, true));
        }
        let truncated = self.has_truncated(survey)?;
        Ok(self.plan_end(survey).and_then(|plan| self.plan_start(survey, plan, truncated)))
    }

    fn plan_end(&mut self, survey: &Survey) -> Option<Plan> {
        let Some((found, damage)) = &survey.damage else { return Some(Plan::Keep) };
        let place = self.judge().place(survey.end.offset, survey.last + 1 == self.segments.len());
        if self.is_walked(survey.last) && Judge::is_cut(*found, place) {
            return Some(Plan::Keep); // recovery truncates it on the next open
        }
        let why = format!("{damage}, at byte {} and offset {}", survey.end.file_pos, survey.end.offset);
        if self.repairing.options.cut_damage {
            return Some(Plan::Cut { segment: survey.last, end: survey.end, why });
        }
        let path = self.segment_path(survey.last);
        let keeping = match found {
            Found::Gap => {
                "to keep all other records, use the option to drop damaged batches together with the option to \
                 accept the loss"
            }
            _ => "to keep all other records, use the option to drop damaged batches",
        };
        self.leave(&path, &format!("{why}; {keeping}; to truncate the log there, use the option to cut at damage"));
        None
    }

    /// Returns whether an interrupted earlier run has already truncated the log as this run requests.
    fn has_truncated(&self, survey: &Survey) -> Result<bool> {
        let end = survey.end.offset;
        if survey.damage.is_some() || self.asked_end().is_none_or(|offset| offset < end) {
            return Ok(false);
        }
        let cut = self.log_dir().has_cut_at(end);
        cut.map_err(|error| self.refused("read the leader epochs of", &self.dir, error))
    }

    /// Returns the lowest offset at which the options request a truncation of this partition.
    fn asked_end(&self) -> Option<Offset> {
        let asked = self.repairing.options.truncate_to.iter().filter(|(name, _)| *name == self.name);
        asked.map(|(_, offset)| *offset).min()
    }

    /// Plans the truncation that the options request, if it would remove anything.
    fn plan_truncation(&self, survey: &Survey) -> Result<Option<Plan>> {
        let end = survey.end.offset;
        let is_before = |offset: &Offset| *offset < end || (*offset == end && survey.damage.is_some());
        let Some(offset) = self.asked_end().filter(is_before) else { return Ok(None) };
        let why = format!("truncation at offset {offset} was requested");
        let walked = self.segments.get(..=survey.last).unwrap_or_default();
        let Some(segment) = walked.partition_point(|(base, _)| *base <= offset).checked_sub(1) else {
            return Ok(Some(Plan::Restart { offset, why }));
        };
        let path = self.segment_path(segment);
        let end = self.end_before(segment, offset).map_err(|error| self.refused("read the segment", &path, error))?;
        Ok(Some(Plan::Cut { segment, end, why }))
    }

    /// Returns the start of the batch that contains `offset`, which must lie in the valid prefix of the segment at
    /// index `segment`.
    fn end_before(&self, segment: usize, offset: Offset) -> io::Result<End> {
        let (base, len) = self.segments.get(segment).copied().unwrap_or_default();
        let file = self.disk().open(&segment_path(&self.dir, base, SegmentFile::Log), OpenMode::Read)?;
        let offsets = ScanOffsets { base, from: base, gaps_below: self.judge().gaps_below() };
        let mut end = End { offset: base, file_pos: 0 };
        let range = 0..FilePos::try_from(len).unwrap_or(FilePos::MAX);
        scan(&*file, range, offsets, |file_pos, batch| {
            if batch.next_offset() <= offset {
                end = End { offset: batch.next_offset(), file_pos: file_pos + batch.size() as FilePos };
            }
        })?;
        Ok(end)
    }

    /// Checks the log's first segment and planned end against its checkpoint, and returns the plan to execute, or
    /// `None` if the options do not accept the loss. `truncated` is whether the log ends at a requested truncation.
    fn plan_start(&mut self, survey: &Survey, plan: Plan, truncated: bool) -> Option<Plan> {
        let Some(checkpoint) = self.checkpoint else { return Some(plan) };
        let first_base = self.segments.first().map_or(0, |(base, _)| *base);
        let accepts = self.repairing.options.accept_loss;
        let (end, may_end_early) = match &plan {
            Plan::Keep => (survey.end.offset, accepts || truncated || self.repairing.options.cut_damage),
            Plan::Cut { end, .. } => (end.offset, true),
            Plan::Restart { .. } => return Some(plan),
        };
        let file = self.dir.join(CHECKPOINT_FILE);
        if end < checkpoint.recovery_point.max(checkpoint.log_start) && !may_end_early {
            let what = format!(
                "the log ends at offset {end}, below its recovery point or log start {}; to continue without \
                 the missing records, use the option to accept the loss",
                checkpoint.recovery_point.max(checkpoint.log_start)
            );
            self.leave(&file, &what);
            return None;
        }
        if checkpoint.log_start < first_base && !accepts {
            let what = format!(
                "the segments from the log start {} to offset {first_base} are missing; to move the log start \
                 to {first_base}, use the option to accept the loss",
                checkpoint.log_start
            );
            self.leave(&file, &what);
            return None;
        }
        if end < checkpoint.log_start && !truncated {
            let why = format!("the log ends at offset {end}, below its log start {}", checkpoint.log_start);
            return Some(Plan::Restart { offset: checkpoint.log_start, why });
        }
        Some(plan)
    }

    fn carry_out(&mut self, survey: &Survey, plan: Plan) -> Result<()> {
        match plan {
            Plan::Keep => self.correct_checkpoint(survey),
            Plan::Restart { offset, why } => self.restart(offset, &why),
            Plan::Cut { segment, end, why } => {
                let path = self.segment_path(segment);
                let lost = self.lost_from(end.offset, survey);
                let what = format!(
                    "{why}: the log is truncated to offset {}, the removed data is kept in .corrupt files, and \
                     a new leader epoch starts{}",
                    end.offset,
                    lost.as_ref().map(|lost| format!("; {lost}")).unwrap_or_default()
                );
                self.repairing.lose(lost);
                if !self.step(&path, what)? {
                    return Ok(());
                }
                let checkpoint = self.new_checkpoint(segment, end);
                let (base, len) = self.segments.get(segment).copied().unwrap_or_default();
                let behind = self.segments.get(segment + 1..).unwrap_or_default();
                self.log_dir()
                    .cut(base, len, end, behind, checkpoint)
                    .map_err(|error| self.refused("truncate", &path, error))
            }
        }
    }

    /// Returns the checkpoint for a log that ends at `end`, in the segment at index `segment`.
    ///
    /// A log without a checkpoint was imported, so it may have offset gaps anywhere. As when such a log is opened, gaps
    /// are then allowed up to its current end.
    fn new_checkpoint(&self, segment: usize, end: End) -> Checkpoint {
        let first_base = self.segments.first().map_or(0, |(base, _)| *base);
        let log_start = self.checkpoint.map_or(first_base, |checkpoint| checkpoint.log_start.max(first_base));
        Checkpoint {
            recovery_point: end.offset,
            log_start: log_start.min(end.offset),
            cleaner_offset: self.checkpoint.map_or(0, |checkpoint| checkpoint.cleaner_offset.min(end.offset)),
            gaps_below: self.judge().gaps_below().min(end.offset),
            log_end: end.offset,
            active_base: self.segments.get(segment).map_or(0, |(base, _)| *base),
            active_size: end.file_pos,
        }
    }

    /// Rewrites the checkpoint if it is corrupt, or if it refers to offsets that the segments no longer contain.
    fn correct_checkpoint(&mut self, survey: &Survey) -> Result<()> {
        let path = self.dir.join(CHECKPOINT_FILE);
        let wanted = self.new_checkpoint(survey.last, survey.end);
        let end = wanted.log_end;
        let (what, lost_end) = match self.checkpoint {
            Some(old) if end < old.recovery_point.max(old.log_start) => {
                let what = format!(
                    "the log ends at offset {end}, below its recovery point or log start {}: this end is \
                     accepted, and a new leader epoch starts",
                    old.recovery_point.max(old.log_start)
                );
                (what, true)
            }
            Some(old) if old.log_start < wanted.log_start => {
                (format!("the log start moves to {} from {}", wanted.log_start, old.log_start), false)
            }
            _ => match self.damaged_checkpoint {
                Some(what) => (format!("{what}; rewritten for offsets {} to {end}", wanted.log_start), false),
                None => return Ok(()),
            },
        };
        if !self.step(&path, what)? {
            return Ok(());
        }
        let log_dir = self.log_dir();
        let raised = if lost_end { log_dir.raise_epoch(end) } else { Ok(()) };
        raised
            .and_then(|()| wanted.store(log_dir.disk, log_dir.dir))
            .map_err(|error| self.refused("write", &path, error))
    }

    fn restart(&mut self, offset: Offset, why: &str) -> Result<()> {
        let dir = self.dir.clone();
        let what = format!(
            "{why}: the log is reset to an empty log at offset {offset}; its segments are kept as .corrupt files"
        );
        if self.step(&dir, what)? {
            self.log_dir()
                .restart(offset, &self.segments)
                .map_err(|error| self.refused("reset the log in", &dir, error))?;
        }
        Ok(())
    }

    fn segment_path(&self, segment: usize) -> PathBuf {
        let base = self.segments.get(segment).map_or(0, |(base, _)| *base);
        segment_path(&self.dir, base, SegmentFile::Log)
    }

    fn log_dir(&self) -> LogDir<'_> {
        LogDir { disk: self.disk(), dir: &self.dir }
    }

    fn step(&mut self, file: &Path, what: String) -> Result<bool> {
        self.repairing.step(Some(&self.name), file, what)
    }

    fn leave(&mut self, file: &Path, what: &str) {
        self.repairing.leave(Some(&self.name), file, what);
    }

    fn refused(&self, operation: &'static str, path: &Path, error: io::Error) -> Error {
        Error::io(operation, path, error).in_partition(&self.name)
    }
}

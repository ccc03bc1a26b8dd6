//! Verification of one partition directory.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::inspect::classify::{FileKind, classify, is_of_replacement, is_replacing, segments};
use crate::check::inspect::segment_check::{SegmentWalk, WalkPlace, walk_segment};
use crate::check::inspect::txn_index::parse_txn_index;
use crate::check::locked_directory::read_whole;
use crate::log::{CHECKPOINT_FILE, Checkpoint, Found, Judge, LeaderEpochs, LeftoverPlan, parse_snapshot};
use crate::segment::{Damage, Scan, ScanOffsets, SegmentFile, find_batch_behind, scan, segment_path};
use crate::sys::{Disk, DiskEntry, OpenMode};
use crate::topic::{LEADER_EPOCHS, PARTITION_METADATA, id_in_partition_metadata, read_text};
use crate::types::{FilePos, Offset, TopicPartition};

/// The partition to verify, and the facts about its topic and data directory that the checks need.
pub(super) struct PartitionPlace<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: PathBuf,
    pub(super) name: TopicPartition,
    /// The topic id, or `None` if the topic file could not be read.
    pub(super) topic_id: Option<Uuid>,
    /// Whether the topic file lists the partition as created, so that it must contain a log.
    pub(super) is_in_use: bool,
    /// Whether the data directory was closed cleanly.
    pub(super) clean: bool,
}

/// Checks all files in the partition's directory, and adds the findings to `verification`.
pub(super) fn verify_partition(place: &PartitionPlace<'_>, verification: &mut Verification) {
    let (checkpoint, epochs) = (None, LeaderEpochs::default());
    let mut check = PartitionCheck { place, verification, checkpoint, epochs, is_replacing: false };
    match place.disk.list(&place.dir) {
        Ok(entries) => check.run(&entries),
        Err(error) => check.find(Finding::new(Severity::Error, &place.dir, format!("could not list: {error}"))),
    }
}

struct PartitionCheck<'a> {
    place: &'a PartitionPlace<'a>,
    verification: &'a mut Verification,
    checkpoint: Option<Checkpoint>,
    epochs: LeaderEpochs,
    /// Whether the next open will complete a segment replacement. Until then, the segments cannot be checked for
    /// consecutive offsets.
    is_replacing: bool,
}

/// The end of a log, as found by scanning its segments.
struct LogEnd {
    offset: Offset,
    base: Offset,
    file_pos: FilePos,
    /// Whether all segments were intact and had consecutive offsets.
    whole: bool,
}

impl PartitionCheck<'_> {
    fn run(&mut self, entries: &[DiskEntry]) {
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        self.is_replacing = is_replacing(entries);
        let (mut segments, strays) = segments(entries);
        for base in strays {
            let path = segment_path(&self.place.dir, base, SegmentFile::Log);
            self.find(Finding::new(Severity::Note, path, "an empty segment between other segments; it is ignored"));
        }
        self.load_checkpoint(has(CHECKPOINT_FILE));
        self.check_epochs(has(LEADER_EPOCHS));
        self.check_metadata(has(PARTITION_METADATA));
        let only_copies = self.check_only_copies(entries);
        for entry in entries.iter().filter(|entry| !only_copies.contains(&entry.name)) {
            self.check_other(entry, &segments);
        }
        let below = self.judge().count_below_start(segments.iter().map(|(base, _)| *base));
        for (base, _) in segments.drain(..below) {
            let path = segment_path(&self.place.dir, base, SegmentFile::Log);
            self.find(Finding::new(
                Severity::Note,
                path,
                "the segment is below the log start; the next open removes it",
            ));
        }
        let end = self.check_segments(&segments);
        match self.checkpoint {
            _ if self.is_replacing => {}
            Some(checkpoint) => self.check_ends(checkpoint, segments.first().map(|(base, _)| *base), end),
            None if segments.is_empty() && self.place.is_in_use => {
                let what = "all segments and the checkpoint are missing, so the records are lost";
                self.find(Finding::new(Severity::Error, &self.place.dir, what));
            }
            None => {}
        }
    }

    fn find(&mut self, mut finding: Finding) {
        finding.partition = Some(self.place.name.clone());
        self.verification.push(finding);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.dir.join(name)
    }

    fn load_checkpoint(&mut self, is_there: bool) {
        let path = self.path(CHECKPOINT_FILE);
        match Checkpoint::load(self.place.disk, &self.place.dir) {
            Ok((checkpoint, what)) => {
                self.checkpoint = checkpoint;
                if let Some(what) = what.or((!is_there).then_some("missing")) {
                    let severity = if is_there { Severity::Warning } else { Severity::Note };
                    self.find(Finding::new(severity, path, format!("{what}; the next open scans the whole log")));
                }
            }
            Err(error) => self.find(Finding::new(Severity::Error, path, format!("could not read: {error}"))),
        }
    }

    fn check_epochs(&mut self, is_there: bool) {
        let path = self.path(LEADER_EPOCHS);
        if !is_there {
            return self.find(Finding::new(Severity::Note, path, "missing"));
        }
        let text = self.text(&path);
        match text.and_then(|text| LeaderEpochs::from_text(&text)) {
            Ok(epochs) => self.epochs = epochs,
            Err(what) => self.find(Finding::new(Severity::Warning, path, what)),
        }
    }

    fn check_metadata(&mut self, is_there: bool) {
        let path = self.path(PARTITION_METADATA);
        if !is_there {
            return self.find(Finding::new(Severity::Note, path, "missing"));
        }
        match self.text(&path).map(|text| id_in_partition_metadata(&text)) {
            Ok(Some(id)) if self.place.topic_id.is_none_or(|topic_id| topic_id == id) => {}
            Ok(Some(_)) => {
                self.find(Finding::new(Severity::Warning, path, "the topic id differs from the id in the topic file"));
            }
            Ok(None) => self.find(Finding::new(Severity::Warning, path, "the file contains no topic id")),
            Err(what) => self.find(Finding::new(Severity::Error, path, what)),
        }
    }

    fn text(&self, path: &Path) -> Result<String, String> {
        read_text(self.place.disk, path).map_err(|error| format!("could not read: {error}"))
    }

    /// Checks a directory entry that has no check of its own, such as a snapshot, a transaction index or a leftover
    /// file.
    fn check_other(&mut self, entry: &DiskEntry, segments: &[(Offset, u64)]) {
        let path = self.path(&entry.name);
        if entry.is_dir {
            let (severity, what) = match classify(&entry.name) {
                FileKind::Unknown | FileKind::Leftover => (Severity::Note, "an unrecognized directory"),
                FileKind::Segment(SegmentFile::Log, _) => {
                    (Severity::Error, "expected a segment file, but found a directory")
                }
                _ => (Severity::Warning, "expected a file, but found a directory"),
            };
            return self.find(Finding::new(severity, path, what));
        }
        let finding = match classify(&entry.name) {
            FileKind::Segment(SegmentFile::Log, _) | FileKind::Checkpoint => None,
            FileKind::Metadata | FileKind::LeaderEpochs | FileKind::TopicCopy => None,
            FileKind::Segment(_, base) | FileKind::AbortedTransactions(base)
                if !segments.iter().any(|(segment, _)| *segment == base) =>
            {
                Some((Severity::Note, None, "the index has no matching segment".to_owned()))
            }
            FileKind::Segment(..) => None, // checked together with its segment
            FileKind::AbortedTransactions(base) => self.bytes(&path).map_or_else(Some, |bytes| {
                parse_txn_index(&bytes, base).1.map(|(at, what)| (Severity::Warning, Some(at), what))
            }),
            FileKind::ProducerSnapshot => self
                .bytes(&path)
                .map_or_else(Some, |bytes| parse_snapshot(&bytes).err().map(|what| (Severity::Warning, None, what))),
            FileKind::SideFile(..) => Some((
                Severity::Note,
                None,
                format!("{} bytes that recovery or repair removed from the log", entry.len),
            )),
            FileKind::Leftover if is_of_replacement(&entry.name) => {
                Some(self.judge_replacement(&entry.name, entry.len))
            }
            FileKind::Leftover => {
                Some((Severity::Note, None, "a temporary file left by an interrupted write or deletion".to_owned()))
            }
            FileKind::Unknown => Some((Severity::Note, None, "an unrecognized file".to_owned())),
        };
        if let Some((severity, file_pos, what)) = finding {
            self.find(Finding::new(severity, path, what).at(file_pos, None));
        }
    }

    /// Reports leftover files whose records are in no segment, and returns their names. An open does not delete such
    /// files.
    fn check_only_copies(&mut self, entries: &[DiskEntry]) -> Vec<String> {
        let files: Vec<_> = entries.iter().filter(|entry| !entry.is_dir).map(|entry| entry.name.clone()).collect();
        if self.checkpoint.is_none() || !files.iter().any(|name| is_of_replacement(name)) {
            return Vec::new();
        }
        // A file that cannot be read is reported by its own check.
        let plan = LeftoverPlan::of(self.place.disk, &self.place.dir, &files, self.checkpoint).unwrap_or_default();
        let mut names = Vec::new();
        for (name, offset) in plan.only_copies.into_iter().filter(|(name, _)| is_of_replacement(name)) {
            let what = "marked as obsolete, but no segment holds its records: restore the missing segment, or remove the suffix \
                        after `.log` to use this file";
            self.find(Finding::new(Severity::Error, self.path(&name), what).at(None, Some(offset)));
            names.push(name);
        }
        names
    }

    /// Checks a file that the next open renames or removes, and returns the severity, position and text of its finding.
    /// A `.swap` segment is scanned, because the open also scans it before using it.
    fn judge_replacement(&self, name: &str, len: u64) -> (Severity, Option<u64>, String) {
        let what = "left by an interrupted segment replacement or deletion; the next open completes it";
        let finished = (Severity::Warning, None, what.to_owned());
        let base = name.strip_suffix(".swap").and_then(|name| SegmentFile::Log.base_of(name));
        let Some(base) = base.filter(|_| self.is_replacing) else { return finished };
        let offsets = ScanOffsets { base, from: base, gaps_below: Offset::MAX };
        let range = 0..FilePos::try_from(len).unwrap_or(FilePos::MAX);
        let opened = self.place.disk.open(&self.path(name), OpenMode::Read);
        match opened.and_then(|file| scan(&*file, range, offsets, |_, _| {})) {
            Err(error) => (Severity::Error, None, format!("could not read: {error}")),
            Ok(Scan { damage: Some(damage), valid_end, .. }) => {
                let what = format!(
                    "a replacement segment is corrupt: {damage}; the partition cannot be opened while it exists"
                );
                (Severity::Error, Some(u64::from(valid_end)), what)
            }
            Ok(_) => finished,
        }
    }

    fn bytes(&self, path: &Path) -> Result<Vec<u8>, (Severity, Option<u64>, String)> {
        read_whole(self.place.disk, path).map_err(|error| (Severity::Error, None, format!("could not read: {error}")))
    }

    /// Checks every segment, even after a corrupt one, and returns the end of the log if the last segment could be
    /// read.
    fn check_segments(&mut self, segments: &[(Offset, u64)]) -> Option<LogEnd> {
        self.verification.segments += segments.len();
        let mut end = None;
        let (mut whole, mut taken_out) = (true, false);
        for (at, (base, len)) in segments.iter().enumerate() {
            self.verification.bytes += len;
            let next = segments.get(at + 1).map(|(next, _)| *next);
            let path = segment_path(&self.place.dir, *base, SegmentFile::Log);
            if taken_out {
                let what = "the segment follows the point where the next open truncates the log, so it will be removed \
                 from the log";
                self.find(Finding::new(Severity::Warning, &path, what).at(None, Some(*base)));
            }
            let walk = match self.walk(*base, *len, next.is_none()) {
                Ok(walk) => walk,
                Err(what) => {
                    self.find(Finding::new(Severity::Error, &path, what).at(None, Some(*base)));
                    whole = false;
                    end = None;
                    continue;
                }
            };
            let is_walked = self.judge().first_walked(segments.iter().map(|(base, _)| *base)) <= at;
            let (holds, severity) = self.check_end_of_segment(&path, *base, *len, &walk, next, is_walked);
            whole &= holds;
            taken_out |= !holds && severity == Severity::Warning;
            let (offset, file_pos) = (walk.found.next_offset, walk.found.valid_end);
            end = Some(LogEnd { offset, base: *base, file_pos, whole });
        }
        end.map(|end| LogEnd { whole, ..end })
    }

    fn walk(&mut self, base: Offset, len: u64, is_last: bool) -> Result<SegmentWalk, String> {
        let len = FilePos::try_from(len).ok().filter(|len| *len <= i32::MAX as FilePos);
        let len = len.ok_or("the segment exceeds the maximum size of 2^31 bytes")?;
        let walk_place = WalkPlace {
            disk: self.place.disk,
            dir: &self.place.dir,
            base,
            len,
            gaps_below: self.judge().gaps_below(),
            epochs: &self.epochs,
            complete: self.place.clean || !is_last,
        };
        let path = segment_path(&self.place.dir, base, SegmentFile::Log);
        let walked = self.place.disk.open(&path, OpenMode::Read).and_then(|file| walk_segment(&*file, &walk_place));
        let mut walk = walked.map_err(|error: io::Error| format!("could not read: {error}"))?;
        self.verification.batches += walk.found.batches;
        self.verification.records += walk.records;
        self.verification.has_unreadable_batches |=
            walk.batch_findings.iter().any(|found| found.severity == Severity::Error);
        for finding in walk.batch_findings.drain(..) {
            self.find(finding);
        }
        for mut finding in walk.index_findings.drain(..) {
            if !self.place.clean {
                finding.severity = finding.severity.min(Severity::Warning); // after a crash, indexes may be unsynced, and they are validated before use
            }
            self.find(finding);
        }
        Ok(walk)
    }

    fn judge(&self) -> Judge {
        Judge(self.checkpoint)
    }

    /// Reports corruption or an offset gap at the end of a segment's valid batches. Returns whether the segment is
    /// intact and contiguous with the next one, and the severity otherwise.
    ///
    /// The severity is a warning if the next open truncates the log there, and an error if not. Recovery can only
    /// truncate a segment that it scans (`is_scanned_by_recovery`).
    fn check_end_of_segment(
        &mut self,
        path: &Path,
        base: Offset,
        len: u64,
        walk: &SegmentWalk,
        next: Option<Offset>,
        is_walked: bool,
    ) -> (bool, Severity) {
        let (end, judge) = (walk.found.next_offset, self.judge());
        let at = (Some(u64::from(walk.found.valid_end)), Some(end));
        let has_more = walk.found.damage.is_some_and(|damage| damage != Damage::Zeros);
        let behind = if has_more { self.batch_behind(path, base, len, walk) } else { None };
        let Ok(found) =
            judge.look_at(walk.found.damage, end, next, is_walked, || Ok::<_, Infallible>(behind.is_some()));
        let is_cut = |found| is_walked && Judge::is_cut(found, judge.place(end, next.is_none()));
        let severity = if is_cut(found.unwrap_or(Found::Torn)) { Severity::Warning } else { Severity::Error };
        let bytes = len - u64::from(walk.found.valid_end);
        if found.is_none() && walk.found.damage.is_some() {
            let what = format!("{bytes} bytes are preallocated after the last batch; the next open releases them");
            self.find(Finding::new(Severity::Note, path, what).at(at.0, at.1));
            return (true, severity);
        }
        if let Some(damage) = walk.found.damage {
            let mut what = match severity {
                Severity::Warning => format!("{damage}; the next open truncates {bytes} bytes"),
                _ => format!("{damage}; the remaining {bytes} bytes of the segment cannot be read"),
            };
            self.verification.has_unreadable_batches |= severity == Severity::Error || found == Some(Found::Damaged);
            if let Some(behind) = behind {
                what.push_str(&format!("; an intact batch follows at byte {behind}"));
            }
            self.find(Finding::new(severity, path, what).at(at.0, at.1));
            return (false, severity);
        }
        let Some(next) = next.filter(|_| found == Some(Found::Gap) && !self.is_replacing) else {
            return (true, severity);
        };
        let what = format!("the segment ends at offset {end}, but the next one starts at {next}");
        self.find(Finding::new(severity, path, what).at(at.0, at.1));
        (false, severity)
    }

    fn batch_behind(&self, path: &Path, base: Offset, len: u64, walk: &SegmentWalk) -> Option<FilePos> {
        let file = self.place.disk.open(path, OpenMode::Read).ok()?;
        let range = walk.found.valid_end..FilePos::try_from(len).ok()?;
        find_batch_behind(&*file, range, base, walk.found.next_offset).ok()?
    }

    /// Compares the checkpoint with the actual start and end of the log.
    fn check_ends(&mut self, checkpoint: Checkpoint, first_base: Option<Offset>, end: Option<LogEnd>) {
        let path = self.path(CHECKPOINT_FILE);
        let (Some(first_base), Some(end)) = (first_base, end) else {
            if first_base.is_none() {
                let what =
                    format!("all segments are missing, and the log had reached at least offset {}", checkpoint.log_end);
                self.find(Finding::new(Severity::Error, path, what));
            }
            return;
        };
        let Checkpoint { recovery_point, log_start, log_end, active_base, active_size, .. } = checkpoint;
        if log_start < first_base {
            let what = format!("the segments from the log start {log_start} to offset {first_base} are missing");
            self.find(Finding::new(Severity::Error, &path, what).at(None, Some(log_start)));
        }
        if end.offset < recovery_point.max(log_start) {
            let what = format!(
                "the log ends at offset {}, below its recovery point or log start {}",
                end.offset,
                recovery_point.max(log_start)
            );
            self.find(Finding::new(Severity::Error, &path, what).at(None, Some(end.offset)));
        } else if self.place.clean
            && checkpoint.has_places()
            && end.whole
            && (end.offset, end.base, end.file_pos) != (log_end, active_base, active_size)
        {
            let what = format!(
                "the log ends at offset {} (byte {} of segment {}), but it was closed at offset {log_end} (byte \
                 {active_size} of segment {active_base}); the next open scans its end",
                end.offset, end.file_pos, end.base
            );
            self.find(Finding::new(Severity::Warning, &path, what));
        }
    }
}

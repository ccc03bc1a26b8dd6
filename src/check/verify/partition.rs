//! Verification of one partition directory.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::inspect::classify::{
    FileKind, classify, has_pending_segment_swap, is_segment_swap_or_delete_file, segments_and_empty_log_files,
};
use crate::check::inspect::segment_check::{SegmentCheckContext, SegmentCheckResult, check_segment};
use crate::check::inspect::txn_index::parse_txn_index;
use crate::check::locked_directory::read_file;
use crate::log::{
    CHECKPOINT_FILE, Checkpoint, DamageClassifier, DamageKind, LeaderEpochs, SwapRecoveryPlan, parse_snapshot,
};
use crate::segment::{
    Damage, ExpectedOffsets, ScanResult, SegmentFile, find_valid_batch_after_damage, scan, segment_path,
};
use crate::sys::{Disk, DiskEntry, OpenMode};
use crate::topic::{LEADER_EPOCH_FILE, PARTITION_METADATA_FILE, id_in_partition_metadata, read_text};
use crate::types::{FilePos, Offset, TopicPartition};

/// The partition to verify, and the facts about its topic and data directory that the checks need.
pub(super) struct PartitionCheckContext<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: PathBuf,
    pub(super) name: TopicPartition,
    /// The topic id, or `None` if the topic file could not be read.
    pub(super) topic_id: Option<Uuid>,
    /// Whether the topic file lists the partition as created, so that it must contain a log.
    pub(super) is_listed_in_topic_file: bool,
    /// Whether the data directory was closed cleanly.
    pub(super) was_closed_cleanly: bool,
}

/// Checks all files in the partition's directory, and adds the findings to `verification`.
pub(super) fn verify_partition(context: &PartitionCheckContext<'_>, verification: &mut Verification) {
    let (checkpoint, epochs) = (None, LeaderEpochs::default());
    let mut check = PartitionCheck { context, verification, checkpoint, epochs, has_pending_segment_swap: false };
    match context.disk.list(&context.dir) {
        Ok(entries) => check.run(&entries),
        Err(error) => check.report(Finding::new(Severity::Error, &context.dir, format!("could not list: {error}"))),
    }
}

struct PartitionCheck<'a> {
    context: &'a PartitionCheckContext<'a>,
    verification: &'a mut Verification,
    checkpoint: Option<Checkpoint>,
    epochs: LeaderEpochs,
    /// Whether a `.swap` file is waiting to replace some segments at the next open. Until it has, offset gaps between
    /// segments are not reported.
    has_pending_segment_swap: bool,
}

/// The end of a log, as found by scanning its segments.
struct ScannedLogEnd {
    offset: Offset,
    base: Offset,
    file_pos: FilePos,
    /// Whether all segments were intact and had consecutive offsets.
    is_intact: bool,
}

impl PartitionCheck<'_> {
    fn run(&mut self, entries: &[DiskEntry]) {
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        self.has_pending_segment_swap = has_pending_segment_swap(entries);
        let (mut segments, strays) = segments_and_empty_log_files(entries);
        for base in strays {
            let path = segment_path(&self.context.dir, base, SegmentFile::Log);
            self.report(Finding::new(
                Severity::Note,
                path,
                "this segment is empty and lies between other segments, so it is ignored",
            ));
        }
        self.load_checkpoint(has(CHECKPOINT_FILE));
        self.check_leader_epoch_file(has(LEADER_EPOCH_FILE));
        self.check_partition_metadata_file(has(PARTITION_METADATA_FILE));
        let only_copies = self.report_files_with_records_in_no_segment(entries);
        for entry in entries.iter().filter(|entry| !only_copies.contains(&entry.name)) {
            self.check_auxiliary_file(entry, &segments);
        }
        let below = self.damage_classifier().count_segments_below_log_start(segments.iter().map(|(base, _)| *base));
        for (base, _) in segments.drain(..below) {
            let path = segment_path(&self.context.dir, base, SegmentFile::Log);
            self.report(Finding::new(
                Severity::Note,
                path,
                "the segment is below the log start; the next open removes it",
            ));
        }
        let end = self.check_segments(&segments);
        match self.checkpoint {
            _ if self.has_pending_segment_swap => {}
            Some(checkpoint) => self.check_against_checkpoint(checkpoint, segments.first().map(|(base, _)| *base), end),
            None if segments.is_empty() && self.context.is_listed_in_topic_file => {
                let what = "all segments and the checkpoint are missing, so the records are lost";
                self.report(Finding::new(Severity::Error, &self.context.dir, what));
            }
            None => {}
        }
    }

    fn report(&mut self, mut finding: Finding) {
        finding.partition = Some(self.context.name.clone());
        self.verification.push(finding);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.context.dir.join(name)
    }

    fn load_checkpoint(&mut self, exists: bool) {
        let path = self.path(CHECKPOINT_FILE);
        match Checkpoint::load(self.context.disk, &self.context.dir) {
            Ok((checkpoint, what)) => {
                self.checkpoint = checkpoint;
                if let Some(what) = what.or((!exists).then_some("missing")) {
                    let severity = if exists { Severity::Warning } else { Severity::Note };
                    self.report(Finding::new(severity, path, format!("{what}; the next open scans the whole log")));
                }
            }
            Err(error) => self.report(Finding::new(Severity::Error, path, format!("could not read: {error}"))),
        }
    }

    fn check_leader_epoch_file(&mut self, exists: bool) {
        let path = self.path(LEADER_EPOCH_FILE);
        if !exists {
            return self.report(Finding::new(Severity::Note, path, "missing"));
        }
        let text = self.read_text(&path);
        match text.and_then(|text| LeaderEpochs::from_text(&text)) {
            Ok(epochs) => self.epochs = epochs,
            Err(what) => self.report(Finding::new(Severity::Warning, path, what)),
        }
    }

    fn check_partition_metadata_file(&mut self, exists: bool) {
        let path = self.path(PARTITION_METADATA_FILE);
        if !exists {
            return self.report(Finding::new(Severity::Note, path, "missing"));
        }
        match self.read_text(&path).map(|text| id_in_partition_metadata(&text)) {
            Ok(Some(id)) if self.context.topic_id.is_none_or(|topic_id| topic_id == id) => {}
            Ok(Some(_)) => {
                self.report(Finding::new(
                    Severity::Warning,
                    path,
                    "the topic id differs from the id in the topic file",
                ));
            }
            Ok(None) => self.report(Finding::new(Severity::Warning, path, "the file contains no topic id")),
            Err(what) => self.report(Finding::new(Severity::Error, path, what)),
        }
    }

    fn read_text(&self, path: &Path) -> Result<String, String> {
        read_text(self.context.disk, path).map_err(|error| format!("could not read: {error}"))
    }

    /// Checks a directory entry that has no check of its own, such as a snapshot, a transaction index or a leftover
    /// file.
    fn check_auxiliary_file(&mut self, entry: &DiskEntry, segments: &[(Offset, u64)]) {
        let path = self.path(&entry.name);
        if entry.is_dir {
            let (severity, what) = match classify(&entry.name) {
                FileKind::Unknown | FileKind::Leftover => (Severity::Note, "an unrecognized directory"),
                FileKind::Segment(SegmentFile::Log, _) => {
                    (Severity::Error, "expected a segment file, but found a directory")
                }
                _ => (Severity::Warning, "expected a file, but found a directory"),
            };
            return self.report(Finding::new(severity, path, what));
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
            FileKind::AbortedTransactions(base) => self.read_bytes(&path).map_or_else(Some, |bytes| {
                parse_txn_index(&bytes, base).1.map(|(at, what)| (Severity::Warning, Some(at), what))
            }),
            FileKind::ProducerSnapshot => self
                .read_bytes(&path)
                .map_or_else(Some, |bytes| parse_snapshot(&bytes).err().map(|what| (Severity::Warning, None, what))),
            FileKind::Quarantined(..) => Some((
                Severity::Note,
                None,
                format!("this file holds {} bytes that recovery or repair removed from the log", entry.len),
            )),
            FileKind::Leftover if is_segment_swap_or_delete_file(&entry.name) => {
                Some(self.check_segment_swap_or_delete_file(&entry.name, entry.len))
            }
            FileKind::Leftover => {
                Some((Severity::Note, None, "a temporary file left by an interrupted write or deletion".to_owned()))
            }
            FileKind::Unknown => Some((Severity::Note, None, "an unrecognized file".to_owned())),
        };
        if let Some((severity, file_pos, what)) = finding {
            self.report(Finding::new(severity, path, what).with_location(file_pos, None));
        }
    }

    /// Reports `.deleted`, `.cleaned` or `.swap` files that look obsolete but hold the only copy of some records, and
    /// returns their names. Opening the log does not delete such files.
    fn report_files_with_records_in_no_segment(&mut self, entries: &[DiskEntry]) -> Vec<String> {
        let files: Vec<_> = entries.iter().filter(|entry| !entry.is_dir).map(|entry| entry.name.clone()).collect();
        if self.checkpoint.is_none() || !files.iter().any(|name| is_segment_swap_or_delete_file(name)) {
            return Vec::new();
        }
        // Ignore read errors here: an unreadable file is reported when that file itself is checked.
        let plan = SwapRecoveryPlan::from_directory(self.context.disk, &self.context.dir, &files, self.checkpoint)
            .unwrap_or_default();
        let mut names = Vec::new();
        for (name, offset) in
            plan.files_with_unique_records.into_iter().filter(|(name, _)| is_segment_swap_or_delete_file(name))
        {
            let what = "this file is marked as obsolete, but no segment holds its records: restore the missing \
             segment, or rename this file so that its name ends in `.log`";
            self.report(Finding::new(Severity::Error, self.path(&name), what).with_location(None, Some(offset)));
            names.push(name);
        }
        names
    }

    /// Checks a `.swap`, `.cleaned` or `.deleted` file that an interrupted segment replacement or deletion left behind.
    /// Returns the severity, byte position and message to report. A `.swap` segment that the next open will use is also
    /// scanned for corruption.
    fn check_segment_swap_or_delete_file(&self, name: &str, len: u64) -> (Severity, Option<u64>, String) {
        let what =
            "this file was left by an interrupted segment replacement or deletion, which the next open completes";
        let finished = (Severity::Warning, None, what.to_owned());
        let base = name.strip_suffix(".swap").and_then(|name| SegmentFile::Log.parse_base_offset(name));
        let Some(base) = base.filter(|_| self.has_pending_segment_swap) else { return finished };
        let offsets = ExpectedOffsets {
            segment_base_offset: base,
            first_batch_offset: base,
            offset_gaps_allowed_below: Offset::MAX,
        };
        let range = 0..FilePos::try_from(len).unwrap_or(FilePos::MAX);
        let opened = self.context.disk.open(&self.path(name), OpenMode::Read);
        match opened.and_then(|file| scan(&*file, range, offsets, |_, _| {})) {
            Err(error) => (Severity::Error, None, format!("could not read: {error}")),
            Ok(ScanResult { damage: Some(damage), valid_end, .. }) => {
                let what = format!(
                    "a replacement segment is corrupt: {damage}; the partition cannot be opened while it exists"
                );
                (Severity::Error, Some(u64::from(valid_end)), what)
            }
            Ok(_) => finished,
        }
    }

    fn read_bytes(&self, path: &Path) -> Result<Vec<u8>, (Severity, Option<u64>, String)> {
        read_file(self.context.disk, path).map_err(|error| (Severity::Error, None, format!("could not read: {error}")))
    }

    /// Checks every segment, even after a corrupt one, and returns the end of the log if the last segment could be
    /// read.
    fn check_segments(&mut self, segments: &[(Offset, u64)]) -> Option<ScannedLogEnd> {
        self.verification.segments += segments.len();
        let mut end = None;
        let (mut is_intact, mut follows_truncation) = (true, false);
        for (index, (base, len)) in segments.iter().enumerate() {
            self.verification.bytes += len;
            let next = segments.get(index + 1).map(|(next, _)| *next);
            let path = segment_path(&self.context.dir, *base, SegmentFile::Log);
            if follows_truncation {
                let what = "the next open will remove this segment from the log, because it truncates the log at an \
                 earlier offset";
                self.report(Finding::new(Severity::Warning, &path, what).with_location(None, Some(*base)));
            }
            let checked = match self.scan_segment(*base, *len, next.is_none()) {
                Ok(checked) => checked,
                Err(what) => {
                    self.report(Finding::new(Severity::Error, &path, what).with_location(None, Some(*base)));
                    is_intact = false;
                    end = None;
                    continue;
                }
            };
            let is_scanned_by_recovery =
                self.damage_classifier().first_segment_index_to_scan(segments.iter().map(|(base, _)| *base)) <= index;
            let (is_segment_intact, severity) =
                self.check_end_of_segment(&path, *base, *len, &checked, next, is_scanned_by_recovery);
            is_intact &= is_segment_intact;
            follows_truncation |= !is_segment_intact && severity == Severity::Warning;
            let (offset, file_pos) = (checked.scan.next_offset, checked.scan.valid_end);
            end = Some(ScannedLogEnd { offset, base: *base, file_pos, is_intact });
        }
        end.map(|end| ScannedLogEnd { is_intact, ..end })
    }

    fn scan_segment(&mut self, base: Offset, len: u64, is_last: bool) -> Result<SegmentCheckResult, String> {
        let len = FilePos::try_from(len).ok().filter(|len| *len <= i32::MAX as FilePos);
        let len = len.ok_or("the segment exceeds the maximum size of 2^31 bytes")?;
        let segment_context = SegmentCheckContext {
            disk: self.context.disk,
            dir: &self.context.dir,
            base,
            len,
            gaps_below: self.damage_classifier().offset_gaps_allowed_below(),
            epochs: &self.epochs,
            is_sealed: self.context.was_closed_cleanly || !is_last,
        };
        let path = segment_path(&self.context.dir, base, SegmentFile::Log);
        let walked =
            self.context.disk.open(&path, OpenMode::Read).and_then(|file| check_segment(&*file, &segment_context));
        let mut checked = walked.map_err(|error: io::Error| format!("could not read: {error}"))?;
        self.verification.batches += checked.scan.batch_count;
        self.verification.records += checked.records;
        self.verification.has_unreadable_batches |=
            checked.batch_findings.iter().any(|found| found.severity == Severity::Error);
        for finding in checked.batch_findings.drain(..) {
            self.report(finding);
        }
        for mut finding in checked.index_findings.drain(..) {
            if !self.context.was_closed_cleanly {
                finding.severity = finding.severity.min(Severity::Warning); // after a crash, indexes may be unsynced, and they are validated before use
            }
            self.report(finding);
        }
        Ok(checked)
    }

    fn damage_classifier(&self) -> DamageClassifier {
        DamageClassifier(self.checkpoint)
    }

    /// Reports any corruption or offset gap that follows the valid batches of a segment. Returns `true` if there is
    /// none. Otherwise returns `false` and the severity of the problem.
    ///
    /// The severity is a warning if the next open truncates the log there, and an error if not. Recovery can only
    /// truncate a segment that it scans (`is_scanned_by_recovery`).
    fn check_end_of_segment(
        &mut self,
        path: &Path,
        base: Offset,
        len: u64,
        checked: &SegmentCheckResult,
        next: Option<Offset>,
        is_scanned_by_recovery: bool,
    ) -> (bool, Severity) {
        let (end, classifier) = (checked.scan.next_offset, self.damage_classifier());
        let location = (Some(u64::from(checked.scan.valid_end)), Some(end));
        let has_more = checked.scan.damage.is_some_and(|damage| damage != Damage::Zeros);
        let next_intact = if has_more { self.find_next_intact_batch(path, base, len, checked) } else { None };
        let Ok(found) = classifier.classify(checked.scan.damage, end, next, is_scanned_by_recovery, || {
            Ok::<_, Infallible>(next_intact.is_some())
        });
        let is_truncated = |found| {
            is_scanned_by_recovery
                && DamageClassifier::is_truncated_on_open(found, classifier.locate_damage(end, next.is_none()))
        };
        let severity =
            if is_truncated(found.unwrap_or(DamageKind::Torn)) { Severity::Warning } else { Severity::Error };
        let bytes = len - u64::from(checked.scan.valid_end);
        if found.is_none() && checked.scan.damage.is_some() {
            let what = format!("{bytes} bytes are preallocated after the last batch; the next open releases them");
            self.report(Finding::new(Severity::Note, path, what).with_location(location.0, location.1));
            return (true, severity);
        }
        if let Some(damage) = checked.scan.damage {
            let mut what = match severity {
                Severity::Warning => format!("{damage}; the next open truncates {bytes} bytes"),
                _ => format!("{damage}; the remaining {bytes} bytes of the segment cannot be read"),
            };
            self.verification.has_unreadable_batches |=
                severity == Severity::Error || found == Some(DamageKind::Damaged);
            if let Some(next_intact) = next_intact {
                what.push_str(&format!("; an intact batch follows at byte {next_intact}"));
            }
            self.report(Finding::new(severity, path, what).with_location(location.0, location.1));
            return (false, severity);
        }
        let Some(next) = next.filter(|_| found == Some(DamageKind::Gap) && !self.has_pending_segment_swap) else {
            return (true, severity);
        };
        let what = format!("the segment ends at offset {end}, but the next one starts at {next}");
        self.report(Finding::new(severity, path, what).with_location(location.0, location.1));
        (false, severity)
    }

    fn find_next_intact_batch(
        &self,
        path: &Path,
        base: Offset,
        len: u64,
        checked: &SegmentCheckResult,
    ) -> Option<FilePos> {
        let file = self.context.disk.open(path, OpenMode::Read).ok()?;
        let range = checked.scan.valid_end..FilePos::try_from(len).ok()?;
        find_valid_batch_after_damage(&*file, range, base, checked.scan.next_offset).ok()?
    }

    /// Compares the checkpoint with the actual start and end of the log.
    fn check_against_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        first_base: Option<Offset>,
        end: Option<ScannedLogEnd>,
    ) {
        let path = self.path(CHECKPOINT_FILE);
        let (Some(first_base), Some(end)) = (first_base, end) else {
            if first_base.is_none() {
                let what =
                    format!("all segments are missing, and the log had reached at least offset {}", checkpoint.log_end);
                self.report(Finding::new(Severity::Error, path, what));
            }
            return;
        };
        let Checkpoint {
            recovery_point,
            log_start,
            log_end,
            active_segment_base_offset: active_base,
            active_segment_size: active_size,
            ..
        } = checkpoint;
        if log_start < first_base {
            let what = format!("the segments from the log start {log_start} to offset {first_base} are missing");
            self.report(Finding::new(Severity::Error, &path, what).with_location(None, Some(log_start)));
        }
        if end.offset < recovery_point.max(log_start) {
            let what = format!(
                "the log ends at offset {}, below its recovery point or log start {}",
                end.offset,
                recovery_point.max(log_start)
            );
            self.report(Finding::new(Severity::Error, &path, what).with_location(None, Some(end.offset)));
        } else if self.context.was_closed_cleanly
            && checkpoint.has_file_positions()
            && end.is_intact
            && (end.offset, end.base, end.file_pos) != (log_end, active_base, active_size)
        {
            let what = format!(
                "the log ends at offset {} (byte {} of segment {}), but its checkpoint says that it was closed \
                 at offset {log_end} (byte {active_size} of segment {active_base}); the next open scans the end \
                 of the log",
                end.offset, end.file_pos, end.base
            );
            self.report(Finding::new(Severity::Warning, &path, what));
        }
    }
}

//! Verification of one partition directory.

use std::convert::Infallible;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::inspect::classify::{is_segment_swap_or_delete_file, segments_and_empty_log_files};
use crate::check::inspect::missing_data::is_compacted_segment_missing;
use crate::check::inspect::segment_check::{SegmentCheckContext, SegmentCheckResult, check_segment};
use crate::check::inspect::txn_index::parse_txn_index;
use crate::check::locked_directory::read_file;
use crate::collections::HashMap;
use crate::entries::{
    CHECKPOINT_FILE, EntryKind, Format, LEADER_EPOCH_FILE, PARTITION, PARTITION_METADATA_FILE, SEGMENT_FILE, Use,
    leading_offset,
};
use crate::log::{
    Checkpoint, DamageClassifier, DamageKind, DamageLocation, EMPTIED_LOG_MESSAGE, LeaderEpochs, SwapRecoveryPlan,
    declared_batch_size, is_explained_by_power_cut, is_segment_swap_temp_file, parse_snapshot,
};
use crate::segment::{
    Damage, ExpectedOffsets, ScanResult, SegmentFile, file_names, find_valid_batch_after_damage, scan_until,
    segment_path,
};
use crate::sync::Arc;
use crate::sys::{CopyOnWriteDisk, Disk, DiskEntry, DiskFile, OpenMode};
use crate::topic::{id_in_partition_metadata, read_text};
use crate::types::{FilePos, Offset, TopicPartition};

/// The partition to verify, and the facts about its topic and data directory that the checks need.
pub(in crate::check) struct PartitionCheckContext {
    pub(in crate::check) disk: Arc<dyn Disk>,
    pub(in crate::check) dir: PathBuf,
    pub(in crate::check) name: TopicPartition,
    /// The topic id, or `None` if the topic file could not be read.
    pub(in crate::check) topic_id: Option<Uuid>,
    /// Whether the topic file lists the partition as created, so that it must contain a log.
    pub(in crate::check) is_listed_in_topic_file: bool,
    /// Whether the data directory was closed cleanly.
    pub(in crate::check) was_closed_cleanly: bool,
    /// Whether a power cut can explain missing data after the recovery point.
    pub(in crate::check) may_have_lost_unsynced_writes: bool,
    /// Whether a broker may be changing the files.
    pub(in crate::check) is_live: bool,
}

/// The results of sealed segments without findings, by base offset, inode and length. A repeated check does not read these
/// segments again.
pub(in crate::check) type IntactSegments = HashMap<(Offset, u64, u64), SegmentCheckResult>;

/// Number of zero bytes in which a completely written batch commonly ends.
const BATCH_TRAILING_ZEROS_MAX: u64 = 8;

/// Checks all files in the partition's directory.
pub(in crate::check) fn verify_partition(context: &PartitionCheckContext, intact: &mut IntactSegments) -> Verification {
    let mut check = PartitionCheck {
        context,
        disk: CopyOnWriteDisk::new(Arc::clone(&context.disk)),
        intact,
        verification: Verification::default(),
        checkpoint: None,
        epochs: LeaderEpochs::default(),
        has_unresolved_segment_swap: false,
    };
    if let Err(error) = check.run() {
        check.report(Finding::read_failure(&context.dir, error));
    }
    check.verification
}

struct PartitionCheck<'a> {
    context: &'a PartitionCheckContext,
    /// The view in which an interrupted segment replacement is completed.
    disk: CopyOnWriteDisk,
    intact: &'a mut IntactSegments,
    verification: Verification,
    checkpoint: Option<Checkpoint>,
    epochs: LeaderEpochs,
    /// Whether an error was reported for a segment replacement that cannot be completed. The missing offsets that result
    /// from it are not reported again.
    has_unresolved_segment_swap: bool,
}

/// The state of a segment after its last valid batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentTail {
    Intact,
    /// The next open truncates the log there.
    Truncated,
    Damaged,
}

/// The end of a log, as found by scanning its segments.
struct ScannedLogEnd {
    offset: Offset,
    base: Offset,
    file_pos: FilePos,
    /// Whether all segments were intact and had consecutive offsets.
    is_intact: bool,
}

/// A segment that is being checked.
struct OpenSegment<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    base: Offset,
    len: FilePos,
    /// The base offset of the following segment.
    next: Option<Offset>,
    /// Whether recovery scans the segment, without which it cannot truncate it.
    is_scanned_by_recovery: bool,
}

impl OpenSegment<'_> {
    /// Returns whether `scan` may have stopped at a batch that a running broker had not finished writing.
    fn is_being_appended_to(&self, scan: &ScanResult, has_later_batch: bool) -> io::Result<bool> {
        let start = u64::from(scan.valid_end);
        let reaches_end =
            |size: u64| start.saturating_add(size) <= u64::from(scan.nonzero_data_end) + BATCH_TRAILING_ZEROS_MAX;
        if !has_later_batch
            && (scan.damage == Some(Damage::Torn) || !declared_batch_size(self.file, start)?.is_some_and(reaches_end))
        {
            return Ok(true);
        }
        // The broker has finished the batch by now, so a second read decides.
        let offsets = ExpectedOffsets::new(self.base, 0).starting_at(scan.next_offset);
        let len = FilePos::try_from(self.file.len()?).unwrap_or(self.len);
        Ok(scan_until(self.file, scan.valid_end..len, offsets, &mut |_, _| ControlFlow::Break(()))?.batch_count > 0)
    }
}

impl PartitionCheck<'_> {
    fn run(&mut self) -> io::Result<()> {
        // A running broker writes a checkpoint after the data that it covers, so the segments are listed second.
        let loaded = Checkpoint::load(&self.disk, &self.context.dir);
        let entries = self.disk.list(&self.context.dir)?;
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        self.check_checkpoint(loaded, has(CHECKPOINT_FILE));
        self.check_leader_epoch_file(has(LEADER_EPOCH_FILE));
        self.check_partition_metadata_file(has(PARTITION_METADATA_FILE));
        let segments = segments_and_empty_log_files(&entries, self.checkpoint).0;
        for entry in &entries {
            self.check_auxiliary_file(entry, &segments);
        }
        let entries = self.complete_segment_swaps(entries)?;
        let (mut segments, strays) = segments_and_empty_log_files(&entries, self.checkpoint);
        for base in strays {
            self.note_ignored_segment(base, "this segment is empty and lies between other segments, so it is ignored");
        }
        let below = self.damage_classifier().count_segments_below_log_start(segments.iter().map(|(base, _)| *base));
        for (base, _) in segments.drain(..below) {
            self.note_ignored_segment(base, "the segment is below the log start; the next open removes it");
        }
        let end = self.check_segments(&segments);
        self.verification.log_ends.extend(end.as_ref().map(|end| (self.context.name.clone(), end.offset)));
        match self.checkpoint {
            _ if self.has_unresolved_segment_swap => {}
            Some(checkpoint) => self.check_against_checkpoint(checkpoint, segments.first().map(|(base, _)| *base), end),
            None if segments.is_empty() && self.context.is_listed_in_topic_file => {
                let what = "all segments and the checkpoint are missing, so the records are lost";
                self.report(Finding::new(Severity::Error, &self.context.dir, what));
            }
            None if self.context.was_closed_cleanly
                && entries.iter().any(|entry| entry.name == CHECKPOINT_FILE)
                && segments.iter().all(|(_, len)| *len == 0) =>
            {
                self.report(Finding::new(Severity::Error, &self.context.dir, EMPTIED_LOG_MESSAGE));
            }
            None => {}
        }
        Ok(())
    }

    fn report(&mut self, mut finding: Finding) {
        finding.partition = Some(self.context.name.clone());
        self.verification.push(finding);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.context.dir.join(name)
    }

    fn check_checkpoint(&mut self, loaded: io::Result<(Option<Checkpoint>, Option<&str>)>, exists: bool) {
        let path = self.path(CHECKPOINT_FILE);
        match loaded {
            Ok((checkpoint, what)) => {
                self.checkpoint = checkpoint;
                if let Some(what) = what.or((!exists).then_some("missing")) {
                    let severity = if exists { Severity::Warning } else { Severity::Note };
                    self.report(Finding::new(severity, path, format!("{what}; the next open scans the whole log")));
                }
            }
            Err(error) => self.report(Finding::read_failure(path, error)),
        }
    }

    fn check_leader_epoch_file(&mut self, exists: bool) {
        let path = self.path(LEADER_EPOCH_FILE);
        let Some(text) = self.read_optional_text(&path, exists) else { return };
        match LeaderEpochs::from_text(&text) {
            Ok(epochs) => self.epochs = epochs,
            Err(what) => self.report(Finding::new(Severity::Warning, path, what)),
        }
    }

    fn check_partition_metadata_file(&mut self, exists: bool) {
        let path = self.path(PARTITION_METADATA_FILE);
        let Some(text) = self.read_optional_text(&path, exists) else { return };
        let what = match id_in_partition_metadata(&text) {
            Some(id) if self.context.topic_id.is_none_or(|topic_id| topic_id == id) => return,
            Some(_) => "the topic id differs from the id in the topic file",
            None => "the file contains no topic id",
        };
        self.report(Finding::new(Severity::Warning, path, what));
    }

    /// Reads one of Kafka's text files, or reports that it is missing or unreadable.
    fn read_optional_text(&mut self, path: &Path, exists: bool) -> Option<String> {
        if !exists {
            self.report(Finding::new(Severity::Note, path, "missing"));
        }
        exists.then(|| self.read(path, read_text))?
    }

    fn note_ignored_segment(&mut self, base: Offset, why: &str) {
        self.report(Finding::new(Severity::Note, segment_path(&self.context.dir, base, SegmentFile::Log), why));
    }

    /// Reads a file with `read`, or reports that it is unreadable.
    fn read<T>(&mut self, path: &Path, read: fn(&dyn Disk, &Path) -> io::Result<T>) -> Option<T> {
        read(&self.disk, path).map_err(|error| self.report(Finding::read_failure(path, error))).ok()
    }

    /// Checks a directory entry that has no check of its own, such as a snapshot, a transaction index or a leftover
    /// file.
    fn check_auxiliary_file(&mut self, entry: &DiskEntry, segments: &[(Offset, u64)]) {
        let (path, base) = (self.path(&entry.name), leading_offset(&entry.name).unwrap_or(0));
        let kind = EntryKind::find(PARTITION, &entry.name);
        if entry.is_dir {
            let (severity, what) = match kind {
                None | Some(EntryKind { format: Format::Opaque, .. }) => (Severity::Note, "an unrecognized directory"),
                Some(EntryKind { name: SEGMENT_FILE, .. }) => {
                    (Severity::Error, "expected a segment file, but found a directory")
                }
                _ => (Severity::Warning, "expected a file, but found a directory"),
            };
            return self.report(Finding::new(severity, path, what));
        }
        let note = |what: &str| Some(Finding::new(Severity::Note, &path, what));
        let warning = |what: String| Finding::new(Severity::Warning, &path, what);
        let finding = match kind.map(|kind| (kind.usage, kind.format)) {
            // These must only be readable. Every open rewrites a redundant copy that differs from its original.
            Some((_, Format::Checksummed)) if entry.name != CHECKPOINT_FILE => self.read(&path, read_text).and(None),
            _ if self.context.is_live => None,
            Some((_, Format::OffsetIndex | Format::TimeIndex | Format::TxnIndex))
                if !segments.iter().any(|(segment, _)| *segment == base) =>
            {
                note("the index has no matching segment")
            }
            Some((_, Format::TxnIndex)) => {
                let damage = self.read(&path, read_file).and_then(|bytes| parse_txn_index(&bytes, base).1);
                damage.map(|(at, what)| warning(what).with_location(Some(at), None))
            }
            Some((_, Format::Snapshot)) => {
                self.read(&path, read_file).and_then(|bytes| parse_snapshot(&bytes).err()).map(warning)
            }
            Some((Use::Quarantined, _)) => {
                note(&format!("this file holds {} bytes that recovery or repair removed from the log", entry.len))
            }
            Some((Use::Regular | Use::Replacement, _)) => None, // see `check_segments` and `complete_segment_swaps`
            None if !entry.name.ends_with(".tmp") && !is_segment_swap_temp_file(&entry.name) => {
                note("an unrecognized file")
            }
            _ => note("a temporary file left by an interrupted write or deletion"),
        };
        if let Some(finding) = finding {
            self.report(finding);
        }
    }

    /// Reports the files of an interrupted segment replacement or deletion, and resolves them in memory as the next open
    /// will. Returns the resulting entries of the directory.
    fn complete_segment_swaps(&mut self, entries: Vec<DiskEntry>) -> io::Result<Vec<DiskEntry>> {
        let dir = &self.context.dir;
        let files = file_names(&entries);
        let mut leftovers: Vec<_> = files.iter().filter(|name| is_segment_swap_or_delete_file(name)).cloned().collect();
        let may_have_discarded =
            !self.context.is_live && SwapRecoveryPlan::may_find_discarded_segment(&files, self.checkpoint);
        if leftovers.is_empty()
            && self.checkpoint.is_none_or(|known| known.offset_gaps_allowed_below == 0)
            && !may_have_discarded
        {
            return Ok(entries);
        }
        let plan = match SwapRecoveryPlan::from_directory(&self.disk, dir, &files, self.checkpoint) {
            Ok(plan) => plan,
            Err(error) => {
                self.has_unresolved_segment_swap = true;
                self.report(Finding::read_failure(
                    dir,
                    format!("a file of an interrupted segment replacement: {error}"),
                ));
                return Ok(entries);
            }
        };
        leftovers.extend(plan.superseded_base_offsets.iter().map(|base| format!("{base:020}.log")));
        for name in &leftovers {
            let corrupt = plan.corrupt_swap_file.as_ref().filter(|(file, ..)| file == name);
            let unique = plan.files_with_unique_records.iter().find(|(file, _)| file == name);
            let finding = if let Some((_, end, damage)) = corrupt {
                let what = format!(
                    "a replacement segment is corrupt: {damage}; the partition cannot be opened while it exists"
                );
                Finding::new(Severity::Error, self.path(name), what).with_location(Some(end.file_pos.into()), None)
            } else if let Some((_, offset)) = unique.filter(|_| self.checkpoint.is_some()) {
                let what = "this file is marked as obsolete, but no segment holds its records: restore the missing \
                     segment, or rename this file so that its name ends in `.log`";
                Finding::new(Severity::Error, self.path(name), what).with_location(None, Some(*offset))
            } else if self.context.is_live {
                continue;
            } else {
                let what = "this file was left by an interrupted segment replacement or deletion, which the next open completes";
                Finding::new(Severity::Warning, self.path(name), what)
            };
            self.has_unresolved_segment_swap |= finding.severity == Severity::Error;
            self.report(finding);
        }
        if leftovers.is_empty() || self.has_unresolved_segment_swap {
            return Ok(entries);
        }
        plan.apply(&self.disk, dir, &files)?;
        self.disk.list(dir)
    }

    /// Checks every segment, even after a corrupt one, and returns the end of the log if the last segment could be
    /// read.
    fn check_segments(&mut self, segments: &[(Offset, u64)]) -> Option<ScannedLogEnd> {
        self.verification.segments += segments.len();
        let first_scanned = self.damage_classifier().first_segment_index_to_scan(segments);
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
            let checked = self.disk.open(&path, OpenMode::Read).and_then(|file| {
                let len = FilePos::try_from(*len).ok().filter(|len| *len <= i32::MAX as FilePos);
                let len = len.ok_or_else(|| io::Error::other("the segment exceeds the maximum size of 2^31 bytes"))?;
                let is_scanned_by_recovery = first_scanned <= index;
                let segment = OpenSegment { file: &*file, path: &path, base: *base, len, next, is_scanned_by_recovery };
                let scan = self.scan_segment(&segment)?;
                Ok((self.check_end_of_segment(&segment, &scan)?, scan))
            });
            match checked {
                Ok((tail, scan)) => {
                    is_intact &= tail == SegmentTail::Intact;
                    follows_truncation |= tail == SegmentTail::Truncated;
                    end = Some(ScannedLogEnd {
                        offset: scan.next_offset,
                        base: *base,
                        file_pos: scan.valid_end,
                        is_intact,
                    });
                }
                Err(error) => {
                    self.report(Finding::read_failure(&path, error).with_location(None, Some(*base)));
                    (is_intact, end) = (false, None);
                }
            }
        }
        end
    }

    fn scan_segment(&mut self, segment: &OpenSegment<'_>) -> io::Result<ScanResult> {
        let segment_context = SegmentCheckContext {
            disk: &self.disk,
            dir: &self.context.dir,
            base: segment.base,
            len: segment.len,
            gaps_below: self.damage_classifier().offset_gaps_allowed_below(),
            epochs: &self.epochs,
            is_sealed: self.context.was_closed_cleanly || segment.next.is_some(),
        };
        let key = (segment.base, segment.file.inode()?, u64::from(segment.len));
        let known = self.intact.get(&key).cloned();
        let mut checked = known.map_or_else(|| check_segment(segment.file, &segment_context), Ok)?;
        if self.context.is_live {
            // An index that is being written can be incomplete, but in a sealed segment it has no wrong entry.
            checked.index_findings.retain(|finding| {
                finding.is_read_failure() || finding.severity == Severity::Error && !segment.is_scanned_by_recovery
            });
            let has_findings = !checked.index_findings.is_empty() || !checked.batch_findings.is_empty();
            if segment.next.is_some() && checked.scan.damage.is_none() && !has_findings {
                self.intact.insert(key, checked.clone());
            }
        }
        self.verification.batches += checked.scan.batch_count;
        self.verification.records += checked.records;
        if let count @ 1.. = checked.undecoded_batches {
            let path = segment.path.display();
            self.verification
                .unchecked
                .push(format!("the records of {count} batches in {path}, whose codec this build lacks"));
        }
        for finding in checked.batch_findings {
            self.verification.has_unreadable_batches |= finding.severity == Severity::Error;
            self.report(finding);
        }
        for mut finding in checked.index_findings {
            // After a crash, indexes may be unsynced, and they are validated before use.
            if !self.context.was_closed_cleanly && !finding.is_read_failure() {
                finding.severity = finding.severity.min(Severity::Warning);
            }
            self.report(finding);
        }
        Ok(checked.scan)
    }

    fn damage_classifier(&self) -> DamageClassifier {
        DamageClassifier(self.checkpoint)
    }

    /// Reports any corruption or offset gap that follows the valid batches of a segment. It is a warning if the next open
    /// truncates the log there, unless no crash explains it.
    fn check_end_of_segment(&mut self, segment: &OpenSegment<'_>, scan: &ScanResult) -> io::Result<SegmentTail> {
        let OpenSegment { file, base, len, next, is_scanned_by_recovery, .. } = *segment;
        let (end, classifier) = (scan.next_offset, self.damage_classifier());
        let next_intact = match scan.damage {
            None | Some(Damage::Zeros) => None,
            Some(_) => find_valid_batch_after_damage(file, scan.valid_end..len, base, end)?,
        };
        let Ok(found) = classifier
            .classify(scan.damage, end, next, is_scanned_by_recovery, || Ok::<_, Infallible>(next_intact.is_some()));
        let location = classifier.locate_damage(end, next.is_none());
        let is_truncated = is_scanned_by_recovery
            && found.is_some_and(|found| DamageClassifier::is_truncated_on_open(found, location));
        let is_live_end = self.context.is_live && is_truncated && next.is_none();
        if is_live_end && segment.is_being_appended_to(scan, next_intact.is_some())? {
            return Ok(SegmentTail::Intact);
        }
        let may_be_power_cut = is_truncated && self.context.may_have_lost_unsynced_writes;
        let bytes = len - scan.valid_end;
        let (severity, what) = match (scan.damage, next) {
            (Some(_), _) if found.is_none() => (
                Severity::Note,
                format!("{bytes} bytes are preallocated after the last batch; the next open releases them"),
            ),
            (Some(damage), _) => {
                let is_unwritten = may_be_power_cut && is_explained_by_power_cut(file, scan.end())?;
                let is_corrupt = !is_truncated || found == Some(DamageKind::Damaged) && !is_unwritten;
                self.verification.has_unreadable_batches |= is_corrupt;
                // An open leaves a corrupt batch alone if intact ones follow it.
                let hides_batches = next.is_some() || next_intact.is_some() && damage != Damage::Torn;
                let is_kept = is_corrupt && hides_batches;
                let mut what = if is_unwritten {
                    format!(
                        "a batch is incompletely written, as after a power cut; the next open truncates {bytes} bytes"
                    )
                } else if is_truncated && !is_kept {
                    format!("{damage}; the next open truncates {bytes} bytes")
                } else {
                    format!("{damage}; the remaining {bytes} bytes of the segment cannot be read")
                };
                if let Some(next_intact) = next_intact {
                    what.push_str(&format!("; an intact batch follows at byte {next_intact}"));
                    if is_unwritten {
                        what.push_str(", and the removed bytes are kept in a .corrupt file");
                    }
                }
                // Without a checkpoint, only the clean close shows that the end was complete.
                let was_complete = self.context.was_closed_cleanly && location == DamageLocation::ImportedEnd;
                let is_error = is_corrupt || was_complete || !may_be_power_cut && next.is_some_and(|next| end < next);
                if is_error && next_intact.is_some() {
                    let path = segment.path.display();
                    self.verification
                        .unchecked
                        .push(format!("{path} after the corrupt batch at byte {}", scan.valid_end));
                }
                (if is_error { Severity::Error } else { Severity::Warning }, what)
            }
            (None, Some(next)) if end != next && !self.has_unresolved_segment_swap => {
                let mut what = format!("the segment ends at offset {end}, but the next one starts at {next}");
                if found.is_none() {
                    let PartitionCheckContext { dir, name, .. } = self.context;
                    if !is_compacted_segment_missing(&self.disk, dir, name.topic(), self.checkpoint, end..next) {
                        self.verification.unchecked.push(format!(
                            "whether {name} lacks a segment before offset {next}, because Kafka's compaction also leaves such gaps"
                        ));
                        return Ok(SegmentTail::Intact);
                    }
                    what.push_str("; records are missing, unless Apache Kafka has compacted this log");
                }
                // On Btrfs, a power cut can bring back a segment that an earlier recovery has deleted.
                let checkpointed_end = self.checkpoint.and_then(|it| it.recovery_point_position_in(base));
                let is_end_of_log = self.context.was_closed_cleanly && checkpointed_end == Some(scan.end());
                (
                    if may_be_power_cut || is_truncated && is_end_of_log { Severity::Warning } else { Severity::Error },
                    what,
                )
            }
            (None, _) => return Ok(SegmentTail::Intact),
        };
        self.report(Finding::new(severity, segment.path, what).with_location(Some(scan.valid_end.into()), Some(end)));
        Ok(match severity {
            Severity::Note => SegmentTail::Intact,
            _ if is_truncated => SegmentTail::Truncated,
            _ => SegmentTail::Damaged,
        })
    }

    /// Compares the checkpoint with the actual start and end of the log.
    fn check_against_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        first_base: Option<Offset>,
        end: Option<ScannedLogEnd>,
    ) {
        let path = self.path(CHECKPOINT_FILE);
        let Checkpoint {
            recovery_point,
            log_start,
            log_end,
            active_segment_base_offset: active_base,
            active_segment_size: active_size,
            ..
        } = checkpoint;
        let Some(first_base) = first_base else {
            let what = format!("all segments are missing, and the log had reached at least offset {log_end}");
            return self.report(Finding::new(Severity::Error, path, what));
        };
        let Some(end) = end else { return };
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
        } else if end.base < active_base
            && end.offset <= active_base
            && (active_base <= recovery_point || !self.context.may_have_lost_unsynced_writes)
        {
            let path = segment_path(&self.context.dir, active_base, SegmentFile::Log);
            let what = "the last segment is missing, so any records in it are lost";
            self.report(Finding::new(Severity::Error, path, what).with_location(None, Some(active_base)));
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

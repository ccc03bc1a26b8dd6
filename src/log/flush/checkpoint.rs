//! The checkpoint file of a partition, which records how far the log is known to be durable.
//!
//! It is a text file in the style of Kafka's checkpoints: the version, the number of entries, one `key value` per line,
//! and a last line with the CRC-32 of everything before it.
//!
//! ```text
//! 0
//! 9
//! recovery-point 00000000000000004711
//! log-start-offset 00000000000000000000
//! cleaner-offset 00000000000000000000
//! gaps-below 00000000000000000000
//! log-end-offset 00000000000000004711
//! active-base 00000000000000004000
//! active-size 00000000000000081920
//! topic-id 8XvtwWhcQ4WbGEcuGqCYmA
//! partition 00000000000000000003
//! crc32 1c291ca3
//! ```
//!
//! The entries `topic-id` and `partition` name the [partition that the checkpoint belongs to](super::checkpoint_owner).
//! A checkpoint of another partition is treated as damaged.
//!
//! A checkpoint without `gaps-below` was written by a release that had no compaction. In such a file, `cleaner-offset`
//! is the offset below which there may be offset gaps.
//!
//! Numbers have 20 digits, so that every checkpoint has the same length. A checkpoint is written only after the data
//! that it covers has been synced, so it may lag behind the log but is never ahead of it. It is normally written to a
//! temporary file and renamed. On a full disk, it is overwritten in place.
//!
//! Every log has a checkpoint from its creation, so a crash cannot explain a missing checkpoint. A crash can damage one
//! only during an overwrite in place. If the checkpoint is missing or damaged, the next open scans the whole log, and
//! removes nothing on the basis of an assumed order of writes.
//!
//! # The second copy
//!
//! The segments do not show which records were deleted, so `thalweg-checkpoint.copy` duplicates the checkpoint. It is
//! written in place after the primary file, so a power cut tears at most one of the two. It is synced only if the log
//! start offset or the owner has changed, or the recovery point has decreased. An older copy suffices in all other
//! cases.
//!
//! A valid primary file takes precedence, unless the copy shows that it is outdated. If the primary is damaged, the copy supplies the log start offset and the
//! recovery point. If the primary is missing, it supplies only the log start offset. File positions in the copy may be
//! outdated and are never used. Older versions do not maintain the copy, so every open updates it.

use std::io;
use std::path::{Path, PathBuf};

use super::checkpoint_owner::{OwningPartition, contradicts_segments, first_segment_base_offset};
use crate::entries::{
    CHECKPOINT_COPY_FILE, CHECKPOINT_FILE, ChecksummedText, REPLACED_CHECKPOINT_FILE, TEMP_FILE_NAME,
};
use crate::log::recovery::report::DamagedFile;
use crate::segment::SegmentEnd;
use crate::sync::Arc;
use crate::sys::{
    Disk, DiskFile, DiskSpaceReserve, OpenMode, SyncPoint, create_file, describe_unparsable_file, if_exists,
    is_shared_file_error, open_in_place, read_head, write_atomically, write_redundant_copy,
};
use crate::types::{FilePos, Offset};

/// The value of `Checkpoint::active_segment_base_offset` if the active segment is unknown. No segment has this base
/// offset.
const UNKNOWN_BASE_OFFSET: Offset = -1;

/// The values stored in a checkpoint file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// All records below this offset are durable.
    pub(crate) recovery_point: Offset,
    /// The first offset that clients may read.
    pub(crate) log_start: Offset,
    /// All offsets below this one have been compacted (Kafka's `firstDirty`).
    pub(crate) cleaner_offset: Offset,
    /// Offsets below this one may have gaps, left by compaction here or by a previous owner of the log. From this
    /// offset on, every offset has a record.
    pub(crate) offset_gaps_allowed_below: Offset,
    /// The log end offset when the checkpoint was written.
    pub(crate) log_end: Offset,
    /// Base offset of the active segment when the checkpoint was written.
    pub(crate) active_segment_base_offset: Offset,
    /// Size of the active segment in bytes when the checkpoint was written.
    pub(crate) active_segment_size: FilePos,
}

impl Checkpoint {
    /// Returns the checkpoint of an empty log that starts at `offset`.
    pub(crate) fn of_empty_log(offset: Offset) -> Checkpoint {
        Checkpoint {
            recovery_point: offset,
            log_start: offset,
            cleaner_offset: offset,
            offset_gaps_allowed_below: offset,
            log_end: offset,
            active_segment_base_offset: offset,
            active_segment_size: 0,
        }
    }

    /// Returns the position of the recovery point in the active segment. It is known only if the whole log was durable
    /// when the checkpoint was written.
    pub(in crate::log) fn recovery_point_position(&self) -> Option<SegmentEnd> {
        let end = SegmentEnd { offset: self.log_end, file_pos: self.active_segment_size };
        (self.recovery_point == self.log_end && (0..=end.offset).contains(&self.active_segment_base_offset))
            .then_some(end)
    }

    /// Returns the position of the recovery point, if it is known and in the segment with this base offset.
    pub(crate) fn recovery_point_position_in(&self, base: Offset) -> Option<SegmentEnd> {
        self.recovery_point_position().filter(|_| self.active_segment_base_offset == base)
    }

    /// Writes the checkpoint file and then its redundant copy. The checkpoint is durable on return.
    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        StoredCheckpoint { checkpoint: *self, owning_partition: OwningPartition::of_directory(disk, dir)? }
            .store(disk, dir)
    }

    /// Begins a [`store`](Checkpoint::store) whose syncs the caller performs. Writes the checkpoint to a temporary file,
    /// and also returns that file.
    pub(super) fn stage(&self, disk: &dyn Disk, dir: &Path) -> io::Result<(StagedCheckpoint, Arc<dyn DiskFile>)> {
        let stored =
            StoredCheckpoint { checkpoint: *self, owning_partition: OwningPartition::of_directory(disk, dir)? };
        let file = create_file(disk, &dir.join(TEMP_FILE_NAME))?;
        file.write_at(stored.to_text(CheckpointFormat::Current).as_bytes(), 0)?;
        Ok((StagedCheckpoint { stored, keeps_replaced_file: false }, file))
    }

    /// Rewrites a valid checkpoint so that it names `topic_id` as its topic. Must be called before that id is written
    /// to the `partition.metadata` file.
    pub(crate) fn rewrite_with_topic_id(disk: &dyn Disk, dir: &Path, topic_id: &str) -> io::Result<()> {
        match read_checkpoint_file(disk, dir, CHECKPOINT_FILE)? {
            CheckpointFileState::Valid(stored) => {
                StoredCheckpoint { owning_partition: OwningPartition::new(topic_id, dir), ..stored }.store(disk, dir)
            }
            _ => Ok(()),
        }
    }

    /// Makes the primary file, which holds `self`, durable if an earlier process may have raised its log start offset or allowed offset
    /// gaps without a successful sync. Records are removed on the basis of these two values. The redundant copy shows the omission,
    /// because it is updated only afterwards.
    pub(in crate::log) fn sync_unconfirmed_limits(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        reserve: &DiskSpaceReserve,
        was_closed: bool,
    ) -> io::Result<()> {
        let limits = |it: &Checkpoint| (it.log_start, it.offset_gaps_allowed_below);
        let is_confirmed = || match parse_file(disk, &dir.join(CHECKPOINT_COPY_FILE)) {
            ParsedFile::WellFormed(copy) => limits(&copy.checkpoint) == limits(self),
            ParsedFile::Unreadable(_) | ParsedFile::Missing | ParsedFile::Damaged => false,
        };
        if limits(self) == (0, 0) || is_confirmed() {
            return Ok(());
        }
        if !was_closed {
            disk.open(&path(dir), OpenMode::Write)?.sync(SyncPoint::CheckpointInPlace)?;
            disk.sync_dir(dir, SyncPoint::RecoveredNames)?;
        }
        // A failed sync leaves the page clean, so that only another write brings it to the device. That needs space on a
        // copy-on-write file system, and so is not done without evidence.
        let file = disk.open(&path(dir), OpenMode::Read)?;
        match file.page_cache_matches_disk(0..file.len()?) {
            Ok(true) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            // A failed write can also leave the sector unreadable.
            Ok(false) | Err(_) => reserve.retry_io_releasing_space(|| self.store_in_place(disk, dir)),
        }
    }

    /// Returns whether the primary file, which holds `self`, is known to be durable. The redundant copy is written only afterwards.
    pub(in crate::log) fn is_confirmed_by_copy(&self, disk: &dyn Disk, dir: &Path) -> bool {
        match parse_file(disk, &dir.join(CHECKPOINT_COPY_FILE)) {
            ParsedFile::WellFormed(copy) => copy.checkpoint == *self,
            ParsedFile::Missing => self.log_end == 0, // an empty log has no copy
            ParsedFile::Unreadable(_) | ParsedFile::Damaged => false,
        }
    }

    /// Updates the redundant copy of the checkpoint from a valid primary file. Returns a report if the copy was
    /// damaged.
    pub(in crate::log) fn update_redundant_copy(disk: &dyn Disk, dir: &Path) -> Option<DamagedFile> {
        let ParsedFile::WellFormed(primary) = parse_file(disk, &path(dir)) else { return None };
        primary.update_redundant_copy(disk, dir)
    }

    /// Like [`store`](Checkpoint::store), but overwrites the old file in place. That needs no new disk block, so
    /// records can be deleted even on a completely full disk. A power cut during the write leaves a detectably damaged
    /// checkpoint file, and the redundant copy is then used instead.
    pub(in crate::log) fn store_in_place(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let file = match open_in_place(disk, &path(dir)) {
            Err(error) if is_shared_file_error(&error) => return Err(io::ErrorKind::StorageFull.into()),
            opened => opened?,
        };
        let len = file.len()?;
        // Choose the format of the existing file, so that its length does not change.
        let formats = [
            (OwningPartition::of_directory(disk, dir)?, CheckpointFormat::Current),
            (None, CheckpointFormat::Current),
            (None, CheckpointFormat::BeforeCompaction),
        ];
        let mut texts = formats.into_iter().map(|(owner, format)| {
            let stored = StoredCheckpoint { checkpoint: *self, owning_partition: owner };
            (stored.to_text(format), stored)
        });
        let (text, stored) = texts.find(|(text, _)| text.len() as u64 == len).ok_or(io::ErrorKind::StorageFull)?;
        if let Ok(copy) = disk.open(&dir.join(CHECKPOINT_COPY_FILE), OpenMode::Write) {
            copy.sync(SyncPoint::CheckpointInPlace)?; // the copy must be durable before the primary file is overwritten
        }
        disk.sync_dir(dir, SyncPoint::CheckpointName)?; // both files may have just been created or renamed
        file.write_at(text.as_bytes(), 0)?;
        file.sync(SyncPoint::CheckpointInPlace)?;
        stored.update_redundant_copy(disk, dir);
        Ok(())
    }

    /// Reads the checkpoint, falling back to its redundant copy if the primary file is damaged, missing or belongs to
    /// another partition. The first value is `None` if neither file is usable. The second value describes the problem,
    /// if any. It is not a problem if the log never had a checkpoint.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<(Option<Self>, Option<&'static str>)> {
        Self::choose_primary_or_copy(read_checkpoint_file(disk, dir, CHECKPOINT_FILE)?, disk, dir)
    }

    /// Like [`load`](Checkpoint::load), but also returns whether the file was written by an older release, which did
    /// not record the topic id and partition in it.
    pub(in crate::log) fn load_and_detect_legacy_format(
        disk: &dyn Disk,
        dir: &Path,
    ) -> io::Result<(Option<Self>, Option<&'static str>, bool)> {
        let first = read_checkpoint_file(disk, dir, CHECKPOINT_FILE)?;
        if let CheckpointFileState::Valid(primary @ StoredCheckpoint { owning_partition: Some(_), .. }) = &first
            && let Some(updated) = primary.updated_from_newer_copy(disk, dir)?
        {
            let problem = "the checkpoint is older than the log, so it was updated from thalweg-checkpoint.copy";
            return Ok((Some(updated), Some(problem), false));
        }
        let is_legacy = matches!(first, CheckpointFileState::Valid(StoredCheckpoint { owning_partition: None, .. }))
            && OwningPartition::of_directory(disk, dir)?.is_some();
        Self::choose_primary_or_copy(first, disk, dir).map(|(checkpoint, damage)| (checkpoint, damage, is_legacy))
    }

    fn choose_primary_or_copy(
        primary: CheckpointFileState,
        disk: &dyn Disk,
        dir: &Path,
    ) -> io::Result<(Option<Self>, Option<&'static str>)> {
        if let CheckpointFileState::Valid(StoredCheckpoint { checkpoint, owning_partition: Some(_) }) = primary {
            return Ok((Some(checkpoint), None));
        }
        let mut second = match read_checkpoint_file(disk, dir, CHECKPOINT_COPY_FILE)? {
            CheckpointFileState::Valid(copy) => Some(copy.checkpoint.without_file_positions()),
            _ => None,
        };
        let problem = match (primary, &mut second) {
            (CheckpointFileState::Valid(primary), Some(copy)) if primary.is_overridden_by_copy(copy, disk, dir)? => {
                "the checkpoint does not record which partition it belongs to, and its log start offset differs \
                 from that in thalweg-checkpoint.copy; the log start offset was taken from the copy"
            }
            (CheckpointFileState::Valid(primary), _) => return Ok((Some(primary.checkpoint), None)),
            (CheckpointFileState::Missing, None) => return Ok((None, None)),
            (CheckpointFileState::Missing, Some(copy)) => {
                copy.recovery_point = 0; // it was deleted on purpose, so scan the whole log
                "the checkpoint is missing, so the log start offset was taken from thalweg-checkpoint.copy"
            }
            (CheckpointFileState::Damaged, Some(_)) => {
                "the checkpoint is damaged, so the log start offset was taken from thalweg-checkpoint.copy"
            }
            (CheckpointFileState::Damaged, None) => {
                "the checkpoint is damaged and has no valid copy, so the log starts at its first segment, and \
                 deleted records may be back"
            }
            (CheckpointFileState::Foreign, Some(_)) => {
                "the checkpoint belongs to another log, so the log start offset was taken from \
                 thalweg-checkpoint.copy"
            }
            (CheckpointFileState::Foreign, None) => {
                "the checkpoint belongs to another log and has no valid copy, so the log starts at its first \
                 segment, and deleted records may be back"
            }
        };
        Ok((second, Some(problem)))
    }

    /// Creates a checkpoint for an imported log, from the offsets that its previous writer, such as a Kafka broker,
    /// recorded. The checkpoint allows offset gaps anywhere in the log.
    pub(crate) fn from_imported_offsets(log_start: Offset, recovery_point: Offset, cleaner_offset: Offset) -> Self {
        let log_end = recovery_point.max(log_start);
        Checkpoint {
            recovery_point,
            cleaner_offset,
            log_end,
            ..Checkpoint::of_empty_log(log_start).without_file_positions()
        }
    }

    /// Returns the content of the checkpoint file for a log in `dir` that has never had a record.
    pub(crate) fn text_for_empty_log(topic_id: &str, dir: &Path) -> String {
        let checkpoint = Checkpoint::of_empty_log(0);
        StoredCheckpoint { checkpoint, owning_partition: OwningPartition::new(topic_id, dir) }
            .to_text(CheckpointFormat::Current)
    }

    /// Returns whether this checkpoint records the active segment and its size. That is false for a checkpoint that was
    /// imported from Kafka or read from the redundant copy. Only if it is true can recovery rely on the order in which
    /// the data after the recovery point was written.
    pub(crate) fn has_file_positions(&self) -> bool {
        self.active_segment_base_offset != UNKNOWN_BASE_OFFSET
    }

    /// Returns this checkpoint without the active segment's base offset and size, and without the compaction offsets.
    /// Those values are wrong if the segment files have changed since the checkpoint was written.
    fn without_file_positions(self) -> Self {
        Checkpoint {
            cleaner_offset: 0,
            offset_gaps_allowed_below: Offset::MAX,
            active_segment_base_offset: UNKNOWN_BASE_OFFSET,
            active_segment_size: 0,
            ..self
        }
    }
}

/// A checkpoint in a temporary file, which has yet to replace the current one.
#[derive(Debug)]
pub(super) struct StagedCheckpoint {
    stored: StoredCheckpoint,
    /// Whether the current checkpoint has been linked to [`REPLACED_CHECKPOINT_FILE`].
    keeps_replaced_file: bool,
}

impl StagedCheckpoint {
    /// Keeps the file of the current checkpoint, so that it can become the redundant copy of a log that has none yet.
    ///
    /// That saves freeing one file and creating another. Freeing is slow where the file system discards each block at
    /// once: on ext4 without a journal, it took longer than everything else in creating and closing a partition.
    pub(super) fn reuse_replaced_file_as_copy(&mut self, disk: &dyn Disk, dir: &Path) {
        self.keeps_replaced_file = disk.hard_link(&path(dir), &dir.join(REPLACED_CHECKPOINT_FILE)).is_ok();
    }

    /// Replaces the current checkpoint. The temporary file, and everything that it covers, must have been synced.
    pub(super) fn rename_into_place(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.rename(&dir.join(TEMP_FILE_NAME), &path(dir))
    }

    /// Updates the redundant copy. The directory must have been synced since the rename, because the replaced file could
    /// otherwise be both the checkpoint and its copy after a crash.
    pub(super) fn update_redundant_copy(&self, disk: &dyn Disk, dir: &Path) {
        let replaced = dir.join(REPLACED_CHECKPOINT_FILE);
        let is_reused = self.keeps_replaced_file && disk.rename(&replaced, &dir.join(CHECKPOINT_COPY_FILE)).is_ok();
        if !is_reused {
            self.remove_replaced_file(disk, dir);
        }
        self.stored.update_redundant_copy(disk, dir);
    }

    /// Removes the link that [`reuse_replaced_file_as_copy`](StagedCheckpoint::reuse_replaced_file_as_copy) has created.
    pub(super) fn remove_replaced_file(&self, disk: &dyn Disk, dir: &Path) {
        if self.keeps_replaced_file {
            let _ = disk.remove_file(&dir.join(REPLACED_CHECKPOINT_FILE)); // otherwise the next open removes it
        }
    }
}

/// The content of a checkpoint file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredCheckpoint {
    checkpoint: Checkpoint,
    /// The topic id and partition that the checkpoint was written for. `None` in the files of earlier releases, and for
    /// a log without a topic id.
    owning_partition: Option<OwningPartition>,
}

/// The version of the checkpoint file format, which determines the keys that the file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointFormat {
    Current,
    /// The format of version 0.1.0, which has no `gaps-below`.
    BeforeCompaction,
}

/// The result of reading the checkpoint file or its redundant copy.
enum CheckpointFileState {
    Missing,
    Damaged,
    /// The file is well formed, but describes another log.
    Foreign,
    Valid(StoredCheckpoint),
}

impl StoredCheckpoint {
    fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let points = [SyncPoint::Checkpoint, SyncPoint::CheckpointName];
        write_atomically(disk, &path(dir), self.to_text(CheckpointFormat::Current).as_bytes(), points)?;
        self.update_redundant_copy(disk, dir);
        Ok(())
    }

    /// Updates the redundant copy of the checkpoint, and returns a report if the copy was damaged. A failed write is
    /// ignored, because the primary file is valid and the next checkpoint tries again.
    fn update_redundant_copy(&self, disk: &dyn Disk, dir: &Path) -> Option<DamagedFile> {
        let path = dir.join(CHECKPOINT_COPY_FILE);
        let new = self.checkpoint;
        let (previous, damage) = match parse_file(disk, &path) {
            ParsedFile::WellFormed(previous) if previous == *self => return None,
            ParsedFile::WellFormed(previous) => {
                let is_foreign =
                    previous.owning_partition.is_some() && previous.owning_partition != self.owning_partition;
                (Some(previous), is_foreign.then_some("this copy of the checkpoint belongs to another log"))
            }
            ParsedFile::Damaged => (None, Some(describe_unparsable_file(disk, &path))),
            ParsedFile::Missing | ParsedFile::Unreadable(_) if new.log_end == 0 => return None, // an empty log has nothing to lose
            ParsedFile::Missing | ParsedFile::Unreadable(_) => (None, None),
        };
        let is_older = |previous: &StoredCheckpoint| {
            previous.checkpoint.log_start == new.log_start
                && previous.checkpoint.recovery_point <= new.recovery_point
                && previous.owning_partition == self.owning_partition
        };
        let written = write_redundant_copy(disk, &path, self.to_text(CheckpointFormat::Current).as_bytes());
        let _ = written.and_then(|file| match previous {
            Some(previous) if is_older(&previous) => Ok(()),
            None if new.log_start == 0 => Ok(()),
            Some(_) => file.sync(SyncPoint::CheckpointInPlace),
            None => {
                file.sync(SyncPoint::CheckpointInPlace).and_then(|()| disk.sync_dir(dir, SyncPoint::CheckpointName))
            }
        });
        damage.map(|damage| DamagedFile::new(path, format!("{damage}; the copy of the checkpoint was rewritten")))
    }

    /// Returns a corrected checkpoint if the redundant copy shows that records have been deleted or compacted since this one was
    /// written, as after an old file was put back. Recovery would otherwise report those records as lost.
    fn updated_from_newer_copy(&self, disk: &dyn Disk, dir: &Path) -> io::Result<Option<Checkpoint>> {
        let copy = match parse_file(disk, &dir.join(CHECKPOINT_COPY_FILE)) {
            ParsedFile::WellFormed(copy) if copy.owning_partition == self.owning_partition => copy.checkpoint,
            _ => return Ok(None), // without a usable copy, nothing speaks against the primary file
        };
        let own = self.checkpoint;
        // A crash during a truncation also leaves higher offsets in the copy, so the segments must confirm the deletion.
        let has_deleted = own.log_start < copy.log_start
            && first_segment_base_offset(disk, dir)?.is_some_and(|base| own.log_start < base);
        let log_start = if has_deleted { copy.log_start } else { own.log_start };
        let is_outdated = has_deleted || own.offset_gaps_allowed_below < copy.offset_gaps_allowed_below;
        Ok(is_outdated.then(|| Checkpoint { log_start, ..own.without_file_positions() }))
    }

    /// Returns whether the whole directory seems to have been copied from another partition of the same topic. That is
    /// assumed if the checkpoint and its redundant copy both name the partition `owner`, the segments are consistent
    /// with the checkpoint, and its log start offset hides no record.
    fn is_copied_from_sibling_partition(
        &self,
        owner: &OwningPartition,
        disk: &dyn Disk,
        dir: &Path,
    ) -> io::Result<bool> {
        for name in [CHECKPOINT_FILE, CHECKPOINT_COPY_FILE] {
            match parse_file(disk, &dir.join(name)) {
                ParsedFile::Unreadable(error) => return Err(error),
                ParsedFile::WellFormed(other) if other.owning_partition != self.owning_partition => return Ok(false),
                ParsedFile::WellFormed(_) | ParsedFile::Missing | ParsedFile::Damaged => {}
            }
        }
        Ok(OwningPartition::of_directory(disk, dir)?.is_some_and(|own| own.topic_id == owner.topic_id)
            && first_segment_base_offset(disk, dir)? == Some(self.checkpoint.log_start)
            && !contradicts_segments(&self.checkpoint, disk, dir)?)
    }

    /// Returns whether the redundant `copy` of the checkpoint must be used instead of this primary checkpoint. The
    /// question arises only if the primary does not record its partition, and the two have different log start offsets.
    ///
    /// - If the primary has the lower log start offset, it is wrong, and the copy is used.
    /// - If the primary has the higher one, the copy is used if the segments still reach back to the copy's log start
    ///   offset. The higher offset then comes from another partition, or from a record deletion that never finished.
    ///   This holds because the copy is made durable before a deletion removes any segment or returns, unless writing
    ///   the copy fails. A primary that thalweg 0.1.0 wrote is kept, because that release does not update the copy.
    fn is_overridden_by_copy(&self, copy: &Checkpoint, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
        let log_start = self.checkpoint.log_start;
        if log_start <= copy.log_start {
            return Ok(log_start < copy.log_start);
        }
        // thalweg 0.1.0 does not update the redundant copy of the checkpoint, so the copy may be outdated.
        let is_from_first_release =
            disk.entry(&path(dir))?.len == self.to_text(CheckpointFormat::BeforeCompaction).len() as u64;
        Ok(!is_from_first_release && first_segment_base_offset(disk, dir)?.is_some_and(|base| base <= copy.log_start))
    }

    fn to_text(&self, format: CheckpointFormat) -> String {
        let Checkpoint {
            recovery_point,
            log_start,
            cleaner_offset,
            offset_gaps_allowed_below: gaps_below,
            log_end,
            active_segment_base_offset: active_base,
            active_segment_size,
        } = self.checkpoint;
        let mut numbers = vec![("recovery-point", recovery_point), ("log-start-offset", log_start)];
        match format {
            CheckpointFormat::Current => {
                numbers.extend([("cleaner-offset", cleaner_offset), ("gaps-below", gaps_below)])
            }
            CheckpointFormat::BeforeCompaction => numbers.push(("cleaner-offset", gaps_below)),
        }
        numbers.extend([
            ("log-end-offset", log_end),
            ("active-base", active_base),
            ("active-size", active_segment_size.into()),
        ]);
        let mut lines: Vec<_> = numbers.into_iter().map(|(key, value)| format!("{key} {value:020}")).collect();
        if let Some(OwningPartition { topic_id, partition }) = &self.owning_partition {
            lines.extend([format!("topic-id {topic_id}"), format!("partition {partition:020}")]);
        }
        ChecksummedText::Checkpoint.encode(&format!("0\n{}\n{}\n", lines.len(), lines.join("\n")))
    }

    fn from_text(text: &str) -> Option<Self> {
        let entry = |key: &str| ChecksummedText::Checkpoint.value(text, key);
        let value = |key: &str| entry(key)?.parse().ok().filter(|value: &Offset| 0 <= *value);
        let (format, cleaner_offset, gaps_below) = match value("gaps-below") {
            Some(gaps_below) => (CheckpointFormat::Current, value("cleaner-offset")?, gaps_below),
            None => (CheckpointFormat::BeforeCompaction, 0, value("cleaner-offset")?),
        };
        let checkpoint = Checkpoint {
            recovery_point: value("recovery-point")?,
            log_start: value("log-start-offset")?,
            cleaner_offset,
            offset_gaps_allowed_below: gaps_below,
            log_end: value("log-end-offset")?,
            active_segment_base_offset: value("active-base")?,
            active_segment_size: FilePos::try_from(value("active-size")?).ok()?,
        };
        let owner = match entry("topic-id") {
            Some(id) => {
                Some(OwningPartition { topic_id: id.to_owned(), partition: i32::try_from(value("partition")?).ok()? })
            }
            None => None,
        };
        // Accept the text only if serializing the parsed values reproduces it exactly. That checks the version, the
        // entry count, the order of the entries and the CRC at once.
        Some(StoredCheckpoint { checkpoint, owning_partition: owner }).filter(|stored| stored.to_text(format) == text)
    }
}

/// Checks that a checkpoint which parses is written as it was read, in one of the two formats.
#[cfg(feature = "_fuzzing")]
pub(crate) fn check_round_trip(text: &str) {
    let Some(stored) = StoredCheckpoint::from_text(text) else { return };
    assert!(
        [CheckpointFormat::Current, CheckpointFormat::BeforeCompaction]
            .map(|it| stored.to_text(it))
            .iter()
            .any(|it| it == text)
    );
    let again = StoredCheckpoint::from_text(&stored.to_text(CheckpointFormat::Current));
    assert_eq!(again.map(|it| it.checkpoint), Some(stored.checkpoint));
    assert!(stored.checkpoint.recovery_point_position().is_none_or(|end| 0 <= end.offset));
}

fn path(dir: &Path) -> PathBuf {
    dir.join(CHECKPOINT_FILE)
}

/// Reads the checkpoint file `name` and checks that it describes the log in `dir`.
fn read_checkpoint_file(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<CheckpointFileState> {
    let stored = match parse_file(disk, &dir.join(name)) {
        ParsedFile::Unreadable(error) => return Err(error),
        ParsedFile::Missing => return Ok(CheckpointFileState::Missing),
        ParsedFile::Damaged => return Ok(CheckpointFileState::Damaged),
        ParsedFile::WellFormed(stored) => stored,
    };
    let is_own = match &stored.owning_partition {
        Some(owner) => owner.owns_directory(disk, dir)? || stored.is_copied_from_sibling_partition(owner, disk, dir)?,
        None => !contradicts_segments(&stored.checkpoint, disk, dir)?,
    };
    Ok(if is_own { CheckpointFileState::Valid(stored) } else { CheckpointFileState::Foreign })
}

/// The result of parsing a checkpoint file, before its owner is checked.
enum ParsedFile {
    Unreadable(io::Error),
    Missing,
    Damaged,
    WellFormed(StoredCheckpoint),
}

fn parse_file(disk: &dyn Disk, path: &Path) -> ParsedFile {
    const LEN_MAX: usize = 1024; // longer than any checkpoint file
    match if_exists(read_head(disk, path, LEN_MAX)) {
        Err(error) => ParsedFile::Unreadable(error),
        Ok(None) => ParsedFile::Missing,
        Ok(Some(content)) => {
            let stored = str::from_utf8(&content).ok().and_then(StoredCheckpoint::from_text);
            stored.map_or(ParsedFile::Damaged, ParsedFile::WellFormed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};
    use crate::sync::Ordering;
    use crate::sys::{FaultyDisk, RealDisk};

    const SAMPLE: Checkpoint = Checkpoint {
        recovery_point: 4711,
        log_start: 3,
        cleaner_offset: 15,
        offset_gaps_allowed_below: 17,
        log_end: 4712,
        active_segment_base_offset: 4000,
        active_segment_size: 81920,
    };

    fn sample_text() -> String {
        let owner = Some(OwningPartition { topic_id: "8XvtwWhcQ4WbGEcuGqCYmA".to_owned(), partition: 3 });
        StoredCheckpoint { checkpoint: SAMPLE, owning_partition: owner }.to_text(CheckpointFormat::Current)
    }

    #[test]
    fn stored_checkpoint_loads_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Checkpoint::load(&RealDisk::default(), dir.path()).unwrap(), (None, None));
        SAMPLE.store(&RealDisk::default(), dir.path()).unwrap();
        assert_eq!(Checkpoint::load(&RealDisk::default(), dir.path()).unwrap(), (Some(SAMPLE), None));
    }

    #[test]
    fn limits_that_a_killed_process_has_overwritten_in_place_become_durable() {
        let old = Checkpoint { log_start: 0, offset_gaps_allowed_below: 0, ..SAMPLE };
        for new in [Checkpoint { log_start: 3, ..old }, Checkpoint { offset_gaps_allowed_below: 17, ..old }] {
            let (root, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let (dir, after) = (root.path().join("data"), root.path().join("after"));
            std::fs::create_dir(&dir).unwrap();
            old.store(&disk, &dir).unwrap();
            let text = StoredCheckpoint { checkpoint: new, owning_partition: None }.to_text(CheckpointFormat::Current);
            open_in_place(&disk, &path(&dir)).unwrap().write_at(text.as_bytes(), 0).unwrap();

            new.sync_unconfirmed_limits(&disk, &dir, &DiskSpaceReserve::default(), false).unwrap();
            disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&dir, &after).unwrap();
            assert_eq!(std::fs::read_to_string(path(&after)).unwrap(), text);
        }
    }

    #[test]
    fn limits_whose_sync_has_failed_become_durable() {
        let old = Checkpoint { log_start: 0, offset_gaps_allowed_below: 0, ..SAMPLE };
        let raised = [Checkpoint { log_start: 3, ..old }, Checkpoint { offset_gaps_allowed_below: 17, ..old }];
        for (new, was_closed) in raised.into_iter().flat_map(|new| [(new, false), (new, true)]) {
            let root = tempfile::tempdir().unwrap();
            let disk = SimulatedDisk::new();
            let dir = root.path().join("data");
            let after = root.path().join("after");
            std::fs::create_dir(&dir).unwrap();
            old.store(&disk, &dir).unwrap();
            disk.fail(Fault::of(OperationKind::Sync).after(1)); // the first sync is that of the copy
            new.store_in_place(&disk, &dir).unwrap_err();
            assert_eq!(Checkpoint::load(&disk, &dir).unwrap().0, Some(new), "the page cache has the new checkpoint");

            new.sync_unconfirmed_limits(&disk, &dir, &DiskSpaceReserve::default(), was_closed).unwrap();
            disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&dir, &after).unwrap();
            assert_eq!(
                Checkpoint::load(&RealDisk::default(), &after).unwrap(),
                (Some(new), None),
                "closed: {was_closed}"
            );
        }
    }

    #[test]
    fn unconfirmed_limits_are_written_again_if_the_device_cannot_read_them() {
        for (error, is_written) in [(io::ErrorKind::Unsupported, false), (io::ErrorKind::Other, true)] {
            let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
            let new = Checkpoint { log_start: 3, ..SAMPLE };
            new.store(&RealDisk::default(), dir.path()).unwrap();
            std::fs::remove_file(dir.path().join(CHECKPOINT_COPY_FILE)).unwrap();

            *disk.faults().next_comparison_error.lock() = Some(error);
            new.sync_unconfirmed_limits(&disk, dir.path(), &DiskSpaceReserve::default(), true).unwrap();
            assert_eq!(0 < disk.faults().write_count.load(Ordering::SeqCst), is_written, "{error}");
        }
    }

    #[test]
    fn checkpoint_loads_if_either_primary_or_copy_is_intact() {
        let corrupt: [fn(&Path); 5] = [
            |path| std::fs::remove_file(path).unwrap(),
            |path| std::fs::write(path, "").unwrap(),
            |path| std::fs::write(path, [0; 200]).unwrap(),
            |path| std::fs::write(path, sample_text().replace("log-start-offset 0", "log-start-offset 1")).unwrap(),
            |path| std::fs::write(path, sample_text().trim_end()).unwrap(),
        ];
        for (number, corrupt) in corrupt.into_iter().enumerate() {
            let dir = tempfile::tempdir().unwrap();
            let load = || Checkpoint::load(&RealDisk::default(), dir.path()).unwrap();
            SAMPLE.store(&RealDisk::default(), dir.path()).unwrap();
            corrupt(&dir.path().join(CHECKPOINT_COPY_FILE));
            assert_eq!(load(), (Some(SAMPLE), None), "{number}");
            SAMPLE.store(&RealDisk::default(), dir.path()).unwrap();
            corrupt(&dir.path().join(CHECKPOINT_FILE));
            let (found, problem) = load();
            let found = found.unwrap();
            let recovery_point = if number == 0 { 0 } else { 4711 };
            assert_eq!(
                (found.log_start, found.recovery_point, found.recovery_point_position()),
                (3, recovery_point, None),
                "{number}"
            );
            assert!(problem.unwrap().contains("taken from thalweg-checkpoint.copy"), "{number}");
            corrupt(&dir.path().join(CHECKPOINT_COPY_FILE));
            assert_eq!(load().0, None);
            assert_eq!(load().1.is_none(), number == 0, "only two missing files should go unreported");
        }
    }

    /// Wherever the write stops, the log start offset is either the old or the new one.
    #[test]
    fn interrupted_write_leaves_old_or_new_checkpoint() {
        let new = Checkpoint { log_start: 4000, ..SAMPLE };
        for changes in 0.. {
            let dir = tempfile::tempdir().unwrap();
            SAMPLE.store(&RealDisk::default(), dir.path()).unwrap();
            let disk = FaultyDisk::default();
            let faults = disk.faults();
            faults.keeps_failing.store(true, Ordering::SeqCst);
            *faults.mutations_until_failure.lock() = Some(changes);
            let is_stored = new.store(&disk, dir.path()).is_ok();
            let is_enough = faults.has_mutations_left_before_failure();
            let load = || Checkpoint::load(&RealDisk::default(), dir.path()).unwrap();
            let (found, problem) = load();
            assert!(found == Some(new) || (found == Some(SAMPLE) && !is_stored), "{changes}: {found:?}");
            assert_eq!(problem, None);
            if is_enough {
                std::fs::write(dir.path().join(CHECKPOINT_FILE), "").unwrap();
                assert_eq!(load().0.unwrap().log_start, 4000);
                break;
            }
        }
    }

    /// The text is in the format of version 0.1.0, which had no compaction.
    #[test]
    fn checkpoint_in_format_of_first_release_is_parsed() {
        let text = "0\n6\nrecovery-point 00000000000000004711\nlog-start-offset 00000000000000000003\n\
                    cleaner-offset 00000000000000000017\nlog-end-offset 00000000000000004712\n\
                    active-base 00000000000000004000\nactive-size 00000000000000081920\ncrc32 0558d2fc\n";
        assert_eq!(
            StoredCheckpoint::from_text(text).map(|stored| stored.checkpoint),
            Some(Checkpoint { cleaner_offset: 0, ..SAMPLE })
        );
    }

    #[test]
    fn every_truncation_and_bit_flip_of_checkpoint_is_detected() {
        let text = sample_text();
        for len in 0..text.len() {
            assert_eq!(StoredCheckpoint::from_text(&text[..len]), None, "truncated to {len}");
        }
        for at in 0..text.len() {
            for bit in 0..7 {
                let mut bytes = text.clone().into_bytes();
                bytes[at] ^= 1 << bit;
                let changed = String::from_utf8(bytes).unwrap();
                assert_eq!(StoredCheckpoint::from_text(&changed), None, "byte {at}, bit {bit}");
            }
        }
    }
}

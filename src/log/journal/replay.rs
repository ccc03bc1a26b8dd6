//! The restoration of a log's segments from its journal entries, before the log is recovered.

use std::io;
use std::path::Path;

use super::content::JournaledLog;
use super::format::{Entry, end_of_valid_batches};
use crate::collections::SharedSort;
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::recovery::device_cache::open_with_cache_matching_device;
use crate::segment::{
    ExpectedOffsets, SegmentEnd, SegmentFile, scan_valid_prefix, scannable_len, segment_bases, segment_path,
};
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint, replace_with_copy};
use crate::types::{FilePos, Offset};

/// The behaviour of a replay if files that it needs are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnMissingFiles {
    /// It keeps the journal for a later replay, because the files may come back.
    Wait,
    /// It restores what it can, and reports the rest as lost.
    AcceptLoss,
}

impl OnMissingFiles {
    /// Fails with `problem`, unless the loss is accepted.
    fn fail_unless_accepted(self, problem: &str) -> io::Result<()> {
        let advice = "put the files back and open the directory again, or repair it with the option to accept the loss";
        match self {
            OnMissingFiles::Wait => Err(io::Error::other(format!("{problem}; {advice}"))),
            OnMissingFiles::AcceptLoss => Ok(()),
        }
    }
}

/// The result of replaying the entries of one log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplayOutcome {
    /// Bytes of batches that the segments lacked.
    pub(crate) restored_bytes: u64,
    /// The first journaled offset that could not be restored, because its segment is damaged before it or holds other
    /// records in its place.
    pub(crate) first_unrestored_offset: Option<Offset>,
}

impl JournaledLog<'_> {
    /// Appends the journaled batches that the segments in `dir` lack. They are durable on return. Valid batches are
    /// never overwritten, so the call can be repeated after an error or a crash.
    pub(crate) fn replay(&self, disk: &dyn Disk, dir: &Path, on_missing: OnMissingFiles) -> io::Result<ReplayOutcome> {
        let (checkpoint, checkpoint_damage) = Checkpoint::load(disk, dir)?;
        if checkpoint.is_none() && last_segment_base(disk, dir)?.is_none() {
            on_missing
                .fail_unless_accepted("the partition's directory has no log, so its device may not be mounted")?;
        }
        // Segments that the checkpoint has passed are durable, and may since have been compacted or deleted.
        let is_needed = |entry: &&Entry<'_>| {
            checkpoint.is_none_or(|checkpoint| {
                checkpoint.recovery_point.max(checkpoint.log_start) < entry.end.offset
                    && checkpoint.active_segment_base_offset <= entry.location.segment_base
            })
        };
        let mut entries: Vec<_> = self.entries.iter().filter(is_needed).collect();
        entries.shared_sort_by_key(|entry| (entry.location.segment_base, entry.location.start.file_pos));
        let checkpoint = checkpoint.filter(|_| checkpoint_damage.is_none());
        // Without an intact checkpoint, any segment but the last may have been compacted or deleted.
        let writable_from = match checkpoint {
            Some(_) => 0,
            None => last_segment_base(disk, dir)?.unwrap_or(0),
        };
        let mut outcome = ReplayOutcome::default();
        for entries in entries.chunk_by(|a, b| a.location.segment_base == b.location.segment_base) {
            let Some(base) = entries.first().map(|entry| entry.location.segment_base) else { continue };
            let checkpointed = checkpoint.filter(|checkpoint| checkpoint.active_segment_base_offset == base);
            let segment = SegmentReplay {
                disk,
                path: &segment_path(dir, base, SegmentFile::Log),
                base,
                checkpointed_end: checkpointed.and_then(|checkpoint| checkpoint.recovery_point_position()),
                is_writable: writable_from <= base,
                entries,
            };
            if segment.is_writable && segment.lacks_durable_bytes(checkpointed.is_some(), self.may_lack_entries)? {
                on_missing.fail_unless_accepted(&format!("the segment {base:020}.log is missing or was shortened"))?;
            }
            let restored = segment.run()?;
            if !segment.is_writable && restored.first_unrestored_offset.is_some() {
                on_missing.fail_unless_accepted("the partition's checkpoint is missing or damaged")?;
            }
            outcome.restored_bytes += restored.restored_bytes;
            outcome.first_unrestored_offset = outcome.first_unrestored_offset.or(restored.first_unrestored_offset);
        }
        // A segment may be new or replaced, and a killed process may not have synced the name of the checkpoint.
        disk.sync_dir(dir, SyncPoint::ReplayedSegmentName)?;
        Ok(outcome)
    }
}

fn last_segment_base(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Offset>> {
    match disk.names(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(
            "the partition's directory is missing; restore it, or create an empty one and repair the data directory with \
             the option to accept the loss",
        )),
        names => Ok(segment_bases(&names?).into_iter().max()),
    }
}

/// The replay of the entries of one segment.
struct SegmentReplay<'a> {
    disk: &'a dyn Disk,
    path: &'a Path,
    base: Offset,
    /// The end of the batches that the checkpoint declares durable, if it lies in this segment.
    checkpointed_end: Option<SegmentEnd>,
    is_writable: bool,
    /// Sorted by position. Entries can overlap, and direct syncs leave gaps between them.
    entries: &'a [&'a Entry<'a>],
}

impl SegmentReplay<'_> {
    /// Returns whether the file is missing or too short, in a way that no crash explains. Bytes that precede an entry and are in
    /// no other entry were synced directly, unless the journal `may_lack_entries`.
    fn lacks_durable_bytes(&self, is_in_checkpoint: bool, may_lack_entries: bool) -> io::Result<bool> {
        let (mut durable_len, mut journaled_end) = (self.checkpointed_end.map_or(0, |end| end.file_pos), 0);
        for Entry { location, end, .. } in self.entries.iter().filter(|_| !may_lack_entries) {
            if journaled_end < location.start.file_pos {
                durable_len = durable_len.max(location.start.file_pos);
            }
            journaled_end = journaled_end.max(end.file_pos);
        }
        match self.disk.entry(self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(is_in_checkpoint || durable_len > 0),
            entry => Ok(entry?.len < u64::from(durable_len)),
        }
    }

    fn run(&self) -> io::Result<ReplayOutcome> {
        let first = self.entries.first().map(|entry| entry.location.start);
        match self.disk.entry(self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !self.is_writable || first != Some(SegmentEnd::start_of(self.base)) {
                    return Ok(ReplayOutcome { restored_bytes: 0, first_unrestored_offset: Some(self.base) });
                }
                self.disk.open(self.path, OpenMode::Create)?;
            }
            Ok(entry) if entry.names > 1 => self.replace_with_copy()?, // the other name must not see the change
            entry => drop(entry?),
        }
        let outcome = self.restore(&*self.open_as_on_device()?)?;
        if outcome.restored_bytes == 0 {
            return Ok(outcome);
        }
        // After an earlier I/O error, ext4 can accept a write to the same place and then read back zeros. A second pass
        // over what the device holds detects that, and a copy of the file has new blocks.
        if self.restore(&*self.open_as_on_device()?)?.restored_bytes > 0 {
            self.replace_with_copy()?;
        }
        Ok(outcome)
    }

    fn replace_with_copy(&self) -> io::Result<()> {
        replace_with_copy(self.disk, self.path, self.disk.entry(self.path)?.len, SyncPoint::ReplayedSegment)
    }

    /// Syncs and opens the segment, so that whatever a read returns is durable.
    fn open_as_on_device(&self) -> io::Result<Arc<dyn DiskFile>> {
        let len = self.disk.entry(self.path)?.len;
        let start = self.checkpointed_end.map(|end| u64::from(end.file_pos)).filter(|start| *start <= len);
        open_with_cache_matching_device(self.disk, self.path, start.unwrap_or(0)..len, [SyncPoint::ReplayedSegment; 2])
    }

    /// Writes the batches that continue the valid batches of `file`, without syncing them.
    fn restore(&self, file: &dyn DiskFile) -> io::Result<ReplayOutcome> {
        let len = scannable_len(file)?;
        let mut valid_end =
            self.checkpointed_end.filter(|end| end.file_pos <= len).unwrap_or(SegmentEnd::start_of(self.base));
        let (mut outcome, mut existing) = (ReplayOutcome::default(), Vec::new());
        valid_end = self.scan(file, valid_end, len)?;
        for Entry { location, end, batches } in self.entries.iter().copied() {
            if valid_end.file_pos < location.start.file_pos {
                valid_end = self.scan(file, valid_end, len)?; // the batches in between were synced directly
            }
            let present_len = valid_end.file_pos.min(end.file_pos).checked_sub(location.start.file_pos);
            let parts = present_len.and_then(|len| batches.split_at_checked(len as usize));
            let Some((present, missing)) = parts else { return Ok(outcome.stopped_at(valid_end.offset)) };
            existing.resize(present.len(), 0);
            file.read_at(&mut existing, u64::from(location.start.file_pos))?;
            // A release without the journal may have opened the directory, and appended other records at these offsets.
            if existing != present {
                return Ok(outcome.stopped_at(location.start.offset));
            }
            if missing.is_empty() {
                continue;
            }
            if !self.is_writable || end_of_valid_batches(missing, valid_end) != Some(*end) {
                return Ok(outcome.stopped_at(valid_end.offset));
            }
            file.write_at(missing, u64::from(valid_end.file_pos))?;
            outcome.restored_bytes += missing.len() as u64;
            valid_end = *end;
        }
        Ok(outcome)
    }

    /// Returns the end of the valid batches that follow `from` in the first `len` bytes of `file`.
    fn scan(&self, file: &dyn DiskFile, from: SegmentEnd, len: FilePos) -> io::Result<SegmentEnd> {
        // An imported log can have offset gaps, but none at or after a journal entry.
        let gaps_below = self.entries.first().map_or(0, |entry| entry.location.start.offset);
        let offsets = ExpectedOffsets::new(self.base, gaps_below).starting_at(from.offset);
        let found = scan_valid_prefix(file, from.file_pos..len.max(from.file_pos), offsets, &mut |_, _| {})?;
        Ok(found.end())
    }
}

impl ReplayOutcome {
    fn stopped_at(self, offset: Offset) -> Self {
        ReplayOutcome { first_unrestored_offset: Some(offset), ..self }
    }
}

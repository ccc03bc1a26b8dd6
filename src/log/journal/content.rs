//! The reading of a journal that an earlier process has left.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::directory::{JournalDirectory, LogId};
use super::format::{Entry, Frame, Sequence, find_frames, parse_entries, starts_with_frame};
use crate::error::{Error, Result};
use crate::sys::{Disk, OpenMode};
use crate::types::{Offset, TopicPartition};

/// Bytes beyond this position are not read. No writer creates a file that large.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The frames of a journal that are not retired.
#[derive(Debug)]
pub(crate) struct JournalContent {
    id: u64,
    files: Vec<(PathBuf, Vec<u8>)>,
    /// The index of the file and the position of the entries of each intact frame, oldest first.
    frames: Vec<(usize, Range<usize>)>,
    /// A frame that is known to be durable records that all frames before this one are retired.
    durably_retired_below: Sequence,
    /// The logs that remain to be replayed, or `None` for all.
    deferred_logs: Option<BTreeSet<LogId>>,
    /// Number of frames that were durable once, but are now missing or corrupt.
    damaged_frames: u64,
}

/// The entries of one log, oldest first.
#[derive(Debug)]
pub(crate) struct JournaledLog<'a> {
    /// The name of the log. It comes from the disk, so validate it before it is used in a path.
    pub(crate) partition: TopicPartition,
    pub(crate) topic_id: Uuid,
    pub(super) entries: Vec<Entry<'a>>,
}

impl JournaledLog<'_> {
    pub(crate) fn id(&self) -> LogId {
        (self.topic_id, self.partition.partition())
    }

    /// Returns the offset after the last journaled record.
    pub(crate) fn end_offset(&self) -> Offset {
        self.entries.iter().map(|entry| entry.end.offset).max().unwrap_or(0)
    }
}

impl JournalContent {
    /// Reads the journal into memory. Returns `None` if there is none.
    ///
    /// # Errors
    ///
    /// `Storage` if the journal has another format version, or an I/O error.
    pub(crate) fn read(directory: &JournalDirectory) -> Result<Option<Self>> {
        let Some((id, paths)) = directory.find()? else { return Ok(None) };
        let read = |path: PathBuf| match read_file(directory.disk(), &path) {
            Ok(bytes) => Ok((path, bytes)),
            Err(error) => Err(Error::io("read the journal", &path, error)),
        };
        let content = JournalContent::parse(id, paths.into_iter().map(read).collect::<Result<_>>()?);
        let deferred_logs = directory.deferred_logs().map_err(|error| Error::io("list", directory.path(), error))?;
        Ok(Some(JournalContent { deferred_logs, ..content }))
    }

    /// Finds the frames that are not retired.
    ///
    /// The newest header tells which frames are still needed. Only the newest frame can be torn, because each frame is
    /// written after the previous one is durable. Any other needed frame that is not intact is damage.
    fn parse(id: u64, files: Vec<(PathBuf, Vec<u8>)>) -> Self {
        let mut found = BTreeMap::<Sequence, (usize, Frame)>::new();
        for (index, (_, bytes)) in files.iter().enumerate() {
            found.extend(find_frames(bytes, id).into_iter().map(|frame| (frame.sequence, (index, frame))));
        }
        let (oldest, newest) =
            found.last_key_value().map_or((0, 0), |(newest, (_, frame))| (frame.oldest_needed, *newest));
        let durably_retired_below = found.values().nth_back(1).map_or(0, |(_, frame)| frame.oldest_needed);
        let (mut frames, mut damaged_frames) = (Vec::new(), newest.abs_diff(oldest));
        // The newest frame is damaged, and not torn, if its file was truncated or if no header fits the journal's id.
        let is_newest_damaged = match found.last_key_value() {
            Some((_, (_, frame))) => frame.is_truncated,
            None => files.iter().any(|(_, bytes)| starts_with_frame(bytes)),
        };
        damaged_frames = damaged_frames.saturating_add(u64::from(is_newest_damaged));
        for (sequence, (index, frame)) in found.split_off(&oldest) {
            let is_well_formed = |range: &Range<usize>| entries_at(&files, index, range).is_some();
            let Some(range) = frame.entries.filter(is_well_formed) else { continue };
            frames.push((index, range));
            damaged_frames -= u64::from(sequence < newest);
        }
        JournalContent { id, files, frames, durably_retired_below, deferred_logs: None, damaged_frames }
    }

    /// Returns a description of the damage, if frames that were durable cannot be read or cannot be replayed.
    pub(crate) fn damage(&self) -> Option<String> {
        if self.deferred_logs.as_ref().is_some_and(BTreeSet::is_empty) {
            return Some("the files that name the partitions of a deferred journal were deleted".to_owned());
        }
        let count = self.damaged_frames;
        (count > 0).then(|| format!("the journal is damaged (unreadable frames: {count})"))
    }

    /// Returns the entries of each log that remains to be replayed, sorted by the log's name.
    pub(crate) fn logs(&self) -> Vec<JournaledLog<'_>> {
        let mut logs = BTreeMap::<_, Vec<Entry<'_>>>::new();
        for entry in self.frames.iter().filter_map(|(index, range)| entries_at(&self.files, *index, range)).flatten() {
            let location = entry.location;
            logs.entry((location.topic, location.partition, location.topic_id)).or_default().push(entry);
        }
        let to_log = |((topic, number, topic_id), entries): ((&str, i32, Uuid), _)| JournaledLog {
            partition: TopicPartition::new(topic, number),
            topic_id,
            entries,
        };
        let is_pending =
            |log: &JournaledLog<'_>| self.deferred_logs.as_ref().is_none_or(|logs| logs.contains(&log.id()));
        logs.into_iter().map(to_log).filter(is_pending).collect()
    }

    /// Deletes the files without a needed frame, which makes room for a replay on a full disk. Ignores errors.
    pub(crate) fn remove_unneeded_files(&self, directory: &JournalDirectory) {
        if self.damaged_frames > 0 {
            return; // all files are kept for inspection
        }
        for (path, bytes) in &self.files {
            let newest = find_frames(bytes, self.id).iter().map(|frame| frame.sequence).max();
            if newest.is_none_or(|newest| newest < self.durably_retired_below) {
                let _ = directory.disk().remove_file(path);
            }
        }
    }

    /// Returns the random number that distinguishes this journal from earlier and later ones.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }
}

fn entries_at<'a>(files: &'a [(PathBuf, Vec<u8>)], index: usize, range: &Range<usize>) -> Option<Vec<Entry<'a>>> {
    parse_entries(files.get(index)?.1.get(range.clone())?)
}

fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
    let len = file.read_at(&mut bytes, 0)?;
    bytes.truncate(len);
    Ok(bytes)
}

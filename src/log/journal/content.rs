//! The reading of a journal that an earlier process has left.

use std::ops::Range;

use uuid::Uuid;

use super::directory::{JournalDirectory, JournalListing, LogId};
use super::file::JournalFile;
use super::format::{
    Entry, FRAME_HEADER_LEN, Frame, Sequence, find_frames, has_corrupt_header, parse_entries, starts_with_frame,
};
use crate::collections::{SortedMap, SortedSet};
use crate::error::Result;
use crate::segment::SegmentEnd;
use crate::types::{Offset, TopicPartition};

/// The frames of a journal that are not retired.
#[derive(Debug, Default)]
pub(crate) struct JournalContent {
    id: Option<u64>,
    files: Vec<JournalFile>,
    /// The index of the file and the position of the entries of each intact frame, oldest first.
    frames: Vec<(usize, Range<usize>)>,
    /// A frame that is known to be durable records that all frames before this one are retired.
    durably_retired_below: Sequence,
    /// The logs that remain to be replayed, or `None` for all.
    deferred_logs: Option<SortedSet<LogId>>,
    /// Number of frames that were durable once, but are now missing or corrupt.
    damaged_frames: u64,
    /// The size of the newest frame in bytes, if a crash may have interrupted its write.
    torn_bytes: u64,
    /// A description of a missing or unreadable part that may hold needed frames.
    missing_part: Option<String>,
}

/// The entries of one log, oldest first.
#[derive(Debug)]
pub(crate) struct JournaledLog<'a> {
    /// The name of the log. It comes from the disk, so validate it before it is used in a path.
    pub(crate) partition: TopicPartition,
    pub(crate) topic_id: Uuid,
    pub(super) entries: Vec<Entry<'a>>,
    /// Whether entries may have been lost with damaged frames.
    pub(super) may_lack_entries: bool,
}

impl JournaledLog<'_> {
    pub(crate) fn id(&self) -> LogId {
        (self.topic_id, self.partition.partition())
    }

    /// Returns the end of the journaled batches in each segment, by its base offset.
    pub(crate) fn segment_ends(&self) -> SortedMap<Offset, SegmentEnd> {
        let mut ends = SortedMap::new();
        ends.extend(self.entries.iter().map(|entry| (entry.location.segment_base, entry.end))); // the newest one wins
        ends
    }
}

impl JournalContent {
    /// Reads the journal into memory. Returns `None` if there is none.
    ///
    /// # Errors
    ///
    /// `Storage` if the journal has another format version.
    pub(crate) fn read(directory: &JournalDirectory) -> Result<Option<Self>> {
        Ok(match directory.list()? {
            JournalListing::Absent => None,
            JournalListing::Unidentified(reason) => {
                Some(JournalContent { missing_part: Some(reason), ..Self::default() })
            }
            JournalListing::Found { id, files, deferred_logs } => {
                let files = files.into_iter().map(|(number, len)| JournalFile::read(directory, number, len));
                Some(JournalContent { deferred_logs, ..JournalContent::parse(id, files.collect()) })
            }
        })
    }

    /// Finds the frames that are not retired.
    ///
    /// The newest header tells which frames are still needed. Only the newest frame can be torn, because each frame is
    /// written after the previous one is durable. Any other needed frame that is not intact is damage.
    fn parse(id: u64, files: Vec<JournalFile>) -> Self {
        let mut found = SortedMap::<Sequence, (usize, Frame)>::new();
        for (index, file) in files.iter().enumerate() {
            found.extend(find_frames(&file.bytes, id).into_iter().map(|frame| (frame.sequence, (index, frame))));
        }
        let last = found.values().next_back().cloned();
        let (oldest, newest) = last.as_ref().map_or((0, 0), |(_, frame)| (frame.oldest_needed, frame.sequence));
        let durably_retired_below = found.values().nth_back(1).map_or(0, |(_, frame)| frame.oldest_needed);
        let (mut frames, mut damaged_frames) = (Vec::new(), newest.abs_diff(oldest));
        for (sequence, (index, frame)) in found.into_iter().filter(|(sequence, _)| oldest <= *sequence) {
            let is_well_formed = |range: &Range<usize>| entries_at(&files, index, range).is_some();
            let Some(range) = frame.entries.filter(is_well_formed) else { continue };
            frames.push((index, range));
            damaged_frames -= u64::from(sequence < newest);
        }
        let mut content =
            JournalContent { id: Some(id), files, frames, durably_retired_below, damaged_frames, ..Self::default() };
        content.check_end(id, last.as_ref());
        content
    }

    /// Checks whether the `newest` frame that was found, in the file with the given index, is intact and really is the last one.
    /// The next frame would directly follow it, or start a file.
    fn check_end(&mut self, id: u64, newest: Option<&(usize, Frame)>) {
        let next = newest.map_or(0, |(_, frame)| frame.sequence.saturating_add(1));
        let mut is_damaged = false;
        for (index, JournalFile { bytes, holes, .. }) in self.files.iter().enumerate() {
            let frame = newest.filter(|(file, _)| *file == index).map(|(_, frame)| frame);
            match frame.filter(|frame| frame.entries.is_none()) {
                Some(frame) if frame.may_be_torn(bytes) => self.torn_bytes = frame.extent.len() as u64,
                Some(_) => is_damaged = true,
                None => is_damaged |= newest.is_none() && starts_with_frame(bytes), // no header fits the journal's id
            }
            let next_position = frame.map_or(0, Frame::next_position);
            is_damaged |= has_corrupt_header(bytes, next_position, id, next);
            let end = frame.map_or(0, |frame| frame.extent.start)..next_position + FRAME_HEADER_LEN;
            let is_needed =
                |hole: &Range<usize>| self.damaged_frames > 0 || hole.start < end.end && end.start < hole.end;
            if let Some((_, what)) = holes.iter().find(|(hole, _)| is_needed(hole)) {
                self.missing_part.get_or_insert_with(|| what.clone());
            }
        }
        self.damaged_frames = self.damaged_frames.saturating_add(u64::from(is_damaged));
    }

    /// Describes a part of the journal that may hold needed frames, and is missing or unreadable. Unlike a corrupt part, it can
    /// come back.
    pub(crate) fn missing_part(&self) -> Option<&str> {
        self.missing_part.as_deref()
    }

    /// Returns the size in bytes of the last write if it is incomplete, and otherwise 0.
    pub(crate) fn torn_bytes(&self) -> u64 {
        self.torn_bytes
    }

    /// Returns whether the journal has not changed between two reads.
    pub(crate) fn is_same_state(&self, other: &Self) -> bool {
        (self.id, self.damage()) == (other.id, other.damage())
            && self.files.iter().map(|file| &file.bytes).eq(other.files.iter().map(|file| &file.bytes))
    }

    /// Returns a description of the damage, if frames that were durable cannot be read or cannot be replayed.
    pub(crate) fn damage(&self) -> Option<String> {
        if self.deferred_logs.as_ref().is_some_and(SortedSet::is_empty) {
            return Some("the files that name the partitions of a deferred journal were deleted".to_owned());
        }
        let count = self.damaged_frames;
        let frames = (count > 0).then(|| format!("the journal is damaged (unreadable frames: {count})"));
        self.missing_part.clone().or(frames)
    }

    /// Returns the entries of each log that remains to be replayed, sorted by the log's name.
    pub(crate) fn logs(&self) -> Vec<JournaledLog<'_>> {
        let mut logs = SortedMap::<_, Vec<Entry<'_>>>::new();
        for entry in self.frames.iter().filter_map(|(index, range)| entries_at(&self.files, *index, range)).flatten() {
            let location = entry.location;
            logs.entry((location.topic, location.partition, location.topic_id)).or_default().push(entry);
        }
        let to_log = |((topic, number, topic_id), entries): ((&str, i32, Uuid), _)| JournaledLog {
            partition: TopicPartition::new(topic, number),
            topic_id,
            entries,
            may_lack_entries: self.damaged_frames > 0,
        };
        let is_pending =
            |log: &JournaledLog<'_>| self.deferred_logs.as_ref().is_none_or(|logs| logs.contains(&log.id()));
        logs.into_iter().map(to_log).filter(is_pending).collect()
    }

    /// Deletes the files without a needed frame, which makes room for a replay on a full disk. Ignores errors.
    pub(crate) fn remove_unneeded_files(&self, directory: &JournalDirectory) {
        // The files of a damaged journal are kept for inspection.
        let Some(id) = self.id.filter(|_| self.damage().is_none()) else { return };
        let is_unneeded = |file: &&JournalFile| {
            find_frames(&file.bytes, id).iter().all(|frame| frame.sequence < self.durably_retired_below)
        };
        let unneeded: Vec<_> = self.files.iter().filter(is_unneeded).map(|file| file.number).collect();
        if !unneeded.is_empty() && directory.remove_from_inventory(&|number| unneeded.contains(&number)).is_ok() {
            for number in unneeded {
                let _ = directory.disk.remove_file(&directory.file_path(number));
            }
        }
    }

    /// Returns the random number that distinguishes this journal from earlier and later ones, if it is known.
    pub(crate) fn id(&self) -> Option<u64> {
        self.id
    }
}

fn entries_at<'a>(files: &'a [JournalFile], index: usize, range: &Range<usize>) -> Option<Vec<Entry<'a>>> {
    parse_entries(files.get(index)?.bytes.get(range.clone())?)
}

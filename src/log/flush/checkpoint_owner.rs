//! Detection of a checkpoint file that belongs to a different partition than the directory that it is in.
//!
//! A checkpoint determines which records are deleted, so a checkpoint that was restored into the wrong directory must
//! not be trusted. Each checkpoint therefore records its topic id and partition. A checkpoint from an earlier release
//! lacks those, and is compared with the segment files instead.

use std::io;
use std::path::Path;

use super::checkpoint::Checkpoint;
use crate::entries::{PARTITION_METADATA_FILE, topic_file_name};
use crate::segment::{
    ExpectedOffsets, SegmentEnd, end_offset, find_valid_batch, open_segment_file, scannable_len, segment_bases,
};
use crate::sys::{Disk, if_exists, read_head};
use crate::types::{FilePos, Offset};

/// Length of a topic id in Kafka's base64 form.
const TOPIC_ID_BASE64_LEN: usize = 22;

/// The partition that a checkpoint was written for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::log) struct OwningPartition {
    pub(in crate::log) topic_id: String,
    pub(in crate::log) partition: i32,
}

impl OwningPartition {
    /// Combines `topic_id` with the partition number in the name of `dir`.
    pub(in crate::log) fn new(topic_id: &str, dir: &Path) -> Option<Self> {
        Some(OwningPartition { topic_id: topic_id.to_owned(), partition: parse_topic_and_partition(dir)?.1 })
    }

    /// Returns the topic id and partition number of the log in `dir`, or `None` if its `partition.metadata` file has no
    /// topic id.
    pub(in crate::log) fn of_directory(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let id = read_topic_id(disk, &dir.join(PARTITION_METADATA_FILE), "topic_id:")?;
        Ok(id.and_then(|id| OwningPartition::new(&id, dir)))
    }

    /// Returns whether `dir` is this partition's directory.
    ///
    /// The topic id may match either the `partition.metadata` file in `dir` or the topic's `<topic>.topic` file.
    /// Accepting `partition.metadata` allows a directory to be copied to another topic. Accepting `<topic>.topic` keeps
    /// the checkpoint valid if `partition.metadata` is damaged.
    pub(in crate::log) fn owns_directory(&self, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
        let Some((topic, partition)) = parse_topic_and_partition(dir) else { return Ok(true) };
        if partition != self.partition {
            return Ok(false);
        }
        let in_metadata = read_topic_id(disk, &dir.join(PARTITION_METADATA_FILE), "topic_id:")?;
        if in_metadata.as_ref() == Some(&self.topic_id) {
            return Ok(true);
        }
        let in_topic_file = read_topic_id(disk, &dir.with_file_name(topic_file_name(topic)), "topic.id=")?;
        Ok(in_topic_file.map_or(in_metadata.is_none(), |id| id == self.topic_id))
    }
}

/// Splits the name of a partition's directory into topic and number.
fn parse_topic_and_partition(dir: &Path) -> Option<(&str, i32)> {
    let (topic, number) = dir.file_name()?.to_str()?.rsplit_once('-')?;
    Some((topic, number.parse().ok()?))
}

/// Reads the topic id that follows `key` near the start of a small text file.
fn read_topic_id(disk: &dyn Disk, path: &Path, key: &str) -> io::Result<Option<String>> {
    use io::ErrorKind::{IsADirectory, NotFound, PermissionDenied};
    let content = match read_head(disk, path, 256) {
        Err(error) if matches!(error.kind(), NotFound | IsADirectory | PermissionDenied) => return Ok(None),
        content => content?,
    };
    let text = String::from_utf8_lossy(&content);
    let id = text.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    Ok(id
        .filter(|id| id.len() == TOPIC_ID_BASE64_LEN && id.bytes().all(|byte| byte.is_ascii_graphic()))
        .map(str::to_owned))
}

/// Returns the base offset of the first segment in `dir`.
pub(in crate::log) fn first_segment_base_offset(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Offset>> {
    Ok(segment_bases(&disk.names(dir)?).into_iter().min())
}

/// Returns whether intact batches in `dir` prove that `checkpoint` was written for another log.
///
/// Returns `false` if batches are merely missing or corrupt. The checkpoint must stay in use in that case, because
/// recovery needs it to detect and report the damage.
pub(in crate::log) fn contradicts_segments(checkpoint: &Checkpoint, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    if checkpoint.active_segment_base_offset < checkpoint.offset_gaps_allowed_below {
        return Ok(false); // compaction may have rewritten the segment since
    }
    match contradicts_active_segment(checkpoint, disk, dir) {
        // If another process writes the log, it may have deleted the segment meanwhile. That is no evidence against the
        // checkpoint.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => Ok(false),
        compared => compared,
    }
}

fn contradicts_active_segment(checkpoint: &Checkpoint, disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    let base = checkpoint.active_segment_base_offset;
    let Some(file) = if_exists(open_segment_file(disk, dir, base))? else {
        // If an earlier segment contains offsets beyond `base`, this log never had a segment that starts at `base`,
        // which contradicts the checkpoint.
        let bases = segment_bases(&disk.names(dir)?).into_iter();
        let Some(earlier) = bases.filter(|earlier| *earlier < base).max() else { return Ok(false) };
        return Ok(end_offset(disk, dir, earlier)?.is_some_and(|end| base < end));
    };
    let Some(position) = checkpoint.recovery_point_position().filter(|position| position.file_pos > 0) else {
        return Ok(false);
    };
    let len = scannable_len(&*file)?;
    let mut next_base_offset = [0; 8];
    let is_confirmed = if len == position.file_pos {
        end_offset(disk, dir, base)? == Some(position.offset)
    } else {
        let read = file.read_at(&mut next_base_offset, u64::from(position.file_pos))?;
        read == next_base_offset.len() && Offset::from_be_bytes(next_base_offset) == position.offset
    };
    if is_confirmed {
        return Ok(false);
    }

    let offsets = ExpectedOffsets::new(base, checkpoint.offset_gaps_allowed_below);
    let reached = find_valid_batch(&*file, 0..len, offsets, &|file_pos, batch| {
        position.offset <= batch.next_offset() || position.file_pos <= file_pos + batch.size() as FilePos
    })?;
    Ok(reached.is_some_and(|(file_pos, batch)| SegmentEnd::after(file_pos, &batch) != position))
}

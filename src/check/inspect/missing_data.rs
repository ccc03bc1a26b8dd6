//! The rule that tells a missing segment from a gap left by compaction.

use std::ops::Range;
use std::path::Path;

use crate::entries::{KAFKA_CLEANER_CHECKPOINT, topic_file_name};
use crate::log::{Checkpoint, MissingSegment};
use crate::sys::Disk;
use crate::topic::TopicFile;
use crate::types::Offset;

/// Returns whether records are missing in `gap`, the offsets between two segments in the compacted part of the log in `dir`.
///
/// Compaction here keeps the header of a segment's last batch, so it leaves no such gap. Kafka's compaction does. The gap
/// therefore counts as a loss if a file still names the missing segment, or if nothing suggests that the log is Kafka's.
pub(in crate::check) fn is_compacted_segment_missing(
    disk: &dyn Disk,
    dir: &Path,
    topic: &str,
    checkpoint: Option<Checkpoint>,
    gap: Range<Offset>,
) -> bool {
    let Some(checkpoint) = checkpoint.filter(|_| !gap.is_empty()) else { return false };
    let found = disk.names(dir).and_then(|names| MissingSegment::find_all(disk, dir, &names, Some(checkpoint), true));
    let is_found_by_open = found.map_or(true, |found| found.iter().any(|segment| gap.contains(&segment.base)));
    let topic_file = || TopicFile::read(disk, &dir.with_file_name(topic_file_name(topic)));
    let is_queue = || topic_file().is_some_and(|file| file.config.get_retention_share_hold());
    let was_compacted_here = checkpoint.cleaner_offset > 0 || topic == crate::topic::SCHEDULE_TOPIC || is_queue();
    is_found_by_open || was_compacted_here && disk.entry(&dir.with_file_name(KAFKA_CLEANER_CHECKPOINT)).is_err()
}

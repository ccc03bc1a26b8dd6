//! The rules that tell lost data from the traces of a power cut or of compaction.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::classify::{FileKind, classify};
use crate::log::Checkpoint;
use crate::record::{BatchHeader, HEADER_LEN};
use crate::segment::{SegmentEnd, has_valid_batch_after_damage};
use crate::sys::{Disk, DiskFile};
use crate::topic::{TOPIC_FILE_EXTENSION, TopicFile, read_text};
use crate::types::{FilePos, Offset};

/// The unit that a device writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// Kafka's record of the compacted offsets, which shows that a Kafka broker has used the data directory.
pub(in crate::check) const KAFKA_CLEANER_CHECKPOINT: &str = "cleaner-offset-checkpoint";

/// Returns the size that the unvalidated batch header at `pos` declares, or `None` if its length field is zero.
pub(in crate::check) fn declared_batch_size(file: &dyn DiskFile, pos: u64) -> io::Result<Option<u64>> {
    let mut bytes = [0; HEADER_LEN];
    file.read_at(&mut bytes, pos)?;
    let header = BatchHeader::from_prefix_unchecked(&bytes).filter(|_| bytes[8..12] != [0; 4]);
    Ok(header.map(|header| header.size().max(HEADER_LEN) as u64))
}

/// Returns whether a part of the invalid batch at `start` seems never to have reached the device.
///
/// A power cut keeps any subset of the unsynced sectors, and the others read as zeros. Intact batches can therefore follow
/// such a batch. A batch that is invalid without a blank sector was changed after it had been written.
pub(in crate::check) fn has_unwritten_sector(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    let first = u64::from(start.file_pos);
    let Some(size) = declared_batch_size(file, first)? else { return Ok(true) };
    let end = first.saturating_add(size).min(file.len()?);
    let leading_zeros = u64::from(start.offset.leading_zeros() / 8);
    let (mut pos, mut sector) = (first, [0; SECTOR_BYTES as usize]);
    while pos < end {
        let next = (pos + 1).next_multiple_of(SECTOR_BYTES);
        let read = file.read_at(&mut sector[..(next - pos) as usize], pos)?;
        if first + leading_zeros < next && sector.iter().take(read).all(|byte| *byte == 0) {
            // If another batch comes first, the declared size is corrupt, and these zeros lie outside the batch.
            let before = start.file_pos..FilePos::try_from(pos).unwrap_or(FilePos::MAX);
            return Ok(!has_valid_batch_after_damage(file, before, start.offset, start.offset.saturating_add(1))?);
        }
        pos = next;
    }
    Ok(false)
}

/// Returns whether records are missing in `gap`, the offsets between two segments in the compacted part of the log in `dir`.
///
/// Compaction here keeps the header of a segment's last batch, so it leaves no such gap. Kafka's compaction does. The gap
/// therefore counts as a loss if an index of the missing segment remains, or if nothing suggests that the log is Kafka's.
pub(in crate::check) fn is_compacted_segment_missing(
    disk: &dyn Disk,
    dir: &Path,
    topic: &str,
    checkpoint: Option<Checkpoint>,
    gap: Range<Offset>,
) -> bool {
    let Some(checkpoint) = checkpoint.filter(|_| !gap.is_empty()) else { return false };
    let Ok(entries) = disk.list(dir) else { return true };
    let has_index = entries.iter().any(|entry| {
        entry.len > 0 && matches!(classify(&entry.name), FileKind::Segment(_, base) if gap.contains(&base))
    });
    let is_queue = || {
        let text = read_text(disk, &dir.with_file_name(format!("{topic}{TOPIC_FILE_EXTENSION}")));
        text.is_ok_and(|text| TopicFile::from_text(&text).is_ok_and(|file| file.config.get_retention_share_hold()))
    };
    let was_compacted_here = checkpoint.cleaner_offset > 0 || is_queue();
    has_index || was_compacted_here && disk.entry(&dir.with_file_name(KAFKA_CLEANER_CHECKPOINT)).is_err()
}

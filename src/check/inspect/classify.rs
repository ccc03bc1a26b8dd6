//! Classification of the files in a partition directory by their names.

use crate::log::{CHECKPOINT_COPY_FILE, CHECKPOINT_FILE, COMPACTION_PROGRESS_FILE, QUARANTINE_SUFFIX, snapshot_offset};
use crate::segment::SegmentFile;
use crate::sys::{DiskEntry, SEGMENT_COPY_TEMP_FILE_NAME, UNVERIFIED_SEGMENT_TEMP_FILE_NAME};
use crate::topic::{LEADER_EPOCH_FILE, PARTITION_METADATA_FILE, TEMP_FILE_NAME, TOPIC_FILE_REDUNDANT_COPY};
use crate::types::Offset;

/// The role of a file in a partition directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::check) enum FileKind {
    /// The log file or an index of the segment with this base offset.
    Segment(SegmentFile, Offset),
    /// The aborted-transaction index of the segment with this base offset.
    AbortedTransactions(Offset),
    /// A snapshot of the state of idempotent producers.
    ProducerSnapshot,
    /// The log's checkpoint file, its redundant copy, or the progress of its compaction.
    Checkpoint,
    /// The redundant copy of the topic file.
    TopicCopy,
    /// Kafka's `partition.metadata`, which holds the topic id.
    Metadata,
    /// Kafka's `leader-epoch-checkpoint`.
    LeaderEpochs,
    /// A `.corrupt` file with bytes that recovery or repair removed from the log. The fields are the base offset of the
    /// segment and the byte position that the data had in it.
    Quarantined(Offset, u64),
    /// A temporary file left by an interrupted write, replacement or deletion.
    Leftover,
    /// A file with an unrecognized name.
    Unknown,
}

/// Returns the role of the file with this name.
pub(in crate::check) fn classify(name: &str) -> FileKind {
    let segment_files = [SegmentFile::Log, SegmentFile::OffsetIndex, SegmentFile::TimeIndex];
    if let Some(found) = segment_files.into_iter().find_map(|file| Some((file, file.parse_base_offset(name)?))) {
        return FileKind::Segment(found.0, found.1);
    }
    match name {
        CHECKPOINT_FILE | CHECKPOINT_COPY_FILE | COMPACTION_PROGRESS_FILE => return FileKind::Checkpoint,
        TOPIC_FILE_REDUNDANT_COPY => return FileKind::TopicCopy,
        PARTITION_METADATA_FILE => return FileKind::Metadata,
        LEADER_EPOCH_FILE => return FileKind::LeaderEpochs,
        TEMP_FILE_NAME | SEGMENT_COPY_TEMP_FILE_NAME | UNVERIFIED_SEGMENT_TEMP_FILE_NAME => return FileKind::Leftover,
        _ => {}
    }
    if let Some(base) = name.strip_suffix(".txnindex").and_then(parse_offset_from_file_stem) {
        return FileKind::AbortedTransactions(base);
    }
    if snapshot_offset(name).is_some() {
        return FileKind::ProducerSnapshot;
    }
    if let Some((base, file_pos)) = parse_quarantine_name(name) {
        return FileKind::Quarantined(base, file_pos);
    }
    let is_leftover = [".cleaned", ".swap", ".deleted", ".tmp"].iter().any(|ending| name.ends_with(ending));
    if is_leftover { FileKind::Leftover } else { FileKind::Unknown }
}

/// Returns whether the file belongs to an interrupted segment replacement or deletion, which the next open resolves.
pub(in crate::check) fn is_segment_swap_or_delete_file(name: &str) -> bool {
    let original_name = [".cleaned", ".swap", ".deleted"].iter().find_map(|ending| name.strip_suffix(ending));
    original_name.is_some_and(|original_name| {
        let kind = classify(original_name);
        matches!(kind, FileKind::Segment(..) | FileKind::AbortedTransactions(_) | FileKind::ProducerSnapshot)
    })
}

/// Returns the base offset and file length of each segment, sorted by base offset. Also returns the base offsets of
/// empty `.log` files between other segments, which are left by failed rolls and are not part of the log.
pub(in crate::check) fn segments_and_empty_log_files(entries: &[DiskEntry]) -> (Vec<(Offset, u64)>, Vec<Offset>) {
    let mut all: Vec<_> = entries
        .iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| Some((SegmentFile::Log.parse_base_offset(&entry.name)?, entry.len)))
        .collect();
    all.sort_unstable();
    let ends = [all.first(), all.last()].map(|segment| segment.map(|(base, _)| *base));
    let strays = all.extract_if(.., |(base, len)| *len == 0 && !ends.contains(&Some(*base)));
    let strays = strays.map(|(base, _)| base).collect();
    (all, strays)
}

/// Parses a file stem that is a 20-digit offset.
fn parse_offset_from_file_stem(text: &str) -> Option<Offset> {
    SegmentFile::Log.parse_base_offset(&format!("{text}.log"))
}

/// Parses the base offset and byte position from `<base>.log.<position>.corrupt` or `<base>.log.corrupt`. Both names
/// may have a numeric suffix.
fn parse_quarantine_name(name: &str) -> Option<(Offset, u64)> {
    let (front, number) = name.split_once(QUARANTINE_SUFFIX)?;
    let is_number = number.strip_prefix('.').is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()));
    if !number.is_empty() && !is_number {
        return None;
    }
    if let Some(base) = SegmentFile::Log.parse_base_offset(front) {
        return Some((base, 0));
    }
    let (log, file_pos) = front.rsplit_once('.')?;
    Some((SegmentFile::Log.parse_base_offset(log)?, file_pos.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_classified_by_name() {
        for (name, kind) in [
            ("00000000000000000007.log", FileKind::Segment(SegmentFile::Log, 7)),
            ("00000000000000000007.timeindex", FileKind::Segment(SegmentFile::TimeIndex, 7)),
            ("00000000000000000007.txnindex", FileKind::AbortedTransactions(7)),
            ("00000000000000000009.snapshot", FileKind::ProducerSnapshot),
            ("00000000000000000007.log.61.corrupt", FileKind::Quarantined(7, 61)),
            ("00000000000000000007.log.corrupt", FileKind::Quarantined(7, 0)),
            ("00000000000000000007.log.61.corrupt.2", FileKind::Quarantined(7, 61)),
            ("00000000000000000007.log.swap", FileKind::Leftover),
            ("thalweg.tmp", FileKind::Leftover),
            ("7.log", FileKind::Unknown),
            ("00000000000000000007.log.x.corrupt", FileKind::Unknown),
            ("00000000000000000007.log.1.corrupt.x", FileKind::Unknown),
        ] {
            assert_eq!(classify(name), kind, "{name}");
        }
    }

    #[test]
    fn files_of_interrupted_segment_replacement_are_recognized_by_name() {
        for (name, expected) in [
            ("00000000000000000007.log.swap", true),
            ("00000000000000000007.txnindex.cleaned", true),
            ("00000000000000000007.snapshot.deleted", true),
            ("00000000000000000007.log.corrupt", false),
            ("7.log.swap", false),
            ("notes.deleted", false),
        ] {
            assert_eq!(is_segment_swap_or_delete_file(name), expected, "{name}");
        }
    }
}

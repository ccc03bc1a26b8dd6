//! Classification of the files in a partition directory by their names.

use crate::collections::SharedSort;
use crate::entries::{EntryKind, PARTITION, Use};
use crate::log::{Checkpoint, take_empty_segments};
use crate::segment::SegmentFile;
use crate::sys::DiskEntry;
use crate::types::Offset;

/// Returns whether the file belongs to an interrupted segment replacement or deletion, which the next open resolves.
pub(in crate::check) fn is_segment_swap_or_delete_file(name: &str) -> bool {
    EntryKind::find(PARTITION, name).is_some_and(|kind| kind.usage == Use::Replacement)
}

/// Returns the base offset and file length of each segment, sorted by base offset. Also returns the base offsets of
/// empty `.log` files between other segments, which are left by failed rolls and are not part of the log.
pub(in crate::check) fn segments_and_empty_log_files(
    entries: &[DiskEntry],
    checkpoint: Option<Checkpoint>,
) -> (Vec<(Offset, u64)>, Vec<Offset>) {
    let mut all: Vec<_> = entries
        .iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| Some((SegmentFile::Log.parse_base_offset(&entry.name)?, entry.len)))
        .collect();
    all.shared_sort();
    let strays = take_empty_segments(&mut all, checkpoint);
    (all, strays)
}

#[cfg(test)]
mod tests {
    use super::*;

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

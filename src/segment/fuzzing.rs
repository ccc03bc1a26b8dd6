//! The checks of the fuzz target for indexes. An index that parses must be written as it was read, and search like a plain scan.

use super::offset_index::{IndexEntry, OffsetIndex};
use super::time_index::TimeIndex;
use crate::types::FilePos;

pub(crate) fn check_offset_index(bytes: &[u8]) {
    let Some(index) = OffsetIndex::from_bytes(bytes, i32::MAX as FilePos) else { return };
    assert_eq!(index.to_bytes(), bytes);
    let words = Vec::from_iter(bytes.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word)));
    let entries = Vec::from_iter(words.as_chunks().0.iter().map(|[offset, file_pos]| (*offset, *file_pos)));
    let pair = |entry: Option<IndexEntry>| entry.map(|it| (it.relative_offset, it.file_pos));
    for wanted in words.iter().take(LOOKUPS_MAX).flat_map(|word| [word.saturating_sub(1), *word, word + 1]) {
        let (below, above) = index.lookup(wanted);
        assert_eq!(pair(below), entries.iter().copied().rfind(|entry| entry.0 <= wanted));
        assert_eq!(pair(above), entries.iter().copied().find(|entry| wanted < entry.0));
        assert_eq!(pair(index.entry_at_or_before(wanted)), entries.iter().copied().rfind(|entry| entry.1 <= wanted));
        assert_eq!(pair(index.entry_at_or_after(wanted)), entries.iter().copied().find(|entry| wanted <= entry.1));
    }
}

pub(crate) fn check_time_index(bytes: &[u8]) {
    let Some(index) = TimeIndex::from_bytes(bytes) else { return };
    let entries = Vec::from_iter(index.entries());
    let again = TimeIndex::from_bytes(&index.to_bytes());
    assert!(again.is_some_and(|again| again.entries().eq(entries.iter().copied())));
    for wanted in entries.iter().take(LOOKUPS_MAX).flat_map(|(time, _)| [time.saturating_sub(1), *time]) {
        assert_eq!(index.lookup(wanted), entries.iter().copied().rfind(|entry| entry.0 <= wanted));
    }
}

/// Bounds the plain scans, whose time would otherwise grow with the square of the input.
const LOOKUPS_MAX: usize = 32;

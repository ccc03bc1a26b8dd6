//! Validation of a segment's offset index and time index against its batches.

use std::io;
use std::path::{Path, PathBuf};

use crate::check::finding::{Finding, Severity};
use crate::check::locked_directory::read_file;
use crate::log::{is_blank, is_noise};
use crate::record::Batch;
use crate::segment::{SegmentFile, segment_path};
use crate::sys::{Disk, SECTOR_BYTES};
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// Compares the entries of both indexes with the segment's batches, which the caller passes in file order.
///
/// An offset index entry must hold the last offset of the batch at its position. A time index entry must hold the
/// largest timestamp so far, and the last offset of the first batch with that timestamp.
#[derive(Debug)]
pub(in crate::check) struct IndexCheck {
    base: Offset,
    offsets: IndexFileCheck,
    times: IndexFileCheck,
    /// The largest batch timestamp seen so far.
    max_timestamp: Timestamp,
}

/// An index entry. Its offset is relative to the segment's base offset.
#[derive(Clone, Copy, Debug)]
pub(in crate::check) struct RawIndexEntry {
    pub(in crate::check) position_or_timestamp: i64,
    pub(in crate::check) relative_offset: i64,
}

impl IndexCheck {
    /// Reads the index files of the segment with base offset `base`, whose `.log` file has `log_len` bytes.
    pub(in crate::check) fn load(disk: &dyn Disk, dir: &Path, base: Offset, log_len: FilePos) -> Self {
        let load = |index| IndexFileCheck::load(disk, segment_path(dir, base, index), index, log_len);
        let (offsets, times) = (load(SegmentFile::OffsetIndex), load(SegmentFile::TimeIndex));
        IndexCheck { base, offsets, times, max_timestamp: NO_TIMESTAMP }
    }

    /// Checks the index entries that refer to the next batch of the segment, which starts at `file_pos`.
    pub(in crate::check) fn on_batch(&mut self, file_pos: FilePos, batch: &Batch<'_>) {
        let (file_pos, last) = (i64::from(file_pos), batch.last_offset());
        while let Some(entry) = self.offsets.peek().filter(|entry| entry.position_or_timestamp <= file_pos) {
            let offset = self.base.saturating_add(entry.relative_offset);
            self.offsets.record_entry_result(match (entry.position_or_timestamp == file_pos, offset == last) {
                (true, true) => Ok(()),
                (true, false) => Err(format!(
                    "an index entry maps offset {offset} to byte {file_pos}, but the batch there ends with \
                     offset {last}"
                )),
                (false, _) => Err(format!(
                    "an index entry maps offset {offset} to byte {}, but no batch starts there",
                    entry.position_or_timestamp
                )),
            });
        }
        let is_larger = batch.max_timestamp() > self.max_timestamp;
        while let Some(entry) =
            self.times.peek().filter(|entry| self.base.saturating_add(entry.relative_offset) <= last)
        {
            let offset = self.base.saturating_add(entry.relative_offset);
            let matches_batch =
                is_larger && entry.position_or_timestamp == batch.max_timestamp() && batch.base_offset() <= offset;
            self.times.mid_batch_entries += usize::from(matches_batch && offset != last);
            self.times.record_entry_result(if matches_batch {
                Ok(())
            } else {
                Err(format!(
                    "a time index entry maps timestamp {} to offset {offset}, but that offset is not in the \
                     first batch with this maximum timestamp",
                    entry.position_or_timestamp
                ))
            });
        }
        self.max_timestamp = self.max_timestamp.max(batch.max_timestamp());
    }

    /// Returns the findings for both indexes. `saw_all_batches` is false if the scan stopped at corrupt data.
    /// `is_sealed` means that the segment is no longer written, so its indexes should exist and be complete.
    pub(in crate::check) fn finish(mut self, saw_all_batches: bool, is_sealed: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        if saw_all_batches && is_sealed && self.times.is_intact() {
            let last = self.times.entries.last().map_or(NO_TIMESTAMP, |entry| entry.position_or_timestamp);
            if last != self.max_timestamp {
                let what = format!(
                    "the last time index entry has timestamp {last}, but the segment's largest timestamp is {}; \
                     the index will be rebuilt",
                    self.max_timestamp
                );
                findings.push(Finding::new(Severity::Warning, &self.times.path, what));
            }
        }
        for entries in [&mut self.offsets, &mut self.times] {
            entries.finish(saw_all_batches, is_sealed, &mut findings);
        }
        findings
    }
}

/// The entries of one index file and the progress of their validation. The first `entries_checked` entries have been compared
/// with the log.
#[derive(Debug, Default)]
struct IndexFileCheck {
    path: PathBuf,
    entry_len: u64,
    entries: Vec<RawIndexEntry>,
    entries_checked: usize,
    mismatches: usize,
    /// The byte position of the first mismatching entry, and a description of the mismatch.
    first_mismatch: Option<(u64, String)>,
    /// Number of index entries whose offset lies inside the right batch, but is not the last offset of that batch.
    mid_batch_entries: usize,
    /// The problem that stopped the parsing of the file.
    parse_error: Option<Finding>,
    is_missing: bool,
    /// Whether a sector seems unwritten. Indexes are never synced, so a power cut can leave one like that until its next use.
    has_unwritten_sector: bool,
    /// Whether the file ends in a zero. A power cut can combine the length of an earlier version with a write that ended early.
    may_end_unwritten: bool,
}

impl IndexFileCheck {
    fn load(disk: &dyn Disk, path: PathBuf, index: SegmentFile, log_len: FilePos) -> Self {
        let mut loaded = IndexFileCheck { path, entry_len: index_entry_len(index) as u64, ..Self::default() };
        match read_file(disk, &loaded.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => loaded.is_missing = true,
            Err(error) => loaded.parse_error = Some(Finding::read_failure(&loaded.path, error)),
            Ok(bytes) => {
                loaded.has_unwritten_sector =
                    bytes.chunks(SECTOR_BYTES as usize).any(|sector| is_blank(sector) || is_noise(sector));
                loaded.may_end_unwritten = bytes.last() == Some(&0);
                if let Err(what) = loaded.store_leading_valid_entries(index, &bytes, log_len) {
                    let file_pos = loaded.entries.len() as u64 * loaded.entry_len;
                    let finding = Finding::new(Severity::Warning, &loaded.path, what + "; the index will be rebuilt");
                    loaded.parse_error = Some(finding.with_location(Some(file_pos), None));
                }
            }
        }
        loaded
    }

    /// Stores the entries up to the first invalid or incomplete one, which the error describes.
    fn store_leading_valid_entries(
        &mut self,
        index: SegmentFile,
        bytes: &[u8],
        log_len: FilePos,
    ) -> Result<(), String> {
        let is_time_index = index == SegmentFile::TimeIndex;
        for entry in index_entries(index, bytes) {
            // Only a time index may repeat an offset.
            let follows = self.entries.last().is_none_or(|last| {
                last.position_or_timestamp < entry.position_or_timestamp
                    && last.relative_offset + i64::from(!is_time_index) <= entry.relative_offset
            });
            let is_in_log = is_time_index || (0..i64::from(log_len)).contains(&entry.position_or_timestamp);
            if !follows || !is_in_log || entry.relative_offset < 0 {
                return Err("an index entry is out of order or points outside the log".to_owned());
            }
            self.entries.push(entry);
        }
        match bytes.len() % index_entry_len(index) {
            0 => Ok(()),
            trailing_bytes => Err(format!("{trailing_bytes} trailing bytes after the last entry")),
        }
    }

    fn peek(&self) -> Option<RawIndexEntry> {
        self.entries.get(self.entries_checked).copied()
    }

    fn record_entry_result(&mut self, result: Result<(), String>) {
        if let Err(what) = result {
            self.mismatches += 1;
            let file_pos = self.entries_checked as u64 * self.entry_len;
            self.first_mismatch.get_or_insert((file_pos, what));
        }
        self.entries_checked += 1;
    }

    fn is_intact(&self) -> bool {
        !self.is_missing && self.parse_error.is_none() && self.mismatches == 0
    }

    fn finish(&mut self, saw_all_batches: bool, is_sealed: bool, findings: &mut Vec<Finding>) {
        while let Some(entry) = self.peek().filter(|_| saw_all_batches) {
            self.record_entry_result(Err(format!(
                "an index entry with the position or timestamp {} matches no batch in the log",
                entry.position_or_timestamp
            )));
        }
        findings.extend(self.parse_error.take());
        let mut push = |severity, file_pos, what: String| {
            findings.push(Finding::new(severity, &self.path, what).with_location(file_pos, None));
        };
        if self.is_missing && is_sealed {
            push(Severity::Note, None, "the index is missing; it will be rebuilt on demand".to_owned());
        }
        if let Some((file_pos, what)) = self.first_mismatch.take() {
            let what = format!("{} entries do not match the log; first mismatch: {what}", self.mismatches);
            // The engine compares the last entry with the log whenever it loads an index.
            let is_last_entry = file_pos + self.entry_len == self.entries.len() as u64 * self.entry_len;
            let is_from_power_cut = self.has_unwritten_sector || self.may_end_unwritten && is_last_entry;
            push(if is_from_power_cut { Severity::Warning } else { Severity::Error }, Some(file_pos), what);
        }
        if self.mid_batch_entries > 0 {
            let what = format!(
                "{} index entries have an offset in the middle of their batch instead of its last offset; older \
                 versions of Kafka write such entries",
                self.mid_batch_entries
            );
            push(Severity::Note, None, what);
        }
    }
}

/// Returns the size of an entry in the offset index or the time index.
pub(in crate::check) fn index_entry_len(index: SegmentFile) -> usize {
    if index == SegmentFile::OffsetIndex { 8 } else { 12 }
}

/// Parses the whole entries of the offset index or the time index, without checking them.
pub(in crate::check) fn index_entries(index: SegmentFile, bytes: &[u8]) -> impl Iterator<Item = RawIndexEntry> {
    bytes.chunks_exact(index_entry_len(index)).filter_map(move |entry| {
        let int = |bytes: &[u8; 4]| i64::from(i32::from_be_bytes(*bytes));
        let (position_or_timestamp, relative_offset) = match index {
            SegmentFile::OffsetIndex => (int(entry.last_chunk()?), int(entry.first_chunk()?)),
            _ => (i64::from_be_bytes(*entry.first_chunk()?), int(entry.last_chunk()?)),
        };
        Some(RawIndexEntry { position_or_timestamp, relative_offset })
    })
}

//! One segment: a `.log` file of record batches with its offset index and its time index.
//!
//! # Layout
//!
//! | file | content |
//! |---|---|
//! | `<base>.log` | consecutive record batches; in an active segment, preallocated zeros may follow |
//! | `<base>.index` | 8 bytes per entry: `i32` last offset of a batch minus base, `i32` position of its first byte |
//! | `<base>.timeindex` | 12 bytes per entry: `i64` timestamp, `i32` offset minus base |
//!
//! `<base>` is the segment's base offset in 20 decimal digits. All numbers are big-endian.
//!
//! # Invariants
//!
//! - Offsets in a segment lie in `base ..= base + i32::MAX`; positions stay below 2^31.
//! - Nothing below the written end ever changes; the visible end never exceeds the written end.
//! - The indexes are only a cache of the `.log` file. An index that disagrees with the log is rebuilt.
//!
//! # Writing and reading
//!
//! A single writer appends complete batches and then publishes the new end. Readers of an open segment need no lock:
//! they load the end once, look up a position in the index, and take a slice. An active segment keeps its index entries
//! in memory, and writes them to the index files periodically and when it is sealed. A sealed segment is mapped on its
//! first read, and unmapped when other segments were used more recently.
//!
//! With `read.mode=pread`, segments are opened and closed instead of mapped, and headers are read through a small
//! buffer. A device error is then an I/O error, which is neither treated as corruption nor raises a signal.
//!
//! # After a crash
//!
//! The `.log` file may be too short or end in a torn batch, and zeros may follow in either case. [`scan()`] finds the
//! last valid batch. Index files may be missing or incomplete.

mod end;
mod entry_list;
mod follower;
#[cfg(feature = "_fuzzing")]
pub(crate) mod fuzzing;
mod headers;
mod index_files;
mod indexes;
mod names;
mod offset_index;
mod reader;
mod replacement;
mod resync;
mod scan;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod segment;
mod time_check;
mod time_index;

pub(crate) use end::SegmentEnd;
pub(crate) use follower::SegmentFollower;
pub(crate) use headers::{ReadFailure, treat_corruption_as_none};
pub(crate) use index_files::end_offset;
pub(crate) use indexes::{Indexer, Indexes};
pub(crate) use names::{
    CLEANED_SUFFIX, SWAP_SUFFIX, SegmentFile, file_names, open_segment_file, segment_bases, segment_path, with_suffix,
};
pub(crate) use reader::{ReaderLivenessToken, SegmentReader, bad_offsets_error, has_expected_base_offset};
pub(crate) use replacement::ReplacementSegment;
pub(crate) use resync::{DamagedBatches, batch_after_corrupt_batch, has_contradictory_last_offset};
pub(crate) use scan::{
    Damage, ExpectedOffsets, MAPPED_APPEND_BYTES_MAX, ScanResult, declared_batch_size, find_valid_batch,
    find_valid_batch_after_damage, has_nonzero_header, has_valid_batch_after_damage, nonzero_data_end, scan,
    scan_bytes, scan_until, scan_valid_prefix, scannable_len,
};
pub(crate) use segment::{AppendOptions, Segment, SegmentContext, SegmentWriter};

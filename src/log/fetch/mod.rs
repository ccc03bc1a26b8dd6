//! The read path: finding batches by offset or timestamp, and returning them as slices of the segment files.
//!
//! | module | content |
//! |---|---|
//! | [`read`] | [`Log::fetch`](super::Log::fetch), its size limits and its result, and the shorter path for a single batch |
//! | [`slice`](mod@slice) | a run of batches from one segment, mapped or copied |
//! | [`list_offsets`] | offsets by timestamp, as in Kafka's `ListOffsets` |
//! | [`backlog`] | the bytes from an offset to the high watermark |
//! | [`visible_end`] | the high watermark as a byte position, for fetches that wait for a minimum size |
//! | [`residency`] | whether a fetch would be served from the page cache |
//! | `file_region` | the file and byte range of a slice, for the server |
//!
//! # Invariants
//!
//! - A fetch works on one immutable [`SegmentList`](super::view::SegmentList). If this process owns the log, it never
//!   takes the writer lock.
//! - A fetch returns only whole batches below the high watermark.
//! - A slice stays readable after retention or compaction has deleted its segment.
//!
//! # After a crash
//!
//! This module stores nothing on disk, so a crash leaves nothing to recover.

mod backlog;
#[cfg(feature = "server")]
pub(super) mod file_region;
pub(super) mod list_offsets;
pub(super) mod read;
pub(super) mod residency;
pub(super) mod slice;
pub(super) mod visible_end;

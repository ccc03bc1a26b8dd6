//! Disk space: deleting the oldest segments of a log, and accounting for the size of all logs.
//!
//! | module | content |
//! |---|---|
//! | [`delete_segments`] | deletion by age, by size and on request |
//! | [`eviction`] | what `drop-oldest` deletes next |
//! | [`history`] | what was deleted and why, for detecting the loss of unread records |
//! | [`record_spans`] | which offsets have records, so that a report counts no markers and gaps |
//! | [`release`] | deletion that the application allows, and does not wait for |
//! | [`segment_size`] | how early a segment rolls, so that limits can be kept |
//! | [`spool`] | the mark of a log whose records the application deletes itself |
//! | [`usage`] | the total size of the logs in a data directory, and its limit |
//! | [`workspace`] | the disk space that a queue reserves, so that it can be drained on a full disk |
//!
//! # Invariants
//!
//! - Only a prefix of the log is deleted, and never a record at or above the high watermark.
//! - A new log start offset is written to the checkpoint before readers see it, and before any file is deleted.
//!
//! # After a crash
//!
//! The log starts at either the old or the new log start offset. The next open deletes any segment files that remain below it.

pub(super) mod delete_segments;
pub(super) mod eviction;
pub(super) mod history;
mod record_spans;
mod release;
mod segment_size;
pub(super) mod spool;
mod tombstones;
pub(super) mod usage;
mod workspace;

//! Durability: syncing segments, and recording in the checkpoint how far they are synced.
//!
//! | module | content |
//! |---|---|
//! | [`group_commit`] | the durable offset, and one fsync for all threads that wait for it |
//! | [`sync_groups`] | how threads wait for a shared fsync, and which of them performs it |
//! | [`multi_log`] | concurrent fsyncs of the logs of many partitions |
//! | [`seal`] | the recovery point: sealing rolled segments and writing the checkpoint |
//! | [`close`] | closing the logs of many partitions together |
//! | [`checkpoint`] | the format of the file `thalweg-checkpoint` |
//! | [`checkpoint_owner`] | the check that a checkpoint belongs to its directory |
//!
//! # Invariants
//!
//! - The durable offset advances only after an fsync of the segment or of the [journal](super::journal) has succeeded,
//!   or to a new log start offset. A durable record can therefore be in a segment that is not synced yet.
//! - The recovery point in memory advances only after the checkpoint that contains it has been written.
//! - A failed commit or sealing fsync is never retried, because the kernel may have dropped the dirty pages. The log
//!   rejects all further appends.
//!
//! # After a crash
//!
//! All records from the log start offset to the checkpoint's recovery point are on disk. Later records may be torn or missing, so
//! [`recovery`](super::recovery) scans them.

pub(super) mod checkpoint;
pub(super) mod checkpoint_owner;
mod close;
pub(super) mod group_commit;
mod multi_log;
pub(super) mod seal;
pub(super) mod sync_groups;

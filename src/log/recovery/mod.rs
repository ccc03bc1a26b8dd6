//! Opening a log, and recovering it after a crash.
//!
//! | module | content |
//! |---|---|
//! | [`recover`], [`segment_scan`] | [`Log::open`](super::Log::open) and the scan from the recovery point |
//! | [`decision`] | the classification of damage, shared with `verify` and `repair` |
//! | [`missing_segments`], [`torn_write`] | damage that resembles compaction or a crash |
//! | [`deleted_damage`] | damage below the log start offset, which has no effect |
//! | [`truncate`] | truncation after the last valid batch |
//! | [`quarantine`] | the `.corrupt` files that preserve removed bytes |
//! | [`preallocated_tail`] | trailing zeros, which are neither data nor damage |
//! | [`stale_tail`] | erasure of stale bytes beyond the end of a file |
//! | [`swap_files`] | completion or rollback of an interrupted segment replacement |
//! | [`device_cache`] | the check that the device has what the page cache shows |
//! | [`shared_syncs`] | the syncs that the logs of a directory share |
//! | [`report`] | what recovery found and changed |
//! | [`losses`] | the record of possible losses, which outlives the report |
//!
//! # Invariants
//!
//! - By default, records below the checkpoint's recovery point are never truncated. Damage there is reported and left
//!   in place, unless `on.corruption` is `truncate` or `quarantine`.
//! - The same holds for damage after the recovery point that no crash explains, if intact batches follow it.
//! - Data that was found only in the page cache is synced and verified before the log opens.
//!
//! # After a crash
//!
//! A crash during recovery leaves files from which the next open recovers again. A new checkpoint is written only after the segments
//! that it covers are durable.

pub(super) mod decision;
pub(super) mod deleted_damage;
pub(super) mod device_cache;
pub(super) mod losses;
pub(super) mod missing_segments;
mod preallocated_tail;
pub(super) mod quarantine;
pub(super) mod recover;
pub(super) mod report;
mod segment_scan;
pub(super) mod shared_syncs;
pub(super) mod stale_tail;
pub(super) mod swap_files;
pub(super) mod torn_write;
mod truncate;

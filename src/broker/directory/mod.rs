//! The data directory as a whole: its lock and marker files, write permissions, producer ids and backups.
//!
//! # Invariants
//!
//! - The directory is locked for as long as a [`DataDirectory`](data_directory::DataDirectory) exists.
//! - The clean-shutdown marker is durably removed before any log is loaded, and it is the last file that a shutdown writes.
//! - A block of producer ids is recorded durably before its first id is allocated.
//!
//! # After a crash
//!
//! The clean-shutdown marker is missing, so the next open runs recovery. The rest of the current block of producer ids is
//! skipped. An interrupted backup leaves a directory that is [marked as incomplete](backup_target).

pub(super) mod backup;
pub(super) mod backup_export;
pub(super) mod backup_target;
pub(super) mod data_directory;
pub(super) mod image;
#[cfg(test)]
mod inode_exhaustion_tests;
mod permissions;
pub(super) mod producer_ids;

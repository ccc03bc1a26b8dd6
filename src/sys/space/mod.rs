//! Disk space and inodes that are held back, so that the engine can still work when the file system is full.
//!
//! `reserve` holds the space in one preallocated file, and `spare_files` holds the inodes as empty files. Neither stores any data.

pub(super) mod reserve;
pub(super) mod spare_files;

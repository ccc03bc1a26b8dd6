//! The report of what recovery found and changed in one partition.

use std::fmt;
use std::path::PathBuf;

use crate::error::Error;
use crate::types::{Offset, TopicPartition};

/// The report of what opening one partition found and changed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionRecovery {
    /// The partition that was opened.
    pub partition: TopicPartition,
    /// Number of segments before any truncation.
    pub segments: usize,
    /// Bytes that were read and validated. After a clean close only the last batch is read, and it is not counted.
    pub scanned_bytes: u64,
    /// The truncation of the log, if there was one.
    pub cut: Option<Cut>,
    /// The old and the new log start offset, if it was advanced because the segments in between were missing.
    pub moved_start: Option<(Offset, Offset)>,
    /// Damage that was left in place. The rest of the partition can be read, but appends are rejected.
    pub damage: Option<Error>,
    /// Number of files from an interrupted segment replacement that was completed or rolled back.
    pub leftovers: usize,
    /// Metadata files that were damaged, with what replaced them, and segments that contain only zeros.
    pub damaged_files: Vec<DamagedFile>,
    /// Whether `on.corruption=skip` has repaired the log.
    pub(crate) is_repaired: bool,
}

/// A file that was damaged, or that was missing although its second copy existed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedFile {
    /// Path of the file.
    pub file: PathBuf,
    /// A description of the problem, and of the action taken.
    pub what: String,
}

impl DamagedFile {
    pub(crate) fn new(file: PathBuf, what: impl Into<String>) -> Self {
        DamagedFile { file, what: what.into() }
    }
}

impl fmt::Display for DamagedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.what)
    }
}

/// A truncation of a log whose end was not a sequence of valid batches.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// The segment file in which the log now ends.
    pub file: PathBuf,
    /// The new length of that file in bytes.
    pub file_pos: u64,
    /// Bytes removed, including those of later segments.
    pub bytes: u64,
    /// The new log end offset, which the next record will get.
    pub log_end: Offset,
    /// A description of what was found instead of the next batch.
    pub reason: String,
    /// The quarantine files that hold the removed bytes, if those may be more than one incomplete batch.
    pub kept_in: Vec<PathBuf>,
    /// Whether intact batches followed the damage. A power cut can leave that among unsynced batches, but so can later damage to
    /// synced ones.
    pub has_intact_batches: bool,
}

impl PartitionRecovery {
    pub(in crate::log) fn new(partition: &TopicPartition, segments: usize) -> Self {
        PartitionRecovery {
            partition: partition.clone(),
            segments,
            scanned_bytes: 0,
            cut: None,
            moved_start: None,
            damage: None,
            leftovers: 0,
            damaged_files: Vec::new(),
            is_repaired: false,
        }
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cut { file, file_pos, bytes, log_end, reason, kept_in, has_intact_batches } = self;
        write!(f, "cut {bytes} bytes from byte {file_pos} of {}: {reason}; log end {log_end}", file.display())?;
        if *has_intact_batches {
            f.write_str("; they include intact batches")?;
        }
        kept_in.iter().try_for_each(|path| write!(f, "; kept in {}", path.display()))
    }
}

//! The reports of opening a data directory and of copying it.

use std::fmt;
use std::time::Duration;

use crate::error::Error;
use crate::log::{DamagedFile, PartitionRecovery, PossibleLoss};

/// The result of opening and recovering a data directory. `Display` prints a short summary.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// Whether this open created the directory.
    pub created: bool,
    /// Whether the directory was last closed cleanly. If not, the end of every log was scanned.
    pub clean: bool,
    /// How long opening took.
    pub elapsed: Duration,
    /// The recovery result of every partition that was opened.
    pub partitions: Vec<PartitionRecovery>,
    /// The errors of partitions or topics that could not be opened. Accessing them returns the same error, and all
    /// others work normally.
    pub failed: Vec<Error>,
    /// Directories that were removed because the creation or deletion of their topic had been interrupted.
    pub removed: Vec<String>,
    /// Topics that were imported from directories without a topic file, such as those of a Kafka broker. They have the
    /// default settings, except that `retention.ms` is unlimited.
    pub adopted: Vec<String>,
    /// Directories that were neither opened nor removed.
    pub ignored: Vec<String>,
    /// Corrupt metadata files, and how each was handled. Corrupt files of a log are listed in
    /// [`partitions`](RecoveryReport::partitions).
    pub damaged_files: Vec<DamagedFile>,
    /// Number of committed offsets that were past the end of a log that had lost records, and were lowered to that end.
    pub clamped_offsets: usize,
    /// Bytes of record batches that were missing from segments after a crash, and were restored from the journal.
    pub replayed_bytes: u64,
    /// Bytes of the journal's last write that were discarded, because a crash seems to have interrupted it.
    pub torn_journal_bytes: u64,
    /// Whether [`possible_losses`](RecoveryReport::possible_losses) includes a damaged or deleted journal, or may include one
    /// because none of the record can be read.
    pub is_journal_damaged: bool,
    /// The possible losses of acknowledged records that this or an earlier recovery has found, oldest first. Every open reports
    /// them until they are [cleared](crate::admin::clear_possible_losses).
    pub possible_losses: Vec<PossibleLoss>,
}

impl RecoveryReport {
    /// Returns the number of bytes that recovery read and validated.
    pub fn scanned_bytes(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.scanned_bytes).sum()
    }

    /// Returns whether nothing needs an operator's attention: every partition was opened, none is corrupt, no possible loss is on
    /// record, and recovery has [cut off no intact batch](crate::admin::Cut::has_intact_batches). An incomplete last write does not count.
    pub fn is_whole(&self) -> bool {
        let mut cuts = self.partitions.iter().filter_map(|partition| partition.cut.as_ref());
        !self.is_journal_damaged
            && self.possible_losses.is_empty()
            && self.are_partitions_whole()
            && !cuts.any(|cut| cut.has_intact_batches)
    }

    /// Returns whether every partition was opened and none is corrupt, so that the next open need not recover them again.
    pub(crate) fn are_partitions_whole(&self) -> bool {
        self.failed.is_empty() && self.partitions.iter().all(|partition| partition.damage.is_none())
    }

    /// Returns the number of bytes that recovery truncated from the ends of logs.
    pub fn cut_bytes(&self) -> u64 {
        self.partitions.iter().filter_map(|partition| partition.cut.as_ref()).map(|cut| cut.bytes).sum()
    }
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = match (self.created, self.clean) {
            (true, _) => "new directory",
            (false, true) => "after a clean close",
            (false, false) => "after an unclean shutdown",
        };
        write!(
            f,
            "opened {how} in {:.1} ms: {} partitions, {} bytes scanned, {} bytes truncated",
            self.elapsed.as_secs_f64() * 1e3,
            self.partitions.len(),
            self.scanned_bytes(),
            self.cut_bytes()
        )?;
        let of_partitions = self.partitions.iter().flat_map(|partition| &partition.damaged_files);
        for damaged in self.damaged_files.iter().chain(of_partitions) {
            write!(f, "\n  {damaged}")?;
        }
        for partition in &self.partitions {
            if let Some(cut) = &partition.cut {
                write!(f, "\n  {}: {cut}", partition.partition)?;
            }
            if let Some((from, to)) = partition.moved_start {
                write!(
                    f,
                    "\n  {}: the segments from {from} to {to} are missing, so the log now starts at offset {to}",
                    partition.partition
                )?;
            }
            if let Some(damage) = &partition.damage {
                write!(f, "\n  read-only: {damage}")?;
            }
            if partition.leftovers > 0 {
                write!(
                    f,
                    "\n  {}: found {} files of an interrupted segment replacement",
                    partition.partition, partition.leftovers
                )?;
            }
        }
        for error in &self.failed {
            write!(f, "\n  not opened: {error}")?;
        }
        for (what, names) in [("removed", &self.removed), ("adopted", &self.adopted), ("ignored", &self.ignored)] {
            if !names.is_empty() {
                write!(f, "\n  {what}: {}", names.join(" "))?;
            }
        }
        if self.replayed_bytes > 0 {
            write!(f, "\n  {} bytes restored from the journal", self.replayed_bytes)?;
        }
        if self.torn_journal_bytes > 0 {
            write!(
                f,
                "\n  discarded an incomplete write of {} bytes at the end of the journal",
                self.torn_journal_bytes
            )?;
        }
        for loss in &self.possible_losses {
            write!(f, "\n  possible loss, on record until it is cleared: {loss}")?;
        }
        if self.clamped_offsets > 0 {
            write!(f, "\n  {} committed offsets lowered to the end of their partitions", self.clamped_offsets)?;
        }
        Ok(())
    }
}

/// The result of [`Broker::backup`](crate::Broker::backup). `Display` prints a one-line summary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// Number of topics, including internal ones.
    pub topics: usize,
    /// Number of partitions in all topics.
    pub partitions: usize,
    /// Number of segments that were hard-linked to the originals.
    pub linked_segments: usize,
    /// Number of segments that were copied.
    pub copied_segments: usize,
    /// Bytes of record batches in the segments that were linked.
    pub linked_bytes: u64,
    /// Bytes of record batches in the segments that were copied.
    pub copied_bytes: u64,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} topics, {} partitions; {} segments ({} bytes) linked, {} ({} bytes) copied",
            self.topics,
            self.partitions,
            self.linked_segments,
            self.linked_bytes,
            self.copied_segments,
            self.copied_bytes
        )
    }
}

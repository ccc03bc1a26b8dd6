//! The result of verifying a data directory.

use std::collections::BTreeMap;
use std::fmt;

use crate::check::finding::{Finding, Severity};
use crate::collections::SharedSort;
use crate::types::{Offset, TopicPartition};

/// The result of [`verify`](crate::verify). `Display` prints a summary and the findings.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Verification {
    /// All findings, sorted by partition, file and position. Findings that concern no partition come first.
    pub findings: Vec<Finding>,
    /// Whether the directory was closed cleanly. If not, the next open scans the end of every log.
    pub clean: bool,
    /// Whether the directory was checked without a lock. See [`verify_live`](crate::admin::verify_live).
    pub live: bool,
    /// Number of topics, including those that the next open will import from partition directories without a topic
    /// file.
    pub topics: usize,
    /// Number of partition directories.
    pub partitions: usize,
    /// Number of segments in all logs.
    pub segments: usize,
    /// Number of valid batches.
    pub batches: u64,
    /// Number of records in valid batches that could be decompressed.
    pub records: u64,
    /// Total size of all segments in bytes, including corrupt ones.
    pub bytes: u64,
    /// Whether a segment has corrupt batches. [`RepairOptions::drop_damaged`](crate::RepairOptions::drop_damaged) is the
    /// recommended repair for them.
    pub has_unreadable_batches: bool,
    /// Descriptions of what could not be checked, and why. It is empty if the check was complete. A file that cannot be read is
    /// also a finding with [`Severity::Error`].
    pub unchecked: Vec<String>,
    /// The offset after the valid batches in the last segment of each partition, if that segment could be read.
    pub log_ends: BTreeMap<TopicPartition, Offset>,
}

impl Verification {
    /// Returns the highest severity among the findings, or `None` if there are none.
    pub fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }

    /// Returns the number of findings with this severity.
    pub fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|finding| finding.severity == severity).count()
    }

    pub(super) fn push(&mut self, finding: Finding) {
        if finding.is_read_failure() {
            self.unchecked.push(format!("{}, which could not be read", finding.file.display()));
        }
        self.findings.push(finding);
    }

    /// Adds the result of one partition.
    pub(super) fn add_partition(&mut self, found: Verification) {
        self.findings.extend(found.findings);
        self.unchecked.extend(found.unchecked);
        self.log_ends.extend(found.log_ends);
        self.segments += found.segments;
        self.batches += found.batches;
        self.records += found.records;
        self.bytes += found.bytes;
        self.has_unreadable_batches |= found.has_unreadable_batches;
    }

    /// Sorts the findings, so that their order does not depend on the order of the checks.
    pub(super) fn sort(&mut self) {
        self.findings.shared_sort_by(|a, b| {
            let key = |finding: &Finding| (finding.partition.clone(), finding.file.clone(), finding.file_pos);
            key(a).cmp(&key(b))
        });
    }
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} topics, {} partitions, {} segments, {} batches, {} records, {} bytes; {} errors, {} warnings, {} notes",
            match (self.live, self.clean) {
                (true, _) => "partial check of an open directory",
                (false, true) => "closed cleanly",
                (false, false) => "not closed cleanly",
            },
            self.topics,
            self.partitions,
            self.segments,
            self.batches,
            self.records,
            self.bytes,
            self.count(Severity::Error),
            self.count(Severity::Warning),
            self.count(Severity::Note),
        )?;
        let (notes, others): (Vec<_>, Vec<_>) =
            self.findings.iter().partition(|finding| finding.severity == Severity::Note);
        others
            .iter()
            .chain(notes.iter().take(MAX_NOTES_DISPLAYED))
            .try_for_each(|finding| write!(f, "\n  {finding}"))?;
        if let Some(more @ 1..) = notes.len().checked_sub(MAX_NOTES_DISPLAYED) {
            write!(f, "\n  and {more} more notes")?;
        }
        self.unchecked.iter().try_for_each(|what| write!(f, "\nnot checked: {what}"))?;
        if self.has_unreadable_batches {
            f.write_str(
                "\nrecommended repair: drop only the unreadable batches, which keeps all other records at their offsets; \
                 `thalweg log repair` previews it, and `RepairOptions::drop_damaged` selects it",
            )?;
        }
        Ok(())
    }
}

/// Maximum number of notes that `Display` prints, so that they do not hide warnings and errors.
const MAX_NOTES_DISPLAYED: usize = 10;

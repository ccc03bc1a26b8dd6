//! A full check of one segment: batch checksums, records, leader epochs and indexes.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::index_check::IndexCheck;
use crate::check::finding::{Finding, Severity};
use crate::log::LeaderEpochs;
use crate::record::{Batch, Decompressor, Malformed};
use crate::segment::{ExpectedOffsets, ScanResult, SegmentFile, scan, segment_path};
use crate::sys::{Disk, DiskFile};
use crate::types::{FilePos, Offset};

/// Maximum number of malformed batches that are reported per segment.
const FINDINGS_MAX: usize = 100;

/// The segment to check, and the metadata that its batches are compared with.
#[derive(Clone, Copy)]
pub(in crate::check) struct SegmentCheckContext<'a> {
    pub(in crate::check) disk: &'a dyn Disk,
    pub(in crate::check) dir: &'a Path,
    pub(in crate::check) base: Offset,
    pub(in crate::check) len: FilePos,
    /// Gaps in the offsets are valid below this offset, because compaction may have left them.
    pub(in crate::check) gaps_below: Offset,
    pub(in crate::check) epochs: &'a LeaderEpochs,
    /// Whether the segment is no longer written, so that its index files should exist.
    pub(in crate::check) is_sealed: bool,
}

/// The result of checking one segment.
#[derive(Clone, Debug)]
pub(in crate::check) struct SegmentCheckResult {
    /// Where the valid batches at the start of the segment end, and the corruption that follows them, if any.
    pub(in crate::check) scan: ScanResult,
    /// Number of records in the batches before the first corruption, excluding batches that could not be decompressed.
    pub(in crate::check) records: u64,
    /// Number of batches whose codec this build does not support.
    pub(in crate::check) undecoded_batches: u64,
    /// Problems in batches whose checksum is valid.
    pub(in crate::check) batch_findings: Vec<Finding>,
    /// Problems in the index files.
    pub(in crate::check) index_findings: Vec<Finding>,
}

/// Checks the segment in `file` up to its first corrupt batch.
pub(in crate::check) fn check_segment(
    file: &dyn DiskFile,
    context: &SegmentCheckContext<'_>,
) -> io::Result<SegmentCheckResult> {
    let mut indexes = IndexCheck::load(context.disk, context.dir, context.base, context.len);
    let path = segment_path(context.dir, context.base, SegmentFile::Log);
    let mut batches = BatchCheck { path, ..BatchCheck::default() };
    let offsets = ExpectedOffsets::new(context.base, context.gaps_below);
    let scanned = scan(file, 0..context.len, offsets, &mut |file_pos, batch| {
        indexes.on_batch(file_pos, batch);
        batches.check_leader_epoch(context.epochs, file_pos, batch);
        batches.check_records(file_pos, batch);
    })?;
    let index_findings = indexes.finish(scanned.damage.is_none(), context.is_sealed);
    Ok(SegmentCheckResult {
        scan: scanned,
        records: batches.records,
        undecoded_batches: batches.undecoded_batches,
        batch_findings: batches.finish(),
        index_findings,
    })
}

/// Checks the records and the leader epoch of batches whose checksum is valid.
#[derive(Default)]
struct BatchCheck {
    path: PathBuf,
    decompressor: Decompressor,
    records: u64,
    findings: Vec<Finding>,
    /// The number of batches whose codec this build does not support.
    undecoded_batches: u64,
    last_codec_error: Option<Malformed>,
    /// The number of batches with an unexpected leader epoch, and a single finding that represents them all. The
    /// finding is that of the first batch with the highest severity.
    wrong_epoch_count_and_finding: (u64, Option<Finding>),
}

impl BatchCheck {
    fn check_records(&mut self, file_pos: FilePos, batch: &Batch<'_>) {
        match batch.for_each_record(&mut self.decompressor, |_| ControlFlow::<()>::Continue(())) {
            Ok(_) => self.records += u64::try_from(batch.record_count()).unwrap_or(0),
            Err(reason @ Malformed::UnsupportedCompression(_)) => {
                self.undecoded_batches += 1;
                self.last_codec_error = Some(reason);
            }
            Err(reason) if self.findings.len() < FINDINGS_MAX => {
                self.findings.push(
                    Finding::new(Severity::Error, &self.path, reason.to_string())
                        .with_location(Some(file_pos.into()), Some(batch.base_offset())),
                );
            }
            Err(_) => {}
        }
    }

    /// Compares the batch's leader epoch with the epoch that `leader-epoch-checkpoint` gives for its offset. The batch
    /// checksum does not cover this field. A lower epoch than expected only gets `Severity::Note`, because a writer may
    /// still use the old epoch after a repair has started a new one.
    fn check_leader_epoch(&mut self, epochs: &LeaderEpochs, file_pos: FilePos, batch: &Batch<'_>) {
        let Some(expected) = epochs.epoch_at(batch.base_offset()) else { return };
        let epoch = batch.leader_epoch();
        if epoch == expected {
            return;
        }
        self.wrong_epoch_count_and_finding.0 += 1;
        let severity = if (0..expected).contains(&epoch) { Severity::Note } else { Severity::Warning };
        if self.wrong_epoch_count_and_finding.1.as_ref().is_none_or(|first| first.severity < severity) {
            let what = format!("the batch has leader epoch {epoch}, but leader-epoch-checkpoint expects {expected}");
            self.wrong_epoch_count_and_finding.1 = Some(
                Finding::new(severity, &self.path, what)
                    .with_location(Some(file_pos.into()), Some(batch.base_offset())),
            );
        }
    }

    fn finish(mut self) -> Vec<Finding> {
        if let Some(reason) = self.last_codec_error {
            let what = format!("the records of {} batches were not checked: {reason}", self.undecoded_batches);
            self.findings.push(Finding::new(Severity::Note, &self.path, what));
        }
        if let (count, Some(mut first)) = self.wrong_epoch_count_and_finding {
            first.what.push_str(&format!("; {count} batches in total"));
            self.findings.push(first);
        }
        self.findings
    }
}

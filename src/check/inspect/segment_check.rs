//! A full check of one segment: batch checksums, records, leader epochs and indexes.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::index_check::IndexCheck;
use crate::check::finding::{Finding, Severity};
use crate::log::LeaderEpochs;
use crate::record::{Batch, Inflater, Malformed};
use crate::segment::{Scan, ScanOffsets, SegmentFile, scan, segment_path};
use crate::sys::{Disk, DiskFile};
use crate::types::{FilePos, Offset};

/// Maximum number of malformed batches that are reported per segment.
const FINDINGS_MAX: usize = 100;

/// The segment to check, and the metadata that its batches are compared with.
#[derive(Clone, Copy)]
pub(in crate::check) struct WalkPlace<'a> {
    pub(in crate::check) disk: &'a dyn Disk,
    pub(in crate::check) dir: &'a Path,
    pub(in crate::check) base: Offset,
    pub(in crate::check) len: FilePos,
    /// Gaps in the offsets are valid below this offset, because compaction may have left them.
    pub(in crate::check) gaps_below: Offset,
    pub(in crate::check) epochs: &'a LeaderEpochs,
    /// Whether the segment is no longer written, so that its index files should exist.
    pub(in crate::check) complete: bool,
}

/// The result of checking one segment.
#[derive(Debug)]
pub(in crate::check) struct SegmentWalk {
    /// The valid prefix of the segment, and the corruption that ended the scan, if any.
    pub(in crate::check) found: Scan,
    /// Number of records in the valid prefix, excluding batches that could not be decompressed.
    pub(in crate::check) records: u64,
    /// Problems in batches whose checksum is valid.
    pub(in crate::check) batch_findings: Vec<Finding>,
    /// Problems in the index files.
    pub(in crate::check) index_findings: Vec<Finding>,
}

/// Checks the segment in `file` up to its first corrupt batch.
pub(in crate::check) fn walk_segment(file: &dyn DiskFile, place: &WalkPlace<'_>) -> io::Result<SegmentWalk> {
    let mut indexes = IndexCheck::load(place.disk, place.dir, place.base, place.len);
    let path = segment_path(place.dir, place.base, SegmentFile::Log);
    let mut batches = BatchCheck::new(path, place);
    let offsets = ScanOffsets { base: place.base, from: place.base, gaps_below: place.gaps_below };
    let found = scan(file, 0..place.len, offsets, |file_pos, batch| {
        indexes.note(file_pos, batch);
        batches.note(file_pos, batch);
    })?;
    let index_findings = indexes.finish(found.damage.is_none(), place.complete);
    let records = batches.records;
    Ok(SegmentWalk { found, records, batch_findings: batches.finish(), index_findings })
}

/// Checks the records and the leader epoch of batches whose checksum is valid.
struct BatchCheck<'a> {
    place: &'a WalkPlace<'a>,
    path: PathBuf,
    inflater: Inflater,
    records: u64,
    findings: Vec<Finding>,
    /// The number of batches whose codec this build does not support, and the last such error.
    not_inflated: (u64, String),
    /// The number of batches with an unexpected leader epoch, and the first of the most severe findings about them.
    wrong_epochs: (u64, Option<Finding>),
}

impl<'a> BatchCheck<'a> {
    fn new(path: PathBuf, place: &'a WalkPlace<'a>) -> Self {
        BatchCheck {
            place,
            path,
            inflater: Inflater::default(),
            records: 0,
            findings: Vec::new(),
            not_inflated: (0, String::new()),
            wrong_epochs: (0, None),
        }
    }

    fn note(&mut self, file_pos: FilePos, batch: &Batch<'_>) {
        self.note_epoch(file_pos, batch);
        match batch.for_each_record(&mut self.inflater, |_| ControlFlow::<()>::Continue(())) {
            Ok(_) => self.records += u64::try_from(batch.record_count()).unwrap_or(0),
            Err(why @ Malformed::UnsupportedCompression(_)) => {
                self.not_inflated = (self.not_inflated.0 + 1, why.to_string());
            }
            Err(why) if self.findings.len() < FINDINGS_MAX => {
                let at = (Some(u64::from(file_pos)), Some(batch.base_offset()));
                self.findings.push(Finding::new(Severity::Error, &self.path, why.to_string()).at(at.0, at.1));
            }
            Err(_) => {}
        }
    }

    /// Compares the batch's leader epoch, which the checksum does not cover, with the leader epoch file. An older epoch
    /// is only a note, because the writer may still use it after a repair has incremented the epoch.
    fn note_epoch(&mut self, file_pos: FilePos, batch: &Batch<'_>) {
        let Some(expected) = self.place.epochs.at(batch.base_offset()) else { return };
        let epoch = batch.leader_epoch();
        if epoch == expected {
            return;
        }
        self.wrong_epochs.0 += 1;
        let severity = if (0..expected).contains(&epoch) { Severity::Note } else { Severity::Warning };
        if self.wrong_epochs.1.as_ref().is_none_or(|first| first.severity < severity) {
            let what = format!("the batch has leader epoch {epoch}, but leader-epoch-checkpoint expects {expected}");
            let at = (Some(u64::from(file_pos)), Some(batch.base_offset()));
            self.wrong_epochs.1 = Some(Finding::new(severity, &self.path, what).at(at.0, at.1));
        }
    }

    fn finish(mut self) -> Vec<Finding> {
        if let (count @ 1.., why) = self.not_inflated {
            let what = format!("the records of {count} batches were not checked: {why}");
            self.findings.push(Finding::new(Severity::Note, &self.path, what));
        }
        if let (count, Some(mut first)) = self.wrong_epochs {
            first.what.push_str(&format!("; {count} batches in total"));
            self.findings.push(first);
        }
        self.findings
    }
}

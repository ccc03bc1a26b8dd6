//! Verification of the sealed segments of a data directory that a broker may have open.

use std::io;
use std::path::Path;

use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::inspect::classify::segments_and_empty_log_files;
use crate::check::inspect::segment_check::{SegmentCheckContext, SegmentCheckResult, check_segment};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{Checkpoint, LeaderEpochs};
use crate::segment::{Damage, SegmentFile, segment_path};
use crate::sys::{Disk, DiskEntry, OpenMode, RealDisk};
use crate::topic::{identifies_data_directory, parse_partition_dir};
use crate::types::{FilePos, Offset, TopicPartition};

/// Maximum number of attempts to verify a partition whose segments change during the check.
const MAX_VERIFY_ATTEMPTS: usize = 3;

/// Verifies the checksums and records of all sealed segments, even while a broker has the directory open. The call
/// takes no lock and changes nothing.
///
/// Active segments, indexes and metadata files are not checked, because they can change. Use
/// [`verify`](crate::verify()) on the closed directory for those. Segments that are deleted or compacted during the
/// call cause no findings.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// let broker = thalweg::Broker::open(dir)?;
/// let found = thalweg::admin::verify_live(dir)?;
/// assert!(found.findings.is_empty(), "{found}");
/// # broker.close()
/// # }
/// ```
///
/// # Errors
///
/// [`NotADataDirectory`](ErrorKind::NotADataDirectory), and [`Io`](ErrorKind::Io) if the directory itself cannot be listed.
pub fn verify_live(directory: impl AsRef<Path>) -> Result<Verification> {
    let (path, disk) = (directory.as_ref(), RealDisk::default());
    let entries = disk.list(path).map_err(|error| Error::io("list the data directory", path, error))?;
    if !entries.iter().any(|entry| identifies_data_directory(&entry.name)) {
        let found = entries.into_iter().next().map_or("nothing".to_owned(), |entry| entry.name);
        return Err(Error::new(ErrorKind::NotADataDirectory { directory: path.to_owned(), found }));
    }
    let mut verification = Verification { live: true, ..Verification::default() };
    let mut last_topic = None;
    for DiskEntry { name, is_dir, .. } in &entries {
        let Some((topic, _)) = parse_partition_dir(name).filter(|_| *is_dir) else { continue };
        verification.topics += usize::from(last_topic.replace(topic) != Some(topic));
        verification.partitions += 1;
        verify_partition(&disk, &path.join(name), &mut verification);
    }
    verification.sort();
    Ok(verification)
}

/// Verifies the sealed segments of one partition. Findings for segments that were deleted or replaced during the check
/// are discarded, and the check is repeated.
fn verify_partition(disk: &dyn Disk, dir: &Path, verification: &mut Verification) {
    for attempt in 1..=MAX_VERIFY_ATTEMPTS {
        let before = match list_segments(disk, dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                return verification.push(Finding::new(Severity::Error, dir, format!("could not list: {error}")));
            }
            Ok(segments) => segments,
        };
        let mut found = Verification::default();
        // Read from the checkpoint the offset below which compaction may have left gaps. Such gaps are not errors.
        let checkpoint = Checkpoint::load(disk, dir).ok().and_then(|(checkpoint, _)| checkpoint);
        let gaps_below = checkpoint.map_or(Offset::MAX, |checkpoint| checkpoint.offset_gaps_allowed_below);
        let mut tentative = Vec::new();
        for pair in before.windows(2) {
            let [segment, next] = pair else { continue };
            verify_sealed_segment(disk, dir, segment.0, segment.1, next.0, gaps_below, &mut found);
            tentative.extend(found.findings.drain(..).map(|finding| (finding, *segment, next.0)));
        }
        // A running broker may have changed a segment during the check, by trimming its preallocated space or by
        // compacting it. List the segments again, and discard the findings for those that changed.
        let now = list_segments(disk, dir).unwrap_or_default();
        let count = tentative.len();
        let is_unchanged =
            |segment: &(Offset, u64), next: Offset| now.windows(2).any(|pair| pair[0] == *segment && pair[1].0 == next);
        tentative.retain(|(_, segment, next)| is_unchanged(segment, *next));
        if tentative.len() == count || attempt == MAX_VERIFY_ATTEMPTS {
            verification.segments += found.segments;
            verification.batches += found.batches;
            verification.records += found.records;
            verification.bytes += found.bytes;
            verification.has_unreadable_batches |= found.has_unreadable_batches && !tentative.is_empty();
            verification.findings.extend(tentative.into_iter().map(|(finding, ..)| finding));
            return;
        }
    }
}

fn list_segments(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(Offset, u64)>> {
    let mut found = segments_and_empty_log_files(&disk.list(dir)?).0;
    found.dedup_by_key(|(base, _)| *base); // a concurrent rename can list a file twice
    Ok(found)
}

/// Checks one sealed segment, including that its offsets continue at `next_base`, the base offset of the following segment.
fn verify_sealed_segment(
    disk: &dyn Disk,
    dir: &Path,
    base: Offset,
    len: u64,
    next_base: Offset,
    compacted_below_offset: Offset,
    verification: &mut Verification,
) {
    let path = segment_path(dir, base, SegmentFile::Log);
    (verification.segments, verification.bytes) = (verification.segments + 1, verification.bytes + len);
    let result = match scan_sealed_segment(disk, dir, base, len) {
        Ok(result) => result,
        Err(error) => {
            let finding = Finding::new(Severity::Error, path, format!("could not read: {error}"));
            return verification.push(attach_partition_to_finding(dir, finding.with_location(None, Some(base))));
        }
    };
    (verification.batches, verification.records) =
        (verification.batches + result.scan.batch_count, verification.records + result.records);
    for finding in result.batch_findings {
        verification.push(attach_partition_to_finding(dir, finding));
    }
    let end = result.scan.next_offset;
    let is_contiguous = end == next_base || end < next_base && next_base <= compacted_below_offset;
    let what = match result.scan.damage {
        Some(damage) if damage != Damage::Zeros || !is_contiguous => {
            verification.has_unreadable_batches = true;
            format!("{damage}; the rest of the segment was not checked")
        }
        _ if !is_contiguous => format!("the segment ends at offset {end}, but the next one starts at {next_base}"),
        _ => return,
    };
    let location = (Some(u64::from(result.scan.valid_end)), Some(end));
    verification.push(attach_partition_to_finding(
        dir,
        Finding::new(Severity::Error, path, what).with_location(location.0, location.1),
    ));
}

fn scan_sealed_segment(disk: &dyn Disk, dir: &Path, base: Offset, len: u64) -> io::Result<SegmentCheckResult> {
    let len =
        FilePos::try_from(len).map_err(|_| io::Error::other("the segment exceeds the maximum size of 2^31 bytes"))?;
    let epochs = LeaderEpochs::default();
    let context =
        SegmentCheckContext { disk, dir, base, len, gaps_below: Offset::MAX, epochs: &epochs, is_sealed: false };
    check_segment(&*disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read)?, &context)
}

fn attach_partition_to_finding(dir: &Path, mut finding: Finding) -> Finding {
    let name = dir.file_name().and_then(|name| parse_partition_dir(name.to_str()?));
    finding.partition = name.map(|(topic, number)| TopicPartition::new(topic, number));
    finding
}

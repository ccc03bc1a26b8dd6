//! Detection of old segment files that reappear after a power cut, although compaction had merged them into an earlier
//! segment and deleted them.
//!
//! Such a file must be removed. A reader looks for an offset in the last segment that starts at or before it, so it
//! would read the old file instead of the merged segment.

use std::io;
use std::path::Path;

use super::content::SegmentFileScan;
use crate::record::BatchHeader;
use crate::segment::{
    ExpectedOffsets, SegmentFile, end_offset, find_valid_batch, open_segment_file, scannable_len, segment_path,
};
use crate::sys::{Disk, is_out_of_handles};
use crate::types::Offset;

/// Returns the base offsets of the old segments that compaction has already merged into an earlier segment. `bases`
/// lists all segments in ascending order, and `swap_bases` the `.swap` files. Only segments below `gaps_below` are examined,
/// because compaction has not touched later ones.
pub(super) fn find_superseded_segments(
    disk: &dyn Disk,
    dir: &Path,
    bases: &[Offset],
    swap_bases: &[Offset],
    gaps_below: Offset,
) -> io::Result<Vec<Offset>> {
    let (mut found, mut rest) = (Vec::new(), bases);
    while let [base, later @ ..] = rest
        && later.first().is_some_and(|next| *next < gaps_below)
    {
        let count = match count_segments_replaced_by(disk, dir, *base, later, swap_bases) {
            Err(error) if is_out_of_handles(&error) => return Err(error),
            count => count.unwrap_or(0), // reading the segment reports the error, and the others stay available
        };
        let (inside, after) = later.split_at(count);
        found.extend_from_slice(inside);
        rest = after;
    }
    Ok(found)
}

/// Counts how many of the segments that directly follow the one at `base` were merged into it by compaction.
/// `later_bases` lists the base offsets of all later segments.
fn count_segments_replaced_by(
    disk: &dyn Disk,
    dir: &Path,
    base: Offset,
    later_bases: &[Offset],
    swap_bases: &[Offset],
) -> io::Result<usize> {
    // Compaction keeps the last batch of the segments that it merges, so a merged segment ends exactly where another
    // segment begins. That one may exist only as a `.swap` file, if its own replacement was interrupted.
    let Some(end) = end_offset(disk, dir, base)? else { return Ok(0) };
    let count = match later_bases.binary_search(&end) {
        Ok(count) => count,
        Err(count) if swap_bases.contains(&end) => count,
        Err(_) => return Ok(0),
    };
    let Some(last_inside) = count.checked_sub(1).and_then(|at| later_bases.get(at)) else { return Ok(0) };
    // The segment at `base` seems to overlap later segments, but a corrupt base offset in a batch header could cause
    // that too, because no checksum covers it. To rule that out, check that its last batch matches the batch at the
    // same offset in the last overlapped segment.
    let Some(merged) = batch_ending_at(disk, dir, base, end)? else { return Ok(0) };
    let is_merged = match batch_ending_at(disk, dir, *last_inside, end)? {
        Some(old) => {
            old.base_offset() == merged.base_offset()
                && (old.crc() == merged.crc()
                    || merged.record_count() < old.record_count()
                    || merged.delete_horizon().is_some())
        }
        // A deleted file is shortened in steps, so it can return with only its first batches intact.
        None => {
            let path = segment_path(dir, *last_inside, SegmentFile::Log);
            SegmentFileScan::read(disk, &path, *last_inside, 0)?.valid_end.offset <= merged.base_offset()
        }
    };
    Ok(if is_merged { count } else { 0 })
}

/// Returns the header of the batch that ends at `end`, if it and all batches before it in the segment are valid.
fn batch_ending_at(disk: &dyn Disk, dir: &Path, base: Offset, end: Offset) -> io::Result<Option<BatchHeader>> {
    let file = open_segment_file(disk, dir, base)?;
    let len = scannable_len(&*file)?;
    let offsets = ExpectedOffsets::new(base, Offset::MAX);
    Ok(find_valid_batch(&*file, 0..len, offsets, &|_, batch| batch.next_offset() == end)?.map(|(_, batch)| batch))
}

#[cfg(test)]
mod tests {
    use super::super::SwapRecoveryPlan;
    use super::*;
    use crate::log::flush::checkpoint::Checkpoint;
    use crate::record::{BatchBuilder, Compression, assign_offsets};
    use crate::sys::RealDisk;

    fn segment(offsets: impl IntoIterator<Item = Offset>) -> Vec<u8> {
        let batch = |offset| {
            let mut builder = BatchBuilder::new();
            builder.push(1000, Some(b"key"), Some(b"value"), std::iter::empty());
            let batch = builder.finish(Compression::None, None).unwrap();
            assign_offsets(batch, offset, 0);
            batch.to_vec()
        };
        offsets.into_iter().flat_map(batch).collect()
    }

    #[test]
    fn merged_segment_that_returns_partly_shortened_is_superseded() {
        let dir = tempfile::tempdir().unwrap();
        let write = |base, content: &[u8]| std::fs::write(segment_path(dir.path(), base, SegmentFile::Log), content);
        write(0, &segment([3, 19])).unwrap();
        write(20, &segment(20..30)).unwrap();
        let old = segment(10..20);
        for at in (0..old.len()).step_by(7) {
            let mut with_hole = old.clone();
            with_hole.iter_mut().skip(at).take(5).for_each(|byte| *byte = 0);
            for content in [&old[..at], &with_hole] {
                write(10, content).unwrap();
                let found = find_superseded_segments(&RealDisk::default(), dir.path(), &[0, 10, 20], &[], 20).unwrap();
                assert_eq!(found, [10], "byte {at} of {}", content.len());
            }
        }
    }

    #[test]
    fn merged_segment_that_returns_before_a_swap_file_is_superseded() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            (0, "log", vec![3, 19]),
            (10, "log", Vec::from_iter(10..20)),
            (20, "log.swap", vec![29]),
            (30, "log", vec![30]),
        ];
        let names = files.map(|(base, suffix, offsets)| {
            let name = format!("{base:020}.{suffix}");
            std::fs::write(dir.path().join(&name), segment(offsets)).unwrap();
            name
        });
        let checkpoint = Checkpoint { log_start: 0, ..Checkpoint::of_empty_log(30) };
        let plan =
            SwapRecoveryPlan::from_directory(&RealDisk::default(), dir.path(), &names, Some(checkpoint)).unwrap();
        assert_eq!(plan.superseded_base_offsets, [10]);
        assert!(plan.installs_swap_file_at(20));
    }

    #[test]
    fn deleted_segment_that_returns_unsealed_does_not_displace_a_swap_file() {
        let is_installed = |offsets: &[Offset], tail: &[u8], log_start: Offset, next_base: Offset| {
            let dir = tempfile::tempdir().unwrap();
            let files = [
                (3, "log", [&segment(offsets.iter().copied()), tail].concat()),
                (7, "log.swap", segment([7, 10])),
                (next_base, "log", Vec::new()),
            ];
            let names = files.map(|(base, suffix, content)| {
                let name = format!("{base:020}.{suffix}");
                std::fs::write(dir.path().join(&name), content).unwrap();
                name
            });
            let checkpoint = Checkpoint { log_start, ..Checkpoint::of_empty_log(next_base) };
            let plan = SwapRecoveryPlan::from_directory(&RealDisk::default(), dir.path(), &names, Some(checkpoint));
            plan.unwrap().installs_swap_file_at(7)
        };
        for tail in [[0; 100], [0xff; 100]] {
            assert!(is_installed(&[3], &tail, 7, 11));
            // In these cases the segment is newer than the `.swap` file, and damaged.
            assert!(!is_installed(&[3, 10], &tail, 7, 11), "it has a live record");
            assert!(!is_installed(&[], &tail, 3, 11), "it does not start below the log start");
            assert!(!is_installed(&[3], &tail, 7, 20), "no file has its offsets from 11 on");
        }
    }
}

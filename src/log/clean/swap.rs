//! Atomic replacement of segments: a crash at any point leaves either the old segments or the new ones.
//!
//! | step | a crash leaves |
//! |---|---|
//! | write the new segments as `.cleaned` and sync them | the old segments; the next open deletes the `.cleaned` files |
//! | rename them to `.swap`, the smallest base offset last, and sync the directory | the new segments, once the last rename is durable |
//! | publish the new segments to readers, and close the old ones | the new segments |
//! | delete the old files, and sync the directory | the new segments |
//! | remove the `.swap` suffix, and sync the directory | the new segments |
//!
//! The next open completes an interrupted replacement, see [`swap_files`](crate::log::recovery::swap_files). If a step
//! fails, the next compaction run does. Follows Kafka's `LocalLog.replaceSegments`.
//!
//! A new segment is opened under its current file name. Old files are deleted immediately, because readers that already
//! have a segment open do not need its name.

use std::io;

use super::cleaner::{Cleaner, CleanerAbort, CleanerThrottle};
use crate::cap::Cap;
use crate::error::{Error, Result};
use crate::log::log::Log;
use crate::log::recovery::swap_files::{
    is_segment_swap_temp_file, roll_back_segment_replacement, segment_files_in_ranges,
};
use crate::log::view::total_bytes;
use crate::segment::{CLEANED_SUFFIX, ReplacementSegment, SWAP_SUFFIX, Segment, with_suffix};
use crate::sync::Arc;
use crate::sys::{OpenMode, SyncPoint, remove_file_paced};
use crate::types::{Offset, Timestamp};

/// The size above which a deleted file is closed in the background.
const BACKGROUND_CLOSE_FILE_BYTES_MIN: Cap<u64> = Cap::new(16 << 20, 512);

/// Adjacent segments that are replaced together, and the base offset of the segment after them.
#[derive(Debug)]
pub(super) struct SegmentGroup {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) next_segment_base_offset: Offset,
}

impl Cleaner<'_> {
    /// Replaces the segments of `group` with `replacements`. Returns their sizes in bytes before and after.
    /// `is_current` runs under the deletion lock, so that no reset of a share group comes between it and the commit.
    pub(super) fn replace_segments(
        &self,
        group: &SegmentGroup,
        replacements: Vec<ReplacementSegment>,
        now: Timestamp,
        is_current: &CleanerThrottle<'_>,
    ) -> std::result::Result<(u64, u64), CleanerAbort> {
        let removing = self.log.retention.lock_for_deletion(self.log);
        let bases: Vec<_> = replacements.iter().map(ReplacementSegment::base).collect();
        if removing.is_err() || !self.contains_segments(&group.segments) || !is_current(0) {
            for replacement in replacements {
                replacement.discard();
            }
            return Err(CleanerAbort::Cancelled); // a close, a deletion or a reset came first
        }
        let next_bases = bases.iter().skip(1).copied().chain([group.next_segment_base_offset]);
        let segments =
            replacements.into_iter().zip(next_bases).map(|(replacement, next)| replacement.into_segment(next));
        let committed = segments.collect::<io::Result<Vec<_>>>().and_then(|segments| {
            self.commit_swap_files(&bases)?;
            Ok(segments)
        });
        let segments: Vec<_> = match committed {
            Ok(segments) => segments.into_iter().map(Arc::new).collect(),
            Err(error) => {
                let _ = roll_back_segment_replacement(&self.log.context); // retried by the next run or the next open
                return Err(segment_replacement_error(self.log, error).into());
            }
        };
        let (before, after) = (total_bytes(&group.segments), total_bytes(&segments));
        self.publish_replacement(group, segments, before, after);
        self.log.retire_segments(&group.segments, now);
        complete_segment_swaps(self.log)?;
        Ok((before, after))
    }

    fn contains_segments(&self, group: &[Arc<Segment>]) -> bool {
        let view = self.log.view.load();
        group.iter().all(|segment| view.contains(segment))
    }

    /// Commits a segment replacement by renaming its new files from `.cleaned` to `.swap`. Renaming the file with the
    /// smallest base offset is the commit point: while that file is still named `.cleaned`, recovery discards all the
    /// new files.
    fn commit_swap_files(&self, bases: &[Offset]) -> io::Result<()> {
        let disk = &*self.log.context.disk;
        let sync = || disk.sync_dir(&self.log.context.dir, SyncPoint::CleanedSegmentName);
        if bases.len() > 1 {
            sync()?; // a later `.swap` must not survive a crash without the first `.cleaned`
        }
        for base in bases.iter().rev() {
            if bases.first() == Some(base) && bases.len() > 1 {
                sync()?;
            }
            let path = self.log.context.segment_path(*base);
            self.log.context.disk_space_reserve.retry_io_releasing_space(|| {
                disk.rename(&with_suffix(&path, CLEANED_SUFFIX), &with_suffix(&path, SWAP_SUFFIX))
            })?;
        }
        sync()
    }

    /// Makes the new `segments` visible to readers in place of the old segments in `group`, and updates the total disk
    /// usage.
    fn publish_replacement(
        &self,
        group: &SegmentGroup,
        segments: Vec<Arc<Segment>>,
        bytes_before: u64,
        bytes_after: u64,
    ) {
        let mut writer = self.log.writer.lock();
        self.log.save_for_cuts(&mut writer);
        let view = self.log.view.load_full();
        let sealed = view.rolled();
        let is_replaced = |segment: &&Arc<Segment>| group.segments.iter().any(|old| Arc::ptr_eq(old, segment));
        let index = sealed.iter().take_while(|segment| !is_replaced(segment)).count();
        let (front, rest) = sealed.split_at(index);
        let following = rest.iter().filter(|segment| !is_replaced(segment));
        let sealed = front.iter().chain(&segments).chain(following).cloned().collect();
        self.log.view.replace(&writer, view.with_segments(sealed, Arc::clone(view.active())));
        self.log.context.disk_usage.replace_rolled_segments(group.segments.len(), segments.len());
        self.log.context.disk_usage.add(bytes_after);
        self.log.context.disk_usage.remove(bytes_before);
    }

    /// Completes or rolls back a segment replacement that an earlier compaction run left unfinished.
    pub(super) fn resolve_interrupted_replacement(&self) -> std::result::Result<(), CleanerAbort> {
        let Ok(_removing) = self.log.retention.lock_for_deletion(self.log) else { return Err(CleanerAbort::Cancelled) };
        complete_segment_swaps(self.log)?;
        let names = self
            .log
            .context
            .disk
            .names(&self.log.context.dir)
            .map_err(|error| segment_replacement_error(self.log, error))?;
        if names.iter().any(|name| is_segment_swap_temp_file(name)) {
            roll_back_segment_replacement(&self.log.context)
                .map_err(|error| segment_replacement_error(self.log, error))?;
        }
        Ok(())
    }

    /// Records in the checkpoint that offsets below `end` may have gaps. Must be called before any gap is created.
    pub(super) fn allow_offset_gaps_below(&self, end: Offset) -> Result<()> {
        if end <= self.log.offset_gaps_allowed_below() {
            return Ok(());
        }
        self.check_no_segment_is_missing_below(end)?;
        let before = self.log.view.allow_offset_gaps_below(end);
        self.log
            .checkpointer
            .rewrite_checkpoint(self.log)
            .inspect_err(|_| self.log.view.forbid_offset_gaps_from(before))
    }

    /// Fails if a segment ends before the next one starts. Allowing gaps there would hide that records are missing.
    fn check_no_segment_is_missing_below(&self, end: Offset) -> Result<()> {
        let view = self.log.view.load_full();
        let pairs = view.segments().iter().zip(view.segments().iter().skip(1));
        // `end` can lie in a segment whose last records are not visible yet. No compaction rewrites such a segment.
        let visible_end = view.high_watermark_segment_and_end().1.offset;
        for (segment, next) in pairs.take_while(|(segment, next)| segment.base() < end && next.base() <= visible_end) {
            match self.log.check_gap_to_next_segment(segment, next.base()) {
                Err(failure) if !segment.is_removed() => {
                    return Err(self.log.read_error(segment, segment.base(), failure));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Records in the checkpoint that all offsets below `end` have been compacted.
    pub(super) fn checkpoint_cleaner_offset(&self, end: Offset) -> Result<()> {
        if self.log.cleaner_state.first_dirty_offset() != end {
            self.log.cleaner_state.set_first_dirty_offset(end);
            self.log.checkpointer.rewrite_checkpoint(self.log)?;
        }
        Ok(())
    }
}

/// Deletes the files of the segments that compaction has replaced, and removes the `.swap` suffix from the new segment
/// files. The caller must hold the lock from `Retention::lock_for_deletion`.
pub(in crate::log) fn complete_segment_swaps(log: &Log) -> Result<()> {
    let view = log.view.load_full();
    let swapped: Vec<_> = view.segments().iter().filter(|segment| segment.has_swap_suffix()).collect();
    if swapped.is_empty() {
        return Ok(());
    }
    let (disk, dir) = (&*log.context.disk, &*log.context.dir);
    let finish = || -> io::Result<()> {
        let ranges: Vec<_> = swapped.iter().map(|segment| segment.base()..segment.written_end().offset).collect();
        for name in segment_files_in_ranges(&disk.names(dir)?, &ranges) {
            let path = dir.join(name);
            if log.context.open_files.pacer.is_pacing() {
                remove_file_paced(disk, &log.context.open_files, &path)?;
                continue;
            }
            // Closing the last handle of a deleted file blocks until its disk blocks are freed, which takes a second
            // per gigabyte on some disks. Open the file before deleting it, so that the close can happen in the
            // background.
            let content = disk.open(&path, OpenMode::Read);
            disk.remove_file(&path)?;
            if let Some(content) = content
                .ok()
                .filter(|content| content.len().is_ok_and(|len| BACKGROUND_CLOSE_FILE_BYTES_MIN.get() < len))
            {
                log.context.open_files.drop_queue.defer_drop(Arc::new(content));
            }
        }
        disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
        // Sync after each rename, so that a power cut cannot keep a later rename and undo an earlier one.
        swapped.iter().try_for_each(|segment| {
            segment.finish_swap()?;
            disk.sync_dir(dir, SyncPoint::ReplacementStep)
        })
    };
    finish().map_err(|error| segment_replacement_error(log, error))?;
    for segment in &swapped {
        segment.write_indexes();
    }
    Ok(())
}

fn segment_replacement_error(log: &Log, error: io::Error) -> Error {
    log.context.io_error("replace the segments", &log.context.dir, error)
}

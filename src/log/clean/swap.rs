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

use super::cleaner::{Cleaner, Halt};
use crate::error::{Error, Result};
use crate::log::log::Log;
use crate::log::recovery::swap_files::{covered_files, is_leftover, take_back};
use crate::segment::{CLEANED, Replacement, SWAP, Segment, SegmentFile, segment_path, with_suffix};
use crate::sync::Arc;
use crate::sys::{OpenMode, SyncPoint};
use crate::types::{Offset, Timestamp};

/// The size above which a deleted file is closed in the background.
const LARGE: u64 = 16 << 20;

/// Adjacent segments that are replaced together, and the base offset of the segment after them.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) next_base: Offset,
}

impl Cleaner<'_> {
    /// Replaces the segments of `group` with `replacements`. Returns their sizes in bytes before and after.
    pub(super) fn replace(
        &self,
        group: &Group,
        replacements: Vec<Replacement>,
        now: Timestamp,
    ) -> std::result::Result<(u64, u64), Halt> {
        let _copying = self.log.copying.lock(); // taken first, because a backup can hold it for long
        let Ok(_removing) = self.log.retention.begin_removing(self.log) else { return Err(Halt::Over) };
        let bases: Vec<_> = replacements.iter().map(Replacement::base).collect();
        if !self.has_all(&group.segments) {
            for replacement in replacements {
                replacement.discard();
            }
            return Err(Halt::Over); // retention has deleted a segment of the group
        }
        let next_bases = bases.iter().skip(1).copied().chain([group.next_base]);
        let segments =
            replacements.into_iter().zip(next_bases).map(|(replacement, next)| replacement.into_segment(next));
        let committed = segments.collect::<io::Result<Vec<_>>>().and_then(|segments| {
            self.commit(&bases)?;
            Ok(segments)
        });
        let segments: Vec<_> = match committed {
            Ok(segments) => segments.into_iter().map(Arc::new).collect(),
            Err(error) => {
                let _ = take_back(&self.log.place); // retried by the next run or the next open
                return Err(not_replaced(self.log, error).into());
            }
        };
        let bytes =
            |segments: &[Arc<Segment>]| segments.iter().map(|segment| u64::from(segment.written().file_pos)).sum();
        let (before, after) = (bytes(&group.segments), bytes(&segments));
        self.show_replaced(group, segments, before, after);
        for segment in &group.segments {
            self.log.place.usage.pin(segment.retire(), u64::from(segment.written().file_pos), now);
        }
        finish_names(self.log)?;
        Ok((before, after))
    }

    fn has_all(&self, group: &[Arc<Segment>]) -> bool {
        let view = self.log.view.load();
        group.iter().all(|segment| view.segments().iter().any(|known| Arc::ptr_eq(known, segment)))
    }

    /// Commits a replacement by renaming its files to `.swap`. The file with the smallest base offset is the commit
    /// point: while it is still `.cleaned`, recovery discards all of them.
    fn commit(&self, bases: &[Offset]) -> io::Result<()> {
        let disk = &*self.log.place.disk;
        let sync = || disk.sync_dir(&self.log.place.dir, SyncPoint::CleanedSegmentName);
        if bases.len() > 1 {
            sync()?; // a later `.swap` must not survive a crash without the first `.cleaned`
        }
        for base in bases.iter().rev() {
            if bases.first() == Some(base) && bases.len() > 1 {
                sync()?;
            }
            let path = segment_path(&self.log.place.dir, *base, SegmentFile::Log);
            self.log.place.reserve.with_io(|| disk.rename(&with_suffix(&path, CLEANED), &with_suffix(&path, SWAP)))?;
        }
        sync()
    }

    /// Publishes a segment list in which `segments` replace the group, and updates the size accounting.
    fn show_replaced(&self, group: &Group, segments: Vec<Arc<Segment>>, before: u64, after: u64) {
        let writer = self.log.writer.lock();
        let view = self.log.view.load_full();
        let sealed = view.segments().split_last().map_or(&[][..], |(_, sealed)| sealed);
        let is_replaced = |segment: &&Arc<Segment>| group.segments.iter().any(|old| Arc::ptr_eq(old, segment));
        let at = sealed.iter().take_while(|segment| !is_replaced(segment)).count();
        let (front, rest) = sealed.split_at(at);
        let behind = rest.iter().filter(|segment| !is_replaced(segment));
        let sealed = front.iter().chain(&segments).chain(behind).cloned().collect();
        self.log.view.replace(&writer, view.with(sealed, Arc::clone(view.active())));
        self.log.place.usage.add(after);
        self.log.place.usage.remove(before);
    }

    /// Completes or rolls back a replacement that an earlier run left unfinished.
    pub(super) fn finish_replacing(&self) -> std::result::Result<(), Halt> {
        let Ok(_removing) = self.log.retention.begin_removing(self.log) else { return Err(Halt::Over) };
        finish_names(self.log)?;
        let names = self.log.place.disk.names(&self.log.place.dir).map_err(|error| not_replaced(self.log, error))?;
        if names.iter().any(|name| is_leftover(name)) {
            take_back(&self.log.place).map_err(|error| not_replaced(self.log, error))?;
        }
        Ok(())
    }

    /// Records in the checkpoint that offsets below `end` may have gaps. Must be called before any gap is created.
    pub(super) fn allow_gaps_below(&self, end: Offset) -> Result<()> {
        let before = self.log.view.allow_gaps_below(end);
        if before < end {
            self.log.checkpointer.renew_checkpoint(self.log).inspect_err(|_| self.log.view.forbid_gaps_from(before))?;
        }
        Ok(())
    }

    /// Records in the checkpoint that all offsets below `end` have been compacted.
    pub(super) fn note_cleaned(&self, end: Offset) -> Result<()> {
        if self.log.cleaning.offset() != end {
            self.log.cleaning.note(end);
            self.log.checkpointer.renew_checkpoint(self.log)?;
        }
        Ok(())
    }
}

/// Deletes the files of replaced segments, and removes the `.swap` suffix from the new ones. The caller holds the
/// `removing` lock.
pub(in crate::log) fn finish_names(log: &Log) -> Result<()> {
    let view = log.view.load_full();
    let swapped: Vec<_> = view.segments().iter().filter(|segment| segment.is_swap()).collect();
    if swapped.is_empty() {
        return Ok(());
    }
    let (disk, dir) = (&*log.place.disk, &*log.place.dir);
    let finish = || -> io::Result<()> {
        let ranges: Vec<_> = swapped.iter().map(|segment| segment.base()..segment.written().offset).collect();
        for name in covered_files(&disk.names(dir)?, &ranges) {
            let path = dir.join(name);
            // Closing the last handle waits until the blocks are freed, which takes a second per gigabyte on some
            // disks.
            let content = disk.open(&path, OpenMode::Read);
            disk.remove_file(&path)?;
            if let Some(content) = content.ok().filter(|content| content.len().is_ok_and(|len| LARGE < len)) {
                log.place.open_files.garbage.throw(Arc::new(content));
            }
        }
        disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
        // Sync after each rename, because recovery treats everything between one `.swap` file and the next as replaced.
        swapped.iter().try_for_each(|segment| {
            segment.take_name()?;
            disk.sync_dir(dir, SyncPoint::ReplacementStep)
        })
    };
    finish().map_err(|error| not_replaced(log, error))?;
    for segment in &swapped {
        segment.write_indexes();
    }
    Ok(())
}

fn not_replaced(log: &Log, error: io::Error) -> Error {
    Error::io("replace the segments in", &log.place.dir, error).in_partition(log.partition())
}

//! New segments take the place of others, so that a crash at any moment leaves the old ones or the new ones.
//!
//! | step | a crash leaves |
//! |---|---|
//! | the new ones are written as `.cleaned` and synced | the old ones: what is `.cleaned` goes with the next open |
//! | they are renamed to `.swap`, the one with the smallest base last, and that is synced | with the last name the new ones |
//! | readers are given the new ones, and the old ones are closed | the new ones |
//! | the old files are removed, and that is synced | the new ones |
//! | `.swap` goes from the names, and that is synced | the new ones |
//!
//! The next open finishes what was cut short, see [`leftovers`](super::super::leftovers); so does the next cleaning, where a
//! step failed. Rule: Kafka's `LocalLog.replaceSegments`.
//!
//! A segment that has replaced others is opened by the name that it has at the moment, and who has it open, or an old one,
//! needs no name. Files are removed at once: readers keep what they hold.

use std::io;

use super::cleaner::{Cleaner, Halt};
use crate::error::{Error, Result};
use crate::log::log::Log;
use crate::log::recovery::swap_files::{covered_files, is_leftover, take_back};
use crate::segment::{CLEANED, Replacement, SWAP, Segment, SegmentFile, segment_path, with_suffix};
use crate::sync::Arc;
use crate::sys::{OpenMode, SyncPoint};
use crate::types::{Offset, Timestamp};

/// Bytes of a file that somebody else gives up.
const LARGE: u64 = 16 << 20;

/// Adjacent segments that a new one replaces, and the base of the next one.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) next_base: Offset,
}

impl Cleaner<'_> {
    /// Puts `replacements` in the place of a group. Returns the bytes of both.
    pub(super) fn replace(
        &self,
        group: &Group,
        replacements: Vec<Replacement>,
        now: Timestamp,
    ) -> std::result::Result<(u64, u64), Halt> {
        let _copying = self.log.copying.lock(); // first, since a backup can take long
        let Ok(_removing) = self.log.retention.begin_removing(self.log) else { return Err(Halt::Over) };
        let bases: Vec<_> = replacements.iter().map(Replacement::base).collect();
        if !self.has_all(&group.segments) {
            replacements.into_iter().for_each(Replacement::discard);
            return Err(Halt::Over); // retention was faster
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
                let _ = take_back(&self.log.place); // otherwise the next cleaning does, or the next open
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

    /// From here on the new files count. The one with the smallest base decides: as long as it is `.cleaned`, none does.
    fn commit(&self, bases: &[Offset]) -> io::Result<()> {
        let disk = &*self.log.place.disk;
        let sync = || disk.sync_dir(&self.log.place.dir, SyncPoint::CleanedSegmentName);
        if bases.len() > 1 {
            sync()?; // a new name could be there without the file that decides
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

    /// Gives readers the new segments instead of those of the group.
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

    /// Finishes or takes back what an earlier cleaning could not.
    pub(super) fn finish_replacing(&self) -> std::result::Result<(), Halt> {
        let Ok(_removing) = self.log.retention.begin_removing(self.log) else { return Err(Halt::Over) };
        finish_names(self.log)?;
        let names = self.log.place.disk.names(&self.log.place.dir).map_err(|error| not_replaced(self.log, error))?;
        if names.iter().any(|name| is_leftover(name)) {
            take_back(&self.log.place).map_err(|error| not_replaced(self.log, error))?;
        }
        Ok(())
    }

    /// Says in the checkpoint that there may be gaps below `end`, before there are any.
    pub(super) fn allow_gaps_below(&self, end: Offset) -> Result<()> {
        let before = self.log.view.allow_gaps_below(end);
        if before < end {
            self.log.checkpointer.renew_checkpoint(self.log).inspect_err(|_| self.log.view.forbid_gaps_from(before))?;
        }
        Ok(())
    }

    /// Says in the checkpoint that everything below `end` is clean.
    pub(super) fn note_cleaned(&self, end: Offset) -> Result<()> {
        if self.log.cleaning.offset() != end {
            self.log.cleaning.note(end);
            self.log.checkpointer.renew_checkpoint(self.log)?;
        }
        Ok(())
    }
}

/// Removes the files of what was replaced, and gives the new segments their names. The caller holds `removing`.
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
            // Who gives up the last handle waits for the disk to free the content: on some that takes a second a gigabyte.
            let content = disk.open(&path, OpenMode::Read);
            disk.remove_file(&path)?;
            if let Some(content) = content.ok().filter(|content| content.len().is_ok_and(|len| LARGE < len)) {
                log.place.open_files.garbage.throw(Arc::new(content));
            }
        }
        disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
        // One after the other: as long as one is `.swap`, what lies between it and the next such one counts as replaced.
        swapped.iter().try_for_each(|segment| {
            segment.take_name()?;
            disk.sync_dir(dir, SyncPoint::ReplacementStep)
        })
    };
    finish().map_err(|error| not_replaced(log, error))?;
    swapped.iter().for_each(|segment| segment.write_indexes());
    Ok(())
}

fn not_replaced(log: &Log, error: io::Error) -> Error {
    Error::io("replace the segments in", &log.place.dir, error).in_partition(log.partition())
}

//! A segment that another process appends to.

use std::io;

use super::end::End;
use super::headers::before_damage;
use super::indexes::{Indexer, Indexes};
use super::names::SegmentFile;
use super::offset_index::OffsetIndex;
use super::reader::{SegmentReader, follows};
use super::scan::{ScanOffsets, announces_batch, holds_batch_behind, scan_whole};
use super::segment::{Segment, SegmentPlace};
use crate::sync::Arc;
use crate::sys::{FollowedFile, OpenMode, SyncPoint, is_sync_refused};
use crate::types::{FilePos, Offset};

/// Follows a segment that another process appends to, and makes the new batches visible. Each segment has at most one
/// follower.
#[derive(Debug)]
pub(crate) struct SegmentFollower {
    segment: Arc<Segment>,
    reader: Arc<SegmentReader>,
    file: FollowedFile,
    indexer: Indexer,
    /// The end of the indexed batches. It can be ahead of the visible end if an error occurred after indexing.
    indexed: End,
    /// Whether the file's directory entry is known to be durable.
    entry_synced: bool,
    /// The offset below which the owning process has made the records durable.
    durable_below: Offset,
    /// The boundary up to which the owning process has synced the file. An invalid batch before it is corrupt, not
    /// merely incomplete.
    durable_end: Option<End>,
}

impl SegmentFollower {
    /// Starts following a segment that can grow to `capacity` bytes, with no batches visible yet. The owning process
    /// has made the records below `durable_below` durable.
    pub(crate) fn new(place: SegmentPlace, capacity: FilePos, durable_below: Offset) -> io::Result<Self> {
        let file =
            FollowedFile::open(&*place.disk, &place.path(SegmentFile::Log), capacity, place.open_files.read_mode)?;
        let end = End { offset: place.base, file_pos: 0 };
        let indexer = Indexer::new(place.index_interval);
        let mut segment = Segment::open(place.clone(), end);
        let files = segment.files.get_mut();
        let indexes = Some(Arc::<Indexes>::default());
        let reader = Arc::new(SegmentReader::new(place, files.readers(), Arc::clone(file.bytes()), end, indexes));
        files.followed = true;
        segment.reader.store(Some(Arc::clone(&reader)));
        let segment = Arc::new(segment);
        Ok(SegmentFollower {
            segment,
            reader,
            file,
            indexer,
            indexed: end,
            entry_synced: false,
            durable_below,
            durable_end: None,
        })
    }

    /// Sets the durable end from the owning process's checkpoint. Corruption before that end does not hide the batches
    /// after it.
    pub(crate) fn set_durable_end(&mut self, end: Option<End>) {
        self.durable_end = end;
    }

    /// Returns the followed segment.
    pub(crate) fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Returns whether a file of `len` bytes exceeds this follower's capacity.
    pub(crate) fn is_too_small_for(&self, len: FilePos) -> bool {
        self.file.bytes().capacity() < len
    }

    /// Returns whether the batch after the known end is corrupt. An invalid batch that is followed by valid ones cannot
    /// be a write in progress.
    pub(crate) fn ends_in_damage(&mut self, durable: bool) -> io::Result<bool> {
        let (end, base, file) = (self.segment.written(), self.segment.base(), self.file.file());
        let len = FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX).min(self.file.bytes().capacity());
        if len <= end.file_pos
            || !announces_batch(file, end.file_pos)?
            || !holds_batch_behind(file, end.file_pos..len, base, end.offset)?
        {
            return Ok(false);
        }
        self.catch_up(durable)?; // the batch may have been completed meanwhile
        Ok(self.segment.written().file_pos == end.file_pos)
    }

    /// Makes the complete batches that the other process has appended visible. If `durable` is set, syncs them first.
    pub(crate) fn catch_up(&mut self, durable: bool) -> io::Result<()> {
        let (from, place) = (self.segment.written(), &self.segment.place);
        let file = self.file.file();
        let len = FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX).min(self.file.bytes().capacity());
        let durable_end = self.durable_end.filter(|end| from.file_pos < end.file_pos && end.file_pos <= len);
        if len <= from.file_pos || (durable_end.is_none() && !announces_batch(file, from.file_pos)?) {
            return Ok(());
        }
        let offsets = ScanOffsets { base: place.base, from: from.offset, gaps_below: place.gaps_below };
        let mut found = scan_whole(file, from.file_pos..len, offsets, |_, _| {})?;
        if let Some(end) = durable_end.filter(|end| found.valid_end < end.file_pos && found.next_offset < end.offset) {
            // Expose the corrupt batches as the owning process does: reading them fails.
            found = scan_whole(file, end.file_pos..len, ScanOffsets { from: end.offset, ..offsets }, |_, _| {})?;
        }
        if found.valid_end == from.file_pos {
            return Ok(());
        }
        if durable {
            match self.file.sync(&*place.disk) {
                Err(error) if is_sync_refused(&error) && found.next_offset <= self.durable_below => {}
                synced => synced?,
            }
            if !self.entry_synced {
                place.disk.sync_dir(&place.dir, SyncPoint::FollowedSegmentName)?;
                self.entry_synced = true;
            }
        }
        self.file.publish(found.valid_end)?;
        let end = End { offset: found.next_offset, file_pos: found.valid_end };
        // Do this last, so that an earlier error leaves no partial state. If indexing fails, the next call resumes it.
        self.index_up_to(end)?;
        self.segment.written.raise(self.segment.base(), end);
        self.segment.show(end);
        Ok(())
    }

    /// Indexes the batches before `end`. After a damaged header, it continues at the next known batch boundary.
    fn index_up_to(&mut self, end: End) -> io::Result<()> {
        let place = &self.segment.place;
        let (indexes, mut headers) = (self.reader.indexes()?, self.reader.headers(end));
        while self.indexed.file_pos < end.file_pos {
            let End { offset, file_pos } = self.indexed;
            let batch = before_damage(headers.at(file_pos))?;
            if let Some(batch) =
                batch.filter(|batch| follows(batch, offset, place.gaps_below) && batch.next_offset() <= end.offset)
            {
                self.indexer.note(place.base, file_pos, batch, indexes);
                self.indexed = End { offset: batch.next_offset(), file_pos: file_pos + batch.size() as FilePos };
                continue;
            }
            let stored = stored_index(place, end.file_pos).and_then(|index| index.entry_from(file_pos + 1));
            let indexed = match stored {
                Some(entry) => before_damage(headers.at(entry.file_pos))?
                    .filter(|batch| {
                        batch.last_offset() == place.base.saturating_add(Offset::from(entry.relative_offset))
                    })
                    .map(|batch| End { offset: batch.base_offset(), file_pos: entry.file_pos }),
                None => None,
            };
            let known = indexed.into_iter().chain(self.durable_end);
            self.indexed =
                known.filter(|known| file_pos < known.file_pos).min_by_key(|known| known.file_pos).unwrap_or(end);
            // Lookups cannot scan across the corruption, so the next batch needs an index entry.
            self.indexer.note_end(indexes);
            self.indexer = Indexer::resume(place.index_interval, indexes, FilePos::MAX);
        }
        Ok(())
    }
}

/// Reads the owning process's offset index, if it is valid for a segment of `len` bytes.
fn stored_index(place: &SegmentPlace, len: FilePos) -> Option<OffsetIndex> {
    let file = place.disk.open(&place.path(SegmentFile::OffsetIndex), OpenMode::Read).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?.min(u64::from(len))).ok()?];
    let read = file.read_at(&mut bytes, 0).ok()?;
    OffsetIndex::from_bytes(bytes.get(..read)?, len)
}

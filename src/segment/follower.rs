//! A segment that another process appends to.

use std::io;

use super::end::SegmentEnd;
use super::headers::treat_corruption_as_none;
use super::indexes::{Indexer, Indexes};
use super::names::SegmentFile;
use super::offset_index::OffsetIndex;
use super::reader::{SegmentReader, has_expected_base_offset};
use super::scan::{has_nonzero_header, has_valid_batch_after_damage, scan_valid_prefix, scannable_len};
use super::segment::{Segment, SegmentContext};
use crate::sync::Arc;
use crate::sys::{FollowedFile, SyncPoint, check_reached_device, is_sync_denied, read_up_to};
use crate::types::{FilePos, Offset};

/// Follows a segment that another process appends to, and makes the new batches visible. Each segment has at most one
/// follower.
#[derive(Debug)]
pub(crate) struct SegmentFollower {
    segment: Arc<Segment>,
    reader: Arc<SegmentReader>,
    file: FollowedFile,
    indexer: Indexer,
    /// The end of the batches that have been added to the in-memory indexes. After an error, it can be ahead of the
    /// batches that readers can see.
    indexed_end: SegmentEnd,
    /// Whether the file's directory entry is known to be durable.
    is_dir_entry_synced: bool,
    /// The offset below which the process that writes the segment has made the records durable.
    durable_offset: Offset,
    /// The position up to which the writing process has synced the segment, according to its checkpoint. An invalid
    /// batch before this position is corrupt, and cannot be a write in progress.
    durable_end: Option<SegmentEnd>,
}

impl SegmentFollower {
    /// Creates a follower for a segment that another process appends to, and that can grow to `capacity` bytes. No
    /// batch is visible until `catch_up_with_writer` is called. The writing process has made the records below
    /// `durable_offset` durable.
    pub(crate) fn new(context: SegmentContext, capacity: FilePos, durable_offset: Offset) -> io::Result<Self> {
        let file = FollowedFile::open(&*context.disk, &context.log_path(), capacity, context.open_files.read_mode)?;
        let end = SegmentEnd::start_of(context.base);
        let indexer = Indexer::new(context.index_interval);
        let mut segment = Segment::open(context.clone(), end);
        let files = segment.files.get_mut();
        let indexes = Some(Arc::<Indexes>::default());
        let reader =
            Arc::new(SegmentReader::new(context, files.reader_token(), Arc::clone(file.bytes()), end, indexes));
        files.is_written_by_other_process = true;
        segment.reader.store(Some(Arc::clone(&reader)));
        let segment = Arc::new(segment);
        Ok(SegmentFollower {
            segment,
            reader,
            file,
            indexer,
            indexed_end: end,
            is_dir_entry_synced: false,
            durable_offset,
            durable_end: None,
        })
    }

    /// Sets the position up to which the writing process has synced the segment, according to its checkpoint. If a
    /// batch before that position is corrupt, the follower resumes at the position, so that later batches still become
    /// visible.
    pub(crate) fn set_durable_end(&mut self, end: Option<SegmentEnd>) {
        self.durable_end = end;
    }

    /// Returns the followed segment.
    pub(crate) fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Returns whether a segment file of `len` bytes is larger than the capacity that this follower was created with.
    pub(crate) fn is_too_small_for(&self, len: FilePos) -> bool {
        self.file.bytes().capacity() < len
    }

    /// Returns whether the follower is stuck at a corrupt batch, rather than at the end of the data or at a batch that
    /// is still being written. An invalid batch counts as corrupt if valid batches follow it.
    pub(crate) fn ends_in_corrupt_batch(&mut self, durable: bool) -> io::Result<bool> {
        let (end, base, file) = (self.segment.written_end(), self.segment.base(), self.file.file());
        let len = scannable_len(file)?.min(self.file.bytes().capacity());
        if len <= end.file_pos
            || !has_nonzero_header(file, end.file_pos)?
            || !has_valid_batch_after_damage(file, end.file_pos..len, base, end.offset)?
        {
            return Ok(false);
        }
        self.catch_up_with_writer(durable)?; // the batch may have been completed meanwhile
        Ok(self.segment.written_end().file_pos == end.file_pos)
    }

    /// Makes the complete batches that the other process has appended visible. If `sync_first` is set, syncs them first.
    pub(crate) fn catch_up_with_writer(&mut self, sync_first: bool) -> io::Result<()> {
        let (from, context) = (self.segment.written_end(), &self.segment.context);
        let file = self.file.file();
        let len = scannable_len(file)?.min(self.file.bytes().capacity());
        let durable_end = self.durable_end.filter(|end| from.file_pos < end.file_pos && end.file_pos <= len);
        if len <= from.file_pos || (durable_end.is_none() && !has_nonzero_header(file, from.file_pos)?) {
            return Ok(());
        }
        let offsets = context.expected_offsets(from.offset);
        let mut scanned = scan_valid_prefix(file, from.file_pos..len, offsets, &mut |_, _| {})?;
        if let Some(end) =
            durable_end.filter(|end| scanned.valid_end < end.file_pos && scanned.next_offset < end.offset)
        {
            // A batch that the writing process has already synced is corrupt. Skip to the end of the synced data and
            // continue there. Reading the corrupt batch then fails, as it does in the writing process.
            scanned = scan_valid_prefix(file, end.file_pos..len, offsets.starting_at(end.offset), &mut |_, _| {})?;
        }
        if scanned.valid_end == from.file_pos {
            return Ok(());
        }
        if sync_first {
            match self.file.sync(&*context.disk) {
                Err(error) if is_sync_denied(&error) && scanned.next_offset <= self.durable_offset => {}
                synced => synced?,
            }
            if !self.is_dir_entry_synced {
                // Only the first sync needs this check, because the handle reports every failure since it was opened.
                let unconfirmed_from = self.durable_end.map_or(0, |end| end.file_pos).max(from.file_pos);
                check_reached_device(self.file.file(), unconfirmed_from..scanned.valid_end)?;
                context.disk.sync_dir(&context.dir, SyncPoint::FollowedSegmentName)?;
                self.is_dir_entry_synced = true;
            }
        }
        self.file.publish_up_to(scanned.valid_end)?;
        let end = scanned.end();
        // Update the indexes only after syncing has succeeded, so that an earlier error leaves them unchanged. If
        // indexing itself fails, the next call continues where it stopped.
        self.index_up_to(end)?;
        self.segment.written_end.advance_to(self.segment.base(), end);
        self.segment.advance_visible_end(end);
        Ok(())
    }

    /// Adds the batches before `end` to the in-memory indexes. If a batch header is corrupt, skips to the next batch
    /// whose position is known from the index file or the checkpoint.
    fn index_up_to(&mut self, end: SegmentEnd) -> io::Result<()> {
        let context = &self.segment.context;
        let (indexes, mut headers) = (self.reader.indexes()?, self.reader.headers(end));
        while self.indexed_end.file_pos < end.file_pos {
            let SegmentEnd { offset, file_pos } = self.indexed_end;
            let batch = treat_corruption_as_none(headers.header_at(file_pos))?;
            if let Some(batch) = batch.filter(|batch| {
                has_expected_base_offset(batch, offset, context.offset_gaps_allowed_below)
                    && batch.next_offset() <= end.offset
            }) {
                self.indexer.index_batch(context.base, file_pos, batch, indexes);
                self.indexed_end = SegmentEnd::after(file_pos, batch);
                continue;
            }
            let stored =
                load_offset_index(context, end.file_pos).and_then(|index| index.entry_at_or_after(file_pos + 1));
            let indexed = headers.verify_index_entry(context.base, stored)?;
            let known = indexed.into_iter().chain(self.durable_end);
            self.indexed_end =
                known.filter(|known| file_pos < known.file_pos).min_by_key(|known| known.file_pos).unwrap_or(end);
            // Force an index entry for the first batch after the corruption. A lookup that started at an earlier entry
            // could not scan across the corrupt bytes.
            self.indexer.add_time_entry(indexes);
            self.indexer = Indexer::resume(context.index_interval, indexes, FilePos::MAX);
        }
        Ok(())
    }
}

/// Reads the offset index file that the writing process maintains. Returns `None` unless it is valid for a segment of
/// `len` bytes.
fn load_offset_index(context: &SegmentContext, len: FilePos) -> Option<OffsetIndex> {
    let bytes = read_up_to(&*context.disk, &context.path(SegmentFile::OffsetIndex), len.into()).ok()?;
    OffsetIndex::from_bytes(&bytes, len)
}

//! Read access to a segment: offset and timestamp lookups, and loading of its indexes.

mod point_lookup;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::io;
use std::ops::Range;

use super::end::SegmentEnd;
use super::headers::{HeaderReader, LocatedCorruption, ReadFailure, treat_corruption_as_none};
use super::indexes::{Indexer, Indexes};
use super::names::SegmentFile;
use super::offset_index::{IndexEntry, OffsetIndex};
use super::resync::{DamagedBatches, has_contradictory_last_offset};
use super::segment::SegmentContext;
use super::time_check;
use super::time_index::TimeIndex;
use crate::cap::Cap;
use crate::record::{Batch, BatchHeader, HEADER_LEN, Malformed};
use crate::sync::{Arc, Mutex, OnceLock, Ordering, native};
use crate::sys::{AccessPattern, FileBytes, read_up_to};
use crate::types::{FilePos, Offset, Timestamp};

/// The bytes and indexes of a segment that is open for reading. It is created on the first read, and the segment drops
/// it when too many segments are open. It stays alive as long as a fetch result refers to its bytes.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    context: Arc<SegmentContext>,
    bytes: Arc<FileBytes>,
    /// The end of the segment when this reader was created. It is used to load or rebuild the indexes of a sealed
    /// segment. For an active segment it becomes outdated, which is harmless, because the indexes are then already in
    /// memory.
    end: SegmentEnd,
    /// The segment's offset index and time index. For a sealed segment, they are loaded on the first lookup. For an
    /// active segment, they are shared with the writer from the start.
    indexes: OnceLock<Arc<Indexes>>,
    /// Held by the thread that loads or rebuilds the indexes.
    index_load_lock: Mutex<()>,
    /// Cached maximum timestamp of the first batch, which never changes.
    first_timestamp: OnceLock<Timestamp>,
    liveness_token: Arc<ReaderLivenessToken>,
}

/// Memory maps of at least this many bytes are unmapped on a background thread, because unmapping them is slow.
const BACKGROUND_UNMAP_BYTES_MIN: Cap<FilePos> = Cap::new(16 << 20, 1024);

/// A page table has 8 bytes for each page of 4 KiB.
const MAPPED_BYTES_PER_PAGE_TABLE_BYTE: FilePos = 512;

impl Drop for SegmentReader {
    fn drop(&mut self) {
        if self.bytes.is_mapped() && self.bytes.capacity() >= BACKGROUND_UNMAP_BYTES_MIN.get() {
            // Hand a clone of the map to the background thread. This reader drops its own reference right afterwards,
            // so the background thread normally drops the last one and does the slow unmapping.
            self.context.open_files.drop_queue.defer_drop(Arc::clone(&self.bytes));
        }
    }
}

/// A token that all `SegmentReader`s of one segment share through an `Arc`, so that a `Weak` can tell whether any of
/// them is still alive. A segment can have several readers if it was closed and reopened while fetch results still held
/// the old one.
#[derive(Debug, Default)]
pub(crate) struct ReaderLivenessToken {
    /// Whether the segment was removed. A stale `false` only delays the release of its space.
    pub(super) is_segment_removed: native::AtomicBool,
}

impl SegmentReader {
    /// Creates a reader of `bytes`, which must cover the segment's `.log` file at least up to `end`.
    pub(super) fn new(
        context: SegmentContext,
        readers: Arc<ReaderLivenessToken>,
        bytes: Arc<FileBytes>,
        end: SegmentEnd,
        indexes: Option<Arc<Indexes>>,
    ) -> Self {
        let indexes = indexes.map(OnceLock::from).unwrap_or_default();
        SegmentReader {
            context: Arc::new(context),
            bytes,
            end,
            indexes,
            index_load_lock: Mutex::new(()),
            first_timestamp: OnceLock::new(),
            liveness_token: readers,
        }
    }

    /// Returns the segment's base offset.
    #[inline]
    pub(crate) fn base(&self) -> Offset {
        self.context.base
    }

    /// Returns the segment's location and settings.
    pub(crate) fn context(&self) -> &Arc<SegmentContext> {
        &self.context
    }

    /// Returns whether the bytes are mapped, so that they can be [borrowed](SegmentReader::mapped) for the lifetime of
    /// this reader.
    #[inline]
    pub(crate) fn is_mapped(&self) -> bool {
        self.bytes.is_mapped()
    }

    /// Returns whether the segment was removed, so that only its readers keep its disk space.
    pub(crate) fn is_segment_removed(&self) -> bool {
        self.liveness_token.is_segment_removed.load(Ordering::Relaxed)
    }

    /// Returns about how much memory the reader takes that the kernel cannot reclaim, in bytes: its indexes, and the page tables of a
    /// map that is read in full.
    pub(super) fn memory_bytes(&self) -> u64 {
        let page_tables =
            if self.is_mapped() { self.bytes.published_len() / MAPPED_BYTES_PER_PAGE_TABLE_BYTE } else { 0 };
        u64::from(page_tables) + self.indexes_if_loaded().map_or(0, Indexes::heap_bytes)
    }

    /// See [`FileBytes::expect_access`].
    #[inline]
    pub(crate) fn expect_access(&self, pattern: AccessPattern) {
        self.bytes.expect_access(pattern);
    }

    /// Returns whether this reader uses a map of `file`.
    #[cfg(feature = "server")]
    pub(crate) fn is_map_of(&self, file: &dyn crate::sys::DiskFile) -> bool {
        self.bytes.is_map_of(file)
    }

    /// Returns whether `range` seems to be in the page cache. It tests only one byte in every `step` bytes.
    #[cfg(feature = "server")]
    pub(crate) fn are_sampled_pages_cached(&self, range: Range<FilePos>, step: usize) -> bool {
        self.bytes.are_sampled_pages_cached(range, step)
    }

    /// Returns the mapped bytes of `range`, or `None` if the file is not mapped or the range is not fully written.
    #[inline]
    pub(crate) fn mapped(&self, range: Range<FilePos>) -> Option<&[u8]> {
        self.bytes.mapped(range)
    }

    /// Returns the bytes of `range`: borrowed if the file is mapped, otherwise copied.
    pub(crate) fn bytes(&self, range: Range<FilePos>) -> io::Result<Cow<'_, [u8]>> {
        self.bytes.get(range)
    }

    /// Returns a reader of the batch headers before `end`.
    #[inline]
    pub(crate) fn headers(&self, end: SegmentEnd) -> HeaderReader<'_> {
        HeaderReader::new(&self.bytes, end)
    }

    /// Returns the bytes of the batch at `file_pos` with the given header. They are not validated; parse them with
    /// [`Batch::parse_first`].
    pub(crate) fn batch_bytes(&self, file_pos: FilePos, header: &BatchHeader) -> io::Result<Cow<'_, [u8]>> {
        self.bytes(file_pos..file_pos.saturating_add(header.size() as FilePos))
    }

    /// Like [`find_batch`](SegmentReader::find_batch), but also returns whether an index entry confirmed the batch's last offset.
    #[inline]
    pub(crate) fn find_batch_with_index_check(
        &self,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(FilePos, BatchHeader, bool)>, ReadFailure> {
        let index = &self.indexes()?.offsets;
        let (below, above) = index.lookup(self.to_relative_offset(offset));
        if let (Some(below), Some(above), Some(bytes)) = (below, above, self.mapped(0..end.file_pos)) {
            point_lookup::prefetch_headers(bytes, below, above, self.to_relative_offset(offset));
        }
        if let Some((file_pos, batch)) =
            self.find_batch_at_next_index_entry(below, above, offset, &mut self.headers(end))?
        {
            return Ok(Some((file_pos, batch, true)));
        }
        Ok(self.find_batch_from_entry(index, below, offset, end)?.map(|(file_pos, batch)| (file_pos, batch, false)))
    }

    /// Returns the position and header of the first batch before `end` that contains `offset` or a larger offset.
    ///
    /// A batch whose base offset does not continue from the previous batch is treated as corrupt, because the CRC does
    /// not cover base offsets. Batches after it can still be found, because its size field still gives their position.
    pub(crate) fn find_batch(
        &self,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        self.find_batch_using_index(&self.indexes()?.offsets, offset, end)
    }

    fn find_batch_using_index(
        &self,
        index: &OffsetIndex,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        self.find_batch_from_entry(index, index.lookup(self.to_relative_offset(offset)).0, offset, end)
    }

    /// Like [`find_batch`](SegmentReader::find_batch), but starts from `below`, the largest entry of `index` at or below `offset`.
    fn find_batch_from_entry(
        &self,
        index: &OffsetIndex,
        below: Option<IndexEntry>,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        let relative = self.to_relative_offset(offset);
        let mut headers = self.headers(end);
        // The index entry `below` may point to a batch at or after `end`, which is not visible yet. In that case, start
        // from the last index entry before `end`.
        let entry = below.filter(|entry| entry.file_pos < end.file_pos);
        let entry = entry.or_else(|| index.entry_at_or_before(end.file_pos.checked_sub(1)?));
        let entry = entry.filter(|entry| entry.relative_offset <= relative);
        let start = headers.verify_index_entry(self.base(), entry)?.unwrap_or(self.start_boundary());
        match self.walk_to_batch(headers, start, offset, end) {
            Err(ReadFailure::Damage(damage)) => self.find_batch_beside_damage(index, start, offset, end, damage),
            found => found,
        }
    }

    /// Finds the batch with `offset` by validating every batch from `start` on, after their headers have led to `damage`.
    #[cold]
    fn find_batch_beside_damage(
        &self,
        index: &OffsetIndex,
        start: SegmentEnd,
        offset: Offset,
        end: SegmentEnd,
        damage: LocatedCorruption,
    ) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        let later = SegmentEnd { offset, ..start };
        let found =
            self.find_batch_with_valid_crc(index, start, later, end, &|_, batch| offset < batch.next_offset())?;
        found.filter(|(_, batch)| batch.base_offset() <= offset).map(Some).ok_or(damage.into())
    }

    /// Returns the first intact batch from `start` on that `is_wanted`. The first index entry after `later` confirms the search.
    fn find_batch_with_valid_crc(
        &self,
        index: &OffsetIndex,
        start: SegmentEnd,
        later: SegmentEnd,
        end: SegmentEnd,
        is_wanted: &dyn Fn(FilePos, &BatchHeader) -> bool,
    ) -> io::Result<Option<(FilePos, BatchHeader)>> {
        let indexed = self.next_valid_entry(index, later, &mut self.headers(end))?;
        let batches = DamagedBatches {
            read: &|range| self.bytes(range),
            len: end.file_pos,
            known_end: Some(indexed.unwrap_or(end).file_pos),
            offset_gaps_allowed_below: self.context.offset_gaps_allowed_below,
        };
        batches.find_intact(start, is_wanted)
    }

    /// Returns the base offset of the first batch after the unreadable `offset` that a fetch can return, or else the offset of `end`.
    #[cold]
    pub(crate) fn next_readable_offset(&self, offset: Offset, end: SegmentEnd) -> io::Result<Offset> {
        let (index, mut headers) = (&self.indexes()?.offsets, self.headers(end));
        let below = index.lookup(self.to_relative_offset(offset)).0;
        let mut start = Some(headers.verify_index_entry(self.base(), below)?.unwrap_or(self.start_boundary()));
        while let Some(from) = start {
            let later = SegmentEnd { offset: offset.saturating_add(1), ..from };
            let is_later = |_, batch: &BatchHeader| offset < batch.base_offset();
            if let Some((_, batch)) = self.find_batch_with_valid_crc(index, from, later, end, &is_later)? {
                return Ok(batch.base_offset());
            }
            start = self.next_valid_entry(index, later, &mut headers)?;
        }
        Ok(end.offset)
    }

    /// Follows the headers from `start` to the first batch that contains `offset` or a larger one.
    #[inline]
    fn walk_to_batch(
        &self,
        mut headers: HeaderReader<'_>,
        start: SegmentEnd,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        let (start, mut previous_pos) = headers.skip_to(start, offset);
        let (mut file_pos, mut expected) = (start.file_pos, start.offset);
        let mut first_mismatch = None;
        while let Some(batch) = headers.header_at(file_pos)? {
            let follows = has_expected_base_offset(batch, expected, self.context.offset_gaps_allowed_below);
            let inferred_next = expected.saturating_add(Offset::from(batch.last_offset_delta())).saturating_add(1);
            let next = if follows { batch.next_offset() } else { inferred_next };
            if offset < next {
                if !follows {
                    return Err(LocatedCorruption { file_pos, malformed: bad_offsets_error(batch) }.into());
                }
                let found = *batch;
                if has_contradictory_last_offset(&found, self.context.offset_gaps_allowed_below) {
                    self.verify_batch_before_offset_gap(Some(file_pos), &mut headers)?;
                }
                if offset < found.base_offset() {
                    self.verify_batch_before_offset_gap(previous_pos, &mut headers)?;
                }
                return Ok(Some((file_pos, found)));
            }
            if !follows {
                first_mismatch.get_or_insert(LocatedCorruption { file_pos, malformed: bad_offsets_error(batch) });
            }
            previous_pos = Some(file_pos);
            file_pos += batch.size() as FilePos;
            expected = next;
        }
        if let Some(damage) = first_mismatch {
            return Err(damage.into()); // later offsets may have been miscounted, so the target may have been skipped
        }
        if offset < self.context.offset_gaps_allowed_below.max(end.offset) {
            self.verify_batch_before_offset_gap(previous_pos, &mut headers)?;
        }
        Ok(None)
    }

    /// Verifies the CRC of the batch at `file_pos`, which is the last batch before an apparent offset gap. The gap may
    /// be real, left by compaction. It may also be caused by a corrupt last offset delta in that batch, which only the
    /// CRC reveals.
    #[cold]
    fn verify_batch_before_offset_gap(
        &self,
        file_pos: Option<FilePos>,
        headers: &mut HeaderReader<'_>,
    ) -> Result<(), ReadFailure> {
        let Some(file_pos) = file_pos else { return Ok(()) };
        let Some(header) = headers.header_at(file_pos)?.copied() else { return Ok(()) };
        let bytes = self.batch_bytes(file_pos, &header)?;
        let crc_check = Batch::parse_first(&bytes).and_then(|batch| batch.map_or(Ok(()), |batch| batch.verify_crc()));
        crc_check.map_err(|malformed| LocatedCorruption { file_pos, malformed }.into())
    }

    /// Returns the batch that the index entry `above` points to, if that batch contains `offset`. This is a shortcut
    /// for batches that are larger than the index interval. It avoids reading the batch header at `below`, which would
    /// double the cost of a random read. The shortcut is not tried for small batches, where it would rarely succeed.
    #[inline]
    fn find_batch_at_next_index_entry(
        &self,
        below: Option<IndexEntry>,
        above: Option<IndexEntry>,
        offset: Offset,
        headers: &mut HeaderReader<'_>,
    ) -> io::Result<Option<(FilePos, BatchHeader)>> {
        let Some(above) = above else { return Ok(None) };
        if !self.has_large_batches_between(below, above) {
            return Ok(None);
        }
        let indexed_offset = self.base().saturating_add(Offset::from(above.relative_offset));
        let batch = treat_corruption_as_none(headers.header_at(above.file_pos))?;
        let batch = batch.filter(|batch| batch.last_offset() == indexed_offset && batch.base_offset() <= offset);
        Ok(batch.filter(|_| offset <= indexed_offset).map(|batch| (above.file_pos, *batch)))
    }

    /// Returns whether two consecutive index entries are so far apart that the batches are larger than the index
    /// interval. Every batch then has an entry.
    #[inline]
    fn has_large_batches_between(&self, below: Option<IndexEntry>, above: IndexEntry) -> bool {
        self.context.index_interval <= (above.file_pos - below.map_or(0, |below| below.file_pos)) / 2
    }

    /// Finds where a fetch of at most `limit` bytes must end, if it starts with the batch `first` at `file_pos`.
    /// Returns the end of the last whole batch that fits. `first` is always included, even if it exceeds `limit`. The
    /// result never lies beyond `end` or beyond a corrupt batch header.
    pub(crate) fn last_batch_boundary_within(
        &self,
        file_pos: FilePos,
        first: &BatchHeader,
        limit: usize,
        end: SegmentEnd,
    ) -> io::Result<SegmentEnd> {
        let target = u64::from(file_pos).saturating_add(limit as u64);
        if u64::from(end.file_pos) <= target {
            return Ok(end);
        }
        let target = target as FilePos; // below end.file_pos, so it fits
        let first_end = SegmentEnd::after(file_pos, first);
        if target < first_end.file_pos.saturating_add(HEADER_LEN as FilePos) {
            return Ok(first_end); // no other batch fits, so avoid reading further
        }
        let mut headers = self.headers(end);
        let entry =
            self.indexes()?.offsets.entry_at_or_before(target).filter(|entry| first_end.file_pos < entry.file_pos);
        let mut position = headers.verify_index_entry(self.base(), entry)?.unwrap_or(first_end);
        while let Some(batch) = treat_corruption_as_none(headers.header_at(position.file_pos))? {
            let next = SegmentEnd::after(position.file_pos, batch);
            if next.file_pos > target {
                break;
            }
            position = next;
        }
        Ok(position)
    }

    /// Checks whether a fetch of `len` bytes from `offset` would find everything that it reads from this segment in the
    /// page cache. Does no device I/O. Returns `None` if not. Otherwise returns how many of the `len` bytes remain to
    /// be fetched from later segments.
    pub(crate) fn bytes_past_end_if_cached(&self, offset: Offset, len: usize, end: SegmentEnd) -> Option<usize> {
        let (range, beyond_end) = self.file_range_and_bytes_past_end(self.indexes_if_loaded()?, offset, len, end);
        self.bytes.is_cached(range).then_some(beyond_end)
    }

    /// Loads everything that a fetch of `len` bytes from `offset` would read from this segment into the page cache.
    /// Returns how many of the `len` bytes remain to be fetched from later segments.
    pub(crate) fn load_into_page_cache(&self, offset: Offset, len: usize, end: SegmentEnd) -> io::Result<usize> {
        let (range, beyond_end) = self.file_range_and_bytes_past_end(self.indexes()?, offset, len, end);
        self.bytes.load_into_page_cache(range)?;
        Ok(beyond_end)
    }

    /// Estimates from the offset index which part of the file a fetch of `len` bytes from `offset` would read. Also
    /// returns how many of the `len` bytes remain to be fetched from later segments.
    ///
    /// The index is sparse, so the range may be larger than necessary. It always includes the whole batch that contains
    /// `offset`.
    fn file_range_and_bytes_past_end(
        &self,
        indexes: &Indexes,
        offset: Offset,
        len: usize,
        end: SegmentEnd,
    ) -> (Range<FilePos>, usize) {
        let (below, above) = indexes.offsets.lookup(self.to_relative_offset(offset));
        let visible = |entry: Option<IndexEntry>| entry.filter(|entry| entry.file_pos < end.file_pos);
        let from = visible(below).map_or(0, |entry| entry.file_pos);
        let latest = visible(above).map_or(end.file_pos, |entry| entry.file_pos);
        let target = latest.saturating_add(FilePos::try_from(len).unwrap_or(FilePos::MAX).max(1));
        let to = visible(indexes.offsets.entry_at_or_after(target)).map_or(end.file_pos, |entry| entry.file_pos);
        // A fetch also reads the header of the following batch.
        let to = to.saturating_add(HEADER_LEN as FilePos).min(end.file_pos);
        (from..to, if target <= end.file_pos { 0 } else { len.saturating_sub((end.file_pos - latest) as usize) })
    }

    /// Returns whether a page in the written part of `range` may have been missing from the page cache. It tests the middle, because
    /// opening a segment reads its end.
    pub(crate) fn was_page_missing_within(&self, range: Range<FilePos>) -> bool {
        let end = range.end.min(self.bytes.published_len());
        range.start < end && self.bytes.was_page_missing(range.start.midpoint(end))
    }

    /// Converts `offset` to the relative offset that the index uses.
    #[inline]
    fn to_relative_offset(&self, offset: Offset) -> u32 {
        offset.saturating_sub(self.base()).clamp(0, Offset::from(i32::MAX)) as u32
    }

    /// Returns the offset and file position of the start of the segment.
    fn start_boundary(&self) -> SegmentEnd {
        SegmentEnd::start_of(self.base())
    }

    /// Returns the maximum timestamp of the first batch, or `None` if it has none or cannot be read. The value is
    /// cached, because every append asks for it.
    pub(crate) fn first_timestamp(&self, end: SegmentEnd) -> Option<Timestamp> {
        let first = match self.first_timestamp.get() {
            Some(first) => *first,
            None => {
                let mut headers = self.headers(end);
                let first = headers.header_at(0).ok()??.max_timestamp();
                *self.first_timestamp.get_or_init(|| first)
            }
        };
        Some(first).filter(|timestamp| 0 <= *timestamp)
    }

    /// Returns the largest timestamp of the batches before `end`, and the last offset of the first batch with that
    /// timestamp, relative to the segment's base offset. Returns `None` if no record has a timestamp.
    pub(super) fn largest_timestamp(&self, end: SegmentEnd) -> io::Result<Option<(Timestamp, u32)>> {
        let indexes = self.indexes()?;
        // The time index of an active segment does not cover its newest batches, so also scan the batches after the
        // last offset index entry. Read the offset index before the time index. The time index is then at least as
        // recent, so no batch is missed.
        let mut position = indexes.offsets.last().map_or(0, |entry| entry.file_pos);
        let mut indexer = Indexer::resume(self.context.index_interval, indexes, end.file_pos);
        let mut headers = self.headers(end);
        while let Some(batch) = treat_corruption_as_none(headers.header_at(position))? {
            indexer.update_largest_timestamp(self.base(), batch);
            position += batch.size() as FilePos;
        }
        Ok(indexer.max_timestamp_and_offset())
    }

    /// Returns the file position at which to start scanning for the first record that has at least the given
    /// `timestamp` and `offset`. No earlier batch contains such a record.
    pub(crate) fn scan_start_for_timestamp(
        &self,
        timestamp: Timestamp,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<FilePos, ReadFailure> {
        let indexes = self.indexes()?;
        let mut entry = indexes.times.lookup(timestamp);
        if let Some(found) = entry
            && self.verify_time_index_entry(&indexes.offsets, found, end)?.is_none()
        {
            entry = None;
        }
        let from = self.base() + entry.map_or(0, |(_, relative)| Offset::from(relative));
        Ok(self.find_batch(from.max(offset), end)?.map_or(end.file_pos, |(file_pos, _)| file_pos))
    }

    /// Returns whether `entry` is the correct last entry of the time index: it matches its batch, and no later batch
    /// has a larger timestamp.
    fn is_valid_last_time_index_entry(
        &self,
        index: &OffsetIndex,
        entry: (Timestamp, u32),
        last_indexed: FilePos,
    ) -> io::Result<bool> {
        let Some(mut position) = self.verify_time_index_entry(index, entry, self.end)? else { return Ok(false) };
        let mut headers = self.headers(self.end);
        while position <= last_indexed
            && let Some(batch) = treat_corruption_as_none(headers.header_at(position))?
        {
            if batch.max_timestamp() > entry.0 {
                return Ok(false);
            }
            position += batch.size() as FilePos;
        }
        Ok(true)
    }

    /// Returns the position of the batch with the timestamp and offset of a time index entry, if the log has one. Index
    /// entries are only hints and must be verified.
    fn verify_time_index_entry(
        &self,
        index: &OffsetIndex,
        (timestamp, relative): (Timestamp, u32),
        end: SegmentEnd,
    ) -> io::Result<Option<FilePos>> {
        let offset = self.base() + Offset::from(relative);
        let found = treat_corruption_as_none(self.find_batch_using_index(index, offset, end))?;
        let found = found.filter(|(_, batch)| batch.base_offset() <= offset && batch.max_timestamp() == timestamp);
        Ok(found.map(|(position, _)| position))
    }

    /// Returns the position and header of the last batch before `end`.
    pub(crate) fn last_batch(&self, end: SegmentEnd) -> Result<Option<(FilePos, BatchHeader)>, ReadFailure> {
        let mut headers = self.headers(end);
        let entry = headers.verify_index_entry(self.base(), self.indexes()?.offsets.last())?;
        let (mut position, mut last) = (entry.map_or(0, |entry| entry.file_pos), None);
        while let Some(batch) = headers.header_at(position)? {
            last = Some((position, *batch));
            position += batch.size() as FilePos;
        }
        Ok(last)
    }

    /// Returns whether the last batch is complete, has a valid CRC, and ends exactly at `end`.
    pub(crate) fn has_valid_last_batch(&self, end: SegmentEnd) -> io::Result<bool> {
        let Some((file_pos, header)) = treat_corruption_as_none(self.last_batch(end))? else {
            return Ok(end == self.start_boundary());
        };
        let bytes = self.batch_bytes(file_pos, &header)?;
        let batch = Batch::parse_first(&bytes).ok().flatten();
        Ok(batch.is_some_and(|batch| batch.next_offset() == end.offset && batch.verify_crc().is_ok()))
    }

    /// Returns the indexes, which the first caller loads or rebuilds. After an I/O error nothing is cached, so the next
    /// call tries again.
    #[inline]
    pub(super) fn indexes(&self) -> io::Result<&Arc<Indexes>> {
        match self.indexes.get() {
            Some(indexes) => Ok(indexes),
            None => self.load_or_rebuild_indexes(),
        }
    }

    /// Returns the indexes if they are already in memory, as they always are for an active segment.
    pub(super) fn indexes_if_loaded(&self) -> Option<&Indexes> {
        self.indexes.get().map(|indexes| &**indexes)
    }

    #[cold]
    fn load_or_rebuild_indexes(&self) -> io::Result<&Arc<Indexes>> {
        let _guard = self.index_load_lock.lock();
        if let Some(indexes) = self.indexes.get() {
            return Ok(indexes);
        }
        let (indexes, last_indexed) =
            self.load_indexes()?.unwrap_or_else(|| (Indexes::default(), self.start_boundary()));
        self.extend_indexes(&indexes, last_indexed)?;
        let indexes = self.indexes.get_or_init(|| Arc::new(indexes));
        self.context.open_files.on_segment_memory_added(self.memory_bytes());
        Ok(indexes)
    }

    /// Loads the indexes from their files, and returns them with the start of the last batch that has an entry. Returns `None` unless the
    /// files are well formed, their last entries match the log, and no entries are missing before those.
    fn load_indexes(&self) -> io::Result<Option<(Indexes, SegmentEnd)>> {
        let Some(indexes) = self.read_indexes() else { return Ok(None) };
        let mut headers = self.headers(self.end);
        let last_indexed = match indexes.offsets.last() {
            Some(entry) => headers.verify_index_entry(self.base(), Some(entry))?,
            None => Some(self.start_boundary()),
        };
        let Some(last_indexed) = last_indexed else { return Ok(None) };
        // Verify the last time index entry against the batches, because retention uses its timestamp to decide when to
        // delete the segment.
        let is_valid = match indexes.times.last() {
            Some(entry) => self.is_valid_last_time_index_entry(&indexes.offsets, entry, last_indexed.file_pos)?,
            None => true,
        };
        let is_valid = is_valid && time_check::is_time_index_complete(&indexes, self.base(), &mut headers)?;
        Ok(is_valid.then_some((indexes, last_indexed)))
    }

    /// Parses the index files. Returns `None` if they are unreadable or malformed, so that the caller rebuilds them.
    fn read_indexes(&self) -> Option<Indexes> {
        let offsets = self.read_offset_index()?;
        let times = TimeIndex::from_bytes(&self.read_file(SegmentFile::TimeIndex).ok()?)?;
        Some(Indexes { offsets, times })
    }

    fn read_offset_index(&self) -> Option<OffsetIndex> {
        OffsetIndex::from_bytes(&self.read_file(SegmentFile::OffsetIndex).ok()?, self.end.file_pos)
    }

    /// Adds the entries for the batches from `start` on, which is that of the last indexed batch or of the segment.
    ///
    /// The scan cannot pass an invalid header, so it resumes at the next valid entry of the offset index file. A later
    /// lookup of an offset in between scans forward from the previous entry, reaches the header, and reports the
    /// corruption.
    fn extend_indexes(&self, indexes: &Indexes, start: SegmentEnd) -> io::Result<()> {
        if 2 * u64::from(self.context.index_interval) + (1 << 20) < u64::from(self.end.file_pos - start.file_pos) {
            self.expect_access(AccessPattern::Sequential);
        }
        let mut indexer = Indexer::resume(self.context.index_interval, indexes, start.file_pos);
        let (mut next, mut headers) = (start, self.headers(self.end));
        let stored_index = LazyCell::new(|| self.read_offset_index().unwrap_or_default());
        loop {
            let (mut last_start, gaps_below) = (next, self.context.offset_gaps_allowed_below);
            while let Some(batch) = treat_corruption_as_none(headers.header_at(next.file_pos))? {
                if !has_expected_base_offset(batch, next.offset, gaps_below)
                    || has_contradictory_last_offset(batch, gaps_below)
                {
                    break; // an entry for this batch would confirm a wrong offset
                }
                indexer.index_batch(self.base(), next.file_pos, batch, indexes);
                last_start = next;
                next = SegmentEnd::after(next.file_pos, batch);
            }
            if self.end.file_pos <= next.file_pos {
                break;
            }
            // The size of the last indexed batch may be what is corrupt, so search from its start.
            let after = SegmentEnd { file_pos: last_start.file_pos, ..next };
            let is_later = |file_pos, _: &BatchHeader| after.file_pos < file_pos;
            let resumed = match self.find_batch_with_valid_crc(&stored_index, last_start, after, self.end, &is_later)? {
                Some((file_pos, batch)) => Some(SegmentEnd { offset: batch.base_offset(), file_pos }),
                None => self.next_valid_entry(&stored_index, after, &mut headers)?,
            };
            let Some(resumed) = resumed else { break };
            next = resumed;
            indexer.force_next_entry();
        }
        indexer.add_time_entry(indexes);
        Ok(())
    }

    /// Returns the start of the first batch that has a valid entry in `index`, lies after `after.file_pos`, and has no
    /// offset below `after.offset`.
    fn next_valid_entry(
        &self,
        index: &OffsetIndex,
        after: SegmentEnd,
        headers: &mut HeaderReader<'_>,
    ) -> io::Result<Option<SegmentEnd>> {
        let mut file_pos = after.file_pos;
        while let Some(entry) = index.entry_at_or_after(file_pos.saturating_add(1)) {
            match headers.verify_index_entry(self.base(), Some(entry))? {
                Some(start) if after.offset <= start.offset => return Ok(Some(start)),
                _ => file_pos = entry.file_pos,
            }
        }
        Ok(None)
    }

    fn read_file(&self, file: SegmentFile) -> io::Result<Vec<u8>> {
        let content = read_up_to(&*self.context.disk, &self.context.path(file), u64::MAX)?;
        if self.context.open_files.is_closed() {
            return Err(io::ErrorKind::NotFound.into()); // the file may be another broker's; rebuild from the batches
        }
        Ok(content)
    }
}

/// Returns whether `batch` starts at offset `expected`, or after a gap if gaps are allowed there.
pub(crate) fn has_expected_base_offset(batch: &BatchHeader, expected: Offset, gaps_below: Offset) -> bool {
    batch.base_offset() == expected || (expected < gaps_below && expected < batch.base_offset())
}

/// Returns the error for a batch whose offsets do not follow the previous batch.
pub(crate) fn bad_offsets_error(batch: &BatchHeader) -> Malformed {
    Malformed::BadOffsets { base_offset: batch.base_offset(), last_offset_delta: batch.last_offset_delta() }
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod reader_tests;

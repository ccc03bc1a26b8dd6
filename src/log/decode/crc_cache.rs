//! A cache of chunk checksums for large batches, so that random reads do not verify a whole batch for each record.
//!
//! A batch has one checksum for all its records. When a fetch starts in the middle of a batch, the pass that verifies
//! this checksum also records its intermediate value after each chunk of records. A later fetch verifies only the chunk
//! that contains its record: the chunk must turn the previous intermediate value into the next. So corrupt data is
//! still never returned.
//!
//! The cache is process-wide, uses at most 18 MiB, and is keyed by the entire batch header. It needs no invalidation
//! when a file is deleted: a chunk that does not match only causes the whole batch to be verified.

use zerocopy::IntoBytes;

use crate::cap::Cap;
use crate::record::{Batch, BatchHeader, RecordIter, crc32c_append};
use crate::sync::native::Mutex;
use crate::sys::{prefetch, prefetch_lines};
use crate::types::Offset;

/// A batch is cached only if its records have at least this many bytes. Verifying a smaller batch in full is as fast as
/// a cache lookup.
pub(super) const CACHED_BATCH_BYTES_MIN: Cap<usize> = Cap::new(8 << 10, 1024);

/// Maximum number of chunks into which the records of a batch are split. A batch with offset gaps has two thirds as many,
/// because each of them needs more memory.
const CHUNKS_PER_BATCH_MAX: usize = 120;

/// Minimum average size of a chunk in bytes.
const CHUNK_BYTES_MIN: usize = 256;

/// How many bytes ahead of the current record the pass over a whole batch prefetches.
const PREFETCH_DISTANCE: usize = 4096;

/// The cache is set-associative, with this many entries in each of `CACHE_SET_COUNT` sets. A miss costs ten times as
/// much as a hit, so the sets are large enough that they rarely overflow before the cache is full.
const CACHE_ENTRIES_PER_SET: usize = 16;
const CACHE_SET_COUNT: usize = 1024;

static CRC_CACHE: [Mutex<CrcCacheSet>; CACHE_SET_COUNT] = [const { Mutex::new(CrcCacheSet::new()) }; CACHE_SET_COUNT];

/// One set of the cache. It holds the most recent batches whose hash selects this set.
struct CrcCacheSet {
    /// The hash of each entry's batch, so that a search reads only the entry that matches.
    hashes: [u32; CACHE_ENTRIES_PER_SET],
    entries: [Option<BatchChunks>; CACHE_ENTRIES_PER_SET],
    /// Index of the entry to evict next.
    oldest_entry_index: usize,
}

impl CrcCacheSet {
    const fn new() -> Self {
        let entries = [const { None }; CACHE_ENTRIES_PER_SET];
        CrcCacheSet { hashes: [0; CACHE_ENTRIES_PER_SET], entries, oldest_entry_index: 0 }
    }

    /// Returns the set to which a batch maps, and the hash of the batch.
    #[inline]
    fn of(batch: &BatchHeader) -> Option<(&'static Mutex<CrcCacheSet>, u32)> {
        // The CRC does not cover the base offset, and a log can have many batches with the same content.
        let hash = batch.crc() ^ ((batch.base_offset() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        Some((CRC_CACHE.get(hash as usize % CACHE_SET_COUNT)?, hash))
    }

    #[inline]
    fn index_of(&self, hash: u32) -> Option<usize> {
        self.hashes.iter().position(|known| *known == hash)
    }

    #[inline(always)]
    fn get(&self, hash: u32, batch: &BatchHeader) -> Option<&BatchChunks> {
        self.entries.get(self.index_of(hash)?)?.as_ref().filter(|entry| entry.header.as_bytes() == batch.as_bytes())
    }

    fn insert(&mut self, hash: u32, entry: BatchChunks) {
        let index = self.index_of(hash).unwrap_or_else(|| {
            let oldest = self.oldest_entry_index;
            self.oldest_entry_index = (oldest + 1) % CACHE_ENTRIES_PER_SET;
            oldest
        });
        if let (Some(known), Some(slot)) = (self.hashes.get_mut(index), self.entries.get_mut(index)) {
            (*known, *slot) = (hash, Some(entry));
        }
    }
}

/// The chunks of a batch whose checksum and records were valid.
struct BatchChunks {
    header: BatchHeader,
    /// The number of records in each chunk but the last.
    records_per_chunk: u32,
    /// The start of each chunk, followed by the end of the last one.
    boundaries: Box<[StoredBoundary]>,
    /// The [`ChunkBoundary::offset_delta`] of each boundary if the batch has offset gaps, and otherwise nothing.
    offset_deltas: Box<[u32]>,
}

/// The part of a [`ChunkBoundary`] that does not follow from its index.
#[derive(Clone, Copy)]
struct StoredBoundary {
    position: u32,
    crc: u32,
}

/// A position between two records of a batch.
#[derive(Clone, Copy)]
struct ChunkBoundary {
    /// The offset delta after that of the preceding record, or 0 at the start of the batch.
    offset_delta: u32,
    /// Number of preceding records.
    record_index: u32,
    /// Byte position within the batch's records.
    position: u32,
    /// The CRC of the batch up to this position.
    crc: u32,
}

impl BatchChunks {
    /// Verifies the checksum and the records of `batch` in one pass, and splits the records into chunks. Returns `None`
    /// if the batch is invalid.
    #[cold]
    fn verify_and_split(batch: &Batch<'_>) -> Option<Self> {
        let (header, bytes) = (**batch, batch.records_bytes());
        let mut records = RecordIter::new(*batch, bytes);
        let has_gaps = i64::from(header.record_count()) != header.next_offset() - header.base_offset();
        let chunks_max = if has_gaps { CHUNKS_PER_BATCH_MAX * 2 / 3 } else { CHUNKS_PER_BATCH_MAX };
        let records_per_chunk =
            records.remaining().div_ceil(chunks_max.min(bytes.len() / CHUNK_BYTES_MIN).max(1)).max(1);
        let mut boundaries = Vec::with_capacity(records.remaining().div_ceil(records_per_chunk) + 1);
        let mut offset_deltas = Vec::with_capacity(if has_gaps { boundaries.capacity() } else { 0 });
        let (mut start, mut previous) =
            (StoredBoundary { position: 0, crc: header.crc_of_header() }, header.base_offset() - 1);
        prefetch(bytes.get(..PREFETCH_DISTANCE).unwrap_or(bytes));
        loop {
            // The casts are lossless, because the size, the record count and the offset delta of a batch are `i32`.
            boundaries.push(start);
            offset_deltas.extend(has_gaps.then(|| (previous + 1 - header.base_offset()) as u32));
            if records.remaining() == 0 {
                break;
            }
            previous = check_next_records(&mut records, records_per_chunk, previous)
                .filter(|last| *last <= header.last_offset())?;
            let chunk = bytes.get(start.position as usize..records.position())?;
            start = StoredBoundary { position: records.position() as u32, crc: crc32c_append(start.crc, chunk) };
        }
        (records.is_at_end() && start.crc == header.crc()).then(|| BatchChunks {
            header,
            records_per_chunk: records_per_chunk as u32,
            boundaries: boundaries.into(),
            offset_deltas: offset_deltas.into(),
        })
    }

    #[inline(always)]
    fn boundary(&self, index: usize) -> Option<ChunkBoundary> {
        let StoredBoundary { position, crc } = *self.boundaries.get(index)?;
        let record_index = (index as u32 * self.records_per_chunk).min(self.header.record_count().cast_unsigned());
        let offset_delta = self.offset_deltas.get(index).copied().unwrap_or(record_index);
        Some(ChunkBoundary { offset_delta, record_index, position, crc })
    }

    /// Returns the start and the end of the chunk with the first record whose offset delta is at least `delta`.
    #[inline(always)]
    fn chunk_around(&self, delta: u32) -> Option<[ChunkBoundary; 2]> {
        let index = match &*self.offset_deltas {
            [] => delta.checked_div(self.records_per_chunk)? as usize,
            starts => starts.partition_point(|start| *start <= delta).checked_sub(1)?,
        };
        Some([self.boundary(index)?, self.boundary(index + 1)?])
    }
}

/// Validates up to `count` records, whose offsets must increase from `previous` on, and returns the last offset.
#[inline(never)] // so that the loop has all registers available
fn check_next_records(records: &mut RecordIter<'_>, count: usize, mut previous: Offset) -> Option<Offset> {
    let mut rest = records.clone();
    for _ in 0..count.min(rest.remaining()) {
        let ahead = rest.remaining_bytes().as_ptr().wrapping_add(PREFETCH_DISTANCE);
        let record = rest.next().filter(|record| previous < record.offset() && record.has_valid_headers())?;
        previous = record.offset();
        // A prefetch for each record overlaps with this loop. One for each chunk would stall it.
        prefetch_lines::<2>(ahead);
        for distance in (128..record.size().min(PREFETCH_DISTANCE)).step_by(128) {
            prefetch_lines::<2>(ahead.wrapping_add(distance));
        }
    }
    *records = rest;
    Some(previous)
}

/// Consecutive records of a batch whose checksum has been verified.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct VerifiedChunk {
    /// The verified records. If the chunk has offset gaps, some at the start may precede the requested offset.
    pub(in crate::log) records: RecordRun,
    /// The byte position at which the chunk ends, within the batch's records.
    pub(in crate::log) end_position: usize,
    /// Number of records in the batch after the chunk.
    pub(in crate::log) records_after: usize,
}

/// Consecutive records of a batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct RecordRun {
    /// Byte position of the first record, within the uncompressed records.
    pub(in crate::log) position: usize,
    pub(in crate::log) count: usize,
    /// An offset below that of the first record, and not below that of the preceding record.
    pub(in crate::log) previous_offset: Offset,
}

impl VerifiedChunk {
    /// Describes the records between two boundaries, from the offset delta `delta` on if they have no offset gaps.
    #[inline(always)]
    fn new(batch: &Batch<'_>, [start, end]: [ChunkBoundary; 2], delta: u32) -> Option<Self> {
        let count = end.record_index - start.record_index;
        let skipped = if end.offset_delta - start.offset_delta == count { delta - start.offset_delta } else { 0 };
        let mut records = RecordIter::resume(*batch, batch.records_bytes(), start.position as usize, count as usize);
        records.skip_by_length(skipped as usize)?; // `verify_and_split` has validated them
        let previous_offset = batch.base_offset() + Offset::from(start.offset_delta + skipped) - 1;
        Some(VerifiedChunk {
            records: RecordRun { position: records.position(), count: records.remaining(), previous_offset },
            end_position: end.position as usize,
            records_after: usize::try_from(batch.record_count()).ok()?.checked_sub(end.record_index as usize)?,
        })
    }
}

/// Verifies the chunk of the uncompressed `batch` that contains `offset`, and returns its records. If the batch is not
/// cached and `offset` is in its middle, verifies the whole batch and caches it. Returns `None` if the caller must
/// verify the batch itself, which is also the case if it is corrupt.
#[inline(always)]
pub(in crate::log) fn verify_chunk(batch: &Batch<'_>, offset: Offset) -> Option<VerifiedChunk> {
    let bytes = batch.records_bytes();
    if bytes.len() < CACHED_BATCH_BYTES_MIN.get() || batch.last_offset() < offset {
        return None;
    }
    let delta = u32::try_from(offset - batch.base_offset()).ok()?;
    let (set, hash) = CrcCacheSet::of(batch)?;
    let locked = set.lock();
    #[expect(clippy::manual_map, reason = "the closure would not be inlined")]
    let cached = match locked.get(hash, batch) {
        Some(entry) => Some(entry.chunk_around(delta)),
        None => None,
    };
    drop(locked);
    let chunk = match cached {
        Some(chunk) => {
            let [start, end] = chunk?;
            let chunk = bytes.get(start.position as usize..end.position as usize)?;
            prefetch(chunk.get(..PREFETCH_DISTANCE).unwrap_or(chunk)); // the cache misses then overlap
            (crc32c_append(start.crc, chunk) == end.crc).then_some([start, end])
        }
        None if delta == 0 => None,
        None => {
            let entry = BatchChunks::verify_and_split(batch)?;
            let chunk = entry.chunk_around(delta).zip(entry.boundary(entry.boundaries.len() - 1));
            set.lock().insert(hash, entry);
            chunk.map(|([start, _], end)| [start, end]) // the rest of the batch has just been verified too
        }
    };
    VerifiedChunk::new(batch, chunk?, delta)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{BatchBuilder, Compression};

    fn batch_of(count: u8, value_len: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        (0..count).for_each(|at| _ = builder.push(0, None, Some(&vec![at; value_len]), std::iter::empty()));
        builder.finish(Compression::None, None).unwrap().to_vec()
    }

    fn first(bytes: &[u8]) -> Batch<'_> {
        Batch::parse_first(bytes).unwrap().unwrap()
    }

    /// Returns the offsets of the records that one call verifies, and the number of records after them.
    fn verified(bytes: &[u8], offset: Offset) -> Option<(Vec<Offset>, usize)> {
        let chunk = verify_chunk(&first(bytes), offset)?;
        let RecordRun { position, count, previous_offset } = chunk.records;
        let mut records = RecordIter::resume(first(bytes), first(bytes).records_bytes(), position, count);
        let offsets: Vec<_> = records.by_ref().map(|record| record.offset()).collect();
        assert_eq!((previous_offset + 1, records.position()), (offsets[0], chunk.end_position));
        Some((offsets, chunk.records_after))
    }

    #[test]
    fn first_read_verifies_whole_batch_and_later_reads_one_chunk() {
        let bytes = batch_of(200, 500);
        assert_eq!(verified(&bytes, 0), None, "a read from the start caches nothing");
        assert_eq!(verified(&bytes, 150), Some(((150..200).collect(), 0)));
        for offset in 0..200 {
            let (offsets, records_after) = verified(&bytes, offset).unwrap();
            assert!(offsets.len() < 20, "{offsets:?}");
            assert!(offsets.into_iter().eq(offset..200 - records_after as Offset));
        }
        assert_eq!(verified(&bytes, 200), None);
    }

    #[test]
    fn checksum_cache_does_not_accept_modified_bytes() {
        let bytes = batch_of(150, 600);
        let mut changed = bytes.clone();
        changed[bytes.windows(600).position(|value| value == [100; 600]).unwrap()] ^= 1;
        assert!(verified(&changed, 10).is_none(), "a corrupt batch is not cached");
        assert!(verified(&bytes, 100).is_some());
        assert!(verified(&changed, 100).is_none());
        assert!(verified(&changed, 10).is_some());
        let mut moved = bytes.clone();
        moved[30] ^= 1; // in the base timestamp
        assert!(verified(&moved, 10).is_none());
    }

    #[test]
    fn every_modified_byte_is_detected_by_the_read_of_its_record() {
        let mut bytes = batch_of(90, 91);
        let sizes: Vec<_> = RecordIter::new(first(&bytes), &bytes[61..]).map(|record| record.size()).collect();
        assert!(verified(&bytes, 1).is_some());
        let offsets = (0..).zip(sizes).flat_map(|(offset, size)| std::iter::repeat_n(offset, size));
        for (position, offset) in (61..).zip(offsets) {
            bytes[position] ^= 4;
            assert_eq!(verified(&bytes, offset), None, "byte {position}");
            bytes[position] ^= 4;
        }
    }

    #[test]
    fn chunk_of_a_batch_with_offset_gaps_has_the_next_record() {
        let mut builder = BatchBuilder::new();
        let deltas = (0..300).map(|index| index * index / 7 + index + 2);
        deltas.clone().for_each(|delta| builder.push_at(delta, 0, None, Some(&[7; 100]), std::iter::empty()));
        let bytes = builder.finish_uncompressed().unwrap().to_vec();
        let batch = first(&bytes);
        for offset in 1..=batch.last_offset() {
            let RecordRun { position, count, .. } = verify_chunk(&batch, offset).unwrap().records;
            let mut offsets = RecordIter::resume(batch, batch.records_bytes(), position, count).map(|it| it.offset());
            assert!(offset == 1 || count <= 4, "{count}");
            assert_eq!(offsets.find(|at| offset <= *at), deltas.clone().map(Offset::from).find(|at| offset <= *at));
        }
    }

    #[test]
    fn checksum_cache_ignores_small_batches() {
        assert!(verified(&batch_of(10, 100), 5).is_none());
    }
}

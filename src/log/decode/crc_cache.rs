//! A cache of chunk checksums for large batches, so that random reads do not verify a whole batch for each record.
//!
//! A batch has one checksum for all its records. When a fetch starts in the middle of a batch for the second time,
//! checksums of its chunks are computed from the bytes that were just verified. Later fetches verify only the chunk
//! that contains their record, so corrupt data is still never returned.
//!
//! The cache is process-wide, uses at most 18 MiB, and is keyed by the entire batch header. It needs no invalidation
//! when a file is deleted: a chunk that does not match only causes the whole batch to be verified.

use crate::record::{Batch, BatchHeader, RecordIter, crc32c};
use crate::sync::Mutex;
use crate::sys::prefetch;
use crate::types::Offset;

/// A batch is cached only if its records have at least this many bytes. Verifying a smaller batch in full is as fast as
/// a cache lookup.
const CACHED_BATCH_BYTES_MIN: usize = 8 << 10;

/// Maximum number of chunks, each with its own checksum, into which the records of a batch are split.
const CHUNKS_PER_BATCH_MAX: usize = 64;

/// Minimum size of a chunk in bytes.
const CHUNK_BYTES_MIN: usize = 1 << 10;

/// The cache is set-associative, with this many entries in each of `CACHE_SET_COUNT` sets.
const CACHE_ENTRIES_PER_SET: usize = 4;
const CACHE_SET_COUNT: usize = 4096;

static CRC_CACHE: [Mutex<CrcCacheSet>; CACHE_SET_COUNT] = [const { Mutex::new(CrcCacheSet::new()) }; CACHE_SET_COUNT];

/// One set of the set-associative checksum cache. It holds entries for the most recent batches whose CRC selects this
/// set.
struct CrcCacheSet {
    entries: [CrcCacheEntry; CACHE_ENTRIES_PER_SET],
    /// Index of the entry to evict next.
    oldest_entry_index: usize,
}

/// A cache entry for a large batch. It is created when a fetch starts in the middle of that batch.
struct CrcCacheEntry {
    base_offset: Offset,
    crc: u32,
    /// The checksums of the batch's chunks. They are computed when a fetch starts in the middle of the batch for the
    /// second time.
    checksums: Option<Box<ChunkChecksums>>,
}

impl CrcCacheEntry {
    fn matches(&self, batch: &Batch<'_>) -> bool {
        self.crc == batch.crc() && self.base_offset == batch.base_offset()
    }
}

impl CrcCacheSet {
    const fn new() -> Self {
        CrcCacheSet {
            entries: [const { CrcCacheEntry { base_offset: 0, crc: 0, checksums: None } }; CACHE_ENTRIES_PER_SET],
            oldest_entry_index: 0,
        }
    }
}

struct ChunkChecksums {
    header: BatchHeader,
    /// The checksummed chunks of the batch's records, in order. Empty if the batch could not be split into chunks, and
    /// must always be verified as a whole.
    chunks: Vec<ChunkChecksum>,
}

impl ChunkChecksums {
    /// Returns the chunk of records that contains the offset delta `delta`, and the next chunk if there is one.
    /// `offset_count` is the number of offsets that the whole batch spans.
    fn containing_and_next_chunk(
        &self,
        delta: usize,
        offset_count: usize,
    ) -> Option<(ChunkChecksum, Option<ChunkChecksum>)> {
        let mut at = delta * self.chunks.len() / offset_count; // an estimate that is always close
        while delta < self.chunks.get(at)?.first_offset_delta as usize {
            at = at.checked_sub(1)?;
        }
        while self.chunks.get(at + 1).is_some_and(|next| next.first_offset_delta as usize <= delta) {
            at += 1;
        }
        Some((*self.chunks.get(at)?, self.chunks.get(at + 1).copied()))
    }
}

#[derive(Clone, Copy)]
struct ChunkChecksum {
    /// Offset delta of the chunk's first record.
    first_offset_delta: u32,
    /// Index of the chunk's first record among the records of the batch.
    first_record_index: u32,
    byte_position: u32,
    crc: u32,
}

/// A chunk of a batch's records whose checksum has been verified.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct VerifiedChunk {
    /// Byte position of the chunk within the batch's records.
    pub(in crate::log) position: usize,
    /// Offset of the chunk's first record.
    pub(in crate::log) offset: Offset,
    /// Number of records in the chunk.
    pub(in crate::log) count: usize,
    /// Number of records in the batch after the chunk.
    pub(in crate::log) records_after: usize,
}

/// Returns the chunk of `batch` that contains `offset`, if it is cached and its checksum matches.
pub(in crate::log) fn find_verified_chunk(batch: &Batch<'_>, offset: Offset) -> Option<VerifiedChunk> {
    let delta = usize::try_from(offset - batch.base_offset()).ok()?;
    let deltas = usize::try_from(batch.last_offset_delta()).ok()? + 1;
    let (bytes, records) = (batch.records_bytes(), usize::try_from(batch.record_count()).ok()?);
    if bytes.len() < CACHED_BATCH_BYTES_MIN || deltas <= delta {
        return None;
    }
    // Prefetch the bytes where the requested record probably is, assuming that all records have the same size. The
    // memory access then overlaps with the cache lookup below.
    let likely = (bytes.len() as u64 * delta as u64 / deltas as u64) as usize;
    let around = bytes.get(likely.saturating_sub(CHUNK_BYTES_MIN)..).unwrap_or_default();
    prefetch(around.get(..2 * CHUNK_BYTES_MIN).unwrap_or(around));
    let set = cache_set(batch)?.lock();
    let checksums = set.entries.iter().find(|entry| entry.matches(batch))?.checksums.as_ref()?;
    if checksums.header != **batch {
        return None;
    }
    let (chunk, next) = checksums.containing_and_next_chunk(delta, deltas)?;
    drop(set);
    let from = chunk.byte_position as usize;
    let to = next.map_or(bytes.len(), |next| next.byte_position as usize);
    let end = next.map_or(records, |next| next.first_record_index as usize);
    let is_valid = crc32c(bytes.get(from..to)?) == chunk.crc;
    is_valid.then_some(VerifiedChunk {
        position: from,
        offset: batch.base_offset() + Offset::from(chunk.first_offset_delta),
        count: end.checked_sub(chunk.first_record_index as usize)?,
        records_after: records.checked_sub(end)?,
    })
}

/// Updates the checksum cache after a fetch has started in the middle of `batch`. The first such fetch only creates a
/// cache entry, and the second computes the checksums of the batch's chunks. The batch must be uncompressed, and its
/// own checksum must have just been verified.
#[cold]
pub(in crate::log) fn on_mid_batch_fetch(batch: &Batch<'_>) {
    let Some(set) = cache_set(batch).filter(|_| CACHED_BATCH_BYTES_MIN <= batch.records_bytes().len()) else { return };
    let mut set = set.lock();
    let CrcCacheSet { entries: entered, oldest_entry_index: oldest } = &mut *set;
    match entered.iter_mut().find(|entered| entered.matches(batch)) {
        Some(existing) if existing.checksums.as_ref().is_some_and(|checksums| checksums.header == **batch) => {}
        Some(existing) => {
            // Verify the batch's own checksum again after computing the chunk checksums. The bytes are memory-mapped,
            // so the kernel may have evicted a page and read different content from disk since the last verification.
            let chunks = compute_chunk_checksums(batch).filter(|_| batch.verify_crc().is_ok()).unwrap_or_default();
            existing.checksums = Some(Box::new(ChunkChecksums { header: **batch, chunks }));
        }
        None => {
            if let Some(replaced) = entered.get_mut(*oldest) {
                *replaced = CrcCacheEntry { base_offset: batch.base_offset(), crc: batch.crc(), checksums: None };
            }
            *oldest = (*oldest + 1) % CACHE_ENTRIES_PER_SET;
        }
    }
}

/// Splits the records of a batch into chunks and computes their checksums. Returns `None` if the records are malformed.
fn compute_chunk_checksums(batch: &Batch<'_>) -> Option<Vec<ChunkChecksum>> {
    let bytes = batch.records_bytes();
    let chunk_bytes = (bytes.len() / CHUNKS_PER_BATCH_MAX + 1).max(CHUNK_BYTES_MIN);
    let mut records = RecordIter::new(*batch, bytes);
    let (mut chunks, mut begin, mut index) = (Vec::with_capacity(CHUNKS_PER_BATCH_MAX), (0, 0), 0);
    let (mut delta, mut previous) = (None, -1);
    while let Some(record) = records.next() {
        let found = record.offset() - batch.base_offset();
        if found <= previous || Offset::from(batch.last_offset_delta()) < found || !record.has_valid_headers() {
            return None;
        }
        previous = found;
        let first = *delta.get_or_insert(found);
        index += 1;
        let (end, is_last) = (records.position(), records.remaining() == 0);
        if is_last || begin.1 + chunk_bytes <= end {
            let crc = crc32c(bytes.get(begin.1..end)?);
            let (first, position) = (u32::try_from(first).ok()?, u32::try_from(begin.1).ok()?);
            chunks.push(ChunkChecksum {
                first_offset_delta: first,
                first_record_index: begin.0,
                byte_position: position,
                crc,
            });
            (begin, delta) = ((index, end), None);
        }
    }
    records.is_at_end().then_some(chunks)
}

/// Returns the cache set to which a batch maps.
fn cache_set(batch: &Batch<'_>) -> Option<&'static Mutex<CrcCacheSet>> {
    CRC_CACHE.get(batch.crc() as usize % CACHE_SET_COUNT)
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

    #[test]
    fn chunk_checksums_are_cached_after_second_read_of_a_batch() {
        let bytes = batch_of(200, 500);
        let batch = first(&bytes);
        for is_known in [false, false, true] {
            assert_eq!(find_verified_chunk(&batch, 150).is_some(), is_known);
            on_mid_batch_fetch(&batch);
        }
        for offset in 0..200 {
            let chunk = find_verified_chunk(&batch, offset).unwrap();
            assert!((chunk.offset..chunk.offset + chunk.count as Offset).contains(&offset));
            assert_eq!(chunk.offset + (chunk.count + chunk.records_after) as Offset, 200);
            let mut records = RecordIter::resume(batch, batch.records_bytes(), chunk.position, chunk.count);
            assert_eq!(records.next().unwrap().offset(), chunk.offset);
            assert!(chunk.count < 20, "{}", chunk.count);
        }
        assert!(find_verified_chunk(&batch, 200).is_none_or(|chunk| chunk.offset < 200));
    }

    #[test]
    fn checksum_cache_does_not_accept_modified_bytes() {
        let bytes = batch_of(150, 600);
        (0..2).for_each(|_| on_mid_batch_fetch(&first(&bytes)));
        assert!(find_verified_chunk(&first(&bytes), 100).is_some());
        let mut changed = bytes.clone();
        changed[61 + 100 * 608] ^= 1;
        assert!(find_verified_chunk(&first(&changed), 100).is_none());
        assert!(find_verified_chunk(&first(&changed), 10).is_some());
        let mut moved = bytes.clone();
        moved[30] ^= 1; // in the base timestamp
        assert!(find_verified_chunk(&first(&moved), 10).is_none());
    }

    #[test]
    fn checksum_cache_ignores_small_batches() {
        let bytes = batch_of(10, 100);
        (0..3).for_each(|_| on_mid_batch_fetch(&first(&bytes)));
        assert!(find_verified_chunk(&first(&bytes), 5).is_none());
    }
}

//! Parts of large batches whose checksum has held before: who reads a record here and there does not have a whole batch compared
//! for each.
//!
//! A batch has one checksum, over all of its records. When a batch is entered in the middle for the second time, checksums of its
//! parts are kept, taken from the bytes that were just found right. After that the part with the record is compared with what
//! it was then, so that nothing is shown that was not written.
//!
//! What is kept belongs to the whole process, takes 18 MiB at most, and goes by the header of the batch, all of it:
//! nobody has to tell when a file goes, and a part that is not what it was says only that the batch has to be compared.

use crate::record::{Batch, BatchHeader, RecordIter, crc32c};
use crate::sync::Mutex;
use crate::sys::prefetch;
use crate::types::Offset;

/// Fewest bytes of records for which that is done: those of less are compared as fast as a part is found here.
const LARGE: usize = 8 << 10;

/// Parts of a batch, at most.
const PARTS: usize = 64;

/// Fewest bytes of a part.
const PART_BYTES_MIN: usize = 1 << 10;

/// Batches that share a place, of which there are so many.
const WAYS: usize = 4;
const PLACES: usize = 4096;

static KNOWN: [Mutex<Place>; PLACES] = [const { Mutex::new(Place::new()) }; PLACES];

/// Batches that were entered in the middle, the last ones of those that share this place.
struct Place {
    entered: [Entered; WAYS],
    /// The one that the next new one replaces.
    oldest: usize,
}

/// A batch that was entered in the middle.
struct Entered {
    base_offset: Offset,
    crc: u32,
    /// Since the second time.
    known: Option<Box<Known>>,
}

impl Entered {
    fn is(&self, batch: &Batch<'_>) -> bool {
        self.crc == batch.crc() && self.base_offset == batch.base_offset()
    }
}

impl Place {
    const fn new() -> Self {
        Place { entered: [const { Entered { base_offset: 0, crc: 0, known: None } }; WAYS], oldest: 0 }
    }
}

struct Known {
    header: BatchHeader,
    /// In their order, from the first record on; none where the batch has to be compared as a whole.
    parts: Vec<Part>,
}

impl Known {
    /// The part with the record at `delta`, of `deltas`, and the next one.
    fn part(&self, delta: usize, deltas: usize) -> Option<(Part, Option<Part>)> {
        let mut at = delta * self.parts.len() / deltas; // from here it is never far
        while delta < self.parts.get(at)?.delta as usize {
            at = at.checked_sub(1)?;
        }
        while self.parts.get(at + 1).is_some_and(|next| next.delta as usize <= delta) {
            at += 1;
        }
        Some((*self.parts.get(at)?, self.parts.get(at + 1).copied()))
    }
}

#[derive(Clone, Copy)]
struct Part {
    /// Offset of its first record, less that of the batch.
    delta: u32,
    /// Number of that record, and where it begins among the bytes of the records.
    index: u32,
    position: u32,
    crc: u32,
}

/// Records of a batch that are what was written.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct RightPart {
    /// Bytes of the batch's records before them.
    pub(in crate::log) position: usize,
    /// Offset of the first one.
    pub(in crate::log) offset: Offset,
    /// How many they are.
    pub(in crate::log) count: usize,
    /// Records behind them in the batch.
    pub(in crate::log) behind: usize,
}

/// The part of `batch` with the record at `offset`, if it is known, and what it was.
pub(in crate::log) fn find(batch: &Batch<'_>, offset: Offset) -> Option<RightPart> {
    let delta = usize::try_from(offset - batch.base_offset()).ok()?;
    let deltas = usize::try_from(batch.last_offset_delta()).ok()? + 1;
    let (bytes, records) = (batch.records_bytes(), usize::try_from(batch.record_count()).ok()?);
    if bytes.len() < LARGE || deltas <= delta {
        return None;
    }
    // Where the part is if all records have one size: on its way from memory while the rest is looked at.
    let likely = (bytes.len() as u64 * delta as u64 / deltas as u64) as usize;
    let around = bytes.get(likely.saturating_sub(PART_BYTES_MIN)..).unwrap_or_default();
    prefetch(around.get(..2 * PART_BYTES_MIN).unwrap_or(around));
    let place = place_of(batch)?.lock();
    let known = place.entered.iter().find(|entered| entered.is(batch))?.known.as_ref()?;
    if known.header != **batch {
        return None;
    }
    let (part, next) = known.part(delta, deltas)?;
    drop(place);
    let from = part.position as usize;
    let to = next.map_or(bytes.len(), |next| next.position as usize);
    let end = next.map_or(records, |next| next.index as usize);
    let is_right = crc32c(bytes.get(from..to)?) == part.crc;
    is_right.then_some(RightPart {
        position: from,
        offset: batch.base_offset() + Offset::from(part.delta),
        count: end.checked_sub(part.index as usize)?,
        behind: records.checked_sub(end)?,
    })
}

/// Takes note of a plain batch that was entered in the middle, and whose checksum has just held.
#[cold]
pub(in crate::log) fn note(batch: &Batch<'_>) {
    let Some(place) = place_of(batch).filter(|_| LARGE <= batch.records_bytes().len()) else { return };
    let mut place = place.lock();
    let Place { entered, oldest } = &mut *place;
    match entered.iter_mut().find(|entered| entered.is(batch)) {
        Some(again) if again.known.as_ref().is_some_and(|known| known.header == **batch) => {}
        Some(again) => {
            // Compared once more: a page may have come back from the device since, with something else in it.
            let parts = parts_of(batch).filter(|_| batch.verify_crc().is_ok()).unwrap_or_default();
            again.known = Some(Box::new(Known { header: **batch, parts }));
        }
        None => {
            if let Some(replaced) = entered.get_mut(*oldest) {
                *replaced = Entered { base_offset: batch.base_offset(), crc: batch.crc(), known: None };
            }
            *oldest = (*oldest + 1) % WAYS;
        }
    }
}

/// `None` where the records are not well formed.
fn parts_of(batch: &Batch<'_>) -> Option<Vec<Part>> {
    let bytes = batch.records_bytes();
    let enough = (bytes.len() / PARTS + 1).max(PART_BYTES_MIN);
    let mut records = RecordIter::new(*batch, bytes);
    let (mut parts, mut begin, mut index) = (Vec::with_capacity(PARTS), (0, 0), 0);
    let (mut delta, mut previous) = (None, -1);
    while let Some(record) = records.next() {
        let found = record.offset() - batch.base_offset();
        if found <= previous || Offset::from(batch.last_offset_delta()) < found || !record.has_headers() {
            return None;
        }
        previous = found;
        let first = *delta.get_or_insert(found);
        index += 1;
        let (end, is_last) = (records.position(), records.left() == 0);
        if is_last || begin.1 + enough <= end {
            let crc = crc32c(bytes.get(begin.1..end)?);
            let (first, position) = (u32::try_from(first).ok()?, u32::try_from(begin.1).ok()?);
            parts.push(Part { delta: first, index: begin.0, position, crc });
            (begin, delta) = ((index, end), None);
        }
    }
    records.is_at_end().then_some(parts)
}

/// The place of a batch, which others have as well.
fn place_of(batch: &Batch<'_>) -> Option<&'static Mutex<Place>> {
    KNOWN.get(batch.crc() as usize % PLACES)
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
        Batch::first(bytes).unwrap().unwrap()
    }

    #[test]
    fn a_part_is_known_from_the_second_time_on() {
        let bytes = batch_of(200, 500);
        let batch = first(&bytes);
        for is_known in [false, false, true] {
            assert_eq!(find(&batch, 150).is_some(), is_known);
            note(&batch);
        }
        for offset in 0..200 {
            let part = find(&batch, offset).unwrap();
            assert!((part.offset..part.offset + part.count as Offset).contains(&offset));
            assert_eq!(part.offset + (part.count + part.behind) as Offset, 200);
            let mut records = RecordIter::resume(batch, batch.records_bytes(), part.position, part.count);
            assert_eq!(records.next().unwrap().offset(), part.offset);
            assert!(part.count < 20, "{}", part.count);
        }
        assert!(find(&batch, 200).is_none_or(|part| part.offset < 200));
    }

    #[test]
    fn a_changed_part_or_header_is_not_known() {
        let bytes = batch_of(150, 600);
        (0..2).for_each(|_| note(&first(&bytes)));
        assert!(find(&first(&bytes), 100).is_some());
        let mut changed = bytes.clone();
        changed[61 + 100 * 608] ^= 1;
        assert!(find(&first(&changed), 100).is_none());
        assert!(find(&first(&changed), 10).is_some());
        let mut moved = bytes.clone();
        moved[30] ^= 1; // in the time of the first record
        assert!(find(&first(&moved), 10).is_none());
    }

    #[test]
    fn small_batches_are_not_kept() {
        let bytes = batch_of(10, 100);
        (0..3).for_each(|_| note(&first(&bytes)));
        assert!(find(&first(&bytes), 5).is_none());
    }
}

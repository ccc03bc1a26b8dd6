//! Decoding of a fetch into [`Records`].

use super::batch_check::{Ahead, BatchCheck, Place, Shown, Unreadable};
use super::buffer_pool::{INFLATED_PER_DECODE, finish, take_inflater};
use super::records::Records;
use crate::error::Result;
use crate::log::fetch::read::Fetched;
use crate::record::{AT_ONCE, Batch, Compression, Inflater, Malformed, RecordIter, RecordStream};
use crate::types::Offset;

/// Validates the batches of a fetch in order, and appends their records to a [`Records`].
pub(in crate::log) struct Decode<'a> {
    check: BatchCheck<'a>,
    /// Position of the next batch.
    at: Place,
    /// Taken from the pool when the first compressed batch is reached.
    inflater: Option<Inflater>,
    /// The first offset to return. Batches are fetched whole, so the first batch may contain earlier records.
    from: Offset,
    /// Number of records in the first batch that precede `from`.
    below: usize,
}

impl<'a> Decode<'a> {
    /// Creates a decoder that resumes at `cursor`. `next_offset` is the offset after the records that were already
    /// decoded.
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool, at: Place, next_offset: Offset) -> Self {
        let mut check = BatchCheck::new(fetched, check_crcs);
        let is_first = at == Place::default();
        if !is_first && !at.is_within {
            check.expect(next_offset);
        }
        let from = if is_first { fetched.offset() } else { next_offset };
        Decode { check, at, inflater: None, from, below: 0 }
    }

    /// Appends records to `records`, which must end at this decoder's position, until it has `count` or the fetch is
    /// exhausted. Returns the position at which to resume. Once decompression has started, it continues up to the
    /// decompression limit, because a finished buffer cannot be extended later.
    ///
    /// # Errors
    ///
    /// The error of the next batch, if no records precede it. Otherwise those records are returned first, and resuming
    /// after them returns the error.
    pub(in crate::log) fn add_to(mut self, records: &mut Records, count: usize) -> Result<Place> {
        let mut is_first = records.is_empty();
        if is_first {
            records.begin(self.check.fetched, self.at);
        }
        while records.len() < count.saturating_add(self.below) || self.inflater.is_some() {
            match self.add_next(records) {
                Ok(true) => is_first = false,
                Ok(false) => break,
                Err(unreadable) if is_first => return Err(self.check.error(self.at, unreadable)),
                Err(_) => break,
            }
        }
        if let Some(inflated) = self.inflater.take().and_then(finish) {
            records.show_inflated(inflated);
        }
        records.skip(self.below);
        Ok(self.at)
    }

    /// Validates the next batch and appends its records. Returns whether decoding can continue.
    fn add_next(&mut self, records: &mut Records) -> std::result::Result<bool, Unreadable> {
        let Some((batch, behind)) = self.check.batch_at(&mut self.at)? else { return Ok(false) };
        let area = match self.check.check(&batch, behind, self.at.slice + 1, false)? {
            Shown::Nothing => None,
            Shown::Plain => Some(batch.records_bytes()),
            Shown::Compressed(_) if records.has_inflated() => return Err(Unreadable::Full),
            Shown::Compressed(_) if self.at.is_within => return self.add_piece(records, batch),
            Shown::Compressed(compression) => match inflate(&mut self.inflater, &batch, compression) {
                Err(Unreadable::Malformed(Malformed::TooLarge { .. })) => return self.add_piece(records, batch),
                area => Some(area?),
            },
        };
        let mut count = 0;
        if let Some(area) = area {
            check_records(&batch, area, behind)?;
            count = usize::try_from(batch.record_count()).unwrap_or(0);
            if self.check.is_first() {
                self.below = RecordIter::new(batch, area).take_while(|record| record.offset() < self.from).count();
            }
        }
        self.at.position += batch.size();
        self.check.expect(batch.next_offset());
        records.extend(count, batch.next_offset());
        Ok(true)
    }

    /// Appends the next chunk of a batch that is too large to decompress at once, and ends this decode. The next decode
    /// decompresses the batch from its start again, and discards the chunks that were already returned.
    fn add_piece(&mut self, records: &mut Records, batch: Batch<'_>) -> std::result::Result<bool, Unreadable> {
        let inflater = self.inflater.get_or_insert_with(take_inflater);
        let mut stream = RecordStream::new(batch)?;
        let mut count = stream.next(&mut inflater.out)?;
        while stream.next_offset() <= self.from && !stream.is_at_end() {
            count = stream.next(&mut inflater.out)?;
        }
        if self.check.is_first() {
            let piece = RecordIter::resume(batch, inflater.out.as_slice(), 0, count);
            self.below = piece.take_while(|record| record.offset() < self.from).count();
            records.begin_within(count);
        }
        self.at.is_within = !stream.is_at_end();
        self.at.position += if self.at.is_within { 0 } else { batch.size() };
        records.extend(count, stream.next_offset());
        Ok(false)
    }
}

/// Validates the records of a batch while prefetching the bytes that follow it. Not inlined, so that the loop has all
/// registers available.
#[inline(never)]
fn check_records(batch: &Batch<'_>, area: &[u8], behind: &[u8]) -> std::result::Result<(), Malformed> {
    let mut ahead = Ahead::new(behind);
    batch.check_records_and(area, || ahead.bring_near())
}

/// Decompresses a batch onto the end of the decompression buffer, and returns its record bytes.
fn inflate<'a>(
    inflater: &'a mut Option<Inflater>,
    batch: &Batch<'_>,
    compression: Compression,
) -> std::result::Result<&'a [u8], Unreadable> {
    let inflater = inflater.get_or_insert_with(take_inflater);
    let before = inflater.out.len();
    // The first batch is exempt from the per-decode limit, or a reader could never get past it.
    let left = if before == 0 { AT_ONCE } else { INFLATED_PER_DECODE.saturating_sub(before) };
    match inflater.inflate(compression, batch.records_bytes(), left) {
        Err(Malformed::TooLarge { .. }) if before != 0 => return Err(Unreadable::Full),
        result => result?,
    }
    Ok(inflater.out.as_slice().get(before..).unwrap_or_default())
}

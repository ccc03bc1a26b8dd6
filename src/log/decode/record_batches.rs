//! Records that were fetched, one batch at a time.

use std::cell::Cell;

use super::batch_check::{Ahead, BatchCheck, Place, Shown, Unreadable};
use super::buffer_pool::{finish, take_inflater};
use super::crc_cache::RightPart;
use crate::error::{Error, Result};
use crate::log::fetch::read::Fetched;
use crate::log::fetch::slice::Slice;
use crate::record::{AT_ONCE, Batch, Inflater, Malformed, Record, RecordIter, RecordStream};
use crate::types::Offset;

/// The batches of what was fetched, each checked when it is [asked for](RecordBatches::next_batch): the fastest way to
/// look at records, since a batch is looked at while the processor has it at hand, and the next one is on its way.
///
/// It does what [`Fetched::decode`] does, and the same records come out. What differs: they are lent for as long as their
/// batch is the last one that was asked for, compressed ones out of a buffer that the next batch uses again. A batch whose
/// checksum does not hold is an error before any of its records is shown; one that holds and whose records are not well
/// formed, which only a faulty writer leaves, ends before the first bad one, and the error comes instead of the next batch.
/// Where single records of a large batch are fetched again and again, only the part around each is compared, and the rest when
/// somebody goes on to there: damage in it ends the batch before it.
///
/// ```
/// # use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = Broker::open(dir.path())?;
/// # broker.create_topic("orders", 1, TopicConfig::new())?;
/// # broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
/// let orders = broker.partition(&TopicPartition::new("orders", 0))?;
/// let fetched = orders.fetch(0, &FetchOptions::new())?;
/// let (mut batches, mut bytes) = (fetched.batches(true), 0);
/// while let Some(records) = batches.next_batch()? {
///     bytes += records.map(|record| record.value().map_or(0, <[u8]>::len)).sum::<usize>();
/// }
/// assert_eq!((bytes, batches.next_offset()), (9, 1));
/// # Ok(())
/// # }
/// ```
pub struct RecordBatches<'a> {
    check: BatchCheck<'a>,
    /// Where the next batch begins.
    at: Place,
    /// Taken when the first compressed batch is to be inflated.
    inflater: Option<Inflater>,
    /// What is left of a batch that is too large to be inflated at once.
    stream: Option<RecordStream<'a>>,
    next_offset: Offset,
    /// The batch that is being looked at: its size, and the offset behind it. 0 bytes if there is none, and for a piece that is
    /// not its last.
    lent: (usize, Offset),
    /// What lies behind it in its slice. At the beginning, the first slice.
    behind: &'a [u8],
    /// The only part of it that was compared, if it was not all.
    part: Option<RightPart>,
    /// What is wrong with its records, once that was seen.
    malformed: Cell<Option<Malformed>>,
}

/// The records of one batch.
#[derive(Clone, Debug)]
pub struct BatchRecords<'a> {
    records: RecordIter<'a>,
    /// Offset of the last record, or what comes before the first.
    previous: Offset,
    /// The last offset that a record can have.
    last: Offset,
    batch: Batch<'a>,
    /// Records behind those that were compared.
    uncompared: usize,
    ahead: Ahead<'a>,
    malformed: &'a Cell<Option<Malformed>>,
}

/// A batch that is looked at, and where its records begin that are to be shown.
struct Entered<'a> {
    batch: Batch<'a>,
    is_compressed: bool,
    /// Bytes of its records, inflated, before them, and how many there are.
    position: usize,
    left: usize,
    /// Records behind them that were not compared.
    uncompared: usize,
    /// Offset of the record before them, or what comes before the first.
    previous: Offset,
}

impl<'a> Entered<'a> {
    #[inline(always)]
    fn new(batch: Batch<'a>, is_compressed: bool, count: i32) -> Self {
        let left = usize::try_from(count).unwrap_or(0);
        Entered { batch, is_compressed, position: 0, left, uncompared: 0, previous: batch.base_offset() - 1 }
    }
}

impl<'a> RecordBatches<'a> {
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool) -> Self {
        let next_offset = if fetched.is_empty() { fetched.next_offset() } else { fetched.offset() };
        let check = BatchCheck::new(fetched, check_crcs);
        RecordBatches {
            check,
            at: Place::default(),
            inflater: None,
            stream: None,
            next_offset,
            lent: (0, next_offset),
            behind: fetched.parts().get(0).map_or(&[], Slice::bytes),
            part: None,
            malformed: Cell::new(None),
        }
    }

    /// The records of the next batch that is to be shown; `None` behind the last. There can be none in it, where compaction
    /// has taken those that were asked for. One whose records take more than 64 MiB comes in pieces.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) with file and position, and
    /// [`UnsupportedCompression`](crate::ErrorKind::UnsupportedCompression), for a batch that cannot be read; asked again, the
    /// same.
    #[inline(always)] // so that what is lent need not go through memory
    pub fn next_batch(&mut self) -> Result<Option<BatchRecords<'_>>> {
        let entered = match self.enter_usual() {
            Some(batch) => Some(Entered::new(batch, false, batch.record_count())),
            None => self.enter_any()?,
        };
        Ok(entered.map(|entered| self.records_of(&entered)))
    }

    /// Goes to the next batch if there is nothing about it that takes a closer look. `None` changes nothing, and says nothing but
    /// that [`enter`](Self::enter) has to look.
    #[inline(always)]
    fn enter_usual(&mut self) -> Option<Batch<'a>> {
        let (size, next_offset) = self.lent;
        let batch = Batch::first(self.behind).ok()??;
        if self.stream.is_some() || self.malformed.get().is_some() || !self.check.is_usual(&batch, next_offset) {
            return None;
        }
        self.check.expect(next_offset);
        self.at.position += size;
        self.next_offset = next_offset;
        self.lent = (batch.size(), batch.next_offset());
        self.behind = self.behind.get(batch.size()..).unwrap_or_default();
        Some(batch)
    }

    /// Goes to the next batch, or piece of one, that has something to show.
    #[inline(never)]
    fn enter_any(&mut self) -> Result<Option<Entered<'a>>> {
        let (batch, is_compressed) = loop {
            self.leave()?;
            match self.enter()? {
                None => return Ok(None),
                Some((_, Shown::Nothing)) => {}
                Some((batch, shown)) => break (batch, shown != Shown::Plain),
            }
        };
        let count = self.next_piece(&batch)?.unwrap_or(batch.record_count());
        let mut entered = Entered::new(batch, is_compressed, count);
        if self.check.is_first() {
            match self.part {
                Some(RightPart { position, offset, count, behind }) => {
                    (entered.position, entered.left, entered.uncompared, entered.previous) =
                        (position, count, behind, offset - 1);
                }
                None => self.check.note_compared(&batch),
            }
            let mut records = self.records_of(&entered);
            records.skip_below(self.check.fetched.offset());
            let (position, left, previous) = (records.records.position(), records.records.left(), records.previous);
            (entered.position, entered.left, entered.previous) = (position, left, previous);
        }
        Ok(Some(entered))
    }

    #[inline(always)]
    fn records_of(&self, entered: &Entered<'a>) -> BatchRecords<'_> {
        let batch = entered.batch;
        let (area, behind) = match &self.inflater {
            Some(inflater) if entered.is_compressed => (inflater.out.as_slice(), &[][..]),
            _ => (batch.records_bytes(), self.behind),
        };
        BatchRecords {
            records: RecordIter::resume(batch, area, entered.position, entered.left),
            previous: entered.previous,
            last: batch.last_offset(),
            batch,
            uncompared: entered.uncompared,
            ahead: Ahead::new(behind),
            malformed: &self.malformed,
        }
    }

    /// Goes behind the batch that was lent.
    fn leave(&mut self) -> Result<()> {
        if let Some(malformed) = self.malformed.get() {
            return Err(self.error(malformed.into()));
        }
        let (size, next_offset) = self.lent;
        if 0 < size {
            self.check.expect(next_offset);
        }
        self.at.position += size;
        self.next_offset = next_offset;
        self.lent.0 = 0;
        Ok(())
    }

    /// Checks the next batch, but for its records, which are checked as they are looked at; inflates it if that is needed.
    fn enter(&mut self) -> Result<Option<(Batch<'a>, Shown)>> {
        let found = self.check.batch_at(&mut self.at).map_err(|malformed| self.error(malformed.into()))?;
        let Some((batch, behind)) = found else { return Ok(None) };
        self.part = self.check.known_part(&batch);
        let checked = self.check.check(&batch, behind, self.at.slice + 1, self.part.is_some());
        let shown = checked.map_err(|unreadable| self.error(unreadable))?;
        if let Shown::Compressed(compression) = shown {
            let inflater = self.inflater.get_or_insert_with(take_inflater);
            inflater.out.clear();
            if self.stream.is_none() {
                let inflated = match inflater.inflate(compression, batch.records_bytes(), AT_ONCE) {
                    Err(Malformed::TooLarge { .. }) => {
                        RecordStream::new(batch).map(|stream| self.stream = Some(stream))
                    }
                    inflated => inflated,
                };
                inflated.map_err(|malformed| self.error(malformed.into()))?;
            }
        }
        (self.lent, self.behind) = ((batch.size(), batch.next_offset()), behind);
        Ok(Some((batch, shown)))
    }

    /// Inflates the next piece of a batch that comes in pieces. Returns how many records it has.
    fn next_piece(&mut self, batch: &Batch<'a>) -> Result<Option<i32>> {
        let (Some(stream), Some(inflater)) = (&mut self.stream, &mut self.inflater) else { return Ok(None) };
        let count = stream.next(&mut inflater.out);
        let (is_last, next_offset) = (stream.is_at_end(), stream.next_offset());
        if is_last || count.is_err() {
            self.stream = None;
        }
        let count = count.map_err(|malformed| {
            self.malformed.set(Some(malformed)); // for whoever asks again
            self.error(malformed.into())
        })?;
        self.lent = (if is_last { batch.size() } else { 0 }, next_offset);
        Ok(Some(count as i32)) // no more than the batch has
    }

    /// The offset to go on with: behind the batches before the last that was asked for, and behind what was passed over;
    /// behind all when [`next_batch`](RecordBatches::next_batch) has returned `None`.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    #[cold]
    fn error(&self, unreadable: Unreadable) -> Error {
        self.check.error(self.at, unreadable)
    }
}

impl Drop for RecordBatches<'_> {
    fn drop(&mut self) {
        if let Some(inflater) = self.inflater.take() {
            finish(inflater);
        }
    }
}

impl std::fmt::Debug for RecordBatches<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordBatches").field("next_offset", &self.next_offset).finish_non_exhaustive()
    }
}

impl BatchRecords<'_> {
    /// Passes over records below `offset`: batches are fetched whole.
    fn skip_below(&mut self, offset: Offset) {
        let (mut records, mut previous) = (self.records.clone(), self.previous);
        while previous + 1 < offset {
            let mut behind = records.clone();
            match behind.next() {
                Some(record) if previous < record.offset() && record.offset() < offset && record.has_headers() => {
                    (records, previous) = (behind, record.offset());
                }
                _ => break, // that is for the next look at it
            }
        }
        (self.records, self.previous) = (records, previous);
    }
}

/// The records of a batch behind the part of it that was compared, if all of it is right.
#[cold]
#[inline(never)]
fn behind_part<'a>(
    batch: Batch<'a>,
    position: usize,
    left: usize,
    malformed: &Cell<Option<Malformed>>,
) -> RecordIter<'a> {
    match batch.verify_crc() {
        Ok(()) => RecordIter::resume(batch, batch.records_bytes(), position, left),
        Err(damage) => {
            malformed.set(Some(damage));
            RecordIter::empty()
        }
    }
}

/// Notes what is wrong with the records of a batch whose next one is none, or that do not end where the batch does.
#[cold]
#[inline(never)]
fn note_malformed(batch: Batch<'_>, area: &[u8], malformed: &Cell<Option<Malformed>>) {
    let checked = batch.check_records(area);
    malformed.set(checked.err().or(Some(Malformed::BadRecord { index: 0 })));
}

impl<'a> Iterator for BatchRecords<'a> {
    type Item = Record<'a>;

    // Nothing here takes a reference to the iterator, so that it stays in registers as well.
    #[inline(always)]
    fn next(&mut self) -> Option<Record<'a>> {
        loop {
            match self.records.next() {
                Some(record)
                    if self.previous < record.offset() && record.offset() <= self.last && record.has_headers() =>
                {
                    self.previous = record.offset();
                    self.ahead.bring_near();
                    return Some(record);
                }
                None if self.records.is_at_end() => return None,
                None if 0 < self.uncompared && self.records.left() == 0 => {
                    let left = std::mem::take(&mut self.uncompared);
                    self.records = behind_part(self.batch, self.records.position(), left, self.malformed);
                }
                _ => {
                    note_malformed(self.batch, self.records.area(), self.malformed);
                    self.records = RecordIter::empty();
                    return None;
                }
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.records.left() + self.uncompared))
    }
}

impl Fetched {
    /// The records from [`offset`](Fetched::offset) on, batch by batch. With `check_crcs` the checksum of each is compared
    /// (Kafka's `check.crcs`); its framing always is.
    pub fn batches(&self, check_crcs: bool) -> RecordBatches<'_> {
        RecordBatches::new(self, check_crcs)
    }
}

#[cfg(test)]
#[path = "record_batches_tests.rs"]
mod record_batches_tests;

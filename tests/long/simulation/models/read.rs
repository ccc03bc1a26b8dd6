//! The content of a fetch or a poll, in the form in which the models check it.

use std::fmt;
use std::ops::Range;

use thalweg::fetch::Record;
use thalweg::{Fetched, Offset};

use super::topics::Place;
use crate::history::Moment;

/// The header in which a tombstone has the number that other records have in their value.
pub(crate) const NUMBER_HEADER: &str = "number";

#[derive(Clone)]
pub(crate) struct Read {
    pub(crate) place: Place,
    pub(crate) start: Moment,
    pub(crate) is_committed_only: bool,
    /// The offsets of which it claims to have all records.
    pub(crate) offsets: Range<Offset>,
    pub(crate) records: Vec<Seen>,
    /// The batches, including those of aborted transactions and markers. A poll does not show them.
    pub(crate) batches: Vec<Batch>,
    /// The number of fetches that have returned something. One fetch sees one state of its log.
    pub(crate) fetches: usize,
}

#[derive(Clone)]
pub(crate) struct Seen {
    pub(crate) offset: Offset,
    pub(crate) number: usize,
    pub(crate) timestamp: i64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) offsets: Range<Offset>,
    pub(crate) len: usize,
    pub(crate) is_transactional: bool,
    pub(crate) is_marker: bool,
    pub(crate) producer_id: i64,
}

impl Seen {
    pub(crate) fn new(record: &Record<'_>) -> Self {
        let text = record.value().or_else(|| record.headers().next()?.value()).expect("D6: a header is missing");
        let digits = text.split(|byte| !byte.is_ascii_digit()).next().unwrap();
        Seen {
            offset: record.offset(),
            number: str::from_utf8(digits).unwrap().parse().expect("D6: a value is garbled"),
            timestamp: record.timestamp(),
            key: record.key().unwrap_or_default().to_vec(),
            value: record.value().map(<[u8]>::to_vec),
        }
    }
}

impl Batch {
    /// Returns the batches at the start of `bytes`, up to their end or to zeros.
    pub(crate) fn parse_all(mut bytes: &[u8]) -> Vec<Batch> {
        const TRANSACTIONAL: u8 = 0x10;
        const CONTROL: u8 = 0x20;
        let mut batches = Vec::new();
        while bytes.get(16) == Some(&2) {
            let field = |at: Range<usize>| bytes[at].iter().fold(0, |sum, byte| sum << 8 | i64::from(*byte));
            let (base, len) = (field(0..8), 12 + field(8..12) as usize);
            let has_attribute = |bit: u8| bytes[22] & bit != 0;
            batches.push(Batch {
                offsets: base..base + field(23..27) + 1,
                len,
                is_transactional: has_attribute(TRANSACTIONAL),
                is_marker: has_attribute(CONTROL),
                producer_id: field(43..51),
            });
            bytes = bytes.get(len..).expect("D6: a batch is incomplete");
        }
        batches
    }
}

impl Read {
    /// Creates a read from `offset` that has found nothing yet.
    pub(crate) fn new(place: Place, start: Moment, is_committed_only: bool, offset: Offset) -> Self {
        let (records, batches) = (Vec::new(), Vec::new());
        Read { place, start, is_committed_only, offsets: offset..offset, records, batches, fetches: 0 }
    }

    pub(crate) fn with(mut self, fetched: &Fetched) -> thalweg::Result<Self> {
        let records = fetched.decode(true)?;
        self.records.extend(records.iter().map(|record| Seen::new(&record)));
        let batches: Vec<_> = fetched.slices().flat_map(|slice| Batch::parse_all(&slice)).collect();
        assert_eq!(batches.iter().map(|batch| batch.len).sum::<usize>(), fetched.len(), "a fetch has a wrong length");
        // The next offset of the fetch can be later, because it skips a gap at the end of a segment.
        let end = batches.last().map_or(fetched.next_offset(), |batch| batch.offsets.end);
        assert_eq!(records.next_offset(), end, "D6: a batch of {:?} is corrupt", self.place);
        self.batches.extend(batches);
        self.fetches += usize::from(!fetched.is_empty());
        self.offsets.end = fetched.next_offset();
        Ok(self)
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = usize> {
        self.records.iter().map(|record| record.number)
    }

    /// Returns the size of the batches.
    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.len).sum()
    }
}

impl fmt::Debug for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<_> = self.numbers().collect();
        write!(f, "{numbers:?} in {:?} of {:?}, {} bytes", self.offsets, self.place, self.bytes())?;
        if self.is_committed_only { write!(f, ", committed") } else { Ok(()) }
    }
}

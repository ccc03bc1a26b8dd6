//! The model's records and batches, and their encoded sizes.

use thalweg::{Offset, Timestamp};

use super::op::RecordSpec;

/// A record as it was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub timestamp: Timestamp,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

/// Size of a batch header in bytes.
pub const HEADER_LEN: usize = 61;

impl Record {
    /// Creates record `number` of a script. Its value starts with as much of the number as fits.
    pub fn new(sent: &RecordSpec, number: u64) -> Self {
        let value = sent.value.checked_sub(1).map(|len| {
            let mut value = number.to_be_bytes().to_vec();
            value.resize(len, b'v');
            value
        });
        let key_len = if value.is_none() { Some(sent.key.saturating_sub(1)) } else { sent.key.checked_sub(1) };
        let header = |at: usize| ("h".repeat(at % 3), (at.is_multiple_of(2)).then(|| vec![b'1'; at]));
        Record {
            timestamp: sent.time.timestamp(),
            key: key_len.map(|len| vec![b'k'; len]),
            value,
            headers: (0..sent.headers).map(header).collect(),
        }
    }

    /// Converts a record that the engine returned.
    pub fn read(record: thalweg::Record<'_>) -> Self {
        let header = |header: thalweg::Header<'_>| (header.key().into_owned(), header.value().map(<[u8]>::to_vec));
        Record {
            timestamp: record.timestamp(),
            key: record.key().map(<[u8]>::to_vec),
            value: record.value().map(<[u8]>::to_vec),
            headers: record.headers().map(header).collect(),
        }
    }

    /// Returns the record's encoded size at offset delta `delta` in a batch with the given base timestamp.
    pub fn size(&self, base_timestamp: Timestamp, delta: usize) -> usize {
        let field = |bytes: &Option<Vec<u8>>| match bytes {
            Some(bytes) => varint_len(bytes.len() as i64) + bytes.len(),
            None => varint_len(-1),
        };
        let header = |(key, value): &(String, _)| varint_len(key.len() as i64) + key.len() + field(value);
        let body = 1
            + varint_len(self.timestamp - base_timestamp)
            + varint_len(delta as i64)
            + field(&self.key)
            + field(&self.value)
            + varint_len(self.headers.len() as i64)
            + self.headers.iter().map(header).sum::<usize>();
        varint_len(body as i64) + body
    }
}

/// Returns the size of a zig-zag varint in bytes.
fn varint_len(value: i64) -> usize {
    let zigzag = ((value << 1) ^ (value >> 63)) as u64;
    (1..10).find(|len| zigzag >> (7 * len) == 0).unwrap_or(10)
}

/// A batch in a log.
#[derive(Clone, Debug)]
pub struct Batch {
    pub base: Offset,
    pub end: Offset,
    pub size: usize,
    pub max_timestamp: Timestamp,
}

/// A producer batch that still accepts records.
#[derive(Clone, Debug)]
pub struct OpenBatch {
    pub records: Vec<Record>,
    pub size: usize,
}

impl OpenBatch {
    pub fn new() -> Self {
        OpenBatch { records: Vec::new(), size: HEADER_LEN }
    }

    /// Returns the number of bytes that `record` would add.
    pub fn added_by(&self, record: &Record) -> usize {
        let base_timestamp = self.records.first().map_or(record.timestamp, |first| first.timestamp);
        record.size(base_timestamp, self.records.len())
    }

    pub fn push(&mut self, record: Record) {
        self.size += self.added_by(&record);
        self.records.push(record);
    }
}

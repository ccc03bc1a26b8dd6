//! An owned version of a consumed record.

use std::fmt;

use super::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// A consumed record that owns its data, so that interceptors can change it and applications can store it. Use
/// [`ProducerRecord::forward`](crate::ProducerRecord::forward) to send it to another topic.
///
/// ```
/// use thalweg::{ConsumedRecord, TopicPartition};
///
/// let mut record = ConsumedRecord::new(TopicPartition::new("orders", 3), 42);
/// record.value = Some(b"two pears".to_vec());
/// assert_eq!((record.partition.topic(), record.offset, record.timestamp), ("orders", 42, -1));
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumedRecord {
    /// The partition that the record was read from.
    pub partition: TopicPartition,
    /// The record's offset.
    pub offset: Offset,
    /// Milliseconds since the epoch; [`NO_TIMESTAMP`], which is -1, if it has none.
    pub timestamp: Timestamp,
    /// The key, if it has one.
    pub key: Option<Vec<u8>>,
    /// The value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// Names and values of the headers, in their order. Names may repeat.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl ConsumedRecord {
    /// Creates a record without a timestamp, key, value or headers.
    pub fn new(partition: TopicPartition, offset: Offset) -> Self {
        ConsumedRecord { partition, offset, timestamp: NO_TIMESTAMP, key: None, value: None, headers: Vec::new() }
    }
}

/// Prints only the lengths of the key and value, because the record is part of errors, and errors end up in logs.
impl fmt::Debug for ConsumedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let len = |part: &Option<Vec<u8>>| part.as_ref().map(Vec::len);
        f.debug_struct("ConsumedRecord")
            .field("partition", &format_args!("{}", self.partition))
            .field("offset", &self.offset)
            .field("timestamp", &self.timestamp)
            .field("key_len", &len(&self.key))
            .field("value_len", &len(&self.value))
            .field("headers", &self.headers.len())
            .finish()
    }
}

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

/// Prints `key` or `value`.
impl fmt::Display for RecordPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_hides_key_value_and_header_contents() {
        let record = ConsumedRecord {
            key: Some(b"secret".to_vec()),
            headers: vec![("secret".to_owned(), None)],
            ..ConsumedRecord::new(TopicPartition::new("t", 1), 7)
        };
        let expected = "ConsumedRecord { partition: t-1, offset: 7, timestamp: -1, key_len: Some(6), value_len: None, headers: 1 }";
        assert_eq!(format!("{record:?}"), expected);
    }
}

//! An owned version of [`ProducerRecord`].

use super::ProducerRecord;
use crate::types::{Durability, Timestamp};

/// A [`ProducerRecord`] that owns its data, so that interceptors can change it and applications can store it.
///
/// ```
/// use thalweg::producer::OwnedRecord;
///
/// let mut record = OwnedRecord::new("orders", format!("{} pears", 2)).key("alice");
/// record.topic.push_str("-eu");
/// assert_eq!(record.as_record().get_topic(), "orders-eu");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OwnedRecord {
    /// The destination topic.
    pub topic: String,
    /// The partition, counted from 0, if one was set.
    pub partition: Option<i32>,
    /// Milliseconds since the Unix epoch. `None` means the time of `send`.
    pub timestamp: Option<Timestamp>,
    /// The key, if it has one.
    pub key: Option<Vec<u8>>,
    /// The value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// Names and values of the headers, in their order. Names may repeat.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The requested durability. It applies only if it is higher than the topic's.
    pub durability: Durability,
}

impl OwnedRecord {
    /// Creates a record for `topic` that has only a value. [`Producer::send_owned`](crate::Producer::send_owned) sends it.
    pub fn new(topic: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        OwnedRecord { topic: topic.into(), value: Some(value.into()), ..(&ProducerRecord::new("", "")).into() }
    }

    /// Sets the [key](ProducerRecord::key).
    pub fn key(self, key: impl Into<Vec<u8>>) -> Self {
        OwnedRecord { key: Some(key.into()), ..self }
    }

    /// Appends a header.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.into(), Some(value.into())));
        self
    }

    /// Returns a borrowed view of the record, for `send`.
    pub fn as_record(&self) -> ProducerRecord<'_> {
        ProducerRecord {
            topic: &self.topic,
            partition: self.partition,
            timestamp: self.timestamp,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect(),
            durability: self.durability,
        }
    }
}

impl From<&ProducerRecord<'_>> for OwnedRecord {
    fn from(record: &ProducerRecord<'_>) -> Self {
        OwnedRecord {
            topic: record.topic.to_owned(),
            partition: record.partition,
            timestamp: record.timestamp,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record.get_headers().map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec))).collect(),
            durability: record.durability,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converting_record_to_owned_and_back_preserves_all_fields() {
        let full = ProducerRecord::new("t", "v")
            .key("k")
            .partition(3)
            .timestamp(7)
            .durability(Durability::Fsync)
            .header("h", Some("1"))
            .header("h", None::<&str>);
        for record in [full, ProducerRecord::tombstone("t", ""), ProducerRecord::new("t", "")] {
            let owned = OwnedRecord::from(&record);
            let back = owned.as_record();
            assert_eq!(format!("{back:?}"), format!("{record:?}"));
            assert_eq!(OwnedRecord::from(&back), owned);
        }
    }
}

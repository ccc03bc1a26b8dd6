//! A typed record to send.

use crate::client_types::IntoHeaderValue;
use crate::types::{Durability, Timestamp};

/// A record to send, with a key of type `K` and a value of type `V`. It borrows its contents.
///
/// ```
/// use thalweg::typed::Record;
///
/// let record: Record<'_, str, i64> = Record::new("temperatures", &21).key("kitchen").timestamp(1_700_000_000_000);
/// ```
#[derive(Debug)]
pub struct Record<'a, K: ?Sized, V: ?Sized> {
    pub(super) topic: &'a str,
    pub(super) partition: Option<i32>,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) key: Option<&'a K>,
    pub(super) value: Option<&'a V>,
    pub(super) headers: Vec<(&'a str, Option<&'a [u8]>)>,
    pub(super) durability: Durability,
}

impl<'a, K: ?Sized, V: ?Sized> Record<'a, K, V> {
    /// Creates a record with a value and no key.
    pub fn new(topic: &'a str, value: &'a V) -> Self {
        Record::from_parts(topic, None, Some(value))
    }

    /// Creates a record with a null value, which deletes `key` from a compacted topic. The value serializer is not
    /// called.
    pub fn tombstone(topic: &'a str, key: &'a K) -> Self {
        Record::from_parts(topic, Some(key), None)
    }

    fn from_parts(topic: &'a str, key: Option<&'a K>, value: Option<&'a V>) -> Self {
        let (partition, timestamp, headers, durability) = (None, None, Vec::new(), Durability::Os);
        Record { topic, partition, timestamp, key, value, headers, durability }
    }

    /// Sets the key. The key serializer is not called for a record without a key.
    pub fn key(mut self, key: &'a K) -> Self {
        self.key = Some(key);
        self
    }

    /// Sets the partition. See [`ProducerRecord::partition`](crate::ProducerRecord::partition).
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp. See [`ProducerRecord::timestamp`](crate::ProducerRecord::timestamp).
    pub fn timestamp(mut self, timestamp: Timestamp) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// Sets the durability. See [`ProducerRecord::durability`](crate::ProducerRecord::durability).
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Adds a header. See [`ProducerRecord::header`](crate::ProducerRecord::header). Headers that serializers add
    /// follow these.
    pub fn header(mut self, name: &'a str, value: impl IntoHeaderValue<'a>) -> Self {
        self.headers.push((name, value.into_header_value()));
        self
    }
}

/// Does not require `K: Clone` or `V: Clone`, because keys and values are borrowed.
impl<K: ?Sized, V: ?Sized> Clone for Record<'_, K, V> {
    fn clone(&self) -> Self {
        Record { headers: self.headers.clone(), ..*self }
    }
}

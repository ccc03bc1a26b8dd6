//! The deserialized records that a typed poll returns.

use std::fmt;
use std::ops::Deref;

use super::column::DeserializedKeysOrValues;
use crate::client_types::OffsetAndMetadata;
use crate::consumer::{ConsumerRecord as RawRecord, ConsumerRecords as RawRecords};
use crate::types::TopicPartition;

/// The records of one poll, with deserialized keys and values. Like the records of a [`Consumer`](crate::Consumer),
/// they borrow nothing, so they can be kept or sent to another thread while polling continues.
pub struct ConsumerRecords<K: ?Sized, V: ?Sized> {
    raw: RawRecords,
    /// For each partition, the indexes of its first key and first value in `keys` and `values`.
    first_key_and_value_indexes: Vec<(usize, usize)>,
    keys: Box<dyn DeserializedKeysOrValues<K>>,
    values: Box<dyn DeserializedKeysOrValues<V>>,
}

impl<K: ?Sized, V: ?Sized> ConsumerRecords<K, V> {
    pub(super) fn new(
        raw: RawRecords,
        starts: Vec<(usize, usize)>,
        keys: Box<dyn DeserializedKeysOrValues<K>>,
        values: Box<dyn DeserializedKeysOrValues<V>>,
    ) -> Self {
        ConsumerRecords { raw, first_key_and_value_indexes: starts, keys, values }
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.raw.len()
    }

    /// Returns whether the poll returned no records.
    pub fn is_empty(&self) -> bool {
        self.raw.is_empty()
    }

    /// Returns the partitions that have records, each with its records in offset order.
    pub fn partitions(
        &self,
    ) -> impl Iterator<Item = (&TopicPartition, impl Iterator<Item = ConsumerRecord<'_, K, V>>)> {
        self.raw.partitions().zip(&self.first_key_and_value_indexes).map(move |((partition, records), start)| {
            let indexed = records.iter().scan(*start, move |(key, value), record| {
                let record = ConsumerRecord {
                    raw: RawRecord::new(partition, record),
                    poll_records: self,
                    key: *key,
                    value: *value,
                };
                *key += usize::from(record.raw.key().is_some());
                *value += usize::from(record.raw.value().is_some());
                Some(record)
            });
            (partition, indexed)
        })
    }

    /// Returns all records, partition by partition. The order of the partitions is unspecified.
    pub fn iter(&self) -> impl Iterator<Item = ConsumerRecord<'_, K, V>> {
        self.partitions().flat_map(|(_, records)| records)
    }

    /// Returns the [offsets to commit](crate::ConsumerRecords::next_offsets) after these records are processed.
    pub fn next_offsets(&self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        self.raw.next_offsets()
    }

    /// Returns the same records as bytes.
    pub fn raw(&self) -> &RawRecords {
        &self.raw
    }
}

impl<'a, K: ?Sized, V: ?Sized> IntoIterator for &'a ConsumerRecords<K, V> {
    type Item = ConsumerRecord<'a, K, V>;
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + Send + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl<K: ?Sized, V: ?Sized> fmt::Debug for ConsumerRecords<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("typed::ConsumerRecords").field("raw", &self.raw).finish_non_exhaustive()
    }
}

/// A record with a deserialized key and value. It dereferences to the raw record for the offset, timestamp, headers and
/// other fields.
pub struct ConsumerRecord<'a, K: ?Sized, V: ?Sized> {
    raw: RawRecord<'a>,
    poll_records: &'a ConsumerRecords<K, V>,
    /// The indexes of the key and the value in their columns. They are unused for a null key or value.
    key: usize,
    value: usize,
}

impl<'a, K: ?Sized, V: ?Sized> ConsumerRecord<'a, K, V> {
    /// Returns the key, or `None` if the record has none.
    pub fn key(&self) -> Option<&'a K> {
        self.poll_records.keys.get(self.key, self.raw.key()?)
    }

    /// Returns the value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&'a V> {
        self.poll_records.values.get(self.value, self.raw.value()?)
    }

    /// Returns the record as bytes.
    pub fn raw(&self) -> RawRecord<'a> {
        self.raw
    }
}

impl<K: ?Sized, V: ?Sized> Clone for ConsumerRecord<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K: ?Sized, V: ?Sized> Copy for ConsumerRecord<'_, K, V> {}

impl<'a, K: ?Sized, V: ?Sized> Deref for ConsumerRecord<'a, K, V> {
    type Target = RawRecord<'a>;

    fn deref(&self) -> &RawRecord<'a> {
        &self.raw
    }
}

impl<K: ?Sized, V: ?Sized> fmt::Debug for ConsumerRecord<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("typed::ConsumerRecord").field("raw", &self.raw).finish_non_exhaustive()
    }
}

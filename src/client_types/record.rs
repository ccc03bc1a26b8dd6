//! A record to be sent.

use crate::types::{ConsumedRecord, Durability, JOB_HEADER_PREFIX, Timestamp};

/// A record to send. It borrows its data, which `send` copies once. An [`OwnedRecord`](super::OwnedRecord) takes ownership instead.
///
/// ```
/// use thalweg::ProducerRecord;
///
/// let record = ProducerRecord::new("orders", "two pears").key("alice").header("trace", "7f3a");
/// let deleted = ProducerRecord::tombstone("orders", "alice");
/// ```
#[derive(Clone, Debug)]
pub struct ProducerRecord<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<i32>,
    pub(crate) timestamp: Option<Timestamp>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: Vec<(&'a str, Option<&'a [u8]>)>,
    pub(crate) durability: Durability,
}

impl<'a> ProducerRecord<'a> {
    /// Creates a record for `topic` that has only a value.
    pub fn new(topic: &'a str, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        let value = Some(value.as_ref());
        ProducerRecord {
            topic,
            partition: None,
            timestamp: None,
            key: None,
            value,
            headers: Vec::new(),
            durability: Durability::Os,
        }
    }

    /// Creates a record whose key and value can each be null.
    pub fn from_parts(topic: &'a str, key: Option<&'a [u8]>, value: Option<&'a [u8]>) -> Self {
        ProducerRecord { key, value, ..ProducerRecord::new(topic, "") }
    }

    /// Creates a tombstone: a record without a value, which deletes `key` from a compacted topic.
    pub fn tombstone(topic: &'a str, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        ProducerRecord { value: None, ..ProducerRecord::new(topic, "") }.key(key)
    }

    /// Creates a record for `topic` with the key, value, headers and timestamp of a consumed record.
    ///
    /// If `topic` is a job queue, the record is a new job. The queue does not store the headers that start with `__job.`.
    ///
    /// ```
    /// use thalweg::{ConsumedRecord, ProducerRecord, TopicPartition};
    ///
    /// let read = ConsumedRecord::new(TopicPartition::new("orders", 3), 42);
    /// let record = ProducerRecord::forward("orders.dead", &read).header("reason", "not JSON");
    /// assert_eq!((record.get_topic(), record.get_partition()), ("orders.dead", None));
    /// ```
    pub fn forward(topic: &'a str, record: &'a ConsumedRecord) -> Self {
        ProducerRecord {
            topic,
            partition: None,
            timestamp: (0 <= record.timestamp).then_some(record.timestamp),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect(),
            durability: Durability::Os,
        }
    }

    /// Returns whether any header has a name that job queues reserve.
    #[inline(never)]
    pub(crate) fn has_job_headers(&self) -> bool {
        self.headers.iter().any(|(name, _)| name.starts_with(JOB_HEADER_PREFIX))
    }

    /// Returns a copy without the headers that job queues reserve.
    #[cold]
    pub(crate) fn without_job_headers(&self) -> Self {
        let mut record = self.clone();
        record.headers.retain(|(name, _)| !name.starts_with(JOB_HEADER_PREFIX));
        record
    }

    /// Returns the bytes of the key and the value together.
    pub(crate) fn payload_len(&self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len)
    }

    /// Sets the key. Records with the same key go to the same partition, as long as the number of partitions does not change. An
    /// empty key counts as a key.
    pub fn key(mut self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.key = Some(key.as_ref());
        self
    }

    /// Sets the partition, counted from 0. By default the key determines it, or the producer chooses one if there is no key.
    #[inline]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. It must not be negative. [`IntoTimestamp`](crate::IntoTimestamp)
    /// converts a `SystemTime`.
    ///
    /// The default is the time of `send`. A topic with [`LogAppendTime`](crate::TimestampType::LogAppendTime) replaces the
    /// timestamp.
    #[inline]
    pub fn timestamp(mut self, timestamp: Timestamp) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// Requests a higher durability for this record than its topic provides.
    ///
    /// With `Fsync`, the record is acknowledged after a sync. With `Interval`, it is synced in the background within the topic's
    /// flush interval. The request does not change when consumers see the record. It has no effect if the topic is already as
    /// durable.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// use thalweg::{Broker, Durability, ProducerConfig, ProducerRecord, TopicConfig};
    ///
    /// let broker = Broker::open(dir.path())?;
    /// broker.create_topic("clicks", 1, TopicConfig::new().durability(Durability::Os))?;
    /// let producer = broker.producer(ProducerConfig::new())?;
    /// let order = ProducerRecord::new("clicks", "bought").durability(Durability::Fsync);
    /// assert_eq!(producer.send(order)?.wait()?.durability, Durability::Fsync);
    /// # broker.close()
    /// # }
    /// ```
    #[inline]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Appends a header. Names may repeat. Pass the value as an `Option` if it can be null.
    pub fn header(mut self, name: &'a str, value: impl IntoHeaderValue<'a>) -> Self {
        self.headers.push((name, value.into_header_value()));
        self
    }
}

/// The value of a header: a reference to text or bytes, or an `Option` of one.
pub trait IntoHeaderValue<'a> {
    /// Returns the bytes, or `None` for a null value.
    fn into_header_value(self) -> Option<&'a [u8]>;
}

impl<'a, T: AsRef<[u8]> + ?Sized> IntoHeaderValue<'a> for &'a T {
    fn into_header_value(self) -> Option<&'a [u8]> {
        Some(self.as_ref())
    }
}

impl<'a, T: AsRef<[u8]> + ?Sized> IntoHeaderValue<'a> for Option<&'a T> {
    fn into_header_value(self) -> Option<&'a [u8]> {
        self.map(T::as_ref)
    }
}

impl<'a, T: AsRef<[u8]> + ?Sized> IntoHeaderValue<'a> for Option<&'a mut T> {
    fn into_header_value(self) -> Option<&'a [u8]> {
        self.map(|value| T::as_ref(value))
    }
}

/// Getters. They have the prefix `get_` because the setters use the plain names, as in `std::process::Command`.
///
/// ```
/// use thalweg::ProducerRecord;
///
/// let record = ProducerRecord::new("orders", "two pears").key("alice").header("trace", "7f3a");
/// assert_eq!((record.get_topic(), record.get_key()), ("orders", Some(&b"alice"[..])));
/// assert!(record.get_headers().eq([("trace", Some(&b"7f3a"[..]))]));
/// ```
impl<'a> ProducerRecord<'a> {
    /// Returns the topic.
    pub fn get_topic(&self) -> &'a str {
        self.topic
    }

    /// Returns the key, if there is one.
    pub fn get_key(&self) -> Option<&'a [u8]> {
        self.key
    }

    /// Returns the value, or `None` for a tombstone.
    pub fn get_value(&self) -> Option<&'a [u8]> {
        self.value
    }

    /// Returns the headers in the order in which they were added.
    #[inline]
    pub fn get_headers(&self) -> impl ExactSizeIterator<Item = (&'a str, Option<&'a [u8]>)> + '_ {
        self.headers.iter().copied()
    }

    /// Returns the partition, if one was set.
    pub fn get_partition(&self) -> Option<i32> {
        self.partition
    }

    /// Returns the timestamp, if one was set.
    pub fn get_timestamp(&self) -> Option<Timestamp> {
        self.timestamp
    }

    /// Returns the requested durability. It applies only if it is higher than the topic's.
    pub fn get_durability(&self) -> Durability {
        self.durability
    }
}

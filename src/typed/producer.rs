//! A producer that serializes keys and values.

use std::cell::Cell;
use std::fmt;
use std::ops::Deref;

use super::Record;
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata, OwnedRecord, ProducerRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::{Ack, Producer as RawProducer, ScheduleAck, SentAll};
use crate::serialization::{AddedHeaders, Serializer, SerializerError};
use crate::sync::Arc;
use crate::types::{IntoTimestamp, RecordPart, Timestamp, TopicPartition};

/// Sends records with keys of type `K` and values of type `V`, which may be unsized: `Producer<str, Order>`.
///
/// This type only adds serializers, and is cheap to clone. For calls without a record, such as flushes and transactions, it dereferences
/// to the underlying [`Producer`](crate::Producer), which several typed producers can share. Interceptors and partitioners see bytes.
/// Keys and values are serialized into a reused thread-local buffer, so this layer does not allocate for each record.
pub struct Producer<K: ?Sized, V: ?Sized> {
    raw: Arc<RawProducer>,
    key: Arc<dyn Serializer<K>>,
    value: Arc<dyn Serializer<V>>,
}

impl<K: ?Sized, V: ?Sized> Producer<K, V> {
    /// Wraps `producer`, which can be owned or shared in an `Arc`, with a key serializer and a value serializer.
    ///
    /// If a serializer cannot be used with this broker, for example because its schema is incompatible with earlier
    /// ones, the error is logged and every [`send`](Producer::send) fails. [`checked`](Producer::checked) returns the
    /// error instead.
    pub fn new(
        producer: impl Into<Arc<RawProducer>>,
        key: impl Serializer<K> + 'static,
        value: impl Serializer<V> + 'static,
    ) -> Self {
        let (producer, outcome) = Producer::new_with_schema_store(producer.into(), Box::new(key), Box::new(value));
        if let Err(error) = outcome {
            tracing::error!("created a typed producer whose sends will all fail: {error}");
        }
        producer
    }

    /// Creates a producer like [`new`](Producer::new), but returns an error if a serializer cannot be used.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if a serializer cannot be used with this broker. The error's source
    /// has the reason.
    pub fn checked(
        producer: impl Into<Arc<RawProducer>>,
        key: impl Serializer<K> + 'static,
        value: impl Serializer<V> + 'static,
    ) -> Result<Self> {
        let (producer, outcome) = Producer::new_with_schema_store(producer.into(), Box::new(key), Box::new(value));
        outcome.map(|()| producer)
    }

    /// Creates the producer, and passes the broker's schema store to both serializers. Returns the producer, together
    /// with the first error that a serializer reported.
    fn new_with_schema_store(
        raw: Arc<RawProducer>,
        mut key: Box<dyn Serializer<K>>,
        mut value: Box<dyn Serializer<V>>,
    ) -> (Self, Result<()>) {
        let schemas = raw.schemas();
        let setup_error = |part, source| {
            let reason = format!("the {part}s of all records");
            Error::new(ErrorKind::Serialization { reason }).caused_by_boxed(source)
        };
        let keys = key.use_schemas(RecordPart::Key, &schemas).map_err(|source| setup_error(RecordPart::Key, source));
        let values =
            value.use_schemas(RecordPart::Value, &schemas).map_err(|source| setup_error(RecordPart::Value, source));
        (Producer { raw, key: key.into(), value: value.into() }, keys.and(values))
    }

    /// Serializes the key, then the value, and [sends](crate::Producer::send) the record.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if a serializer fails. Nothing is sent then, and the error's source
    /// has the reason. Also the errors of the underlying [`send`](crate::Producer::send).
    pub fn send(&self, record: Record<'_, K, V>) -> Result<Ack> {
        self.with_serialized(record, |record| self.raw.send(record))
    }

    /// Like [`send`](Producer::send), but [does not wait](crate::Producer::try_send) for memory, a missing topic or a full store.
    ///
    /// # Errors
    ///
    /// [`BufferExhausted`](ErrorKind::BufferExhausted), and the errors of [`send`](Producer::send).
    pub fn try_send(&self, record: Record<'_, K, V>) -> Result<Ack> {
        self.with_serialized(record, |record| self.raw.try_send(record).map_err(|refused| refused.error))
    }

    /// Like [`send`](Producer::send), but [waits asynchronously](crate::Producer::send_async). The call itself serializes the record.
    ///
    /// # Errors
    ///
    /// The same as [`send`](Producer::send).
    pub fn send_async<'a>(
        &'a self,
        record: Record<'_, K, V>,
    ) -> impl Future<Output = Result<Ack>> + Send + use<'a, K, V> {
        let (raw, record) = (&*self.raw, self.serialize(record));
        async move { raw.send_async(record?.as_record()).await }
    }

    /// Serializes the records, and [sends them](crate::Producer::send_all) with one acknowledgement.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization), after which none is sent, and the errors of the underlying call.
    pub fn send_all<'a>(&self, records: impl IntoIterator<Item = Record<'a, K, V>>) -> Result<SentAll>
    where
        K: 'a,
        V: 'a,
    {
        let records = records.into_iter().map(|record| self.serialize(record)).collect::<Result<Vec<_>>>()?;
        self.raw.send_all(records.iter().map(OwnedRecord::as_record))
    }

    /// Serializes the record, and [schedules](crate::Producer::schedule_at) it for the time `at`.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization), and the errors of the underlying call.
    pub fn schedule_at(&self, record: Record<'_, K, V>, at: impl IntoTimestamp) -> Result<ScheduleAck> {
        self.schedule(record, at.into_timestamp())
    }

    /// The older form of [`schedule_at`](Producer::schedule_at).
    #[doc(hidden)]
    pub fn schedule(&self, record: Record<'_, K, V>, at: Timestamp) -> Result<ScheduleAck> {
        self.with_serialized(record, |record| self.raw.schedule(record, at))
    }

    /// [Closes](crate::Producer::close) the underlying producer, or only flushes it if it is still shared.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn close(self) -> Result<()> {
        match Arc::try_unwrap(self.raw) {
            Ok(raw) if raw.is_shared() => raw.flush(),
            Ok(raw) => raw.close(),
            Err(shared) => shared.flush(),
        }
    }

    /// Returns the underlying producer.
    #[doc(hidden)]
    pub fn raw(&self) -> &Arc<RawProducer> {
        &self.raw
    }

    pub(super) fn serialize(&self, record: Record<'_, K, V>) -> Result<OwnedRecord> {
        self.with_serialized(record, |record| Ok(OwnedRecord::from(&record)))
    }

    /// Serializes `record` and passes the result to `send`.
    fn with_serialized<R>(
        &self,
        record: Record<'_, K, V>,
        send: impl FnOnce(ProducerRecord<'_>) -> Result<R>,
    ) -> Result<R> {
        // The buffer is taken out of the thread-local while in use, because a serializer may itself send a record.
        let mut scratch = SCRATCH.take();
        let ScratchBuffers { key, value, headers: added } = &mut scratch;
        let key = serialize_key_or_value("key", &*self.key, record.topic, added, record.key, key);
        let outcome = key.and_then(|key| {
            let value = serialize_key_or_value("value", &*self.value, record.topic, added, record.value, value)?;
            let mut headers = record.headers;
            headers.extend(added.iter());
            let Record { topic, partition, timestamp, durability, .. } = record;
            send(ProducerRecord { topic, partition, timestamp, key, value, headers, durability })
        });
        scratch.recycle();
        outcome
    }
}

/// Released programs may name these calls by their path, which does not dereference.
#[doc(hidden)]
impl<K: ?Sized, V: ?Sized> Producer<K, V> {
    pub fn flush(&self) -> Result<()> {
        self.raw.flush()
    }

    pub fn init_transactions(&self) -> Result<()> {
        self.raw.init_transactions()
    }

    pub fn begin_transaction(&self) -> Result<()> {
        self.raw.begin_transaction()
    }

    pub fn commit_transaction(&self) -> Result<()> {
        self.raw.commit_transaction()
    }

    pub fn abort_transaction(&self) -> Result<()> {
        self.raw.abort_transaction()
    }

    pub fn send_offsets_to_transaction(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        self.raw.send_offsets_to_transaction(offsets, group)
    }
}

impl<K: ?Sized, V: ?Sized> Clone for Producer<K, V> {
    fn clone(&self) -> Self {
        Producer { raw: Arc::clone(&self.raw), key: Arc::clone(&self.key), value: Arc::clone(&self.value) }
    }
}

impl<K: ?Sized, V: ?Sized> Deref for Producer<K, V> {
    type Target = RawProducer;

    fn deref(&self) -> &RawProducer {
        &self.raw
    }
}

/// Serializes a key or a value into `out`. Returns its bytes, or `None` if it is null.
fn serialize_key_or_value<'o, T: ?Sized>(
    origin: &'static str,
    serializer: &dyn Serializer<T>,
    topic: &str,
    headers: &mut AddedHeaders,
    part: Option<&T>,
    out: &'o mut Vec<u8>,
) -> Result<Option<&'o [u8]>> {
    let Some(part) = part.filter(|part| !serializer.is_null(part)) else { return Ok(None) };
    match serializer.serialize(topic, headers, part, out) {
        Ok(()) => Ok(Some(out)),
        Err(source) => Err(serialization_error(origin, topic, source)),
    }
}

#[cold]
fn serialization_error(origin: &str, topic: &str, source: SerializerError) -> Error {
    let reason = format!("the {origin} of a record for topic {topic}");
    Error::new(ErrorKind::Serialization { reason }).caused_by_boxed(source)
}

/// The per-thread buffers into which a record is serialized.
#[derive(Debug, Default)]
struct ScratchBuffers {
    key: Vec<u8>,
    value: Vec<u8>,
    headers: AddedHeaders,
}

thread_local! {
    static SCRATCH: Cell<ScratchBuffers> = Cell::default();
}

/// The largest buffer capacity that a thread keeps for its next record. It matches the default maximum record size.
const SCRATCH_CAPACITY_BYTES_MAX: usize = 1 << 20;

impl ScratchBuffers {
    /// Clears the buffers and stores them for the thread's next record, unless they are too large.
    fn recycle(mut self) {
        self.key.clear();
        self.value.clear();
        self.headers.clear();
        if self.key.capacity() + self.value.capacity() + self.headers.capacity() <= SCRATCH_CAPACITY_BYTES_MAX {
            SCRATCH.set(self);
        }
    }
}

impl<K: ?Sized, V: ?Sized> fmt::Debug for Producer<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("typed::Producer").field("raw", &self.raw).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capacity() -> usize {
        let scratch = SCRATCH.take();
        let capacity = scratch.value.capacity();
        SCRATCH.set(scratch);
        capacity
    }

    #[test]
    fn serialization_buffers_are_reused_unless_too_large() {
        let filled = |len| ScratchBuffers { value: vec![1; len], ..ScratchBuffers::default() };
        filled(5000).recycle();
        assert_eq!(capacity(), 5000);
        let scratch = SCRATCH.take();
        assert!(scratch.value.is_empty());
        filled(SCRATCH_CAPACITY_BYTES_MAX + 1).recycle();
        assert_eq!(capacity(), 0, "an oversized buffer is dropped");
    }

    #[test]
    fn producer_is_send_and_sync_for_any_key_and_value_type() {
        fn assert_send_sync<T: Send + Sync>() {}
        assert_send_sync::<Producer<std::rc::Rc<u8>, Cell<u8>>>();
    }
}

//! A producer that serializes keys and values.

use std::cell::Cell;
use std::fmt;

use super::Record;
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata, ProducerRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::{Ack, Producer as RawProducer, ScheduleAck};
use crate::serialization::{AddedHeaders, Serializer, SerializerError};
use crate::sync::Arc;
use crate::types::{RecordPart, Timestamp, TopicPartition};

/// Sends records with keys of type `K` and values of type `V`, which may be unsized: `Producer<str, Order>`.
///
/// This type only adds serializers. Batching, acknowledgements and errors work as in the underlying
/// [`Producer`](crate::Producer), which several typed producers can share. Interceptors and partitioners see bytes.
/// Keys and values are serialized into a reused thread-local buffer, so this layer does not allocate for each record.
pub struct Producer<K: ?Sized, V: ?Sized> {
    raw: Arc<RawProducer>,
    key: Box<dyn Serializer<K>>,
    value: Box<dyn Serializer<V>>,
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
        (Producer { raw, key, value }, keys.and(values))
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

    /// Serializes the key, then the value, and [schedules](crate::Producer::schedule) the record for the time `at`.
    ///
    /// # Errors
    ///
    /// The errors of [`send`](Producer::send) and of the underlying [`schedule`](crate::Producer::schedule).
    pub fn schedule(&self, record: Record<'_, K, V>, at: Timestamp) -> Result<ScheduleAck> {
        self.with_serialized(record, |record| self.raw.schedule(record, at))
    }

    /// Calls [`flush`](crate::Producer::flush) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn flush(&self) -> Result<()> {
        self.raw.flush()
    }

    /// Calls [`init_transactions`](crate::Producer::init_transactions) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn init_transactions(&self) -> Result<()> {
        self.raw.init_transactions()
    }

    /// Calls [`begin_transaction`](crate::Producer::begin_transaction) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn begin_transaction(&self) -> Result<()> {
        self.raw.begin_transaction()
    }

    /// Calls [`send_offsets_to_transaction`](crate::Producer::send_offsets_to_transaction) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn send_offsets_to_transaction(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        self.raw.send_offsets_to_transaction(offsets, group)
    }

    /// Calls [`commit_transaction`](crate::Producer::commit_transaction) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn commit_transaction(&self) -> Result<()> {
        self.raw.commit_transaction()
    }

    /// Calls [`abort_transaction`](crate::Producer::abort_transaction) on the underlying producer.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn abort_transaction(&self) -> Result<()> {
        self.raw.abort_transaction()
    }

    /// [Closes](crate::Producer::close) the underlying producer, or only flushes it if it is still shared.
    ///
    /// # Errors
    ///
    /// The errors of the underlying call.
    pub fn close(self) -> Result<()> {
        match Arc::try_unwrap(self.raw) {
            Ok(raw) => raw.close(),
            Err(shared) => shared.flush(),
        }
    }

    /// Returns the underlying producer.
    pub fn raw(&self) -> &Arc<RawProducer> {
        &self.raw
    }

    /// Serializes `record` and passes the result to `send`.
    pub(super) fn with_serialized<R>(
        &self,
        record: Record<'_, K, V>,
        send: impl FnOnce(ProducerRecord<'_>) -> Result<R>,
    ) -> Result<R> {
        // The buffer is taken out of the thread-local while in use, because a serializer may itself send a record.
        let mut scratch = SCRATCH.take();
        let outcome = self.serialize_into_scratch(&record, &mut scratch).and_then(|non_null| {
            let mut headers = record.headers;
            headers.extend(scratch.headers.iter());
            send(ProducerRecord {
                topic: record.topic,
                partition: record.partition,
                timestamp: record.timestamp,
                key: non_null.key.then_some(scratch.key.as_slice()),
                value: non_null.value.then_some(scratch.value.as_slice()),
                headers,
                durability: record.durability,
            })
        });
        scratch.recycle();
        outcome
    }

    fn serialize_into_scratch(
        &self,
        record: &Record<'_, K, V>,
        scratch: &mut ScratchBuffers,
    ) -> Result<KeyValuePresence> {
        let ScratchBuffers { key, value, headers } = scratch;
        Ok(KeyValuePresence {
            key: serialize_key_or_value("key", &*self.key, record.topic, headers, record.key, key)?,
            value: serialize_key_or_value("value", &*self.value, record.topic, headers, record.value, value)?,
        })
    }
}

/// Whether a record's key and value are non-null.
struct KeyValuePresence {
    key: bool,
    value: bool,
}

/// Serializes a key or a value into `out`. Returns false if it is null.
fn serialize_key_or_value<T: ?Sized>(
    origin: &'static str,
    serializer: &dyn Serializer<T>,
    topic: &str,
    headers: &mut AddedHeaders,
    part: Option<&T>,
    out: &mut Vec<u8>,
) -> Result<bool> {
    let Some(part) = part.filter(|part| !serializer.is_null(part)) else { return Ok(false) };
    match serializer.serialize(topic, headers, part, out) {
        Ok(()) => Ok(true),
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

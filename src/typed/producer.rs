//! A producer of types.

use std::cell::Cell;
use std::fmt;

use super::Record;
use crate::client::{ConsumerGroupMetadata, OffsetAndMetadata, ProducerRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::{Ack, Producer as RawProducer, ScheduleAck};
use crate::serialization::{AddedHeaders, Serializer, SerializerError};
use crate::sync::Arc;
use crate::types::{RecordPart, Timestamp, TopicPartition};

/// Sends records with keys of type `K` and values of type `V`, which may be unsized: `Producer<str, Order>`.
///
/// It adds the serializers and nothing else: everything that a [`Producer`](crate::Producer) says of batches,
/// acknowledgements and errors holds here, and producers of other types may share the one below. Interceptors and
/// partitioners see bytes. Keys and values are written into memory of the calling thread that is used again, so that no
/// record costs an allocation here.
pub struct Producer<K: ?Sized, V: ?Sized> {
    raw: Arc<RawProducer>,
    key: Box<dyn Serializer<K>>,
    value: Box<dyn Serializer<V>>,
}

impl<K: ?Sized, V: ?Sized> Producer<K, V> {
    /// Sends by way of `producer`, which is given away or shared in an `Arc`.
    ///
    /// Where a serializer cannot write for this broker, as with a schema that does not fit the earlier ones, it is logged, and
    /// every [`send`](Producer::send) is refused. [`checked`](Producer::checked) returns it.
    pub fn new(
        producer: impl Into<Arc<RawProducer>>,
        key: impl Serializer<K> + 'static,
        value: impl Serializer<V> + 'static,
    ) -> Self {
        let (producer, outcome) = Producer::prepare(producer.into(), Box::new(key), Box::new(value));
        if let Err(error) = outcome {
            tracing::error!("a producer was made that cannot send: {error}");
        }
        producer
    }

    /// As [`new`](Producer::new), for who wants to know at once that nothing could be sent.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if a serializer cannot write for this broker; its source says why.
    pub fn checked(
        producer: impl Into<Arc<RawProducer>>,
        key: impl Serializer<K> + 'static,
        value: impl Serializer<V> + 'static,
    ) -> Result<Self> {
        let (producer, outcome) = Producer::prepare(producer.into(), Box::new(key), Box::new(value));
        outcome.map(|()| producer)
    }

    /// Hands the broker's schemas to both serializers.
    fn prepare(
        raw: Arc<RawProducer>,
        mut key: Box<dyn Serializer<K>>,
        mut value: Box<dyn Serializer<V>>,
    ) -> (Self, Result<()>) {
        let schemas = raw.schemas();
        let refused = |part, source| {
            let reason = format!("the {part}s of all records");
            Error::new(ErrorKind::Serialization { reason }).caused_by_boxed(source)
        };
        let keys = key.use_schemas(RecordPart::Key, &schemas).map_err(|source| refused(RecordPart::Key, source));
        let values =
            value.use_schemas(RecordPart::Value, &schemas).map_err(|source| refused(RecordPart::Value, source));
        (Producer { raw, key, value }, keys.and(values))
    }

    /// Writes the key, then the value, as bytes and [sends](crate::Producer::send) them.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if a serializer refuses: nothing is sent, and the error's source says why.
    /// Otherwise as [`send`](crate::Producer::send) of the producer below.
    pub fn send(&self, record: Record<'_, K, V>) -> Result<Ack> {
        self.serialized(record, |record| self.raw.send(record))
    }

    /// Writes the key, then the value, as bytes, and has the record [come later](crate::Producer::schedule).
    ///
    /// # Errors
    ///
    /// As [`send`](Producer::send), and as [`schedule`](crate::Producer::schedule) of the producer below.
    pub fn schedule(&self, record: Record<'_, K, V>, at: Timestamp) -> Result<ScheduleAck> {
        self.serialized(record, |record| self.raw.schedule(record, at))
    }

    /// As [`flush`](crate::Producer::flush) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn flush(&self) -> Result<()> {
        self.raw.flush()
    }

    /// As [`init_transactions`](crate::Producer::init_transactions) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn init_transactions(&self) -> Result<()> {
        self.raw.init_transactions()
    }

    /// As [`begin_transaction`](crate::Producer::begin_transaction) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn begin_transaction(&self) -> Result<()> {
        self.raw.begin_transaction()
    }

    /// As [`send_offsets_to_transaction`](crate::Producer::send_offsets_to_transaction) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn send_offsets_to_transaction(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        self.raw.send_offsets_to_transaction(offsets, group)
    }

    /// As [`commit_transaction`](crate::Producer::commit_transaction) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn commit_transaction(&self) -> Result<()> {
        self.raw.commit_transaction()
    }

    /// As [`abort_transaction`](crate::Producer::abort_transaction) of the producer below.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn abort_transaction(&self) -> Result<()> {
        self.raw.abort_transaction()
    }

    /// [Closes](crate::Producer::close) the producer below, or only flushes it if others have it still.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn close(self) -> Result<()> {
        match Arc::try_unwrap(self.raw) {
            Ok(raw) => raw.close(),
            Err(shared) => shared.flush(),
        }
    }

    /// The producer below.
    pub fn raw(&self) -> &Arc<RawProducer> {
        &self.raw
    }

    /// Hands `record` in bytes to `send`.
    fn serialized<R>(&self, record: Record<'_, K, V>, send: impl FnOnce(ProducerRecord<'_>) -> Result<R>) -> Result<R> {
        // Taken away while it is in use: a serializer may itself send.
        let mut scratch = SCRATCH.take();
        let outcome = self.write(&record, &mut scratch).and_then(|has| {
            let mut headers = record.headers;
            headers.extend(scratch.headers.iter());
            send(ProducerRecord {
                topic: record.topic,
                partition: record.partition,
                timestamp: record.timestamp,
                key: has.key.then_some(scratch.key.as_slice()),
                value: has.value.then_some(scratch.value.as_slice()),
                headers,
                durability: record.durability,
            })
        });
        scratch.give_back();
        outcome
    }

    fn write(&self, record: &Record<'_, K, V>, scratch: &mut Scratch) -> Result<Has> {
        let Scratch { key, value, headers } = scratch;
        Ok(Has {
            key: write_part("key", &*self.key, record.topic, headers, record.key, key)?,
            value: write_part("value", &*self.value, record.topic, headers, record.value, value)?,
        })
    }
}

/// Which parts of a record are not null.
struct Has {
    key: bool,
    value: bool,
}

/// Writes a key or a value, if there is one; false if there is none.
fn write_part<T: ?Sized>(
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
        Err(source) => Err(refused(origin, topic, source)),
    }
}

#[cold]
fn refused(origin: &str, topic: &str, source: SerializerError) -> Error {
    let reason = format!("the {origin} of a record for topic {topic}");
    Error::new(ErrorKind::Serialization { reason }).caused_by_boxed(source)
}

/// What a record is written into, one per thread.
#[derive(Debug, Default)]
struct Scratch {
    key: Vec<u8>,
    value: Vec<u8>,
    headers: AddedHeaders,
}

thread_local! {
    static SCRATCH: Cell<Scratch> = Cell::default();
}

/// Memory that a thread keeps for its next record: that of the largest one by default.
const SCRATCH_MAX: usize = 1 << 20;

impl Scratch {
    /// Leaves it, empty, to the thread's next record.
    fn give_back(mut self) {
        self.key.clear();
        self.value.clear();
        self.headers.clear();
        if self.key.capacity() + self.value.capacity() + self.headers.capacity() <= SCRATCH_MAX {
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
    fn memory_is_used_again_unless_it_is_much() {
        let filled = |len| Scratch { value: vec![1; len], ..Scratch::default() };
        filled(5000).give_back();
        assert_eq!(capacity(), 5000);
        let scratch = SCRATCH.take();
        assert!(scratch.value.is_empty());
        filled(SCRATCH_MAX + 1).give_back();
        assert_eq!(capacity(), 0, "too much to keep");
    }

    #[test]
    fn it_can_be_shared_whatever_its_types() {
        fn shared<T: Send + Sync>() {}
        shared::<Producer<std::rc::Rc<u8>, Cell<u8>>>();
    }
}

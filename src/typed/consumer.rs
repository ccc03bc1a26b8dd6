//! A consumer that deserializes keys and values.

use std::any::Any;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
#[cfg(feature = "async")]
use std::pin::Pin;
#[cfg(feature = "async")]
use std::task::{Context, Poll};
use std::time::Duration;

use super::column::{DeserializedKeysOrValues, new_deserialized_vec};
use super::consumer_records::ConsumerRecords;
use crate::config::CloseOptions;
use crate::consumer::{Consumer as RawConsumer, ConsumerRecord as RawRecord, ConsumerRecords as RawRecords};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::serialization::{Deserializer, DeserializerError};
use crate::types::{Offset, RecordPart, TopicPartition};

/// Polls records with keys of type `K` and values of type `V`, which may be unsized: `Consumer<str, Order>`.
///
/// This type only adds deserializers. For everything except polling and closing, such as subscribing, seeking and
/// committing, it dereferences to the underlying [`Consumer`](crate::Consumer). Polling the underlying consumer
/// directly loses no records, but returns them as bytes. Interceptors also see bytes.
///
/// Keys and values are deserialized inside `poll`, on the calling thread. Borrowed types such as `[u8]` and `str` are
/// not copied, and need no allocation for each record.
pub struct Consumer<K: ?Sized, V: ?Sized> {
    raw: RawConsumer,
    /// The deserialized keys of the current poll. Empty between polls.
    keys: Box<dyn DeserializedKeysOrValues<K>>,
    values: Box<dyn DeserializedKeysOrValues<V>>,
}

impl<K: ?Sized + 'static, V: ?Sized + 'static> Consumer<K, V> {
    /// Wraps `consumer` with a key deserializer and a value deserializer.
    pub fn new(
        consumer: RawConsumer,
        mut key: impl Deserializer<K> + 'static,
        mut value: impl Deserializer<V> + 'static,
    ) -> Self {
        let schemas = consumer.schemas();
        key.use_schemas(RecordPart::Key, &schemas);
        value.use_schemas(RecordPart::Value, &schemas);
        Consumer { raw: consumer, keys: new_deserialized_vec(key), values: new_deserialized_vec(value) }
    }
}

impl<K: ?Sized, V: ?Sized> Consumer<K, V> {
    /// [Polls](crate::Consumer::poll) for records and deserializes their keys and values.
    ///
    /// If a record cannot be deserialized, the records before it are returned first, and then an error. The position
    /// stays on that record, so committing the positions does not skip it. Its partition is blocked, and the other
    /// partitions continue.
    ///
    /// This follows Kafka's `CompletedFetch.fetchRecords`.
    ///
    /// # Errors
    ///
    /// [`RecordDeserialization`](ErrorKind::RecordDeserialization) if a deserializer rejects a key or a value, or
    /// panics. Every poll that has no records from other partitions repeats the error, until the application seeks past
    /// the record or the deserializer accepts it. Also the errors of the underlying [`poll`](crate::Consumer::poll).
    pub fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords<K, V>> {
        let records = self.raw.poll(timeout)?;
        self.deserialize_poll(records)
    }

    /// Polls like [`poll`](Consumer::poll), but [asynchronously](crate::Consumer::poll_async).
    ///
    /// # Errors
    ///
    /// The same as [`poll`](Consumer::poll).
    pub async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords<K, V>> {
        let records = self.raw.poll_async(timeout).await?;
        self.deserialize_poll(records)
    }

    /// [Polls up to `ends`](crate::Consumer::poll_until), and deserializes the records like [`poll`](Consumer::poll).
    ///
    /// # Errors
    ///
    /// The errors of [`poll`](Consumer::poll) and of the underlying call.
    pub fn poll_until(&mut self, ends: &[(TopicPartition, Offset)]) -> Result<Option<ConsumerRecords<K, V>>> {
        self.raw.poll_until(ends)?.map(|records| self.deserialize_poll(records)).transpose()
    }

    /// Like [`poll_until`](Consumer::poll_until), but [asynchronously](crate::Consumer::poll_until_async).
    ///
    /// # Errors
    ///
    /// The same as [`poll_until`](Consumer::poll_until).
    pub async fn poll_until_async(
        &mut self,
        ends: &[(TopicPartition, Offset)],
    ) -> Result<Option<ConsumerRecords<K, V>>> {
        self.raw.poll_until_async(ends).await?.map(|records| self.deserialize_poll(records)).transpose()
    }

    fn deserialize_poll(&mut self, mut raw: RawRecords) -> Result<ConsumerRecords<K, V>> {
        let (mut starts, mut first_error) = (Vec::new(), None);
        raw.truncate_each_partition(|records| {
            let start = (self.keys.len(), self.values.len());
            let (count, error) = self.deserialize_partition(records);
            starts.extend((0 < count).then_some(start));
            first_error = first_error.take().or(error);
            count
        });
        let records = ConsumerRecords::new(raw, starts, self.keys.take(), self.values.take());
        match first_error {
            Some(error) if records.is_empty() => return Err(error),
            Some(error) => self.raw.defer_error(error),
            None => {}
        }
        Ok(records)
    }

    /// Deserializes `records` up to the first failure, and seeks back to the failed record. Returns the number of
    /// deserialized records, and the error if there was one.
    fn deserialize_partition(&mut self, records: &Records) -> (usize, Option<Error>) {
        let topic = records.partition().topic();
        let (mut count, mut part) = (0, RecordPart::Key);
        // Unwind safety: a panic can only corrupt the deserializer's own state, because its result is stored after it
        // returns.
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            for record in records {
                part = RecordPart::Key;
                record.key().map_or(Ok(()), |bytes| self.keys.push(topic, record.headers(), bytes))?;
                part = RecordPart::Value;
                record.value().map_or(Ok(()), |bytes| self.values.push(topic, record.headers(), bytes))?;
                count += 1;
            }
            Ok(())
        }));
        let source = match outcome {
            Ok(Ok(())) => return (count, None),
            Ok(Err(source)) => source,
            Err(panic) => panic_error(&*panic),
        };
        let Some(record) = records.iter().nth(count) else { return (count, None) };
        if part == RecordPart::Value && record.key().is_some() {
            self.keys.pop();
        }
        // Seek back to the record that failed to deserialize. The seek's error is ignored: it fails only if the
        // partition is not assigned, which happens only for records that an interceptor added.
        let _ = self.raw.seek(records.partition(), record.offset());
        (count, Some(deserialization_error(part, RawRecord::new(records.partition(), record), source)))
    }

    /// [Closes](crate::Consumer::close) the underlying consumer.
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::close`](crate::Consumer::close).
    pub fn close(self) -> Result<()> {
        self.raw.close()
    }

    /// Closes the underlying consumer [with options](crate::Consumer::close_with).
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::close`](crate::Consumer::close).
    pub fn close_with(self, options: CloseOptions) -> Result<()> {
        self.raw.close_with(options)
    }

    /// Closes the consumer like [`close`](Consumer::close), but [asynchronously](crate::Consumer::close_async).
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::close`](crate::Consumer::close).
    pub async fn close_async(self) -> Result<()> {
        self.raw.close_async().await
    }

    /// Returns the underlying consumer, which keeps its subscription and positions.
    pub fn into_raw(self) -> RawConsumer {
        self.raw
    }
}

#[cold]
fn deserialization_error(origin: RecordPart, record: RawRecord<'_>, source: DeserializerError) -> Error {
    let kind = ErrorKind::RecordDeserialization { origin, record: Box::new(record.into()) };
    Error::new(kind).in_partition(record.topic_partition()).caused_by_boxed(source)
}

#[cold]
fn panic_error(panic: &(dyn Any + Send)) -> DeserializerError {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("the deserializer panicked: {}", text.unwrap_or("no message")).into()
}

impl<K: ?Sized, V: ?Sized> Deref for Consumer<K, V> {
    type Target = RawConsumer;

    fn deref(&self) -> &RawConsumer {
        &self.raw
    }
}

impl<K: ?Sized, V: ?Sized> DerefMut for Consumer<K, V> {
    fn deref_mut(&mut self) -> &mut RawConsumer {
        &mut self.raw
    }
}

/// Streams records like the [underlying consumer](crate::Consumer), with keys and values deserialized.
#[cfg(feature = "async")]
impl<K: ?Sized, V: ?Sized> futures_core::Stream for Consumer<K, V> {
    type Item = Result<ConsumerRecords<K, V>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let consumer = self.get_mut();
        let polled = Pin::new(&mut consumer.raw).poll_next(context);
        polled.map(|item| item.map(|records| records.and_then(|records| consumer.deserialize_poll(records))))
    }
}

impl<K: ?Sized, V: ?Sized> fmt::Debug for Consumer<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("typed::Consumer").field("raw", &self.raw).finish_non_exhaustive()
    }
}

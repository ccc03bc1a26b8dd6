//! The internal topic that stores the schemas of a data directory alongside its records.
//!
//! Each record of [`SCHEMAS_TOPIC`] has a schema id as its key, encoded as in the records that refer to it, and the
//! schema's text as its value. A schema is durable before the first record that refers to it is written.

use super::broker::Broker;
use super::engine::Engine;
use super::read_only::ReadOnlyBroker;
use crate::collections::HashMap;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, Result};
use crate::record::{BatchBuilder, Compression, Record};
use crate::serialization::{Allow, DeserializerError, Schemas, SerializerError};
use crate::sync::{Arc, Mutex};
use crate::topic::{DirectoryLayout, InternalTopic, Partition, Replay, SCHEMAS_TOPIC, none_if_unknown, replay};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

/// The segment size of the schemas topic in bytes. It is small because the topic holds little data.
const SEGMENT_BYTES: u64 = 1 << 20;

impl Broker {
    /// Returns the schemas with which the records of this directory were written.
    ///
    /// You need them to read or write such records without a [`typed::Consumer`](crate::typed::Consumer) or a
    /// [`typed::Producer`](crate::typed::Producer).
    pub fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(self.engine()) as Arc<dyn Schemas>
    }
}

impl ReadOnlyBroker {
    /// Returns the schemas with which the records of this directory were written.
    ///
    #[cfg_attr(feature = "avro", doc = "```")]
    #[cfg_attr(not(feature = "avro"), doc = "```text")]
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let dir = dir.path();
    /// use thalweg::serialization::{AvroDeserializer, AvroSerializer, Deserializer, StringSerializer};
    /// use thalweg::{
    ///     Broker, FetchOptions, ProducerConfig, ReadOnlyBroker, RecordPart, TopicConfig, TopicPartition, typed,
    /// };
    ///
    /// let broker = Broker::open(dir)?;
    /// broker.create_topic("counts", 1, TopicConfig::new())?;
    /// let producer = broker.producer(ProducerConfig::new())?;
    /// let ints = AvroSerializer::new("\"int\"").unwrap();
    /// let producer = typed::Producer::<str, i32>::new(producer, StringSerializer, ints);
    /// producer.send(typed::Record::new("counts", &7))?.wait()?;
    ///
    /// let reader = ReadOnlyBroker::open(dir)?; // usually in another process, or of a backup
    /// let doubles = AvroDeserializer::new("\"double\"").unwrap().with_schemas(RecordPart::Value, &reader.schemas());
    /// let records = reader.partition(&TopicPartition::new("counts", 0))?.fetch(0, &FetchOptions::new())?.decode(true)?;
    /// for record in &records {
    ///     let count: f64 = doubles.deserialize("counts", record.headers(), record.value().unwrap()).unwrap();
    ///     assert_eq!(count, 7.0);
    /// }
    /// # broker.close()
    /// # }
    /// ```
    pub fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(ReadOnlySchemas {
            layout: self.layout().clone(),
            partition: Mutex::default(),
            cache: Mutex::default(),
        })
    }
}

/// An in-memory cache of the schemas topic.
#[derive(Debug, Default)]
pub(super) struct SchemaCache {
    next_offset: Offset,
    by_id: HashMap<Vec<u8>, Arc<str>>,
    /// All schemas, oldest first.
    oldest_first: Vec<Arc<str>>,
    /// The end offset of the last schema that this broker appended. That schema may not be durable yet.
    last_append_end_offset: Offset,
}

impl SchemaCache {
    /// Loads the schemas that were appended since the previous call.
    fn catch_up(&mut self, partition: &Partition) -> Result<()> {
        let mut next_offset = self.next_offset;
        let result = replay(partition, &mut next_offset, self);
        self.next_offset = next_offset;
        result
    }

    /// Returns the schema with this id. `None` requires that the whole topic is readable.
    fn find(&mut self, partition: &Partition, id: &[u8]) -> Result<Option<Arc<str>>> {
        self.catch_up(partition)?;
        match self.by_id.get(id) {
            Some(schema) => Ok(Some(Arc::clone(schema))),
            None => partition.availability().loaded().map(|_| None),
        }
    }

    fn insert(&mut self, id: &[u8], schema: &str) {
        let schema: Arc<str> = schema.into();
        if self.by_id.insert(id.to_vec(), Arc::clone(&schema)).is_none() {
            self.oldest_first.push(schema);
        }
    }

    fn append(
        &mut self,
        partition: &Arc<Partition>,
        now: Timestamp,
        id: &[u8],
        schema: &str,
    ) -> std::result::Result<(), SerializerError> {
        partition.log()?.check_not_failed()?;
        let mut batch = BatchBuilder::new();
        batch.push(now, Some(id), Some(schema.as_bytes()), std::iter::empty());
        let batch = batch.finish(Compression::None, None).map_err(|malformed| malformed.to_string())?;
        self.last_append_end_offset = partition.append(batch, Durability::Fsync, true)?.end_offset;
        self.insert(id, schema);
        Ok(())
    }
}

impl Replay for SchemaCache {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        if let (Some(id), Some(schema)) = (record.key(), record.value()) {
            self.insert(id, &String::from_utf8_lossy(schema));
        }
        Ok(())
    }
}

/// The schemas of the directory that the broker has open.
impl Schemas for Engine {
    fn find(&self, id: &[u8]) -> std::result::Result<Option<Arc<str>>, DeserializerError> {
        let Some(topic) = self.schemas_topic().get_if_exists()? else { return Ok(None) };
        Ok(self.schemas.lock().find(topic.partition(0)?, id)?)
    }

    fn add(&self, id: &[u8], schema: &str, allow: &Allow<'_>) -> std::result::Result<(), SerializerError> {
        self.check_open()?;
        let partition = self.schemas_topic().partition(0)?;
        let end = {
            // Hold the cache lock until the new schema is appended. Otherwise two threads could each pass the
            // compatibility check (`allow`) with schemas that conflict with each other.
            let mut cache = self.schemas.lock();
            cache.catch_up(&partition)?;
            match cache.by_id.get(id) {
                Some(existing) if **existing == *schema => {}
                Some(existing) => {
                    return Err(format!("the schema's id is already used by a different schema: {existing}").into());
                }
                None => {
                    allow(&cache.oldest_first)?;
                    cache.append(&partition, self.clock.now(), id, schema)?;
                }
            }
            cache.last_append_end_offset
        };
        // Sync the schemas topic even if another thread appended this schema, because that append may not be durable
        // yet. The cache lock must already be released here: waking the partition's waiters may run their tasks on this
        // thread.
        partition.wake_waiters();
        Ok(partition.sync_to(end)?)
    }
}

impl Engine {
    fn schemas_topic(&self) -> InternalTopic {
        let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(SEGMENT_BYTES);
        InternalTopic::with_single_partition(&self.topics, SCHEMAS_TOPIC, config)
    }
}

/// The schemas of a directory that is open read-only.
#[derive(Debug)]
struct ReadOnlySchemas {
    layout: DirectoryLayout,
    /// The partition of the schemas topic, or `None` until that topic exists.
    partition: Mutex<Option<Arc<Partition>>>,
    cache: Mutex<SchemaCache>,
}

impl Schemas for ReadOnlySchemas {
    fn find(&self, id: &[u8]) -> std::result::Result<Option<Arc<str>>, DeserializerError> {
        let mut partition = self.partition.lock();
        if partition.is_none() {
            *partition = none_if_unknown(self.layout.open_read_only(&TopicPartition::new(SCHEMAS_TOPIC, 0)))?;
        }
        let Some(partition) = &*partition else { return Ok(None) };
        Ok(self.cache.lock().find(partition, id)?)
    }

    fn add(&self, _: &[u8], _: &str, _: &Allow<'_>) -> std::result::Result<(), SerializerError> {
        Err(Error::illegal_state("cannot register a schema: the data directory is open read-only").into())
    }
}

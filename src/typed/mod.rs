//! Producers and consumers for your own types. They are a thin layer that converts keys and values to and from bytes with
//! [serializers and deserializers](crate::serialization).
//!
//! ```
//! # fn main() -> thalweg::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! use thalweg::serialization::{LongSerializer, StringSerializer};
//! use thalweg::{Broker, ProducerConfig, TopicConfig, typed};
//!
//! let broker = Broker::open(dir.path())?;
//! broker.create_topic("temperatures", 4, TopicConfig::new())?;
//! let producer = broker.producer(ProducerConfig::new())?;
//! let producer: typed::Producer<str, i64> = typed::Producer::new(producer, StringSerializer, LongSerializer);
//!
//! producer.send(typed::Record::new("temperatures", &21).key("kitchen"))?.wait()?;
//! producer.send(typed::Record::tombstone("temperatures", "attic"))?.wait()?;
//! producer.close()?;
//! # broker.close()
//! # }
//! ```
//!
//! A record that its deserializer rejects causes an error, and the consumer's position stays on it. This example
//! forwards such records to a separate topic:
//!
//! ```
//! # fn main() -> thalweg::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! use std::time::Duration;
//! use thalweg::serialization::{LongDeserializer, StringDeserializer};
//! use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig, typed};
//!
//! let broker = Broker::open(dir.path())?;
//! broker.create_topic("temperatures", 4, TopicConfig::new())?;
//! broker.create_topic("temperatures.dead", 1, TopicConfig::new())?;
//! let producer = broker.producer(ProducerConfig::new())?;
//! producer.send(ProducerRecord::new("temperatures", &21_i64.to_be_bytes()).key("kitchen").partition(0))?.wait()?;
//! producer.send(ProducerRecord::new("temperatures", "warm").key("attic").partition(0))?.wait()?;
//!
//! let earliest = AutoOffsetReset::Earliest;
//! let consumer = broker.consumer(ConsumerConfig::new().group_id("heating").auto_offset_reset(earliest))?;
//! let mut consumer: typed::Consumer<str, i64> = typed::Consumer::new(consumer, StringDeserializer, LongDeserializer);
//! consumer.subscribe(&["temperatures"])?;
//! # let (mut seen, mut polls) = (Vec::new(), 0);
//! loop {
//!     match consumer.poll(Duration::from_millis(100)) {
//!         Ok(records) => {
//!             for record in records.iter() {
//!                 println!("{:?} has {:?} degrees", record.key(), record.value());
//!                 # seen.extend(record.value().copied());
//!             }
//!         }
//!         Err(error) => match error.kind() {
//!             ErrorKind::RecordDeserialization { record, .. } => {
//!                 producer.send(ProducerRecord::forward("temperatures.dead", record))?.wait()?;
//!                 consumer.seek(&record.partition, record.offset + 1)?;
//!                 # break;
//!             }
//!             _ => return Err(error),
//!         },
//!     }
//!     # polls += 1;
//!     # assert!(polls < 100);
//! }
//! # assert_eq!((seen, consumer.position(&thalweg::TopicPartition::new("temperatures", 0))?), (vec![21], 2));
//! # consumer.close()?;
//! # broker.close()
//! # }
//! ```
//!
//! With the feature `serde`, `json` makes a typed [producer](crate::manual::producer#your-own-types), consumer or queue from a plain one.

mod column;
mod consumer;
mod consumer_records;
#[cfg(feature = "serde")]
mod json;
mod producer;
mod queue;
mod record;

pub use consumer::Consumer;
pub use consumer_records::{ConsumerRecord, ConsumerRecords};
pub use producer::Producer;
pub use queue::{Job, Queue};
pub use record::Record;

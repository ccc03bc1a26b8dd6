//! An embedded, durable log with Kafka's semantics. Topics, partitions, consumer groups and committed offsets live in your
//! process and in one directory, in Kafka's file format.
//!
//! ```
//! use std::time::Duration;
//! use thalweg::*;
//!
//! # fn main() -> thalweg::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! # let dir = dir.path();
//! let broker = Broker::open(dir)?; // locks the directory, and recovers after a crash
//! broker.create_topic("orders", 4, TopicConfig::new())?;
//!
//! let producer = broker.producer(ProducerConfig::new())?;
//! let ack = producer.send(ProducerRecord::new("orders", "two pears").key("alice"))?;
//! ack.wait()?; // the record is on the disk
//!
//! let config = ConsumerConfig::new().group_id("billing");
//! let mut consumer = broker.consumer(config.auto_offset_reset(AutoOffsetReset::Earliest))?;
//! consumer.subscribe(&["orders"])?;
//! for record in consumer.poll(Duration::from_secs(1))?.iter() {
//!     assert_eq!(record.value(), Some(&b"two pears"[..]));
//! }
//! consumer.commit_sync()?; // the group continues from here, also after a restart
//! consumer.close()?;
//! broker.close()
//! # }
//! ```
//!
//! # Types
//!
//! | type | task |
//! |---|---|
//! | [`Broker`] | opens a data directory, manages topics and groups, and creates producers and consumers |
//! | [`Producer`] | sends [`ProducerRecord`]s; each returns an [`Ack`]. It has [transactions](manual::transactions), too |
//! | [`Consumer`] | reads as a member of a group, and commits |
//! | [`queue::Queue`] | gives jobs to workers, and tries them again when they fail |
//! | [`Partition`], [`Fetcher`] | read by offset, without a group |
//! | [`typed::Producer`], [`typed::Consumer`] | the same for your own types instead of bytes |
//! | [`server::Server`](manual::server) | lets Kafka's clients connect |
//! | [`ReadOnlyBroker`] | reads a directory that another process has open |
//! | [`verify`], [`repair`], [`dump()`] | check, repair and print a directory that is closed |
//!
//! # Manual
//!
//! The [`manual`] has one page for each question. [`manual::concepts`] explains the words.
//!
//! # What survives
//!
//! A topic's [`Durability`] decides when a record is acknowledged, and what it survives then. By default it survives a power loss,
//! and consumers see no record before that. Every batch has a checksum, which is compared before its records are returned.
//! Clients of the server compare it themselves.
//! [`manual::promises`] lists all promises with their tests.
//!
//! # Limits
//!
//! - One process writes to a directory at a time.
//! - It is made for Linux and local file systems. macOS and Windows are for development: see [`manual::systems`].
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `gzip`, `lz4`, `snappy` | on | compression; without a codec, its batches are stored but cannot be decoded |
//! | `zstd` | off | the same; needs a C compiler |
//! | `serde` | off | values as JSON: `serialization::JsonSerializer`, `JsonDeserializer` |
//! | `avro` | off | values as Avro: `AvroSerializer`, `AvroDeserializer`; needs some fifty more crates |
//! | `async` | off | [`Consumer`] as a `Stream`; futures need no feature |
//! | `kafka` | off | the same program on a Kafka [cluster](crate::manual::cluster), or a mirror to one; needs a C compiler |
//! | `kafka-ssl` | off | TLS and SCRAM for `kafka`; needs OpenSSL |
//! | `server` | off | a [server](crate::manual::server) for Kafka's clients, also for tests; needs Rust 1.95 and a C compiler |
//! | `metrics` | off | numbers for the recorder of the `metrics` crate: see [`manual::metrics`] |
//! | `simulation` | off | for tests: a disk with power cuts and faults, and a `MockConsumer` |

// The layers: bytes at the bottom, promises at the top, and arrows point down only, which `tests/layering.rs` checks.
// CONTRIBUTING.md has the map. Each folder's page says what it stores, what holds in it, and what a crash leaves.

pub mod admin;
mod assignor;
mod broker;
mod check;
mod client;
mod clock;
pub mod config;
pub mod consumer;
mod error;
pub mod fetch;
#[cfg(feature = "_fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group;
#[cfg(feature = "kafka")]
pub mod kafka;
mod log;
pub mod manual;
mod primitive;
pub mod producer;
pub mod queue;
mod record;
mod schedule;
mod segment;
pub mod serialization;
#[cfg(feature = "server")]
pub mod server;
mod share;
#[cfg(feature = "simulation")]
pub mod simulation;
mod store;
mod sync;
mod sys;
#[cfg(feature = "server")]
pub mod testing;
mod topic;
mod transaction;
pub mod typed;
mod types;

// What most programs use.
pub use broker::{Broker, ReadOnlyBroker};
#[doc(inline)]
pub use config::{
    Acks, AutoOffsetReset, BrokerConfig, CleanupPolicy, Compression, ConsumerConfig, Durability, IsolationLevel,
    ProducerConfig, TopicConfig,
};
#[doc(inline)]
pub use consumer::{Consumer, ConsumerRecord, ConsumerRecords, OffsetAndMetadata};
pub use error::{Error, ErrorKind, RecordError, Result};
#[doc(inline)]
pub use fetch::{FetchOptions, Fetched, Partition};
#[doc(inline)]
pub use producer::{Ack, PartitionWriter, Producer, ProducerRecord, RecordMetadata};
pub use store::Store;
pub use topic::MAX_PARTITIONS;
pub use types::{NO_TIMESTAMP, Offset, RecordPart, Timestamp, TopicPartition};

// The rest stands in the modules. Programs that name it here go on working.
#[doc(hidden)]
pub use admin::{
    BrokerStats, CheckpointReport, Compacted, CompactionStats, Cut, DamagedFile, DumpOptions, FailedCompaction,
    Finding, GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription, OffsetReset,
    PartitionRecovery, RecoveryReport, RepairOptions, RepairReport, RepairStep, Severity, SyncMethod, TopicDescription,
    Verification, dump, repair, verify,
};
#[doc(hidden)]
pub use config::{
    AssignmentStrategy, CloseOptions, GroupMembershipOperation, GroupProtocol, OnCorruption, ReadMode, StoreFullPolicy,
    TimestampType, TopicCompression, UnknownKey,
};
#[doc(hidden)]
pub use consumer::{
    AsyncCommitter, CommitAck, ConsumedRecord, ConsumerGroupMetadata, ConsumerInterceptor, ConsumerMetrics,
    ConsumerRecordsIter, CooperativeStickyAssignor, GroupMetrics, ListenerResult, MemberSubscription,
    OffsetAndTimestamp, PartitionAssignor, PartitionMetrics, RangeAssignor, Rebalance, RebalanceListener,
    RebalanceProtocol, RoundRobinAssignor, StickyAssignor, Timing,
};
#[doc(hidden)]
pub use fetch::{
    AbortedTransaction, AppendedBatch, BatchRecords, FetchFuture, Fetcher, FetcherFuture, Header, Headers, OffsetSpec,
    Record, RecordBatches, Records, RecordsIter, TimestampOffset,
};
#[doc(hidden)]
pub use producer::{
    OwnedRecord, Partitioner, ProducerInterceptor, ProducerStats, RoundRobinPartitioner, SendFuture, SentAll,
    TrySendError,
};

// Former names. They are types of their own because Rust ignores `deprecated` on a `use`.
#[doc(hidden)]
#[deprecated(note = "renamed to `thalweg::consumer::Waker`")]
pub type ConsumerWaker = consumer::Waker;
#[doc(hidden)]
#[deprecated(note = "renamed to `thalweg::fetch::Waker`")]
pub type FetchWaker = fetch::Waker;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

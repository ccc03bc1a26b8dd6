//! A persistent log engine with Kafka's semantics and file format, which gives you durable job queues and event logs in your own process.
//!
//! Choose it when one machine is enough, and you would rather not run a server for a queue. An acknowledged job or record survives a power loss, and
//! [every promise](manual::promises) has tests. The [`manual`] begins with a [tutorial](manual::tutorial).
//!
//! # Jobs
//!
//! A queue gives each job to one worker, and retries it if it fails. [Async workers](manual::queue) run on any runtime.
//!
//! ```rust,no_run
//! fn main() -> thalweg::Result<()> {
//!     let broker = thalweg::Broker::open("data")?; // recovers after a crash
//!     let mails = broker.queue("mails")?;
//!     mails.job("to: ann").push().wait()?; // on disk
//!     mails.work_until_empty(8, |job| println!("{}", job.text()))?; // return an error to retry
//!     broker.close()
//! }
//! ```
//!
//! # Events
//!
//! A topic keeps its records in order, and every consumer group reads all of them.
//!
//! ```rust,no_run
//! use std::time::Duration;
//! use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};
//!
//! fn main() -> thalweg::Result<()> {
//!     let broker = Broker::open("data")?;
//!     broker.create_topic_if_missing("orders", 4, TopicConfig::new())?;
//!     let producer = broker.producer(ProducerConfig::new())?;
//!     producer.send(ProducerRecord::new("orders", "two pears").key("alice"))?.wait()?; // on disk
//!
//!     let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
//!     let mut consumer = broker.consumer(config)?;
//!     consumer.subscribe(&["orders"])?;
//!     for record in &consumer.poll(Duration::from_secs(10))? {
//!         println!("{}: {}", record.offset(), record.text());
//!     }
//!     consumer.commit_sync()?; // the next run resumes here
//!     consumer.close()?;
//!     broker.close()
//! }
//! ```
//!
//! # Main types
//!
//! | type | task |
//! |---|---|
//! | [`Broker`] | opens a data directory, and creates queues, topics, producers and consumers |
//! | [`Queue`] | pushes jobs, and runs their workers |
//! | [`Producer`], [`Consumer`] | send and read the records of topics |
//! | [`typed::Queue`], [`typed::Producer`], [`typed::Consumer`] | do the same with your own types |
//! | [`Partition`] | reads by offset, without a group |
//! | [`Connection`], [`ReadOnlyBroker`] | use a directory that another process has open |
//!
//! # Limits
//!
//! - One process owns a directory. [Others](manual::processes) on that machine connect to it.
//! - There is no failover. A [continuous backup](manual::replica) survives the loss of the machine, except for the writes since
//!   its last upload, usually about a second.
//! - A job or record can be delivered twice after a crash.
//! - The crate is for 64-bit [Linux](manual::systems).
//!   The tests run on x86-64 Linux; smoke tests run with musl, in QEMU for ARM and in Wine, and none has run on real ARM, macOS or Windows.
//! - It is young, and has no production record yet. The programs and data of every [release](manual::upgrades) keep working.
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `gzip`, `lz4`, `snappy` | on | compression; batches in a disabled codec can be stored but not decoded |
//! | `zstd` | off | zstd compression; needs a C compiler |
//! | `serde` | off | JSON jobs and values: `json` on a queue, a producer or a consumer |
//! | `avro` | off | [Avro values](manual::avro): `AvroSerializer` and `AvroDeserializer`; adds about fifty dependencies |
//! | `async` | off | [`Consumer`] as a `Stream`; futures work without this feature |
//! | `cron` | off | [recurring jobs](manual::jobs#recurring-jobs) with cron expressions and time zones |
//! | `kafka` | off | clients for a Kafka [cluster](manual::cluster), and a mirror to one; needs a C compiler |
//! | `kafka-ssl` | off | TLS and SCRAM for `kafka`; needs OpenSSL |
//! | `server` | off | a [server](manual::server) for Kafka's clients, also for tests; needs a C compiler |
//! | `s3` | off | a [replica](manual::s3) in S3-compatible storage; needs a C compiler |
//! | `metrics` | off | [metrics](manual::metrics) for the recorder of the `metrics` crate |
//! | `simulation` | off | a disk with simulated power cuts and faults, a `TestBroker` with a manual clock, and a `MockConsumer`, for tests |

// Each module uses only the layers below it, which `tests/repository/layering.rs` checks. ARCHITECTURE.md has the map.

#[cfg(not(target_pointer_width = "64"))]
compile_error!("thalweg requires a 64-bit target: it maps log segments of up to 2 GiB each into the address space");

// Declared first, because rustdoc lists the methods of `Broker` in module order.
mod open;

pub mod admin;
mod assignor;
mod broker;
mod cap;
mod check;
mod client_types;
mod clock;
mod collections;
pub mod config;
pub mod consumer;
mod entries;
mod error;
pub mod fetch;
#[cfg(feature = "_fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod ipc;
mod ipc_broker;
mod jobs;
#[cfg(feature = "kafka")]
#[cfg_attr(not(test), allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "not simulated"))]
pub mod kafka;
mod log;
pub mod manual;
mod primitive;
pub mod producer;
pub mod queue;
mod random;
mod record;
pub mod replica;
mod schedule;
#[cfg(feature = "_scheduler")]
#[doc(hidden)]
pub mod scheduler;
#[cfg(test)]
mod search_size;
mod segment;
pub mod serialization;
#[cfg(feature = "server")]
#[cfg_attr(not(test), allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "not simulated"))]
pub mod server;
mod share;
#[cfg(feature = "simulation")]
pub mod simulation;
mod store;
mod sync;
mod sys;
#[cfg(feature = "server")]
#[cfg_attr(not(test), allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "not simulated"))]
pub mod testing;
mod topic;
mod transaction;
pub mod typed;
mod types;
mod wait;

// The items that most programs use.
pub use broker::{Broker, ReadOnlyBroker};
#[doc(inline)]
pub use config::{
    Acks, AutoOffsetReset, BrokerConfig, CleanupPolicy, Compression, ConnectionConfig, ConsumerConfig, Durability,
    IsolationLevel, ProducerConfig, TopicConfig,
};
#[doc(inline)]
pub use consumer::{Consumer, ConsumerRecord, ConsumerRecords, OffsetAndMetadata};
pub use error::{Error, ErrorKind, RecordError, Result};
#[doc(inline)]
pub use fetch::{FetchOptions, Fetched, Partition};
pub use ipc_broker::Connection;
#[doc(inline)]
pub use producer::{Ack, PartitionWriter, Producer, ProducerRecord, RecordMetadata};
#[doc(inline)]
pub use queue::{Delivery, Queue, QueueConfig};
pub use store::Store;
pub use topic::MAX_PARTITIONS;
pub use types::{IntoTimestamp, NO_TIMESTAMP, Offset, RecordPart, Timestamp, TopicPartition};

// These items are documented in their modules. The re-exports keep existing imports from the crate root working.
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

// Former names. They are type aliases because Rust ignores `deprecated` on a `use`.
#[doc(hidden)]
#[deprecated(note = "renamed to `thalweg::consumer::Waker`")]
pub type ConsumerWaker = consumer::Waker;
#[doc(hidden)]
#[deprecated(note = "renamed to `thalweg::fetch::Waker`")]
pub type FetchWaker = fetch::Waker;

#[cfg(all(doctest, feature = "serde"))]
#[doc = include_str!("../README.md")]
struct Readme;

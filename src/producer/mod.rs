//! Producing records: the [`Producer`], its acknowledgements, and partitioners.
//!
//! # Scheduled records
//!
//! `Producer::schedule_at` stores a record now, and appends it to its topic later.
//!
//! | event | result |
//! |---|---|
//! | The process dies or the power fails after `wait` has returned. | The record is still delivered when it is due, regardless of the durability mode of its topic. |
//! | The broker is closed at the due time. | The record is delivered after the next open. |
//! | The process crashes while it delivers records. | Up to 1000 of the latest records are delivered twice. |
//! | The disk is full, or `store.max.bytes` is reached. | Due records wait, in order, and count toward the backlog of a queue. New ones are rejected. A drained queue accepts due jobs regardless of `store.max.bytes`. |
//! | The topic was deleted. | The record is dropped, even if a new topic has the same name. |
//! | The record's topic, its partition, or its hour's partition of `__schedule` is missing, damaged or unreadable. | The record is delivered by the first open that finds them intact. Other records are not delayed. |
//! | The partition of `__consumer_offsets` with the schedule's progress is unavailable. | No record is delivered until an open can read it. Scheduling and cancelling fail with its error. |
//! | That partition fails while the broker runs. | Delivery stops after 1000 records, or at one whose own partition has failed too. Once the hour ends, a record that was due in an earlier hour is refused. |
//! | The wall clock is set forward. | All records that are due by the new time are delivered immediately. |
//! | The wall clock is set back. | Records wait until the clock reaches their due time. |
//!
//! `BrokerStats::schedule` counts delivered and lost records.
//!
//! - A record is stored twice: in its topic, and in the internal topic `__schedule` until the end of the hour in which it is due. A
//!   record that waits for more than ten days is rewritten every 256 hours.
//! - Memory use does not grow with the total number of scheduled records. Those due in the current hour take 16 bytes each, up to
//!   64 MiB. Counting a backlog takes up to 20 MiB more for them.
//! - A record that is delivered late still has its due time as its timestamp. Set the topic's `retention.ms` higher than the longest
//!   expected downtime. Queues keep their jobs regardless.
//! - You cannot cancel a record after its due time, even if it is still waiting for disk space.
//! - The group `__schedule` stores the progress. If that group is deleted and the process then crashes, the records of the last hour
//!   are delivered again. The group also records which topics were deleted while records were scheduled.

// `producer`, `transactions` and `schedule` hold the public methods of `Producer`, which dispatch to one of two
// backends:
//
// - `local` sends to a broker in this process. Its `mod.rs` describes the path of a record.
// - `transport` sends to a broker in another process, through the transport of `ipc` or that of a Kafka cluster.
//
// Both use `partitioner`, `interceptors` and `stats`, and report results through `ack` and `send_all`.

// Declared first, because rustdoc lists methods in module order.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod producer;

mod ack;
mod async_calls;
mod interceptors;
mod ipc;
mod local;
mod partition_writer;
mod partitioner;
mod record_limits;
mod schedule;
mod send_all;
mod send_future;
mod stats;
mod transactions;
mod transport;

pub use self::ack::Ack;
#[cfg(feature = "kafka")]
pub(crate) use self::ack::DeliveryReport;
pub(crate) use self::ipc::calls;
pub use self::partition_writer::PartitionWriter;
pub use self::producer::{Producer, TrySendError};
#[cfg(feature = "kafka")]
pub(crate) use self::record_limits::buffer_bytes_max;
pub use self::send_all::SentAll;
pub use self::send_future::SendFuture;
pub use self::stats::ProducerStats;
#[cfg(feature = "kafka")]
pub(crate) use self::transactions::TxnOperation;
#[cfg(feature = "kafka")]
pub(crate) use self::transport::{PartitionCount, ProducerTransport};
pub use crate::client_types::{
    IntoHeaderValue, OwnedRecord, Partitioner, ProducerInterceptor, ProducerRecord, RecordMetadata,
    RoundRobinPartitioner,
};
pub use crate::schedule::{ScheduleAck, ScheduledId};

//! Producing records: the [`Producer`], its acknowledgements, and partitioners.

// The producer: records go into one open batch per partition and from there, on the sender's own thread, into the log.
//
// - `ProducerRecord` is what an application sends; its bytes are copied once, into the batch.
// - `sending` is the way of a record into a batch: `topic_queues` finds the queues of its topic, `partitioner` chooses
//   the partition as Kafka does.
// - `accumulator` holds the batches of a partition and writes them when they are full, have lingered, or are waited for;
//   `memory` bounds what they take.
// - `Ack` tells what became of a record, `callbacks` tell it in order.

// First, because rustdoc shows methods in the order of these lines.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod producer;

mod ack;
#[cfg(feature = "kafka")]
mod cluster;
mod interceptors;
mod local;
mod partition_writer;
mod partitioner;
mod schedule;
mod send_all;
mod send_future;
mod stats;
mod transactions;

pub use self::ack::Ack;
#[cfg(feature = "kafka")]
pub(crate) use self::ack::Delivery;
#[cfg(feature = "kafka")]
pub(crate) use self::cluster::{PartitionCount, Writer};
pub use self::partition_writer::PartitionWriter;
pub use self::producer::{Producer, TrySendError};
pub use self::send_all::SentAll;
pub use self::send_future::SendFuture;
pub use self::stats::ProducerStats;
#[cfg(feature = "kafka")]
pub(crate) use self::transactions::Step;
pub use crate::client::{
    OwnedRecord, Partitioner, ProducerInterceptor, ProducerRecord, RecordMetadata, RoundRobinPartitioner,
};
pub use crate::schedule::{ScheduleAck, ScheduledId};

//! Producing records: the [`Producer`], its acknowledgements, and partitioners.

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
pub use self::send_all::SentAll;
pub use self::send_future::SendFuture;
pub use self::stats::ProducerStats;
#[cfg(feature = "kafka")]
pub(crate) use self::transactions::TxnOperation;
#[cfg(feature = "kafka")]
pub(crate) use self::transport::{PartitionCount, ProducerTransport};
pub use crate::client_types::{
    OwnedRecord, Partitioner, ProducerInterceptor, ProducerRecord, RecordMetadata, RoundRobinPartitioner,
};
pub use crate::schedule::{ScheduleAck, ScheduledId};

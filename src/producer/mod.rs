//! Producing records: the [`Producer`], its acknowledgements, and partitioners.

// `producer`, `transactions` and `schedule` hold the public methods of `Producer`, which dispatch to one of two
// backends:
//
// - `local` sends to a broker in this process. Its `mod.rs` describes the path of a record.
// - `remote` sends to a broker in another process, through a transport: that of `socket`, or that of a Kafka cluster.
//
// Both use `partitioner`, `interceptors` and `stats`, and report results through `ack` and `send_all`.

// Declared first, because rustdoc lists methods in module order.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod producer;

mod ack;
mod interceptors;
mod local;
mod partition_writer;
mod partitioner;
mod record_limits;
mod remote;
mod schedule;
mod send_all;
mod send_future;
mod socket;
mod stats;
mod transactions;

pub use self::ack::Ack;
#[cfg(feature = "kafka")]
pub(crate) use self::ack::DeliveryReport;
pub use self::partition_writer::PartitionWriter;
pub use self::producer::{Producer, TrySendError};
#[cfg(feature = "kafka")]
pub(crate) use self::remote::{PartitionCount, ProducerTransport};
pub use self::send_all::SentAll;
pub use self::send_future::SendFuture;
pub(crate) use self::socket::calls;
pub use self::stats::ProducerStats;
#[cfg(feature = "kafka")]
pub(crate) use self::transactions::TxnOperation;
pub use crate::client::{
    OwnedRecord, Partitioner, ProducerInterceptor, ProducerRecord, RecordMetadata, RoundRobinPartitioner,
};
pub use crate::schedule::{ScheduleAck, ScheduledId};

//! Consuming records, as a group member or from chosen partitions: the [`Consumer`], its poll results, rebalance listeners and
//! partition assignors.

// The consumer reads the partitions that the application or its group assigned to it, and commits its progress.
//
// - `consumer`, `commits`, `lookups`, `metrics` and `stream` hold the public methods of `Consumer`. They validate
//   arguments and dispatch to a backend. `records` has the result of a poll, which borrows nothing from the consumer.
// - `local` is the backend for a broker in this process, and `cluster` the one for a Kafka cluster.
// - Both backends use the rest: `auto_commit` schedules automatic commits, `pending_commits` tracks asynchronous
//   commits, `notify` calls the application's listeners and callbacks, and `mode` and `group_errors` have their common
//   errors.

// Declared first, because rustdoc lists methods in module order.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod consumer;

mod async_committer;
mod auto_commit;
mod catch_up;
#[cfg(feature = "kafka")]
mod cluster;
mod commit_ack;
mod commits;
mod group_errors;
mod group_metrics;
mod interceptors;
mod local;
mod lookups;
mod metrics;
#[cfg(feature = "simulation")]
mod mock_script;
mod mode;
mod notify;
mod pending_commits;
mod rebalance;
mod records;
mod stream;

pub use self::async_committer::AsyncCommitter;
pub use self::commit_ack::CommitAck;
pub use self::consumer::Consumer;
pub use self::group_metrics::{GroupMetrics, Timing};
pub use self::lookups::OffsetAndTimestamp;
pub use self::metrics::{ConsumerMetrics, PartitionMetrics};
pub use self::rebalance::{ListenerResult, Rebalance, RebalanceListener};
pub use self::records::{ConsumerRecord, ConsumerRecords, ConsumerRecordsIter};
pub use crate::assignor::{CooperativeStickyAssignor, RangeAssignor, RoundRobinAssignor, StickyAssignor};
pub use crate::client_types::{
    ConsumerGroupMetadata, ConsumerInterceptor, MemberSubscription, OffsetAndMetadata, PartitionAssignor,
    RebalanceProtocol,
};
pub use crate::types::ConsumedRecord;
pub use crate::wait::Waker;
#[cfg(feature = "kafka")]
pub(crate) use cluster::{ClientEvent, CommitValidityCheck, ConsumerTransport, LateOffsets, ReceivedRecord};
#[cfg(feature = "simulation")]
pub(crate) use mock_script::MockScript;

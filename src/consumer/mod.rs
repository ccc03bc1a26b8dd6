//! Consuming records, as a group member or from chosen partitions: the [`Consumer`], its poll results, rebalance listeners and
//! partition assignors.

// The consumer: reads the partitions that it was assigned or that its group gave it, and commits how far it has come.
//
// - `Consumer` is what an application polls, `ConsumerRecords` what a poll returns. They borrow nothing from it.
// - `consumer`, `close`, `commits`, `lookups`, `membership`, `metrics`, `pause`, `position`, `seek`, `stream` and `wakeup` have
//   the public calls with their documentation. They check arguments and pass the call on to one of two sides.
// - `local` is the side of a broker in this process, `remote` that of a cluster.
// - Both sides use the rest: `auto_commit` times automatic commits, `sent_commits` keeps what nobody has waited for, `telling`
//   calls the application, and `mode` and `refusals` have the errors that they share.

// First, because rustdoc shows methods in the order of these lines.
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod consumer;

mod async_committer;
mod auto_commit;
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
pub use crate::client::{
    ConsumerGroupMetadata, ConsumerInterceptor, MemberSubscription, OffsetAndMetadata, PartitionAssignor,
    RebalanceProtocol,
};
pub use crate::types::ConsumedRecord;
pub use crate::wait::Waker;
#[cfg(feature = "kafka")]
pub(crate) use cluster::{Reader, Received, StillValid, Taken};
#[cfg(feature = "simulation")]
pub(crate) use mock_script::Script;

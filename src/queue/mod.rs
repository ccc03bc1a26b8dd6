//! Job queues with retries and dead-letter topics.
//!
//! Each record goes to one worker, and is acknowledged individually. A failed record is retried, and moves to a
//! dead-letter topic if it keeps failing. [`manual::queue`](crate::manual::queue) starts with an example, and
//! [`manual::jobs`](crate::manual::jobs) covers status, cancellation, unique and recurring jobs.
//!
//! - [`Queue`] is the simplest interface. [`Broker::queue`](crate::Broker::queue) opens one.
//! - [`Deliveries`] serves a pool of workers from any topics.
//! - [`ShareConsumer`] is Kafka's share consumer.
//! - [`JobBrowser`] counts and lists jobs for a dashboard.

mod async_workers;
mod browser;
mod builder;
pub(crate) mod calls;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "clusters are not simulated")]
mod cluster;
mod control;
mod dead_letters;
mod deliveries;
mod delivery;
mod end;
mod gate;
mod ipc;
mod job_record;
mod local;
mod peek;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod queue;
#[cfg(feature = "cron")]
mod recurring;
mod redrive;
mod share_consumer;
mod signal;
mod source;
mod yielding;

pub use crate::config::{AcknowledgementMode, AcquireMode, ShareConsumerConfig, ShareOrder, ShareTopicOrder};
pub use crate::jobs::{JobCompletion, JobId, JobStatus, PushAck, Pushed};
#[cfg(feature = "cron")]
pub use crate::jobs::{MissedRuns, Recurrence, RecurringJob};
pub use crate::share::{
    Priority, ShareAck, ShareGroupDescription, ShareMemberDescription, SharePartitionDescription,
    ShareRecordDescription, ShareRecordState, ShareTopicSummary,
};
pub use async_workers::AsyncWorkers;
pub use browser::{BrowsedJob, JobBrowser, JobPage, JobPosition, JobState, QueueSummary};
pub use builder::JobBuilder;
#[cfg(feature = "kafka")]
pub(crate) use cluster::{
    Backlog, Boundary, ClusterQueue, ClusterQueueSettings, Commit, FetchEvent, Fetcher, GroupEvent, GroupMember,
    PartitionId, PortableJob, QueueTopics, QueueTransport, ShareClient, SharedRecord, TopicInfo, cluster_error,
    delayed_record, is_retry_header, start_record_of_empty_queue,
};
pub use control::JobInfo;
pub use dead_letters::{DeadLetter, Redriven};
pub use deliveries::Deliveries;
pub use delivery::Delivery;
pub use end::{End, IntoEnd};
pub(crate) use ipc::{LentJobs, WorkerProcesses};
pub use job_record::JobRecord;
#[cfg(feature = "kafka")]
pub(crate) use job_record::owned_headers;
pub use queue::{Queue, QueueConfig};
pub use share_consumer::{AcknowledgeType, ShareConsumer};
pub use signal::StopCause;

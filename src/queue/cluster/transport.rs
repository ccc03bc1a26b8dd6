//! The operations that a queue needs from a Kafka client library.
//!
//! An error that is not retriable ends the workers, so it must be one that only an operator can fix.

use std::fmt;
use std::time::Duration;

use super::topics::QueueTopics;
use crate::config::{IsolationLevel, ProducerConfig, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::Producer;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, TopicPartition};
use crate::wait::{Deadlines, Waiter};

pub(crate) fn cluster_error(reason: impl Into<String>, is_retriable: bool) -> Error {
    Error::new(ErrorKind::Cluster { reason: reason.into(), is_retriable })
}

/// The end of the message of an error that a missing permission has caused.
pub(crate) const PERMISSION_ADVICE: &str = "; grant the permissions that the manual lists for queues";

pub(super) fn is_denied(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Cluster { reason, .. } if reason.ends_with(PERMISSION_ADVICE))
}

/// A connection to a cluster.
pub(crate) trait QueueTransport: fmt::Debug + Send + Sync {
    /// Describes a topic. Fails with `UnknownTopicOrPartition` if it does not exist.
    fn describe(&self, topic: &str) -> Result<TopicInfo>;

    /// Returns the size limit, the retention and the cleanup policy of a topic.
    fn topic_config(&self, topic: &str) -> Result<TopicConfig>;

    /// Creates the retry topic and the state topic, unless they exist. Returns whether it has created the former.
    fn create_own_topics(&self, topics: &QueueTopics) -> Result<bool>;

    /// Raises the partition count of a topic to `count`.
    fn add_partitions(&self, topic: &str, count: i32) -> Result<()>;

    /// Creates the dead-letter topic of `queue`, unless it exists.
    fn create_dead_letter_topic(&self, queue: &str, topic: &str) -> Result<()>;

    fn list_offsets(&self, partitions: &[TopicPartition], boundary: Boundary) -> Result<Vec<Offset>>;

    /// Deletes the records of each partition below its offset. After an error, any of the deletions may have happened.
    fn delete_records(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()>;

    /// Joins the group of the workers, with a subscription to the jobs and the retries. Its events wake `waiter`.
    fn join(&self, topics: &QueueTopics, waiter: &Arc<Waiter>) -> Result<Box<dyn GroupMember>>;

    /// Creates a fetcher whose events wake `waiter`. A request waits up to `max_wait`, which delays partitions that start meanwhile.
    fn fetcher(
        &self,
        group: &str,
        isolation: IsolationLevel,
        max_wait: Duration,
        waiter: &Arc<Waiter>,
    ) -> Result<Box<dyn Fetcher>>;

    /// Returns the lock duration of the share group `queue`, or `None` if release `58814e4d` cannot have used that group.
    fn share_lock_duration(&self, queue: &str) -> Result<Option<Duration>>;

    /// Creates a member of the share group `queue` that subscribes to the topic `queue`.
    fn join_share_group(&self, queue: &str) -> Result<Box<dyn ShareClient>>;

    /// Creates a producer that keeps working after the connection was closed.
    fn producer(&self, config: ProducerConfig, is_compressed: bool) -> Result<Producer>;

    fn spawn(&self, run: Box<dyn FnOnce() + Send>) -> Result<()>;

    fn deadlines(&self) -> &Deadlines;

    /// Fails if the connection has been closed.
    fn check_open(&self) -> Result<()>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicInfo {
    /// A hash of the topic's name and id.
    pub(crate) tag: u64,
    pub(crate) partitions: i32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Boundary {
    Start,
    /// The start of the first open transaction, or else the end.
    LastStable,
    /// The high watermark.
    End,
}

/// A committed offset and its metadata.
pub(crate) type Commit = (Offset, String);

/// A member of a consumer group that fetches nothing. Dropping it leaves the group, and can block.
pub(crate) trait GroupMember: Send {
    /// Returns the next event without waiting.
    fn poll(&mut self) -> Result<Option<GroupEvent>>;

    /// Lets the rebalance continue after [`GroupEvent::Revoked`].
    fn confirm_revocation(&mut self);

    /// Commits, and waits a limited time for the response. After an error, any of the commits may have been stored.
    fn commit(&mut self, commits: &[(TopicPartition, Commit)]) -> Result<()>;
}

#[derive(Debug)]
pub(crate) enum GroupEvent {
    Assigned(Vec<TopicPartition>),
    /// The member must give up all partitions. It can still commit, unless the group has expelled it.
    Revoked,
}

/// A reader of partitions, each with a bounded buffer of its own.
pub(crate) trait Fetcher: Send {
    /// Reads `partition` from `offset` on, and discards its earlier events.
    fn start(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()>;

    fn stop(&mut self, partition: &TopicPartition);

    /// Returns the next event of a partition without waiting.
    fn poll(&mut self, partition: &TopicPartition) -> Result<Option<FetchEvent>>;

    /// Handles the events that belong to no partition. They pile up unless this is called regularly.
    fn check_connection(&mut self) -> Result<()>;

    /// Returns whether `check_connection` has found all brokers down since the last call.
    fn take_outage(&mut self) -> bool;

    /// Returns the group's commits.
    fn committed(&mut self, partitions: &[TopicPartition]) -> Result<Vec<Option<Commit>>>;
}

#[derive(Debug)]
pub(crate) enum FetchEvent {
    Record(ConsumedRecord),
    /// The partition has no further record for now.
    End,
    /// The position is not in the log. The partition must be started again.
    OutOfRange,
    /// The next batch cannot be decoded. The partition must be started again, or its records would be skipped.
    Corrupt(String),
}

/// A record, or only its position and the reason why it cannot be decoded.
pub(crate) type SharedRecord = (ConsumedRecord, Option<String>);

/// A share consumer. Dropping it leaves the group, and releases the records that it has not accepted.
pub(crate) trait ShareClient {
    /// Waits up to `timeout` for records. Returns `None` after an error that passes by itself.
    fn poll(&mut self, timeout: Duration) -> Result<Option<Vec<SharedRecord>>>;

    /// Accepts all records of the last poll, and waits for the response.
    fn accept_all(&mut self) -> Result<()>;
}

//! The public `Consumer`, which dispatches to a local broker or a Kafka cluster.

use std::fmt;
use std::time::Duration;

use super::catch_up::CatchUp;
#[cfg(feature = "kafka")]
use super::cluster::ClusterConsumer;
use super::local::LocalConsumer;
use super::rebalance::RebalanceListener;
use super::records::ConsumerRecords;
use crate::broker::Broker;
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata, TopicPattern};
use crate::collections::SharedSort;
#[cfg(doc)]
use crate::config::GroupProtocol;
use crate::config::{AutoOffsetReset, CloseOptions, ConsumerConfig};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::topic::check_topic_name;
use crate::types::{Offset, TopicPartition};
use crate::wait::Waker;

/// Reads records, and commits its progress for its group. [`Broker::consumer`] creates a consumer.
///
/// Each partition has three offsets that matter to a consumer:
///
/// - The *position* is the offset that the next poll reads. Polls and seeks change it, and it is kept in memory.
/// - The *committed offset* is the offset of the last processed record plus one. It survives a restart.
/// - The *end* is the offset up to which the partition can be read.
///
/// Delivery is at least once. After a restart, records that were returned but not committed are delivered again.
///
/// One thread uses a consumer at a time. Dropping the consumer leaves the group. Call [`close`](Consumer::close) instead to see
/// errors.
///
/// # Where a consumer resumes
///
/// `auto.offset.reset` applies to records that existed before the group. If a partition is added while the group is subscribed to its
/// topic, by name or by pattern, the group reads it from the start. With `auto.offset.reset=none` this is an error instead.
///
/// The broker remembers a subscription while it is open and the group has members or offsets. It also stores which new partitions
/// the group has not read yet, so their records are not skipped after a restart. With `latest`, partitions that are added at any
/// other time are read from the end. Use `earliest` if you need their records.
///
/// A consumer can lose a partition and regain it, through `assign`, `unsubscribe` or a rebalance. It then resumes as follows:
///
/// | committed offset | `auto.offset.reset` | the consumer resumes |
/// |---|---|---|
/// | exists | any | at that offset; records that were read but not committed are redelivered |
/// | none | `latest` | at its previous position |
/// | none | `by_duration` | at its previous position, or at the configured time if that is earlier |
/// | none | `earliest` | at the log start |
/// | none | `none` | where the application seeks to; until then `poll` fails |
///
/// # Recreated topics
///
/// A recreated topic is a different topic. Its offsets start at 0. Commits and seeks with offsets of the old topic fail with
/// `InconsistentTopicId`. So does `commit_sync` after a poll that returned records of the old
/// topic. The next `poll` switches to the new topic, and the next commit includes the other partitions. Automatic commits skip the
/// old topic.
///
/// # Differences from Kafka
///
/// - A new group does not wait for more members. `group.initial.rebalance.delay.ms` is 0 instead of 3000, because a rebalance within
///   one process is cheap.
/// - Members learn of a rebalance immediately, not at their next heartbeat.
/// - A partition that is added after a group has subscribed is read from the start. Kafka's consumers start at its end when it is
///   assigned, and miss the earlier records.
/// - Paused partitions stay paused through a rebalance if the consumer keeps or regains them.
/// - A commit after `seek_to_beginning` or `seek_to_end` commits the new position. Kafka commits nothing until the next poll.
/// - If offsets are committed for a group without members, their retention time counts from that commit.
/// - With `group.protocol=consumer`, offsets age from the time when the last member left. In Kafka they age from their commit, so a
///   group that has been idle for long can lose its offsets in a restart.
/// - `Consumer::assign` triggers an automatic commit of the previous partitions.
/// - A consumer that regains a partition without a committed offset resumes at its previous position, even with `latest`.
/// - After the [wall clock jumps](crate::manual::engine#when-the-clock-is-set), expiry pauses for a day.
pub struct Consumer {
    pub(super) backend: ConsumerBackend,
    pub(super) catch_up: CatchUp,
}

/// The implementation behind a [`Consumer`]: a client of an in-process broker or of a Kafka cluster.
#[cfg_attr(
    feature = "kafka",
    expect(clippy::large_enum_variant, reason = "boxing the common, local variant would add an indirection")
)]
pub(super) enum ConsumerBackend {
    /// A broker in this process.
    Local(LocalConsumer),
    /// A Kafka cluster.
    #[cfg(feature = "kafka")]
    Cluster(Box<ClusterConsumer>),
}

/// Calls a method on whichever backend the consumer has.
macro_rules! dispatch {
    ($backend:expr, $method:ident($($argument:expr),*)) => {
        match $backend {
            $crate::consumer::consumer::ConsumerBackend::Local(consumer) => consumer.$method($($argument),*),
            #[cfg(feature = "kafka")]
            $crate::consumer::consumer::ConsumerBackend::Cluster(consumer) => consumer.$method($($argument),*),
        }
    };
}
pub(super) use dispatch;

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        dispatch!(&self.backend, fmt(f))
    }
}

impl Broker {
    /// Creates a consumer.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](ErrorKind::InvalidConfig), [`InvalidGroupId`](ErrorKind::InvalidGroupId), and
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for settings that contradict each other.
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer> {
        config.check()?;
        self.engine().check_open()?;
        Ok(Consumer::new(ConsumerBackend::Local(LocalConsumer::new(Arc::clone(self.engine()), config))))
    }
}

impl Consumer {
    pub(super) fn new(backend: ConsumerBackend) -> Self {
        Consumer { backend, catch_up: CatchUp::default() }
    }

    /// Subscribes to these topics as a member of the group, replacing the previous subscription.
    ///
    /// The subscription takes effect at the next poll. The group assigns the partitions to its members, and rebalances when
    /// members or partitions change. A missing topic is logged, and is read once it exists. An empty list
    /// [unsubscribes](Consumer::unsubscribe).
    ///
    /// # Errors
    ///
    /// - [`InvalidGroupId`](ErrorKind::InvalidGroupId) without a `group.id`.
    /// - [`IllegalState`](ErrorKind::IllegalState) while partitions are assigned manually.
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) for an empty name.
    /// - [`InvalidTopic`](ErrorKind::InvalidTopic) if all names are invalid. If only some are, the next [`poll`](Consumer::poll)
    ///   reports them.
    /// - [`Closed`](ErrorKind::Closed) if the broker is closed.
    pub fn subscribe<S: AsRef<str>>(&mut self, topics: &[S]) -> Result<()> {
        self.subscribe_with(topics, ())
    }

    /// Subscribes like [`subscribe`](Consumer::subscribe), with a listener that is notified when partitions are assigned or
    /// revoked.
    ///
    /// # Errors
    ///
    /// The same as [`subscribe`](Consumer::subscribe).
    pub fn subscribe_with<S: AsRef<str>>(
        &mut self,
        topics: &[S],
        listener: impl RebalanceListener + 'static,
    ) -> Result<()> {
        self.subscribe_to_names(topics.iter().map(|topic| topic.as_ref().into()).collect(), Box::new(listener))
    }

    fn subscribe_to_names(&mut self, mut names: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        dispatch!(&self.backend, group())?;
        if names.is_empty() {
            return self.unsubscribe();
        }
        if names.iter().any(|name| name.trim().is_empty()) {
            return Err(Error::illegal_argument("cannot subscribe to a topic with an empty name"));
        }
        names.shared_sort();
        names.dedup();
        // Fail here only if all topic names are invalid. If at least one is valid, the subscription succeeds and the
        // first poll returns the error for an invalid name. Existing applications depend on this behaviour.
        names.iter().map(|name| check_topic_name(name)).reduce(Result::or).unwrap_or(Ok(()))?;
        dispatch!(&mut self.backend, subscribe(names, listener))
    }

    /// Subscribes like [`subscribe_with`](Consumer::subscribe_with) to all topics whose whole name matches a regular expression.
    ///
    /// This includes topics that are created later. Internal topics match only if
    /// [`exclude_internal_topics`](ConsumerConfig::exclude_internal_topics) is off. Pass `()` if you need no listener.
    ///
    /// The pattern uses the syntax of the `regex` crate, which has no look-around and no backreferences.
    ///
    /// # Errors
    ///
    /// The errors of [`subscribe`](Consumer::subscribe), and [`IllegalArgument`](ErrorKind::IllegalArgument) for an empty or
    /// invalid pattern.
    pub fn subscribe_pattern(&mut self, pattern: &str, listener: impl RebalanceListener + 'static) -> Result<()> {
        let pattern = compile_pattern(pattern)?;
        dispatch!(&mut self.backend, subscribe_pattern(pattern, Box::new(listener)))
    }

    /// Subscribes like [`subscribe_pattern`](Consumer::subscribe_pattern), but the group matches the topic names instead of each
    /// consumer.
    ///
    /// The group matches them once for all members with the same pattern. The call requires [`GroupProtocol::Consumer`]. Internal
    /// topics never match.
    ///
    /// This corresponds to Kafka's `SubscriptionPattern` (KIP-848).
    ///
    /// # Errors
    ///
    /// The errors of [`subscribe_pattern`](Consumer::subscribe_pattern), and [`IllegalState`](ErrorKind::IllegalState) with the
    /// classic protocol.
    pub fn subscribe_group_pattern(&mut self, pattern: &str, listener: impl RebalanceListener + 'static) -> Result<()> {
        dispatch!(&mut self.backend, subscribe_group_pattern(pattern, Box::new(listener)))
    }

    /// Assigns exactly these partitions to the consumer, replacing the previous assignment. The consumer does not join a group.
    ///
    /// It can still commit if it has a `group.id`. Two consumers that commit this way need different group ids. An empty list
    /// [unsubscribes](Consumer::unsubscribe).
    ///
    /// If automatic commits are on, the call commits the positions of the previous partitions. A partition that is assigned again
    /// resumes at its committed offset. If it has none, [`auto_offset_reset`](ConsumerConfig::auto_offset_reset) decides, but
    /// never moves the consumer past its previous position. Records that arrived in between are therefore read.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) while the consumer is subscribed to topics.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if a partition does not exist.
    pub fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        dispatch!(&mut self.backend, assign(partitions))
    }

    /// Returns the currently assigned partitions, sorted. After `subscribe`, the list is empty until the first poll.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        dispatch!(&self.backend, assignment())
    }

    /// Waits up to `timeout` for records, and returns at most `max.poll.records` of them.
    ///
    /// The call returns as soon as records are available. It returns no records when the timeout expires, and a zero timeout
    /// checks once. It also returns early without records after it has skipped batches without application records, such as
    /// transaction markers.
    ///
    /// If an automatic commit is due, the call commits the records that earlier polls returned.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) without a subscription or assignment.
    /// - [`InvalidTopic`](ErrorKind::InvalidTopic) if a subscribed name is invalid. It is reported once, and again after topics
    ///   are created or deleted.
    /// - [`CallbackFailed`](ErrorKind::CallbackFailed) if the listener or an assignor failed.
    /// - [`GroupMaxSizeReached`](ErrorKind::GroupMaxSizeReached) if the group is full.
    /// - [`InconsistentGroupProtocol`](ErrorKind::InconsistentGroupProtocol) if the members have no assignor in common.
    /// - [`InvalidSessionTimeout`](ErrorKind::InvalidSessionTimeout) if the broker does not allow the session timeout.
    /// - [`FencedInstanceId`](ErrorKind::FencedInstanceId) if a newer consumer has the same `group.instance.id`.
    /// - [`UnreleasedInstanceId`](ErrorKind::UnreleasedInstanceId) or [`UnsupportedAssignor`](ErrorKind::UnsupportedAssignor)
    ///   with [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer).
    /// - [`NoOffsetForPartition`](ErrorKind::NoOffsetForPartition), [`OffsetOutOfRange`](ErrorKind::OffsetOutOfRange) or
    ///   [`LogTruncation`](ErrorKind::LogTruncation) if the reset policy is `None`.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if a manually assigned partition was deleted.
    /// - [`CorruptRecord`](ErrorKind::CorruptRecord) at a corrupt batch. Every poll fails until you seek past it.
    /// - [`Wakeup`](ErrorKind::Wakeup) or [`Closed`](ErrorKind::Closed).
    ///
    /// The records before an error are returned first.
    pub fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        dispatch!(&mut self.backend, poll(timeout))
    }

    /// Returns the offset at which the next `poll` reads. The next record has this offset or a higher one.
    ///
    /// If the position is not known yet, the call looks up the group's committed offset. If there is none,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    /// - [`NoOffsetForPartition`](ErrorKind::NoOffsetForPartition) or [`LogTruncation`](ErrorKind::LogTruncation) if the reset
    ///   policy is `None`.
    /// - [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if the topic was deleted and recreated since the last poll.
    /// - [`Wakeup`](ErrorKind::Wakeup), or the error from reading the partition or the group's records.
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        dispatch!(&mut self.backend, position(partition))
    }

    /// Returns the number of records between the position and the readable end of the partition.
    ///
    /// The result is `None` while the position is unknown. The call does not look up the position. It does not block on
    /// a local broker, but on a cluster it requests the end offset.
    ///
    /// At [`ReadCommitted`](crate::IsolationLevel::ReadCommitted), polls may skip some of the counted records.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    pub fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        dispatch!(&self.backend, current_lag(partition))
    }

    /// Sets the offset at which the next poll reads `partition`. Seeking commits nothing.
    ///
    /// You can pass a plain offset, a [committed](Consumer::committed) offset, one of a poll's
    /// [next offsets](crate::ConsumerRecords::next_offsets), or an offset [found by time](Consumer::offsets_for_times). The next
    /// poll checks whether the offset exists.
    ///
    /// An [`OffsetAndMetadata`] can carry the leader epoch of the preceding record. If a crash has since lost that record, the
    /// next poll resumes at the first offset that changed. If the log does not know the epoch,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides. If that policy is `None`, the poll fails with
    /// [`LogTruncation`](crate::ErrorKind::LogTruncation) instead.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// # let producer = broker.producer(ProducerConfig::new())?;
    /// # (0..5).try_for_each(|_| producer.send(ProducerRecord::new("orders", "a pear"))?.wait().map(drop))?;
    /// let partition = TopicPartition::new("orders", 0);
    /// let mut consumer = broker.consumer(ConsumerConfig::new())?;
    /// consumer.assign(&[partition.clone()])?;
    /// consumer.seek(&partition, 3)?;
    /// let records = consumer.poll(Duration::from_secs(1))?;
    /// assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [3, 4]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if the partition is not assigned.
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a negative offset.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) for an offset from an earlier topic with the same name.
    ///   Any offset fails this way if the topic was deleted and recreated since the last poll. Poll first in that case.
    pub fn seek(&mut self, partition: &TopicPartition, to: impl Into<OffsetAndMetadata>) -> Result<()> {
        let to = to.into();
        if to.offset() < 0 {
            return Err(Error::illegal_argument(format!("cannot seek to offset {}: it is negative", to.offset())));
        }
        dispatch!(&mut self.backend, seek(partition, to))
    }

    /// Seeks to the log start of these partitions, or of all assigned partitions if the list is empty.
    ///
    /// The log start is looked up when the position is next needed, not during this call.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if a partition is not assigned.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if a topic was deleted and recreated since the last poll.
    ///   Poll first in that case.
    ///
    /// No position changes after an error.
    pub fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset_positions(partitions, AutoOffsetReset::Earliest)
    }

    /// Seeks to the end of these partitions, or of all assigned partitions if the list is empty.
    ///
    /// The end is looked up at the next call of [`poll`](Consumer::poll) or [`position`](Consumer::position). Records that are
    /// sent before then are skipped.
    ///
    /// # Errors
    ///
    /// The same as [`seek_to_beginning`](Consumer::seek_to_beginning).
    pub fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset_positions(partitions, AutoOffsetReset::Latest)
    }

    /// Requests an offset reset for `partitions`, or for the whole assignment if there are none.
    fn reset_positions(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        let partitions = if partitions.is_empty() { &self.assignment() } else { partitions };
        dispatch!(&mut self.backend, reset_positions(partitions, to))
    }

    /// Stops polls from returning records of these partitions until they are [resumed](Consumer::resume).
    ///
    /// The partitions stay assigned, and their fetched records are kept. Use this when your application cannot take more records.
    /// It can then keep polling, and so stays in its group.
    ///
    /// A partition stays paused if the consumer keeps it in a rebalance. It is no longer paused if it returns after it was lost
    /// or assigned to another member, or if its topic was deleted and recreated.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if a partition is not assigned.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if a topic was deleted and recreated since the last poll.
    ///   Poll first in that case.
    ///
    /// Nothing changes after an error.
    pub fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        dispatch!(&mut self.backend, set_paused(partitions, true))
    }

    /// Resumes paused partitions. Polls continue at their positions.
    ///
    /// # Errors
    ///
    /// The same as [`pause`](Consumer::pause).
    pub fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        dispatch!(&mut self.backend, set_paused(partitions, false))
    }

    /// Returns the paused partitions, sorted.
    pub fn paused(&self) -> Vec<TopicPartition> {
        dispatch!(&self.backend, paused())
    }

    /// Triggers a rebalance at the next poll. `reason` is logged.
    ///
    /// Use this if your assignor depends on something that has changed without the group's knowledge. The call does nothing
    /// during a rebalance. It also does nothing with [`GroupProtocol::Consumer`], where the coordinator decides when to
    /// rebalance.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) without a subscription.
    pub fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        dispatch!(&mut self.backend, enforce_rebalance(reason))
    }

    /// Returns the consumer's current identity in its group.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](crate::ErrorKind::InvalidGroupId) without a `group.id`.
    pub fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        dispatch!(&self.backend, group_metadata())
    }

    /// Returns a waker that interrupts the consumer from another thread, for example to stop a poll loop on Ctrl-C.
    ///
    /// It interrupts [`poll`](Consumer::poll), [`commit_sync`](Consumer::commit_sync), lookups of offsets and topics, and
    /// [`position`](Consumer::position) if that needs a lookup. An interrupted commit still completes. The waker does not
    /// interrupt [`close`](Consumer::close).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, ConsumerConfig, ErrorKind, TopicConfig};
    /// # fn on_ctrl_c(stop: impl Fn() + Send + 'static) { stop() }
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.subscribe(&["orders"])?;
    /// let waker = consumer.waker();
    /// on_ctrl_c(move || waker.wake()); // from a signal crate that runs handlers on a thread
    /// loop {
    ///     match consumer.poll(Duration::from_secs(60)) {
    ///         Ok(records) => records.iter().for_each(|record| println!("{record:?}")),
    ///         Err(error) if *error.kind() == ErrorKind::Wakeup => break,
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// consumer.close() // commits what was processed, and leaves the group immediately
    /// # }
    /// ```
    pub fn waker(&self) -> Waker {
        dispatch!(&self.backend, waker())
    }

    /// Leaves the group, and clears the subscription and the assignment.
    ///
    /// The call commits nothing, even with automatic commits or manually assigned partitions. The listener is notified that the
    /// partitions are revoked, which is the last chance to commit.
    ///
    /// The next consumer of a partition resumes at the committed offset. If there is none,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides, but never moves this consumer past its previous
    /// position.
    ///
    /// # Errors
    ///
    /// [`CallbackFailed`](crate::ErrorKind::CallbackFailed) if the listener failed. The consumer still leaves the group.
    pub fn unsubscribe(&mut self) -> Result<()> {
        dispatch!(&mut self.backend, unsubscribe())
    }

    /// Closes the consumer and leaves the group. It commits first if automatic commits are on.
    ///
    /// The group reassigns the partitions immediately. A consumer with a `group.instance.id` stays a member instead, so that it
    /// can return before its session expires. After a transient disk error, the commit is retried for 30 seconds.
    ///
    /// # Errors
    ///
    /// The first error of the commit or the listener. The consumer still leaves the group.
    pub fn close(self) -> Result<()> {
        self.close_with(CloseOptions::new())
    }

    /// Closes the consumer like [`close`](Consumer::close). The options determine whether it leaves the group.
    ///
    /// # Errors
    ///
    /// The same as [`close`](Consumer::close).
    pub fn close_with(mut self, options: CloseOptions) -> Result<()> {
        dispatch!(&mut self.backend, close_now(options))
    }

    #[cfg(test)]
    pub(super) fn local(&self) -> &LocalConsumer {
        match &self.backend {
            ConsumerBackend::Local(consumer) => consumer,
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {
                unreachable!("this test helper requires a consumer of a local broker, not of a Kafka cluster")
            }
        }
    }

    /// Returns the schema registry of the consumer's broker or cluster.
    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        dispatch!(&self.backend, schemas())
    }

    /// Stores an error for the next poll to return. A seek in the affected partition discards the error. If an error is
    /// already stored, the new one is dropped, because a later poll will run into it again.
    pub(crate) fn defer_error(&mut self, error: Error) {
        dispatch!(&mut self.backend, defer_error(error));
    }

    /// Returns the generation or member epoch of the current assignment, and the number of commits sent so far.
    pub(super) fn commit_token(&self) -> (Option<i32>, u64) {
        dispatch!(&self.backend, commit_token())
    }
}

/// Compiles a subscription pattern.
pub(super) fn compile_pattern(pattern: &str) -> Result<TopicPattern> {
    if pattern.is_empty() {
        return Err(Error::illegal_argument("cannot subscribe to an empty pattern"));
    }
    TopicPattern::new(pattern)
        .map_err(|reason| Error::illegal_argument(format!("invalid topic pattern \"{pattern}\": {reason}")))
}

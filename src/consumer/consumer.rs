//! The consumer, as its users see it: whatever it reads from.

use std::fmt;
use std::time::Duration;

use super::local::LocalConsumer;
use super::rebalance::RebalanceListener;
use super::records::ConsumerRecords;
#[cfg(feature = "kafka")]
use super::remote::RemoteConsumer;
use crate::broker::Broker;
use crate::client::TopicPattern;
use crate::config::ConsumerConfig;
#[cfg(doc)]
use crate::config::GroupProtocol;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::topic::check_topic_name;
use crate::types::TopicPartition;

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
pub struct Consumer {
    pub(super) side: Side,
}

/// What a consumer reads from.
#[cfg_attr(feature = "kafka", expect(clippy::large_enum_variant, reason = "what most use is a step nearer"))]
pub(super) enum Side {
    /// A broker in this process.
    Local(LocalConsumer),
    /// A Kafka cluster.
    #[cfg(feature = "kafka")]
    Cluster(Box<RemoteConsumer>),
}

/// Calls the method of the side that there is.
macro_rules! on_side {
    ($side:expr, $method:ident($($argument:expr),*)) => {
        match $side {
            $crate::consumer::consumer::Side::Local(consumer) => consumer.$method($($argument),*),
            #[cfg(feature = "kafka")]
            $crate::consumer::consumer::Side::Cluster(consumer) => consumer.$method($($argument),*),
        }
    };
}
pub(super) use on_side;

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        on_side!(&self.side, fmt(f))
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
        Ok(Consumer { side: Side::Local(LocalConsumer::new(Arc::clone(self.engine()), config)) })
    }
}

impl Consumer {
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
        on_side!(&self.side, group())?;
        if topics.is_empty() {
            return self.unsubscribe();
        }
        if topics.iter().any(|topic| topic.as_ref().trim().is_empty()) {
            return Err(Error::illegal_argument("a topic to subscribe to has an empty name"));
        }
        let mut names: Vec<Arc<str>> = topics.iter().map(|topic| topic.as_ref().into()).collect();
        names.sort();
        names.dedup();
        // With others among them, which can be read, the first poll tells: programs count on that.
        names.iter().map(|name| check_topic_name(name)).reduce(Result::or).unwrap_or(Ok(()))?;
        on_side!(&mut self.side, subscribe(names, Box::new(listener)))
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
        let pattern = understand(pattern)?;
        on_side!(&mut self.side, subscribe_pattern(pattern, Box::new(listener)))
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
        on_side!(&mut self.side, subscribe_group_pattern(pattern, Box::new(listener)))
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
        on_side!(&mut self.side, assign(partitions))
    }

    /// Returns the currently assigned partitions, sorted. After `subscribe`, the list is empty until the first poll.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        on_side!(&self.side, assignment())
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
        on_side!(&mut self.side, poll(timeout))
    }

    #[cfg(test)]
    pub(super) fn local(&self) -> &LocalConsumer {
        match &self.side {
            Side::Local(consumer) => consumer,
            #[cfg(feature = "kafka")]
            Side::Cluster(_) => unreachable!("made by a broker"),
        }
    }

    /// Where the schemas of records are kept.
    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        on_side!(&self.side, schemas())
    }

    /// Keeps an error for the next poll, unless the partition that it concerns is sought first. The first one counts: others
    /// come again.
    pub(crate) fn hold_back(&mut self, error: Error) {
        on_side!(&mut self.side, hold_back(error));
    }

    /// The generation of the group that the assignment belongs to, or its epoch, and the number of commits sent.
    pub(super) fn moment(&self) -> (Option<i32>, u64) {
        on_side!(&self.side, moment())
    }

    /// Commits what polls have returned, for a listener.
    pub(super) fn commit_kept(&mut self) -> Result<()> {
        on_side!(&mut self.side, commit_kept())
    }

    /// Why a commit is refused after the partitions were lost.
    pub(super) fn lost(&self) -> Error {
        on_side!(&self.side, lost())
    }
}

/// The pattern that the application has written.
pub(super) fn understand(pattern: &str) -> Result<TopicPattern> {
    if pattern.is_empty() {
        return Err(Error::illegal_argument("a pattern to subscribe to is empty"));
    }
    TopicPattern::new(pattern)
        .map_err(|reason| Error::illegal_argument(format!("\"{pattern}\" is no pattern: {reason}")))
}

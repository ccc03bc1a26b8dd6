//! A consumer's subscription.
//!
//! `auto.offset.reset` decides whether a group reads the records that existed before it subscribed. A partition that
//! was created later has no such records, so the group reads it from its start. Otherwise `latest`, which looks up the
//! end at assignment time, would skip its first records, as it does in Kafka. With `none`, the application decides.
//!
//! Time is measured by the version of the broker's topic list, which restarts whenever the broker is opened. The group
//! remembers the earliest subscription, so that members that join later use it too.

use super::context::ConsumerContext;
use crate::client_types::TopicPattern;
use crate::consumer::mode::SubscriptionMode;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{Partition, check_topic_name, is_internal};

/// The topics that a consumer subscribes to, or the fact that it uses manual assignment.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    mode: SubscriptionMode,
    /// The subscribed topics, sorted, including those that do not exist.
    topics: Vec<Arc<str>>,
    /// When each topic or pattern was first subscribed to.
    /// The entries are the sorted topic names, or the text of one pattern.
    start_times: Vec<(Arc<str>, u64)>,
    /// Whether `start_times` has been merged with the times at which other members of the group subscribed.
    are_start_times_merged_with_group: bool,
    /// The change counter of the broker's topic list when the subscription was last refreshed, or `None` if it never
    /// was.
    checked_topic_list_version: Option<u64>,
}

impl Subscription {
    /// Replaces the subscription. `topic_list_version` is the current version of the broker's topic list.
    ///
    /// # Errors
    ///
    /// `IllegalState` if the consumer currently uses another subscription mode.
    pub(super) fn subscribe(
        &mut self,
        mode: SubscriptionMode,
        topics: Vec<Arc<str>>,
        topic_list_version: u64,
    ) -> Result<()> {
        self.mode.check_can_change_to(&mode)?;
        let pattern: Option<Arc<str>> = match &mode {
            SubscriptionMode::Pattern(pattern) => Some(pattern.as_str().into()),
            SubscriptionMode::GroupPattern(pattern) => {
                TopicPattern::new(pattern).ok().map(|pattern| pattern.as_str().into())
            }
            SubscriptionMode::None | SubscriptionMode::Topics | SubscriptionMode::Assigned => None,
        };
        *self = Subscription {
            start_times: pattern.iter().chain(&topics).map(|name| (Arc::clone(name), topic_list_version)).collect(),
            mode,
            topics,
            are_start_times_merged_with_group: false,
            checked_topic_list_version: None,
        };
        Ok(())
    }

    /// Switches to manual assignment.
    pub(super) fn set_manual(&mut self) {
        self.mode = SubscriptionMode::Assigned;
    }

    pub(super) fn mode(&self) -> &SubscriptionMode {
        &self.mode
    }

    /// Returns the subscribed topics, sorted, including those that do not exist.
    pub(super) fn topics(&self) -> &[Arc<str>] {
        &self.topics
    }

    /// Returns whether a group assigns the partitions.
    pub(super) fn is_group_managed(&self) -> bool {
        self.mode.is_group_managed()
    }

    /// Returns the pattern that the coordinator matches topics against, if there is one.
    pub(super) fn group_pattern(&self) -> Option<&Arc<str>> {
        if let SubscriptionMode::GroupPattern(pattern) = &self.mode { Some(pattern) } else { None }
    }

    /// Returns whether the subscription was made before `partition` was created.
    pub(super) fn predates_partition(&self, partition: &Partition) -> bool {
        let found = if let SubscriptionMode::Topics = self.mode {
            let found = self.start_times.binary_search_by(|(name, _)| (**name).cmp(partition.name().topic()));
            found.ok().and_then(|index| self.start_times.get(index))
        } else {
            self.start_times.first()
        };
        found.is_some_and(|(_, topic_list_version)| *topic_list_version < partition.added_in_topic_map_version())
    }

    /// Returns whether the broker's topic list has changed since the last refresh.
    pub(super) fn is_outdated(&self, topic_list_version: u64) -> bool {
        self.checked_topic_list_version != Some(topic_list_version)
    }

    /// Stores `topic_list_version`, the current change counter of the broker's topic list. Returns whether topics have changed
    /// since the last call.
    pub(super) fn update_topic_list_version(&mut self, topic_list_version: u64) -> bool {
        self.checked_topic_list_version.replace(topic_list_version) != Some(topic_list_version)
    }

    /// Merges the times at which this member subscribed to its topics with those of its group, keeping the earliest.
    /// Runs only once per subscription.
    pub(super) fn merge_start_times_with_group(&mut self, context: &ConsumerContext) {
        if !std::mem::replace(&mut self.are_start_times_merged_with_group, true) {
            context
                .engine
                .coordinator
                .merge_member_and_group_subscriptions(context.group_id_or_empty(), &mut self.start_times);
        }
    }

    /// Updates a pattern subscription with the topics that match now, and validates the topic names.
    ///
    /// # Errors
    ///
    /// `InvalidTopic` if a topic name is invalid. `subscribe` accepts a mix of valid and invalid names. Existing
    /// applications expect one poll to return this error, and the next poll to read the valid topics. The error of a
    /// subscribed topic that is unreadable is reported in the same way.
    pub(super) fn refresh_topics(&mut self, context: &ConsumerContext) -> Result<()> {
        if let SubscriptionMode::Pattern(pattern) = &self.mode {
            let exclude_internal = context.config.get_exclude_internal_topics();
            let names = context.engine.topics.all().into_iter().map(|topic| Arc::clone(topic.name())); // sorted
            self.topics =
                names.filter(|name| !(exclude_internal && is_internal(name)) && pattern.matches(name)).collect();
        }
        self.topics.iter().try_for_each(|name| check_topic_name(name))?;
        context.engine.topics.check_readable(&|name| match &self.mode {
            SubscriptionMode::Pattern(pattern) => !is_internal(name) && pattern.matches(name),
            SubscriptionMode::GroupPattern(pattern) => {
                !is_internal(name) && TopicPattern::new(pattern).is_ok_and(|it| it.matches(name))
            }
            _ => self.topics.iter().any(|topic| **topic == *name),
        })
    }
}

//! Tracking of when a subscription started, to recognize partitions that were created later.
//!
//! `auto.offset.reset` decides whether a group reads the records that existed before it subscribed. A partition that
//! was created later has no such records, so the group reads it from its start. Otherwise `latest`, which looks up the
//! end at assignment time, would skip its first records, as it does in Kafka. With `none`, the application decides.
//!
//! Time is measured by the version of the broker's topic list, which restarts whenever the broker is opened. The group
//! remembers the earliest subscription, so that members that join later use it too.

use crate::client_types::TopicPattern;
use crate::consumer::mode::SubscriptionMode;
use crate::sync::Arc;
use crate::topic::Partition;

/// The topics or the pattern that a consumer subscribes to, each with the time at which the group first subscribed to
/// it.
#[derive(Debug, Default)]
pub(super) struct SubscriptionStartTimes {
    /// Sorted topic names, or the text of one pattern. Each is paired with the change counter of the broker's topic
    /// list at the time of subscribing.
    topic_list_version_by_name: Vec<(Arc<str>, u64)>,
    is_pattern: bool,
}

impl SubscriptionStartTimes {
    /// Records that the subscription to `topics` started when the change counter of the broker's topic list was
    /// `topic_list_version`.
    pub(super) fn new(mode: &SubscriptionMode, topics: &[Arc<str>], topic_list_version: u64) -> Self {
        let pattern: Option<Arc<str>> = match mode {
            SubscriptionMode::Pattern(pattern) => Some(pattern.as_str().into()),
            SubscriptionMode::GroupPattern(pattern) => {
                TopicPattern::new(pattern).ok().map(|pattern| pattern.as_str().into())
            }
            SubscriptionMode::None | SubscriptionMode::Topics | SubscriptionMode::Assigned => None,
        };
        let is_pattern = pattern.is_some();
        let entries =
            pattern.into_iter().chain(topics.iter().cloned()).map(|name| (name, topic_list_version)).collect();
        SubscriptionStartTimes { topic_list_version_by_name: entries, is_pattern }
    }

    /// Returns each subscribed topic or pattern with its start time, so that the coordinator can lower the times to the
    /// earliest in the group.
    pub(super) fn topic_list_versions_mut(&mut self) -> &mut [(Arc<str>, u64)] {
        &mut self.topic_list_version_by_name
    }

    /// Returns whether the subscription started before `partition` was created.
    pub(super) fn predates_partition(&self, partition: &Partition) -> bool {
        let topic = partition.name().topic();
        let found = if self.is_pattern {
            self.topic_list_version_by_name.first()
        } else {
            let found = self.topic_list_version_by_name.binary_search_by(|(name, _)| (**name).cmp(topic));
            found.ok().and_then(|index| self.topic_list_version_by_name.get(index))
        };
        found.is_some_and(|(_, topic_list_version)| *topic_list_version < partition.added_in_topic_map_version())
    }
}

//! Start offsets for partitions that are created after a group has subscribed to their topic.
//!
//! Such a partition is read from offset 0 regardless of `auto.offset.reset`, because the group would otherwise miss its
//! first records. Subscriptions are tracked only in memory. So that the rule survives a restart, creating a partition
//! commits offset 0 as a *start placeholder* for each subscribed group that has no commit there. This costs one write
//! when partitions are created, and only if a group subscribes to them. Kafka would also resume from that offset.
//!
//! `Consumer::committed` does not return a placeholder, because no application committed it. The group's description
//! does show it, with its lag.

use super::{CoordinatorState, GroupCoordinator};
use crate::client_types::{OffsetAndMetadata, TopicPattern};
use crate::collections::HashSet;
use crate::group::group::offset_record;
use crate::group::record::{CommittedOffset, CoordinatorRecord};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, is_internal};
use crate::types::{Timestamp, TopicPartition};

impl GroupCoordinator {
    /// Registers a member's subscriptions with its group, so that partitions created later are read from offset 0.
    ///
    /// Each entry pairs a topic name or pattern with the topic metadata version at which the member subscribed. That
    /// version increases whenever a topic is created, altered or deleted. On return, each entry has the lowest version
    /// at which any member of the group subscribed to it.
    pub(crate) fn merge_member_and_group_subscriptions(&self, group: &str, subscriptions: &mut [(Arc<str>, u64)]) {
        let since = subscriptions.iter().map(|(_, since)| *since).min();
        self.state().machine.merge_member_and_group_subscriptions(group, subscriptions);
        if since.is_some_and(|since| since < self.topics.topic_map_version()) {
            // Partitions may have been created after the member subscribed but before this call. Nothing has committed
            // offset 0 for them yet, so do it now.
            let is_new = |topic: &&Arc<Topic>| {
                let last = topic.partitions().last().map(|last| last.added_in_topic_map_version());
                since < last && !is_internal(topic.name())
            };
            self.topics
                .all()
                .iter()
                .filter(is_new)
                .for_each(|topic| self.commit_start_offsets_for_new_partitions(topic));
        }
    }

    /// Commits offset 0 on behalf of each subscribed group, for each partition of `topic` that was created after the
    /// group subscribed and has no committed offset. The group then reads those partitions from the beginning even
    /// after a restart. The commits are durable on return. A failure is only logged, because the subscription is still
    /// known in memory until the broker closes.
    pub(crate) fn commit_start_offsets_for_new_partitions(&self, topic: &Topic) {
        let (subscriptions, groups) = {
            let state = self.state();
            let subscriptions = state.machine.subscriptions_matching(topic.name());
            let groups = state.machine.subscribers_of(&subscriptions);
            (subscriptions, groups)
        };
        let written = self.append_records_for_each_group(&groups, &|state, group, now| {
            state.start_offset_records_for_new_partitions(group, topic, &subscriptions, now)
        });
        if let Err(error) = written {
            let topic = topic.name();
            tracing::warn!(%topic, "cannot commit offset 0 for the groups that subscribe to new partitions; after a restart they will \
             start at auto.offset.reset: {error}");
        }
    }
}

impl CoordinatorState {
    /// Returns records that commit offset 0 on behalf of `group`. There is one for each partition of `topic` that has
    /// no committed offset and was created after the group subscribed to one of `subscriptions`.
    fn start_offset_records_for_new_partitions(
        &self,
        group: &str,
        topic: &Topic,
        subscriptions: &[String],
        now: Timestamp,
    ) -> Vec<CoordinatorRecord> {
        let Some(since) = self.machine.metadata_version_at_subscription(group, subscriptions) else {
            return Vec::new();
        };
        let pending: HashSet<_> = self.pending_commits.partitions_of(group).collect();
        let topic_id = topic.id().into_bytes();
        let offsets = self.machine.group(group).map(|group| &group.offsets);
        let is_of_this_topic = |committed: &CommittedOffset| committed.topic_id.is_none_or(|id| id == topic_id);
        let is_uncommitted = |name: &&TopicPartition| {
            !offsets.and_then(|offsets| offsets.get(*name)).is_some_and(is_of_this_topic) && !pending.contains(name)
        };
        let committed = CommittedOffset::new(0, NEW_PARTITION_PLACEHOLDER_METADATA, now);
        let committed = CommittedOffset { topic_id: Some(topic_id), ..committed };
        // The topic may have been deleted meanwhile, together with its committed offsets. Do not commit new ones for
        // it.
        let is_newer = |partition: &&Arc<Partition>| {
            since < partition.added_in_topic_map_version() && partition.check_exists().is_ok()
        };
        let new = topic.partitions().iter().filter(is_newer);
        let uncommitted = new.map(|partition| partition.name()).filter(is_uncommitted);
        uncommitted.map(|name| offset_record(group, name, Some(committed.clone()))).collect()
    }
}

/// Returns whether `committed` is the offset 0 that the broker itself commits when a partition is created after the
/// group has subscribed, as opposed to an application's commit.
pub(crate) fn is_placeholder_for_new_partition(committed: &OffsetAndMetadata) -> bool {
    committed.offset() == 0 && committed.metadata() == NEW_PARTITION_PLACEHOLDER_METADATA
}

/// The metadata string that marks an offset commit as made by the broker for a new partition, and not by an
/// application. It is stored on disk.
const NEW_PARTITION_PLACEHOLDER_METADATA: &str = "subscribed before the partition came";

/// Returns whether a subscription entry is a pattern. Patterns start with a backslash, which topic names cannot
/// contain.
pub(in crate::group) fn is_pattern(subscription: &str) -> bool {
    subscription.starts_with('\\')
}

/// Returns whether a subscription entry is a pattern that matches `topic`.
pub(in crate::group) fn pattern_matches(subscription: &str, topic: &str) -> bool {
    is_pattern(subscription) && TopicPattern::new(subscription).is_ok_and(|pattern| pattern.matches(topic))
}

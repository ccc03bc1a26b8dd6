//! Start offsets for partitions that are created after a group has subscribed to their topic.
//!
//! Such a partition is read from offset 0 regardless of `auto.offset.reset`, because the group would otherwise miss its
//! first records. Subscriptions are tracked only in memory. So that the rule survives a restart, creating a partition
//! commits offset 0 as a *start placeholder* for each subscribed group that has no commit there. This costs one write
//! when partitions are created, and only if a group subscribes to them. Kafka would also resume from that offset.
//!
//! `Consumer::committed` does not return a placeholder, because no application committed it. The group's description
//! does show it, with its lag.

use std::collections::HashSet;

use super::{Coordinator, CoordinatorState};
use crate::client::{OffsetAndMetadata, TopicPattern};
use crate::group::group::offset_record;
use crate::group::record::{CommittedOffset, CoordinatorRecord};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, is_internal};
use crate::types::{Timestamp, TopicPartition};

impl Coordinator {
    /// Merges a member's subscriptions with those of its group. Each entry is a topic name or pattern, with the topics
    /// version since which the member has subscribed to it. On return, each entry has the earliest such version in the
    /// group.
    pub(crate) fn share_subscribed(&self, group: &str, wishes: &mut [(Arc<str>, u64)]) {
        let since = wishes.iter().map(|(_, since)| *since).min();
        self.state().machine.share_subscribed(group, wishes);
        if since.is_some_and(|since| since < self.topics.version()) {
            // Partitions created since that version were missed, because the coordinator did not know of the
            // subscription yet.
            let is_new = |topic: &&Arc<Topic>| {
                let last = topic.partitions().last().map(|last| last.came_with());
                since < last && !is_internal(topic.name())
            };
            self.topics.all().iter().filter(is_new).for_each(|topic| self.begin_with(topic));
        }
    }

    /// Commits a start placeholder in each partition of `topic` that was created after a group subscribed to it.
    /// Durable on return. A failure is only logged: the subscription is still known in memory until the broker closes.
    pub(crate) fn begin_with(&self, topic: &Topic) {
        let (wishes, groups) = {
            let state = self.state();
            let wishes = state.machine.wishes_for(topic.name());
            let groups = state.machine.subscribers_of(&wishes);
            (wishes, groups)
        };
        let begun = self.write_for_each(&groups, |state, group, now| state.beginnings(group, topic, &wishes, now));
        if let Err(error) = begun {
            let topic = topic.name();
            tracing::warn!(%topic, "cannot commit offset 0 for the groups that subscribe to new partitions; after a restart they will \
             start at auto.offset.reset: {error}");
        }
    }
}

impl CoordinatorState {
    /// Returns the start placeholders for `group`: one for each partition of `topic` that has no commit and was created
    /// after the group subscribed to one of `subscriptions`.
    fn beginnings(&self, group: &str, topic: &Topic, wishes: &[String], now: Timestamp) -> Vec<CoordinatorRecord> {
        let Some(since) = self.machine.subscribed_since(group, wishes) else { return Vec::new() };
        let underway: HashSet<_> =
            self.unsettled.keys().filter(|(name, _)| *name == group).map(|(_, key)| key).collect();
        let topic_id = topic.id().into_bytes();
        let offsets = self.machine.group(group).map(|group| &group.offsets);
        let is_of_this_topic = |committed: &CommittedOffset| committed.topic_id.is_none_or(|id| id == topic_id);
        let is_open = |name: &&TopicPartition| {
            !offsets.and_then(|offsets| offsets.get(*name)).is_some_and(is_of_this_topic) && !underway.contains(name)
        };
        let committed = CommittedOffset {
            offset: 0,
            leader_epoch: None,
            metadata: YET_TO_BEGIN.to_owned(),
            commit_timestamp: now,
            expire_timestamp: None,
            topic_id: Some(topic_id),
        };
        // The topic may have been deleted since the previous write. Its offsets are then already deleted, so add no new
        // ones.
        let is_there = |partition: &&Arc<Partition>| since < partition.came_with() && partition.check_exists().is_ok();
        let new = topic.partitions().iter().filter(is_there);
        let open = new.map(|partition| partition.name()).filter(is_open);
        open.map(|name| offset_record(group, name, Some(committed.clone()))).collect()
    }
}

/// Returns whether a commit is only a start placeholder, which means that the group subscribed before the partition was
/// created.
pub(crate) fn has_yet_to_begin(committed: &OffsetAndMetadata) -> bool {
    committed.offset() == 0 && committed.metadata() == YET_TO_BEGIN
}

/// The metadata string that distinguishes a start placeholder from an application's commit. It is stored on disk.
const YET_TO_BEGIN: &str = "subscribed before the partition came";

/// Returns whether a subscription entry is a pattern. Patterns start with a backslash, which topic names cannot
/// contain.
pub(in crate::group) fn is_pattern(wish: &str) -> bool {
    wish.starts_with('\\')
}

/// Returns whether a subscription entry is a pattern that matches `topic`.
pub(in crate::group) fn is_pattern_of(wish: &str, topic: &str) -> bool {
    is_pattern(wish) && TopicPattern::new(wish).is_ok_and(|pattern| pattern.matches(topic))
}

//! Where groups begin in partitions that come after they have subscribed.
//!
//! Such a partition is read from its beginning, whatever `auto.offset.reset` says, or the group would lose its first records.
//! Who has subscribed is known as long as the broker is open. For the next one offset 0 is committed when the partition comes,
//! for all groups that have committed nothing there: that costs a write where partitions are created, and only if somebody
//! wants them. Kafka would go on from there, too. `Consumer::committed` does not return that commit, since no application has
//! made it; it stands in the description of the group, with its lag.

use std::collections::HashSet;

use super::{Coordinator, CoordinatorState};
use crate::client::{OffsetAndMetadata, TopicPattern};
use crate::group::group::offset_record;
use crate::group::record::{CommittedOffset, CoordinatorRecord};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, is_internal};
use crate::types::{Timestamp, TopicPartition};

impl Coordinator {
    /// Takes note since when a member of `group` has subscribed to something, and tells it since when the group has.
    pub(crate) fn share_subscribed(&self, group: &str, wishes: &mut [(Arc<str>, u64)]) {
        let since = wishes.iter().map(|(_, since)| *since).min();
        self.state().machine.share_subscribed(group, wishes);
        if since.is_some_and(|since| since < self.topics.version()) {
            // What came meanwhile was created before the group could be asked.
            let is_new = |topic: &&Arc<Topic>| {
                let last = topic.partitions().last().map(|last| last.came_with());
                since < last && !is_internal(topic.name())
            };
            self.topics.all().iter().filter(is_new).for_each(|topic| self.begin_with(topic));
        }
    }

    /// Has the groups that had subscribed to a topic begin at the beginning of the partitions that came later. Durable when it
    /// returns, as far as the disk allows: what fails is known until the broker closes.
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
            tracing::warn!(%topic, "where groups begin in new partitions could not be committed: {error}");
        }
    }
}

impl CoordinatorState {
    /// The records by which a group that has subscribed to one of `wishes` begins in what came later.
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
        // Between two writes the topic may go, and what was committed for it before is forgotten then.
        let is_there = |partition: &&Arc<Partition>| since < partition.came_with() && partition.check_exists().is_ok();
        let new = topic.partitions().iter().filter(is_there);
        let open = new.map(|partition| partition.name()).filter(is_open);
        open.map(|name| offset_record(group, name, Some(committed.clone()))).collect()
    }
}

/// Whether a commit only says that the group had subscribed before the partition came.
pub(crate) fn has_yet_to_begin(committed: &OffsetAndMetadata) -> bool {
    committed.offset() == 0 && committed.metadata() == YET_TO_BEGIN
}

/// What is committed with the offset, so that nobody takes it for a commit of the application.
const YET_TO_BEGIN: &str = "subscribed before the partition came";

/// Whether something that a group has subscribed to is a pattern. No topic's name begins like one.
pub(in crate::group) fn is_pattern(wish: &str) -> bool {
    wish.starts_with('\\')
}

/// Whether it is one that stands for this topic.
pub(in crate::group) fn is_pattern_of(wish: &str, topic: &str) -> bool {
    is_pattern(wish) && TopicPattern::new(wish).is_ok_and(|pattern| pattern.matches(topic))
}

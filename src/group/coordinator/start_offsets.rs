//! Where a group starts in the partitions in which it has not committed.
//!
//! After a restart, `auto.offset.reset` would choose a new start there, and skip the records that have arrived since the first one. So
//! the broker commits a *start placeholder* for the group, at which a consumer resumes at the latest. There are two kinds:
//!
//! - Creating a partition commits offset 0 for each subscribed group. Subscriptions are tracked only in memory.
//! - A consumer commits its first position in a partition, unless the group has an offset there.
//!
//! `Consumer::committed` does not return a placeholder, because no application committed it. The group's description shows it with
//! its lag, unless the group has only first positions. Such a group may never commit, so they do not show how far it has read.

use std::time::Duration;

use super::{CoordinatorState, GroupCoordinator};
use crate::client_types::{OffsetAndMetadata, TopicPattern};
use crate::collections::HashSet;
use crate::group::group::{GroupKind, offset_record};
use crate::group::record::{CommittedOffset, CoordinatorRecord, START_POSITION_METADATA};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, is_engine_group, is_internal};
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::run_blocking_step;

impl GroupCoordinator {
    /// Stores the first `positions` of a consumer where its group has no offset, and renews the old offsets in the other partitions.
    /// The write is a [blocking step](run_blocking_step). A failure is only logged, because a full disk must not stop the readers.
    pub(crate) fn commit_start_positions(self: &Arc<Self>, group: &Arc<str>, positions: Vec<(Arc<Partition>, Offset)>) {
        let (this, group) = (Arc::clone(self), Arc::clone(group));
        let retention = self.offsets_retention;
        let build = move |state: &CoordinatorState, group: &str, now| {
            state.start_position_records(group, &positions, now, retention)
        };
        if build(&self.state(), &group, self.clock.now()).is_empty() {
            return;
        }
        let _ = run_blocking_step(move || {
            let created = this.log.partition(&group);
            let written = created.and_then(|_| this.append_records_for_each_group(&[group.to_string()], &build));
            if let Err(error) = written {
                tracing::warn!(
                    "cannot store where group {group:?} has started; until it commits, a restart begins at auto.offset.reset: {error}"
                );
            }
            Ok(())
        });
    }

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
    fn start_position_records(
        &self,
        name: &str,
        positions: &[(Arc<Partition>, Offset)],
        now: Timestamp,
        retention: Duration,
    ) -> Vec<CoordinatorRecord> {
        let group = self.machine.group(name);
        if is_engine_group(name) || group.is_some_and(|group| matches!(group.kind, GroupKind::Share(_))) {
            return Vec::new();
        }
        let pending: HashSet<_> = self.pending_commits.partitions_of(name).collect();
        let record = |(partition, position): &(Arc<Partition>, Offset)| {
            // The deletion of a topic waits for the coordinator's lock, and then removes its offsets.
            let log = partition.log().ok().filter(|_| !pending.contains(partition.name()))?;
            let committed = match group.and_then(|group| group.offset_in(partition)) {
                Some(committed) => committed.renewed(now, retention)?,
                None => CommittedOffset {
                    topic_id: Some(partition.topic_id().into_bytes()),
                    ..CommittedOffset::start_position(log.high_watermark().min(*position), now)
                },
            };
            Some(offset_record(name, partition.name(), Some(committed)))
        };
        positions.iter().filter_map(record).collect()
    }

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

/// Returns whether the broker itself has committed this offset, as opposed to an application.
pub(crate) fn is_start_placeholder(committed: &OffsetAndMetadata) -> bool {
    committed.metadata() == START_POSITION_METADATA
        || committed.offset() == 0 && committed.metadata() == NEW_PARTITION_PLACEHOLDER_METADATA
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

//! The lookups through which the jobs layer reaches the share group of a queue.

use super::{QueueControls, QueueObserver};
use crate::error::Result;
use crate::share::groups::ShareGroups;
use crate::share::in_flight::UnfinishedOffsets;
use crate::share::partition::SharePartition;
use crate::share::settings::rules::JobLimits;
use crate::share::wakeups::DeferredWakeups;
use crate::sync::{Arc, Weak};
use crate::topic::{Partition, Topic};
use crate::types::Offset;

impl ShareGroups {
    /// Connects the jobs layer. It must be called before a member joins a group.
    pub(crate) fn set_queue_observer(&self, observer: Weak<dyn QueueObserver>) {
        self.context.queues.set_observer(observer);
    }

    /// Returns the controls of the queue whose own topic is `topic`.
    pub(crate) fn queue_controls(&self, topic: &Topic) -> Arc<QueueControls> {
        self.context.queues.controls(topic)
    }

    /// Passes all further acquisitions of records with job headers through [`QueueObserver::admit`], and waits for the
    /// acquisitions that are in progress. The caller must not hold a lock that `admit` takes.
    pub(crate) fn start_inspecting_jobs(&self, queue: &QueueControls) {
        queue.start_inspecting_jobs();
        for share in self.partitions_of(queue.name()) {
            share.wait_for_acquisition();
        }
    }

    /// Returns the state of a group for one partition, or `None` if the group has not started to consume it.
    ///
    /// # Errors
    ///
    /// The corruption that has destroyed the state.
    pub(crate) fn share_partition(&self, group: &str, partition: &Partition) -> Result<Option<Arc<SharePartition>>> {
        match self.find(group).and_then(|group| group.find(partition)) {
            None => self.check_state_not_lost(group, partition).map(|()| None),
            found => Ok(found),
        }
    }

    /// Returns the offsets of `partition` that `group` has not finished. A group that does not exist has finished none.
    pub(crate) fn unfinished_offsets(&self, group: &str, partition: &Partition) -> Result<UnfinishedOffsets> {
        let share = if self.context.coordinator.may_be_share_group(group) {
            self.share_partition(group, partition)?
        } else {
            None
        };
        match share {
            Some(share) => share.unfinished_offsets(),
            None => Ok(UnfinishedOffsets::all(partition.log_start()?, partition.known_high_watermark()?)),
        }
    }

    /// Durably creates the state of a group for `topic`, so that the group gets all records that are appended later. Does
    /// nothing if the group was deleted.
    pub(crate) fn start_consuming(&self, group: &str, topic: &Topic) -> Result<()> {
        self.find(group).map_or(Ok(()), |group| group.ensure_share_partitions(topic, 0).map(drop))
    }

    /// Durably finishes all records below `end` for a group, without delivering them. Returns how many were unfinished.
    pub(crate) fn skip_records(&self, group: &str, partition: &Partition, end: Offset) -> Result<u64> {
        let topic = self.context.topics.get(partition.name().topic())?;
        self.existing_group(group)?.ensure_share_partitions(&topic, 0)?;
        self.share_partition(group, partition)?.map_or(Ok(0), |share| share.skip_to(end))
    }

    /// Makes all acknowledgements of a group durable. The caller must not hold a lock.
    pub(crate) fn sync_delivery_state(&self, group: &str) -> Result<()> {
        self.partitions_of(group).iter().try_for_each(|share| share.sync_state())
    }

    pub(crate) fn has_pending_dead_letters(&self, group: &str) -> bool {
        self.partitions_of(group).iter().any(|share| 0 < share.state.lock().in_flight.archiving_count())
    }

    pub(crate) fn is_share_group(&self, name: &str) -> bool {
        self.context.coordinator.is_share_group(name)
    }

    /// Like [`is_share_group`](ShareGroups::is_share_group), but fails if the group's stored records are not loaded.
    pub(crate) fn has_share_group(&self, name: &str) -> Result<bool> {
        Ok(self.is_share_group(name) || self.context.coordinator.check_group_loaded(name).map(|()| false)?)
    }

    /// Returns the ids of the topics for which any group has state. A deletion removes its topic from them.
    pub(crate) fn consumed_topic_ids(&self) -> Result<Vec<uuid::Uuid>> {
        self.context.coordinator.check_all_groups_loaded()?;
        let groups = self.context.coordinator.topics_with_share_state_by_group();
        Ok(groups.iter().flat_map(|(_, topics)| topics).map(|topic| topic.topic_id).collect())
    }

    /// Returns the limits in the settings of a queue. If the stored settings cannot be read, no outcome expires, and the other
    /// limits are the defaults.
    pub(crate) fn job_limits(&self, queue: &str) -> JobLimits {
        if let Some(rules) = self.find(queue).and_then(|group| group.rules()) {
            return rules.job_limits;
        }
        match self.stored_queue_config(queue) {
            Ok(stored) => JobLimits::new(&stored.unwrap_or_default()),
            Err(_) => JobLimits { outcome_retention_ms: i64::MAX, ..JobLimits::new(&Default::default()) },
        }
    }

    /// Wakes the idle workers and the running async handlers of a queue when `wakeups` is dropped.
    pub(crate) fn wake_workers(&self, queue: &str, wakeups: &mut DeferredWakeups) {
        if let Some(group) = self.find(queue) {
            wakeups.wake_members(&group);
            wakeups.wake_delivery_watchers(&group);
        }
    }
}

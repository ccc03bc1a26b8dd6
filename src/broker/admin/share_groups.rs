//! Administration of share groups.

use super::groups::OffsetReset;
use crate::broker::Broker;
use crate::broker::Engine;
use crate::collections::HashMap;
use crate::error::Result;
use crate::schedule::OverdueRecordStats;
use crate::share::{ShareGroupDescription, ShareRecordDescription};
use crate::topic::SCHEDULE_TOPIC;
use crate::types::{Offset, TopicPartition};

impl Engine {
    /// Implements [`Broker::share_group`].
    pub(crate) fn describe_share_group(&self, group: &str) -> Result<ShareGroupDescription> {
        // Count the overdue scheduled records first, and the group's backlog second. Delivery moves a record from the
        // first count to the second, so the opposite order could miss a record that is delivered in between.
        let mut overdue = HashMap::default();
        let first = self.share_groups.describe(group)?;
        self.jobs.check_loaded().or_else(|_| self.jobs.tracker_of_topic(group).map(drop))?; // a backlog omits cancelled jobs
        if self.topics.find(SCHEDULE_TOPIC)?.is_none() {
            return Ok(first);
        }
        for share in first.partitions.iter().filter(|share| share.partition.partition() == 0) {
            overdue.insert(share.partition.topic().to_owned(), self.schedule.overdue(share.partition.topic())?);
        }
        Ok(add_overdue_records_to_backlog(self.share_groups.describe(group)?, &overdue))
    }
}

/// Adds each topic's overdue records (scheduled records that are due but not yet delivered) to the backlog reported for
/// partition 0 of that topic.
pub(in crate::broker) fn add_overdue_records_to_backlog(
    mut group: ShareGroupDescription,
    overdue: &HashMap<String, OverdueRecordStats>,
) -> ShareGroupDescription {
    for share in group.partitions.iter_mut().filter(|share| share.partition.partition() == 0) {
        let Some(overdue) = overdue.get(share.partition.topic()) else { continue };
        share.backlog = share.backlog.map(|backlog| backlog.saturating_add_unsigned(overdue.count));
        share.oldest = share.oldest.into_iter().chain(overdue.earliest_due_time).min();
    }
    group
}

impl Broker {
    /// Describes a share group: its members and its progress. The result implements `Display`.
    ///
    /// Scheduled records that are due and not yet in their topic count toward the backlog of the topic's partition 0.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound).
    pub fn share_group(&self, group: &str) -> Result<ShareGroupDescription> {
        self.engine_if_open()?.describe_share_group(group)
    }

    /// Lists the records of a partition that members of a share group currently hold, or that wait for redelivery.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound),
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition).
    pub fn share_records(&self, group: &str, partition: &TopicPartition) -> Result<Vec<ShareRecordDescription>> {
        self.engine_if_open()?.share_groups.describe_unfinished_records(group, partition)
    }

    /// Resets the offsets of a share group that has no members, and returns the new offsets in the order of `partitions`.
    ///
    /// The delivery state of individual records is discarded. The change is durable when the call returns. An offset that is out
    /// of range is replaced by the nearest valid one.
    ///
    /// ```
    /// use thalweg::queue::ShareConsumerConfig;
    /// use thalweg::{Broker, OffsetReset, TopicConfig, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// broker.create_topic("mails", 1, TopicConfig::new())?;
    /// drop(broker.share_consumer(ShareConsumerConfig::new().group_id("mail"))?);
    /// let mails = [TopicPartition::new("mails", 0)];
    /// let plan = broker.plan_share_group_offsets("mail", &mails, OffsetReset::Latest)?; // changes nothing
    /// assert_eq!(broker.reset_share_group_offsets("mail", &mails, OffsetReset::Latest)?, plan);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members.
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group does not exist.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if a partition does not exist.
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a shift in a partition in which the group has no offset.
    pub fn reset_share_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let logs = partitions.iter().filter_map(|name| self.partition(name).ok()); // the plan reports the errors
        let _retained = Vec::from_iter(logs.map(|log| self.engine().share_groups.retain_for_reset(&log)));
        let plan = self.plan_share_group_offsets(group, partitions, to)?;
        self.engine().share_groups.reset_start_offsets(group, &plan)?;
        Ok(plan)
    }

    /// Returns the offsets that [`reset_share_group_offsets`](Broker::reset_share_group_offsets) would set, without changing
    /// anything.
    ///
    /// # Errors
    ///
    /// The same as `reset_share_group_offsets`, except that the group may have members.
    pub fn plan_share_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let engine = self.engine_if_open()?;
        engine.share_groups.existing_group(group)?;
        let plan = |name: &TopicPartition| {
            let partition = engine.topics.partition(name)?;
            // Only `ShiftBy` needs the group's current offset. Other resets do not read that offset, so they work even
            // if the group's stored state is corrupt.
            let is_shift = matches!(to, OffsetReset::ShiftBy(_));
            let current = if is_shift { engine.share_groups.start_offset(group, &partition)? } else { None };
            let offset = to.resolve(&partition, current, engine.clock.now())?;
            Ok((name.clone(), offset))
        };
        partitions.iter().map(plan).collect()
    }

    /// Deletes a share group's progress in a topic. The group must have no members. The deletion is durable when the call
    /// returns.
    ///
    /// # Errors
    ///
    /// [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup), [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound).
    pub fn delete_share_group_offsets(&self, group: &str, topic: &str) -> Result<()> {
        self.engine_if_open()?.share_groups.delete_offsets(group, topic)
    }
}

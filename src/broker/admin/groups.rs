//! Administration of consumer groups and their committed offsets.

use std::ops::Range;
use std::time::Duration;

use crate::broker::Broker;
use crate::broker::Engine;
use crate::client_types::OffsetAndMetadata;
use crate::error::{Error, Result};
use crate::group::{GroupDescription, GroupListing, GroupOffset, SHARE_PROTOCOL_TYPE};
use crate::log::OffsetSpec;
use crate::topic::Partition;
use crate::types::{Offset, Timestamp, TopicPartition, whole_millis};

/// The offset at which a group resumes after [`Broker::reset_group_offsets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetReset {
    /// The log start.
    Earliest,
    /// The high watermark, which skips all readable records.
    Latest,
    /// The given offset.
    To(Offset),
    /// The group's current offset plus this number. A negative number moves the group back.
    ShiftBy(i64),
    /// The first record with this timestamp or a later one, or the high watermark if there is none.
    ToTime(Timestamp),
    /// The first record that is not older than this duration.
    ByDuration(Duration),
}

impl OffsetReset {
    /// Returns the offset that this reset gives in a described partition, like [`Broker::plan_group_offsets`] at the time of the
    /// description. Returns `None` if that needs the log: for a time, or if the partition's end is unknown.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a shift without a committed offset.
    #[doc(hidden)]
    pub fn apply_to(self, described: &GroupOffset) -> Result<Option<Offset>> {
        let Some((start, end)) = described.start.zip(described.end) else { return Ok(None) };
        let current = described.committed.as_ref().map(OffsetAndMetadata::offset);
        Ok(self.target(&described.partition, current, start..end)?.map(|offset| offset.min(end).max(start)))
    }

    /// Returns the target before it is clamped, or `None` for a time.
    fn target(self, name: &TopicPartition, current: Option<Offset>, log: Range<Offset>) -> Result<Option<Offset>> {
        let no_commit = || format!("cannot shift the offset of {name}: the group has no committed offset there");
        Ok(match self {
            OffsetReset::Earliest => Some(log.start),
            OffsetReset::Latest => Some(log.end),
            OffsetReset::To(offset) => Some(offset),
            OffsetReset::ShiftBy(by) => {
                Some(current.ok_or_else(|| Error::illegal_argument(no_commit()))?.saturating_add(by))
            }
            OffsetReset::ToTime(_) | OffsetReset::ByDuration(_) => None,
        })
    }

    /// Returns the target offset, clamped between the log start and the high watermark. `current` is the group's
    /// current offset, which a shift requires.
    pub(in crate::broker) fn resolve(
        self,
        partition: &Partition,
        current: Option<Offset>,
        now: Timestamp,
    ) -> Result<Offset> {
        let (start, end) = (partition.log_start()?, partition.high_watermark()?);
        let first_offset_since =
            |time| Ok::<_, Error>(partition.list_offset(OffsetSpec::Timestamp(time))?.map(|found| found.offset));
        let offset = match self {
            OffsetReset::ToTime(time) => first_offset_since(time)?,
            OffsetReset::ByDuration(age) => first_offset_since(now.saturating_sub(whole_millis(age)))?,
            _ => self.target(partition.name(), current, start..end)?,
        };
        if Some(end) < offset {
            partition.availability().loaded()?; // the real end of a damaged log may be higher
        }
        Ok(offset.unwrap_or(end).clamp(start, end))
    }
}

impl Broker {
    /// Lists all groups, sorted by id. These are the groups with members or committed offsets, and the share groups.
    ///
    /// Groups whose records cannot be read are left out. [`try_groups`](Broker::try_groups) fails instead.
    pub fn groups(&self) -> Vec<GroupListing> {
        // Return early in a forked child process: listing groups takes locks that a thread of the parent may have held
        // at the fork, and those are never released.
        if self.engine().check_not_forked().is_err() {
            return Vec::new();
        }
        self.engine().groups()
    }

    /// Lists all groups like [`groups`](Broker::groups), but never returns an incomplete list.
    ///
    /// # Errors
    ///
    /// The error of a partition of `__consumer_offsets` that cannot be read, or [`Closed`](crate::ErrorKind::Closed).
    pub fn try_groups(&self) -> Result<Vec<GroupListing>> {
        self.engine_if_open()?.coordinator.check_all_groups_loaded().map(|()| self.groups())
    }

    /// Describes a group: its members, committed offsets and lag. The result implements `Display`.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound), or the error from reading the group's records.
    pub fn group(&self, group: &str) -> Result<GroupDescription> {
        let engine = self.engine_if_open()?;
        engine.report_missed_records();
        engine.coordinator.describe(group)
    }

    /// Resets the offsets of a group that has no members, and returns the new offsets in the order of `partitions`.
    ///
    /// The offsets are durable when the call returns. An offset that is out of range is replaced by the nearest valid one.
    ///
    /// ```
    /// use thalweg::{Broker, OffsetReset, TopicConfig, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let orders = [TopicPartition::new("orders", 0)];
    /// let plan = broker.plan_group_offsets("billing", &orders, OffsetReset::Earliest)?; // changes nothing
    /// assert_eq!(broker.reset_group_offsets("billing", &orders, OffsetReset::Earliest)?, plan);
    /// println!("{}", broker.group("billing")?);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if a partition does not exist.
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a shift in a partition without a committed offset.
    pub fn reset_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let plan = self.plan_group_offsets(group, partitions, to)?;
        let offsets: Vec<_> = plan.iter().map(|(partition, offset)| (partition.clone(), (*offset).into())).collect();
        self.alter_group_offsets(group, &offsets)?;
        Ok(plan)
    }

    /// Returns the offsets that [`reset_group_offsets`](Broker::reset_group_offsets) would set, without changing anything.
    ///
    /// # Errors
    ///
    /// The same as `reset_group_offsets`, except that the group may have members.
    pub fn plan_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let engine = self.engine_if_open()?;
        let committed = engine.coordinator.committed(group, partitions)?;
        let plan = |(name, committed): (&TopicPartition, Option<OffsetAndMetadata>)| {
            let partition = engine.topics.partition(name)?;
            let committed = committed.map(|committed| committed.offset());
            Ok((name.clone(), to.resolve(&partition, committed, engine.clock.now())?))
        };
        partitions.iter().zip(committed).map(plan).collect()
    }

    /// Commits offsets for a group that has no members. They are durable when the call returns.
    ///
    /// # Errors
    ///
    /// [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members, and the errors of
    /// [`Consumer::commit_sync_offsets`](crate::Consumer::commit_sync_offsets).
    pub fn alter_group_offsets(&self, group: &str, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.engine_if_open()?.coordinator.alter_offsets(group, offsets)
    }

    /// Deletes a group's committed offsets for these partitions. The deletion is durable when the call returns.
    ///
    /// A partition without a committed offset is ignored.
    ///
    /// # Errors
    ///
    /// - [`GroupSubscribedToTopic`](crate::ErrorKind::GroupSubscribedToTopic) if a member reads one of the topics.
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group does not exist.
    /// - The error from writing to the offsets topic.
    pub fn delete_group_offsets(&self, group: &str, partitions: &[TopicPartition]) -> Result<()> {
        self.engine_if_open()?.coordinator.delete_offsets(group, partitions)
    }

    /// Removes the members with these `group.instance.id`s from a group, or all members if `instance_ids` is `None`.
    ///
    /// The group does not wait for their sessions to expire. A consumer that is still running rejoins at its next poll.
    ///
    /// # Errors
    ///
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group does not exist.
    /// - [`UnknownMemberId`](crate::ErrorKind::UnknownMemberId) if no member has one of the ids. The members with the other ids
    ///   are still removed.
    pub fn remove_group_members(&self, group: &str, instance_ids: Option<&[&str]>) -> Result<()> {
        self.engine_if_open()?.coordinator.remove_members(group, instance_ids)
    }

    /// Deletes a group with its committed offsets, or a share group with its progress.
    ///
    /// The deletion is durable when the call returns. A consumer that joins the group afterwards starts according to its
    /// `auto.offset.reset`.
    ///
    /// Consumers with manually [assigned](crate::Consumer::assign) partitions are not members, so they do not prevent the
    /// deletion. They keep reading, and their next commit recreates the group.
    ///
    /// ```
    /// use thalweg::{Broker, ConsumerConfig, ErrorKind, TopicConfig, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.commit_sync_offsets(&[(TopicPartition::new("orders", 0), 0.into())])?;
    /// consumer.close()?;
    ///
    /// broker.delete_group("billing")?;
    /// let error = broker.delete_group("billing").unwrap_err();
    /// assert!(matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members.
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group has never committed, or its offsets are no longer
    ///   retained.
    /// - The error from writing to the offsets topic. Some offsets may already be deleted. Repeat the call to delete the rest.
    pub fn delete_group(&self, group: &str) -> Result<()> {
        self.engine().delete_group(group)
    }
}

impl Engine {
    /// Implements [`Broker::groups`].
    pub(crate) fn groups(&self) -> Vec<GroupListing> {
        let mut groups = self.coordinator.list_loaded();
        for group in groups.iter_mut().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE) {
            group.state = self.share_groups.state(&group.group);
        }
        groups
    }

    /// Implements [`Broker::delete_group`].
    pub(crate) fn delete_group(&self, group: &str) -> Result<()> {
        self.check_open()?;
        if self.coordinator.is_share_group(group) {
            self.share_groups.delete(group)
        } else {
            self.coordinator.delete_group(group)
        }
    }
}

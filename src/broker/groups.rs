//! Looking after groups.

use std::time::Duration;

use super::broker::Broker;
use super::engine::Engine;
use crate::client::OffsetAndMetadata;
use crate::error::{Error, Result};
use crate::group::{GroupDescription, GroupListing, SHARE_PROTOCOL_TYPE};
use crate::log::OffsetSpec;
use crate::topic::Partition;
use crate::types::{Offset, Timestamp, TopicPartition};

/// Where a group is to go on: see [`Broker::reset_group_offsets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetReset {
    /// At the first record there is.
    Earliest,
    /// At the end.
    Latest,
    /// At this offset.
    To(Offset),
    /// As many offsets further than now, or back if negative.
    ShiftBy(i64),
    /// At the first record that is not older; at the end, if there is none.
    ToTime(Timestamp),
    /// At the first record that is not older than this.
    ByDuration(Duration),
}

impl OffsetReset {
    /// The offset, within what there is. `present` is where the group would go on otherwise.
    pub(super) fn resolve(self, partition: &Partition, present: Option<Offset>, now: Timestamp) -> Result<Offset> {
        let (start, end) = (partition.log_start()?, partition.high_watermark()?);
        let since = |time| {
            Ok::<_, Error>(partition.list_offset(OffsetSpec::Timestamp(time))?.map_or(end, |found| found.offset))
        };
        let offset = match self {
            OffsetReset::Earliest => start,
            OffsetReset::Latest => end,
            OffsetReset::To(offset) => offset,
            OffsetReset::ShiftBy(by) => {
                let present = present.ok_or_else(|| {
                    let name = partition.name();
                    Error::illegal_argument(format!("nothing is committed for {name} that could be shifted"))
                })?;
                present.saturating_add(by)
            }
            OffsetReset::ToTime(time) => since(time)?,
            OffsetReset::ByDuration(age) => {
                let age = Timestamp::try_from(age.as_millis()).unwrap_or(Timestamp::MAX);
                since(now.saturating_sub(age))?
            }
        };
        Ok(offset.clamp(start, end))
    }
}

impl Broker {
    /// All groups, by id: those with members, those that have committed something, and share groups.
    pub fn groups(&self) -> Vec<GroupListing> {
        // A process that was forked off may find locked for ever what this asks.
        if self.engine().check_process().is_err() {
            return Vec::new();
        }
        self.engine().groups()
    }

    /// A group with its members, what it has committed and how far that is from the end. It can be printed.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound), or why the group's records could not be read.
    pub fn group(&self, group: &str) -> Result<GroupDescription> {
        self.engine().check_open()?;
        self.engine().coordinator.describe(group)
    }

    /// Has a group without members go on elsewhere, and returns where, in the order of `partitions`. Durable when it returns.
    /// An offset outside of what there is becomes the nearest that there is.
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
    /// [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members,
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition),
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a shift where nothing is committed.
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

    /// What [`reset_group_offsets`](Broker::reset_group_offsets) would do.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn plan_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let engine = self.engine();
        engine.check_open()?;
        let committed = engine.coordinator.committed(group, partitions)?;
        let plan = |(name, committed): (&TopicPartition, Option<OffsetAndMetadata>)| {
            let partition = engine.topics.partition(name)?;
            let committed = committed.map(|committed| committed.offset());
            Ok((name.clone(), to.resolve(&partition, committed, engine.clock.now())?))
        };
        partitions.iter().zip(committed).map(plan).collect()
    }

    /// Commits offsets for a group without members. Durable when it returns.
    ///
    /// # Errors
    ///
    /// [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while the group has members; else as
    /// [`Consumer::commit_sync_offsets`](crate::Consumer::commit_sync_offsets).
    pub fn alter_group_offsets(&self, group: &str, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.engine().check_open()?;
        self.engine().coordinator.alter_offsets(group, offsets)
    }

    /// Forgets what a group has committed for these partitions. Durable when it returns. What it has not committed is no error.
    ///
    /// # Errors
    ///
    /// [`GroupSubscribedToTopic`](crate::ErrorKind::GroupSubscribedToTopic) if a member reads one of the topics,
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound), and what the log of the group answers.
    pub fn delete_group_offsets(&self, group: &str, partitions: &[TopicPartition]) -> Result<()> {
        self.engine().check_open()?;
        self.engine().coordinator.delete_offsets(group, partitions)
    }

    /// Has members leave a group: all, or those with these `group.instance.id`s, whose sessions need not end then. A consumer
    /// that is still there joins again by its next poll.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound); [`UnknownMemberId`](crate::ErrorKind::UnknownMemberId) if nobody
    /// has one of the ids, and the others have left.
    pub fn remove_group_members(&self, group: &str, instance_ids: Option<&[&str]>) -> Result<()> {
        self.engine().check_open()?;
        self.engine().coordinator.remove_members(group, instance_ids)
    }

    /// Deletes a group: forgets all offsets that it has committed, or how far it has come as a share group. Durable when it
    /// returns. A consumer that joins the group afterwards begins where its `auto.offset.reset` says.
    ///
    /// Consumers that have [assigned](crate::Consumer::assign) themselves partitions are no members: they keep nobody from
    /// deleting the group, go on, and make it anew by their next commit.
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
    /// [`NonEmptyGroup`](crate::ErrorKind::NonEmptyGroup) while a consumer is a member of it,
    /// [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if it has committed nothing, or nothing that is still kept, and
    /// what the log of the group answers; then a part of the offsets may be gone, and the same call goes on.
    pub fn delete_group(&self, group: &str) -> Result<()> {
        self.engine().delete_group(group)
    }
}

impl Engine {
    /// As [`Broker::groups`].
    pub(crate) fn groups(&self) -> Vec<GroupListing> {
        let mut groups = self.coordinator.list();
        for group in groups.iter_mut().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE) {
            group.state = self.shares.state(&group.group);
        }
        groups
    }

    /// As [`Broker::delete_group`].
    pub(crate) fn delete_group(&self, group: &str) -> Result<()> {
        self.check_open()?;
        if self.coordinator.is_share_group(group) { self.shares.delete(group) } else { self.coordinator.delete(group) }
    }
}

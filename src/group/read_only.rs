//! Read-only access to the groups of a directory that another process has open, by replaying `__consumer_offsets`.

use super::GroupOffset;
use super::coordinator::administration::{
    LazyTopicNames, SHARE_PROTOCOL_TYPE, describe, fill_log_start_and_end_offsets, listing,
};
use super::description::{GroupDescription, GroupListing, GroupState};
use super::event::EventTime;
use super::machine::GroupStateMachine;
use super::offsets_log::replay;
use super::record::TopicWithShareState;
use crate::collections::HashMap;
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::{
    DirectoryLayout, OFFSETS_TOPIC, Partition, TRANSACTION_STATE_TOPIC, none_if_unknown, partition_for_group,
};
use crate::types::TopicPartition;

/// A snapshot of the groups in `__consumer_offsets`. A member is listed until a record shows that it has left.
#[derive(Debug)]
pub(crate) struct GroupsSnapshot<'p> {
    layout: &'p DirectoryLayout,
    machine: GroupStateMachine,
    has_open_transaction: bool,
}

impl<'p> GroupsSnapshot<'p> {
    /// Reads all groups. Fails if any partition of `__consumer_offsets` cannot be read.
    pub(crate) fn read_all(layout: &'p DirectoryLayout) -> Result<Self> {
        Self::read(layout, None)
    }

    /// Reads the partition of `__consumer_offsets` that stores `group`, including the other groups in it.
    pub(crate) fn read_one(layout: &'p DirectoryLayout, group: &str) -> Result<Self> {
        Self::read(layout, Some(group))
    }

    fn read(layout: &'p DirectoryLayout, only_group: Option<&str>) -> Result<Self> {
        let mut machine = GroupStateMachine::new(BrokerConfig::new());
        let Some(topic) = none_if_unknown(layout.describe(OFFSETS_TOPIC))? else {
            return Ok(GroupsSnapshot { layout, machine, has_open_transaction: false });
        };
        let instant = layout.clock.instant();
        let only_partition = only_group.map(|group| partition_for_group(group, topic.partitions()));
        let mut has_open_transaction = false;
        for number in only_partition.map_or(0..topic.partitions(), |number| number..number + 1) {
            let partition = layout.open_read_only(&TopicPartition::new(OFFSETS_TOPIC, number))?;
            replay(&partition, &mut |record, timestamp| machine.apply(record, EventTime { instant, timestamp }))?;
            has_open_transaction |= partition.high_watermark()? > partition.last_stable_offset()?;
        }
        machine.finish_replay(EventTime { instant, timestamp: layout.clock.now() });
        Ok(GroupsSnapshot { layout, machine, has_open_transaction })
    }

    /// Fails if an open transaction may have been committed, and no broker can write its marker because its state does not open.
    pub(crate) fn with_known_offsets(self) -> Result<Self> {
        if self.has_open_transaction
            && let Some(topic) = none_if_unknown(self.layout.describe(TRANSACTION_STATE_TOPIC))?
        {
            for number in 0..topic.partitions() {
                self.layout.open_read_only(&TopicPartition::new(TRANSACTION_STATE_TOPIC, number))?;
            }
        }
        Ok(self)
    }

    /// Returns the groups, sorted by name.
    pub(crate) fn list(&self) -> Vec<GroupListing> {
        let names = self.machine.group_names();
        names
            .iter()
            .filter_map(|name| Some(mark_share_group_state_unknown(listing(name, self.machine.group(name)?))))
            .collect()
    }

    /// Describes one group, with its members and offsets.
    pub(crate) fn describe(&self, name: &str) -> Result<GroupDescription> {
        let group = self.machine.group(name).ok_or_else(|| Error::unknown_group(name))?;
        let names = LazyTopicNames::new(Box::new(|| self.layout.topic_names_by_id().unwrap_or_default()));
        let mut description = describe(name, group, &names);
        description.listing = mark_share_group_state_unknown(description.listing);
        for offset in &mut description.offsets {
            fill_log_start_and_end_offsets(offset, self.layout.open_read_only(&offset.partition));
        }
        Ok(self.with_deleted_unread(description))
    }

    /// Describes all groups except share groups. Each partition is opened once, however many groups read it.
    pub(crate) fn describe_all(&self) -> Vec<GroupDescription> {
        let names = LazyTopicNames::new(Box::new(|| self.layout.topic_names_by_id().unwrap_or_default()));
        let mut opened: HashMap<TopicPartition, Result<Arc<Partition>>> = HashMap::default();
        let listed = self.list().into_iter().filter(|listing| listing.protocol_type != SHARE_PROTOCOL_TYPE);
        let described = listed.filter_map(|listing| {
            let mut group = describe(&listing.group, self.machine.group(&listing.group)?, &names);
            for offset in &mut group.offsets {
                let open = || self.layout.open_read_only(&offset.partition);
                fill_log_start_and_end_offsets(
                    offset,
                    opened.entry(offset.partition.clone()).or_insert_with(open).clone(),
                );
            }
            Some(self.with_deleted_unread(group))
        });
        described.collect()
    }

    /// Adds the records between each committed offset and the log start.
    fn with_deleted_unread(&self, mut description: GroupDescription) -> GroupDescription {
        let group = self.machine.group(&description.listing.group).filter(|_| !description.listing.is_internal());
        let Some(group) = group else { return description };
        for offset in description.offsets.iter_mut().filter(|offset| offset.committed.is_some()) {
            let stored = group.offsets.get(&offset.partition);
            offset.deleted_unread = stored.zip(offset.start).map_or(0, |(stored, start)| stored.missed_below(start));
        }
        for (partition, stored) in
            group.offsets.iter().filter(|(key, it)| it.is_start_position() && group.has_progress_in(key))
        {
            let mut gap = GroupOffset {
                partition: partition.clone(),
                committed: None,
                deleted_unread: 0,
                start: None,
                end: None,
            };
            fill_log_start_and_end_offsets(&mut gap, self.layout.open_read_only(partition));
            gap.deleted_unread = gap.start.map_or(0, |start| stored.missed_below(start));
            if 0 < gap.deleted_unread {
                description.offsets.retain(|offset| offset.partition != *partition);
                description.offsets.insert(description.offsets.partition_point(|it| it.partition < *partition), gap);
            }
        }
        description
    }

    /// Returns the names of all share groups.
    pub(crate) fn share_groups(&self) -> Vec<String> {
        let listed = self.list().into_iter().filter(|listing| listing.protocol_type == SHARE_PROTOCOL_TYPE);
        listed.map(|listing| listing.group).collect()
    }

    /// Returns the topics and partitions for which a share group has state.
    ///
    /// # Errors
    ///
    /// `GroupIdNotFound` if `name` is not a share group.
    pub(crate) fn topics_with_share_state(&self, name: &str) -> Result<&[TopicWithShareState]> {
        Ok(self.machine.share_group(name).ok_or_else(|| Error::unknown_group(name))?.topics_with_share_state())
    }
}

/// Sets the state of a share group to `Unknown`, because its members are not stored in the log.
fn mark_share_group_state_unknown(listing: GroupListing) -> GroupListing {
    let state = if listing.protocol_type == SHARE_PROTOCOL_TYPE { GroupState::Unknown } else { listing.state };
    GroupListing { state, ..listing }
}

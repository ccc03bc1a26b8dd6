//! Read-only access to the share groups of a directory that another process may have open, based on the state topic.

use uuid::Uuid;

use super::description::{
    ShareGroupDescription, SharePartitionDescription, ShareRecordDescription, describe_in_flight_records,
    describe_state, oldest_record_timestamp,
};
use super::groups::missing_topic_error;
use super::in_flight::{DeliveryTime, InFlightRecords, RecordProgress, UnfinishedOffsets};
use super::state::log::{StoredState, replay};
use super::state::record::StateKey;
use crate::collections::{HashMap, SharedSort, SortedMap};
use crate::error::{Error, Result};
use crate::group::{GroupListing, GroupState, GroupsSnapshot, SHARE_PROTOCOL_TYPE, TopicWithShareState};
use crate::sync::Arc;
use crate::topic::{DirectoryLayout, Partition, SHARE_STATE_TOPIC, none_if_unknown, partition_for_group};
use crate::types::{Offset, Timestamp, TopicPartition};

/// Describes a share group from its stored state. A record whose delivery has no recorded end counts as acquired.
///
/// # Errors
///
/// `GroupIdNotFound`, or the error that prevents reading the group's stored state.
pub(crate) fn describe_stored_group(layout: &DirectoryLayout, group: &str) -> Result<ShareGroupDescription> {
    StoredShareGroups::read_one(layout, group)?.describe(layout, group, &layout.topic_names_by_id()?)
}

pub(crate) fn is_stored_share_group(layout: &DirectoryLayout, name: &str) -> Result<bool> {
    Ok(GroupsSnapshot::read_one(layout, name)?.topics_with_share_state(name).is_ok())
}

/// Describes all share groups with a single pass over the stored state.
///
/// # Errors
///
/// Fails if the stored state of any group cannot be read.
pub(crate) fn describe_all_stored_groups(layout: &DirectoryLayout) -> Result<Vec<ShareGroupDescription>> {
    let (groups, names) = (StoredShareGroups::read(layout)?, layout.topic_names_by_id()?);
    groups.names().iter().map(|group| groups.describe(layout, group, &names)).collect()
}

/// The offsets that a share group has not finished in one partition, according to its stored state.
#[derive(Debug)]
pub(crate) struct UnfinishedRecords {
    in_flight: InFlightRecords,
    has_deleted_records: bool,
}

impl UnfinishedRecords {
    /// Treats all offsets from `start` on as unfinished, for a group that has no state for the partition.
    pub(crate) fn all_from(start: Offset) -> Self {
        UnfinishedRecords { in_flight: InFlightRecords::new(start), has_deleted_records: false }
    }

    /// Reads the stored state of `group` for `partition`.
    ///
    /// # Errors
    ///
    /// `GroupIdNotFound`, or the error that prevents reading the group's stored state.
    pub(crate) fn read(layout: &DirectoryLayout, group: &str, partition: &Partition) -> Result<Self> {
        let states = StoredShareGroups::read_one(layout, group)?;
        let (names, name) = (layout.topic_names_by_id()?, partition.name());
        let is_for_partition = |key: &StateKey| {
            names.get(&key.topic_id).is_some_and(|topic| **topic == *name.topic()) && key.partition == name.partition()
        };
        let stored = states.of_group(group).iter().find(|(key, _)| is_for_partition(key));
        UnfinishedRecords::from_stored(layout, partition, stored.map(|(_, stored)| stored))
    }

    fn from_stored(layout: &DirectoryLayout, partition: &Partition, stored: Option<&StoredState>) -> Result<Self> {
        let log_start = partition.log_start()?;
        let Some(stored) = stored else { return Ok(UnfinishedRecords::all_from(log_start)) };
        let now = DeliveryTime { monotonic: 0, wall: layout.clock.now() };
        let mut in_flight = stored.to_in_flight_records(partition, Offset::MAX, now);
        let has_deleted_records = 0 < in_flight.advance_start(log_start);
        Ok(UnfinishedRecords { in_flight, has_deleted_records })
    }

    /// Returns whether the log has deleted unfinished records, which now count as finished.
    pub(crate) fn has_deleted_records(&self) -> bool {
        self.has_deleted_records
    }

    pub(crate) fn unfinished_offsets(&self, log_end: Offset) -> UnfinishedOffsets {
        self.in_flight.unfinished_offsets(log_end, true)
    }

    /// Returns the state of the record at `offset`, given the time at which the group's state was read.
    pub(crate) fn progress_of(&self, offset: Offset, read_at: Timestamp) -> RecordProgress {
        self.in_flight.progress_of(offset, DeliveryTime { monotonic: 0, wall: read_at })
    }

    pub(crate) fn describe(&self) -> Vec<ShareRecordDescription> {
        describe_in_flight_records(&self.in_flight, 0)
    }

    /// Returns the first unfinished offset at or after `from`.
    pub(crate) fn next_unfinished_offset(&self, from: Offset) -> Offset {
        self.in_flight.next_unfinished_offset(from)
    }
}

/// The stored state of all share groups, or of one.
pub(crate) struct StoredShareGroups<'a> {
    recorded: GroupsSnapshot<'a>,
    /// The states of each group's share-partitions.
    by_group: HashMap<String, Vec<(StateKey, StoredState)>>,
    /// The corrupt partitions of the state topic, with their errors.
    errors_by_corrupt_partition: SortedMap<i32, Error>,
    partition_count: i32,
}

impl<'a> StoredShareGroups<'a> {
    pub(crate) fn read(layout: &'a DirectoryLayout) -> Result<Self> {
        StoredShareGroups::read_states(layout, GroupsSnapshot::read_all(layout)?, None)
    }

    /// Fails unless `group` exists, and all its state is known.
    fn read_one(layout: &'a DirectoryLayout, group: &str) -> Result<Self> {
        let groups = StoredShareGroups::read_states(layout, GroupsSnapshot::read_one(layout, group)?, Some(group))?;
        groups.check_state_not_lost(group, groups.recorded.topics_with_share_state(group)?)?;
        Ok(groups)
    }

    fn describe(
        &self,
        layout: &DirectoryLayout,
        group: &str,
        names: &HashMap<Uuid, Arc<str>>,
    ) -> Result<ShareGroupDescription> {
        let topics = self.recorded.topics_with_share_state(group)?;
        self.check_state_not_lost(group, topics)?;
        for topic in topics.iter().filter(|topic| !names.contains_key(&topic.topic_id)) {
            none_if_unknown(layout.describe(&topic.name))?; // `names` lacks unreadable topics as well as deleted ones
        }
        let mut partitions = Vec::new();
        for (key, stored) in self.of_group(group) {
            let Some(topic) = names.get(&key.topic_id) else { continue }; // the topic was deleted
            let partition = layout.open_read_only(&TopicPartition::new(topic.as_ref(), key.partition));
            if let Some(partition) = none_if_unknown(partition)? {
                partitions.push(describe_stored_partition(layout, &partition, stored)?);
            }
        }
        partitions.shared_sort_by(|a, b| a.partition.cmp(&b.partition));
        let (group, protocol_type) = (group.to_owned(), SHARE_PROTOCOL_TYPE.to_owned());
        let listing = GroupListing { group, protocol_type, state: GroupState::Unknown };
        Ok(ShareGroupDescription { listing, members: Vec::new(), partitions })
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.recorded.share_groups()
    }

    /// Fails if `group` has state for the topic `name`, which does not exist. A deletion would have removed that state.
    pub(crate) fn check_topic_not_missing(&self, group: &str, name: &str) -> Result<()> {
        let states = self.of_group(group);
        if states.is_empty() {
            return Ok(());
        }
        let has_state = |topic: &TopicWithShareState| {
            topic.name == name && states.iter().any(|(key, _)| key.topic_id == topic.topic_id)
        };
        if self.recorded.topics_with_share_state(group)?.iter().any(has_state) {
            Err(missing_topic_error(group, name))
        } else {
            Ok(())
        }
    }

    /// Returns the unfinished records of a partition of the topic `topic_id`. A group that does not exist has finished none.
    pub(crate) fn unfinished_records(
        &self,
        layout: &DirectoryLayout,
        group: &str,
        topic_id: Uuid,
        partition: &Partition,
    ) -> Result<UnfinishedRecords> {
        self.check_state_not_lost(group, self.recorded.topics_with_share_state(group).unwrap_or_default())?;
        let is_for_partition =
            |key: &StateKey| key.topic_id == topic_id && key.partition == partition.name().partition();
        let stored = self.of_group(group).iter().find(|(key, _)| is_for_partition(key));
        UnfinishedRecords::from_stored(layout, partition, stored.map(|(_, stored)| stored))
    }

    fn read_states(layout: &DirectoryLayout, recorded: GroupsSnapshot<'a>, only: Option<&str>) -> Result<Self> {
        let partition_count =
            none_if_unknown(layout.describe(SHARE_STATE_TOPIC))?.map_or(0, |topic| topic.partitions());
        let (mut by_group, mut errors_by_corrupt_partition) = (HashMap::<_, Vec<_>>::default(), SortedMap::new());
        for number in 0..partition_count {
            let partition = layout.open_read_only(&TopicPartition::new(SHARE_STATE_TOPIC, number));
            let replayed = partition.and_then(|partition| replay(&partition));
            let (found, damage) = replayed.unwrap_or_else(|error| (SortedMap::new(), Some(error)));
            for (key, stored) in found {
                if only.is_none_or(|group| key.group == group) && !stored.has_no_start_offset_or_ranges() {
                    by_group.entry(key.group.clone()).or_default().push((key, stored));
                }
            }
            errors_by_corrupt_partition.extend(damage.map(|error| (number, error)));
        }
        Ok(StoredShareGroups { recorded, by_group, errors_by_corrupt_partition, partition_count })
    }

    /// Fails if corruption may have destroyed some of the group's state. That is the case if a partition listed in
    /// `topics_with_state` has no state, and the partition of `__share_group_state` that should hold that state is
    /// corrupt.
    fn check_state_not_lost(&self, group: &str, topics_with_state: &[TopicWithShareState]) -> Result<()> {
        if self.errors_by_corrupt_partition.is_empty() {
            return Ok(());
        }
        let known = self.of_group(group);
        let keys = topics_with_state.iter().flat_map(|topic| StateKey::all_of(group, topic));
        let mut lost = keys.filter(|key| !known.iter().any(|(known, _)| known == key));
        let damage = lost.find_map(|key| {
            self.errors_by_corrupt_partition.get(&partition_for_group(&key.partitioning_key(), self.partition_count))
        });
        damage.map_or(Ok(()), |error| Err(error.clone()))
    }

    fn of_group(&self, group: &str) -> &[(StateKey, StoredState)] {
        self.by_group.get(group).map_or(&[], Vec::as_slice)
    }
}

fn describe_stored_partition(
    layout: &DirectoryLayout,
    partition: &Partition,
    stored: &StoredState,
) -> Result<SharePartitionDescription> {
    let in_flight = UnfinishedRecords::from_stored(layout, partition, Some(stored))?.in_flight;
    let acquired = in_flight.crash_interrupted_count();
    let oldest = oldest_record_timestamp(partition, in_flight.start());
    let waiting = in_flight.awaiting_delivery_count() - acquired;
    let described = describe_state(partition, &in_flight, Default::default(), 0);
    Ok(SharePartitionDescription { in_hand: acquired, waiting, oldest, ..described })
}

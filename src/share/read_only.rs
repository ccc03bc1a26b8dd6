//! Read-only access to the share groups of a directory that another process may have open, based on the state topic.

use std::collections::{BTreeMap, HashMap};

use uuid::Uuid;

use super::description::{ShareGroupDescription, SharePartitionDescription, describe_state, oldest};
use super::in_flight::{ClockReading, InFlight};
use super::state::log::{Stored, replay};
use super::state::record::StateKey;
use crate::error::{Error, ErrorKind, Result};
use crate::group::{GroupListing, GroupState, RecordedGroups, SHARE_PROTOCOL_TYPE, SharedTopic};
use crate::sync::Arc;
use crate::topic::{Partition, SHARE_STATE_TOPIC, TopicPlace, partition_for_group};
use crate::types::{Offset, TopicPartition};

/// Describes a share group from its stored state. A record whose delivery has no recorded end counts as acquired.
///
/// # Errors
///
/// `GroupIdNotFound`, or the error that prevents reading the group's stored state.
pub(crate) fn describe_recorded(place: &TopicPlace, group: &str) -> Result<ShareGroupDescription> {
    let recorded = RecordedGroups::read_one(place, group)?;
    let shared = recorded.shared_topics(group)?;
    let mut states = States::read(place, |key| key.group == group)?;
    states.check(group, shared)?;
    describe(place, group, states.take(group), &place.names_by_id()?)
}

/// Describes all share groups with a single pass over the stored state.
///
/// # Errors
///
/// Fails if the stored state of any group cannot be read.
pub(crate) fn describe_all_recorded(place: &TopicPlace) -> Result<Vec<ShareGroupDescription>> {
    let recorded = RecordedGroups::read_all(place)?;
    let (mut states, names) = (States::read(place, |_| true)?, place.names_by_id()?);
    let describe = |group: String| {
        states.check(&group, recorded.shared_topics(&group)?)?;
        describe(place, &group, states.take(&group), &names)
    };
    recorded.share_groups().into_iter().map(describe).collect()
}

fn describe(
    place: &TopicPlace,
    group: &str,
    states: Vec<(StateKey, Stored)>,
    names: &HashMap<Uuid, Arc<str>>,
) -> Result<ShareGroupDescription> {
    let mut partitions = Vec::new();
    for (key, stored) in states {
        let Some(topic) = names.get(&key.topic_id) else { continue }; // the topic was deleted
        match place.open_read_only(&TopicPartition::new(topic.as_ref(), key.partition)) {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
            partition => partitions.push(describe_stored(place, &*partition?, &stored)?),
        }
    }
    partitions.sort_by(|a, b| a.partition.cmp(&b.partition));
    let (group, protocol_type) = (group.to_owned(), SHARE_PROTOCOL_TYPE.to_owned());
    let listing = GroupListing { group, protocol_type, state: GroupState::Unknown };
    Ok(ShareGroupDescription { listing, members: Vec::new(), partitions })
}

/// The offsets that a share group has not finished in one partition, according to its stored state.
#[derive(Debug)]
pub(crate) struct Unfinished(InFlight);

impl Unfinished {
    /// Treats all offsets from `start` on as unfinished, for a group that has no state for the partition.
    pub(crate) fn all_from(start: Offset) -> Self {
        Unfinished(InFlight::new(start))
    }

    /// Reads the stored state of `group` for `partition`.
    ///
    /// # Errors
    ///
    /// `GroupIdNotFound`, or the error that prevents reading the group's stored state.
    pub(crate) fn read(place: &TopicPlace, group: &str, partition: &Partition) -> Result<Self> {
        let recorded = RecordedGroups::read_one(place, group)?;
        let mut states = States::read(place, |key| key.group == group)?;
        states.check(group, recorded.shared_topics(group)?)?;
        let (names, name) = (place.names_by_id()?, partition.name());
        let is_its = |key: &StateKey| {
            names.get(&key.topic_id).is_some_and(|topic| **topic == *name.topic()) && key.partition == name.partition()
        };
        let log_start = partition.log_start()?;
        let stored = states.take(group).into_iter().find(|(key, _)| is_its(key));
        let Some((_, stored)) = stored else { return Ok(Unfinished::all_from(log_start)) };
        let mut in_flight =
            stored.in_flight(partition, Offset::MAX, ClockReading { monotonic: 0, wall: place.clock.now() });
        in_flight.raise(log_start);
        Ok(Unfinished(in_flight))
    }

    /// Returns the first unfinished offset at or after `from`.
    pub(crate) fn next_from(&self, from: Offset) -> Offset {
        self.0.unfinished_from(from).map_or(self.0.end().max(from), |(first, _)| first)
    }
}

/// The share-partition states that were read from the state topic.
struct States {
    /// The states of each group's share-partitions.
    by_group: HashMap<String, Vec<(StateKey, Stored)>>,
    /// The corrupt partitions of the state topic, with their errors.
    damaged: BTreeMap<i32, Error>,
    count: i32,
}

impl States {
    fn read(place: &TopicPlace, is_wanted: impl Fn(&StateKey) -> bool) -> Result<Self> {
        let mut states = States { by_group: HashMap::new(), damaged: BTreeMap::new(), count: 0 };
        states.count = match place.describe(SHARE_STATE_TOPIC) {
            Ok(topic) => topic.partitions(),
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => return Ok(states),
            Err(error) => return Err(error),
        };
        for number in 0..states.count {
            let partition = place.open_read_only(&TopicPartition::new(SHARE_STATE_TOPIC, number))?;
            let (found, damage) = replay(&partition)?;
            for (key, stored) in found.into_iter().filter(|(key, stored)| is_wanted(key) && !stored.is_unused()) {
                states.by_group.entry(key.group.clone()).or_default().push((key, stored));
            }
            states.damaged.extend(damage.map(|error| (number, error)));
        }
        Ok(states)
    }

    /// Fails if a share-partition listed in `shared` has no state, and its state belongs to a corrupt partition of the
    /// state topic.
    fn check(&self, group: &str, shared: &[SharedTopic]) -> Result<()> {
        if self.damaged.is_empty() {
            return Ok(());
        }
        let known = self.by_group.get(group).map_or(&[][..], Vec::as_slice);
        let keys = shared.iter().flat_map(|topic| {
            let key =
                |partition: &i32| StateKey { group: group.to_owned(), topic_id: topic.topic_id, partition: *partition };
            topic.partitions.iter().map(key)
        });
        let mut lost = keys.filter(|key| !known.iter().any(|(known, _)| known == key));
        let damage = lost.find_map(|key| self.damaged.get(&partition_for_group(&key.place(), self.count)));
        damage.map_or(Ok(()), |error| Err(error.clone()))
    }

    fn take(&mut self, group: &str) -> Vec<(StateKey, Stored)> {
        self.by_group.remove(group).unwrap_or_default()
    }
}

fn describe_stored(place: &TopicPlace, partition: &Partition, stored: &Stored) -> Result<SharePartitionDescription> {
    let mut in_flight =
        stored.in_flight(partition, Offset::MAX, ClockReading { monotonic: 0, wall: place.clock.now() });
    in_flight.raise(partition.log_start()?);
    let in_hand = in_flight.cut_count();
    let oldest = oldest(partition, in_flight.start());
    let waiting = in_flight.waiting_count() - in_hand;
    Ok(SharePartitionDescription { in_hand, waiting, oldest, ..describe_state(partition, &in_flight, 0) })
}

//! Retention of mirrored topics: local records are deleted once the cluster has them and local groups have read them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::backlog::pattern_of;
use super::config::MirrorConfig;
use super::source::MirrorSource;
use crate::broker::Engine;
use crate::error::Result;
use crate::group::SHARE_PROTOCOL_TYPE;
use crate::types::{Offset, TopicPartition};

/// Disables time- and size-based retention on the mirrored topics. This needs no connection to the cluster.
pub(super) fn disable_retention(engine: &Engine, config: &MirrorConfig) -> Result<()> {
    for topic in config.local_topics(engine)? {
        let settings = topic.config();
        if settings.get_retention().is_some() || settings.get_retention_bytes().is_some() {
            engine
                .topics
                .alter_with(topic.name(), &|current| Ok(Some(current.clone().retention(None).retention_bytes(None))))?;
        }
    }
    Ok(())
}

/// Deletes the replicated records that every local group reading the topic has consumed. Other
/// mirrors count as such groups; `mirror_group` is this mirror's group. Returns the groups that keep replicated records from
/// being deleted.
pub(super) fn delete_replicated_records(
    engine: &Engine,
    source: &MirrorSource,
    mirror_group: &str,
) -> Result<Vec<String>> {
    let (readers, mut blocking_groups) = (group_positions_by_topic(engine, mirror_group)?, BTreeSet::new());
    for (name, part) in &source.partitions {
        let topic = engine.topics.get(name.topic())?;
        let policy = topic.config().get_cleanup_policy();
        let start = part.partition.log_start()?;
        let withheld_start = part.withheld.as_ref().map_or(Offset::MAX, |withheld| withheld.offsets.start);
        let deletable_end = part.replicated_end_offset.min(withheld_start);
        let mut before = deletable_end;
        if !policy.deletes() || !part.are_limits_current || before <= start {
            continue;
        }
        for (group, offsets) in readers.get(name.topic()).into_iter().flatten() {
            // If the group reads this topic but has no offset for this partition, assume that it still needs the whole
            // partition.
            let position = offsets.get(&name.partition()).copied().unwrap_or(0);
            if position < deletable_end {
                before = before.min(position);
                blocking_groups.insert(group.clone());
            }
        }
        for group in topic.config().get_retention_groups() {
            let position = engine.coordinator.first_held_offset(group, &part.partition);
            if position < deletable_end {
                before = before.min(position);
                blocking_groups.insert(group.clone());
            }
        }
        if start < before {
            part.partition.delete_records_once(before)?;
        }
    }
    Ok(blocking_groups.into_iter().collect())
}

/// A group's name and its offset in each partition of one topic.
type GroupPositions = (String, BTreeMap<i32, Offset>);

/// Returns the groups that read each topic, except the group `mirror_group`. Fails if any group is unavailable, because it may
/// need any record.
fn group_positions_by_topic(engine: &Engine, mirror_group: &str) -> Result<HashMap<String, Vec<GroupPositions>>> {
    let mut groups: Vec<(String, Vec<(TopicPartition, Offset)>)> = Vec::new();
    for group in engine.coordinator.describe_all()?.into_iter().filter(|group| group.listing.group != mirror_group) {
        // If this group belongs to another mirror, treat every topic that matches its pattern as unread from offset 0,
        // because that mirror may not have seen the topic yet. The group's committed offsets, inserted below, override
        // these zeros.
        let mut subscribed = Vec::new();
        if let Some(pattern) = pattern_of(&group) {
            let topics = engine.topics.all().into_iter().filter(|topic| pattern.matches(topic.name()));
            subscribed.extend(topics.map(|topic| (TopicPartition::new(&**topic.name(), 0), 0)));
        }
        let committed = |offset: crate::group::GroupOffset| {
            let position = offset.committed.as_ref().map_or(0, |position| position.offset());
            (offset.partition, position)
        };
        groups.push((
            group.listing.group,
            subscribed.into_iter().chain(group.offsets.into_iter().map(committed)).collect(),
        ));
    }
    for listing in
        engine.coordinator.list_loaded().into_iter().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE)
    {
        let starts = engine.share_groups.start_offsets(&listing.group);
        groups.push((listing.group, starts));
    }
    let mut readers: HashMap<String, Vec<GroupPositions>> = HashMap::new();
    for (group, offsets) in groups {
        let mut by_topic: HashMap<String, BTreeMap<i32, Offset>> = HashMap::new();
        for (partition, position) in offsets {
            by_topic.entry(partition.topic().to_owned()).or_default().insert(partition.partition(), position);
        }
        for (topic, offsets) in by_topic {
            readers.entry(topic).or_default().push((group.clone(), offsets));
        }
    }
    Ok(readers)
}

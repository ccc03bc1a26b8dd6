//! The space of what is handed over.

use std::collections::{BTreeMap, HashMap};

use super::backlog::pattern_of;
use super::config::MirrorConfig;
use super::source::Source;
use crate::broker::Engine;
use crate::error::Result;
use crate::group::SHARE_PROTOCOL_TYPE;
use crate::types::{Offset, TopicPartition};

/// Has the topics of a mirror keep everything until somebody deletes it, whether the cluster is there or not.
pub(super) fn hold(engine: &Engine, config: &MirrorConfig) -> Result<()> {
    for topic in config.local_topics(engine)? {
        let described = topic.describe();
        let settings = described.config();
        if settings.get_retention().is_some() || settings.get_retention_bytes().is_some() {
            engine.topics.alter(topic.name(), settings.clone().retention(None).retention_bytes(None))?;
        }
    }
    Ok(())
}

/// Deletes what is on the cluster and what every local group that reads the topic has passed. Other mirrors are such groups; `own`
/// is that of this one.
pub(super) fn free(engine: &Engine, source: &Source, own: &str) -> Result<()> {
    let readers = readers(engine, own)?;
    for (name, part) in &source.parts {
        // A group that has read any partition of a topic has the others still to read, unless it says otherwise.
        let places = readers.get(name.topic()).into_iter().flatten();
        let before = places
            .map(|places| places.get(&name.partition()).copied().unwrap_or(0))
            .fold(part.handed_over, Offset::min);
        let policy = engine.topics.get(name.topic())?.describe().config().get_cleanup_policy();
        if policy.deletes() && part.partition.log_start()? < before {
            part.partition.delete_records(before)?;
        }
    }
    Ok(())
}

/// Of each topic that groups read how far each of them has come, by the numbers of the partitions.
fn readers(engine: &Engine, own: &str) -> Result<HashMap<String, Vec<BTreeMap<i32, Offset>>>> {
    let mut groups: Vec<Vec<(TopicPartition, Offset)>> = Vec::new();
    for group in engine.coordinator.describe_all().into_iter().filter(|group| group.listing.group != own) {
        // A mirror also needs the topics that it has not seen yet. Its places come behind these, and replace them.
        let mut wanted = Vec::new();
        if let Some(pattern) = pattern_of(&group) {
            let topics = engine.topics.all().into_iter().filter(|topic| pattern.matches(topic.name()));
            wanted.extend(topics.map(|topic| (TopicPartition::new(&**topic.name(), 0), 0)));
        }
        let committed = |offset: crate::group::GroupOffset| {
            let place = offset.committed.as_ref().map_or(0, |place| place.offset());
            (offset.partition, place)
        };
        groups.push(wanted.into_iter().chain(group.offsets.into_iter().map(committed)).collect());
    }
    for listing in engine.coordinator.list().into_iter().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE) {
        let group = engine.shares.describe(&listing.group)?;
        groups.push(group.partitions.into_iter().map(|share| (share.partition, share.start)).collect());
    }
    let mut readers: HashMap<String, Vec<BTreeMap<i32, Offset>>> = HashMap::new();
    for places in groups {
        let mut by_topic: HashMap<String, BTreeMap<i32, Offset>> = HashMap::new();
        for (partition, place) in places {
            by_topic.entry(partition.topic().to_owned()).or_default().insert(partition.partition(), place);
        }
        by_topic.into_iter().for_each(|(topic, places)| readers.entry(topic).or_default().push(places));
    }
    Ok(readers)
}

//! The space of what is handed over.

use std::collections::{BTreeMap, BTreeSet, HashMap};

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
/// is that of this one. Returns the groups for which records stay that are on the cluster.
pub(super) fn free(engine: &Engine, source: &Source, own: &str) -> Result<Vec<String>> {
    let (readers, mut holders) = (readers(engine, own)?, BTreeSet::new());
    for (name, part) in &source.parts {
        let policy = engine.topics.get(name.topic())?.describe().config().get_cleanup_policy();
        let (start, mut before) = (part.partition.log_start()?, part.handed_over);
        if !policy.deletes() || before <= start {
            continue;
        }
        for (group, places) in readers.get(name.topic()).into_iter().flatten() {
            // A group that has read any partition of a topic has the others still to read, unless it says otherwise.
            let place = places.get(&name.partition()).copied().unwrap_or(0);
            if place < part.handed_over {
                before = before.min(place);
                holders.insert(group);
            }
        }
        if start < before {
            part.partition.delete_records(before)?;
        }
    }
    Ok(holders.into_iter().cloned().collect())
}

/// A group, and how far it has come in a topic, by the numbers of the partitions.
type Reader = (String, BTreeMap<i32, Offset>);

/// The readers of each topic that has some.
fn readers(engine: &Engine, own: &str) -> Result<HashMap<String, Vec<Reader>>> {
    let mut groups: Vec<(String, Vec<(TopicPartition, Offset)>)> = Vec::new();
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
        groups
            .push((group.listing.group, wanted.into_iter().chain(group.offsets.into_iter().map(committed)).collect()));
    }
    for listing in engine.coordinator.list().into_iter().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE) {
        let starts = engine.shares.starts(&listing.group);
        groups.push((listing.group, starts));
    }
    let mut readers: HashMap<String, Vec<Reader>> = HashMap::new();
    for (group, places) in groups {
        let mut by_topic: HashMap<String, BTreeMap<i32, Offset>> = HashMap::new();
        for (partition, place) in places {
            by_topic.entry(partition.topic().to_owned()).or_default().insert(partition.partition(), place);
        }
        by_topic
            .into_iter()
            .for_each(|(topic, places)| readers.entry(topic).or_default().push((group.clone(), places)));
    }
    Ok(readers)
}

//! What a mirror has still to hand over. It outlives sessions: it matters most while there is none.
//!
//! It is also committed for a local group of the mirror's own, so that other mirrors of the same topics leave those records alone.
//! What is sent never depends on that group: only the cluster knows what it has.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::config::MirrorConfig;
use super::source::Source;
use crate::broker::Engine;
use crate::client::{OffsetAndMetadata, TopicPattern};
use crate::error::Result;
use crate::group::GroupDescription;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// With what the names of a mirror's own groups and topics begin.
pub(super) const OWN_PREFIX: &str = "thalweg-mirror-";

/// Time after which places are committed again that have not moved: a group forgets what is not used.
const REFRESH: Duration = Duration::from_secs(600);

/// Bytes of the longest pattern that is committed beside a place.
const PATTERN_MAX: usize = 1000;

/// The partitions of a running mirror, each with the offset before which it needs nothing.
#[derive(Debug)]
pub(super) struct Backlog {
    group: String,
    places: HashMap<TopicPartition, (Arc<Partition>, Offset)>,
    /// When they were committed, unless one has moved since.
    committed: Option<Instant>,
}

impl Backlog {
    /// The address is part of the group's name because mirrors to two clusters have one id by default.
    pub(super) fn new(config: &MirrorConfig, id: &str) -> Self {
        Backlog { group: format!("{OWN_PREFIX}{id}@{}", config.address()), places: HashMap::new(), committed: None }
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    /// Takes on partitions that have come, where the group is or else at their start, and drops those that are gone.
    pub(super) fn follow_topics(&mut self, engine: &Engine, config: &MirrorConfig) -> Result<()> {
        let topics = config.local_topics(engine)?;
        let mut former = std::mem::take(&mut self.places);
        let committed = std::cell::LazyCell::new(|| {
            let offsets = engine.coordinator.describe(&self.group).into_iter().flat_map(|group| group.offsets);
            offsets.filter_map(|at| Some((at.partition, at.committed?.offset()))).collect::<HashMap<_, _>>()
        });
        for partition in topics.iter().flat_map(|topic| topic.partitions()) {
            let known = former.remove(partition.name()).filter(|(known, _)| Arc::ptr_eq(known, partition));
            let entry = known.unwrap_or_else(|| {
                self.committed = None;
                let place = committed.get(partition.name()).copied().or_else(|| partition.log_start().ok());
                (Arc::clone(partition), place.unwrap_or(0))
            });
            self.places.insert(partition.name().clone(), entry);
        }
        Ok(())
    }

    /// Takes the places of a session.
    pub(super) fn follow(&mut self, source: &Source) {
        for (name, part) in &source.parts {
            let former = self.places.insert(name.clone(), (Arc::clone(&part.partition), part.handed_over));
            if former.is_none_or(|(_, place)| place != part.handed_over) {
                self.committed = None;
            }
        }
    }

    /// The offset before which each record is handed over, counted as lost, or older than the mirror.
    pub(super) fn place(&self, name: &TopicPartition) -> Option<Offset> {
        self.places.get(name).map(|(_, place)| *place)
    }

    /// Commits the places, with the pattern for topics that are made while the mirror does not look. A failure does not stop the
    /// mirror: on a full disk it is the mirror that makes room.
    pub(super) fn commit(&mut self, engine: &Engine, config: &MirrorConfig) {
        let now = engine.clock.instant();
        if self.places.is_empty() || self.committed.is_some_and(|then| now < then + REFRESH) {
            return;
        }
        let pattern = if config.topics.len() <= PATTERN_MAX { config.topics.as_str() } else { ".*" };
        let at = |place: Offset| OffsetAndMetadata::new(place).with_metadata(pattern);
        let places: Vec<_> = self.places.iter().map(|(name, (_, place))| (name.clone(), at(*place))).collect();
        match engine.coordinator.alter_offsets(&self.group, &places) {
            Ok(()) => self.committed = Some(now),
            Err(_) if engine.check_open().is_err() => {}
            Err(error) => tracing::warn!("the mirror could not tell other mirrors what it still needs: {error}"),
        }
    }

    /// Lets go of the partitions, so that no deleted topic is kept between runs.
    pub(super) fn clear(&mut self) {
        self.places.clear();
    }

    /// Holds nothing any more: the mirror can never go on with this id.
    pub(super) fn give_up(&mut self, engine: &Engine) {
        self.clear();
        let _ = engine.coordinator.delete(&self.group); // or else it expires
    }

    /// The number of offsets that wait, and the earliest time among the first waiting records of the partitions.
    pub(super) fn measure(&self) -> (u64, Option<Timestamp>) {
        let (mut count, mut oldest) = (0, None);
        for (partition, place) in self.places.values() {
            let (Ok(start), Ok(end)) = (partition.log_start(), partition.high_watermark()) else { continue };
            let first = start.max(*place);
            if first < end {
                count += end.abs_diff(first);
                oldest = oldest.into_iter().chain(time_at(partition, first)).min();
            }
        }
        (count, oldest)
    }
}

/// The topics that a mirror wants, if the group is that of one.
pub(super) fn pattern_of(group: &GroupDescription) -> Option<TopicPattern> {
    group.listing.group.strip_prefix(OWN_PREFIX).filter(|rest| rest.contains('@'))?;
    TopicPattern::new(group.offsets.iter().find_map(|offset| offset.committed.as_ref())?.metadata()).ok()
}

pub(super) fn time_at(partition: &Partition, offset: Offset) -> Option<Timestamp> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().map(|record| record.timestamp()).filter(|time| *time != NO_TIMESTAMP)
}

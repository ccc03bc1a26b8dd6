//! What a mirror has still to hand over. It outlives sessions: it matters most while there is none.
//!
//! It is also committed for a local group of the mirror's own, so that other mirrors of the same topics leave those records alone.
//! What is sent never depends on that group: only the cluster knows what it has.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::config::MirrorConfig;
use super::source::Source;
use crate::broker::Engine;
use crate::client::TopicPattern;
use crate::error::Result;
use crate::group::GroupDescription;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// With what the names of a mirror's own groups and topics begin.
pub(super) const OWN_PREFIX: &str = "thalweg-mirror-";

/// Time after which places are committed again that have not moved: a group forgets what is not used.
const REFRESH: Duration = Duration::from_secs(600);

/// Bytes of the longest pattern that is committed.
const PATTERN_MAX: usize = 1000;

/// The pattern is committed for this topic, which does not exist: the group has to outlast all of the mirror's topics.
const PATTERN_TOPIC: &str = "__mirror_pattern";

/// What is committed beside a place that is a guess.
const GUESSED: &str = "guessed";

/// Where a mirror is in a partition.
#[derive(Debug)]
struct Place {
    partition: Arc<Partition>,
    /// The mirror needs nothing before it.
    offset: Offset,
    /// Whether it is only where the log began when the mirror found no commit. The cluster may know of an earlier place.
    is_guess: bool,
}

/// The partitions of a running mirror, each with its place.
#[derive(Debug)]
pub(super) struct Backlog {
    group: String,
    places: HashMap<TopicPartition, Place>,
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
        let group = std::cell::LazyCell::new(|| {
            let group = engine.coordinator.describe(&self.group).ok();
            let has_pattern = group.as_ref().and_then(committed_pattern) == Some(config.topics.as_str());
            let offsets = group.into_iter().flat_map(|group| group.offsets);
            (offsets.filter_map(|at| Some((at.partition, at.committed?))).collect::<HashMap<_, _>>(), has_pattern)
        });
        for partition in topics.iter().flat_map(|topic| topic.partitions()) {
            let known = former.remove(partition.name()).filter(|known| Arc::ptr_eq(&known.partition, partition));
            let place = known.unwrap_or_else(|| {
                self.committed = None;
                let (committed, has_pattern) = &*group;
                let (offset, is_guess) = match committed.get(partition.name()) {
                    Some(at) => (at.offset(), at.metadata() == GUESSED),
                    None if *has_pattern => (0, false), // it is younger than the mirror, which needs all of it
                    None => (partition.log_start().unwrap_or(0), true),
                };
                Place { partition: Arc::clone(partition), offset, is_guess }
            });
            self.places.insert(partition.name().clone(), place);
        }
        Ok(())
    }

    /// Takes the places of a session.
    pub(super) fn follow(&mut self, source: &Source) {
        for (name, part) in &source.parts {
            let place = Place { partition: Arc::clone(&part.partition), offset: part.handed_over, is_guess: false };
            let former = self.places.insert(name.clone(), place);
            if former.is_none_or(|former| former.is_guess || former.offset != part.handed_over) {
                self.committed = None;
            }
        }
    }

    /// The offset before which each record is handed over, counted as lost, or older than the mirror. `there` is the place that the
    /// cluster has.
    pub(super) fn accounted(&self, partition: &Arc<Partition>, there: Option<Offset>) -> Offset {
        match self.places.get(partition.name()).filter(|place| Arc::ptr_eq(&place.partition, partition)) {
            Some(place) if place.is_guess => there.unwrap_or(place.offset),
            Some(place) => place.offset.max(there.unwrap_or(0)),
            None => there.unwrap_or(0), // it has come since the last look
        }
    }

    /// Commits the places, with the pattern for topics that are made while the mirror does not look. A failure does not stop the
    /// mirror: on a full disk it is the mirror that makes room.
    pub(super) fn commit(&mut self, engine: &Engine, config: &MirrorConfig) {
        let now = engine.clock.instant();
        if config.is_from_cluster || self.committed.is_some_and(|then| now < then + REFRESH) {
            return;
        }
        let pattern = if config.topics.len() <= PATTERN_MAX { config.topics.as_str() } else { ".*" };
        let pattern_key = TopicPartition::new(PATTERN_TOPIC, 0);
        let places = self.places.iter().map(|(name, place)| {
            (name, Some(place.partition.topic_id()), place.offset, if place.is_guess { GUESSED } else { "" })
        });
        let places: Vec<_> = places.chain([(&pattern_key, None, 0, pattern)]).collect();
        match engine.coordinator.note_places(&self.group, &places) {
            Ok(()) => self.committed = Some(now),
            Err(_) if engine.check_open().is_err() => {}
            Err(error) => tracing::warn!("the mirror could not tell other mirrors what it still needs: {error}"),
        }
    }

    /// Lets go of the partitions, so that no deleted topic is kept between runs.
    pub(super) fn clear(&mut self) {
        self.places.clear();
    }

    /// What to do when the mirror can never go on with this id. Its group stays, or other mirrors would free its records.
    pub(super) fn advise_new_id(&self) -> String {
        format!(
            "Give the mirror another id to hand over once more what is still here. When that one runs, delete the local group {}, \
             which holds the records",
            self.group
        )
    }

    /// The number of offsets that wait, and the earliest time among the first waiting records of the partitions.
    pub(super) fn measure(&self) -> (u64, Option<Timestamp>) {
        let (mut count, mut oldest) = (0, None);
        for Place { partition, offset, .. } in self.places.values() {
            let (Ok(start), Ok(end)) = (partition.log_start(), partition.high_watermark()) else { continue };
            let first = start.max(*offset);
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
    TopicPattern::new(committed_pattern(group)?).ok()
}

fn committed_pattern(group: &GroupDescription) -> Option<&str> {
    let offset = group.offsets.iter().find(|offset| offset.partition.topic() == PATTERN_TOPIC)?;
    Some(offset.committed.as_ref()?.metadata())
}

pub(super) fn time_at(partition: &Partition, offset: Offset) -> Option<Timestamp> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().map(|record| record.timestamp()).filter(|time| *time != NO_TIMESTAMP)
}

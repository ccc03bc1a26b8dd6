//! Tracking of the records that a mirror has not replicated yet. It outlives sessions, because it matters most while
//! the cluster is unreachable.
//!
//! The mirror also commits its positions to a local consumer group, so that other mirrors of the same topics do not
//! delete records that it still needs. That group never determines what is sent: only the checkpoints on the cluster
//! do.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::config::MirrorConfig;
use super::source::MirrorSource;
use super::withheld::WithheldRecords;
use crate::broker::Engine;
use crate::client_types::TopicPattern;
use crate::error::Result;
use crate::group::GroupDescription;
use crate::sync::Arc;
pub(super) use crate::topic::MIRROR_PREFIX;
use crate::topic::{ConsumerReadPosition, FetchOptions, PSEUDO_TOPIC_FOR_STORED_PATTERN, Partition};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// Interval at which unchanged positions are committed again, so that the group's offsets do not expire.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum length in bytes of a committed topic pattern. A longer pattern is committed as `.*`.
const MAX_PATTERN_BYTES: usize = 1000;

/// The offset commit metadata that marks a mirror's position as only assumed (the log start), and not confirmed by the
/// cluster.
const GUESSED_OFFSET_COMMIT_METADATA: &str = "guessed";

/// A mirror's position in one local partition.
#[derive(Debug)]
struct MirrorPosition {
    partition: Arc<Partition>,
    /// The mirror needs no record below this offset.
    offset: Offset,
    /// Whether `offset` is only an assumption: the mirror found no committed offset and used the log start. The
    /// checkpoint stored on the cluster may be lower.
    is_offset_guessed: bool,
    /// They are committed as the metadata of `offset`.
    withheld: Option<WithheldRecords>,
    /// Shows `offset` to the partition before it is committed, so that the deletion of replicated records is not reported.
    read_position: Arc<ConsumerReadPosition>,
}

impl MirrorPosition {
    fn commit_metadata(&self) -> String {
        if self.is_offset_guessed {
            return GUESSED_OFFSET_COMMIT_METADATA.to_owned();
        }
        self.withheld.as_ref().map(WithheldRecords::to_metadata).unwrap_or_default()
    }
}

/// The positions of a running mirror in all of its partitions.
#[derive(Debug)]
pub(super) struct ReplicationBacklog {
    group: Arc<str>,
    positions: HashMap<TopicPartition, MirrorPosition>,
    /// When the positions were last committed, or `None` if one has changed since.
    last_committed_at: Option<Instant>,
}

impl ReplicationBacklog {
    /// Creates an empty backlog. The group name includes the cluster's address, because mirrors to two clusters have
    /// the same id by default.
    pub(super) fn new(config: &MirrorConfig, id: &str) -> Self {
        ReplicationBacklog {
            group: format!("{MIRROR_PREFIX}{id}@{}", config.address()).into(),
            positions: HashMap::new(),
            last_committed_at: None,
        }
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    /// Adds new partitions, at the group's committed offset or else at the log start, and drops deleted partitions.
    pub(super) fn refresh_topics(&mut self, engine: &Engine, config: &MirrorConfig) -> Result<()> {
        let topics = config.local_topics(engine)?;
        let mut former = std::mem::take(&mut self.positions);
        let group = std::cell::LazyCell::new(|| {
            let group = engine.coordinator.describe(&self.group).ok();
            let has_pattern = group.as_ref().and_then(committed_pattern) == Some(config.topics.as_str());
            let offsets = group.into_iter().flat_map(|group| group.offsets);
            (
                offsets.filter_map(|entry| Some((entry.partition, entry.committed?))).collect::<HashMap<_, _>>(),
                has_pattern,
            )
        });
        for partition in topics.iter().flat_map(|topic| topic.partitions()) {
            let known = former.remove(partition.name()).filter(|known| Arc::ptr_eq(&known.partition, partition));
            let position = known.unwrap_or_else(|| {
                self.last_committed_at = None;
                let (committed, has_pattern) = &*group;
                let (offset, is_offset_guessed) = match committed.get(partition.name()) {
                    Some(entry) => (entry.offset(), entry.metadata() == GUESSED_OFFSET_COMMIT_METADATA),
                    None if *has_pattern => (0, false), // created after the mirror, so all of it is needed
                    None => (partition.log_start().unwrap_or(0), true),
                };
                let withheld =
                    committed.get(partition.name()).and_then(|entry| WithheldRecords::from_metadata(entry.metadata()));
                let read_position = partition.register_consumer_position(&self.group);
                MirrorPosition { partition: Arc::clone(partition), offset, is_offset_guessed, withheld, read_position }
            });
            self.positions.insert(partition.name().clone(), position);
        }
        Ok(())
    }

    /// Updates the positions to the offsets that a session has replicated.
    pub(super) fn update_positions(&mut self, source: &MirrorSource) {
        for (name, part) in &source.partitions {
            let read_position = match self.positions.get(name) {
                Some(known) if Arc::ptr_eq(&known.partition, &part.partition) => Arc::clone(&known.read_position),
                _ => part.partition.register_consumer_position(&self.group),
            };
            part.partition.record_offsets_deleted_unread(); // the position may have skipped them
            read_position.set(part.replicated_end_offset);
            let position = MirrorPosition {
                read_position,
                partition: Arc::clone(&part.partition),
                offset: part.replicated_end_offset,
                is_offset_guessed: false,
                withheld: part.withheld.clone(),
            };
            let former = self.positions.insert(name.clone(), position);
            let is_unchanged = former.is_some_and(|former| {
                !former.is_offset_guessed
                    && former.offset == part.replicated_end_offset
                    && former.withheld == part.withheld
            });
            if !is_unchanged {
                self.last_committed_at = None;
            }
        }
    }

    fn position_in(&self, partition: &Arc<Partition>) -> Option<&MirrorPosition> {
        self.positions.get(partition.name()).filter(|position| Arc::ptr_eq(&position.partition, partition))
    }

    pub(super) fn withheld_records_of(&self, partition: &Arc<Partition>) -> Option<WithheldRecords> {
        self.position_in(partition)?.withheld.clone()
    }

    /// Returns the offset up to which the group knows which records are withheld.
    pub(super) fn offset_in(&self, partition: &Arc<Partition>) -> Offset {
        self.position_in(partition).map_or(0, |position| position.offset)
    }

    /// Returns the offset below which every record has been replicated, has been counted as lost, or predates the
    /// mirror. `checkpoint` is the offset stored on the cluster.
    pub(super) fn first_offset_still_to_replicate(
        &self,
        partition: &Arc<Partition>,
        checkpoint: Option<Offset>,
    ) -> Offset {
        match self.position_in(partition) {
            Some(position) if position.is_offset_guessed => checkpoint.unwrap_or(position.offset),
            Some(position) => position.offset.max(checkpoint.unwrap_or(0)),
            None => checkpoint.unwrap_or(0), // created since the last topic scan
        }
    }

    /// Like [`try_commit`](Self::try_commit), but only logs a failure, because on a full disk the mirror must keep running to
    /// free space.
    pub(super) fn commit(&mut self, engine: &Engine, config: &MirrorConfig) {
        if let Err(error) = self.try_commit(engine, config)
            && engine.check_open().is_ok()
        {
            tracing::warn!(
                "could not commit the mirror's positions to its local group, so other mirrors may delete \
                 records that this mirror still needs: {error}"
            );
        }
    }

    /// Durably commits the mirror's positions and its topic pattern to its local group. The pattern keeps other mirrors from
    /// deleting records of matching topics that this mirror has not seen yet.
    fn try_commit(&mut self, engine: &Engine, config: &MirrorConfig) -> Result<()> {
        let now = engine.clock.instant();
        if config.is_from_cluster || self.last_committed_at.is_some_and(|then| now < then + RECOMMIT_INTERVAL) {
            return Ok(());
        }
        let pattern = if config.topics.len() <= MAX_PATTERN_BYTES { config.topics.as_str() } else { ".*" };
        let pattern_key = TopicPartition::new(PSEUDO_TOPIC_FOR_STORED_PATTERN, 0);
        let metadata = Vec::from_iter(self.positions.values().map(MirrorPosition::commit_metadata));
        let positions = self.positions.iter().zip(&metadata).map(|((name, position), metadata)| {
            (name, Some(position.partition.topic_id()), position.offset, metadata.as_str())
        });
        let positions: Vec<_> = positions.chain([(&pattern_key, None, 0, pattern)]).collect();
        engine.coordinator.commit_mirror_offsets(&self.group, &positions)?;
        self.last_committed_at = Some(now);
        Ok(())
    }

    /// Drops all partition references, so that an idle mirror does not keep deleted topics alive.
    pub(super) fn clear(&mut self) {
        self.positions.clear();
    }

    /// Returns advice to append to an error that permanently stops the mirror with this id. The advice includes
    /// deleting the mirror's local consumer group by hand. Deleting the group automatically would let other mirrors
    /// delete records that this mirror has not replicated.
    pub(super) fn new_mirror_id_advice(&self) -> String {
        format!(
            "To replicate the remaining local records again, give the mirror a new id. Once the new mirror is \
             running, delete the local group {}, which keeps those records from being deleted",
            self.group
        )
    }

    /// Returns the number of unreplicated offsets, and the earliest timestamp among the first unreplicated record of
    /// each partition.
    pub(super) fn unreplicated_count_and_oldest_timestamp(&self) -> (u64, Option<Timestamp>) {
        let (mut count, mut oldest) = (0, None);
        for MirrorPosition { partition, offset, .. } in self.positions.values() {
            let (Ok(start), Ok(end)) = (partition.log_start(), partition.high_watermark()) else { continue };
            let first = start.max(*offset);
            if first < end {
                count += end.abs_diff(first);
                oldest = oldest.into_iter().chain(timestamp_at(partition, first)).min();
            }
        }
        (count, oldest)
    }
}

/// Returns the topic pattern that a mirror has committed, or `None` if `group` does not belong to a mirror.
pub(super) fn pattern_of(group: &GroupDescription) -> Option<TopicPattern> {
    group.listing.group.strip_prefix(MIRROR_PREFIX).filter(|rest| rest.contains('@'))?;
    TopicPattern::new(committed_pattern(group)?).ok()
}

fn committed_pattern(group: &GroupDescription) -> Option<&str> {
    let offset = group.offsets.iter().find(|offset| offset.partition.topic() == PSEUDO_TOPIC_FOR_STORED_PATTERN)?;
    Some(offset.committed.as_ref()?.metadata())
}

pub(super) fn timestamp_at(partition: &Partition, offset: Offset) -> Option<Timestamp> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().map(|record| record.timestamp()).filter(|time| *time != NO_TIMESTAMP)
}

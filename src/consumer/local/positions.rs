//! A consumer's assigned partitions and their positions.
//!
//! `partitions` stores the partitions in fetch order, and `partition_state` holds one partition's position and fetched
//! data. `resolution` finds the offset for partitions that have no position yet. `former` remembers the last positions
//! of partitions that are no longer assigned. `recreated_topics` handles topics that are deleted and recreated.

mod former;
mod partition_state;
mod partitions;
mod position;
mod recreated_topics;
mod resolution;

use std::borrow::Cow;

use self::former::UnassignedPartitionPositions;
pub(super) use self::partition_state::PartitionState;
pub(super) use self::partitions::{AssignedPartitions, FetchResults};
pub(super) use self::position::Position;
pub(super) use self::recreated_topics::is_recreated;
pub(super) use self::resolution::{PENDING_TXN_OFFSETS_RECHECK_INTERVAL, wait_for_pending_txn_offsets};
use crate::client_types::OffsetAndMetadata;
use crate::collections::{HashSet, SharedSort};
use crate::config::{AutoOffsetReset, ConsumerConfig, IsolationLevel};
use crate::consumer::metrics::PartitionMetrics;
use crate::consumer::mode::not_assigned_error;
use crate::consumer::records::offset_to_commit;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{Partition, Topics};
use crate::types::TopicPartition;

/// The partitions that are assigned to a consumer, each with its position.
#[derive(Debug, Default)]
pub(super) struct Positions {
    /// The consumer's `group.id`, if it has one.
    group: Option<Arc<str>>,
    isolation_level: IsolationLevel,
    pub(super) partitions: AssignedPartitions,
    /// The last positions of partitions that are no longer assigned.
    former_positions: UnassignedPartitionPositions,
    /// Partitions that were paused when they were revoked. They stay paused if the same rebalance assigns them again.
    paused: Vec<Arc<Partition>>,
    /// Whether a partition may have been assigned whose position the group's coordinator has not been given.
    has_unannounced_positions: bool,
}

/// Methods that read and change the set of assigned partitions.
impl Positions {
    /// Creates an empty assignment.
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        let group = config.get_group_id().map(Into::into);
        Positions { group, isolation_level: config.get_isolation_level(), ..Positions::default() }
    }

    /// Replaces the assignment. A partition that stays assigned keeps its position, buffered records, place in the
    /// fetch order and pause state. A paused partition that was revoked and is assigned again by the same rebalance
    /// stays paused. A partition of a recreated topic counts as newly assigned.
    pub(super) fn set_partitions(&mut self, partitions: Vec<Arc<Partition>>) {
        let wanted: HashSet<_> = partitions.iter().map(Arc::as_ptr).collect();
        self.retain(|state| wanted.contains(&Arc::as_ptr(state.partition())));
        let kept: HashSet<_> = self.partitions.iter().map(|state| Arc::as_ptr(state.partition())).collect();
        let new = partitions.into_iter().filter(|partition| !kept.contains(&Arc::as_ptr(partition)));
        let paused: HashSet<_> = self.paused.drain(..).map(|partition| Arc::as_ptr(&partition)).collect();
        self.has_unannounced_positions = self.group.is_some();
        self.partitions.extend(new.map(|partition| {
            let (position, is_paused) =
                (self.former_positions.take(&partition), paused.contains(&Arc::as_ptr(&partition)));
            PartitionState::new(partition, self.group.as_ref(), self.isolation_level, position, is_paused)
        }));
    }

    /// Revokes these partitions, remembering which were paused in case the next
    /// [`set_partitions`](Positions::set_partitions) assigns them again.
    pub(super) fn revoke(&mut self, partitions: &[TopicPartition]) {
        let revoked: HashSet<_> = partitions.iter().collect();
        let is_paused = |state: &&PartitionState| state.is_paused && revoked.contains(state.partition().name());
        self.paused.extend(self.partitions.iter().filter(is_paused).map(|state| Arc::clone(state.partition())));
        self.retain(|state| !revoked.contains(state.partition().name()));
    }

    /// Unassigns all partitions, and remembers only their positions.
    pub(super) fn clear(&mut self) {
        self.retain(|_| false);
        self.paused.clear();
    }

    /// Unassigns the partitions that do not match the predicate, and remembers their positions.
    fn retain(&mut self, predicate: impl Fn(&PartitionState) -> bool) {
        self.partitions.retain(|state| {
            let stays = predicate(state);
            if !stays {
                self.former_positions.remember(state);
            }
            stays
        });
    }

    /// Returns the assigned partitions, sorted.
    pub(super) fn topic_partitions(&self) -> Vec<TopicPartition> {
        self.topic_partitions_matching(&|_| true)
    }

    /// Returns the paused partitions, sorted.
    pub(super) fn paused(&self) -> Vec<TopicPartition> {
        self.topic_partitions_matching(&|state| state.is_paused)
    }

    /// Returns the assigned partitions that match the predicate, sorted.
    fn topic_partitions_matching(&self, predicate: &dyn Fn(&PartitionState) -> bool) -> Vec<TopicPartition> {
        let wanted = self.partitions.iter().filter(|state| predicate(state));
        let mut names: Vec<_> = wanted.map(|state| state.partition().name().clone()).collect();
        names.shared_sort();
        names
    }

    /// Returns the state of a partition, or an error if it is not assigned.
    pub(super) fn get(&self, partition: &TopicPartition) -> Result<&PartitionState> {
        self.partitions.get(partition).ok_or_else(|| not_assigned_error(partition))
    }

    /// Returns the mutable state of a partition, or an error if it is not assigned.
    fn get_mut(&mut self, partition: &TopicPartition) -> Result<&mut PartitionState> {
        self.partitions.get_mut(partition).ok_or_else(|| not_assigned_error(partition))
    }
}

/// Methods that read and change the fetch positions.
impl Positions {
    /// Applies `change` to these partitions. Fails without changing any if one is unassigned or its topic was
    /// recreated.
    pub(super) fn update_partition_states(
        &mut self,
        topics: &Topics,
        partitions: &[TopicPartition],
        change: &dyn Fn(&mut PartitionState),
    ) -> Result<()> {
        partitions.iter().try_for_each(|partition| self.check_topic_not_recreated(topics, partition))?;
        partitions.iter().try_for_each(|partition| self.get_mut(partition).map(&change))
    }

    /// Discards the buffered records of all partitions.
    pub(super) fn discard_buffered_records(&mut self) {
        self.partitions.iter_mut().for_each(PartitionState::discard_buffered_records);
    }

    /// Returns the positions of all partitions that have one, after resolving pending seeks.
    ///
    /// Follows Kafka's `SubscriptionState.allConsumed`.
    pub(super) fn consumed_offsets(&mut self, policy: AutoOffsetReset) -> Vec<(Arc<Partition>, OffsetAndMetadata)> {
        self.resolve_seeks(policy);
        let position = |state: &PartitionState| {
            let Position::At(offset, leader_epoch) = state.position() else { return None };
            let consumed = offset_to_commit(offset, leader_epoch)
                .with_source_topic_id(state.partition().name(), state.partition().topic_id());
            Some((Arc::clone(state.partition()), consumed))
        };
        self.partitions.iter().filter_map(position).collect()
    }

    /// Returns `offsets` with a topic id added to each offset that lacks one and belongs to an assigned partition. The
    /// id lets the commit detect that the topic was deleted and recreated.
    pub(super) fn with_topic_ids<'o>(
        &self,
        offsets: &'o [(TopicPartition, OffsetAndMetadata)],
    ) -> Cow<'o, [(TopicPartition, OffsetAndMetadata)]> {
        if offsets.iter().all(|(_, offset)| offset.has_source_topic_id()) {
            return Cow::Borrowed(offsets);
        }
        let in_topic = |(name, offset): &(TopicPartition, OffsetAndMetadata)| match self.get(name) {
            Ok(state) if !offset.has_source_topic_id() => {
                (name.clone(), offset.clone().with_source_topic_id(name, state.partition().topic_id()))
            }
            _ => (name.clone(), offset.clone()),
        };
        offsets.iter().map(in_topic).collect()
    }

    pub(super) fn metrics(&self) -> Vec<PartitionMetrics> {
        self.partitions.iter().map(PartitionState::metrics).collect()
    }
}

//! Which partitions a consumer reads, and how far it has come in each.
//!
//! `partitions` keeps them in their order, and `partition_state` is one of them, with its `position` and what was fetched.
//! `resolution` finds out a position that is not known. `left` remembers it when a partition goes, and `renewal` says what
//! becomes of all that when a topic is made anew.

mod former;
mod partition_state;
mod partitions;
mod position;
mod recreated_topics;
mod resolution;

use std::borrow::Cow;
use std::collections::HashSet;

use self::former::Left;
pub(super) use self::partition_state::PartitionState;
pub(super) use self::partitions::{Found, Partitions};
pub(super) use self::position::Position;
pub(super) use self::recreated_topics::is_made_anew;
pub(super) use self::resolution::{UNSTABLE_PAUSE, wait_until_stable};
use crate::client::OffsetAndMetadata;
use crate::config::{AutoOffsetReset, ConsumerConfig, IsolationLevel};
use crate::consumer::metrics::PartitionMetrics;
use crate::consumer::mode::not_assigned;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{Partition, Topics};
use crate::types::TopicPartition;

/// The partitions that a consumer reads now, each with its position.
#[derive(Debug, Default)]
pub(super) struct Positions {
    /// That of the consumer, if it has one.
    group: Option<Arc<str>>,
    level: IsolationLevel,
    partitions: Partitions,
    /// Where it was in those that it had before.
    left: Left,
    /// Those that were paused when they were given up to a rebalance which may bring them back.
    paused: Vec<Arc<Partition>>,
}

/// Which partitions there are.
impl Positions {
    /// Those of a consumer which has no partitions yet.
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        let group = config.get_group_id().map(Into::into);
        Positions { group, level: config.get_isolation_level(), ..Positions::default() }
    }

    /// Replaces the partitions. Those that stay keep position, buffer and place in the order, and stay paused, as do those that
    /// were given up just before; one of a new topic with an old name is another.
    pub(super) fn set_partitions(&mut self, partitions: Vec<Arc<Partition>>) {
        let wanted: HashSet<_> = partitions.iter().map(Arc::as_ptr).collect();
        self.keep(|state| wanted.contains(&Arc::as_ptr(state.partition())));
        let kept: HashSet<_> = self.partitions.iter().map(|state| Arc::as_ptr(state.partition())).collect();
        let new = partitions.into_iter().filter(|partition| !kept.contains(&Arc::as_ptr(partition)));
        let paused: HashSet<_> = self.paused.drain(..).map(|partition| Arc::as_ptr(&partition)).collect();
        self.partitions.extend(new.map(|partition| {
            let (position, is_paused) = (self.left.take(&partition), paused.contains(&Arc::as_ptr(&partition)));
            PartitionState::new(partition, self.group.as_ref(), self.level, position, is_paused)
        }));
    }

    /// Lets these partitions go, as far as the next [`set_partitions`](Positions::set_partitions) does not bring them back.
    pub(super) fn give_up(&mut self, partitions: &[TopicPartition]) {
        let given_up: HashSet<_> = partitions.iter().collect();
        let is_paused = |state: &&PartitionState| state.is_paused() && given_up.contains(state.partition().name());
        self.paused.extend(self.partitions.iter().filter(is_paused).map(|state| Arc::clone(state.partition())));
        self.keep(|state| !given_up.contains(state.partition().name()));
    }

    /// Lets all partitions go, and remembers only where it was.
    pub(super) fn end(&mut self) {
        self.keep(|_| false);
        self.paused.clear();
    }

    /// Lets the other partitions go, and remembers where it was.
    fn keep(&mut self, is_wanted: impl Fn(&PartitionState) -> bool) {
        self.partitions.retain(|state| {
            let stays = is_wanted(state);
            if !stays {
                self.left.note(state);
            }
            stays
        });
    }

    /// The names of the assigned partitions, sorted.
    pub(super) fn names(&self) -> Vec<TopicPartition> {
        self.names_of(|_| true)
    }

    /// The names of those that are paused, sorted.
    pub(super) fn paused(&self) -> Vec<TopicPartition> {
        self.names_of(PartitionState::is_paused)
    }

    /// The names of those partitions for which `is_wanted` holds, sorted.
    fn names_of(&self, is_wanted: impl Fn(&PartitionState) -> bool) -> Vec<TopicPartition> {
        let wanted = self.partitions.iter().filter(|state| is_wanted(state));
        let mut names: Vec<_> = wanted.map(|state| state.partition().name().clone()).collect();
        names.sort();
        names
    }

    /// The state of an assigned partition.
    pub(super) fn get(&self, partition: &TopicPartition) -> Result<&PartitionState> {
        self.partitions.get(partition).ok_or_else(|| not_assigned(partition))
    }

    /// The same, to change it.
    fn get_mut(&mut self, partition: &TopicPartition) -> Result<&mut PartitionState> {
        self.partitions.get_mut(partition).ok_or_else(|| not_assigned(partition))
    }

    /// The partitions, to fetch from them.
    pub(super) fn partitions_mut(&mut self) -> &mut Partitions {
        &mut self.partitions
    }
}

/// How far the consumer has come in them.
impl Positions {
    /// Has these partitions read from elsewhere.
    pub(super) fn move_to(&mut self, topics: &Topics, partitions: &[TopicPartition], to: Position) -> Result<()> {
        self.change(topics, partitions, |state| state.move_to(to))
    }

    /// Has these partitions return no records, or return them again.
    pub(super) fn pause(&mut self, topics: &Topics, partitions: &[TopicPartition], is_paused: bool) -> Result<()> {
        self.change(topics, partitions, |state| state.pause(is_paused))
    }

    /// Changes the states of these partitions, or of none if one of them is not assigned or was made anew.
    fn change(
        &mut self,
        topics: &Topics,
        partitions: &[TopicPartition],
        change: impl Fn(&mut PartitionState),
    ) -> Result<()> {
        partitions.iter().try_for_each(|partition| self.check_same_topic(topics, partition))?;
        partitions.iter().try_for_each(|partition| self.get_mut(partition).map(&change))
    }

    /// What was fetched is not for the application any more.
    pub(super) fn drop_fetched(&mut self) {
        self.partitions.iter_mut().for_each(PartitionState::drop_fetched);
    }

    /// The positions of all partitions that have one: what has been returned to the application, and where it has moved to
    /// since.
    ///
    /// Rule: Kafka's `SubscriptionState.allConsumed`.
    pub(super) fn consumed(&mut self, policy: AutoOffsetReset) -> Vec<(Arc<Partition>, OffsetAndMetadata)> {
        self.resolve_sought(policy);
        let position = |state: &PartitionState| {
            let consumed =
                state.position().consumed()?.found_in(state.partition().name(), state.partition().topic_id());
            Some((Arc::clone(state.partition()), consumed))
        };
        self.partitions.iter().filter_map(position).collect()
    }

    /// Offsets that the application has written down are of the topics that it was reading.
    pub(super) fn in_their_topics<'o>(
        &self,
        offsets: &'o [(TopicPartition, OffsetAndMetadata)],
    ) -> Cow<'o, [(TopicPartition, OffsetAndMetadata)]> {
        if offsets.iter().all(|(_, offset)| offset.is_found()) {
            return Cow::Borrowed(offsets);
        }
        let in_topic = |(name, offset): &(TopicPartition, OffsetAndMetadata)| match self.get(name) {
            Ok(state) if !offset.is_found() => {
                (name.clone(), offset.clone().found_in(name, state.partition().topic_id()))
            }
            _ => (name.clone(), offset.clone()),
        };
        offsets.iter().map(in_topic).collect()
    }

    pub(super) fn metrics(&self) -> Vec<PartitionMetrics> {
        let metrics = |state: &PartitionState| PartitionMetrics {
            partition: state.partition().name().clone(),
            records_consumed_total: state.records_consumed(),
            records_lag: state.lag(),
            records_lead: state.lead(),
        };
        self.partitions.iter().map(metrics).collect()
    }
}

//! Which partitions a consumer reads, and how far it has come in each.

use std::borrow::Cow;
use std::collections::HashSet;

use super::left::Left;
use super::partition_state::PartitionState;
use super::partitions::Partitions;
use super::position::Position;
use super::since::Since;
use crate::client::{OffsetAndMetadata, TopicPattern};
use crate::config::IsolationLevel;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, is_internal};
use crate::types::TopicPartition;

/// How partitions come to a consumer. Going from one way to another takes an `unsubscribe` in between.
#[derive(Debug, Default)]
pub(super) enum Mode {
    #[default]
    None,
    /// The group shares out partitions of these topics.
    Topics,
    /// The same, of all topics that match.
    Pattern(TopicPattern),
    /// The same, where the group finds out which do.
    GroupPattern(Arc<str>),
    /// The application chose the partitions.
    Assigned,
}

/// What a consumer wants to read, and the partitions that it reads now.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    /// That of the consumer, if it has one.
    group: Option<Arc<str>>,
    level: IsolationLevel,
    mode: Mode,
    /// The topics subscribed to, sorted, whether they are there or not.
    topics: Vec<Arc<str>>,
    /// Since when they are.
    since: Since,
    /// Whether the group knows that, and `since` what the group knows.
    is_shared: bool,
    /// The version of the broker's topics that this was compared with; `None` if it was not.
    seen: Option<u64>,
    pub(super) partitions: Partitions,
    /// Where it was in those that it had before.
    left: Left,
    /// Those that were paused when they were given up to a rebalance which may bring them back.
    paused: Vec<Arc<Partition>>,
}

impl Subscription {
    /// That of a consumer which wants nothing yet, and reads for a group, if it has one.
    pub(super) fn of(group: Option<Arc<str>>, level: IsolationLevel) -> Self {
        Subscription { group, level, ..Subscription::default() }
    }

    /// Wants other topics, from this version of the broker's on. What was fetched is not for the application any more.
    pub(super) fn subscribe(&mut self, mode: Mode, topics: Vec<Arc<str>>, version: u64) {
        self.since = Since::new(&mode, &topics, version);
        self.is_shared = false;
        self.mode = mode;
        self.topics = topics;
        self.seen = None;
        self.partitions.iter_mut().for_each(PartitionState::drop_fetched);
    }

    /// Reads these partitions, which the application has chosen.
    pub(super) fn assign(&mut self, partitions: Vec<Arc<Partition>>) {
        self.mode = Mode::Assigned;
        self.set_partitions(partitions);
    }

    /// Goes on with the new partition where there is one, and forgets where it was in old ones.
    pub(super) fn renew(&mut self, find: impl Fn(&TopicPartition) -> Option<Arc<Partition>>) {
        for state in self.partitions.iter_mut().filter(|state| state.is_gone()) {
            if let Some(partition) = find(state.partition().name()) {
                tracing::info!(partition = %partition.name(), "the topic was made anew: the new one is read");
                *state = PartitionState::new(partition, self.group.as_ref(), self.level, Position::Unknown, false);
            }
        }
        self.left.forget_gone(find);
    }

    pub(super) fn mode(&self) -> &Mode {
        &self.mode
    }

    /// The topics subscribed to, sorted, whether they are there or not.
    pub(super) fn topics(&self) -> &[Arc<str>] {
        &self.topics
    }

    /// Whether the consumer had subscribed before the partition came.
    pub(super) fn is_older_than(&self, partition: &Partition) -> bool {
        self.since.is_before(partition)
    }

    /// Has `share` exchange with the group since when its topics are subscribed to, once for each subscription.
    pub(super) fn share_since(&mut self, share: impl FnOnce(&mut Since)) {
        if !std::mem::replace(&mut self.is_shared, true) {
            share(&mut self.since);
        }
    }

    /// Whether the broker's topics are others than it was compared with.
    pub(super) fn is_outdated(&self, version: u64) -> bool {
        self.seen != Some(version)
    }

    /// It is compared with this version of the broker's topics now. Returns whether that is another one.
    pub(super) fn note_version(&mut self, version: u64) -> bool {
        self.seen.replace(version) != Some(version)
    }

    #[cfg(test)]
    pub(super) fn left(&self) -> &Left {
        &self.left
    }

    /// Wants nothing any more. What is left is where it was.
    pub(super) fn end(&mut self) -> Self {
        self.keep(|_| false);
        Subscription { left: std::mem::take(&mut self.left), ..Subscription::of(self.group.clone(), self.level) }
    }

    /// Whether a group shares out the partitions.
    pub(super) fn is_by_group(&self) -> bool {
        matches!(self.mode, Mode::Topics | Mode::Pattern(_) | Mode::GroupPattern(_))
    }

    /// The pattern that the group is to compare topics with.
    pub(super) fn group_pattern(&self) -> Option<&Arc<str>> {
        if let Mode::GroupPattern(pattern) = &self.mode { Some(pattern) } else { None }
    }

    /// Subscribes to what matches now, if it is by a pattern.
    pub(super) fn find_topics(&mut self, exclude_internal: bool, all: impl FnOnce() -> Vec<Arc<Topic>>) {
        let Mode::Pattern(pattern) = &self.mode else { return };
        let names = all().into_iter().map(|topic| Arc::clone(topic.name()));
        self.topics = names.filter(|name| !(exclude_internal && is_internal(name)) && pattern.matches(name)).collect(); // sorted, as all are
    }

    /// Lets these partitions go, as far as the next [`set_partitions`](Subscription::set_partitions) does not bring them back.
    pub(super) fn give_up(&mut self, partitions: &[TopicPartition]) {
        let given_up: HashSet<_> = partitions.iter().collect();
        let is_paused = |state: &&PartitionState| state.is_paused() && given_up.contains(state.partition().name());
        self.paused.extend(self.partitions.iter().filter(is_paused).map(|state| Arc::clone(state.partition())));
        self.keep(|state| !given_up.contains(state.partition().name()));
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

    /// The state of an assigned partition.
    pub(super) fn get(&self, partition: &TopicPartition) -> Result<&PartitionState> {
        self.partitions.get(partition).ok_or_else(|| not_assigned(partition))
    }

    /// The same, to change it.
    pub(super) fn get_mut(&mut self, partition: &TopicPartition) -> Result<&mut PartitionState> {
        self.partitions.get_mut(partition).ok_or_else(|| not_assigned(partition))
    }

    /// The names of the assigned partitions, sorted.
    pub(super) fn names(&self) -> Vec<TopicPartition> {
        self.names_of(|_| true)
    }

    /// The names of those partitions for which `is_wanted` holds, sorted.
    pub(super) fn names_of(&self, is_wanted: impl Fn(&PartitionState) -> bool) -> Vec<TopicPartition> {
        let wanted = self.partitions.iter().filter(|state| is_wanted(state));
        let mut names: Vec<_> = wanted.map(|state| state.partition().name().clone()).collect();
        names.sort();
        names
    }

    /// The positions of all partitions that have one: what has been returned to the application.
    ///
    /// Rule: Kafka's `SubscriptionState.allConsumed`.
    pub(super) fn positions(&self) -> Vec<(Arc<Partition>, OffsetAndMetadata)> {
        let position = |state: &PartitionState| {
            let consumed =
                state.position().consumed()?.found_in(state.partition().name(), state.partition().topic_id());
            Some((Arc::clone(state.partition()), consumed))
        };
        self.partitions.iter().filter_map(position).collect()
    }
}

pub(super) fn not_assigned(partition: &TopicPartition) -> Error {
    Error::illegal_state(format!("partition {partition} is not assigned to this consumer"))
}

//! Where a partition is read on, and how that is found out.

use std::collections::HashSet;
use std::time::Duration;

use super::consumer::{Consumer, on_side};
use super::local::LocalConsumer;
use super::partition_state::PartitionState;
use super::records::to_commit;
use crate::client::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::topic::{Partition, Waiter};
use crate::types::{Offset, TopicPartition};

/// Time between two looks at whether a transaction has ended that has offsets of the group.
pub(super) const UNSTABLE_PAUSE: Duration = Duration::from_millis(10);

/// Where a partition is read on. Only one that is [known](Position::At) is fetched from and committed; the others become
/// known by the next `poll` or `position`.
///
/// Rule: Kafka's `SubscriptionState.FetchStates`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// Nobody has said: where the group has committed, else where the policy leads.
    Unknown,
    /// The same, but not further than where the consumer [was](super::left) when it gave the partition up.
    Left(Offset, Option<i32>),
    /// Where this policy leads, at the time when somebody has to know.
    Reset(AutoOffsetReset),
    /// An offset behind a record of this leader epoch, if the log still has that record.
    Unchecked(Offset, i32),
    /// The offset of the next record that `poll` returns, at least, and the leader epoch of the record before it, if that was
    /// read.
    At(Offset, Option<i32>),
}

impl Position {
    /// The offset, once it is known.
    pub(super) fn offset(self) -> Option<Offset> {
        match self {
            Position::At(offset, _) => Some(offset),
            _ => None,
        }
    }

    /// Whether it depends on what the group has committed.
    pub(super) fn is_up_to_the_group(self) -> bool {
        matches!(self, Position::Unknown | Position::Left(..))
    }

    /// What is committed for it.
    pub(super) fn consumed(self) -> Option<OffsetAndMetadata> {
        match self {
            Position::At(offset, leader_epoch) => Some(to_commit(offset, leader_epoch)),
            _ => None,
        }
    }
}

impl From<OffsetAndMetadata> for Position {
    fn from(wanted: OffsetAndMetadata) -> Self {
        match wanted.leader_epoch() {
            Some(leader_epoch) => Position::Unchecked(wanted.offset(), leader_epoch),
            None => Position::At(wanted.offset(), None),
        }
    }
}

impl Consumer {
    /// The offset of the next record that `poll` returns, at least. Looks it up if it is not known yet: what the group has
    /// committed, else where [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) leads.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned,
    /// [`NoOffsetForPartition`](ErrorKind::NoOffsetForPartition) and [`LogTruncation`](ErrorKind::LogTruncation) if the
    /// policy is `None`, [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if the topic was deleted and made anew since the
    /// last poll, [`Wakeup`](ErrorKind::Wakeup), and why the partition or the group's records cannot be read.
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        on_side!(&mut self.side, position(partition))
    }

    /// Number of records between the position and the end of what can be read, which are still to come; `None` while the
    /// position is not known. Neither waits nor looks a position up.
    ///
    /// At [`ReadCommitted`](crate::IsolationLevel::ReadCommitted) some of them may be passed over.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    pub fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        on_side!(&self.side, current_lag(partition))
    }
}

impl LocalConsumer {
    pub(super) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.engine.check_open()?;
        self.check_same_topic(partition)?;
        if let Some(offset) = self.subscription.get(partition)?.position().offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        if self.subscription.get(partition)?.position().is_up_to_the_group() {
            self.wait_until_stable(std::slice::from_ref(partition))?;
        }
        let committed = self.committed_of(std::slice::from_ref(partition))?.pop().flatten();
        let policy = self.config.get_auto_offset_reset();
        let is_new = self.subscription.is_older_than(self.subscription.get(partition)?.partition());
        self.subscription
            .get_mut(partition)?
            .resolve(committed, policy, is_new)?
            .ok_or_else(|| no_offset(vec![partition.clone()]))
    }

    pub(super) fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        self.engine.check_open()?;
        Ok(self.subscription.get(partition)?.lag())
    }

    /// Finds out every position that is not known. A partition that has none after this keeps the others from nothing; why
    /// it has none is held back for a poll to return.
    pub(super) fn resolve_positions(&mut self) {
        let is_open = |state: &PartitionState| state.position().offset().is_none();
        if !self.subscription.partitions.awake().any(is_open) {
            return; // and those at rest have one
        }
        let unstable = self.unstable();
        let waits = |state: &PartitionState| {
            state.position().is_up_to_the_group() && unstable.contains(state.partition().name())
        };
        let is_open = |state: &PartitionState| is_open(state) && !waits(state);
        let open = self.subscription.partitions.iter().filter(|state| is_open(state)).map(PartitionState::partition);
        let is_new = |partition: &Arc<Partition>| self.subscription.is_older_than(partition);
        let (names, are_new): (Vec<_>, Vec<_>) =
            open.map(|partition| (partition.name().clone(), is_new(partition))).unzip();
        if names.is_empty() {
            return;
        }
        let committed = match self.committed_of(&names) {
            Ok(committed) => committed,
            Err(error) => {
                self.failures.keep(error);
                return;
            }
        };
        self.auto_commit.note_moved();
        let (policy, is_by_group) = (self.config.get_auto_offset_reset(), self.subscription.is_by_group());
        let (mut without, mut has_new) = (Vec::new(), false);
        let open = self.subscription.partitions.iter_mut().filter(|state| is_open(state));
        for ((state, committed), is_new) in open.zip(committed).zip(are_new) {
            has_new |= is_new && committed.is_none();
            match state.resolve(committed, policy, is_new) {
                Ok(Some(_)) => {}
                Ok(None) => without.push(state.partition().name().clone()),
                Err(_) if is_by_group && state.is_gone() => {}
                Err(error) => self.failures.keep(error),
            }
        }
        if has_new {
            self.auto_commit.set_due(self.engine.clock.instant()); // who opens the broker again does not know that they were new
        }
        if !without.is_empty() {
            self.failures.keep(no_offset(without));
        }
    }

    /// Finds out the positions that the application has moved, so that a commit which follows is about the new ones. Where that
    /// fails, nothing is committed, and the next poll says why.
    pub(super) fn find_sought(&mut self) {
        let is_sought =
            |state: &PartitionState| matches!(state.position(), Position::Reset(_) | Position::Unchecked(..));
        if !self.subscription.partitions.awake().any(is_sought) {
            return; // those at rest have a position, and are to go on resting
        }
        let policy = self.config.get_auto_offset_reset();
        for state in self.subscription.partitions.iter_mut().filter(|state| is_sought(state)) {
            let _ = state.resolve(None, policy, false);
        }
    }

    /// Waits, for up to `default.api.timeout.ms`, until no open transaction has an offset of the group for these partitions.
    pub(super) fn wait_until_stable(&self, partitions: &[TopicPartition]) -> Result<()> {
        let deadline = SystemClock.instant() + self.config.get_default_api_timeout();
        while let Some(partition) = self.unstable().into_iter().find(|partition| partitions.contains(partition)) {
            let now = SystemClock.instant();
            if deadline <= now {
                let what =
                    "a transaction with an offset of the group did not end within default.api.timeout.ms".to_owned();
                return Err(Error::new(ErrorKind::Timeout { what }).in_partition(&partition));
            }
            Waiter::default().wait_until(Some(now + UNSTABLE_PAUSE));
            self.engine.check_open()?;
            self.check_wakeup()?;
        }
        Ok(())
    }

    /// Where the committed offset may be about to change: who began there would process records a second time (KIP-447).
    fn unstable(&self) -> HashSet<TopicPartition> {
        self.config.get_group_id().map(|group| self.engine.coordinator.unstable(group)).unwrap_or_default()
    }

    fn committed_of(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>> {
        match self.config.get_group_id() {
            Some(group) => self.engine.coordinator.known_place(group, partitions),
            None => Ok(vec![None; partitions.len()]),
        }
    }
}

fn no_offset(partitions: Vec<TopicPartition>) -> Error {
    Error::new(ErrorKind::NoOffsetForPartition { partitions })
}

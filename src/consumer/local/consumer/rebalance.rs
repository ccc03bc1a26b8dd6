//! The rebalance steps that commit, call the listener and change the assignment.

use std::collections::BTreeSet;

use super::LocalConsumer;
use crate::client::{ConsumerGroupMetadata, RebalanceProtocol};
use crate::consumer::local::membership::{Handover, Round, Step};
use crate::consumer::notify::Tells;
use crate::consumer::rebalance::Event;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

impl LocalConsumer {
    pub(crate) fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        self.setup.engine().check_open()?;
        if !self.subscription.is_by_group() {
            return Err(Error::illegal_state("cannot enforce a rebalance: the consumer has not subscribed"));
        }
        self.waiting.forget();
        self.membership.enforce_rebalance(reason);
        Ok(())
    }

    pub(crate) fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        self.setup.engine().check_open()?;
        self.membership.metadata(&self.setup)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn stop_heartbeats(&self) {
        self.membership.stop_heartbeats();
    }

    /// Refreshes the subscribed topics and, if the consumer has a subscription, joins the group and advances any
    /// rebalance.
    pub(super) fn take_part(&mut self) -> Result<()> {
        if self.notice_topics() {
            self.subscription.find_topics(&self.setup)?;
        }
        if !self.subscription.is_by_group() {
            return Ok(());
        }
        let (setup, now) = (&self.setup, self.setup.now());
        if !self.membership.has_begun() {
            if !self.waiting.is_prepared(|waiter| setup.engine().coordinator.prepare(setup.group_name(), waiter)) {
                return Ok(()); // the waiter is woken when the group's files exist
            }
            self.membership.begin(setup, self.waiting.waiter())?;
        }
        self.membership.note_poll(now);
        self.rebalance()
    }

    /// Performs the steps that the membership state machine requests, until it has to wait.
    fn rebalance(&mut self) -> Result<()> {
        loop {
            let LocalConsumer { setup, subscription, positions, membership, waiting, counters, .. } = self;
            let (waiter, counters) = (waiting.waiter(), &mut counters.group);
            match membership.advance(&mut Round { setup, subscription, positions, waiter, counters })? {
                Step::Wait => return Ok(()),
                Step::PrepareJoin { is_first, protocol } => self.prepare_join(is_first, protocol)?,
                Step::TakeOver(handover) => return self.take_over(handover),
                Step::Approach => self.approach_target()?,
                Step::Lose => self.lose(&self.assignment())?,
            }
        }
    }

    /// Prepares to join a classic group: commits, and revokes all partitions (eager) or those of unsubscribed topics
    /// (cooperative).
    fn prepare_join(&mut self, is_first: bool, protocol: RebalanceProtocol) -> Result<()> {
        let mut partitions = self.assignment();
        if !self.membership.is_lost() {
            self.commit_before_rebalance();
        }
        // Check again, because a rejected commit shows that the consumer was removed and other members own the
        // partitions.
        if self.membership.is_lost() {
            return self.lose(&partitions);
        }
        if protocol == RebalanceProtocol::Cooperative {
            partitions
                .retain(|partition| !self.subscription.topics().iter().any(|topic| **topic == *partition.topic()));
        }
        let is_told = !is_first && (protocol == RebalanceProtocol::Eager || !partitions.is_empty());
        let told = if is_told { self.tell_listener(Event::Revoked, &partitions) } else { Ok(()) };
        self.positions.give_up(&partitions);
        told
    }

    /// Applies the assignment of a classic group, and notifies the listener of revoked and added partitions.
    fn take_over(&mut self, Handover { revoked, there, added }: Handover) -> Result<()> {
        let mut told = Ok(());
        if !revoked.is_empty() {
            self.commit_before_rebalance();
            told = self.tell_listener(Event::Revoked, &revoked);
        }
        self.have(there);
        let told = told.and(self.tell_listener(Event::Assigned, &added));
        self.counters.group.end_rebalance(self.setup.now());
        told
    }

    /// Moves to the coordinator's target assignment (KIP-848): commits, revokes the removed partitions and adds the new
    /// ones. If the listener fails, the next poll calls it again for the remaining work.
    fn approach_target(&mut self) -> Result<()> {
        self.commit_before_rebalance();
        if self.membership.is_lost() {
            return Ok(()); // the consumer was removed from the group
        }
        let Some(target) = self.membership.target(&self.setup, &self.subscription) else { return Ok(()) };
        let names: BTreeSet<_> = target.partitions().iter().map(|partition| partition.name().clone()).collect();
        let owned = self.assignment();
        let revoked: Vec<_> = owned.iter().filter(|partition| !names.contains(partition)).cloned().collect();
        if !revoked.is_empty() {
            self.tell_listener(Event::Revoked, &revoked)?;
            self.positions.give_up(&revoked);
        }
        if self.membership.is_lost() {
            return Ok(()); // the listener took too long
        }
        self.have(target.partitions().to_vec());
        let is_new = |partition: &TopicPartition| owned.binary_search(partition).is_err();
        let added: Vec<_> = names.into_iter().filter(is_new).collect();
        self.tell_listener(Event::Assigned, &added)?;
        if self.membership.reach(target) {
            self.counters.group.end_rebalance(self.setup.now());
        }
        Ok(())
    }

    /// Notifies the listener that all partitions are revoked or lost, before the consumer leaves its group.
    pub(super) fn tell_leaving(&mut self) -> Result<()> {
        if !self.membership.has_begun() {
            return Ok(());
        }
        let partitions = self.assignment();
        if self.membership.is_lost() || self.membership.is_joining() {
            return self.lose(&partitions); // Kafka also reports them as lost while joining
        }
        if partitions.is_empty() { Ok(()) } else { self.tell_listener(Event::Revoked, &partitions) }
    }

    /// Replaces the assignment with `partitions`.
    fn have(&mut self, partitions: Vec<Arc<Partition>>) {
        self.positions.set_partitions(partitions);
        self.subscription.share_since(&self.setup);
        self.commits.restart(self.setup.now());
    }

    /// Clears the assignment, and notifies the listener that the partitions in `lost` may already belong to other
    /// members.
    fn lose(&mut self, had: &[TopicPartition]) -> Result<()> {
        self.positions.set_partitions(Vec::new());
        if had.is_empty() { Ok(()) } else { self.tell_listener(Event::Lost, had) }
    }

    /// Calls the listener, if there is one. The consumer stays consistent even if the listener fails or panics.
    fn tell_listener(&mut self, event: Event, partitions: &[TopicPartition]) -> Result<()> {
        let Some(mut listener) = self.callbacks.take_listener() else { return Ok(()) };
        let began = self.setup.now();
        let told = self.tell_listener_of(&mut *listener, event, partitions);
        self.callbacks.set_listener(listener);
        self.counters.group.note_listener(event, self.setup.now().saturating_duration_since(began));
        told
    }
}

//! The rebalance steps that commit, call the listener and change the assignment.

use super::LocalConsumer;
use crate::client_types::{ConsumerGroupMetadata, RebalanceProtocol};
use crate::collections::SortedSet;
use crate::consumer::local::membership::{AssignmentChange, RebalanceAction, RebalanceContext};
use crate::consumer::notify::ApplicationCallbackRunner;
use crate::consumer::rebalance::ListenerEvent;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

impl LocalConsumer {
    pub(crate) fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        self.context.engine.check_open()?;
        if !self.subscription.is_group_managed() {
            return Err(Error::illegal_state("cannot enforce a rebalance: the consumer has not subscribed"));
        }
        self.poll_wait.clear_wakeups();
        self.membership.enforce_rebalance(reason);
        Ok(())
    }

    pub(crate) fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        self.context.engine.check_open()?;
        self.membership.metadata(&self.context)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn stop_heartbeats(&self) {
        self.membership.stop_heartbeats();
    }

    /// Refreshes the subscribed topics and, if the consumer has a subscription, joins the group and advances any
    /// rebalance.
    pub(super) fn update_membership(&mut self) -> Result<()> {
        if self.refresh_topics() {
            self.subscription.refresh_topics(&self.context)?;
        }
        if self.poll_wait.must_request_offsets_partition()
            && let Some(group) = self.context.config.get_group_id()
        {
            let engine = &self.context.engine;
            self.poll_wait
                .defer_steps_if_async(&engine.offload, |_| engine.coordinator.defer_offsets_partition_creation(group));
        }
        if !self.subscription.is_group_managed() || self.poll_wait.has_deferred_steps() {
            return Ok(());
        }
        let (context, now) = (&self.context, self.context.now());
        if !self.membership.is_started() {
            self.membership.start(context, self.poll_wait.waiter())?;
        }
        self.membership.record_poll(now);
        self.rebalance()
    }

    /// Performs the steps that the membership state machine requests, until it has to wait.
    fn rebalance(&mut self) -> Result<()> {
        loop {
            let LocalConsumer { context, subscription, positions, membership, poll_wait: waiting, counters, .. } = self;
            let counters = &mut counters.group;
            let action = waiting.defer_steps_if_async(&context.engine.offload, |waiter| {
                membership.advance_rebalance(&mut RebalanceContext {
                    context,
                    subscription,
                    positions,
                    waiter,
                    counters,
                })
            });
            match action? {
                RebalanceAction::Reconcile if waiting.has_deferred_steps() => return Ok(()), // the target is not durable yet
                RebalanceAction::Wait => return Ok(()),
                RebalanceAction::PrepareJoin { is_first_join, protocol } => {
                    self.prepare_join(is_first_join, protocol)?
                }
                RebalanceAction::ApplyAssignment(change) => return self.apply_assignment(change),
                RebalanceAction::Reconcile => self.reconcile()?,
                RebalanceAction::LosePartitions => self.lose_partitions(&self.assignment())?,
            }
        }
    }

    /// Prepares to join a classic group: commits, and revokes all partitions (eager) or those of unsubscribed topics
    /// (cooperative).
    fn prepare_join(&mut self, is_first_join: bool, protocol: RebalanceProtocol) -> Result<()> {
        let mut partitions = self.assignment();
        if !self.membership.is_out_of_current_generation() {
            self.commit_before_rebalance();
        }
        // Check the membership again. The commit above may have been rejected because the consumer was removed from the
        // group, in which case other members may already own its partitions.
        if self.membership.is_out_of_current_generation() {
            return self.lose_partitions(&partitions);
        }
        if protocol == RebalanceProtocol::Cooperative {
            partitions
                .retain(|partition| !self.subscription.topics().iter().any(|topic| **topic == *partition.topic()));
        }
        let must_notify = !is_first_join && (protocol == RebalanceProtocol::Eager || !partitions.is_empty());
        let notified = if must_notify { self.notify_listener(ListenerEvent::Revoked, &partitions) } else { Ok(()) };
        self.positions.revoke(&partitions);
        notified
    }

    /// Applies the assignment of a classic group, and notifies the listener of revoked and added partitions.
    fn apply_assignment(&mut self, AssignmentChange { revoked, assigned, added }: AssignmentChange) -> Result<()> {
        let mut notified = Ok(());
        if !revoked.is_empty() {
            self.commit_before_rebalance();
            notified = self.notify_listener(ListenerEvent::Revoked, &revoked);
        }
        self.set_assignment(assigned);
        let notified = notified.and(self.notify_listener(ListenerEvent::Assigned, &added));
        self.counters.group.end_rebalance(self.context.now());
        notified
    }

    /// Moves to the coordinator's target assignment (KIP-848): commits, revokes the removed partitions and adds the new
    /// ones. If the listener fails, the next poll calls it again for the remaining work.
    fn reconcile(&mut self) -> Result<()> {
        self.commit_before_rebalance();
        if self.membership.is_out_of_current_generation() {
            return Ok(()); // the consumer was removed from the group
        }
        let Some(target) = self.membership.target_assignment(&self.context, &self.subscription) else { return Ok(()) };
        let names: SortedSet<_> = target.partitions.iter().map(|partition| partition.name().clone()).collect();
        let owned = self.assignment();
        let revoked: Vec<_> = owned.iter().filter(|partition| !names.contains(partition)).cloned().collect();
        if !revoked.is_empty() {
            self.notify_listener(ListenerEvent::Revoked, &revoked)?;
            self.positions.revoke(&revoked);
        }
        if self.membership.is_out_of_current_generation() {
            return Ok(()); // the listener took too long
        }
        self.set_assignment(target.partitions.clone());
        let is_new = |partition: &TopicPartition| owned.binary_search(partition).is_err();
        let added: Vec<_> = names.into_iter().filter(is_new).collect();
        self.notify_listener(ListenerEvent::Assigned, &added)?;
        if self.membership.mark_reconciled(target) {
            self.counters.group.end_rebalance(self.context.now());
        }
        Ok(())
    }

    /// Notifies the listener that all partitions are revoked or lost, before the consumer leaves its group.
    pub(super) fn notify_listener_before_leaving(&mut self) -> Result<()> {
        if !self.membership.is_started() {
            return Ok(());
        }
        let partitions = self.assignment();
        if self.membership.is_out_of_current_generation() || self.membership.is_joining() {
            return self.lose_partitions(&partitions); // Kafka also reports them as lost while joining
        }
        if partitions.is_empty() { Ok(()) } else { self.notify_listener(ListenerEvent::Revoked, &partitions) }
    }

    /// Replaces the assignment with `partitions`.
    fn set_assignment(&mut self, partitions: Vec<Arc<Partition>>) {
        self.positions.set_partitions(partitions);
        self.subscription.merge_start_times_with_group(&self.context);
        self.commits.auto_commit.restart_interval(self.context.now());
    }

    /// Clears the assignment, and notifies the listener that the partitions in `lost` may already belong to other
    /// members.
    fn lose_partitions(&mut self, lost: &[TopicPartition]) -> Result<()> {
        self.positions.set_partitions(Vec::new());
        if lost.is_empty() { Ok(()) } else { self.notify_listener(ListenerEvent::Lost, lost) }
    }

    /// Calls the listener, if there is one. The consumer stays consistent even if the listener fails or panics.
    fn notify_listener(&mut self, event: ListenerEvent, partitions: &[TopicPartition]) -> Result<()> {
        if self.callbacks.listener.is_none() {
            return Ok(());
        }
        let started = self.context.now();
        let notified = self.call_listener(event, partitions);
        self.counters.group.record_listener_call(event, self.context.now().saturating_duration_since(started));
        notified
    }
}

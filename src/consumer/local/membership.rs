//! The consumer's group membership, for both group protocols.
//!
//! With the `classic` protocol, the group's `leader` assigns the partitions. With the consumer protocol
//! (`reconciliation`), the coordinator does. Both talk to the coordinator themselves, and return a [`RebalanceAction`] when the
//! consumer has to commit or call the listener.

mod classic;
mod errors;
mod leader;
mod reconciliation;

use std::result;
use std::time::{Duration, Instant};

pub(super) use self::classic::AssignmentChange;
use self::classic::ClassicMembership;
use self::reconciliation::{Reconciliation, TargetAssignment};
use super::commits::CommitOffsets;
use super::context::ConsumerContext;
use super::positions::Positions;
use super::subscription::Subscription;
use crate::client_types::{ClusterGroupMetadata, ConsumerGroupMetadata, OffsetAndMetadata, RebalanceProtocol};
use crate::config::GroupProtocol;
use crate::consumer::group_metrics::GroupCounters;
use crate::error::{Error, Result};
use crate::group::{GroupError, InProcessMember, MemberSettings};
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// A consumer's membership in its group.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// Present from the first poll after subscribing until the consumer leaves.
    protocol: Option<MembershipByProtocol>,
    /// Set when a newer consumer has taken over the `group.instance.id`. Every later poll and commit returns this
    /// error.
    fenced_error: Option<Error>,
}

/// The protocol-specific state of a member, according to `group.protocol`.
#[derive(Debug)]
enum MembershipByProtocol {
    /// The classic protocol, in which the group leader assigns the partitions.
    Classic(ClassicMembership),
    /// The consumer protocol (KIP-848), in which the coordinator assigns the partitions.
    ConsumerProtocol(Reconciliation),
}

/// The parts of the consumer that the membership needs to advance a rebalance.
pub(super) struct RebalanceContext<'a> {
    pub(super) context: &'a ConsumerContext,
    pub(super) subscription: &'a mut Subscription,
    pub(super) positions: &'a Positions,
    pub(super) waiter: &'a Waiter,
    pub(super) counters: &'a mut GroupCounters,
}

/// The next action that the consumer must take in a rebalance.
pub(super) enum RebalanceAction {
    /// There is nothing to do until the group changes.
    Wait,
    /// Before joining a classic group, commit offsets and revoke the partitions that the consumer may not keep during
    /// the rebalance. This action is not requested again if the rebalance listener fails.
    PrepareJoin { is_first_join: bool, protocol: RebalanceProtocol },
    /// Apply the assignment of a classic group, which ends the rebalance.
    ApplyAssignment(AssignmentChange),
    /// Commit, and reconcile the assignment with the coordinator's [`target_assignment`](Membership::target_assignment).
    Reconcile,
    /// Drop all partitions as lost, because the member was removed from its group.
    LosePartitions,
}

/// Joining, rebalancing, committing and leaving.
impl Membership {
    /// Creates the member, which joins the group in [`advance_rebalance`](Membership::advance_rebalance). `waiter` is woken when the
    /// group's state changes.
    pub(super) fn start(&mut self, context: &ConsumerContext, waiter: &Arc<Waiter>) -> Result<()> {
        let config = &context.config;
        let settings = MemberSettings {
            group: context.group()?.to_owned(),
            instance_id: config.get_group_instance_id().map(str::to_owned),
            client_id: context.client_id(),
            rack: config.get_client_rack().map(str::to_owned),
            assignor: config.get_group_remote_assignor().map(str::to_owned),
            session_timeout: config.get_session_timeout(),
            heartbeat_interval: config.get_heartbeat_interval().max(Duration::from_millis(1)), // zero would busy-loop
            max_poll_interval: config.get_max_poll_interval(),
        };
        let member = context.engine.coordinator.new_member(settings, waiter)?;
        self.protocol = Some(match config.get_group_protocol() {
            GroupProtocol::Classic => MembershipByProtocol::Classic(ClassicMembership::new(member, config)),
            GroupProtocol::Consumer => MembershipByProtocol::ConsumerProtocol(Reconciliation::new(member)),
        });
        Ok(())
    }

    /// Records a poll, which restarts the `max.poll.interval.ms` timeout.
    pub(super) fn record_poll(&self, now: Instant) {
        if let Some(member) = self.member() {
            member.on_poll(now);
        }
    }

    /// Advances the rebalance until it has to wait for other members or needs the consumer to act.
    pub(super) fn advance_rebalance(&mut self, rebalance: &mut RebalanceContext<'_>) -> Result<RebalanceAction> {
        let step = match &mut self.protocol {
            None => Ok(RebalanceAction::Wait),
            Some(MembershipByProtocol::Classic(classic)) => classic.advance_rebalance(rebalance),
            Some(MembershipByProtocol::ConsumerProtocol(reconciliation)) => reconciliation.advance_rebalance(rebalance),
        };
        step.inspect_err(|error| self.record_if_fenced(error))
    }

    /// Returns the coordinator's target assignment, or `None` unless the consumer protocol is in use.
    pub(super) fn target_assignment(
        &self,
        context: &ConsumerContext,
        subscription: &Subscription,
    ) -> Option<TargetAssignment> {
        let Some(MembershipByProtocol::ConsumerProtocol(reconciliation)) = &self.protocol else { return None };
        Some(reconciliation.target(&context.engine.topics, subscription))
    }

    /// Records that the consumer now owns `target`. Returns `false` if it is no longer a member, because a callback
    /// unsubscribed.
    pub(super) fn mark_reconciled(&mut self, target: TargetAssignment) -> bool {
        let Some(MembershipByProtocol::ConsumerProtocol(reconciliation)) = &mut self.protocol else { return false };
        reconciliation.mark_reconciled(target);
        true
    }

    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        match &mut self.protocol {
            Some(MembershipByProtocol::Classic(classic)) => classic.enforce_rebalance(reason),
            Some(MembershipByProtocol::ConsumerProtocol(_)) => {
                tracing::warn!(reason, "enforce_rebalance has no effect with group.protocol=consumer")
            }
            None => {} // the next poll joins anyway
        }
    }

    /// Sends a commit to the group coordinator. `with_topic_ids` must hold the same offsets as `offsets`, each tagged
    /// with its topic id if that is known.
    pub(super) fn commit(
        &self,
        context: &ConsumerContext,
        subscription: &Subscription,
        offsets: &CommitOffsets,
        with_topic_ids: &[(TopicPartition, OffsetAndMetadata)],
        is_awaited: bool,
    ) -> result::Result<PendingWrite, GroupError> {
        match self.member() {
            // While the member is joining, fail the commit without contacting the coordinator, as Kafka's consumer
            // does.
            Some(_) if self.is_joining() && !offsets.is_allowed_in_rebalance => Err(GroupError::RebalanceInProgress),
            Some(member) => {
                member.commit(with_topic_ids, offsets.partitions(), is_awaited, offsets.is_allowed_in_rebalance)
            }
            None if subscription.is_group_managed() => Err(GroupError::UnknownMemberId),
            None => context.engine.coordinator.commit(
                context.group_id_or_empty(),
                None,
                with_topic_ids,
                offsets.partitions(),
                is_awaited,
                false,
            ),
        }
    }

    /// Ends the membership on the consumer's side. If `remains_in_group` is set, the member is not removed from the group, which
    /// keeps its partitions assigned to it until its session expires.
    pub(super) fn leave(&mut self, remains_in_group: bool, counters: &mut GroupCounters) {
        let Some(member) = self.member() else { return };
        counters.record_membership_end(member.heartbeat_count_and_last_time().0);
        if remains_in_group {
            member.leave_temporarily();
        }
        self.protocol = None; // dropping the member leaves the group
    }

    /// Leaks the member without running its destructor, so that it does not leave the group.
    pub(super) fn leak_without_leaving_group(&mut self) {
        std::mem::forget(self.protocol.take());
    }

    #[cfg(feature = "simulation")]
    pub(super) fn stop_heartbeats(&self) {
        if let Some(member) = self.member() {
            member.stop_heartbeats();
        }
    }
}

/// Accessors.
impl Membership {
    /// Returns whether the member has been [created](Membership::start) and has not left.
    pub(super) fn is_started(&self) -> bool {
        self.protocol.is_some()
    }

    /// Returns whether the member is in the join or sync phase of a classic rebalance.
    pub(super) fn is_joining(&self) -> bool {
        matches!(&self.protocol, Some(MembershipByProtocol::Classic(classic)) if classic.is_joining())
    }

    /// Returns whether the consumer is known not to be in the group's current generation.
    pub(super) fn is_out_of_current_generation(&self) -> bool {
        self.member().and_then(InProcessMember::identity).is_none_or(|identity| identity.generation < 0)
    }

    /// Returns the generation or member epoch of the current assignment, or `None` without a group.
    pub(super) fn generation(&self) -> Option<i32> {
        match self.protocol.as_ref()? {
            MembershipByProtocol::Classic(classic) => classic.generation(),
            MembershipByProtocol::ConsumerProtocol(reconciliation) => {
                Some(reconciliation.member.identity()?.generation)
            }
        }
    }

    /// Returns the number of heartbeats so far, and the time of the last one.
    pub(super) fn heartbeat_count_and_last_time(&self) -> (u64, Option<Instant>) {
        self.member().map_or((0, None), InProcessMember::heartbeat_count_and_last_time)
    }

    pub(super) fn metadata(&self, context: &ConsumerContext) -> Result<ConsumerGroupMetadata> {
        let identity = self.member().and_then(InProcessMember::identity);
        let identity = identity.filter(|identity| 0 <= identity.generation); // a member with a negative generation is about to rejoin
        let (generation_id, member_id) = identity.map(|identity| (identity.generation, identity.member_id)).unzip();
        let group_instance_id = context.config.get_group_instance_id().map(str::to_owned);
        Ok(ConsumerGroupMetadata {
            group_id: context.group()?.to_owned(),
            generation_id,
            member_id,
            group_instance_id,
            cluster_metadata: ClusterGroupMetadata::default(),
        })
    }

    fn member(&self) -> Option<&InProcessMember> {
        Some(match self.protocol.as_ref()? {
            MembershipByProtocol::Classic(classic) => &classic.member,
            MembershipByProtocol::ConsumerProtocol(reconciliation) => &reconciliation.member,
        })
    }
}

//! The consumer's group membership, for both group protocols.
//!
//! With the `classic` protocol, the group's `leader` assigns the partitions. With the consumer protocol
//! (`reconciliation`), the coordinator does. Both talk to the coordinator themselves, and return a [`Step`] when the
//! consumer has to commit or call the listener.

mod classic;
mod errors;
mod leader;
mod reconciliation;

use std::result;
use std::time::{Duration, Instant};

use self::classic::ClassicMembership;
pub(super) use self::classic::Handover;
use self::reconciliation::{Reconciliation, Target};
use super::commits::Offsets;
use super::context::Setup;
use super::positions::Positions;
use super::subscription::Subscription;
use crate::client::{ClusterMember, ConsumerGroupMetadata, OffsetAndMetadata, RebalanceProtocol};
use crate::config::GroupProtocol;
use crate::consumer::group_metrics::GroupCounters;
use crate::error::{Error, Result};
use crate::group::{Member, MemberSettings, Refusal};
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// A consumer's membership in its group.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// Present from the first poll after subscribing until the consumer leaves.
    place: Option<Place>,
    /// Set when a newer consumer has taken over the `group.instance.id`. Every later poll and commit returns this
    /// error.
    fenced: Option<Error>,
}

/// The protocol-specific state of a member, according to `group.protocol`.
#[derive(Debug)]
enum Place {
    /// The classic protocol, in which the group leader assigns the partitions.
    Classic(ClassicMembership),
    /// The consumer protocol (KIP-848), in which the coordinator assigns the partitions.
    Modern(Reconciliation),
}

/// The parts of the consumer that the membership needs to advance a rebalance.
pub(super) struct Round<'a> {
    pub(super) setup: &'a Setup,
    pub(super) subscription: &'a mut Subscription,
    pub(super) positions: &'a Positions,
    pub(super) waiter: &'a Waiter,
    pub(super) counters: &'a mut GroupCounters,
}

/// The next action that the consumer must take in a rebalance.
pub(super) enum Step {
    /// There is nothing to do until the group changes.
    Wait,
    /// Commit, and revoke the partitions that cannot be kept while joining a classic group. It is not repeated if the
    /// listener fails.
    PrepareJoin { is_first: bool, protocol: RebalanceProtocol },
    /// Apply the assignment of a classic group, which ends the rebalance.
    TakeOver(Handover),
    /// Commit, and reconcile the assignment with the coordinator's [`target`](Membership::target).
    Approach,
    /// Drop all partitions as lost, because the member was removed from its group.
    Lose,
}

/// Joining, rebalancing, committing and leaving.
impl Membership {
    /// Creates the member, which joins the group in [`advance`](Membership::advance). `waiter` is woken when the
    /// group's state changes.
    pub(super) fn begin(&mut self, setup: &Setup, waiter: &Arc<Waiter>) -> Result<()> {
        let config = setup.config();
        let settings = MemberSettings {
            group: setup.group()?.to_owned(),
            instance_id: config.get_group_instance_id().map(str::to_owned),
            client_id: setup.client_id(),
            rack: config.get_client_rack().map(str::to_owned),
            assignor: config.get_group_remote_assignor().map(str::to_owned),
            session_timeout: config.get_session_timeout(),
            heartbeat_interval: config.get_heartbeat_interval().max(Duration::from_millis(1)), // zero would busy-loop
            max_poll_interval: config.get_max_poll_interval(),
        };
        let member = setup.engine().coordinator.member(settings, waiter)?;
        self.place = Some(match config.get_group_protocol() {
            GroupProtocol::Classic => Place::Classic(ClassicMembership::new(member, config)),
            GroupProtocol::Consumer => Place::Modern(Reconciliation::new(member)),
        });
        Ok(())
    }

    /// Records a poll, which restarts the `max.poll.interval.ms` timeout.
    pub(super) fn note_poll(&self, now: Instant) {
        if let Some(member) = self.member() {
            member.note_poll(now);
        }
    }

    /// Advances the rebalance until it has to wait for other members or needs the consumer to act.
    pub(super) fn advance(&mut self, round: &mut Round<'_>) -> Result<Step> {
        let step = match &mut self.place {
            None => Ok(Step::Wait),
            Some(Place::Classic(classic)) => classic.advance(round),
            Some(Place::Modern(reconciliation)) => reconciliation.advance(round),
        };
        step.inspect_err(|error| self.note_error(error))
    }

    /// Returns the coordinator's target assignment, or `None` unless the consumer protocol is in use.
    pub(super) fn target(&self, setup: &Setup, subscription: &Subscription) -> Option<Target> {
        let Some(Place::Modern(reconciliation)) = &self.place else { return None };
        Some(reconciliation.target(&setup.engine().topics, subscription))
    }

    /// Records that the consumer now owns `target`. Returns `false` if it is no longer a member, because a callback
    /// unsubscribed.
    pub(super) fn reach(&mut self, target: Target) -> bool {
        let Some(Place::Modern(reconciliation)) = &mut self.place else { return false };
        reconciliation.reach(target);
        true
    }

    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        match &mut self.place {
            Some(Place::Classic(classic)) => classic.enforce_rebalance(reason),
            Some(Place::Modern(_)) => {
                tracing::warn!(reason, "enforce_rebalance has no effect with group.protocol=consumer")
            }
            None => {} // the next poll joins anyway
        }
    }

    /// Sends a commit to the coordinator. `with_topic_ids` is the list of `offsets`, with the topic ids that the
    /// consumer knows.
    pub(super) fn commit(
        &self,
        setup: &Setup,
        subscription: &Subscription,
        offsets: &Offsets,
        named: &[(TopicPartition, OffsetAndMetadata)],
        is_awaited: bool,
    ) -> result::Result<PendingWrite, Refusal> {
        match self.member() {
            // Kafka's consumer also fails the commit without contacting the coordinator in this case.
            Some(_) if self.is_joining() && !offsets.is_kept() => Err(Refusal::RebalanceInProgress),
            Some(member) => member.commit(named, offsets.read(), is_awaited, offsets.is_kept()),
            None if subscription.is_by_group() => Err(Refusal::UnknownMemberId),
            None => {
                setup.engine().coordinator.commit(setup.group_name(), None, named, offsets.read(), is_awaited, false)
            }
        }
    }

    /// Ends the membership. If `stays` is set, the member does not leave, and keeps its partitions until its session
    /// expires.
    pub(super) fn end(&mut self, stays: bool, counters: &mut GroupCounters) {
        let Some(member) = self.member() else { return };
        counters.leave(member.heartbeats().0);
        if stays {
            member.abandon();
        }
        self.place = None; // dropping the member leaves the group
    }

    /// Leaks the member, so that the group is not notified.
    pub(super) fn forget(&mut self) {
        std::mem::forget(self.place.take());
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
    /// Returns whether the member has been [created](Membership::begin) and has not left.
    pub(super) fn has_begun(&self) -> bool {
        self.place.is_some()
    }

    /// Returns whether the member is in the join or sync phase of a classic rebalance.
    pub(super) fn is_joining(&self) -> bool {
        matches!(&self.place, Some(Place::Classic(classic)) if classic.is_joining())
    }

    /// Returns whether the consumer is known not to be in the group's current generation.
    pub(super) fn is_lost(&self) -> bool {
        self.member().and_then(Member::identity).is_none_or(|identity| identity.generation < 0)
    }

    /// Returns the generation or member epoch of the current assignment, or `None` without a group.
    pub(super) fn generation(&self) -> Option<i32> {
        match self.place.as_ref()? {
            Place::Classic(classic) => classic.generation(),
            Place::Modern(reconciliation) => Some(reconciliation.member().identity()?.generation),
        }
    }

    /// Returns the number of heartbeats so far, and the time of the last one.
    pub(super) fn heartbeats(&self) -> (u64, Option<Instant>) {
        self.member().map_or((0, None), Member::heartbeats)
    }

    pub(super) fn metadata(&self, setup: &Setup) -> Result<ConsumerGroupMetadata> {
        let identity = self.member().and_then(Member::identity);
        let identity = identity.filter(|identity| 0 <= identity.generation); // a negative generation is about to rejoin
        let (generation_id, member_id) = identity.map(|identity| (identity.generation, identity.member_id)).unzip();
        let group_instance_id = setup.config().get_group_instance_id().map(str::to_owned);
        Ok(ConsumerGroupMetadata {
            group_id: setup.group()?.to_owned(),
            generation_id,
            member_id,
            group_instance_id,
            of_cluster: ClusterMember::default(),
        })
    }

    fn member(&self) -> Option<&Member> {
        Some(match self.place.as_ref()? {
            Place::Classic(classic) => classic.member(),
            Place::Modern(reconciliation) => reconciliation.member(),
        })
    }
}

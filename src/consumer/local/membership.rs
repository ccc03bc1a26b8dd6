//! The consumer's place in its group, whichever protocol that has.
//!
//! In a `classic` group one of the members shares out the partitions, the `leader`. With a `reconciliation` the coordinator
//! does. Both speak to the group by themselves. What needs a commit or the listener they leave to the consumer, as a [`Step`].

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

/// What a consumer is in its group.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// There while the consumer is subscribed to topics, from the first poll on.
    place: Option<Place>,
    /// A newer consumer has its `group.instance.id`: every later poll and commit returns this.
    fenced: Option<Error>,
}

/// The consumer's place, by `group.protocol`.
#[derive(Debug)]
enum Place {
    /// One of the members shares out the partitions.
    Classic(ClassicMembership),
    /// The coordinator does.
    Modern(Reconciliation),
}

/// What a membership gets of its consumer to go on with a rebalance.
pub(super) struct Round<'a> {
    pub(super) setup: &'a Setup,
    pub(super) subscription: &'a mut Subscription,
    pub(super) positions: &'a Positions,
    pub(super) waiter: &'a Waiter,
    pub(super) counters: &'a mut GroupCounters,
}

/// What the consumer has to do for a rebalance to go on.
pub(super) enum Step {
    /// Nothing for now.
    Wait,
    /// Commit, and give up what cannot be kept while joining a classic group. Not asked again if the listener fails.
    PrepareJoin { is_first: bool, protocol: RebalanceProtocol },
    /// Take the assignment of a classic group, which ends the rebalance.
    TakeOver(Handover),
    /// Commit, and go towards the [`target`](Membership::target) that the coordinator has set.
    Approach,
    /// Let all partitions go: the member is out of its group, and others may have them.
    Lose,
}

/// Joining, taking part and leaving.
impl Membership {
    /// Makes the member, which joins as it [advances](Membership::advance). `waiter` is woken when the group has news.
    pub(super) fn begin(&mut self, setup: &Setup, waiter: &Arc<Waiter>) -> Result<()> {
        let config = setup.config();
        let settings = MemberSettings {
            group: setup.group()?.to_owned(),
            instance_id: config.get_group_instance_id().map(str::to_owned),
            client_id: setup.client_id(),
            rack: config.get_client_rack().map(str::to_owned),
            assignor: config.get_group_remote_assignor().map(str::to_owned),
            session_timeout: config.get_session_timeout(),
            heartbeat_interval: config.get_heartbeat_interval().max(Duration::from_millis(1)), // zero: always due
            max_poll_interval: config.get_max_poll_interval(),
        };
        let member = setup.engine().coordinator.member(settings, waiter)?;
        self.place = Some(match config.get_group_protocol() {
            GroupProtocol::Classic => Place::Classic(ClassicMembership::new(member, config)),
            GroupProtocol::Consumer => Place::Modern(Reconciliation::new(member)),
        });
        Ok(())
    }

    /// The application polls.
    pub(super) fn note_poll(&self, now: Instant) {
        if let Some(member) = self.member() {
            member.note_poll(now);
        }
    }

    /// Goes on with the rebalance as far as that goes without waiting for others and without the consumer.
    pub(super) fn advance(&mut self, round: &mut Round<'_>) -> Result<Step> {
        let step = match &mut self.place {
            None => Ok(Step::Wait),
            Some(Place::Classic(classic)) => classic.advance(round),
            Some(Place::Modern(reconciliation)) => reconciliation.advance(round),
        };
        step.inspect_err(|error| self.note_error(error))
    }

    /// What the coordinator lets the consumer have, in a group where it shares out.
    pub(super) fn target(&self, setup: &Setup, subscription: &Subscription) -> Option<Target> {
        let Some(Place::Modern(reconciliation)) = &self.place else { return None };
        Some(reconciliation.target(&setup.engine().topics, subscription))
    }

    /// The consumer has that now. Returns whether it ends a rebalance: a callback may have unsubscribed meanwhile.
    pub(super) fn reach(&mut self, target: Target) -> bool {
        let Some(Place::Modern(reconciliation)) = &mut self.place else { return false };
        reconciliation.reach(target);
        true
    }

    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        match &mut self.place {
            Some(Place::Classic(classic)) => classic.enforce_rebalance(reason),
            Some(Place::Modern(_)) => tracing::warn!(reason, "group.protocol=consumer: a rebalance cannot be enforced"),
            None => {} // it joins by its next poll
        }
    }

    /// Has the coordinator take `named`, which are `offsets` with their topics' identities.
    pub(super) fn commit(
        &self,
        setup: &Setup,
        subscription: &Subscription,
        (offsets, named): (&Offsets, &[(TopicPartition, OffsetAndMetadata)]),
        is_awaited: bool,
    ) -> result::Result<PendingWrite, Refusal> {
        match self.member() {
            // As Kafka's consumer, which does not ask then.
            Some(_) if self.is_joining() && !offsets.is_kept() => Err(Refusal::RebalanceInProgress),
            Some(member) => member.commit(named, offsets.read(), is_awaited, offsets.is_kept()),
            None if subscription.is_by_group() => Err(Refusal::UnknownMemberId),
            None => {
                setup.engine().coordinator.commit(setup.group_name(), None, named, offsets.read(), is_awaited, false)
            }
        }
    }

    /// Leaves the group. If it `stays`, the group keeps the partitions for the consumer until its session ends.
    pub(super) fn end(&mut self, stays: bool, counters: &mut GroupCounters) {
        let Some(member) = self.member() else { return };
        counters.leave(member.heartbeats().0);
        if stays {
            member.abandon();
        }
        self.place = None; // a member that is dropped leaves
    }

    /// Lets go of the member without a word to the group.
    pub(super) fn forget(&mut self) {
        std::mem::forget(self.place.take());
    }

    #[cfg(feature = "simulation")]
    pub(super) fn stop_heartbeats(&self) {
        self.member().into_iter().for_each(Member::stop_heartbeats);
    }
}

/// What it is at this moment.
impl Membership {
    /// Whether it has [begun](Membership::begin), and not ended.
    pub(super) fn has_begun(&self) -> bool {
        self.place.is_some()
    }

    /// Whether the group is between two generations, as far as the consumer takes part in it.
    pub(super) fn is_joining(&self) -> bool {
        matches!(&self.place, Some(Place::Classic(classic)) if classic.is_joining())
    }

    /// Whether the group has gone on without the consumer, as far as that is known.
    pub(super) fn is_lost(&self) -> bool {
        self.member().and_then(Member::identity).is_none_or(|identity| identity.generation < 0)
    }

    /// The generation of the group that the assignment belongs to, or its epoch; `None` without a group.
    pub(super) fn generation(&self) -> Option<i32> {
        match self.place.as_ref()? {
            Place::Classic(classic) => classic.generation(),
            Place::Modern(reconciliation) => Some(reconciliation.member().identity()?.generation),
        }
    }

    /// Heartbeats so far, and when the last one was sent.
    pub(super) fn heartbeats(&self) -> (u64, Option<Instant>) {
        self.member().map_or((0, None), Member::heartbeats)
    }

    pub(super) fn metadata(&self, setup: &Setup) -> Result<ConsumerGroupMetadata> {
        let identity = self.member().and_then(Member::identity);
        let identity = identity.filter(|identity| 0 <= identity.generation); // else it is about to join anew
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

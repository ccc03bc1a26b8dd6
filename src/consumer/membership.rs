//! The consumer's place in its group, whichever protocol that has.

use std::result;
use std::time::{Duration, Instant};

use super::classic_membership::ClassicMembership;
use super::consumer::{Consumer, on_side};
use super::local::LocalConsumer;
use super::reconciliation::Reconciliation;
use crate::client::{ClusterMember, ConsumerGroupMetadata, OffsetAndMetadata};
use crate::config::GroupProtocol;
use crate::error::{Error, Result};
use crate::group::{Member, MemberSettings, Recorded, Refusal};
use crate::sync::Arc;
use crate::topic::{Partition, check_topic_name};
use crate::types::TopicPartition;

/// The consumer's place in its group, by `group.protocol`.
#[derive(Debug)]
pub(super) enum Membership {
    /// One of the members shares out the partitions.
    Classic(ClassicMembership),
    /// The coordinator does.
    Modern(Reconciliation),
}

impl Membership {
    fn member(&self) -> &Member {
        match self {
            Membership::Classic(membership) => &membership.member,
            Membership::Modern(reconciliation) => &reconciliation.member,
        }
    }

    /// Heartbeats so far, and when the last one was sent.
    pub(super) fn heartbeats(&self) -> (u64, Option<Instant>) {
        self.member().heartbeats()
    }

    /// Whether the group is between two generations, as far as the consumer takes part in it.
    pub(super) fn is_joining(&self) -> bool {
        matches!(self, Membership::Classic(membership) if membership.is_joining())
    }

    /// Whether the group has gone on without the consumer.
    pub(super) fn is_lost(&self) -> bool {
        self.member().identity().is_none_or(|identity| identity.generation < 0)
    }

    /// Lets go of the group, which keeps the partitions for the consumer until its session ends.
    pub(super) fn stay(self) {
        self.member().abandon();
    }

    /// `is_kept` is as in [`Coordinator::commit`](crate::group::Coordinator::commit).
    pub(super) fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        read: &[Arc<Partition>],
        is_awaited: bool,
        is_kept: bool,
    ) -> result::Result<Recorded, Refusal> {
        if self.is_joining() && !is_kept {
            return Err(Refusal::RebalanceInProgress); // as Kafka's consumer, which does not ask then
        }
        self.member().commit(offsets, read, is_awaited, is_kept)
    }

    #[cfg(feature = "simulation")]
    pub(super) fn stop_heartbeats(&self) {
        self.member().stop_heartbeats();
    }

    /// Whether the consumer has not polled for too long.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.member().is_overdue(now)
    }
}

impl Consumer {
    /// Has the group share out anew, at the next poll: for an assignor that goes by something which has changed and the group
    /// does not know. Nothing happens where the group is at it already, nor with
    /// [`GroupProtocol::Consumer`], whose coordinator knows when to. `reason` is for the log.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) without a subscription.
    pub fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        on_side!(&mut self.side, enforce_rebalance(reason))
    }

    /// What the consumer is in its group at this moment.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](crate::ErrorKind::InvalidGroupId) without a `group.id`.
    pub fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        on_side!(&self.side, group_metadata())
    }
}

impl LocalConsumer {
    pub(super) fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        self.engine.check_open()?;
        if !self.subscription.is_by_group() {
            return Err(Error::illegal_state("there is no group to share out anew: the consumer has not subscribed"));
        }
        self.waiting.forget();
        match &mut self.membership {
            Some(Membership::Classic(membership)) => membership.enforce_rebalance(reason),
            Some(Membership::Modern(_)) => {
                tracing::warn!(reason, "group.protocol=consumer: a rebalance cannot be enforced");
            }
            None => {} // it joins by its next poll
        }
        Ok(())
    }

    pub(super) fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        self.engine.check_open()?;
        let identity = self.membership.as_ref().and_then(|membership| membership.member().identity());
        let identity = identity.filter(|identity| 0 <= identity.generation); // else it is about to join anew
        let (generation_id, member_id) = identity.map(|identity| (identity.generation, identity.member_id)).unzip();
        let group_instance_id = self.config.get_group_instance_id().map(str::to_owned);
        Ok(ConsumerGroupMetadata {
            group_id: self.group()?.to_owned(),
            generation_id,
            member_id,
            group_instance_id,
            of_cluster: ClusterMember::default(),
        })
    }

    /// Whether the group has gone on without the consumer, as far as that is known.
    pub(super) fn is_lost(&self) -> bool {
        self.membership.as_ref().is_none_or(Membership::is_lost)
    }

    /// The generation of the group that the assignment belongs to, or its epoch; `None` without a group.
    pub(super) fn generation(&self) -> Option<i32> {
        match self.membership.as_ref()? {
            Membership::Classic(membership) => membership.generation,
            Membership::Modern(reconciliation) => Some(reconciliation.member.identity()?.generation),
        }
    }

    /// Does its part in the group, if it has subscribed to topics.
    pub(super) fn take_part(&mut self) -> Result<()> {
        if self.notice_topics() {
            let exclude_internal = self.config.get_exclude_internal_topics();
            self.subscription.find_topics(exclude_internal, || self.engine.topics.all());
            // Such a topic never comes, which the application is told once. Not by `subscribe`, where there are others: the next
            // poll reads them, and programs that go on after the error count on that.
            self.subscription.topics().iter().try_for_each(|name| check_topic_name(name))?;
        }
        if !self.subscription.is_by_group() {
            return Ok(());
        }
        let now = self.engine.clock.instant();
        if self.membership.is_none() {
            let group = self.config.get_group_id().unwrap_or_default(); // which a subscription needs
            if !self.waiting.is_prepared(|waiter| self.engine.coordinator.prepare(group, waiter)) {
                return Ok(()); // the waiter is woken
            }
            self.membership = Some(self.new_membership()?);
        }
        match &self.membership {
            None => return Ok(()),
            Some(membership) => membership.member().note_poll(now),
        }
        match self.config.get_group_protocol() {
            GroupProtocol::Classic => self.advance_membership(),
            GroupProtocol::Consumer => self.reconcile(),
        }
    }

    /// Has these partitions from now on, and no others.
    pub(super) fn have(&mut self, partitions: Vec<Arc<Partition>>) {
        self.subscription.set_partitions(partitions);
        self.share_subscribed();
        self.auto_commit.restart(self.engine.clock.instant());
    }

    /// Tells the group since when the member has subscribed, once for each subscription.
    pub(super) fn share_subscribed(&mut self) {
        let group = self.config.get_group_id().unwrap_or_default();
        self.subscription.share_since(|since| self.engine.coordinator.share_subscribed(group, since.wishes_mut()));
    }

    fn new_membership(&self) -> Result<Membership> {
        let config = &self.config;
        let settings = MemberSettings {
            group: self.group()?.to_owned(),
            instance_id: config.get_group_instance_id().map(str::to_owned),
            client_id: config.get_client_id(self.number),
            rack: config.get_client_rack().map(str::to_owned),
            assignor: config.get_group_remote_assignor().map(str::to_owned),
            session_timeout: config.get_session_timeout(),
            heartbeat_interval: config.get_heartbeat_interval().max(Duration::from_millis(1)), // zero: always due
            max_poll_interval: config.get_max_poll_interval(),
        };
        let member = self.engine.coordinator.member(settings, self.waiting.waiter())?;
        Ok(match config.get_group_protocol() {
            GroupProtocol::Classic => Membership::Classic(ClassicMembership::new(member, config)),
            GroupProtocol::Consumer => Membership::Modern(Reconciliation::new(member)),
        })
    }

    /// Takes note of what a refusal says about the membership.
    ///
    /// # Errors
    ///
    /// What joining anew does not help against.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal) -> Result<()> {
        let can_go_on = match &mut self.membership {
            None => true,
            Some(Membership::Classic(membership)) => membership.note_refusal(refusal),
            Some(Membership::Modern(reconciliation)) => reconciliation.note_refusal(refusal),
        };
        if can_go_on { Ok(()) } else { Err(self.error_of(refusal)) }
    }
}

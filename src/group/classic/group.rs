//! The state of a classic group, and the requests that are valid in any phase: heartbeat, commit and leave.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::effects::Effects;
use super::member::Member;
use super::members::Members;
use super::phase::{ClassicState, Phase};
use super::replacement::Replacement;
use crate::group::event::{LeavingMember, MemberIdentity, Now, Refusal};
use crate::sync::Arc;
use crate::types::Timestamp;

/// The broker settings that apply to all classic groups.
#[derive(Clone, Debug)]
pub(in crate::group) struct ClassicConfig {
    /// `group.min.session.timeout.ms`.
    pub(in crate::group) session_timeout_min: Duration,
    /// `group.max.session.timeout.ms`.
    pub(in crate::group) session_timeout_max: Duration,
    /// `group.initial.rebalance.delay.ms`: how long a new group waits for more members.
    pub(in crate::group) initial_rebalance_delay: Duration,
    /// `group.max.size`.
    pub(in crate::group) size_max: usize,
    /// The maximum total size of the members' subscriptions, in bytes. They must all fit into one group metadata
    /// record.
    pub(in crate::group) subscriptions_len_max: usize,
}

/// A group with the classic rebalance protocol. See the [module documentation](super).
#[derive(Clone, Debug)]
pub(in crate::group) struct ClassicGroup {
    pub(super) config: Arc<ClassicConfig>,
    pub(super) phase: Phase,
    /// The time at which the group entered its current state, if known.
    pub(super) since: Option<Timestamp>,
    /// The protocol type of the members, which is `consumer` for consumers. Empty until the first member joins.
    pub(super) protocol_type: String,
    /// The generation id, which each completed rebalance increments.
    pub(super) generation: i32,
    /// The name of the assignor chosen for this generation.
    pub(super) protocol: Option<String>,
    /// The member id of the leader, which runs the assignor. `None` until the next generation if the leader has left.
    pub(super) leader: Option<String>,
    pub(super) members: Members,
    /// Member ids that were issued with `MemberIdRequired` but have not joined yet, each with its expiry time.
    pub(super) pending: BTreeMap<String, Instant>,
    /// The replacement of a static member, while its new member id is being written to the log.
    pub(super) replacement: Option<Replacement>,
    /// A lower bound on the earliest timer deadline.
    pub(super) next_deadline: Option<Instant>,
}

impl ClassicGroup {
    /// Creates an [`Empty`](ClassicState::Empty) group in generation 0.
    pub(in crate::group) fn new(config: &Arc<ClassicConfig>) -> Self {
        ClassicGroup {
            config: Arc::clone(config),
            phase: Phase::Empty,
            since: None,
            protocol_type: String::new(),
            generation: 0,
            protocol: None,
            leader: None,
            members: Members::default(),
            pending: BTreeMap::new(),
            replacement: None,
            next_deadline: None,
        }
    }

    /// Handles a member's heartbeat and restarts its session timer.
    ///
    /// # Errors
    ///
    /// [`RebalanceInProgress`](Refusal::RebalanceInProgress) means that the member must rejoin; its session is still
    /// restarted. Other errors mean that the member is not in the group, or is in an old generation.
    pub(in crate::group) fn heartbeat(&mut self, member: &MemberIdentity, now: Now) -> Result<(), Refusal> {
        let session_end = self.present_member(member)?.restart_session(now.instant);
        self.arm(session_end);
        match self.phase {
            Phase::PreparingRebalance { .. } => Err(Refusal::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Validates an offset commit. A member's valid commit also restarts its session timer. `member` is `None` for a
    /// commit from outside the group.
    ///
    /// Follows Kafka's `ClassicGroup.validateOffsetCommit`.
    pub(in crate::group) fn commit(&mut self, member: Option<&MemberIdentity>, now: Now) -> Result<(), Refusal> {
        let has_generation = member.is_some_and(|member| 0 <= member.generation);
        match (self.phase, member) {
            (Phase::Dead, _) => Err(Refusal::CoordinatorNotAvailable),
            (Phase::Empty, _) if !has_generation => Ok(()),
            (_, None) => Err(Refusal::UnknownMemberId),
            (phase, Some(member)) => {
                let member = self.present_member(member)?;
                if let Phase::CompletingRebalance { .. } = phase {
                    return Err(Refusal::RebalanceInProgress);
                }
                let session_end = member.restart_session(now.instant);
                self.arm(session_end);
                Ok(())
            }
        }
    }

    /// Removes all `leaving` members and then rebalances once. Returns one result for each member, in order.
    pub(in crate::group) fn leave(
        &mut self,
        leaving: &[LeavingMember],
        now: Now,
    ) -> (Vec<Result<(), Refusal>>, Effects) {
        let mut effects = Effects::default();
        let size = self.members.len();
        let results = leaving.iter().map(|leaving| self.let_go(leaving, &mut effects)).collect();
        self.get_on(size, now, &mut effects);
        (results, effects)
    }

    fn let_go(&mut self, leaving: &LeavingMember, effects: &mut Effects) -> Result<(), Refusal> {
        if self.state() == ClassicState::Dead {
            return Err(Refusal::CoordinatorNotAvailable);
        }
        let instance_id = leaving.instance_id.as_deref();
        let id = match (&leaving.member_id, instance_id) {
            (Some(id), _) if self.pending.remove(id).is_some() => return Ok(()),
            (Some(id), _) => self.members.check(id, instance_id).map(|()| id.clone())?,
            (None, Some(instance_id)) => {
                self.members.static_id(instance_id).ok_or(Refusal::UnknownMemberId)?.to_owned()
            }
            (None, None) => return Err(Refusal::UnknownMemberId),
        };
        self.remove(&id, effects);
        Ok(())
    }

    /// Marks the group `Dead` and fails all waiting join and sync requests. Called when the engine closes or the group
    /// is deleted.
    pub(in crate::group) fn close(&mut self) -> Effects {
        let mut effects = Effects::default();
        self.phase = Phase::Dead;
        for (_, call) in self.members.take_joins() {
            effects.joined(call, Err(Refusal::CoordinatorNotAvailable));
        }
        for call in self.members.iter_mut().filter_map(|member| member.syncing.take()) {
            effects.synced(call, Err(Refusal::CoordinatorNotAvailable));
        }
        self.next_deadline = None;
        effects
    }

    pub(in crate::group) fn state(&self) -> ClassicState {
        self.phase.state()
    }

    /// Returns the time at which the group entered its current state, if known.
    pub(in crate::group) fn since(&self) -> Option<Timestamp> {
        self.since
    }

    /// Returns the current generation id, or 0 before the first rebalance.
    pub(in crate::group) fn generation(&self) -> i32 {
        self.generation
    }

    /// Returns the protocol type of the members, which is `consumer` for consumers. Empty until the first member joins.
    pub(in crate::group) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns the number of members, including pending members that were issued an id but have not joined yet.
    #[cfg(feature = "server")]
    pub(in crate::group) fn size(&self) -> usize {
        self.members.len() + self.pending.len()
    }

    /// Returns the bytes of client-supplied data that the group holds for its members.
    #[cfg(feature = "server")]
    pub(in crate::group) fn said_len(&self) -> usize {
        self.members.iter().map(Member::said_len).sum()
    }

    /// Returns whether a static member has this instance id.
    #[cfg(feature = "server")]
    pub(in crate::group) fn has_instance(&self, instance_id: &str) -> bool {
        self.members.static_id(instance_id).is_some()
    }

    /// Returns each member's metadata for this generation's assignor. For consumers, that is the encoded subscription.
    pub(in crate::group) fn subscriptions(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|member| member.metadata(self.protocol.as_deref()))
    }

    /// Returns whether the group can be dropped without loss: it has never had a generation, and has no members or
    /// pending members.
    pub(in crate::group) fn is_unused(&self) -> bool {
        self.state() == ClassicState::Empty && self.generation == 0 && self.pending.is_empty()
    }

    /// Returns the requesting member if it belongs to the current generation. The checks are in Kafka's order, which
    /// determines the error that the member gets.
    pub(super) fn present_member(&mut self, identity: &MemberIdentity) -> Result<&mut Member, Refusal> {
        if let Phase::Dead = self.phase {
            return Err(Refusal::CoordinatorNotAvailable);
        }
        self.members.check(&identity.member_id, identity.instance_id.as_deref())?;
        if identity.generation != self.generation {
            return Err(Refusal::IllegalGeneration);
        }
        self.members.get_mut(&identity.member_id).ok_or(Refusal::UnknownMemberId)
    }

    /// Removes a member and fails its waiting requests. The caller is responsible for starting a rebalance.
    pub(super) fn remove(&mut self, id: &str, effects: &mut Effects) {
        let Some(member) = self.members.remove(id) else { return };
        if let Some(call) = member.joining {
            effects.joined(call, Err(Refusal::UnknownMemberId));
        }
        if let Some(call) = member.syncing {
            effects.synced(call, Err(Refusal::UnknownMemberId));
        }
        if self.leader.as_ref() == Some(&member.id) {
            self.leader = None;
        }
        effects.notified.push(member.id);
    }
}

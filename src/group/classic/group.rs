//! A classic group: who is in it, and what its members may do at any time.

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

/// What all classic groups have in common.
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
    /// Most bytes that the members' subscriptions may have together: they are recorded in one piece.
    pub(in crate::group) subscriptions_len_max: usize,
}

/// A classic group. See the [module's page](super).
#[derive(Clone, Debug)]
pub(in crate::group) struct ClassicGroup {
    pub(super) config: Arc<ClassicConfig>,
    pub(super) phase: Phase,
    /// When the group came into its present state, if that is known.
    pub(super) since: Option<Timestamp>,
    /// What its members are, `consumer` for consumers. Empty before the first one.
    pub(super) protocol_type: String,
    /// Counts the rebalances.
    pub(super) generation: i32,
    /// The assignor of this generation.
    pub(super) protocol: Option<String>,
    /// Id of the member that runs it. `None` until the next generation if it has left.
    pub(super) leader: Option<String>,
    pub(super) members: Members,
    /// Ids that were handed out and with which nobody has joined yet, and until when they are good.
    pub(super) pending: BTreeMap<String, Instant>,
    /// A static member whose new id is being recorded.
    pub(super) replacement: Option<Replacement>,
    /// Not later than the first timer.
    pub(super) next_deadline: Option<Instant>,
}

impl ClassicGroup {
    /// A group of which nothing is known: [`Empty`](ClassicState::Empty), in generation 0.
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

    /// A member tells that it is there.
    ///
    /// # Errors
    ///
    /// [`RebalanceInProgress`](Refusal::RebalanceInProgress) tells it to join again, and counts as a sign of life. Others
    /// tell it that it is out, or behind.
    pub(in crate::group) fn heartbeat(&mut self, member: &MemberIdentity, now: Now) -> Result<(), Refusal> {
        let session_end = self.present_member(member)?.restart_session(now.instant);
        self.arm(session_end);
        match self.phase {
            Phase::PreparingRebalance { .. } => Err(Refusal::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Whether an offset commit is allowed; if it is, it counts as a sign of life. `member` is `None` for somebody without
    /// membership.
    ///
    /// Rule: Kafka's `ClassicGroup.validateOffsetCommit`.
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

    /// Lets members go, all of them before anything follows from it. One result for each, in their order.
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

    /// The end: the engine closes or the group is deleted. Every call that waits is answered.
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

    /// When the group came into its present state, if that is known.
    pub(in crate::group) fn since(&self) -> Option<Timestamp> {
        self.since
    }

    /// The present generation, 0 before the first.
    pub(in crate::group) fn generation(&self) -> i32 {
        self.generation
    }

    /// What its members are, `consumer` for consumers. Empty before the first one.
    pub(in crate::group) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Number of members, and of those who were told to come again.
    #[cfg(feature = "server")]
    pub(in crate::group) fn size(&self) -> usize {
        self.members.len() + self.pending.len()
    }

    /// Bytes of what its members have said.
    #[cfg(feature = "server")]
    pub(in crate::group) fn said_len(&self) -> usize {
        self.members.iter().map(Member::said_len).sum()
    }

    /// Whether a static member has this instance id.
    #[cfg(feature = "server")]
    pub(in crate::group) fn has_instance(&self, instance_id: &str) -> bool {
        self.members.static_id(instance_id).is_some()
    }

    /// What each member told the assignor of this generation: for consumers, their subscriptions.
    pub(in crate::group) fn subscriptions(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|member| member.metadata(self.protocol.as_deref()))
    }

    /// Whether nothing is lost if the group is forgotten: nobody has ever been in it, or is about to come.
    pub(in crate::group) fn is_unused(&self) -> bool {
        self.state() == ClassicState::Empty && self.generation == 0 && self.pending.is_empty()
    }

    /// The member that speaks, if it is of the present generation. The checks are in Kafka's order, which decides which error a
    /// member gets.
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

    /// Takes a member out. Its calls are told so; what follows for the group is up to the caller.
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

//! The state of a classic group, and the requests that are valid in any phase: heartbeat, commit and leave.

use std::time::{Duration, Instant};

use super::effects::GroupEffects;
use super::member::ClassicGroupMember;
use super::members::ClassicGroupMembers;
use super::phase::ClassicPhase;
use super::replacement::StaticMemberReplacement;
use crate::collections::SortedMap;
use crate::group::GroupState;
use crate::group::event::{EventTime, GroupError, LeavingMember, MemberIdentity};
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
    pub(super) phase: ClassicPhase,
    /// The time at which the group entered its current state, if known.
    pub(super) state_timestamp: Option<Timestamp>,
    /// The protocol type of the members, which is `consumer` for consumers. Empty until the first member joins.
    pub(super) protocol_type: String,
    /// The generation id, which each completed rebalance increments.
    pub(super) generation: i32,
    /// The name of the assignor chosen for this generation.
    pub(super) protocol: Option<String>,
    /// The member id of the group leader, which runs the assignor. If the leader leaves, this is `None` until the next
    /// generation starts.
    pub(super) leader: Option<String>,
    pub(super) members: ClassicGroupMembers,
    /// Member ids that were issued with `MemberIdRequired` but have not joined yet, each with its expiry time.
    pub(super) pending_members: SortedMap<String, Instant>,
    /// `Some` while a static member has rejoined under a new member id, and that id is being written to the log.
    pub(super) replacement: Option<StaticMemberReplacement>,
    /// When to run the group's timers next. This may be earlier than the first session, join or sync timeout, but never
    /// later.
    pub(super) next_deadline: Option<Instant>,
}

impl ClassicGroup {
    /// Creates an [`Empty`](GroupState::Empty) group in generation 0.
    pub(in crate::group) fn new(config: &Arc<ClassicConfig>) -> Self {
        ClassicGroup {
            config: Arc::clone(config),
            phase: ClassicPhase::Empty,
            state_timestamp: None,
            protocol_type: String::new(),
            generation: 0,
            protocol: None,
            leader: None,
            members: ClassicGroupMembers::default(),
            pending_members: SortedMap::new(),
            replacement: None,
            next_deadline: None,
        }
    }

    /// Handles a member's heartbeat and restarts its session timer.
    ///
    /// # Errors
    ///
    /// [`RebalanceInProgress`](GroupError::RebalanceInProgress) means that the member must rejoin; its session is still
    /// restarted. Other errors mean that the member is not in the group, or is in an old generation.
    pub(in crate::group) fn heartbeat(&mut self, member: &MemberIdentity, now: EventTime) -> Result<(), GroupError> {
        let session_end = self.validate_member(member)?.restart_session(now.instant);
        self.lower_next_deadline_to(session_end);
        match self.phase {
            ClassicPhase::PreparingRebalance { .. } => Err(GroupError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Validates an offset commit. A member's valid commit also restarts its session timer. `member` is `None` for a
    /// commit from outside the group.
    ///
    /// Follows Kafka's `ClassicGroup.validateOffsetCommit`.
    pub(in crate::group) fn validate_offset_commit(
        &mut self,
        member: Option<&MemberIdentity>,
        now: EventTime,
    ) -> Result<(), GroupError> {
        let has_generation = member.is_some_and(|member| 0 <= member.generation);
        match (self.phase, member) {
            (ClassicPhase::Dead, _) => Err(GroupError::CoordinatorNotAvailable),
            (ClassicPhase::Empty, _) if !has_generation => Ok(()),
            (_, None) => Err(GroupError::UnknownMemberId),
            (phase, Some(member)) => {
                let member = self.validate_member(member)?;
                if let ClassicPhase::CompletingRebalance { .. } = phase {
                    return Err(GroupError::RebalanceInProgress);
                }
                let session_end = member.restart_session(now.instant);
                self.lower_next_deadline_to(session_end);
                Ok(())
            }
        }
    }

    /// Removes all `leaving` members and then rebalances once. Returns one result for each member, in order.
    pub(in crate::group) fn leave(
        &mut self,
        leaving: &[LeavingMember],
        now: EventTime,
    ) -> (Vec<Result<(), GroupError>>, GroupEffects) {
        let mut effects = GroupEffects::default();
        let size = self.members.len();
        let results = leaving.iter().map(|leaving| self.remove_leaving_member(leaving, &mut effects)).collect();
        self.rebalance_after_removal(size, now, &mut effects);
        (results, effects)
    }

    fn remove_leaving_member(&mut self, leaving: &LeavingMember, effects: &mut GroupEffects) -> Result<(), GroupError> {
        if self.state() == GroupState::Dead {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let instance_id = leaving.instance_id.as_deref();
        let id = match (&leaving.member_id, instance_id) {
            (Some(id), _) if self.pending_members.remove(id).is_some() => return Ok(()),
            (Some(id), _) => self.members.validate_member(id, instance_id).map(|()| id.clone())?,
            (None, Some(instance_id)) => {
                self.members.static_member_id(instance_id).ok_or(GroupError::UnknownMemberId)?.to_owned()
            }
            (None, None) => return Err(GroupError::UnknownMemberId),
        };
        self.remove_member(&id, effects);
        Ok(())
    }

    /// Marks the group `Dead` and fails all waiting join and sync requests. Called when the engine closes or the group
    /// is deleted.
    pub(in crate::group) fn close(&mut self) -> GroupEffects {
        let mut effects = GroupEffects::default();
        self.phase = ClassicPhase::Dead;
        for (_, request_id) in self.members.take_awaiting_joins() {
            effects.respond_to_join(request_id, Err(GroupError::CoordinatorNotAvailable));
        }
        for request_id in self.members.iter_mut().filter_map(|member| member.awaiting_sync.take()) {
            effects.respond_to_sync(request_id, Err(GroupError::CoordinatorNotAvailable));
        }
        self.next_deadline = None;
        effects
    }

    pub(in crate::group) fn state(&self) -> GroupState {
        self.phase.state()
    }

    /// Returns the time at which the group entered its current state, if known.
    pub(in crate::group) fn state_timestamp(&self) -> Option<Timestamp> {
        self.state_timestamp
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
        self.members.len() + self.pending_members.len()
    }

    /// Returns the bytes of client-supplied data that the group holds for its members.
    #[cfg(feature = "server")]
    pub(in crate::group) fn member_data_bytes(&self) -> usize {
        self.members.iter().map(ClassicGroupMember::client_data_bytes).sum()
    }

    /// Returns whether a static member has this instance id.
    #[cfg(feature = "server")]
    pub(in crate::group) fn has_static_member(&self, instance_id: &str) -> bool {
        self.members.static_member_id(instance_id).is_some()
    }

    /// Returns each member's metadata for this generation's assignor. For consumers, that is the encoded subscription.
    pub(in crate::group) fn subscriptions(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|member| member.metadata(self.protocol.as_deref()))
    }

    /// Returns whether the group can be dropped without loss: it has never had a generation, and has no members or
    /// pending members.
    pub(in crate::group) fn is_unused(&self) -> bool {
        self.state() == GroupState::Empty && self.generation == 0 && self.pending_members.is_empty()
    }

    /// Returns the member that sent a request, if it belongs to the current generation. The instance id, member id and
    /// generation are validated in the same order as in Kafka, so that clients get the same error.
    pub(super) fn validate_member(&mut self, identity: &MemberIdentity) -> Result<&mut ClassicGroupMember, GroupError> {
        if let ClassicPhase::Dead = self.phase {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        self.members.validate_member(&identity.member_id, identity.instance_id.as_deref())?;
        if identity.generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        self.members.get_mut(&identity.member_id).ok_or(GroupError::UnknownMemberId)
    }

    /// Removes a member and fails its waiting requests. The caller is responsible for starting a rebalance.
    pub(super) fn remove_member(&mut self, id: &str, effects: &mut GroupEffects) {
        let Some(mut member) = self.members.remove(id) else { return };
        member.dismiss(GroupError::UnknownMemberId, effects);
        self.leader.take_if(|leader| *leader == member.id);
    }
}

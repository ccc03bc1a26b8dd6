//! A member of a classic group.

use std::time::{Duration, Instant};

use super::effects::GroupEffects;
use crate::group::event::{GroupError, JoinGroup, Protocol, RequestId};
use crate::group::record::MemberMetadata;
use crate::types::{duration_from_millis, int_millis};

/// How long a new member may wait for the response to its first `JoinGroup` request before it is removed (Kafka's
/// `classicGroupNewMemberJoinTimeoutMs`). The member may not know its id yet, so it cannot send heartbeats.
const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The coordinator's state for one member of a classic group.
#[derive(Clone, Debug)]
pub(super) struct ClassicGroupMember {
    pub(super) id: String,
    pub(super) instance_id: Option<String>,
    client_id: String,
    client_host: String,
    session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// The assignors that the member supports, in order of preference and without duplicates.
    pub(super) protocols: Vec<Protocol>,
    /// The member's assignment from the leader. During `PreparingRebalance`, this is the assignment of the previous
    /// generation.
    pub(super) assignment: Vec<u8>,
    /// The member's waiting `JoinGroup` request, which completes when the next generation starts.
    pub(super) awaiting_join: Option<RequestId>,
    /// The member's waiting `SyncGroup` request, which completes when the leader's assignment is recorded.
    pub(super) awaiting_sync: Option<RequestId>,
    /// Whether the member is still waiting for the response to its first `JoinGroup` request.
    pub(super) is_new: bool,
    /// Whether the member has sent `SyncGroup` in this generation.
    pub(super) has_synced: bool,
    /// The time at which the member's session expires. It is ignored while the member waits for a `JoinGroup` or
    /// `SyncGroup` response, except during the member's first join.
    pub(super) session_deadline: Instant,
}

impl ClassicGroupMember {
    /// Creates a member from its first `JoinGroup` request.
    pub(super) fn new(id: String, request: JoinGroup, now: Instant) -> Self {
        let mut member = ClassicGroupMember {
            id,
            instance_id: request.instance_id,
            client_id: request.client_id,
            client_host: request.client_host,
            session_timeout: Duration::ZERO,
            rebalance_timeout: Duration::ZERO,
            protocols: request.protocols,
            assignment: Vec::new(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: true,
            has_synced: false,
            session_deadline: now + NEW_MEMBER_JOIN_TIMEOUT,
        };
        member.set_timeouts(request.session_timeout, request.rebalance_timeout);
        member
    }

    /// Creates the member that replaces the static member `predecessor` under a new id, and inherits its assignment.
    pub(super) fn new_static_replacement(predecessor: &ClassicGroupMember, request: JoinGroup, now: Instant) -> Self {
        let mut member = ClassicGroupMember::new(request.new_member_id.clone(), request, now);
        member.assignment.clone_from(&predecessor.assignment);
        member.has_synced = predecessor.has_synced;
        member.is_new = false;
        member.restart_session(now);
        member
    }

    /// Restores a member from a group metadata record. The record has only the assignor that the group chose.
    pub(super) fn from_record(stored: &MemberMetadata, protocol: Option<&str>, now: Instant) -> Self {
        let name = protocol.unwrap_or_default().to_owned();
        let mut member = ClassicGroupMember {
            id: stored.member_id.clone(),
            instance_id: stored.instance_id.clone(),
            client_id: stored.client_id.clone(),
            client_host: stored.client_host.clone(),
            session_timeout: Duration::ZERO,
            rebalance_timeout: Duration::ZERO,
            protocols: vec![Protocol { name, metadata: stored.subscription.clone() }],
            assignment: stored.assignment.clone(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            has_synced: true,
            session_deadline: now,
        };
        let rebalance_timeout_ms = stored.rebalance_timeout_ms.unwrap_or(stored.session_timeout_ms);
        member
            .set_timeouts(duration_from_millis(stored.session_timeout_ms), duration_from_millis(rebalance_timeout_ms));
        member.restart_session(now);
        member
    }

    /// Sets the member's timeouts, truncated to whole milliseconds because the group metadata record stores them that
    /// way. The rebalance timeout is at least 1 ms, because a timer of zero length would fire again each time it is
    /// restarted.
    pub(super) fn set_timeouts(&mut self, session_timeout: Duration, rebalance_timeout: Duration) {
        self.session_timeout = duration_from_millis(int_millis(session_timeout));
        self.rebalance_timeout = duration_from_millis(int_millis(rebalance_timeout)).max(Duration::from_millis(1));
    }

    /// Fails the member's waiting requests with `error`, and notifies it that it is no longer in the group.
    pub(super) fn dismiss(&mut self, error: GroupError, effects: &mut GroupEffects) {
        if let Some(request_id) = self.awaiting_join.take() {
            effects.respond_to_join(request_id, Err(error.clone()));
        }
        if let Some(request_id) = self.awaiting_sync.take() {
            effects.respond_to_sync(request_id, Err(error));
        }
        effects.notified.push(self.id.clone());
    }

    /// Restarts the session timer and returns its new deadline.
    pub(super) fn restart_session(&mut self, now: Instant) -> Instant {
        self.session_deadline = now + self.session_timeout;
        self.session_deadline
    }

    /// Returns when the member's session expires. Returns `None` while the member waits for a `JoinGroup` or
    /// `SyncGroup` response, because it sends no heartbeats then. A member that is joining for the first time always
    /// has a deadline.
    pub(super) fn active_session_deadline(&self) -> Option<Instant> {
        let is_waiting = self.awaiting_join.is_some() || self.awaiting_sync.is_some();
        (self.is_new || !is_waiting).then_some(self.session_deadline)
    }

    /// Returns the member's metadata for the assignor `protocol`, or an empty slice if it does not support that
    /// assignor.
    pub(super) fn metadata(&self, protocol: Option<&str>) -> &[u8] {
        let chosen = self.protocols.iter().find(|offered| Some(offered.name.as_str()) == protocol);
        chosen.map_or(&[], |protocol| &protocol.metadata)
    }

    /// Returns the bytes of client-supplied data held for the member: its ids, its assignor metadata and its
    /// assignment.
    #[cfg(feature = "server")]
    pub(super) fn client_data_bytes(&self) -> usize {
        let offers = self.protocols.iter().map(|offer| size_of::<Protocol>() + offer.name.len() + offer.metadata.len());
        offers.chain(self.instance_id.as_ref().map(String::len)).sum::<usize>()
            + self.client_id.len()
            + self.assignment.len()
    }

    /// Converts the member to its entry in the group metadata record.
    pub(super) fn to_record(&self, protocol: Option<&str>) -> MemberMetadata {
        MemberMetadata {
            member_id: self.id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: Some(int_millis(self.rebalance_timeout)),
            session_timeout_ms: int_millis(self.session_timeout),
            subscription: self.metadata(protocol).to_vec(),
            assignment: self.assignment.clone(),
        }
    }
}

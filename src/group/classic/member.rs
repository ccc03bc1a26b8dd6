//! A member of a classic group.

use std::time::{Duration, Instant};

use crate::group::event::{CallId, JoinGroup, Protocol};
use crate::group::record::MemberMetadata;

/// How long a new member may wait in its first join (`classicGroupNewMemberJoinTimeoutMs`). It may not know its id yet,
/// so that no heartbeat can tell whether it is still there.
const FIRST_JOIN: Duration = Duration::from_secs(300);

/// What a group knows of a member.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) instance_id: Option<String>,
    client_id: String,
    client_host: String,
    session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// Assignors that it offers, the preferred one first, each name once.
    pub(super) protocols: Vec<Protocol>,
    /// What the leader gave it in this generation, or in the last one while the next is prepared.
    pub(super) assignment: Vec<u8>,
    /// Its call that is answered when the next generation begins.
    pub(super) joining: Option<CallId>,
    /// Its call that is answered when the leader's assignment is there.
    pub(super) syncing: Option<CallId>,
    /// Whether it waits in its first join.
    pub(super) is_new: bool,
    /// Whether it asked for its assignment in this generation.
    pub(super) has_synced: bool,
    /// When it is removed if it stays silent. Of no effect while a call of it waits, unless it is new.
    pub(super) session_end: Instant,
}

impl Member {
    /// A member that joins for the first time.
    pub(super) fn new(id: String, request: JoinGroup, now: Instant) -> Self {
        let mut member = Member {
            id,
            instance_id: request.instance_id,
            client_id: request.client_id,
            client_host: request.client_host,
            session_timeout: Duration::ZERO,
            rebalance_timeout: Duration::ZERO,
            protocols: request.protocols,
            assignment: Vec::new(),
            joining: None,
            syncing: None,
            is_new: true,
            has_synced: false,
            session_end: now + FIRST_JOIN,
        };
        member.set_timeouts(request.session_timeout, request.rebalance_timeout);
        member
    }

    /// A static member that has come back without its id.
    pub(super) fn succeeding(predecessor: &Member, request: JoinGroup, now: Instant) -> Self {
        let mut member = Member::new(request.fresh_id.clone(), request, now);
        member.assignment.clone_from(&predecessor.assignment);
        member.has_synced = predecessor.has_synced;
        member.is_new = false;
        member.restart_session(now);
        member
    }

    /// A member as it is recorded, with the one assignor that the group has chosen.
    pub(super) fn restored(recorded: &MemberMetadata, protocol: Option<&str>, now: Instant) -> Self {
        let millis = |millis: i32| Duration::from_millis(u64::try_from(millis).unwrap_or(0));
        let name = protocol.unwrap_or_default().to_owned();
        let mut member = Member {
            id: recorded.member_id.clone(),
            instance_id: recorded.instance_id.clone(),
            client_id: recorded.client_id.clone(),
            client_host: recorded.client_host.clone(),
            session_timeout: Duration::ZERO,
            rebalance_timeout: Duration::ZERO,
            protocols: vec![Protocol { name, metadata: recorded.subscription.clone() }],
            assignment: recorded.assignment.clone(),
            joining: None,
            syncing: None,
            is_new: false,
            has_synced: true,
            session_end: now,
        };
        let session_timeout = recorded.session_timeout_ms;
        member.set_timeouts(millis(session_timeout), millis(recorded.rebalance_timeout_ms.unwrap_or(session_timeout)));
        member.restart_session(now);
        member
    }

    /// Keeps them as they are recorded, in whole milliseconds. No rebalance timeout is zero: a wait that begins anew would
    /// be over at once, again and again.
    pub(super) fn set_timeouts(&mut self, session_timeout: Duration, rebalance_timeout: Duration) {
        let whole = |timeout| Duration::from_millis(u64::try_from(millis(timeout)).unwrap_or(0));
        self.session_timeout = whole(session_timeout);
        self.rebalance_timeout = whole(rebalance_timeout).max(Duration::from_millis(1));
    }

    /// Takes note of a sign of life. When its session ends now.
    pub(super) fn restart_session(&mut self, now: Instant) -> Instant {
        self.session_end = now + self.session_timeout;
        self.session_end
    }

    /// When silence removes it. `None` while it waits for an answer: then it is the group that is silent.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let is_waiting = self.joining.is_some() || self.syncing.is_some();
        (self.is_new || !is_waiting).then_some(self.session_end)
    }

    /// What it tells the assignor of this name; nothing if it does not offer it.
    pub(super) fn metadata(&self, protocol: Option<&str>) -> &[u8] {
        let chosen = self.protocols.iter().find(|offered| Some(offered.name.as_str()) == protocol);
        chosen.map_or(&[], |protocol| &protocol.metadata)
    }

    /// Bytes of its names, its offers and its assignment.
    #[cfg(feature = "server")]
    pub(super) fn said_len(&self) -> usize {
        let offers = self.protocols.iter().map(|offer| size_of::<Protocol>() + offer.name.len() + offer.metadata.len());
        offers.chain(self.instance_id.as_ref().map(String::len)).sum::<usize>()
            + self.client_id.len()
            + self.assignment.len()
    }

    /// The member as it is recorded.
    pub(super) fn recorded(&self, protocol: Option<&str>) -> MemberMetadata {
        MemberMetadata {
            member_id: self.id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: Some(millis(self.rebalance_timeout)),
            session_timeout_ms: millis(self.session_timeout),
            subscription: self.metadata(protocol).to_vec(),
            assignment: self.assignment.clone(),
        }
    }
}

fn millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX)
}

//! A model of a classic group's client: its state, and how it reacts to responses.

use std::hash::Hash;

use crate::group::event::{GroupError, GroupResponse, RequestId};

/// How a model client joins the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum ClientKind {
    /// The client gets its member id in the response to its first join.
    Dynamic,
    /// The client is issued a member id and must rejoin with it (KIP-394).
    TwoStepJoin,
    /// A static member. All such clients share one instance id, so the latest to join fences the others.
    Static,
}

/// The state of a model client.
#[derive(Clone, Debug)]
pub(super) struct ModelClient {
    pub(super) kind: ClientKind,
    pub(super) member_id: Option<String>,
    /// The generation of the client's last successful join, or -1 before the first.
    pub(super) generation: i32,
    /// The partitions that the client believes it owns, as a bit set.
    pub(super) owned: u8,
    pub(super) state: ClientState,
}

/// The client's position in the join and sync protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum ClientState {
    /// The client must join.
    Unjoined,
    Joining(RequestId),
    /// The join has succeeded. The list has the member ids if this client is the leader.
    Joined(Vec<String>),
    Syncing(RequestId),
    Member,
    /// Another client took over the instance id. This state is final.
    Fenced,
}

impl ModelClient {
    pub(super) fn new(kind: ClientKind) -> Self {
        ModelClient { kind, member_id: None, generation: -1, owned: 0, state: ClientState::Unjoined }
    }

    /// Handles the response to the client's waiting request.
    pub(super) fn on_response(&mut self, response: GroupResponse) {
        match response {
            GroupResponse::Join(Ok(joined)) => {
                self.member_id = Some(joined.member_id);
                self.generation = joined.generation;
                self.state = ClientState::Joined(joined.members.into_iter().map(|member| member.member_id).collect());
            }
            GroupResponse::Sync(Ok(assignment)) => {
                self.owned = assignment.first().copied().unwrap_or(0);
                self.state = ClientState::Member;
            }
            GroupResponse::Join(Err(error)) | GroupResponse::Sync(Err(error)) => self.on_error(&error),
        }
    }

    /// Reacts to an error as a Kafka client does.
    pub(super) fn on_error(&mut self, error: &GroupError) {
        self.state = ClientState::Unjoined;
        self.owned = 0;
        match error {
            GroupError::MemberIdRequired { member_id } => self.member_id = Some(member_id.clone()),
            GroupError::UnknownMemberId => *self = ModelClient::new(self.kind),
            GroupError::FencedInstanceId => {
                *self = ModelClient { state: ClientState::Fenced, ..ModelClient::new(self.kind) }
            }
            _ => {}
        }
    }

    /// Returns a key that is equal for clients that will behave identically. The leader's member list is reduced to its
    /// first entry, because it equals the group's list for as long as it matters.
    pub(super) fn equivalence_key(&self, age: i32) -> impl Ord + Hash {
        let state = match self.state {
            ClientState::Joining(_) => ClientState::Joining(RequestId(0)),
            ClientState::Syncing(_) => ClientState::Syncing(RequestId(0)),
            ClientState::Joined(ref members) => ClientState::Joined(members.first().cloned().into_iter().collect()),
            ClientState::Unjoined | ClientState::Member | ClientState::Fenced => self.state.clone(),
        };
        (self.kind, self.member_id.clone(), (0 <= self.generation).then_some(age), self.owned, state)
    }
}

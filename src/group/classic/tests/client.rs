//! A model of a classic group's client: its state, and how it reacts to responses.

use std::hash::Hash;

use crate::group::event::{Answer, CallId, Refusal};

/// How a model client joins the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The client gets its member id in the response to its first join.
    Plain,
    /// The client is issued a member id and must rejoin with it (KIP-394).
    Announced,
    /// A static member. All such clients share one instance id, so the latest to join fences the others.
    Static,
}

/// The state of a model client.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) kind: Kind,
    pub(super) member_id: Option<String>,
    /// The generation of the client's last successful join, or -1 before the first.
    pub(super) generation: i32,
    /// The partitions that the client believes it owns, as a bit set.
    pub(super) owned: u8,
    pub(super) step: Step,
}

/// The client's position in the join and sync protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Step {
    /// The client must join.
    Out,
    Joining(CallId),
    /// The join has succeeded. The list has the member ids if this client is the leader.
    Joined(Vec<String>),
    Syncing(CallId),
    Member,
    /// Another client took over the instance id. This state is final.
    Fenced,
}

impl Client {
    pub(super) fn new(kind: Kind) -> Self {
        Client { kind, member_id: None, generation: -1, owned: 0, step: Step::Out }
    }

    /// Handles the response to the client's waiting request.
    pub(super) fn take(&mut self, answer: Answer) {
        match answer {
            Answer::Joined(Ok(joined)) => {
                self.member_id = Some(joined.member_id);
                self.generation = joined.generation;
                self.step = Step::Joined(joined.members.into_iter().map(|member| member.member_id).collect());
            }
            Answer::Synced(Ok(assignment)) => {
                self.owned = assignment.first().copied().unwrap_or(0);
                self.step = Step::Member;
            }
            Answer::Joined(Err(refusal)) | Answer::Synced(Err(refusal)) => self.hear(&refusal),
        }
    }

    /// Reacts to an error as a Kafka client does.
    pub(super) fn hear(&mut self, refusal: &Refusal) {
        self.step = Step::Out;
        self.owned = 0;
        match refusal {
            Refusal::MemberIdRequired { member_id } => self.member_id = Some(member_id.clone()),
            Refusal::UnknownMemberId => *self = Client::new(self.kind),
            Refusal::FencedInstanceId => *self = Client { step: Step::Fenced, ..Client::new(self.kind) },
            _ => {}
        }
    }

    /// Returns a key that is equal for clients that will behave identically. The leader's member list is reduced to its
    /// first entry, because it equals the group's list for as long as it matters.
    pub(super) fn likeness(&self, age: i32) -> impl Ord + Hash {
        let step = match self.step {
            Step::Joining(_) => Step::Joining(CallId(0)),
            Step::Syncing(_) => Step::Syncing(CallId(0)),
            Step::Joined(ref members) => Step::Joined(members.first().cloned().into_iter().collect()),
            Step::Out | Step::Member | Step::Fenced => self.step.clone(),
        };
        (self.kind, self.member_id.clone(), (0 <= self.generation).then_some(age), self.owned, step)
    }
}

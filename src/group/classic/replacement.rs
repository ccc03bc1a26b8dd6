//! The replacement of a static member that rejoins without its member id. It gets a new id and keeps its assignment.

use super::effects::Effects;
use super::group::ClassicGroup;
use super::member::Member;
use super::phase::ClassicState;
use crate::group::event::{CallId, JoinGroup, Now, Refusal};
use crate::group::protocol::Subscription;
use crate::group::record::GroupMetadata;
use crate::sync::Arc;

/// A static member that rejoined a stable group, while its new member id is being written to the log.
#[derive(Clone, Debug)]
pub(super) struct Replacement {
    /// The member's waiting `JoinGroup` request.
    call: CallId,
    id: String,
    understands_skipping: bool,
    /// The member under its old id. It is restored if the new id cannot be written.
    predecessor: Member,
    /// The leader's id before the replacement.
    leader: Option<String>,
}

impl ClassicGroup {
    /// Replaces the static member `old_id` with the joining member, and fences the old id. No rebalance is needed if
    /// the group is stable, the subscribed topics are unchanged, and the same assignor would be chosen.
    ///
    /// Follows Kafka's `GroupMetadataManager.updateStaticMemberThenRebalanceOrCompleteJoin`. Kafka also skips the
    /// rebalance if the topics have changed, which can leave the new topics unread.
    pub(super) fn replace(&mut self, call: CallId, old_id: &str, request: JoinGroup, now: Now, effects: &mut Effects) {
        let Some(mut predecessor) = self.members.remove(old_id) else { return };
        fence(&mut predecessor, effects);
        let (id, leader) = (request.fresh_id.clone(), self.leader.clone());
        if leader.as_deref() == Some(old_id) {
            self.leader = Some(id.clone());
        }
        let understands_skipping = request.understands_skipping;
        let member = Member::succeeding(&predecessor, request, now.instant);
        self.arm(member.session_end);
        let has_same_topics = self.topics(&member) == self.topics(&predecessor);
        self.members.insert(member);
        if self.state() == ClassicState::Stable && has_same_topics && self.would_choose_the_same() {
            effects.record = Some(self.metadata());
            self.replacement = Some(Replacement { call, id, understands_skipping, predecessor, leader });
        } else {
            self.members.park_join(&id, call);
            self.rebalance(now, effects);
        }
    }

    /// Returns the topics that a member subscribes to, or `None` if its metadata is not a consumer subscription.
    fn topics(&self, member: &Member) -> Option<Vec<Arc<str>>> {
        Some(Subscription::decode(member.metadata(self.protocol.as_deref())).ok()?.topics)
    }

    fn would_choose_the_same(&self) -> bool {
        let chosen = self.leader.as_ref().and_then(|leader| self.members.choose_protocol(leader));
        chosen == self.protocol
    }

    /// Completes the replacement once its record is written, or rolls it back if the write failed.
    pub(super) fn end_replacement(
        &mut self,
        record: &GroupMetadata,
        outcome: Result<(), Refusal>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(replacement) = self.replacement.take() else { return };
        if let Err(refusal) = outcome {
            self.members.remove(&replacement.id);
            self.members.insert(replacement.predecessor);
            self.leader = replacement.leader;
            return effects.joined(replacement.call, Err(refusal));
        }
        self.apply(record, now);
        let mut joined = self.joined(replacement.id);
        if replacement.understands_skipping {
            joined.skip_assignment = joined.leader == joined.member_id;
        } else {
            // The client predates KIP-814. Report the previous leader id, so that it does not act as the leader and
            // compute an assignment.
            joined.leader = replacement.leader.unwrap_or_default();
            joined.members.clear();
        }
        effects.joined(replacement.call, Ok(joined));
    }
}

/// Fails the waiting requests of a member whose instance id was taken over.
fn fence(member: &mut Member, effects: &mut Effects) {
    if let Some(call) = member.joining.take() {
        effects.joined(call, Err(Refusal::FencedInstanceId));
    }
    if let Some(call) = member.syncing.take() {
        effects.synced(call, Err(Refusal::FencedInstanceId));
    }
    effects.notified.push(member.id.clone());
}

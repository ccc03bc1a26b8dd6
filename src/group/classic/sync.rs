//! The handling of `SyncGroup` requests, in which the leader submits the assignment and each member fetches its part.

use std::collections::HashMap;

use super::effects::Effects;
use super::group::ClassicGroup;
use super::phase::ClassicState;
use crate::group::event::{CallId, Now, Refusal, SyncGroup};
use crate::group::record::GroupMetadata;

impl ClassicGroup {
    /// Handles a `SyncGroup` request. The response is deferred until the leader has submitted the assignment and it is
    /// recorded.
    ///
    /// Follows Kafka's `GroupMetadataManager.classicGroupSync`.
    pub(in crate::group) fn sync(&mut self, call: CallId, request: SyncGroup, now: Now) -> Effects {
        let mut effects = Effects::default();
        if let Err(refusal) = self.try_sync(call, request, now, &mut effects) {
            effects.synced(call, Err(refusal));
        }
        effects
    }

    fn try_sync(&mut self, call: CallId, request: SyncGroup, now: Now, effects: &mut Effects) -> Result<(), Refusal> {
        let state = self.state();
        let is_consistent = request.protocol_type.is_none_or(|protocol_type| protocol_type == self.protocol_type)
            && (request.protocol.is_none() || request.protocol == self.protocol);
        let member = self.present_member(&request.member)?;
        if !is_consistent {
            return Err(Refusal::InconsistentGroupProtocol);
        }
        if state == ClassicState::PreparingRebalance {
            return Err(Refusal::RebalanceInProgress);
        }
        member.has_synced = true;
        if state == ClassicState::Stable {
            effects.synced(call, Ok(member.assignment.clone()));
            let session_end = member.restart_session(now.instant);
            self.arm(session_end);
            return Ok(());
        }
        if let Some(before) = member.syncing.replace(call) {
            // The new request supersedes the member's earlier one.
            effects.synced(before, Err(Refusal::RebalanceInProgress));
        }
        if self.leader.as_ref() == Some(&request.member.member_id) {
            effects.record = Some(self.assigned(request.assignments, now));
        }
        Ok(())
    }

    /// Builds the group metadata record with the leader's assignment. Members that the leader omitted get an empty
    /// assignment.
    fn assigned(&self, assignments: Vec<(String, Vec<u8>)>, now: Now) -> GroupMetadata {
        let mut assignments: HashMap<_, _> = assignments.into_iter().collect();
        let mut metadata = self.metadata();
        metadata.state_timestamp = Some(now.timestamp);
        for member in &mut metadata.members {
            member.assignment = assignments.remove(&member.member_id).unwrap_or_default();
        }
        metadata
    }
}

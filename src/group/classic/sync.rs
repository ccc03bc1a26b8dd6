//! The handling of `SyncGroup` requests, in which the leader submits the assignment and each member fetches its part.

use super::effects::GroupEffects;
use super::group::ClassicGroup;
use crate::collections::HashMap;
use crate::group::GroupState;
use crate::group::event::{EventTime, GroupError, RequestId, SyncGroup};
use crate::group::record::GroupMetadata;

impl ClassicGroup {
    /// Handles a `SyncGroup` request. The response is deferred until the leader has submitted the assignment and it is
    /// recorded.
    ///
    /// Follows Kafka's `GroupMetadataManager.classicGroupSync`.
    pub(in crate::group) fn sync(&mut self, request_id: RequestId, request: SyncGroup, now: EventTime) -> GroupEffects {
        let mut effects = GroupEffects::default();
        if let Err(error) = self.try_sync(request_id, request, now, &mut effects) {
            effects.respond_to_sync(request_id, Err(error));
        }
        effects
    }

    fn try_sync(
        &mut self,
        request_id: RequestId,
        request: SyncGroup,
        now: EventTime,
        effects: &mut GroupEffects,
    ) -> Result<(), GroupError> {
        let state = self.state();
        let is_consistent = request.protocol_type.is_none_or(|protocol_type| protocol_type == self.protocol_type)
            && (request.protocol.is_none() || request.protocol == self.protocol);
        let member = self.validate_member(&request.member)?;
        if !is_consistent {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        if state == GroupState::PreparingRebalance {
            return Err(GroupError::RebalanceInProgress);
        }
        member.has_synced = true;
        if state == GroupState::Stable {
            effects.respond_to_sync(request_id, Ok(member.assignment.clone()));
            let session_end = member.restart_session(now.instant);
            self.lower_next_deadline_to(session_end);
            return Ok(());
        }
        if let Some(superseded) = member.awaiting_sync.replace(request_id) {
            // The member already had a `SyncGroup` request waiting. Fail that one, because the new request replaces it.
            effects.respond_to_sync(superseded, Err(GroupError::RebalanceInProgress));
        }
        if self.leader.as_ref() == Some(&request.member.member_id) {
            effects.record = Some(self.assignment_record(request.assignments, now));
        }
        Ok(())
    }

    /// Builds the group metadata record with the leader's assignment. Members that the leader omitted get an empty
    /// assignment.
    fn assignment_record(&self, assignments: Vec<(String, Vec<u8>)>, now: EventTime) -> GroupMetadata {
        let mut assignments: HashMap<_, _> = assignments.into_iter().collect();
        let mut metadata = self.metadata();
        metadata.state_timestamp = Some(now.timestamp);
        for member in &mut metadata.members {
            member.assignment = assignments.remove(&member.member_id).unwrap_or_default();
        }
        metadata
    }
}

//! The processing of a KIP-848 heartbeat.

use super::draft::PendingGroupUpdate;
use super::reconcile::Reconciliation;
use crate::client_types::TopicPattern;
use crate::group::event::{ConsumerHeartbeat, ConsumerHeartbeatResponse, GroupError};
use crate::group::record::{ConsumerGroupRecord, ConsumerMember};
use crate::types::int_millis;

impl PendingGroupUpdate<'_> {
    /// Processes a heartbeat: admits the member, updates its metadata, and advances its assignment toward the target.
    ///
    /// Follows Kafka's `GroupMetadataManager.consumerGroupHeartbeat`.
    pub(super) fn heartbeat(&mut self, request: &ConsumerHeartbeat) -> Result<ConsumerHeartbeatResponse, GroupError> {
        self.validate_and_admit_member(request)?;
        let previous = self.group().member(&request.member_id);
        let has_subscription_changed = self.update_member(request, &previous.metadata)?;
        self.maybe_update_target_assignment();
        self.reconcile(request, has_subscription_changed)?;
        let assignment = self.group().member(&request.member_id).assignment;
        let sends_assignment = request.member_epoch == 0
            || request.is_full_heartbeat()
            || assignment.assigned != previous.assignment.assigned;
        Ok(ConsumerHeartbeatResponse {
            member_epoch: assignment.epoch.unwrap_or_default(),
            heartbeat_interval: self.config.heartbeat_interval,
            assignment: sends_assignment.then(|| assignment.assigned.keys().copied().collect()),
        })
    }

    /// Updates the member's metadata from the request, and bumps the group epoch if necessary. Returns whether the
    /// member's subscription has changed.
    fn update_member(&mut self, request: &ConsumerHeartbeat, previous: &ConsumerMember) -> Result<bool, GroupError> {
        let description =
            (!is_metadata_unchanged(previous, request)).then(|| merge_heartbeat_into_member(previous, request));
        let Some(description) = description.filter(|description| description != previous) else {
            self.maybe_bump_epoch(false);
            return Ok(false);
        };
        let has_pattern_changed = description.pattern != previous.pattern;
        if let (true, Some(pattern)) = (has_pattern_changed, &description.pattern) {
            TopicPattern::new(pattern).map_err(|reason| GroupError::InvalidRegularExpression { reason })?;
        }
        let has_subscription_changed = has_pattern_changed || description.topics != previous.topics;
        let former_assignor = self.assignor_name();
        let member_id = request.member_id.clone();
        self.add_record(ConsumerGroupRecord::Member { member_id, member: Some(description) });
        self.maybe_bump_epoch(has_subscription_changed || self.assignor_name() != former_assignor);
        Ok(has_subscription_changed)
    }

    fn assignor_name(&self) -> Option<String> {
        self.group().preferred_assignor(self.config).map(|assignor| assignor.name().to_owned())
    }

    /// Advances the member's current assignment one step toward its target.
    fn reconcile(&mut self, request: &ConsumerHeartbeat, has_subscription_changed: bool) -> Result<(), GroupError> {
        let group = self.group();
        let current = group.member(&request.member_id).assignment;
        if !has_subscription_changed && current.is_reconciled_to(group.target_epoch().epoch) {
            return Ok(());
        }
        let topics = self.topics;
        let base = Reconciliation::new(group, &request.member_id, has_subscription_changed, topics);
        let reconciliation = Reconciliation { owned: request.owned_partitions.as_ref(), ..base };
        let next = reconciliation.next_assignment(&current)?;
        if next != *current {
            let member_id = request.member_id.clone();
            self.add_record(ConsumerGroupRecord::Assignment { member_id, assignment: Some(next) });
        }
        Ok(())
    }
}

/// Returns true if the request clearly leaves the member's metadata unchanged. This fast path saves most heartbeats
/// from cloning the topic list.
fn is_metadata_unchanged(previous: &ConsumerMember, request: &ConsumerHeartbeat) -> bool {
    let is_unchanged = |new: &Option<String>, known: &Option<String>| new.is_none() || new == known;
    let timeout_ms = request.rebalance_timeout.map(int_millis);
    request.topics.is_none()
        && request.pattern.is_none()
        && is_unchanged(&request.instance_id, &previous.instance_id)
        && is_unchanged(&request.rack_id, &previous.rack_id)
        && is_unchanged(&request.assignor, &previous.assignor)
        && (timeout_ms.is_none() || timeout_ms == previous.rebalance_timeout_ms)
        && (&request.client_id, &request.client_host) == (&previous.client_id, &previous.client_host)
        && previous.classic.is_none()
}

/// Returns the member's metadata, updated with the fields that the request sets.
fn merge_heartbeat_into_member(previous: &ConsumerMember, request: &ConsumerHeartbeat) -> ConsumerMember {
    let topics = request.topics.as_ref().map(|topics| topics.iter().cloned().collect());
    let pattern = match &request.pattern {
        None => previous.pattern.clone(),
        Some(pattern) => Some(pattern.clone()).filter(|pattern| !pattern.is_empty()),
    };
    ConsumerMember {
        instance_id: request.instance_id.clone().or_else(|| previous.instance_id.clone()),
        rack_id: request.rack_id.clone().or_else(|| previous.rack_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: topics.unwrap_or_else(|| previous.topics.clone()),
        pattern,
        rebalance_timeout_ms: request.rebalance_timeout.map(int_millis).or(previous.rebalance_timeout_ms),
        assignor: request.assignor.clone().or_else(|| previous.assignor.clone()),
        classic: None,
    }
}

//! The processing of a KIP-848 heartbeat.

use super::draft::GroupDraft;
use super::reconcile::Reconciliation;
use crate::client::TopicPattern;
use crate::group::event::{ConsumerHeartbeat, ConsumerHeartbeatResponse, GroupError};
use crate::group::record::{ConsumerGroupRecord, ConsumerMember};

impl GroupDraft<'_> {
    /// Processes a heartbeat: admits the member, updates its metadata, and advances its assignment toward the target.
    ///
    /// Follows Kafka's `GroupMetadataManager.consumerGroupHeartbeat`.
    pub(super) fn heartbeat(&mut self, request: &ConsumerHeartbeat) -> Result<ConsumerHeartbeatResponse, GroupError> {
        self.admit(request)?;
        let former = self.group().member(&request.member_id);
        let has_subscription_changed = self.update_member(request, &former.description)?;
        self.maybe_update_targets();
        self.reconcile(request, has_subscription_changed)?;
        let assignment = self.group().member(&request.member_id).assignment;
        let sends_assignment =
            request.member_epoch == 0 || request.is_full() || assignment.assigned != former.assignment.assigned;
        Ok(ConsumerHeartbeatResponse {
            member_epoch: assignment.epoch.unwrap_or_default(),
            heartbeat_interval: self.context.config.heartbeat_interval,
            assignment: sends_assignment.then(|| assignment.assigned.keys().copied().collect()),
        })
    }

    /// Updates the member's metadata from the request, and bumps the group epoch if necessary. Returns whether the
    /// member's subscription has changed.
    fn update_member(&mut self, request: &ConsumerHeartbeat, former: &ConsumerMember) -> Result<bool, GroupError> {
        let description = if is_metadata_unchanged(former, request) { None } else { Some(merge(former, request)) };
        let Some(description) = description.filter(|description| description != former) else {
            self.maybe_bump_epoch(false);
            return Ok(false);
        };
        let has_pattern_changed = description.pattern != former.pattern;
        if let (true, Some(pattern)) = (has_pattern_changed, &description.pattern) {
            TopicPattern::new(pattern).map_err(|reason| GroupError::InvalidRegularExpression { reason })?;
        }
        let has_subscription_changed = has_pattern_changed || description.topics != former.topics;
        let former_assignor = self.assignor_name();
        let member_id = request.member_id.clone();
        self.add_record(ConsumerGroupRecord::Member { member_id, member: Some(description) });
        self.maybe_bump_epoch(has_subscription_changed || self.assignor_name() != former_assignor);
        Ok(has_subscription_changed)
    }

    fn assignor_name(&self) -> Option<String> {
        self.group().assignor(self.context.config).map(|assignor| assignor.name().to_owned())
    }

    /// Advances the member's current assignment one step toward its target.
    fn reconcile(&mut self, request: &ConsumerHeartbeat, has_subscription_changed: bool) -> Result<(), GroupError> {
        let group = self.group();
        let current = group.member(&request.member_id).assignment;
        if !has_subscription_changed && current.is_reconciled_to(group.target_epoch().epoch) {
            return Ok(());
        }
        let topics = self.context.topics;
        let base = Reconciliation::new(group, &request.member_id, has_subscription_changed, topics);
        let reconciliation = Reconciliation { owned: request.owned.as_ref(), ..base };
        let next = reconciliation.next(&current)?;
        if next != *current {
            let member_id = request.member_id.clone();
            self.add_record(ConsumerGroupRecord::Assignment { member_id, assignment: Some(next) });
        }
        Ok(())
    }
}

/// Returns true if the request clearly leaves the member's metadata unchanged. This fast path saves most heartbeats
/// from cloning the topic list.
fn is_metadata_unchanged(former: &ConsumerMember, request: &ConsumerHeartbeat) -> bool {
    let is_unchanged = |new: &Option<String>, known: &Option<String>| new.is_none() || new == known;
    let timeout_ms = timeout_ms(request);
    request.topics.is_none()
        && request.pattern.is_none()
        && is_unchanged(&request.instance_id, &former.instance_id)
        && is_unchanged(&request.rack_id, &former.rack_id)
        && is_unchanged(&request.assignor, &former.assignor)
        && (timeout_ms.is_none() || timeout_ms == former.rebalance_timeout_ms)
        && (&request.client_id, &request.client_host) == (&former.client_id, &former.client_host)
        && former.classic.is_none()
}

fn timeout_ms(request: &ConsumerHeartbeat) -> Option<i32> {
    request.rebalance_timeout.map(|timeout| i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX))
}

/// Returns the member's metadata, updated with the fields that the request sets.
fn merge(former: &ConsumerMember, request: &ConsumerHeartbeat) -> ConsumerMember {
    let topics = request.topics.as_ref().map(|topics| topics.iter().cloned().collect());
    let pattern = match &request.pattern {
        None => former.pattern.clone(),
        Some(pattern) => Some(pattern.clone()).filter(|pattern| !pattern.is_empty()),
    };
    ConsumerMember {
        instance_id: request.instance_id.clone().or_else(|| former.instance_id.clone()),
        rack_id: request.rack_id.clone().or_else(|| former.rack_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: topics.unwrap_or_else(|| former.topics.clone()),
        pattern,
        rebalance_timeout_ms: timeout_ms(request).or(former.rebalance_timeout_ms),
        assignor: request.assignor.clone().or_else(|| former.assignor.clone()),
        classic: None,
    }
}

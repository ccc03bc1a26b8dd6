//! The state machine of one KIP-848 group.

use std::time::{Duration, Instant};

use super::config::ConsumerProtocolConfig;
use super::draft::PendingGroupUpdate;
use super::group_records::PersistedGroupState;
use super::reconcile::Reconciliation;
use super::timers::SessionTimers;
use super::topics_image::TopicsImage;
use crate::collections::{SharedSort, SortedSet};
use crate::group::GroupState;
use crate::group::event::{ConsumerHeartbeat, ConsumerHeartbeatResponse, EventTime, GroupError, LeavingMember};
use crate::group::record::{ConsumerGroupRecord, ConsumerMember, CoordinatorRecord, MemberAssignment, MemberState};
use crate::sync::Arc;
use crate::types::Timestamp;

/// A group whose partitions the coordinator assigns (KIP-848).
///
/// Its methods return records, and its persistent state changes only when they are [applied](ConsumerProtocolGroup::apply). A
/// live group and one that is replayed after a restart are therefore identical. The records from one call are appended
/// together, in one batch unless they exceed 512 KiB. The caller must then apply them in order, before making any other
/// call.
#[derive(Debug)]
pub(crate) struct ConsumerProtocolGroup {
    pub(super) name: String,
    pub(super) config: Arc<ConsumerProtocolConfig>,
    pub(super) persisted_state: PersistedGroupState,
    timers: SessionTimers,
    /// The time of the latest group epoch record. For an empty group, this is when the last member left.
    last_epoch_bump_time: Option<Timestamp>,
    /// The topic metadata version at which the group's subscribed topics were last checked for changes. That version
    /// increases whenever a topic is created, altered or deleted, which triggers another check. `None` after a restart.
    pub(super) checked_topic_metadata_version: Option<u64>,
    /// When to run the group's timers next. This may be earlier than the first timeout, but never later.
    next_deadline: Option<Instant>,
}

impl ConsumerProtocolGroup {
    /// Creates an empty group, for which nothing has been written to `__consumer_offsets` yet.
    pub(crate) fn new(name: &str, config: Arc<ConsumerProtocolConfig>) -> Self {
        ConsumerProtocolGroup {
            name: name.to_owned(),
            config,
            persisted_state: PersistedGroupState::default(),
            timers: SessionTimers::default(),
            last_epoch_bump_time: None,
            checked_topic_metadata_version: None,
            next_deadline: None,
        }
    }

    /// Applies a record that is in the log.
    pub(crate) fn apply(&mut self, record: ConsumerGroupRecord, now: EventTime) {
        self.timers.apply(&record, now.instant);
        if let ConsumerGroupRecord::Epoch(Some(_)) = record {
            self.last_epoch_bump_time = Some(now.timestamp);
        }
        self.persisted_state.apply(record);
        self.next_deadline = Some(now.instant); // the record may make follow-up work due immediately
    }

    /// Restarts all members' timers after the replay. The sessions of members for which `is_member_dead` returns true expire
    /// immediately.
    pub(crate) fn finish_replay(&mut self, now: EventTime, is_member_dead: impl Fn(&ConsumerMember) -> bool) {
        self.timers.restart(now.instant, |member_id| is_member_dead(&self.persisted_state.member(member_id).metadata));
        self.next_deadline = Some(now.instant);
    }

    /// Restarts a member's session timer, without processing a full heartbeat.
    pub(crate) fn restart_session(&mut self, member_id: &str, now: EventTime) -> Result<(), GroupError> {
        if !self.persisted_state.members.contains_key(member_id) {
            return Err(GroupError::UnknownMemberId);
        }
        self.timers.restart_session_timer(member_id, now.instant);
        Ok(())
    }

    /// Handles a heartbeat. Returns the records to write, and the response to send once they are durable.
    pub(crate) fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        topics: &dyn TopicsImage,
        now: EventTime,
    ) -> Result<(Vec<CoordinatorRecord>, ConsumerHeartbeatResponse), GroupError> {
        let mut draft = PendingGroupUpdate::new(self, topics, now);
        let response = draft.heartbeat(request)?;
        let PendingGroupUpdate { records, checked_topic_metadata_version, .. } = draft;
        self.checked_topic_metadata_version = checked_topic_metadata_version;
        self.timers.restart_session_timer(&request.member_id, now.instant);
        Ok((records, response))
    }

    /// Returns the records for a member that leaves. With `will_return`, a static member keeps its partitions until its
    /// session expires.
    pub(crate) fn leave(
        &self,
        leaving: &LeavingMember,
        will_return: bool,
        topics: &dyn TopicsImage,
        now: EventTime,
    ) -> Result<Vec<CoordinatorRecord>, GroupError> {
        if will_return && leaving.instance_id.is_none() {
            return Err(GroupError::InvalidRequest {
                reason: "only a member with a group.instance.id can leave temporarily",
            });
        }
        let member_id = self.find_member(leaving)?;
        if !will_return {
            return Ok(self.member_removal_records(&[member_id], topics, now));
        }
        let mut draft = PendingGroupUpdate::new(self, topics, now);
        draft.leave_temporarily(&member_id);
        Ok(draft.records)
    }

    /// Returns the records that remove `member_ids`, which must all be in the group.
    pub(crate) fn member_removal_records(
        &self,
        member_ids: &[String],
        topics: &dyn TopicsImage,
        now: EventTime,
    ) -> Vec<CoordinatorRecord> {
        let mut draft = PendingGroupUpdate::new(self, topics, now);
        draft.remove(member_ids);
        draft.records
    }

    /// Returns the records that timers and topic changes require. They remove members whose session or rebalance
    /// timeout has expired, and compute a new target assignment if one is due. If the caller does not apply them, a
    /// later call returns them again.
    ///
    /// Kafka instead computes the target assignment during the next heartbeat of any member.
    pub(crate) fn records_for_timeouts_and_topic_changes(
        &mut self,
        topics: &dyn TopicsImage,
        now: EventTime,
    ) -> Vec<CoordinatorRecord> {
        self.due_records(topics, now, true)
    }

    /// Like [`records_for_timeouts_and_topic_changes`](Self::records_for_timeouts_and_topic_changes), but removes no
    /// member. Expired timeouts stay due.
    pub(crate) fn records_for_topic_changes_and_assignment(
        &mut self,
        topics: &dyn TopicsImage,
        now: EventTime,
    ) -> Vec<CoordinatorRecord> {
        self.due_records(topics, now, false)
    }

    fn due_records(
        &mut self,
        topics: &dyn TopicsImage,
        now: EventTime,
        expires_members: bool,
    ) -> Vec<CoordinatorRecord> {
        let is_early = self.next_deadline.is_none_or(|deadline| now.instant < deadline);
        if is_early && self.checked_topic_metadata_version == Some(topics.version()) {
            return Vec::new();
        }
        let expired = self.deadlines(now).filter(|(_, deadline)| expires_members && *deadline <= now.instant);
        let mut expired: Vec<_> = expired.filter_map(|(member_id, _)| member_id.map(str::to_owned)).collect();
        expired.shared_sort();
        let mut draft = PendingGroupUpdate::new(self, topics, now);
        draft.remove(&expired);
        draft.maybe_bump_epoch(false);
        draft.maybe_update_target_assignment();
        let PendingGroupUpdate { records, checked_topic_metadata_version, .. } = draft;
        self.checked_topic_metadata_version = checked_topic_metadata_version;
        // A timeout is cleared only when the caller applies the returned records. In case it fails to write them,
        // schedule each expired timeout again after `RECORD_WRITE_RETRY_INTERVAL`.
        let next = |(member_id, deadline): (Option<&str>, Instant)| {
            let is_handled = deadline <= now.instant && (expires_members || member_id.is_none());
            if is_handled { now.instant + RECORD_WRITE_RETRY_INTERVAL } else { deadline }
        };
        self.next_deadline = self.deadlines(now).map(next).min();
        records
    }

    /// Returns when to call `records_for_timeouts_and_topic_changes` next, unless a topic changes first. This may be
    /// earlier than necessary, but never later.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Returns all timer deadlines of the group. A member's session or rebalance timeout is paired with its member id.
    /// `None` is paired with the time at which the next target assignment may be computed, if one is needed.
    pub(super) fn deadlines(&self, now: EventTime) -> impl Iterator<Item = (Option<&str>, Instant)> {
        let members = self.timers.deadlines(&self.persisted_state, self.config.session_timeout);
        let wait = self.persisted_state.time_until_next_assignment(self.config.min_assignment_interval, now.timestamp);
        let members = members.map(|(member_id, deadline)| (Some(member_id), deadline));
        members.chain(wait.map(|wait| (None, now.instant + wait)))
    }

    /// Returns the members whose next heartbeat would change their epoch or assignment, so that they can be woken
    /// early. Members that are revoking partitions are excluded, because they must first report the revocation.
    pub(crate) fn members_with_pending_assignment_change(&self, topics: &dyn TopicsImage) -> Vec<String> {
        let target_epoch = self.persisted_state.target_epoch().epoch;
        let has_update = |member_id: &str, current: &MemberAssignment| {
            match current.state {
                MemberState::Stable => return true, // it can always advance to the new epoch
                MemberState::UnrevokedPartitions if !current.revoking.is_empty() => return false,
                _ => {}
            }
            let next = Reconciliation::new(&self.persisted_state, member_id, false, topics).next_assignment(current);
            // Ignore `previous_epoch` in the comparison, because a change of only that field is no reason to wake the
            // member.
            next.is_ok_and(|next| MemberAssignment { previous_epoch: current.previous_epoch, ..next } != *current)
        };
        let members = self.persisted_state.members.iter().map(|(member_id, member)| (member_id, &*member.assignment));
        let waiting = members.filter(|(_, current)| current.epoch.is_some() && !current.is_reconciled_to(target_epoch));
        waiting.filter(|(member_id, current)| has_update(member_id, current)).map(|(id, _)| id.to_string()).collect()
    }

    /// Returns the topics that any member subscribes to. Their offsets do not expire.
    pub(crate) fn topics(&self) -> SortedSet<&str> {
        self.persisted_state.topics()
    }

    /// Returns whether `__consumer_offsets` has no live record for this group, so that it can be dropped from memory.
    pub(crate) fn has_no_records(&self) -> bool {
        self.persisted_state.has_no_records()
    }

    /// Returns the bytes of client-supplied data that the group holds for its members.
    #[cfg(feature = "server")]
    pub(crate) fn member_data_bytes(&self) -> usize {
        let of_member = |metadata: &ConsumerMember| -> usize {
            let names = [&metadata.instance_id, &metadata.rack_id, &metadata.pattern]
                .into_iter()
                .flatten()
                .chain([&metadata.client_id]);
            names.chain(&metadata.topics).map(|name| size_of::<String>() + name.len()).sum()
        };
        self.persisted_state.members.iter().map(|(id, member)| id.len() + of_member(&member.metadata)).sum()
    }

    /// Returns the number of members.
    #[cfg(feature = "server")]
    pub(crate) fn size(&self) -> usize {
        self.persisted_state.members.len()
    }

    pub(crate) fn state(&self) -> GroupState {
        self.persisted_state.state()
    }

    /// Returns the time of the last group epoch bump. For an empty group, this is when the last member left.
    pub(crate) fn last_epoch_bump_time(&self) -> Option<Timestamp> {
        self.last_epoch_bump_time
    }
}

/// How long a group waits before it handles an expired timeout again, if the records from the first attempt could not
/// be written.
pub(super) const RECORD_WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

//! The coordinator's handling of groups with the consumer protocol (KIP-848), and of members that leave any group.

use std::sync::Arc;
use std::time::Instant;

use super::{CoordinatorState, GroupCoordinator};
use crate::group::event::{
    ConsumerHeartbeat, ConsumerHeartbeatResponse, EventTime, GroupError, LeavingMember, MemberIdentity,
};
use crate::group::machine::GroupStateMachine;
use crate::group::modern::{BrokerTopics, ConsumerProtocolGroup, TopicsImage};
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord};
use crate::sync::MutexGuard;
use crate::topic::{Partition, PendingWrite};

/// The result of an event in a KIP-848 group: the records to append, and the value for the caller.
type RecordsAndResponse<T> = Result<(Vec<CoordinatorRecord>, T), GroupError>;

impl GroupCoordinator {
    /// Handles a KIP-848 heartbeat, by which a member joins or stays in the group. The resulting records are durable on
    /// return, unless that [step](PendingWrite::wait_then) is deferred.
    pub(in crate::group) fn consumer_heartbeat(
        &self,
        group: &str,
        request: &ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        if request.member_epoch == 0 {
            self.delete_empty_group_of_other_protocol(group, true)?;
        }
        let (response, pending_write) = self.update_consumer_protocol_group(group, true, |machine, topics, now| {
            machine.consumer_heartbeat(group, request, topics, now)
        })?;
        pending_write.map_or(Ok(()), |write| write.wait_then(|durable| durable))?;
        Ok(response)
    }

    /// Updates a KIP-848 group after timeouts have expired or its subscribed topics have changed. If the resulting
    /// records cannot be written to `__consumer_offsets`, a later call retries.
    ///
    /// Timeouts are judged at `instant`, up to which the caller must have sent the heartbeats of in-process members.
    pub(super) fn apply_timeouts_and_topic_changes(&self, group: &str, instant: Instant) {
        let outcome = self.update_consumer_protocol_group(group, false, |machine, topics, now| {
            let now = EventTime { instant, ..now };
            let records = |group: &mut ConsumerProtocolGroup| group.records_for_timeouts_and_topic_changes(topics, now);
            Ok((machine.update_consumer_protocol_group(group, records), ()))
        });
        if let Err(GroupError::Unwritten(error)) = outcome {
            tracing::warn!(group, "cannot write a change of the group to __consumer_offsets, will retry: {error}");
        }
    }

    /// Lets an empty group switch between the classic and the KIP-848 protocol when a member joins. If the group is
    /// empty and its protocol differs from the member's, writes tombstones for the group's membership records.
    /// `uses_consumer_protocol` is whether the joining member uses KIP-848.
    pub(in crate::group) fn delete_empty_group_of_other_protocol(
        &self,
        group: &str,
        uses_consumer_protocol: bool,
    ) -> Result<(), GroupError> {
        let records = self.state().machine.tombstones_for_protocol_switch(group, uses_consumer_protocol);
        if records.is_empty() {
            return Ok(());
        }
        // A member may have joined since the coordinator's lock was released. So compute the tombstones again, this
        // time under the same lock acquisition as the append.
        let written = self.build_and_append_records(group, false, |machine, _| {
            Ok(machine.tombstones_for_protocol_switch(group, uses_consumer_protocol))
        });
        written.map(drop).map_err(GroupError::Unwritten)
    }

    /// Removes an in-process member from its group. With `will_return`, a static member keeps its partitions until its
    /// session expires.
    pub(in crate::group) fn leave(&self, group: &str, member: &MemberIdentity, will_return: bool) {
        self.in_process_members.lock().remove(&member.member_id);
        let MemberIdentity { member_id, instance_id, .. } = member.clone();
        let leaving = LeavingMember { member_id: Some(member_id), instance_id };
        // Errors are ignored, because a member that was already removed need not leave. If a member of a classic group
        // leaves temporarily, nothing is done, because that protocol has no request for it.
        if !will_return {
            self.leave_members(group, &[leaving]);
        } else {
            let _ = self.leave_consumer_protocol_group(group, &leaving, true);
        }
    }

    /// Removes a member from a KIP-848 group. With `will_return`, a static member keeps its partitions until its
    /// session expires.
    pub(crate) fn leave_consumer_protocol_group(
        &self,
        group: &str,
        leaving: &LeavingMember,
        will_return: bool,
    ) -> Result<(), GroupError> {
        if !self.state().machine.uses_consumer_protocol(group) {
            return Err(GroupError::GroupIdNotFound);
        }
        let outcome = self.update_consumer_protocol_group(group, false, |machine, topics, now| {
            let leave = |group: &mut ConsumerProtocolGroup| Some(group.leave(leaving, will_return, topics, now));
            Ok((machine.update_consumer_protocol_group(group, leave).transpose()?.unwrap_or_default(), ()))
        });
        outcome.map(drop)
    }

    /// Removes members from a group of either protocol. Returns one result for each member, in order.
    pub(crate) fn leave_members(&self, group: &str, leaving: &[LeavingMember]) -> Vec<Result<(), GroupError>> {
        if !self.state().machine.uses_consumer_protocol(group) {
            return self.handle_group_event(group, |machine, now| machine.leave(group, leaving, now));
        }
        let outcome = self.update_consumer_protocol_group(group, false, |machine, topics, now| {
            Ok(machine.update_consumer_protocol_group(group, |group| {
                let found: Vec<_> = leaving.iter().map(|leaving| group.find_member(leaving)).collect();
                let member_ids: Vec<_> = found.iter().flatten().cloned().collect();
                (group.member_removal_records(&member_ids, topics, now), found)
            }))
        });
        match outcome {
            Ok((found, _)) => found.into_iter().map(|found| found.map(drop)).collect(),
            Err(error) => vec![Err(error); leaving.len()],
        }
    }

    /// Calls `event` to change a KIP-848 group, and appends the records that it returns. Also appends any records that
    /// become due as a result, such as a new target assignment. Then wakes the in-process members that were removed or
    /// whose assignment changes. The caller must not hold a lock.
    fn update_consumer_protocol_group<T>(
        &self,
        group: &str,
        is_awaited: bool,
        event: impl FnOnce(&mut GroupStateMachine, &dyn TopicsImage, EventTime) -> RecordsAndResponse<T>,
    ) -> Result<(T, Option<PendingWrite>), GroupError> {
        let partition = self.log.partition(group)?;
        let topics = BrokerTopics::new(&self.topics);
        let mut state = self.state();
        let (records, response) = event(&mut state.machine, &topics, self.now())?;
        let written = self.append_with_follow_ups(state, group, &partition, &topics, records, is_awaited);
        Ok((response, written?))
    }

    /// Appends `records` and those that they make due. Then it releases the lock, and wakes the affected members.
    fn append_with_follow_ups(
        &self,
        mut state: MutexGuard<'_, CoordinatorState>,
        group: &str,
        partition: &Arc<Partition>,
        topics: &dyn TopicsImage,
        mut records: Vec<CoordinatorRecord>,
        is_awaited: bool,
    ) -> crate::error::Result<Option<PendingWrite>> {
        let (mut written, mut affected_members) = (Ok(None), Vec::new());
        while !records.is_empty() {
            affected_members.extend(records.iter().filter_map(removed_member_id));
            written = self.append(&mut state, partition, records, is_awaited).map(Some);
            if written.is_err() {
                break; // keeps the deadline of the retry
            }
            // Read the clock again. `append` has applied the records with a later timestamp than the first reading, and
            // the group must not see time go backwards.
            let now = self.now();
            // Only the timer expires members, because it first sends the overdue heartbeats of those in this process.
            records = state.machine.update_consumer_protocol_group(group, |group| {
                group.records_for_topic_changes_and_assignment(topics, now)
            });
        }
        if let Ok(Some(_)) = written {
            let pending = |group: &mut ConsumerProtocolGroup| group.members_with_pending_assignment_change(topics);
            affected_members.extend(state.machine.update_consumer_protocol_group(group, pending));
        }
        self.unlock_and_schedule_timer(state);
        self.wake_in_process_members(&affected_members);
        if !is_awaited && let Ok(Some(pending_write)) = &written {
            pending_write.partition().wake_waiters();
        }
        written
    }
}

fn removed_member_id(record: &CoordinatorRecord) -> Option<String> {
    match record {
        CoordinatorRecord::ConsumerGroup {
            record: ConsumerGroupRecord::Member { member_id, member: None }, ..
        } => Some(member_id.clone()),
        _ => None,
    }
}

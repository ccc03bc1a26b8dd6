//! The coordinator operations that the server needs for remote members and admin clients. Unlike in-process members,
//! remote members supply their own identity and send their own heartbeats.

use super::{GroupCoordinator, with_topic_ids};
use crate::client_types::{OffsetAndMetadata, TopicPattern};
use crate::collections::SharedSort;
use crate::group::description::GroupState;
use crate::group::event::GroupError;
pub(crate) use crate::group::event::{
    ConsumerHeartbeat, ConsumerHeartbeatResponse, JoinGroup, LeavingMember, MemberIdentity, SyncGroup,
};
use crate::group::group::{GroupKind, offset_record};
use crate::group::machine::counted_offset_bytes;
use crate::group::member::PendingResponse;
pub(crate) use crate::group::member_memory::MemberMemoryBudget;
use crate::group::modern::BrokerTopics;
pub(crate) use crate::group::modern::{ConsumerGroupDescription, ConsumerMemberDescription};
pub(crate) use crate::group::record::GroupMetadata;
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// The group size at which new remote members are rejected, regardless of the broker's settings.
const MAX_GROUP_MEMBERS: usize = 1000;

/// The membership of a group, in the form of its protocol.
pub(crate) enum GroupMembership {
    /// The group has committed offsets but no membership state.
    OffsetsOnly,
    Classic(GroupState, GroupMetadata),
    Modern(ConsumerGroupDescription),
}

impl GroupCoordinator {
    /// Handles a remote `JoinGroup` request. `waiter` is woken when the response is ready.
    pub(crate) fn join_remote(
        &self,
        group: &str,
        request: JoinGroup,
        waiter: &Arc<Waiter>,
    ) -> Result<Arc<PendingResponse>, GroupError> {
        if request.member_id.is_none() {
            self.check_group_size_limit(group, &request.new_member_id, request.instance_id.as_deref())?;
        }
        self.log.partition(group)?;
        Ok(self.join(group, PendingResponse::new(waiter, None), request))
    }

    /// Handles a remote `SyncGroup` request. `waiter` is woken when the response is ready.
    pub(crate) fn sync_remote(
        &self,
        group: &str,
        request: SyncGroup,
        waiter: &Arc<Waiter>,
    ) -> Result<Arc<PendingResponse>, GroupError> {
        let pending_response = self.sync(group, PendingResponse::new(waiter, None), request);
        // A follower's `SyncGroup` request that arrives just after the leader's gets its response before the assignment
        // is durable, so wait for durability here.
        self.wait_until_durable(group).map(|()| pending_response)
    }

    /// Handles a remote `ConsumerGroupHeartbeat` request (KIP-848). The resulting records are durable on return.
    pub(crate) fn heartbeat_remote(
        &self,
        group: &str,
        request: &ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        if request.member_epoch == 0 {
            self.check_group_size_limit(group, &request.member_id, request.instance_id.as_deref())?;
        }
        // Reject a subscription pattern that is slow to compile. It would be compiled under the coordinator's lock, and
        // so block all groups.
        if request.pattern.as_deref().is_some_and(TopicPattern::is_slow_to_compile) {
            let reason = r"it is too large: shorten it, or write [a-zA-Z0-9_] for \w".to_owned();
            return Err(GroupError::InvalidRegularExpression { reason });
        }
        let response = self.consumer_heartbeat(group, request)?;
        if response.assignment.is_some() || response.member_epoch != request.member_epoch {
            self.wait_until_durable(group)?; // a repeated heartbeat writes nothing, but gets the first one's response
        }
        Ok(response)
    }

    /// Waits until all records in the group's partition of `__consumer_offsets` are durable. Only remote members need
    /// this, because they keep running when the broker crashes, whereas in-process members die with it.
    pub(crate) fn wait_until_durable(&self, group: &str) -> Result<(), GroupError> {
        let Some(partition) = self.log.existing_partition(group)? else { return Ok(()) };
        let end = partition.log_end()?;
        Ok(PendingWrite::new(partition, end).wait()?)
    }

    /// Fails if the group has reached [`MAX_GROUP_MEMBERS`] and the member is new. A returning member does not add to the size.
    fn check_group_size_limit(
        &self,
        group: &str,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupError> {
        let member = LeavingMember {
            member_id: instance_id.is_none().then(|| member_id.to_owned()),
            instance_id: instance_id.map(str::to_owned),
        };
        let size = self.state().machine.kind(group).map(|kind| match kind {
            GroupKind::Classic(group) if instance_id.is_some_and(|id| group.has_static_member(id)) => 0,
            GroupKind::Modern(group) if group.find_member(&member).is_ok() => 0,
            GroupKind::Classic(group) => group.size(),
            GroupKind::Modern(group) => group.size(),
            GroupKind::Simple | GroupKind::Share(_) => 0,
        });
        if size.unwrap_or(0) < MAX_GROUP_MEMBERS {
            Ok(())
        } else {
            Err(GroupError::GroupMaxSizeReached { limit: MAX_GROUP_MEMBERS })
        }
    }

    /// Handles a remote `OffsetCommit` request, and waits until the commit takes effect. A negative generation in
    /// `member` means a commit from outside the group.
    ///
    /// A negative offset deletes the previous commit. Kafka stores such an offset, and its clients treat it as no
    /// commit.
    pub(crate) fn commit_remote(
        &self,
        group: &str,
        member: &MemberIdentity,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> Result<(), GroupError> {
        let member = Some(member).filter(|member| 0 <= member.generation);
        // A negative offset deletes the committed offset. Validate the deletion as if it were a commit of offset 0.
        // Validation and write happen under one lock acquisition, because the partition could otherwise change owner in
        // between.
        let as_commit = |(partition, offset): &(TopicPartition, OffsetAndMetadata)| {
            (partition.clone(), if offset.offset() < 0 { OffsetAndMetadata::new(0) } else { offset.clone() })
        };
        let commits: Vec<_> = offsets.iter().map(as_commit).collect();
        let offsets_partition = self.log.partition(group)?; // before taking the lock, because this may create it
        let (mut state, now) = (self.state(), self.now());
        let topic_ids = self.topic_ids_for(&commits)?;
        let topics = BrokerTopics::new(&self.topics);
        let records = state.machine.validate_and_build_commit_records(group, member, &commits, &topics, now)?;
        let records =
            with_topic_ids(records, topic_ids).into_iter().zip(offsets).map(|(record, (partition, offset))| {
                if offset.offset() < 0 { offset_record(group, partition, None) } else { record }
            });
        let pending_write = self.append(&mut state, &offsets_partition, records.collect(), true)?;
        drop(state);
        Ok(pending_write.wait()?)
    }

    /// Validates the member of an `OffsetFetch` request. Only KIP-848 groups check it.
    pub(crate) fn validate_offset_fetch(&self, group: &str, member: &MemberIdentity) -> Result<(), GroupError> {
        match self.state().machine.kind(group) {
            Some(GroupKind::Modern(group)) => group.validate_offset_fetch(member),
            _ => Ok(()),
        }
    }

    /// Returns the partitions for which a group has a committed offset, sorted.
    pub(crate) fn committed_partitions(&self, group: &str) -> Vec<TopicPartition> {
        let state = self.state();
        let offsets = state.machine.group(group).into_iter().flat_map(|group| &group.offsets);
        let committed = offsets.filter(|(_, committed)| !committed.is_start_position());
        let mut partitions = Vec::from_iter(committed.map(|(partition, _)| partition.clone()));
        partitions.shared_sort();
        partitions
    }

    /// Returns whether a group exists, or will exist when an open transaction commits.
    pub(crate) fn has_group(&self, group: &str) -> bool {
        let state = self.state();
        state.machine.group(group).is_some() || state.pending_commits.transactional.has_group(group)
    }

    /// Returns whether [`has_group`](Self::has_group) is true for fewer than `count` groups. Only close to that number
    /// does it visit the groups of open transactions.
    pub(crate) fn has_fewer_groups_than(&self, count: usize) -> bool {
        let state = self.state();
        let (room, pending) =
            (count.saturating_sub(state.machine.group_count()), state.pending_commits.transactional.groups());
        pending.len() < room || pending.filter(|group| state.machine.group(group).is_none()).take(room).count() < room
    }

    /// Returns the size of all committed offsets, including those of open transactions, which it visits.
    pub(crate) fn offset_bytes(&self) -> usize {
        let state = self.state();
        state.machine.offset_bytes() + state.pending_commits.transactional.offset_bytes()
    }

    /// Returns for each of `offsets` how much committing it would add to [`offset_bytes`](Self::offset_bytes).
    pub(crate) fn offset_growth(&self, group: &str, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Vec<usize> {
        let state = self.state();
        let existing = state.machine.group(group);
        let growth = |(partition, offset): &(TopicPartition, OffsetAndMetadata)| {
            let bytes = |metadata: &str| counted_offset_bytes(group, partition.topic(), metadata);
            let previous = existing.and_then(|group| group.offsets.get(partition));
            let previous_bytes = previous.map_or(0, |previous| bytes(&previous.metadata));
            if offset.offset() < 0 { 0 } else { bytes(offset.metadata()).saturating_sub(previous_bytes) }
        };
        offsets.iter().map(growth).collect()
    }

    /// Returns Kafka's name for the type of a group, or `None` if the group does not exist.
    pub(crate) fn group_type(&self, group: &str) -> Option<&'static str> {
        self.state().machine.kind(group).map(|kind| match kind {
            GroupKind::Simple | GroupKind::Classic(_) => "classic",
            GroupKind::Modern(_) => "consumer",
            GroupKind::Share(_) => "share",
        })
    }

    /// Returns the members of a group, or `None` if it does not exist or is a share group.
    pub(crate) fn members(&self, group: &str) -> Result<Option<GroupMembership>, GroupError> {
        self.check_group_loaded(group)?;
        Ok(self.state().machine.kind(group).and_then(|kind| match kind {
            GroupKind::Simple => Some(GroupMembership::OffsetsOnly),
            GroupKind::Classic(group) => Some(GroupMembership::Classic(group.state(), group.metadata())),
            GroupKind::Modern(group) => Some(GroupMembership::Modern(group.describe())),
            GroupKind::Share(_) => None,
        }))
    }
}

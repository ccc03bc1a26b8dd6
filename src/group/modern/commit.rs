//! Validation of offset commits and offset fetches in a KIP-848 group.

use super::group::ConsumerProtocolGroup;
use super::group_records::ConsumerGroupMember;
use crate::group::event::{GroupError, MemberIdentity};
use crate::group::record::{MemberAssignment, TopicIdPartition};

/// The partitions for which a validated request may commit offsets.
#[derive(Debug)]
pub(crate) enum CommittablePartitions<'g> {
    /// Any partition, including those that the member does not own.
    All,
    /// The member committed with `epoch`, which is older than its current epoch. It may commit only the partitions that
    /// it has owned continuously since `epoch` (KIP-1251). Other partitions fail with `error`.
    OwnedSince { epoch: i32, assignment: &'g MemberAssignment, error: GroupError },
}

impl CommittablePartitions<'_> {
    /// Fails unless the member may commit an offset for `partition`. Pass `None` for a partition whose topic does not
    /// exist.
    pub(crate) fn check(&self, partition: Option<TopicIdPartition>) -> Result<(), GroupError> {
        let CommittablePartitions::OwnedSince { epoch, assignment, error } = self else { return Ok(()) };
        let assigned_in = partition
            .and_then(|partition| assignment.assigned.get(&partition).or_else(|| assignment.revoking.get(&partition)));
        match assigned_in {
            Some(assigned_in) if assigned_in <= epoch => Ok(()),
            _ => Err(error.clone()),
        }
    }
}

impl ConsumerProtocolGroup {
    /// Validates the sender of an offset commit, and returns the partitions that it may commit. Follows Kafka's
    /// `ConsumerGroup.validateOffsetCommit`.
    pub(crate) fn validate_offset_commit(
        &self,
        member: Option<&MemberIdentity>,
        is_transactional: bool,
    ) -> Result<CommittablePartitions<'_>, GroupError> {
        let has_epoch = member.is_some_and(|member| 0 <= member.generation);
        if !has_epoch && self.persisted_state.members.is_empty() || member.is_none() && is_transactional {
            return Ok(CommittablePartitions::All);
        }
        let identity = member.ok_or(GroupError::UnknownMemberId)?;
        let member = self.persisted_state.members.get(&*identity.member_id).ok_or(GroupError::UnknownMemberId)?;
        let (requested, current) = (Some(identity.generation), member.assignment.epoch);
        if requested == current {
            Ok(CommittablePartitions::All)
        } else if current < requested {
            Err(stale_epoch_error(member))
        } else {
            let (epoch, assignment) = (identity.generation, &*member.assignment);
            Ok(CommittablePartitions::OwnedSince { epoch, assignment, error: stale_epoch_error(member) })
        }
    }

    /// Validates the sender of an offset fetch. Follows Kafka's `ConsumerGroup.validateOffsetFetch`.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn validate_offset_fetch(&self, member: Option<&MemberIdentity>) -> Result<(), GroupError> {
        let Some(identity) = member else { return Ok(()) };
        let member = self.persisted_state.members.get(&*identity.member_id).ok_or(GroupError::UnknownMemberId)?;
        match member.assignment.epoch == Some(identity.generation) {
            true => Ok(()),
            false => Err(stale_epoch_error(member)),
        }
    }
}

/// Returns the error for a request with the wrong epoch. It depends on the protocol that the member uses.
fn stale_epoch_error(member: &ConsumerGroupMember) -> GroupError {
    match member.metadata.classic {
        Some(_) => GroupError::IllegalGeneration,
        None => GroupError::StaleMemberEpoch,
    }
}

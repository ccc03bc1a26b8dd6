//! Validation of offset commits and offset fetches in a KIP-848 group.

use std::cmp::Ordering;

use super::group::ConsumerProtocolGroup;
use super::group_records::ConsumerGroupMember;
use crate::group::event::{GroupError, MemberIdentity};
use crate::group::record::{MemberAssignment, TopicIdPartition};

impl ConsumerProtocolGroup {
    /// Validates the sender of an offset commit for `partitions`, where `None` is a partition whose topic does not exist.
    /// Follows Kafka's `ConsumerGroup.validateOffsetCommit`.
    ///
    /// With its current epoch, a member may commit any partition. With an older epoch, it may commit only the partitions
    /// that it has owned continuously since then (KIP-1251).
    pub(crate) fn validate_offset_commit(
        &self,
        member: Option<&MemberIdentity>,
        partitions: impl IntoIterator<Item = Option<TopicIdPartition>>,
    ) -> Result<(), GroupError> {
        let has_epoch = member.is_some_and(|member| 0 <= member.generation);
        if !has_epoch && self.persisted_state.members.is_empty() {
            return Ok(());
        }
        let identity = member.ok_or(GroupError::UnknownMemberId)?;
        let member = self.persisted_state.members.get(&*identity.member_id).ok_or(GroupError::UnknownMemberId)?;
        let MemberAssignment { epoch, assigned, revoking, .. } = &*member.assignment;
        let is_still_owned = |partition: Option<TopicIdPartition>| {
            let assigned_in =
                partition.and_then(|partition| assigned.get(&partition).or_else(|| revoking.get(&partition)));
            assigned_in.is_some_and(|assigned_in| *assigned_in <= identity.generation)
        };
        match Some(identity.generation).cmp(epoch) {
            Ordering::Equal => Ok(()),
            Ordering::Less if partitions.into_iter().all(is_still_owned) => Ok(()),
            _ => Err(stale_epoch_error(member)),
        }
    }

    /// Validates the sender of an offset fetch. Follows Kafka's `ConsumerGroup.validateOffsetFetch`.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn validate_offset_fetch(&self, identity: &MemberIdentity) -> Result<(), GroupError> {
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

//! Handling of coordinator errors: their effect on the membership, and their conversion to public errors.

use super::{Membership, MembershipByProtocol};
use crate::consumer::group_errors::{CommitFailureCause, commit_failed};
use crate::consumer::local::context::ConsumerContext;
use crate::consumer::local::subscription::Subscription;
use crate::error::{Error, ErrorKind, Result};
use crate::group::GroupError;

impl Membership {
    /// Fails permanently once a newer consumer with the same `group.instance.id` has fenced this one.
    pub(crate) fn check_not_fenced(&self) -> Result<()> {
        self.fenced_error.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Updates the membership after a rejected commit, and returns the error for the application. With `is_last_attempt` (an
    /// automatic commit, or the consumer is closing), the error does not ask the application to poll and retry.
    pub(in crate::consumer::local) fn on_commit_rejected(
        &mut self,
        context: &ConsumerContext,
        subscription: &Subscription,
        rejection: &GroupError,
        is_last_attempt: bool,
    ) -> Error {
        let (group, is_joining) = (context.group_id_or_empty().to_owned(), self.is_joining());
        match rejection {
            // Polling also resolves a stale member epoch, because it fetches the new one.
            GroupError::RebalanceInProgress | GroupError::StaleMemberEpoch => {
                if !is_joining {
                    self.on_coordinator_error(rejection); // schedules a rejoin
                }
                rebalance_commit_error(group, is_last_attempt)
            }
            GroupError::UnknownMemberId
            | GroupError::IllegalGeneration
            | GroupError::GroupIdNotFound
            | GroupError::FencedMemberEpoch => {
                if is_joining {
                    return rebalance_commit_error(group, is_last_attempt);
                }
                let cause = self.non_member_commit_failure_cause(context, subscription);
                self.on_coordinator_error(rejection);
                commit_failed(group, cause)
            }
            rejection => {
                let error = to_public_error(context, rejection);
                self.record_if_fenced(&error);
                error
            }
        }
    }

    /// Stores the error if it fences the consumer.
    pub(super) fn record_if_fenced(&mut self, error: &Error) {
        if matches!(error.kind(), ErrorKind::FencedInstanceId { .. }) {
            self.fenced_error = Some(error.clone());
        }
    }

    /// Passes a coordinator error to the protocol's state machine. The caller reports the error separately.
    fn on_coordinator_error(&mut self, rejection: &GroupError) {
        match &mut self.protocol {
            None => {}
            Some(MembershipByProtocol::Classic(classic)) => _ = classic.on_coordinator_error(rejection),
            Some(MembershipByProtocol::ConsumerProtocol(reconciliation)) => {
                _ = reconciliation.on_coordinator_error(rejection)
            }
        }
    }

    fn non_member_commit_failure_cause(
        &self,
        context: &ConsumerContext,
        subscription: &Subscription,
    ) -> CommitFailureCause {
        match self.member() {
            None if subscription.is_group_managed() => CommitFailureCause::HasNotJoined,
            None => CommitFailureCause::ManualAssignment,
            Some(member) if member.has_exceeded_max_poll_interval(context.now()) => CommitFailureCause::PollTimeout,
            Some(_) => CommitFailureCause::Removed,
        }
    }
}

fn rebalance_commit_error(group: String, is_last_attempt: bool) -> Error {
    if is_last_attempt {
        commit_failed(group, CommitFailureCause::Leaving)
    } else {
        Error::new(ErrorKind::RebalanceInProgress { group })
    }
}

/// Converts a coordinator error to the public error.
pub(super) fn to_public_error(context: &ConsumerContext, rejection: &GroupError) -> Error {
    let group = context.group_id_or_empty().to_owned();
    let kind = match rejection {
        GroupError::Unwritten(error) => return error.clone(),
        GroupError::FencedInstanceId => ErrorKind::FencedInstanceId { group },
        GroupError::GroupMaxSizeReached { limit } => ErrorKind::GroupMaxSizeReached { group, limit: *limit },
        GroupError::UnreleasedInstanceId => ErrorKind::UnreleasedInstanceId { group },
        GroupError::UnsupportedAssignor => ErrorKind::UnsupportedAssignor { group },
        // Kafka returns `GroupIdNotFound` for a group whose members use the other protocol.
        GroupError::InconsistentGroupProtocol | GroupError::GroupIdNotFound => {
            ErrorKind::InconsistentGroupProtocol { group }
        }
        GroupError::InvalidSessionTimeout => ErrorKind::InvalidSessionTimeout { group },
        GroupError::CoordinatorNotAvailable => ErrorKind::Closed,
        other => ErrorKind::IllegalState { reason: format!("group {group} rejected the consumer: {other}") },
    };
    Error::new(kind)
}

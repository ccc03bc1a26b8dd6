//! Handling of coordinator errors: their effect on the membership, and their conversion to public errors.

use super::{Membership, Place};
use crate::consumer::group_errors::{Why, commit_failed};
use crate::consumer::local::context::Setup;
use crate::consumer::local::subscription::Subscription;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Refusal;

impl Membership {
    /// Fails permanently once a newer consumer with the same `group.instance.id` has fenced this one.
    pub(crate) fn check_not_fenced(&self) -> Result<()> {
        self.fenced.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Updates the membership after a rejected commit, and returns the error for the application. With `is_final` (an
    /// automatic commit, or the consumer is closing), the error does not ask the application to poll and retry.
    pub(in crate::consumer::local) fn commit_refused(
        &mut self,
        setup: &Setup,
        subscription: &Subscription,
        refusal: &Refusal,
        is_last: bool,
    ) -> Error {
        let (group, is_joining) = (setup.group_name().to_owned(), self.is_joining());
        match refusal {
            // Polling also resolves a stale member epoch, because it fetches the new one.
            Refusal::RebalanceInProgress | Refusal::StaleMemberEpoch => {
                if !is_joining {
                    self.note_refusal(refusal); // schedules a rejoin
                }
                refused_in_rebalance(group, is_last)
            }
            Refusal::UnknownMemberId
            | Refusal::IllegalGeneration
            | Refusal::GroupIdNotFound
            | Refusal::FencedMemberEpoch => {
                if is_joining {
                    return refused_in_rebalance(group, is_last);
                }
                let why = self.why_out(setup, subscription);
                self.note_refusal(refusal);
                commit_failed(group, why)
            }
            refusal => {
                let error = error_of(setup, refusal);
                self.note_error(&error);
                error
            }
        }
    }

    /// Stores the error if it fences the consumer.
    pub(super) fn note_error(&mut self, error: &Error) {
        if matches!(error.kind(), ErrorKind::FencedInstanceId { .. }) {
            self.fenced = Some(error.clone());
        }
    }

    /// Passes a coordinator error to the protocol's state machine. The caller reports the error separately.
    fn note_refusal(&mut self, refusal: &Refusal) {
        match &mut self.place {
            None => {}
            Some(Place::Classic(classic)) => _ = classic.note_refusal(refusal),
            Some(Place::Modern(reconciliation)) => _ = reconciliation.note_refusal(refusal),
        }
    }

    fn why_out(&self, setup: &Setup, subscription: &Subscription) -> Why {
        match self.member() {
            None if subscription.is_by_group() => Why::HasNotJoined,
            None => Why::Outsider,
            Some(member) if member.is_overdue(setup.now()) => Why::Overdue,
            Some(_) => Why::Out,
        }
    }
}

fn refused_in_rebalance(group: String, is_last: bool) -> Error {
    if is_last { commit_failed(group, Why::Leaving) } else { Error::new(ErrorKind::RebalanceInProgress { group }) }
}

/// Converts a coordinator error to the public error.
pub(super) fn error_of(setup: &Setup, refusal: &Refusal) -> Error {
    let group = setup.group_name().to_owned();
    let kind = match refusal {
        Refusal::Unwritten(error) => return error.clone(),
        Refusal::FencedInstanceId => ErrorKind::FencedInstanceId { group },
        Refusal::GroupMaxSizeReached { limit } => ErrorKind::GroupMaxSizeReached { group, limit: *limit },
        Refusal::UnreleasedInstanceId => ErrorKind::UnreleasedInstanceId { group },
        Refusal::UnsupportedAssignor => ErrorKind::UnsupportedAssignor { group },
        // Kafka returns `GroupIdNotFound` for a group whose members use the other protocol.
        Refusal::InconsistentGroupProtocol | Refusal::GroupIdNotFound => ErrorKind::InconsistentGroupProtocol { group },
        Refusal::InvalidSessionTimeout => ErrorKind::InvalidSessionTimeout { group },
        Refusal::CoordinatorNotAvailable => ErrorKind::Closed,
        other => ErrorKind::IllegalState { reason: format!("group {group} rejected the consumer: {other}") },
    };
    Error::new(kind)
}

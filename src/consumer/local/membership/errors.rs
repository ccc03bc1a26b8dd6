//! What a refusal of the group says about the membership, and which error the application gets for it.

use super::{Membership, Place};
use crate::consumer::group_errors::{Why, commit_failed};
use crate::consumer::local::context::Setup;
use crate::consumer::local::subscription::Subscription;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Refusal;

impl Membership {
    /// Fails for good once a newer consumer has taken the place of this one.
    pub(crate) fn check_not_fenced(&self) -> Result<()> {
        self.fenced.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// The error of a commit that was refused. With `is_last` nobody is asked to poll and try again: the consumer has made the
    /// commit by itself, or is being closed.
    pub(in crate::consumer::local) fn commit_refused(
        &mut self,
        setup: &Setup,
        subscription: &Subscription,
        refusal: &Refusal,
        is_last: bool,
    ) -> Error {
        let (group, is_joining) = (setup.group_name().to_owned(), self.is_joining());
        match refusal {
            // To poll helps against the latter, too: it brings the new epoch.
            Refusal::RebalanceInProgress | Refusal::StaleMemberEpoch => {
                if !is_joining {
                    self.note_refusal(refusal); // to join anew is all that it asks for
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

    /// Keeps the error after which nothing works any more.
    pub(super) fn note_error(&mut self, error: &Error) {
        if matches!(error.kind(), ErrorKind::FencedInstanceId { .. }) {
            self.fenced = Some(error.clone());
        }
    }

    /// Takes note of a refusal that the caller learns of by an error of its own.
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

/// A refusal as the application gets it.
pub(super) fn error_of(setup: &Setup, refusal: &Refusal) -> Error {
    let group = setup.group_name().to_owned();
    let kind = match refusal {
        Refusal::Unwritten(error) => return error.clone(),
        Refusal::FencedInstanceId => ErrorKind::FencedInstanceId { group },
        Refusal::GroupMaxSizeReached { limit } => ErrorKind::GroupMaxSizeReached { group, limit: *limit },
        Refusal::UnreleasedInstanceId => ErrorKind::UnreleasedInstanceId { group },
        Refusal::UnsupportedAssignor => ErrorKind::UnsupportedAssignor { group },
        // The latter is what Kafka says of a group whose members speak the other protocol.
        Refusal::InconsistentGroupProtocol | Refusal::GroupIdNotFound => ErrorKind::InconsistentGroupProtocol { group },
        Refusal::InvalidSessionTimeout => ErrorKind::InvalidSessionTimeout { group },
        Refusal::CoordinatorNotAvailable => ErrorKind::Closed,
        other => ErrorKind::IllegalState { reason: format!("group {group} refused the consumer: {other}") },
    };
    Error::new(kind)
}

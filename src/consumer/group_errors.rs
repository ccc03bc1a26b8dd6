//! The errors that an application gets when its commit is rejected.

use std::error::Error as StdError;
use std::fmt;

use crate::error::{Error, ErrorKind};

/// Why a commit failed permanently. It is the source of [`CommitFailed`](ErrorKind::CommitFailed) or
/// [`Closed`](ErrorKind::Closed).
#[derive(Clone, Copy, Debug)]
pub(super) enum CommitFailureCause {
    /// The consumer uses manual assignment, and the group has active members.
    ManualAssignment,
    /// The consumer has subscribed, but has not polled since.
    HasNotJoined,
    /// The consumer was removed from the group for exceeding `max.poll.interval.ms`.
    PollTimeout,
    /// The consumer was removed from the group for another reason.
    Removed,
    /// The commit was made from `on_partitions_lost`.
    Lost,
    /// The group is rebalancing, and the consumer will not be in the next generation.
    Leaving,
    /// The broker has been closed.
    BrokerClosed,
}

impl fmt::Display for CommitFailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CommitFailureCause::ManualAssignment => {
                "the group has members, and this consumer is not one of them because it assigns its partitions \
                 manually; give it its own group.id, or subscribe instead"
            }
            CommitFailureCause::HasNotJoined => {
                "the consumer has not polled since it subscribed, and is not in the group yet"
            }
            CommitFailureCause::PollTimeout => {
                "the time between two polls was longer than max.poll.interval.ms, so the consumer was removed \
                 from the group; raise that limit or lower max.poll.records"
            }
            CommitFailureCause::Removed => {
                "the consumer is not in the group any more: it was removed or missed a rebalance, and its \
                 partitions were reassigned"
            }
            CommitFailureCause::Lost => "the partitions were lost, and may already belong to other members",
            CommitFailureCause::Leaving => "the group is rebalancing, and the consumer no longer owns these partitions",
            CommitFailureCause::BrokerClosed => {
                "the broker was closed before the consumer, so records read since the last commit will be \
                 delivered again; close consumers first"
            }
        })
    }
}

impl StdError for CommitFailureCause {}

pub(super) fn commit_failed(group: String, cause: CommitFailureCause) -> Error {
    Error::new(ErrorKind::CommitFailed { group }).caused_by(cause)
}

/// Converts a commit error for a consumer that is closing. It cannot poll again, so `RebalanceInProgress` becomes the
/// permanent `CommitFailed`.
pub(super) fn to_non_retriable_error(error: &Error) -> Error {
    let cause = error.source().and_then(|source| source.downcast_ref::<Error>());
    match cause.unwrap_or(error).kind() {
        ErrorKind::RebalanceInProgress { group } => commit_failed(group.clone(), CommitFailureCause::Leaving),
        _ => error.clone(),
    }
}

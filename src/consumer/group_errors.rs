//! What an application is told when its group refuses something.

use std::error::Error as StdError;
use std::fmt;

use crate::error::{Error, ErrorKind};

/// Why a commit is refused for good: the source of [`CommitFailed`](ErrorKind::CommitFailed) or [`Closed`](ErrorKind::Closed).
#[derive(Clone, Copy, Debug)]
pub(super) enum Why {
    /// The consumer has assigned itself partitions, and the group has members.
    Outsider,
    /// It has subscribed, and has not polled since.
    HasNotJoined,
    /// It was put out because it has not polled for too long.
    Overdue,
    /// It was put out for another reason.
    Out,
    /// The listener is just being told that the partitions are lost.
    Lost,
    /// The group is between two generations, and the consumer will not be in the next one.
    Leaving,
    /// There is nobody to commit to.
    BrokerClosed,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Why::Outsider => {
                "the group has members, and this consumer, which assigns its partitions itself, is none; give it a \
                 group.id of its own, or have it subscribe"
            }
            Why::HasNotJoined => "the consumer has not polled since it subscribed, and is not in the group yet",
            Why::Overdue => {
                "the time between two polls was longer than max.poll.interval.ms, and the group goes on without the \
                 consumer; allow more time or process fewer records at a time (max.poll.records)"
            }
            Why::Out => {
                "the consumer is not in the group any more, which has put it out or has gone on without it; others have \
                 the partitions"
            }
            Why::Lost => "the partitions are lost, and others may have them",
            Why::Leaving => "the group is sharing out its partitions, and these are not the consumer's any more",
            Why::BrokerClosed => {
                "the broker was closed before the consumer, and what the consumer has read since its last commit comes \
                 again; close consumers first"
            }
        })
    }
}

impl StdError for Why {}

pub(super) fn commit_failed(group: String, why: Why) -> Error {
    Error::new(ErrorKind::CommitFailed { group }).caused_by(why)
}

/// Why a commit was refused, for somebody who cannot poll any more: what a poll would have helped against is for good.
pub(super) fn for_closed(error: &Error) -> Error {
    let cause = error.source().and_then(|source| source.downcast_ref::<Error>());
    match cause.unwrap_or(error).kind() {
        ErrorKind::RebalanceInProgress { group } => commit_failed(group.clone(), Why::Leaving),
        _ => error.clone(),
    }
}

//! Where a partition is read on.

use crate::client::OffsetAndMetadata;
use crate::config::AutoOffsetReset;
use crate::consumer::records::to_commit;
use crate::types::Offset;

/// Where a partition is read on. Only one that is [known](Position::At) is fetched from and committed; the others become
/// known by the next `poll` or `position`.
///
/// Rule: Kafka's `SubscriptionState.FetchStates`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// Nobody has said: where the group has committed, else where the policy leads.
    Unknown,
    /// The same, but not further than where the consumer [was](super::left) when it gave the partition up.
    Left(Offset, Option<i32>),
    /// Where this policy leads, at the time when somebody has to know.
    Reset(AutoOffsetReset),
    /// An offset behind a record of this leader epoch, if the log still has that record.
    Unchecked(Offset, i32),
    /// The offset of the next record that `poll` returns, at least, and the leader epoch of the record before it, if that was
    /// read.
    At(Offset, Option<i32>),
}

impl Position {
    /// The offset, once it is known.
    pub(crate) fn offset(self) -> Option<Offset> {
        match self {
            Position::At(offset, _) => Some(offset),
            _ => None,
        }
    }

    /// Whether it depends on what the group has committed.
    pub(crate) fn is_up_to_the_group(self) -> bool {
        matches!(self, Position::Unknown | Position::Left(..))
    }

    /// What is committed for it.
    pub(super) fn consumed(self) -> Option<OffsetAndMetadata> {
        match self {
            Position::At(offset, leader_epoch) => Some(to_commit(offset, leader_epoch)),
            _ => None,
        }
    }
}

impl From<OffsetAndMetadata> for Position {
    fn from(wanted: OffsetAndMetadata) -> Self {
        match wanted.leader_epoch() {
            Some(leader_epoch) => Position::Unchecked(wanted.offset(), leader_epoch),
            None => Position::At(wanted.offset(), None),
        }
    }
}

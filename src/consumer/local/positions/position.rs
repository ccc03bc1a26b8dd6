//! The position of a consumer in one partition.

use crate::client_types::OffsetAndMetadata;
use crate::config::AutoOffsetReset;
use crate::types::Offset;

/// The position of a partition, or how to find it. Only a [resolved](Position::At) position is fetched from and
/// committed. The next `poll` or `position` call resolves the others.
///
/// Follows Kafka's `SubscriptionState.FetchStates`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// Use the committed offset, or the reset policy if there is none.
    Unknown,
    /// The partition was assigned to this consumer [before](super::former), at this offset and optional leader epoch.
    /// Use the committed offset if there is one. Otherwise apply the reset policy, but do not skip past this offset.
    Former(Offset, Option<i32>),
    /// Apply this reset policy when the position is next needed.
    Reset(AutoOffsetReset),
    /// An offset that must be validated: the log must still have the preceding record, which has this leader epoch.
    Unvalidated(Offset, i32),
    /// The offset from which `poll` returns records, and the leader epoch of the preceding record, if it was read.
    At(Offset, Option<i32>),
}

impl Position {
    /// Returns the offset, if the position is resolved.
    pub(crate) fn offset(self) -> Option<Offset> {
        match self {
            Position::At(offset, _) => Some(offset),
            _ => None,
        }
    }

    /// Returns whether resolving the position needs the group's committed offset.
    pub(crate) fn needs_committed_offset(self) -> bool {
        matches!(self, Position::Unknown | Position::Former(..))
    }
}

impl From<OffsetAndMetadata> for Position {
    fn from(requested: OffsetAndMetadata) -> Self {
        match requested.leader_epoch() {
            Some(leader_epoch) => Position::Unvalidated(requested.offset(), leader_epoch),
            None => Position::At(requested.offset(), None),
        }
    }
}

//! How a consumer is closed.

use std::time::Duration;

/// How a consumer is closed: how long that may take, and what becomes of its membership.
///
/// ```
/// use std::time::Duration;
/// use thalweg::{CloseOptions, GroupMembershipOperation};
///
/// // Before a restart that takes a moment: the partitions wait for the member of the same `group.instance.id`.
/// let options = CloseOptions::new()
///     .timeout(Duration::from_secs(5))
///     .membership(GroupMembershipOperation::RemainInGroup);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseOptions {
    pub(crate) timeout: Duration,
    pub(crate) membership: GroupMembershipOperation,
}

impl CloseOptions {
    /// 30 seconds; static members remain in the group, others leave it.
    pub fn new() -> Self {
        CloseOptions { timeout: Duration::from_secs(30), membership: GroupMembershipOperation::Default }
    }

    /// How long closing may take. Default 30 s. With zero the last commit is handed over and not waited for: a power cut right
    /// after it can undo it. With any other time closing takes as long as the disk needs for it: a sync cannot be given up.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.timeout = time;
        self
    }

    /// Whether the consumer leaves its group. Default [`GroupMembershipOperation::Default`].
    pub fn membership(mut self, operation: GroupMembershipOperation) -> Self {
        self.membership = operation;
        self
    }
}

impl Default for CloseOptions {
    fn default() -> Self {
        CloseOptions::new()
    }
}

/// What becomes of the membership in a group when a consumer is closed.
///
/// Once a member has left, the others get its partitions at once. One that remains keeps them until its session is over
/// (`session.timeout.ms`), and nobody reads them meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum GroupMembershipOperation {
    /// A static member, which has a `group.instance.id`, remains; others leave.
    #[default]
    Default,
    /// It leaves, also if it is static.
    LeaveGroup,
    /// It remains, also if it is not static.
    RemainInGroup,
}

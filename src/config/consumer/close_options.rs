//! Options for closing a consumer.

use std::time::Duration;

/// Options for closing a consumer: the timeout, and whether the consumer leaves its group.
///
/// ```
/// use std::time::Duration;
/// use thalweg::{CloseOptions, GroupMembershipOperation};
///
/// // Before a short restart: the partitions stay reserved for the member with the same `group.instance.id`.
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
    /// Creates the default options: the timeout is 30 seconds, static members remain in the group, and other members
    /// leave it.
    pub fn new() -> Self {
        CloseOptions { timeout: Duration::from_secs(30), membership: GroupMembershipOperation::Default }
    }

    /// Sets how long closing may take. Default 30 s.
    ///
    /// With zero, the final commit is submitted but not awaited, so a power loss right afterwards can undo it. With any
    /// other value, closing waits as long as the disk needs for the commit, because a sync cannot be cancelled.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.timeout = time;
        self
    }

    /// Sets whether the consumer leaves its group. Default [`GroupMembershipOperation::Default`].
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

/// What happens to a consumer's group membership when it is closed.
///
/// If the member leaves, its partitions are reassigned immediately. If it remains, it keeps them until its session
/// expires (`session.timeout.ms`), and they are not consumed in the meantime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum GroupMembershipOperation {
    /// A static member, which has a `group.instance.id`, remains; others leave.
    #[default]
    Default,
    /// The member leaves the group, even if it is static.
    LeaveGroup,
    /// The member remains in the group, even if it is not static.
    RemainInGroup,
}

//! Leaving: the subscription, the group, and for good.

use super::consumer::{Consumer, on_side};
use crate::config::CloseOptions;
use crate::error::Result;

impl Consumer {
    /// Leaves the group, and clears the subscription and the assignment.
    ///
    /// The call commits nothing, even with automatic commits or manually assigned partitions. The listener is notified that the
    /// partitions are revoked, which is the last chance to commit.
    ///
    /// The next consumer of a partition resumes at the committed offset. If there is none,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides, but never moves this consumer past its previous
    /// position.
    ///
    /// # Errors
    ///
    /// [`CallbackFailed`](crate::ErrorKind::CallbackFailed) if the listener failed. The consumer still leaves the group.
    pub fn unsubscribe(&mut self) -> Result<()> {
        on_side!(&mut self.side, unsubscribe())
    }

    /// Closes the consumer and leaves the group. It commits first if automatic commits are on.
    ///
    /// The group reassigns the partitions immediately. A consumer with a `group.instance.id` stays a member instead, so that it
    /// can return before its session expires. After a transient disk error, the commit is retried for 30 seconds.
    ///
    /// # Errors
    ///
    /// The first error of the commit or the listener. The consumer still leaves the group.
    pub fn close(self) -> Result<()> {
        self.close_with(CloseOptions::new())
    }

    /// Closes the consumer like [`close`](Consumer::close). The options determine whether it leaves the group.
    ///
    /// # Errors
    ///
    /// The same as [`close`](Consumer::close).
    pub fn close_with(mut self, options: CloseOptions) -> Result<()> {
        on_side!(&mut self.side, close_now(options))
    }
}

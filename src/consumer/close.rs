//! Leaving: the subscription, the group, and for good.

use super::consumer::{Consumer, on_side};
use crate::config::CloseOptions;
use crate::error::Result;

impl Consumer {
    /// Leaves the group and forgets subscription and assignment. Commits nothing, also where commits are automatic and where
    /// partitions were assigned by hand: the listener, which is told that the partitions are revoked, has the last chance.
    ///
    /// Who comes to the partitions next goes on at what is committed. Where nothing is,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) says where, but does not lead this consumer past the place
    /// where it was.
    ///
    /// # Errors
    ///
    /// [`CallbackFailed`](crate::ErrorKind::CallbackFailed), if the listener failed. The group is left all the same.
    pub fn unsubscribe(&mut self) -> Result<()> {
        on_side!(&mut self.side, unsubscribe())
    }

    /// Commits, if automatic commits are on, and leaves the group, which shares out its partitions at once. A consumer with a
    /// `group.instance.id` stays in for the case that it comes back before its session ends. Where the disk refuses the commit for
    /// a reason that can pass, it tries again for 30 seconds.
    ///
    /// # Errors
    ///
    /// The first that occurs: of the commit, or of the listener. The group is left all the same.
    pub fn close(self) -> Result<()> {
        self.close_with(CloseOptions::new())
    }

    /// As [`close`](Consumer::close), with a choice of whether the group is left.
    ///
    /// # Errors
    ///
    /// As [`close`](Consumer::close).
    pub fn close_with(mut self, options: CloseOptions) -> Result<()> {
        on_side!(&mut self.side, close_now(options))
    }
}

//! What the application can ask and do about the consumer's place in its group.

use super::consumer::{Consumer, on_side};
use crate::client::ConsumerGroupMetadata;
#[cfg(doc)]
use crate::config::GroupProtocol;
use crate::error::Result;

impl Consumer {
    /// Has the group share out anew, at the next poll: for an assignor that goes by something which has changed and the group
    /// does not know. Nothing happens where the group is at it already, nor with
    /// [`GroupProtocol::Consumer`], whose coordinator knows when to. `reason` is for the log.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) without a subscription.
    pub fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        on_side!(&mut self.side, enforce_rebalance(reason))
    }

    /// What the consumer is in its group at this moment.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](crate::ErrorKind::InvalidGroupId) without a `group.id`.
    pub fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        on_side!(&self.side, group_metadata())
    }
}

//! What the application can ask and do about the consumer's place in its group.

use super::consumer::{Consumer, on_side};
use crate::client::ConsumerGroupMetadata;
#[cfg(doc)]
use crate::config::GroupProtocol;
use crate::error::Result;

impl Consumer {
    /// Triggers a rebalance at the next poll. `reason` is logged.
    ///
    /// Use this if your assignor depends on something that has changed without the group's knowledge. The call does nothing
    /// during a rebalance. It also does nothing with [`GroupProtocol::Consumer`], where the coordinator decides when to
    /// rebalance.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) without a subscription.
    pub fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        on_side!(&mut self.side, enforce_rebalance(reason))
    }

    /// Returns the consumer's current identity in its group.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](crate::ErrorKind::InvalidGroupId) without a `group.id`.
    pub fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        on_side!(&self.side, group_metadata())
    }
}

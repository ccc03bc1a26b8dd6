//! Partitions that are to return nothing for a while.

use super::consumer::{Consumer, on_side};
use crate::error::Result;
use crate::types::TopicPartition;

impl Consumer {
    /// Has polls return no records of these partitions until they are [resumed](Consumer::resume). They stay assigned, and
    /// what was fetched of them is kept. For an application that has enough to do: it goes on polling, so that its group does
    /// not take it for dead, and gets nothing it has no room for.
    ///
    /// They stay paused through a rebalance that leaves them here. A partition that was elsewhere meanwhile, or was lost, is not
    /// paused when it comes back; nor is one whose topic was deleted and made anew.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if one of them is not assigned,
    /// [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if its topic was deleted and made anew since the last poll:
    /// poll first. Then nothing changes.
    pub fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, pause(partitions))
    }

    /// Has polls return records of these partitions again, from where they were.
    ///
    /// # Errors
    ///
    /// As [`pause`](Consumer::pause).
    pub fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, resume(partitions))
    }

    /// The partitions that are paused, sorted.
    pub fn paused(&self) -> Vec<TopicPartition> {
        on_side!(&self.side, paused())
    }
}

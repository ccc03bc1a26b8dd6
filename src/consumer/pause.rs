//! Partitions that are to return nothing for a while.

use super::consumer::{Consumer, on_side};
use crate::error::Result;
use crate::types::TopicPartition;

impl Consumer {
    /// Stops polls from returning records of these partitions until they are [resumed](Consumer::resume).
    ///
    /// The partitions stay assigned, and their fetched records are kept. Use this when your application cannot take more records.
    /// It can then keep polling, and so stays in its group.
    ///
    /// A partition stays paused if the consumer keeps it in a rebalance. It is no longer paused if it returns after it was lost
    /// or assigned to another member, or if its topic was deleted and recreated.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if a partition is not assigned.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if a topic was deleted and recreated since the last poll.
    ///   Poll first in that case.
    ///
    /// Nothing changes after an error.
    pub fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, pause(partitions))
    }

    /// Resumes paused partitions. Polls continue at their positions.
    ///
    /// # Errors
    ///
    /// The same as [`pause`](Consumer::pause).
    pub fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, resume(partitions))
    }

    /// Returns the paused partitions, sorted.
    pub fn paused(&self) -> Vec<TopicPartition> {
        on_side!(&self.side, paused())
    }
}

//! Asking where a partition is read on.

use super::consumer::{Consumer, on_side};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::{Offset, TopicPartition};

impl Consumer {
    /// Returns the offset at which the next `poll` reads. The next record has this offset or a higher one.
    ///
    /// If the position is not known yet, the call looks up the group's committed offset. If there is none,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    /// - [`NoOffsetForPartition`](ErrorKind::NoOffsetForPartition) or [`LogTruncation`](ErrorKind::LogTruncation) if the reset
    ///   policy is `None`.
    /// - [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if the topic was deleted and recreated since the last poll.
    /// - [`Wakeup`](ErrorKind::Wakeup), or the error from reading the partition or the group's records.
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        on_side!(&mut self.side, position(partition))
    }

    /// Returns the number of records between the position and the readable end of the partition.
    ///
    /// The result is `None` while the position is unknown. The call does not block, and does not look up the position.
    ///
    /// At [`ReadCommitted`](crate::IsolationLevel::ReadCommitted), polls may skip some of the counted records.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    pub fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        on_side!(&self.side, current_lag(partition))
    }
}

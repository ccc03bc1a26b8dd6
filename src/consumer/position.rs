//! Asking where a partition is read on.

use super::consumer::{Consumer, on_side};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::{Offset, TopicPartition};

impl Consumer {
    /// The offset of the next record that `poll` returns, at least. Looks it up if it is not known yet: what the group has
    /// committed, else where [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) leads.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned,
    /// [`NoOffsetForPartition`](ErrorKind::NoOffsetForPartition) and [`LogTruncation`](ErrorKind::LogTruncation) if the
    /// policy is `None`, [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if the topic was deleted and made anew since the
    /// last poll, [`Wakeup`](ErrorKind::Wakeup), and why the partition or the group's records cannot be read.
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        on_side!(&mut self.side, position(partition))
    }

    /// Number of records between the position and the end of what can be read, which are still to come; `None` while the
    /// position is not known. Neither waits nor looks a position up.
    ///
    /// At [`ReadCommitted`](crate::IsolationLevel::ReadCommitted) some of them may be passed over.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) if the partition is not assigned.
    pub fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        on_side!(&self.side, current_lag(partition))
    }
}

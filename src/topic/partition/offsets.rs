//! Where a partition begins and ends, and how large it is.

use super::Partition;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::log::{Log, OffsetSpec, TimestampOffset};
use crate::types::Offset;

impl Partition {
    /// The first offset that can be read.
    ///
    /// # Errors
    ///
    /// This and all other calls return the error with which the partition could not be opened, if it could not, and
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) once its topic was deleted, also when a new
    /// one has its name.
    pub fn log_start(&self) -> Result<Offset> {
        Ok(self.looked_at()?.log_start())
    }

    /// End (exclusive) of what can be read: records below it keep the promise of the topic's durability.
    ///
    /// # Errors
    ///
    /// As [`log_start`](Partition::log_start).
    pub fn high_watermark(&self) -> Result<Offset> {
        Ok(self.looked_at()?.high_watermark())
    }

    /// End (exclusive) of what can be read at [`ReadCommitted`](IsolationLevel::ReadCommitted): where the oldest open
    /// [transaction](crate::manual::transactions) begins, else the high watermark. For a
    /// [`ReadOnlyBroker`](crate::ReadOnlyBroker) the first call reads all batch headers of the partition.
    ///
    /// # Errors
    ///
    /// As [`log_start`](Partition::log_start).
    pub fn last_stable_offset(&self) -> Result<Offset> {
        self.looked_at()?.last_stable_offset()
    }

    /// End (exclusive) of what can be read at `level`.
    pub(crate) fn end_at(&self, level: IsolationLevel) -> Result<Offset> {
        match level {
            IsolationLevel::ReadUncommitted => self.high_watermark(),
            IsolationLevel::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// The offset that the next record will get.
    ///
    /// # Errors
    ///
    /// As [`log_start`](Partition::log_start).
    pub fn log_end(&self) -> Result<Offset> {
        Ok(self.looked_at()?.log_end())
    }

    /// Looks an offset up, by time or at the ends of the log, within what can be read now; `None` if there is no such
    /// record.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) where batches do not hold that have to be looked at.
    pub fn list_offset(&self, spec: OffsetSpec) -> Result<Option<TimestampOffset>> {
        self.looked_at()?.list_offset(spec)
    }

    /// The leader epoch in which the record at `offset` was appended, if that is known.
    pub(crate) fn leader_epoch_at(&self, offset: Offset) -> Option<i32> {
        self.log().ok()?.leader_epoch_at(offset)
    }

    /// Bytes of record batches on the disk.
    ///
    /// # Errors
    ///
    /// As [`log_start`](Partition::log_start).
    pub fn size(&self) -> Result<u64> {
        Ok(self.looked_at()?.size())
    }

    /// Refuses a partition of a [`ReadOnlyBroker`](crate::ReadOnlyBroker) that ends where something is damaged, or before what was
    /// durable: there are more records, which cannot be read. A batch that is being written, or that its process did not come to
    /// finish, is no damage. Of a partition that this process has open for writing, a fetch says the same.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) with the place, and what the system refuses.
    pub fn check_end(&self) -> Result<()> {
        self.log()?.check_end()
    }

    /// The log as it is now, where another process writes it.
    fn looked_at(&self) -> Result<&Log> {
        let log = self.log()?;
        log.refresh()?;
        Ok(log)
    }
}

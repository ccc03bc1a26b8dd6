//! Queries for a partition's offsets and size.

use super::Partition;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::log::{Log, OffsetSpec, TimestampOffset};
use crate::types::Offset;

impl Partition {
    /// Returns the first readable offset.
    ///
    /// # Errors
    ///
    /// If the partition failed to open, this and all other calls return that error. After its topic is deleted, they return
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), even if a new topic has the same name.
    pub fn log_start(&self) -> Result<Offset> {
        Ok(self.log_refreshed_from_disk()?.log_start())
    }

    /// Returns the end (exclusive) of the readable records. Records below it are as durable as the topic requires.
    ///
    /// # Errors
    ///
    /// The same as [`log_start`](Partition::log_start).
    pub fn high_watermark(&self) -> Result<Offset> {
        Ok(self.log_refreshed_from_disk()?.high_watermark())
    }

    /// Returns the end (exclusive) of the records that are readable at [`ReadCommitted`](IsolationLevel::ReadCommitted).
    ///
    /// This is the start of the oldest open [transaction](crate::manual::transactions), or the high watermark if there is none.
    /// With a [`ReadOnlyBroker`](crate::ReadOnlyBroker), the first call reads all batch headers of the partition.
    ///
    /// # Errors
    ///
    /// The same as [`log_start`](Partition::log_start).
    pub fn last_stable_offset(&self) -> Result<Offset> {
        self.log()?.refreshed_last_stable_offset()
    }

    /// Returns the end (exclusive) of the records that are readable at `level`.
    pub(crate) fn readable_end_offset(&self, level: IsolationLevel) -> Result<Offset> {
        match level {
            IsolationLevel::ReadUncommitted => self.high_watermark(),
            IsolationLevel::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Returns the offset that the next record will get.
    ///
    /// # Errors
    ///
    /// The same as [`log_start`](Partition::log_start).
    pub fn log_end(&self) -> Result<Offset> {
        Ok(self.log_refreshed_from_disk()?.log_end())
    }

    /// Looks up an offset by time, or at either end of the log.
    ///
    /// Only currently readable records are searched. The result is `None` if no record matches.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) if the search has to read a corrupt batch.
    pub fn list_offset(&self, spec: OffsetSpec) -> Result<Option<TimestampOffset>> {
        self.log()?.list_offset(spec)
    }

    /// Returns the leader epoch in which the record at `offset` was appended, if known.
    pub(crate) fn leader_epoch_at(&self, offset: Offset) -> Option<i32> {
        self.log().ok()?.leader_epoch_at(offset)
    }

    /// Returns the backlog of a reader at `offset`: the size in bytes of the batches from there to the high watermark.
    ///
    /// The batch that contains `offset` counts in full, with its header and after compression. An offset below the log start counts
    /// from the log start. The call costs one index lookup.
    ///
    /// ```
    /// # use thalweg::{Broker, ProducerRecord, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("spool", 1, TopicConfig::new())?;
    /// # let name = TopicPartition::new("spool", 0);
    /// let (spool, mut writer) = (broker.partition(&name)?, broker.partition_writer(&name)?);
    /// let offset = writer.append(ProducerRecord::new("spool", &[0; 1000]))?;
    /// assert!(1000 < spool.bytes_from(offset)?);
    /// assert_eq!(spool.bytes_from(offset + 1)?, 0);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) for an offset that is negative or above the log end.
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord) if the header of that batch is corrupt.
    /// - The errors of [`log_start`](Partition::log_start).
    pub fn bytes_from(&self, offset: Offset) -> Result<u64> {
        self.fail_if_topic_deleted(self.log_refreshed_from_disk()?.bytes_from(offset))
    }

    /// Returns the size of the record batches on disk, in bytes. It includes deleted records whose segment is still there, unlike
    /// [`bytes_from`](Partition::bytes_from).
    ///
    /// # Errors
    ///
    /// The same as [`log_start`](Partition::log_start).
    pub fn size(&self) -> Result<u64> {
        Ok(self.log_refreshed_from_disk()?.size())
    }

    /// Checks that a partition of a [`ReadOnlyBroker`](crate::ReadOnlyBroker) can be read to its end.
    ///
    /// The check fails if the readable records end at corrupt data, or before the durable offset. More records then exist, but
    /// cannot be read. A batch that is still being written, or that its process never finished, does not count as corrupt. If
    /// this process has the partition open for writing, a fetch reports the same error.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) with the location, or an error of the operating system.
    #[doc(hidden)]
    pub fn check_end(&self) -> Result<()> {
        self.log()?.check_log_end_intact()
    }

    /// Returns the log, after refreshing it from disk if another process writes it.
    fn log_refreshed_from_disk(&self) -> Result<&Log> {
        let log = self.log()?;
        log.refresh_from_disk()?;
        Ok(log)
    }
}

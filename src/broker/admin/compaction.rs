//! Compaction on demand.

use crate::broker::Broker;
use crate::error::Result;
use crate::topic::QueueSpace;

/// The result of [`Broker::compact_now`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// Bytes of record batches that were read.
    pub bytes_read: u64,
    /// Bytes of record batches that were written.
    pub bytes_written: u64,
    /// Bytes by which the logs shrank.
    pub bytes_removed: u64,
    /// Number of records that were removed.
    pub records_removed: u64,
}

impl Broker {
    /// Compacts all topics with a compacting `cleanup.policy` now, and removes expired tombstones.
    ///
    /// This call is meant for tests and tools, and runs even if there is little to compact. The broker normally compacts a log in
    /// the background, when its share of new bytes exceeds
    /// [`min_cleanable_dirty_ratio`](crate::TopicConfig::min_cleanable_dirty_ratio).
    ///
    /// The active segment is not compacted, nor are records that [`min_compaction_lag`](crate::TopicConfig::min_compaction_lag)
    /// or `retention.share.hold` protects. Reads and appends continue during the call. If a partition is being compacted in the background, the call waits
    /// for that to finish.
    ///
    /// ```
    /// use thalweg::{Broker, CleanupPolicy, ProducerConfig, ProducerRecord, TopicConfig};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let broker = Broker::open(dir.path())?;
    /// let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1000);
    /// broker.create_topic("prices", 1, config)?;
    /// let producer = broker.producer(ProducerConfig::new().batch_size(0))?;
    /// for price in 0..100 {
    ///     producer.send(ProducerRecord::new("prices", &price.to_string()).key("pears"))?.detach();
    /// }
    /// producer.close()?;
    /// let compacted = broker.compact_now()?; // the cleaner thread may have done part of the work
    /// println!("removed {} records and {} bytes", compacted.records_removed, compacted.bytes_removed);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The error of the first partition that could not be compacted. That partition may be left partly compacted, and
    /// the others are still compacted. [`CorruptRecord`](crate::ErrorKind::CorruptRecord) identifies a corrupt batch.
    /// If a queue is compacted, also an error from deleting finished jobs beforehand.
    pub fn compact_now(&self) -> Result<Compacted> {
        self.compact_while(&|| true)
    }

    /// Like [`compact_now`](Broker::compact_now), but first rolls the active segments of the application's compacted topics, so that
    /// their newest records are compacted too. `thalweg log compact` calls this.
    ///
    /// # Errors
    ///
    /// The same as [`compact_now`](Broker::compact_now).
    pub fn compact_fully(&self) -> Result<Compacted> {
        self.compact_fully_while(&|| true)
    }

    pub(crate) fn compact_fully_while(&self, should_continue: &dyn Fn() -> bool) -> Result<Compacted> {
        let rolled = self.engine_if_open()?.topics.roll_compacted_logs();
        self.compact_while(should_continue).and_then(|compacted| rolled.map(|()| compacted))
    }

    /// Like [`compact_now`](Broker::compact_now), but fails with `Closed` soon after `should_continue` has returned false.
    pub(crate) fn compact_while(&self, should_continue: &dyn Fn() -> bool) -> Result<Compacted> {
        let engine = self.engine_if_open()?;
        let is_held = |config: &crate::config::TopicConfig| {
            config.get_retention_share_hold() && config.get_cleanup_policy().compacts()
        };
        let mut deleted = Ok(());
        if engine.topics.all().iter().any(|topic| is_held(topic.config())) {
            // This tells the logs which records are finished. After an error, they keep more.
            (_, deleted) =
                engine.share_groups.delete_finished_records(crate::log::SpaceReclaimUrgency::Routine, &|_| true);
        }
        let (cleaned, outcome) = engine.topics.compact_all(should_continue);
        outcome.and(deleted).map(|()| Compacted {
            bytes_read: cleaned.bytes_read,
            bytes_written: cleaned.bytes_written,
            bytes_removed: cleaned.bytes_removed,
            records_removed: cleaned.records_removed,
        })
    }
}

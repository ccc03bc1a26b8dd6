//! Manual execution of a simulated broker's background tasks.

use crate::broker::Broker;
use crate::consumer::Consumer;
use crate::error::Result;
use crate::topic::Partition;
use crate::types::Offset;

/// Runs a simulated broker's background tasks at moments that the test chooses. No thread runs them otherwise, so
/// waiting on the test's thread for a batch that needs a retry blocks forever, unless the producer has `retries(0)`.
///
/// ```
/// use thalweg::simulation::{Background, SimulatedDisk};
/// use thalweg::{BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let disk = SimulatedDisk::new();
/// let broker = disk.open_broker(dir.path(), BrokerConfig::new())?;
/// broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Interval))?;
/// let producer = broker.producer(ProducerConfig::new())?;
/// producer.send(ProducerRecord::new("t", "v"))?.wait()?;
/// let before = disk.operations();
/// Background::of(&broker).flush();
/// assert!(disk.operations() > before); // it is durable now
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Background<'a>(&'a Broker);

impl<'a> Background<'a> {
    /// Returns the handle for the background tasks of `broker`.
    pub fn of(broker: &'a Broker) -> Self {
        Background(broker)
    }

    /// Syncs appended records in topics that require it, and seals full segments. Errors are reported by the
    /// partition's next append or acknowledgement.
    pub fn flush(self) {
        self.0.flush_manually();
    }

    /// Returns how many times the flush thread has started to sync a group of partitions.
    #[doc(hidden)]
    pub fn flush_count(self) -> u64 {
        self.0.engine().topics.flusher().flush_count()
    }

    /// Returns the offset below which the records of `partition` are durable.
    #[doc(hidden)]
    pub fn durable_end_offset(self, partition: &Partition) -> Offset {
        partition.durable_end_offset()
    }

    /// Writes the producer batches whose linger time has expired on the simulated clock.
    pub fn run_timers(self) {
        self.0.engine().run_timers_manually();
    }

    /// Runs the timers and flushes repeatedly, until none is due. Afterwards, the scheduled records, retries, recurring jobs
    /// and dead letters that are due on the simulated clock are in their topics.
    pub fn run_due(self) {
        self.0.engine().run_due_background_tasks();
    }

    /// Deletes the released records, and runs the periodic task of `log.flush.offset.checkpoint.interval.ms`.
    pub fn tick(self) {
        let topics = &self.0.engine().topics;
        topics.delete_released_records();
        topics.run_maintenance();
        self.tick_journal();
    }

    /// Runs only the journal's part of a [tick](Background::tick), which a broker with threads runs once a second.
    #[doc(hidden)]
    pub fn tick_journal(self) {
        let topics = &self.0.engine().topics;
        topics.flusher().journal.tick();
        topics.flusher().maintain_journal();
    }

    /// Creates the [journal](crate::manual::engine#the-journal) now, as concurrent syncs of several partitions would.
    /// Does nothing if it exists, is disabled, or has no space. Ten [ticks](Background::tick) without a sync remove it.
    #[doc(hidden)]
    pub fn start_journal(self) {
        self.0.engine().topics.flusher().journal.try_create();
    }

    /// Does the work of the [replica's](crate::manual::replica) writer that is due on the simulated clock. Its `flush` needs no such
    /// call, and makes one attempt.
    pub fn replicate(self) {
        self.0.replica().iter().for_each(|replica| replica.run_due());
    }

    /// Runs the periodic retention check of `log.retention.check.interval.ms`.
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::enforce_retention`].
    pub fn enforce_retention(self) -> Result<u64> {
        self.0.enforce_retention()
    }

    /// Compacts the logs that need it, as the cleaner does every `log.cleaner.backoff.ms`.
    pub fn compact(self) {
        while self.0.engine().topics.compact_dirtiest_logs(&|_| true) {}
    }

    /// Deletes committed offsets that were unused for
    /// [`offsets.retention.minutes`](crate::BrokerConfig::offsets_retention), as the broker does every
    /// `offsets.retention.check.interval.ms`.
    ///
    /// # Errors
    ///
    /// The error of the first group whose offsets could not be deleted. The other groups are still processed.
    pub fn expire_offsets(self) -> Result<()> {
        let engine = self.0.engine();
        engine.coordinator.expire_offsets(engine.config.get_offsets_retention())
    }

    /// Runs all background tasks, in this order: timers, flush, tick, compaction, retention, and the expiry of producers and offsets.
    ///
    /// # Errors
    ///
    /// The first error from [`enforce_retention`](Background::enforce_retention) or
    /// [`expire_offsets`](Background::expire_offsets). Both always run.
    pub fn run(self) -> Result<()> {
        self.run_timers();
        self.flush();
        self.tick();
        self.compact();
        let retention = self.enforce_retention().map(drop);
        self.0.engine().topics.expire_producers(self.0.engine().config.get_producer_id_expiration());
        retention.and(self.expire_offsets())
    }

    /// Stops a consumer's heartbeats until it rejoins its group, as if its machine had crashed.
    pub fn stop_heartbeats(self, consumer: &Consumer) {
        consumer.stop_heartbeats();
    }

    /// Creates the offsets topic with `partitions` partitions, instead of the 50 that the first commit would create.
    /// This speeds up tests that create thousands of data directories.
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::create_topic`].
    #[doc(hidden)]
    pub fn create_offsets_topic(self, partitions: i32) -> Result<()> {
        self.0.engine().coordinator.create_offsets_topic(partitions)
    }
}

#[cfg(test)]
mod tests {
    use super::super::SimulatedDisk;
    use crate::client_types::ProducerRecord;
    use crate::config::{BrokerConfig, CleanupPolicy, ProducerConfig, TopicConfig};

    #[test]
    fn one_cleaner_pass_compacts_several_small_logs() {
        let dir = tempfile::tempdir().unwrap();
        let broker = SimulatedDisk::new().open_broker(dir.path(), BrokerConfig::new()).unwrap();
        let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1000);
        broker.create_topic("t", 5, config).unwrap();
        let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
        for number in 0..200 {
            producer.send(ProducerRecord::new("t", "v").key("k").partition(number % 5)).unwrap().wait().unwrap();
        }
        broker.flush_manually();
        assert!(broker.engine().topics.compact_dirtiest_logs(&|_| true));
        assert_eq!(broker.stats().compaction.runs, 5);
        assert!(!broker.engine().topics.compact_dirtiest_logs(&|_| true));
    }
}

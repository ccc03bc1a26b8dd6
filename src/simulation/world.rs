//! The engine behind a mock consumer, with operations that are only available to tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use uuid::Uuid;

use super::scripted_assignor::{RequestedAssignment, ScriptedAssignor};
use super::{Background, SimulatedClock, SimulatedDisk};
use crate::broker::Broker;
use crate::client_types::{PartitionAssignor, ProducerRecord};
use crate::config::{BrokerConfig, ProducerConfig, TopicConfig};
use crate::error::{Error, Result};
use crate::producer::Producer;
use crate::record::{BatchBuilder, BatchFields, Compression};
use crate::sync::{Arc, Mutex, ReentrantMutex};
use crate::topic::{Partition, none_if_unknown};
use crate::types::{Durability, Offset, TopicPartition};

/// An engine in a temporary directory, without background threads, whose assignments and offsets a test can set.
pub(super) struct MockEngine {
    producer: Producer,
    /// Keeps a poll on another thread from advancing the clock during a send, which would make the send time out. It is
    /// reentrant because the send may wake a task that polls inline.
    clock_lock: ReentrantMutex<()>,
    /// The partitions that the consumer should be assigned.
    pub(super) requested_assignment: RequestedAssignment,
    /// Held while topics or partitions are created.
    create_lock: Mutex<()>,
    pub(super) clock: SimulatedClock,
    pub(super) broker: Broker,
    /// Declared last, so that the directory is deleted after the broker is closed.
    _directory: TempDirectory,
}

impl MockEngine {
    pub(super) fn open() -> Result<Self> {
        let directory = TempDirectory::new();
        let disk = SimulatedDisk::new();
        let config = BrokerConfig::new().offsets_topic_num_partitions(1).offsets_topic_durability(Durability::Os);
        let broker = disk.open_broker(directory.path(), config)?;
        // No background thread exists to run retries.
        let producer = broker.producer(ProducerConfig::new().retries(0).max_block(Duration::ZERO))?;
        let engine = MockEngine {
            producer,
            clock_lock: ReentrantMutex::default(),
            requested_assignment: RequestedAssignment::default(),
            create_lock: Mutex::default(),
            clock: disk.clock().clone(),
            broker,
            _directory: directory,
        };
        engine
            .broker
            .engine()
            .coordinator
            .replace_assignors(|base_assignor| engine.wrap_in_scripted_assignor(base_assignor));
        Ok(engine)
    }

    /// Wraps an assignor so that it returns the assignment that the test requested, if any.
    pub(super) fn wrap_in_scripted_assignor(
        &self,
        base_assignor: Arc<dyn PartitionAssignor>,
    ) -> Arc<dyn PartitionAssignor> {
        Arc::new(ScriptedAssignor { base_assignor, requested: Arc::clone(&self.requested_assignment) })
    }

    /// Sends a record, and returns its offset.
    pub(super) fn send(&self, record: ProducerRecord<'_>) -> Result<Offset> {
        let _guard = self.clock_lock.lock();
        Ok(self.producer.send(record)?.wait()?.offset)
    }

    /// Advances the clock, once no other thread is in [`send`](Self::send).
    pub(super) fn advance_clock(&self, time: Duration) {
        let _guard = self.clock_lock.lock();
        self.clock.advance(time);
    }

    /// Runs the timers and the flush that background threads would run.
    pub(super) fn run_background_tasks(&self) {
        let background = Background::of(&self.broker);
        background.run_timers();
        background.flush();
    }

    /// Returns the partition, and creates it first if it does not exist.
    pub(super) fn partition(&self, name: &TopicPartition) -> Result<Arc<Partition>> {
        let broker = &self.broker;
        let _guard = self.create_lock.lock();
        if let Some(partition) = none_if_unknown(broker.partition(name))? {
            return Ok(partition);
        }
        let count = name.partition().saturating_add(1);
        if broker.topic(name.topic()).is_ok() {
            broker.create_partitions(name.topic(), count)?;
        } else {
            broker.create_topic(name.topic(), count, TopicConfig::new().durability(Durability::Os))?;
        }
        broker.partition(name)
    }

    /// Advances a partition's end offset to `to` by appending empty batches, like those that compaction leaves.
    pub(super) fn advance_end_offset_to(&self, partition: &Arc<Partition>, to: Offset) -> Result<()> {
        let mut end = partition.log_end()?;
        if OFFSET_GAP_MAX < to.saturating_sub(end) {
            let reason = format!("offset {to} is more than {OFFSET_GAP_MAX} beyond the end offset {end}");
            return Err(Error::illegal_argument(reason).in_partition(partition.name()));
        }
        let mut builder = BatchBuilder::new();
        while end < to {
            let last_offset_delta = i32::try_from(to - end - 1).unwrap_or(i32::MAX - 1);
            builder.begin(BatchFields { last_offset_delta: Some(last_offset_delta), ..BatchFields::default() });
            let batch = builder.finish(Compression::None, None);
            let batch = batch.map_err(|malformed| Error::illegal_state(malformed.to_string()))?;
            end = partition.append(batch, Durability::Os, false)?.end_offset;
        }
        partition.wake_waiters();
        Background::of(&self.broker).flush(); // a topic that the test created may expose only durable records
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn directory(&self) -> &Path {
        self._directory.path()
    }
}

/// A temporary directory that is deleted on drop.
#[derive(Debug)]
pub(super) struct TempDirectory(PathBuf);

impl TempDirectory {
    /// Chooses a unique path. The broker creates the directory.
    #[allow(clippy::disallowed_methods, reason = "the name must differ between runs")]
    pub(super) fn new() -> Self {
        TempDirectory(std::env::temp_dir().join(format!("thalweg-mock-{}", Uuid::new_v4())))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(directory = %self.0.display(), "cannot remove the temporary directory of a test: {error}");
        }
    }
}

/// The largest allowed offset gap. It is limited because a batch spans at most 2^31 offsets, and each such batch starts
/// a new segment.
const OFFSET_GAP_MAX: Offset = 1 << 40;

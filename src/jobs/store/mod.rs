//! The internal topic `__thalweg_jobs`: one compacted partition, whose records are defined in [`record`].
//!
//! Appends are synced within a second. A caller that depends on a record waits for its sync.

pub(super) mod record;

use std::time::Duration;

use uuid::Uuid;

use self::record::{Change, StoredKey, StoredValue};
use super::id::{JobId, QueueTag};
use super::state::QueueState;
use super::status::JobStatus;
use crate::cap::Cap;
use crate::collections::{HashMap, SortedMap};
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression, Record};
use crate::schedule::read_record;
use crate::sync::{Arc, AtomicU64, OnceLock, Ordering};
use crate::topic::{InternalTopic, JOBS_TOPIC, Partition, PendingWrite, Replay, Topics, replay};
use crate::types::{Durability, Offset, Timestamp};

/// The log of job state of all queues.
#[derive(Debug)]
pub(super) struct JobStore {
    topic: InternalTopic,
    partition: OnceLock<Arc<Partition>>,
    /// The end of the records that were read at the open. An earlier process may have acknowledged them.
    replayed_end: Offset,
    /// Why the log could not be loaded. Any cancellation or pause may be in it.
    load_error: Option<Error>,
    /// The size of the records that have got a tombstone since compaction was last requested.
    deleted_bytes: AtomicU64,
    /// The error of a change that is applied, but is not in the log and will therefore never be known to be durable.
    undecided_error: OnceLock<Error>,
}

/// What the log holds for one queue.
#[derive(Debug)]
pub(super) struct StoredQueue {
    pub(super) state: QueueState,
    /// The encoded recurring jobs, by name.
    pub(super) recurring: SortedMap<String, Vec<u8>>,
}

impl StoredQueue {
    pub(super) fn new(queue: Uuid) -> Self {
        StoredQueue { state: QueueState::new(QueueTag::of(queue)), recurring: SortedMap::new() }
    }
}

/// The approximate size of a batch with one window.
pub(super) const WINDOW_BYTES: u64 = 120;

/// Less than this is not worth a compaction.
const DELETED_BYTES_MIN: Cap<u64> = Cap::new(64 << 10, 256);

/// The result of reading the log.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) queues: HashMap<Uuid, StoredQueue>,
    deleted_bytes: u64,
}

impl Replay for Loaded {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let invalid = |malformed| format!("a record of job state has {malformed}");
        let Some((queue, key)) = StoredKey::decode(record.key().unwrap_or_default()).map_err(invalid)? else {
            return Ok(());
        };
        let value = record.value().map(|value| StoredValue::decode(queue, key, value)).transpose().map_err(invalid)?;
        let stored = self.queues.entry(queue).or_insert_with(|| StoredQueue::new(queue));
        self.deleted_bytes += if value.is_none() { stored.state.stored_size(key) } else { 0 };
        match (key, value) {
            (StoredKey::Recurring(name), Some(StoredValue::Recurring(entry))) => {
                stored.recurring.insert(name.to_owned(), entry.to_vec());
            }
            (StoredKey::Recurring(name), _) => _ = stored.recurring.remove(name),
            change => stored.state.replay(change, record.offset(), record.timestamp()),
        }
        Ok(())
    }
}

/// The maximum number of small changes in one batch.
pub(super) const CHANGES_PER_BATCH: Cap<usize> = Cap::new(1000, 2);

/// The failure of [`JobStore::append`].
pub(super) struct AppendFailure {
    pub(super) error: Error,
    /// The offset at which the next open may find the records after all, because the log has failed during their write.
    pub(super) uncertain_at: Option<Offset>,
}

impl From<Error> for AppendFailure {
    fn from(error: Error) -> Self {
        AppendFailure { error, uncertain_at: None }
    }
}

impl JobStore {
    /// Opens the log and reads it, if it exists. If that fails, the state is empty and the store is not
    /// [loaded](JobStore::check_loaded). A corrupt batch fails it too, because it may hold any cancellation.
    ///
    /// # Errors
    ///
    /// A transient I/O error while a loaded log is read.
    pub(super) fn open(topics: &Arc<Topics>) -> Result<(Self, Loaded)> {
        let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(16 << 20);
        let config = config.delete_retention(Duration::ZERO); // no reader follows the log, so no tombstone needs to wait for one
        let config =
            config.max_message_bytes(2 << 20).durability(Durability::Interval).flush_interval(Duration::from_secs(1));
        let topic = InternalTopic::with_on_demand_partitions(topics, JOBS_TOPIC, 1, config);
        let mut store = JobStore {
            topic,
            partition: OnceLock::new(),
            replayed_end: 0,
            load_error: None,
            deleted_bytes: AtomicU64::new(0),
            undecided_error: OnceLock::new(),
        };
        let mut loaded = Loaded::default();
        let Some(topic) = store.topic.get_if_exists().transpose() else { return Ok((store, loaded)) };
        let partition = topic.and_then(|topic| topic.partition(0).cloned());
        let partition = partition.and_then(|partition| partition.availability().loaded().map(drop).map(|()| partition));
        let read = match partition {
            Ok(partition) => match replay(&partition, &mut 0, &mut loaded) {
                Err(error) if error.is_retriable() => return Err(error),
                replayed => replayed.map(|()| partition),
            },
            Err(error) => Err(error),
        };
        match read {
            Ok(partition) if partition.has_directory() => _ = store.partition.set(partition),
            Ok(_) => {}
            Err(error) => return Ok((JobStore { load_error: Some(error), ..store }, Loaded::default())),
        }
        store.topic.apply_own_config();
        store.count_deleted(loaded.deleted_bytes);
        // After a kill, the log does not know which of its records were synced. They take effect even if this sync fails.
        let _ = store.sync();
        store.replayed_end = store.partition().and_then(|partition| partition.log_end()).unwrap_or(0);
        Ok((store, loaded))
    }

    /// Fails if the log exists, but could not be loaded. That lasts until the next open.
    pub(super) fn check_loaded(&self) -> Result<()> {
        self.load_error.clone().map_or(Ok(()), Err)
    }

    pub(super) fn exists(&self) -> bool {
        self.partition.get().is_some()
    }

    /// Durably creates the log, unless it exists. This can wake tasks, so the caller must not hold a lock.
    pub(super) fn create(&self) -> Result<()> {
        if !self.exists() {
            self.check_loaded()?;
            let _ = self.partition.set(self.topic.partition(0)?);
        }
        Ok(())
    }

    pub(super) fn partition(&self) -> Result<&Arc<Partition>> {
        self.check_loaded()?;
        self.partition.get().ok_or_else(|| Error::storage("the topic __thalweg_jobs could not be created"))
    }

    /// Appends records atomically, and returns the offset of the first. A value of `None` deletes its key. The caller
    /// must wake the partition's waiters after releasing its locks.
    pub(super) fn append(
        &self,
        queue: Uuid,
        records: &[Change<'_>],
        now: Timestamp,
    ) -> std::result::Result<Offset, AppendFailure> {
        let mut batch = BatchBuilder::new();
        for (key, value) in records {
            let value = value.as_ref().map(StoredValue::encode);
            batch.push(now, Some(&key.encode(queue)), value.as_deref(), std::iter::empty());
        }
        let batch = batch.finish(Compression::None, None).map_err(|why| Error::illegal_argument(why.to_string()))?;
        let partition = self.partition()?;
        let log = partition.log()?;
        log.check_not_failed()?;
        let appended = partition.append(batch, Durability::Interval, false).map(|appended| appended.base_offset);
        appended
            .map_err(|error| AppendFailure { error, uncertain_at: log.check_not_failed().err().map(|_| log.log_end()) })
    }

    /// Appends tombstones for any number of keys, like [`append`](JobStore::append) but not atomically.
    pub(super) fn delete(&self, queue: Uuid, keys: &[StoredKey<'_>], now: Timestamp) -> Result<()> {
        self.count_deleted_windows(keys.iter().filter(|key| matches!(key, StoredKey::Window(_))).count());
        keys.chunks(CHANGES_PER_BATCH.get()).try_for_each(|keys| {
            self.append(queue, &keys.iter().map(|key| (*key, None)).collect::<Vec<_>>(), now)
                .map(drop)
                .map_err(|failure| failure.error)
        })
    }

    pub(super) fn count_deleted(&self, bytes: u64) {
        self.deleted_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn count_deleted_windows(&self, count: usize) {
        self.count_deleted(WINDOW_BYTES * count as u64);
    }

    /// Returns the size of the records that have a tombstone, and whose compaction has not been requested.
    pub(super) fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes.load(Ordering::Relaxed)
    }

    /// Requests a compaction once a quarter of the log is deleted. Tombstones are too small to reach the dirty ratio. The caller must
    /// not hold a lock.
    pub(super) fn free_deleted_records(&self) -> Result<()> {
        let deleted = self.deleted_bytes();
        if deleted < DELETED_BYTES_MIN.get() || deleted < self.partition()?.size()? / 4 {
            return Ok(());
        }
        self.request_compaction()
    }

    /// The caller must not hold a lock, unless that defers wakers.
    pub(super) fn request_compaction(&self) -> Result<()> {
        let (partition, deleted) = (self.partition()?, self.deleted_bytes.swap(0, Ordering::Relaxed));
        let requested = partition.log()?.request_compaction();
        partition.wake_all();
        requested.inspect_err(|_| self.count_deleted(deleted))
    }

    /// Returns the write that completes when everything that was appended so far is durable.
    pub(super) fn pending_write(&self) -> Result<PendingWrite> {
        self.end().map(|(partition, end)| PendingWrite::with_durability(partition, end, Durability::Fsync))
    }

    /// Blocks until all appended changes are durable.
    pub(super) fn sync(&self) -> Result<()> {
        self.pending_write()?.wait()
    }

    /// Makes all later waits fail, as after a failed sync, because a change is applied although its append has failed.
    pub(super) fn fail_waits(&self, error: &Error) {
        let _ = self.undecided_error.set(error.clone());
    }

    /// Returns the log, and the offset up to which it must be synced for all applied changes to be durable.
    pub(super) fn end(&self) -> Result<(Arc<Partition>, Offset)> {
        self.undecided_error.get().cloned().map_or(Ok(()), Err)?;
        let partition = self.partition()?;
        Ok((Arc::clone(partition), partition.log_end()?))
    }

    pub(super) fn durable_end(&self) -> Offset {
        self.partition.get().map_or(0, |partition| partition.durable_end_offset().max(self.replayed_end))
    }
}

/// Reads the outcome at `offset` of the store's log. The caller must keep it from being replaced meanwhile.
pub(super) fn read_status(partition: &Partition, queue: Uuid, id: JobId, offset: Offset) -> Result<JobStatus> {
    let decode = |record: &Record<'_>| match StoredValue::decode(queue, StoredKey::Outcome(id), record.value()?) {
        Ok(StoredValue::Outcome(outcome)) => Some(outcome.to_status()),
        _ => None,
    };
    read_record(partition, offset, decode)?.flatten().ok_or_else(|| {
        let reason = format!("the outcome of job {id} is missing");
        Error::new(ErrorKind::CorruptRecord { offset, reason }).in_partition(partition.name())
    })
}

//! The queues of a producer, by topic and partition.

use std::cell::Cell;
use std::collections::HashMap;
use std::time::Duration;

use super::accumulator::{BatchLimits, PartitionQueue};
use super::compression_ratio::CompressionRatio;
use super::lazy_queues::LazyQueues;
use super::producer_core::ProducerCore;
use crate::client::ProducerRecord;
use crate::config::{TopicCompression, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::partitioner::StickyPartitioner;
use crate::record::{BatchBuilder, HEADER_LEN};
use crate::sync::{Arc, RwLock};
use crate::topic::{Topic, is_internal};
use crate::types::{Compression, Timestamp, TimestampType};

/// All partition queues of a producer, by topic name.
#[derive(Debug, Default)]
pub(in crate::producer) struct QueuesByTopic(RwLock<HashMap<Arc<str>, TopicEntry>>);

#[derive(Debug)]
struct TopicEntry {
    topic: Arc<Topic>,
    queues: Arc<TopicPartitionQueues>,
}

/// The partition queues of one topic, and the topic settings that `send` needs. This struct holds no reference to the
/// broker's topic, because a thread-local cache can keep the struct alive after the producer is dropped.
#[derive(Debug)]
pub(in crate::producer) struct TopicPartitionQueues {
    pub(in crate::producer) name: Arc<str>,
    pub(in crate::producer) sticky: StickyPartitioner,
    /// Whether every record needs the complete send path, for a custom partitioner, the store's size limit, or an
    /// immediate write.
    pub(super) needs_all_steps: bool,
    /// Number of partitions.
    partition_count: usize,
    /// The queues of the partitions that have received a record. A queue is created only while the write lock of
    /// `QueuesByTopic` is held, and only in the topic's current `TopicPartitionQueues`. So no queue is missed when
    /// altering the topic replaces this struct with a new one that takes over the queues.
    partition_queues: LazyQueues,
    /// The topic's estimated compression ratio.
    ratio: Arc<CompressionRatio>,
    limits: RecordLimits,
}

/// The limits that a record must meet for a topic.
#[derive(Debug)]
struct RecordLimits {
    /// Maximum size in bytes of a batch with a single record, and the name of the setting that imposes it.
    max_bytes_and_setting_name: (usize, &'static str),
    /// Whether every record needs a key.
    needs_key: bool,
    /// How many milliseconds a timestamp may be in the past and in the future. `None` with `LogAppendTime`.
    timestamp_before_and_after_max_ms: Option<(Timestamp, Timestamp)>,
}

/// The queues of a topic, for one producer and one version of the broker's topic list.
pub(super) struct TopicLookup(Box<(LookupKey, Arc<TopicPartitionQueues>)>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct LookupKey {
    producer: u64,
    topic_list_version: u64,
}

thread_local! {
    /// This thread's last topic lookup, which the next send can use without a lock or a reference count. A send takes
    /// it out while it runs, so a callback that sends from inside another send finds none.
    static LAST_TOPIC_LOOKUP: Cell<Option<TopicLookup>> = const { Cell::new(None) };
}

impl LookupKey {
    #[inline(always)]
    fn current(core: &ProducerCore) -> Self {
        LookupKey { producer: core.number, topic_list_version: core.engine.topics.topic_map_version() }
    }
}

impl TopicLookup {
    #[inline]
    pub(super) fn queues(&self) -> &TopicPartitionQueues {
        &self.0.1
    }

    /// Stores the lookup for this thread's next send, unless the thread is exiting.
    #[inline(always)]
    pub(super) fn keep_for_next_send(self) {
        let _ = LAST_TOPIC_LOOKUP.try_with(|last| last.replace(Some(self)));
    }
}

impl QueuesByTopic {
    /// Takes this thread's last lookup, if that was for topic `name` and is still valid.
    #[inline(always)]
    pub(super) fn last_lookup(&self, core: &ProducerCore, name: &str) -> Option<TopicLookup> {
        let last = LAST_TOPIC_LOOKUP.try_with(Cell::take).ok()??;
        if last.0.0 == LookupKey::current(core) && *last.queues().name == *name {
            return Some(last);
        }
        last.keep_for_next_send();
        None
    }

    /// Returns the queues of topic `name`. Fails with `UnknownTopicOrPartition`, or `InvalidTopic` for an internal topic.
    #[inline]
    pub(super) fn look_up(&self, core: &ProducerCore, name: &str) -> Result<TopicLookup> {
        if let Some(last) = self.last_lookup(core, name) {
            return Ok(last);
        }
        let found = (LookupKey::current(core), self.find(core, name)?);
        let Ok(Some(mut reused)) = LAST_TOPIC_LOOKUP.try_with(Cell::take) else {
            return Ok(TopicLookup(Box::new(found)));
        };
        *reused.0 = found;
        Ok(reused)
    }

    /// Returns the queues of a topic, creating or refreshing its entry if necessary.
    pub(in crate::producer) fn find(&self, core: &ProducerCore, name: &str) -> Result<Arc<TopicPartitionQueues>> {
        if let Some(entry) = self.0.read().get(name).filter(|entry| entry.topic.is_current_snapshot()) {
            return Ok(Arc::clone(&entry.queues));
        }
        self.drop_queues_of_deleted_topics(core);
        if is_internal(name) {
            let reason = "it is an internal topic, which only the broker writes to";
            return Err(Error::new(ErrorKind::InvalidTopic { topic: name.to_owned(), reason }));
        }
        // Look up the topic while holding the write lock, so that an entry built from older topic metadata never
        // replaces a newer entry.
        let mut entries = self.0.write();
        core.check_open()?; // a closed producer must not get new queues
        let topic = core.engine.topics.get(name)?;
        let name = Arc::clone(topic.name());
        let former = entries.get(&name);
        if let Some(entry) = former.filter(|entry| entry.topic.is_current_snapshot()) {
            return Ok(Arc::clone(&entry.queues)); // another thread created it first
        }
        let queues = Arc::new(TopicPartitionQueues::new(core, &topic, former.map(|former| &*former.queues)));
        let former = entries.insert(name, TopicEntry { topic, queues: Arc::clone(&queues) });
        drop(entries);
        if let Some(former) = former.filter(|former| former.topic.is_deleted()) {
            former.close_partition_queues(core);
        }
        Ok(queues)
    }

    /// Creates the queue for a partition's first record. Returns `None` if the partition no longer exists.
    #[cold]
    pub(super) fn create_queue(&self, core: &ProducerCore, topic: &str, number: usize) -> Option<Arc<PartitionQueue>> {
        let entries = self.0.write();
        let TopicEntry { topic, queues } = entries.get(topic)?; // a closed producer has no entries
        let partition = topic.partitions().get(number)?;
        let new_queue = || {
            let limits = batch_limits(core, topic.config());
            PartitionQueue::new(core, &queues.ratio, Arc::clone(partition), limits)
        };
        queues.partition_queues.get_or_create(number, new_queue).cloned()
    }

    /// Removes deleted topics, and fails their unwritten batches.
    pub(super) fn drop_queues_of_deleted_topics(&self, core: &ProducerCore) {
        let is_deleted = |entry: &TopicEntry| !entry.topic.is_current_snapshot() && entry.topic.is_deleted();
        if !self.0.read().values().any(is_deleted) {
            return;
        }
        let deleted: Vec<_> = self.0.write().extract_if(|_, entry| is_deleted(entry)).collect();
        for (_, entry) in &deleted {
            entry.close_partition_queues(core);
        }
    }

    /// Returns the queues of all topics.
    pub(in crate::producer) fn all(&self) -> Vec<Arc<PartitionQueue>> {
        self.0
            .read()
            .values()
            .flat_map(|entry| entry.queues.partition_queues.iter().map(|(_, queue)| Arc::clone(queue)))
            .collect()
    }

    /// Removes all topics, and returns their queues.
    pub(super) fn take_all(&self) -> Vec<Arc<PartitionQueue>> {
        let entries = std::mem::take(&mut *self.0.write());
        entries
            .values()
            .flat_map(|entry| entry.queues.partition_queues.iter().map(|(_, queue)| Arc::clone(queue)))
            .collect()
    }
}

impl TopicEntry {
    /// Retires the queues of a deleted topic, failing their unwritten batches.
    fn close_partition_queues(&self, core: &ProducerCore) {
        let topic = self.topic.name().to_string();
        let error = Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition: None });
        for (_, queue) in self.queues.partition_queues.iter() {
            queue.close_and_fail_unwritten_batches(core, &error);
        }
    }
}

impl TopicPartitionQueues {
    /// Creates the producer's entry for `topic`. `former` is the entry from before the topic was altered, if any. The
    /// new entry takes over its queues, with their batches, for the partitions that both have.
    fn new(core: &ProducerCore, topic: &Topic, former: Option<&TopicPartitionQueues>) -> Self {
        let limits = batch_limits(core, topic.config());
        let ratio = former.map_or_else(|| Arc::new(CompressionRatio::new()), |former| Arc::clone(&former.ratio));
        let partition_queues = LazyQueues::new(topic.partitions().len());
        for (number, queue) in former.iter().flat_map(|former| former.partition_queues.iter()) {
            if topic.partitions().get(number).is_some_and(|partition| queue.appends_to(partition)) {
                queue.set_limits(limits);
                partition_queues.get_or_create(number, || Arc::clone(queue));
            }
        }
        TopicPartitionQueues {
            name: Arc::clone(topic.name()),
            sticky: StickyPartitioner::new(limits.size),
            needs_all_steps: core.config.get_partitioner().is_some()
                || core.engine.topics.disk_usage().limit_bytes().is_some()
                || limits.linger.is_zero(),
            partition_count: topic.partitions().len(),
            partition_queues,
            limits: RecordLimits::new(core, topic.config()),
            ratio,
        }
    }

    /// Returns the queue of a partition, if the partition has received a record.
    #[inline]
    pub(in crate::producer) fn queue(&self, number: usize) -> Option<&Arc<PartitionQueue>> {
        self.partition_queues.get(number)
    }

    /// Returns the number of bytes in a partition's closed, unwritten batches.
    pub(super) fn queued_bytes(&self, number: usize) -> u64 {
        self.queue(number).map_or(0, |queue| queue.queued_bytes())
    }

    /// Returns the number of partitions.
    #[inline]
    pub(in crate::producer) fn partition_count(&self) -> i32 {
        i32::try_from(self.partition_count).unwrap_or(i32::MAX) // bounded by MAX_PARTITIONS
    }

    /// Returns whether every record needs a key.
    pub(super) fn needs_key(&self) -> bool {
        self.limits.needs_key
    }

    /// Returns whether `record` is valid if it fits into a batch of [`batch_size_max`](Self::batch_size_max) bytes, and
    /// gets the current time as its timestamp.
    #[inline(always)]
    pub(in crate::producer) fn needs_only_size_check(&self, record: &ProducerRecord<'_>) -> bool {
        record.timestamp.is_none() && (!self.limits.needs_key || record.key.is_some())
    }

    /// Validates a record against the topic's limits, and returns an upper bound on its size as a batch of one. Records
    /// are validated individually, so that an invalid record does not fail a whole batch.
    #[inline(always)]
    pub(in crate::producer) fn validate_record_and_estimate_size(
        &self,
        record: &ProducerRecord<'_>,
        timestamp: Timestamp,
        now: Timestamp,
    ) -> Result<usize> {
        let limits = &self.limits;
        if limits.needs_key && record.key.is_none() {
            return Err(self.rejection(ErrorKind::InvalidRecord { reason: "a compacted topic needs a key" }, ""));
        }
        if let Some((before, after)) = limits.timestamp_before_and_after_max_ms
            && timestamp != now
        {
            check_timestamp(timestamp, now, before, after).map_err(|kind| self.rejection(kind, ""))?;
        }
        let size_max = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers());
        if size_max > limits.max_bytes_and_setting_name.0 {
            self.check_exact_size(record, timestamp)?;
        }
        Ok(size_max)
    }

    #[cold]
    fn check_exact_size(&self, record: &ProducerRecord<'_>, timestamp: Timestamp) -> Result<()> {
        let size = BatchBuilder::single_record_batch_size(timestamp, record.key, record.value, record.get_headers());
        if size <= self.batch_size_max() { Ok(()) } else { Err(self.too_large_error(size)) }
    }

    /// Returns the size in bytes of the largest batch that may be sent, before compression.
    #[inline]
    pub(in crate::producer) fn batch_size_max(&self) -> usize {
        self.limits.max_bytes_and_setting_name.0
    }

    /// Returns the error for a batch of `size` bytes that exceeds [`batch_size_max`](Self::batch_size_max).
    #[cold]
    pub(in crate::producer) fn too_large_error(&self, size: usize) -> Error {
        let (limit, setting) = self.limits.max_bytes_and_setting_name;
        self.rejection(ErrorKind::RecordTooLarge { size, limit }, setting)
    }

    /// Builds the error for a rejected record. It names the topic and the violated setting, because no partition has
    /// been chosen yet.
    #[cold]
    fn rejection(&self, kind: ErrorKind, setting: &str) -> Error {
        let by = if setting.is_empty() { "" } else { ", limited by " };
        Error::new(kind).caused_by(Error::illegal_argument(format!("rejected for topic {}{by}{setting}", self.name)))
    }
}

impl RecordLimits {
    fn new(core: &ProducerCore, topic: &TopicConfig) -> Self {
        let store_max = core.engine.topics.disk_usage().limit_bytes().and_then(|limit| usize::try_from(limit).ok());
        let millis = |limit: Duration| Timestamp::try_from(limit.as_millis()).unwrap_or(Timestamp::MAX);
        let timestamps = (topic.get_message_timestamp_type() == TimestampType::CreateTime).then(|| {
            (millis(topic.get_message_timestamp_before_max()), millis(topic.get_message_timestamp_after_max()))
        });
        // With compression, an oversized record may still fit, so the log checks the size instead.
        let is_compressed = batch_limits(core, topic).compression != Compression::None;
        let batch_max = (!is_compressed).then(|| (batch_size_max(topic), "max.message.bytes or segment.bytes"));
        let limits = [(core.config.get_max_request_size(), "max.request.size"), (core.memory.limit(), "buffer.memory")];
        let store_max = store_max.map(|limit| (limit, "store.max.bytes"));
        let limits = batch_max.into_iter().chain(limits).chain(store_max);
        RecordLimits {
            max_bytes_and_setting_name: limits.min_by_key(|(limit, _)| *limit).unwrap_or((HEADER_LEN, "")),
            needs_key: topic.get_cleanup_policy().compacts(),
            timestamp_before_and_after_max_ms: timestamps,
        }
    }
}

/// Returns the batch settings for a topic, combining the producer's and the topic's configuration.
pub(in crate::producer) fn batch_limits(core: &ProducerCore, topic: &TopicConfig) -> BatchLimits {
    let config = &core.config;
    let compression = topic.get_compression_type().codec_to_store(config.get_compression_type());
    let level = match topic.get_compression_type() {
        TopicCompression::Producer => config.get_compression_level(compression),
        TopicCompression::Codec(codec) => topic.get_compression_level(codec),
    };
    BatchLimits {
        size: config.get_batch_size().min(batch_size_max(topic)).min(core.memory.limit()),
        linger: config.get_linger(),
        compression,
        level,
        acks: config.get_acks(),
        durability: topic.get_durability(),
        is_job_queue: topic.is_job_queue(),
    }
}

/// Returns the size in bytes of the largest batch that the topic's logs accept.
#[inline]
fn batch_size_max(topic: &TopicConfig) -> usize {
    topic.get_max_message_bytes().min(usize::try_from(topic.get_segment_bytes()).unwrap_or(usize::MAX))
}

fn check_timestamp(
    timestamp: Timestamp,
    now: Timestamp,
    before: Timestamp,
    after: Timestamp,
) -> std::result::Result<(), ErrorKind> {
    let reason = if now.saturating_sub(timestamp) > before {
        "the timestamp is older than message.timestamp.before.max.ms allows"
    } else if timestamp.saturating_sub(now) > after {
        "the timestamp is further in the future than message.timestamp.after.max.ms allows"
    } else {
        return Ok(());
    };
    Err(ErrorKind::InvalidTimestamp { timestamp, reason })
}

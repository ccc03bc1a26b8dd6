//! The queues of a producer, by topic and partition.

use std::cell::Cell;

use super::accumulator::{BatchLimits, PartitionQueue};
use super::compression_ratio::CompressionRatio;
use super::lazy_queues::LazyQueues;
use super::producer_core::ProducerCore;
use crate::collections::{HashMap, ShortVec};
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::producer::partitioner::StickyPartitioner;
use crate::producer::record_limits::{RecordLimits, batch_size_max, stored_compression};
use crate::sync::{Arc, RwLock, Weak};
use crate::topic::{Topic, is_internal};
use crate::types::Compression;

/// All partition queues of a producer, by topic name.
#[derive(Debug, Default)]
pub(in crate::producer) struct QueuesByTopic(RwLock<Entries>);

#[derive(Debug, Default)]
struct Entries {
    topics: HashMap<Arc<str>, TopicEntry>,
    /// The queues of deleted topics. A flush must still wait for their batches and callbacks, which keep them alive.
    retired: Vec<Weak<PartitionQueue>>,
    /// The queues of a closed producer. A close inside a callback does not sync their records, so a flush must.
    closed: Vec<Arc<PartitionQueue>>,
}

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
    pub(in crate::producer) limits: RecordLimits,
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
        if last.0.0 == LookupKey::current(core) && is_same_name(last.queues().name.as_bytes(), name.as_bytes()) {
            return Some(last);
        }
        last.keep_for_next_send();
        None
    }

    /// Returns the queues of topic `name`. Fails with `UnknownTopicOrPartition`, or `InvalidTopic` for an internal topic.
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
        if let Some(entry) = self.0.read().topics.get(name).filter(|entry| entry.topic.is_current_snapshot()) {
            return Ok(Arc::clone(&entry.queues));
        }
        self.drop_queues_of_deleted_topics(core);
        if is_internal(name) {
            let reason = "it is an internal topic, which only the broker writes to";
            return Err(Error::invalid_topic(name, reason));
        }
        // Look up the topic while holding the write lock, so that an entry built from older topic metadata never
        // replaces a newer entry.
        let mut entries = self.0.write();
        core.check_open()?; // a closed producer must not get new queues
        let topic = core.engine.topics.get(name)?;
        let name = Arc::clone(topic.name());
        let former = entries.topics.get(&name);
        if let Some(entry) = former.filter(|entry| entry.topic.is_current_snapshot()) {
            return Ok(Arc::clone(&entry.queues)); // another thread created it first
        }
        let queues = Arc::new(TopicPartitionQueues::new(core, &topic, former.map(|former| &*former.queues)));
        let former = entries.topics.insert(name, TopicEntry { topic, queues: Arc::clone(&queues) });
        let is_recreated = former.as_ref().is_some_and(|former| former.topic.is_deleted());
        if is_recreated {
            entries.retire(former.as_slice());
        }
        drop(entries);
        if let Some(former) = former.filter(|_| is_recreated) {
            former.close_partition_queues(core);
        }
        Ok(queues)
    }

    /// Creates the queue for a partition's first record. Returns `None` if the partition no longer exists.
    #[cold]
    pub(super) fn create_queue(&self, core: &ProducerCore, topic: &str, number: usize) -> Option<Arc<PartitionQueue>> {
        let entries = self.0.write();
        let TopicEntry { topic, queues } = entries.topics.get(topic)?; // a closed producer has no entries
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
        if !self.0.read().topics.values().any(is_deleted) {
            return;
        }
        let mut entries = self.0.write();
        let deleted: Vec<_> = entries.topics.extract_if(|_, entry| is_deleted(entry)).map(|(_, entry)| entry).collect();
        entries.retire(&deleted);
        drop(entries);
        for entry in &deleted {
            entry.close_partition_queues(core);
        }
    }

    /// Returns the queues of all topics, including deleted topics whose queues are still in use.
    pub(in crate::producer) fn all(&self) -> ShortVec<Arc<PartitionQueue>> {
        let entries = self.0.read();
        let current = entries.topics.values().flat_map(TopicEntry::partition_queues).chain(&entries.closed).cloned();
        current.chain(entries.retired.iter().filter_map(Weak::upgrade)).collect()
    }

    /// Removes all topics, and returns their queues. [`all`](QueuesByTopic::all) still includes those.
    pub(super) fn take_all(&self) -> Vec<Arc<PartitionQueue>> {
        let mut entries = self.0.write();
        let topics = std::mem::take(&mut entries.topics);
        let queues: Vec<_> = topics.values().flat_map(TopicEntry::partition_queues).cloned().collect();
        entries.closed.extend_from_slice(&queues);
        drop(entries);
        queues
    }
}

impl Entries {
    /// Lists the queues of `deleted` topics as retired, and forgets the retired queues that have been dropped.
    fn retire(&mut self, deleted: &[TopicEntry]) {
        self.retired.retain(|queue| queue.strong_count() > 0);
        self.retired.extend(deleted.iter().flat_map(TopicEntry::partition_queues).map(Arc::downgrade));
    }
}

impl TopicEntry {
    fn partition_queues(&self) -> impl Iterator<Item = &Arc<PartitionQueue>> {
        self.queues.partition_queues.iter().map(|(_, queue)| queue)
    }

    /// Retires the queues of a deleted topic, failing their unwritten batches.
    fn close_partition_queues(&self, core: &ProducerCore) {
        let error = Error::unknown_topic(self.topic.name());
        for queue in self.partition_queues() {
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
        let store_max = core.engine.topics.disk_usage().limit_bytes().and_then(|limit| usize::try_from(limit).ok());
        let memory_and_store_limits =
            [(core.memory.limit(), "buffer.memory"), (store_max.unwrap_or(usize::MAX), "store.max.bytes")];
        TopicPartitionQueues {
            name: Arc::clone(topic.name()),
            sticky: StickyPartitioner::new(limits.size),
            needs_all_steps: core.config.get_partitioner().is_some()
                || core.engine.topics.disk_usage().limit_bytes().is_some()
                || limits.linger.is_zero() && !limits.are_all_batches_prompt(),
            partition_count: topic.partitions().len(),
            partition_queues,
            limits: RecordLimits::new(topic.name(), topic.config(), &core.config, memory_and_store_limits),
            ratio,
        }
    }

    /// Returns the queue of a partition, if the partition has received a record.
    pub(in crate::producer) fn queue(&self, number: usize) -> Option<&Arc<PartitionQueue>> {
        self.partition_queues.get(number)
    }

    /// Returns the number of bytes in a partition's closed, unwritten batches.
    pub(super) fn queued_bytes(&self, number: usize) -> u64 {
        self.queue(number).map_or(0, |queue| queue.queued_bytes())
    }

    /// Returns the number of partitions.
    pub(in crate::producer) fn partition_count(&self) -> i32 {
        i32::try_from(self.partition_count).unwrap_or(i32::MAX) // bounded by MAX_PARTITIONS
    }
}

/// Returns the batch settings for a topic, combining the producer's and the topic's configuration.
pub(in crate::producer) fn batch_limits(core: &ProducerCore, topic: &TopicConfig) -> BatchLimits {
    let config = &core.config;
    let (compression, level) = stored_compression(config, topic);
    // Small batches compress badly, and the commit of a transaction syncs all its records at once.
    let gains_from_linger = compression != Compression::None || core.transactional.is_some();
    BatchLimits {
        size: config.get_batch_size().min(batch_size_max(topic)).min(core.memory.limit()),
        linger: config.get_linger(),
        leaves_with_next_sync: core.engine.topics.flusher().has_prompt_syncs()
            && (config.get_linger().is_zero() || config.has_default_linger() && !gains_from_linger),
        compression,
        level,
        acks: config.get_acks(),
        durability: topic.get_durability(),
        is_job_queue: topic.is_job_queue(),
        uses_log_append_time: topic.has_log_append_time(),
    }
}

/// Compares two topic names. For most of them, calling `memcmp` would take longer than the comparison.
#[inline(always)]
fn is_same_name(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && match a.len() {
            4..8 => a.first_chunk::<4>() == b.first_chunk() && a.last_chunk::<4>() == b.last_chunk(),
            8..=16 => a.first_chunk::<8>() == b.first_chunk() && a.last_chunk::<8>() == b.last_chunk(),
            _ => a == b,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_in_any_byte_or_in_length_are_not_the_same() {
        for len in 0..20 {
            let name = vec![b'a'; len];
            assert!(is_same_name(&name, &name) && !is_same_name(&name, &vec![b'a'; len + 1]));
            for position in 0..len {
                let mut other = name.clone();
                other[position] = b'b';
                assert!(!is_same_name(&name, &other), "byte {position} of {len}");
            }
        }
    }
}

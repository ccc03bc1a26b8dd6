//! Inbound mirroring, which copies a cluster's topics into the data directory.
//!
//! Batches are appended atomically, and the last record of each batch has a header with the next offset to read on the
//! cluster. Whatever prefix of the log survives a crash or a power cut therefore determines where to resume. In case
//! retention deletes that record, the same offset is also stored as the metadata of a commit in the mirror's local
//! group.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::backlog::MIRROR_PREFIX;
use super::config::MirrorConfig;
use super::letters_from_cluster::LetterSource;
use crate::broker::Engine;
use crate::client_types::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::collections::SharedSort;
use crate::config::{Acks, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{ClusterAdmin, REQUEST_TIMEOUT, STALE_METADATA_TIMEOUT};
use crate::kafka::corruption::is_unreadable_batch_error;
use crate::kafka::failure::{ClusterFailure, ClusterResult};
use crate::kafka::headers::copy_record;
use crate::kafka::threads::retry_until;
use crate::kafka::topic_fit::{SHORTFALL_REMEDY, TopicLimits, describe_shortfall};
use crate::kafka::{Cluster, ClusterConfig};
use crate::log::Records;
use crate::queue::QueueTopics;
use crate::record::{BatchBuilder, Compression, Record};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Miss, Partition, Topic, none_if_unknown};
use crate::types::{ConsumedRecord, Durability, MissCause, Offset, Timestamp, TopicPartition};

/// The record header that holds the next offset to read on the cluster.
pub(super) const RESUME_OFFSET_HEADER: &str = "thalweg.mirror.next";

/// Size in bytes at which buffered records are appended as a batch.
const TARGET_BATCH_BYTES: usize = 512 << 10;

/// Maximum time for which records are buffered while the cluster keeps sending more.
const LINGER: Duration = Duration::from_millis(200);

/// A session that copies topics from a cluster.
pub(super) struct InboundSession<'a> {
    engine: &'a Engine,
    /// The matching queues of a migration. Their topics are not copied.
    pub(super) queues: Vec<String>,
    /// The queues whose open dead letters a migration moves. Their dead-letter topics are not copied either.
    pub(super) letter_sources: Vec<LetterSource>,
    config: &'a MirrorConfig,
    /// The local group in which the mirror commits its checkpoints.
    group: String,
    pub(super) cluster: ClusterAdmin,
    copies: HashMap<TopicPartition, PartitionCopy>,
    /// Offsets that were deleted on the cluster before they were copied.
    pub(super) offsets_deleted_before_copy: u64,
    /// The warnings about settings that the mirror has yet to log.
    pub(super) warnings: Vec<String>,
}

/// The local copy of one cluster partition.
struct PartitionCopy {
    partition: Arc<Partition>,
    /// The cluster offset after the last record that was appended locally.
    next_cluster_offset: Offset,
    /// Records that have been received but not appended yet.
    buffered: Vec<ConsumedRecord>,
    buffered_bytes: usize,
    /// The partition's end offset on the cluster, as last measured.
    cluster_end_offset: Offset,
    /// The timestamp of the last record received since the partition's end offset was last fetched from the cluster.
    last_received_timestamp: Option<Timestamp>,
    /// Whether `next_cluster_offset` has changed since it was last committed to the mirror's local group.
    needs_checkpoint: bool,
    /// The error for an unreadable batch at `next_cluster_offset`, or for a record there that the local topic rejects.
    /// The partition is not read while this is set.
    blocking_error: Option<Error>,
}

impl<'a> InboundSession<'a> {
    pub(super) fn open(engine: &'a Engine, config: &'a MirrorConfig, id: &str) -> ClusterResult<Self> {
        let (cluster, group) = (ClusterAdmin::connect(&config.properties)?, format!("{MIRROR_PREFIX}{id}"));
        Ok(InboundSession {
            engine,
            config,
            group,
            cluster,
            copies: HashMap::new(),
            queues: Vec::new(),
            letter_sources: Vec::new(),
            offsets_deleted_before_copy: 0,
            warnings: Vec::new(),
        })
    }

    /// Starts copying new topics and partitions that match the pattern. Returns whether there were any.
    pub(super) fn refresh_topics(&mut self) -> ClusterResult<bool> {
        let pattern = self.config.pattern()?;
        let found: HashMap<_, _> = self.cluster.topics()?.into_iter().collect();
        // If a copied partition has disappeared from the cluster, fail so that the session restarts. If the topic is
        // recreated, the new session compares its records with the local copy.
        let is_gone = |name: &&TopicPartition| found.get(name.topic()).is_none_or(|count| *count <= name.partition());
        if let Some(gone) = self.copies.keys().find(is_gone) {
            return Err(ClusterFailure::transient(format!("{gone} no longer exists on the cluster")));
        }
        if self.config.moves_queues {
            self.find_queues(&found)?;
        }
        let mut has_new = false;
        for (name, &count) in &found {
            let name = name.as_str();
            let is_known = |number| self.copies.contains_key(&TopicPartition::new(name, number));
            if is_internal(name) || !pattern.matches(name) || (0..count).all(is_known) {
                continue;
            }
            if self.queues.iter().any(|queue| queue == name) || self.letter_sources.iter().any(|it| it.topic == name) {
                continue;
            }
            let local = self.local_topic(name, &self.config.target_topic(name), count)?;
            // A source whose settings are unknown is taken to keep everything, which can only add warnings.
            let settings = self.cluster.describe_topic_configs(&[name])?;
            let source_limits = settings.get(name).and_then(TopicLimits::parse).unwrap_or_default();
            let (target, source) =
                (format!("the local topic {}", local.name()), format!("topic {name} on the cluster"));
            let warning = |conflict| format!("{}; {SHORTFALL_REMEDY}", describe_shortfall(&target, &source, conflict));
            self.warnings.extend(TopicLimits::in_effect(local.config()).shortfalls(&source_limits).map(warning));
            for partition in local.partitions().iter().take(count as usize) {
                let remote = TopicPartition::new(name, partition.name().partition());
                if !self.copies.contains_key(&remote) {
                    let next = self.resume_offset(&remote, partition)?;
                    let partition = Arc::clone(partition);
                    let copy = PartitionCopy {
                        partition,
                        next_cluster_offset: next,
                        buffered: Vec::new(),
                        buffered_bytes: 0,
                        cluster_end_offset: next,
                        last_received_timestamp: None,
                        needs_checkpoint: true,
                        blocking_error: None,
                    };
                    self.copies.insert(remote, copy);
                    has_new = true;
                }
            }
        }
        Ok(has_new)
    }

    /// Finds the queues among the cluster's `topics` whose jobs or dead letters a migration moves.
    fn find_queues(&mut self, topics: &HashMap<String, i32>) -> ClusterResult<()> {
        let pattern = self.config.pattern()?;
        self.queues.clear();
        self.letter_sources.clear();
        let mut cluster = None;
        for name in topics.keys().filter(|name| !is_internal(name)) {
            let is_queue_migrated = pattern.matches(name) && self.is_queue(name, topics)?;
            if is_queue_migrated {
                self.queues.push(name.clone());
            }
            let mut topic = format!("dlq.{name}");
            let has_state = topics.contains_key(&*QueueTopics::of(name).state);
            let may_want_letters = has_state && pattern.matches(&topic);
            if !is_queue_migrated && !may_want_letters {
                continue;
            }
            if has_state {
                let cluster = match &cluster {
                    Some(cluster) => cluster,
                    None => cluster.insert(Cluster::connect(ClusterConfig(self.config.properties.clone()))?),
                };
                topic = cluster.queue_named(name).dead_letter_topic()?;
            }
            let is_requested = pattern.matches(&topic) && topics.contains_key(&topic);
            if is_queue_migrated || is_requested {
                self.letter_sources.push(LetterSource { queue: name.clone(), topic, is_queue_migrated, is_requested });
            }
        }
        Ok(())
    }

    /// Returns whether `name` is a queue among the cluster's `topics`.
    fn is_queue(&self, name: &str, topics: &HashMap<String, i32>) -> ClusterResult<bool> {
        // A queue of release `58814e4d` has no retry topic. Its migration fails until it is upgraded.
        Ok(topics.contains_key(&*QueueTopics::of(name).retry)
            || topics.contains_key(&format!("dlq.{name}")) && self.cluster.share_lock_duration(name)?.is_some())
    }

    /// Returns the local copy of a topic, creating the topic or missing partitions if necessary.
    fn local_topic(&self, name: &str, target: &str, partition_count: i32) -> ClusterResult<Arc<Topic>> {
        let topics = &self.engine.topics;
        let mut topic = match none_if_unknown(topics.get(target)).map_err(ClusterFailure::Permanent)? {
            Some(topic) => topic,
            None => {
                let created = topics
                    .create(target, partition_count, self.config_for_local_copy(name)?)
                    .map_err(ClusterFailure::Permanent)?;
                self.engine.coordinator.commit_start_offsets_for_new_partitions(&created);
                created
            }
        };
        if topic.partition_count() < partition_count {
            topic = topics.create_partitions(target, partition_count).map_err(ClusterFailure::Permanent)?;
        }
        Ok(topic)
    }

    /// Returns the configuration for a new copy. It accepts any batch size and future timestamps, because the cluster
    /// has already validated the records.
    fn config_for_local_copy(&self, name: &str) -> Result<TopicConfig> {
        let known = self.cluster.describe_topic_config_with_retry(name)?;
        let mut settings =
            vec![("message.timestamp.after.max.ms", i64::MAX.to_string()), ("max.message.bytes", i32::MAX.to_string())];
        for key in ["cleanup.policy", "retention.ms", "retention.bytes"] {
            // Kafka takes every negative limit as no limit, but a local topic accepts only -1.
            let normalize = |value: &String| if value.starts_with('-') { "-1".to_owned() } else { value.clone() };
            settings.extend(known.get(key).map(|value| (key, normalize(value))));
        }
        let settings = settings.iter().map(|(key, value)| (*key, value.as_str()));
        TopicConfig::from_properties(settings)
    }

    /// Returns the cluster offset at which to resume copying, after checking that the cluster still has the records
    /// that were copied.
    fn resume_offset(&mut self, remote: &TopicPartition, partition: &Arc<Partition>) -> ClusterResult<Offset> {
        let (Some(known), last) = self.stored_resume_offset(partition).map_err(ClusterFailure::Permanent)? else {
            return Ok(self.cluster.watermarks(remote)?.0);
        };
        let (start, end) = retry_until(
            STALE_METADATA_TIMEOUT, // a new leader may briefly report an older end offset
            |_| self.cluster.watermarks(remote),
            |ends| !ends.as_ref().is_ok_and(|(_, end)| *end < known),
        )?;
        // A record that compaction has removed on either side counts as a match.
        let is_same = match last.as_ref().and_then(|records| records.iter().next()) {
            Some(last) if start < known && known <= end => self.cluster.record_matches(remote, known - 1, &last)?,
            _ => None,
        };
        if end < known || is_same == Some(false) {
            let text = "the cluster's records differ from those that were copied; the topic may have been deleted and \
             recreated. Delete the local copy, or give it another name";
            return Err(ClusterFailure::Permanent(Error::illegal_state(text).in_partition(partition.name())));
        }
        self.offsets_deleted_before_copy += (start - known).max(0).unsigned_abs();
        partition.miss_reporter().report(Miss::new(remote, None, known..start, MissCause::DeletedOnCluster));
        Ok(known.max(start))
    }

    /// Returns the resume offset stored in the directory (`None` for a new copy), and the last copied record if it
    /// still exists.
    fn stored_resume_offset(&self, partition: &Arc<Partition>) -> Result<(Option<Offset>, Option<Records>)> {
        self.engine.coordinator.check_group_loaded(&self.group)?;
        let end = partition.availability().loaded()?.log_end();
        partition.sync_to(end)?; // the last batch of a failed session may not be visible yet
        let name = partition.name();
        let committed = self.engine.coordinator.describe(&self.group).ok().and_then(|group| {
            let known = group.offsets.into_iter().find(|offset| offset.partition == *name)?.committed?;
            (known.offset() == end).then(|| known.metadata().parse::<Offset>().ok())?
        });
        if end == 0 {
            return Ok((committed, None));
        }
        let last = partition.fetch(end - 1, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)).ok();
        let last = last.filter(|records| records.len() == 1);
        let header = last.as_ref().and_then(|records| resume_offset_of(&records.iter().next()?));
        if header.is_some() {
            return Ok((header.max(committed), last)); // the committed offset skips gaps already counted as lost
        }
        let text = "the local topic has records that the mirror did not write: mirror into a topic with another name, \
             or delete the local topic";
        committed
            .map(|resume_offset| (Some(resume_offset), None))
            .ok_or_else(|| Error::illegal_state(text).in_partition(name))
    }

    /// Assigns the partitions of `topic`, or of all topics, that are not blocked, each at its resume offset. Returns their numbers.
    fn assign(&self, topic: Option<&str>) -> Result<HashSet<i32>> {
        let failed = |error: KafkaError| self.cluster.classify_error("assign partitions", &error);
        let (mut all, mut numbers) = (TopicPartitionList::new(), HashSet::new());
        for (name, copy) in &self.copies {
            if copy.blocking_error.is_none() && topic.is_none_or(|topic| topic == name.topic()) {
                let next = KafkaOffset::Offset(copy.next_cluster_offset);
                all.add_partition_offset(name.topic(), name.partition(), next).map_err(failed)?;
                numbers.insert(name.partition());
            }
        }
        self.cluster.consumer.assign(&all).map_err(failed)?;
        Ok(numbers)
    }

    /// Fetches the end offsets. Returns the number of offsets left to copy, and the earliest timestamp among the last
    /// records received from partitions that have a backlog.
    pub(super) fn uncopied_count_and_oldest_timestamp(&mut self) -> ClusterResult<(u64, Option<Timestamp>)> {
        if self.copies.is_empty() {
            return Ok((0, None));
        }
        let (cluster, mut all) = (&self.cluster, TopicPartitionList::new());
        let failed = |error: KafkaError| cluster.classify_error("fetch the end offsets", &error);
        for name in self.copies.keys() {
            all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::End).map_err(failed)?;
        }
        let ends = cluster.consumer.offsets_for_times(all, REQUEST_TIMEOUT).map_err(failed)?.to_topic_map();
        let positions = cluster.consumer.position().map_err(failed)?.to_topic_map(); // unlike `next`, these skip transaction markers
        let (mut count, mut oldest) = (0, None);
        for (name, copy) in &mut self.copies {
            let key = (name.topic().to_owned(), name.partition());
            let offset = |list: &HashMap<_, KafkaOffset>| {
                list.get(&key).and_then(|index| index.to_raw()).filter(|index| 0 <= *index)
            };
            copy.cluster_end_offset = offset(&ends).unwrap_or(Offset::MAX);
            let position = offset(&positions).unwrap_or(0).max(copy.next_cluster_offset);
            let left = offset(&ends).map_or(0, |end| (end - position).max(0).unsigned_abs());
            count += left;
            oldest = oldest.into_iter().chain(copy.last_received_timestamp.take().filter(|_| 0 < left)).min();
        }
        Ok((count, oldest))
    }

    /// Copies all topics up to the end offsets that were last fetched from the cluster. Topics are copied one at a
    /// time, because an end-of-partition event does not say which topic it belongs to.
    ///
    /// `on_progress` receives the number of records appended, and returns whether to continue. This method returns
    /// `false` if `on_progress` stopped the copy.
    pub(super) fn copy_to_end(&mut self, on_progress: impl Fn(u64) -> bool) -> ClusterResult<bool> {
        let mut topics: Vec<_> = self.copies.keys().map(|name| name.topic().to_owned()).collect();
        topics.shared_sort();
        topics.dedup();
        for topic in topics {
            let mut open_partitions = self.assign(Some(&topic))?;
            while !open_partitions.is_empty() {
                let (end, count) = match self.poll_record(REQUEST_TIMEOUT)? {
                    InboundPollOutcome::Nothing => {
                        return Err(ClusterFailure::transient("timed out while reading a topic"));
                    }
                    InboundPollOutcome::Progress(end, stored) => (end, stored),
                    InboundPollOutcome::Unreadable => {
                        let stored = self.block_partitions_with_unreadable_batch(|name| name.topic() == topic)?;
                        open_partitions = self.assign(Some(&topic))?;
                        (None, stored)
                    }
                    InboundPollOutcome::Blocked => {
                        let stored = self.append_all_buffered()?;
                        self.cluster.unassign()?;
                        open_partitions = self.assign(Some(&topic))?;
                        (None, stored)
                    }
                };
                if let Some(end) = end {
                    open_partitions.remove(&end);
                }
                if !on_progress(count) {
                    return Ok(false);
                }
            }
            on_progress(self.append_all_buffered()?);
            self.cluster.unassign()?;
        }
        Ok(true)
    }

    /// Handles an unreadable batch from the cluster. Appends the records received before that batch, and then stops
    /// copying each partition selected by `is_candidate` whose next batch is unreadable. Returns the number of appended
    /// records. The consumer is left with no assigned partitions.
    fn block_partitions_with_unreadable_batch(
        &mut self,
        is_candidate: impl Fn(&TopicPartition) -> bool,
    ) -> ClusterResult<u64> {
        let stored = self.append_all_buffered()?;
        self.cluster.unassign()?;
        let mut is_found = false;
        for (name, copy) in
            self.copies.iter_mut().filter(|(name, copy)| copy.blocking_error.is_none() && is_candidate(name))
        {
            copy.blocking_error = self.cluster.check_readable(name, copy.next_cluster_offset)?;
            is_found |= copy.blocking_error.is_some();
        }
        if is_found { Ok(stored) } else { Err(ClusterFailure::transient("a batch was corrupted in transit")) }
    }

    /// Resumes copying the blocked partitions whose next batch is readable. Returns whether
    /// any partition was stopped before the call. If so, the consumer is left with no assigned partitions.
    pub(super) fn retry_blocked_partitions(&mut self) -> ClusterResult<bool> {
        let Some(error) = self.blocking_error() else { return Ok(false) };
        tracing::warn!("the mirror is retrying a blocked partition: {error}");
        self.cluster.unassign()?;
        for (name, copy) in self.copies.iter_mut().filter(|(_, copy)| copy.blocking_error.is_some()) {
            copy.blocking_error = self.cluster.check_readable(name, copy.next_cluster_offset)?;
        }
        Ok(true)
    }

    /// Returns the error of the first blocked partition.
    pub(super) fn blocking_error(&self) -> Option<Error> {
        self.copies
            .values()
            .filter_map(|copy| copy.blocking_error.as_ref())
            .min_by_key(|error| error.partition())
            .cloned()
    }

    /// Assigns all readable partitions, in preparation for [`copy_until_linger_or_idle`](InboundSession::copy_until_linger_or_idle).
    pub(super) fn assign_all(&mut self) -> ClusterResult<()> {
        self.append_all_buffered()?;
        self.cluster.unassign()?;
        self.assign(None)?;
        Ok(())
    }

    /// Copies records for up to `LINGER`, or until none arrives within `wait`. Returns the number of appended records.
    pub(super) fn copy_until_linger_or_idle(&mut self, wait: Duration) -> ClusterResult<u64> {
        let (mut stored, until) = (0, SystemClock.instant() + LINGER);
        while SystemClock.instant() < until {
            match self.poll_record(wait)? {
                InboundPollOutcome::Nothing => break,
                InboundPollOutcome::Progress(_, count) => stored += count,
                InboundPollOutcome::Unreadable => {
                    stored += self.block_partitions_with_unreadable_batch(|_| true)?;
                    self.assign_all()?;
                }
                InboundPollOutcome::Blocked => {
                    stored += self.append_all_buffered()?;
                    self.assign_all()?;
                }
            }
        }
        Ok(stored + self.append_all_buffered()?)
    }

    fn poll_record(&mut self, wait: Duration) -> ClusterResult<InboundPollOutcome> {
        let message = match self.cluster.poll(wait) {
            None => return Ok(InboundPollOutcome::Nothing),
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                return Ok(InboundPollOutcome::Progress(Some(partition), 0));
            }
            Some(Err(error)) if is_unreadable_batch_error(&error) => return Ok(InboundPollOutcome::Unreadable),
            Some(message) => message.map_err(|error| self.cluster.classify_error("read", &error))?,
        };
        let name = TopicPartition::new(message.topic(), message.partition());
        let Some(copy) = self.copies.get_mut(&name) else { return Ok(InboundPollOutcome::Progress(None, 0)) };
        if copy.blocking_error.is_some() {
            return Ok(InboundPollOutcome::Blocked);
        }
        copy.buffer(&message);
        let end = (copy.cluster_end_offset - 1 <= message.offset()).then_some(message.partition());
        Ok(InboundPollOutcome::Progress(
            end,
            if TARGET_BATCH_BYTES <= copy.buffered_bytes { copy.append_buffered()? } else { 0 },
        ))
    }

    fn append_all_buffered(&mut self) -> ClusterResult<u64> {
        self.copies.values_mut().map(PartitionCopy::append_buffered).sum()
    }

    /// Commits the resume offsets to the local group, in case retention deletes the records that carry them. With
    /// `include_unchanged`, unchanged offsets are committed too, because idle commits expire after a week.
    pub(super) fn commit_checkpoints(&mut self, include_unchanged: bool) -> Result<()> {
        let mut checkpoints = Vec::new();
        for copy in self
            .copies
            .values_mut()
            .filter(|copy| (include_unchanged || copy.needs_checkpoint) && copy.buffered.is_empty())
        {
            let end = copy.partition.log_end()?;
            copy.partition.sync_to(end)?; // the checkpoint must not be durable before its records
            let checkpoint = OffsetAndMetadata::new(end).with_metadata(copy.next_cluster_offset.to_string());
            checkpoints.push((copy.partition.name().clone(), checkpoint));
            copy.needs_checkpoint = false;
        }
        if checkpoints.is_empty() { Ok(()) } else { self.engine.coordinator.alter_offsets(&self.group, &checkpoints) }
    }

    /// Returns each cluster partition with its local copy and its resume offset.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &Arc<Partition>, Offset)> {
        self.copies.iter().map(|(remote, copy)| (remote, &copy.partition, copy.next_cluster_offset))
    }
}

/// Returns whether a topic of the cluster is never copied.
fn is_internal(topic: &str) -> bool {
    topic.starts_with("__") || topic.starts_with(MIRROR_PREFIX) || QueueTopics::is_reserved(topic)
}

/// Returns the resume offset in a record's header. Only the last record of a copied batch has one.
fn resume_offset_of(record: &Record<'_>) -> Option<Offset> {
    let value = record.headers().find(|header| header.key() == RESUME_OFFSET_HEADER)?;
    std::str::from_utf8(value.value()?).ok()?.parse().ok()
}

/// Returns whether the local records at or after `from` were copied from the cluster partition `remote`. Addresses and
/// names cannot prove this, so a local record is compared with the cluster's record at the offset in its header.
pub(super) fn is_copy_of(
    cluster: &ClusterAdmin,
    remote: &TopicPartition,
    local: &Partition,
    mut from: Offset,
) -> ClusterResult<bool> {
    // A read error is ignored here. The caller reports it when it reads the same records.
    while let Ok(records) = local.fetch(from, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)) {
        let marked = records.iter().filter_map(|record| Some((resume_offset_of(&record)?, record)));
        let Some((next, record)) = marked.last() else { break };
        let (start, end) = cluster.watermarks(remote)?;
        if end < next {
            break;
        }
        if start < next
            && let Some(is_same) = cluster.record_matches(remote, next - 1, &record)?
        {
            return Ok(is_same);
        }
        from = records.next_offset(); // deleted on the cluster: try a later record
    }
    Ok(false)
}

/// The result of one poll of the cluster.
enum InboundPollOutcome {
    Nothing,
    /// A record or the end of a partition was received. The first field is the number of the partition if it has reached its
    /// end, or its last fetched end offset. The second is the number of records that this poll appended locally.
    Progress(Option<i32>, u64),
    /// The next batch of some partition is unreadable.
    Unreadable,
    /// A record of a blocked partition was dropped. The partition is still assigned.
    Blocked,
}

impl PartitionCopy {
    fn buffer(&mut self, message: &BorrowedMessage<'_>) {
        self.buffered_bytes += message.payload_len() + message.key_len() + 64;
        // Kafka can store any negative timestamp, but a local log knows only -1, which means that there is none.
        self.last_received_timestamp = message.timestamp().to_millis().filter(|timestamp| 0 <= *timestamp);
        self.buffered.push(copy_record(self.partition.name().clone(), message));
    }

    /// Appends the buffered records, and returns how many were appended. A record that the local topic rejects blocks
    /// the partition, and the records after it are dropped from the buffer.
    fn append_buffered(&mut self) -> ClusterResult<u64> {
        let messages = std::mem::take(&mut self.buffered);
        self.buffered_bytes = 0;
        self.append_or_split(&messages)
    }

    /// Appends `messages` as one batch. If the topic rejects that, appends each half in the same way.
    fn append_or_split(&mut self, messages: &[ConsumedRecord]) -> ClusterResult<u64> {
        let Some(last) = messages.last().filter(|_| self.blocking_error.is_none()) else { return Ok(0) };
        let next = last.offset + 1;
        match self.append_as_batch(messages, next) {
            Ok(()) => {
                (self.next_cluster_offset, self.needs_checkpoint) = (next, true);
                Ok(messages.len() as u64)
            }
            Err(error) if error.is_retriable() || !is_caused_by_record(&error) => Err(error.into()),
            Err(error) if messages.len() == 1 => {
                self.blocking_error = Some(error.in_partition(self.partition.name()));
                Ok(0)
            }
            Err(_) => {
                let (first, second) = messages.split_at(messages.len() / 2);
                Ok(self.append_or_split(first)? + self.append_or_split(second)?)
            }
        }
    }

    /// Appends `messages` as one batch, whose last record names `next` as the offset to resume from.
    fn append_as_batch(&self, messages: &[ConsumedRecord], next: Offset) -> Result<()> {
        let (resume_offset, mut batch) = (next.to_string(), BatchBuilder::new());
        for (index, message) in messages.iter().enumerate() {
            let own = message.headers.iter().filter(|(name, _)| name != RESUME_OFFSET_HEADER);
            let own = own.map(|(name, value)| (name.as_str(), value.as_deref()));
            let is_last = index + 1 == messages.len();
            let headers: Vec<_> =
                own.chain(is_last.then_some((RESUME_OFFSET_HEADER, Some(resume_offset.as_bytes())))).collect();
            batch.push(message.timestamp, message.key.as_deref(), message.value.as_deref(), headers.iter().copied());
        }
        let batch = batch.finish(Compression::None, None).map_err(|malformed| {
            let reason = "the copied records cannot be encoded as one batch";
            Error::new(ErrorKind::InvalidRecord { reason }).caused_by(malformed)
        })?;
        let Err(error) = self.partition.append_batch(batch, Acks::Leader) else { return Ok(()) };
        // A topic that became compacted later still has its records without a key, until compaction removes them. They
        // bypass the validation that producers get, unless that validation also has to remove reserved headers.
        let log = self.partition.log()?;
        let lacks_key = matches!(error.kind(), ErrorKind::InvalidRecord { .. })
            && log.config().get_cleanup_policy().compacts()
            && messages.iter().any(|message| message.key.is_none());
        if !lacks_key || log.config().reserves_job_headers() {
            return Err(error);
        }
        self.partition.admit(batch)?;
        let appended = self.partition.append(batch, Durability::Os, false);
        self.partition.wake_waiters();
        appended.map(drop)
    }
}

/// Returns whether an append failed because of the records, so that other partitions are not affected.
fn is_caused_by_record(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidRecord { .. } | ErrorKind::InvalidTimestamp { .. } | ErrorKind::RecordTooLarge { .. }
    )
}

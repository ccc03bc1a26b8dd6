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

use super::backlog::OWN_PREFIX;
use super::config::MirrorConfig;
use crate::broker::Engine;
use crate::client::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::{Acks, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{ANSWER_MAX, Admin, CATCH_UP};
use crate::kafka::corruption::is_unreadable;
use crate::kafka::failure::{Failure, Outcome, cluster_error};
use crate::kafka::headers::headers_of;
use crate::kafka::threads::ask_until;
use crate::log::Records;
use crate::record::{BatchBuilder, Compression, Record};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, Topic};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// The record header that holds the next offset to read on the cluster.
pub(super) const PLACE: &str = "thalweg.mirror.next";

/// Size in bytes at which buffered records are appended as a batch.
const BATCH: usize = 512 << 10;

/// Maximum time for which records are buffered while the cluster keeps sending more.
const LINGER: Duration = Duration::from_millis(200);

/// A session that copies topics from a cluster.
pub(super) struct Copying<'a> {
    engine: &'a Engine,
    config: &'a MirrorConfig,
    /// The local group in which the mirror commits its checkpoints.
    group: String,
    pub(super) cluster: Admin,
    copies: HashMap<TopicPartition, Copy>,
    /// Offsets that were deleted on the cluster before they were copied.
    pub(super) lost: u64,
}

/// The local copy of one cluster partition.
struct Copy {
    partition: Arc<Partition>,
    /// The cluster offset after the last record that was appended locally.
    next: Offset,
    /// Records that have been received but not appended yet.
    waiting: Vec<Waiting>,
    bytes: usize,
    /// The partition's end offset on the cluster, as last measured.
    end: Offset,
    /// The timestamp of the last record received since `end` was measured.
    time: Option<Timestamp>,
    /// Whether `next` has changed since the last checkpoint.
    has_moved: bool,
    /// Set while the batch at `next` is corrupt. The partition is not read meanwhile.
    blocked: Option<Error>,
}

/// A record that has been received from the cluster but not appended yet.
struct Waiting {
    offset: Offset,
    time: Timestamp,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

impl<'a> Copying<'a> {
    pub(super) fn open(engine: &'a Engine, config: &'a MirrorConfig, id: &str) -> Outcome<Self> {
        let (cluster, group) = (Admin::connect(&config.properties)?, format!("{OWN_PREFIX}{id}"));
        Ok(Copying { engine, config, group, cluster, copies: HashMap::new(), lost: 0 })
    }

    /// Starts copying new topics and partitions that match the pattern. Returns whether there were any.
    pub(super) fn follow_topics(&mut self) -> Outcome<bool> {
        let pattern = self.config.pattern().map_err(Failure::Lasting)?;
        let found: HashMap<_, _> = self.cluster.topics()?.into_iter().collect();
        // Restart the session. If the topic is recreated, the new session compares its records with the local copy.
        let is_gone = |name: &&TopicPartition| found.get(name.topic()).is_none_or(|count| *count <= name.partition());
        if let Some(gone) = self.copies.keys().find(is_gone) {
            return Err(Failure::Passing(cluster_error(format!("{gone} no longer exists on the cluster"), true)));
        }
        let mut has_new = false;
        for (name, &count) in &found {
            let name = name.as_str();
            let is_internal = name.starts_with("__") || name.starts_with(OWN_PREFIX);
            let is_known = |number| self.copies.contains_key(&TopicPartition::new(name, number));
            if is_internal || !pattern.matches(name) || (0..count).all(is_known) {
                continue;
            }
            let local = self.local_topic(name, count)?;
            for partition in local.partitions().iter().take(count as usize) {
                let there = TopicPartition::new(name, partition.name().partition());
                if !self.copies.contains_key(&there) {
                    let next = self.place(&there, partition)?;
                    let partition = Arc::clone(partition);
                    let copy = Copy {
                        partition,
                        next,
                        waiting: Vec::new(),
                        bytes: 0,
                        end: next,
                        time: None,
                        has_moved: true,
                        blocked: None,
                    };
                    self.copies.insert(there, copy);
                    has_new = true;
                }
            }
        }
        Ok(has_new)
    }

    /// Returns the local copy of a topic, creating the topic or missing partitions if necessary.
    fn local_topic(&self, name: &str, count: i32) -> Outcome<Arc<Topic>> {
        let (target, topics) = (self.config.target(name), &self.engine.topics);
        let mut topic = match topics.get(&target) {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {
                let created = topics.create(&target, count, self.settings(name)?).map_err(Failure::Lasting)?;
                self.engine.coordinator.begin_with(&created);
                created
            }
            topic => topic.map_err(Failure::Lasting)?,
        };
        if topic.partition_count() < count {
            topic = topics.create_partitions(&target, count).map_err(Failure::Lasting)?;
        }
        Ok(topic)
    }

    /// Returns the configuration for a new copy. It accepts any batch size and future timestamps, because the cluster
    /// has already validated the records.
    fn settings(&self, name: &str) -> Outcome<TopicConfig> {
        let known = self.cluster.settings(name)?;
        let mut settings =
            vec![("message.timestamp.after.max.ms", i64::MAX.to_string()), ("max.message.bytes", i32::MAX.to_string())];
        for key in ["cleanup.policy", "retention.ms", "retention.bytes"] {
            settings.extend(known.get(key).map(|value| (key, value.clone())));
        }
        let settings = settings.iter().map(|(key, value)| (*key, value.as_str()));
        TopicConfig::from_properties(settings).map_err(Failure::Lasting)
    }

    /// Returns the cluster offset at which to resume copying, after checking that the cluster still has the records
    /// that were copied.
    fn place(&mut self, there: &TopicPartition, partition: &Arc<Partition>) -> Outcome<Offset> {
        let (Some(known), last) = self.known_place(partition).map_err(Failure::Lasting)? else {
            return Ok(self.cluster.ends(there.topic(), there.partition())?.0);
        };
        let (start, end) = ask_until(
            CATCH_UP, // a new leader may briefly report an older end offset
            |_| self.cluster.ends(there.topic(), there.partition()),
            |ends| !ends.as_ref().is_ok_and(|(_, end)| *end < known),
        )?;
        if end < known || (start < known && !self.has(there, known - 1, last.as_ref())?) {
            let text = "the cluster's records differ from those that were copied; the topic may have been deleted and \
             recreated. Delete the local copy, or give it another name";
            return Err(Failure::Lasting(Error::illegal_state(text).in_partition(partition.name())));
        }
        self.lost += (start - known).max(0).unsigned_abs();
        Ok(known.max(start))
    }

    /// Returns the resume offset stored in the directory (`None` for a new copy), and the last copied record if it
    /// still exists.
    fn known_place(&self, partition: &Arc<Partition>) -> Result<(Option<Offset>, Option<Records>)> {
        let end = partition.log_end()?;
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
        let header = last.as_ref().and_then(|records| place_behind(&records.iter().next()?));
        if header.is_some() {
            return Ok((header.max(committed), last)); // the committed offset skips gaps already counted as lost
        }
        let text =
            "the topic has records that the mirror did not write: give the copy another name, or delete the topic";
        committed.map(|place| (Some(place), None)).ok_or_else(|| Error::illegal_state(text).in_partition(name))
    }

    /// Returns `false` if the cluster has a different record at `offset`. A record that compaction has removed on
    /// either side counts as a match.
    fn has(&self, there: &TopicPartition, offset: Offset, record: Option<&Records>) -> Outcome<bool> {
        let Some(known) = record.and_then(|records| records.iter().next()) else { return Ok(true) };
        Ok(self.cluster.has(there, offset, &known)?.unwrap_or(true))
    }

    /// Assigns these partitions to the consumer, each at its resume offset.
    fn assign<'t>(&self, partitions: impl Iterator<Item = &'t TopicPartition>) -> Outcome<()> {
        let failed = |error: KafkaError| self.cluster.failed("assign partitions", &error);
        let mut all = TopicPartitionList::new();
        for name in partitions {
            let next = self.copies.get(name).map_or(0, |copy| copy.next);
            all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::Offset(next)).map_err(failed)?;
        }
        self.cluster.reader.assign(&all).map_err(failed)
    }

    /// Fetches the end offsets. Returns the number of offsets left to copy, and the earliest timestamp among the last
    /// records received from partitions that have a backlog.
    pub(super) fn measure(&mut self) -> Outcome<(u64, Option<Timestamp>)> {
        if self.copies.is_empty() {
            return Ok((0, None));
        }
        let (cluster, mut all) = (&self.cluster, TopicPartitionList::new());
        let failed = |error: KafkaError| cluster.failed("fetch the end offsets", &error);
        for name in self.copies.keys() {
            all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::End).map_err(failed)?;
        }
        let ends = cluster.reader.offsets_for_times(all, ANSWER_MAX).map_err(failed)?.to_topic_map();
        let positions = cluster.reader.position().map_err(failed)?.to_topic_map(); // unlike `next`, these skip transaction markers
        let (mut count, mut oldest) = (0, None);
        for (name, copy) in &mut self.copies {
            let key = (name.topic().to_owned(), name.partition());
            let offset =
                |list: &HashMap<_, KafkaOffset>| list.get(&key).and_then(|at| at.to_raw()).filter(|at| 0 <= *at);
            copy.end = offset(&ends).unwrap_or(Offset::MAX);
            let place = offset(&positions).unwrap_or(0).max(copy.next);
            let left = offset(&ends).map_or(0, |end| (end - place).max(0).unsigned_abs());
            count += left;
            oldest = oldest.into_iter().chain(copy.time.take().filter(|_| 0 < left)).min();
        }
        Ok((count, oldest))
    }

    /// Copies all topics up to their measured end offsets, one topic at a time, because an end-of-partition event does
    /// not name its topic.
    ///
    /// `on_progress` receives the number of records appended and returns whether to continue. Returns `false` if it
    /// stopped the copy.
    pub(super) fn copy_to_end(&mut self, note: impl Fn(u64) -> bool) -> Outcome<bool> {
        let mut topics: Vec<_> = self.copies.keys().map(|name| name.topic().to_owned()).collect();
        topics.sort();
        topics.dedup();
        for topic in topics {
            let mut open = self.assign_topic(&topic)?;
            while !open.is_empty() {
                let (end, count) = match self.take(ANSWER_MAX)? {
                    Taken::Nothing => {
                        return Err(Failure::Passing(cluster_error("timed out while reading a topic", true)));
                    }
                    Taken::End(partition) => (Some(partition), 0),
                    Taken::Record(end, stored) => (end, stored),
                    Taken::Unreadable => {
                        let stored = self.block_unreadable(|name| name.topic() == topic)?;
                        open = self.assign_topic(&topic)?;
                        (None, stored)
                    }
                };
                if let Some(end) = end {
                    open.remove(&end);
                }
                if !note(count) {
                    return Ok(false);
                }
            }
            note(self.store_all()?);
            self.cluster.leave()?;
        }
        Ok(true)
    }

    /// Starts reading the partitions of a topic that are not blocked, and returns their numbers.
    fn assign_topic(&self, topic: &str) -> Outcome<HashSet<i32>> {
        let partitions = || self.readable().filter(|name| name.topic() == topic);
        self.assign(partitions())?;
        Ok(partitions().map(TopicPartition::partition).collect())
    }

    fn readable(&self) -> impl Iterator<Item = &TopicPartition> {
        self.copies.iter().filter(|(_, copy)| copy.blocked.is_none()).map(|(name, _)| name)
    }

    /// Appends the records received before an unreadable batch, and blocks each partition selected by `among` whose
    /// next batch is unreadable. Returns the number of appended records. Nothing is assigned afterwards.
    fn block_unreadable(&mut self, among: impl Fn(&TopicPartition) -> bool) -> Outcome<u64> {
        let stored = self.store_all()?;
        self.cluster.leave()?;
        let mut is_found = false;
        for (name, copy) in self.copies.iter_mut().filter(|(name, copy)| copy.blocked.is_none() && among(name)) {
            copy.blocked = self.cluster.check_readable(name, copy.next)?;
            is_found |= copy.blocked.is_some();
        }
        if is_found {
            Ok(stored)
        } else {
            Err(Failure::Passing(cluster_error("a batch was corrupted in transit", true)))
        }
    }

    /// Unblocks the partitions that have become readable. Returns whether any was blocked; nothing is assigned in that case.
    pub(super) fn retry_blocked(&mut self) -> Outcome<bool> {
        let Some(error) = self.blocked() else { return Ok(false) };
        tracing::warn!("the mirror is retrying an unreadable partition: {error}");
        self.cluster.leave()?;
        for (name, copy) in self.copies.iter_mut().filter(|(_, copy)| copy.blocked.is_some()) {
            copy.blocked = self.cluster.check_readable(name, copy.next)?;
        }
        Ok(true)
    }

    /// Returns the error of the first blocked partition.
    pub(super) fn blocked(&self) -> Option<Error> {
        self.copies.values().filter_map(|copy| copy.blocked.as_ref()).min_by_key(|error| error.partition()).cloned()
    }

    /// Assigns all readable partitions, in preparation for [`copy_some`](Copying::copy_some).
    pub(super) fn follow(&mut self) -> Outcome<()> {
        self.store_all()?;
        self.cluster.leave()?;
        self.assign(self.readable())
    }

    /// Copies records for up to `LINGER`, or until none arrives within `wait`. Returns the number of appended records.
    pub(super) fn copy_some(&mut self, wait: Duration) -> Outcome<u64> {
        let (mut stored, until) = (0, SystemClock.instant() + LINGER);
        while SystemClock.instant() < until {
            match self.take(wait)? {
                Taken::Nothing => break,
                Taken::End(_) => {}
                Taken::Record(_, count) => stored += count,
                Taken::Unreadable => {
                    stored += self.block_unreadable(|_| true)?;
                    self.follow()?;
                }
            }
        }
        Ok(stored + self.store_all()?)
    }

    fn take(&mut self, wait: Duration) -> Outcome<Taken> {
        let message = match self.cluster.reader.poll(wait) {
            None => return Ok(Taken::Nothing),
            Some(Err(KafkaError::PartitionEOF(partition))) => return Ok(Taken::End(partition)),
            Some(Err(error)) if is_unreadable(&error) => return Ok(Taken::Unreadable),
            Some(message) => message.map_err(|error| self.cluster.failed("read", &error))?,
        };
        let name = TopicPartition::new(message.topic(), message.partition());
        let Some(copy) = self.copies.get_mut(&name) else { return Ok(Taken::Record(None, 0)) };
        copy.take(&message);
        let end = (copy.end - 1 <= message.offset()).then_some(message.partition());
        Ok(Taken::Record(end, if BATCH <= copy.bytes { copy.store()? } else { 0 }))
    }

    fn store_all(&mut self) -> Outcome<u64> {
        self.copies.values_mut().map(Copy::store).sum()
    }

    /// Commits the resume offsets to the local group, in case retention deletes the records that carry them. With
    /// `all`, unchanged offsets are committed too, because idle commits expire after a week.
    pub(super) fn write_places(&mut self, all: bool) -> Result<()> {
        let mut places = Vec::new();
        for copy in self.copies.values_mut().filter(|copy| (all || copy.has_moved) && copy.waiting.is_empty()) {
            let end = copy.partition.log_end()?;
            copy.partition.sync_to(end)?; // the checkpoint must not be durable before its records
            let place = OffsetAndMetadata::new(end).with_metadata(copy.next.to_string());
            places.push((copy.partition.name().clone(), place));
            copy.has_moved = false;
        }
        if places.is_empty() { Ok(()) } else { self.engine.coordinator.alter_offsets(&self.group, &places) }
    }

    /// Returns each cluster partition with its local copy and its resume offset.
    pub(super) fn places(&self) -> impl Iterator<Item = (&TopicPartition, &Arc<Partition>, Offset)> {
        self.copies.iter().map(|(there, copy)| (there, &copy.partition, copy.next))
    }
}

/// Returns the resume offset in a record's header. Only the last record of a copied batch has one.
fn place_behind(record: &Record<'_>) -> Option<Offset> {
    let place = record.headers().find(|header| header.key() == PLACE)?;
    std::str::from_utf8(place.value()?).ok()?.parse().ok()
}

/// Returns whether the local records at or after `from` were copied from the cluster partition `remote`. Addresses and
/// names cannot prove this, so a local record is compared with the cluster's record at the offset in its header.
pub(super) fn is_copy_of(cluster: &Admin, there: &TopicPartition, here: &Partition, mut from: Offset) -> Outcome<bool> {
    // A read error is ignored here. The caller reports it when it reads the same records.
    while let Ok(records) = here.fetch(from, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)) {
        let marked = records.iter().filter_map(|record| Some((place_behind(&record)?, record)));
        let Some((next, record)) = marked.last() else { break };
        let (start, end) = cluster.ends(there.topic(), there.partition())?;
        if end < next {
            break;
        }
        if start < next
            && let Some(is_same) = cluster.has(there, next - 1, &record)?
        {
            return Ok(is_same);
        }
        from = records.next_offset(); // deleted on the cluster: try a later record
    }
    Ok(false)
}

/// The result of one poll of the cluster.
enum Taken {
    Nothing,
    /// The consumer reached the end of the partition with this number.
    End(i32),
    /// A record was received. The fields are its partition number, if it reaches the measured end, and the number of
    /// records appended.
    Record(Option<i32>, u64),
    /// The next batch of some partition is unreadable.
    Unreadable,
}

impl Copy {
    fn take(&mut self, message: &BorrowedMessage<'_>) {
        self.bytes += message.payload_len() + message.key_len() + 64;
        self.time = message.timestamp().to_millis();
        self.waiting.push(Waiting {
            offset: message.offset(),
            time: self.time.unwrap_or(NO_TIMESTAMP),
            key: message.key().map(<[u8]>::to_vec),
            value: message.payload().map(<[u8]>::to_vec),
            headers: headers_of(message),
        });
    }

    /// Appends the buffered records as one batch, and returns their number.
    fn store(&mut self) -> Outcome<u64> {
        let messages = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        let Some(last) = messages.last() else { return Ok(0) };
        let next = last.offset + 1;
        let (place, mut batch) = (next.to_string(), BatchBuilder::new());
        for (at, message) in messages.iter().enumerate() {
            let own = message.headers.iter().filter(|(name, _)| name != PLACE);
            let own = own.map(|(name, value)| (name.as_str(), value.as_deref()));
            let is_last = at + 1 == messages.len();
            let headers: Vec<_> = own.chain(is_last.then_some((PLACE, Some(place.as_bytes())))).collect();
            batch.push(message.time, message.key.as_deref(), message.value.as_deref(), headers.iter().copied());
        }
        let batch = batch.finish(Compression::None, None).map_err(|malformed| {
            let reason = "the copied records cannot be encoded as one batch";
            Failure::Lasting(Error::new(ErrorKind::InvalidRecord { reason }).caused_by(malformed))
        })?;
        self.partition.append_batch(batch, Acks::Leader).map_err(|error| match error.is_retriable() {
            true => Failure::Passing(error),
            false => Failure::Lasting(error),
        })?;
        (self.next, self.has_moved) = (next, true);
        Ok(messages.len() as u64)
    }
}

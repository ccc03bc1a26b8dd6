//! The other way: topics of a cluster as copies in the data directory.
//!
//! Batches are appended as a whole, and the last record of each says in a header where the cluster goes on. So whatever a crash or a
//! power cut leaves of a log tells from where to copy. For the time when that record is deleted, the same stands beside an offset that
//! is committed for a group of the mirror's own.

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

/// The header that says at which offset the cluster goes on.
pub(super) const PLACE: &str = "thalweg.mirror.next";

/// Bytes of records in a batch, unless there is a larger one.
const BATCH: usize = 512 << 10;

/// How long a record waits for others of its batch while the cluster keeps sending.
const LINGER: Duration = Duration::from_millis(200);

/// Topics of the cluster that are copied.
pub(super) struct Copying<'a> {
    engine: &'a Engine,
    config: &'a MirrorConfig,
    /// Whose committed offsets are the mirror's own places.
    group: String,
    pub(super) cluster: Admin,
    copies: HashMap<TopicPartition, Copy>,
    /// Offsets that were deleted on the cluster before they were copied.
    pub(super) lost: u64,
}

/// A partition that is copied.
struct Copy {
    partition: Arc<Partition>,
    /// The offset on the cluster at which it goes on.
    next: Offset,
    /// What has come and is not stored yet.
    waiting: Vec<Waiting>,
    bytes: usize,
    /// The end on the cluster when it was asked for last.
    end: Offset,
    /// The time of the last record that has come since then.
    time: Option<Timestamp>,
    /// Whether its place is to be written down.
    has_moved: bool,
    /// Set while the batch at `next` is corrupt. The partition is not read meanwhile.
    blocked: Option<Error>,
}

/// A record that has come.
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

    /// Takes on topics and partitions that have come. Returns whether there were any.
    pub(super) fn follow_topics(&mut self) -> Outcome<bool> {
        let pattern = self.config.pattern().map_err(Failure::Lasting)?;
        let found: HashMap<_, _> = self.cluster.topics()?.into_iter().collect();
        // A new session compares what comes back under the name with what was copied.
        let is_gone = |name: &&TopicPartition| found.get(name.topic()).is_none_or(|count| *count <= name.partition());
        if let Some(gone) = self.copies.keys().find(is_gone) {
            return Err(Failure::Passing(cluster_error(format!("{gone} is not there any more"), true)));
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

    /// The copy of a topic, made if it is not there.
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

    /// A copy takes batches of any size and records of any time: the cluster has judged them.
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

    /// Where the cluster goes on behind the end of a copy.
    fn place(&mut self, there: &TopicPartition, partition: &Arc<Partition>) -> Outcome<Offset> {
        let (Some(known), last) = self.known_place(partition).map_err(Failure::Lasting)? else {
            return Ok(self.cluster.ends(there.topic(), there.partition())?.0);
        };
        let (start, end) = ask_until(
            CATCH_UP, // a new leader can be behind for a moment
            |_| self.cluster.ends(there.topic(), there.partition()),
            |ends| !ends.as_ref().is_ok_and(|(_, end)| *end < known),
        )?;
        if end < known || (start < known && !self.has(there, known - 1, last.as_ref())?) {
            let text = "the cluster has other records there than were copied: was the topic deleted and made again? Delete the \
                        copy, or give it another name";
            return Err(Failure::Lasting(Error::illegal_state(text).in_partition(partition.name())));
        }
        self.lost += (start - known).max(0).unsigned_abs();
        Ok(known.max(start))
    }

    /// The place by what is in the directory, unless the copy is new, and the last record that was copied, if it is still there.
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
            return Ok((header.max(committed), last)); // the committed one is behind gaps that are counted
        }
        let text =
            "the topic has records that the mirror did not write: give the copy another name, or delete the topic";
        committed.map(|place| (Some(place), None)).ok_or_else(|| Error::illegal_state(text).in_partition(name))
    }

    /// Whether the cluster has this record at this offset. What is compacted away, there or here, is not compared.
    fn has(&self, there: &TopicPartition, offset: Offset, record: Option<&Records>) -> Outcome<bool> {
        let Some(known) = record.and_then(|records| records.iter().next()) else { return Ok(true) };
        Ok(self.cluster.has(there, offset, &known)?.unwrap_or(true))
    }

    /// Has the cluster send these partitions from where each goes on.
    fn assign<'t>(&self, partitions: impl Iterator<Item = &'t TopicPartition>) -> Outcome<()> {
        let failed = |error: KafkaError| self.cluster.failed("begin to read", &error);
        let mut all = TopicPartitionList::new();
        for name in partitions {
            let next = self.copies.get(name).map_or(0, |copy| copy.next);
            all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::Offset(next)).map_err(failed)?;
        }
        self.cluster.reader.assign(&all).map_err(failed)
    }

    /// Asks for the ends. Returns the number of offsets that are still to be copied, and the earliest time among the last records
    /// that came from partitions which have some.
    pub(super) fn measure(&mut self) -> Outcome<(u64, Option<Timestamp>)> {
        if self.copies.is_empty() {
            return Ok((0, None));
        }
        let (cluster, mut all) = (&self.cluster, TopicPartitionList::new());
        let failed = |error: KafkaError| cluster.failed("ask for the ends of the partitions", &error);
        for name in self.copies.keys() {
            all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::End).map_err(failed)?;
        }
        let ends = cluster.reader.offsets_for_times(all, ANSWER_MAX).map_err(failed)?.to_topic_map();
        let positions = cluster.reader.position().map_err(failed)?.to_topic_map(); // behind markers, unlike `next`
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

    /// Copies all topics to the ends that were measured, one after the other: the cluster's word for an end has no topic with it.
    /// `note` hears how many records were stored, and says whether to go on. False if it said no.
    pub(super) fn copy_to_end(&mut self, note: impl Fn(u64) -> bool) -> Outcome<bool> {
        let mut topics: Vec<_> = self.copies.keys().map(|name| name.topic().to_owned()).collect();
        topics.sort();
        topics.dedup();
        for topic in topics {
            let mut open = self.assign_topic(&topic)?;
            while !open.is_empty() {
                let (end, count) = match self.take(ANSWER_MAX)? {
                    Taken::Nothing => {
                        return Err(Failure::Passing(cluster_error("no answer while it reads a topic", true)));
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

    /// Stores the records that came before an unreadable batch, and blocks each partition `among` those being read that continues
    /// with one. Returns the number of stored records. Nothing is assigned afterwards.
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
        tracing::warn!("the mirror retries a partition that it cannot read: {error}");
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

    /// Has all partitions sent from now on, for [`copy_some`](Copying::copy_some).
    pub(super) fn follow(&mut self) -> Outcome<()> {
        self.store_all()?;
        self.cluster.leave()?;
        self.assign(self.readable())
    }

    /// Copies until nothing comes within `wait`, or for a short while, and returns the number of records that were stored.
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

    /// Writes down where the cluster goes on, for the time when the records are deleted that say so. With `all`, also what is known to
    /// be written down: what is not used for a week is forgotten.
    pub(super) fn write_places(&mut self, all: bool) -> Result<()> {
        let mut places = Vec::new();
        for copy in self.copies.values_mut().filter(|copy| (all || copy.has_moved) && copy.waiting.is_empty()) {
            let end = copy.partition.log_end()?;
            copy.partition.sync_to(end)?; // a place must not outlive its records
            let place = OffsetAndMetadata::new(end).with_metadata(copy.next.to_string());
            places.push((copy.partition.name().clone(), place));
            copy.has_moved = false;
        }
        if places.is_empty() { Ok(()) } else { self.engine.coordinator.alter_offsets(&self.group, &places) }
    }

    /// Each partition on the cluster with its copy, and where it goes on.
    pub(super) fn places(&self) -> impl Iterator<Item = (&TopicPartition, &Arc<Partition>, Offset)> {
        self.copies.iter().map(|(there, copy)| (there, &copy.partition, copy.next))
    }
}

/// Where the cluster goes on behind a record, if it is the last one of a copied batch.
fn place_behind(record: &Record<'_>) -> Option<Offset> {
    let place = record.headers().find(|header| header.key() == PLACE)?;
    std::str::from_utf8(place.value()?).ok()?.parse().ok()
}

/// Whether the records of a partition from an offset on were copied from `there`. An address or a name would not tell: a record is
/// compared with the one at the offset that its header names.
pub(super) fn is_copy_of(cluster: &Admin, there: &TopicPartition, here: &Partition, mut from: Offset) -> Outcome<bool> {
    // Who hands the records over meets an error of the log, too.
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
        from = records.next_offset(); // it is deleted there, and a later one may not be
    }
    Ok(false)
}

/// What the cluster sent.
enum Taken {
    Nothing,
    /// The end of the partition with this number.
    End(i32),
    /// A record, with the number of its partition if it reaches the measured end, after which so many were stored.
    Record(Option<i32>, u64),
    /// Some partition continues with a batch that cannot be read.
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

    /// Stores what has come as one batch, and returns the number of records.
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
            let reason = "the records of a batch cannot be stored together";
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

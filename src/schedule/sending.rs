//! Appending due entries to their target topics.

use std::collections::HashSet;

use super::counts::ScheduleCounts;
use super::entry::Scheduled;
use super::progress::{Key, Progress};
use super::schedule::Schedule;
use super::slot::Hour;
use super::waiting::Waiting;
use crate::client::partition_for_key;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Malformed, Record};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, Topic};
use crate::types::{Compression, Durability, Offset};

/// A set of due entries that are being sent. If the disk is full, the unsent entries stay here, and no later entries
/// are started.
#[derive(Debug)]
pub(super) struct Sending {
    /// The entries that have not been appended to their topics yet, in sending order.
    left: Vec<Key>,
    /// The batches that were appended and may not be durable yet.
    appended: Vec<Appended>,
    /// The wheel's progress once all of these entries are durable.
    pub(super) after: Progress,
    /// A round-robin counter that chooses the partition of records with neither a key nor a partition.
    turn: usize,
    /// Whether each record gets its own batch, because a topic has rejected a batch of several.
    alone: bool,
}

/// The source of the entries that are being sent.
#[derive(Clone, Copy)]
struct SendContext<'a> {
    schedule: &'a Schedule,
    /// The slot that stores the entries.
    slot: &'a Arc<Partition>,
    /// The hour to which entries for a failed partition are deferred.
    next_hour: Hour,
}

/// A batch of records that is being built for one target partition.
struct Parcel {
    partition: Arc<Partition>,
    batch: BatchBuilder,
    keys: Vec<Key>,
    durability: Durability,
}

#[derive(Debug)]
struct Appended {
    partition: Arc<Partition>,
    end: Offset,
    keys: Vec<Key>,
}

/// The action to take for records that could not be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The records are retried soon, before all others.
    Wait,
    /// The records are dropped, because their topic no longer exists.
    Drop,
    /// The records are dropped, because their topic rejects them.
    Refuse,
    /// The records are moved to the next hour, because their partition accepts no writes until the broker is reopened
    /// or the partition is repaired.
    PutOff,
}

impl Fate {
    pub(super) fn of(error: &Error) -> Self {
        match error.kind() {
            ErrorKind::Closed
            | ErrorKind::IllegalState { .. }
            | ErrorKind::StorageFull
            | ErrorKind::StoreFull { .. } => Fate::Wait,
            ErrorKind::Io { .. } if error.is_retriable() => Fate::Wait,
            ErrorKind::UnknownTopicOrPartition { .. } => Fate::Drop,
            ErrorKind::Io { .. } | ErrorKind::Storage { .. } | ErrorKind::CorruptRecord { .. } => Fate::PutOff,
            _ => Fate::Refuse,
        }
    }
}

/// The maximum number of bytes that are buffered before they are appended. A single record may exceed it.
const PACKED_BYTES_MAX: usize = 4 << 20;

/// The maximum size in bytes of a batch with several records.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A queue partition below this size accepts due jobs regardless of `store.max.bytes`.
const DRAINED_BYTES_MAX: u64 = 64 << 10;

impl Sending {
    pub(super) fn new(left: Vec<Key>, after: Progress, turn: usize) -> Self {
        Sending { left, appended: Vec::new(), after, turn, alone: false }
    }

    /// Returns whether some entries have not been appended yet.
    pub(super) fn goes_on(&self) -> bool {
        !self.left.is_empty()
    }

    /// Appends the records to their topics and syncs them. Records for a failed partition are moved to the slot of hour
    /// `next`. The caller must not hold a lock.
    ///
    /// # Errors
    ///
    /// The error that prevents sending some of the records for now. Call this method again to resume.
    pub(super) fn run(
        &mut self,
        schedule: &Schedule,
        slot: &Arc<Partition>,
        waiting: &Waiting,
        next: Hour,
    ) -> Result<()> {
        let context = SendContext { schedule, slot, next_hour: next };
        let mut settled = HashSet::new();
        let packed = self.send_left(context, waiting, &mut settled);
        self.left.retain(|key| !settled.contains(key));
        packed?;
        self.make_durable(context)
    }

    fn send_left(&mut self, context: SendContext<'_>, waiting: &Waiting, settled: &mut HashSet<Key>) -> Result<()> {
        let SendContext { schedule, slot, .. } = context;
        let (mut parcels, mut bytes) = (Vec::<Parcel>::new(), 0);
        for key in self.left.clone() {
            let Some(entries) = schedule.read_entry(slot, key.1)? else {
                schedule.overdue.lock().invalidate(slot.name().partition());
                settled.insert(key); // already counted as unreadable
                continue;
            };
            let first = entries.iter().next();
            let scheduled = first.and_then(|entry| Some((entry, Scheduled::read(&entry, slot.name().partition())?)));
            let Some((entry, scheduled)) = scheduled.filter(|(_, scheduled)| !waiting.is_cancelled(&scheduled.id))
            else {
                settled.insert(key);
                continue;
            };
            let topic = schedule.target(scheduled.topic, slot.name().partition(), key.1);
            let topic_id = topic.as_ref().ok().map(|topic| topic.id());
            let (topic, partition) = match topic.and_then(|topic| self.destination(topic, &scheduled, entry.key())) {
                Ok(found) => found,
                Err(error) => {
                    self.give_up(context, &[key], &error, settled)?;
                    schedule.overdue.lock().settle(slot.name().partition(), &[key], topic_id);
                    continue;
                }
            };
            let len_max = if self.alone { 0 } else { batch_len_max(topic.config()).min(BATCH_BYTES_MAX) };
            let place = parcels.iter().position(|parcel| Arc::ptr_eq(&parcel.partition, &partition));
            let place = place.unwrap_or_else(|| {
                parcels.push(Parcel::new(&partition));
                parcels.len() - 1
            });
            let Some(parcel) = parcels.get_mut(place) else { continue };
            if !parcel.push(len_max, key, &scheduled, &entry) {
                let full = std::mem::replace(parcel, Parcel::new(&partition));
                self.append(context, full, settled)?;
                parcel.push(usize::MAX, key, &scheduled, &entry);
            }
            bytes += entry.size();
            if PACKED_BYTES_MAX <= bytes {
                bytes = 0;
                for parcel in std::mem::take(&mut parcels) {
                    self.append(context, parcel, settled)?;
                }
            }
        }
        parcels.into_iter().try_for_each(|parcel| self.append(context, parcel, settled))
    }

    /// Returns the topic and partition to which a due record is appended.
    fn destination(
        &self,
        topic: Arc<Topic>,
        scheduled: &Scheduled<'_>,
        key: Option<&[u8]>,
    ) -> Result<(Arc<Topic>, Arc<Partition>)> {
        let count = topic.partition_count();
        let number = match (scheduled.partition, key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, count),
            (None, None) => i32::try_from(self.turn % topic.partitions().len().max(1)).unwrap_or(0),
        };
        check_key(topic.config(), key)?;
        let partition = Arc::clone(topic.partition(number)?);
        Ok((topic, partition))
    }

    fn append(&mut self, context: SendContext<'_>, mut parcel: Parcel, settled: &mut HashSet<Key>) -> Result<()> {
        if parcel.keys.is_empty() {
            return Ok(());
        }
        let (schedule, slot) = (context.schedule, context.slot.name().partition());
        match parcel.append(schedule, slot) {
            Ok(end) => {
                let Parcel { partition, keys, .. } = parcel;
                schedule.counts.sent.fetch_add(keys.len() as u64, Ordering::Relaxed);
                settled.extend(keys.iter().copied());
                self.appended.push(Appended { partition, end, keys });
                Ok(())
            }
            // The batch may only be too large, so retry its records one by one.
            Err(error) if Fate::of(&error) == Fate::Refuse && parcel.keys.len() > 1 => {
                self.alone = true;
                Ok(())
            }
            Err(error) => {
                self.give_up(context, &parcel.keys, &error, settled)?;
                schedule.overdue.lock().settle(slot, &parcel.keys, Some(parcel.partition.topic_id()));
                Ok(())
            }
        }
    }

    /// Retries, drops or defers records that could not be appended, depending on the error.
    fn give_up(
        &mut self,
        context: SendContext<'_>,
        keys: &[Key],
        error: &Error,
        settled: &mut HashSet<Key>,
    ) -> Result<()> {
        let SendContext { schedule, slot, next_hour } = context;
        let ScheduleCounts { without_topic, refused, put_off, .. } = &schedule.counts;
        let count = match Fate::of(error) {
            Fate::Wait => return Err(error.clone()),
            Fate::Drop => without_topic,
            Fate::Refuse => {
                tracing::error!("dropped {} scheduled records that their topic rejected: {error}", keys.len());
                refused
            }
            Fate::PutOff => {
                for (_, offset) in keys {
                    let Some(entries) = schedule.read_entry(slot, *offset)? else { continue };
                    let Some((partition, end)) = schedule.move_entries(slot, next_hour, &entries, 1)? else { continue };
                    self.appended.push(Appended { partition, end, keys: Vec::new() });
                }
                tracing::error!(
                    "deferred {} scheduled records to the next hour, because their partition cannot be written: \
                     {error}",
                    keys.len()
                );
                put_off
            }
        };
        count.fetch_add(keys.len() as u64, Ordering::Relaxed);
        settled.extend(keys.iter().copied());
        Ok(())
    }

    /// Syncs the appended records in every durability mode: once they count as sent, they are the only copy.
    fn make_durable(&mut self, context: SendContext<'_>) -> Result<()> {
        let is_behind = |appended: &&Appended| appended.partition.durable_end() < appended.end;
        let behind = self.appended.iter().filter(is_behind);
        let behind: Vec<_> = behind.map(|appended| (Arc::clone(&appended.partition), appended.end)).collect();
        if behind.len() > 1 {
            context.schedule.topics.flusher().committer.sync_to(&behind);
        }
        while let Some(appended) = self.appended.last() {
            if is_behind(&appended)
                && let Err(error) = appended.partition.sync_to(appended.end)
            {
                if Fate::of(&error) == Fate::Wait || appended.keys.is_empty() {
                    return Err(error);
                }
                // The sync failed, so the records may or may not be stored.
                let keys = appended.keys.clone();
                self.give_up(context, &keys, &error, &mut HashSet::new())?;
                self.appended.retain(|appended| appended.keys != keys);
                continue;
            }
            self.appended.pop();
        }
        Ok(())
    }
}

impl Parcel {
    fn new(partition: &Arc<Partition>) -> Self {
        let (partition, batch) = (Arc::clone(partition), BatchBuilder::new());
        Parcel { partition, batch, keys: Vec::new(), durability: Durability::Os }
    }

    /// Adds a record and returns true, unless the batch is not empty and would exceed `len_max` bytes.
    fn push(&mut self, len_max: usize, key: Key, scheduled: &Scheduled<'_>, entry: &Record<'_>) -> bool {
        let len_max = if self.keys.is_empty() { usize::MAX } else { len_max };
        let record = (entry.key(), entry.value());
        let is_in =
            self.batch.push_within(len_max, scheduled.id.at(), record.0, record.1, &scheduled.headers).is_some();
        if is_in {
            self.keys.push(key);
            self.durability = self.durability.max(scheduled.durability);
        }
        is_in
    }

    fn append(&mut self, schedule: &Schedule, slot: i32) -> Result<Offset> {
        let Parcel { partition, batch, durability, keys } = self;
        let log = partition.log()?;
        log.check_failure()?;
        // A slot is freed only after its jobs have entered their queue, so a drained queue accepts them even beyond
        // `store.max.bytes`.
        let is_drained_queue = log.config().get_retention_share_hold() && partition.size()? < DRAINED_BYTES_MAX;
        if !is_drained_queue {
            schedule.make_room(batch.len() as u64)?;
        }
        let (compression, level) = codec(&log.config());
        let batch = batch
            .finish(compression, level)
            .map_err(|malformed| unwritable(&malformed, batch_len_max(&log.config())))?;
        // Locked during the append, so that no caller counts a record both here and in its topic.
        let mut overdue = schedule.overdue.lock();
        // A job that its queue has accepted stays accepted if the queue's limit is lowered.
        let appended = if log.config().get_retention_share_hold() {
            partition.append_copy(batch)
        } else {
            partition.append(batch, *durability, true)
        };
        if let Ok(appended) = &appended {
            overdue.settle_appended(slot, keys, partition, appended.end);
        }
        drop(overdue);
        partition.wake_waiters();
        Ok(appended?.end)
    }
}

/// Converts the failure to encode a batch into the error that the caller sees.
pub(super) fn unwritable(malformed: &Malformed, limit: usize) -> Error {
    match malformed {
        Malformed::TooLarge { limit } => Error::new(ErrorKind::RecordTooLarge { size: *limit + 1, limit: *limit }),
        Malformed::UnsupportedCompression(codec) => Error::new(ErrorKind::UnsupportedCompression { codec: *codec }),
        _ => Error::new(ErrorKind::RecordTooLarge { size: limit + 1, limit }),
    }
}

/// Returns the compression type and level with which a topic stores uncompressed input.
pub(super) fn codec(config: &TopicConfig) -> (Compression, Option<i32>) {
    let compression = config.get_compression_type().target(Compression::None);
    (compression, config.get_compression_level(compression))
}

/// Returns the size in bytes of the largest batch that a topic accepts.
pub(super) fn batch_len_max(config: &TopicConfig) -> usize {
    config.get_max_message_bytes().min(usize::try_from(config.get_segment_bytes()).unwrap_or(usize::MAX))
}

/// Rejects a record without a key if the topic is compacted.
pub(super) fn check_key(config: &TopicConfig, key: Option<&[u8]>) -> Result<()> {
    if key.is_none() && config.get_cleanup_policy().compacts() {
        return Err(Error::new(ErrorKind::InvalidRecord { reason: "a compacted topic needs a key" }));
    }
    Ok(())
}

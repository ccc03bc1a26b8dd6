//! Entries of an hour on their way into their topics.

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
use crate::record::{BatchBuilder, Malformed};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, Topic};
use crate::types::{Compression, Durability, Offset};

/// Some entries that are due. What the disk has no room for stays here, and nothing that comes behind it is begun.
#[derive(Debug)]
pub(super) struct Sending {
    /// Those that are in no topic yet, in their order.
    left: Vec<Key>,
    /// Those that are, and may not be durable yet.
    appended: Vec<Appended>,
    /// What is to be noted when all of them are durable.
    pub(super) after: Progress,
    /// Chooses the partition of records that nothing else chooses it for.
    turn: usize,
    /// Whether each record is to have a batch of its own: a topic has refused several at once.
    alone: bool,
}

/// Records for one partition.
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

/// What becomes of records that could not be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// They are tried again soon, before all others.
    Wait,
    /// Their topic is gone, and so are they.
    Drop,
    /// Their topic does not take them.
    Refuse,
    /// Their partition takes nothing until somebody opens the broker again, or repairs it: they come with the next hour.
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

/// Most bytes that are packed before they are appended, but for a single record.
const PACKED_BYTES_MAX: usize = 4 << 20;

/// Most bytes of a batch with several records.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A queue partition below this size takes due jobs regardless of `store.max.bytes`.
const DRAINED_BYTES_MAX: u64 = 64 << 10;

impl Sending {
    pub(super) fn new(left: Vec<Key>, after: Progress, turn: usize) -> Self {
        Sending { left, appended: Vec::new(), after, turn, alone: false }
    }

    /// Whether some of them are in no topic yet, though nothing keeps them from it.
    pub(super) fn goes_on(&self) -> bool {
        !self.left.is_empty()
    }

    /// Appends the records to their topics and makes them durable there. Those of a partition that takes nothing go
    /// to the slot of `next`. The caller holds no lock.
    ///
    /// # Errors
    ///
    /// Why some of them have to wait. The same call goes on with them.
    pub(super) fn run(
        &mut self,
        schedule: &Schedule,
        slot: &Arc<Partition>,
        waiting: &Waiting,
        next: Hour,
    ) -> Result<()> {
        let mut settled = HashSet::new();
        let packed = self.send_left(schedule, (slot, next), waiting, &mut settled);
        self.left.retain(|key| !settled.contains(key));
        packed?;
        self.make_durable(schedule, (slot, next))
    }

    fn send_left(
        &mut self,
        schedule: &Schedule,
        (slot, next): (&Arc<Partition>, Hour),
        waiting: &Waiting,
        settled: &mut HashSet<Key>,
    ) -> Result<()> {
        let (mut parcels, mut bytes) = (Vec::<Parcel>::new(), 0);
        for key in self.left.clone() {
            let Some(entries) = schedule.read_entry(slot, key.1)? else {
                schedule.overdue.lock().invalidate(slot.name().partition());
                settled.insert(key); // which was counted
                continue;
            };
            let first = entries.iter().next();
            let scheduled = first.and_then(|entry| Some((entry, Scheduled::read(&entry, slot.name().partition())?)));
            let Some((entry, scheduled)) = scheduled.filter(|(_, scheduled)| !waiting.is_cancelled(&scheduled.id))
            else {
                settled.insert(key);
                continue;
            };
            let record = (entry.key(), entry.value());
            let topic = schedule.target(scheduled.topic, slot.name().partition(), key.1);
            let topic_id = topic.as_ref().ok().map(|topic| topic.id());
            let (topic, partition) = match topic.and_then(|topic| self.destination(topic, &scheduled, record.0)) {
                Ok(found) => found,
                Err(error) => {
                    self.give_up(schedule, (slot, next), &[key], &error, settled)?;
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
            if !parcel.push(len_max, key, &scheduled, record) {
                let full = std::mem::replace(parcel, Parcel::new(&partition));
                self.append(schedule, (slot, next), full, settled)?;
                parcel.push(usize::MAX, key, &scheduled, record);
            }
            bytes += entry.size();
            if PACKED_BYTES_MAX <= bytes {
                bytes = 0;
                for parcel in std::mem::take(&mut parcels) {
                    self.append(schedule, (slot, next), parcel, settled)?;
                }
            }
        }
        parcels.into_iter().try_for_each(|parcel| self.append(schedule, (slot, next), parcel, settled))
    }

    /// Where a record goes now that its time has come.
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

    fn append(
        &mut self,
        schedule: &Schedule,
        place: (&Arc<Partition>, Hour),
        mut parcel: Parcel,
        settled: &mut HashSet<Key>,
    ) -> Result<()> {
        if parcel.keys.is_empty() {
            return Ok(());
        }
        let slot = place.0.name().partition();
        match parcel.append(schedule, slot) {
            Ok(end) => {
                let Parcel { partition, keys, .. } = parcel;
                schedule.counts.sent.fetch_add(keys.len() as u64, Ordering::Relaxed);
                settled.extend(keys.iter().copied());
                self.appended.push(Appended { partition, end, keys });
                Ok(())
            }
            // Perhaps they are only too many.
            Err(error) if Fate::of(&error) == Fate::Refuse && parcel.keys.len() > 1 => {
                self.alone = true;
                Ok(())
            }
            Err(error) => {
                self.give_up(schedule, place, &parcel.keys, &error, settled)?;
                schedule.overdue.lock().settle(slot, &parcel.keys, Some(parcel.partition.topic_id()));
                Ok(())
            }
        }
    }

    /// Does what there is to be done with records that could not be appended.
    fn give_up(
        &mut self,
        schedule: &Schedule,
        (slot, next): (&Arc<Partition>, Hour),
        keys: &[Key],
        error: &Error,
        settled: &mut HashSet<Key>,
    ) -> Result<()> {
        let ScheduleCounts { without_topic, refused, put_off, .. } = &schedule.counts;
        let count = match Fate::of(error) {
            Fate::Wait => return Err(error.clone()),
            Fate::Drop => without_topic,
            Fate::Refuse => {
                tracing::error!("{} scheduled records were refused by their topic and are lost: {error}", keys.len());
                refused
            }
            Fate::PutOff => {
                for (_, offset) in keys {
                    let Some(entries) = schedule.read_entry(slot, *offset)? else { continue };
                    let Some((partition, end)) = schedule.move_entries((slot, next), &entries, 1)? else { continue };
                    self.appended.push(Appended { partition, end, keys: Vec::new() });
                }
                tracing::error!("{} scheduled records wait for another hour: {error}", keys.len());
                put_off
            }
        };
        count.fetch_add(keys.len() as u64, Ordering::Relaxed);
        settled.extend(keys.iter().copied());
        Ok(())
    }

    /// Syncs the appended records in every durability mode: once they count as sent, they are the only copy.
    fn make_durable(&mut self, schedule: &Schedule, place: (&Arc<Partition>, Hour)) -> Result<()> {
        let is_behind = |appended: &&Appended| appended.partition.durable_end() < appended.end;
        let behind = self.appended.iter().filter(is_behind);
        let behind: Vec<_> = behind.map(|appended| (Arc::clone(&appended.partition), appended.end)).collect();
        if behind.len() > 1 {
            schedule.topics.flusher().committer.sync_to(&behind);
        }
        while let Some(appended) = self.appended.last() {
            if is_behind(&appended)
                && let Err(error) = appended.partition.sync_to(appended.end)
            {
                if Fate::of(&error) == Fate::Wait || appended.keys.is_empty() {
                    return Err(error);
                }
                // Nobody knows whether the records are there.
                let keys = appended.keys.clone();
                self.give_up(schedule, place, &keys, &error, &mut HashSet::new())?;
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

    /// Adds a record, unless the batch has others and would be longer than `len_max`.
    fn push(
        &mut self,
        len_max: usize,
        key: Key,
        scheduled: &Scheduled<'_>,
        record: (Option<&[u8]>, Option<&[u8]>),
    ) -> bool {
        let len_max = if self.keys.is_empty() { usize::MAX } else { len_max };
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
        // A slot is freed only after its jobs have entered their queue, so a drained queue takes them even in a full store.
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

/// The error of a record that cannot be written as a batch.
pub(super) fn unwritable(malformed: &Malformed, limit: usize) -> Error {
    match malformed {
        Malformed::TooLarge { limit } => Error::new(ErrorKind::RecordTooLarge { size: *limit + 1, limit: *limit }),
        Malformed::UnsupportedCompression(codec) => Error::new(ErrorKind::UnsupportedCompression { codec: *codec }),
        _ => Error::new(ErrorKind::RecordTooLarge { size: limit + 1, limit }),
    }
}

/// How a topic stores what comes uncompressed.
pub(super) fn codec(config: &TopicConfig) -> (Compression, Option<i32>) {
    let compression = config.get_compression_type().target(Compression::None);
    (compression, config.get_compression_level(compression))
}

/// Bytes of the largest batch that a topic takes.
pub(super) fn batch_len_max(config: &TopicConfig) -> usize {
    config.get_max_message_bytes().min(usize::try_from(config.get_segment_bytes()).unwrap_or(usize::MAX))
}

/// Refuses a record without a key for a topic that needs one.
pub(super) fn check_key(config: &TopicConfig, key: Option<&[u8]>) -> Result<()> {
    if key.is_none() && config.get_cleanup_policy().compacts() {
        return Err(Error::new(ErrorKind::InvalidRecord { reason: "a compacted topic needs a key" }));
    }
    Ok(())
}

//! The coordinator's access to `__consumer_offsets`: locating a group's partition, appending records, and replay.

use super::event::EventTime;
use super::machine::GroupStateMachine;
use super::pending_offsets::PendingTxnOffsets;
use super::record::CoordinatorRecord;
use crate::cap::Cap;
use crate::clock::Clock;
use crate::collections::{HashSet, SharedSort, ShortVec, SortedMap};
use crate::config::{BrokerConfig, CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{AppendInfo, FetchBudget, Fetched};
use crate::record::{Compression, ProducerIdAndEpoch, Record, ScratchBatch};
use crate::sync::Arc;
use crate::topic::{
    self, ALL_PARTITIONS, Availability, InternalTopic, OFFSETS_TOPIC, Partition, Replay, Topics, partition_for_group,
};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

/// The segment size of `__consumer_offsets`. It is the smallest allowed size (Kafka uses 100 MiB), because the active
/// segment is never compacted and is read in full at every broker start.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The maximum size of one record, in bytes. The record of a classic group holds all members with all their
/// subscriptions.
pub(super) const RECORD_BYTES_MAX: usize = 256 << 20;

/// The size at which a list of records is split into another batch: half of the default maximum batch size.
const BATCH_SPLIT_THRESHOLD_BYTES: Cap<usize> = Cap::new(512 << 10, 256);

/// The writer and reader of the group records in `__consumer_offsets`.
#[derive(Debug)]
pub(super) struct OffsetsLog {
    topics: Arc<Topics>,
    clock: Arc<dyn Clock>,
    topic: InternalTopic,
    durability: Durability,
    /// The partitions that could not be replayed. Their groups fail with the stored error.
    replay_errors_by_partition: SortedMap<i32, Error>,
}

impl OffsetsLog {
    pub(super) fn new(topics: Arc<Topics>, clock: Arc<dyn Clock>, settings: &BrokerConfig) -> Self {
        let durability = settings.get_offsets_topic_durability();
        let (partitions, config) =
            (settings.get_offsets_topic_num_partitions(), topic_config(durability, SEGMENT_BYTES));
        let topic = InternalTopic::with_on_demand_partitions(&topics, OFFSETS_TOPIC, partitions, config);
        OffsetsLog { topics, clock, topic, durability, replay_errors_by_partition: SortedMap::new() }
    }

    /// Reads `__consumer_offsets`, and applies its records to a new state machine, in log order within each
    /// partition. Records of aborted and open transactions are skipped. Also returns the offset commits in the open
    /// transactions of the producers in `resumed_producer_ids`.
    ///
    /// If a partition cannot be read completely, only the groups that are stored in it become unavailable. None of its records is
    /// in the returned state.
    ///
    /// # Errors
    ///
    /// A transient read error, which the next open may not meet.
    pub(super) fn replay(
        &mut self,
        resumed_producer_ids: &HashSet<i64>,
        settings: &BrokerConfig,
    ) -> Result<(GroupStateMachine, PendingTxnOffsets)> {
        let instant = self.clock.instant();
        let errors = &mut self.replay_errors_by_partition;
        let topic = match self.topic.get_if_exists() {
            Ok(topic) => topic,
            Err(error) => {
                errors.insert(ALL_PARTITIONS, error);
                None
            }
        };
        loop {
            let mut state = GroupStateMachine::new(settings.clone());
            let (mut pending, known_errors) = (PendingTxnOffsets::default(), errors.len());
            for (partition, log) in topic.iter().flat_map(|topic| topic.logs()) {
                let name = partition.name();
                if errors.contains_key(&name.partition()) {
                    continue;
                }
                let is_loaded = matches!(log, Availability::Loaded(_));
                let replayed = log.loaded().and_then(|log| {
                    if log.producers_holding_back_lso().iter().any(|id| !resumed_producer_ids.contains(id)) {
                        let reason = "a transaction with offset commits could not be ended when the broker was opened, so it \
                         is unknown whether they are valid: fix the error that was logged, and reopen the broker";
                        return Err(Error::storage(reason).in_partition(name));
                    }
                    replay(partition, &mut |record, timestamp| state.apply(record, EventTime { instant, timestamp }))?;
                    replay_pending_txn_offsets(partition, resumed_producer_ids, &mut pending)
                });
                let Err(error) = replayed else { continue };
                if is_loaded && error.is_retriable() {
                    return Err(error);
                }
                tracing::error!("the groups in {name} are unavailable, because their state is unreadable: {error}");
                errors.insert(name.partition(), error);
            }
            // After a new error, the state may hold a part of that partition, so it is built again without it.
            if errors.len() == known_errors {
                return Ok((state, pending));
            }
        }
    }

    /// Returns each partition that could not be replayed, with its error.
    pub(super) fn unavailable_partitions(&self) -> impl Iterator<Item = (TopicPartition, Error)> {
        let errors = self.replay_errors_by_partition.iter();
        errors.map(|(number, error)| (TopicPartition::new(OFFSETS_TOPIC, *number), error.clone()))
    }

    /// Resets the configuration of `__consumer_offsets` to the one that this release uses for a new topic, because
    /// another release or Kafka may have created the topic.
    pub(super) fn reset_topic_config(&self) {
        let Ok(Some(topic)) = self.topic.get_if_exists() else { return };
        let segment_bytes = topic.config().get_segment_bytes();
        let has_grown = u64::try_from(topic.config().get_max_message_bytes()) == Ok(segment_bytes); // see `raise_size_limits_to_fit_record`
        let segment_bytes = if has_grown { segment_bytes } else { SEGMENT_BYTES };
        self.topic.apply_given_config(&topic_config(self.durability, segment_bytes));
    }

    /// Returns the partition that stores the records of `group`, creating it if necessary.
    pub(super) fn partition(&self, group: &str) -> Result<Arc<Partition>> {
        self.existing_partition(group)?.map_or_else(|| self.topic.partition_for(group), Ok)
    }

    /// Returns the partition that stores the records of `group`, or `None` if that partition has not been created yet.
    ///
    /// # Errors
    ///
    /// Fails if the topic is unavailable or the partition could not be replayed.
    pub(super) fn existing_partition(&self, group: &str) -> Result<Option<Arc<Partition>>> {
        let Some(topic) = self.topic.get_if_exists()? else { return Ok(None) };
        let number = partition_for_group(group, topic.partition_count());
        match self.replay_errors_by_partition.get(&number) {
            Some(error) => Err(error.clone()),
            None => Ok(Some(topic.partition(number)?).filter(|partition| partition.has_directory()).cloned()),
        }
    }

    /// Raises the segment and batch size limits of `__consumer_offsets`, if necessary, so that a record of `len` bytes
    /// fits.
    ///
    /// The caller must not hold a lock. Altering a topic waits for running topic deletions, and those need the
    /// coordinator's lock, so holding it would deadlock.
    pub(super) fn raise_size_limits_to_fit_record(&self, len: usize) -> Result<()> {
        if len <= BATCH_SPLIT_THRESHOLD_BYTES.get() {
            return Ok(());
        }
        let Some(topic) = self.topic.get_if_exists()? else { return Ok(()) };
        let segment_bytes = (2 * len.min(RECORD_BYTES_MAX) as u64).next_power_of_two(); // leave headroom, so that not every new member alters the topic
        if topic.config().get_segment_bytes() < segment_bytes {
            self.topics.alter(OFFSETS_TOPIC, topic_config(self.durability, segment_bytes))?;
        }
        Ok(())
    }

    /// Appends `records`, which must all belong to `partition`, in as many batches as they need, and inside the
    /// transaction of `producer` if one is given. Returns the offset of each appended record, and the error that
    /// stopped the rest, if any.
    ///
    /// Does not sync. After releasing its locks, the caller syncs if it needs to, and then
    /// [wakes](Partition::wake_waiters) the partition's waiters.
    pub(super) fn append(
        &self,
        producer: Option<ProducerIdAndEpoch>,
        partition: &Arc<Partition>,
        records: &[CoordinatorRecord],
        synced_by_caller: bool,
    ) -> (ShortVec<Offset>, Result<()>) {
        let mut offsets = ShortVec::with_capacity(records.len());
        let mut left = records;
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |record: &&CoordinatorRecord| {
                bytes += record.max_encoded_len();
                bytes <= BATCH_SPLIT_THRESHOLD_BYTES.get()
            };
            let (batch, rest) = left.split_at(left.iter().take_while(fits).count().max(1));
            match ScratchBatch::with(|scratch| self.append_batch(scratch, producer, partition, batch, synced_by_caller))
            {
                Ok(appended) => offsets.extend(appended.base_offset..appended.end_offset),
                Err(error) => return (offsets, Err(error)),
            }
            left = rest;
        }
        (offsets, Ok(()))
    }

    fn append_batch(
        &self,
        ScratchBatch { builder: batch, key, value }: &mut ScratchBatch,
        producer: Option<ProducerIdAndEpoch>,
        partition: &Arc<Partition>,
        records: &[CoordinatorRecord],
        synced_by_caller: bool,
    ) -> Result<AppendInfo> {
        partition.log()?.check_not_failed()?;
        let now = self.clock.now();
        batch.reserve(records.iter().map(CoordinatorRecord::max_encoded_len).sum());
        for record in records {
            key.clear();
            value.clear();
            let has_value = record.encode(key, value).map_err(|unwritable| {
                Error::illegal_argument(format!("cannot encode the group's record: {unwritable}"))
            })?;
            batch.push(now, Some(key), has_value.then_some(value.as_slice()), std::iter::empty());
        }
        if let Some(producer) = producer {
            batch.set_producer(producer.id, producer.epoch, 0); // the base sequence is always 0, as in Kafka
            batch.set_transactional(true);
        }
        let batch = batch.finish(Compression::None, None).map_err(|malformed| {
            Error::illegal_argument(format!("the records of the group do not fit into one batch: {malformed}"))
        })?;
        partition.append(batch, Durability::Os, synced_by_caller)
    }

    /// Creates the topic with `partitions` partitions, none of which has a directory yet, unless it exists.
    #[cfg(feature = "simulation")]
    pub(super) fn create_topic(&self, partitions: i32) -> Result<()> {
        self.topic.get_or_create(partitions, None).map(drop)
    }
}

/// Returns the configuration of the topic. Segments are larger than [`SEGMENT_BYTES`] only if a record has needed that.
///
/// With Kafka's default for `min.cleanable.dirty.ratio`, a partition stays below twice the size of its live records, plus the active
/// segment.
fn topic_config(durability: Durability, segment_bytes: u64) -> TopicConfig {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).durability(durability);
    match usize::try_from(segment_bytes) {
        Ok(len) if SEGMENT_BYTES < segment_bytes => config.segment_bytes(segment_bytes).max_message_bytes(len),
        _ => config.segment_bytes(SEGMENT_BYTES),
    }
}

/// Passes the records of a `__consumer_offsets` partition to `apply`. The result is a consistent snapshot, even while
/// another process writes to the partition.
///
/// During the read, a newer record for a key may be appended, and compaction may then remove the older one before it is
/// read. So this function keeps reading the newly appended records. It stops when there are none, or when one pass has
/// read only from the active segment, which is never compacted.
pub(super) fn replay(partition: &Partition, apply: &mut dyn FnMut(CoordinatorRecord, Timestamp)) -> Result<()> {
    let (mut offset, mut pass_start) = (partition.log_start()?, None);
    loop {
        let end = partition.high_watermark()?;
        let active_base = partition.log()?.active_segment_base_offset();
        if end <= offset || pass_start.is_some_and(|pass_start| active_base <= pass_start) {
            return partition.log()?.check_log_end_intact();
        }
        pass_start = Some(offset);
        topic::replay(
            partition,
            &mut offset,
            &mut CommittedRecordVisitor(|decoded, record: &Record<'_>| apply(decoded, record.timestamp())),
        )?;
        if offset < end {
            return partition.check_end(); // No visible record is left.
        }
    }
}

/// Adds to `pending` the offsets that the `resumed_producer_ids` producers committed in transactions that are still open. Offsets
/// that a later commit has replaced are skipped.
fn replay_pending_txn_offsets(
    partition: &Partition,
    resumed_producer_ids: &HashSet<i64>,
    pending: &mut PendingTxnOffsets,
) -> Result<()> {
    let (log, unstable) = (partition.log()?, partition.last_stable_offset()?..partition.high_watermark()?);
    let mut open = Vec::new();
    log.for_each_batch(unstable.clone(), |batch| {
        if let Some(id) = batch.producer_id().filter(|id| resumed_producer_ids.contains(id))
            && log.open_transaction_first_offset(id).is_some_and(|start| start <= batch.base_offset())
        {
            open.push((batch.base_offset(), ProducerIdAndEpoch { id, epoch: batch.producer_epoch() }));
        }
    })?;
    let mut found = Vec::new();
    for (offset, producer) in open {
        let one_batch = FetchBudget { bytes_max: 0, at_least_one_batch: true, may_cross_segments: false };
        for record in &log.fetch(offset, one_batch)?.decode(true)? {
            found.push((record.offset(), Some(producer), decode(partition, &record)?));
        }
    }
    let mut committed =
        CommittedRecordVisitor(|decoded, record: &Record<'_>| found.push((record.offset(), None, decoded)));
    topic::replay(partition, &mut { unstable.start }, &mut committed)?;
    found.shared_sort_by_key(|(offset, ..)| *offset);
    for (_, producer, record) in found {
        match producer {
            Some(producer) => pending.add(producer, record),
            None => pending.remove_offsets_superseded_by(&record),
        }
    }
    Ok(())
}

/// Passes each record that is not part of an aborted or open transaction to a function, in decoded and in raw form.
struct CommittedRecordVisitor<F>(F);

impl<F: FnMut(CoordinatorRecord, &Record<'_>)> Replay for CommittedRecordVisitor<F> {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let decoded = CoordinatorRecord::decode(record.key().unwrap_or_default(), record.value());
        decoded.map(|decoded| (self.0)(decoded, record)).map_err(|malformed| malformed.to_string())
    }

    fn fetch(&self, partition: &Partition, offset: Offset) -> Result<Fetched> {
        let bytes_max = partition.fetch_limits().bytes_max.min(SEGMENT_BYTES as usize);
        partition.log()?.fetch_committed_ignoring_lso(offset, bytes_max)
    }
}

fn decode(partition: &Partition, record: &Record<'_>) -> Result<CoordinatorRecord> {
    CoordinatorRecord::decode(record.key().unwrap_or_default(), record.value()).map_err(|malformed| {
        let kind = ErrorKind::CorruptRecord { offset: record.offset(), reason: malformed.to_string() };
        Error::new(kind).in_partition(partition.name())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{Broker, ReadOnlyBroker};

    /// Without the extra pass, a reader would find neither the compacted commit nor the one that replaced it.
    #[test]
    fn replay_does_not_miss_a_commit_during_concurrent_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new().offsets_topic_num_partitions(1)).unwrap();
        broker.create_topic("t", 200, TopicConfig::new()).unwrap();
        let commit = |group: &str, count: i32, offset: Offset| {
            let offsets: Vec<_> = (0..count).map(|number| (TopicPartition::new("t", number), offset.into())).collect();
            broker.alter_group_offsets(group, &offsets).unwrap();
        };
        commit("first", 200, 0); // more than one fetch returns
        commit("g", 1, 7);
        commit("last", 200, 0);
        let reader = ReadOnlyBroker::open_with(dir.path(), BrokerConfig::new().fetch_max_bytes(1024)).unwrap();
        let partition = reader.partition(&TopicPartition::new(OFFSETS_TOPIC, 0)).unwrap();
        let mut found = Vec::new();
        let apply = &mut |record, _| {
            let CoordinatorRecord::OffsetCommit { group, partition, committed: Some(committed), .. } = record else {
                return;
            };
            if group == "first" && partition == 0 {
                commit("g", 1, 8);
                (0..150).for_each(|offset| commit("others", 200, offset)); // enough to roll the segment
                broker.compact_now().unwrap(); // the background cleaner may have done this already
            } else if group == "g" {
                found.push(committed.offset);
            }
        };
        replay(&partition, apply).unwrap();
        assert_eq!(found, [8]);
    }
}

//! The topic `__consumer_offsets` as the coordinator uses it: where a group has its records, and how they get there.

use std::collections::{HashMap, HashSet};

use super::pending_offsets::Pending;
use super::record::CoordinatorRecord;
use crate::clock::Clock;
use crate::config::{BrokerConfig, CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{Appended, FetchBudget, Fetched};
use crate::record::{BatchBuilder, Compression, ProducerEpoch, Record};
use crate::sync::Arc;
use crate::topic::{self, InternalTopic, OFFSETS_TOPIC, Partition, Replay, Topic, Topics, partition_for_group};
use crate::types::{Durability, Offset, Timestamp};

/// Segments of the topic, the smallest there are (Kafka's have 100 MiB): the active one is never compacted, and every open
/// reads it.
const SEGMENT_BYTES: u64 = 1 << 20;

/// Most bytes of one record: that of a classic group has all members with all that they subscribe to.
pub(super) const RECORD_BYTES_MAX: usize = 256 << 20;

/// Bytes of records in one batch, where there are many: half of what a batch may have.
const BATCH_BYTES: usize = 512 << 10;

/// Most keys and values of commits fit into so many bytes.
const COMMIT_BYTES: usize = 128;

/// Writes and reads the records of groups.
#[derive(Debug)]
pub(super) struct OffsetsLog {
    topics: Arc<Topics>,
    clock: Arc<dyn Clock>,
    topic: InternalTopic,
    durability: Durability,
    /// Partitions that could not be replayed: their groups get the error.
    failed: HashMap<i32, Error>,
}

impl OffsetsLog {
    pub(super) fn new(topics: Arc<Topics>, clock: Arc<dyn Clock>, settings: &BrokerConfig) -> Self {
        let durability = settings.get_offsets_topic_durability();
        let (partitions, config) =
            (settings.get_offsets_topic_num_partitions(), topic_config(durability, SEGMENT_BYTES));
        let topic = InternalTopic::on_demand(&topics, OFFSETS_TOPIC, partitions, config);
        OffsetsLog { topics, clock, topic, durability, failed: HashMap::new() }
    }

    /// Hands every record to `apply`, with its timestamp, each partition's in order, but for those that were part of an aborted
    /// or open transaction. Returns the offsets in the open transactions of the `resumed` producers.
    ///
    /// A partition that is damaged keeps the others from nothing.
    ///
    /// # Errors
    ///
    /// Why something could not be read that the next open can read. Nothing may be appended anywhere before that: committed
    /// offsets behind what a crash has left could not be told from others any more.
    pub(super) fn replay(
        &mut self,
        resumed: &HashSet<i64>,
        mut apply: impl FnMut(CoordinatorRecord, Timestamp),
    ) -> Result<Pending> {
        let mut pending = Pending::default();
        let Some(topic) = self.topic.existing_for_replay()? else { return Ok(pending) };
        for partition in topic.partitions() {
            if partition.log().is_ok_and(|log| log.unstable_producers().iter().any(|id| !resumed.contains(id))) {
                let reason = "a transaction with offsets could not be ended when the broker was opened, and nobody knows \
                              whether they count: see to what was reported, and open it again";
                self.failed.insert(partition.name().partition(), Error::storage(reason).in_partition(partition.name()));
            }
            let replayed =
                replay(partition, &mut apply).and_then(|()| replay_pending(partition, resumed, &mut pending));
            let Err(error) = replayed else { continue };
            if partition.log().is_ok() && !matches!(error.kind(), ErrorKind::CorruptRecord { .. }) {
                return Err(error);
            }
            tracing::error!(
                "the groups in {} are unavailable, because their state is unreadable: {error}",
                partition.name()
            );
            self.failed.insert(partition.name().partition(), error);
        }
        Ok(pending)
    }

    /// Returns whether every partition could be replayed.
    pub(super) fn is_whole(&self) -> bool {
        self.failed.is_empty() && self.topic.existing().is_ok()
    }

    /// Gives the topic the settings that this version would make it with: it may come from another one, or from Kafka.
    pub(super) fn correct_settings(&self) {
        let Ok(Some(topic)) = self.topic.existing() else { return };
        let segment_bytes = topic.config().get_segment_bytes();
        let has_grown = u64::try_from(topic.config().get_max_message_bytes()) == Ok(segment_bytes); // see `make_room`
        let segment_bytes = if has_grown { segment_bytes } else { SEGMENT_BYTES };
        self.topic.apply_other_config(&topic_config(self.durability, segment_bytes));
    }

    /// The partition that has the records of `group`, made if there is none.
    pub(super) fn partition(&self, group: &str) -> Result<Arc<Partition>> {
        self.existing_partition(group)?.map_or_else(|| self.topic.partition_for(group), Ok)
    }

    /// The partition that has the records of `group`; `None` while it has none, and neither has any group beside it.
    ///
    /// # Errors
    ///
    /// Why nobody knows what it has recorded.
    pub(super) fn existing_partition(&self, group: &str) -> Result<Option<Arc<Partition>>> {
        let Some(topic) = self.topic.existing()? else { return Ok(None) };
        Ok(Some(self.place_of(group, &topic)?).filter(|partition| partition.is_made()))
    }

    fn place_of(&self, group: &str, topic: &Topic) -> Result<Arc<Partition>> {
        let number = partition_for_group(group, topic.partition_count());
        match self.failed.get(&number) {
            Some(error) => Err(error.clone()),
            None => topic.partition(number).cloned(),
        }
    }

    /// Has the topic take a record of `len` bytes, which may be more than it was made for.
    ///
    /// The caller holds no lock: whoever alters a topic waits for those who delete one, and they wait for the groups.
    pub(super) fn make_room(&self, len: usize) -> Result<()> {
        if len <= BATCH_BYTES {
            return Ok(());
        }
        let Some(topic) = self.topic.existing()? else { return Ok(()) };
        let wanted = (2 * len.min(RECORD_BYTES_MAX) as u64).next_power_of_two(); // so that it is not altered for each member
        if topic.config().get_segment_bytes() < wanted {
            self.topics.alter(OFFSETS_TOPIC, topic_config(self.durability, wanted))?;
        }
        Ok(())
    }

    /// Appends records, all of which belong into `partition`, in as many batches as they need. The end of each batch, and
    /// the error that kept the rest from being appended; the caller sees to a sync, if it needs one, when it holds no lock,
    /// and then [wakes](Partition::wake_waiters) those who wait.
    pub(super) fn append(
        &self,
        partition: &Arc<Partition>,
        records: &[CoordinatorRecord],
        synced_by_caller: bool,
    ) -> (Vec<Offset>, Result<()>) {
        self.append_for(None, partition, records, synced_by_caller)
    }

    /// As [`append`](OffsetsLog::append), in the transaction of a producer, if there is one.
    pub(super) fn append_for(
        &self,
        producer: Option<ProducerEpoch>,
        partition: &Arc<Partition>,
        records: &[CoordinatorRecord],
        synced_by_caller: bool,
    ) -> (Vec<Offset>, Result<()>) {
        let mut offsets = Vec::with_capacity(records.len());
        let mut left = records;
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |record: &&CoordinatorRecord| {
                bytes += record.len_max();
                bytes <= BATCH_BYTES
            };
            let (batch, rest) = left.split_at(left.iter().take_while(fits).count().max(1));
            match self.append_batch(producer, partition, batch, synced_by_caller) {
                Ok(appended) => offsets.extend(appended.base_offset..appended.end),
                Err(error) => return (offsets, Err(error)),
            }
            left = rest;
        }
        (offsets, Ok(()))
    }

    fn append_batch(
        &self,
        producer: Option<ProducerEpoch>,
        partition: &Arc<Partition>,
        records: &[CoordinatorRecord],
        synced_by_caller: bool,
    ) -> Result<Appended> {
        partition.log()?.check_failure()?;
        let now = self.clock.now();
        let mut batch = BatchBuilder::new();
        batch.reserve(records.iter().map(CoordinatorRecord::len_max).sum());
        let (mut key, mut value) = (Vec::with_capacity(COMMIT_BYTES), Vec::with_capacity(COMMIT_BYTES));
        for record in records {
            key.clear();
            value.clear();
            let has_value = record
                .encode(&mut key, &mut value)
                .map_err(|unwritable| Error::illegal_argument(format!("the group cannot be recorded: {unwritable}")))?;
            batch.push(now, Some(&key), has_value.then_some(value.as_slice()), std::iter::empty());
        }
        if let Some(producer) = producer {
            batch.set_producer(producer.id, producer.epoch, 0); // always 0, as in Kafka
            batch.set_transactional(true);
        }
        let batch = batch.finish(Compression::None, None).map_err(|malformed| {
            Error::illegal_argument(format!("the records of the group do not fit into one batch: {malformed}"))
        })?;
        partition.append(batch, Durability::Os, synced_by_caller)
    }

    /// Creates the topic with `partitions` partitions, none of which has a directory yet, unless it exists.
    pub(super) fn create(&self, partitions: i32) -> Result<()> {
        self.topic.create_on_demand(partitions, None).map(drop)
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

/// Hands the records of a partition to `apply`, until what they say is what the partition says at one moment, also while
/// another process writes it.
///
/// Compaction takes the last record of a key that was there when the reading began, once a newer one is there. So it goes on until
/// what is left lies in the active segment alone, which compaction leaves as it is.
pub(super) fn replay(partition: &Partition, apply: &mut impl FnMut(CoordinatorRecord, Timestamp)) -> Result<()> {
    let (mut offset, mut began) = (partition.log_start()?, None);
    loop {
        let end = partition.high_watermark()?;
        let active_base = partition.log()?.active_base();
        if end <= offset || began.is_some_and(|began| active_base <= began) {
            return partition.log()?.check_end();
        }
        began = Some(offset);
        topic::replay(
            partition,
            &mut offset,
            &mut CommittedRecords(|decoded, record: &Record<'_>| apply(decoded, record.timestamp())),
        )?;
        if offset < end {
            return Ok(()); // No visible record is left.
        }
    }
}

/// Adds the offsets in the open transactions of the `resumed` producers to `pending`, unless a later commit has replaced them.
fn replay_pending(partition: &Partition, resumed: &HashSet<i64>, pending: &mut Pending) -> Result<()> {
    let (log, unstable) = (partition.log()?, partition.last_stable_offset()?..partition.high_watermark()?);
    let mut open = Vec::new();
    log.for_each_batch(unstable.clone(), |batch| {
        if let Some(id) = batch.producer_id().filter(|id| resumed.contains(id))
            && log.transaction_start(id).is_some_and(|start| start <= batch.base_offset())
        {
            open.push((batch.base_offset(), ProducerEpoch { id, epoch: batch.producer_epoch() }));
        }
    })?;
    let mut found = Vec::new();
    for (offset, producer) in open {
        let one_batch = FetchBudget { bytes_max: 0, at_least_one: true, crosses_segments: false };
        for record in &log.fetch(offset, one_batch)?.decode(true)? {
            found.push((record.offset(), Some(producer), decode(partition, &record)?));
        }
    }
    let mut committed = CommittedRecords(|decoded, record: &Record<'_>| found.push((record.offset(), None, decoded)));
    topic::replay(partition, &mut { unstable.start }, &mut committed)?;
    found.sort_unstable_by_key(|(offset, ..)| *offset);
    for (_, producer, record) in found {
        match producer {
            Some(producer) => pending.add(producer, record),
            None => pending.supersede(&record),
        }
    }
    Ok(())
}

/// Passes each record that is not part of an aborted or open transaction to a function, in decoded and in raw form.
struct CommittedRecords<F>(F);

impl<F: FnMut(CoordinatorRecord, &Record<'_>)> Replay for CommittedRecords<F> {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let decoded = CoordinatorRecord::decode(record.key().unwrap_or_default(), record.value());
        decoded.map(|decoded| (self.0)(decoded, record)).map_err(|malformed| malformed.to_string())
    }

    fn fetch(&self, partition: &Partition, offset: Offset) -> Result<Fetched> {
        let bytes_max = partition.fetch_limits().bytes_max.min(SEGMENT_BYTES as usize);
        partition.log()?.fetch_committed_so_far(offset, bytes_max)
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
    use crate::types::TopicPartition;

    /// A reader that has begun would otherwise find neither the commit that was there nor the one that has replaced it.
    #[test]
    fn what_compaction_takes_from_a_reader_is_found_behind() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new().offsets_topic_num_partitions(1)).unwrap();
        broker.create_topic("t", 200, TopicConfig::new()).unwrap();
        let commit = |group: &str, count: i32, offset: Offset| {
            let offsets: Vec<_> = (0..count).map(|number| (TopicPartition::new("t", number), offset.into())).collect();
            broker.alter_group_offsets(group, &offsets).unwrap();
        };
        commit("first", 200, 0); // more than is read at a time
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
                (0..150).for_each(|offset| commit("others", 200, offset)); // rolls
                broker.compact_now().unwrap(); // or the background has been there
            } else if group == "g" {
                found.push(committed.offset);
            }
        };
        replay(&partition, apply).unwrap();
        assert_eq!(found, [8]);
    }
}

//! The internal topic `__share_group_state`: writing and replaying the state of share-partitions.
//!
//! A snapshot holds the whole state of a share-partition, and the updates after it hold the changes. A new snapshot is
//! written once the updates are larger than both the snapshot and 64 KiB, so snapshots at most double the bytes
//! written.
//!
//! A large snapshot continues in updates, which are written [one at a time](parts). A reader keeps the previous state until it has
//! read all of them. Records before the oldest live snapshot are deleted.

mod parts;

use uuid::Uuid;

pub(in crate::share) use self::parts::PART_INTERVAL;
use self::parts::PartialSnapshot;
use super::annotations::{Annotation, AnnotationMap};
use super::record::{
    RecordState, SNAPSHOT_RECORD_TYPE, Snapshot, StateKey, StateRange, StateRecord, UPDATE_RECORD_TYPE, Update,
};
use crate::cap::Cap;
use crate::collections::{HashMap, SortedMap, SortedSet};
use crate::config::{BrokerConfig, CleanupPolicy, TopicConfig};
use crate::error::{Error, Result};
use crate::group::{GroupCoordinator, TopicWithShareState};
use crate::record::{BatchBuilder, Compression, Record};
use crate::share::groups::ShareGroups;
use crate::share::in_flight::{DeliveryTime, InFlightRecords};
use crate::share::run_map::{OffsetRunMap, consecutive_offsets};
use crate::sync::{Arc, LeafMutex, LockRank, Mutex, OnceLock, Ranked, Weak};
use crate::topic::{
    self, ALL_PARTITIONS, InternalTopic, Partition, Replay, SHARE_STATE_TOPIC, Topics, partition_for_group,
};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

/// The minimum number of update bytes after a snapshot before the next snapshot is written.
const MIN_BYTES_BETWEEN_SNAPSHOTS: Cap<usize> = Cap::new(64 << 10, 256);

/// The maximum number of ranges in one state record. Further ranges continue in the next record. A range takes at most
/// 30 bytes.
const MAX_RANGES_PER_STATE_RECORD: Cap<usize> = Cap::new((512 << 10) / 30, 2);

/// The maximum number of annotations in one state record. An annotation takes at most 4.2 KiB.
const MAX_ANNOTATIONS_PER_STATE_RECORD: Cap<usize> = Cap::new(100, 1);

/// The topic `__share_group_state`, with what the replay found out about corrupt and lost states.
#[derive(Debug)]
pub(in crate::share) struct StateLog {
    pub(in crate::share) topic: InternalTopic,
    pub(in crate::share) durability: Durability,
    /// The partitions of the state topic that could not be read completely.
    corrupt: LeafMutex<SortedMap<i32, CorruptStatePartition>>,
    /// The share-partitions for which a Kafka broker wrote an initial state without a start offset or ranges.
    /// `share.auto.offset.reset` decides where they start.
    unused: HashMap<StateKey, SnapshotEpochsAndSizes>,
    /// The share-partitions whose state was lost to corruption, each with its topic name. They are known because
    /// `__consumer_offsets` lists them.
    lost_states: LeafMutex<SortedMap<StateKey, String>>,
    /// Whether `__consumer_offsets` could be read completely. If not, any state in a corrupt partition may be lost.
    are_all_groups_loaded: bool,
    /// The share states of topics that are unreadable or missing, and not known to be deleted. They are kept so that they still
    /// apply once those files are back.
    orphans: Ranked<Mutex<Vec<(StateKey, StoredState)>>, { LockRank::Branch as u8 }>,
    share_groups: OnceLock<Weak<ShareGroups>>,
}

/// A partition of the state topic that could not be read completely.
#[derive(Debug)]
struct CorruptStatePartition {
    error: Error,
    /// Whether nothing is read from the partition or written to it, because its records may come back. Otherwise single batches
    /// are corrupt, and the lost states can be reset or deleted.
    is_unavailable: bool,
    /// The share-partitions that have a snapshot after the corrupt data, so that their state is known. All other state
    /// in this partition of the state topic is lost.
    intact_states: SortedSet<StateKey>,
}

/// The state of one share-partition, as replayed from the state log.
#[derive(Clone, Debug, Default)]
pub(in crate::share) struct StoredState {
    pub(in crate::share) start: Option<Offset>,
    ranges: OffsetRunMap<StateRange>,
    annotations: AnnotationMap,
    /// The longest redelivery delay that any range had when it was written, in milliseconds. After a restart, remaining
    /// delays are capped at this value, because the wall clock may have been changed meanwhile.
    pub(in crate::share) max_delay_ms: Timestamp,
    /// The time of the last write, unless that only created the state.
    pub(in crate::share) changed_at: Option<Timestamp>,
    pub(in crate::share) progress: SnapshotEpochsAndSizes,
    /// A newer snapshot that spans several records and has not been read completely, with the number of records that
    /// are still missing.
    incomplete_snapshot: Option<(Box<StoredState>, i32)>,
    /// Whether the records so far include a complete snapshot.
    has_snapshot: bool,
}

/// What a `StateWriter` must know about a share-partition's earlier state records in order to append more: their epochs
/// and their sizes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::share) struct SnapshotEpochsAndSizes {
    snapshot_epoch: i32,
    state_epoch: i32,
    pub(in crate::share) created: Timestamp,
    snapshot_len: usize,
    /// The total size in bytes of the updates after the latest snapshot.
    update_bytes: usize,
    /// Whether the log has the start of a newer snapshot without all its parts.
    pub(in crate::share) has_incomplete_snapshot: bool,
}

impl SnapshotEpochsAndSizes {
    /// Returns the progress after the first record of a snapshot, whose value has `snapshot_len` bytes.
    fn after(&Snapshot { snapshot_epoch, state_epoch, created_at, .. }: &Snapshot, snapshot_len: usize) -> Self {
        SnapshotEpochsAndSizes { snapshot_epoch, state_epoch, created: created_at, snapshot_len, ..Self::default() }
    }

    /// Returns the size of the live state: the latest snapshot plus the updates after it.
    pub(in crate::share) fn snapshot_and_update_bytes(&self) -> u64 {
        (self.snapshot_len + self.update_bytes) as u64
    }

    /// Returns the size of the latest snapshot.
    pub(in crate::share) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_len as u64
    }
}

consecutive_offsets!(StateRange, merged_by(state, delivery_count, deliver_not_before));

impl StoredState {
    pub(in crate::share) fn ranges(&self) -> Vec<StateRange> {
        let mut ranges = Vec::with_capacity(self.ranges.run_count());
        ranges.extend(self.ranges.iter().map(|(first, range)| StateRange { first, ..range }));
        ranges
    }

    /// Builds the in-memory state, truncated to the offsets below `end`. Without a stored start offset, it starts at
    /// the first record of the partition.
    pub(in crate::share) fn to_in_flight_records(
        &self,
        partition: &Partition,
        end: Offset,
        now: DeliveryTime,
    ) -> InFlightRecords {
        let start = self.start.unwrap_or_else(|| partition.log_start().unwrap_or(0));
        let mut ranges = self.ranges();
        ranges.retain(|range| range.first < end);
        for range in &mut ranges {
            range.last = range.last.min(end - 1);
        }
        let max_delay_ms = u64::try_from(self.max_delay_ms).unwrap_or(0).saturating_mul(1000);
        let mut in_flight = InFlightRecords::load(start.min(end), &ranges, now, max_delay_ms);
        in_flight.load_annotations(self.annotations.clone());
        in_flight
    }

    pub(in crate::share) fn has_no_start_offset_or_ranges(&self) -> bool {
        self.start.is_none() && self.ranges.offset_count() == 0
    }

    fn apply_update(&mut self, update: Update, written_at: Timestamp) {
        self.changed_at = Some(written_at);
        self.apply(&update.ranges, update.start, written_at);
        for note in update.annotations {
            self.annotations.apply(note);
        }
        update.reason_blocks.into_iter().for_each(|block| self.annotations.apply_block(block));
    }

    /// Applies the ranges and the start offset of a state record whose timestamp is `written_at`.
    fn apply(&mut self, ranges: &[StateRange], start: Option<Offset>, written_at: Timestamp) {
        let waits = ranges.iter().filter_map(|range| Some(range.deliver_not_before?.saturating_sub(written_at)));
        self.max_delay_ms = waits.fold(self.max_delay_ms, Timestamp::max);
        for range in ranges {
            self.ranges.overwrite(range.first, *range);
            if matches!(range.state, RecordState::Acknowledged | RecordState::Archived) {
                self.annotations.remove_range(range.first, range.last);
            }
        }
        if let Some(start) = start {
            self.start = Some(start);
            self.ranges.remove_range(0, start - 1);
        }
    }
}

impl StateLog {
    pub(in crate::share) fn new(topics: &Arc<Topics>, coordinator: &GroupCoordinator, settings: &BrokerConfig) -> Self {
        let durability = settings.get_share_coordinator_state_topic_durability();
        // Callers that wait for durability request their own fsync. Otherwise the topic is synced once a second, or not
        // at all with `Durability::Os`.
        let config = TopicConfig::new()
            .cleanup_policy(CleanupPolicy::Delete)
            .retention(None)
            .segment_bytes(settings.get_share_coordinator_state_topic_segment_bytes())
            .segment_age(std::time::Duration::MAX) // pruning goes by size, so small segments would pile up
            .durability(durability.min(Durability::Interval));
        let partitions = settings.get_share_coordinator_state_topic_num_partitions();
        StateLog {
            topic: InternalTopic::with_on_demand_partitions(topics, SHARE_STATE_TOPIC, partitions, config),
            durability,
            corrupt: Ranked::default(),
            unused: HashMap::default(),
            lost_states: Ranked::default(),
            are_all_groups_loaded: coordinator.check_all_groups_loaded().is_ok(),
            orphans: Ranked::default(),
            share_groups: OnceLock::new(),
        }
    }

    /// Reads all states that are in use. A corrupt partition of the state topic does not affect the other partitions.
    ///
    /// # Errors
    ///
    /// A transient read error, which the next open may not meet.
    pub(in crate::share) fn replay(&mut self) -> Result<SortedMap<StateKey, StoredState>> {
        let mut states = SortedMap::new();
        let mut corrupt = self.corrupt.lock();
        let unavailable =
            |error| CorruptStatePartition { error, is_unavailable: true, intact_states: SortedSet::new() };
        let topic = self.topic.get_if_exists().unwrap_or_else(|error| {
            corrupt.insert(ALL_PARTITIONS, unavailable(error));
            None
        });
        for (partition, log) in topic.iter().flat_map(|topic| topic.logs()) {
            let number = partition.name().partition();
            match log.loaded().map(|_| replay(partition)) {
                Ok(Err(error)) if error.is_retriable() => return Err(error),
                Ok(Err(error)) | Err(error) => _ = corrupt.insert(number, unavailable(error)),
                Ok(Ok((found, error))) => {
                    if let Some(error) = error {
                        let intact_states = found.keys().cloned().collect();
                        corrupt.insert(number, CorruptStatePartition { error, is_unavailable: false, intact_states });
                    }
                    states.extend(found);
                }
            }
        }
        let (unused, used): (SortedMap<_, _>, _) =
            states.into_iter().partition(|(_, stored)| stored.has_no_start_offset_or_ranges());
        self.unused = unused.into_iter().map(|(key, stored)| (key, stored.progress)).collect();
        Ok(used)
    }

    /// Returns the initial epochs for a new share-partition. If Kafka has already initialized an empty state for it,
    /// the epochs continue from that state, because Kafka rejects lower epochs.
    pub(in crate::share) fn initial_epochs(&self, key: &StateKey) -> SnapshotEpochsAndSizes {
        self.unused.get(key).copied().unwrap_or_default()
    }

    /// Allows new state to be written for `key`, even if the partition of the state topic that stores it is corrupt.
    /// The lost state is thereby given up.
    pub(in crate::share) fn allow_overwrite_despite_corruption(&self, key: &StateKey) {
        for corrupt in self.corrupt.lock().values_mut().filter(|corrupt| !corrupt.is_unavailable) {
            corrupt.intact_states.insert(key.clone());
        }
    }

    /// Returns whether a partition of the state topic was read completely, so that all of its live states are known.
    pub(in crate::share) fn is_state_partition_intact(&self, number: i32) -> bool {
        !self.corrupt.lock().contains_key(&number)
    }

    /// Returns each corrupt partition of the state topic with its error.
    pub(in crate::share) fn corrupt_state_partitions(&self) -> Vec<(TopicPartition, Error)> {
        let named = |(number, corrupt): (&i32, &CorruptStatePartition)| {
            (TopicPartition::new(SHARE_STATE_TOPIC, *number), corrupt.error.clone())
        };
        self.corrupt.lock().iter().map(named).collect()
    }

    /// Returns the partitions of the state topic from which no state was loaded.
    pub(in crate::share) fn unavailable_partitions(&self) -> Vec<TopicPartition> {
        let corrupt = self.corrupt.lock();
        let unavailable = corrupt.iter().filter(|(_, corrupt)| corrupt.is_unavailable);
        unavailable.map(|(number, _)| TopicPartition::new(SHARE_STATE_TOPIC, *number)).collect()
    }

    /// Fails if the partition of the state topic that stores `key` is corrupt in a way that `matters`.
    fn check_partition(&self, key: &StateKey, matters: &dyn Fn(&CorruptStatePartition) -> bool) -> Result<()> {
        let Some(number) = self.partition_number_of(key)? else { return Ok(()) };
        self.corrupt.lock().get(&number).filter(|found| matters(found)).map_or(Ok(()), |found| Err(found.error.clone()))
    }

    fn check_available(&self, key: &StateKey) -> Result<()> {
        self.check_partition(key, &|corrupt| corrupt.is_unavailable)
    }

    /// Fails if one of the matching states is in an unavailable partition, with which it would come back after a deletion.
    pub(in crate::share) fn check_deletable(&self, matches: &dyn Fn(&StateKey, &str) -> bool) -> Result<()> {
        let lost = self.lost_states();
        lost.iter().filter(|(key, topic)| matches(key, topic)).try_for_each(|(key, _)| self.check_available(key))
    }

    /// Returns the number of the partition that stores the state of `key`, if the topic exists.
    fn partition_number_of(&self, key: &StateKey) -> Result<Option<i32>> {
        let topic = self.topic.get_if_exists()?;
        Ok(topic.map(|topic| partition_for_group(&key.partitioning_key(), topic.partition_count())))
    }

    /// Fails if the partition of the state topic that stores `key` is corrupt, and has no snapshot for `key` after the corrupt data.
    fn check_intact(&self, key: &StateKey) -> Result<()> {
        self.check_partition(key, &|corrupt| !corrupt.intact_states.contains(key))
    }

    /// Determines which states the corruption has destroyed. Called once, after the replay.
    pub(in crate::share) fn find_states_lost_to_corruption(
        &self,
        coordinator: &GroupCoordinator,
        may_exist: impl Fn(&Uuid) -> bool,
    ) {
        if self.corrupt.lock().is_empty() {
            return;
        }
        let mut lost = SortedMap::new();
        for (group, topics) in coordinator.topics_with_share_state_by_group() {
            for topic in topics.iter().filter(|topic| may_exist(&topic.topic_id)) {
                let keys = StateKey::all_of(&group, topic).into_iter();
                lost.extend(keys.filter(|key| self.check_intact(key).is_err()).map(|key| (key, topic.name.clone())));
            }
        }
        *self.lost_states.lock() = lost;
    }

    /// Returns whether [`lost_states`](Self::lost_states) is complete.
    pub(in crate::share) fn are_all_lost_states_known(&self) -> bool {
        self.are_all_groups_loaded || self.corrupt.lock().is_empty()
    }

    /// Returns the lost states of the loaded groups, with the names of their topics.
    pub(in crate::share) fn lost_states(&self) -> SortedMap<StateKey, String> {
        self.lost_states.lock().clone()
    }

    /// Removes the share-partitions that match `is_cleared` from the list of states lost to corruption, because they
    /// were reset or deleted.
    pub(in crate::share) fn clear_lost_states(&self, is_cleared: &dyn Fn(&StateKey, &str) -> bool) {
        self.lost_states.lock().retain(|key, topic| !is_cleared(key, topic));
    }

    /// Adds to `topics` the partitions for which `group` has lost its state to corruption. They must stay listed in
    /// `__consumer_offsets`, so that the next broker start detects the loss again.
    pub(in crate::share) fn add_topics_with_lost_state(&self, group: &str, topics: &mut Vec<TopicWithShareState>) {
        for (key, name) in self.lost_states().into_iter().filter(|(key, _)| key.group == group) {
            match topics.iter_mut().find(|topic| topic.topic_id == key.topic_id) {
                Some(topic) if topic.partitions.contains(&key.partition) => {}
                Some(topic) => topic.partitions.push(key.partition),
                None => {
                    topics.push(TopicWithShareState { topic_id: key.topic_id, name, partitions: vec![key.partition] })
                }
            }
        }
    }

    /// Checks that the state of `key` is known, or never existed.
    ///
    /// # Errors
    ///
    /// The corruption that has destroyed the state.
    pub(in crate::share) fn check_state_not_lost(&self, key: &StateKey) -> Result<()> {
        let may_be_lost = !self.are_all_groups_loaded || self.lost_states.lock().contains_key(key);
        if may_be_lost { self.check_intact(key) } else { Ok(()) }
    }

    /// Preserves the state of a topic whose metadata file cannot be read.
    pub(in crate::share) fn preserve_state_of_unreadable_topic(&self, key: StateKey, stored: StoredState) {
        self.orphans.lock().push((key, stored));
    }

    pub(in crate::share) fn has_any_preserved_state(&self) -> bool {
        !self.orphans.lock().is_empty()
    }

    /// Returns whether state of `group` is preserved for the topic `topic_id`.
    pub(in crate::share) fn has_preserved_state(&self, group: &str, topic_id: Uuid) -> bool {
        self.orphans.lock().iter().any(|(key, _)| key.group == group && key.topic_id == topic_id)
    }

    /// Durably deletes the preserved states that match.
    pub(in crate::share) fn delete_preserved_states(
        &self,
        matches: &dyn Fn(&StateKey) -> bool,
        now: Timestamp,
    ) -> Result<()> {
        let mut orphans = self.orphans.lock();
        for (key, stored) in orphans.iter().filter(|(key, _)| matches(key)) {
            let mut writer = StateWriter::new(key.clone(), self.partition(key)?, stored.progress);
            let end = writer.write_tombstone(now)?;
            writer.log.sync_to_under_lock(end)?;
        }
        orphans.retain(|(key, _)| !matches(key));
        Ok(())
    }

    /// Some share states are kept only because their topics' metadata files cannot be read. Returns their total size in
    /// bytes within partition `number` of the state topic.
    pub(in crate::share) fn unreadable_topic_state_bytes(&self, number: i32) -> u64 {
        let orphans = self.orphans.lock();
        let here =
            orphans.iter().filter(|(key, _)| self.partition_number_of(key).is_ok_and(|found| found == Some(number)));
        here.map(|(_, stored)| stored.progress.snapshot_and_update_bytes()).sum()
    }

    /// Some share states are kept only because their topics' metadata files cannot be read. Appends a new snapshot for
    /// each of them that is stored in `log`, so that they survive when the older records are deleted.
    pub(in crate::share) fn rewrite_states_of_unreadable_topics(
        &self,
        log: &Arc<Partition>,
        now: Timestamp,
    ) -> Result<()> {
        for (key, stored) in self.orphans.lock().iter_mut() {
            if self.partition_number_of(key)? == Some(log.name().partition()) {
                let mut writer = StateWriter::new(key.clone(), Arc::clone(log), stored.progress);
                // The next replay measures the delays from `now`, so a clock that was set back would lengthen them.
                let (mut ranges, latest) = (stored.ranges(), now.saturating_add(stored.max_delay_ms).max(1));
                for time in ranges.iter_mut().filter_map(|range| range.deliver_not_before.as_mut()) {
                    *time = latest.min(*time);
                }
                let annotations = stored.annotations.within(0..Offset::MAX);
                let content = Update { start: stored.start, ranges, annotations, ..Update::starting_at(0) };
                writer.append_snapshot(content, false, now)?;
                stored.progress = writer.progress;
            }
        }
        Ok(())
    }

    /// Sets the back-reference to the group registry that owns this log.
    pub(in crate::share) fn set_share_groups(&self, groups: &Arc<ShareGroups>) {
        let _ = self.share_groups.set(Arc::downgrade(groups));
    }

    /// Returns the group registry that owns this log, unless it was dropped.
    pub(in crate::share) fn share_groups(&self) -> Option<Arc<ShareGroups>> {
        self.share_groups.get()?.upgrade()
    }

    /// Returns the partition of the state topic that stores the state of `key`, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the state of `key` was lost to corruption, or if the partition cannot be created.
    pub(in crate::share) fn partition(&self, key: &StateKey) -> Result<Arc<Partition>> {
        self.check_available(key)?;
        self.check_state_not_lost(key)?;
        self.topic.partition_for(&key.partitioning_key())
    }
}

/// The content of a snapshot is the update that leads to it from an empty state.
impl Update {
    /// Returns the state of a share-partition that starts at `start` and has delivered nothing.
    pub(in crate::share) fn starting_at(start: Offset) -> Self {
        Update { start: Some(start), delivery_complete_count: Some(0), ..Update::default() }
    }

    /// Returns an update with only the start offset and the number of finished records of `in_flight`.
    pub(in crate::share) fn summary_of(in_flight: &InFlightRecords) -> Self {
        let delivery_complete_count = Some(i32::try_from(in_flight.finished_count()).unwrap_or(i32::MAX));
        Update { start: Some(in_flight.start()), delivery_complete_count, ..Update::default() }
    }

    /// Captures the current state of `in_flight`.
    pub(in crate::share) fn capture(in_flight: &InFlightRecords, now: DeliveryTime) -> Self {
        Update {
            ranges: in_flight.snapshot_ranges(0..Offset::MAX, now),
            annotations: in_flight.annotations().within(0..Offset::MAX),
            ..Update::summary_of(in_flight)
        }
    }
}

/// Appends the state records of one share-partition. Only one thread uses it at a time.
#[derive(Debug)]
pub(in crate::share) struct StateWriter {
    key: StateKey,
    pub(in crate::share) log: Arc<Partition>,
    pub(in crate::share) progress: SnapshotEpochsAndSizes,
    batch: BatchBuilder,
    buffers: (Vec<u8>, Vec<u8>),
    partial_snapshot: Option<Box<PartialSnapshot>>,
    /// Where the last snapshot that this writer has completed in parts starts in `log`.
    large_snapshot_offset: Option<Offset>,
}

impl StateWriter {
    pub(in crate::share) fn new(key: StateKey, log: Arc<Partition>, progress: SnapshotEpochsAndSizes) -> Self {
        StateWriter {
            key,
            log,
            progress,
            batch: BatchBuilder::new(),
            buffers: Default::default(),
            partial_snapshot: None,
            large_snapshot_offset: None,
        }
    }

    /// Appends an update, and returns the end offset of the log after it.
    pub(in crate::share) fn append_update(&mut self, update: &mut Update, now: Timestamp) -> Result<Offset> {
        if MAX_ANNOTATIONS_PER_STATE_RECORD.get() < update.annotations.len()
            || MAX_RANGES_PER_STATE_RECORD.get() < update.ranges.len()
        {
            for mut part in split_off_excess(update) {
                self.append_update_record(&mut part, now)?;
            }
        }
        self.append_update_record(update, now)
    }

    fn append_update_record(&mut self, update: &mut Update, now: Timestamp) -> Result<Offset> {
        update.snapshot_epoch = self.progress.snapshot_epoch;
        self.encode_record(UPDATE_RECORD_TYPE, now, |value| update.encode(value))?;
        let end = self.append(now)?;
        self.progress.update_bytes += self.buffers.1.len();
        if let Some(partial) = &mut self.partial_snapshot {
            partial.add_change(update, now);
        }
        Ok(end)
    }

    /// Returns whether the updates have grown large enough for a new snapshot, or for the next part of one.
    pub(in crate::share) fn needs_snapshot(&self) -> bool {
        match &self.partial_snapshot {
            Some(partial) => partial.is_next_part_due,
            None => self.progress.snapshot_len.max(MIN_BYTES_BETWEEN_SNAPSHOTS.get()) <= self.progress.update_bytes,
        }
    }

    /// Appends a snapshot, and returns the end offset of the log after it. `is_reset` increments the state epoch,
    /// because the new state does not continue the previous one.
    pub(in crate::share) fn append_snapshot(
        &mut self,
        content: Update,
        is_reset: bool,
        now: Timestamp,
    ) -> Result<Offset> {
        let (first, rest) = content.ranges.split_at(content.ranges.len().min(MAX_RANGES_PER_STATE_RECORD.get()));
        let mut parts = range_updates(rest);
        parts.extend(annotation_updates(&content.annotations));
        let head = Update { ranges: first.to_vec(), ..content };
        let (mut progress, mut end) = self.append_snapshot_head(head, parts.len(), is_reset, now)?;
        for part in parts {
            end = self.append_continuation(part, &mut progress, now)?;
        }
        (self.progress, self.large_snapshot_offset) = (progress, None);
        Ok(end)
    }

    /// Appends the first record of a snapshot, and abandons any other. Returns the progress for when it is complete, and the end
    /// offset of the log.
    fn append_snapshot_head(
        &mut self,
        Update { start, ranges, delivery_complete_count, .. }: Update,
        continuation_count: usize,
        is_reset: bool,
        now: Timestamp,
    ) -> Result<(SnapshotEpochsAndSizes, Offset)> {
        self.partial_snapshot = None;
        let snapshot = Snapshot {
            snapshot_epoch: self.progress.snapshot_epoch.wrapping_add(1),
            state_epoch: self.progress.state_epoch.wrapping_add(i32::from(is_reset)),
            leader_epoch: 0,
            start,
            created_at: if self.progress.created == 0 { now } else { self.progress.created },
            written_at: now,
            ranges,
            delivery_complete_count,
            continuation_update_count: i32::try_from(continuation_count).unwrap_or(i32::MAX),
        };
        self.progress.has_incomplete_snapshot |= 0 < continuation_count;
        self.encode_record(SNAPSHOT_RECORD_TYPE, now, |value| snapshot.encode(value))?;
        Ok((SnapshotEpochsAndSizes::after(&snapshot, self.buffers.1.len()), self.append(now)?))
    }

    fn append_continuation(
        &mut self,
        part: Update,
        progress: &mut SnapshotEpochsAndSizes,
        now: Timestamp,
    ) -> Result<Offset> {
        let part = Update { snapshot_epoch: progress.snapshot_epoch, ..part };
        self.encode_record(UPDATE_RECORD_TYPE, now, |value| part.encode(value))?;
        progress.snapshot_len += self.buffers.1.len();
        self.append(now)
    }

    /// Appends a tombstone that deletes the state, and returns the end offset of the log after it.
    pub(in crate::share) fn write_tombstone(&mut self, now: Timestamp) -> Result<Offset> {
        self.partial_snapshot = None;
        self.batch.clear();
        self.buffers.0.clear();
        self.key.encode(SNAPSHOT_RECORD_TYPE, &mut self.buffers.0).map_err(too_long_error)?;
        self.batch.push(now, Some(&self.buffers.0), None, std::iter::empty());
        self.append(now)
    }

    fn encode_record(
        &mut self,
        record_type: i16,
        now: Timestamp,
        encode: impl FnOnce(&mut Vec<u8>) -> std::result::Result<(), crate::primitive::TooLong>,
    ) -> Result<()> {
        let (key, value) = &mut self.buffers;
        key.clear();
        value.clear();
        self.key.encode(record_type, key).and_then(|()| encode(value)).map_err(too_long_error)?;
        self.batch.clear();
        self.batch.push(now, Some(key), Some(value), std::iter::empty());
        Ok(())
    }

    fn append(&mut self, now: Timestamp) -> Result<Offset> {
        self.log.log()?.check_not_failed()?;
        let batch = self.batch.finish(Compression::None, None).map_err(|malformed| {
            Error::illegal_argument(format!("the state of the share group does not fit into a batch: {malformed}"))
        })?;
        Ok(self.log.append_at(batch, now)?.end_offset)
    }
}

/// Reduces `update` to the size of one state record, and returns the rest as updates that must be written before it.
///
/// Only the last record advances the start offset. Replay discards all ranges below the start offset, so it must not
/// advance unless all the other records were written.
fn split_off_excess(update: &mut Update) -> Vec<Update> {
    // Annotations are written first, so that no record is archived without its failure reason.
    let excess = update.annotations.len().saturating_sub(MAX_ANNOTATIONS_PER_STATE_RECORD.get());
    let mut parts = annotation_updates(update.annotations.drain(..excess).as_slice());
    let full_parts = update.ranges.len().saturating_sub(1) / MAX_RANGES_PER_STATE_RECORD.get();
    parts.extend(range_updates(update.ranges.drain(..full_parts * MAX_RANGES_PER_STATE_RECORD.get()).as_slice()));
    parts
}

fn annotation_updates(annotations: &[Annotation]) -> Vec<Update> {
    let chunks = annotations.chunks(MAX_ANNOTATIONS_PER_STATE_RECORD.get());
    chunks.map(|annotations| Update { annotations: annotations.to_vec(), ..Update::default() }).collect()
}

fn range_updates(ranges: &[StateRange]) -> Vec<Update> {
    let chunks = ranges.chunks(MAX_RANGES_PER_STATE_RECORD.get());
    chunks.map(|ranges| Update { ranges: ranges.to_vec(), ..Update::default() }).collect()
}

fn too_long_error(cause: crate::primitive::TooLong) -> Error {
    Error::illegal_argument(format!("cannot encode the state of the share group: {cause}"))
}

/// Replays one partition of the state topic. If it is corrupt, the error is returned too, and the result holds only the
/// states that have a snapshot after the corruption.
///
/// Another process may write the partition meanwhile, and delete records that newer snapshots have superseded.
pub(in crate::share) fn replay(partition: &Partition) -> Result<(SortedMap<StateKey, StoredState>, Option<Error>)> {
    let mut replayed = ReplayedStates::default();
    match topic::replay(partition, &mut 0, &mut replayed) {
        Err(error) if replayed.skipped_corrupt_offsets < MAX_SKIPPED_CORRUPT_OFFSETS => return Err(error),
        _ => {}
    }
    let ReplayedStates { mut states, mut corruption, .. } = replayed;
    if corruption.is_some() {
        states.retain(|_, state| state.has_snapshot);
    }
    for state in states.values_mut().filter(|state| !state.has_snapshot) {
        // There is no previous state to fall back on.
        if let Some((incomplete, _)) = state.incomplete_snapshot.take() {
            *state = *incomplete;
            state.progress.has_incomplete_snapshot = true;
        }
    }
    if let Err(error) = partition.log()?.check_log_end_intact() {
        states.clear();
        corruption.get_or_insert(error);
    }
    Ok((states, corruption))
}

/// The maximum number of corrupt offsets that a replay skips while it searches for readable records.
const MAX_SKIPPED_CORRUPT_OFFSETS: usize = 100_000;

/// The states that the replay of one partition has found so far.
#[derive(Default)]
struct ReplayedStates {
    states: SortedMap<StateKey, StoredState>,
    /// The first corruption that the replay met.
    corruption: Option<Error>,
    /// The number of corrupt offsets that were skipped.
    skipped_corrupt_offsets: usize,
}

impl Replay for ReplayedStates {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let key = record.key().unwrap_or_default();
        match StateRecord::decode(key, record.value()).map_err(|malformed| malformed.to_string())? {
            // Ignore an update whose preceding snapshot was lost to corruption.
            StateRecord::Update(key, _) if self.corruption.is_some() && !self.states.contains_key(&key) => {}
            decoded => apply(&mut self.states, decoded, record.value().map_or(0, <[u8]>::len), record.timestamp()),
        }
        Ok(())
    }

    /// Forgets all share states that were replayed so far, because the corrupt record may have changed any of them.
    fn on_corruption(&mut self, error: Error) -> Result<()> {
        self.states.clear();
        self.skipped_corrupt_offsets += 1;
        let first = self.corruption.get_or_insert(error);
        if self.skipped_corrupt_offsets < MAX_SKIPPED_CORRUPT_OFFSETS { Ok(()) } else { Err(first.clone()) }
    }

    /// Restarts the replay, because another process has deleted old records of the state topic during the read. Nothing
    /// is lost: records are deleted only after every share-partition has a newer snapshot.
    fn on_log_start_moved(&mut self) {
        *self = ReplayedStates::default();
    }
}

fn apply(states: &mut SortedMap<StateKey, StoredState>, record: StateRecord, len: usize, written_at: Timestamp) {
    match record {
        StateRecord::Skipped => {}
        StateRecord::Snapshot(key, None) => _ = states.remove(&key),
        StateRecord::Snapshot(key, Some(snapshot)) => {
            let mut stored = StoredState { has_snapshot: true, ..StoredState::default() };
            stored.apply(&snapshot.ranges, snapshot.start, written_at);
            stored.changed_at = (snapshot.created_at != written_at || states.contains_key(&key)).then_some(written_at);
            stored.progress = SnapshotEpochsAndSizes::after(&snapshot, len);
            match snapshot.continuation_update_count {
                parts @ 1.. => {
                    let state = states.entry(key).or_default();
                    state.incomplete_snapshot = Some((Box::new(stored), parts));
                    state.progress.has_incomplete_snapshot = true;
                }
                _ => _ = states.insert(key, stored),
            }
        }
        StateRecord::Update(key, update) => {
            let state = states.entry(key).or_default();
            if let Some((next, parts)) = &mut state.incomplete_snapshot
                && next.progress.snapshot_epoch == update.snapshot_epoch
            {
                next.apply_update(update, written_at);
                next.progress.snapshot_len += len;
                *parts -= 1;
                if *parts == 0
                    && let Some((next, _)) = state.incomplete_snapshot.take()
                {
                    *state = *next;
                }
                return;
            }
            state.apply_update(update, written_at);
            state.progress.update_bytes += len;
        }
    }
}

#[cfg(test)]
mod tests;

//! Retention for share groups: deletion of finished records, and pruning of superseded share state.
//!
//! A record is removed only after every share group of its topic has durably finished it. A group whose state is lost has finished
//! nothing. Space is freed at each retention check, and on demand when the disk or the store is full.
//!
//! No waiter is woken while `freeing` or `pruning` is locked, because a woken task may push or acknowledge a job.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use uuid::Uuid;

use super::group::ShareContext;
use super::groups::ShareGroups;
use super::partition::SharePartition;
use crate::config::TopicConfig;
use crate::error::{ErrorKind, Result};
use crate::log::{ReclaimUrgency, UnfinishedOffsets};
use crate::sync::{Arc, AtomicU64, AtomicUsize, Mutex, Ordering};
use crate::topic::Partition;
use crate::types::Offset;

/// While the disk is full, the share state log is checked for pruning each time this many bytes have been appended.
const PRUNE_CHECK_BYTES: u64 = 64 << 10;

/// The bytes of superseded share state that may remain unpruned on a full disk, over all partitions. This is a small
/// part of the default disk space reserve.
const SUPERSEDED_BYTES_MAX: u64 = 128 << 10;

/// When a producer frees disk space, it inspects at most this many unfinished offset ranges of each share-partition,
/// because the inspection blocks the partition's workers.
const PRODUCER_RANGES_MAX: usize = 10_000;

/// The locks and the progress of share group retention. `freeing` is locked before `pruning`, and both before any lock
/// of a group.
#[derive(Debug, Default)]
pub(super) struct ShareRetention {
    /// Held while finished records are removed. Contains the total bytes appended to all logs when a producer last
    /// reclaimed space.
    freeing: Mutex<Option<u64>>,
    /// The number of backups in progress. Written and read under `freeing`.
    backups: AtomicUsize,
    /// Held while state is pruned.
    pruning: Mutex<()>,
    /// The bytes appended to all logs when a worker last pruned. Written under `pruning`; a stale value costs one more check.
    pruned_at: AtomicU64,
}

/// Keeps finished records from being freed until it is dropped.
pub(crate) struct BackupHold<'a>(&'a ShareRetention);

impl Drop for BackupHold<'_> {
    fn drop(&mut self) {
        let mut last_reclaim = self.0.freeing.lock();
        *last_reclaim = None;
        self.0.backups.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ShareContext {
    /// Prunes the share state log if the disk is full, so that the log does not use up the disk space reserve. Called
    /// after each state write, with no lock of a share-partition held.
    pub(super) fn after_write(&self) {
        if self.topics.reserve().is_disk_full()
            && let Some(groups) = self.state_log.owner()
        {
            groups.prune_for_worker();
        }
    }
}

impl ShareGroups {
    /// Retains all records during a backup. The backup copies the share state first, so it needs the records that are
    /// finished while it runs.
    pub(crate) fn hold_for_backup(&self) -> BackupHold<'_> {
        let _freeing = self.retention.freeing.lock();
        self.retention.backups.fetch_add(1, Ordering::Relaxed);
        BackupHold(&self.retention)
    }

    /// Frees as much space as possible, for a producer that has found the disk full or hit `store.max.bytes`. The
    /// caller must not hold a lock.
    ///
    /// Frees nothing if nothing was appended since the last call, because no record can have been finished. It still
    /// waits for a thread that is freeing space.
    #[cold]
    pub(crate) fn reclaim(&self) {
        let mut changed = Vec::new();
        {
            let mut last = self.retention.freeing.lock();
            let appended = Some(self.context.topics.usage().appended());
            if std::mem::replace(&mut *last, appended) != appended {
                // The producer reports the lack of space. Other errors recur at the next retention check.
                let _ = self.free_space(ReclaimUrgency::Full, PRODUCER_RANGES_MAX, &mut changed);
            }
        }
        wake_all_waiters(&changed);
    }

    /// Deletes the finished records of all queues, and superseded state. Returns the bytes of records freed, and the
    /// first error.
    pub(crate) fn free_finished(&self, urgency: ReclaimUrgency) -> (u64, Result<()>) {
        let mut changed = Vec::new();
        let outcome = {
            let _freeing = self.retention.freeing.lock();
            self.free_space(urgency, usize::MAX, &mut changed)
        };
        wake_all_waiters(&changed);
        outcome
    }

    /// Deletes superseded state. Failures are retried by the next call.
    pub(crate) fn prune(&self) {
        let is_full = self.context.topics.reserve().is_disk_full();
        let mut changed = Vec::new();
        {
            let _pruning = self.retention.pruning.lock();
            self.prune_logs(if is_full { ReclaimUrgency::Full } else { ReclaimUrgency::Routine }, &mut changed);
        }
        wake_all_waiters(&changed);
    }

    /// Prunes the share state log if enough bytes were appended since the last pruning. Other workers block in this
    /// function meanwhile, so that they cannot use up the disk space that pruning needs.
    fn prune_for_worker(&self) {
        let (topics, space) = (&self.context.topics, &self.retention);
        let is_due = || space.pruned_at.load(Ordering::Relaxed) + PRUNE_CHECK_BYTES <= topics.usage().appended();
        let mut changed = Vec::new();
        if is_due() {
            let _pruning = space.pruning.lock();
            if is_due() {
                self.prune_logs(ReclaimUrgency::Full, &mut changed);
                topics.reserve().refill();
                space.pruned_at.store(topics.usage().appended(), Ordering::Relaxed);
            }
        }
        wake_all_waiters(&changed);
    }

    /// Deletes finished records and superseded state. Adds the partitions whose waiters must be woken to `changed`.
    fn free_space(
        &self,
        urgency: ReclaimUrgency,
        ranges_max: usize,
        changed: &mut Vec<Arc<Partition>>,
    ) -> (u64, Result<()>) {
        let topics = &self.context.topics;
        // Read each partition's rewind counter before listing the groups. The counter changes when a group is added or
        // reset, so it reveals any such change that the list misses.
        let queues =
            topics.queue_partitions().into_iter().filter(|_| self.retention.backups.load(Ordering::Relaxed) == 0);
        let queues: Vec<_> = queues.filter_map(|queue| Some((queue.log().ok()?.share_rewinds(), queue))).collect();
        let groups_by_topic = self.groups_by_topic();
        let (mut freed, mut outcome) = (0, Ok(()));
        for (rewinds, queue) in queues {
            let ranges = groups_by_topic.unfinished(&queue, ranges_max, changed);
            let everything = || std::iter::once(0..Offset::MAX).collect();
            let unfinished = UnfinishedOffsets::new(ranges.unwrap_or_else(everything), rewinds);
            match topics.free_finished(&queue, &unfinished, urgency) {
                Ok(bytes) => freed += bytes,
                Err(error) => outcome = outcome.and(Err(error)),
            }
            changed.push(queue);
        }
        {
            let _pruning = self.retention.pruning.lock();
            self.prune_logs(urgency, changed);
        }
        topics.shrink_workspace();
        topics.reserve().refill();
        (freed, outcome)
    }

    fn groups_by_topic(&self) -> GroupsByTopic {
        let mut groups_by_topic = GroupsByTopic::default();
        // Read the list of states lost to corruption before the share-partitions. A reset adds the share-partition
        // first and then removes it from that list, so in this order it appears in at least one of the two.
        let Some(lost) = self.context.state_log.lost() else { return groups_by_topic };
        for key in lost.into_keys() {
            groups_by_topic.groups.entry(key.topic_id).or_default().insert(key.group.into());
        }
        for share in self.all().iter().flat_map(|group| group.share_partitions()) {
            let (topic_id, number) = (share.partition.topic_id(), share.partition.name().partition());
            groups_by_topic.groups.entry(topic_id).or_default().insert(Arc::clone(&share.group.name));
            groups_by_topic.shares.entry((topic_id, number)).or_default().push(share);
        }
        groups_by_topic
    }

    /// Prunes the partitions of the state topic that are mostly superseded. The caller must hold `pruning`. A corrupt
    /// partition is skipped, or the loss of its state would no longer be detected.
    fn prune_logs(&self, urgency: ReclaimUrgency, changed: &mut Vec<Arc<Partition>>) {
        let Ok(Some(topic)) = self.context.state_log.existing_topic() else { return };
        let is_usable =
            |log: &&Arc<Partition>| log.is_materialized() && self.context.state_log.is_intact(log.name().partition());
        let logs: Vec<_> = topic.partitions().iter().filter(is_usable).collect();
        let superseded_max = match urgency {
            // Whole segments are deleted, so a smaller limit would only write more snapshots.
            ReclaimUrgency::Routine => 2 * topic.config().get_segment_bytes(),
            ReclaimUrgency::Full => {
                let store_share = self.context.topics.usage().limit().map_or(u64::MAX, |limit| limit / 32);
                (SUPERSEDED_BYTES_MAX.min(store_share) / logs.len().max(1) as u64).max(4 << 10)
            }
        };
        let logs: Vec<_> = logs.into_iter().filter(|log| log.size().is_ok_and(|size| superseded_max < size)).collect();
        if logs.is_empty() {
            return;
        }
        let by_log = self.shares_by_log();
        for log in logs {
            let number = log.name().partition();
            let shares = by_log.get(&number).into_iter().flatten();
            let live = shares.map(|share| live_bytes(share, urgency)).sum::<u64>()
                + self.context.state_log.orphan_bytes(number);
            if log.size().is_ok_and(|size| 2 * live + superseded_max < size) {
                if let Err(error) = self.prune_log(log) {
                    tracing::warn!("cannot delete superseded share group state: {error}");
                }
                changed.push(Arc::clone(log));
            }
        }
    }

    /// Writes a snapshot of every state in a partition of the state topic, and deletes everything before the snapshots.
    fn prune_log(&self, partition: &Arc<Partition>) -> Result<()> {
        let (log, now) = (partition.log()?, self.context.clock.now());
        // List the share-partitions after rolling the segment, so that the state of one that is added meanwhile is not
        // deleted.
        let end = log.roll_now().unwrap_or_else(|_| log.log_end());
        for share in self.shares_by_log().remove(&partition.name().partition()).unwrap_or_default() {
            let mut writer = share.writer.lock();
            match share.lock_open_state().map(drop) {
                Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
                usable => _ = usable.and_then(|()| share.write_snapshot(&mut writer, false))?,
            }
        }
        self.context.state_log.rewrite_orphans(partition, now)?;
        log.sync_to(log.log_end())?;
        log.delete_records(end, now).map(drop)
    }

    /// Returns the share-partitions, grouped by the partition of `__share_group_state` that stores their state.
    fn shares_by_log(&self) -> BTreeMap<i32, Vec<Arc<SharePartition>>> {
        let mut by_log: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for share in self.all().iter().flat_map(|group| group.share_partitions_after_adds()) {
            let number = share.writer.lock().log.name().partition();
            by_log.entry(number).or_default().push(share);
        }
        by_log
    }
}

/// Estimates the size of a share partition's next snapshot.
fn live_bytes(share: &SharePartition, urgency: ReclaimUrgency) -> u64 {
    /// The approximate size of a batch that holds a snapshot without ranges.
    const EMPTY_SNAPSHOT: u64 = 200;
    let writer = share.writer.lock();
    let state = share.state.lock();
    match urgency {
        ReclaimUrgency::Routine => writer.progress.live_bytes(),
        ReclaimUrgency::Full if state.in_flight.start() == state.in_flight.end() => EMPTY_SNAPSHOT,
        ReclaimUrgency::Full => EMPTY_SNAPSHOT + writer.progress.snapshot_bytes(),
    }
}

/// The share groups that read each topic.
#[derive(Default)]
struct GroupsByTopic {
    /// By topic id: the groups that have state for some partition of the topic, or have lost it.
    groups: HashMap<Uuid, BTreeSet<Arc<str>>>,
    /// The share-partitions of all groups, by topic id and partition number.
    shares: HashMap<(Uuid, i32), Vec<Arc<SharePartition>>>,
}

impl GroupsByTopic {
    /// Returns the offsets that some group has not durably finished, or `None` if that is unknown.
    fn unfinished(
        &self,
        queue: &Partition,
        ranges_max: usize,
        changed: &mut Vec<Arc<Partition>>,
    ) -> Option<Vec<Range<Offset>>> {
        let (topic_id, name) = (queue.topic_id(), queue.name());
        let (groups, shares) = (self.groups.get(&topic_id)?, self.shares.get(&(topic_id, name.partition()))?);
        // A group may have lost its state for this partition, or not yet have reached a partition that was added.
        if shares.len() < groups.len() {
            return None;
        }
        if keeps_dead_letters(&queue.log().ok()?.config()) && !groups.contains(&*format!("redrive.{}", name.topic())) {
            return None;
        }
        let mut ranges = Vec::new();
        for share in shares {
            let state_log = {
                // While `writer` is locked, no write is in progress, so every record that is finished in memory is also
                // finished in the state log. That log is synced below.
                let writer = share.writer.lock();
                let state = share.state.lock();
                let (mut from, mut count) = (0, 0);
                while let Some((first, last)) = state.in_flight.unfinished_from(from) {
                    count += 1;
                    from = if count < ranges_max { last + 1 } else { Offset::MAX };
                    ranges.push(first..from);
                }
                ranges.push(state.in_flight.end()..Offset::MAX);
                Arc::clone(&writer.log)
            };
            let log = state_log.log().ok()?;
            let end = log.log_end();
            if log.durable() < end {
                changed.push(Arc::clone(&state_log));
                log.sync_to(end).ok()?;
            }
        }
        Some(ranges)
    }
}

/// Returns whether a topic keeps its records until they are redriven or discarded, whatever other groups have read.
fn keeps_dead_letters(config: &TopicConfig) -> bool {
    config.get_retention_bytes() == Some(0) && config.clone().errors_deadletterqueue_group_enable(true) == *config
}

fn wake_all_waiters(partitions: &[Arc<Partition>]) {
    for partition in partitions {
        partition.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use crate::broker::Broker;
    use crate::config::TopicConfig;
    use crate::queue::QueueConfig;
    use crate::types::TopicPartition;

    #[test]
    fn finished_jobs_are_kept_while_a_backup_runs() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let topic = TopicConfig::new().retention_bytes(Some(0)).internal_segment_bytes(1000);
        let queue = broker.queue_with("q", QueueConfig::new().topic(topic)).unwrap();
        for _ in 0..5 {
            queue.push([0; 600]).unwrap().wait().unwrap();
        }
        let log_start = || {
            broker.enforce_retention().unwrap();
            broker.partition(&TopicPartition::new("q", 0)).unwrap().log_start().unwrap()
        };
        let hold = broker.engine().shares.hold_for_backup();
        queue.work_until_empty(1, |_| ()).unwrap();
        assert_eq!(log_start(), 0);
        drop(hold);
        assert!(0 < log_start());
    }
}

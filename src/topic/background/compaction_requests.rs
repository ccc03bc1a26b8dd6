//! The decision which logs to compact when space is short.
//!
//! A compaction rewrites a whole log, and frees about as many bytes as are new in it, unless those are tombstones. A store can stay full
//! for weeks, so the smaller that gain is, the longer a log must rest between two requests:
//!
//! | new bytes | is compacted |
//! |---|---|
//! | a fifth of the log, unless that is tiny | at once |
//! | fewer, and an eviction can free as much | not for space |
//! | a 64th of the log, or a tombstone | at once if nothing else frees space, and otherwise once a minute |
//! | fewer | once an hour |
//!
//! An application that deletes a key for each refused record would have a large log compacted for each. So the store instead admits
//! as many bytes as those tombstones are expected to free, until they are worth a compaction.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::cap::Cap;
use crate::collections::SortedMap;
use crate::log::Log;
use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::topic::topic_name::is_internal;
use crate::types::{Offset, TopicPartition};

/// A compaction costs about ten syncs, however small its log is. This many new bytes are worth them, and so is a 256th of the store.
const WORTHWHILE_BYTES_MIN: u64 = 128 << 10;

/// On a full disk, a smaller gain is not worth the part of the disk space reserve that the log's roll uses up.
const FULL_DISK_GAIN_BYTES_MIN: Cap<u64> = Cap::new(256 << 10, 1024);

/// A smaller log with tombstones must still be worth the files of that roll, and few such logs roll at a time.
const FULL_DISK_LOG_BYTES_MIN: Cap<u64> = Cap::new(32 << 10, 512);
const FULL_DISK_SMALL_LOGS_MAX: usize = 4;

/// Every writer searches for space while the disk is full, so each tombstone would otherwise start a compaction.
const FULL_DISK_REST: Duration = Duration::from_secs(1);

/// A smaller log is cheap enough to compact for each tombstone.
const EXPECTED_GAIN_LOG_BYTES_MIN: u64 = 1 << 20;

const SHORT_REST: Duration = Duration::from_secs(60);
const LONG_REST: Duration = Duration::from_secs(3600);

/// What lacks space.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shortage {
    /// The disk is full. `has_reserve` says whether its reserve can spare the files of a few rolls.
    Disk { has_reserve: bool },
    /// `store.max.bytes` is reached, and `store.full.policy` can free `evictable_bytes` instead of refusing a record, which
    /// has `wanted_bytes`.
    Store { evictable_bytes: u64, wanted_bytes: u64 },
}

/// The earlier requests of this process.
#[derive(Debug, Default)]
pub(super) struct CompactionRequests {
    by_partition: SortedMap<TopicPartition, LogHistory>,
}

#[derive(Debug, Default)]
struct LogHistory {
    /// The time of the last request, and the store's count of deletions at that time.
    last_request: Option<(Instant, u64)>,
    /// The offsets of new records that were searched for tombstones.
    searched: Range<Offset>,
    tombstone_count: u64,
    /// The bytes that those are expected to free, if the store relies on that instead of a compaction.
    expected_gain: u64,
}

impl CompactionRequests {
    /// Returns those of all `partitions` that should be compacted now, and records the requests.
    pub(super) fn select<'a>(
        &mut self,
        partitions: &'a [Arc<Partition>],
        shortage: Shortage,
        now: Instant,
    ) -> Vec<&'a Arc<Partition>> {
        let mut earlier = std::mem::take(&mut self.by_partition); // drops the entries of deleted topics
        let mut selected = Vec::new();
        let mut small_logs_left = match shortage {
            Shortage::Disk { has_reserve } => FULL_DISK_SMALL_LOGS_MAX * usize::from(has_reserve),
            Shortage::Store { .. } => usize::MAX,
        };
        for partition in partitions {
            let Some(log) = partition.log().ok().filter(|log| log.config().get_cleanup_policy().compacts()) else {
                continue;
            };
            let mut history = earlier.remove(partition.name()).unwrap_or_default();
            let is_small = log.size() < FULL_DISK_GAIN_BYTES_MIN.get();
            if (!is_small || 0 < small_logs_left) && history.is_due(log, shortage, now) {
                small_logs_left -= usize::from(is_small);
                history = LogHistory {
                    last_request: Some((now, log.disk_usage().deletion_count())),
                    ..LogHistory::default()
                };
                selected.push(partition);
            }
            self.by_partition.insert(partition.name().clone(), history);
        }
        selected
    }

    /// Returns how many bytes the tombstones that the last selection has passed over are expected to free.
    pub(super) fn expected_gain(&self) -> u64 {
        self.by_partition.iter().map(|(_, history)| history.expected_gain).sum()
    }
}

impl LogHistory {
    fn is_due(&mut self, log: &Log, shortage: Shortage, now: Instant) -> bool {
        self.expected_gain = 0;
        let (size, new_bytes, usage) = (log.size(), log.unrequested_dirty_bytes(), log.disk_usage());
        let (gain_min, size_min, evictable_bytes) = match shortage {
            Shortage::Disk { .. } => (FULL_DISK_GAIN_BYTES_MIN.get(), FULL_DISK_LOG_BYTES_MIN.get(), 0),
            Shortage::Store { evictable_bytes, .. } => (1, 0, evictable_bytes),
        };
        let worthwhile_bytes = usage.limit_bytes().map_or(u64::MAX, |limit| limit / 256).min(WORTHWHILE_BYTES_MIN);
        if (size / 5).max(worthwhile_bytes).max(gain_min) <= new_bytes {
            return true;
        }
        if new_bytes <= evictable_bytes || size < size_min {
            return false;
        }
        let rest = self.last_request.map_or(Duration::MAX, |(at, _)| now.saturating_duration_since(at));
        // An internal log grows even while the store is full, and so would be compacted for each refused record.
        let is_only_remedy = !is_internal(log.partition().topic())
            && (FULL_DISK_REST <= rest || !matches!(shortage, Shortage::Disk { .. }))
            && self.last_request.is_some_and(|(_, deletions)| deletions == usage.deletion_count());
        let has_enough_bytes = gain_min <= new_bytes && (LONG_REST <= rest || size / 64 <= new_bytes);
        if !is_only_remedy && rest < SHORT_REST {
            return false;
        }
        has_enough_bytes || self.finds_tombstone(log) && (SHORT_REST <= rest || !self.can_rely_on_gain(log, shortage))
    }

    /// Returns whether the expected gain is so small that it can stand in for a compaction. The sizes of the deleted records are
    /// unknown, so each tombstone counts at least as much as the record that lacks space.
    fn can_rely_on_gain(&mut self, log: &Log, shortage: Shortage) -> bool {
        let Shortage::Store { wanted_bytes, .. } = shortage else { return false };
        let (record_bytes, size) = (log.bytes_per_compacted_record(), log.size());
        let gain = self.tombstone_count.saturating_mul(record_bytes.max(wanted_bytes));
        let can_rely = EXPECTED_GAIN_LOG_BYTES_MIN <= size && 0 < record_bytes && gain < size / 64;
        self.expected_gain = if can_rely { gain } else { 0 };
        can_rely
    }

    /// Searches the records that no earlier call has read. If they are unreadable, the compaction reports that.
    fn finds_tombstone(&mut self, log: &Log) -> bool {
        let (start, end) = (log.first_unrequested_offset(), log.high_watermark());
        if self.searched.start != start {
            (self.searched, self.tombstone_count) = (start..start, 0);
        }
        let unread = std::mem::replace(&mut self.searched.end, end)..end;
        self.tombstone_count += log.count_tombstones_in(unread).unwrap_or(1);
        0 < self.tombstone_count
    }
}

//! The total size of the logs in a data directory, and its limit.

use std::time::{Duration, Instant};

use crate::collections::SortedSet;
use crate::error::{Error, ErrorKind};
use crate::segment::ReaderLivenessToken;
use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, CachePadded, Condvar, Mutex, Ordering, Weak};
use crate::types::{Timestamp, TopicPartition, duration_from_millis};

const TOMBSTONE_RESERVE_BYTES_MIN: u64 = 4096;

/// Returns how many bytes tombstones may add to a store that has reached `limit`.
fn tombstone_reserve_bytes(limit: u64) -> u64 {
    (limit / 16).max(TOMBSTONE_RESERVE_BYTES_MIN)
}

/// The total size of all logs in a data directory, shared by those logs.
///
/// A log adds its size to the total when it is opened, adds each batch that it appends, and subtracts what it deletes.
/// If the data directory has no size limit, producers never check the total or wait for space.
#[derive(Debug, Default)]
pub(crate) struct DiskUsage {
    /// Bytes of record batches in all logs. Each log updates this counter whenever its size changes. The counter
    /// synchronizes no other memory. A stale value at worst admits or rejects a record wrongly when the total is near
    /// the limit.
    bytes: CachePadded<AtomicU64>,
    /// Total bytes ever appended to the logs. If it has changed since the last attempt to reclaim disk space, another
    /// attempt may free more.
    total_appended_bytes: CachePadded<AtomicU64>,
    /// The size of the journal's files, which also counts toward the limit. A stale value is as harmless as for `bytes`.
    journal_bytes: AtomicU64,
    /// The size of the batches that producers hold back to write them together. They count as stored, and count twice
    /// between their append and their completion. That is as harmless as a stale value of `bytes`.
    deferred_bytes: AtomicU64,
    tombstone_reserve: Mutex<TombstoneReserve>,
    /// The sum over all logs of the producers that each has state for. A log updates it under its writer lock. With a
    /// stale value, the server admits or rejects a producer wrongly at its limit.
    producer_states: AtomicUsize,
    /// The number of segments in all logs that are not active. A stale value is as harmless as for `bytes`.
    rolled_segments: AtomicUsize,
    /// The number of logs that this process has appended to. A stale value only changes when a segment rolls.
    written_log_count: AtomicU64,
    /// The number of times that the start of a log has advanced. Like `total_appended_bytes`, it shows that more may be freed.
    deletion_count: AtomicU64,
    /// The size that the logs could reach on their file system, or 0 if that is unknown. A stale value only changes when a segment
    /// rolls.
    disk_capacity_bytes: AtomicU64,
    /// The size limit in bytes, if there is one.
    limit_bytes: Option<u64>,
    /// The mutex for the condition variable `space_freed`. A waiting thread holds it from checking `bytes` until it
    /// starts to wait. A thread that frees space takes it before notifying, so that no wake-up is lost.
    space_wait_lock: Mutex<()>,
    space_freed: Condvar,
    /// Held by the thread that evicts records to free space.
    eviction_lock: Mutex<()>,
    /// Whether a record has been rejected because the data directory reached its size limit. The background thread that
    /// reclaims disk space reads and clears this flag. If it reads a stale value, it reclaims space at its next check
    /// instead.
    has_rejected_append: AtomicBool,
    deleted_segments_in_use: Mutex<Vec<DeletedSegmentInUse>>,
    /// The partitions whose deletions have not been compared with their readers yet.
    unchecked_partitions: Mutex<SortedSet<TopicPartition>>,
    /// An upper bound on the time that retention and compaction use as "now" when they compute the age of records. It
    /// protects records from a sudden jump of the wall clock, and is updated before each round of retention and
    /// compaction. A stale value only delays expiry.
    retention_clock_time: Mutex<Option<Timestamp>>,
}

/// The part of their reserve that tombstones have used since the store was last below its limit.
#[derive(Debug, Default)]
struct TombstoneReserve {
    used_bytes: u64,
    /// The size that they have brought the store to. Space that is freed below it can be used again.
    store_bytes_max: u64,
}

/// Counts a batch toward the limit until it is dropped.
#[derive(Debug)]
pub(crate) struct DeferredBytes {
    usage: Arc<DiskUsage>,
    len: u64,
}

impl DeferredBytes {
    pub(crate) fn bytes(&self) -> u64 {
        self.len
    }
}

impl Drop for DeferredBytes {
    fn drop(&mut self) {
        self.usage.deferred_bytes.fetch_sub(self.len, Ordering::Relaxed);
        self.usage.wake_all();
    }
}

/// A segment that was removed from its log but is still referenced by readers.
#[derive(Debug)]
struct DeletedSegmentInUse {
    readers: Weak<ReaderLivenessToken>,
    bytes: u64,
    deleted_at: Timestamp,
}

/// The disk space of removed segments that readers still reference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeletedSpaceInUse {
    pub(crate) bytes: u64,
    /// Time since the oldest of these segments was removed.
    pub(crate) oldest_segment_age: Option<Duration>,
}

impl DiskUsage {
    /// Creates a disk usage counter that starts at zero bytes, with an optional size `limit` in bytes.
    pub(crate) fn new(limit: Option<u64>) -> Self {
        DiskUsage { limit_bytes: limit, ..DiskUsage::default() }
    }

    /// Returns the time that retention and compaction use as "now" to compute the age of records. It is `now`, or an
    /// earlier time if the wall clock has jumped forward.
    pub(in crate::log) fn retention_clock_time(&self, now: Timestamp) -> Timestamp {
        self.retention_clock_time.lock().map_or(now, |latest| latest.min(now))
    }

    /// Sets the upper bound on the time that retention and compaction use as "now" to compute the age of records.
    pub(crate) fn set_retention_clock_limit(&self, latest: Timestamp) {
        *self.retention_clock_time.lock() = Some(latest);
    }

    /// Returns the bytes of record batches in all logs.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the size limit in bytes, if there is one.
    pub(crate) fn limit_bytes(&self) -> Option<u64> {
        self.limit_bytes
    }

    /// Returns whether `size` more bytes fit within the limit.
    pub(crate) fn has_space(&self, size: u64) -> bool {
        self.limit_bytes.is_none_or(|limit| self.counted_bytes().saturating_add(size) <= limit)
    }

    /// Returns all bytes that count toward the limit.
    fn counted_bytes(&self) -> u64 {
        self.bytes_with_journal().saturating_add(self.deferred_bytes())
    }

    /// Counts a batch of `len` bytes whose write is deferred. Returns `None` if such batches would exceed a 64th of the limit,
    /// which is less than an eviction frees.
    pub(crate) fn count_deferred(self: &Arc<Self>, len: u64) -> Option<DeferredBytes> {
        self.limit_bytes.filter(|limit| self.deferred_bytes() + len <= limit / 64)?;
        self.deferred_bytes.fetch_add(len, Ordering::Relaxed);
        Some(DeferredBytes { usage: Arc::clone(self), len })
    }

    pub(crate) fn deferred_bytes(&self) -> u64 {
        self.deferred_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether `size` bytes of tombstones fit beside `other_bytes` that are not counted yet, and takes them from their reserve
    /// if the store is full. Open batches, commits and a lowered limit can leave the store far above its limit. They do not use up
    /// the reserve, because a compacted topic has no other way out.
    pub(crate) fn admit_tombstones(&self, size: u64, other_bytes: u64) -> bool {
        let total = self.counted_bytes().saturating_add(other_bytes).saturating_add(size);
        let Some(limit) = self.limit_bytes.filter(|limit| *limit < total) else { return true };
        let mut reserve = self.tombstone_reserve.lock();
        if reserve.used_bytes.saturating_add(size) <= tombstone_reserve_bytes(limit) {
            reserve.used_bytes += size;
            reserve.store_bytes_max = reserve.store_bytes_max.max(total);
        }
        total <= reserve.store_bytes_max.max(limit.saturating_add(tombstone_reserve_bytes(limit)))
    }

    /// Returns whether a job's result of `size` bytes fits.
    pub(crate) fn has_space_for_result(&self, size: u64) -> bool {
        let with_reserve = |limit: u64| limit.saturating_add(self.result_reserve_bytes());
        self.limit_bytes.is_none_or(|limit| self.counted_bytes().saturating_add(size) <= with_reserve(limit))
    }

    /// Returns by how many bytes results may exceed the limit, which is half as much as tombstones may.
    pub(crate) fn result_reserve_bytes(&self) -> u64 {
        self.limit_bytes.map_or(0, |limit| tombstone_reserve_bytes(limit) - limit / 32)
    }

    pub(crate) fn bytes_with_journal(&self) -> u64 {
        self.bytes().saturating_add(self.journal_bytes.load(Ordering::Relaxed))
    }

    /// Sets the size of the journal's files, and wakes the threads that wait for space if it has shrunk.
    pub(in crate::log) fn set_journal_bytes(&self, bytes: u64) {
        if bytes < self.journal_bytes.swap(bytes, Ordering::Relaxed) {
            self.wake_all();
        }
    }

    /// Returns the total size in bytes to which the logs must shrink, by deleting old segments, before a record of
    /// `size` bytes is accepted. It leaves at least 5 % of the size limit free, so that the next record does not need
    /// another deletion.
    pub(crate) fn eviction_target_bytes(&self, size: u64) -> u64 {
        let for_logs = self.limit_bytes.map(|limit| limit.saturating_sub(self.journal_bytes.load(Ordering::Relaxed)));
        let needed = size.saturating_add(self.deferred_bytes());
        for_logs.map_or(u64::MAX, |limit| (limit - limit / 20).min(limit.saturating_sub(needed)))
    }

    /// Blocks until `size` bytes fit, the deadline passes, or `is_cancelled` returns `true` after a
    /// [wake-up](DiskUsage::wake_all). Returns whether the bytes fit.
    pub(crate) fn wait_for_space(&self, size: u64, deadline: Option<Instant>, is_cancelled: impl Fn() -> bool) -> bool {
        let mut waiting = self.space_wait_lock.lock();
        loop {
            if self.has_space(size) {
                return true;
            }
            if is_cancelled() {
                return false;
            }
            match deadline {
                None => self.space_freed.wait(&mut waiting),
                Some(deadline) if self.space_freed.wait_until(&mut waiting, deadline).timed_out() => {
                    return self.has_space(size);
                }
                Some(_) => {}
            }
        }
    }

    /// Wakes all threads that wait for space, so that they check again.
    pub(crate) fn wake_all(&self) {
        drop(self.space_wait_lock.lock()); // any thread that has already checked `bytes` is now waiting on `space_freed`
        self.space_freed.notify_all();
    }

    /// Takes the eviction lock, waiting for any thread that is evicting records.
    pub(crate) fn lock_eviction(&self) -> impl Sized + '_ {
        self.eviction_lock.lock()
    }

    /// Builds the error for a record that does not fit within the data directory's size limit. Also sets
    /// `has_rejected_append`, so that the background thread reclaims space.
    #[cold]
    pub(crate) fn reject_as_full(&self) -> Error {
        self.reject_as_full_with(0)
    }

    /// Like [`reject_as_full`](DiskUsage::reject_as_full), for a caller that also counts `overhead` bytes of other files.
    #[cold]
    pub(crate) fn reject_as_full_with(&self, overhead: u64) -> Error {
        self.has_rejected_append.store(true, Ordering::Relaxed);
        Error::new(ErrorKind::StoreFull {
            used: self.counted_bytes().saturating_add(overhead),
            limit: self.limit_bytes.unwrap_or(u64::MAX),
        })
    }

    /// Returns whether [`reject_as_full`](DiskUsage::reject_as_full) has been called since the last call of this method.
    pub(crate) fn take_rejected_append_flag(&self) -> bool {
        self.has_rejected_append.swap(false, Ordering::Relaxed)
    }

    /// Adds `bytes` to the total.
    pub(in crate::log) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that a log has state for `new` producers instead of `old`.
    pub(in crate::log) fn replace_producer_states(&self, old: usize, new: usize) {
        self.producer_states.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }

    /// Returns the sum over all logs of the producers that each has state for.
    #[cfg(feature = "server")]
    pub(crate) fn producer_states(&self) -> usize {
        self.producer_states.load(Ordering::Relaxed)
    }

    /// Records that `added` segments that are not active have replaced `removed` ones.
    pub(in crate::log) fn replace_rolled_segments(&self, removed: usize, added: usize) {
        self.rolled_segments.fetch_add(added.wrapping_sub(removed), Ordering::Relaxed);
    }

    /// Returns the number of segments in all logs that are not active.
    #[cfg(feature = "server")]
    pub(crate) fn rolled_segments(&self) -> usize {
        self.rolled_segments.load(Ordering::Relaxed)
    }

    /// Records that this process has begun to append to a log, or that such a log was deleted.
    pub(in crate::log) fn change_written_log_count(&self, change: i64) {
        self.written_log_count.fetch_add(change.cast_unsigned(), Ordering::Relaxed);
    }

    /// Records how many bytes are free on the file system, if that is known.
    pub(crate) fn set_free_disk_bytes(&self, free: Option<u64>) {
        self.disk_capacity_bytes
            .store(free.map_or(0, |free| free.saturating_add(self.bytes()).max(1)), Ordering::Relaxed);
    }

    /// Returns the size in bytes that the logs could reach on their file system.
    pub(super) fn disk_capacity_bytes(&self) -> u64 {
        Some(self.disk_capacity_bytes.load(Ordering::Relaxed)).filter(|bytes| 0 < *bytes).unwrap_or(u64::MAX)
    }

    pub(super) fn written_log_count(&self) -> u64 {
        self.written_log_count.load(Ordering::Relaxed)
    }

    /// Returns a number that changes with every append and every deletion of records.
    pub(crate) fn change_count(&self) -> u64 {
        self.total_appended_bytes().wrapping_add(self.deletion_count())
    }

    /// Returns how often the start of a log has advanced.
    pub(crate) fn deletion_count(&self) -> u64 {
        self.deletion_count.load(Ordering::Relaxed)
    }

    /// Adds an appended batch of `bytes` to the total.
    pub(in crate::log) fn add_appended(&self, bytes: u64) {
        self.add(bytes);
        self.total_appended_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes appended to all logs since they were opened.
    pub(crate) fn total_appended_bytes(&self) -> u64 {
        self.total_appended_bytes.load(Ordering::Relaxed)
    }

    /// Subtracts `bytes` from the total, and wakes the threads that wait for space.
    pub(in crate::log) fn remove(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if self.limit_bytes.is_some() {
            if self.has_space(0) {
                *self.tombstone_reserve.lock() = TombstoneReserve::default();
            }
            self.wake_all();
        }
    }

    /// Remembers a deleted segment of `bytes` bytes that readers still hold open, so that its disk space is reported as
    /// in use until they drop it. `now` is the time of the deletion.
    pub(in crate::log) fn track_deleted_segment_in_use(
        &self,
        readers: Weak<ReaderLivenessToken>,
        bytes: u64,
        now: Timestamp,
    ) {
        if readers.strong_count() > 0 && bytes > 0 {
            let mut pins = self.deleted_segments_in_use.lock();
            pins.retain(|pin| pin.readers.strong_count() > 0);
            pins.push(DeletedSegmentInUse { readers, bytes, deleted_at: now });
        }
    }

    /// Records that the start of a log has advanced.
    pub(in crate::log) fn record_deletion(&self) {
        self.deletion_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the log of `partition` has deletions to compare with its readers.
    pub(in crate::log) fn request_deletion_check(&self, partition: &TopicPartition) {
        self.unchecked_partitions.lock().insert(partition.clone());
    }

    /// Returns the partitions for which a check was requested since the last call.
    pub(crate) fn take_partitions_with_deletions(&self) -> SortedSet<TopicPartition> {
        std::mem::take(&mut self.unchecked_partitions.lock())
    }

    /// Returns the size and age of the removed segments that readers still reference at `now`.
    pub(crate) fn deleted_space_in_use(&self, now: Timestamp) -> DeletedSpaceInUse {
        let mut pins = self.deleted_segments_in_use.lock();
        pins.retain(|pin| pin.readers.strong_count() > 0);
        let since = pins.iter().map(|pin| pin.deleted_at).min();
        let age = |since| duration_from_millis(now.saturating_sub(since));
        DeletedSpaceInUse { bytes: pins.iter().map(|pin| pin.bytes).sum(), oldest_segment_age: since.map(age) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::Arc;

    #[test]
    fn disk_usage_without_limit_always_reports_free_space() {
        let usage = DiskUsage::new(None);
        usage.add(u64::MAX);
        assert!(usage.has_space(u64::MAX) && usage.wait_for_space(1, None, || false));
    }

    #[test]
    fn has_space_is_false_above_size_limit() {
        let usage = DiskUsage::new(Some(100));
        usage.add(90);
        assert!(usage.has_space(10) && !usage.has_space(11) && !usage.has_space(u64::MAX));
        assert_eq!(
            (usage.eviction_target_bytes(1), usage.eviction_target_bytes(30), usage.eviction_target_bytes(101)),
            (95, 70, 0)
        );
        usage.remove(1);
        assert!(usage.has_space(11));
        assert_eq!(usage.reject_as_full().kind(), &ErrorKind::StoreFull { used: 89, limit: 100 });
    }

    #[test]
    fn wait_for_space_gives_up_when_cancelled_or_timed_out() {
        let usage = DiskUsage::new(Some(100));
        usage.add(100);
        assert!(!usage.wait_for_space(1, None, || true));
        #[expect(clippy::disallowed_methods, reason = "the test needs a deadline that has already passed")]
        let now = Instant::now();
        assert!(!usage.wait_for_space(1, Some(now), || false));
    }

    /// Each round completes only if its wake-up arrives.
    #[test]
    fn freeing_space_always_wakes_waiter() {
        let usage = DiskUsage::new(Some(1));
        usage.add(1);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..10_000 {
                    assert!(usage.wait_for_space(1, None, || false));
                    usage.add(1);
                }
            });
            for _ in 0..10_000 {
                while usage.bytes() == 0 {
                    std::thread::yield_now();
                }
                usage.remove(1);
            }
        });
    }

    #[test]
    fn deleted_segment_occupies_disk_space_until_readers_drop_it() {
        let (usage, first, second) =
            (DiskUsage::default(), Arc::<ReaderLivenessToken>::default(), Arc::<ReaderLivenessToken>::default());
        usage.track_deleted_segment_in_use(Weak::new(), 1000, 0);
        assert_eq!(usage.deleted_space_in_use(0), DeletedSpaceInUse::default());
        usage.track_deleted_segment_in_use(Arc::downgrade(&first), 10, 1000);
        usage.track_deleted_segment_in_use(Arc::downgrade(&second), 20, 3000);
        assert_eq!(
            usage.deleted_space_in_use(4000),
            DeletedSpaceInUse { bytes: 30, oldest_segment_age: Some(Duration::from_secs(3)) }
        );
        drop(first);
        assert_eq!(
            usage.deleted_space_in_use(2000),
            DeletedSpaceInUse { bytes: 20, oldest_segment_age: Some(Duration::ZERO) },
            "the clock was set back"
        );
        drop(second);
        assert_eq!(usage.deleted_space_in_use(4000), DeletedSpaceInUse::default());
    }
}

//! The total size of the logs in a data directory. `topic/admission.rs` compares it with the limit.

use std::time::{Duration, Instant};

use crate::collections::SortedSet;
use crate::segment::ReaderLivenessToken;
use crate::sync::{Arc, AtomicU64, AtomicUsize, CachePadded, Condvar, Mutex, Ordering, Weak};
use crate::types::{Timestamp, TopicPartition, duration_from_millis};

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
    /// The fewest counted bytes that a deletion has left since admission last asked. A stale value delays the reuse of a reserve.
    lowest_counted_bytes: AtomicU64,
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
    deleted_segments_in_use: Mutex<Vec<DeletedSegmentInUse>>,
    /// The partitions whose deletions have not been compared with their readers yet.
    unchecked_partitions: Mutex<SortedSet<TopicPartition>>,
    /// An upper bound on the time that retention and compaction use as "now" when they compute the age of records. It
    /// protects records from a sudden jump of the wall clock, and is updated before each round of retention and
    /// compaction. A stale value only delays expiry.
    retention_clock_time: Mutex<Option<Timestamp>>,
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

    /// Returns whether the journal may grow by `bytes`. It is optional, so it takes only space that is unused.
    pub(in crate::log) fn has_unused_bytes(&self, bytes: u64) -> bool {
        self.limit_bytes.is_none_or(|limit| self.counted_bytes().saturating_add(bytes) <= limit)
    }

    /// Returns the fewest counted bytes after any deletion since the last call, or `u64::MAX` if there was none.
    pub(crate) fn take_lowest_counted_bytes(&self) -> u64 {
        self.lowest_counted_bytes.swap(u64::MAX, Ordering::Relaxed)
    }

    /// Returns all bytes that count toward the limit.
    #[inline]
    pub(crate) fn counted_bytes(&self) -> u64 {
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

    pub(crate) fn bytes_with_journal(&self) -> u64 {
        self.bytes().saturating_add(self.journal_bytes.load(Ordering::Relaxed))
    }

    /// Sets the size of the journal's files, and wakes the threads that wait for space if it has shrunk.
    pub(in crate::log) fn set_journal_bytes(&self, bytes: u64) {
        if bytes < self.journal_bytes.swap(bytes, Ordering::Relaxed) {
            self.wake_all();
        }
    }

    /// Blocks until `is_over` returns true or `deadline` passes. It asks again after each [wake-up](DiskUsage::wake_all).
    pub(crate) fn wait_for_space(&self, deadline: Instant, is_over: &dyn Fn() -> bool) {
        let mut waiting = self.space_wait_lock.lock();
        while !is_over() && !self.space_freed.wait_until(&mut waiting, deadline).timed_out() {}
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

    /// Replaces the total. No log may be changing.
    pub(crate) fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
        self.lowest_counted_bytes.store(u64::MAX, Ordering::Relaxed);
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
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(bytes <= before, "a log has freed bytes that it had not counted");
        if self.limit_bytes.is_some() {
            self.lowest_counted_bytes.fetch_min(self.counted_bytes(), Ordering::Relaxed);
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
    fn lowest_size_after_a_deletion_is_reported_once() {
        let usage = DiskUsage::new(Some(100));
        usage.take_lowest_counted_bytes();
        usage.add(150);
        usage.remove(60);
        usage.add(60);
        usage.remove(10);
        assert_eq!([(); 2].map(|()| usage.take_lowest_counted_bytes()), [90, u64::MAX]);
    }

    /// Each round completes only if its wake-up arrives.
    #[test]
    fn freeing_space_always_wakes_waiter() {
        let usage = DiskUsage::new(Some(1));
        usage.add(1);
        #[expect(clippy::disallowed_methods, reason = "the test needs a deadline that never passes")]
        let never = Instant::now() + Duration::from_secs(86_400);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..10_000 {
                    usage.wait_for_space(never, &|| usage.bytes() == 0);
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

//! The size limits of a fetch, and its wait for `min_bytes`, like Kafka's `DelayedFetch`.

use std::borrow::Borrow;

use super::append_watch::{AppendWatch, wait_for_appends};
use super::options::FetchOptions;
use crate::config::{BrokerConfig, IsolationLevel};
use crate::error::Result;
use crate::log::{FetchBudget, FetchStopReason, Fetched};
use crate::sync::{Arc, AtomicU64, Ordering};
use crate::topic::fetch::buffer::FetchBuffers;
use crate::topic::fetch::read_ahead::ReadAheadQueue;
use crate::topic::partition::Partition;
use crate::types::Offset;
use crate::wait::{Deadlines, Waiter};

/// The settings and services that all fetches of a broker share.
#[derive(Debug, Default)]
pub(crate) struct FetchLimits {
    /// Maximum number of bytes that any fetch returns.
    pub(crate) bytes_max: usize,
    /// Whether a fetch result may span several segments.
    pub(crate) may_span_segments: bool,
    /// Wakes async fetches at their deadlines. It is `None` in a read-only broker, which has no timer thread.
    pub(crate) async_wait_deadlines: Option<Arc<Deadlines>>,
    /// The announcements of the directory's writer, if that is another process.
    pub(crate) append_watch: Option<Box<dyn AppendWatch>>,
    pub(crate) read_ahead: Arc<ReadAheadQueue>,
    pub(crate) buffers: FetchBuffers,
    /// Number of consumer positions that were reset because they were past the log end. Consumers increment it, and
    /// only statistics read it.
    pub(crate) resets_past_log_end_count: AtomicU64,
}

impl FetchLimits {
    /// Creates the limits that `config` sets, with no service that wakes a waiting fetch.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        FetchLimits {
            bytes_max: config.get_fetch_max_bytes(),
            may_span_segments: config.get_fetch_cross_segments(),
            ..FetchLimits::default()
        }
    }

    /// Counts a consumer position that was reset because it was past the log end.
    pub(crate) fn count_position_reset_past_log_end(&self) {
        self.resets_past_log_end_count.fetch_add(1, Ordering::Relaxed);
    }
}

/// One pass over the partitions of a fetch, which tracks the remaining size budget and the bytes still needed.
///
/// The rules follow Kafka's `ReplicaManager.readFromLog`.
#[derive(Debug)]
pub(crate) struct FetchAttempt {
    /// How many more bytes this fetch may return, across all its partitions.
    remaining_budget_bytes: usize,
    /// Whether the next batch is returned even if it exceeds the fetch's size limits. This is true until some partition
    /// has returned data, so that an oversized batch cannot block a consumer.
    allow_oversized_first_batch: bool,
    /// Bytes still needed to reach `min_bytes`.
    bytes_short_of_min: usize,
    /// Whether the fetch must complete without waiting, because of an error or corrupt data.
    must_complete_now: bool,
}

impl FetchAttempt {
    pub(crate) fn new(options: &FetchOptions, limits: &FetchLimits) -> Self {
        let remaining_budget_bytes = options.max_bytes.min(limits.bytes_max);
        FetchAttempt {
            remaining_budget_bytes,
            allow_oversized_first_batch: true,
            bytes_short_of_min: options.min_bytes.min(remaining_budget_bytes),
            must_complete_now: false,
        }
    }

    /// Reads one partition, and subtracts the bytes read from the number of bytes that this fetch may still return.
    #[inline]
    pub(crate) fn read(&mut self, partition: &Partition, offset: Offset, options: &FetchOptions) -> Result<Fetched> {
        self.read_with_partition_limit(options.max_partition_bytes, partition, offset, options.isolation_level)
    }

    /// Like [`read`](FetchAttempt::read), but with `bytes_max` as the limit for this partition.
    #[inline]
    pub(super) fn read_with_partition_limit(
        &mut self,
        bytes_max: usize,
        partition: &Partition,
        offset: Offset,
        level: IsolationLevel,
    ) -> Result<Fetched> {
        let limit = bytes_max.min(self.remaining_budget_bytes);
        let crosses_segments = partition.fetch_limits().may_span_segments;
        let budget = FetchBudget {
            bytes_max: limit,
            at_least_one_batch: self.allow_oversized_first_batch,
            may_cross_segments: crosses_segments,
        };
        let fetched = partition.fetch_now(offset, level, budget);
        match &fetched {
            Ok(fetched) => {
                let len = fetched.len();
                self.allow_oversized_first_batch &= len == 0;
                self.remaining_budget_bytes = self.remaining_budget_bytes.saturating_sub(len);
                // If the read stopped at the size limit, count the full limit toward `min_bytes`, because waiting would
                // not make the result larger.
                let counted = if fetched.stop_reason() == FetchStopReason::Budget { len.max(limit) } else { len };
                self.bytes_short_of_min = self.bytes_short_of_min.saturating_sub(counted);
                self.must_complete_now |= fetched.stop_reason() == FetchStopReason::Damage;
            }
            Err(_) => self.must_complete_now = true,
        }
        fetched
    }

    /// Returns the number of bytes to wait for, or `None` if the fetch should complete now.
    #[inline]
    pub(crate) fn bytes_short_of_min(&self) -> Option<usize> {
        (0 < self.bytes_short_of_min && !self.must_complete_now).then_some(self.bytes_short_of_min)
    }
}

/// A waiting fetch, whose waiter is registered with each of its partitions. Dropping it unregisters the waiter.
#[derive(Debug)]
pub(crate) struct DelayedFetch<P: Borrow<Partition>> {
    waiter: Arc<Waiter>,
    partitions: Vec<P>,
}

impl<P: Borrow<Partition>> DelayedFetch<P> {
    /// Registers `waiter` with each partition in `found`, which also holds the result of the read just made from that
    /// partition. The waiter is woken when `missing_bytes` more bytes are readable in total. It is also woken when a
    /// partition fails or closes, or when its log start moves past the fetch offset.
    ///
    /// These conditions are checked again after registering, so an event between the caller's read and this call also
    /// wakes the waiter.
    pub(crate) fn new<'a>(
        waiter: &Arc<Waiter>,
        found: impl IntoIterator<Item = (P, Option<&'a Fetched>)>,
        missing_bytes: usize,
    ) -> Self {
        let missing_bytes = i64::try_from(missing_bytes).unwrap_or(i64::MAX);
        let waits: Vec<_> = found.into_iter().map(|(partition, found)| PartitionWait::new(partition, found)).collect();
        waiter.set_progress_needed_to_wake(missing_bytes);
        let is_single_partition = waits.len() == 1;
        for wait in &waits {
            let waiters = wait.partition.borrow().fetch_waiters();
            match wait.new_bytes_start_position {
                // The read stopped at an open transaction, so wake on the next byte. Even a small commit or abort
                // marker can make a large amount of data readable.
                Some(from) if wait.is_blocked_by_transaction => waiters.add(from.saturating_add(1), waiter),
                Some(from) if is_single_partition => waiters.add(from.saturating_add(missing_bytes), waiter),
                Some(from) => waiters.add_with_cross_list_progress(from, waiter),
                None => waiters.add_without_target(waiter),
            }
        }
        // Records may have been appended between the caller's read and the registration above. Notify each partition's
        // waiting fetches of its current end, so that those bytes also count toward `missing_bytes`.
        waits.iter().for_each(PartitionWait::notify_fetches_of_readable_end);
        if waits.iter().any(PartitionWait::must_complete) {
            waiter.wake();
        }
        DelayedFetch { waiter: Arc::clone(waiter), partitions: waits.into_iter().map(|wait| wait.partition).collect() }
    }

    pub(crate) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }
}

impl<P: Borrow<Partition>> Drop for DelayedFetch<P> {
    fn drop(&mut self) {
        let partitions =
            self.partitions.iter().map(Borrow::borrow).filter(|partition| partition.check_not_forked().is_ok());
        for partition in partitions {
            partition.fetch_waiters().remove(&self.waiter);
        }
    }
}

/// The condition that a fetch waits for in one partition.
struct PartitionWait<P> {
    partition: P,
    offset: Offset,
    /// The byte position of the partition's high watermark when the fetch read it. Bytes that become visible beyond
    /// this position count toward `min_bytes`. It is `None` if new data in this partition would not enlarge the fetch
    /// result.
    new_bytes_start_position: Option<i64>,
    /// Whether the read stopped at an open transaction.
    is_blocked_by_transaction: bool,
}

impl<P: Borrow<Partition>> PartitionWait<P> {
    fn new(partition: P, found: Option<&Fetched>) -> Self {
        let Some(found) = found else {
            return PartitionWait {
                partition,
                offset: Offset::MAX,
                new_bytes_start_position: None,
                is_blocked_by_transaction: false,
            };
        };
        let is_blocked_by_transaction = found.stop_reason() == FetchStopReason::Transaction;
        let new_bytes_start_position = (is_blocked_by_transaction || found.stop_reason() == FetchStopReason::End)
            .then_some(found.high_watermark_byte_position());
        PartitionWait { partition, offset: found.offset(), new_bytes_start_position, is_blocked_by_transaction }
    }

    /// Passes the byte position of the partition's high watermark to its waiting fetches, which wakes those that now
    /// have enough data.
    fn notify_fetches_of_readable_end(&self) {
        let partition = self.partition.borrow();
        if let Some(log) = partition.opened_log().filter(|_| self.new_bytes_start_position.is_some()) {
            partition.fetch_waiters().wake(log.high_watermark_position().byte_position);
        }
    }

    /// Returns whether the wait must end regardless of new data: the partition has failed or closed, or the offset is
    /// below the log start.
    fn must_complete(&self) -> bool {
        let partition = self.partition.borrow();
        let is_below_start = |log: &crate::log::Log| self.offset < log.log_start();
        partition.check_can_receive_records().is_err() || partition.opened_log().is_some_and(is_below_start)
    }
}

impl Partition {
    /// Reads whole batches from `offset` up to the high watermark, within the limits of `options`. Nothing is copied.
    ///
    /// If fewer than [`min_bytes`](FetchOptions::min_bytes) are available, the call waits up to
    /// [`max_wait`](FetchOptions::max_wait) for more. An offset from the high watermark to the log end gives an empty result
    /// after the wait.
    ///
    /// If enough data is available, the call takes no lock. It makes a system call only to open a segment, and allocates only if
    /// the result spans more than two segments.
    ///
    /// To read one record by its offset, set [`max_bytes`](FetchOptions::max_bytes) to 0. The fetch then returns only the batch
    /// with that record, and takes a shorter path.
    ///
    /// Pages that are not in memory are read from disk when you access the records. [`is_cached`](Partition::is_cached) checks
    /// whether they are in memory, and [`warm_up`](Partition::warm_up) loads them.
    ///
    /// # Errors
    ///
    /// - [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) if `offset` is outside `log_start..=log_end`, also if the log
    ///   start passes it during the call. The error contains these offsets.
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord) if a batch header is corrupt.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if the topic is deleted.
    ///
    /// If nothing is left to read and no more records can arrive, the call fails instead of waiting. It returns
    /// [`Closed`](crate::ErrorKind::Closed) if the broker is closed, or the error that prevents appends to the log.
    pub fn fetch(&self, offset: Offset, options: &FetchOptions) -> Result<Fetched> {
        // After a deletion, the batch may belong to a new topic with the same name.
        if options.is_point_read()
            && let Some(fetched) = self.log()?.fetch_single_batch(offset, || self.exists())
        {
            return Ok(fetched);
        }
        self.fetch_within_limits(offset, options)
    }

    #[inline(never)]
    fn fetch_within_limits(&self, offset: Offset, options: &FetchOptions) -> Result<Fetched> {
        let mut pass = FetchAttempt::new(options, self.fetch_limits());
        let fetched = pass.read(self, offset, options)?;
        match pass.bytes_short_of_min() {
            Some(missing_bytes) if !options.max_wait.is_zero() => {
                self.wait_for_min_bytes(fetched, missing_bytes, offset, options)
            }
            _ => Ok(fetched),
        }
    }

    /// Returns whether a fetch of `bytes` bytes from `offset` is known to need no disk read.
    ///
    /// This covers both finding the records and accessing them. The check does not wait for the device. For pages that this
    /// process has not accessed yet, it costs about as much as copying them.
    ///
    /// The result is false if residency is unknown. That is the case if a segment is not open, if [nothing is
    /// mapped](crate::ReadMode::Pread), or if the operating system does not report it, as for files that belong to
    /// another user and that this user cannot write. The operating system can evict cached pages at any time if it
    /// needs the memory.
    ///
    /// # Errors
    ///
    /// [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) as in [`fetch`](Partition::fetch), and the errors of
    /// [`log_start`](Partition::log_start).
    pub fn is_cached(&self, offset: Offset, bytes: usize) -> Result<bool> {
        self.log()?.is_in_page_cache(offset, bytes)
    }

    /// Loads the existing data for a fetch of `bytes` bytes from `offset` into memory, and blocks until it is loaded.
    ///
    /// Call it on a thread that may block, on behalf of one that must not.
    ///
    /// # Errors
    ///
    /// The errors of [`is_cached`](Partition::is_cached), and [`Io`](crate::ErrorKind::Io) if the device cannot read the data.
    /// Accessing such data through a memory map would kill the process with SIGBUS.
    pub fn warm_up(&self, offset: Offset, bytes: usize) -> Result<()> {
        self.log()?.load_into_page_cache(offset, bytes)
    }

    #[cold]
    fn wait_for_min_bytes(
        &self,
        mut fetched: Fetched,
        mut missing_bytes: usize,
        offset: Offset,
        options: &FetchOptions,
    ) -> Result<Fetched> {
        let deadline = self.clock().instant().checked_add(options.max_wait);
        let waiter = Arc::new(Waiter::default());
        loop {
            if let Err(error) = self.check_can_receive_records() {
                return if fetched.is_empty() { Err(error) } else { Ok(fetched) };
            }
            let parked = DelayedFetch::new(&waiter, [(self, Some(&fetched))], missing_bytes);
            wait_for_appends([(self, fetched.high_watermark())].into_iter(), &waiter, deadline);
            drop(parked);
            let is_expired = deadline.is_some_and(|deadline| deadline <= self.clock().instant());
            let mut pass = FetchAttempt::new(options, self.fetch_limits());
            fetched = pass.read(self, offset, options)?;
            match pass.bytes_short_of_min() {
                Some(still_missing) if !is_expired => missing_bytes = still_missing,
                _ => return Ok(fetched),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::TopicConfig;
    use crate::record::BatchBuilder;
    use crate::types::{Compression, Durability, TopicPartition};

    /// Size in bytes of the batch that [`append`] writes.
    const BATCH: usize = 100;

    fn partitions() -> (tempfile::TempDir, Broker, [Arc<Partition>; 2]) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 2, TopicConfig::new().durability(Durability::Os)).unwrap();
        let partitions = [0, 1].map(|number| broker.partition(&TopicPartition::new("t", number)).unwrap());
        (dir, broker, partitions)
    }

    fn append(partition: &Arc<Partition>) {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(&[7; 32]), std::iter::empty());
        let batch = builder.finish(Compression::None, None).unwrap();
        assert_eq!(batch.len(), BATCH);
        partition.append(batch, Durability::Os, false).unwrap();
        partition.wake_waiters();
    }

    /// The bytes are appended after the fetch has read its partitions, and before it registers its waiter.
    #[test]
    fn bytes_appended_just_before_fetch_waits_count_toward_min_bytes() {
        let (_dir, _broker, partitions) = partitions();
        let pass = partitions.each_ref().map(|partition| partition.fetch(0, &FetchOptions::new()).unwrap());
        append(&partitions[0]);
        let waiter = Arc::new(Waiter::default());
        let found = partitions.each_ref().into_iter().map(|partition| partition.as_ref()).zip(pass.iter().map(Some));
        let parked = DelayedFetch::new(&waiter, found, 2 * BATCH);
        let is_woken = || waiter.wait_until(Some(partitions[0].clock().instant()));
        assert!(!is_woken(), "woken with only half of the required bytes");
        append(&partitions[1]);
        assert!(is_woken(), "not woken although all required bytes are visible");
        append(&partitions[1]);
        assert!(!is_woken(), "once");
        drop(parked);
    }

    /// The partition that fails has already returned `max_partition_bytes`, so the fetch is not waiting for its data.
    #[test]
    fn failure_of_any_partition_wakes_a_waiting_fetch() {
        let (_dir, _broker, partitions) = partitions();
        let [full, empty] = &partitions;
        append(full);
        append(full);
        let options = FetchOptions::new().max_partition_bytes(BATCH);
        let pass = partitions.each_ref().map(|partition| partition.fetch(0, &options).unwrap());
        assert_eq!(pass[0].stop_reason(), FetchStopReason::Budget);
        let waiter = Arc::new(Waiter::default());
        let parked = DelayedFetch::new(&waiter, [(&**full, Some(&pass[0])), (&**empty, Some(&pass[1]))], BATCH);
        full.log().unwrap().mark_failed(crate::error::Error::storage("injected disk failure"));
        full.wake_waiters(); // as a failed append does
        assert!(waiter.wait_until(Some(full.clock().instant())));
        drop(parked);
    }
}

//! Fetching from several partitions.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::append_watch::wait_for_appends;
use super::delayed_fetch::{DelayedFetch, FetchAttempt};
use super::future::AsyncFetchWait;
use super::options::FetchOptions;
use super::read_ahead::ReadAhead;
use crate::error::{Error, Result};
use crate::log::Fetched;
use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Waiter, Waker};

/// Reads several partitions together, with shared size limits and a single wait.
///
/// Each partition has an offset that only [`seek`](Fetcher::seek) changes, so the same records are returned until you
/// advance it.
///
/// Partitions are read in order, and the limits favor the earlier ones. The first partition with data returns at least
/// one batch, however large. Later ones share the remaining budget, which can be zero. For fairness, a partition that
/// returned records or an error moves to the end of the order. With `n` partitions, each one that has records returns
/// some within `n` fetches.
///
/// These rules follow Kafka's `ReplicaManager.readFromLog` and `FetchSession`.
///
/// [Reading by offset](crate::manual::fetch) has a complete program.
#[derive(Debug)]
pub struct Fetcher {
    options: FetchOptions,
    /// The partitions, in the order in which the next fetch reads them.
    partitions: Vec<FetchPosition>,
    waiter: Arc<Waiter>,
}

/// A partition of a fetcher, and its fetch offset.
#[derive(Debug)]
struct FetchPosition {
    partition: Arc<Partition>,
    offset: Offset,
    /// The size limit for this partition.
    bytes_max: usize,
    read_ahead: ReadAhead,
}

impl Fetcher {
    /// Creates a fetcher without partitions.
    pub fn new(options: FetchOptions) -> Self {
        Fetcher { options, partitions: Vec::new(), waiter: Arc::default() }
    }

    /// Adds a partition at the end of the order, to be read from `offset`. The offset is validated by the next fetch.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the partition was already added.
    pub fn add(&mut self, partition: Arc<Partition>, offset: Offset) -> Result<()> {
        if self.partition_index(partition.name()).is_some() {
            let reason = "the partition was already added to this fetcher";
            return Err(Error::illegal_argument(reason).in_partition(partition.name()));
        }
        self.add_with_limit(partition, offset, self.options.max_partition_bytes);
        Ok(())
    }

    /// Like [`add`](Fetcher::add), but `bytes_max` overrides
    /// [`max_partition_bytes`](FetchOptions::max_partition_bytes). The caller must ensure that the partition was not
    /// already added.
    pub(crate) fn add_with_limit(&mut self, partition: Arc<Partition>, offset: Offset, bytes_max: usize) {
        self.partitions.push(FetchPosition { partition, offset, bytes_max, read_ahead: ReadAhead::default() });
    }

    /// Removes a partition. Returns whether the fetcher had it.
    pub fn remove(&mut self, partition: &TopicPartition) -> bool {
        self.partition_index(partition).map(|index| self.partitions.remove(index)).is_some()
    }

    /// Sets the offset from which the next fetch reads `partition`.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) for a partition that was not added.
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()> {
        let entry = self.partitions.iter_mut().find(|entry| entry.partition.name() == partition);
        entry.ok_or_else(|| Error::unknown_partition(partition))?.offset = offset;
        Ok(())
    }

    /// Returns the partitions and their offsets, in the order in which the next fetch reads them.
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, Offset)> {
        self.partitions.iter().map(|entry| (entry.partition.name(), entry.offset))
    }

    /// Returns a handle with which another thread can interrupt a waiting fetch.
    pub fn waker(&self) -> Waker {
        Waker::new(&self.waiter)
    }

    /// Fetches from all partitions, and returns one result for each, in the order in which they were read.
    ///
    /// The call waits up to [`max_wait`](FetchOptions::max_wait) for [`min_bytes`](FetchOptions::min_bytes). An error
    /// in any partition, or a [wake-up](Waker::wake), ends the wait. Without partitions, it returns immediately.
    ///
    /// # Errors
    ///
    /// Each result can be one of the errors of [`Partition::fetch`], and [`Error::partition`] identifies its partition.
    /// An error does not affect the other results.
    pub fn fetch(&mut self) -> Vec<Result<Fetched>> {
        let mut is_last_pass = self.options.max_wait.is_zero();
        let mut deadline = None;
        loop {
            let (results, missing) = self.read_all();
            let Some(missing) = missing.filter(|_| !is_last_pass) else { return self.finish_fetch(results) };
            let Some(first) = self.partitions.first() else { return results };
            let clock = first.partition.clock();
            let deadline = *deadline.get_or_insert_with(|| clock.instant().checked_add(self.options.max_wait));
            let parked = self.register_delayed_fetch(&results, missing);
            let seen = self.partitions.iter().zip(&results);
            let seen =
                seen.map(|(entry, result)| (&*entry.partition, result.as_ref().map_or(0, Fetched::high_watermark)));
            wait_for_appends(seen, &self.waiter, deadline);
            drop(parked);
            let is_expired = deadline.is_some_and(|deadline| deadline <= clock.instant());
            is_last_pass = self.waiter.take_interruption() || is_expired;
        }
    }

    /// Fetches like [`fetch`](Fetcher::fetch), but waits without blocking the task. Dropping the future cancels the
    /// wait and changes nothing. The notes in [`Partition::fetch_async`] on uncached data and read-only brokers also
    /// apply.
    pub fn fetch_async(&mut self) -> FetcherFuture<'_> {
        FetcherFuture { fetcher: self, wait: AsyncFetchWait::default() }
    }

    fn partition_index(&self, partition: &TopicPartition) -> Option<usize> {
        self.partitions.iter().position(|entry| entry.partition.name() == partition)
    }

    /// Reads every partition once. Returns the results, and the number of bytes to wait for, if any.
    fn read_all(&self) -> (Vec<Result<Fetched>>, Option<usize>) {
        let Some(first) = self.partitions.first() else { return (Vec::new(), None) };
        let mut pass = FetchAttempt::new(&self.options, first.partition.fetch_limits());
        let read = |entry: &FetchPosition| {
            let level = self.options.isolation_level;
            pass.read_with_partition_limit(entry.bytes_max, &entry.partition, entry.offset, level)
        };
        let mut results: Vec<_> = self.partitions.iter().map(read).collect();
        let mut missing = pass.bytes_short_of_min();
        if missing.is_some() && !self.options.max_wait.is_zero() {
            for (entry, result) in self.partitions.iter().zip(&mut results) {
                if let Err(error) = entry.partition.check_can_receive_records() {
                    missing = None; // no more data can arrive, so report the error instead of waiting
                    if result.as_ref().is_ok_and(Fetched::is_empty) {
                        *result = Err(error);
                    }
                }
            }
        }
        (results, missing)
    }

    fn register_delayed_fetch(&self, results: &[Result<Fetched>], missing: usize) -> DelayedFetch<Arc<Partition>> {
        let found = self.partitions.iter().zip(results);
        let found = found.map(|(entry, result)| (Arc::clone(&entry.partition), result.as_ref().ok()));
        DelayedFetch::new(&self.waiter, found, missing)
    }

    /// Finishes a fetch and returns `results` unchanged. It starts read-ahead for the partitions. For fairness, it
    /// moves the partitions that returned records or an error to the end of the list, so that the next fetch reads them
    /// last.
    fn finish_fetch(&mut self, results: Vec<Result<Fetched>>) -> Vec<Result<Fetched>> {
        for (entry, result) in self.partitions.iter_mut().zip(&results) {
            if let Ok(fetched) = result {
                entry.read_ahead.on_fetch(&entry.partition, fetched);
            }
        }
        let mut has_output = results.iter().map(|result| !result.as_ref().is_ok_and(Fetched::is_empty));
        let rotated: Vec<_> = self.partitions.extract_if(.., |_| has_output.next().unwrap_or(false)).collect();
        self.partitions.extend(rotated);
        results
    }
}

/// The future of [`Fetcher::fetch_async`].
#[derive(Debug)]
#[must_use = "a future does nothing unless it is awaited"]
pub struct FetcherFuture<'a> {
    fetcher: &'a mut Fetcher,
    wait: AsyncFetchWait,
}

impl Future for FetcherFuture<'_> {
    type Output = Vec<Result<Fetched>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let FetcherFuture { fetcher, wait } = &mut *self;
        let Some(first) = fetcher.partitions.first().map(|entry| Arc::clone(&entry.partition)) else {
            return Poll::Ready(Vec::new());
        };
        loop {
            let has_waited = wait.is_parked();
            if wait.is_pending(context, &first) {
                return Poll::Pending;
            }
            // Always clear the interruption flag that `Waker::wake` sets, even if the wait also ended for another
            // reason. Otherwise the flag would interrupt the next fetch.
            let is_woken = has_waited && fetcher.waiter.take_interruption();
            let is_expired = is_woken || wait.is_expired(&first) || fetcher.options.max_wait.is_zero();
            let (mut results, missing) = fetcher.read_all();
            let Some(missing) = missing.filter(|_| !is_expired && !fetcher.waiter.take_interruption()) else {
                return Poll::Ready(fetcher.finish_fetch(results));
            };
            let parked = fetcher.register_delayed_fetch(&results, missing);
            // An async fetch can only wait if its partitions notify it of appends, and partitions of a read-only broker
            // do not. If the fetcher has such a partition, pass that one to `park`, which then returns an error.
            let read_only_index = fetcher
                .partitions
                .iter()
                .position(|entry| entry.partition.fetch_limits().async_wait_deadlines.is_none());
            let read_only_index = read_only_index.unwrap_or(0);
            let partition = fetcher.partitions.get(read_only_index).map_or(&first, |entry| &entry.partition);
            if let Err(error) = wait.park(partition, &fetcher.options, parked) {
                if let Some(result) = results.get_mut(read_only_index) {
                    *result = Err(error);
                }
                return Poll::Ready(fetcher.finish_fetch(results));
            }
        }
    }
}

impl Drop for FetcherFuture<'_> {
    /// Clears the async task's waker from the fetcher, which outlives this future and would otherwise keep the waker.
    fn drop(&mut self) {
        self.fetcher.waiter.clear_waker();
    }
}

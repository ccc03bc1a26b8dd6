//! Async fetches of one partition.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use super::delayed_fetch::{DelayedFetch, FetchAttempt};
use super::options::FetchOptions;
use crate::error::{Error, Result};
use crate::log::Fetched;
use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::types::Offset;
use crate::wait::DeadlineRegistration;

/// The future of [`Partition::fetch_async`]. It works with any runtime. Dropping it cancels the wait.
#[derive(Debug)]
#[must_use = "a future does nothing unless it is awaited"]
pub struct FetchFuture {
    partition: Arc<Partition>,
    offset: Offset,
    options: FetchOptions,
    wait: AsyncFetchWait,
}

/// The state of an async fetch's wait for more data.
#[derive(Debug, Default)]
pub(in crate::topic) struct AsyncFetchWait {
    /// The deadline, set when the first wait starts. The inner `None` means no deadline.
    deadline: Option<Option<Instant>>,
    /// While the fetch is waiting, its entry in the waiter lists of its partitions. New data wakes the task through it.
    parked: Option<DelayedFetch<Arc<Partition>>>,
    /// The registration that wakes the task at the deadline, while the fetch is waiting.
    ticket: Option<Arc<DeadlineRegistration>>,
}

impl AsyncFetchWait {
    /// Returns whether the fetch has started to wait for more data. This stays true after the task is woken, until the
    /// future is polled again.
    pub(super) fn is_parked(&self) -> bool {
        self.parked.is_some()
    }

    /// Returns `true` if the fetch must keep waiting, and arranges for the task of `context` to be woken later.
    /// Otherwise ends the wait, by unregistering from the partitions and the timer, so that the caller can read again.
    pub(super) fn is_pending(&mut self, context: &Context<'_>, partition: &Partition) -> bool {
        let Some(parked) = &self.parked else { return false };
        let is_woken = parked.waiter().poll(context.waker());
        if !is_woken && !self.is_expired(partition) {
            return true;
        }
        (self.parked, self.ticket) = (None, None);
        false
    }

    /// Returns whether the deadline has passed.
    pub(super) fn is_expired(&self, partition: &Partition) -> bool {
        self.deadline.flatten().is_some_and(|deadline| deadline <= partition.clock().instant())
    }

    /// Starts a wait that ends when the waiter of `parked` is woken or `max_wait` expires.
    ///
    /// # Errors
    ///
    /// `IllegalState` for a partition of a read-only broker, which is not notified of new records.
    pub(super) fn park(
        &mut self,
        partition: &Partition,
        options: &FetchOptions,
        parked: DelayedFetch<Arc<Partition>>,
    ) -> Result<()> {
        let Some(deadlines) = &partition.fetch_limits().async_wait_deadlines else {
            let reason = "an async fetch cannot wait for records that another process writes: fetch without waiting, or use \
             a blocking fetch";
            return Err(Error::illegal_state(reason).in_partition(partition.name()));
        };
        let begin = || partition.clock().instant().checked_add(options.max_wait);
        let deadline = *self.deadline.get_or_insert_with(begin);
        self.ticket = deadline.map(|deadline| deadlines.add(deadline, parked.waiter()));
        self.parked = Some(parked);
        Ok(())
    }
}

impl Partition {
    /// Reads like [`fetch`](Partition::fetch), but waits without blocking the task.
    ///
    /// The wait starts when the future is first polled and finds too little data.
    ///
    /// Data that is not in memory is still read from disk, by the thread that polls the future or accesses the records. To avoid
    /// this, check [`is_cached`](Partition::is_cached) first, and call [`warm_up`](Partition::warm_up) on a thread that may
    /// block.
    ///
    /// # Errors
    ///
    /// The errors of [`fetch`](Partition::fetch), and [`IllegalState`](crate::ErrorKind::IllegalState) if a partition of a
    /// [`ReadOnlyBroker`](crate::ReadOnlyBroker) would have to wait.
    pub fn fetch_async(self: &Arc<Self>, offset: Offset, options: &FetchOptions) -> FetchFuture {
        FetchFuture { partition: Arc::clone(self), offset, options: options.clone(), wait: AsyncFetchWait::default() }
    }
}

impl Future for FetchFuture {
    type Output = Result<Fetched>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let FetchFuture { partition, offset, options, wait } = &mut *self;
        loop {
            if wait.is_pending(context, partition) {
                return Poll::Pending;
            }
            let is_last_pass = wait.is_expired(partition) || options.max_wait.is_zero();
            let mut pass = FetchAttempt::new(options, partition.fetch_limits());
            let fetched = pass.read(partition, *offset, options)?;
            let Some(missing) = pass.bytes_short_of_min().filter(|_| !is_last_pass) else {
                return Poll::Ready(Ok(fetched));
            };
            if let Err(error) = partition.check_can_receive_records() {
                return Poll::Ready(if fetched.is_empty() { Err(error) } else { Ok(fetched) });
            }
            let parked = DelayedFetch::new(&Arc::default(), [(Arc::clone(partition), Some(&fetched))], missing);
            wait.park(partition, options, parked)?;
        }
    }
}

//! The server's threads: a few network threads for all connections, and blocking threads for slow work.

use std::future::{Future, poll_fn};
use std::num::NonZero;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

use super::protocol::Disconnect;
use crate::config::ServerConfig;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::wait::block_on;

/// How long shutdown waits for blocking work that has already started.
const BLOCKING_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn start_runtime(config: &ServerConfig) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    let runtime =
        builder.worker_threads(network_thread_count(config)).thread_name("thalweg-server").enable_all().build();
    runtime.map_err(|error| Error::illegal_state("could not spawn the server's threads").caused_by(error))
}

/// Runs `final_task` to completion, then shuts the runtime down.
pub(super) fn shut_down_runtime(runtime: Runtime, final_task: impl Future<Output = ()> + Send) {
    let shut_down = || {
        runtime.block_on(final_task);
        runtime.shutdown_timeout(BLOCKING_SHUTDOWN_TIMEOUT);
    };
    if Handle::try_current().is_err() {
        return shut_down();
    }
    // The caller is inside a Tokio runtime, where blocking on another runtime would panic. Use a separate thread.
    if std::thread::scope(|scope| scope.spawn(shut_down).join()).is_err() {
        tracing::error!("the server panicked during shutdown");
    }
}

fn network_thread_count(config: &ServerConfig) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, NonZero::get).min(8);
    config.get_num_network_threads().unwrap_or_else(processors)
}

/// The kinds of blocking work. Each has its own queue and concurrency limit, so that a flood of one kind does not delay
/// the others.
#[derive(Clone, Copy, Debug)]
pub(super) enum WorkQueue {
    /// Requests of group members and transactional producers. Many run concurrently, so that they can share one sync.
    Coordination,
    /// Read-only queries about topics and partitions.
    Queries,
    /// Responses that can be as large as the state of all groups or producers. They are built one at a time, because a
    /// response's memory is accounted for only once it is built.
    LargeResponses,
    /// Reads of records that are not in the page cache.
    DiskReads,
    /// Administrative changes to topics and groups, one at a time.
    AdminChanges,
    /// Requests that use a lot of memory once decoded, one at a time.
    LargeRequests,
    /// Decoding of large requests, one at a time. The decoded request is handled outside this queue, so work in this
    /// queue never waits for a disk sync.
    Decoding,
    /// Password verification, which is deliberately slow and can be triggered by unauthenticated clients.
    Authentication,
    /// All work that may decompress a batch: validating an append, a lookup by time, and reading records for a share
    /// group. The limit on its concurrency bounds the memory for decompression. Evictions for an append run here too.
    /// Work in other queues may wait for this one, so work in this queue must not wait for another.
    Decompression,
}

/// One semaphore per work queue, which limits its concurrency.
#[derive(Debug)]
pub(super) struct WorkQueues([Arc<Semaphore>; 9]);

impl WorkQueues {
    pub(super) fn new(config: &ServerConfig) -> Self {
        WorkQueues(
            [64, 16, 1, 16, 1, 1, 1, 1, network_thread_count(config)].map(|permits| Arc::new(Semaphore::new(permits))),
        )
    }

    /// Runs `work` on a blocking thread. Once started, it runs to completion even if the future is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        queue: WorkQueue,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::result::Result<T, Disconnect> {
        let permit = Arc::clone(&self.0[queue as usize]).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(Disconnect::because)
    }

    /// Runs the blocking `work` on the current thread with `block_in_place`, within the concurrency limit of `queue`.
    /// Tokio moves this thread's other tasks to another thread meanwhile. Unlike with `run`, `work` may borrow local
    /// data.
    pub(super) async fn run_on_current_thread<T>(&self, queue: WorkQueue, work: impl FnOnce() -> T) -> T {
        let _permit = self.0[queue as usize].acquire().await;
        tokio::task::block_in_place(work)
    }

    /// Blocks until `queue` has capacity, and occupies it until the result is dropped. This is for a handler that runs in
    /// another queue. The caller must not hold a lock.
    pub(super) fn enter_blocking(&self, queue: WorkQueue) -> impl Sized + '_ {
        block_on(self.0[queue as usize].acquire())
    }

    /// Awaits a future whose `poll` may block, by running each poll through `run_on_current_thread`. Between polls, the
    /// future occupies no thread and does not count against the concurrency limit of `queue`.
    pub(super) async fn await_future_that_may_block<T>(&self, queue: WorkQueue, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        loop {
            if let Poll::Ready(output) =
                self.run_on_current_thread(queue, || future.as_mut().poll(&mut Context::from_waker(&waker))).await
            {
                return output;
            }
            // Suspend until the inner future wakes this task.
            let mut has_waited = false;
            poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }
}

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

/// How long shutdown waits for blocking work that has already started.
const LAST_WORK: Duration = Duration::from_secs(5);

pub(super) struct Threads(Runtime);

impl Threads {
    pub(super) fn start(config: &ServerConfig) -> Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(count(config)).thread_name("thalweg-server").enable_all().build();
        let refused = |error| Error::illegal_state("could not spawn the server's threads").caused_by(error);
        runtime.map(Threads).map_err(refused)
    }

    pub(super) fn handle(&self) -> &Handle {
        self.0.handle()
    }

    /// Runs `last` to completion, then shuts the runtime down.
    pub(super) fn end(self, last: impl Future<Output = ()> + Send) {
        let end = || {
            self.0.block_on(last);
            self.0.shutdown_timeout(LAST_WORK);
        };
        if Handle::try_current().is_err() {
            return end();
        }
        // The caller is inside a Tokio runtime, where blocking on another runtime would panic. Use a separate thread.
        if std::thread::scope(|scope| scope.spawn(end).join()).is_err() {
            tracing::error!("the server panicked during shutdown");
        }
    }
}

fn count(config: &ServerConfig) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, NonZero::get).min(8);
    config.get_num_network_threads().unwrap_or_else(processors)
}

/// The kinds of blocking work. Each has its own queue and concurrency limit, so that a flood of one kind does not delay
/// the others.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    /// Requests of group members and transactional producers. Many run concurrently, so that they can share one sync.
    Members,
    /// Read-only queries about topics and partitions.
    Questions,
    /// Responses that can be as large as the state of all groups or producers. They are built one at a time, because a
    /// response's memory is accounted for only once it is built.
    Reports,
    /// Reads of records that are not in the page cache.
    Reads,
    /// Administrative changes to topics and groups, one at a time.
    Changes,
    /// Requests that use a lot of memory once decoded, one at a time.
    Large,
    /// Decoding of large requests that are then handled elsewhere, one at a time. No work in this queue waits for a
    /// sync.
    Decoding,
    /// Password verification, which is deliberately slow and can be triggered by unauthenticated clients.
    Passwords,
    /// Appends that must decompress a batch to validate it, or evict old records first.
    Batches,
}

/// One semaphore per work queue, which limits its concurrency.
#[derive(Debug)]
pub(super) struct Lanes([Arc<Semaphore>; 9]);

impl Lanes {
    pub(super) fn new(config: &ServerConfig) -> Self {
        Lanes([64, 16, 1, 16, 1, 1, 1, 1, count(config)].map(|places| Arc::new(Semaphore::new(places))))
    }

    /// Runs `work` on a blocking thread. Once started, it runs to completion even if the future is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::result::Result<T, Disconnect> {
        let place = Arc::clone(&self.0[lane as usize]).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _place = place;
            work()
        });
        done.await.map_err(Disconnect::because)
    }

    /// Runs `work`, which may borrow, on the current thread, while Tokio moves the other connections to another thread.
    pub(super) async fn run_here<T>(&self, lane: Lane, work: impl FnOnce() -> T) -> T {
        let _place = self.0[lane as usize].acquire().await;
        tokio::task::block_in_place(work)
    }

    /// Awaits a future that may block when polled. Between polls it holds neither a permit nor a thread.
    pub(super) async fn await_here<T>(&self, lane: Lane, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        loop {
            if let Poll::Ready(output) =
                self.run_here(lane, || future.as_mut().poll(&mut Context::from_waker(&waker))).await
            {
                return output;
            }
            // Suspend until the inner future wakes this task.
            let mut has_waited = false;
            poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }
}

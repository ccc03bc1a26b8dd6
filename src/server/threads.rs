//! The threads of a server: a few for all connections, and others for work that waits or takes long.

use std::future::{Future, poll_fn};
use std::num::NonZero;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

use super::protocol::Closing;
use crate::config::ServerConfig;
use crate::error::{Error, Result};
use crate::sync::Arc;

/// How long work that has begun can go on at the end.
const LAST_WORK: Duration = Duration::from_secs(5);

pub(super) struct Threads(Runtime);

impl Threads {
    pub(super) fn start(config: &ServerConfig) -> Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(count(config)).thread_name("thalweg-server").enable_all().build();
        let refused = |error| Error::illegal_state("the system has no threads for the server").caused_by(error);
        runtime.map(Threads).map_err(refused)
    }

    pub(super) fn handle(&self) -> &Handle {
        self.0.handle()
    }

    /// Does the last work, and ends.
    pub(super) fn end(self, last: impl Future<Output = ()> + Send) {
        let end = || {
            self.0.block_on(last);
            self.0.shutdown_timeout(LAST_WORK);
        };
        if Handle::try_current().is_err() {
            return end();
        }
        // The caller is a task, and Tokio lets none wait for another runtime.
        if std::thread::scope(|scope| scope.spawn(end).join()).is_err() {
            tracing::error!("the end of a server panicked");
        }
    }
}

fn count(config: &ServerConfig) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, NonZero::get).min(8);
    config.get_num_network_threads().unwrap_or_else(processors)
}

/// Kinds of work that a task must not do itself. Each has its own queue, so that much of one kind delays no other.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    /// What members of groups and transactional producers ask for. Many wait for one sync.
    Members,
    /// Questions about topics and their partitions.
    Questions,
    /// Answers that can be as large as all that is known of groups or producers, one at a time: memory is counted for an answer
    /// only once it is built.
    Reports,
    /// Records that are not in memory.
    Reads,
    /// Changes of topics and groups, one at a time.
    Changes,
    /// Requests that take much memory once they are decoded, one at a time.
    Large,
    /// Large requests that are only decoded here, one at a time. Nothing waits for a sync in this lane.
    Decoding,
    /// Passwords, which anybody can send and which are slow on purpose.
    Passwords,
    /// Batches that are decompressed to be checked, or for which room has to be made.
    Batches,
}

/// The free places of each lane.
#[derive(Debug)]
pub(super) struct Lanes([Arc<Semaphore>; 9]);

impl Lanes {
    pub(super) fn new(config: &ServerConfig) -> Self {
        Lanes([64, 16, 1, 16, 1, 1, 1, 1, count(config)].map(|places| Arc::new(Semaphore::new(places))))
    }

    /// Has another thread do `work`. What has begun is finished, whether anybody waits or not.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::result::Result<T, Closing> {
        let place = Arc::clone(&self.0[lane as usize]).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _place = place;
            work()
        });
        done.await.map_err(Closing::because)
    }

    /// Does `work`, which may borrow, and leaves the other connections to another thread meanwhile.
    pub(super) async fn run_here<T>(&self, lane: Lane, work: impl FnOnce() -> T) -> T {
        let _place = self.0[lane as usize].acquire().await;
        tokio::task::block_in_place(work)
    }

    /// Awaits a future that may block when it is polled. Between two polls it takes neither a place nor a thread.
    pub(super) async fn await_here<T>(&self, lane: Lane, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        loop {
            if let Poll::Ready(output) =
                self.run_here(lane, || future.as_mut().poll(&mut Context::from_waker(&waker))).await
            {
                return output;
            }
            // The future wakes this task.
            let mut has_waited = false;
            poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }
}

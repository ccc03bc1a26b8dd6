//! The writer of a broker's replica, and the handle through which the application watches it.
//!
//! `worker` decides when to act, `start` claims an epoch, and `session` publishes its points. `state` keeps what the replica has,
//! `uploads` compares the directory with that, and `packing` fills packs. `housekeeping` merges objects beside the points, and `sweep`
//! deletes them. They share only [`Shared`] with the application's threads, and never lock its status during I/O.

mod housekeeping;
mod packing;
mod session;
mod shared;
mod start;
mod state;
mod sweep;
mod uploads;
mod worker;

use std::any::Any;
use std::io;
use std::time::Duration;

use self::shared::Shared;
use self::worker::Worker;
use super::store::Objects;
use super::{ReplicaFailure, failure_of, replica_error};
use crate::broker::{BackgroundMode, Broker, Engine, ReplicaHook, ReplicaStats};
use crate::error::{Error, Result};
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Arc, Mutex};
use crate::wait::{Completion, OneShot};

/// How long a close waits for a thread that was told to stop. One that hangs in a request is then left to end by itself.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a close lets the housekeeping go on. The next process continues it.
const HOUSEKEEPING_AT_CLOSE: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Writer {
    shared: Arc<Shared>,
    runner: Runner,
}

#[derive(Debug)]
enum Runner {
    Thread {
        handle: Mutex<Option<JoinHandle<()>>>,
        exit: Arc<OneShot<()>>,
    },
    /// A simulation without threads runs the worker.
    Caller(Box<Mutex<Worker>>),
}

pub(super) fn start_writer(engine: &Engine, objects: Objects, mode: BackgroundMode) -> io::Result<()> {
    let shared = Arc::new(Shared::new(&engine.topics, objects, &engine.config, mode == BackgroundMode::Threads));
    let worker = Worker::new(&shared);
    let runner = if shared.has_threads {
        let exit = Arc::<OneShot<()>>::default();
        let has_exited = Arc::clone(&exit);
        let handle = thread::spawn_named("thalweg-replica", move || {
            worker.run();
            has_exited.complete(());
        })?;
        Runner::Thread { handle: Mutex::new(Some(handle)), exit }
    } else {
        Runner::Caller(Box::new(Mutex::new(worker)))
    };
    engine.replica.get_or_init(|| Arc::new(Writer { shared, runner }));
    Ok(())
}

impl Writer {
    /// Asks for a flush, and returns the slot for its result. Dropping that withdraws the request.
    fn request(&self, takes_over: bool) -> Arc<OneShot<Result<()>>> {
        let result = self.shared.add_request(takes_over);
        // Without the first condition, every program with a local socket would link the worker.
        if cfg!(feature = "simulation")
            && let Runner::Caller(worker) = &self.runner
        {
            worker.lock().attempt();
            result.complete(Err(self.shared.timeout_error(Duration::ZERO))); // nothing would try again
        }
        result
    }

    fn flush(&self, takes_over: bool, timeout: Duration) -> Result<()> {
        self.request(takes_over).wait_timeout(timeout).unwrap_or_else(|| Err(self.shared.timeout_error(timeout)))
    }
}

impl ReplicaHook for Writer {
    fn stats(&self) -> ReplicaStats {
        self.shared.stats()
    }

    fn close(&self, close_logs: &mut dyn FnMut()) -> Result<()> {
        let (timeout, clock) = (self.shared.config.get_replica_close_timeout(), self.shared.clock());
        let deadline = clock.instant().checked_add(timeout);
        let flushed = self.flush(false, timeout);
        // Otherwise nothing would ever be merged or expire in the replica of a program that runs only briefly.
        let deadline = deadline.into_iter().chain(clock.instant().checked_add(HOUSEKEEPING_AT_CLOSE)).min();
        self.shared.running_housekeeping().and_then(|housekeeping| housekeeping.wait_until(deadline));
        self.shared.stop();
        if let Runner::Thread { handle, exit } = &self.runner {
            let handle = handle.lock().take();
            let _ = handle.filter(|_| exit.wait_timeout(STOP_TIMEOUT).is_some()).map(JoinHandle::join); // it catches panics
        }
        close_logs();
        let cause = "another thread wrote to a new partition during the close, or the store has lost objects";
        let appended = || replica_error(ReplicaFailure::Source, cause);
        let flushed = flushed.and_then(|()| if self.stats().lag_bytes == 0 { Ok(()) } else { Err(appended()) });
        flushed.map_err(|error| {
            let reason =
                format!("the directory is closed and durable, but its replica may lack the last writes: {error}");
            replica_error(failure_of(&error).unwrap_or(ReplicaFailure::Unavailable), reason)
        })
    }
}

/// The writer of a broker's [replica](crate::manual::replica), from [`Broker::replica`]. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicaWriter {
    engine: Arc<Engine>,
    writer: Arc<Writer>,
}

impl Broker {
    /// Returns the writer of this broker's [replica](crate::manual::replica).
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) without [`replica_url`](crate::BrokerConfig::replica_url), and in a tool.
    pub fn replica(&self) -> Result<ReplicaWriter> {
        let hook = self.engine().replica.get().map(|hook| Arc::clone(hook) as Arc<dyn Any + Send + Sync>);
        let reason = match self.engine().config.is_for_tool() {
            true => "the application is not running, and only it writes to the replica",
            false => "the broker has no replica: set replica.url",
        };
        let writer = hook.and_then(|hook| hook.downcast().ok()).ok_or_else(|| Error::illegal_state(reason))?;
        Ok(ReplicaWriter { engine: Arc::clone(self.engine()), writer })
    }
}

impl ReplicaWriter {
    /// Waits until every write that was acknowledged before this call is in the replica, so that it survives the loss of the machine.
    ///
    /// Concurrent calls share one point, which takes a put and a check of the claim. A later takeover with a restore has those writes.
    ///
    /// # Errors
    ///
    /// [`Replica`](crate::ErrorKind::Replica), with [`Unavailable`](ReplicaFailure::Unavailable) and the last cause if `timeout` passes. The
    /// other failures are reported at once. In every case, the writes stay in the data directory, and the writer goes on unless it
    /// is fenced. [`Closed`](crate::ErrorKind::Closed) after the broker was closed.
    pub fn flush(&self, timeout: Duration) -> Result<()> {
        self.engine.check_open()?;
        self.writer.flush(false, timeout)
    }

    /// Like [`flush`](ReplicaWriter::flush), for an async task on any executor.
    ///
    /// # Errors
    ///
    /// The same as [`flush`](ReplicaWriter::flush).
    pub async fn flush_async(&self, timeout: Duration) -> Result<()> {
        self.request_async(false, timeout).await
    }

    pub(crate) async fn request_async(&self, takes_over: bool, timeout: Duration) -> Result<()> {
        self.engine.check_open()?;
        let (deadline, result) = (self.engine.clock.instant().checked_add(timeout), self.writer.request(takes_over));
        let result = result.wait_async(&self.engine.deadlines, deadline).await;
        result.unwrap_or_else(|| Err(self.writer.shared.timeout_error(timeout)))
    }

    /// Makes this directory the replica's writer, and fences the previous one. It then [flushes](ReplicaWriter::flush), so this
    /// directory's state is the newest point. Older points stay until they expire.
    ///
    /// Call it once, when you have decided that this copy continues. If every start did, a stale machine would replace newer data.
    ///
    /// # Errors
    ///
    /// The same as [`flush`](ReplicaWriter::flush). After a timeout, the takeover may or may not have happened.
    pub fn take_over(&self, timeout: Duration) -> Result<()> {
        self.engine.check_open()?;
        self.writer.flush(true, timeout)
    }

    /// Returns the state and the lag.
    pub fn stats(&self) -> ReplicaStats {
        self.writer.stats()
    }

    /// Waits until the writer is fenced, and returns why. Another machine may then run the same jobs, so most applications should stop.
    ///
    /// If the broker closes first, the error is [`Closed`](crate::ErrorKind::Closed).
    pub async fn fenced(&self) -> Error {
        let fenced = self.writer.shared.fence();
        fenced.wait_async(&self.engine.deadlines, None).await.unwrap_or_else(Error::closed)
    }

    /// Like [`fenced`](ReplicaWriter::fenced), but blocks. Returns `None` if `timeout` passes first.
    pub fn wait_until_fenced(&self, timeout: Duration) -> Option<Error> {
        self.writer.shared.fence().wait_timeout(timeout)
    }

    /// Does the work that is due, for a broker without threads.
    #[cfg(feature = "simulation")]
    pub(crate) fn run_due(&self) {
        if let Runner::Caller(worker) = &self.writer.runner {
            worker.lock().run_due();
        }
    }
}

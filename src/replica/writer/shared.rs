//! What the writer's thread and the application's threads share.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::broker::{ReplicaState, ReplicaStats};
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::entries::REPLICA_WRITER_FILE;
use crate::error::{Error, Result};
use crate::replica::claims::Identity;
use crate::replica::store::Objects;
use crate::replica::{ReplicaFailure, failure_of, replica_error};
use crate::sync::{Arc, Mutex, Weak};
use crate::sys::{Disk, IoContext};
use crate::topic::{ChangeMark, Topics};
use crate::types::Timestamp;
use crate::wait::{OneShot, Waiter};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) topics: Arc<Topics>,
    pub(super) objects: Objects,
    /// The same objects, for the requests that a point waits for.
    pub(super) urgent_objects: Objects,
    pub(super) config: BrokerConfig,
    /// Otherwise the caller of a simulation does all work.
    pub(super) has_threads: bool,
    /// Wakes the worker for a request, for the end of some housekeeping, and to stop.
    pub(super) wake: Waiter,
    opened_at: Instant,
    status: Mutex<Status>,
    /// Held while the data directory is written, which must not happen after a close.
    directory: Mutex<()>,
}

/// The state of the logs just before a cut, which therefore has at least that much.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) mark: ChangeMark,
    appended_bytes: u64,
    at: Instant,
}

/// The flushes that wait, up to the one with `last_id`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requests {
    last_id: u64,
    pub(super) takes_over: bool,
}

#[derive(Debug)]
struct Request {
    id: u64,
    takes_over: bool,
    result: Weak<OneShot<Result<()>>>,
}

#[derive(Debug, Default)]
struct Status {
    /// The fields that are not computed on demand.
    stats: ReplicaStats,
    lag_at_open: Duration,
    /// What the replica is known to have.
    replicated: Option<Position>,
    requests: VecDeque<Request>,
    last_request_id: u64,
    /// Completes when the writer is fenced or closed. A takeover replaces it.
    fence: Arc<OneShot<Error>>,
    /// Completes when the housekeeping that is running has ended.
    housekeeping: Option<Arc<OneShot<()>>>,
    is_stopped: bool,
}

impl Status {
    /// Returns `None` if the replica has everything at `now`.
    fn lag(&self, opened_at: Instant, now: Position) -> Option<Duration> {
        match self.replicated {
            Some(known) => (known.mark != now.mark).then(|| now.at.saturating_duration_since(known.at)),
            None => Some(self.lag_at_open.saturating_add(now.at.saturating_duration_since(opened_at))),
        }
    }

    fn record_error(&mut self, now: Timestamp, error: &Error) {
        self.stats.last_error = Some((now, error.to_string()));
        self.stats.last_failure = failure_of(error).or(Some(ReplicaFailure::Unavailable));
    }
}

impl Shared {
    pub(super) fn new(topics: &Arc<Topics>, objects: Objects, config: &BrokerConfig, has_threads: bool) -> Self {
        let opened_at = topics.layout().clock.instant();
        let (topics, config) = (Arc::clone(topics), config.clone());
        let urgent_objects = if has_threads { objects.urgent() } else { objects.clone() };
        let (wake, status, directory) = Default::default();
        Shared { topics, objects, urgent_objects, config, has_threads, wake, opened_at, status, directory }
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        &*self.topics.layout().clock
    }

    pub(super) fn instant(&self) -> Instant {
        self.clock().instant()
    }

    pub(super) fn position(&self) -> Position {
        let (at, appended_bytes) = (self.instant(), self.topics.disk_usage().total_appended_bytes());
        Position { at, appended_bytes, mark: self.topics.change_mark() }
    }

    pub(super) fn stats(&self) -> ReplicaStats {
        let (now, [requests, puts, uploaded_bytes]) = (self.position(), self.objects.counts());
        let status = self.status.lock();
        let (lag, lag_bytes) = match (status.lag(self.opened_at, now), status.replicated) {
            (None, _) => (Duration::ZERO, 0),
            (Some(lag), Some(known)) => (lag, now.appended_bytes.saturating_sub(known.appended_bytes)),
            (Some(lag), None) => (lag, self.topics.disk_usage().bytes()),
        };
        ReplicaStats { lag, lag_bytes, requests, puts, uploaded_bytes, ..status.stats.clone() }
    }

    /// Returns `None` if the replica has everything.
    pub(super) fn lag(&self) -> Option<Duration> {
        let now = self.position();
        self.status.lock().lag(self.opened_at, now)
    }

    pub(super) fn set_lag_at_open(&self, lag: Duration) {
        self.status.lock().lag_at_open = lag;
    }

    /// Lets `write` change the file `name` of the data directory, unless the broker has closed.
    pub(super) fn write_file<T>(&self, name: &str, write: impl FnOnce(&dyn Disk, &Path) -> io::Result<T>) -> Result<T> {
        let (_directory, layout) = (self.directory.lock(), self.topics.layout());
        self.objects.check_not_stopped()?;
        let path = layout.dir.join(name);
        write(&*layout.disk, &path).context("write", &path)
    }

    pub(super) fn write_identity(&self, identity: Identity) -> Result<()> {
        let layout = self.topics.layout();
        self.write_file(REPLICA_WRITER_FILE, |disk, _| {
            layout.disk_space_reserve.retry_io_releasing_up_to_half(|| identity.write(disk, &layout.dir))
        })
    }

    pub(super) fn add_request(&self, takes_over: bool) -> Arc<OneShot<Result<()>>> {
        let (result, mut status) = (Arc::<OneShot<_>>::default(), self.status.lock());
        if status.is_stopped {
            result.complete(Err(Error::closed()));
            return result;
        }
        if status.requests.len() == status.requests.capacity() {
            status.requests.retain(|request| 0 < request.result.strong_count()); // the worker may hang
        }
        status.last_request_id += 1;
        let request = Request { id: status.last_request_id, takes_over, result: Arc::downgrade(&result) };
        status.requests.push_back(request);
        drop(status);
        self.wake.wake();
        result
    }

    /// Returns the requests whose callers still wait.
    pub(super) fn requests(&self) -> Option<Requests> {
        let mut status = self.status.lock();
        status.requests.retain(|request| 0 < request.result.strong_count());
        let takes_over = status.requests.iter().any(|request| request.takes_over);
        status.requests.back().map(|last| Requests { last_id: last.id, takes_over })
    }

    pub(super) fn complete(&self, requests: Requests, result: &Result<()>) {
        let mut status = self.status.lock();
        let count = status.requests.partition_point(|request| request.id <= requests.last_id);
        let slots: Vec<_> = status.requests.drain(..count).filter_map(|request| request.result.upgrade()).collect();
        drop(status);
        slots.iter().for_each(|slot| slot.complete(result.clone()));
    }

    pub(super) fn timeout_error(&self, timeout: Duration) -> Error {
        let stats = self.status.lock().stats.clone();
        let cause = stats.last_error.filter(|_| stats.state == ReplicaState::Failing);
        let cause = cause.map_or("the upload is still running".to_owned(), |(_, cause)| cause);
        replica_error(ReplicaFailure::Unavailable, format!("the replica was not flushed within {timeout:?}: {cause}"))
    }

    /// Records that the replica has `position`, through a new point with this time and gap if there is one.
    pub(super) fn record_progress(&self, position: Position, point: Option<(Timestamp, u64)>) {
        let mut status = self.status.lock();
        status.replicated = Some(position);
        if let Some((time, gap_records)) = point {
            status.stats.newest_point = Some(time);
            status.stats.gap_records += gap_records;
        }
    }

    /// Records that the replica may lack anything.
    pub(super) fn forget_progress(&self) {
        self.status.lock().replicated = None;
    }

    /// Records and logs the result of an attempt.
    pub(super) fn record_attempt(&self, result: &Result<()>) {
        let state = match result {
            Ok(()) => ReplicaState::Running,
            Err(error) if failure_of(error) == Some(ReplicaFailure::Fenced) => ReplicaState::Fenced,
            Err(_) => ReplicaState::Failing,
        };
        let (now, mut status) = (self.clock().now(), self.status.lock());
        if status.is_stopped {
            return;
        }
        let previous = std::mem::replace(&mut status.stats.state, state);
        if let Err(error) = result {
            status.record_error(now, error);
        }
        if state == ReplicaState::Running && status.fence.is_complete() {
            status.fence = Arc::default();
        }
        let fence = Arc::clone(&status.fence);
        drop(status);
        match result {
            _ if state == previous => {}
            Ok(()) => tracing::info!("the replica {} is up to date", self.objects.url()),
            Err(error) if state == ReplicaState::Failing => tracing::warn!("{error}; the writer keeps trying"),
            Err(error) => {
                tracing::error!("{error}");
                fence.complete(error.clone());
            }
        }
    }

    /// Records a failure of the housekeeping, which does not stop points.
    pub(super) fn record_error(&self, error: &Error) {
        let now = self.clock().now();
        self.status.lock().record_error(now, error);
    }

    pub(super) fn record_sweep(&self, damaged_objects: usize) {
        self.status.lock().stats.damaged_objects = damaged_objects as u64;
    }

    pub(super) fn set_tidying(&self, is_tidying: bool) {
        let mut status = self.status.lock();
        let ended = status.housekeeping.take_if(|_| !is_tidying);
        if is_tidying {
            status.housekeeping.get_or_insert_default();
        }
        drop(status);
        ended.inspect(|ended| ended.complete(()));
    }

    pub(super) fn running_housekeeping(&self) -> Option<Arc<OneShot<()>>> {
        self.status.lock().housekeeping.clone()
    }

    pub(super) fn fence(&self) -> Arc<OneShot<Error>> {
        Arc::clone(&self.status.lock().fence)
    }

    /// Fails all waits and all later requests to the store. The data directory is not written after this call.
    pub(super) fn stop(&self) {
        self.status.lock().is_stopped = true;
        self.objects.stop();
        drop(self.directory.lock());
        self.wake.wake();
        self.complete(Requests { last_id: u64::MAX, takes_over: false }, &Err(Error::closed()));
        self.fence().complete(Error::closed());
    }
}

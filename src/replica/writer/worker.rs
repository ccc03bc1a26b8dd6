//! When the writer publishes, checks its claim, sweeps and retries.

use std::time::{Duration, Instant};

use super::session::{LogEnds, Session};
use super::shared::{Requests, Shared};
use crate::error::{Error, ErrorKind, Result};
use crate::replica::claims::check_not_fenced;
use crate::replica::threads::spawn;
use crate::replica::{ReplicaFailure, failure_of, replica_error};
use crate::sync::Arc;
use crate::sync::thread::JoinHandle;
use crate::wait::Completion;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The longest backoff while a caller waits for a flush.
const BACKOFF_MAX_FOR_FLUSH: Duration = Duration::from_secs(1);

/// The times between two looks for the next claim, with and without a point in between.
const BUSY_CLAIM_CHECK: Duration = Duration::from_secs(60);
const IDLE_CLAIM_CHECK: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    /// The ends of the logs before this process appended to them, which show whether the directory is stale.
    ends: LogEnds,
    session: Option<Session>,
    fenced: Option<Error>,
    /// When the last attempt began, or when it ended if it failed.
    attempted_at: Option<Instant>,
    /// Zero after a success.
    backoff: Duration,
    claim_checked_at: Instant,
    is_busy_since_claim_check: bool,
    has_threads: bool,
    sweep_thread: Option<JoinHandle<()>>,
}

impl Worker {
    pub(super) fn new(shared: &Arc<Shared>, has_threads: bool) -> Self {
        Worker {
            shared: Arc::clone(shared),
            ends: shared.topics.ends_by_topic_id(),
            session: None,
            fenced: None,
            attempted_at: None,
            backoff: Duration::ZERO,
            claim_checked_at: shared.clock().instant(),
            is_busy_since_claim_check: false,
            has_threads,
            sweep_thread: None,
        }
    }

    /// Works until the broker closes.
    pub(super) fn run(mut self) {
        while self.shared.objects.check_not_stopped().is_ok() {
            self.run_due();
            self.shared.wake.wait_until(self.due());
        }
        let _ = self.sweep_thread.map(JoinHandle::join); // it catches panics
    }

    pub(super) fn run_due(&mut self) {
        if self.due().is_some_and(|due| due <= self.shared.clock().instant()) {
            self.attempt();
        }
    }

    fn due(&self) -> Option<Instant> {
        let Some(attempted_at) = self.attempted_at else { return Some(self.shared.clock().instant()) };
        attempted_at.checked_add(match self.shared.requests() {
            Some(_) => self.backoff.min(BACKOFF_MAX_FOR_FLUSH),
            None if self.fenced.is_some() => return None,
            None if self.backoff.is_zero() => self.shared.config.get_replica_interval(),
            None => self.backoff,
        })
    }

    /// Brings the replica up to date once, and answers the requests that were made before.
    pub(super) fn attempt(&mut self) {
        let (shared, started) = (Arc::clone(&self.shared), self.shared.clock().instant());
        let (requests, panics) = (shared.requests(), &shared.topics.flusher().sync_thread.panics);
        let result = panics.catch("replication", || self.replicate(requests)).unwrap_or_else(|| {
            Err(replica_error(ReplicaFailure::Damaged, "the replica's writer has panicked, and starts a new epoch"))
        });
        let result = result.map_err(describe_local_error);
        let failure = result.as_ref().err().and_then(failure_of);
        if matches!(failure, Some(ReplicaFailure::Fenced | ReplicaFailure::Damaged)) && self.session.take().is_some() {
            self.ends = shared.topics.ends_by_topic_id();
        }
        if failure == Some(ReplicaFailure::Fenced) {
            self.fenced = result.clone().err();
        }
        (self.attempted_at, self.backoff) = match failure {
            Some(ReplicaFailure::Fenced) | None => (Some(started), Duration::ZERO),
            Some(_) => (Some(shared.clock().instant()), (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX)),
        };
        shared.record_attempt(&self.fenced.clone().map_or(result.clone(), Err));
        let may_pass = matches!(failure, Some(ReplicaFailure::Unavailable | ReplicaFailure::Damaged));
        if let Some(requests) = requests.filter(|_| !may_pass) {
            shared.complete(requests, &result);
        }
    }

    fn replicate(&mut self, requests: Option<Requests>) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let takes_over = requests.is_some_and(|requests| requests.takes_over);
        if let Some(session) = self.session.as_ref().filter(|_| takes_over) {
            // The writer may not have noticed yet that it is fenced.
            match check_not_fenced(&shared.objects, session.epoch()) {
                Err(error) if is_fenced(&error) => (self.session, self.fenced) = (None, Some(error)),
                checked => checked?,
            }
        }
        let session = match self.session.take() {
            Some(session) => session,
            None => self.start_session(takes_over)?,
        };
        let session = self.session.insert(session);
        if let Some(outcome) = shared.running_sweep().and_then(|sweep| sweep.try_get()) {
            shared.record_sweep(outcome.as_ref().map(|outcome| outcome.damaged_objects).map_err(Error::clone));
            session.finish_sweep(outcome.ok())?;
        }
        // A writer that fails is the one that an operator replaces, so it checks its claim as often as a busy one.
        let published = session.publish(&shared, shared.running_sweep().is_none());
        self.is_busy_since_claim_check |= !matches!(published, Ok(false));
        let (epoch, sweep, now) = (session.epoch(), session.take_sweep(), shared.clock().instant());
        if let Some(sweep) = sweep {
            let (result, shared) = (shared.begin_sweep(), Arc::clone(&shared));
            let (unstarted, run) = (Arc::clone(&result), move || result.complete(sweep.run(&shared)));
            match self.has_threads {
                false => run(),
                true => match spawn("thalweg-sweep", run) {
                    Ok(thread) => _ = self.sweep_thread.replace(thread).map(JoinHandle::join),
                    Err(error) => {
                        unstarted.complete(Err(Error::illegal_state(format!("cannot start a sweep: {error}"))))
                    }
                },
            }
        }
        // A writer that claims after this check reads the replica after that, and so finds what was just flushed.
        let is_store_down =
            published.as_ref().is_err_and(|error| failure_of(error) == Some(ReplicaFailure::Unavailable));
        let interval =
            if self.is_busy_since_claim_check && !is_store_down { BUSY_CLAIM_CHECK } else { IDLE_CLAIM_CHECK };
        if requests.is_some() || interval <= now.saturating_duration_since(self.claim_checked_at) {
            match check_not_fenced(&shared.objects, epoch) {
                Ok(()) => (self.claim_checked_at, self.is_busy_since_claim_check) = (now, false),
                Err(error) if is_fenced(&error) || published.is_ok() => return Err(error),
                Err(_) => self.claim_checked_at = now,
            }
        }
        published.map(drop)
    }

    fn start_session(&mut self, takes_over: bool) -> Result<Session> {
        let session = match self.fenced.clone().map_or_else(|| Session::resume(&self.shared, &self.ends), Err) {
            Err(error) if takes_over && is_fenced(&error) => Session::take_over(&self.shared),
            session => session,
        }?;
        (self.fenced, self.claim_checked_at) = (None, self.shared.clock().instant());
        Ok(session)
    }
}

fn is_fenced(error: &Error) -> bool {
    failure_of(error) == Some(ReplicaFailure::Fenced)
}

/// Says of an error of the data directory that it stops the replica.
fn describe_local_error(error: Error) -> Error {
    if matches!(error.kind(), ErrorKind::Replica { .. } | ErrorKind::Closed) {
        return error;
    }
    let failure = if error.is_retriable() { ReplicaFailure::Unavailable } else { ReplicaFailure::Source };
    replica_error(
        failure,
        format!("the replica gets no new point, because the data directory cannot be copied: {error}"),
    )
}

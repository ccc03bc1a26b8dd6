//! When the writer publishes, checks its claim, tidies up and retries.

use std::time::{Duration, Instant};

use super::session::Session;
use super::shared::{Requests, Shared};
use super::start::{self, LogEnds};
use super::state::State;
use super::sweep::new_limits_without_manifest;
use crate::error::{Error, ErrorKind, Result};
use crate::replica::claims::{check_claim, check_not_fenced};
use crate::replica::format::{Epoch, Kind, ObjectId};
use crate::replica::knowledge::Knowledge;
use crate::replica::{ReplicaFailure, failure_of, replica_error};
use crate::sync::Arc;
use crate::types::{Timestamp, duration_from_millis, whole_millis};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The longest backoff while the store is unavailable, which bounds how soon points resume after an outage.
const BACKOFF_MAX_FOR_OUTAGE: Duration = Duration::from_secs(5);

/// A store that answers reads and fails every attempt may be full. A sweep that is due then waits only this long for its manifest.
const FAILING_TIME_BEFORE_DUE_SWEEP: Duration = Duration::from_secs(1);

/// After this time, the writer that holds the claim sweeps such a store in any case, for the packs that it has given up.
const FAILING_TIME_BEFORE_EARLY_SWEEP: Duration = Duration::from_secs(600);

/// The least time between two of those sweeps, each of which delays the next point.
const FAILING_STORE_SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// The longest backoff while a caller waits for a flush.
const BACKOFF_MAX_FOR_FLUSH: Duration = Duration::from_secs(1);

/// The times between two checks of the claim, with and without a point in between.
const BUSY_CLAIM_CHECK: Duration = Duration::from_secs(60);
const IDLE_CLAIM_CHECK: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    /// The ends of the logs before this process appended to them, which show whether the directory is stale.
    ends: LogEnds,
    state: State,
    session: Option<Session>,
    fenced: Option<Error>,
    /// When the last attempt began, or when it ended if it failed.
    attempted_at: Option<Instant>,
    /// Zero after a success.
    backoff: Duration,
    /// The start of the consecutive attempts that the store has failed.
    store_fails_since: Option<Instant>,
    swept_failing_store_at: Option<Instant>,
    claim_checked_at: Instant,
    is_busy_since_claim_check: bool,
}

impl Worker {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let (state, ends) = (State::load(shared), shared.topics.ends_by_topic_id());
        shared.set_lag_at_open(lag_at_open(state.knowledge(), &ends, shared.clock().now()));
        let mut worker = Worker {
            shared: Arc::clone(shared),
            ends,
            state,
            session: None,
            fenced: None,
            attempted_at: None,
            backoff: Duration::ZERO,
            store_fails_since: None,
            swept_failing_store_at: None,
            claim_checked_at: shared.instant(),
            is_busy_since_claim_check: false,
        };
        worker.note_lag(true);
        worker
    }

    /// Works until the broker closes.
    pub(super) fn run(mut self) {
        while self.shared.objects.check_not_stopped().is_ok() {
            if !self.run_due() {
                self.tidy();
            }
            self.shared.wake.wait_until(self.due());
        }
        self.session.iter_mut().for_each(Session::join_threads);
    }

    /// Returns whether an attempt was due.
    pub(super) fn run_due(&mut self) -> bool {
        self.due().filter(|due| *due <= self.shared.instant()).inspect(|_| self.attempt()).is_some()
    }

    /// Continues the housekeeping, unless the store is failing, and tells a close whether there is any to wait for.
    fn tidy(&mut self) {
        let (shared, state) = (&self.shared, &mut self.state);
        let may_tidy = self.backoff.is_zero() && shared.has_threads;
        let panics = &shared.topics.flusher().sync_thread.panics;
        let tidy = |session: &mut Session| panics.catch("replication", || session.tidy(shared, state));
        if self.session.as_mut().filter(|_| may_tidy).map(tidy) == Some(None) {
            self.end_session();
        }
        let is_tidying = self.session.as_ref().is_some_and(Session::is_tidying);
        self.shared.set_tidying(is_tidying && may_tidy);
    }

    fn end_session(&mut self) {
        if self.session.take().is_some() {
            self.ends = self.shared.topics.ends_by_topic_id();
        }
    }

    /// Stores the lag for the next process, if it has begun or ended, or if `has_changed`.
    fn note_lag(&mut self, has_changed: bool) {
        let (lag, now) = (self.shared.lag(), self.shared.clock().now());
        if has_changed || lag.is_some() != self.state.knowledge().marks().is_behind {
            let complete_at = now.saturating_sub(whole_millis(lag.unwrap_or_default()));
            let change = (Some(complete_at), lag.is_some());
            self.state.change_marks(|marks| (marks.complete_at, marks.is_behind) = change);
        }
    }

    fn due(&self) -> Option<Instant> {
        let Some(attempted_at) = self.attempted_at else { return Some(self.shared.instant()) };
        attempted_at.checked_add(match self.shared.requests() {
            Some(_) => self.backoff.min(BACKOFF_MAX_FOR_FLUSH),
            None if self.fenced.is_some() => return None,
            None if self.backoff.is_zero() => self.shared.config.get_replica_interval(),
            None => self.backoff,
        })
    }

    /// Brings the replica up to date once, and answers the requests that were made before.
    pub(super) fn attempt(&mut self) {
        let (shared, started) = (Arc::clone(&self.shared), self.shared.instant());
        let (requests, panics) = (shared.requests(), &shared.topics.flusher().sync_thread.panics);
        self.note_lag(false);
        let result = panics.catch("replication", || self.replicate_or_free_space(requests)).unwrap_or_else(|| {
            Err(replica_error(ReplicaFailure::Damaged, "the replica's writer has panicked, and starts a new epoch"))
        });
        let (is_checked, result) = (matches!(result, Ok(true)), result.map(drop).map_err(describe_local_error));
        let failure = result.as_ref().err().and_then(failure_of);
        if matches!(failure, Some(ReplicaFailure::Fenced | ReplicaFailure::Damaged)) {
            shared.forget_progress(); // no restore may find its points
            self.end_session();
        } else if self.session.as_ref().is_some_and(|session| session.is_stuck(&shared)) {
            self.end_session();
        }
        if failure == Some(ReplicaFailure::Fenced) {
            self.store_fails_since = None;
            self.fenced = result.clone().err();
        }
        (self.attempted_at, self.backoff) = match failure {
            Some(ReplicaFailure::Fenced) | None => (Some(started), Duration::ZERO),
            Some(ReplicaFailure::Unavailable) => {
                (Some(shared.instant()), (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX_FOR_OUTAGE))
            }
            Some(_) => (Some(shared.instant()), (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX)),
        };
        shared.record_attempt(&self.fenced.clone().map_or(result.clone(), Err));
        self.note_lag(result.is_ok() && (requests.is_some() || self.state.knowledge().marks().is_behind));
        self.tidy();
        let may_pass = matches!(failure, Some(ReplicaFailure::Unavailable | ReplicaFailure::Damaged));
        let may_lack_objects = result.is_ok() && !(is_checked && self.state.knowledge().lost().is_empty());
        if let Some(requests) = requests.filter(|_| !may_pass && !may_lack_objects) {
            shared.complete(requests, &result);
        }
    }

    /// Like [`replicate`](Worker::replicate), but sweeps a store that keeps refusing writes. Stores report that they are full in many
    /// ways, and an ordinary sweep would wait for a manifest.
    fn replicate_or_free_space(&mut self, requests: Option<Requests>) -> Result<bool> {
        let (shared, now) = (Arc::clone(&self.shared), self.shared.instant());
        let is_rested = self.swept_failing_store_at.is_none_or(|at| at + FAILING_STORE_SWEEP_INTERVAL <= now);
        let has_failed_for = |time| self.store_fails_since.is_some_and(|since| since + time <= now);
        let is_due = || new_limits_without_manifest(&shared, self.state.knowledge()).is_some();
        let may_sweep = is_rested
            && !requests.is_some_and(|requests| requests.takes_over)
            && (has_failed_for(FAILING_TIME_BEFORE_DUE_SWEEP) && is_due()
                || has_failed_for(FAILING_TIME_BEFORE_EARLY_SWEEP) && self.session.is_some());
        if may_sweep {
            // An outage fails this read, so that no sweep delays the first point after it.
            shared.urgent_objects.list(Kind::Claim, 0, Some(ObjectId::claim(Epoch::MAX)))?;
            // Without its session, a writer could not tell a takeover by a copy of this directory from its own claim.
            self.session.iter().try_for_each(|session| check_not_fenced(&shared.urgent_objects, session.claim().0))?;
        }
        let result = self.replicate(requests);
        let failure = result.as_ref().err().and_then(failure_of);
        let has_store_failed = matches!(failure, Some(ReplicaFailure::Unavailable | ReplicaFailure::Rejected));
        self.store_fails_since = has_store_failed.then(|| self.store_fails_since.unwrap_or(now));
        if may_sweep && has_store_failed {
            self.swept_failing_store_at = Some(now);
            // The put of a pending point may still arrive.
            let has_pending = self.session.as_ref().is_some_and(Session::has_pending_point);
            let spared = self.state.knowledge().extents().filter(|_| has_pending).map(|it| it.source).collect();
            self.end_session();
            if let Err(error) = start::free_space(&shared, &mut self.state, &self.ends, spared) {
                tracing::warn!("cannot delete the expired objects of the failing replica: {error}");
            }
        }
        result
    }

    /// Returns whether `requests` can be answered, because the store is known to have what the point needs.
    fn replicate(&mut self, requests: Option<Requests>) -> Result<bool> {
        let shared = Arc::clone(&self.shared);
        let takes_over = requests.is_some_and(|requests| requests.takes_over);
        if let Some(session) = self.session.as_ref().filter(|_| takes_over) {
            // The writer may not have noticed yet that it is fenced.
            match check_not_fenced(&shared.urgent_objects, session.claim().0) {
                Err(error) if is_fenced(&error) => (self.session, self.fenced) = (None, Some(error)),
                checked => checked?,
            }
        }
        let session = match self.session.take() {
            Some(session) => session,
            None => self.start_session(takes_over)?,
        };
        let session = self.session.insert(session);
        // A writer that fails is the one that an operator replaces, so it checks its claim as often as a busy one.
        let published = session.publish(&shared, &mut self.state, requests.is_some());
        self.is_busy_since_claim_check |= !matches!(published, Ok(false));
        let ((epoch, nonce), now) = (session.claim(), shared.instant());
        // A writer that claims after this check reads the replica after that, and so finds what was just flushed.
        let is_store_down =
            published.as_ref().is_err_and(|error| failure_of(error) == Some(ReplicaFailure::Unavailable));
        let interval =
            if self.is_busy_since_claim_check && !is_store_down { BUSY_CLAIM_CHECK } else { IDLE_CLAIM_CHECK };
        if requests.is_some() || interval <= now.saturating_duration_since(self.claim_checked_at) {
            match check_claim(&shared.urgent_objects, epoch, nonce) {
                Ok(()) => (self.claim_checked_at, self.is_busy_since_claim_check) = (now, false),
                Err(error) if is_fenced(&error) || published.is_ok() => return Err(error),
                Err(_) => self.claim_checked_at = now,
            }
        }
        published
            .and_then(|_| if requests.is_some() { session.await_check(&shared, &mut self.state) } else { Ok(false) })
    }

    fn start_session(&mut self, takes_over: bool) -> Result<Session> {
        let (shared, state) = (&self.shared, &mut self.state);
        let session = match self.fenced.clone().map_or_else(|| start::resume(shared, state, &self.ends), Err) {
            Err(error) if takes_over && is_fenced(&error) => start::take_over(shared, state),
            resumed => resumed,
        }?;
        (self.fenced, self.claim_checked_at) = (None, shared.instant());
        Ok(session)
    }
}

/// Returns for how long the replica has lacked something that the directory has at its open. A process can have been killed, or a
/// command can have written, without a note of that, so the ends of the logs count too.
fn lag_at_open(known: &Knowledge, ends: &LogEnds, now: Timestamp) -> Duration {
    let logs = known.contents().logs.iter();
    let published =
        logs.map(|(partition, log)| ((log.topic_id, partition.partition()), log.metadata.checkpoint.log_end));
    let with_records = |ends: &LogEnds| Vec::from_iter(ends.clone().into_iter().filter(|(_, end)| 0 < *end));
    let is_behind = known.marks().is_behind || with_records(&published.collect()) != with_records(ends);
    duration_from_millis(known.marks().complete_at.filter(|_| is_behind).map_or(0, |at| now.saturating_sub(at)))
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

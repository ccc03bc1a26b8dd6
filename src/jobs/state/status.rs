//! The status of a job.
//!
//! Storing each success would slow plain queues, so a finished job without an outcome is done. That is sound because every other way
//! out of the queue first stores an outcome or [forgets](super::expiry) the job. It holds only if every source that could have the job was
//! read. A job that succeeds although this rule would not cover it gets an outcome as its proof.

use super::QueueState;
use crate::error::Result;
use crate::jobs::id::JobId;
use crate::jobs::status::JobStatus;
use crate::jobs::store::record::OutcomeKind;
use crate::share::RecordProgress;
use crate::types::{Offset, Timestamp};

#[derive(Debug, PartialEq, Eq)]
pub(in crate::jobs) enum Answer {
    /// The job has not ended, or its end is still being stored.
    Unsettled(JobStatus),
    Settled(JobStatus),
    /// The job has ended, and the store has its result or failure at this offset.
    Stored(Offset),
}

impl QueueState {
    /// Returns the status of a job whose record is in the state `progress`. `may_be_lost` says whether the logs may never have had
    /// the job, or have lost it. Fails with the error of an unread source if the status depends on it.
    pub(in crate::jobs) fn status(
        &self,
        id: JobId,
        progress: RecordProgress,
        may_be_lost: Result<bool>,
    ) -> Result<Answer> {
        let outcome = self.outcomes.get(id);
        let is_archiving = matches!(progress, RecordProgress::Archiving { .. }) && self.final_outcome(id).is_none();
        if let Some(outcome) = outcome.filter(|_| !is_archiving && !self.may_run(id, &progress)) {
            return Ok(match (outcome.kind, outcome.stored) {
                _ if self.has_expired(outcome) && self.is_forgotten(id) => Answer::Settled(JobStatus::Unknown),
                (OutcomeKind::Cancelled | OutcomeKind::Replaced, _) => Answer::Settled(JobStatus::Cancelled),
                (OutcomeKind::Done | OutcomeKind::Dead, Some(stored)) => Answer::Stored(stored.offset),
                _ => Answer::Settled(JobStatus::Unknown),
            });
        }
        Ok(Answer::Unsettled(match progress {
            RecordProgress::Finished => {
                let is_done = self.can_infer_success(id)? && !may_be_lost?;
                let status = if is_done { JobStatus::Done { result: None } } else { JobStatus::Unknown };
                return Ok(Answer::Settled(status));
            }
            RecordProgress::Acquired { delivery_id, attempt, since } => JobStatus::Running {
                attempt,
                started_at: since,
                progress: self
                    .reports
                    .get(&id)
                    .filter(|(setter, _)| *setter == delivery_id)
                    .map(|(_, text)| text.clone()),
                is_cancel_requested: self.must_stop_handler(id),
            },
            _ if self.replacement_of(id).is_some() => JobStatus::Cancelled,
            RecordProgress::Archiving { .. } if outcome.is_some_and(|it| it.kind == OutcomeKind::Purged) => {
                JobStatus::Unknown
            }
            RecordProgress::Archiving { .. } if outcome.is_some_and(|it| it.kind.is_cancellation()) => {
                JobStatus::Cancelled
            }
            RecordProgress::Archiving { attempts, reason } => {
                JobStatus::Dead { attempts, last_failure: reason.unwrap_or_default() }
            }
            RecordProgress::Retrying { attempts, due_at, reason } => {
                JobStatus::Retrying { attempts, next_attempt_at: due_at, last_failure: reason }
            }
            RecordProgress::Waiting if self.is_scheduled(id) => {
                self.check_not_sent(id)?;
                JobStatus::Scheduled { due_at: id.timestamp() }
            }
            RecordProgress::Waiting => JobStatus::Waiting,
        }))
    }

    /// Returns whether a job is running or can still start.
    pub(in crate::jobs) fn may_run(&self, id: JobId, progress: &RecordProgress) -> bool {
        match progress {
            // A job with a result is done before its record is accepted.
            RecordProgress::Acquired { .. } => self.final_outcome(id) != Some(OutcomeKind::Done),
            RecordProgress::Waiting | RecordProgress::Retrying { .. } => self.final_outcome(id).is_none(),
            RecordProgress::Archiving { .. } | RecordProgress::Finished => false,
        }
    }

    /// Returns whether a job is done if it is finished and has no outcome. Fails if it may be in an unread source.
    fn can_infer_success(&self, id: JobId) -> Result<bool> {
        let unread = self.unread();
        unread.map_or(Ok(()), |unread| unread.check_none_holds(id))?;
        let is_followed = |scheduled| {
            self.record.indexed_since.is_some_and(|since| (since..=self.wall_time()).contains(&id.timestamp()))
                && !unread.is_some_and(|unread| unread.slots.may_have_lost(scheduled))
                && !self.record.forgotten.contains(id.position())
        };
        Ok(!self.is_forgotten(id) && id.scheduled_id().is_none_or(is_followed))
    }

    /// Returns whether the time in an id is later than any that the queue has seen. Only the job's record can vouch for such an id.
    pub(in crate::jobs) fn is_from_future(&self, id: JobId) -> bool {
        self.wall_time().max(self.steady_time()) < id.timestamp()
    }

    /// Returns whether a job that succeeds now would be unknown before the retention has passed.
    pub(in crate::jobs) fn needs_proof_of_success(&self, id: JobId, may_be_lost: bool) -> bool {
        let has_known_id = id.scheduled_id().is_none() || self.index.is_some();
        has_known_id && (may_be_lost || self.is_marked(id) || !matches!(self.can_infer_success(id), Ok(true)))
    }

    /// Returns when a job has ended by the wall clock, if that is known.
    pub(in crate::jobs) fn ended_at(&self, id: JobId) -> Option<Timestamp> {
        let outcome = self.outcomes.get(id).filter(|outcome| outcome.kind.is_final() || !self.is_indexed(id))?;
        Some(outcome.stored?.ended_at.saturating_sub(self.record.clock.skew))
    }

    pub(in crate::jobs) fn wall_time(&self) -> Timestamp {
        self.record.clock.last.wall
    }

    /// Returns the time by which outcomes and windows expire, which ignores jumps of the wall clock.
    pub(super) fn steady_time(&self) -> Timestamp {
        self.record.clock.now()
    }

    /// Keeps or clears the progress report of a delivery, unless a later delivery of the job has made one.
    pub(in crate::jobs) fn set_progress(&mut self, id: JobId, delivery_id: u64, text: Option<String>) {
        if self.reports.get(&id).is_none_or(|(setter, _)| *setter <= delivery_id) {
            self.reports.remove(&id);
            self.reports.extend(text.map(|text| (id, (delivery_id, text))));
        }
    }
}

//! The rules that derive the status of a job. They use no lock, clock or I/O, and serve the live and the read-only view.
//!
//! A job that succeeds usually leaves no outcome, so its absence is the evidence. That holds only if every source that could
//! hold the job was read.

use super::id::JobId;
use super::lost::LostJobs;
use super::status::JobStatus;
use super::store::OutcomeEntry;
use super::store::record::{OutcomeKind, QueueRecord};
use crate::error::{Error, Result};
use crate::schedule::UnreadSlots;
use crate::share::{JobLocation, RecordProgress};
use crate::topic::RestoreHistory;
use crate::types::Timestamp;

/// The sources that the search for a queue's scheduled, moved and keyed jobs could not read.
#[derive(Debug, Default)]
pub(super) struct UnreadSources {
    pub(super) slots: UnreadSlots,
    /// The error of the first of the queue's partitions or topics that is not loaded.
    pub(super) partition: Option<Error>,
    /// The first record of each loaded partition that had never been delivered. From there on, no job had been redriven.
    pub(super) first_undelivered: Vec<JobLocation>,
}

impl UnreadSources {
    /// Fails unless every source was read.
    pub(super) fn check_none(&self) -> Result<()> {
        self.slots.check_none().and(self.partition.clone().map_or(Ok(()), Err))
    }

    /// Fails if the job `id`, which is in the schedule, may also be in an unread partition. The schedule forgets its last sends in a crash.
    pub(super) fn check_not_sent(&self, id: JobId, now: Timestamp) -> Result<()> {
        self.partition.clone().filter(|_| id.timestamp() <= now).map_or(Ok(()), Err)
    }

    /// Fails if an unread source could hold the job `id`.
    pub(super) fn check_none_holds(&self, id: JobId) -> Result<()> {
        id.scheduled_id().map_or(Ok(()), |id| self.slots.check_none_holds(id))?;
        let Some(error) = &self.partition else { return Ok(()) };
        let was_undelivered = |at: JobLocation| {
            self.first_undelivered.iter().any(|first| (JobLocation { offset: 0, ..at }..=at).contains(first))
        };
        if id.first_location().is_some_and(was_undelivered) { Ok(()) } else { Err(error.clone()) }
    }
}

/// Where the sources that were read have a job.
#[derive(Debug)]
pub(super) enum Place {
    Schedule,
    /// A job that has left the schedule and is not in the queue counts as a finished record.
    Queue(RecordProgress),
    /// No record has the job's position, or another job has it.
    Nowhere,
}

/// Everything that the status of a job depends on.
#[derive(Debug)]
pub(super) struct JobFacts<'a> {
    pub(super) id: JobId,
    pub(super) now: Timestamp,
    pub(super) queue: QueueRecord,
    /// The time for which outcomes are kept, in milliseconds.
    pub(super) retention: Timestamp,
    pub(super) queue_name: &'a str,
    pub(super) restores: &'a RestoreHistory,
    pub(super) lost: &'a LostJobs,
    pub(super) place: Place,
    /// `None` if no job of the queue has moved, so that nothing was searched.
    pub(super) unread: Option<&'a UnreadSources>,
    pub(super) outcome: Option<OutcomeEntry>,
    /// The kind of the outcome, if it is durable and forbids further deliveries.
    pub(super) binding: Option<OutcomeKind>,
    pub(super) is_being_replaced: bool,
    /// The latest progress report, with the id of its delivery.
    pub(super) report: Option<&'a (u64, String)>,
}

/// The conclusion from the facts about a job.
#[derive(Debug)]
pub(super) enum Answer {
    /// The job has not ended, or its end is still being stored.
    Unsettled(JobStatus),
    Settled(JobStatus),
    /// The job has ended, and the store has its result or failure.
    Stored(OutcomeEntry),
}

impl QueueRecord {
    /// Returns whether the outcome of a job is too old to be reported.
    pub(super) fn has_expired(&self, id: JobId, outcome: OutcomeEntry, now: Timestamp, retention: Timestamp) -> bool {
        outcome.ended_at <= now.saturating_sub(retention)
            && (outcome.kind == OutcomeKind::Done || id.timestamp() < self.remembered_since)
    }

    /// Returns whether a finished job without an outcome is known to have succeeded. Fails if it may be in an unread source.
    pub(super) fn remembers(&self, id: JobId, now: Timestamp, unread: Option<&UnreadSources>) -> Result<bool> {
        unread.map_or(Ok(()), |unread| unread.check_none_holds(id))?;
        let may_be_lost = |scheduled| unread.is_some_and(|unread| unread.slots.may_have_lost(scheduled));
        let is_tracked = self.indexed_since.is_some_and(|since| (since..=now).contains(&id.timestamp()));
        Ok(self.remembered_since <= id.timestamp()
            && id.scheduled_id().is_none_or(|scheduled| is_tracked && !may_be_lost(scheduled)))
    }
}

/// Returns whether a job may have been pushed after a backup that has replaced its directory, or was not synced before a power cut.
pub(super) fn may_be_lost_with_log_end(id: JobId, queue: &str, restores: &RestoreHistory) -> Result<bool> {
    match (id.scheduled_id(), id.first_location()) {
        (Some(id), _) => Ok(restores.generation_at(id.wheel_slot(), id.offset())? != id.generation()),
        (None, Some(JobLocation { priority, partition, offset })) if restores.may_have_lost_jobs_of(queue) => {
            restores.has_lost(queue, &priority.topic_of(queue), partition, offset, id.timestamp())
        }
        (None, _) => Ok(false),
    }
}

impl JobFacts<'_> {
    /// Determines the status. Fails with the error of an unread source if the status depends on it.
    pub(super) fn status(self) -> Result<Answer> {
        let is_gone = matches!(self.place, Place::Nowhere | Place::Queue(RecordProgress::Finished));
        let is_running = matches!(self.place, Place::Queue(RecordProgress::Acquired { .. }));
        let has_ended = is_gone || self.binding.is_some_and(|kind| kind == OutcomeKind::Done || !is_running);
        if let Some(outcome) = self.outcome.filter(|_| has_ended) {
            let has_expired = self.queue.has_expired(self.id, outcome, self.now, self.retention);
            return Ok(match outcome.kind {
                // An expired cancellation is kept only so that no reset revives its record.
                OutcomeKind::Cancelled | OutcomeKind::Replaced if has_expired => Answer::Settled(JobStatus::Unknown),
                OutcomeKind::Cancelled | OutcomeKind::Replaced => Answer::Settled(JobStatus::Cancelled),
                OutcomeKind::Done | OutcomeKind::Dead => Answer::Stored(outcome),
            });
        }
        Ok(Answer::Unsettled(match self.place {
            Place::Nowhere | Place::Queue(RecordProgress::Finished) => {
                let is_done = self.queue.remembers(self.id, self.now, self.unread)?
                    && !matches!(self.place, Place::Nowhere)
                    && !self.id.scheduled_id().is_some_and(|id| self.lost.may_include(id))
                    && !may_be_lost_with_log_end(self.id, self.queue_name, self.restores)?;
                return Ok(Answer::Settled(if is_done {
                    JobStatus::Done { result: None }
                } else {
                    JobStatus::Unknown
                }));
            }
            Place::Queue(RecordProgress::Acquired { delivery_id, attempt, since }) => JobStatus::Running {
                attempt,
                started_at: since,
                progress: self.report.filter(|(setter, _)| *setter == delivery_id).map(|(_, text)| text.clone()),
                is_cancel_requested: self.binding == Some(OutcomeKind::Cancelled),
            },
            Place::Queue(RecordProgress::Archiving { .. })
                if self.is_being_replaced || self.outcome.is_some_and(|outcome| outcome.kind.is_cancellation()) =>
            {
                JobStatus::Cancelled
            }
            Place::Queue(RecordProgress::Archiving { attempts, reason }) => {
                JobStatus::Dead { attempts, last_failure: reason.unwrap_or_default() }
            }
            _ if self.is_being_replaced => JobStatus::Cancelled,
            Place::Queue(RecordProgress::Retrying { attempts, due_at, reason }) => {
                JobStatus::Retrying { attempts, next_attempt_at: due_at, last_failure: reason }
            }
            Place::Queue(RecordProgress::Waiting) => JobStatus::Waiting,
            Place::Schedule => {
                self.unread.map_or(Ok(()), |unread| unread.check_not_sent(self.id, self.now))?;
                JobStatus::Scheduled { due_at: self.id.timestamp() }
            }
        }))
    }
}

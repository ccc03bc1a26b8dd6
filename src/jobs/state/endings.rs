//! The outcomes of jobs: success, death and cancellation.
//!
//! An outcome is undecided until it is durable, so its job can still start. From then on, any outcome but `Dead` is final: the job's
//! records are withdrawn, the schedule skips it, and a redrive discards its dead letter. Only the success of a handler that was already
//! running overrides it. `Dead` stays through a redrive, so that the job's next end is stored too.

use super::outcomes::{Entry, SIZE_UNIT, Stored};
use super::{Effect, QueueState};
use crate::error::Result;
use crate::jobs::headers::{Job, JobKey, KeyMode};
use crate::jobs::id::JobId;
use crate::jobs::store::record::{Change, Outcome, OutcomeKind, StoredKey, StoredValue};
use crate::share::{JobLocation, RecordProgress};
use crate::types::Offset;

/// The time after which the driver looks for a durable cancellation, in case its caller has stopped waiting.
pub(super) const UNDECIDED_CHECK_MS: u64 = 500;

/// The final outcomes of a job that are not durable yet.
#[derive(Debug)]
pub(super) struct Undecided {
    /// Their offsets in the store, in ascending order. Each takes effect on its own, because a caller may be waiting for it.
    pending: Vec<(Offset, OutcomeKind)>,
    /// The final outcome that holds until the first of them is durable.
    before: Option<OutcomeKind>,
    key: Option<JobKey>,
}

impl QueueState {
    /// Returns the outcome of a job if it is durable, and forbids further deliveries.
    pub(in crate::jobs) fn final_outcome(&self, id: JobId) -> Option<OutcomeKind> {
        self.undecided
            .get(&id)
            .map_or_else(|| self.latest_outcome(id).filter(|kind| kind.is_final()), |undecided| undecided.before)
    }

    /// Returns whether a job is durably cancelled, replaced or purged.
    pub(in crate::jobs) fn is_cancelled(&self, id: JobId) -> bool {
        self.final_outcome(id).is_some_and(OutcomeKind::is_cancellation)
    }

    /// Returns whether all final outcomes of a job are durable.
    pub(in crate::jobs) fn is_decided(&self, id: JobId) -> bool {
        !self.undecided.contains_key(&id)
    }

    /// Returns whether a scheduled job may still be sent only because its final outcome is not durable.
    pub(in crate::jobs) fn has_undecided_scheduled_job(&self) -> bool {
        self.undecided.keys().any(|id| self.is_scheduled(*id))
    }

    pub(in crate::jobs) fn latest_outcome(&self, id: JobId) -> Option<OutcomeKind> {
        self.outcomes.get(id).map(|outcome| outcome.kind)
    }

    /// Returns whether a job has an outcome that is final, or will be after the next sync.
    pub(in crate::jobs) fn is_ending(&self, id: JobId) -> bool {
        self.latest_outcome(id).is_some_and(OutcomeKind::is_final)
    }

    pub(in crate::jobs) fn must_stop_handler(&self, id: JobId) -> bool {
        matches!(self.final_outcome(id), Some(OutcomeKind::Cancelled | OutcomeKind::Purged))
    }

    pub(super) fn outcome<'a>(
        &self,
        id: JobId,
        kind: OutcomeKind,
        attempts: i16,
        detail: Option<&'a [u8]>,
    ) -> Change<'a> {
        let outcome = Outcome { kind, ended_at: self.steady_time(), attempts, detail };
        (StoredKey::Outcome(id), Some(StoredValue::Outcome(outcome)))
    }

    /// Returns the cancellation of a job, unless it has ended. The job's record must be durable before it is appended.
    pub(in crate::jobs) fn cancel(&self, job: Job, progress: &RecordProgress) -> Result<Option<Change<'static>>> {
        let has_ended = self.is_ending(job.id) && self.latest_outcome(job.id) != Some(OutcomeKind::Replaced);
        if has_ended || !self.may_run(job.id, progress) {
            return Ok(None);
        }
        self.check_not_sent(job.id)?;
        if job.key.is_some_and(|key| key.mode == KeyMode::Replace) {
            self.check_index_is_complete()?; // only this job shows that an unread one was replaced
        }
        Ok(Some(self.outcome(job.id, OutcomeKind::Cancelled, 0, None)))
    }

    /// Reports the key of a job whose cancellation was appended. A scheduled job has no record that would show it later.
    pub(in crate::jobs) fn on_cancelled(&mut self, job: Job) {
        self.undecided.entry(job.id).and_modify(|undecided| undecided.key = job.key);
    }

    /// Returns the outcome for a scheduled job that is purged, unless it has ended or entered the queue.
    pub(in crate::jobs) fn purge(&self, id: JobId) -> Option<Change<'static>> {
        (self.is_scheduled(id) && !self.is_ending(id)).then(|| self.outcome(id, OutcomeKind::Purged, 0, None))
    }

    /// Reports that the schedule has durably dropped a job, which was [forgotten](QueueState::forget_unsent_jobs) before. Returns
    /// whether the job would otherwise have run.
    pub(in crate::jobs) fn on_dropped(&mut self, id: JobId) -> bool {
        if !self.is_scheduled(id) {
            return false;
        }
        let would_run = self.is_wanted(id);
        self.end_replacement(id);
        self.remove_from_index(id);
        self.effects.push(Effect::Wake(Some(id)));
        would_run
    }

    /// Returns what must be durable before the record of a job that has succeeded is accepted. It is usually nothing.
    pub(in crate::jobs) fn succeed<'a>(
        &self,
        job: Job,
        result: Option<&'a [u8]>,
        needs_proof: bool,
    ) -> Vec<Change<'a>> {
        let needs_outcome =
            self.latest_outcome(job.id).map_or(result.is_some() || needs_proof, |kind| kind != OutcomeKind::Done);
        let outcome = needs_outcome.then(|| self.outcome(job.id, OutcomeKind::Done, 0, result));
        let version = job.key.and_then(|key| self.version_succeeds(key));
        self.start_window(job).into_iter().chain(outcome).chain(version).collect()
    }

    /// Returns whether an earlier attempt has appended the success of a job. That may not be durable, because its sync may have failed.
    pub(in crate::jobs) fn has_earlier_success(&self, job: Job) -> bool {
        let is_stored =
            |key: JobKey| self.window_holder(key.hash) == Some(job.id) || self.done_sequence(key.hash) == key.sequence;
        !self.is_decided(job.id) || job.key.is_some_and(is_stored)
    }

    /// Returns the death of a job, unless it is stored, or the job has ended in another way and therefore gets no dead letter.
    pub(in crate::jobs) fn die<'a>(
        &self,
        location: JobLocation,
        id: JobId,
        attempts: i16,
        reason: &'a str,
    ) -> Vec<Change<'a>> {
        let is_needed = self.latest_outcome(id).is_none_or(|kind| !kind.is_final() && !self.dying.contains(&location));
        let death = self.outcome(id, OutcomeKind::Dead, attempts, Some(reason.as_bytes()));
        let version = self.watched.get(&location).and_then(|job| self.version_dies(*job));
        std::iter::once(death).chain(version).filter(|_| is_needed).collect()
    }

    pub(in crate::jobs) fn on_death_stored(&mut self, location: JobLocation) {
        self.dying.extend(self.watched.contains_key(&location).then_some(location));
    }

    pub(super) fn apply_outcome(&mut self, id: JobId, outcome: Outcome<'_>, offset: Offset) {
        let Outcome { kind, ended_at, detail, .. } = outcome;
        if self.durable_end <= offset && kind.is_final() {
            let (before, needs_timer) = (self.final_outcome(id), kind.is_cancellation() || self.is_ending(id));
            let undecided = self.undecided.entry(id).or_insert(Undecided { pending: Vec::new(), before, key: None });
            undecided.pending.push((offset, kind));
            self.effects.extend(needs_timer.then_some(Effect::Maintain(UNDECIDED_CHECK_MS)));
        }
        let detail_units = ((detail.unwrap_or_default().len() + SIZE_UNIT / 2) / SIZE_UNIT) as i64;
        self.outcomes.set(id, Some(Entry { kind, stored: Some(Stored { ended_at, offset, detail_units }) }));
        self.start_expiry();
    }

    /// Returns the jobs whose success is stored, and has not expired.
    #[cfg(feature = "kafka")]
    pub(in crate::jobs) fn jobs_with_stored_success(&self) -> Vec<JobId> {
        let successes =
            self.outcomes.iter().filter(|(_, entry)| entry.kind == OutcomeKind::Done && !self.has_expired(*entry));
        successes.map(|(id, _)| id).collect()
    }

    /// Reports that the store is durable below `end`.
    pub(in crate::jobs) fn on_durable(&mut self, end: Offset) {
        if std::mem::replace(&mut self.durable_end, end) == end {
            return;
        }
        let mut decided = Vec::new();
        self.undecided.retain(|&id, undecided| {
            if let Some((_, kind)) = undecided.pending.extract_if(.., |(offset, _)| *offset < end).last() {
                undecided.before = Some(kind);
                decided.push(Job { id, key: undecided.key });
            }
            !undecided.pending.is_empty()
        });
        for job @ Job { id, .. } in decided {
            self.release_key(job);
            match self.location_of(id) {
                Some(location) => self.effects.push(Effect::Withdraw(id, location)),
                None => {
                    self.effects.extend(self.is_scheduled(id).then_some(Effect::ReclaimEntry(id)));
                    self.remove_from_index(id);
                    self.keys.may_have_ended_holder |= job.key.is_none();
                }
            }
            self.effects.push(Effect::Wake(Some(id)));
        }
    }

    /// Returns the jobs with an outcome whose records are unfinished, as after a crash or a reset.
    pub(in crate::jobs) fn revived(&self, is_unfinished: &dyn Fn(JobLocation) -> bool) -> Vec<(JobId, JobLocation)> {
        self.outcomes
            .iter()
            .filter_map(|(id, _)| Some((id, self.location_of(id).filter(|at| is_unfinished(*at))?)))
            .collect()
    }

    /// Keeps a job from running if its outcome is final. Otherwise its next end replaces that outcome.
    pub(in crate::jobs) fn on_revived(&mut self, id: JobId, location: JobLocation) {
        match self.final_outcome(id) {
            Some(_) => self.effects.push(Effect::Withdraw(id, location)),
            None => _ = self.watched.entry(location).or_insert(Job { id, key: None }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::id::QueueTag;

    #[test]
    fn durable_cancellation_holds_while_a_later_success_is_not_durable() {
        let queue = QueueTag::of(uuid::Uuid::nil());
        let (mut state, id) = (QueueState::new(queue), JobId::from_parts(queue, 1, 0, 0).unwrap());
        state.on_durable(0);
        for (kind, offset) in [(OutcomeKind::Cancelled, 0), (OutcomeKind::Done, 1)] {
            state.apply(state.outcome(id, kind, 0, None), offset);
        }
        for (end, expected) in [(0, None), (1, Some(OutcomeKind::Cancelled)), (2, Some(OutcomeKind::Done))] {
            state.on_durable(end);
            assert_eq!((state.final_outcome(id), state.is_decided(id)), (expected, end == 2));
            assert_eq!(state.may_run(id, &RecordProgress::Waiting), end == 0);
        }
    }
}

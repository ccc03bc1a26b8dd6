//! Cancellation of jobs, by a caller or by a newer job with the same key.
//!
//! A cancellation has three steps: the job's record is synced, the outcome is appended and synced, and the record is
//! withdrawn. A job can still start before the last step, and is then cancelled as a running job.

use std::time::Duration;

use super::lookup::{QueuedJob, Whereabouts};
use super::{Locked, Tracker, WatchedJob};
use crate::error::Result;
use crate::jobs::headers::JobKey;
use crate::jobs::id::JobId;
use crate::jobs::keys::{KeyHash, Replacement};
use crate::jobs::store::record::OutcomeKind;
use crate::share::RecordProgress;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::types::Offset;

/// The time after which the timer looks for a durable cancellation that its caller has not enforced.
pub(super) const CANCELLATION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Tracker {
    /// Appends the cancellation of a job, unless it has ended. The caller must wait for the returned write, and then ask
    /// for the job's [status](Tracker::status), which withdraws it.
    pub(crate) fn begin_cancel(&self, id: JobId) -> Result<Option<PendingWrite>> {
        self.prepare_lookup(id)?;
        self.complete_replacements()?; // or a crash could revive a job that this one has replaced
        let store = &self.context.store;
        if self.lock().can_cancel(id)? {
            let record = self.lock().record_end(id)?;
            record.map_or(Ok(()), |(partition, end)| partition.sync_to(end))?;
            store.create()?;
            let mut locked = self.lock();
            self.controls.set_reports_finished(true); // before the check, so that a success cannot be missed
            if locked.can_cancel(id)? {
                locked.write_cancellation(id, OutcomeKind::Cancelled)?;
                locked.state.recent_cancellations.push_back(id);
                self.schedule_maintenance(CANCELLATION_CHECK_INTERVAL);
            }
            locked.apply_events();
        }
        let has_outcome = self.lock().state.outcomes.contains_key(&id);
        has_outcome.then(|| store.pending_write()).transpose()
    }

    /// Durably cancels the jobs that newer ones have replaced, so that their successors can start.
    pub(crate) fn complete_replacements(&self) -> Result<()> {
        let pending: Vec<_> = self.lock().state.keys.pending_replacements().collect();
        if pending.is_empty() {
            return Ok(());
        }
        self.cancel_or_stall(&pending)
    }

    /// Cancels replaced jobs. If a log has failed, neither job of a replacement that needs it starts before the next open.
    fn cancel_or_stall(&self, pending: &[Replacement]) -> Result<()> {
        match (self.cancel_replaced(pending), pending) {
            (Err(error), _) if error.is_retriable() || self.topic().is_err() => Err(error),
            (Err(error), [Replacement { replaced, .. }]) => {
                tracing::error!(
                    queue = &**self.name(),
                    "cannot cancel the replaced job {replaced}, so its key waits until the broker is reopened: {error}"
                );
                self.lock().state.keys.stall_replacement(*replaced);
                Ok(())
            }
            (Err(_), _) => pending.chunks(1).try_for_each(|one| self.cancel_or_stall(one)),
            (Ok(()), _) => Ok(()),
        }
    }

    fn cancel_replaced(&self, pending: &[Replacement]) -> Result<()> {
        let records = {
            let locked = self.lock();
            let ids = pending.iter().flat_map(|replacement| [replacement.successor, replacement.replaced]);
            ids.filter_map(|id| locked.record_end(id).transpose()).collect::<Result<Vec<_>>>()?
        };
        for (partition, end) in records.iter().rev() {
            partition.sync_to(*end)?;
        }
        {
            let mut locked = self.lock();
            self.controls.set_reports_finished(true);
            for &Replacement { replaced, .. } in pending {
                let has_outcome = locked.state.outcomes.get(&replaced).is_some_and(|outcome| outcome.kind.is_final());
                if !has_outcome {
                    locked.write_cancellation(replaced, OutcomeKind::Replaced)?;
                }
            }
        }
        self.context.store.pending_write()?.wait()?;
        let mut locked = self.lock();
        for &Replacement { replaced, hash, .. } in pending {
            locked.enforce_outcome(replaced)?;
            locked.state.keys.complete_replacement(replaced);
            locked.release_key_if_finished(hash, replaced);
        }
        locked.apply_events();
        Ok(())
    }
}

impl Locked<'_> {
    fn can_cancel(&self, id: JobId) -> Result<bool> {
        let kind = self.state.outcomes.get(&id).map(|outcome| outcome.kind);
        let has_ended = matches!(kind, Some(OutcomeKind::Done | OutcomeKind::Cancelled));
        if let Some(unread) = self.unread().filter(|_| kind.is_none())
            && matches!(self.whereabouts(id)?, Whereabouts::OnItsWay)
        {
            unread.check_not_sent(id, self.now())?;
        }
        Ok(!has_ended && self.is_unfinished(id)? && !self.is_position_reused(id)?)
    }

    /// Appends a cancellation, and watches the job in case it succeeds before it is withdrawn. Finished records must be
    /// reported since before the caller found the job unfinished.
    fn write_cancellation(&mut self, id: JobId, kind: OutcomeKind) -> Result<()> {
        match self.whereabouts(id)? {
            Whereabouts::InQueue(job) => self.watch_queued(id, &job)?,
            Whereabouts::OnItsWay => None,
            Whereabouts::Finished | Whereabouts::Nonexistent => return Ok(()),
        };
        self.write_outcome(id, kind, 0, None)
    }

    /// Watches a job that is recorded as dead but is in the queue, so that its success replaces that outcome.
    pub(super) fn watch_if_revived(&mut self, id: JobId) -> Result<()> {
        if self.state.outcomes.get(&id).is_some_and(|outcome| outcome.kind == OutcomeKind::Dead) {
            self.tracker.controls.set_reports_finished(true);
            if let Whereabouts::InQueue(job) = self.whereabouts(id)? {
                self.watch_queued(id, &job)?;
            }
        }
        Ok(())
    }

    /// Enforces the durable cancellations whose callers may have stopped waiting. Returns whether others remain.
    pub(super) fn enforce_recent_cancellations(&mut self) -> Result<bool> {
        while let Some(&id) = self.state.recent_cancellations.front() {
            if self.state.outcomes.get(&id).is_some_and(|outcome| !self.tracker.context.store.is_durable(*outcome)) {
                return Ok(true);
            }
            self.state.recent_cancellations.pop_front();
            self.enforce_outcome(id)?;
        }
        Ok(false)
    }

    /// Watches a queued job. Returns `None` without doing so if another job is stored in its place.
    fn watch_queued(&mut self, id: JobId, job: &QueuedJob) -> Result<Option<WatchedJob>> {
        let stored = match self.state.watched.get(&job.location) {
            Some(watched) => *watched,
            None => self.tracker.read_job(&job.partition, job.location)?.unwrap_or(WatchedJob { id, key: None }),
        };
        Ok((stored.id == id).then(|| self.watch(job.location, stored)).map(|()| stored))
    }

    /// Returns the log that stores a job, and the offset after it. The job is durable once that offset is.
    pub(super) fn record_end(&self, id: JobId) -> Result<Option<(Arc<Partition>, Offset)>> {
        let moved = self.state.index.as_ref().and_then(|index| index.location_of(id)).flatten();
        Ok(match (id.scheduled_id(), moved.or(id.first_location())) {
            (Some(scheduled), None) => {
                self.tracker.context.schedule.first_slot_of(scheduled)?.map(|slot| (slot, scheduled.offset() + 1))
            }
            (_, Some(location)) => {
                self.tracker.partition_at(location)?.map(|partition| (partition, location.offset + 1))
            }
            (None, None) => None,
        })
    }

    /// Withdraws a job that has a [binding outcome](Locked::binding_outcome) but is still in the queue, and frees its key.
    pub(super) fn enforce_outcome(&mut self, id: JobId) -> Result<()> {
        let Some(outcome) = self.binding_outcome(id) else { return Ok(()) };
        self.tracker.controls.set_reports_finished(true);
        let key = match self.whereabouts(id)? {
            Whereabouts::InQueue(job) => {
                if job.partition.high_watermark()? <= job.location.offset {
                    job.partition
                        .sync_to_with_callback(job.location.offset + 1, Partition::handle_sync_result_under_lock)?;
                }
                let Some(watched) = self.watch_queued(id, &job)? else { return Ok(()) };
                if let Some(share) = job.share.filter(|_| !matches!(job.progress, RecordProgress::Archiving { .. })) {
                    let signals_handler = outcome.kind == OutcomeKind::Cancelled;
                    share.withdraw(job.location.offset, signals_handler, &mut self.wakeups.shares)?;
                }
                watched.key
            }
            Whereabouts::OnItsWay => self.key_of_scheduled(id),
            Whereabouts::Finished | Whereabouts::Nonexistent => None,
        };
        if let Some(key) = key {
            self.release_key_if_finished(key.hash, id);
        }
        if !self.is_unfinished(id)? {
            self.wake_waiters_of(id);
        }
        Ok(())
    }

    /// Returns the key of a scheduled job, if it can be read where it was first stored. Otherwise it is freed when the job is due.
    fn key_of_scheduled(&self, id: JobId) -> Option<JobKey> {
        let scheduled = id.scheduled_id().filter(|_| 0 < self.state.keys.len())?;
        let queue = self.tracker.topic_id();
        self.tracker.context.schedule.read_unmoved(scheduled, |entry| JobKey::find(queue, entry.headers)).ok()??
    }

    pub(super) fn release_key_if_finished(&mut self, hash: KeyHash, id: JobId) {
        if self.is_unfinished(id).is_ok_and(|is_unfinished| !is_unfinished) {
            self.release_key(hash, id);
        }
    }

    /// Removes a job from its key, and lets the job start that has waited for it.
    fn release_key(&mut self, hash: KeyHash, id: JobId) {
        if let Some(successor) = self.state.keys.release(hash, id)
            && let Ok(Whereabouts::InQueue(QueuedJob { share: Some(share), location, .. })) =
                self.whereabouts(successor)
        {
            share.end_deferral(location.offset, &mut self.wakeups.shares);
        }
    }
}

//! Cancellation of jobs, by a caller or by a newer job with the same key.

use super::Tracker;
use super::locked::Locked;
use crate::error::Result;
use crate::jobs::headers::Job;
use crate::jobs::id::JobId;
use crate::jobs::state::{QueueState, Replacement};
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::Change;
use crate::share::RecordProgress;
use crate::topic::{PendingWrite, SpaceRequest};

impl Tracker {
    /// Appends the cancellation of a job, unless it has ended. The caller must wait for the returned write, and then ask
    /// for the job's [status](Tracker::status), which withdraws it.
    ///
    /// The job's record must be durable before its outcome, or a power cut could leave the outcome to the next job at that offset. The
    /// sync runs without the lock, so the decision is made twice: before it, to spare a job that has ended, and after it.
    pub(crate) fn begin_cancel(&self, id: JobId) -> Result<Option<PendingWrite>> {
        self.prepare_lookup(id)?;
        self.context.topics.admit_accepted_work(SpaceRequest::PROGRESS);
        let mut locked = self.lock();
        if locked.replacements().next().is_some() {
            drop(locked);
            self.complete_replacements()?; // or a crash could revive a job that this one has replaced
            locked = self.lock();
        }
        for is_synced in [false, true] {
            if matches!(locked.find(id)?, None | Some(RecordProgress::Finished)) {
                break;
            }
            if let Some(location) = locked.location_of(id).filter(|_| is_synced) {
                locked.watch_if_unfinished(id, location)?; // in case it succeeds before it is withdrawn
            }
            let job = Job { id, key: locked.key_of(id)? };
            let Some(cancellation) = locked.cancel(job, &locked.progress_of(id)?)? else { break };
            if is_synced {
                locked.commit([cancellation])?;
                locked.on_cancelled(job);
            } else {
                locked.unlock_and_sync_records_of(&[id])?;
                self.context.store.create()?;
                locked = self.lock();
            }
        }
        locked.settle(); // a job that has just finished may still store its success
        locked.latest_outcome(id).map(|_| self.context.store.pending_write()).transpose()
    }

    /// Durably cancels the jobs that newer ones have replaced, so that their successors can start.
    pub(crate) fn complete_replacements(&self) -> Result<()> {
        let pending: Vec<_> = self.lock().replacements().filter(|replacement| !replacement.is_stalled).collect();
        if pending.is_empty() { Ok(()) } else { self.cancel_or_stall(&pending) }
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
                self.lock().stall_replacement(*replaced);
                Ok(())
            }
            (Err(_), _) => pending.chunks(1).try_for_each(|one| self.cancel_or_stall(one)),
            (Ok(()), _) => Ok(()),
        }
    }

    fn cancel_replaced(&self, pending: &[Replacement]) -> Result<()> {
        let (successors, replaced): (Vec<_>, Vec<_>) = pending.iter().map(|it| (it.successor, it.replaced)).unzip();
        self.lock().unlock_and_sync_records_of(&successors)?;
        self.end_jobs(&replaced, QueueState::replace).map(drop)
    }

    /// Syncs the records of some jobs, and then the outcomes that `decide` gives them. Returns the number of those.
    pub(super) fn end_jobs(
        &self,
        ids: &[JobId],
        decide: fn(&QueueState, JobId) -> Option<Change<'static>>,
    ) -> Result<u64> {
        let mut count = 0;
        for ids in ids.chunks(CHANGES_PER_BATCH.get()) {
            self.lock().unlock_and_sync_records_of(ids)?;
            let mut locked = self.lock();
            let outcomes: Vec<_> = ids.iter().filter_map(|id| decide(&locked, *id)).collect();
            count += outcomes.len() as u64;
            locked.commit(outcomes)?;
            drop(locked);
            self.context.store.sync()?;
        }
        self.on_events();
        Ok(count)
    }
}

impl Locked<'_> {
    pub(super) fn unlock_and_sync_records_of(self, ids: &[JobId]) -> Result<()> {
        let records = ids.iter().filter_map(|id| self.record_end(*id).transpose()).collect::<Result<Vec<_>>>()?;
        drop(self);
        records.iter().try_for_each(|(partition, end)| partition.sync_to(*end))
    }
}

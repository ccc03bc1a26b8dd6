//! Cancellation of jobs, by a caller or by a newer job with the same key.

use super::Tracker;
use crate::error::Result;
use crate::jobs::headers::Job;
use crate::jobs::id::JobId;
use crate::jobs::state::{QueueState, Replacement};
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::Change;
use crate::share::RecordProgress;
use crate::topic::PendingWrite;

impl Tracker {
    /// Appends the cancellation of a job, unless it has ended. The caller must wait for the returned write, and then ask
    /// for the job's [status](Tracker::status), which withdraws it.
    pub(crate) fn begin_cancel(&self, id: JobId) -> Result<Option<PendingWrite>> {
        self.prepare_lookup(id)?;
        self.complete_replacements()?; // or a crash could revive a job that this one has replaced
        for is_synced in [false, true] {
            let mut locked = self.lock();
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
                drop(locked);
                self.sync_records_of([id])?;
                self.context.store.create()?;
            }
        }
        let has_outcome = self.lock().latest_outcome(id).is_some();
        has_outcome.then(|| self.context.store.pending_write()).transpose()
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
        self.sync_records_of(pending.iter().map(|replacement| replacement.successor))?;
        self.end_jobs(&Vec::from_iter(pending.iter().map(|replacement| replacement.replaced)), QueueState::replace)
            .map(drop)
    }

    /// Syncs the records of some jobs, and then the outcomes that `decide` gives them. Returns the number of those.
    pub(super) fn end_jobs(
        &self,
        ids: &[JobId],
        decide: fn(&QueueState, JobId) -> Option<Change<'static>>,
    ) -> Result<u64> {
        let mut count = 0;
        for ids in ids.chunks(CHANGES_PER_BATCH.get()) {
            self.sync_records_of(ids.iter().copied())?;
            let mut locked = self.lock();
            let outcomes: Vec<_> = ids.iter().filter_map(|id| decide(&locked, *id)).collect();
            count += outcomes.len() as u64;
            locked.commit(outcomes)?;
            drop(locked);
            self.context.store.pending_write()?.wait()?;
        }
        self.on_events();
        Ok(count)
    }

    pub(super) fn sync_records_of(&self, ids: impl IntoIterator<Item = JobId>) -> Result<()> {
        let locked = self.lock();
        let records = ids.into_iter().filter_map(|id| locked.record_end(id).transpose()).collect::<Result<Vec<_>>>()?;
        drop(locked);
        records.iter().try_for_each(|(partition, end)| partition.sync_to(*end))
    }
}

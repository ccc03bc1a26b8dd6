//! The calls that a delivery makes: admission, progress, success and death.

use super::{Locked, Tracker};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::headers::Job;
use crate::jobs::id::JobId;
use crate::jobs::store::record::Change;
use crate::record::Record;
use crate::share::{Admission, DeadJob, DeathRecord, JobLocation, SharePartition};
use crate::topic::{Patience, PendingWrite, Refusal, SpaceRequest, WriteKind};
use crate::types::Offset;

/// A result of this size costs little more than the other state of a finished job.
const SMALL_RESULT_BYTES_MAX: usize = 256;

impl Tracker {
    /// Implements [`QueueObserver::admit`](crate::share::QueueObserver::admit). It causes no wake-up.
    pub(in crate::jobs) fn admit(
        &self,
        share: &SharePartition,
        location: JobLocation,
        record: &Record<'_>,
    ) -> Admission {
        let (job, mut locked) = (Job::of_record(self.topic_id(), location, record), self.lock_as_is());
        self.controls.set_reports_finished(true);
        // A record that has ended since it was read has no further event, and would keep its turn for ever.
        if share.next_unfinished_offset(location.offset) == location.offset {
            locked.admit(location, job)
        } else {
            Admission::Defer
        }
    }

    pub(in crate::jobs) fn on_events(&self) {
        drop(self.lock());
    }

    /// Keeps or clears the progress report of a delivery.
    pub(crate) fn set_progress(&self, id: JobId, delivery_id: u64, text: Option<String>) {
        self.lock_as_is().set_progress(id, delivery_id, text);
    }

    /// Returns whether the success of the job at `location` must be stored even if it has no result.
    pub(crate) fn must_record_success(&self, location: JobLocation) -> bool {
        let locked = self.lock();
        let must_record = |job| !locked.success_of(job, None).is_empty() || locked.has_earlier_success(job);
        locked.watched(location, location.offset).any(|(_, job)| must_record(job))
    }

    /// Returns whether [`record_success`](Tracker::record_success) would have to create the store, which syncs.
    pub(crate) fn lacks_store(&self) -> bool {
        !self.context.store.exists()
    }

    /// Appends the result of a job and the start of its window, and overrides a cancellation. The caller must wait for the
    /// returned write before it accepts the record, and must hold no lock.
    ///
    /// A lack of space must not keep a job from finishing, so the result is then omitted. The caller must report the returned error.
    pub(crate) fn record_success(
        &self,
        job: Job,
        job_len: usize,
        result: Option<&[u8]>,
    ) -> Result<(PendingWrite, Option<Error>)> {
        self.context.store.create()?;
        let (topics, len) = (&self.context.topics, result.map_or(0, <[u8]>::len));
        // The disk must hold a result until a whole segment of jobs is freed. The store only must not grow.
        let needs_disk_space = (job_len / 8).max(job_len.min(SMALL_RESULT_BYTES_MAX)) < len;
        if needs_disk_space {
            topics.make_room();
        }
        let kind = if job_len < len { WriteKind::Result } else { WriteKind::Progress };
        let request = SpaceRequest::new(kind, len as u64);
        let admitted = topics.admit(request, Patience::Evict);
        let mut locked = self.lock(); // so that no other result of the queue takes the same space
        let mut commit = |result| {
            let changes = locked.success_of(job, result);
            locked.commit(changes)
        };
        let stored = if needs_disk_space && !topics.disk_space_reserve().can_spare(len as u64) {
            Err(Error::new(ErrorKind::StorageFull))
        } else {
            admitted
                .and_then(|()| topics.admit(request, Patience::None))
                .map_err(Refusal::report)
                .and_then(|()| commit(result))
        };
        let refusal = match stored {
            Err(error) if result.is_some() && error.is_lack_of_space() => commit(None).map(|()| Some(error)),
            stored => stored.map(|()| None),
        }?;
        crate::sync::count_rare_path("a result is omitted", || refusal.is_some());
        Ok((self.context.store.pending_write()?, refusal))
    }

    /// Implements [`QueueObserver::before_accept`](crate::share::QueueObserver::before_accept).
    pub(in crate::jobs) fn before_accept(&self, first: JobLocation, last: Offset) -> Result<Option<PendingWrite>> {
        let mut locked = self.lock();
        let changes: Vec<_> = locked.watched(first, last).flat_map(|(_, job)| locked.success_of(job, None)).collect();
        if changes.is_empty() && !locked.watched(first, last).any(|(_, job)| locked.has_earlier_success(job)) {
            return Ok(None);
        }
        locked.commit(changes).and_then(|()| self.context.store.pending_write().map(Some))
    }

    /// Implements [`QueueObserver::record_death`](crate::share::QueueObserver::record_death).
    pub(in crate::jobs) fn record_death(&self, dead: &DeadJob<'_>) -> Result<DeathRecord> {
        let (store, location) = (&self.context.store, dead.location);
        store.create()?;
        let Some(job) = dead.record.map(|record| Job::of_record(self.topic_id(), location, record)) else {
            self.on_jobs_lost()?; // the id of a corrupt job is unknown
            return Ok(DeathRecord::default());
        };
        if self.lock().replacement_of(job.id).is_some() {
            self.complete_replacements()?;
        }
        let mut locked = self.lock();
        if locked.replacement_of(job.id).is_some() {
            return Err(Error::storage(format!("the replacement of job {} is not stored yet", job.id)));
        }
        locked.watch_if_unfinished(job.id, location)?;
        // After an error the job stays in its queue. If it left without an outcome, it would count as done.
        store.partition()?.log()?.check_not_failed()?;
        let death = locked.die(location, job.id, dead.attempts, dead.reason);
        locked.commit(death)?;
        locked.on_death_stored(location);
        Ok(DeathRecord {
            has_other_outcome: locked.is_ending(job.id),
            id: Some(job.id.to_string()),
            write: Some(store.end()?),
        })
    }
}

impl Locked<'_> {
    pub(super) fn success_of<'a>(&self, job: Job, result: Option<&'a [u8]>) -> Vec<Change<'a>> {
        // That a job would be unknown is no reason to fail it if the store has failed.
        let is_writable =
            || self.tracker.context.store.partition().and_then(|log| log.log()?.check_not_failed()).is_ok();
        let needs_proof = self.needs_proof_of_success(job.id, self.history().may_have_lost(job.id).unwrap_or(true));
        self.succeed(job, result, needs_proof && is_writable())
    }
}

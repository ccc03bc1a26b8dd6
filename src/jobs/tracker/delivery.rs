//! The changes that a delivery causes: admission, progress, success and death.

use std::time::Duration;

use super::lookup::{QueuedJob, Whereabouts};
use super::maintenance::TIMESTAMP_DISORDER_MS;
use super::{Locked, Tracker, WatchedJob};
use crate::error::{ErrorKind, Result};
use crate::jobs::headers::JobKey;
use crate::jobs::id::JobId;
use crate::jobs::keys::{Holder, KeyHash};
use crate::jobs::store::record::{OutcomeKind, StoredKey, StoredValue};
use crate::record::Record;
use crate::share::{Admission, DeadJob, DeathRecord, JobLocation, QueueEvent, RecordProgress};
use crate::topic::{FetchOptions, Partition, PendingWrite};
use crate::types::{Offset, Timestamp};

impl Tracker {
    /// Implements [`QueueObserver::admit`](crate::share::QueueObserver::admit). It causes no wake-up.
    pub(in crate::jobs) fn admit(&self, location: JobLocation, record: &Record<'_>) -> Admission {
        let job = self.identify(location, record);
        let mut locked = self.lock();
        if let Some(index) = &mut locked.state.index {
            index.record_arrival(job.id, location); // a worker can be faster than the schedule's report
        }
        locked.watch(location, job);
        if locked.binding_outcome(job.id).is_some() {
            Admission::Withdraw
        } else if job.key.is_some_and(|key| !locked.take_turn(key.hash, location)) {
            Admission::Defer
        } else {
            Admission::Deliver
        }
    }

    pub(in crate::jobs) fn on_events(&self) {
        self.lock().apply_events();
    }

    /// Implements [`QueueObserver::before_skip`](crate::share::QueueObserver::before_skip).
    pub(in crate::jobs) fn before_skip(&self, partition: &Partition, start: Offset) -> Result<()> {
        self.context.store.create()?;
        let mut locked = self.lock();
        locked.forget_jobs_below(partition, start);
        locked.write_record(locked.state.record)?;
        drop(locked);
        self.context.store.pending_write()?.wait()
    }

    /// Stores the progress of a delivery, unless a later delivery of the job has stored its own.
    pub(crate) fn set_progress(&self, id: JobId, delivery_id: u64, text: String) {
        let progress = &mut self.state.lock().progress;
        if progress.get(&id).is_none_or(|(setter, _)| *setter <= delivery_id) {
            progress.insert(id, (delivery_id, text));
        }
    }

    pub(crate) fn clear_progress(&self, id: JobId, delivery_id: u64) {
        let progress = &mut self.state.lock().progress;
        if progress.get(&id).is_some_and(|(setter, _)| *setter == delivery_id) {
            progress.remove(&id);
        }
    }

    /// Returns whether the success of the job at `location` must be stored even if it has no result.
    pub(crate) fn must_record_success(&self, location: JobLocation) -> bool {
        let locked = self.lock();
        locked.state.watched.get(&location).is_some_and(|job| {
            job.key.is_some_and(|key| key.window_ms().is_some())
                || locked.state.outcomes.contains_key(&job.id)
                || locked.needs_proof_of_success(job.id)
        })
    }

    /// Returns whether [`record_success`](Tracker::record_success) would have to create the store, which syncs.
    pub(crate) fn lacks_store(&self) -> bool {
        !self.context.store.exists()
    }

    /// Appends the result of a job and the start of its window, and overrides a cancellation. The caller must wait for the
    /// returned write before it accepts the record.
    pub(crate) fn record_success(
        &self,
        id: JobId,
        location: JobLocation,
        result: Option<&[u8]>,
    ) -> Result<PendingWrite> {
        self.context.store.create()?;
        let mut locked = self.lock();
        let key = locked.state.watched.get(&location).and_then(|job| job.key);
        key.map_or(Ok(()), |key| locked.start_window(id, key))?; // first, so that no crash leaves a job done without it
        match locked.state.outcomes.get(&id).map(|outcome| outcome.kind) {
            Some(OutcomeKind::Done) => {}
            None if result.is_none() && !locked.needs_proof_of_success(id) => {}
            _ => locked.write_outcome(id, OutcomeKind::Done, 0, result)?,
        }
        self.context.store.pending_write()
    }

    /// Implements [`QueueObserver::record_death`](crate::share::QueueObserver::record_death).
    pub(in crate::jobs) fn record_death(&self, dead: &DeadJob<'_>) -> Result<DeathRecord> {
        let store = &self.context.store;
        store.create()?;
        let job = dead.record.map(|record| self.identify(dead.location, record));
        if job.is_some_and(|job| self.lock().state.keys.is_being_replaced(job.id)) {
            self.complete_replacements()?; // or a redrive could run it after its successor
        }
        let mut locked = self.lock();
        let Some(job) = job else {
            locked.on_jobs_lost(); // the id of a corrupt job is unknown
            locked.write_record(locked.state.record)?;
            return Ok(DeathRecord { write: Some(store.end()?), ..DeathRecord::default() });
        };
        if locked.state.index.is_some() {
            locked.watch(dead.location, job);
        }
        let has_other_outcome = locked.state.outcomes.get(&job.id).is_some_and(|outcome| outcome.kind.is_final());
        let is_repeated =
            locked.state.last_death == Some((job.id, dead.location)) && locked.state.outcomes.contains_key(&job.id);
        // After an error the job stays in its queue. If it left without an outcome, it would count as done.
        if has_other_outcome || is_repeated {
            store.partition()?.log()?.check_not_failed()?;
        } else {
            locked.write_outcome(job.id, OutcomeKind::Dead, dead.attempts, Some(dead.reason.as_bytes()))?;
            locked.state.last_death = Some((job.id, dead.location));
        }
        Ok(DeathRecord { has_other_outcome, id: Some(job.id.to_string()), write: Some(store.end()?) })
    }
}

impl Locked<'_> {
    /// Subscribes to the end of an unfinished record. Finished records must be reported since before the caller found it
    /// unfinished, unless it cannot finish concurrently.
    pub(super) fn watch(&mut self, location: JobLocation, job: WatchedJob) {
        self.state.watched.insert(location, job);
        self.tracker.controls.set_reports_finished(true);
    }

    /// Returns whether the record at `location` may be delivered now, as far as the other jobs with its key are concerned.
    fn take_turn(&mut self, hash: KeyHash, location: JobLocation) -> bool {
        self.state.turns.add(hash, location);
        while let Some(first) = self.state.turns.first(hash).filter(|first| *first != location) {
            // A job that has ended need not be archived first. One that cannot be looked up may still be running.
            let may_run =
                |job: &WatchedJob| self.record_at(first).map_or(true, |found| self.may_run_from(job.id, &found));
            if self.state.watched.get(&first).is_some_and(may_run) || !self.end_turn(first) {
                return false;
            }
        }
        self.state.keys.predecessors_of(hash).next().is_none()
    }

    /// Lets the jobs that are not running take their turns again, because a reset can put others before them.
    pub(super) fn restart_turns(&mut self) {
        for location in self.state.turns.locations() {
            let found = self.record_at(location);
            if !matches!(found, Ok(Whereabouts::InQueue(QueuedJob { progress: RecordProgress::Acquired { .. }, .. }))) {
                self.state.turns.remove(location);
            }
        }
    }

    /// Ends the turn of a record that is not acquired, and returns whether it did. A handler keeps its turn until it returns.
    fn end_turn(&mut self, location: JobLocation) -> bool {
        let (tracker, shares) = (self.tracker, &self.tracker.context.shares);
        let share = tracker
            .partition_at(location)
            .ok()
            .flatten()
            .and_then(|log| shares.share_partition(tracker.name(), &log).ok()?);
        let has_handler = share.is_some_and(|share| share.has_outliving_handler(location.offset));
        if !has_handler {
            self.state.turns.remove(location);
        }
        !has_handler
    }

    /// Stops watching a finished record, and lets the next job with its key start.
    pub(super) fn unwatch(&mut self, location: JobLocation) {
        self.state.watched.remove(&location);
        if let Some(hash) = self.state.turns.key_of(location)
            && self.end_turn(location)
            && let Some(next) = self.state.turns.first(hash)
            && let Ok(Whereabouts::InQueue(QueuedJob { share: Some(share), .. })) = self.record_at(next)
        {
            share.end_deferral(next.offset, &mut self.wakeups.shares);
        }
    }

    /// Applies the events that the queue's share-partitions have reported.
    pub(super) fn apply_events(&mut self) {
        for event in self.tracker.controls.take_events() {
            match event {
                QueueEvent::Finished { first, last, is_accepted } => {
                    let range = first..=JobLocation { offset: last, ..first };
                    while let Some((&location, &job)) = self.state.watched.range(range.clone()).next() {
                        self.unwatch(location);
                        self.on_finished(location, job, is_accepted);
                    }
                }
                QueueEvent::HandlerReturned(location) if self.state.watched.contains_key(&location) => {}
                QueueEvent::HandlerReturned(location) => self.unwatch(location),
                QueueEvent::Skipped { partition, start } => {
                    self.forget_jobs_below(&partition, start);
                    self.request_index_rebuild();
                }
            }
        }
        self.tracker.controls.set_reports_finished(!self.state.watched.is_empty());
    }

    fn forget_jobs_below(&mut self, partition: &Partition, start: Offset) {
        let until = timestamp_at(partition, start).unwrap_or(None).unwrap_or(Timestamp::MAX);
        self.forget_jobs_before(until.saturating_add(TIMESTAMP_DISORDER_MS).min(self.now()).saturating_add(1));
    }

    fn on_finished(&mut self, location: JobLocation, WatchedJob { id, key }: WatchedJob, is_accepted: bool) {
        let is_cancelled = self.is_cancelled(id);
        if let Some(index) = &mut self.state.index {
            index.remove_if_at(id, location);
            if is_cancelled {
                index.add_cancelled_record(id, location);
            }
        }
        // A handler in this process has stored all of this before it accepted the job, unless it raced with a
        // cancellation. Kafka's share consumers have not. The record is finished already, so errors change nothing.
        if is_accepted {
            let _ = key.map(|key| self.start_window(id, key));
            let kind = self.state.outcomes.get(&id).map(|outcome| outcome.kind);
            if kind.map_or(self.needs_proof_of_success(id), |kind| kind != OutcomeKind::Done) {
                let _ = self.write_outcome(id, OutcomeKind::Done, 0, None);
            }
        }
        if let Some(key) = key {
            self.release_key_if_finished(key.hash, id);
        }
        self.wake_waiters_of(id);
    }

    /// Lets a job that has succeeded keep its key for its window, if it has one and still holds the key.
    fn start_window(&mut self, id: JobId, key: JobKey) -> Result<()> {
        let is_holder = self.state.keys.holder(key.hash) == Some(Holder { id, held_until: None });
        let Some(window_ms) = key.window_ms().filter(|_| is_holder) else { return Ok(()) };
        let holder = Holder { id, held_until: Some(self.now().saturating_add(window_ms)) };
        self.append(&[(StoredKey::Window(key.hash), Some(StoredValue::Window(holder)))])?;
        let next_end = self.state.keys.next_window_end();
        self.state.keys.insert(key.hash, holder);
        if next_end != self.state.keys.next_window_end() {
            self.tracker.schedule_maintenance(Duration::from_secs(1));
        }
        Ok(())
    }
}

/// Returns the timestamp of the first record at or after `offset`, unless it is deleted or corrupt.
pub(super) fn timestamp_at(partition: &Partition, offset: Offset) -> Result<Option<Timestamp>> {
    match partition.fetch(offset, &FetchOptions::new().max_bytes(1)).and_then(|fetched| fetched.decode(true)) {
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. } | ErrorKind::CorruptRecord { .. }) => {
            Ok(None)
        }
        records => Ok(records?.iter().next().map(|record| record.timestamp())),
    }
}

//! The locked machine: appending its changes, and performing its effects.

use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use super::Tracker;
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, Result};
use crate::jobs::headers::Job;
use crate::jobs::id::JobId;
use crate::jobs::state::{Effect, QueueState};
use crate::jobs::store::AppendFailure;
use crate::jobs::store::record::{Change, StoredKey, StoredValue};
use crate::jobs::view::read_clocks;
use crate::share::{DeferredWakeups, JobLocation, RecordProgress, RetainedRecords};
use crate::sync::{Arc, RankedGuard, count_rare_path};
use crate::topic::Partition;
use crate::types::Offset;
use crate::wait::Waiter;

/// What the driver still owes.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) waiters: SortedMap<JobId, Vec<Arc<Waiter>>>,
    /// The withdrawals that have failed, or whose records are not visible yet.
    pub(super) withdrawals: SortedSet<(JobId, JobLocation)>,
    pub(super) needs_rebuild: bool,
    /// The end of the store after the declaration of the index, unless an earlier process has made that.
    pub(super) declaration_end: Option<Offset>,
    /// Keeps the records that the schedule may send again, until it has reached them or they are marked as sent.
    pub(super) retained: SortedMap<JobId, Arc<RetainedRecords>>,
    /// For each topic id and partition, the offset below which the aborted jobs are forgotten.
    pub(super) checked_for_aborts: SortedMap<(uuid::Uuid, i32), Offset>,
    /// For each topic id and partition, the offset below which the push times are durable.
    pub(super) stored_push_times: SortedMap<(uuid::Uuid, i32), Offset>,
    /// The earliest time of the next search for copies of expired jobs.
    pub(super) next_search: Option<Instant>,
    pub(super) is_searching: bool,
}

impl Backlog {
    /// Returns whether a cancelled job may have a record that a search for copies would miss. It finds only those that are withdrawn.
    pub(super) fn may_have_unwithdrawn_records(&self) -> bool {
        self.needs_rebuild || !self.withdrawals.is_empty()
    }
}

/// A guard that performs the machine's effects when it is dropped. The wake-ups run after the unlock.
pub(super) struct Locked<'a> {
    pub(super) tracker: &'a Tracker,
    state: RankedGuard<'a, (QueueState, Backlog)>,
    pub(super) wakeups: Wakeups,
}

/// Wake-ups that run when this value is dropped.
#[derive(Default)]
pub(in crate::jobs) struct Wakeups {
    pub(super) shares: DeferredWakeups,
    partitions: Vec<Arc<Partition>>,
    waiters: Vec<Arc<Waiter>>,
}

impl Wakeups {
    /// Defers waking the waiters of a partition that was appended to.
    pub(in crate::jobs) fn wake_partition(&mut self, partition: &Arc<Partition>) {
        if !self.partitions.iter().any(|other| Arc::ptr_eq(other, partition)) {
            self.partitions.push(Arc::clone(partition));
        }
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        for partition in &self.partitions {
            partition.wake_waiters();
        }
        for waiter in &self.waiters {
            waiter.wake_catching_panic();
        }
    }
}

impl Tracker {
    /// Locks the machine, and tells it what has happened since the last call.
    pub(super) fn lock(&self) -> Locked<'_> {
        let mut locked = self.lock_as_is();
        locked.set_time(read_clocks(&*self.context.clock, self.context.boot));
        locked.on_durable(self.context.store.durable_end());
        locked.settle();
        locked
    }

    /// Locks the machine for a caller that must not wake a task.
    pub(super) fn lock_as_is(&self) -> Locked<'_> {
        Locked { tracker: self, state: self.state.lock(), wakeups: Wakeups::default() }
    }
}

impl Deref for Locked<'_> {
    type Target = QueueState;

    fn deref(&self) -> &QueueState {
        &self.state.0
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut QueueState {
        &mut self.state.0
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        self.perform_effects();
        self.tracker.controls.set_reports_finished(self.is_watching());
    }
}

impl Locked<'_> {
    pub(super) fn backlog(&mut self) -> &mut Backlog {
        &mut self.state.1
    }

    /// Appends the queue's record if it has changed, and then `changes` atomically.
    pub(super) fn commit<'a>(&mut self, changes: impl IntoIterator<Item = Change<'a>>) -> Result<()> {
        self.append_and_apply(Vec::from_iter(changes))
    }

    /// A change is applied only after its append and under the same lock, so a replay of the store arrives at the same state.
    fn append_and_apply(&mut self, changes: Vec<Change<'_>>) -> Result<()> {
        let store = &self.tracker.context.store;
        if changes.iter().any(|(key, _)| *key != StoredKey::Queue) {
            self.start_expiry();
        }
        for batch in [Vec::from_iter(self.unwritten_record()), changes].into_iter().filter(|batch| !batch.is_empty()) {
            self.wakeups.wake_partition(store.partition()?);
            match store.append(self.tracker.topic_id(), &batch, self.wall_time()) {
                Ok(first) => batch.into_iter().zip(first..).for_each(|(change, offset)| self.apply(change, offset)),
                Err(AppendFailure { error, uncertain_at: None }) => return Err(error),
                Err(AppendFailure { error, uncertain_at: Some(offset) }) => {
                    // As after a failed sync, these jobs must not end in another way without storing that.
                    let is_cancellation = |(_, value): &Change<'_>| matches!(value, Some(StoredValue::Outcome(it)) if it.kind.is_cancellation());
                    for change in batch.into_iter().filter(is_cancellation) {
                        store.fail_waits(&error);
                        self.apply(change, offset);
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Syncs the store, for a change that must be durable before the machine makes another decision.
    pub(super) fn sync_store(&mut self) -> Result<()> {
        let (store, end) = self.tracker.context.store.end()?;
        self.wakeups.wake_partition(&store);
        store.sync_to_under_lock(end)
    }

    /// Appends tombstones for keys that the machine has already dropped.
    pub(super) fn delete_stored(&mut self, keys: &[StoredKey<'_>]) -> Result<()> {
        let context = &self.tracker.context;
        if !keys.is_empty() {
            self.wakeups.wake_partition(context.store.partition()?);
        }
        context.store.delete(self.tracker.topic_id(), keys, context.clock.now())
    }

    pub(super) fn delete_ended_windows(&mut self) -> Result<()> {
        let ended = self.expire_windows();
        self.delete_stored(&ended)
    }

    /// Passes on the events of the share-partitions. They include the end of each watched record that was found finished before.
    pub(super) fn settle(&mut self) {
        self.apply_events();
        self.perform_effects();
    }

    fn apply_events(&mut self) {
        self.tracker.controls.take_events().into_iter().for_each(|event| self.on_event(event));
    }

    fn perform_effects(&mut self) {
        while let Some(effects) = Some(self.take_effects()).filter(|effects| !effects.is_empty()) {
            effects.into_iter().for_each(|effect| self.perform(effect));
        }
    }

    fn perform(&mut self, effect: Effect) {
        let (tracker, backlog) = (self.tracker, &mut self.state.1);
        match effect {
            Effect::Withdraw(id, location) => {
                if !matches!(self.withdraw(id, location), Ok(true)) {
                    self.backlog().withdrawals.insert((id, location));
                    tracker.schedule_maintenance(Duration::ZERO);
                }
            }
            Effect::Reconsider(location) => {
                if let Ok(Some((_, Some(share)))) = tracker.logs_at(location) {
                    share.reconsider(location.offset, &mut self.wakeups.shares);
                }
            }
            Effect::StoreSuccess(job) => {
                let changes = self.success_of(job, None);
                let _ = (!changes.is_empty()).then(|| self.commit(changes)); // an error cannot undo the acceptance
            }
            Effect::Wake(Some(id)) => self.wakeups.waiters.extend(backlog.waiters.remove(&id).unwrap_or_default()),
            Effect::Wake(None) => {
                self.wakeups.waiters.extend(std::mem::take(&mut backlog.waiters).into_values().flatten())
            }
            Effect::ReclaimEntry(id) => {
                id.scheduled_id().into_iter().for_each(|id| tracker.context.schedule.on_entry_obsolete(id))
            }
            Effect::WarnOfEarlyExpiry => crate::wait::contain_panic(|| {
                count_rare_path("forgotten ranges are merged", || true);
                tracing::warn!(
                    queue = &**tracker.name(),
                    "some jobs become unknown as soon as they end, because too many expired or purged jobs lie between them"
                )
            }),
            Effect::Rebuild => {
                backlog.needs_rebuild = true;
                tracker.schedule_maintenance(Duration::ZERO);
            }
            Effect::Maintain(delay) => tracker.schedule_maintenance(Duration::from_millis(delay)),
        }
    }

    /// Returns false if the record is not visible yet. It then has job headers, so it cannot pass admission meanwhile.
    fn withdraw(&mut self, id: JobId, location: JobLocation) -> Result<bool> {
        let Some((partition, share)) = self.tracker.logs_at(location)? else { return Ok(true) };
        if partition.high_watermark()? <= location.offset {
            return Ok(partition.log_end()? <= location.offset);
        }
        let Some((job, progress)) = self.watch_if_unfinished(id, location)? else { return Ok(true) };
        let is_running = match share {
            Some(_) if matches!(progress, RecordProgress::Archiving { .. }) => true,
            Some(share) => share.withdraw(location.offset, self.must_stop_handler(id), &mut self.wakeups.shares)?,
            None => false,
        };
        self.apply_events();
        if self.watched(location, location.offset).next().is_some() {
            self.on_withdrawn(location, job, is_running);
        }
        Ok(true)
    }

    /// Repeats the withdrawals that are owed, of one job or of all. Returns the first error.
    pub(super) fn retry_withdrawals(&mut self, only: Option<JobId>) -> Result<()> {
        let owed = self.backlog().withdrawals.iter().filter(|(id, _)| only.is_none_or(|only| only == *id));
        let mut first_error: Option<Error> = None;
        for (id, location) in owed.copied().collect::<Vec<_>>() {
            match self.withdraw(id, location) {
                Ok(true) => _ = self.backlog().withdrawals.remove(&(id, location)),
                result => first_error = first_error.or(result.err()),
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Watches the record at `location`, unless it is finished or belongs to another job.
    pub(super) fn watch_if_unfinished(
        &mut self,
        id: JobId,
        location: JobLocation,
    ) -> Result<Option<(Job, RecordProgress)>> {
        self.tracker.controls.set_reports_finished(true); // before the lookup, so that the end cannot be missed
        let progress = self.tracker.progress_at(location)?;
        if progress == RecordProgress::Finished {
            return Ok(None);
        }
        let job = self.job_at(location)?.unwrap_or(Job { id, key: None });
        Ok((job.id == id).then(|| self.watch(location, job)).map(|()| (job, progress)))
    }
}

//! Jobs that leave the queue without running: by a purge, a reset, or the loss or deletion of their records.

use std::ops::Range;

use super::Tracker;
use super::relocation::location_in;
use crate::cap::Cap;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::id::JobId;
use crate::jobs::lost::{record_deleted_jobs, reused_offsets};
use crate::jobs::state::{PUSH_TIMES_PER_BLOCK, QueueState, store_push_times};
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::{OutcomeKind, StoredKey};
use crate::jobs::view::{QueueView, aborted_records, scan_records};
use crate::log::SpaceReclaimUrgency;
use crate::schedule::ScheduledId;
use crate::share::{JobLocation, Priority, partition_key};
use crate::topic::Partition;
use crate::topic::QueueSpace;
use crate::types::{Offset, Timestamp};

/// A purge of up to this many scheduled jobs stores an outcome for each, which affects the status of no other job.
const PURGED_OUTCOMES_MAX: Cap<usize> = Cap::new(1000, 1);

impl Tracker {
    /// Durably removes all unfinished jobs, and returns their number.
    pub(crate) fn purge(&self) -> Result<u64> {
        // The outcomes of scheduled jobs need space, which the other jobs may have to free first.
        let count = match self.purge_scheduled() {
            Err(error) if *error.kind() == ErrorKind::StorageFull => self.purge_queued()? + self.purge_scheduled()?,
            count => count?,
        };
        Ok(count + self.purge_queued()?)
    }

    fn purge_queued(&self) -> Result<u64> {
        let mut count = 0;
        for (_, partition) in self.partitions()? {
            let end = partition.log_end()?;
            partition.sync_to(end)?;
            // A job that waits for its dead letter has ended, and must not be forgotten.
            let share = self.share_of(&partition)?;
            let _purge = share.as_ref().map(|share| share.begin_purge(end)).transpose()?;
            self.before_skip(&partition, end)?;
            count += self.context.shares.skip_records(self.name(), &partition, end)?;
        }
        self.on_events();
        self.context.shares.reclaim_for_writer(SpaceReclaimUrgency::Full);
        Ok(count)
    }

    fn purge_scheduled(&self) -> Result<u64> {
        self.complete_replacements()?;
        let ids = self.scheduled_ids(None, PURGED_OUTCOMES_MAX.get() + 1)?;
        let count = if ids.len() <= PURGED_OUTCOMES_MAX.get() {
            self.end_jobs(&ids, QueueState::purge)?
        } else {
            self.drop_scheduled()?
        };
        if self.lock().has_undecided_scheduled_job() {
            self.context.store.sync()?; // that job was not listed, and would outlive the purge
        }
        self.lock().release_ended_scheduled_keys();
        Ok(count)
    }

    /// Makes the schedule drop all jobs of the queue, without an outcome for each. Returns their number.
    fn drop_scheduled(&self) -> Result<u64> {
        let schedule = &self.context.schedule;
        let mut topics = Vec::from(Priority::ALL.map(|priority| priority.topic_of(self.name())));
        topics.retain(|topic| !matches!(self.context.topics.find(topic), Ok(None)));
        let mut locked = self.lock(); // so that no job is dropped without being forgotten
        let unsent = locked.forget_unsent_jobs();
        locked.commit([])?;
        locked.sync_store()?;
        self.topic()?; // or the jobs of a new queue with this name would be dropped
        topics.iter().for_each(|topic| schedule.drop_records(topic));
        drop(locked);
        // The jobs are not going to be sent even if this fails, so they must free their keys.
        let stored = topics.iter().try_for_each(|topic| schedule.store_dropped_records(topic));
        // Only an outcome stops a job that the wheel has already read.
        let may_be_sent = |id: &JobId| id.scheduled_id().is_none_or(|id| schedule.may_have_started_sending(id));
        let (due, dropped): (Vec<_>, Vec<_>) = unsent.into_iter().partition(may_be_sent);
        let mut count = 0;
        for ids in dropped.chunks(CHANGES_PER_BATCH.get()) {
            let mut locked = self.lock();
            count += ids.iter().filter(|id| locked.on_dropped(**id)).count() as u64;
        }
        self.lock().release_ended_scheduled_keys();
        stored.and(self.end_jobs(&due, QueueState::purge)).map(|ended| count + ended)
    }

    /// Durably forgets the unfinished jobs of `partition` below `end`, which would count as done once they are deleted or skipped.
    pub(in crate::jobs) fn before_skip(&self, partition: &Partition, end: Offset) -> Result<()> {
        let ranges = match self.share_of(partition) {
            Ok(Some(share)) => share.unfinished_ranges(end),
            _ => Vec::from_iter(Some(partition.log_start()?..end).filter(|range| !range.is_empty())),
        };
        self.forget_aborted_jobs(partition)?;
        if !ranges.is_empty() {
            // Only its successor shows that a job was replaced.
            let prepared = self.ensure_index_if(false).and_then(|()| self.complete_replacements());
            self.forget(partition, &ranges, prepared)?;
        }
        self.store_push_times(partition, &|error| !error.is_retriable())
    }

    /// Implements [`DeletionObserver::before_reclaim`](crate::topic::DeletionObserver::before_reclaim).
    pub(in crate::jobs) fn before_reclaim(&self, partition: &Partition, is_urgent: bool) -> Result<bool> {
        if !is_urgent && self.lock_as_is().lacks_index() {
            return Ok(false); // only its scan finds the records that keep the schedule from sending their jobs again
        }
        self.forget_aborted_jobs(partition)?;
        self.store_push_times(partition, &|_| is_urgent).map(|()| true)
    }

    /// Durably stores the push times at the reused offsets that workers have reached. After a full disk, or another error that
    /// `may_ignore` accepts, those jobs become unknown when their records are deleted.
    fn store_push_times(&self, partition: &Partition, may_ignore: &dyn Fn(&Error) -> bool) -> Result<()> {
        let (first, key) = (location_in(partition.name(), 0), partition_key(partition));
        let reused = reused_offsets(&self.context.topics.restores, self.name(), first);
        let (false, Ok(Some(share))) = (reused.is_empty(), self.share_of(partition)) else { return Ok(()) };
        let start = self.lock_as_is().backlog().stored_push_times.get(&key).copied().unwrap_or(0);
        // Reading ahead of the workers keeps the blocks large if space is reclaimed often.
        let reached = share.end_offset();
        let end = partition.high_watermark()?.min(reached.saturating_add(PUSH_TIMES_PER_BLOCK as Offset));
        let next_reused = |offset: Offset| {
            let rests = reused.iter().map(|range| range.start.max(offset).max(start)..range.end.min(end));
            rests.filter(|rest| !rest.is_empty()).map(|rest| rest.start).min().unwrap_or(Offset::MAX)
        };
        if reached <= next_reused(0) {
            return Ok(());
        }
        let mut records = Vec::new();
        match scan_records(partition, &next_reused, &mut |record| records.push((record.offset(), record.timestamp()))) {
            Err(error) if error.is_retriable() && !may_ignore(&error) => return Err(error),
            Err(error) => {
                tracing::warn!("finished jobs of {} that cannot be read become unknown: {error}", partition.name())
            }
            Ok(_) => {}
        }
        let stored_end = match self.append_push_times(first, records) {
            Ok(()) => end,
            Err(error) if *error.kind() == ErrorKind::StorageFull || may_ignore(&error) => reached,
            Err(error) => return Err(error),
        };
        self.lock_as_is().backlog().stored_push_times.insert(key, stored_end);
        Ok(())
    }

    fn append_push_times(&self, first: JobLocation, records: Vec<(Offset, Timestamp)>) -> Result<()> {
        let Some(((last, _), partition)) = records.last().zip(self.partition_at(first)?) else { return Ok(()) };
        // A job that can still be lost must not be listed. A producer's callback must not run under the caller's lock.
        partition.sync_to_under_lock(last + 1)?;
        self.context.store.create()?;
        let mut locked = self.lock();
        partition.check_exists()?; // or the times would outlive the deletion of the topic
        let blocks = locked.list_push_times(first, records);
        blocks.iter().try_for_each(|block| locked.commit([store_push_times(block)]))?;
        drop(locked);
        self.context.store.sync()
    }

    /// Durably forgets the aborted jobs that workers have skipped, while their records still show which they are.
    fn forget_aborted_jobs(&self, partition: &Partition) -> Result<()> {
        let (true, Ok(Some(share))) = (self.limits().skips_aborted_jobs, self.share_of(partition)) else {
            return Ok(());
        };
        let (key, end) = (partition_key(partition), share.end_offset());
        let start = self.lock().backlog().checked_for_aborts.get(&key).copied().unwrap_or(0);
        let aborted = aborted_records(partition, start..end)?;
        if !aborted.is_empty() {
            self.forget(partition, &aborted, Ok(()))?;
        }
        self.lock().backlog().checked_for_aborts.insert(key, end);
        Ok(())
    }

    /// Durably forgets the jobs in some records. An error in `prepared` counts as one of the store.
    fn forget(&self, partition: &Partition, ranges: &[Range<Offset>], prepared: Result<()>) -> Result<()> {
        let mut locked = self.lock();
        let mut redriven = locked.forget_records(location_in(partition.name(), 0), ranges);
        redriven.retain(|id| locked.latest_outcome(*id) == Some(OutcomeKind::Dead));
        let delete = |ids: &[_]| locked.commit(ids.iter().map(|id| (StoredKey::Outcome(*id), None)));
        let deleted = redriven.chunks(CHANGES_PER_BATCH.get()).try_for_each(delete);
        drop(locked);
        match prepared.and(deleted).and_then(|()| self.store_record()) {
            Err(error) if *error.kind() == ErrorKind::StorageFull || self.context.store.check_loaded().is_err() => {
                let end = ranges.last().map_or(0, |last| last.end);
                record_deleted_jobs(self.context.topics.layout(), self.tag(), partition, end)
            }
            result => result,
        }
    }

    /// Handles the loss of unfinished jobs that cannot be identified. After an error, the timer stores it.
    pub(in crate::jobs) fn on_jobs_lost(&self) -> Result<()> {
        let mut locked = self.lock();
        let now = locked.wall_time();
        locked.forget_before(now.saturating_add(1));
        locked.request_rebuild();
        drop(locked);
        self.context
            .store
            .check_loaded()
            .map_or_else(|_| self.context.record_deletion(self.name()), |()| self.store_record())
    }

    /// Handles the deletion of the topic of a priority, which takes its scheduled jobs with it.
    pub(in crate::jobs) fn on_priority_lost(&self) -> Result<()> {
        let indexed = self.ensure_index_if(false);
        self.lock().forget_unsent_jobs();
        // The record of losses has no room for the scheduled jobs, whose times are in the future.
        let has_scheduled_jobs = indexed.is_err() || self.lock().has_unsent_jobs();
        match self.on_jobs_lost().and(indexed) {
            Err(error) if has_scheduled_jobs => Err(error),
            Err(_) => self.context.record_deletion(self.name()),
            Ok(()) => Ok(()),
        }
    }

    /// Durably ends a scheduled job that the queue's topic rejects.
    pub(in crate::jobs) fn on_rejected(&self, scheduled: ScheduledId) -> Result<()> {
        self.ensure_index_if(false)?;
        let id = self.id_of_entry(scheduled);
        if self.lock().is_scheduled(id) {
            self.end_jobs(&[id], QueueState::purge)?;
            self.lock().release_ended_scheduled_keys();
        }
        Ok(())
    }

    pub(super) fn store_record(&self) -> Result<()> {
        self.context.store.create()?;
        self.lock().commit([])?;
        self.context.store.sync()
    }
}

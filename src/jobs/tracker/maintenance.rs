//! Recovery, expiry and deletion of a queue's job state, and the timer task that drives them.
//!
//! A job that succeeds leaves no outcome, so the queue must know for which jobs "no outcome" still means "done". Once per
//! retention period it notes a mark: the time before which all jobs have finished. One period later, that time becomes
//! `remembered_since`. Older jobs are then unknown, and their outcomes are deleted.

use std::time::{Duration, Instant};

use super::cancel::CANCELLATION_CHECK_INTERVAL;
use super::delivery::timestamp_at;
use super::lookup::Whereabouts;
use super::{Locked, Tracker};
use crate::error::Result;
use crate::jobs::id::JobId;
use crate::jobs::scheduled::ScheduledJobs;
use crate::jobs::store::OutcomeEntry;
use crate::jobs::store::record::{ExpiryMark, QueueRecord, StoredKey};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::Timestamp;
use crate::wait::TimerTask;

/// The delay before failed maintenance is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The longest sleep of the timer while anything can expire, because the wall clock can be set at any time.
const MAX_SLEEP_MS: Timestamp = 60_000;

/// How much older a job can be than one that precedes it in its partition, as a result of batching.
pub(super) const TIMESTAMP_DISORDER_MS: Timestamp = 1000;

impl Tracker {
    /// Restores what is kept in memory only. The broker calls it once when it opens.
    pub(in crate::jobs) fn recover(&self, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        self.delete_outcomes_of_lost_records()?;
        for (_, partition) in self.opened_partitions(&mut None)? {
            if self.context.record_if_reset(&partition)? {
                self.on_jobs_lost();
            }
        }
        if let Err(error) = self.ensure_index(false, scheduled) {
            tracing::warn!(
                queue = &**self.name(),
                "cannot index the queue's jobs; it is tried again on demand: {error}"
            );
        }
        if self.context.topics.restores.may_have_lost_jobs_of(self.name()) {
            // A missed occurrence has the position and the age of a lost job, so its success must be stored.
            self.context.shares.start_inspecting_jobs(&self.controls);
        }
        self.lock().enforce_all_outcomes()?;
        #[cfg(feature = "cron")]
        self.recover_recurring()?;
        self.schedule_maintenance(Duration::ZERO);
        Ok(())
    }

    /// Deletes the outcomes of jobs beyond the end of their partition, before new jobs get those offsets.
    fn delete_outcomes_of_lost_records(&self) -> Result<()> {
        let mut locked = self.lock();
        let is_lost = |id: &JobId| {
            let Some(location) = id.first_location() else { return false };
            let log_end = |found: Arc<Partition>| Ok(found.availability().loaded()?.log_end());
            let end = self.partition_at(location).and_then(|partition| partition.map_or(Ok(0), log_end));
            end.is_ok_and(|end| end <= location.offset)
        };
        let lost: Vec<_> = locked.state.outcomes.keys().copied().filter(is_lost).collect();
        if lost.is_empty() {
            return Ok(());
        }
        locked.state.outcomes.retain(|id, _| lost.binary_search(id).is_err());
        let deleted = locked.delete(&lost.into_iter().map(StoredKey::Outcome).collect::<Vec<_>>());
        drop(locked);
        match deleted.and_then(|()| self.context.store.pending_write()?.wait()) {
            Err(error) if error.is_retriable() => Err(error),
            _ => Ok(()), // a failed store must not keep the broker from opening, and the next open deletes them again
        }
    }

    /// Deletes the stored state of a deleted queue. If that fails or is lost, the next open does it.
    pub(in crate::jobs) fn delete_state(&self) {
        let names: Vec<_> = std::mem::take(&mut *self.recurring.lock()).into_keys().collect();
        let mut locked = self.lock();
        let outcomes = locked.state.outcomes.keys().copied().map(StoredKey::Outcome);
        let windows = locked.state.keys.ended_windows(Timestamp::MAX).into_iter().map(StoredKey::Window);
        let recurring = names.iter().map(|name| StoredKey::Recurring(name));
        let record = (locked.state.record != QueueRecord::default()).then_some(StoredKey::Queue);
        let keys: Vec<_> = outcomes.chain(windows).chain(recurring).chain(record).collect();
        let _ = locked.delete(&keys);
        locked.state.outcomes.clear();
        locked.state.record.remembered_since = Timestamp::MAX; // a call in progress must not take a missing outcome for a success

        locked.wake_all_waiters();
        self.context.shares.wake_workers(self.name(), &mut locked.wakeups.shares);
        drop(locked);
        let _ = self.context.store.free_deleted_records();
    }

    /// Waits for a recurring job that is being pushed, writes what is still unwritten, and wakes all waiters.
    pub(in crate::jobs) fn close(&self) {
        drop(self.recurring.lock());
        let mut locked = self.lock();
        locked.apply_events();
        let is_unwritten = locked.state.is_record_unwritten;
        locked.wake_all_waiters();
        drop(locked);
        if is_unwritten && self.context.store.create().is_ok() {
            let mut locked = self.lock();
            let _ = locked.write_record(locked.state.record);
        }
    }

    /// Does the work that is due, and returns the time of the next.
    fn maintain(&self) -> Result<Option<Timestamp>> {
        let needs_store = {
            let mut locked = self.lock();
            locked.refresh_index()?;
            locked.state.is_record_unwritten || locked.state.expires_outcomes
        };
        self.complete_replacements()?;
        if needs_store {
            self.context.store.create()?;
        }
        let retention = self.limits().outcome_retention_ms;
        let mut locked = self.lock();
        if locked.state.is_record_unwritten {
            locked.write_record(locked.state.record)?;
        }
        let postponed_rebuild = locked.state.is_index_stale.then(|| locked.now() + 100);
        let has_unsynced_cancellations = locked.enforce_recent_cancellations()?;
        let next_check =
            has_unsynced_cancellations.then(|| locked.now() + CANCELLATION_CHECK_INTERVAL.as_millis() as i64);
        let mut expired = Vec::new();
        let next = [
            locked.find_expired_outcomes(retention, &mut expired)?,
            locked.expire_windows()?,
            postponed_rebuild,
            next_check,
        ];
        drop(locked);
        self.delete_outcomes(expired, retention)?;
        self.context.store.free_deleted_records()?;
        Ok(next.into_iter().flatten().min())
    }

    /// Deletes expired outcomes, after making the ends of their records durable. A crash could otherwise run those jobs again.
    fn delete_outcomes(&self, mut expired: Vec<JobId>, retention: Timestamp) -> Result<()> {
        if expired.is_empty() {
            return Ok(());
        }
        self.context.shares.sync_delivery_state(self.name())?;
        let mut locked = self.lock();
        expired.retain(|id| {
            locked.state.outcomes.get(id).is_some_and(|outcome| locked.has_expired(*id, *outcome, retention))
        });
        locked.delete(&expired.iter().copied().map(StoredKey::Outcome).collect::<Vec<_>>())?;
        for id in expired {
            locked.state.outcomes.remove(&id);
            if let Some(index) = &mut locked.state.index {
                index.forget_cancelled_record(id);
            }
        }
        Ok(())
    }
}

impl TimerTask for Tracker {
    fn run(&self, _: Instant) -> Option<Instant> {
        self.topic().ok()?;
        self.context.store.check_loaded().ok()?;
        let clock = &self.context.clock;
        let delay = match self.maintain() {
            Ok(next) => next.map(|next| {
                Duration::from_millis(next.saturating_sub(clock.now()).clamp(1, MAX_SLEEP_MS).unsigned_abs())
            }),
            Err(error) => {
                tracing::debug!(
                    queue = &**self.name(),
                    "cannot update the stored job state; it will be retried: {error}"
                );
                Some(RETRY_DELAY)
            }
        };
        #[cfg(feature = "cron")]
        let delay = delay.into_iter().chain(self.run_recurring()).min();
        delay.map(|delay| clock.instant() + delay)
    }
}

impl Locked<'_> {
    /// Advances the expiry mark and adds the outcomes to delete to `expired`, if that is due. Returns when it is due next.
    fn find_expired_outcomes(&mut self, retention: Timestamp, expired: &mut Vec<JobId>) -> Result<Option<Timestamp>> {
        if !self.state.expires_outcomes {
            return Ok(None);
        }
        let (now, record) = (self.now(), self.state.record);
        // A job that cannot be found may still need its cancellation.
        let lacks_index = record.indexed_since.is_some() && self.state.index.is_none();
        if lacks_index || self.check_index_is_complete().and_then(|()| self.tracker.partitions()).is_err() {
            return Ok(Some(now.saturating_add(MAX_SLEEP_MS)));
        }
        let is_mark_due = record.mark.is_none_or(|mark| mark.noted_at.saturating_add(retention) <= now);
        if is_mark_due {
            let remembered_since = record.mark.map_or(0, |mark| mark.finished_before).max(record.remembered_since);
            let mark =
                Some(ExpiryMark { noted_at: now, finished_before: self.oldest_unfinished_timestamp()?.min(now) });
            self.write_record(QueueRecord { remembered_since, mark, ..record })?; // precedes the tombstones in the log
        }
        let interval = (retention / 8).max(1000);
        if is_mark_due || interval <= now.saturating_sub(self.state.outcomes_checked_at).saturating_abs() {
            let old = self.state.outcomes.iter().filter(|(id, outcome)| self.has_expired(**id, **outcome, retention));
            expired.extend(old.map(|(id, _)| *id));
            self.apply_events(); // they say where the jobs that were found finished have their records
            expired.retain(|id| !self.is_cancelled(*id) || matches!(self.may_be_stored(*id), Ok(false)));
            self.state.outcomes_checked_at = now;
        }
        let next_mark = self.state.record.mark.map(|mark| mark.noted_at.saturating_add(retention));
        Ok(next_mark.into_iter().chain([self.state.outcomes_checked_at.saturating_add(interval)]).min())
    }

    /// Returns whether a log may still have a record of a cancelled job, which a reset or a crash could revive.
    fn may_be_stored(&self, id: JobId) -> Result<bool> {
        let moved = self.state.index.as_ref().and_then(|index| index.cancelled_record(id));
        for location in moved.into_iter().chain(id.first_location()) {
            if let Some(partition) = self.tracker.partition_at(location)?
                && partition.log_start()? <= location.offset
            {
                return Ok(true);
            }
        }
        id.scheduled_id().map_or(Ok(false), |scheduled| self.tracker.context.schedule.may_still_store(scheduled))
    }

    fn has_expired(&self, id: JobId, outcome: OutcomeEntry, retention: Timestamp) -> bool {
        self.state.record.has_expired(id, outcome, self.now(), retention)
            && matches!(self.whereabouts(id), Ok(Whereabouts::Finished | Whereabouts::Nonexistent))
    }

    /// Returns a time before which all jobs have finished.
    fn oldest_unfinished_timestamp(&self) -> Result<Timestamp> {
        let mut oldest = self.state.index.as_ref().and_then(|index| index.oldest_timestamp()).unwrap_or(Timestamp::MAX);
        for (_, partition) in self.tracker.partitions()? {
            let share = self.tracker.context.shares.share_partition(self.tracker.name(), &partition)?;
            let start = partition.log_start()?;
            let start = share.map_or(start, |share| share.next_unfinished_offset(start));
            let first = timestamp_at(&partition, start)?.map(|time| time.saturating_sub(TIMESTAMP_DISORDER_MS));
            oldest = oldest.min(first.unwrap_or(Timestamp::MAX));
        }
        Ok(oldest)
    }

    /// Frees the keys whose windows have ended, if that is due. Returns when it is due next.
    pub(super) fn expire_windows(&mut self) -> Result<Option<Timestamp>> {
        // A pass visits every key, so passes get rarer as the table grows.
        let (now, interval) = (self.now(), 1000 + Timestamp::try_from(self.state.keys.len() / 100).unwrap_or(0));
        let is_allowed = interval <= now.saturating_sub(self.state.windows_checked_at).saturating_abs();
        if is_allowed && self.state.keys.next_window_end().is_some_and(|end| end <= now) {
            let ended = self.state.keys.ended_windows(now);
            self.delete(&ended.iter().copied().map(StoredKey::Window).collect::<Vec<_>>())?;
            self.state.keys.remove_windows(&ended);
            self.state.windows_checked_at = now;
        }
        let earliest = self.state.windows_checked_at.min(now).saturating_add(interval);
        Ok(self.state.keys.next_window_end().map(|end| end.max(earliest)))
    }
}

#[cfg(test)]
mod tests {
    use crate::broker::Broker;
    use crate::jobs::JobStatus;

    #[test]
    fn cancelled_job_is_not_done_for_a_call_that_overlaps_the_deletion_of_its_queue() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let queue = broker.queue("q").unwrap();
        let id = queue.job("job").push().wait().unwrap().id;
        queue.cancel(id).unwrap();
        let tracker = broker.engine().jobs.tracker("q").unwrap();
        tracker.delete_state();
        assert_eq!(tracker.status(id).unwrap(), JobStatus::Unknown);
    }
}

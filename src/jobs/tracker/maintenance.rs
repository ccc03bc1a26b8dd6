//! Recovery, expiry and deletion of a queue's job state, and the timer task that drives them.

use std::time::{Duration, Instant};

use super::{Tracker, ignore_permanent_error};
use crate::collections::SortedMap;
use crate::error::Result;
use crate::jobs::headers::JobKey;
use crate::jobs::id::{JobId, position_of};
use crate::jobs::lost::may_have_lost_jobs;
use crate::jobs::scheduled::ScheduledJobs;
use crate::jobs::state::{Copies, DeadVersions, PositionSet};
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::{OutcomeKind, StoredKey};
use crate::jobs::view::{QueueView, scan_records};
use crate::record::Record;
use crate::share::{JobLocation, redrive_tracking_group_id};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::Offset;
use crate::wait::TimerTask;

/// The delay before failed maintenance is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The longest sleep while anything can expire, because timers stop during suspend and the retention can be changed.
const SLEEP_MAX_MS: u64 = 60_000;

/// After a search for copies, the next one waits this long for each record that was read.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(200);

/// How a search for copies treats the scheduled jobs that are not due yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UndueJobs {
    /// They count as having an entry, which saves reading the schedule.
    HaveEntries,
    AreSearched,
}

impl Tracker {
    /// Restores what is kept in memory only. The broker calls it once when it opens.
    pub(in crate::jobs) fn recover(&self, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        // A failed store must not keep the broker from opening, and the next open does this again.
        ignore_permanent_error(self.truncate_to_log_ends())?;
        for (_, partition) in self.opened_partitions(&mut None)? {
            if self.context.record_if_reset(&partition)? {
                let _ = self.on_jobs_lost();
            }
            if let Ok(Some(share)) = self.share_of(&partition) {
                let _ = share.withdraw_gaps(); // the gaps otherwise count as jobs until a worker passes them
            }
        }
        let has_index = self.lock().is_index_declared();
        // A missed occurrence has the position and the age of a lost job, so its success must be stored.
        if has_index || may_have_lost_jobs(&self.context.topics.restores, self.name()) {
            self.context.shares.start_inspecting_jobs(&self.controls);
        }
        let mut locked = self.lock();
        if let Err(error) = locked.rebuild(has_index, scheduled) {
            tracing::warn!(queue = &**self.name(), "cannot index the queue's jobs; it is tried again: {error}");
            locked.rebuild(false, None)?;
        }
        drop(locked);
        #[cfg(feature = "cron")]
        self.recover_recurring()?;
        self.schedule_maintenance(Duration::ZERO);
        Ok(())
    }

    /// Durably deletes the outcomes of jobs beyond the end of their partition, before new jobs get those offsets.
    pub(in crate::jobs) fn truncate_to_log_ends(&self) -> Result<()> {
        let log_end = |found: Arc<Partition>| Ok(found.availability().loaded()?.log_end());
        let mut locked = self.lock();
        let lost = locked
            .truncate(|at| self.partition_at(at).and_then(|log| log.map_or(Ok(0), log_end)).unwrap_or(Offset::MAX));
        locked.delete_stored(&lost)?;
        let _ = locked.commit([]); // the timer retries
        drop(locked);
        if lost.is_empty() { Ok(()) } else { self.context.store.sync() }
    }

    /// Deletes the stored state of a deleted queue. If that fails or is lost, the next open does it.
    pub(in crate::jobs) fn delete_state(&self) {
        let names: Vec<_> = std::mem::take(&mut *self.recurring.lock()).into_keys().collect();
        let mut locked = self.lock();
        self.context.store.count_deleted(locked.total_stored_size());
        let mut keys = locked.delete();
        keys.extend(names.iter().map(|name| StoredKey::Recurring(name)));
        let _ = locked.delete_stored(&keys);
        self.context.shares.wake_workers(self.name(), &mut locked.wakeups.shares);
        drop(locked);
        let _ = self.context.store.free_deleted_records();
    }

    /// Waits for a recurring job that is being pushed, writes what is still unwritten, and wakes all waiters.
    pub(in crate::jobs) fn close(&self) {
        drop(self.recurring.lock());
        self.lock().close();
        let _ = self.write_record();
    }

    fn write_record(&self) -> Result<()> {
        if self.lock().unwritten_record().is_some() {
            self.context.store.create()?;
        }
        self.lock().commit([])
    }

    /// Does the work that is due, and returns the delay until the next. A step that fails does not hold up the others.
    fn maintain(&self) -> Result<Option<Duration>> {
        let needs_rebuild = self.lock().backlog().needs_rebuild;
        let owed: Vec<_> = self.lock().backlog().withdrawals.iter().map(|(id, _)| *id).collect();
        let mut result = if needs_rebuild { self.on_delivery_state_reset() } else { Ok(()) };
        result = result.and(self.ensure_index_if(false)).and(self.complete_replacements());
        result = result.and(self.lock().unlock_and_sync_records_of(&owed));
        result = result.and(self.lock().retry_withdrawals(None));
        result = result.and(self.write_record()).and(self.retry_marks());
        result = result.and(self.lock().delete_ended_windows());
        result.and(self.sweep()).and(self.context.store.free_deleted_records())?;
        let mut locked = self.lock();
        let retry = (!locked.backlog().withdrawals.is_empty()).then_some(RETRY_DELAY);
        Ok(retry.or(locked.next_timeout().map(|delay| Duration::from_millis(delay.clamp(1, SLEEP_MAX_MS)))))
    }

    fn sweep(&self) -> Result<()> {
        let (retention, mut locked) = (self.limits().outcome_retention_ms, self.lock());
        locked.set_retention(retention);
        if !locked.is_sweep_due() {
            return Ok(());
        }
        let partitions = self.partitions()?; // a job that cannot be found may still need its cancellation
        if locked.is_mark_due() {
            locked.advance_mark(self.finished_positions(&partitions)?);
            locked.commit([])?;
            let forgotten = locked.expire_push_times();
            locked.delete_stored(&forgotten)?;
        }
        let (mut expired, versions, now) = (locked.sweep(), locked.idle_dead_versions(), self.context.clock.instant());
        let backlog = locked.backlog();
        if backlog.may_have_unwithdrawn_records() {
            expired.retain(|(_, kind)| !kind.is_cancellation());
        }
        let is_paused = backlog.is_searching || backlog.next_search.is_some_and(|at| now < at);
        let Some(this) = self.this.upgrade().filter(|_| !is_paused && 0 < expired.len() + versions.len()) else {
            return Ok(());
        };
        backlog.is_searching = true;
        drop(locked);
        // The search can read much, and must not delay recurring jobs and replacements. The next sweep repeats it after an error.
        self.context.searches.run(move || {
            let deleted =
                this.delete_outcomes(&expired, &partitions).and_then(|()| this.delete_dead_versions(versions));
            this.lock().backlog().is_searching = false;
            deleted.and_then(|()| this.context.store.free_deleted_records())
        });
        Ok(())
    }

    fn delete_outcomes(
        &self,
        expired: &[(JobId, OutcomeKind)],
        partitions: &[(JobLocation, Arc<Partition>)],
    ) -> Result<()> {
        if expired.is_empty() {
            return Ok(());
        }
        self.topic()?;
        let mut copies = expired.iter().map(|(id, _)| (*id, Copies::default())).collect();
        let has_only_results = expired.iter().all(|(_, kind)| *kind == OutcomeKind::Done);
        let count =
            self.find_copies(if has_only_results { &[] } else { partitions }, UndueJobs::HaveEntries, &mut copies)?;
        self.lock().backlog().next_search = Some(self.context.clock.instant() + PAUSE_PER_RECORD * count);
        self.context.shares.sync_delivery_state(self.name())?; // or a crash could run these jobs again
        for jobs in Vec::from_iter(copies).chunks(CHANGES_PER_BATCH.get()) {
            let mut locked = self.lock();
            let obsolete = jobs.iter().filter(|(id, copies)| locked.may_delete(*id, *copies));
            let tombstones: Vec<_> = obsolete.map(|(id, _)| (StoredKey::Outcome(*id), None)).collect();
            let bytes = tombstones.iter().map(|(key, _)| locked.stored_size(*key)).sum();
            locked.commit(tombstones)?;
            self.context.store.count_deleted(bytes);
        }
        Ok(())
    }

    /// Deletes the entries of dead versions that no letter needs any more, without waiting for the next sweep.
    pub(in crate::jobs) fn delete_idle_dead_versions(&self) -> Result<()> {
        let versions = self.lock().idle_dead_versions();
        self.delete_dead_versions(versions)
    }

    /// Deletes those `versions` whose keys have no dead letter.
    fn delete_dead_versions(&self, mut versions: DeadVersions) -> Result<()> {
        if versions.is_empty() {
            return Ok(());
        }
        let hashes: SortedMap<_, _> = versions.iter().map(|(hash, (version, _))| (version.id, *hash)).collect();
        self.scan_dead_letters(&mut |id, letter| {
            // A letter need not have a copy of the headers.
            let hash = JobKey::find(self.topic_id(), letter.headers()).map(|key| key.hash).or(hashes.get(&id).copied());
            hash.and_then(|hash| versions.remove(&hash));
        })?;
        self.context.shares.sync_delivery_state(self.name())?; // or a crash could write a letter again
        for versions in Vec::from_iter(versions).chunks(CHANGES_PER_BATCH.get()) {
            let mut locked = self.lock();
            let idle = versions.iter().filter(|(hash, entry)| locked.is_idle_version(*hash, entry));
            let tombstones: Vec<_> = idle.map(|(hash, _)| (StoredKey::DeadVersion(*hash), None)).collect();
            let count = tombstones.len();
            locked.commit(tombstones)?;
            self.context.store.count_deleted_windows(count); // these entries have the same size
        }
        Ok(())
    }

    /// Visits the dead letters of jobs that are not durably handled. Returns the number of records that it has read.
    fn scan_dead_letters(&self, visit: &mut dyn FnMut(JobId, &Record<'_>)) -> Result<u32> {
        let (shares, mut count) = (&self.context.shares, 0_u32);
        for (letters, _) in self.dead_letters()? {
            let next_unhandled = shares.next_unhandled_offset_finder(&letters)?;
            count = count.saturating_add(scan_records(&letters, &next_unhandled, &mut |letter| {
                if let Some(id) = JobId::of_dead_letter(letter) {
                    visit(id, letter);
                }
            })?);
            shares.sync_delivery_state(&redrive_tracking_group_id(letters.name().topic()))?;
        }
        Ok(count)
    }

    pub(super) fn finished_positions(&self, partitions: &[(JobLocation, Arc<Partition>)]) -> Result<PositionSet> {
        let mut finished = Vec::new();
        for (first, partition) in partitions {
            let (all, mut from) = (partition.log_start()?..Offset::MAX, 0);
            for range in self.share_of(partition)?.map_or(vec![all], |share| share.unfinished_ranges(Offset::MAX)) {
                finished.push((position_of(*first).0, std::mem::replace(&mut from, range.end)..range.start));
            }
        }
        Ok(finished.into_iter().collect())
    }

    /// Looks for `jobs` in the order in which they can move. Returns the number of records that it has read.
    pub(super) fn find_copies(
        &self,
        partitions: &[(JobLocation, Arc<Partition>)],
        undue: UndueJobs,
        jobs: &mut SortedMap<JobId, Copies>,
    ) -> Result<u32> {
        let mut count = if partitions.is_empty() { 0 } else { self.find_scheduled_copies(undue, jobs)? };
        for (first, partition) in partitions {
            let share = self.share_of(partition)?;
            let next_ended =
                |offset| share.as_ref().map_or(offset, |share| share.next_offset_that_may_have_ended(offset));
            count = count.saturating_add(scan_records(partition, &next_ended, &mut |record| {
                let id = JobId::of_record(self.topic_id(), first.with_offset(record.offset()), record);
                jobs.entry(id).and_modify(|copies| copies.has_record = true);
            })?);
        }
        let letters =
            self.scan_dead_letters(&mut |id, _| _ = jobs.entry(id).and_modify(|copies| copies.has_dead_letter = true))?;
        Ok(count.saturating_add(letters))
    }

    /// Looks for `jobs` in the schedule. Returns the number of entries that it has read.
    fn find_scheduled_copies(&self, undue: UndueJobs, jobs: &mut SortedMap<JobId, Copies>) -> Result<u32> {
        let (schedule, mut searched, mut count) = (&self.context.schedule, Vec::new(), 0_u32);
        // The wheel can hold an entry in memory while it sends or moves it, which a search would miss.
        let resting_hour = schedule.resting_hour().filter(|_| undue == UndueJobs::AreSearched);
        for (id, copies) in jobs.iter_mut() {
            let Some(scheduled) = id.scheduled_id() else { continue };
            let is_undue = resting_hour.is_some() && !schedule.may_have_started_sending(scheduled);
            copies.has_record = !is_undue && schedule.may_be_in_first_slot(scheduled)?;
            searched.extend((!copies.has_record).then_some((*id, scheduled, is_undue)));
        }
        if searched.is_empty() {
            return Ok(0);
        }
        // While a job's partition fails, the wheel defers its entry to later slots.
        let unread = self.scan_schedule(&mut |entry| {
            count = count.saturating_add(1);
            jobs.entry(self.id_of_entry(entry.id)).and_modify(|copies| copies.has_record = true);
        })?;
        let has_rested = schedule.resting_hour() == resting_hour;
        for (id, scheduled, was_undue) in searched {
            unread.check_none_holds(scheduled)?;
            if was_undue && (!has_rested || schedule.may_have_started_sending(scheduled)) {
                jobs.entry(id).and_modify(|copies| copies.has_record = true);
            }
        }
        Ok(count)
    }
}

impl TimerTask for Tracker {
    fn run(&self, _: Instant) -> Option<Instant> {
        self.topic().ok()?;
        self.context.store.check_loaded().ok()?;
        let delay = self.maintain().unwrap_or_else(|error| {
            tracing::debug!(queue = &**self.name(), "cannot update the stored job state; it will be retried: {error}");
            Some(RETRY_DELAY)
        });
        #[cfg(feature = "cron")]
        let delay = delay.into_iter().chain(self.run_recurring()).min();
        delay.map(|delay| self.context.clock.instant() + delay)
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

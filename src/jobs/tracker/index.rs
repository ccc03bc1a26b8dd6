//! The index of a queue: the location of each unfinished job that has moved, and the holder of each key.
//!
//! It is built by reading the schedule and the queue's topics. The queue's record says that it has an index, so that the
//! broker rebuilds it when it opens.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use super::lookup::{QueuedJob, Whereabouts};
use super::{Locked, Tracker};
use crate::collections::HashMap;
use crate::error::Result;
use crate::jobs::facts::UnreadSources;
use crate::jobs::headers::{JobKey, KeyMode};
use crate::jobs::id::JobId;
use crate::jobs::keys::{Holder, Replacement};
use crate::jobs::scheduled::{ScheduledJob, ScheduledJobs};
use crate::jobs::store::record::{OutcomeKind, QueueRecord};
use crate::schedule::read_skipping_corruption;
use crate::share::{JobLocation, RecordProgress, RetainedRecords, has_job_headers};
use crate::sync::{Arc, Ordering};
use crate::topic::Partition;
use crate::types::Timestamp;

/// The unfinished jobs of a queue that are not where their ids say.
#[derive(Debug, Default)]
pub(super) struct JobIndex {
    /// The location of each job, or `None` while it is in the schedule or is being redriven.
    moved: BTreeMap<JobId, Option<JobLocation>>,
    /// The jobs that the schedule may send although they are in the queue, with their records once they have one. That happens if
    /// it has not committed its progress, or has stored an entry twice.
    repeated: HashMap<JobId, Option<JobLocation>>,
    /// Keeps the records that the schedule may send again, until it has reached them.
    retained: HashMap<JobId, Arc<RetainedRecords>>,
    /// The last record of each cancelled job that has moved.
    cancelled_records: BTreeMap<JobId, JobLocation>,
    pub(super) unread: UnreadSources,
}

impl JobIndex {
    pub(super) fn location_of(&self, id: JobId) -> Option<Option<JobLocation>> {
        self.moved.get(&id).copied()
    }

    /// Adds a job that has no location yet.
    pub(super) fn insert_on_its_way(&mut self, id: JobId) {
        self.moved.insert(id, None);
    }

    /// Sets the location of a job that was on its way. A late report for a job that has already finished is ignored.
    pub(super) fn record_arrival(&mut self, id: JobId, location: JobLocation) {
        if let Some(entry @ None) = self.moved.get_mut(&id) {
            *entry = Some(location);
        }
        if let Some(entry) = self.repeated.get_mut(&id) {
            *entry = Some(location);
        }
    }

    pub(super) fn remove_if_at(&mut self, id: JobId, location: JobLocation) {
        if self.location_of(id) == Some(Some(location)) {
            self.moved.remove(&id);
        }
    }

    pub(super) fn remove_if_on_its_way(&mut self, id: JobId) {
        if self.location_of(id) == Some(None) {
            self.moved.remove(&id);
        }
    }

    /// Returns the record of a job that the schedule has sent before.
    pub(super) fn already_sent_to(&self, id: JobId) -> Option<JobLocation> {
        *self.repeated.get(&id)?
    }

    pub(super) fn take_retained_record(&mut self, id: JobId) -> Option<Arc<RetainedRecords>> {
        self.retained.remove(&id)
    }

    pub(super) fn add_cancelled_record(&mut self, id: JobId, location: JobLocation) {
        if id.first_location() != Some(location) {
            let last = self.cancelled_records.entry(id).or_insert(location);
            *last = location.max(*last);
        }
    }

    pub(super) fn cancelled_record(&self, id: JobId) -> Option<JobLocation> {
        self.cancelled_records.get(&id).copied()
    }

    pub(super) fn forget_cancelled_record(&mut self, id: JobId) {
        self.cancelled_records.remove(&id);
    }

    /// Returns the jobs after `after` that are in the schedule, earliest first.
    pub(super) fn scheduled_after(&self, after: Option<JobId>) -> impl Iterator<Item = JobId> + '_ {
        let following = self.moved.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        following.filter(|(id, location)| location.is_none() && id.scheduled_id().is_some()).map(|(id, _)| *id)
    }

    pub(super) fn oldest_timestamp(&self) -> Option<Timestamp> {
        self.moved.keys().next().map(|id| id.timestamp())
    }
}

/// A job with a key, as the scan has found it.
struct KeyedJob {
    key: JobKey,
    id: JobId,
    is_durable: bool,
}

impl Tracker {
    /// Builds the index if `is_needed`, or if the queue should have one and an earlier attempt has failed. The first call
    /// syncs, and reads all of the queue's jobs.
    pub(super) fn ensure_index_if(&self, is_needed: bool) -> Result<()> {
        self.ensure_index(is_needed, None)
    }

    /// Like [`ensure_index_if`](Tracker::ensure_index_if). The schedule must not have changed since `scheduled` was read.
    pub(super) fn ensure_index(&self, is_needed: bool, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        let is_declared = {
            let state = self.state.lock();
            if state.index.is_some() || !is_needed && state.record.indexed_since.is_none() {
                return Ok(());
            }
            state.record.indexed_since.is_some()
        };
        if !is_declared {
            self.context.store.create()?;
            let mut locked = self.lock();
            let indexed_since = locked.state.record.indexed_since.or(Some(locked.now().saturating_add(1)));
            locked.write_record(QueueRecord { indexed_since, ..locked.state.record })?;
        }
        // The record must be durable before any job depends on the index.
        match self.context.store.pending_write().and_then(|write| write.wait()) {
            Err(error) if !is_declared || error.is_retriable() => return Err(error),
            _ => {}
        }
        self.context.shares.start_inspecting_jobs(&self.controls);
        let mut locked = self.lock();
        if locked.state.index.is_none() { locked.rebuild_index(scheduled) } else { Ok(()) }
    }

    /// Handles the loss of unfinished jobs that cannot be identified.
    pub(in crate::jobs) fn on_jobs_lost(&self) {
        self.lock().on_jobs_lost();
    }

    /// Implements [`QueueObserver::on_delivery_state_reset`](crate::share::QueueObserver::on_delivery_state_reset).
    pub(in crate::jobs) fn on_delivery_state_reset(&self) -> Result<()> {
        let mut locked = self.lock();
        locked.restart_turns();
        locked.request_index_rebuild();
        let refreshed = locked.refresh_index(); // before a worker can take a revived job
        locked.enforce_all_outcomes().and(refreshed)
    }
}

impl Locked<'_> {
    pub(super) fn on_jobs_lost(&mut self) {
        self.forget_jobs_before(self.now().saturating_add(1));
        self.request_index_rebuild();
    }

    /// Makes the timer rebuild the index, because jobs have finished or reappeared without an event.
    pub(super) fn request_index_rebuild(&mut self) {
        self.state.is_index_stale = true;
        self.tracker.schedule_maintenance(Duration::ZERO);
        self.wake_all_waiters();
    }

    /// Rebuilds the index if it is stale, unless a redrive is in progress.
    pub(super) fn refresh_index(&mut self) -> Result<()> {
        self.apply_events();
        if self.state.is_index_stale && self.state.redrives_in_progress == 0 {
            if self.state.index.is_some() {
                self.rebuild_index(None)?;
            }
            self.prune_watched();
            self.state.is_index_stale = false;
        }
        Ok(())
    }

    /// Withdraws all jobs that have a binding outcome, and watches the dead ones that a crash or a reset has revived.
    pub(super) fn enforce_all_outcomes(&mut self) -> Result<()> {
        let ids: Vec<_> = self.state.outcomes.keys().copied().collect();
        for id in ids {
            if self.whereabouts(id).is_err() {
                continue; // the job's partition or delivery state is not loaded, so it is not delivered either
            }
            match self.enforce_outcome(id).and_then(|()| self.watch_if_revived(id)) {
                Err(error) if error.is_retriable() => return Err(error),
                _ => {} // a partition that cannot be read delivers no jobs either
            }
        }
        self.apply_events();
        Ok(())
    }

    /// Builds the index from the schedule and the queue's topics, and resumes the replacements that they imply.
    fn rebuild_index(&mut self, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        self.tracker.controls.set_reports_finished(true); // so that no job finishes unnoticed during the scan
        let (mut index, mut keyed) = (JobIndex::default(), Vec::new());
        // Read the schedule first. A job that moves meanwhile is then found at least once.
        match scheduled {
            Some(scheduled) => self.add_scheduled(scheduled, &mut index, &mut keyed),
            None => {
                let queue = vec![(Arc::clone(self.tracker.name()), self.tracker.topic_id())];
                self.add_scheduled(
                    &ScheduledJobs::read(&self.tracker.context.schedule, queue)?,
                    &mut index,
                    &mut keyed,
                );
            }
        }
        for (first, partition) in self.tracker.opened_partitions(&mut index.unread.partition)? {
            self.scan_partition(first, &partition, &mut index, &mut keyed)?;
        }
        index.retained.extend(self.state.index.take().into_iter().flat_map(|previous| previous.retained));
        (self.state.index, self.state.is_index_stale) = (Some(index), false);
        self.assign_keys(keyed);
        self.apply_events();
        self.wake_all_waiters();
        Ok(())
    }

    fn add_scheduled(&mut self, found: &ScheduledJobs, index: &mut JobIndex, keyed: &mut Vec<KeyedJob>) {
        let (tracker, scan) = (self.tracker, &found.report);
        index.unread.slots = scan.unread.clone();
        for &ScheduledJob { id: scheduled, key, is_sent } in found.of(tracker.name()) {
            let id = JobId::scheduled(tracker.tag(), scheduled);
            if scan.cancelled.contains(&scheduled) {
                if !self.state.outcomes.contains_key(&id)
                    && self.write_outcome(id, OutcomeKind::Cancelled, 0, None).is_err()
                {
                    self.forget_jobs_before(id.timestamp().saturating_add(1).min(self.now()));
                }
            } else if !is_sent && !self.was_skipped_by_schedule(id) {
                let sent_to = self.state.index.as_ref().and_then(|previous| previous.already_sent_to(id));
                if sent_to.is_some() || index.moved.insert(id, None).is_some() {
                    index.repeated.insert(id, sent_to);
                }
                keyed.extend(key.map(|key| KeyedJob { key, id, is_durable: true }));
            }
        }
    }

    /// Returns whether the wheel has passed a job that has ended. Its progress shows that only a moment later.
    fn was_skipped_by_schedule(&self, id: JobId) -> bool {
        self.binding_outcome(id).is_some()
            && self.state.index.as_ref().is_some_and(|index| index.location_of(id).is_none())
    }

    /// Reads a partition from its start. Finished jobs count too, because the schedule must not send them again.
    fn scan_partition(
        &mut self,
        first: JobLocation,
        partition: &Arc<Partition>,
        index: &mut JobIndex,
        keyed: &mut Vec<KeyedJob>,
    ) -> Result<()> {
        let tracker = self.tracker;
        // The sync makes all records visible. If it fails for good, the others stay invisible until the next open.
        match partition.sync_to_with_callback(partition.log_end()?, Partition::handle_sync_result_under_lock) {
            Err(error) if error.is_retriable() => return Err(error),
            _ => {}
        }
        // Without the delivery state, all records count as unfinished. Each lookup of one then returns the error.
        let share = tracker.context.shares.share_partition(tracker.name(), partition).unwrap_or(None);
        index
            .unread
            .first_undelivered
            .extend(share.iter().map(|share| JobLocation { offset: share.end_offset(), ..first }));
        let (mut offset, end) = (partition.log_start()?, partition.high_watermark()?);
        let durable_end = partition.durable_end_offset();
        while offset < end {
            let records = read_skipping_corruption(partition, offset)?;
            for record in records.iter().filter(has_job_headers) {
                let location = JobLocation { offset: record.offset(), ..first };
                let (job, is_durable) = (tracker.identify(location, &record), location.offset < durable_end);
                if index.location_of(job.id) == Some(None) {
                    index.moved.remove(&job.id);
                    index.repeated.insert(job.id, Some(location));
                }
                let is_unread = |scheduled| index.unread.slots.check_none_holds(scheduled).is_err();
                let may_be_sent_again =
                    index.repeated.contains_key(&job.id) || job.id.scheduled_id().is_some_and(is_unread);
                if may_be_sent_again && self.state.index.is_none() {
                    index.retained.insert(
                        job.id,
                        tracker.context.shares.retain_records(partition, location.offset..location.offset + 1),
                    );
                }
                if self.is_cancelled(job.id) {
                    index.add_cancelled_record(job.id, location);
                }
                if share.as_ref().is_some_and(|share| share.next_unfinished_offset(location.offset) != location.offset)
                {
                    continue;
                }
                if job.id.first_location() != Some(location) {
                    let earlier = index.moved.insert(job.id, Some(location)).flatten().or(job.id.first_location());
                    if let Some(earlier) = earlier.filter(|earlier| is_durable && (first..location).contains(earlier)) {
                        self.withdraw_superseded(job.id, earlier)?;
                    }
                }
                keyed.extend(job.key.map(|key| KeyedJob { key, id: job.id, is_durable }));
                if share.as_ref().is_some_and(|share| location.offset < share.end_offset()) {
                    self.watch(location, job); // it may have passed admission already
                    if let Some(key) = job.key {
                        self.state.turns.add(key.hash, location);
                    }
                }
            }
            offset = records.next_offset().max(offset + 1);
        }
        Ok(())
    }

    /// Withdraws the record at `location`, which a reset has revived although a redrive has given its job a later one.
    fn withdraw_superseded(&mut self, id: JobId, location: JobLocation) -> Result<()> {
        if let Ok(Whereabouts::InQueue(QueuedJob { partition, share: Some(share), progress, .. })) =
            self.record_at(location)
            && !matches!(progress, RecordProgress::Archiving { .. })
            && self.tracker.read_job(&partition, location)?.is_some_and(|stored| stored.id == id)
        {
            share.withdraw(location.offset, false, &mut self.wakeups.shares)?;
        }
        Ok(())
    }

    /// Gives each key to the newest unfinished job that has it. If that job was pushed as a replacement, it replaces the others.
    fn assign_keys(&mut self, mut keyed: Vec<KeyedJob>) {
        let last_sequence = keyed.iter().map(|job| job.key.sequence).max().unwrap_or(0);
        self.tracker.last_key_sequence.fetch_max(last_sequence.min(i64::MAX / 2), Ordering::Relaxed);
        let index = self.state.index.as_ref();
        let is_present =
            |id: JobId| id.scheduled_id().is_none() || index.is_some_and(|index| index.location_of(id).is_some());
        let has_ended = |id: JobId| self.binding_outcome(id).is_some() && !self.is_unfinished(id).unwrap_or(false);
        keyed.retain(|job| is_present(job.id) && !has_ended(job.id));
        // Ordered insertion would leave the nodes of the B-tree half empty, so sort by bits that its order ignores at first.
        keyed.sort_unstable_by_key(|job| (job.key.hash.words()[2], job.key.hash, job.key.sequence, job.id));
        self.state.keys.retain_windows();
        for jobs in keyed.chunk_by(|a, b| a.key.hash == b.key.hash) {
            let Some((newest, older)) = jobs.split_last() else { continue };
            let hash = newest.key.hash;
            // This also ends the window of a job whose acceptance was lost. Its next success starts it again.
            self.state.keys.insert(hash, Holder { id: newest.id, held_until: None });
            for replaced in older.iter().filter(|job| job.id != newest.id) {
                if newest.key.mode == KeyMode::Replace && newest.is_durable {
                    self.state.keys.add_replacement(Replacement { replaced: replaced.id, successor: newest.id, hash });
                    self.tracker.schedule_maintenance(Duration::ZERO);
                }
            }
        }
        for (hash, id) in self.state.keys.all_predecessors() {
            self.release_key_if_finished(hash, id);
        }
    }

    /// Stops watching the records that have finished without an event.
    fn prune_watched(&mut self) {
        self.apply_events();
        let is_gone = |id| matches!(self.whereabouts(id), Ok(Whereabouts::Finished | Whereabouts::Nonexistent));
        let gone: Vec<_> = self.state.watched.iter().filter(|(_, job)| is_gone(job.id)).map(|(at, _)| *at).collect();
        self.apply_events(); // for the records that have finished in the usual way meanwhile
        for location in gone {
            self.unwatch(location);
        }
    }
}

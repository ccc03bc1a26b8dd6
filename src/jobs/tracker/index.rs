//! Showing the machine the schedule and the queue's partitions: at the open, for the first key, and after a reset.

use super::{Locked, Tracker, ignore_permanent_error};
use crate::collections::{SharedSort, SortedMap};
use crate::error::Result;
use crate::jobs::headers::Job;
use crate::jobs::scheduled::ScheduledJobs;
use crate::jobs::state::{FoundRecord, IndexScan, UnreadSources};
use crate::jobs::view::{is_gap, scan_records};
use crate::share::{JobLocation, RecordProgress, SharePartition, has_job_headers};
use crate::sync::{Arc, Ordering};
use crate::topic::Partition;

/// A partition with the location of its offset 0, and its delivery state if that is loaded.
type Source = (JobLocation, Arc<Partition>, Option<Arc<SharePartition>>);

impl Tracker {
    /// Builds the index if `is_needed`, or if the queue should have one and an earlier attempt has failed. The first call
    /// syncs, and reads all of the queue's jobs.
    pub(super) fn ensure_index_if(&self, is_needed: bool) -> Result<()> {
        let is_declared = {
            let (state, _) = &*self.state.lock();
            if state.has_index() || !is_needed && !state.is_index_declared() {
                return Ok(());
            }
            state.is_index_declared()
        };
        self.context.shares.start_inspecting_jobs(&self.controls);
        if !is_declared {
            self.context.store.create()?;
            let mut locked = self.lock();
            let declaration = locked.declare_index();
            locked.commit([declaration])?;
            locked.backlog().declaration_end = Some(self.context.store.partition()?.log_end()?);
        }
        let synced = self.context.store.sync();
        let mut locked = self.lock();
        let is_durable = locked.backlog().declaration_end <= Some(self.context.store.durable_end());
        match synced {
            Err(error) if error.is_retriable() || is_needed && !is_durable => Err(error),
            Err(_) if !is_durable => Ok(()), // no job depends on the index yet
            _ if locked.has_index() => Ok(()),
            _ => locked.rebuild(true, None),
        }
    }

    /// Implements [`QueueObserver::on_delivery_state_reset`](crate::share::QueueObserver::on_delivery_state_reset).
    pub(in crate::jobs) fn on_delivery_state_reset(&self) -> Result<()> {
        let mut locked = self.lock();
        let has_index = locked.has_index();
        locked.rebuild(has_index, None)
    }
}

impl Locked<'_> {
    /// Finds the unfinished jobs again, and withdraws those that have ended. After an error, the timer repeats this. The schedule must not
    /// have changed since `scheduled` was read.
    pub(super) fn rebuild(&mut self, with_index: bool, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        self.backlog().needs_rebuild = false;
        self.try_rebuild(with_index, scheduled).inspect_err(|_| {
            self.backlog().needs_rebuild = true;
            self.tracker.schedule_maintenance(super::maintenance::RETRY_DELAY);
        })
    }

    fn try_rebuild(&mut self, with_index: bool, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        let (tracker, mut unread) = (self.tracker, UnreadSources::default());
        tracker.controls.set_reports_finished(true); // so that no job finishes unnoticed meanwhile
        // Without the delivery state, all records count as unfinished. Each lookup of one then returns the error.
        let with_share =
            |(first, log): (_, Arc<Partition>)| (first, Arc::clone(&log), tracker.share_of(&log).unwrap_or(None));
        let sources: Vec<Source> =
            tracker.opened_partitions(&mut unread.partition)?.into_iter().map(with_share).collect();
        unread.partition =
            unread.partition.or_else(|| sources.iter().find_map(|(_, log, _)| tracker.share_of(log).err()));
        let shares = || sources.iter().filter_map(|(first, _, share)| Some((*first, share.as_ref()?)));
        let (mut resets, mut running) = (Vec::new(), Vec::new());
        for (first, share) in shares() {
            let (count, offsets) = share.begin_review();
            resets.push(count);
            running.extend(offsets.into_iter().map(|offset| first.with_offset(offset)));
            unread.first_undelivered.push(first.with_offset(share.end_offset()));
        }
        running.shared_sort();
        self.settle();
        self.keep_only(&running);
        if with_index {
            self.scan(&sources, unread, scheduled)?;
        }
        let by_partition: SortedMap<_, _> = sources.iter().map(|(first, _, share)| (*first, share)).collect();
        let is_unfinished = |at: JobLocation| {
            let share = by_partition.get(&at.with_offset(0)).and_then(|share| share.as_ref());
            share.is_some_and(|share| share.next_unfinished_offset(at.offset) == at.offset)
        };
        for (id, location) in self.revived(&is_unfinished) {
            // If the store was unavailable after a power cut, it has kept the outcomes of lost jobs whose offsets were reused.
            let is_reused = matches!(self.job_at(location), Ok(Some(job)) if job.id != id);
            if !is_reused && !matches!(tracker.partition_at(location), Ok(Some(log)) if is_gap(&log, location.offset)) {
                self.on_revived(id, location);
            }
        }
        self.settle();
        ignore_permanent_error(self.retry_withdrawals(None))?; // a partition that cannot be read delivers no jobs either
        shares().zip(resets).for_each(|((_, share), resets)| share.end_review(resets, &mut self.wakeups.shares));
        Ok(())
    }

    fn scan(&mut self, sources: &[Source], unread: UnreadSources, scheduled: Option<&ScheduledJobs>) -> Result<()> {
        let tracker = self.tracker;
        // Read the schedule first. A job that moves meanwhile is then found at least once.
        let scheduled = match scheduled {
            Some(scheduled) => scheduled,
            None => {
                &ScheduledJobs::read(&tracker.context.schedule, vec![(Arc::clone(tracker.name()), tracker.topic_id())])?
            }
        };
        let mut scan = IndexScan::new(UnreadSources { slots: scheduled.report.unread.clone(), ..unread });
        for entry in scheduled.of(tracker.name()) {
            let id = tracker.id_of_entry(entry.id);
            let is_sent_early = scheduled.report.sent_early.contains(&entry.id);
            if is_sent_early || self.is_cancelled(id) {
                tracker.context.schedule.on_entry_obsolete(entry.id);
            }
            if is_sent_early {
                continue;
            }
            if scheduled.report.cancelled.contains(&entry.id) {
                let (outcome, now) = (self.adopt_cancellation(id), self.wall_time());
                if outcome.is_some() && self.commit(outcome).is_err() {
                    self.forget_before(id.timestamp().saturating_add(1).min(now));
                }
            } else if !entry.is_sent {
                self.scan_scheduled(&mut scan, Job { id, key: entry.key });
            }
        }
        for (first, partition, share) in sources {
            let has_state = tracker.share_of(partition).is_ok(); // or finished jobs would hold keys, and be replaced
            // The sync makes all records visible. If it fails for good, the others stay invisible until the next open.
            ignore_permanent_error(partition.sync_to_under_lock(partition.log_end()?))?;
            scan_records(partition, &std::convert::identity, &mut |record| {
                let Some(offset) = has_job_headers(record).then(|| record.offset()) else { return };
                let location = first.with_offset(offset);
                let job = Job::of_record(tracker.topic_id(), location, record);
                let reached = share.as_ref().filter(|share| offset < share.end_offset());
                let is_finished = reached.is_some_and(|share| share.next_unfinished_offset(offset) != offset);
                let progress = reached.filter(|_| !is_finished).map(|share| share.progress_of(offset));
                let job = Job { key: job.key.filter(|_| has_state), ..job };
                let found = FoundRecord {
                    is_finished,
                    is_rejected: matches!(progress, Some(Ok(RecordProgress::Archiving { .. }))),
                    is_durable: has_state && offset < partition.durable_end_offset(),
                    is_reached: reached.is_some(),
                };
                if self.scan_record(&mut scan, location, job, found) && !self.has_index() {
                    let retained = tracker.context.shares.retain_records(partition, offset..offset + 1);
                    match self.backlog().declaration_end {
                        Some(_) => tracker.context.uncommitted_sends.lock().push(retained), // the wheel may have asked already
                        None => _ = self.backlog().retained.insert(job.id, retained),
                    }
                }
            })?;
        }
        self.finish_scan(scan);
        tracker.last_key_sequence.fetch_max(self.last_key_sequence(), Ordering::Relaxed);
        Ok(())
    }
}

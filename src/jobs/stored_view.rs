//! The view of a queue that is read from the files of a directory, without a broker.

use std::collections::BTreeMap;
use std::ops::Deref;

use uuid::Uuid;

use super::headers::Job;
use super::id::{JobId, QueueTag};
use super::lost::{LostJobs, QueueHistory};
#[cfg(feature = "cron")]
use super::recurring::{RecurringJob, describe_stored};
use super::state::{Answer, FoundRecord, IndexScan, QueueState, UnreadSources};
use super::status::JobStatus;
use super::store::{Loaded, StoredQueue, read_status};
use super::view::{QueueView, boot_of, read_clocks, read_job, scan_records};
use crate::collections::SortedMap;
use crate::error::{Error, Result};
use crate::schedule::{EntryPosition, StoredEntry, read_entry_at, read_unsent_entries, was_never_stored};
use crate::share::{
    JobLimits, JobLocation, Priority, RecordProgress, ShareGroupDescription, StoredQueueSettings, StoredShareGroups,
    UnfinishedOffsets, UnfinishedRecords, has_job_headers, redrive_tracking_group_id,
};
use crate::sync::Arc;
use crate::topic::{
    DirectoryLayout, JOBS_TOPIC, Partition, RestoreHistory, SCHEDULE_TOPIC, TopicDescription, none_if_unknown, replay,
};
use crate::types::{Offset, Timestamp, TopicPartition};

/// The state of a queue at the time of reading.
#[derive(Debug)]
pub(crate) struct StoredQueueView {
    name: String,
    topic_id: Uuid,
    layout: DirectoryLayout,
    restores: Arc<RestoreHistory>,
    lost: Arc<LostJobs>,
    read_at: Timestamp,
    queue: StoredQueue,
    settings: Result<Option<crate::config::ShareConsumerConfig>>,
    skips_aborted_jobs: bool,
    /// The partition of `__thalweg_jobs`, if it exists.
    store: Option<Arc<Partition>>,
    partitions: Vec<(JobLocation, StoredPartition)>,
    /// The errors of the other partitions, by priority and number. An unreadable topic has no number.
    errors: SortedMap<(Priority, Option<i32>), Error>,
    /// The dead-letter topic, and its partitions.
    dead_letters: Result<(String, Vec<StoredPartition>)>,
    scheduled: BTreeMap<JobId, (Priority, EntryPosition)>,
}

#[derive(Debug)]
struct StoredPartition {
    log: Arc<Partition>,
    /// The end of the log when its state was read.
    end: Offset,
    state: UnfinishedRecords,
}

impl StoredPartition {
    fn unfinished(&self) -> UnfinishedOffsets {
        self.state.unfinished_offsets(self.end)
    }
}

/// Reads the job store. Corruption is an error, because it may hide the outcome of any job.
fn read_store(layout: &DirectoryLayout) -> Result<(Option<Arc<Partition>>, Loaded)> {
    let topic = none_if_unknown(layout.describe(JOBS_TOPIC))?;
    let (store, mut loaded) =
        (topic.map(|_| layout.open_read_only(&TopicPartition::new(JOBS_TOPIC, 0))).transpose()?, Loaded::default());
    if let Some(store) = &store {
        store.availability().loaded()?;
        replay(store, &mut 0, &mut loaded)?;
    }
    Ok((store, loaded))
}

/// Reads all queues of a directory, with one pass over each internal topic. One queue's error does not hide the others.
pub(crate) fn read_stored_queues(layout: &DirectoryLayout) -> Result<SortedMap<String, Result<StoredQueueView>>> {
    let groups = StoredShareGroups::read(layout)?;
    let all_settings = StoredQueueSettings::read(layout);
    let mut store = read_store(layout);
    let (mut schedule, unread_slots) = read_unsent_entries(layout);
    let has_schedule = !matches!(none_if_unknown(layout.describe(SCHEDULE_TOPIC)), Ok(None));
    let restores = Arc::new(RestoreHistory::read(layout));
    let lost = Arc::new(LostJobs::read(layout, store.as_ref().ok().and_then(|(log, _)| log.as_ref()))?);
    let topic_names = layout.possible_topic_names()?;
    let describe =
        |name: &str| if topic_names.contains(name) { none_if_unknown(layout.describe(name)) } else { Ok(None) };
    let open_topic = |group: &str, name: &str| -> Result<Vec<Result<StoredPartition>>> {
        let Some(topic) = describe(name)? else {
            return groups.check_topic_not_missing(group, name).map(|()| Vec::new());
        };
        let open = |number| {
            let log = layout.open_read_only(&TopicPartition::new(name, number))?;
            log.availability().loaded()?;
            let state = groups.unfinished_records(layout, group, Uuid::from_bytes(topic.id()), &log)?;
            Ok(StoredPartition { end: log.high_watermark()?, log, state })
        };
        Ok((0..topic.partitions()).map(open).collect())
    };
    let mut read_queue = |name: &str, topic: &TopicDescription| {
        let topic_id = Uuid::from_bytes(topic.id());
        let (store, loaded) = store.as_mut().map_err(|error| error.clone())?;
        let settings = all_settings.as_ref().map_err(Error::clone).and_then(|all| all.of(name));
        let limits = settings.clone().map(|settings| JobLimits::new(&settings.unwrap_or_default()));
        let dead_letters = settings.clone().and_then(|settings| {
            let letters =
                settings.and_then(|settings| settings.get_dead_letter_topic()).unwrap_or_else(|| format!("dlq.{name}"));
            let partitions: Result<_> =
                open_topic(&redrive_tracking_group_id(&letters), &letters)?.into_iter().collect();
            Ok((letters, partitions?))
        });
        let mut view = StoredQueueView {
            name: name.to_owned(),
            topic_id,
            layout: layout.clone(),
            restores: Arc::clone(&restores),
            lost: Arc::clone(&lost),
            read_at: layout.clock.now(),
            queue: loaded.queues.remove(&topic_id).unwrap_or_else(|| StoredQueue::new(topic_id)),
            settings,
            skips_aborted_jobs: limits.as_ref().is_ok_and(|limits| limits.skips_aborted_jobs),
            store: store.clone(),
            partitions: Vec::new(),
            errors: SortedMap::new(),
            dead_letters,
            scheduled: BTreeMap::new(),
        };
        for priority in Priority::ALL {
            let topic = priority.topic_of(name);
            view.add_topic(priority, open_topic(name, &topic));
            let entries = schedule.remove(&*topic).into_iter().flatten();
            view.scheduled.extend(
                entries.map(|(id, position)| (JobId::scheduled(QueueTag::of(topic_id), id), (priority, position))),
            );
        }
        let state = &mut view.queue.state;
        state.set_time(read_clocks(&*layout.clock, boot_of(&*layout.clock)));
        state.set_retention(limits.map_or(i64::MAX, |limits| limits.outcome_retention_ms));
        state.forget_before(lost.lost_before(name));
        for (_, stored) in &view.partitions {
            if stored.state.has_deleted_records() || lost.is_unrecorded_reset(&stored.log)? {
                state.forget_before(view.read_at);
            }
        }
        // A record that a producer has scheduled arrives with its id even if the queue has no index.
        if has_schedule || state.is_index_declared() {
            let partition = view.errors.values().next().cloned();
            view.scan(UnreadSources { slots: unread_slots.clone(), partition, first_undelivered: Vec::new() })?;
        }
        Ok(view)
    };
    let mut queues = SortedMap::new();
    for name in groups.names() {
        match describe(&name).transpose() {
            Some(Ok(topic)) if !topic.config().get_retention_share_hold() => {}
            Some(topic) => _ = queues.insert(name.clone(), topic.and_then(|topic| read_queue(&name, &topic))),
            None => queues.extend(groups.check_topic_not_missing(&name, &name).err().map(|error| (name, Err(error)))),
        }
    }
    Ok(queues)
}

/// Leaves the cancelled jobs out of the stored backlogs, as a running broker does. A queue's backlog is unknown if the job store
/// cannot be read.
pub(crate) fn subtract_cancelled_jobs(layout: &DirectoryLayout, groups: &mut [ShareGroupDescription]) {
    let has_backlog = |group: &ShareGroupDescription| group.backlog() != Some(0);
    if !groups.iter().any(has_backlog) || matches!(none_if_unknown(layout.describe(JOBS_TOPIC)), Ok(None)) {
        return;
    }
    let Ok(queues) = read_stored_queues(layout) else { return }; // the group's own state was readable
    for group in groups {
        let Some(view) = queues.get(&group.listing.group) else { continue };
        for share in &mut group.partitions {
            let cancelled = view.as_ref().ok().map(|view| {
                view.find_partition(&share.partition)
                    .map_or(0, |it| view.cancelled_in(it) + view.cancelled_overdue_in(it.0))
            });
            share.backlog =
                share.backlog.zip(cancelled).map(|(all, cancelled)| all.saturating_sub_unsigned(cancelled).max(0));
        }
    }
}

impl StoredQueueView {
    pub(crate) fn read_at(&self) -> Timestamp {
        self.read_at
    }

    fn find_partition(&self, name: &TopicPartition) -> Option<&(JobLocation, StoredPartition)> {
        self.partitions.iter().find(|(_, stored)| stored.log.name() == name)
    }

    /// Counts the cancelled jobs that are due, but still in the schedule. Those count toward the backlog of partition 0.
    fn cancelled_overdue_in(&self, first: JobLocation) -> u64 {
        let overdue =
            self.scheduled.iter().take_while(|(id, _)| first.partition == 0 && id.timestamp() <= self.read_at);
        overdue
            .filter(|(id, (priority, _))| *priority == first.priority && !self.queue.state.is_scheduled(**id))
            .count() as u64
    }

    /// Counts the cancelled jobs that no worker has passed, which the delivery state does not show.
    fn cancelled_in(&self, (first, stored): &(JobLocation, StoredPartition)) -> u64 {
        let is_waiting_here = |at: JobLocation| {
            (*first..first.with_offset(stored.end)).contains(&at)
                && stored.state.progress_of(at.offset, self.read_at) == RecordProgress::Waiting
        };
        let state = &self.queue.state;
        state.revived(&is_waiting_here).into_iter().filter(|(id, _)| state.is_ending(*id)).count() as u64
    }

    fn add_topic(&mut self, priority: Priority, partitions: Result<Vec<Result<StoredPartition>>>) {
        let partitions = partitions.unwrap_or_else(|error| {
            self.errors.insert((priority, None), error);
            Vec::new()
        });
        for (partition, stored) in (0..).zip(partitions) {
            match stored {
                Ok(stored) => self.partitions.push((JobLocation { priority, partition, offset: 0 }, stored)),
                Err(error) => _ = self.errors.insert((priority, Some(partition)), error),
            }
        }
    }

    /// Reads the unfinished jobs, as a broker does when it builds the index.
    fn scan(&mut self, unread: UnreadSources) -> Result<()> {
        let (state, mut scan) = (&mut self.queue.state, IndexScan::new(unread));
        self.scheduled.keys().for_each(|&id| state.scan_scheduled(&mut scan, Job { id, key: None }));
        for (first, stored) in &self.partitions {
            let next_unfinished = |offset| stored.state.next_unfinished_offset(offset);
            scan_records(&stored.log, &next_unfinished, &mut |record| {
                if has_job_headers(record) && record.offset() < stored.end {
                    let location = first.with_offset(record.offset());
                    let job = Job { id: JobId::of_record(self.topic_id, location, record), key: None }; // a view grants no key
                    state.scan_record(&mut scan, location, job, FoundRecord::default());
                }
            })?;
        }
        state.finish_scan(scan);
        Ok(())
    }

    /// Returns the location, the log and the state of a job's record, if the queue has ever had that offset.
    fn find(&self, id: JobId) -> Option<(JobLocation, &Partition, RecordProgress)> {
        let location = self.queue.state.location_of(id)?;
        let (_, stored) = self.partitions.iter().find(|(first, _)| *first == location.with_offset(0))?;
        let progress = stored.state.progress_of(location.offset, self.read_at);
        (location.offset < stored.end).then_some((location, &stored.log, progress))
    }
}

impl QueueView for StoredQueueView {
    fn queue(&self) -> &str {
        &self.name
    }

    fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    fn is_paused(&self) -> bool {
        self.queue.state.is_paused()
    }

    fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        self.errors.values().next().cloned().map_or(Ok(()), Err)?;
        Ok(self.partitions.iter().map(|(first, stored)| (*first, Arc::clone(&stored.log))).collect())
    }

    fn unfinished(&self, partition: &Partition) -> Result<UnfinishedOffsets> {
        let found = self.find_partition(partition.name());
        Ok(found.map(|found| found.1.unfinished().with_fewer_waiting(self.cancelled_in(found))).unwrap_or_default())
    }

    fn dead_letter_topic(&self) -> Result<String> {
        self.dead_letters.as_ref().map(|(topic, _)| topic.clone()).map_err(Error::clone)
    }

    fn dead_letters(&self) -> Result<Vec<(Arc<Partition>, UnfinishedOffsets)>> {
        let (_, partitions) = self.dead_letters.as_ref().map_err(Error::clone)?;
        Ok(partitions.iter().map(|stored| (Arc::clone(&stored.log), stored.unfinished())).collect())
    }

    fn status(&self, id: JobId) -> Result<JobStatus> {
        id.check_queue(&self.name, self.topic_id)?;
        let state = &self.queue.state;
        let history = QueueHistory { queue: &self.name, state, lost: &self.lost, restores: &self.restores };
        let progress = match (self.find(id), id.first_location()) {
            _ if self.queue.state.is_scheduled(id) => Some(RecordProgress::Waiting),
            (Some((location, log, progress)), Some(_)) if !state.is_indexed(id) => {
                // A gap in the log proves nothing here, because the job may have ended in any way since the state was read.
                let found = read_job(self.topic_id, log, location)?;
                history.confirm(id, log, found, self.skips_aborted_jobs, &|| Ok(progress.clone()))?
            }
            (Some((.., progress)), _) => Some(progress),
            (None, None) => Some(RecordProgress::Finished),
            (None, Some(first)) => {
                let error = [None, Some(first.partition)]
                    .into_iter()
                    .find_map(|number| self.errors.get(&(first.priority, number)));
                error.cloned().map_or(Ok(None), Err)?
            }
        };
        let may_be_lost = progress.as_ref().map_or(Ok(true), |_| history.may_have_lost(id));
        let progress = match progress {
            Some(RecordProgress::Acquired { .. }) => RecordProgress::Waiting, // the files do not show whether the worker is alive
            progress => progress.unwrap_or(RecordProgress::Finished),
        };
        // This opens a slot, so it is only asked when success is inferred from the lack of an outcome.
        let is_absent = || id.scheduled_id().is_some_and(|id| was_never_stored(&self.layout, id));
        match (state.status(id, progress, may_be_lost)?, &self.store) {
            (Answer::Settled(JobStatus::Done { .. }), _) if is_absent() => Ok(JobStatus::Unknown),
            (Answer::Unsettled(status) | Answer::Settled(status), _) => Ok(status),
            (Answer::Stored(offset), Some(store)) => read_status(store, self.topic_id, id, offset),
            (Answer::Stored(_), None) => Err(Error::illegal_state("internal error: an outcome has no job store")),
        }
    }

    fn locate(&self, id: JobId) -> Result<Option<JobLocation>> {
        Ok(self.find(id).filter(|(.., progress)| *progress != RecordProgress::Finished).map(|(location, ..)| location))
    }

    fn state(&self) -> Box<dyn Deref<Target = QueueState> + '_> {
        Box::new(&self.queue.state)
    }

    fn scheduled_count(&self) -> Result<Option<u64>> {
        Ok(Some(self.queue.state.scheduled_after(None)?.count() as u64))
    }

    fn scheduled_ids(&self, after: Option<JobId>, max: usize) -> Result<Vec<JobId>> {
        Ok(self.queue.state.scheduled_after(after)?.take(max).collect())
    }

    fn read_scheduled(&self, ids: &[JobId], visit: &mut dyn FnMut(StoredEntry<'_>)) -> Result<()> {
        ids.iter()
            .filter_map(|id| self.scheduled.get(id))
            .try_for_each(|(_, position)| read_entry_at(position, &mut *visit))
    }

    fn settings(&self) -> Result<Option<crate::config::ShareConsumerConfig>> {
        self.settings.clone()
    }

    #[cfg(feature = "cron")]
    fn recurring_jobs(&self) -> Vec<RecurringJob> {
        self.queue.recurring.iter().filter_map(|(name, entry)| describe_stored(self.topic_id, name, entry)).collect()
    }
}

//! The view of a queue that is read from the files of a directory, without a broker.

use std::collections::BTreeMap;
use std::ops::Bound;

use uuid::Uuid;

use super::facts::{Answer, JobFacts, Place, UnreadSources};
use super::id::{JobId, QueueTag};
use super::lost::LostJobs;
#[cfg(feature = "cron")]
use super::recurring::{RecurringJob, describe_stored};
use super::status::JobStatus;
use super::store::{Loaded, StoredQueue, read_outcome};
use super::view::{QueueView, read_job_record};
use crate::collections::HashMap;
use crate::error::{Error, Result};
use crate::schedule::{EntryPosition, StoredEntry, read_entry_at, read_skipping_corruption, read_unsent_entries};
use crate::share::{
    JobLimits, JobLocation, Priority, RecordProgress, StoredShareGroups, UnfinishedOffsets, UnfinishedRecords,
    read_queue_settings, redrive_tracking_group_id,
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
    restores: Arc<RestoreHistory>,
    lost: Arc<LostJobs>,
    read_at: Timestamp,
    /// The time for which outcomes are kept, in milliseconds. None expires while the settings are unreadable.
    retention: Timestamp,
    state: StoredQueue,
    /// The partition of `__thalweg_jobs`, if it exists.
    store: Option<Arc<Partition>>,
    partitions: Vec<(JobLocation, StoredPartition)>,
    /// The errors of the other partitions, by priority and number. An unreadable topic has no number.
    errors: BTreeMap<(Priority, Option<i32>), Error>,
    unread: UnreadSources,
    dead_letters: Result<Vec<StoredPartition>>,
    /// The unfinished jobs that are not where their ids say.
    moved: HashMap<JobId, JobLocation>,
    scheduled: BTreeMap<JobId, EntryPosition>,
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
pub(crate) fn read_stored_queues(layout: &DirectoryLayout) -> Result<BTreeMap<String, Result<StoredQueueView>>> {
    let groups = StoredShareGroups::read(layout)?;
    let mut store = read_store(layout);
    let (mut schedule, unread_slots) = read_unsent_entries(layout);
    let has_schedule = !matches!(none_if_unknown(layout.describe(SCHEDULE_TOPIC)), Ok(None));
    let restores = Arc::new(RestoreHistory::read(layout));
    let lost = Arc::new(LostJobs::read(layout, store.as_ref().ok().and_then(|(log, _)| log.as_ref()))?);
    let open_topic = |group: &str, name: &str| -> Result<Vec<Result<StoredPartition>>> {
        let Some(topic) = none_if_unknown(layout.describe(name))? else {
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
        let settings = read_queue_settings(layout, name);
        let limits = settings.clone().map(|settings| JobLimits::new(&settings.unwrap_or_default()));
        let dead_letters = settings.and_then(|settings| {
            let letters =
                settings.and_then(|settings| settings.get_dead_letter_topic()).unwrap_or_else(|| format!("dlq.{name}"));
            open_topic(&redrive_tracking_group_id(&letters), &letters)?.into_iter().collect()
        });
        let mut view = StoredQueueView {
            name: name.to_owned(),
            topic_id,
            restores: Arc::clone(&restores),
            lost: Arc::clone(&lost),
            read_at: layout.clock.now(),
            retention: limits.map_or(Timestamp::MAX, |limits| limits.outcome_retention_ms),
            state: loaded.queues.remove(&topic_id).unwrap_or_default(),
            store: store.clone(),
            partitions: Vec::new(),
            errors: BTreeMap::new(),
            unread: UnreadSources { slots: unread_slots.clone(), ..UnreadSources::default() },
            dead_letters,
            moved: HashMap::default(),
            scheduled: BTreeMap::new(),
        };
        for priority in Priority::ALL {
            let topic = priority.topic_of(name);
            view.add_topic(priority, open_topic(name, &topic));
            let entries = schedule.remove(&*topic).into_iter().flatten();
            view.scheduled
                .extend(entries.map(|(id, position)| (JobId::scheduled(QueueTag::of(topic_id), id), position)));
        }
        let mut has_deleted_jobs = false;
        for (_, stored) in &view.partitions {
            has_deleted_jobs |= stored.state.has_deleted_records() || lost.is_unrecorded_reset(&stored.log)?;
        }
        let lost_before = if has_deleted_jobs { view.read_at } else { lost.lost_before(name) };
        let record = view.state.record.get_or_insert_default();
        record.remembered_since = record.remembered_since.max(lost_before);
        // A record that a producer has scheduled arrives with its id even if the queue has no index.
        if has_schedule || view.state.record.is_some_and(|record| record.indexed_since.is_some()) {
            view.find_moved_jobs()?;
        }
        view.scheduled.retain(|id, _| !view.state.outcomes.contains_key(id) && !view.moved.contains_key(id));
        Ok(view)
    };
    let mut queues = BTreeMap::new();
    for name in groups.names() {
        match none_if_unknown(layout.describe(&name)).transpose() {
            Some(Ok(topic)) if !topic.config().get_retention_share_hold() => {}
            Some(topic) => _ = queues.insert(name.clone(), topic.and_then(|topic| read_queue(&name, &topic))),
            None => queues.extend(groups.check_topic_not_missing(&name, &name).err().map(|error| (name, Err(error)))),
        }
    }
    Ok(queues)
}

impl StoredQueueView {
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
    fn find_moved_jobs(&mut self) -> Result<()> {
        self.unread.partition = self.errors.values().next().cloned();
        for (first, stored) in &self.partitions {
            let mut offset = stored.state.next_unfinished_offset(0);
            while offset < stored.end {
                let records = read_skipping_corruption(&stored.log, offset)?;
                for record in &records {
                    let location = JobLocation { offset: record.offset(), ..*first };
                    let id = JobId::of_record(self.topic_id, location, &record);
                    let is_unfinished = || stored.state.next_unfinished_offset(location.offset) == location.offset;
                    if id.first_location() != Some(location) && is_unfinished() {
                        self.moved.insert(id, location);
                    }
                }
                offset = stored.state.next_unfinished_offset(records.next_offset().max(offset + 1));
            }
        }
        Ok(())
    }

    /// Returns whether another job is stored at `location`, as after a power cut or a restore that lost the job `id`.
    fn is_position_reused(&self, id: JobId, location: JobLocation) -> Result<bool> {
        let found = self.partitions.iter().find(|(first, _)| *first == JobLocation { offset: 0, ..location });
        let Some((_, stored)) = found else { return Ok(false) };
        let found =
            read_job_record(&stored.log, location.offset, |record| JobId::of_record(self.topic_id, location, record));
        Ok(found?.is_some_and(|found| found != id))
    }

    /// Returns the location and the state of a job's record, if the queue has ever had that offset.
    fn find(&self, id: JobId) -> Option<(JobLocation, RecordProgress)> {
        let location = self.moved.get(&id).copied().or(id.first_location())?;
        let (_, stored) = self.partitions.iter().find(|(first, _)| *first == JobLocation { offset: 0, ..location })?;
        (location.offset < stored.end).then(|| (location, stored.state.progress_of(location.offset, self.read_at)))
    }
}

impl QueueView for StoredQueueView {
    fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    fn is_paused(&self) -> bool {
        self.state.record.is_some_and(|record| record.is_paused)
    }

    fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        self.errors.values().next().cloned().map_or(Ok(()), Err)?;
        Ok(self.partitions.iter().map(|(first, stored)| (*first, Arc::clone(&stored.log))).collect())
    }

    fn unfinished(&self, partition: &Partition) -> Result<UnfinishedOffsets> {
        let Some((first, stored)) = self.partitions.iter().find(|(_, stored)| stored.log.name() == partition.name())
        else {
            return Ok(UnfinishedOffsets::default());
        };
        // The delivery state does not show that a job was cancelled until a worker has passed it.
        let is_cancelled_here = |id: JobId| {
            let found = self.find(id).filter(|(location, _)| JobLocation { offset: 0, ..*location } == *first);
            found.is_some_and(|(_, progress)| progress == RecordProgress::Waiting)
        };
        let cancelled =
            self.state.outcomes.iter().filter(|(id, outcome)| outcome.kind.is_final() && is_cancelled_here(**id));
        Ok(stored.unfinished().with_fewer_waiting(cancelled.count() as u64))
    }

    fn dead_letters(&self) -> Result<Vec<(Arc<Partition>, UnfinishedOffsets)>> {
        let partitions = self.dead_letters.as_ref().map_err(Error::clone)?;
        Ok(partitions.iter().map(|stored| (Arc::clone(&stored.log), stored.unfinished())).collect())
    }

    fn status(&self, id: JobId) -> Result<JobStatus> {
        if id.queue() != QueueTag::of(self.topic_id) {
            return Err(Error::illegal_argument(format!(
                "job {id} is of another queue, or of a deleted one with this name"
            )));
        }
        let place = match (self.find(id), id.first_location()) {
            _ if self.scheduled.contains_key(&id) => Place::Schedule,
            (Some((location, _)), _) if self.is_position_reused(id, location)? => Place::Nowhere,
            // The files do not show whether the worker is still alive.
            (Some((_, RecordProgress::Acquired { .. })), _) => Place::Queue(RecordProgress::Waiting),
            (Some((_, progress)), _) => Place::Queue(progress),
            (None, None) => Place::Queue(RecordProgress::Finished),
            (None, Some(first)) => {
                let error = [None, Some(first.partition)]
                    .into_iter()
                    .find_map(|number| self.errors.get(&(first.priority, number)));
                error.cloned().map_or(Ok(Place::Nowhere), Err)?
            }
        };
        let outcome = self.state.outcomes.get(&id).copied();
        let facts = JobFacts {
            id,
            now: self.read_at,
            queue: self.state.record.unwrap_or_default(),
            retention: self.retention,
            queue_name: &self.name,
            restores: &self.restores,
            lost: &self.lost,
            place,
            unread: Some(&self.unread),
            outcome,
            binding: outcome.map(|outcome| outcome.kind).filter(|kind| kind.is_final()),
            is_being_replaced: false,
            report: None,
        };
        match (facts.status()?, &self.store) {
            (Answer::Unsettled(status) | Answer::Settled(status), _) => Ok(status),
            (Answer::Stored(entry), Some(store)) => {
                read_outcome(store, self.topic_id, id, entry, |outcome| outcome.to_status())
            }
            (Answer::Stored(_), None) => Err(Error::illegal_state("internal error: an outcome has no job store")),
        }
    }

    fn locate(&self, id: JobId) -> Result<Option<JobLocation>> {
        Ok(self.find(id).filter(|(_, progress)| *progress != RecordProgress::Finished).map(|(location, _)| location))
    }

    fn ended_at(&self, id: JobId) -> Option<Timestamp> {
        self.state.outcomes.get(&id).map(|outcome| outcome.ended_at)
    }

    fn scheduled_count(&self) -> Result<Option<u64>> {
        self.unread.slots.check_none()?;
        Ok(Some(self.scheduled.len() as u64))
    }

    fn scheduled_ids(&self, after: Option<JobId>, max: usize) -> Result<Vec<JobId>> {
        self.unread.slots.check_none()?;
        let following = self.scheduled.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        Ok(following.map(|(id, _)| *id).take(max).collect())
    }

    fn read_scheduled(&self, ids: &[JobId], visit: &mut dyn FnMut(StoredEntry<'_>)) -> Result<()> {
        ids.iter().filter_map(|id| self.scheduled.get(id)).try_for_each(|position| read_entry_at(position, &mut *visit))
    }

    #[cfg(feature = "cron")]
    fn recurring_jobs(&self) -> Vec<RecurringJob> {
        self.state.recurring.iter().filter_map(|(name, entry)| describe_stored(self.topic_id, name, entry)).collect()
    }
}

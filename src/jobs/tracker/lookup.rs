//! Finding a job by its id, and determining its status.

use super::{Locked, Tracker, WatchedJob, is_missing};
use crate::client::RecordMetadata;
use crate::error::{Error, Result};
use crate::jobs::facts::{Answer, JobFacts, Place, UnreadSources, may_be_lost_with_log_end};
use crate::jobs::headers::JobKey;
use crate::jobs::id::JobId;
use crate::jobs::status::JobStatus;
use crate::jobs::store::OutcomeEntry;
use crate::jobs::store::record::OutcomeKind;
use crate::jobs::view::read_job_record;
use crate::record::Record;
use crate::schedule::ScheduledId;
use crate::share::{JobLocation, Priority, RecordProgress, SharePartition};
use crate::sync::Arc;
use crate::topic::{Availability, Partition, Topic};
use crate::types::{Offset, Timestamp};
use crate::wait::Waiter;

/// Where the loaded sources have a job, regardless of its outcome.
pub(super) enum Whereabouts {
    /// The job is in the schedule, or is being redriven.
    OnItsWay,
    InQueue(QueuedJob),
    Finished,
    Nonexistent,
}

/// An unfinished record of a queue.
pub(super) struct QueuedJob {
    pub(super) location: JobLocation,
    pub(super) partition: Arc<Partition>,
    /// `None` if the group has not started to consume the partition.
    pub(super) share: Option<Arc<SharePartition>>,
    pub(super) progress: RecordProgress,
}

impl Tracker {
    /// Returns the status of a job.
    pub(crate) fn status(&self, id: JobId) -> Result<JobStatus> {
        self.prepare_lookup(id)?;
        self.lock().status(id).map(|(status, _)| status)
    }

    /// Returns the status of a job if it has ended, and nothing about its end remains to be stored.
    pub(in crate::jobs) fn final_status(&self, id: JobId) -> Result<Option<JobStatus>> {
        self.prepare_lookup(id)?;
        self.lock().status(id).map(|(status, is_settled)| is_settled.then_some(status))
    }

    /// Returns whether a job is scheduled, waiting, running or retrying. It wakes no task.
    #[cfg(feature = "cron")]
    pub(in crate::jobs) fn is_unfinished(&self, id: JobId) -> Result<bool> {
        self.lock().is_unfinished(id)
    }

    /// Checks that `id` belongs to this queue, and builds the index if the job can only be found through it.
    pub(super) fn prepare_lookup(&self, id: JobId) -> Result<()> {
        self.topic()?;
        if id.queue() != self.tag() {
            let name = self.name();
            return Err(Error::illegal_argument(format!(
                "job {id} does not belong to queue {name}: it is of another queue, or of a deleted one with this name"
            )));
        }
        self.ensure_index_if(id.scheduled_id().is_some())
    }

    /// Returns the id of a job that a producer has sent to one of the queue's topics.
    pub(crate) fn id_of_sent(&self, sent: &RecordMetadata) -> Result<JobId> {
        let (queue, priority) = Priority::split_topic(sent.partition.topic());
        if queue != &**self.name() || sent.offset < 0 {
            let (partition, name) = (&sent.partition, self.name());
            return Err(Error::illegal_argument(format!(
                "the record at offset {} of {partition} is not a job of queue {name}",
                sent.offset
            )));
        }
        let location = JobLocation { priority, partition: sent.partition.partition(), offset: sent.offset };
        Ok(JobId::at(self.tag(), location, sent.timestamp))
    }

    /// Returns the id of a job that was scheduled for this queue, and starts to keep track of such jobs.
    pub(crate) fn id_of_scheduled(&self, scheduled: ScheduledId) -> Result<JobId> {
        let id = JobId::scheduled(self.tag(), scheduled);
        let is_valid = id.scheduled_id() == Some(scheduled) && scheduled.offset_with_generation() < Offset::MAX;
        if !is_valid || self.context.schedule.target_of(scheduled)?.is_some_and(|topic| !self.owns_topic(&topic)) {
            let name = self.name();
            return Err(Error::illegal_argument(format!("record {scheduled} was not scheduled for queue {name}")));
        }
        self.ensure_index_if(true).map(|()| id)
    }

    pub(super) fn owns_topic(&self, topic: &str) -> bool {
        Priority::split_topic(topic).0 == &**self.name()
    }

    /// Registers `waiter` to be woken when the job may have ended. The caller must check its status afterwards.
    pub(in crate::jobs) fn add_waiter(&self, id: JobId, waiter: &Arc<Waiter>) {
        let mut locked = self.lock();
        locked.state.waiters.entry(id).or_default().push(Arc::clone(waiter));
        self.controls.set_reports_finished(true); // before the lookup, so that the end cannot be missed
        if let Ok(Whereabouts::InQueue(job)) = locked.whereabouts(id)
            && !locked.state.watched.contains_key(&job.location)
            && !matches!(locked.is_position_reused(id), Ok(true))
        {
            let stored = self.read_job(&job.partition, job.location).unwrap_or(None);
            locked.watch(job.location, stored.unwrap_or(WatchedJob { id, key: None }));
        }
        locked.apply_events();
    }

    pub(in crate::jobs) fn remove_waiter(&self, id: JobId, waiter: &Arc<Waiter>) {
        let waiters = &mut self.state.lock().waiters;
        if let Some(of_job) = waiters.get_mut(&id) {
            of_job.retain(|other| !Arc::ptr_eq(other, waiter));
            if of_job.is_empty() {
                waiters.remove(&id);
            }
        }
    }

    /// Returns the partition of `location`, or `None` if it does not exist.
    pub(super) fn partition_at(&self, location: JobLocation) -> Result<Option<Arc<Partition>>> {
        let topic = match location.priority {
            Priority::Normal => Some(self.topic()?),
            priority => self.find_topic_of(priority)?,
        };
        match topic.map(|topic| topic.partition(location.partition).cloned()) {
            Some(Err(error)) if is_missing(&error) => Ok(None),
            found => found.transpose(),
        }
    }

    /// Returns the topic of a priority level, or `None` if it was never created or has been deleted.
    fn find_topic_of(&self, priority: Priority) -> Result<Option<Arc<Topic>>> {
        let name = priority.topic_of(self.name());
        match self.context.topics.find(&name)? {
            None => self.context.shares.check_topic_not_missing(self.name(), &name).map(|()| None),
            found => Ok(found),
        }
    }

    /// Returns the partitions of all priority levels, highest first, each with the location of its offset 0. Fails unless all
    /// are loaded.
    pub(in crate::jobs) fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        let mut unread = None;
        let opened = self.opened_partitions(&mut unread)?;
        unread.map_or(Ok(opened), Err)
    }

    /// Returns the [partitions](Tracker::partitions) of which anything can be read. Sets `unread` to the error of the first
    /// topic or partition that is not loaded.
    pub(in crate::jobs) fn opened_partitions(
        &self,
        unread: &mut Option<Error>,
    ) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        self.topic()?;
        let mut found = Vec::new();
        for priority in Priority::ALL {
            let topic = self.find_topic_of(priority).unwrap_or_else(|error| {
                unread.get_or_insert(error);
                None
            });
            for (partition, log) in topic.iter().flat_map(|topic| topic.logs()) {
                match log {
                    Availability::Loaded(_) => {}
                    Availability::Lost(error) => _ = unread.get_or_insert(error),
                    Availability::Unavailable(error) if is_missing(&error) => continue, // deleted meanwhile
                    Availability::Unavailable(error) => {
                        unread.get_or_insert(error);
                        continue;
                    }
                }
                let first = JobLocation { priority, partition: partition.name().partition(), offset: 0 };
                found.push((first, Arc::clone(partition)));
            }
        }
        Ok(found)
    }

    /// Reads the id and the key of the record at `location`. Returns `None` if it is deleted, corrupt or not visible yet.
    pub(super) fn read_job(&self, partition: &Partition, location: JobLocation) -> Result<Option<WatchedJob>> {
        read_job_record(partition, location.offset, |record| self.identify(location, record))
    }

    pub(super) fn identify(&self, location: JobLocation, record: &Record<'_>) -> WatchedJob {
        let queue = self.topic_id();
        WatchedJob { id: JobId::of_record(queue, location, record), key: JobKey::find(queue, record.headers()) }
    }
}

impl Locked<'_> {
    /// Finds a job. It trusts that the record at the job's location is that job.
    pub(super) fn whereabouts(&self, id: JobId) -> Result<Whereabouts> {
        let location = match self.state.index.as_ref().and_then(|index| index.location_of(id)) {
            Some(None) => return Ok(Whereabouts::OnItsWay),
            Some(moved) => moved,
            None => id.first_location(),
        };
        location.map_or(Ok(Whereabouts::Finished), |location| self.record_at(location))
    }

    /// Returns the state of the record at `location`.
    pub(super) fn record_at(&self, location: JobLocation) -> Result<Whereabouts> {
        let Some(partition) = self.tracker.partition_at(location)? else { return Ok(Whereabouts::Nonexistent) };
        if partition.log_end()? <= location.offset {
            return partition.availability().loaded().map(|_| Whereabouts::Nonexistent);
        }
        let share = self.tracker.context.shares.share_partition(self.tracker.name(), &partition)?;
        let progress = match &share {
            Some(share) => share.progress_of(location.offset)?,
            None if location.offset < partition.log_start()? => RecordProgress::Finished,
            None => RecordProgress::Waiting,
        };
        Ok(match progress {
            RecordProgress::Finished => partition.availability().loaded().map(|_| Whereabouts::Finished)?,
            progress => Whereabouts::InQueue(QueuedJob { location, partition, share, progress }),
        })
    }

    /// Returns whether another job is stored where `id` says, as after a power cut that lost the job `id`.
    pub(super) fn is_position_reused(&self, id: JobId) -> Result<bool> {
        let Some(location) = id.first_location() else { return Ok(false) };
        let Some(partition) = self.tracker.partition_at(location)? else { return Ok(false) };
        let may_be_lost = || {
            matches!(may_be_lost_with_log_end(id, self.tracker.name(), &self.tracker.context.topics.restores), Ok(true))
        };
        if partition.high_watermark()? <= location.offset && partition.availability().loaded().is_ok() {
            return Ok(may_be_lost()); // a record cannot be read before its sync
        }
        let has_moved = || self.state.index.as_ref().is_some_and(|index| index.location_of(id).is_some());
        Ok(self
            .tracker
            .read_job(&partition, location)?
            .map_or_else(|| may_be_lost() && !has_moved(), |stored| stored.id != id))
    }

    /// Returns the outcome of a job if it is durable, and forbids further deliveries.
    pub(super) fn binding_outcome(&self, id: JobId) -> Option<OutcomeEntry> {
        let outcome = self.state.outcomes.get(&id).copied();
        outcome.filter(|outcome| outcome.kind.is_final() && self.tracker.context.store.is_durable(*outcome))
    }

    /// Returns whether a job is scheduled, waiting, running or retrying, and therefore holds its key.
    pub(super) fn is_unfinished(&self, id: JobId) -> Result<bool> {
        Ok(self.may_run_from(id, &self.whereabouts(id)?))
    }

    pub(super) fn is_cancelled(&self, id: JobId) -> bool {
        self.state.outcomes.get(&id).is_some_and(|outcome| outcome.kind.is_cancellation())
    }

    /// Returns whether a job that is in `place` is running or can still start.
    pub(super) fn may_run_from(&self, id: JobId, place: &Whereabouts) -> bool {
        match place {
            Whereabouts::InQueue(QueuedJob { progress: RecordProgress::Acquired { .. }, .. }) => {
                // A job with a result is done before its record is accepted.
                self.binding_outcome(id).is_none_or(|outcome| outcome.kind != OutcomeKind::Done)
            }
            Whereabouts::InQueue(QueuedJob { progress: RecordProgress::Archiving { .. }, .. }) => false,
            Whereabouts::OnItsWay | Whereabouts::InQueue(_) => self.binding_outcome(id).is_none(),
            Whereabouts::Finished | Whereabouts::Nonexistent => false,
        }
    }

    /// Returns the sources that the index does not cover, if there is an index.
    pub(super) fn unread(&self) -> Option<&UnreadSources> {
        self.state.index.as_ref().map(|index| &index.unread)
    }

    /// Fails if the index may lack jobs.
    pub(super) fn check_index_is_complete(&self) -> Result<()> {
        self.unread().map_or(Ok(()), UnreadSources::check_none)
    }

    /// Returns whether the success of a job must be stored only because it would otherwise be unknown. That is no reason to fail
    /// the job if the store has failed.
    pub(super) fn needs_proof_of_success(&self, id: JobId) -> bool {
        let has_known_id = id.scheduled_id().is_none() || self.state.index.is_some();
        let is_writable =
            || self.tracker.context.store.partition().and_then(|log| log.log()?.check_not_failed()).is_ok();
        has_known_id && !self.is_remembered(id) && is_writable()
    }

    /// Returns whether a finished job without an outcome is known to have succeeded.
    fn is_remembered(&self, id: JobId) -> bool {
        matches!(self.state.record.remembers(id, self.now(), self.unread()), Ok(true))
            && matches!(
                may_be_lost_with_log_end(id, self.tracker.name(), &self.tracker.context.topics.restores),
                Ok(false)
            )
    }

    /// Returns the status of a job, and whether the job has ended with nothing left to store.
    pub(super) fn status(&mut self, id: JobId) -> Result<(JobStatus, bool)> {
        self.start_expiring_outcomes();
        let is_reused = self.is_position_reused(id)?;
        // Decide once whether the outcome is durable. If it is, the job is withdrawn before it is reported as ended.
        let binding = self.binding_outcome(id);
        self.enforce_outcome(id)?;
        let whereabouts = if is_reused { Whereabouts::Nonexistent } else { self.whereabouts(id)? };
        self.apply_events(); // after the lookup, so that they include the end of a job that it found finished
        let outcome = self.state.outcomes.get(&id).copied();
        let is_redriven =
            id.scheduled_id().is_none() || outcome.is_some_and(|outcome| outcome.kind == OutcomeKind::Dead);
        // An unreadable slot does not matter to a job with an outcome, and `unread` reports it for any other.
        let is_absent = |scheduled| matches!(self.tracker.context.schedule.may_have_stored(scheduled), Ok(false));
        let facts = JobFacts {
            id,
            now: self.now(),
            queue: self.state.record,
            retention: outcome.map_or(Timestamp::MAX, |_| self.tracker.limits().outcome_retention_ms),
            queue_name: self.tracker.name(),
            restores: &self.tracker.context.topics.restores,
            lost: &self.tracker.context.lost,
            place: match whereabouts {
                Whereabouts::OnItsWay if is_redriven => Place::Queue(RecordProgress::Waiting),
                Whereabouts::OnItsWay => Place::Schedule,
                Whereabouts::InQueue(job) => Place::Queue(job.progress),
                Whereabouts::Finished if outcome.is_none() && id.scheduled_id().is_some_and(is_absent) => {
                    Place::Nowhere
                }
                Whereabouts::Finished => Place::Queue(RecordProgress::Finished),
                Whereabouts::Nonexistent => Place::Nowhere,
            },
            unread: self.unread(),
            outcome,
            binding: binding.map(|outcome| outcome.kind),
            is_being_replaced: self.state.keys.is_being_replaced(id),
            report: self.state.progress.get(&id),
        };
        let (store, queue) = (&self.tracker.context.store, self.tracker.topic_id());
        Ok(match facts.status()? {
            Answer::Unsettled(status) => (status, false),
            Answer::Settled(status) => (status, true),
            Answer::Stored(entry) => (store.read_outcome(queue, id, entry, |outcome| outcome.to_status())?, true),
        })
    }
}

//! Finding out what the logs and the delivery state have of a job.

use super::relocation::location_in;
use super::{JobsContext, Locked, Tracker};
use crate::client_types::RecordMetadata;
use crate::error::{Error, Result};
use crate::jobs::headers::{Job, JobKey};
use crate::jobs::id::JobId;
use crate::jobs::lost::QueueHistory;
use crate::jobs::state::Answer;
use crate::jobs::status::JobStatus;
use crate::jobs::store::read_status;
use crate::jobs::view::{is_gap, read_job};
use crate::schedule::ScheduledId;
use crate::share::{JobLocation, Priority, RecordProgress, SharePartition};
use crate::sync::Arc;
use crate::topic::{Availability, Partition, Topic, none_if_unknown};
use crate::types::Offset;
use crate::wait::Waiter;

/// A partition of the queue, with its delivery state unless the group has not started to consume it.
type Logs = (Arc<Partition>, Option<Arc<SharePartition>>);

impl Tracker {
    /// Returns the status of a job.
    pub(crate) fn status(&self, id: JobId) -> Result<JobStatus> {
        let (status, is_settled) = self.find_status(id)?;
        if !is_settled && matches!(status, JobStatus::Done { .. }) {
            self.context.store.sync()?;
        }
        Ok(status)
    }

    /// Returns the status of a job if it has ended, and nothing about its end remains to be stored.
    pub(in crate::jobs) fn final_status(&self, id: JobId) -> Result<Option<JobStatus>> {
        self.find_status(id).map(|(status, is_settled)| is_settled.then_some(status))
    }

    fn find_status(&self, id: JobId) -> Result<(JobStatus, bool)> {
        self.prepare_lookup(id)?;
        let (retention, mut locked) = (self.limits().outcome_retention_ms, self.lock());
        locked.set_retention(retention);
        locked.start_expiry();
        locked.retry_withdrawals(Some(id))?;
        let found = locked.find(id)?;
        locked.settle();
        let may_be_lost = found.as_ref().map_or(Ok(true), |_| locked.history().may_have_lost(id));
        Ok(match locked.status(id, found.unwrap_or(RecordProgress::Finished), may_be_lost)? {
            Answer::Unsettled(status) => (status, false),
            Answer::Settled(status) => (status, true),
            Answer::Stored(offset) => {
                let status = read_status(self.context.store.partition()?, self.topic_id(), id, offset)?;
                // A late success can override a cancellation before its result is durable.
                let is_settled = locked.is_decided(id) || !matches!(status, JobStatus::Done { result: Some(_) });
                (status, is_settled)
            }
        })
    }

    /// Returns whether a job is scheduled, waiting, running or retrying. It wakes no task.
    #[cfg(feature = "cron")]
    pub(in crate::jobs) fn is_unfinished(&self, id: JobId) -> Result<bool> {
        let locked = self.lock_as_is();
        Ok(locked.may_run(id, &locked.progress_of(id)?))
    }

    /// Checks that `id` belongs to this queue, and builds the index if the job can only be found through it.
    pub(super) fn prepare_lookup(&self, id: JobId) -> Result<()> {
        self.topic()?;
        id.check_queue(self.name(), self.topic_id())?;
        self.ensure_index_if(id.scheduled_id().is_some())
    }

    /// Returns the id of a job that a producer has sent to one of the queue's topics.
    pub(crate) fn id_of_sent(&self, sent: &RecordMetadata) -> Result<JobId> {
        if !self.owns_topic(sent.partition.topic()) || sent.offset < 0 {
            let (partition, name) = (&sent.partition, self.name());
            return Err(Error::illegal_argument(format!(
                "the record at offset {} of {partition} is not a job of queue {name}",
                sent.offset
            )));
        }
        Ok(JobId::at(self.tag(), location_in(&sent.partition, sent.offset), sent.timestamp))
    }

    /// Returns the id of a job that was scheduled for this queue, and starts to keep track of such jobs.
    pub(crate) fn id_of_scheduled(&self, scheduled: ScheduledId) -> Result<JobId> {
        let id = self.id_of_entry(scheduled);
        let is_valid = id.scheduled_id() == Some(scheduled) && scheduled.offset_with_generation() < Offset::MAX;
        if !is_valid || self.context.schedule.target_of(scheduled)?.is_some_and(|topic| !self.owns_topic(&topic)) {
            let name = self.name();
            return Err(Error::illegal_argument(format!("record {scheduled} was not scheduled for queue {name}")));
        }
        self.ensure_index_if(true).map(|()| id)
    }

    /// Returns the id of the job in an entry of the schedule, without checking that the entry is for this queue.
    pub(crate) fn id_of_entry(&self, scheduled: ScheduledId) -> JobId {
        JobId::scheduled(self.tag(), scheduled)
    }

    pub(super) fn owns_topic(&self, topic: &str) -> bool {
        Priority::split_topic(topic).0 == &**self.name()
    }

    /// Registers `waiter` to be woken when the job may have ended. The caller must check its status afterwards.
    pub(in crate::jobs) fn add_waiter(&self, id: JobId, waiter: &Arc<Waiter>) {
        let mut locked = self.lock();
        locked.backlog().waiters.entry(id).or_default().push(Arc::clone(waiter));
        if let Some(location) = locked.location_of(id)
            && !matches!(locked.find(id), Ok(None | Some(RecordProgress::Finished)))
        {
            let _ = locked.watch_if_unfinished(id, location); // the status has the error too
        }
    }

    pub(in crate::jobs) fn remove_waiter(&self, id: JobId, waiter: &Arc<Waiter>) {
        let waiters = &mut self.state.lock().1.waiters;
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
        topic.map_or(Ok(None), |topic| none_if_unknown(topic.partition(location.partition).cloned()))
    }

    /// Returns the topic of a priority level, or `None` if it was never created or has been deleted.
    fn find_topic_of(&self, priority: Priority) -> Result<Option<Arc<Topic>>> {
        let name = priority.topic_of(self.name());
        match self.context.topics.find(&name)? {
            None => self.context.shares.check_topic_not_missing(self.name(), &name).map(|()| None),
            found => Ok(found),
        }
    }

    /// Returns the [partitions](crate::jobs::QueueView::partitions) of which anything can be read. Sets `unread` to
    /// the error of the first topic or partition that is not loaded.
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
                    Availability::Unavailable(error) if error.is_unknown_topic() => continue, // deleted meanwhile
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

    /// Returns `None` if the partition of `location` does not exist.
    pub(super) fn logs_at(&self, location: JobLocation) -> Result<Option<Logs>> {
        let with_share = |log: Arc<Partition>| self.share_of(&log).map(|share| (log, share));
        self.partition_at(location)?.map(with_share).transpose()
    }

    pub(super) fn share_of(&self, partition: &Partition) -> Result<Option<Arc<SharePartition>>> {
        self.context.shares.share_partition(self.name(), partition)
    }

    /// Returns the state of the record at `location`. One that does not exist counts as finished.
    pub(super) fn progress_at(&self, location: JobLocation) -> Result<RecordProgress> {
        let Some((partition, share)) = self.logs_at(location)? else { return Ok(RecordProgress::Finished) };
        let progress = match share {
            _ if partition.log_end()? <= location.offset => RecordProgress::Finished,
            Some(share) => share.progress_of(location.offset)?,
            None if location.offset < partition.log_start()? => RecordProgress::Finished,
            None => RecordProgress::Waiting,
        };
        if progress == RecordProgress::Finished {
            partition.availability().loaded()?;
        }
        Ok(progress)
    }
}

impl Locked<'_> {
    /// Returns the state of a job's record, and trusts that the record at its location is that job. A scheduled job is waiting.
    pub(super) fn progress_of(&self, id: JobId) -> Result<RecordProgress> {
        let elsewhere = || if self.is_scheduled(id) { RecordProgress::Waiting } else { RecordProgress::Finished };
        self.location_of(id).map_or_else(|| Ok(elsewhere()), |location| self.tracker.progress_at(location))
    }

    /// Returns the job at `location`, or `None` if its record is deleted, corrupt or not visible yet.
    pub(super) fn job_at(&self, location: JobLocation) -> Result<Option<Job>> {
        if let Some((_, job)) = self.watched(location, location.offset).find(|(_, job)| job.key.is_some()) {
            return Ok(Some(job));
        }
        let Some(partition) = self.tracker.partition_at(location)? else { return Ok(None) };
        read_job(self.tracker.topic_id(), &partition, location)
    }

    /// Returns the key of an unfinished job. That of a scheduled one can be read only where it was first stored.
    pub(super) fn key_of(&self, id: JobId) -> Result<Option<JobKey>> {
        let (schedule, queue) = (&self.tracker.context.schedule, self.tracker.topic_id());
        Ok(match (self.location_of(id), id.scheduled_id()) {
            (Some(location), _) => self.job_at(location)?.and_then(|job| job.key),
            (None, id) => {
                id.and_then(|id| schedule.read_unmoved(id, |entry| JobKey::find(queue, entry.headers)).ok()??)
            }
        })
    }

    /// Returns the state of a job, or `None` if the position in its id has no job, an aborted one, or another one as after a power cut.
    pub(super) fn find(&self, id: JobId) -> Result<Option<RecordProgress>> {
        let Some(location) = id.first_location().filter(|_| !self.is_indexed(id)) else {
            // An unreadable slot does not matter to a job with an outcome, and the machine reports it for any other.
            let is_absent = |id| matches!(self.tracker.context.schedule.may_have_stored(id), Ok(false));
            return (self.is_indexed(id) || !id.scheduled_id().is_some_and(is_absent))
                .then(|| self.progress_of(id))
                .transpose();
        };
        let (Some(partition), offset) = (self.tracker.partition_at(location)?, location.offset) else {
            return Ok(None);
        };
        if partition.log_end()? <= offset {
            return partition.availability().loaded().map(|_| None);
        }
        let found = self.job_at(location)?;
        self.history().confirm(id, &partition, found, self.tracker.limits().skips_aborted_jobs, &|| {
            // After a reset, the offsets of the finished jobs that were removed count as waiting until workers pass them.
            let is_removed = found.is_none() && is_gap(&partition, offset);
            self.progress_of(id).map(|progress| if is_removed { RecordProgress::Finished } else { progress })
        })
    }

    pub(super) fn history(&self) -> QueueHistory<'_> {
        let JobsContext { lost, topics, .. } = &*self.tracker.context;
        QueueHistory { queue: self.tracker.name(), state: self, lost, restores: &topics.restores }
    }

    /// Returns the log that stores a job, and the offset after it. The job is durable once that offset is.
    pub(super) fn record_end(&self, id: JobId) -> Result<Option<(Arc<Partition>, Offset)>> {
        Ok(match (self.location_of(id), id.scheduled_id()) {
            (Some(location), _) => self.tracker.partition_at(location)?.zip(Some(location.offset + 1)),
            (None, Some(id)) => self.tracker.context.schedule.first_slot_of(id)?.zip(Some(id.offset() + 1)),
            (None, None) => None,
        })
    }
}

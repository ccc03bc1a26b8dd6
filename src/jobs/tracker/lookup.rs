//! Finding a job by its id, and determining its status.

use super::{Locked, Tracker, WatchedJob, is_missing};
use crate::client::RecordMetadata;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::headers::JobKey;
use crate::jobs::id::JobId;
use crate::jobs::status::JobStatus;
use crate::jobs::store::OutcomeEntry;
use crate::jobs::store::record::OutcomeKind;
use crate::record::Record;
use crate::schedule::ScheduledId;
use crate::share::{JobLocation, Priority, RecordProgress, SharePartition};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;
use crate::wait::Waiter;

/// Where a job is, regardless of its outcome.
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
        let is_valid = id.scheduled_id() == Some(scheduled) && scheduled.offset() < Offset::MAX;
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
            Priority::Normal => Ok(self.topic()?),
            priority => self.context.topics.get(&priority.topic_of(self.name())),
        };
        match topic.and_then(|topic| topic.partition(location.partition).cloned()) {
            Err(error) if is_missing(&error) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns the partitions of all priority levels, highest first, each with the location of its offset 0.
    pub(in crate::jobs) fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        self.topic()?;
        let mut found = Vec::new();
        for priority in Priority::ALL {
            let topic = match self.context.topics.get(&priority.topic_of(self.name())) {
                Err(error) if is_missing(&error) => continue,
                topic => topic?,
            };
            let locate =
                |partition: &Partition| JobLocation { priority, partition: partition.name().partition(), offset: 0 };
            found.extend(topic.partitions().iter().map(|partition| (locate(partition), Arc::clone(partition))));
        }
        Ok(found)
    }

    /// Reads the id and the key of the record at `location`. Returns `None` if it is deleted, corrupt or not visible yet.
    pub(super) fn read_job(&self, partition: &Partition, location: JobLocation) -> Result<Option<WatchedJob>> {
        let fetched = partition.fetch(location.offset, &FetchOptions::new().max_bytes(1));
        let records = match fetched.and_then(|fetched| fetched.decode(true)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. } | ErrorKind::CorruptRecord { .. }) =>
            {
                return Ok(None);
            }
            records => records?,
        };
        let record = records.iter().next().filter(|record| record.offset() == location.offset);
        Ok(record.map(|record| self.identify(location, &record)))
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
        let Some(location) = location else { return Ok(Whereabouts::Finished) };
        let Some(partition) = self.tracker.partition_at(location)? else { return Ok(Whereabouts::Nonexistent) };
        if partition.log_end()? <= location.offset {
            return Ok(Whereabouts::Nonexistent);
        }
        let share = self.tracker.context.shares.share_partition(self.tracker.name(), &partition)?;
        let progress = match &share {
            Some(share) => share.progress_of(location.offset)?,
            None if location.offset < partition.log_start()? => RecordProgress::Finished,
            None => RecordProgress::Waiting,
        };
        Ok(match progress {
            RecordProgress::Finished => Whereabouts::Finished,
            progress => Whereabouts::InQueue(QueuedJob { location, partition, share, progress }),
        })
    }

    /// Returns whether another job is stored where `id` says, as after a power cut that lost the job `id`.
    pub(super) fn is_position_reused(&self, id: JobId) -> Result<bool> {
        let Some(location) = id.first_location() else { return Ok(false) };
        let Some(partition) = self.tracker.partition_at(location)? else { return Ok(false) };
        Ok(self.tracker.read_job(&partition, location)?.is_some_and(|stored| stored.id != id))
    }

    /// Returns the outcome of a job if it is durable, and forbids further deliveries.
    pub(super) fn binding_outcome(&self, id: JobId) -> Option<OutcomeEntry> {
        let outcome = self.state.outcomes.get(&id).copied();
        outcome.filter(|outcome| outcome.kind.is_final() && self.tracker.context.store.is_durable(*outcome))
    }

    /// Returns whether a job is scheduled, waiting, running or retrying, and therefore holds its key.
    pub(super) fn is_unfinished(&self, id: JobId) -> Result<bool> {
        Ok(match self.whereabouts(id)? {
            Whereabouts::InQueue(QueuedJob { progress: RecordProgress::Acquired { .. }, .. }) => true,
            Whereabouts::InQueue(QueuedJob { progress: RecordProgress::Archiving { .. }, .. }) => false,
            Whereabouts::OnItsWay | Whereabouts::InQueue(_) => self.binding_outcome(id).is_none(),
            Whereabouts::Finished | Whereabouts::Nonexistent => false,
        })
    }

    /// Returns whether a finished job without an outcome is known to have succeeded.
    pub(super) fn is_remembered(&self, id: JobId) -> bool {
        let record = &self.state.record;
        let is_tracked = || record.indexed_since.is_some_and(|since| (since..=self.now()).contains(&id.timestamp()));
        record.remembered_since <= id.timestamp() && (id.scheduled_id().is_none() || is_tracked())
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
        let kind = binding.map(|outcome| outcome.kind);
        let progress = match whereabouts {
            Whereabouts::InQueue(job) => job.progress,
            Whereabouts::OnItsWay => RecordProgress::Waiting,
            Whereabouts::Finished | Whereabouts::Nonexistent => {
                let is_done = matches!(whereabouts, Whereabouts::Finished) && self.is_remembered(id);
                let status = match self.state.outcomes.get(&id) {
                    Some(outcome) => self.status_from_outcome(id, *outcome)?,
                    None if is_done => JobStatus::Done { result: None },
                    None => JobStatus::Unknown,
                };
                return Ok((status, true));
            }
        };
        let is_scheduled = self.state.index.as_ref().is_some_and(|index| index.location_of(id) == Some(None))
            && id.scheduled_id().is_some()
            && !self.state.outcomes.get(&id).is_some_and(|outcome| outcome.kind == OutcomeKind::Dead);
        let is_running = matches!(progress, RecordProgress::Acquired { .. }) && kind != Some(OutcomeKind::Done);
        if let Some(outcome) = binding.and(self.state.outcomes.get(&id)).filter(|_| !is_running) {
            return Ok((self.status_from_outcome(id, *outcome)?, true));
        }
        let status = match progress {
            RecordProgress::Acquired { delivery_id, attempt, since } => {
                let progress = self.state.progress.get(&id).filter(|(setter, _)| *setter == delivery_id);
                JobStatus::Running {
                    attempt,
                    started_at: since,
                    progress: progress.map(|(_, text)| text.clone()),
                    is_cancel_requested: kind == Some(OutcomeKind::Cancelled),
                }
            }
            RecordProgress::Archiving { attempts, reason } => {
                JobStatus::Dead { attempts, last_failure: reason.unwrap_or_default() }
            }
            _ if self.state.keys.is_being_replaced(id) => JobStatus::Cancelled,
            RecordProgress::Retrying { attempts, due_at, reason } => {
                JobStatus::Retrying { attempts, next_attempt_at: due_at, last_failure: reason }
            }
            _ if is_scheduled => JobStatus::Scheduled { due_at: id.timestamp() },
            _ => JobStatus::Waiting,
        };
        Ok((status, false))
    }

    fn status_from_outcome(&self, id: JobId, entry: OutcomeEntry) -> Result<JobStatus> {
        match entry.kind {
            OutcomeKind::Cancelled | OutcomeKind::Replaced => Ok(JobStatus::Cancelled),
            _ => self
                .tracker
                .context
                .store
                .read_outcome(self.tracker.topic_id(), id, entry, |outcome| outcome.to_status()),
        }
    }
}

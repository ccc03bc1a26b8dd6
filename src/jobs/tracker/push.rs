//! Adding a job to a queue, directly or through the schedule.

use std::time::Duration;

use super::{Locked, Tracker, Wakeups, is_missing};
use crate::client::{ProducerRecord, partition_for_key};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::headers::{JobKey, KEY_HEADER, KeyMode};
use crate::jobs::id::JobId;
use crate::jobs::keys::{Holder, KeyHash, Replacement};
use crate::jobs::push_ack::{PendingPush, Pushed};
use crate::jobs::store::record::StoredKey;
use crate::record::{BatchBuilder, BatchStamp};
use crate::schedule::{ScheduleAck, check_record_fits_topic, encode_for_topic};
use crate::share::{JOB_HEADER_PREFIX, JobLocation, Priority};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, PendingWrite, Topic};
use crate::types::{Durability, Timestamp};

/// The maximum length of the key of a unique or replaceable job, in bytes.
const MAX_JOB_KEY_BYTES: usize = 1024;

/// A job to push. The topic of `record` is ignored.
#[derive(Debug)]
pub(crate) struct NewJob<'a> {
    pub(crate) record: ProducerRecord<'a>,
    pub(crate) priority: Priority,
    pub(crate) due_at: Option<Timestamp>,
    pub(crate) key: Option<(&'a [u8], KeyMode)>,
    /// The stamp of the request, if the job comes from another process.
    pub(crate) stamp: Option<BatchStamp>,
}

/// What a push finds for its key.
enum Claim {
    /// The job can be stored. It replaces this job, if any.
    Granted {
        replaces: Option<JobId>,
    },
    Duplicate(JobId, PendingWrite),
    /// The job that it would replace may have a higher sequence number. The push must start again with a new one.
    Overtaken,
}

impl Tracker {
    /// Stores a job, unless it is a duplicate. Nothing is changed if the job is invalid.
    pub(crate) fn push(self: &Arc<Self>, job: NewJob<'_>) -> Result<PendingPush> {
        let NewJob { record, priority, due_at, key, stamp } = job;
        let (queue, now) = (self.topic()?, self.context.clock.now());
        check_application_headers(record.get_headers())?;
        key.map_or(Ok(()), |(key, _)| check_key_len(key))?;
        if let Some(due_at @ ..0) = due_at {
            return Err(Error::illegal_argument(format!("cannot schedule a job for the negative timestamp {due_at}")));
        }
        check_record_fits_topic(queue.config(), &record, now)?;
        if key.is_some() || due_at.is_some() {
            self.ensure_index_if(true)?;
        }
        let topic = self.topic_for(priority)?;
        loop {
            if let Some(pending) = self.try_push(&topic, &record, due_at, key, now, stamp)? {
                return Ok(pending);
            }
        }
    }

    /// Returns the job that a repeated request has already stored, if it has.
    pub(crate) fn find_stamped(
        self: &Arc<Self>,
        stamp: BatchStamp,
        due_at: Option<Timestamp>,
    ) -> Result<Option<PendingPush>> {
        // Recovery may not have completed a replacement yet, so the acknowledgement checks for one.
        let pushed = |id, write| Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, true));
        if let Some(due_at) = due_at {
            let found = self.context.schedule.find_stamped(stamp, due_at)?;
            return Ok(found.and_then(|(scheduled, write)| pushed(JobId::scheduled(self.tag(), scheduled), write)));
        }
        for (location, partition) in self.partitions()? {
            if let Some(batch) = partition.find_stamped(stamp)? {
                let id =
                    JobId::at(self.tag(), JobLocation { offset: batch.base_offset(), ..location }, batch.timestamp);
                return Ok(pushed(id, PendingWrite::new(partition, batch.end_offset())));
            }
        }
        Ok(None)
    }

    /// Stores a valid job. Returns `None` if its claim was [overtaken](Claim::Overtaken).
    fn try_push(
        self: &Arc<Self>,
        topic: &Topic,
        record: &ProducerRecord<'_>,
        due_at: Option<Timestamp>,
        key: Option<(&[u8], KeyMode)>,
        now: Timestamp,
        stamp: Option<BatchStamp>,
    ) -> Result<Option<PendingPush>> {
        let sequence = key.map_or(0, |_| self.next_key_sequence(now));
        let header = key.map(|(key, mode)| JobKey::encode(self.tag(), key, mode, sequence));
        let key = key.map(|(key, mode)| JobKey { hash: KeyHash::new(self.topic_id(), key), mode, sequence });
        let mut record = ProducerRecord { topic: topic.name(), ..record.clone() };
        record.headers.splice(..0, header.as_deref().map(|header| (KEY_HEADER, Some(header))));

        let size = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers()) as u64;
        let attempt = || match due_at {
            Some(due_at) => self.push_scheduled(&record, due_at, key, stamp),
            None => self.push_now(topic, &record, now, key, stamp),
        };
        match self.make_space(size).and_then(|()| attempt()) {
            Err(error) if *error.kind() == ErrorKind::StorageFull => {
                self.context.shares.reclaim_disk_space();
                attempt()
            }
            // A duplicate needs no space.
            Err(error) if matches!(error.kind(), ErrorKind::StoreFull { .. }) => {
                match key.map(|key| self.lock().claim(key)) {
                    Some(Ok(Claim::Duplicate(id, write))) => Ok(Some(self.duplicate(id, write))),
                    _ => Err(error),
                }
            }
            result => result,
        }
    }

    fn push_now(
        self: &Arc<Self>,
        topic: &Topic,
        record: &ProducerRecord<'_>,
        now: Timestamp,
        key: Option<JobKey>,
        stamp: Option<BatchStamp>,
    ) -> Result<Option<PendingPush>> {
        let mut wakeups = Wakeups::default(); // dropped after the lock
        let Some(key) = key else {
            let (id, write) = self.append_job(topic, record, now, stamp, &mut wakeups)?;
            return Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, false)));
        };
        let mut locked = self.lock();
        let replaces = match locked.claim(key)? {
            Claim::Duplicate(id, write) => return Ok(Some(self.duplicate(id, write))),
            Claim::Overtaken => return Ok(None),
            Claim::Granted { replaces } => replaces,
        };
        let (id, write) = self.append_job(topic, record, now, stamp, &mut wakeups)?;
        locked.assign_key(key.hash, id, replaces);
        Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, replaces.is_some())))
    }

    fn push_scheduled(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        due_at: Timestamp,
        key: Option<JobKey>,
        stamp: Option<BatchStamp>,
    ) -> Result<Option<PendingPush>> {
        let schedule = &self.context.schedule;
        let mut entry = schedule.prepare(record, None, due_at, stamp)?;
        loop {
            let slot = schedule.choose_slot(due_at)?;
            let mut locked = self.lock();
            let replaces = match key.map(|key| locked.claim(key)).transpose()? {
                Some(Claim::Duplicate(id, write)) => return Ok(Some(self.duplicate(id, write))),
                Some(Claim::Overtaken) => return Ok(None),
                Some(Claim::Granted { replaces }) => replaces,
                None => None,
            };
            locked.wakeups.wake_partition(slot.partition());
            let Some((scheduled, write)) = schedule.try_append(&mut entry, &slot)? else { continue };
            let id = locked.register_scheduled(scheduled);
            if let Some(key) = key {
                locked.assign_key(key.hash, id, replaces);
            }
            return Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, replaces.is_some())));
        }
    }

    /// Schedules a record that a producer has addressed to one of the queue's topics.
    pub(in crate::jobs) fn schedule_record(
        &self,
        record: &ProducerRecord<'_>,
        partition: Option<i32>,
        due_at: Timestamp,
        stamp: Option<BatchStamp>,
    ) -> Result<ScheduleAck> {
        let schedule = &self.context.schedule;
        let mut entry = schedule.prepare(record, partition, due_at, stamp)?;
        loop {
            let slot = schedule.choose_slot(due_at)?;
            let mut locked = self.lock();
            locked.wakeups.wake_partition(slot.partition());
            if let Some((scheduled, write)) = schedule.try_append(&mut entry, &slot)? {
                locked.register_scheduled(scheduled);
                return Ok(ScheduleAck::new(scheduled, write));
            }
        }
    }

    fn duplicate(self: &Arc<Self>, id: JobId, write: PendingWrite) -> PendingPush {
        PendingPush::new(self, Pushed { id, is_duplicate: true }, write, false)
    }

    /// Appends a job to one of the queue's topics. It neither syncs nor wakes a task.
    pub(in crate::jobs) fn append_job(
        &self,
        topic: &Topic,
        record: &ProducerRecord<'_>,
        timestamp: Timestamp,
        stamp: Option<BatchStamp>,
        wakeups: &mut Wakeups,
    ) -> Result<(JobId, PendingWrite)> {
        let count = topic.partition_count();
        let in_turn = || (self.next_partition.fetch_add(1, Ordering::Relaxed) % topic.partitions().len().max(1)) as i32;
        let number = record.key.map_or_else(in_turn, |key| partition_for_key(key, count));
        let partition: &Arc<Partition> = topic.partition(number)?;
        let mut builder = BatchBuilder::new();
        builder.set_stamp(stamp);
        let batch = encode_for_topic(&mut builder, topic.config(), record, timestamp)?;
        wakeups.wake_partition(partition);
        let appended = partition.append(batch, Durability::Os, false)?;
        let priority = Priority::split_topic(topic.name()).1;
        let location = JobLocation { priority, partition: number, offset: appended.base_offset };
        let id = JobId::at(self.tag(), location, appended.log_append_time.unwrap_or(timestamp));
        Ok((id, PendingWrite::new(Arc::clone(partition), appended.end_offset)))
    }

    /// Frees space if the disk or the store is full, and checks that `size` more bytes fit. It can wake tasks.
    pub(in crate::jobs) fn make_space(&self, size: u64) -> Result<()> {
        let topics = &self.context.topics;
        if topics.disk_space_reserve().is_disk_full() || !topics.disk_usage().has_space(size) {
            self.context.shares.reclaim_disk_space();
        }
        self.context.schedule.reserve_disk_space(size)
    }

    /// Returns the topic of a priority level. It is created, or updated, with the settings of the queue's own topic.
    pub(in crate::jobs) fn topic_for(&self, priority: Priority) -> Result<Arc<Topic>> {
        let queue = self.topic()?;
        if priority == Priority::Normal {
            return Ok(queue);
        }
        let (topics, name) = (&self.context.topics, priority.topic_of(self.name()));
        let topic = match topics.get(&name) {
            Err(error) if is_missing(&error) => match topics.create(&name, 1, queue.config().clone()) {
                Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => topics.get(&name)?,
                created => created?,
            },
            Ok(topic) if topic.config() != queue.config() => topics.alter(&name, queue.config().clone())?,
            topic => topic?,
        };
        self.context.shares.start_consuming(self.name(), &topic).map(|()| topic)
    }

    /// Returns a number above all earlier ones, even if the clock was set back.
    fn next_key_sequence(&self, now: Timestamp) -> i64 {
        self.last_key_sequence.fetch_max(now.saturating_mul(1000), Ordering::Relaxed);
        self.last_key_sequence.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }
}

fn check_application_headers<'a>(mut headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>) -> Result<()> {
    match headers.find(|(name, _)| name.starts_with(JOB_HEADER_PREFIX)) {
        None => Ok(()),
        Some((name, _)) => Err(Error::illegal_argument(format!(
            "a header of a job cannot be called {name:?}: the prefix {JOB_HEADER_PREFIX} is reserved"
        ))),
    }
}

fn check_key_len(key: &[u8]) -> Result<()> {
    if (1..=MAX_JOB_KEY_BYTES).contains(&key.len()) {
        return Ok(());
    }
    Err(Error::illegal_argument(format!(
        "the key of a unique or replaceable job has {} bytes, but must have 1 to {MAX_JOB_KEY_BYTES}",
        key.len()
    )))
}

impl Locked<'_> {
    /// Returns the job that holds a key: an unfinished one, or one within its window.
    pub(super) fn current_holder(&mut self, hash: KeyHash) -> Result<Option<Holder>> {
        let holder = self.state.keys.holder(hash);
        let is_unfinished = holder.map(|holder| self.may_still_run(holder.id)).transpose()?;
        // A job that has just succeeded holds its window only once its event is applied.
        if is_unfinished == Some(false) {
            self.apply_events();
        }
        let is_held =
            |holder: &Holder| is_unfinished == Some(true) || holder.held_until.is_some_and(|until| self.now() < until);
        if let Some(holder) = self.state.keys.holder(hash).filter(is_held) {
            return Ok(Some(holder));
        }
        let running = self.state.keys.predecessors_of(hash).find(|id| !self.state.keys.is_being_replaced(*id));
        Ok(running.map(|id| Holder { id, held_until: None }))
    }

    /// Returns whether a job is unfinished. If not, no worker can acquire it any more.
    ///
    /// A cancellation becomes durable without the tracker's lock, while a worker may be about to acquire the job. So the
    /// withdrawal follows the first check, and the second one finds out whether the worker was faster.
    fn may_still_run(&mut self, id: JobId) -> Result<bool> {
        if self.is_unfinished(id)? {
            return Ok(true);
        }
        self.enforce_outcome(id)?;
        self.is_unfinished(id)
    }

    /// Decides whether a job with this key can be stored. If so, the caller must keep the lock until it has assigned the key.
    fn claim(&mut self, key: JobKey) -> Result<Claim> {
        // A job that is cancelled or done can still be acquired, but is no original. Its turn keeps the new job waiting.
        let holder = self.current_holder(key.hash)?;
        let has_ended = |id| self.state.outcomes.get(&id).is_some_and(|outcome| outcome.kind.is_final());
        let holder = holder
            .filter(|holder| key.mode == KeyMode::Replace || holder.held_until.is_some() || !has_ended(holder.id));
        match (holder, key.mode) {
            (Some(Holder { id, held_until: Some(_) }), KeyMode::Unique { .. }) => {
                Ok(Claim::Duplicate(id, self.tracker.context.store.pending_write()?))
            }
            (Some(Holder { id, .. }), KeyMode::Unique { .. }) => {
                let write = match self.record_end(id)? {
                    Some((partition, end)) => PendingWrite::new(partition, end),
                    None => self.tracker.context.store.pending_write()?,
                };
                Ok(Claim::Duplicate(id, write))
            }
            (Some(_), KeyMode::Replace) if key.sequence < self.state.last_assigned_sequence => Ok(Claim::Overtaken),
            _ => {
                self.check_index_is_complete()?;
                self.check_key_limit(key.hash)?;
                self.state.last_assigned_sequence = self.state.last_assigned_sequence.max(key.sequence);
                Ok(Claim::Granted {
                    replaces: holder.filter(|holder| holder.held_until.is_none()).map(|holder| holder.id),
                })
            }
        }
    }

    fn check_key_limit(&mut self, hash: KeyHash) -> Result<()> {
        let limit = self.tracker.limits().max_unique_keys;
        if self.state.keys.len() < limit || self.state.keys.holder(hash).is_some() {
            return Ok(());
        }
        self.apply_events();
        let _ = self.expire_windows();
        if self.state.keys.len() < limit {
            return Ok(());
        }
        Err(Error::illegal_state(format!(
            "cannot push a job with a new key: the jobs of queue {} hold {limit} keys; wait until jobs have finished and their windows have ended, or \
             raise queue.unique.max.keys",
            self.tracker.name()
        )))
    }

    /// Makes `id` the holder of a key, and starts to cancel the job that it replaces.
    pub(super) fn assign_key(&mut self, hash: KeyHash, id: JobId, replaces: Option<JobId>) {
        let previous = self.state.keys.insert(hash, Holder { id, held_until: None });
        if previous.is_some_and(|previous| previous.held_until.is_some()) {
            let _ = self.delete(&[StoredKey::Window(hash)]); // if it stays, it is loaded and expires again
        }
        if let Some(replaced) = replaces {
            self.state.keys.add_replacement(Replacement { replaced, successor: id, hash });
            self.tracker.schedule_maintenance(Duration::ZERO);
        }
    }
}

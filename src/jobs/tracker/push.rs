//! Adding a job to a queue, directly or through the schedule.
//!
//! The tracker's lock is held from the claim of a key, through the append, until the key is assigned. Two pushes therefore cannot both
//! get a key, and none is the duplicate of a job whose append fails. A scheduled job is indexed under the lock of its append too, so the
//! wheel cannot send it before the index knows it. A job without a key or a due time takes no lock here.

use super::{Locked, Tracker, Wakeups};
use crate::client_types::{ProducerRecord, partition_for_key};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::headers::{JobKey, KEY_HEADER, KeyHash, KeyMode, check_application_headers};
use crate::jobs::id::JobId;
use crate::jobs::push_ack::{PendingPush, Pushed};
use crate::jobs::state::Claim;
use crate::jobs::view::QueueView;
use crate::record::{BatchBuilder, BatchStamp};
use crate::schedule::{NewEntry, ScheduleAck, check_record_fits_topic, encode_for_topic};
use crate::share::{ATTEMPTS_HEADER, JobLocation, Priority, RecordProgress, parse_attempts};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, Patience, PendingWrite, Refusal, SpaceRequest, Topic, WriteKind};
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
    /// The kind that the calling thread writes. Another thread may store the job.
    pub(crate) kind: WriteKind,
}

impl NewJob<'_> {
    /// Returns whether the first header is a valid limit of attempts. That is the only job header that a push can bring.
    fn has_own_attempts(&self) -> bool {
        let first = self.record.get_headers().next();
        first.is_some_and(|(name, value)| name == ATTEMPTS_HEADER && value.and_then(parse_attempts).is_some())
    }

    /// Returns whether the job needs the index. Only in a queue with an index do workers look at job headers.
    pub(super) fn needs_index(&self) -> bool {
        self.key.is_some() || self.due_at.is_some() || self.has_own_attempts()
    }
}

/// The result of one attempt to store a job. It is `None` if the claim was [overtaken](Claim::Overtaken).
type Attempt = Result<Option<PendingPush>>;

impl Tracker {
    /// Stores a job, unless it is a duplicate. Nothing is changed if the job is invalid.
    pub(crate) fn push(self: &Arc<Self>, job: NewJob<'_>) -> Result<PendingPush> {
        let (needs_index, has_own_attempts) = (job.needs_index(), job.has_own_attempts());
        let NewJob { ref record, priority, due_at, key, .. } = job;
        let (queue, now) = (self.topic()?, self.context.clock.now());
        check_application_headers(record.get_headers().skip(has_own_attempts.into()))?;
        key.map_or(Ok(()), |(key, _)| check_key_len(key))?;
        if let Some(due_at @ ..0) = due_at {
            return Err(Error::illegal_argument(format!("cannot schedule a job for the negative timestamp {due_at}")));
        }
        check_record_fits_topic(queue.config(), record, now)?;
        if needs_index {
            self.ensure_index_if(true)?;
        }
        let topic = self.topic_for(priority)?;
        loop {
            if let Some(pending) = self.try_push(&topic, &job, now)? {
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
            return Ok(found.and_then(|(scheduled, write)| pushed(self.id_of_entry(scheduled), write)));
        }
        for (location, partition) in self.partitions()? {
            if let Some(batch) = partition.find_stamped(stamp)? {
                let id = JobId::at(self.tag(), location.with_offset(batch.base_offset()), batch.timestamp);
                return Ok(pushed(id, PendingWrite::new(partition, batch.end_offset())));
            }
        }
        Ok(None)
    }

    /// Stores a valid job.
    fn try_push(self: &Arc<Self>, topic: &Topic, job: &NewJob<'_>, now: Timestamp) -> Attempt {
        let NewJob { ref record, due_at, key, stamp, .. } = *job;
        let sequence = key.map_or(0, |_| self.last_key_sequence.fetch_add(1, Ordering::Relaxed) + 1);
        let header = key.map(|(key, mode)| JobKey::encode(self.tag(), key, mode, sequence));
        let key = key.map(|(key, mode)| JobKey { hash: KeyHash::new(self.topic_id(), key), mode, sequence });
        let mut record = ProducerRecord { topic: topic.name(), ..record.clone() };
        record.headers.splice(..0, header.as_deref().map(|header| (KEY_HEADER, Some(header))));

        let size = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers()) as u64;
        let attempt = || match due_at {
            Some(due_at) => self.push_scheduled(self.context.schedule.prepare(&record, None, due_at, stamp)?, key),
            None => self.push_now(topic, &record, now, key, stamp),
        };
        let target = if due_at.is_none() { topic.partitions() } else { &[] };
        let Err(refusal) = self.admit_jobs(SpaceRequest::new(job.kind, size).with_target(target)) else {
            return self.context.topics.retry_on_full_disk(attempt);
        };
        // A duplicate needs no space.
        let mut locked = self.lock();
        if let Some(Ok(claim @ Claim::Held { .. })) = key.map(|key| locked.claim_key(key)) {
            return self.refuse(&locked, &claim);
        }
        drop(locked);
        Err(refusal.report())
    }

    fn push_now(
        self: &Arc<Self>,
        topic: &Topic,
        record: &ProducerRecord<'_>,
        now: Timestamp,
        key: Option<JobKey>,
        stamp: Option<BatchStamp>,
    ) -> Attempt {
        let mut wakeups = Wakeups::default(); // dropped after the lock
        let Some(key) = key else {
            let (id, write) = self.append_job(topic, record, now, stamp, &mut wakeups)?;
            return Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, false)));
        };
        let mut locked = self.lock();
        let claim = locked.claim_key(key)?;
        let Claim::Granted { replaces } = claim else { return self.refuse(&locked, &claim) };
        let (id, write) = self.append_job(topic, record, now, stamp, &mut wakeups)?;
        locked.assign_key(id, key, replaces);
        Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, replaces.is_some())))
    }

    fn push_scheduled(self: &Arc<Self>, mut entry: NewEntry, key: Option<JobKey>) -> Attempt {
        let schedule = &self.context.schedule;
        loop {
            let slot = schedule.choose_slot(&entry)?;
            let mut locked = self.lock();
            let claim = key.map_or(Ok(Claim::Granted { replaces: None }), |key| locked.claim_key(key))?;
            let Claim::Granted { replaces } = claim else { return self.refuse(&locked, &claim) };
            locked.wakeups.wake_partition(&slot.partition);
            let Some((scheduled, write)) = schedule.try_append(&mut entry, &slot)? else { continue };
            let id = self.id_of_entry(scheduled);
            locked.on_moved(id, None);
            if let Some(key) = key {
                locked.assign_key(id, key, replaces);
            }
            return Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: false }, write, replaces.is_some())));
        }
    }

    /// Schedules a record that a producer has addressed to one of the queue's topics.
    pub(in crate::jobs) fn schedule_record(self: &Arc<Self>, entry: NewEntry) -> Result<ScheduleAck> {
        let ack = self.push_scheduled(entry, None)?.and_then(PendingPush::into_schedule_ack);
        ack.ok_or_else(|| Error::illegal_state("internal error: a record without a job key was not scheduled"))
    }

    /// Answers a push whose claim was not granted. A duplicate is acknowledged once what holds the key is durable.
    fn refuse(self: &Arc<Self>, locked: &Locked<'_>, claim: &Claim) -> Attempt {
        let Claim::Held { by: id, is_window } = *claim else { return Ok(None) };
        let write = match if is_window { None } else { locked.record_end(id)? } {
            Some((partition, end)) => PendingWrite::new(partition, end),
            None => self.context.store.pending_write()?,
        };
        Ok(Some(PendingPush::new(self, Pushed { id, is_duplicate: true }, write, false)))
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
        partition.request_prompt_sync();
        let priority = Priority::split_topic(topic.name()).1;
        let location = JobLocation { priority, partition: number, offset: appended.base_offset };
        let id = JobId::at(self.tag(), location, appended.log_append_time.unwrap_or(timestamp));
        Ok((id, PendingWrite::new(Arc::clone(partition), appended.end_offset)))
    }

    /// Frees space if the disk is full, and has the store admit new jobs. It can wake tasks.
    pub(in crate::jobs) fn admit_jobs(&self, request: SpaceRequest<'_>) -> std::result::Result<(), Refusal<'_>> {
        self.context.topics.make_room();
        self.context.topics.admit(request, Patience::Evict)
    }

    /// Returns the topic of a priority level. It is created, or updated, with the settings of the queue's own topic.
    pub(in crate::jobs) fn topic_for(&self, priority: Priority) -> Result<Arc<Topic>> {
        let queue = self.topic()?;
        if priority == Priority::Normal {
            return Ok(queue);
        }
        let (topics, name) = (&self.context.topics, priority.topic_of(self.name()));
        let topic = match topics.find(&name)? {
            None => match topics.create(&name, 1, queue.config().clone()) {
                Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => topics.get(&name)?,
                created => created?,
            },
            Some(topic) => topic,
        };
        let topic = topics.copy_settings(self.name(), topic)?;
        self.context.shares.start_consuming(self.name(), &topic).map(|()| topic)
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
    /// Returns the progress of a key's holder for a claim, and durably stores its death if it has just died.
    pub(super) fn prepare_claim(&mut self, hash: KeyHash) -> Result<RecordProgress> {
        let progress = self.holder(hash).map_or(Ok(RecordProgress::Finished), |id| self.progress_of(id));
        self.settle();
        let progress = progress?;
        if matches!(progress, RecordProgress::Archiving { .. }) {
            let death = self.death_of_holder(hash, &progress);
            self.commit(death)?;
            self.sync_store()?;
        }
        Ok(progress)
    }

    /// Decides whether a job with this key can be stored. If so, the caller must keep the lock until it has assigned the key.
    fn claim_key(&mut self, key: JobKey) -> Result<Claim> {
        let (progress, limit) = (self.prepare_claim(key.hash)?, self.tracker.limits().max_unique_keys);
        if !self.has_room_for_key(key.hash, limit) {
            self.release_ended_holders();
            let _ = self.delete_ended_windows();
        }
        if self.has_room_for_key(key.hash, limit) {
            return self.claim(key, &progress);
        }
        Err(Error::illegal_state(format!(
            "cannot push a job with a new key: the jobs of queue {} hold {limit} keys; wait until jobs have finished and their windows have ended, or \
             raise queue.unique.max.keys",
            self.tracker.name()
        )))
    }

    pub(super) fn assign_key(&mut self, id: JobId, key: JobKey, replaces: Option<JobId>) {
        let window = self.on_stored(id, key, replaces);
        let _ = self.delete_stored(window.as_slice()); // if it stays, it is loaded and expires again
    }
}

//! Starting retrying and scheduled jobs before their time.
//!
//! A scheduled job is first made durable in its queue, and then marked as sent in the schedule. After a crash or an error between these
//! steps, only its record keeps the wheel from sending it again. So the record is retained until the maintenance has written the mark.

use super::Tracker;
use super::maintenance::RETRY_DELAY;
use super::relocation::location_in;
use crate::cap::Cap;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::error::Result;
use crate::jobs::headers::ID_HEADER;
use crate::jobs::id::JobId;
use crate::jobs::view::QueueView;
use crate::schedule::{ScheduledId, StoredEntry};
use crate::share::{JobLocation, Priority, RetainedRecords};
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite, SpaceRequest, WriteKind};
use crate::types::Offset;

/// Scheduled jobs share their syncs until they reach one of these limits.
const JOBS_PER_SYNC: Cap<usize> = Cap::new(1000, 2);
const BYTES_PER_SYNC: usize = 4 << 20;

/// A scheduled job with the record that its queue gets.
struct EarlyJob {
    scheduled: ScheduledId,
    priority: Priority,
    record: OwnedRecord,
    size: usize,
}

fn sync_all(partitions: &[(JobLocation, Arc<Partition>)]) -> Result<()> {
    partitions.iter().try_for_each(|(_, log)| log.sync_to(log.log_end()?))
}

impl Tracker {
    /// Durably makes a retrying or scheduled job runnable. Any other job stays as it is.
    pub(crate) fn run_now(&self, id: JobId) -> Result<()> {
        self.prepare_lookup(id)?;
        let locked = self.lock();
        let (is_scheduled, location) = (locked.is_scheduled(id), locked.find(id)?.and(locked.location_of(id)));
        drop(locked);
        if is_scheduled {
            self.send_early(&[id])?;
        } else {
            let Some(location) = location else { return Ok(()) };
            if let Some((_, Some(share))) = self.logs_at(location)? {
                share.end_delays(location.offset..location.offset + 1)?;
            }
        }
        // After a failed sync, the job is no longer scheduled, but a power cut would undo that.
        self.lock().unlock_and_sync_records_of(&[id])
    }

    /// Durably makes all retries due, and returns the number of those that were not.
    pub(crate) fn run_retries_now(&self) -> Result<u64> {
        let end_delays =
            |partition: &Partition| self.share_of(partition)?.map_or(Ok(0), |share| share.end_delays(0..Offset::MAX));
        self.partitions()?.iter().map(|(_, partition)| end_delays(partition)).sum()
    }

    /// Durably moves the scheduled jobs into the queue, and returns the number of those that were not due.
    pub(crate) fn run_scheduled_now(&self) -> Result<u64> {
        let count = self.send_early(&self.scheduled_ids(None, usize::MAX)?)?;
        // This covers the jobs that a failed call has sent. None of them is in a partition that was never opened.
        sync_all(&self.opened_partitions(&mut None)?)?;
        Ok(count)
    }

    fn send_early(&self, ids: &[JobId]) -> Result<u64> {
        let (mut jobs, mut bytes, mut sent) = (Vec::new(), 0, Ok(0));
        self.read_scheduled(ids, &mut |entry| {
            let Ok(count) = sent else { return };
            let job = self.early_job(entry);
            bytes += job.size;
            jobs.push(job);
            if JOBS_PER_SYNC.get() <= jobs.len() || BYTES_PER_SYNC <= bytes {
                sent = self.send_as_space_allows(&std::mem::take(&mut jobs)).map(|more| count + more);
                bytes = 0;
            }
        })?;
        Ok(sent? + self.send_as_space_allows(&jobs)?)
    }

    /// Each job that is sent frees its entry, so smaller groups can get through a store that is nearly full.
    fn send_as_space_allows(&self, jobs: &[EarlyJob]) -> Result<u64> {
        let request = SpaceRequest::new(WriteKind::New, jobs.iter().map(|job| job.size as u64).sum());
        match if jobs.is_empty() { Ok(()) } else { self.admit_jobs(request) } {
            Ok(()) => self.send_together(jobs),
            Err(refusal) if jobs.len() == 1 => Err(refusal.report()),
            Err(_) => jobs.chunks(jobs.len().div_ceil(2)).map(|half| self.send_as_space_allows(half)).sum(),
        }
    }

    fn early_job(&self, StoredEntry { id, topic, key, value, headers, .. }: StoredEntry<'_>) -> EarlyJob {
        let mut record = OwnedRecord::from(&ProducerRecord { key, value, ..ProducerRecord::new(topic, "") });
        record.headers.push((ID_HEADER.to_owned(), Some(self.id_of_entry(id).to_string().into_bytes())));
        record.headers.extend(headers.map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec))));
        let header_bytes: usize =
            record.headers.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, Vec::len)).sum();
        let size = header_bytes + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        EarlyJob { scheduled: id, priority: Priority::split_topic(topic).1, record, size }
    }

    fn send_together(&self, jobs: &[EarlyJob]) -> Result<u64> {
        let mut retained = Vec::new();
        let appended = self.append_early(jobs, &mut retained);
        self.mark_as_sent(retained, appended).inspect_err(|_| self.schedule_maintenance(RETRY_DELAY))
    }

    /// Writes the marks that a crash or an error has prevented. The queue could otherwise not free its log until those jobs are due.
    pub(super) fn retry_marks(&self) -> Result<()> {
        let mut locked = self.lock();
        let retained = Vec::from_iter(locked.backlog().retained.iter().map(|(id, it)| (*id, Arc::clone(it))));
        let early = retained.into_iter().filter(|(id, _)| locked.may_mark_as_sent(*id));
        let mut retained = Vec::from_iter(early.filter_map(|(id, records)| Some((id.scheduled_id()?, records))));
        retained.retain(|(id, _)| !self.context.schedule.may_have_started_sending(*id));
        if retained.is_empty() || locked.check_index_is_complete().is_err() {
            return Ok(());
        }
        drop(locked);
        self.mark_as_sent(retained, sync_all(&self.partitions()?)).map(drop)
    }

    /// Durably marks jobs as sent if their records are `synced`, and returns their number. Those without a mark stay retained.
    fn mark_as_sent(&self, retained: Vec<(ScheduledId, Arc<RetainedRecords>)>, synced: Result<()>) -> Result<u64> {
        let schedule = &self.context.schedule;
        // Each job has its own result, or a failed slot would make every retry repeat the marks in the other slots.
        let append = |id| synced.clone().and_then(|()| schedule.append_cancellation(id, true));
        let writes = Vec::from_iter(retained.iter().map(|(id, _)| append(*id)));
        let wait = |write: Result<Option<PendingWrite>>| write?.map_or(Ok(false), |it| it.wait().map(|()| true));
        let marked = Vec::from_iter(writes.into_iter().rev().map(wait));
        let (count, mut locked) = (retained.len() as u64, self.lock());
        for ((scheduled, records), is_marked) in retained.into_iter().rev().zip(&marked) {
            let id = self.id_of_entry(scheduled);
            if matches!(is_marked, Ok(true)) {
                locked.backlog().retained.remove(&id);
                locked.on_marked_as_sent(id);
                schedule.on_entry_obsolete(scheduled);
            } else if schedule.may_have_started_sending(scheduled) {
                self.context.uncommitted_sends.lock().push(records); // the wheel may have asked already
            } else {
                locked.backlog().retained.insert(id, records);
            }
        }
        marked.into_iter().find_map(Result::err).map_or(synced, Err).map(|()| count)
    }

    /// Durably appends those `jobs` that the wheel has not started to send, and adds them to `retained`.
    fn append_early(&self, jobs: &[EarlyJob], retained: &mut Vec<(ScheduledId, Arc<RetainedRecords>)>) -> Result<()> {
        if jobs.is_empty() {
            return Ok(());
        }
        let topics = jobs.iter().map(|job| self.topic_for(job.priority)).collect::<Result<Vec<_>>>()?;
        // An entry that a power cut could still take would leave its id to another job.
        let ids = Vec::from_iter(jobs.iter().map(|job| self.id_of_entry(job.scheduled)));
        self.lock().unlock_and_sync_records_of(&ids)?;
        // The wheel sends a job again unless its record is durable, so it must wait for the sync.
        let (mut locked, mut partitions) = (self.lock(), Vec::<Arc<Partition>>::new());
        // The loss of a record makes only the jobs with earlier times unknown.
        let unsent = Vec::from_iter(ids.iter().copied().filter(|id| locked.is_scheduled(*id)));
        locked.forget_scheduled(&unsent);
        locked.commit([])?;
        locked.sync_store()?;
        let appended = jobs.iter().zip(ids).zip(&topics).try_for_each(|((job, id), topic)| {
            if !locked.may_send_early(id)? || self.context.schedule.may_have_started_sending(job.scheduled) {
                return Ok(());
            }
            let now = locked.wall_time();
            let (stored, write) = self.append_job(topic, &job.record.as_record(), now, None, &mut locked.wakeups)?;
            let (partition, offset) = (write.partition(), stored.position().1);
            retained.push((job.scheduled, self.context.shares.retain_records(partition, offset..offset + 1)));
            locked.on_sent_early(id, location_in(partition.name(), offset));
            if !partitions.iter().any(|other| Arc::ptr_eq(other, partition)) {
                partitions.push(Arc::clone(partition));
            }
            Ok(())
        });
        partitions.iter().try_for_each(|log| log.sync_to_under_lock(log.log_end()?)).and(appended)
    }
}

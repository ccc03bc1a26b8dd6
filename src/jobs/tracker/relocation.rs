//! Jobs that enter the queue at another position than their id names: scheduled jobs, and redriven dead letters.

use super::Tracker;
use crate::error::Result;
use crate::jobs::headers::{ID_HEADER, Job, JobKey, KEY_HEADER};
use crate::jobs::id::JobId;
use crate::jobs::state::Claim;
use crate::schedule::{ScheduledId, SendDecision};
use crate::share::{JobLocation, Priority, RecordProgress};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// What a redrive does with the dead letter of a job.
#[derive(Debug)]
pub(crate) enum RedriveDecision {
    /// The job is in its queue, and is durable once `partition` is synced up to `end`.
    Queued { partition: Arc<Partition>, end: Offset },
    /// The job has ended in another way, so the dead letter is obsolete once this write is complete.
    Obsolete(PendingWrite),
    /// Another job holds its key, or a newer version has succeeded.
    Conflict,
}

impl Tracker {
    /// Implements [`ScheduleObserver::before_send`](crate::schedule::ScheduleObserver::before_send).
    pub(in crate::jobs) fn before_scheduled_send(&self, scheduled: ScheduledId) -> SendDecision {
        let (id, mut locked) = (self.id_of_entry(scheduled), self.lock());
        self.context.uncommitted_sends.lock().extend(locked.backlog().retained.remove(&id));
        let is_durable =
            |at: JobLocation| matches!(self.partition_at(at), Ok(Some(log)) if at.offset < log.durable_end_offset());
        let is_sent = locked.already_sent_to(id).is_some_and(is_durable);
        if locked.on_due(id, is_sent) {
            SendDecision::SendWithHeader(ID_HEADER, id.to_string())
        } else {
            SendDecision::Skip
        }
    }

    /// Implements [`ScheduleObserver::on_sent`](crate::schedule::ScheduleObserver::on_sent).
    pub(in crate::jobs) fn on_scheduled_sent(
        &self,
        partition: &Arc<Partition>,
        base_offset: Offset,
        ids: &[ScheduledId],
    ) {
        let retained = self.context.shares.retain_records(partition, base_offset..base_offset + ids.len() as Offset);
        let mut locked = self.lock();
        if locked.has_index() {
            self.context.uncommitted_sends.lock().push(retained);
        }
        for (scheduled, offset) in ids.iter().zip(base_offset..) {
            locked.on_sent(self.id_of_entry(*scheduled), location_in(partition.name(), offset));
        }
    }

    /// Records that the schedule has cancelled a record, if it is a job that this queue keeps track of.
    pub(in crate::jobs) fn on_schedule_cancelled(&self, scheduled: ScheduledId) -> Result<()> {
        let id = self.id_of_entry(scheduled);
        if self.lock().is_scheduled(id) {
            self.begin_cancel(id)?.as_ref().map_or(Ok(()), PendingWrite::wait)?;
            self.on_events();
        }
        Ok(())
    }

    /// Implements [`ScheduleObserver::is_cancelled`](crate::schedule::ScheduleObserver::is_cancelled).
    pub(in crate::jobs) fn is_scheduled_job_cancelled(&self, scheduled: ScheduledId) -> bool {
        self.state.lock().0.is_cancelled(self.id_of_entry(scheduled))
    }

    /// Returns whether a job that the schedule still stores is known to have entered the queue, or to have been dropped.
    pub(in crate::jobs) fn has_left_schedule(&self, scheduled: ScheduledId) -> bool {
        let (id, locked) = (self.id_of_entry(scheduled), self.lock());
        locked.has_index()
            && locked.check_index_is_complete().is_ok()
            && !locked.is_scheduled(id)
            && !locked.is_cancelled(id)
    }

    /// Returns whether a scheduled job is known to be in this queue, or to have run there.
    pub(in crate::jobs) fn has_received(&self, scheduled: ScheduledId) -> bool {
        let (id, locked) = (self.id_of_entry(scheduled), self.lock());
        locked.location_of(id).is_some() || locked.latest_outcome(id).is_some_and(|kind| !kind.is_cancellation())
    }

    /// Returns whether `id` is that of a job of this queue.
    pub(crate) fn owns_id(&self, id: JobId) -> bool {
        id.queue() == self.tag()
    }

    /// Appends `batch`, the new copy of a dead job's `record`, and gives the job its key again. A reset or an
    /// interrupted redrive may have revived the job already, and then nothing is appended.
    ///
    /// Both happen under one lock, so that a push never counts as the duplicate of a job whose append then fails.
    pub(crate) fn append_redriven(
        &self,
        id: JobId,
        record: &ConsumedRecord,
        partition: &Arc<Partition>,
        batch: &mut [u8],
    ) -> Result<RedriveDecision> {
        self.ensure_index_if(true)?;
        let header = record.headers.iter().find(|(name, _)| name == KEY_HEADER).and_then(|(_, value)| value.as_deref());
        let key = header.and_then(|header| JobKey::decode(self.topic_id(), header));
        let mut locked = self.lock();
        let progress = locked.find(id)?.unwrap_or(RecordProgress::Finished);
        locked.settle();
        if locked.is_ending(id) {
            return self.context.store.pending_write().map(RedriveDecision::Obsolete);
        }
        if locked.may_run(id, &progress)
            && let Some((partition, end)) = locked.record_end(id)?
            && (locked.is_indexed(id)
                || locked.job_at(location_in(partition.name(), end - 1))?.is_some()
                    && !self.share_of(&partition)?.is_some_and(|share| share.is_withdrawn(end - 1)))
        {
            drop(locked);
            self.context.shares.sync_delivery_state(self.name())?; // or a crash could undo the reset
            return Ok(RedriveDecision::Queued { partition, end });
        }
        let mut replaced = None;
        if let Some(key) = key {
            let held_with = locked.holder(key.hash).map_or(Ok(None), |holder| locked.key_of(holder))?;
            let progress = locked.prepare_claim(key.hash)?;
            let Claim::Granted { replaces } = locked.claim_again(id, key, &progress, held_with)? else {
                return Ok(RedriveDecision::Conflict);
            };
            self.last_key_sequence.fetch_max(key.sequence.min(i64::MAX / 2), Ordering::Relaxed);
            replaced = replaces;
        }
        locked.wakeups.wake_partition(partition);
        let appended = partition.append_ignoring_max_message_bytes(batch)?;
        let location = location_in(partition.name(), appended.base_offset);
        locked.on_moved(id, Some(location));
        if let Some(key) = key {
            locked.watch(location, Job { id, key: Some(key) }); // a newer version needs its key before the record is visible
            locked.assign_key(id, key, replaced);
        }
        Ok(RedriveDecision::Queued { partition: Arc::clone(partition), end: appended.end_offset })
    }
}

pub(super) fn location_in(partition: &TopicPartition, offset: Offset) -> JobLocation {
    JobLocation { priority: Priority::split_topic(partition.topic()).1, partition: partition.partition(), offset }
}

//! Jobs that enter the queue at another position than their id names: scheduled jobs, and redriven dead letters.

use super::lookup::Whereabouts;
use super::{Locked, Tracker};
use crate::error::Result;
use crate::jobs::headers::{ID_HEADER, JobKey, KEY_HEADER};
use crate::jobs::id::JobId;
use crate::jobs::store::OutcomeEntry;
use crate::jobs::store::record::{OutcomeKind, StoredKey};
use crate::record::Headers;
use crate::schedule::{ScheduledId, SendDecision};
use crate::share::{JobLocation, Priority, RecordProgress};
use crate::sync::{Arc, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// A dead job whose record has been appended to the queue again, but may not be durable yet.
#[derive(Debug)]
pub(crate) struct RedriveTicket {
    tracker: Arc<Tracker>,
    id: JobId,
    /// The outcome that the redrive supersedes.
    death: Option<OutcomeEntry>,
}

/// What a redrive does with the dead letter of a job.
#[derive(Debug)]
pub(crate) enum RedriveDecision {
    /// The job is in its queue, and is durable once `partition` is synced up to `end`.
    Queued { partition: Arc<Partition>, end: Offset, ticket: RedriveTicket },
    /// The job has ended in another way, so the dead letter is obsolete once this write is complete.
    Obsolete(PendingWrite),
    /// Another job holds its key.
    Conflict,
}

impl Tracker {
    /// Implements [`ScheduleObserver::before_send`](crate::schedule::ScheduleObserver::before_send).
    pub(in crate::jobs) fn before_scheduled_send(&self, scheduled: ScheduledId, headers: Headers<'_>) -> SendDecision {
        let id = JobId::scheduled(self.tag(), scheduled);
        let send = || SendDecision::SendWithHeader(ID_HEADER, id.to_string());
        let mut locked = self.lock();
        let has_ended = locked.binding_outcome(id).is_some();
        let Some(index) = &mut locked.state.index else {
            return if has_ended { SendDecision::Skip } else { send() };
        };
        let is_durable =
            |at: JobLocation| matches!(self.partition_at(at), Ok(Some(log)) if at.offset < log.durable_end_offset());
        self.context.uncommitted_sends.lock().extend(index.take_retained_record(id));
        if !index.already_sent_to(id).is_some_and(is_durable) && !has_ended {
            return send();
        }
        if has_ended {
            index.remove_if_on_its_way(id);
        }
        if let Some(key) = JobKey::find(self.topic_id(), headers) {
            locked.release_key_if_finished(key.hash, id);
        }
        SendDecision::Skip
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
        if locked.state.index.is_some() {
            self.context.uncommitted_sends.lock().push(retained);
        }
        for (scheduled, offset) in ids.iter().zip(base_offset..) {
            locked.record_arrival(JobId::scheduled(self.tag(), *scheduled), location_in(partition.name(), offset));
        }
    }

    /// Records that the schedule has cancelled a record, if it is a job that this queue keeps track of.
    pub(in crate::jobs) fn on_schedule_cancelled(&self, scheduled: ScheduledId) -> Result<()> {
        let id = JobId::scheduled(self.tag(), scheduled);
        if self.lock().state.index.as_ref().is_none_or(|index| index.location_of(id) != Some(None)) {
            return Ok(());
        }
        self.begin_cancel(id)?.as_ref().map_or(Ok(()), PendingWrite::wait)?;
        let mut locked = self.lock();
        locked.enforce_outcome(id)?;
        if let Some(index) = &mut locked.state.index {
            index.remove_if_on_its_way(id);
        }
        Ok(())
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
        self: &Arc<Self>,
        id: JobId,
        record: &ConsumedRecord,
        partition: &Arc<Partition>,
        batch: &mut [u8],
    ) -> Result<RedriveDecision> {
        self.ensure_index_if(true)?;
        let header = record.headers.iter().find(|(name, _)| name == KEY_HEADER).and_then(|(_, value)| value.as_deref());
        let key = header.and_then(|header| JobKey::decode(self.topic_id(), header));
        let mut locked = self.lock();
        locked.apply_events();
        if locked.state.outcomes.get(&id).is_some_and(|outcome| outcome.kind.is_final()) {
            return self.context.store.pending_write().map(RedriveDecision::Obsolete);
        }
        if let Ok(Whereabouts::InQueue(job)) = locked.whereabouts(id)
            && !matches!(job.progress, RecordProgress::Archiving { .. })
            && !job.share.is_some_and(|share| share.is_withdrawn(job.location.offset))
            && self
                .read_job(&job.partition, job.location)?
                .map_or(id.first_location() != Some(job.location), |stored| stored.id == id)
        {
            key.into_iter().for_each(|key| locked.state.keys.mark_redriven(id, key));
            let queued = self.queue_redriven(locked, id, &job.partition, job.location.offset + 1);
            return self.context.shares.sync_delivery_state(self.name()).map(|()| queued); // or a crash could undo the reset
        }
        let holder = key.map_or(Ok(None), |key| locked.current_holder(key.hash))?;
        let other = holder.map(|holder| holder.id).filter(|other| *other != id);
        if other.zip(key).is_some_and(|(other, key)| !locked.state.keys.redrive_replaces(other, key)) {
            return Ok(RedriveDecision::Conflict);
        }
        if key.is_some() {
            locked.check_index_is_complete()?;
        }

        locked.wakeups.wake_partition(partition);
        let appended = partition.append_ignoring_max_message_bytes(batch)?;
        if let Some(index) = &mut locked.state.index {
            index.insert_on_its_way(id);
        }
        if let Some(key) = key {
            self.last_key_sequence.fetch_max(key.sequence, Ordering::Relaxed);
            locked.assign_key(key.hash, id, other);
            locked.state.keys.mark_redriven(id, key);
        }
        locked.record_arrival(id, location_in(partition.name(), appended.base_offset));
        Ok(self.queue_redriven(locked, id, partition, appended.end_offset))
    }

    fn queue_redriven(
        self: &Arc<Self>,
        mut locked: Locked<'_>,
        id: JobId,
        partition: &Arc<Partition>,
        end: Offset,
    ) -> RedriveDecision {
        locked.state.redrives_in_progress += 1;
        locked.state.last_death.take_if(|(dead, _)| *dead == id); // the ticket deletes that outcome
        let death = locked.state.outcomes.get(&id).copied();
        drop(locked);
        let ticket = RedriveTicket { tracker: Arc::clone(self), id, death };
        RedriveDecision::Queued { partition: Arc::clone(partition), end, ticket }
    }
}

fn location_in(partition: &TopicPartition, offset: Offset) -> JobLocation {
    JobLocation { priority: Priority::split_topic(partition.topic()).1, partition: partition.partition(), offset }
}

impl RedriveTicket {
    /// Returns the header that must come first in the job's new record.
    pub(crate) fn id_header(id: JobId) -> (&'static str, String) {
        (ID_HEADER, id.to_string())
    }

    /// Deletes the record of the job's death, once its new record is durable. Returns the write to wait for.
    pub(crate) fn complete(self) -> Result<PendingWrite> {
        let mut locked = self.tracker.lock();
        let is_superseded = self.death.is_some_and(|death| death.kind == OutcomeKind::Dead);
        if is_superseded && locked.state.outcomes.get(&self.id).copied() == self.death {
            locked.delete(&[StoredKey::Outcome(self.id)])?;
            locked.state.outcomes.remove(&self.id);
        }
        self.tracker.context.store.pending_write()
    }
}

impl Drop for RedriveTicket {
    fn drop(&mut self) {
        self.tracker.lock().state.redrives_in_progress -= 1;
    }
}

impl Locked<'_> {
    /// Adds a record that was just scheduled to the index, if there is one, and returns its job id.
    pub(super) fn register_scheduled(&mut self, scheduled: ScheduledId) -> JobId {
        let id = JobId::scheduled(self.tracker.tag(), scheduled);
        if let Some(index) = &mut self.state.index {
            index.insert_on_its_way(id);
        }
        id
    }

    fn record_arrival(&mut self, id: JobId, location: JobLocation) {
        if let Some(index) = &mut self.state.index {
            index.record_arrival(id, location);
        }
        let _ = self.enforce_outcome(id); // admission withdraws it otherwise
    }
}

//! Where the unfinished jobs are that have moved, from the schedule or by a redrive.
//!
//! The driver builds the index, and with it the table of keys, by showing the machine the schedule and then the queue's partitions.
//! The queue's record says that it has an index, so that each open builds it again.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{Effect, PositionSet, QueueState};
use crate::error::{Error, Result};
use crate::jobs::headers::{Job, JobKey, KeyMode};
use crate::jobs::id::{JobId, position_of};
use crate::jobs::store::record::{Change, OutcomeKind, QueueRecord};
use crate::schedule::UnreadSlots;
use crate::share::JobLocation;

#[derive(Debug, Default)]
pub(super) struct JobIndex {
    /// The location of each job, or `None` while it is in the schedule.
    moved: BTreeMap<JobId, Option<JobLocation>>,
    /// The jobs that the schedule may send although they are in the queue, with their records once they have one. That happens if
    /// it has not committed its progress, or has stored an entry twice.
    repeated: BTreeMap<JobId, Option<JobLocation>>,
    unread: UnreadSources,
}

/// The sources that a scan could not read. While there are any, the absence of a job proves nothing.
#[derive(Debug, Default)]
pub(in crate::jobs) struct UnreadSources {
    pub(in crate::jobs) slots: UnreadSlots,
    /// The error of the first of the queue's partitions or topics that is not loaded.
    pub(in crate::jobs) partition: Option<Error>,
    /// The first record of each loaded partition that had never been delivered. From there on, no job had been redriven.
    pub(in crate::jobs) first_undelivered: Vec<JobLocation>,
}

impl UnreadSources {
    /// Fails if an unread source could hold the job `id`.
    pub(super) fn check_none_holds(&self, id: JobId) -> Result<()> {
        id.scheduled_id().map_or(Ok(()), |id| self.slots.check_none_holds(id))?;
        let Some(error) = &self.partition else { return Ok(()) };
        let was_undelivered =
            |at: JobLocation| self.first_undelivered.iter().any(|first| (at.with_offset(0)..=at).contains(first));
        if id.first_location().is_some_and(was_undelivered) { Ok(()) } else { Err(error.clone()) }
    }
}

/// An index that is being built.
#[derive(Debug, Default)]
pub(in crate::jobs) struct IndexScan {
    index: JobIndex,
    /// The jobs with keys, and whether they are durable.
    keyed: Vec<(JobKey, JobId, bool)>,
}

/// The state of a record with job headers. Finished ones count too, because the schedule must not send them again.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::jobs) struct FoundRecord {
    pub(in crate::jobs) is_finished: bool,
    /// Whether it waits for its dead letter.
    pub(in crate::jobs) is_rejected: bool,
    pub(in crate::jobs) is_durable: bool,
    /// Whether workers have come to it, so that it may have been admitted.
    pub(in crate::jobs) is_reached: bool,
}

impl IndexScan {
    pub(in crate::jobs) fn new(unread: UnreadSources) -> Self {
        IndexScan { index: JobIndex { unread, ..JobIndex::default() }, keyed: Vec::new() }
    }
}

impl QueueState {
    /// Returns the record that must be durable before any job depends on the index.
    pub(in crate::jobs) fn declare_index(&self) -> Change<'static> {
        let indexed_since = self.record.indexed_since.or(Some(self.wall_time().saturating_add(1)));
        QueueRecord { indexed_since, ..self.record.clone() }.into_change()
    }

    pub(in crate::jobs) fn is_index_declared(&self) -> bool {
        self.record.indexed_since.is_some()
    }

    pub(in crate::jobs) fn has_index(&self) -> bool {
        self.index.is_some()
    }

    /// Returns whether the queue needs an index that has not been built yet.
    pub(in crate::jobs) fn lacks_index(&self) -> bool {
        self.is_index_declared() && !self.has_index()
    }

    /// Notes that records have vanished or reappeared without their own events.
    pub(in crate::jobs) fn request_rebuild(&mut self) {
        self.effects.push(Effect::Rebuild);
    }

    /// Adds an unsent entry of the schedule.
    pub(in crate::jobs) fn scan_scheduled(&self, scan: &mut IndexScan, Job { id, key }: Job) {
        // A result must not expire before the schedule has skipped its job. Its progress shows that only a moment later.
        let was_skipped = self.index.is_some() && !self.is_scheduled(id);
        let sent_to = self.already_sent_to(id);
        if sent_to.is_some() || !self.final_outcome(id).is_some_and(|kind| kind.is_cancellation() || was_skipped) {
            if sent_to.is_some() || scan.index.moved.insert(id, None).is_some() {
                scan.index.repeated.insert(id, sent_to);
            }
            scan.keyed.extend(key.map(|key| (key, id, true)));
        }
    }

    /// Returns the outcome of a job that the schedule itself has cancelled, if it lacks one.
    pub(in crate::jobs) fn adopt_cancellation(&self, id: JobId) -> Option<Change<'static>> {
        self.latest_outcome(id).is_none().then(|| self.outcome(id, OutcomeKind::Cancelled, 0, None))
    }

    /// Adds a record. Returns whether the schedule may send its job again, so that the record must be kept until then.
    pub(in crate::jobs) fn scan_record(
        &mut self,
        scan: &mut IndexScan,
        location: JobLocation,
        job: Job,
        found: FoundRecord,
    ) -> bool {
        let (Job { id, key }, is_durable, index) = (job, found.is_durable, &mut scan.index);
        if index.moved.get(&id) == Some(&None) {
            index.moved.remove(&id);
            index.repeated.insert(id, Some(location));
            if found.is_finished && self.record.forgotten.contains(position_of(location)) {
                self.forget_scheduled(&[id]); // a reset has overtaken the schedule's report
            }
        }
        if !found.is_finished {
            if id.first_location() != Some(location) {
                // A reset revives the earlier records of a redriven job too.
                let copy = index.moved.insert(id, Some(location)).flatten();
                let copy = copy.filter(|at| (location.with_offset(0)..location).contains(at));
                self.effects.extend(copy.filter(|_| is_durable).map(|earlier| Effect::Withdraw(id, earlier)));
                self.effects
                    .extend(id.first_location().filter(|_| is_durable).map(|first| Effect::Withdraw(id, first)));
            }
            let is_dead = found.is_rejected && self.latest_outcome(id) == Some(OutcomeKind::Dead);
            scan.keyed.extend(key.filter(|_| !is_dead).map(|key| (key, id, is_durable)));
            if found.is_reached {
                self.watch(location, job);
                if let Some(key) = key.filter(|_| !found.is_rejected) {
                    self.turns.add(key.hash, location, self.turns_from_before_reset.contains(&location));
                }
            }
        }
        index.repeated.contains_key(&id)
            || id.scheduled_id().is_some_and(|id| index.unread.slots.check_none_holds(id).is_err())
    }

    /// Gives each key to the newest unfinished job that has it. If that job was pushed as a replacement, it replaces the others.
    pub(in crate::jobs) fn finish_scan(&mut self, IndexScan { index, mut keyed }: IndexScan) {
        keyed.retain(|(_, id, _)| {
            (id.scheduled_id().is_none() || index.moved.contains_key(id)) && self.final_outcome(*id).is_none()
        });
        // The schedule forgets its last sends in a crash, so an unread partition may show that such a job has run.
        let is_queue_read = index.unread.partition.is_none();
        let was_incomplete = self.has_index() && self.check_index_is_complete().is_err();
        self.index = Some(index);
        if was_incomplete && self.check_index_is_complete().is_ok() {
            self.effects.push(Effect::Maintain(0)); // expiry resumes
        }
        // Ordered insertion would leave the nodes of the B-tree half empty, so sort by bits that its order ignores at first.
        keyed.sort_unstable_by_key(|(key, id, _)| (key.hash.0[2], key.hash, key.sequence, *id));
        self.release_keys(&|_, _| true);
        for jobs in keyed.chunk_by(|a, b| a.0.hash == b.0.hash) {
            let Some(&(key, newest, is_durable)) = jobs.last() else { continue };
            let older = jobs.iter().map(|(_, id, _)| *id).filter(|id| *id != newest);
            let older = older.filter(|id| is_queue_read || id.scheduled_id().is_none());
            self.assign_key(newest, key, older.filter(|_| key.mode == KeyMode::Replace && is_durable));
        }
        self.effects.push(Effect::Wake(None));
    }

    pub(in crate::jobs) fn unread(&self) -> Option<&UnreadSources> {
        self.index.as_ref().map(|index| &index.unread)
    }

    /// Fails if the index may lack jobs. No key is granted then, and no outcome expires.
    pub(in crate::jobs) fn check_index_is_complete(&self) -> Result<()> {
        match self.unread() {
            Some(unread) => unread.slots.check_none().and(unread.partition.clone().map_or(Ok(()), Err)),
            None if self.is_index_declared() => {
                Err(Error::illegal_state("the queue's jobs are not indexed yet; try again"))
            }
            None => Ok(()),
        }
    }

    /// Fails if a scheduled job may also be in an unread partition. The schedule forgets its last sends in a crash.
    pub(super) fn check_not_sent(&self, id: JobId) -> Result<()> {
        let unread = self.unread().filter(|_| self.is_scheduled(id) && !self.is_from_future(id)); // the clock may have been set back
        unread.and_then(|unread| unread.partition.clone()).map_or(Ok(()), Err)
    }

    fn moved(&self, id: JobId) -> Option<Option<JobLocation>> {
        self.index.as_ref()?.moved.get(&id).copied()
    }

    /// Returns where the queue has the record of a job, if the job is unfinished.
    pub(in crate::jobs) fn location_of(&self, id: JobId) -> Option<JobLocation> {
        self.moved(id).unwrap_or(id.first_location())
    }

    pub(in crate::jobs) fn is_scheduled(&self, id: JobId) -> bool {
        self.moved(id) == Some(None)
    }

    pub(in crate::jobs) fn is_indexed(&self, id: JobId) -> bool {
        self.moved(id).is_some()
    }

    pub(super) fn moved_after(&self, after: Option<JobId>) -> impl Iterator<Item = (JobId, Option<JobLocation>)> + '_ {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.index.iter().flat_map(move |index| index.moved.range(range)).map(|(id, location)| (*id, *location))
    }

    /// Returns whether neither an outcome nor a replacement keeps a job from running.
    pub(super) fn is_wanted(&self, id: JobId) -> bool {
        !self.is_ending(id) && self.replacement_of(id).is_none()
    }

    /// Returns the jobs after `after` that the schedule is going to send, earliest first.
    pub(in crate::jobs) fn scheduled_after(&self, after: Option<JobId>) -> Result<impl Iterator<Item = JobId> + '_> {
        self.unread().map_or(Ok(()), |unread| unread.slots.check_none())?;
        let ids = self.moved_after(after).filter(|(_, location)| location.is_none()).map(|(id, _)| id);
        Ok(ids.filter(|id| self.is_wanted(*id)))
    }

    pub(super) fn moved_to(&self, records: &PositionSet) -> Vec<JobId> {
        self.moved_after(None)
            .filter(|(_, at)| at.is_some_and(|at| records.contains(position_of(at))))
            .map(|(id, _)| id)
            .collect()
    }

    /// Reports that a job was stored in the schedule, or was redriven to `location`.
    pub(in crate::jobs) fn on_moved(&mut self, id: JobId, location: Option<JobLocation>) {
        if let Some(index) = &mut self.index {
            index.moved.insert(id, location);
        }
    }

    pub(super) fn remove_from_index(&mut self, id: JobId) {
        self.index.as_mut().map(|index| index.moved.remove(&id));
    }

    /// Returns the record of a job that the schedule has sent before.
    pub(in crate::jobs) fn already_sent_to(&self, id: JobId) -> Option<JobLocation> {
        *self.index.as_ref()?.repeated.get(&id)?
    }

    /// Returns whether the schedule must send a due job. `has_durable_record` refers to where it was [already sent](Self::already_sent_to).
    pub(in crate::jobs) fn on_due(&mut self, id: JobId, has_durable_record: bool) -> bool {
        let has_ended = self.final_outcome(id).is_some();
        if has_ended && self.is_scheduled(id) {
            self.remove_from_index(id);
        }
        !has_ended && !has_durable_record
    }

    /// Reports that the schedule has appended a job to the queue. The job can have ended since the schedule asked.
    pub(in crate::jobs) fn on_sent(&mut self, id: JobId, location: JobLocation) {
        self.on_arrival(id, location);
        if self.final_outcome(id).is_some() {
            self.effects.push(Effect::Withdraw(id, location));
        } else if self.is_indexed(id) && self.record.forgotten.contains(position_of(location)) {
            self.forget_records(location, std::slice::from_ref(&(location.offset..location.offset + 1)));
            self.request_rebuild(); // a purge has overtaken this report
        }
    }

    /// Returns whether a job is in the schedule, and is still going to run.
    pub(in crate::jobs) fn may_send_early(&self, id: JobId) -> Result<bool> {
        self.check_index_is_complete()?; // an unread partition may already have it
        Ok(self.is_scheduled(id) && self.is_wanted(id))
    }

    /// Reports that a scheduled job was appended to the queue, although the schedule still has it.
    pub(in crate::jobs) fn on_sent_early(&mut self, id: JobId, location: JobLocation) {
        self.index.as_mut().map(|index| index.repeated.insert(id, None));
        self.on_sent(id, location);
    }

    /// Returns whether a job is not due, and was forgotten for an early send. Any other would count as done if its record were lost.
    pub(in crate::jobs) fn may_mark_as_sent(&self, id: JobId) -> bool {
        self.wall_time() < id.timestamp() && self.record.forgotten.contains(id.position())
    }

    /// Reports that the schedule is not going to send a job that was sent early.
    pub(in crate::jobs) fn on_marked_as_sent(&mut self, id: JobId) {
        self.index.as_mut().map(|index| index.repeated.remove(&id));
    }

    pub(super) fn on_arrival(&mut self, id: JobId, location: JobLocation) {
        if let Some(index) = &mut self.index {
            index.moved.entry(id).and_modify(|at| *at = at.or(Some(location)));
            index.repeated.entry(id).and_modify(|at| *at = Some(location));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::headers::KeyHash;
    use crate::jobs::id::QueueTag;
    use crate::jobs::state::Answer;
    use crate::jobs::status::JobStatus;
    use crate::schedule::ScheduledId;
    use crate::share::{Priority, RecordProgress};
    use crate::types::ClockReading;

    #[test]
    fn scheduled_job_is_not_replaced_while_a_partition_that_may_have_run_it_is_unread() {
        for partition in [None, Some(Error::storage("unreadable"))] {
            let (queue, is_read) = (QueueTag::of(uuid::Uuid::nil()), partition.is_none());
            let mut state = QueueState::new(queue);
            let mut scan = IndexScan::new(UnreadSources { partition, ..UnreadSources::default() });
            for sequence in 0..2 {
                let key = JobKey { hash: KeyHash::new(uuid::Uuid::nil(), b"k"), mode: KeyMode::Replace, sequence };
                let id = JobId::scheduled(queue, ScheduledId::new(50, 0, sequence));
                state.scan_scheduled(&mut scan, Job { id, key: Some(key) });
            }
            state.finish_scan(scan);
            assert_eq!(state.replacements().count(), usize::from(is_read));
        }
    }

    #[test]
    fn push_is_no_duplicate_of_a_due_job_that_an_unread_partition_may_have_finished() {
        for (wall, is_due) in [(49, false), (50, true)] {
            let queue = QueueTag::of(uuid::Uuid::nil());
            let (mut state, partition) = (QueueState::new(queue), Some(Error::storage("unreadable")));
            state.set_time(ClockReading { wall, uptime_ms: wall, boot: 0 });
            let key = JobKey {
                hash: KeyHash::new(uuid::Uuid::nil(), b"k"),
                mode: KeyMode::Unique { window_ms: 0 },
                sequence: 0,
            };
            let mut scan = IndexScan::new(UnreadSources { partition, ..UnreadSources::default() });
            state.scan_scheduled(
                &mut scan,
                Job { id: JobId::scheduled(queue, ScheduledId::new(50, 0, 0)), key: Some(key) },
            );
            state.finish_scan(scan);
            assert_eq!(state.claim(key, &RecordProgress::Waiting).is_err(), is_due);
        }
    }

    #[test]
    fn expiry_resumes_after_maintenance_has_found_the_index_missing_or_incomplete() {
        let mut state = QueueState::new(QueueTag::of(uuid::Uuid::nil()));
        state.start_expiry();
        state.apply(state.declare_index(), 0);
        assert!(!state.is_sweep_due() && state.next_timeout().is_some());

        let partition = Some(Error::storage("unreadable"));
        state.finish_scan(IndexScan::new(UnreadSources { partition, ..UnreadSources::default() }));
        state.take_effects();
        assert_eq!(state.next_timeout(), None);
        state.finish_scan(IndexScan::default());
        assert!(state.is_sweep_due() && state.take_effects().contains(&Effect::Maintain(0)));
    }

    #[test]
    fn scheduled_job_that_a_reset_skips_before_its_arrival_is_reported_is_not_done() {
        for (is_skipped, expected) in [(true, JobStatus::Unknown), (false, JobStatus::Done { result: None })] {
            let queue = QueueTag::of(uuid::Uuid::nil());
            let mut state = QueueState::new(queue);
            state.apply(state.declare_index(), 0);
            state.set_time(ClockReading { wall: 100, uptime_ms: 100, boot: 0 });
            let job = Job { id: JobId::scheduled(queue, ScheduledId::new(50, 0, 0)), key: None };
            let location = JobLocation { priority: Priority::Normal, partition: 0, offset: 0 };
            state.forget_records(location, std::slice::from_ref(&(0..is_skipped.into())));

            let mut scan = IndexScan::default();
            state.scan_scheduled(&mut scan, job);
            let found = FoundRecord { is_finished: true, is_rejected: false, is_durable: true, is_reached: true };
            state.scan_record(&mut scan, location, job, found);
            state.finish_scan(scan);
            state.on_sent(job.id, location);
            assert_eq!(state.status(job.id, RecordProgress::Finished, Ok(false)).unwrap(), Answer::Settled(expected));
        }
    }
}

//! When a job may start, and what the end of its record changes.
//!
//! Jobs with one key take turns. A turn lasts until the record has ended and its handler has returned, however the job has ended.

use std::ops::Range;

use super::{Effect, PositionSet, QueueState};
use crate::jobs::headers::{Job, KeyHash, KeyMode};
use crate::jobs::id::position_of;
use crate::jobs::store::record::OutcomeKind;
use crate::share::{Admission, JobLocation, QueueEvent, RecordEnd};
use crate::types::Offset;

impl QueueState {
    /// Decides about an unfinished record that a worker is about to acquire. It has no effects.
    pub(in crate::jobs) fn admit(&mut self, location: JobLocation, job: Job) -> Admission {
        self.on_arrival(job.id, location); // a worker can be faster than the schedule's report
        self.watch(location, job);
        if self.final_outcome(job.id).is_some() {
            return Admission::Withdraw;
        }
        job.key.inspect(|key| self.turns.add(key.hash, location, false));
        if self.overrunning.iter().any(|(at, id)| *id == job.id && *at != location) {
            return Admission::Defer;
        }
        let Some(key) = job.key else { return Admission::Deliver };
        // A source that was not read may have an older version that is not cancelled yet, or a newer one.
        let is_undecided = self.keys.has_pending_replacement(key.hash)
            || key.mode == KeyMode::Replace && self.check_index_is_complete().is_err();
        if is_undecided || self.turns.first(key.hash) != Some(location) { Admission::Defer } else { Admission::Deliver }
    }

    /// Subscribes to the end of a record. Ends must be reported since before the driver found it unfinished.
    pub(in crate::jobs) fn watch(&mut self, location: JobLocation, job: Job) {
        self.watched.insert(location, job);
    }

    pub(in crate::jobs) fn watched(
        &self,
        first: JobLocation,
        last: Offset,
    ) -> impl Iterator<Item = (JobLocation, Job)> + '_ {
        self.watched.range(first..=first.with_offset(last)).map(|(location, job)| (*location, *job))
    }

    pub(in crate::jobs) fn is_watching(&self) -> bool {
        !self.watched.is_empty() || !self.overrunning.is_empty()
    }

    pub(in crate::jobs) fn on_event(&mut self, event: QueueEvent) {
        match event {
            QueueEvent::Ended { first, last, end, handlers } => self.on_ended(first, last, end, &handlers),
            QueueEvent::Skipped { partition, ranges, handlers } => self.on_skipped(partition, &ranges, &handlers),
            QueueEvent::HandlerReturned(location) => {
                let waiting = self.overrunning.remove(&location).and_then(|id| self.location_of(id));
                self.effects.extend(waiting.map(Effect::Reconsider));
                if self.turns_from_before_reset.contains(&location) {
                    self.request_rebuild();
                } else if !self.watched.contains_key(&location) {
                    self.end_turn(location);
                }
            }
            QueueEvent::Reset => self.request_rebuild(),
        }
    }

    fn on_ended(&mut self, first: JobLocation, last: Offset, end: RecordEnd, handlers: &[Offset]) {
        for (location, job) in self.watched(first, last).collect::<Vec<_>>() {
            if handlers.contains(&location.offset) {
                self.overrunning.insert(location, job.id);
            } else {
                self.end_turn(location);
            }
            if end == RecordEnd::Accepted {
                self.effects.push(Effect::StoreSuccess(job)); // a cancellation may have come after the handler's own check
            }
            if end != RecordEnd::Rejected {
                self.remove_record(location, job);
            }
        }
    }

    fn on_skipped(&mut self, partition: JobLocation, ranges: &[Range<Offset>], handlers: &[Offset]) {
        let skipped: PositionSet = ranges.iter().map(|range| (position_of(partition).0, range.clone())).collect();
        let was_announced =
            skipped.iter().all(|(source, range)| self.record.forgotten.contains((source, range.end - 1)));
        if !was_announced {
            self.forget_scheduled_jobs(); // the index lacks those that were deleted before the open
        }
        let is_skipped = |state: &Self, id| state.location_of(id).is_some_and(|at| skipped.contains(position_of(at)));
        self.release_keys(&is_skipped);
        for id in self.forget_records(partition, ranges) {
            self.remove_from_index(id);
        }
        for range in ranges {
            let first = partition.with_offset(range.start);
            self.on_ended(first, range.end - 1, RecordEnd::Archived, handlers);
        }
        self.effects.push(Effect::Wake(None));
    }

    /// Reports that a record cannot be acquired any more. `is_running` says whether a worker or a handler still has it.
    pub(in crate::jobs) fn on_withdrawn(&mut self, location: JobLocation, job: Job, is_running: bool) {
        if !is_running {
            self.end_turn(location);
        }
        // The delivery state does not store a withdrawal, so a result must not expire before its record is archived.
        if is_running || self.latest_outcome(job.id) == Some(OutcomeKind::Done) {
            self.watch(location, job);
        } else {
            self.remove_record(location, job);
        }
    }

    fn remove_record(&mut self, location: JobLocation, job: Job) {
        self.watched.remove(&location);
        self.dying.remove(&location);
        if self.location_of(job.id).is_none_or(|current| current == location) {
            self.remove_from_index(job.id);
            self.release_key(job);
        }
        self.effects.push(Effect::Wake(Some(job.id)));
    }

    /// Starts over after a reset, which can put other records first. Only the records that are running keep their turns.
    pub(in crate::jobs) fn keep_only(&mut self, running: &[JobLocation]) {
        self.watched.retain(|location, _| running.binary_search(location).is_ok());
        self.overrunning.retain(|location, _| running.binary_search(location).is_ok());
        self.dying.clear();
        self.turns_from_before_reset = running.iter().copied().collect();
        self.turns.retain(|location| running.binary_search(location).is_ok());
        self.effects.push(Effect::Wake(None));
    }

    fn end_turn(&mut self, location: JobLocation) {
        self.turns_from_before_reset.remove(&location);
        if let Some(hash) = self.turns.remove(location) {
            self.reconsider_first(hash);
        }
    }

    pub(super) fn reconsider_first(&mut self, hash: KeyHash) {
        self.effects.extend(self.turns.first(hash).map(Effect::Reconsider));
    }
}

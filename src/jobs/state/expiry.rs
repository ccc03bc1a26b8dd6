//! Forgetting jobs, so that "no outcome" stops meaning "done" for them, and deleting their outcomes.
//!
//! Once per retention period the queue notes a mark: the positions that are finished. One period later it forgets them. The gaps are
//! the unfinished jobs, so a job that never finishes holds back no other. The schedule's offsets are shared by all topics, so scheduled
//! jobs are marked by their due time instead.

use std::ops::Range;

use super::endings::UNDECIDED_CHECK_MS;
use super::outcomes::{Entry, SIZE_UNIT};
use super::{Effect, PositionSet, QueueState};
use crate::cap::Cap;
use crate::collections::SortedMap;
use crate::jobs::id::{JobId, location_at, position_of};
use crate::jobs::store::record::{ExpiryMark, OutcomeKind, StoredKey};
use crate::share::JobLocation;
use crate::types::{Offset, Timestamp};

/// These limit the size of the queue's record. Beyond the first, jobs are remembered for longer, and beyond the second, forgotten early.
const MARKED_RANGES_MAX: Cap<usize> = Cap::new(4096, 16);
const FORGOTTEN_RANGES_MAX: Cap<usize> = Cap::new(16_384, 2);

/// Nothing expires while the index is being built, so the maintenance looks again after this many milliseconds.
const INDEX_CHECK_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct Timing {
    /// A queue that no caller asks about stores nothing.
    pub(super) is_started: bool,
    /// `queue.outcome.retention.ms`. Nothing expires while it is unknown.
    retention: Option<i64>,
    swept_at: Timestamp,
    has_forgotten_early: bool,
}

/// The places in which a finished job is still stored.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::jobs) struct Copies {
    /// A record in the queue or the schedule, which a reset or a crash could revive.
    pub(in crate::jobs) has_record: bool,
    /// A dead letter that could be redriven.
    pub(in crate::jobs) has_dead_letter: bool,
}

impl Copies {
    /// Returns whether these copies could run their job again without its outcome.
    pub(super) fn need_outcome(self, kind: OutcomeKind) -> bool {
        match kind {
            OutcomeKind::Done => self.has_dead_letter,
            OutcomeKind::Dead => self.has_record && self.has_dead_letter,
            _ => self.has_record || self.has_dead_letter,
        }
    }
}

impl QueueState {
    pub(in crate::jobs) fn start_expiry(&mut self) {
        if !std::mem::replace(&mut self.expiry.is_started, true) {
            self.is_record_unwritten = true; // for its clock
            self.effects.push(Effect::Maintain(1000));
        }
    }

    pub(in crate::jobs) fn set_retention(&mut self, milliseconds: i64) {
        self.expiry.retention = Some(milliseconds);
    }

    fn retention(&self) -> i64 {
        self.expiry.retention.unwrap_or(i64::MAX)
    }

    pub(super) fn has_expired(&self, outcome: Entry) -> bool {
        outcome.stored.is_none_or(|stored| stored.ended_at.saturating_add(self.retention()) <= self.steady_time())
    }

    /// Returns whether a job is unknown for good if it is finished and has no outcome.
    pub(super) fn is_forgotten(&self, id: JobId) -> bool {
        id.timestamp() < self.record.lost_before || covers(&self.record.forgotten, self.record.scheduled_since, id)
    }

    pub(super) fn is_marked(&self, id: JobId) -> bool {
        self.record.mark.as_ref().is_some_and(|mark| covers(&mark.finished, mark.due_before, id))
    }

    /// Forgets all jobs that are older than `time`, because some that cannot be identified were lost.
    pub(in crate::jobs) fn forget_before(&mut self, time: Timestamp) {
        if self.record.lost_before < time {
            self.change_record().lost_before = time;
        }
    }

    pub(super) fn forget_scheduled_jobs(&mut self) {
        self.change_record().scheduled_since = self.record.scheduled_since.max(self.wall_time().saturating_add(1));
    }

    pub(in crate::jobs) fn has_unsent_jobs(&self) -> bool {
        self.moved_after(None).any(|(_, at)| at.is_none())
    }

    /// Forgets the jobs in the schedule, of which some are about to be lost, and returns them. Their due times are too late for
    /// [`forget_before`](Self::forget_before).
    pub(in crate::jobs) fn forget_unsent_jobs(&mut self) -> Vec<JobId> {
        // Those that were sent are forgotten too. Until its record is synced, the schedule has the only durable copy of a job.
        let mut ids: Vec<_> =
            self.moved_after(None).map(|(id, _)| id).filter(|id| id.scheduled_id().is_some()).collect();
        self.forget_scheduled(&ids);
        ids.retain(|id| self.is_scheduled(*id));
        ids
    }

    /// Makes these scheduled jobs count as done only with a stored outcome.
    pub(in crate::jobs) fn forget_scheduled(&mut self, ids: &[JobId]) {
        self.forget_with_origins(&PositionSet::default(), ids);
    }

    /// Forgets the jobs in these records of a partition, and returns those that have moved there. The queue's record must be durable
    /// before they are deleted or skipped.
    pub(in crate::jobs) fn forget_records(&mut self, partition: JobLocation, ranges: &[Range<Offset>]) -> Vec<JobId> {
        let records: PositionSet = ranges.iter().map(|range| (position_of(partition).0, range.clone())).collect();
        let moved = self.moved_to(&records);
        self.forget_with_origins(&records, &moved);
        moved
    }

    /// Forgets the positions of some `records`, and those in the ids of the jobs that have `moved` there.
    pub(super) fn forget_with_origins(&mut self, records: &PositionSet, moved: &[JobId]) {
        let origins = moved.iter().map(|id| id.position()).map(|(source, offset)| (source, offset..offset + 1));
        let newest = moved.iter().map(|id| id.timestamp()).fold(self.wall_time(), Timestamp::max);
        // A range that was widened may already have the position of a job that is due later.
        if self.forget(&records.iter().chain(origins).collect())
            || !moved.is_empty() && self.record.skipped_before <= newest
        {
            self.change_record().skipped_before = self.record.skipped_before.max(newest.saturating_add(1));
        }
        self.start_expiry(); // the marks merge the ranges
    }

    /// Returns whether any of `positions` was not forgotten yet.
    fn forget(&mut self, positions: &PositionSet) -> bool {
        let mut forgotten: PositionSet = self.record.forgotten.iter().chain(positions.iter()).collect();
        let count = forgotten.iter().count();
        forgotten.widen_to(FORGOTTEN_RANGES_MAX.get());
        if forgotten.iter().count() < count && !std::mem::replace(&mut self.expiry.has_forgotten_early, true) {
            self.effects.push(Effect::WarnOfEarlyExpiry);
        }
        let has_grown = forgotten != self.record.forgotten;
        if has_grown {
            self.change_record().forgotten = forgotten;
        }
        has_grown
    }

    /// Drops what is known about the offsets beyond the end of each partition, which new jobs will get. Returns the keys to delete.
    pub(in crate::jobs) fn truncate(&mut self, end_of: impl Fn(JobLocation) -> Offset) -> Vec<StoredKey<'static>> {
        let mut ends = SortedMap::new();
        let mut end_of =
            |source| *ends.entry(source).or_insert_with(|| location_at(source, 0).map_or(Offset::MAX, &end_of));
        let mut record = self.record.clone();
        for set in record.mark.iter_mut().map(|mark| &mut mark.finished).chain([&mut record.forgotten]) {
            *set = set.iter().map(|(source, range)| (source, range.start..range.end.min(end_of(source)))).collect();
        }
        if record != self.record {
            *self.change_record() = record;
        }
        let lost: Vec<_> =
            self.outcomes.iter().map(|(id, _)| id).filter(|id| end_of(id.position().0) <= id.position().1).collect();
        let mut keys = self.push_times.remove_if(&mut |source, offsets| Some(&end_of(source)) <= offsets.last());
        keys.extend(lost.into_iter().inspect(|id| self.outcomes.set(*id, None)).map(StoredKey::Outcome));
        keys
    }

    fn next_mark(&self) -> Timestamp {
        self.record.mark.as_ref().map_or(0, |mark| mark.noted_at.saturating_add(self.retention()))
    }

    fn next_sweep(&self) -> Option<Timestamp> {
        let next = self.expiry.swept_at.saturating_add((self.retention() / 8).max(1000)).min(self.next_mark());
        (self.expiry.is_started && self.check_index_is_complete().is_ok()).then_some(next)
    }

    /// Returns the milliseconds until maintenance is due.
    pub(in crate::jobs) fn next_timeout(&self) -> Option<u64> {
        let times =
            self.next_sweep().into_iter().chain([self.keys.next_window_check()]).filter(|at| *at < Timestamp::MAX);
        let delays = times.map(|at| at.saturating_sub(self.steady_time()).max(0).unsigned_abs());
        let index_check = (self.expiry.is_started && self.lacks_index()).then_some(INDEX_CHECK_MS);
        delays.chain((!self.undecided.is_empty()).then_some(UNDECIDED_CHECK_MS)).chain(index_check).min()
    }

    pub(in crate::jobs) fn is_sweep_due(&self) -> bool {
        self.next_sweep().is_some_and(|at| at <= self.steady_time())
    }

    pub(in crate::jobs) fn is_mark_due(&self) -> bool {
        self.next_mark() <= self.steady_time()
    }

    /// Forgets the jobs of the last mark, and notes the positions that are `finished` now.
    pub(in crate::jobs) fn advance_mark(&mut self, finished: PositionSet) {
        let (now, period_start) = (self.wall_time(), self.wall_time().saturating_sub(self.retention()));
        // A scheduled job that has been due for longer than a period stores its success instead.
        let due_before = self.moved_after(None).next().map_or(now, |(id, _)| id.timestamp().max(period_start).min(now));
        let next = ExpiryMark {
            noted_at: self.steady_time(),
            due_before,
            finished: finished.longest(MARKED_RANGES_MAX.get()),
        };
        let Some(mark) = self.change_record().mark.replace(next) else { return };
        self.forget(&mark.finished);
        let record = &mut self.record;
        record.scheduled_since = record.scheduled_since.max(mark.due_before.min(period_start));
        record.marked_before = record.marked_before.max(period_start);
        if record.skipped_before <= record.scheduled_since {
            record.forgotten =
                record.forgotten.iter().filter(|(source, _)| location_at(*source, 0).is_some()).collect();
        }
    }

    /// Shrinks the cancellations that have expired. Returns the outcomes that can be [deleted](QueueState::may_delete) unless their
    /// jobs have copies.
    pub(in crate::jobs) fn sweep(&mut self) -> Vec<(JobId, OutcomeKind)> {
        self.expiry.swept_at = self.steady_time();
        let can_shrink =
            |outcome: Entry| outcome.kind.is_cancellation() && outcome.stored.is_some() && self.has_expired(outcome);
        for (id, outcome) in self.outcomes.iter().filter(|(_, outcome)| can_shrink(*outcome)).collect::<Vec<_>>() {
            self.outcomes.set(id, Some(Entry { stored: None, ..outcome }));
        }
        self.outcomes.merge_recent();
        self.release_ended_scheduled_keys();
        self.outcomes
            .iter()
            .filter(|(id, outcome)| self.is_obsolete(*id, *outcome))
            .map(|(id, outcome)| (id, outcome.kind))
            .collect()
    }

    /// Frees the keys of scheduled jobs that have ended without their entries being read.
    pub(in crate::jobs) fn release_ended_scheduled_keys(&mut self) {
        self.release_keys(&|state, id| id.scheduled_id().is_some() && !state.is_indexed(id));
    }

    /// Returns whether the index has a job, or its record is watched.
    pub(super) fn is_tracked(&self, id: JobId) -> bool {
        self.is_indexed(id) || id.first_location().is_some_and(|at| self.watched.contains_key(&at))
    }

    fn is_obsolete(&self, id: JobId, outcome: Entry) -> bool {
        self.has_expired(outcome)
            && (outcome.kind == OutcomeKind::Done || self.is_forgotten(id))
            && self.is_decided(id)
            && !self.is_tracked(id)
    }

    /// Returns whether nothing can revive a job that a sweep has returned. The end of its record must be durable.
    pub(in crate::jobs) fn may_delete(&self, id: JobId, copies: Copies) -> bool {
        self.outcomes.get(id).is_some_and(|outcome| self.is_obsolete(id, outcome) && !copies.need_outcome(outcome.kind))
    }

    /// Returns about how many bytes the store has for a key.
    pub(in crate::jobs) fn stored_size(&self, key: StoredKey<'_>) -> u64 {
        match key {
            StoredKey::Outcome(id) => self.outcomes.get(id).map_or(0, size_of_entry),
            StoredKey::Window(hash) if self.keys.has_window(hash) => SIZE_UNIT as u64,
            _ => 0,
        }
    }

    pub(in crate::jobs) fn total_stored_size(&self) -> u64 {
        self.outcomes.iter().map(|(_, outcome)| size_of_entry(outcome)).sum()
    }
}

pub(super) fn size_of_entry(outcome: Entry) -> u64 {
    SIZE_UNIT as u64 * (1 + outcome.stored.map_or(0, |stored| stored.detail_units.unsigned_abs()))
}

fn covers(positions: &PositionSet, due_before: Timestamp, id: JobId) -> bool {
    if id.scheduled_id().is_some() { id.timestamp() < due_before } else { positions.contains(id.position()) }
}

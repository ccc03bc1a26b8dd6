//! The delivery state of the records of one share-partition, as a pure state machine without clocks, I/O or locks.
//!
//! An unfinished record is available, acquired, delayed, blocked by its key, or archiving (waiting for its dead
//! letter). Every other record below the end offset is finished, so only unfinished records use memory.
//!
//! A persistent change takes two steps. The records are first marked as having a pending change, which excludes them
//! from other operations. The change is then applied if it was written to the state log, and rolled back if it was not.

mod change;
mod delayed;
mod key_order;
mod lent;
mod locks;
mod plan;
mod ranges;
mod ready;
mod retries;
mod runs;
mod summary;
mod waits;
mod withdrawn;

use std::ops::Range;

pub(super) use self::change::{StateAfterDelivery, StateChange};
use self::delayed::DelayedRuns;
use self::key_order::PerKeyOrdering;
pub(crate) use self::locks::DeliveryRange;
pub(super) use self::plan::{LockRequest, ReadPlan};
pub(super) use self::ranges::merge_adjacent;
use self::ready::ReadyQueue;
use self::runs::{AcquiredOffsetRun, ArchivingOffsetRun, AvailableOffsetRun, DueTime, PendingChange, due_time};
pub(super) use self::waits::RecordWaits;
use self::withdrawn::RecordMarks;
pub(crate) use self::withdrawn::RecordProgress;
use super::run_map::OffsetRunMap;
use super::settings::rules::GroupRules;
use super::state::annotations::AnnotationMap;
use crate::collections::{SharedSort, SortedSet};
use crate::types::{Offset, Timestamp};
pub(crate) use summary::{DeliveryStage, UnfinishedOffsets};

/// Microseconds since the broker was opened.
pub(super) type Micros = u64;

/// The current time by both clocks. Locks and delays use the monotonic clock, and the state log stores wall-clock times.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeliveryTime {
    pub(super) monotonic: Micros,
    pub(super) wall: Timestamp,
}

impl DeliveryTime {
    fn wall_time_of(self, due: DueTime) -> Timestamp {
        self.wall.saturating_add(due.saturating_sub(due_time(self.monotonic)) / 1000)
    }
}

/// Limits the memory for records that wait for an earlier record with the same key, as a number of offset ranges of 16
/// to 64 bytes each. If `share.partition.max.waiting.records` is larger, it is the limit instead.
const MAX_KEY_BLOCKED_OFFSET_RUNS: usize = 2_000_000;

/// The size of a range with a due time in the state log.
const STORED_RETRY_BYTES: u64 = 32;

/// The delivery state of the records of one share-partition.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlightRecords {
    /// The share-partition end offset: no record at or above it has been acquired yet.
    end: Offset,
    /// The end of the log, as the caller last reported it.
    log_end: Offset,
    /// Records that were released, or whose delivery a crash interrupted. They are delivered before retries and new
    /// records.
    available: OffsetRunMap<AvailableOffsetRun>,
    due_retries_and_unblocked: ReadyQueue,
    /// Available records whose last delivery was interrupted by a crash that they may have caused.
    suspected_poison_records: OffsetRunMap<AvailableOffsetRun>,
    /// The records that wait for their time, and the due ones for which `due_retries_and_unblocked` has no room.
    delayed: DelayedRuns,
    acquired: OffsetRunMap<AcquiredOffsetRun>,
    /// The lock expiry time and first offset of each range of acquired records, earliest first. A range is not listed
    /// while a change of its state is being written to the share state log.
    lock_expiries: SortedSet<(Micros, Offset)>,
    archiving: OffsetRunMap<ArchivingOffsetRun>,
    key_ordering: PerKeyOrdering,
    annotations: AnnotationMap,
    marks: RecordMarks,
    /// The number of records that will become finished once their pending state changes are written to the share state
    /// log.
    pending_finished_count: i64,
    last_delivery_id: u64,
}

/// Calls a method on the runs of each unfinished state, whose types differ, and returns the results as an array.
macro_rules! in_each_state {
    ($records:ident, $method:ident($($argument:expr),*)) => {
        [
            $records.delayed.runs().$method($($argument),*),
            $records.available.$method($($argument),*),
            $records.suspected_poison_records.$method($($argument),*),
            $records.due_retries_and_unblocked.runs().$method($($argument),*),
            $records.key_ordering.blocked().$method($($argument),*),
            $records.acquired.$method($($argument),*),
            $records.archiving.$method($($argument),*),
        ]
    };
}

impl InFlightRecords {
    /// Creates a state in which all records below `start` are finished and no later record has been acquired.
    pub(super) fn new(start: Offset) -> Self {
        InFlightRecords { end: start, ..InFlightRecords::default() }
    }

    /// Returns the share-partition start offset, which is the first unfinished offset.
    pub(super) fn start(&self) -> Offset {
        self.start_offset_given_first_offsets(self.acquired.first_offset(), self.archiving.first_offset())
    }

    /// Returns the start offset as it will be once the pending changes are written.
    pub(super) fn start_offset_after_pending_writes(&self) -> Offset {
        let acquired = self
            .acquired
            .iter()
            .find(|(_, acquired)| acquired.pending_change != PendingChange::Finishing)
            .map(|(first, _)| first);
        let archiving =
            self.archiving.iter().find(|(_, archiving)| !archiving.is_archive_write_pending).map(|(first, _)| first);
        self.start_offset_given_first_offsets(acquired, archiving)
    }

    fn start_offset_given_first_offsets(&self, acquired: Option<Offset>, archiving: Option<Offset>) -> Offset {
        let (available, suspect) = (self.available.first_offset(), self.suspected_poison_records.first_offset());
        let delayed = self.delayed.runs().first_offset();
        let ready = self.due_retries_and_unblocked.runs().first_offset();
        let blocked = self.key_ordering.blocked().first_offset();
        let all = [acquired, archiving, available, suspect, delayed, ready, blocked];
        all.into_iter().flatten().fold(self.end, Offset::min)
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Returns the number of finished records between the start offset and the end offset.
    pub(super) fn finished_count(&self) -> i64 {
        self.end - self.start() - self.unfinished_count()
    }

    /// Returns [`finished_count`](InFlightRecords::finished_count) as it will be once the pending changes are written.
    /// `start` is the start offset at that time.
    pub(super) fn finished_count_after_pending_writes(&self, start: Offset) -> i64 {
        self.end - start - (self.unfinished_count() - self.pending_finished_count)
    }

    fn unfinished_count(&self) -> i64 {
        self.awaiting_delivery_count() + self.acquired.offset_count() + self.archiving.offset_count()
    }

    /// Returns the number of unfinished offsets below `log_end`, without withdrawn records. The time does not depend
    /// on that number.
    pub(super) fn backlog(&self, log_end: Offset) -> i64 {
        (log_end - self.end + self.unfinished_count() - self.idle_withdrawn_count()).max(0)
    }

    pub(super) fn annotations(&self) -> &AnnotationMap {
        &self.annotations
    }

    pub(super) fn annotations_mut(&mut self) -> &mut AnnotationMap {
        &mut self.annotations
    }

    /// Stores the partition's current log end offset. A retry that becomes due from now on is queued behind the records
    /// below this offset that have never been delivered.
    pub(super) fn set_log_end_offset(&mut self, log_end: Offset) {
        self.log_end = log_end;
    }

    /// Returns whether so many records are waiting that no new records may be acquired. The limit bounds memory use.
    pub(super) fn has_reached_waiting_record_limit(&self, rules: &GroupRules) -> bool {
        let retries =
            usize::try_from(self.delayed.runs().offset_count() + self.due_retries_and_unblocked.runs().offset_count())
                .unwrap_or(usize::MAX);
        let limit = rules.waiting_record_limit();
        limit <= retries || limit.max(MAX_KEY_BLOCKED_OFFSET_RUNS) <= self.key_ordering.blocked_offset_run_count()
    }

    /// Returns about how many bytes two snapshots need for the retries and the failure reasons. A new one is written before the old one goes.
    pub(super) fn stored_failure_bytes(&self) -> u64 {
        let retries = self.delayed.runs().run_count() + self.due_retries_and_unblocked.runs().run_count();
        2 * (retries as u64 * STORED_RETRY_BYTES + self.annotations.stored_reason_bytes())
    }

    /// Returns the number of acquired records.
    pub(super) fn acquired_count(&self) -> i64 {
        self.acquired.offset_count()
    }

    /// Returns the number of available records whose last delivery was interrupted by a crash before its outcome was
    /// stored.
    pub(super) fn crash_interrupted_count(&self) -> i64 {
        self.available
            .iter()
            .filter(|(_, available)| available.was_interrupted_by_crash)
            .map(|(first, available)| available.last - first + 1)
            .sum()
    }

    /// Returns the number of delayed, key-blocked and available records below the end offset.
    pub(super) fn awaiting_delivery_count(&self) -> i64 {
        let runnable = self.available.offset_count()
            + self.suspected_poison_records.offset_count()
            + self.due_retries_and_unblocked.runs().offset_count();
        runnable + self.delayed.runs().offset_count() + self.key_ordering.blocked().offset_count()
    }

    pub(super) fn archiving_count(&self) -> i64 {
        self.archiving.offset_count()
    }

    /// Returns whether the record at `offset` is finished.
    pub(super) fn is_finished(&self, offset: Offset) -> bool {
        offset < self.end && self.first_unfinished_range_from(offset).is_none_or(|(first, _)| offset < first)
    }

    /// Returns the first unfinished offset at or after `from`, which may be beyond the end of the log.
    pub(super) fn next_unfinished_offset(&self, from: Offset) -> Offset {
        self.first_unfinished_range_from(from).map_or(self.end.max(from), |(first, _)| first)
    }

    /// Returns the ranges of records that wait to be delivered. Each tuple holds the first offset, the last offset, the
    /// due time and the delivery count.
    ///
    /// The due time is 0 if the records can be delivered now. It is `None` if they wait for an earlier record with the
    /// same key.
    pub(super) fn offset_runs_awaiting_delivery(
        &self,
    ) -> impl Iterator<Item = (Offset, Offset, Option<Micros>, i16)> + '_ {
        let available = self.available_runs().map(|(first, run)| (first, run.last, Some(0), run.delivery_count));
        let ready = self.due_retries_and_unblocked.runs().iter();
        let ready = ready.map(|(first, run)| (first, run.last, Some(0), run.delivery_count));
        let by_time = self
            .delayed
            .runs()
            .iter()
            .map(|(first, run)| (first, run.last, Some(run.available_at()), run.delivery_count));
        let blocked = self.key_ordering.blocked().iter().map(|(first, run)| (first, run.last, None, run.value));
        available.chain(ready).chain(by_time).chain(blocked)
    }

    /// Returns the available records, including the suspected poison records.
    fn available_runs(&self) -> impl Iterator<Item = (Offset, AvailableOffsetRun)> + '_ {
        self.available.iter().chain(self.suspected_poison_records.iter())
    }

    /// Returns the offset ranges whose dead letters are being written, each as first offset, last offset and delivery
    /// count.
    pub(super) fn archiving_offset_runs(&self) -> impl Iterator<Item = (Offset, Offset, i16)> + '_ {
        self.archiving.iter().map(|(first, archiving)| (first, archiving.last, archiving.delivery_count))
    }

    /// Cleans up after the records from `first` to `last` have finished. Drops their annotations, such as failure
    /// reasons, and unblocks later records with the same keys. Returns whether any record was unblocked.
    fn finish_and_unblock_keys(&mut self, first: Offset, last: Offset) -> bool {
        self.annotations.remove_range(first, last);
        if !self.marks.is_empty() {
            self.marks.remove_range(first, last);
        }
        self.unblock_keys(first, last)
    }

    /// Gives the turns of the records from `first` to `last` to later records with their keys. Returns whether there were any.
    fn unblock_keys(&mut self, first: Offset, last: Offset) -> bool {
        if self.key_ordering.has_no_unfinished_records() {
            return false;
        }
        let mut heads = self.key_ordering.finish_range_and_unblock_next(first, last);
        heads.shared_sort();
        self.due_retries_and_unblocked.push_unblocked(heads, self.log_end)
    }

    /// Passes the turns of the delayed records from `first` to `last` on to later ones with their keys, unless the limit per key promises
    /// an order. Returns whether that has unblocked any.
    fn let_same_key_overtake(&mut self, first: Offset, last: Offset) -> bool {
        !self.key_ordering.retries_keep_their_turn() && self.unblock_keys(first, last)
    }

    /// Passes the turns of the records that wait for their dead letters on to later ones. Returns whether that has unblocked any.
    pub(super) fn pass_on_turns_of_dead(&mut self) -> bool {
        if self.key_ordering.has_no_unfinished_records() {
            return false;
        }
        let runs = Vec::from_iter(self.archiving_offset_runs());
        runs.into_iter().fold(false, |has_unblocked, (first, last, _)| self.unblock_keys(first, last) || has_unblocked)
    }

    /// Does the same for the records that `change` has made dead.
    pub(super) fn pass_on_turns_if_dead(&mut self, change: &StateChange) -> bool {
        let StateChange::DeliveryEnded { part, next: StateAfterDelivery::Archiving, .. } = change else { return false };
        self.unblock_keys(part.first, part.last)
    }

    /// Passes on the turn of a record that was deferred for another job, which may be a retry that is blocked behind it. Returns
    /// whether that has unblocked a record.
    pub(super) fn pass_on_turn_of_deferred(&mut self, offset: Offset) -> bool {
        let Some(key) = self.key_ordering.key_hash_at_offset(offset) else { return false };
        if !self.key_ordering.has_blocked_record_before(key, offset) {
            return self.let_same_key_overtake(offset, offset);
        }
        let has_unblocked = self.unblock_keys(offset, offset);
        self.register_key(offset, key); // it keeps its place behind the earlier record
        has_unblocked
    }

    /// Marks the records from `first` to `last` as finished without delivering them. The range may extend beyond the
    /// share-partition end offset. None of its records may be acquired, or waiting for an earlier record with the same
    /// key.
    pub(super) fn finish_without_delivery(&mut self, first: Offset, last: Offset) {
        if self.end < first {
            self.available.insert(self.end, AvailableOffsetRun::new(first - 1, 0));
        }
        self.remove_delayed_and_available(first, last);
        self.end = self.end.max(last + 1);
    }

    /// Returns the delivery count of a delayed or available record.
    fn delivery_count_of_waiting_record(&self, offset: Offset) -> Option<i16> {
        let available = self
            .available
            .find(offset)
            .or_else(|| self.suspected_poison_records.find(offset))
            .map(|(_, available)| available.delivery_count);
        available
            .or_else(|| self.due_retries_and_unblocked.runs().find(offset).map(|(_, ready)| ready.delivery_count))
            .or_else(|| self.delayed.runs().find(offset).map(|(_, delayed)| delayed.delivery_count))
    }

    /// Removes the delayed and the available records in a range of offsets.
    fn remove_delayed_and_available(&mut self, first: Offset, last: Offset) {
        self.available.remove_range(first, last);
        self.suspected_poison_records.remove_range(first, last);
        self.due_retries_and_unblocked.remove_range(first, last);
        self.delayed.remove_range(first, last);
    }

    /// Returns when the next lock expires or the next retry becomes due.
    pub(super) fn next_lock_expiry_or_retry_time(&self) -> Option<Micros> {
        // Deliveries make room for the retries that are already due.
        let queue = &self.due_retries_and_unblocked;
        let retry = self.next_retry_time().filter(|_| !queue.has_retry_backlog || !queue.has_retry());
        self.lock_expiries.first().map(|(until, _)| *until).into_iter().chain(retry).min()
    }

    /// Drops all records below `to`, which were deleted from the log. Returns how many of them were unfinished.
    pub(super) fn advance_start(&mut self, to: Offset) -> i64 {
        if to <= self.start() {
            return 0;
        }
        let lost = self.unfinished_count() + (to - self.end).max(0);
        self.remove_delayed_and_available(0, to - 1);
        self.annotations.remove_range(0, to - 1);
        self.marks.remove_range(0, to - 1);
        self.split_acquired_at(to);
        for (first, acquired) in self.acquired.remove_range(0, to - 1) {
            self.lock_expiries.remove(&(acquired.lock_expiry, first));
            self.pending_finished_count -=
                if acquired.pending_change == PendingChange::Finishing { acquired.last - first + 1 } else { 0 };
        }
        for (first, archiving) in self.archiving.remove_range(0, to - 1) {
            self.pending_finished_count -=
                if archiving.is_archive_write_pending { archiving.last - first + 1 } else { 0 };
        }
        self.due_retries_and_unblocked.push_unblocked(self.key_ordering.advance_start(to), self.log_end);
        self.end = self.end.max(to);
        lost - self.unfinished_count()
    }

    /// Returns the first and last offset of the first range of consecutive unfinished records at or after `from`.
    pub(super) fn first_unfinished_range_from(&self, from: Offset) -> Option<(Offset, Offset)> {
        let candidates = in_each_state!(self, first_range_from(from));
        candidates.into_iter().flatten().min().map(|(first, last)| (first.max(from), last))
    }

    /// Returns the unfinished offsets within `offsets`, including those that no record has yet. The ranges are sorted, and not adjacent.
    pub(super) fn unfinished_ranges(&self, offsets: Range<Offset>) -> Vec<Range<Offset>> {
        let mut ranges = Vec::new();
        in_each_state!(self, list_ranges(&offsets, &mut ranges));
        ranges.extend(Some(self.end.max(offsets.start)..offsets.end).filter(|range| !range.is_empty()));
        ranges.shared_sort_by_key(|range| range.start);
        ranges.dedup_by(|next, range| (range.end == next.start).then(|| range.end = next.end).is_some());
        ranges
    }

    /// Returns the end of the longest range from `start` that has at most `count` runs in each state. Work on all records proceeds
    /// in such ranges, so that it holds no lock for long.
    pub(super) fn end_of_runs_from(&self, start: Offset, count: usize) -> Offset {
        in_each_state!(self, end_of_runs_from(start, count)).into_iter().fold(Offset::MAX, Offset::min)
    }

    /// Returns the number of runs of unfinished records.
    pub(super) fn run_count(&self) -> usize {
        in_each_state!(self, run_count()).iter().sum()
    }

    /// Sets how many unfinished records of one key may be delivered. Returns whether that has unblocked any.
    pub(super) fn set_key_concurrency(&mut self, limit: usize) -> bool {
        self.due_retries_and_unblocked.push_unblocked(self.key_ordering.set_concurrency(limit), self.log_end)
    }

    /// Returns the number of acquired records with the key hash `key`.
    pub(super) fn acquired_count_of_key(&self, key: u64) -> usize {
        self.key_ordering.heads_of(key).iter().filter(|offset| self.acquired.find(**offset).is_some()).count()
    }

    /// Registers the key of an unfinished record, for per-key ordering. If an earlier record with that key is
    /// unfinished, this record is blocked, unless it is already acquired or being dead-lettered.
    pub(super) fn register_key(&mut self, offset: Offset, key: u64) {
        if self.acquired.find(offset).is_some() {
            return self.key_ordering.add_head(key, offset);
        }
        if self.archiving.find(offset).is_some() {
            return self.key_ordering.add_head_if_allowed(key, offset);
        }
        let is_delayed = self.delayed.runs().find(offset).is_some() && !self.is_deferred(offset);
        if is_delayed && !self.key_ordering.retries_keep_their_turn() {
            self.unblock_keys(offset, offset); // the limit may just have been raised
            return;
        }
        if is_delayed && self.key_ordering.heads_of(key).iter().any(|head| offset < *head) {
            return; // it was overtaken under a higher limit, and blocking it would only discard its delay
        }
        if self
            .delivery_count_of_waiting_record(offset)
            .is_some_and(|count| !self.key_ordering.admit_or_block_behind_same_key(key, offset, count))
        {
            self.remove_delayed_and_available(offset, offset);
        }
    }

    /// Registers the retries from `from` on that need no key because they have no turn, up to `count` runs or the first other
    /// unfinished record. Returns the offset after them.
    pub(super) fn register_retries_without_turn(&mut self, mut from: Offset, count: usize) -> Offset {
        if self.key_ordering.retries_keep_their_turn() {
            return from;
        }
        for _ in 0..count {
            let Some((first, last)) = self.first_unfinished_range_from(from) else { break };
            if self.delayed.runs().find(first).is_none() || self.is_any_deferred(first, last) {
                break;
            }
            self.unblock_keys(first, last); // the limit may just have been raised
            from = last + 1;
        }
        from
    }

    /// Blocks the records that could start although their key is at its limit. Call it once all keys are registered.
    pub(super) fn enforce_key_concurrency(&mut self) {
        let mut ordering = std::mem::take(&mut self.key_ordering);
        let surplus = ordering.block_surplus_heads(|offset| {
            self.delivery_count_of_waiting_record(offset).filter(|_| self.delayed.runs().find(offset).is_none())
        });
        self.key_ordering = ordering;
        surplus.into_iter().for_each(|offset| self.remove_delayed_and_available(offset, offset));
    }

    /// Forgets all keys, and makes the blocked records available. Returns whether there were any.
    pub(super) fn end_key_ordering(&mut self) -> bool {
        let ordering = std::mem::take(&mut self.key_ordering);
        for (first, run) in ordering.blocked().iter() {
            self.available.insert(first, AvailableOffsetRun::new(run.last, run.value));
        }
        0 < ordering.blocked().run_count()
    }
}

#[cfg(test)]
mod tests;

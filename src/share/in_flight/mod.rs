//! The delivery state of the records of one share-partition, as a pure state machine without clocks, I/O or locks.
//!
//! An unfinished record is available, acquired, delayed, blocked by its key, or archiving (waiting for its dead
//! letter). Every other record below the end offset is finished, so only unfinished records use memory.
//!
//! A persistent change takes two steps. The records are first marked as having a pending change, which excludes them
//! from other operations. The change is then applied if it was written to the state log, and rolled back if it was not.

mod change;
mod key_order;
mod locks;
mod plan;
mod ranges;
mod ready;
mod runs;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

pub(super) use self::change::{Change, Next};
use self::key_order::KeyOrder;
pub(crate) use self::locks::Part;
pub(super) use self::plan::{Hold, Plan};
use self::ready::ReadyQueue;
use self::runs::{Changing, Dead, Free, Held, Waiting};
use super::run_map::{Span, Spans};
use super::settings::rules::Rules;
use super::state::annotations::Notes;
use crate::types::{Offset, Timestamp};

/// Microseconds since the broker was opened.
pub(super) type Micros = u64;

/// The current time by both clocks. Locks and delays use the monotonic clock, and the state log stores wall-clock times.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    pub(super) monotonic: Micros,
    pub(super) wall: Timestamp,
}

/// Maximum number of runs of key-blocked records, unless `share.partition.max.waiting.records` is larger. A run takes
/// 16 to 64 bytes.
const BLOCKED_RUNS_MAX: usize = 2_000_000;

/// The delivery state of the records of one share-partition.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight {
    /// The share-partition end offset: no record at or above it has been acquired yet.
    end: Offset,
    /// The end of the log, as the caller last reported it.
    log_end: Offset,
    /// Records that were released, or whose delivery a crash interrupted. They are delivered before retries and new
    /// records.
    free: Spans<Free>,
    ready: ReadyQueue,
    /// Available records whose last delivery was interrupted by a crash that they may have caused.
    suspects: Spans<Free>,
    waiting: Spans<Waiting>,
    /// Due time and first offset of each run in `delayed`, earliest first. It may also contain stale entries for
    /// removed runs.
    times: BinaryHeap<Reverse<(Micros, Offset)>>,
    held: Spans<Held>,
    /// Lock expiry time and first offset of each acquired run that has no pending change.
    locks: BTreeSet<(Micros, Offset)>,
    dead: Spans<Dead>,
    keys: KeyOrder,
    notes: Notes,
    /// The number of records that will be finished once the pending changes are written.
    leaving: i64,
    last_delivery: u64,
}

impl InFlight {
    /// Creates a state in which all records below `start` are finished and no later record has been acquired.
    pub(super) fn new(start: Offset) -> Self {
        InFlight { end: start, ..InFlight::default() }
    }

    /// Returns the share-partition start offset, which is the first unfinished offset.
    pub(super) fn start(&self) -> Offset {
        let [held, dead] = [self.held.first().map(|(first, _)| first), self.dead.first().map(|(first, _)| first)];
        self.start_with(held, dead)
    }

    /// Returns the start offset as it will be once the pending changes are written.
    pub(super) fn next_start(&self) -> Offset {
        let held = self.held.iter().find(|(_, held)| held.changing != Changing::Goes).map(|(first, _)| first);
        let dead = self.dead.iter().find(|(_, dead)| !dead.goes).map(|(first, _)| first);
        self.start_with(held, dead)
    }

    fn start_with(&self, held: Option<Offset>, dead: Option<Offset>) -> Offset {
        let [free, suspect] = [&self.free, &self.suspects].map(|free| free.first().map(|(first, _)| first));
        let waiting = self.waiting.first().map(|(first, _)| first);
        let ready = self.ready.runs().first().map(|(first, _)| first);
        let blocked = self.keys.blocked().first().map(|(first, _)| first);
        let all = [held, dead, free, suspect, waiting, ready, blocked];
        all.into_iter().flatten().fold(self.end, Offset::min)
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Returns the number of finished records between the start offset and the end offset.
    pub(super) fn done_count(&self) -> i64 {
        self.end - self.start() - self.unfinished()
    }

    /// Returns [`done_count`](InFlight::done_count) as it will be once the pending changes are written.
    pub(super) fn next_done_count(&self) -> i64 {
        self.end - self.next_start() - (self.unfinished() - self.leaving)
    }

    fn unfinished(&self) -> i64 {
        self.waiting_count() + self.held.len() + self.dead.len()
    }

    /// Returns the number of unfinished offsets below `log_end`, in constant time.
    pub(super) fn backlog(&self, log_end: Offset) -> i64 {
        (log_end - self.end + self.unfinished()).max(0)
    }

    pub(super) fn notes(&self) -> &Notes {
        &self.notes
    }

    pub(super) fn notes_mut(&mut self) -> &mut Notes {
        &mut self.notes
    }

    /// Records the current log end offset. Records that become runnable from now on are ordered after the new records
    /// below it.
    pub(super) fn observe_log_end(&mut self, log_end: Offset) {
        self.log_end = log_end;
    }

    /// Returns whether so many records are waiting that no new records may be acquired. The limit bounds memory use.
    pub(super) fn is_full(&self, rules: &Rules) -> bool {
        let retries = usize::try_from(self.waiting.len() + self.ready.runs().len()).unwrap_or(usize::MAX);
        rules.waiting_max <= retries || rules.waiting_max.max(BLOCKED_RUNS_MAX) <= self.keys.run_count()
    }

    /// Returns the number of acquired records.
    pub(super) fn held_count(&self) -> i64 {
        self.held.len()
    }

    /// Returns the number of available records whose last delivery has no recorded end in the state log.
    pub(super) fn cut_count(&self) -> i64 {
        self.free.iter().filter(|(_, free)| free.was_cut).map(|(first, free)| free.last - first + 1).sum()
    }

    /// Returns the number of delayed, key-blocked and available records below the end offset.
    pub(super) fn waiting_count(&self) -> i64 {
        let runnable = self.free.len() + self.suspects.len() + self.ready.runs().len();
        runnable + self.waiting.len() + self.keys.blocked().len()
    }

    pub(super) fn dead_count(&self) -> i64 {
        self.dead.len()
    }

    /// Returns whether the record at `offset` is finished.
    pub(super) fn is_done(&self, offset: Offset) -> bool {
        offset < self.end && self.unfinished_from(offset).is_none_or(|(first, _)| offset < first)
    }

    /// Returns the runs that [`waiting_count`](InFlight::waiting_count) counts: first and last offset, due time, and delivery
    /// count. The due time is 0 if a run is runnable, and `None` if its key blocks it.
    pub(super) fn waiting_runs(&self) -> impl Iterator<Item = (Offset, Offset, Option<Micros>, i16)> + '_ {
        let free = self.free.iter().chain(self.suspects.iter()).map(|(first, run)| (first, run.last, run.count));
        let ready = self.ready.runs().iter().map(|(first, run)| (first, run.last, run.count));
        let runnable = free.chain(ready).map(|(first, last, count)| (first, last, Some(0), count));
        let by_time = self.waiting.iter().map(|(first, run)| (first, run.last, Some(run.until), run.count));
        let blocked = self.keys.blocked().iter().map(|(first, run)| (first, run.last, None, run.count));
        runnable.chain(by_time).chain(blocked)
    }

    /// Returns the runs whose dead letters are being written: first and last offset, and delivery count.
    pub(super) fn archiving_runs(&self) -> impl Iterator<Item = (Offset, Offset, i16)> + '_ {
        self.dead.iter().map(|(first, dead)| (first, dead.last, dead.count))
    }

    /// Drops the annotations of finished records and unblocks their keys. Returns whether a record has become runnable.
    fn finish(&mut self, first: Offset, last: Offset) -> bool {
        self.notes.forget(first, last);
        if self.keys.is_idle() {
            return false;
        }
        let mut heads = self.keys.end_within(first, last);
        heads.sort_unstable();
        for (offset, count) in &heads {
            self.ready.push_successor(*offset, *count, self.log_end);
        }
        !heads.is_empty()
    }

    /// Marks records as finished without delivering them, even beyond the end offset. None of them may be acquired or
    /// blocked.
    pub(super) fn mark_done(&mut self, first: Offset, last: Offset) {
        if self.end < first {
            self.free.insert(self.end, Free { last: first - 1, count: 0, was_cut: false });
        }
        self.remove_waiting(first, last);
        self.end = self.end.max(last + 1);
    }

    /// Returns the delivery count of a delayed or available record.
    fn count_of_waiting(&self, offset: Offset) -> Option<i16> {
        let free = self.free.find(offset).or_else(|| self.suspects.find(offset)).map(|(_, free)| free.count);
        free.or_else(|| self.ready.runs().find(offset).map(|(_, ready)| ready.count))
            .or_else(|| self.waiting.find(offset).map(|(_, waiting)| waiting.count))
    }

    /// Removes the delayed and the available records in a range of offsets.
    fn remove_waiting(&mut self, first: Offset, last: Offset) {
        self.free.take(first, last);
        self.suspects.take(first, last);
        self.ready.take(first, last);
        self.cut_waiting(first);
        self.cut_waiting(last + 1);
        self.waiting.take(first, last);
        while self.times.peek().is_some_and(|Reverse((until, first))| !self.waits_until(*first, *until)) {
            self.times.pop();
        }
    }

    fn waits_until(&self, first: Offset, until: Micros) -> bool {
        self.waiting.find(first).is_some_and(|(at, waiting)| (at, waiting.until) == (first, until))
    }

    /// Ends the wait of a record that was [deferred](InFlight::defer) until `until`.
    pub(super) fn end_deferral(&mut self, offset: Offset, until: Micros) -> bool {
        let deferred = self.waits_until(offset, until).then(|| self.waiting.remove(offset)).flatten();
        deferred
            .map(|run| self.free.insert(offset, Free { last: run.last, count: run.count, was_cut: false }))
            .is_some()
    }

    fn wait(&mut self, first: Offset, waiting: Waiting) {
        self.times.push(Reverse((waiting.until, first)));
        self.waiting.insert(first, waiting);
    }

    /// Queues the retries that are due, and returns whether there were any.
    pub(super) fn free_due(&mut self, now: ClockReading) -> bool {
        let mut frees = false;
        while let Some(Reverse((until, first))) = self.times.peek().copied().filter(|due| due.0.0 <= now.monotonic) {
            self.times.pop();
            if self.waits_until(first, until)
                && let Some(waiting) = self.waiting.remove(first)
            {
                let since = now.wall.saturating_sub_unsigned((now.monotonic - until) / 1000);
                self.ready.push_retry(first, waiting.last, waiting.count, since, Some(self.log_end));
                frees = true;
            }
        }
        frees
    }

    /// Returns when the next retry becomes due.
    pub(super) fn next_retry(&self) -> Option<Micros> {
        self.times.peek().map(|Reverse((until, _))| *until)
    }

    /// Returns whether a retry is due and waits for a worker.
    pub(super) fn has_due_retry(&self) -> bool {
        self.ready.has_retry()
    }

    /// Returns when the next lock expires or the next retry becomes due.
    pub(super) fn next_due(&self) -> Option<Micros> {
        self.locks.first().map(|(until, _)| *until).into_iter().chain(self.next_retry()).min()
    }

    /// Drops all records below `to`, which were deleted from the log. Returns how many of them were unfinished.
    pub(super) fn raise(&mut self, to: Offset) -> i64 {
        if to <= self.start() {
            return 0;
        }
        let lost = self.unfinished() + (to - self.end).max(0);
        self.remove_waiting(0, to - 1);
        self.notes.forget(0, to - 1);
        self.cut_held(to);
        for (first, held) in self.held.take(0, to - 1) {
            self.locks.remove(&(held.until, first));
            self.leaving -= if held.changing == Changing::Goes { held.last - first + 1 } else { 0 };
        }
        for (first, dead) in self.dead.take(0, to - 1) {
            self.leaving -= if dead.goes { dead.last - first + 1 } else { 0 };
        }
        for (offset, count) in self.keys.raise(to) {
            self.ready.push_successor(offset, count, self.log_end);
        }
        self.end = self.end.max(to);
        lost - self.unfinished()
    }

    fn cut_waiting(&mut self, at: Offset) {
        if let Some((_, behind)) = self.waiting.cut(at) {
            self.times.push(Reverse((behind.until, at)));
        }
    }

    /// Returns the first and last offset of the first run of unfinished records at or after `from`.
    pub(super) fn unfinished_from(&self, from: Offset) -> Option<(Offset, Offset)> {
        fn next<T: Span>(runs: &Spans<T>, from: Offset) -> Option<(Offset, Offset)> {
            runs.next_from(from).map(|(first, run)| (first, run.last()))
        }
        let runnable = [next(&self.free, from), next(&self.suspects, from), next(self.ready.runs(), from)];
        let waiting = [next(&self.waiting, from), next(self.keys.blocked(), from)];
        let all = runnable.into_iter().chain(waiting).chain([next(&self.held, from), next(&self.dead, from)]);
        let next = all.flatten().min();
        next.map(|(first, last)| (first.max(from), last))
    }

    /// Registers the key of an unfinished record. If its key already has a head, the record is blocked, unless it is
    /// acquired or archiving.
    pub(super) fn claim(&mut self, offset: Offset, key: u64) {
        if self.held.find(offset).is_some() || self.dead.find(offset).is_some() {
            self.keys.lead(key, offset);
            return;
        }
        if self.count_of_waiting(offset).is_some_and(|count| !self.keys.begin(key, offset, count)) {
            self.remove_waiting(offset, offset);
        }
    }
}

#[cfg(test)]
mod tests;

//! The queue of records that have become runnable after a wait, in the order in which they became runnable.
//!
//! New records are runnable in offset order. Each entry here therefore stores the end of the log at the moment it became runnable:
//! new records below that offset are older than the entry, and the others are younger.
//!
//! - A *retry* runs after all older new records. Postponed jobs thus cannot monopolise the workers. While more retries are due
//!   than this queue holds, younger new records take turns with them, so that the retries of an outage do not hold up healthy jobs.
//! - A *successor* is a record that was blocked by its key and is now unblocked. It lets one older new record run
//!   first. Waiting for all of them would block every later record of its key, and so make the group scan the whole
//!   backlog.

use std::collections::VecDeque;

use super::runs::DelayedOffsetRun;
use crate::cap::Cap;
use crate::share::run_map::{OffsetRunMap, consecutive_offsets};
use crate::types::{Offset, Timestamp};

/// The number of runs of due retries that are queued. The others stay among the delayed records, where they need less memory.
const QUEUED_RETRIES_MAX: Cap<usize> = Cap::new(64, 2);

/// Consecutive records that became deliverable together, because their retry is due or their key was unblocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeliverableOffsetRun {
    pub(super) last: Offset,
    /// The delivery count so far.
    pub(super) delivery_count: i16,
    /// When the retry became due, by the wall clock. It is 0 for records that were waiting for their key instead of for
    /// a retry.
    pub(super) due_at: Timestamp,
    sequence: u64,
}

consecutive_offsets!(DeliverableOffsetRun); // each run has its own queue entry

/// The position of a range of deliverable records in the delivery order.
#[derive(Clone, Copy, Debug)]
struct DeliveryOrderEntry {
    first: Offset,
    last: Offset,
    sequence: u64,
    /// The log end offset at the time when these records became deliverable. If a retry was queued later than
    /// that, this is `None` until that offset has been looked up by timestamp.
    log_end_when_ready: Option<Offset>,
}

/// The records that have become deliverable after waiting, in delivery order. They are either retries that are now due,
/// or records whose predecessor with the same key has finished.
///
/// The two deques may contain entries for records that were removed since, but never at the front.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadyQueue {
    runs: OffsetRunMap<DeliverableOffsetRun>,
    retries: VecDeque<DeliveryOrderEntry>,
    unblocked_by_key: VecDeque<DeliveryOrderEntry>,
    last_sequence: u64,
    /// Whether the last delivery was of a record that had waited for an earlier record with its key. If so, a
    /// never-delivered record may go before the next such record.
    should_deliver_new_record_next: bool,
    /// Whether more retries are due than are queued.
    pub(super) has_retry_backlog: bool,
    /// Whether a retry was delivered after the last new record.
    has_retry_had_turn: bool,
}

/// The records to deliver next.
#[derive(Clone, Copy, Debug)]
pub(super) enum NextRecords {
    DeliverableOffsetRun(Offset, DeliverableOffsetRun),
    /// Records that have never been delivered, up to but excluding this offset.
    NewBelow(Offset),
}

impl ReadyQueue {
    pub(super) fn runs(&self) -> &OffsetRunMap<DeliverableOffsetRun> {
        &self.runs
    }

    pub(super) fn has_retry(&self) -> bool {
        !self.retries.is_empty()
    }

    pub(super) fn has_room_for_retry(&self) -> bool {
        self.retries.len() < QUEUED_RETRIES_MAX.get()
    }

    pub(super) fn push_retry(&mut self, first: Offset, run: DelayedOffsetRun, due_at: Timestamp, end: Option<Offset>) {
        let entry = self.insert(first, run.last, run.delivery_count, due_at.max(1));
        self.retries.push_back(DeliveryOrderEntry { log_end_when_ready: end, ..entry });
    }

    /// Queues records that their keys no longer block, each with its delivery count. Returns whether there are any.
    pub(super) fn push_unblocked(&mut self, records: Vec<(Offset, i16)>, log_end: Offset) -> bool {
        for &(offset, delivery_count) in &records {
            let entry = self.insert(offset, offset, delivery_count, 0);
            self.unblocked_by_key.push_back(DeliveryOrderEntry { log_end_when_ready: Some(log_end), ..entry });
        }
        !records.is_empty()
    }

    fn insert(&mut self, first: Offset, last: Offset, delivery_count: i16, due_at: Timestamp) -> DeliveryOrderEntry {
        self.last_sequence += 1;
        self.runs.insert(first, DeliverableOffsetRun { last, delivery_count, due_at, sequence: self.last_sequence });
        DeliveryOrderEntry { first, last, sequence: self.last_sequence, log_end_when_ready: None }
    }

    /// Decides whether to deliver a queued record (a due retry, or one whose key was unblocked) or never-delivered
    /// records next. `next_new_offset` is the first never-delivered offset, or `None` if no such record may be acquired.
    pub(super) fn choose_next_records(&self, next_new_offset: Option<Offset>, log_end: Offset) -> Option<NextRecords> {
        let older_new = |entry: &DeliveryOrderEntry| {
            entry.log_end_when_ready.filter(|end| next_new_offset.is_some_and(|next| next < *end))
        };
        let yields =
            self.has_retry_backlog && self.has_retry_had_turn && next_new_offset.is_some_and(|next| next < log_end);
        let retry = self.retries.front().filter(|retry| !yields && older_new(retry).is_none());
        let entry = match (retry, self.unblocked_by_key.front()) {
            (Some(retry), Some(successor)) if retry.sequence < successor.sequence => retry,
            (Some(retry), None) => retry,
            (_, Some(successor)) => match older_new(successor).filter(|_| self.should_deliver_new_record_next) {
                Some(end) => return Some(NextRecords::NewBelow(end)),
                None => successor,
            },
            (None, None) => {
                let end = self.retries.front().and_then(older_new).unwrap_or(Offset::MAX);
                return next_new_offset.map(|_| NextRecords::NewBelow(end));
            }
        };
        first_offset_run_of_entry(&self.runs, entry).map(|(first, run)| NextRecords::DeliverableOffsetRun(first, run))
    }

    pub(super) fn on_new_records_delivered(&mut self) {
        (self.should_deliver_new_record_next, self.has_retry_had_turn) = (false, false);
    }

    pub(super) fn on_successor_delivered(&mut self) {
        self.should_deliver_new_record_next = true;
    }

    pub(super) fn on_retry_delivered(&mut self) {
        self.has_retry_had_turn = true;
    }

    /// Returns when the first queued retry became due.
    pub(super) fn first_retry_due_time(&self) -> Option<Timestamp> {
        first_offset_run_of_entry(&self.runs, self.retries.front()?).map(|(_, run)| run.due_at)
    }

    /// Returns the due time of the first queued retry, if it is not known where the log ended at that time.
    pub(super) fn retry_due_time_with_unknown_log_end(&self) -> Option<Timestamp> {
        self.retries.front().filter(|entry| entry.log_end_when_ready.is_none())?;
        self.first_retry_due_time()
    }

    /// Stores where the log ended when the first queued retry became due. The caller looks this offset up for the time
    /// that `retry_due_time_with_unknown_log_end` returns.
    pub(super) fn set_log_end_at_retry_due_time(&mut self, log_end: Offset) {
        if let Some(entry) = self.retries.front_mut() {
            entry.log_end_when_ready.get_or_insert(log_end);
        }
    }

    /// Removes the records in a range of offsets.
    pub(super) fn remove_range(&mut self, first: Offset, last: Offset) {
        if self.runs.remove_range(first, last).is_empty() {
            return;
        }
        for entries in [&mut self.retries, &mut self.unblocked_by_key] {
            while entries.front().is_some_and(|entry| first_offset_run_of_entry(&self.runs, entry).is_none()) {
                entries.pop_front();
            }
        }
    }
}

fn first_offset_run_of_entry(
    runs: &OffsetRunMap<DeliverableOffsetRun>,
    entry: &DeliveryOrderEntry,
) -> Option<(Offset, DeliverableOffsetRun)> {
    runs.runs_starting_within(entry.first, entry.last).find(|(_, run)| run.sequence == entry.sequence)
}

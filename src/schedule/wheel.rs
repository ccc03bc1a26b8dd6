//! The timing wheel, which processes one slot after another as their hours arrive.
//!
//! Each hour has three phases:
//!
//! 1. Its slot is read once from start to end, and the due time and offset of each entry are kept in memory.
//! 2. Entries are sent when they are due. Entries that are added meanwhile are read as they arrive.
//! 3. When the hour ends, new entries go to the next hour's slot. Entries for a later revolution are appended again,
//!    and everything before them is deleted.
//!
//! Progress is committed after a second or 1000 records, whichever comes first, and never before the records are
//! durable in their topics. After a crash that loses no commit, at most 1000 records are therefore sent twice.

use std::time::{Duration, Instant};

use super::entry::cancelled_id;
use super::progress::WheelProgress;
use super::schedule::{CLOCK_CHECK_INTERVAL, Schedule, slot_name};
use super::sending::{DueSend, FailureAction};
use super::slot::{Hour, hour_of, next_hour, slot_of};
use super::waiting::{IN_MEMORY_MAX, UnsentEntries};
use crate::client::OffsetAndMetadata;
use crate::error::{ErrorKind, Result};
use crate::group::GroupCoordinator;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, SCHEDULE_PARTITIONS, Topic};
use crate::types::{Offset, TopicPartition};

/// The group whose committed offsets store the wheel's progress.
pub(super) const GROUP: &str = "__schedule";

/// The maximum number of records that are sent between two commits.
const RECORDS_PER_COMMIT: usize = 1000;

/// The number of fetches, of up to 1 MiB each, after which the wheel yields the timer thread to other tasks.
const FETCHES_PER_RUN: usize = 8;

/// The maximum number of scheduled records per batch when they are copied within the schedule topic. It is small,
/// because each record is later read individually, which reads its whole batch.
const MOVE_BATCH_RECORDS: usize = 32;

#[derive(Debug)]
pub(super) struct TimingWheel {
    progress: WheelProgress,
    /// Whether `progress` is only a guess, because nothing was committed. The first scheduled record then sets the
    /// starting hour.
    is_new: bool,
    /// The progress in the last commit.
    last_commit: Option<WheelProgress>,
    last_commit_at: Option<Instant>,
    /// The number of records that were sent since the last commit.
    uncommitted_count: usize,
    /// The offset up to which the current hour's partition has been read, or `None` if reading has not started.
    read_to: Option<Offset>,
    /// The end offset of the current hour's partition at the last check. Nothing is sent until the partition is read up
    /// to here, because a later record may cancel an earlier one. Sending starts sooner only if [overdue records fill
    /// the in-memory index](UnsentEntries::is_full).
    read_target: Offset,
    unsent: UnsentEntries,
    sending: Option<DueSend>,
    /// Whether the current hour's partition also holds records that are due in a later revolution of the wheel.
    has_later_entries: bool,
    /// Set once the current hour has ended.
    ending: Option<EndingHour>,
    /// The schedule partitions that records were copied to, with their end offsets, kept until those writes are synced.
    moved_to: Vec<(Arc<Partition>, Offset)>,
    /// The schedule partitions whose processed records could not be deleted, each with the offset after those records.
    /// They are persisted with the next offset commit.
    uncleared: Vec<(TopicPartition, Offset, String)>,
    /// The number of sends so far, which drives the round-robin choice of partitions.
    send_count: usize,
    in_memory_max: usize,
    /// Whether the error that currently blocks the wheel has been logged.
    has_logged_error: bool,
}

/// The state of an hour that has ended, while its partition of the schedule topic is being emptied.
#[derive(Clone, Copy, Debug)]
struct EndingHour {
    next: Hour,
    /// The end offset of the hour's partition at the moment when new records were redirected to the next hour's
    /// partition.
    end: Offset,
}

impl TimingWheel {
    /// Creates a wheel that resumes at the committed progress, or starts at hour `first` if there is none.
    pub(super) fn new(last_commit: Option<WheelProgress>, first: Hour) -> Self {
        TimingWheel {
            progress: last_commit.unwrap_or(WheelProgress::start_of(first)),
            is_new: last_commit.is_none(),
            last_commit,
            last_commit_at: None,
            uncommitted_count: 0,
            read_to: None,
            read_target: 0,
            unsent: UnsentEntries::new(IN_MEMORY_MAX),
            sending: None,
            has_later_entries: false,
            ending: None,
            moved_to: Vec::new(),
            uncleared: Vec::new(),
            send_count: 0,
            in_memory_max: IN_MEMORY_MAX,
            has_logged_error: false,
        }
    }

    /// Returns the progress that was committed before the broker was opened, if any.
    pub(super) fn load_committed(coordinator: &GroupCoordinator) -> Option<WheelProgress> {
        let slots: Vec<_> = (0..SCHEDULE_PARTITIONS).map(slot_name).collect();
        let load_committed = coordinator.committed(GROUP, &slots).ok()?;
        let progress = |load_committed: OffsetAndMetadata| {
            WheelProgress::from_text(load_committed.metadata(), load_committed.offset())
        };
        load_committed.into_iter().flatten().filter_map(progress).max_by_key(|progress| progress.hour)
    }

    #[cfg(all(test, feature = "simulation"))]
    pub(super) fn limit_memory(&mut self, entries: usize) {
        self.in_memory_max = entries;
        self.unsent = UnsentEntries::new(entries);
    }

    pub(super) fn hour(&self) -> Hour {
        self.progress.hour
    }

    pub(super) fn progress(&self) -> WheelProgress {
        self.progress
    }

    /// Returns a new wheel that restarts from the last commit, discarding all other state.
    pub(super) fn restarted(&self) -> Self {
        TimingWheel { is_new: self.is_new, ..TimingWheel::new(self.last_commit, self.progress.hour) }
    }

    /// Does a bounded amount of due work, and returns the delay until the next call. Returns `None` if nothing was ever
    /// scheduled or the broker is closed. The caller must not hold a lock.
    pub(super) fn run(&mut self, schedule: &Schedule) -> Option<Duration> {
        let outcome = schedule.topic().and_then(|topic| topic.map(|topic| self.advance(schedule, &topic)).transpose());
        if self.sending.is_none() && self.moved_to.is_empty() && self.uncleared.is_empty() {
            schedule.overdue.lock().advance(self.progress);
        }
        let error = match outcome {
            Ok(next_delay) => {
                self.has_logged_error = false;
                return next_delay;
            }
            Err(error) => error,
        };
        if *error.kind() == ErrorKind::Closed {
            return None;
        }
        if !std::mem::replace(&mut self.has_logged_error, true) {
            tracing::error!("cannot send scheduled records; retrying every second: {error}");
        }
        Some(CLOCK_CHECK_INTERVAL)
    }

    fn advance(&mut self, schedule: &Schedule, topic: &Topic) -> Result<Duration> {
        const IMMEDIATELY: Duration = Duration::ZERO;
        if self.sending.is_none() {
            self.poll_clock_and_slot(schedule, topic)?;
            let slot = topic.partition(slot_of(self.progress.hour))?;
            if !self.read_slot(schedule, slot)? {
                return Ok(IMMEDIATELY);
            }
            self.start_due_send(schedule)?;
        }
        let slot = topic.partition(slot_of(self.progress.hour))?;
        if let Some(sending) = &mut self.sending {
            let next = self.ending.map_or(self.progress.hour + 1, |ending| ending.next);
            sending.run(schedule, slot, &self.unsent, next)?;
            if !sending.has_unsent() {
                self.progress = sending.progress_after;
                self.sending = None;
            }
            return Ok(IMMEDIATELY);
        }
        if self.unsent.take_needs_reread() {
            self.read_to = Some(self.first_offset(slot)?);
            return Ok(IMMEDIATELY);
        }
        if let Some(ending) = self.ending {
            self.end_hour(schedule, slot, ending)?;
            return Ok(IMMEDIATELY);
        }
        self.commit_periodically(schedule)?;
        Ok(self.next_delay(schedule))
    }

    /// Reads the wall clock and the end offset of the current hour's partition, and skips past hours whose partitions
    /// are empty.
    fn poll_clock_and_slot(&mut self, schedule: &Schedule, topic: &Topic) -> Result<()> {
        if self.ending.is_some() || self.read_to.is_some_and(|read_to| read_to < self.read_target) {
            return Ok(()); // finish the work in progress first
        }
        let now = schedule.clock.now();
        self.adopt_initial_hour(schedule);
        loop {
            let slot = topic.partition(slot_of(self.progress.hour))?;
            let next = next_hour(self.progress.hour, hour_of(now));
            let mut position = schedule.position.write();
            position.checked_at = now;
            let (start, end) = match (slot.log_start(), slot.log_end()) {
                (Ok(start), Ok(end)) => (start, end),
                (Err(error), _) | (_, Err(error)) => {
                    let Some(next) = next else { return Err(error) };
                    // Skip this hour. If its partition is repaired, its records are sent in the wheel's next
                    // revolution.
                    position.hour = Some(next);
                    drop(position);
                    tracing::error!(
                        "skipping one hour's scheduled records, because the partition that stores them cannot be \
                     read: {error}"
                    );
                    self.start_hour(next);
                    continue;
                }
            };
            match next {
                Some(next) if start == end => {
                    position.hour = Some(next);
                    drop(position);
                    self.start_hour(next);
                }
                next => {
                    if let Some(next) = next {
                        position.hour = Some(next);
                        self.ending = Some(EndingHour { next, end });
                    }
                    drop(position);
                    if self.read_to.is_none() {
                        self.progress.moved = self.progress.moved.max(processed_end(schedule, slot));
                        self.read_to = Some(self.first_offset(slot)?);
                    }
                    self.read_target = end;
                    return Ok(());
                }
            }
        }
    }

    /// If the wheel has no committed progress, moves it to the hour in which the first record was scheduled.
    fn adopt_initial_hour(&mut self, schedule: &Schedule) {
        if std::mem::replace(&mut self.is_new, false)
            && let Some(hour) = schedule.position.read().hour
        {
            self.progress = WheelProgress::start_of(hour);
        }
    }

    /// Returns the offset of the first record in the schedule partition `slot` that has been neither deleted nor moved
    /// elsewhere.
    fn first_offset(&self, slot: &Partition) -> Result<Offset> {
        Ok(slot.log_start()?.max(self.progress.moved))
    }

    fn start_hour(&mut self, hour: Hour) {
        self.progress = WheelProgress::start_of(hour);
        (self.read_to, self.read_target) = (None, 0);
        self.unsent = UnsentEntries::new(self.in_memory_max);
        (self.has_later_entries, self.ending) = (false, None);
    }

    /// Reads more of `slot`, the current hour's partition, up to `read_target`. Returns false if more must be read
    /// before records can be sent.
    fn read_slot(&mut self, schedule: &Schedule, slot: &Arc<Partition>) -> Result<bool> {
        if slot.high_watermark()? < self.read_target
            && let Err(error) = slot.sync_to(self.read_target)
        {
            if FailureAction::for_error(&error) != FailureAction::Defer {
                return Err(error);
            }
            // Entries above the high watermark were never acknowledged, and stay invisible until the broker is
            // reopened.
            self.read_target = slot.high_watermark()?;
            if let Some(ending) = &mut self.ending {
                ending.end = self.read_target;
            }
        }
        for _ in 0..FETCHES_PER_RUN {
            let Some(read_to) = self.read_to.filter(|read_to| *read_to < self.read_target) else { return Ok(true) };
            if self.unsent.is_full() {
                return Ok(true);
            }
            let (from, read_target) = (read_to.max(slot.log_start()?), self.read_target);
            let entries = schedule.read(slot, from, &FetchOptions::new())?;
            for entry in entries.iter().take_while(|entry| entry.offset() < read_target) {
                self.index_entry(&entry);
            }
            let next = entries.next_offset().min(read_target);
            self.read_to = Some(if next <= read_to { read_target } else { next }); // without progress, no more entries are visible
        }
        Ok(false)
    }

    fn index_entry(&mut self, entry: &Record<'_>) {
        let key = (entry.timestamp(), entry.offset());
        if self.progress.hour < hour_of(key.0) {
            self.has_later_entries = true;
        } else if let Some(id) = cancelled_id(entry) {
            self.unsent.cancel(id);
        } else if self.progress.covers(key) {
            // The entry was already sent.
        } else if key < self.progress.sent {
            self.unsent.add_late(key);
        } else {
            self.unsent.add(key);
        }
    }

    /// Starts sending the entries that are due.
    fn start_due_send(&mut self, schedule: &Schedule) -> Result<()> {
        if RECORDS_PER_COMMIT <= self.uncommitted_count {
            self.commit(schedule)?;
        }
        let now = schedule.position.read().checked_at;
        let taken = self.unsent.take_due(now, RECORDS_PER_COMMIT - self.uncommitted_count);
        if taken.keys.is_empty() {
            return Ok(());
        }
        let read_to = self.read_to.unwrap_or(self.read_target);
        let after = WheelProgress {
            sent: taken.last.map_or(self.progress.sent, |(time, offset)| (time, offset + 1)),
            late: self.unsent.first_late().unwrap_or(read_to),
            ..self.progress
        };
        schedule.position.write().taken = after;
        self.uncommitted_count += taken.keys.len();
        self.send_count += 1;
        self.sending = Some(DueSend::new(taken.keys, after, self.send_count));
        Ok(())
    }

    /// Performs the next step of emptying `slot`, the schedule partition of an hour that has ended.
    fn end_hour(&mut self, schedule: &Schedule, slot: &Arc<Partition>, ending: EndingHour) -> Result<()> {
        let from = self.first_offset(slot)?;
        // Entries of this hour can only be unsent if the clock was set back.
        if from < ending.end && (self.has_later_entries || !self.unsent.is_empty()) {
            return self.move_unsent_entries(schedule, slot, from, ending);
        }
        self.sync_moved(schedule)?;
        let cleared = slot.delete_records(ending.end).map(drop);
        if let Err(error) = &cleared {
            if FailureAction::for_error(error) != FailureAction::Defer {
                return cleared;
            }
            // The slot's partition has failed. Later hours must not wait for its repair.
            tracing::error!(
                "cannot delete the already processed scheduled records of a past hour; they stay on disk: {error}"
            );
            self.uncleared.push((slot.name().clone(), ending.end, PROCESSED_MARKER.to_owned()));
        }
        self.start_hour(ending.next);
        cleared.or_else(|_| self.commit(schedule))
    }

    /// Syncs the schedule partitions that records were copied to. Until the copies are durable, the originals must not
    /// be recorded as moved.
    fn sync_moved(&mut self, schedule: &Schedule) -> Result<()> {
        let synced = schedule.topics.flusher().sync_thread.sync_to(&self.moved_to);
        synced.into_iter().collect::<Result<()>>()?;
        self.moved_to.clear();
        Ok(())
    }

    /// Copies a bounded number of unsent records from `slot` to the schedule partitions for their due hours, and
    /// commits the progress.
    fn move_unsent_entries(
        &mut self,
        schedule: &Schedule,
        slot: &Arc<Partition>,
        from: Offset,
        ending: EndingHour,
    ) -> Result<()> {
        if 0 < self.uncommitted_count {
            self.commit(schedule)?; // so that a crash repeats sends or moves, but not both
        }
        let now = schedule.position.read().checked_at;
        let mut records = schedule.read(slot, from, &FetchOptions::new())?;
        let mut moved = 0;
        while moved < RECORDS_PER_COMMIT {
            let target = |entry: &Record<'_>| {
                let hour = hour_of(entry.timestamp());
                let key = (entry.timestamp(), entry.offset());
                let is_processed = if cancelled_id(entry).is_some() { key.0 <= now } else { self.progress.covers(key) };
                (self.progress.hour < hour || !is_processed).then_some(hour.max(ending.next))
            };
            let rest = || records.iter().take_while(|entry| entry.offset() < ending.end);
            let Some(hour) = rest().next().map(|first| target(&first)) else {
                let next = records.next_offset();
                self.progress.moved = if next <= from { ending.end } else { next.min(ending.end) };
                break;
            };
            let batch_records = MOVE_BATCH_RECORDS.min(RECORDS_PER_COMMIT - moved);
            let count = rest().take(batch_records).take_while(|entry| target(entry) == hour).count();
            let run = records.split_to(count);
            if let Some(hour) = hour {
                self.moved_to.extend(schedule.move_entries(slot, hour, &run, count)?);
                moved += count;
            }
            self.progress.moved = run.next_offset();
        }
        self.commit(schedule)
    }

    /// Returns the delay until the wheel must run again.
    fn next_delay(&self, schedule: &Schedule) -> Duration {
        let next = self.unsent.next_due_time().map(|next| next.saturating_sub(schedule.clock.now()).max(1));
        let next = next.and_then(|next| u64::try_from(next).ok()).map(Duration::from_millis);
        next.unwrap_or(CLOCK_CHECK_INTERVAL).min(CLOCK_CHECK_INTERVAL)
    }

    /// Commits the progress if it has changed and the last commit is at least a second old.
    fn commit_periodically(&mut self, schedule: &Schedule) -> Result<()> {
        let has_moved = self.last_commit.is_none_or(|last_commit| last_commit != self.progress);
        let is_commit_due = |last_commit_at: Instant| {
            CLOCK_CHECK_INTERVAL <= schedule.clock.instant().saturating_duration_since(last_commit_at)
        };
        if has_moved && self.last_commit_at.is_none_or(is_commit_due) { self.commit(schedule) } else { Ok(()) }
    }

    /// Commits the progress. On return, the commit is as durable as `offsets.topic.durability` requires.
    pub(super) fn commit(&mut self, schedule: &Schedule) -> Result<()> {
        if schedule.topic()?.is_none() {
            return Ok(());
        }
        self.adopt_initial_hour(schedule);
        if self.last_commit == Some(self.progress) {
            return Ok(());
        }
        self.sync_moved(schedule)?;
        let offset_of = |progress: WheelProgress| (slot_name(slot_of(progress.hour)), progress.late);
        let (slot, late) = offset_of(self.progress);
        let previous = self.last_commit.map(offset_of).filter(|(previous, _)| *previous != slot);
        let previous = previous.map(|(previous, late)| (previous, late, String::new()));
        let mut offsets: Vec<_> = previous.into_iter().chain(self.uncleared.iter().cloned()).collect(); // a later entry for the same slot wins
        offsets.push((slot, late, self.progress.to_text()));
        schedule.coordinator.commit_internal_offsets(GROUP, &offsets)?;
        self.uncleared.clear();
        (self.last_commit, self.last_commit_at, self.uncommitted_count) =
            (Some(self.progress), Some(schedule.clock.instant()), 0);
        Ok(())
    }
}

/// Returns the offset after the already processed records of the schedule partition `slot`, if they could not be
/// deleted when their hour ended. Otherwise returns 0.
pub(super) fn processed_end(schedule: &Schedule, slot: &Partition) -> Offset {
    let committed = schedule.coordinator.committed(GROUP, std::slice::from_ref(slot.name())).unwrap_or_default();
    let done = committed.into_iter().flatten().find(|committed| committed.metadata() == PROCESSED_MARKER);
    done.map_or(0, |done| done.offset())
}

/// The offset commit metadata which means that all records of a schedule partition below the committed offset were
/// processed.
pub(super) const PROCESSED_MARKER: &str = "done";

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
//! durable in their topics. After a crash, at most 1000 records are therefore sent twice.

use std::time::{Duration, Instant};

use super::entry::cancelled;
use super::progress::Progress;
use super::schedule::{LOOK_INTERVAL, Schedule, slot_name};
use super::sending::{Fate, Sending};
use super::slot::{Hour, hour_of, next_hour, slot_of};
use super::waiting::{IN_MEMORY_MAX, Waiting};
use crate::client::OffsetAndMetadata;
use crate::error::{ErrorKind, Result};
use crate::group::Coordinator;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, SCHEDULE_PARTITIONS, Topic};
use crate::types::{Offset, TopicPartition};

/// The group whose committed offsets store the wheel's progress.
pub(super) const GROUP: &str = "__schedule";

/// The maximum number of records that are sent between two commits.
const BETWEEN_COMMITS: usize = 1000;

/// The number of fetches, of up to 1 MiB each, after which the wheel yields the timer thread to other tasks.
const READS_AT_A_TIME: usize = 8;

/// The maximum number of entries that are moved in one batch. It is small, because each entry is later read
/// individually.
const MOVED_TOGETHER: usize = 32;

#[derive(Debug)]
pub(super) struct Wheel {
    progress: Progress,
    /// Whether `progress` is only a guess, because nothing was committed. The first scheduled record then sets the
    /// starting hour.
    is_new: bool,
    /// The progress in the last commit.
    noted: Option<Progress>,
    noted_at: Option<Instant>,
    /// The number of records that were sent since the last commit.
    unnoted: usize,
    /// The offset up to which the slot has been read, or `None` if reading has not started.
    read_to: Option<Offset>,
    /// The slot's end offset at the last check. Nothing is sent until the slot is read up to here, because a
    /// cancellation follows the record that it cancels.
    goal: Offset,
    waiting: Waiting,
    sending: Option<Sending>,
    /// Whether the slot has entries for a later revolution.
    has_later: bool,
    /// Set once the current hour has ended.
    ending: Option<Ending>,
    /// The slots and end offsets to which entries were moved, until those writes are durable.
    moved_to: Vec<(Arc<Partition>, Offset)>,
    /// The slots whose processed entries cannot be deleted, with the end offsets of those entries. They are stored with
    /// the next commit.
    uncleared: Vec<(TopicPartition, Offset, String)>,
    /// The number of sends so far, which drives the round-robin choice of partitions.
    parts: usize,
    in_memory_max: usize,
    /// Whether the error that currently blocks the wheel has been logged.
    has_told: bool,
}

/// The state of an hour that has ended and whose slot is being cleared.
#[derive(Clone, Copy, Debug)]
struct Ending {
    next: Hour,
    /// The slot's end offset at the moment when new entries were redirected to the next hour.
    end: Offset,
}

impl Wheel {
    /// Creates a wheel that resumes at the committed progress, or starts at hour `first` if there is none.
    pub(super) fn new(noted: Option<Progress>, first: Hour) -> Self {
        Wheel {
            progress: noted.unwrap_or(Progress::begin(first)),
            is_new: noted.is_none(),
            noted,
            noted_at: None,
            unnoted: 0,
            read_to: None,
            goal: 0,
            waiting: Waiting::new(IN_MEMORY_MAX),
            sending: None,
            has_later: false,
            ending: None,
            moved_to: Vec::new(),
            uncleared: Vec::new(),
            parts: 0,
            in_memory_max: IN_MEMORY_MAX,
            has_told: false,
        }
    }

    /// Returns the progress that was committed before the broker was opened, if any.
    pub(super) fn committed(coordinator: &Coordinator) -> Option<Progress> {
        let slots: Vec<_> = (0..SCHEDULE_PARTITIONS).map(slot_name).collect();
        let committed = coordinator.committed(GROUP, &slots).ok()?;
        let progress = |committed: OffsetAndMetadata| Progress::from_text(committed.metadata(), committed.offset());
        committed.into_iter().flatten().filter_map(progress).max_by_key(|progress| progress.hour)
    }

    #[cfg(all(test, feature = "simulation"))]
    pub(super) fn limit_memory(&mut self, entries: usize) {
        self.in_memory_max = entries;
        self.waiting = Waiting::new(entries);
    }

    pub(super) fn hour(&self) -> Hour {
        self.progress.hour
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress
    }

    /// Returns a new wheel that restarts from the last commit, discarding all other state.
    pub(super) fn anew(&self) -> Self {
        Wheel { is_new: self.is_new, ..Wheel::new(self.noted, self.progress.hour) }
    }

    /// Does a bounded amount of due work, and returns the delay until the next call. Returns `None` if nothing was ever
    /// scheduled or the broker is closed. The caller must not hold a lock.
    pub(super) fn turn(&mut self, schedule: &Schedule) -> Option<Duration> {
        let outcome = schedule.topic().and_then(|topic| topic.map(|topic| self.go_on(schedule, &topic)).transpose());
        if self.sending.is_none() && self.moved_to.is_empty() && self.uncleared.is_empty() {
            schedule.overdue.lock().advance(self.progress);
        }
        let error = match outcome {
            Ok(pause) => {
                self.has_told = false;
                return pause;
            }
            Err(error) => error,
        };
        if *error.kind() == ErrorKind::Closed {
            return None;
        }
        if !std::mem::replace(&mut self.has_told, true) {
            tracing::error!("cannot send scheduled records; retrying every second: {error}");
        }
        Some(LOOK_INTERVAL)
    }

    fn go_on(&mut self, schedule: &Schedule, topic: &Topic) -> Result<Duration> {
        const AT_ONCE: Duration = Duration::ZERO;
        if self.sending.is_none() {
            self.look(schedule, topic)?;
            let slot = topic.partition(slot_of(self.progress.hour))?;
            if !self.read_on(schedule, slot)? {
                return Ok(AT_ONCE);
            }
            self.take_due(schedule)?;
        }
        let slot = topic.partition(slot_of(self.progress.hour))?;
        if let Some(sending) = &mut self.sending {
            let next = self.ending.map_or(self.progress.hour + 1, |ending| ending.next);
            sending.run(schedule, slot, &self.waiting, next)?;
            if !sending.goes_on() {
                self.progress = sending.after;
                self.sending = None;
            }
            return Ok(AT_ONCE);
        }
        if self.waiting.read_again() {
            self.read_to = Some(self.first_offset(slot)?);
            return Ok(AT_ONCE);
        }
        if let Some(ending) = self.ending {
            self.end_hour(schedule, slot, ending)?;
            return Ok(AT_ONCE);
        }
        self.note_at_times(schedule)?;
        Ok(self.pause(schedule))
    }

    /// Reads the clock and the slot's end offset, and skips past hours whose slots are empty.
    fn look(&mut self, schedule: &Schedule, topic: &Topic) -> Result<()> {
        if self.ending.is_some() || self.read_to.is_some_and(|read_to| read_to < self.goal) {
            return Ok(()); // finish the work in progress first
        }
        let now = schedule.clock.now();
        self.find_hour(schedule);
        loop {
            let slot = topic.partition(slot_of(self.progress.hour))?;
            let next = next_hour(self.progress.hour, hour_of(now));
            let mut position = schedule.position.write();
            position.looked_at = now;
            let (start, end) = match (slot.log_start(), slot.log_end()) {
                (Ok(start), Ok(end)) => (start, end),
                (Err(error), _) | (_, Err(error)) => {
                    let Some(next) = next else { return Err(error) };
                    // After a repair, the slot's records are sent in the next revolution.
                    position.hour = Some(next);
                    drop(position);
                    tracing::error!("skipping an hour of the schedule whose partition cannot be read: {error}");
                    self.begin(next);
                    continue;
                }
            };
            match next {
                Some(next) if start == end => {
                    position.hour = Some(next);
                    drop(position);
                    self.begin(next);
                }
                next => {
                    if let Some(next) = next {
                        position.hour = Some(next);
                        self.ending = Some(Ending { next, end });
                    }
                    drop(position);
                    if self.read_to.is_none() {
                        self.progress.moved = self.progress.moved.max(done_with(schedule, slot));
                        self.read_to = Some(self.first_offset(slot)?);
                    }
                    self.goal = end;
                    return Ok(());
                }
            }
        }
    }

    /// Moves a wheel without committed progress to the hour that the first scheduled record has chosen.
    fn find_hour(&mut self, schedule: &Schedule) {
        if std::mem::replace(&mut self.is_new, false)
            && let Some(hour) = schedule.position.read().hour
        {
            self.progress = Progress::begin(hour);
        }
    }

    /// Returns the offset of the first entry in a slot that has been neither deleted nor moved.
    fn first_offset(&self, slot: &Partition) -> Result<Offset> {
        Ok(slot.log_start()?.max(self.progress.moved))
    }

    fn begin(&mut self, hour: Hour) {
        self.progress = Progress::begin(hour);
        (self.read_to, self.goal) = (None, 0);
        self.waiting = Waiting::new(self.in_memory_max);
        (self.has_later, self.ending) = (false, None);
    }

    /// Reads the slot towards `read_target`. Returns false if more must be read before records can be sent.
    fn read_on(&mut self, schedule: &Schedule, slot: &Arc<Partition>) -> Result<bool> {
        if slot.high_watermark()? < self.goal
            && let Err(error) = slot.sync_to(self.goal)
        {
            if Fate::of(&error) != Fate::PutOff {
                return Err(error);
            }
            // Entries above the high watermark were never acknowledged, and stay invisible until the broker is
            // reopened.
            self.goal = slot.high_watermark()?;
            if let Some(ending) = &mut self.ending {
                ending.end = self.goal;
            }
        }
        for _ in 0..READS_AT_A_TIME {
            let Some(read_to) = self.read_to.filter(|read_to| *read_to < self.goal) else { return Ok(true) };
            if self.waiting.is_full() {
                return Ok(true);
            }
            let (from, goal) = (read_to.max(slot.log_start()?), self.goal);
            let entries = schedule.read(slot, from, &FetchOptions::new())?;
            for entry in entries.iter().take_while(|entry| entry.offset() < goal) {
                self.note_entry(&entry);
            }
            let next = entries.next_offset().min(goal);
            self.read_to = Some(if next <= read_to { goal } else { next }); // without progress, no more entries are visible
        }
        Ok(false)
    }

    fn note_entry(&mut self, entry: &Record<'_>) {
        let key = (entry.timestamp(), entry.offset());
        if self.progress.hour < hour_of(key.0) {
            self.has_later = true;
        } else if let Some(id) = cancelled(entry) {
            self.waiting.cancel(id);
        } else if self.progress.covers(key) {
            // The entry was already sent.
        } else if key < self.progress.sent {
            self.waiting.add_late(key);
        } else {
            self.waiting.add(key);
        }
    }

    /// Starts sending the entries that are due.
    fn take_due(&mut self, schedule: &Schedule) -> Result<()> {
        if BETWEEN_COMMITS <= self.unnoted {
            self.commit(schedule)?;
        }
        let now = schedule.position.read().looked_at;
        let taken = self.waiting.take(now, BETWEEN_COMMITS - self.unnoted);
        if taken.keys.is_empty() {
            return Ok(());
        }
        let read_to = self.read_to.unwrap_or(self.goal);
        let after = Progress {
            sent: taken.last.map_or(self.progress.sent, |(time, offset)| (time, offset + 1)),
            late: self.waiting.first_late().unwrap_or(read_to),
            ..self.progress
        };
        schedule.position.write().taken = after;
        self.unnoted += taken.keys.len();
        self.parts += 1;
        self.sending = Some(Sending::new(taken.keys, after, self.parts));
        Ok(())
    }

    /// Performs the next step of clearing the slot of an hour that has ended.
    fn end_hour(&mut self, schedule: &Schedule, slot: &Arc<Partition>, ending: Ending) -> Result<()> {
        let from = self.first_offset(slot)?;
        // Entries of this hour can only be unsent if the clock was set back.
        if from < ending.end && (self.has_later || !self.waiting.is_empty()) {
            return self.move_some(schedule, slot, from, ending);
        }
        self.sync_moved(schedule)?;
        let cleared = slot.delete_records(ending.end).map(drop);
        if let Err(error) = &cleared {
            if Fate::of(error) != Fate::PutOff {
                return cleared;
            }
            // The slot's partition has failed. Later hours must not wait for its repair.
            tracing::error!("cannot delete the records of a finished hour of the schedule; they stay on disk: {error}");
            self.uncleared.push((slot.name().clone(), ending.end, DONE.to_owned()));
        }
        self.begin(ending.next);
        cleared.or_else(|_| self.commit(schedule))
    }

    /// Syncs the moved entries. Until then they must not count as moved in their old slot.
    fn sync_moved(&mut self, schedule: &Schedule) -> Result<()> {
        let synced = schedule.topics.flusher().committer.sync_to(&self.moved_to);
        synced.into_iter().collect::<Result<()>>()?;
        self.moved_to.clear();
        Ok(())
    }

    /// Moves a bounded number of unsent entries to the slots of their hours, and commits.
    fn move_some(&mut self, schedule: &Schedule, slot: &Arc<Partition>, from: Offset, ending: Ending) -> Result<()> {
        if 0 < self.unnoted {
            self.commit(schedule)?; // so that a crash repeats sends or moves, but not both
        }
        let now = schedule.position.read().looked_at;
        let mut records = schedule.read(slot, from, &FetchOptions::new())?;
        let mut moved = 0;
        while moved < BETWEEN_COMMITS {
            let target = |entry: &Record<'_>| {
                let hour = hour_of(entry.timestamp());
                let key = (entry.timestamp(), entry.offset());
                let is_over = if cancelled(entry).is_some() { key.0 <= now } else { self.progress.covers(key) };
                (self.progress.hour < hour || !is_over).then_some(hour.max(ending.next))
            };
            let rest = || records.iter().take_while(|entry| entry.offset() < ending.end);
            let Some(hour) = rest().next().map(|first| target(&first)) else {
                let next = records.next_offset();
                self.progress.moved = if next <= from { ending.end } else { next.min(ending.end) };
                break;
            };
            let together = MOVED_TOGETHER.min(BETWEEN_COMMITS - moved);
            let count = rest().take(together).take_while(|entry| target(entry) == hour).count();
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
    fn pause(&self, schedule: &Schedule) -> Duration {
        let next = self.waiting.next().map(|next| next.saturating_sub(schedule.clock.now()).max(1));
        let next = next.and_then(|next| u64::try_from(next).ok()).map(Duration::from_millis);
        next.unwrap_or(LOOK_INTERVAL).min(LOOK_INTERVAL)
    }

    /// Commits the progress if it has changed and the last commit is at least a second old.
    fn note_at_times(&mut self, schedule: &Schedule) -> Result<()> {
        let has_moved = self.noted.is_none_or(|noted| noted != self.progress);
        let is_over = |noted_at: Instant| LOOK_INTERVAL <= schedule.clock.instant().saturating_duration_since(noted_at);
        if has_moved && self.noted_at.is_none_or(is_over) { self.commit(schedule) } else { Ok(()) }
    }

    /// Commits the progress. The commit is durable on return.
    pub(super) fn commit(&mut self, schedule: &Schedule) -> Result<()> {
        if schedule.topic()?.is_none() {
            return Ok(());
        }
        self.find_hour(schedule);
        if self.noted == Some(self.progress) {
            return Ok(());
        }
        self.sync_moved(schedule)?;
        let offset_of = |progress: Progress| (slot_name(slot_of(progress.hour)), progress.late);
        let (slot, late) = offset_of(self.progress);
        let former = self.noted.map(offset_of).filter(|(former, _)| *former != slot);
        let former = former.map(|(former, late)| (former, late, String::new()));
        let mut offsets: Vec<_> = former.into_iter().chain(self.uncleared.iter().cloned()).collect(); // a later entry for the same slot wins
        offsets.push((slot, late, self.progress.to_text()));
        schedule.coordinator.note_progress(GROUP, &offsets)?;
        self.uncleared.clear();
        (self.noted, self.noted_at, self.unnoted) = (Some(self.progress), Some(schedule.clock.instant()), 0);
        Ok(())
    }
}

/// Returns the end offset of the processed entries in a slot that could not be cleared when its hour ended, or 0.
pub(super) fn done_with(schedule: &Schedule, slot: &Partition) -> Offset {
    let committed = schedule.coordinator.committed(GROUP, std::slice::from_ref(slot.name())).unwrap_or_default();
    let done = committed.into_iter().flatten().find(|committed| committed.metadata() == DONE);
    done.map_or(0, |done| done.offset())
}

/// The commit metadata that marks the offset as the end of a slot's processed entries.
pub(super) const DONE: &str = "done";

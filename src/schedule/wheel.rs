//! The wheel: one slot after the other, as their hours come.
//!
//! An hour goes like this:
//!
//! 1. Its slot is read once, front to back. What is due in it is in memory then, as time and offset.
//! 2. Entries are sent when they are due, and what is added meanwhile is read as it comes.
//! 3. When the hour is over, what was added goes to the next one. What belongs to a later round is appended again, and all before
//!    it deleted.
//!
//! How far it has come is committed after a second or 1000 records, whichever is first, and never before the records are
//! durable in their topics. So after a crash at most 1000 of them are sent twice.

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

/// The group whose commits say how far the wheel has come.
pub(super) const GROUP: &str = "__schedule";

/// Most records that are sent between two commits.
const BETWEEN_COMMITS: usize = 1000;

/// Fetches of up to a MiB between which others have no turn at the timer.
const READS_AT_A_TIME: usize = 8;

/// Records that are appended again in one batch: few, because each of them is looked up by itself later.
const MOVED_TOGETHER: usize = 32;

#[derive(Debug)]
pub(super) struct Wheel {
    progress: Progress,
    /// Whether that is a guess, and the first record has said where the wheel begins.
    is_new: bool,
    /// What the last commit says.
    noted: Option<Progress>,
    noted_at: Option<Instant>,
    /// Records that were sent since then.
    unnoted: usize,
    /// End of what has been read of the slot; `None` while the hour has not begun.
    read_to: Option<Offset>,
    /// What was there at the last look, all of which is read before anything is sent: what cancels a record comes behind it.
    goal: Offset,
    waiting: Waiting,
    sending: Option<Sending>,
    /// Whether the slot has entries for a later round.
    has_later: bool,
    /// Once the hour is over.
    ending: Option<Ending>,
    /// Where entries were moved to, until that is durable.
    moved_to: Vec<(Arc<Partition>, Offset)>,
    /// Slots that cannot be cleared, with the end of what is done with in them: to be noted with the progress.
    uncleared: Vec<(TopicPartition, Offset, String)>,
    /// Number of parts that were sent.
    parts: usize,
    in_memory_max: usize,
    /// Whether the log has been told what keeps it from going on.
    has_told: bool,
}

/// The end of an hour.
#[derive(Clone, Copy, Debug)]
struct Ending {
    next: Hour,
    /// End of the slot when new entries began to go to the next one.
    end: Offset,
}

impl Wheel {
    /// One that goes on behind what was noted, or else looks for what is there from `first` on.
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

    /// What the broker before has noted, if it was anything.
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

    /// One that begins again with what is known to be right, whatever this one was at.
    pub(super) fn anew(&self) -> Self {
        Wheel { is_new: self.is_new, ..Wheel::new(self.noted, self.progress.hour) }
    }

    /// Does what is due, or a part of it. Returns when to go on; `None` if nothing was ever scheduled, or nothing will come any
    /// more. The caller holds no lock.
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
            tracing::error!("scheduled records wait, and are tried again every second: {error}");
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

    /// Looks at the clock, and at what has been added. Hours that are over and had nothing to send are passed.
    fn look(&mut self, schedule: &Schedule, topic: &Topic) -> Result<()> {
        if self.ending.is_some() || self.read_to.is_some_and(|read_to| read_to < self.goal) {
            return Ok(()); // first things first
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
                    // Its records are there when it is repaired, and come with the next round.
                    position.hour = Some(next);
                    drop(position);
                    tracing::error!("an hour of the schedule cannot be read and is passed over: {error}");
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

    /// A wheel that is new begins with the hour that the first record has found.
    fn find_hour(&mut self, schedule: &Schedule) {
        if std::mem::replace(&mut self.is_new, false)
            && let Some(hour) = schedule.position.read().hour
        {
            self.progress = Progress::begin(hour);
        }
    }

    /// The first entry of a slot that is not done with.
    fn first_offset(&self, slot: &Partition) -> Result<Offset> {
        Ok(slot.log_start()?.max(self.progress.moved))
    }

    fn begin(&mut self, hour: Hour) {
        self.progress = Progress::begin(hour);
        (self.read_to, self.goal) = (None, 0);
        self.waiting = Waiting::new(self.in_memory_max);
        (self.has_later, self.ending) = (false, None);
    }

    /// Reads what is there up to the goal. False if there is more to read.
    fn read_on(&mut self, schedule: &Schedule, slot: &Arc<Partition>) -> Result<bool> {
        if slot.high_watermark()? < self.goal
            && let Err(error) = slot.sync_to(self.goal)
        {
            if Fate::of(&error) != Fate::PutOff {
                return Err(error);
            }
            // What is behind that was never acknowledged, and nobody can see it before the broker is opened again.
            self.goal = slot.high_watermark()?;
            self.ending.iter_mut().for_each(|ending| ending.end = self.goal);
        }
        for _ in 0..READS_AT_A_TIME {
            let Some(read_to) = self.read_to.filter(|read_to| *read_to < self.goal) else { return Ok(true) };
            if self.waiting.is_full() {
                return Ok(true);
            }
            let (from, goal) = (read_to.max(slot.log_start()?), self.goal);
            let entries = schedule.read(slot, from, &FetchOptions::new())?;
            entries.iter().take_while(|entry| entry.offset() < goal).for_each(|entry| self.note_entry(&entry));
            let next = entries.next_offset().min(goal);
            self.read_to = Some(if next <= read_to { goal } else { next }); // there is nothing else to be seen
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
            // It has been sent.
        } else if key < self.progress.sent {
            self.waiting.add_late(key);
        } else {
            self.waiting.add(key);
        }
    }

    /// Begins to send what is due.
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

    /// Does the next thing that the end of an hour asks for.
    fn end_hour(&mut self, schedule: &Schedule, slot: &Arc<Partition>, ending: Ending) -> Result<()> {
        let from = self.first_offset(slot)?;
        // Something waits that is due in it only if the clock was set back.
        if from < ending.end && (self.has_later || !self.waiting.is_empty()) {
            return self.move_some(schedule, slot, from, ending);
        }
        self.sync_moved(schedule)?;
        let cleared = slot.delete_records(ending.end).map(drop);
        if let Err(error) = &cleared {
            if Fate::of(error) != Fate::PutOff {
                return cleared;
            }
            // It takes no changes. The other hours do not wait for somebody to repair it.
            tracing::error!("an hour of the schedule is over and stays on the disk: {error}");
            self.uncleared.push((slot.name().clone(), ending.end, DONE.to_owned()));
        }
        self.begin(ending.next);
        cleared.or_else(|_| self.commit(schedule))
    }

    /// Makes durable what was moved. Until then it is not done with where it was.
    fn sync_moved(&mut self, schedule: &Schedule) -> Result<()> {
        let synced = schedule.topics.flusher().committer.sync_to(&self.moved_to);
        synced.into_iter().collect::<Result<()>>()?;
        self.moved_to.clear();
        Ok(())
    }

    /// Appends some entries again that are still to be sent, to the slots of their hours.
    fn move_some(&mut self, schedule: &Schedule, slot: &Arc<Partition>, from: Offset, ending: Ending) -> Result<()> {
        if 0 < self.unnoted {
            self.commit(schedule)?; // a crash repeats what was sent or what was moved, and not both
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
                self.moved_to.extend(schedule.move_entries((slot, hour), &run, count)?);
                moved += count;
            }
            self.progress.moved = run.next_offset();
        }
        self.commit(schedule)
    }

    /// When to look again.
    fn pause(&self, schedule: &Schedule) -> Duration {
        let next = self.waiting.next().map(|next| next.saturating_sub(schedule.clock.now()).max(1));
        let next = next.and_then(|next| u64::try_from(next).ok()).map(Duration::from_millis);
        next.unwrap_or(LOOK_INTERVAL).min(LOOK_INTERVAL)
    }

    /// Notes how far it has come, if that was not done for a while.
    fn note_at_times(&mut self, schedule: &Schedule) -> Result<()> {
        let has_moved = self.noted.is_none_or(|noted| noted != self.progress);
        let is_over = |noted_at: Instant| LOOK_INTERVAL <= schedule.clock.instant().saturating_duration_since(noted_at);
        if has_moved && self.noted_at.is_none_or(is_over) { self.commit(schedule) } else { Ok(()) }
    }

    /// Notes how far it has come; durable when it returns.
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
        let mut offsets: Vec<_> = former.into_iter().chain(self.uncleared.iter().cloned()).collect(); // the last one counts
        offsets.push((slot, late, self.progress.to_text()));
        schedule.coordinator.note_progress(GROUP, &offsets)?;
        self.uncleared.clear();
        (self.noted, self.noted_at, self.unnoted) = (Some(self.progress), Some(schedule.clock.instant()), 0);
        Ok(())
    }
}

/// End of what is done with in a slot that could not be cleared when its hour was over.
pub(super) fn done_with(schedule: &Schedule, slot: &Partition) -> Offset {
    let committed = schedule.coordinator.committed(GROUP, std::slice::from_ref(slot.name())).unwrap_or_default();
    let done = committed.into_iter().flatten().find(|committed| committed.metadata() == DONE);
    done.map_or(0, |done| done.offset())
}

/// What is committed with that.
pub(super) const DONE: &str = "done";

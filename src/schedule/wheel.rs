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

use std::ops::Range;
use std::time::{Duration, Instant};

use super::entry::cancelled_id;
use super::progress::WheelProgress;
use super::reading::read_record;
use super::schedule::{CLOCK_CHECK_INTERVAL, Schedule, loaded_offsets};
use super::sending::{DueEntriesSender, FailureAction, SendContext};
use super::slot::{Hour, end_of_hour, hour_of, next_hour_towards, wheel_slot_of_hour};
use super::waiting::{MAX_ENTRIES_IN_MEMORY, UnsentEntries};
use crate::cap::Cap;
use crate::collections::SharedSort;
use crate::error::{Error, ErrorKind, Result};
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, SCHEDULE_PARTITIONS, SpaceRequest, Topic, WriteKind};
use crate::types::{Offset, Timestamp};

/// The group whose committed offsets store the wheel's progress.
pub(super) const PROGRESS_GROUP_ID: &str = "__schedule";

/// The maximum number of records that are sent between two commits.
const RECORDS_PER_COMMIT: Cap<usize> = Cap::new(1000, 3);

/// The number of fetches, of up to 1 MiB each, after which the wheel yields the timer thread to other tasks.
const MAX_FETCHES_BEFORE_YIELD: Cap<usize> = Cap::new(8, 1);

/// The maximum number of scheduled records per batch when they are copied within the schedule topic. It is small,
/// because each record is later read individually, which reads its whole batch.
const MAX_MOVED_ENTRIES_PER_BATCH: Cap<usize> = Cap::new(32, 2);

/// The most bytes of entries that are copied within the schedule topic between two commits, unless one batch is larger.
const MOVED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct TimingWheel {
    progress: WheelProgress,
    /// Whether the hour in `progress` is only a guess, because the wheel has never committed its progress. The wheel
    /// then moves to the hour in which the first record is scheduled.
    is_start_hour_provisional: bool,
    /// The timing wheel's progress as it was last committed to `__consumer_offsets`.
    last_commit: Option<WheelProgress>,
    last_commit_at: Option<Instant>,
    /// The number of records that were sent since the last commit.
    records_sent_since_commit: usize,
    /// The offset up to which the current hour's partition has been read, or `None` if reading has not started.
    slot_read_offset: Option<Offset>,
    /// The end offset of the current hour's partition when it was last looked up. No record is sent until the partition
    /// has been read up to this offset, because a cancellation may follow the record.
    slot_read_target_offset: Offset,
    /// While late records fill the in-memory index, `slot_read_offset` stays where it is, and the rest of the partition
    /// is searched only for cancellations. This is the offset that the search has reached.
    cancellation_search_offset: Offset,
    unsent: UnsentEntries,
    sending: Option<DueEntriesSender>,
    /// Whether the current hour's partition also holds records that are due in a later revolution of the wheel.
    has_entries_for_later_revolution: bool,
    /// Set once the current hour has ended.
    hour_rollover: Option<HourRollover>,
    /// The schedule partitions that records were copied to, with their end offsets, kept until those writes are synced.
    unsynced_move_targets: Vec<(Arc<Partition>, Offset)>,
    /// The [left slots](super::left_slots) that remain to be visited after the open, or `None` before they are chosen.
    visits: Option<Vec<SlotVisit>>,
    /// How many times the timing wheel has sent a set of due records. It varies the partition that records without a
    /// key are sent to.
    send_count: usize,
    /// Whether the progress cannot be committed until the next open. The sent records then show that open what was sent.
    has_progress_failed: bool,
    sent_at_last_report: Option<u64>,
}

/// The sending of the entries of a left slot whose hour the wheel has already reached.
#[derive(Debug)]
struct SlotVisit {
    slot: Arc<Partition>,
    /// A wheel that stays at this slot, and neither commits nor changes the schedule's position.
    wheel: TimingWheel,
    /// The next due time, if nothing else remains to be done. Entries can be left before that time if the clock was ahead.
    idle_until: Option<Timestamp>,
}

/// The state of an hour that has ended, while its partition of the schedule topic is being emptied.
#[derive(Clone, Copy, Debug)]
struct HourRollover {
    next_hour: Hour,
    /// The end offset of the hour's partition at the moment when new records were redirected to the next hour's
    /// partition.
    slot_end_offset: Offset,
}

impl TimingWheel {
    /// Creates a wheel that resumes at the committed progress, or starts at hour `first` if there is none.
    pub(super) fn new(last_commit: Option<WheelProgress>, first: Hour) -> Self {
        TimingWheel {
            progress: last_commit.unwrap_or(WheelProgress::at_start_of_hour(first)),
            is_start_hour_provisional: last_commit.is_none(),
            last_commit,
            unsent: UnsentEntries::new(MAX_ENTRIES_IN_MEMORY.get()),
            ..TimingWheel::default()
        }
    }

    #[cfg(all(test, feature = "simulation"))]
    pub(super) fn set_max_entries_in_memory(&mut self, entries: usize) {
        self.unsent = UnsentEntries::new(entries);
    }

    pub(super) fn progress(&self) -> WheelProgress {
        self.progress
    }

    /// Returns a new wheel that restarts from the last commit, discarding all other state.
    pub(super) fn restarted_from_last_commit(&self) -> Self {
        TimingWheel {
            is_start_hour_provisional: self.is_start_hour_provisional,
            ..TimingWheel::new(self.last_commit, self.progress.hour)
        }
    }

    /// Does a bounded amount of due work, and returns the delay until the next call. Returns `None` if nothing was ever
    /// scheduled or the broker is closed. The caller must not hold a lock.
    pub(super) fn process_due_entries(&mut self, schedule: &Schedule) -> Option<Duration> {
        let outcome = schedule.topic().and_then(|topic| topic.map(|topic| self.advance(schedule, &topic)).transpose());
        if self.publish_progress(schedule) {
            self.report_sent_entries(schedule);
        }
        let obstacle = outcome.as_ref().err().cloned().or_else(|| self.full_index_error(schedule));
        let previous_error = std::mem::replace(&mut *schedule.wheel_error.lock(), obstacle.clone());
        let error = match outcome {
            Ok(next_delay) => {
                obstacle.filter(|_| previous_error.is_none()).inspect(|error| tracing::error!("{error}"));
                return next_delay;
            }
            Err(error) => error,
        };
        if *error.kind() == ErrorKind::Closed {
            return None;
        }
        if *error.kind() == ErrorKind::StorageFull && !self.has_progress_failed {
            schedule.observer().inspect(|observer| observer.release_sent_records()); // the wheel may be waiting for their space
        }
        if previous_error.is_none() {
            tracing::error!("cannot send scheduled records; retrying at least once a second: {error}");
        }
        Some(CLOCK_CHECK_INTERVAL)
    }

    /// Lets other threads see the progress, unless some of the entries that it covers are not durable elsewhere yet. Returns whether it has.
    fn publish_progress(&self, schedule: &Schedule) -> bool {
        let is_durable = !self.is_sending() && self.unsynced_move_targets.is_empty();
        if is_durable {
            schedule.overdue.lock().set_wheel_progress(self.progress);
        }
        is_durable
    }

    /// Lets a full store free the sent entries. That reads the whole slot, so it waits until they are a noticeable part of it.
    fn report_sent_entries(&mut self, schedule: &Schedule) {
        let sent = schedule.counts.lock().sent;
        if self.sent_at_last_report.is_none_or(|before| self.unsent.len() as u64 / 8 < sent - before) {
            self.sent_at_last_report = Some(sent);
            schedule.on_entries_sent(wheel_slot_of_hour(self.progress.hour));
        }
    }

    /// Requests admission for the next copies of entries, and returns how many bytes they may have. A full store first frees the originals of
    /// the earlier copies, and the finished jobs among them, which are kept until the commit.
    fn admit_copies(&mut self, schedule: &Schedule) -> u64 {
        let request = SpaceRequest::new(WriteKind::Move, 1);
        if !schedule.topics.try_admit(request) {
            let _ = self.commit(schedule); // the next commit that is due reports the error
            if self.publish_progress(schedule) {
                schedule.on_entries_sent(wheel_slot_of_hour(self.progress.hour));
            }
            schedule.topics.admit_accepted_work(request);
        }
        schedule.topics.room_for_moves()
    }

    /// Returns an error while no further entry can be read, because the index is full of entries that cannot be sent yet.
    fn full_index_error(&self, schedule: &Schedule) -> Option<Error> {
        let is_stuck = self.unsent.is_full()
            && self.unsent.first_due_late_entry_offset(schedule.position.read().last_clock_check).is_none();
        is_stuck.then(|| {
            Error::illegal_state(format!(
                "newly scheduled records may be late: {} others wait for a time that the clock had passed before it was set back",
                self.unsent.max_entries
            ))
        })
    }

    fn is_sending(&self) -> bool {
        self.sending.is_some() || self.visits.iter().flatten().any(|visit| visit.wheel.sending.is_some())
    }

    fn advance(&mut self, schedule: &Schedule, topic: &Topic) -> Result<Duration> {
        const IMMEDIATELY: Duration = Duration::ZERO;
        schedule.store_clamps()?;
        if self.visit_left_slots(schedule, topic)? {
            return Ok(IMMEDIATELY);
        }
        if self.sending.is_none() {
            self.refresh_time_and_slot_end_offset(schedule, topic)?;
            let slot = topic.partition(wheel_slot_of_hour(self.progress.hour))?;
            if !self.read_slot(schedule, slot)? {
                return Ok(IMMEDIATELY);
            }
            if RECORDS_PER_COMMIT.get() <= self.records_sent_since_commit {
                self.commit(schedule)?;
                self.records_sent_since_commit = 0; // also if the progress had no room to record them
            }
            let room = self.admit_copies(schedule);
            if let Some(taken) = self.start_sending_due_entries(schedule, slot, room) {
                schedule.position.write().taken_for_sending = taken;
            }
        }
        let slot = topic.partition(wheel_slot_of_hour(self.progress.hour))?;
        let next = self.hour_rollover.map_or(self.progress.hour + 1, |hour_rollover| hour_rollover.next_hour);
        if self.continue_sending(schedule, slot, next)? {
            return Ok(IMMEDIATELY);
        }
        if let Some(hour_rollover) = self.hour_rollover {
            self.continue_hour_rollover(schedule, slot, hour_rollover)?;
            return Ok(IMMEDIATELY);
        }
        self.commit_periodically(schedule)?;
        Ok(self.delay_until_next_wakeup(schedule))
    }

    /// Sends the entries that were taken, or starts to reread `slot` for evicted ones. Returns false if neither is needed.
    /// Entries are deferred to hour `next`.
    fn continue_sending(&mut self, schedule: &Schedule, slot: &Arc<Partition>, next: Hour) -> Result<bool> {
        if let Some(sending) = &mut self.sending {
            // A wheel that is behind must not copy deferred entries once for each hour that it catches up.
            let next_hour = next.max(hour_of(schedule.clock.now()));
            sending.send_and_sync(SendContext { schedule, wheel_slot: slot, next_hour }, &self.unsent)?;
            if !sending.has_unsent() {
                self.progress = sending.wheel_progress_when_done;
                self.sending = None;
            }
        } else if self.unsent.take_slot_reread_request() {
            self.slot_read_offset = Some(self.first_unprocessed_offset(slot)?);
            self.cancellation_search_offset = 0; // cancellations were evicted with their records
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Performs the next step of sending the due entries of the left slots. Returns false if there was nothing to do.
    fn visit_left_slots(&mut self, schedule: &Schedule, topic: &Topic) -> Result<bool> {
        if self.visits.is_none() {
            self.visits = Some(self.plan_visits(schedule, topic));
        }
        let mut visits = self.visits.iter().flatten();
        let Some(index) = visits.position(|visit| visit.has_work(schedule)) else { return Ok(false) };
        self.commit(schedule)?; // the progress of the previous step
        let visits = self.visits.get_or_insert_default();
        match visits[index].advance(schedule, self.progress.hour + 1) {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) if FailureAction::for_error(&error) == FailureAction::Retry => return Err(error),
            Err(error) => tracing::error!("cannot send overdue scheduled records; the next open tries again: {error}"),
        }
        visits.remove(index);
        Ok(true)
    }

    /// Returns the visits of the loaded left slots that the wheel is not about to reach anyway, oldest first.
    fn plan_visits(&self, schedule: &Schedule, topic: &Topic) -> Vec<SlotVisit> {
        let (left, now) = (schedule.left_slots.lock().clone(), hour_of(schedule.clock.now()));
        let last_hour = now.max(self.progress.heading_for.unwrap_or(self.progress.hour));
        let hours_ahead = |slot: i32| (slot - wheel_slot_of_hour(self.progress.hour)).rem_euclid(SCHEDULE_PARTITIONS);
        let mut slots = left.slots();
        slots.retain(|slot| now.saturating_sub(self.progress.hour).max(0) < hours_ahead(*slot).into());
        slots.shared_sort_by_key(|slot| hours_ahead(*slot));
        let visit = |number| {
            let offsets = loaded_offsets(topic, number)?;
            let mut wheel = TimingWheel::new(Some(left.resume(number, last_hour)), last_hour);
            wheel.slot_read_offset = Some(offsets.start.max(wheel.progress.sent_or_moved_below_offset));
            wheel.slot_read_target_offset = offsets.end;
            Some(SlotVisit { slot: Arc::clone(topic.partition(number).ok()?), wheel, idle_until: None })
        };
        slots.into_iter().filter_map(visit).collect()
    }

    /// Reads the wall clock and the end offset of the current hour's partition, and skips past hours whose partitions
    /// are empty.
    fn refresh_time_and_slot_end_offset(&mut self, schedule: &Schedule, topic: &Topic) -> Result<()> {
        if self.hour_rollover.is_some() || self.next_offset_to_read().is_some() {
            return Ok(()); // finish the work in progress first
        }
        let now = schedule.clock.now();
        self.start_at_first_scheduled_hour(schedule);
        loop {
            let slot = topic.partition(wheel_slot_of_hour(self.progress.hour))?;
            let next = next_hour_towards(self.progress.hour, hour_of(now), self.progress.heading_for);
            if let Some(next) = next.filter(|next| self.progress.heading_for.unwrap_or(self.progress.hour) < *next) {
                self.announce_advance(schedule, topic, next..hour_of(now));
            }
            let mut position = schedule.position.write();
            position.last_clock_check = now;
            let (start, end) = match slot.availability().loaded() {
                Ok(log) => (log.log_start(), log.log_end()),
                Err(error) => {
                    let Some(next) = next else { return Err(error) };
                    position.current_wheel_hour = Some(next);
                    drop(position);
                    tracing::error!("one hour's scheduled records wait for an open that can read them: {error}");
                    self.start_hour(schedule, next, Some(self.progress));
                    continue;
                }
            };
            if let Some(next) = next {
                position.current_wheel_hour = Some(next);
                if start == end {
                    drop(position);
                    self.start_hour(schedule, next, None);
                    continue;
                }
                self.hour_rollover = Some(HourRollover { next_hour: next, slot_end_offset: end });
            }
            drop(position);
            if self.slot_read_offset.is_none() {
                self.slot_read_offset = Some(self.first_unprocessed_offset(slot)?);
            }
            self.slot_read_target_offset = end;
            return Ok(());
        }
    }

    /// Commits that the wheel is heading for the first of `hours` whose slot has entries, or else for their end.
    ///
    /// The wheel advances even if that fails, because the commit may need the space that this frees.
    fn announce_advance(&mut self, schedule: &Schedule, topic: &Topic, hours: Range<Hour>) {
        let has_entries =
            |hour: &Hour| loaded_offsets(topic, wheel_slot_of_hour(*hour)).is_some_and(|offsets| !offsets.is_empty());
        // A wheel that skips hours must complete its revolution, because their slots come last.
        let stop = hours.clone().find(has_entries).filter(|_| hours.start <= self.progress.hour + 1);
        self.progress.heading_for = stop.or(Some(hours.end));
        if let Err(error) = self.commit(schedule) {
            schedule.position.write().unannounced = Some(error);
        }
    }

    /// If the wheel has no committed progress, moves it to the hour in which the first record was scheduled.
    fn start_at_first_scheduled_hour(&mut self, schedule: &Schedule) {
        if std::mem::replace(&mut self.is_start_hour_provisional, false)
            && let Some(hour) = schedule.position.read().current_wheel_hour
        {
            self.progress = schedule.left_slots.lock().resume(wheel_slot_of_hour(hour), hour);
        }
    }

    /// Returns the offset of the first record in the schedule partition `slot` that has been neither deleted nor moved
    /// elsewhere.
    fn first_unprocessed_offset(&self, slot: &Partition) -> Result<Offset> {
        Ok(slot.log_start()?.max(self.progress.sent_or_moved_below_offset))
    }

    /// Moves on to `hour`. `unfinished` is the progress of the slot that the wheel leaves, unless it has emptied that slot.
    fn start_hour(&mut self, schedule: &Schedule, hour: Hour, unfinished: Option<WheelProgress>) {
        let (mut left, slot) = (schedule.left_slots.lock(), wheel_slot_of_hour(self.progress.hour));
        match unfinished {
            Some(progress) => left.insert(slot, progress),
            None => left.remove(slot),
        }
        let heading_for = self.progress.heading_for.filter(|target| self.progress.hour < hour && hour < *target);
        self.progress = WheelProgress { heading_for, ..left.resume(wheel_slot_of_hour(hour), hour) };
        if let Some(visits) = &mut self.visits {
            visits.retain(|visit| visit.slot.name().partition() != wheel_slot_of_hour(hour));
        }
        (self.slot_read_offset, self.slot_read_target_offset, self.cancellation_search_offset) = (None, 0, 0);
        self.unsent = UnsentEntries::new(self.unsent.max_entries);
        (self.has_entries_for_later_revolution, self.hour_rollover) = (false, None);
    }

    /// Reads more of `slot`, the current hour's partition, up to `slot_read_target_offset`. Returns false if more must be read
    /// before records can be sent.
    fn read_slot(&mut self, schedule: &Schedule, slot: &Arc<Partition>) -> Result<bool> {
        if slot.high_watermark()? < self.slot_read_target_offset
            && let Err(error) = slot.sync_to(self.slot_read_target_offset)
        {
            if FailureAction::for_error(&error) != FailureAction::Defer {
                return Err(error);
            }
            // The partition has failed, so read only up to its high watermark. The records above it were never
            // acknowledged, and stay invisible until the broker is reopened.
            self.slot_read_target_offset = slot.high_watermark()?;
            if let Some(hour_rollover) = &mut self.hour_rollover {
                hour_rollover.slot_end_offset = self.slot_read_target_offset;
            }
        }
        for _ in 0..MAX_FETCHES_BEFORE_YIELD.get() {
            let Some(offset) = self.next_offset_to_read() else { return Ok(true) };
            let (target, is_full) = (self.slot_read_target_offset, self.unsent.is_full());
            let entries = schedule.read(slot, offset.max(slot.log_start()?), &FetchOptions::new())?;
            for entry in entries.iter().take_while(|entry| entry.offset() < target) {
                if !is_full || cancelled_id(&entry).is_some() {
                    self.index_entry(&entry);
                }
            }
            let next = entries.next_offset().min(target);
            let next = if next <= offset { target } else { next }; // without progress, no more entries are visible
            if is_full {
                self.cancellation_search_offset = next;
            } else {
                self.slot_read_offset = Some(next);
            }
        }
        Ok(false)
    }

    /// Returns the offset from which the current hour's partition must be read before records can be sent, if any.
    fn next_offset_to_read(&self) -> Option<Offset> {
        let searched_to = if self.unsent.is_full() { self.cancellation_search_offset } else { 0 };
        Some(self.slot_read_offset?.max(searched_to)).filter(|offset| *offset < self.slot_read_target_offset)
    }

    fn index_entry(&mut self, entry: &Record<'_>) {
        let key = (entry.timestamp(), entry.offset());
        if self.progress.hour < hour_of(key.0) {
            self.has_entries_for_later_revolution = true;
        } else if let Some(id) = cancelled_id(entry) {
            self.unsent.cancel(id);
        } else if self.progress.is_sent_or_moved(key) {
            // This scheduled record was already sent, so it is not added to the index.
        } else if key < self.progress.sent_below_key {
            self.unsent.add_already_due_entry(key);
        } else {
            self.unsent.add(key);
        }
    }

    /// Starts sending the due records of `slot` to their target topics, and takes no more once they have `room` bytes. Returns the
    /// progress after them, if there are any.
    fn start_sending_due_entries(&mut self, schedule: &Schedule, slot: &Partition, room: u64) -> Option<WheelProgress> {
        let now = schedule.position.read().last_clock_check;
        let (mut bytes, may_lack_room) = (0, slot.size().is_ok_and(|size| room < size));
        let mut has_room_after = |offset| {
            // The sender reports an entry that cannot be read.
            let size = may_lack_room.then(|| read_record(slot, offset, |entry| entry.size()).ok()?).flatten();
            bytes += size.unwrap_or(0) as u64;
            bytes < room
        };
        let count = RECORDS_PER_COMMIT.get() - self.records_sent_since_commit;
        let taken = self.unsent.take_due(now, count, &mut has_room_after);
        if taken.keys.is_empty() {
            return None;
        }
        let slot_read_offset = self.slot_read_offset.unwrap_or(self.slot_read_target_offset);
        let mut after = WheelProgress {
            sent_below_key: taken
                .last_on_time_key
                .map_or(self.progress.sent_below_key, |(time, offset)| (time, offset + 1)),
            late_entries_start_offset: self.unsent.first_late_entry_offset().unwrap_or(slot_read_offset),
            ..self.progress
        };
        after.cover_late_entries(now, self.unsent.first_due_late_entry_offset(now).unwrap_or(slot_read_offset));
        self.records_sent_since_commit += taken.keys.len();
        self.send_count += 1;
        self.sending = Some(DueEntriesSender::new(taken.keys, after, self.send_count));
        Some(after)
    }

    /// Performs the next step of emptying `slot`, the schedule partition of an hour that has ended.
    fn continue_hour_rollover(
        &mut self,
        schedule: &Schedule,
        slot: &Arc<Partition>,
        hour_rollover: HourRollover,
    ) -> Result<()> {
        let from = self.first_unprocessed_offset(slot)?;
        // Before the partition is emptied, move out the records that are still needed. These are records for a later
        // revolution of the wheel and, if the clock was set back, unsent records of this hour and their cancellations.
        let has_entries_to_keep = self.has_entries_for_later_revolution
            || !self.unsent.is_empty()
            || self.unsent.has_cancellation_after(schedule.position.read().last_clock_check);
        if from < hour_rollover.slot_end_offset && has_entries_to_keep {
            // The copies for a later revolution return to this slot, and must not keep the segment of their originals.
            // After a failure, the next erasure frees it.
            let _ = slot.log()?.roll_if_active_segment_starts_below(hour_rollover.slot_end_offset);
            slot.wake_all();
            return self.move_unsent_entries(schedule, slot, from, hour_rollover);
        }
        self.sync_moved_entries(schedule)?;
        let cleared = slot.delete_records(hour_rollover.slot_end_offset).map(drop);
        if let Err(error) = &cleared {
            if FailureAction::for_error(error) != FailureAction::Defer {
                return cleared;
            }
            // This partition of the schedule topic has failed. Leave its records in place and continue, so that the
            // records of later hours need not wait for a repair.
            tracing::error!(
                "cannot delete the already processed scheduled records of a past hour; they stay on disk: {error}"
            );
        }
        let unfinished = cleared.is_err().then(|| WheelProgress::processed_below(hour_rollover.slot_end_offset));
        self.start_hour(schedule, hour_rollover.next_hour, unfinished);
        cleared.or_else(|_| self.commit(schedule))
    }

    /// Syncs the schedule partitions that records were copied to. Until the copies are durable, the originals must not
    /// be recorded as moved.
    fn sync_moved_entries(&mut self, schedule: &Schedule) -> Result<()> {
        let synced = schedule.topics.flusher().sync_thread.sync_to(&self.unsynced_move_targets);
        synced.into_iter().collect::<Result<()>>()?;
        self.unsynced_move_targets.clear();
        Ok(())
    }

    /// Copies a bounded number of unsent records from `slot` to the schedule partitions for their due hours, and
    /// commits the progress.
    fn move_unsent_entries(
        &mut self,
        schedule: &Schedule,
        slot: &Arc<Partition>,
        from: Offset,
        hour_rollover: HourRollover,
    ) -> Result<()> {
        if 0 < self.records_sent_since_commit {
            self.commit(schedule)?; // so that a crash repeats sends or moves, but not both
        }
        let now = schedule.position.read().last_clock_check;
        let room = usize::try_from(schedule.topics.room_for_moves()).unwrap_or(usize::MAX);
        let mut records = schedule.read(slot, from, &FetchOptions::new().max_bytes(room.clamp(1, MOVED_BYTES_MAX)))?;
        let mut moved = 0;
        // Entries skip the hours that the wheel only passes through.
        let stop = self.progress.heading_for.filter(|stop| *stop < hour_of(now) + Hour::from(SCHEDULE_PARTITIONS));
        let first_hour = stop.unwrap_or(Hour::MIN).max(hour_rollover.next_hour);
        while moved < RECORDS_PER_COMMIT.get() {
            let target = |entry: &Record<'_>| {
                let hour = hour_of(entry.timestamp());
                let key = (entry.timestamp(), entry.offset());
                let is_processed =
                    if cancelled_id(entry).is_some() { key.0 <= now } else { self.progress.is_sent_or_moved(key) };
                (self.progress.hour < hour || !is_processed).then_some(hour.max(first_hour))
            };
            let rest = || records.iter().take_while(|entry| entry.offset() < hour_rollover.slot_end_offset);
            let Some(hour) = rest().next().map(|first| target(&first)) else {
                let next = records.next_offset();
                self.progress.sent_or_moved_below_offset =
                    if next <= from { hour_rollover.slot_end_offset } else { next.min(hour_rollover.slot_end_offset) };
                break;
            };
            let batch_records = MAX_MOVED_ENTRIES_PER_BATCH.get().min(RECORDS_PER_COMMIT.get() - moved);
            let count = rest().take(batch_records).take_while(|entry| target(entry) == hour).count();
            let run = records.split_to(count);
            if let Some(hour) = hour {
                self.unsynced_move_targets.extend(schedule.move_entries_to_hour(slot, hour, &run, count, false)?);
                moved += count;
            }
            self.progress.sent_or_moved_below_offset = run.next_offset();
        }
        self.commit(schedule)
    }

    /// Returns the delay until the wheel must run again.
    fn delay_until_next_wakeup(&self, schedule: &Schedule) -> Duration {
        let of_visits = self.visits.iter().flatten().filter_map(|visit| visit.idle_until);
        let next_hour_start = end_of_hour(self.progress.hour).saturating_add(1); // its entries have not been read yet
        let next = of_visits.chain(self.unsent.next_due_time()).fold(next_hour_start, Timestamp::min);
        let millis = next.saturating_sub(schedule.clock.now()).max(1).unsigned_abs();
        Duration::from_millis(millis).min(CLOCK_CHECK_INTERVAL)
    }

    /// Commits the progress if it has changed and the last commit is at least a second old.
    fn commit_periodically(&mut self, schedule: &Schedule) -> Result<()> {
        let is_commit_due = |last_commit_at: Instant| {
            CLOCK_CHECK_INTERVAL <= schedule.clock.instant().saturating_duration_since(last_commit_at)
        };
        if !self.is_committed(schedule) && self.last_commit_at.is_none_or(is_commit_due) {
            self.commit(schedule)
        } else {
            Ok(())
        }
    }

    fn is_committed(&self, schedule: &Schedule) -> bool {
        let is_announced = schedule.position.read().unannounced.is_none();
        self.last_commit == Some(self.progress) && is_announced && schedule.left_slots.lock().is_committed()
    }

    /// Commits the progress. On return, the commit is at least as durable as `offsets.topic.durability` requires.
    pub(super) fn commit(&mut self, schedule: &Schedule) -> Result<()> {
        if schedule.topic()?.is_none() {
            return Ok(());
        }
        self.start_at_first_scheduled_hour(schedule);
        if self.is_committed(schedule) {
            return Ok(());
        }
        schedule.store_clamps()?;
        self.sync_moved_entries(schedule)?;
        let offsets = schedule.left_slots.lock().to_commits(self.progress, self.last_commit);
        let committed = if self.progress.heading_for.is_some() || schedule.position.read().unannounced.is_some() {
            schedule.commit_and_sync(&offsets).map(|()| schedule.position.write().unannounced = None)
        } else {
            schedule.coordinator.commit_internal_offsets(PROGRESS_GROUP_ID, &offsets)
        };
        self.has_progress_failed =
            committed.as_ref().is_err_and(|error| FailureAction::for_error(error) == FailureAction::Defer);
        committed?;
        schedule.left_slots.lock().mark_committed();
        if let Some(observer) = schedule.observer().filter(|_| !self.is_sending()) {
            observer.release_sent_records();
        }
        (self.last_commit, self.last_commit_at, self.records_sent_since_commit) =
            (Some(self.progress), Some(schedule.clock.instant()), 0);
        Ok(())
    }
}

impl SlotVisit {
    fn has_work(&self, schedule: &Schedule) -> bool {
        self.idle_until.is_none_or(|due_at| due_at <= schedule.position.read().last_clock_check)
    }

    /// Does a bounded amount of work, and returns whether more remains. Entries are deferred to hour `next`.
    fn advance(&mut self, schedule: &Schedule, next: Hour) -> Result<bool> {
        let SlotVisit { slot, wheel, idle_until } = self;
        *idle_until = None;
        if wheel.sending.is_none() {
            if !wheel.read_slot(schedule, slot)? {
                return Ok(true);
            }
            wheel.records_sent_since_commit = 0;
            wheel.start_sending_due_entries(schedule, slot, u64::MAX); // only the end of the visit frees its entries
        }
        if wheel.continue_sending(schedule, slot, next)? {
            schedule.left_slots.lock().insert(slot.name().partition(), wheel.progress);
            return Ok(true);
        }
        *idle_until = wheel.unsent.earliest_due_time();
        if idle_until.is_some() {
            return Ok(true);
        }
        // Otherwise the processed entries stay until the wheel reaches this slot.
        if wheel.unsent.is_empty() && !wheel.has_entries_for_later_revolution {
            slot.delete_records(wheel.slot_read_target_offset)?;
            if slot.log_end()? == wheel.slot_read_target_offset {
                schedule.left_slots.lock().remove(slot.name().partition());
            }
        }
        Ok(false)
    }
}

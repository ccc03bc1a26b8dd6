//! Counts of the scheduled records that are due but have not been appended to their target topics yet.
//!
//! The counts must be correct even while the timing wheel, which sends the records, is lagging or stuck. So they come
//! from a separate scan of the schedule topic. That scan runs only when a count is requested, and resumes where the
//! previous scan stopped. The timing wheel reports each record that it has processed, which is then subtracted.

use uuid::Uuid;

use super::entry::{ScheduledEntry, cancelled_id};
use super::id::ScheduledId;
use super::progress::{DueTimeAndOffset, WheelProgress};
use super::reading::read_skipping_corruption;
use super::schedule::Schedule;
use super::slot::{end_of_hour, hour_of, wheel_slot_of_hour};
use crate::cap::Cap;
use crate::collections::{HashMap, HashSet, SortedMap, SortedSet};
use crate::error::Result;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, Timestamp};

/// The maximum number of not yet due records that are held in memory for one partition of the schedule topic. Records
/// with later due times are found by reading the partition again.
const MAX_UPCOMING_ENTRIES_PER_SLOT: Cap<usize> = Cap::new(1 << 18, 2);

/// The number and age of the scheduled records for one topic that are due but not yet visible in that topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OverdueRecordStats {
    pub(crate) count: u64,
    /// The earliest due time among the overdue records. While records are being sent, this can be up to a second too
    /// early.
    pub(crate) earliest_due_time: Option<Timestamp>,
}

impl OverdueRecordStats {
    pub(super) fn add(&mut self, count: u64, due: Timestamp) {
        self.count += count;
        self.earliest_due_time = Some(self.earliest_due_time.unwrap_or(due).min(due));
    }
}

/// The counts of overdue scheduled records, for the partitions of the schedule topic that have been scanned so far.
#[derive(Debug, Default)]
pub(super) struct OverdueIndex {
    /// The sending progress that the timing wheel last reported.
    progress: WheelProgress,
    /// The schedule partition and offset of each record that the timing wheel has processed since it last reported
    /// `progress`.
    processed_entry_positions: HashSet<(i32, Offset)>,
    /// Batches of scheduled records that were appended to their target partitions but may not be visible to readers
    /// yet. Each has its partition, its end offset and its record count.
    batches_awaiting_visibility: Vec<(Arc<Partition>, Offset, OverdueRecordStats)>,
    counts_by_wheel_slot: HashMap<i32, WheelSlotOverdueCounts>,
}

#[derive(Debug, Default)]
struct WheelSlotOverdueCounts {
    /// The first offset that was scanned in this partition of the schedule topic. `scan_end_offset` is the end of the scanned
    /// range.
    scan_start_offset: Offset,
    scan_end_offset: Offset,
    /// The scanned records that are due at or before this time are counted in `overdue_by_topic_id`.
    due_counted_until: Timestamp,
    /// The scanned records that are due after `due_counted_until` and at or before this time are listed in
    /// `topic_id_by_upcoming_entry`.
    upcoming_tracked_until: Timestamp,
    topic_id_by_upcoming_entry: SortedMap<ScheduledId, Uuid>,
    overdue_by_topic_id: HashMap<Uuid, TopicOverdueCounts>,
    cancelled: SortedSet<ScheduledId>,
    /// Whether a record that is counted as due was cancelled, so that this partition of the schedule topic must be
    /// counted again.
    needs_recount: bool,
}

#[derive(Debug, Default)]
struct TopicOverdueCounts {
    total: u64,
    overdue_by_due_second: SortedMap<Timestamp, OverdueRecordStats>,
}

impl OverdueIndex {
    pub(super) fn new(progress: WheelProgress) -> Self {
        OverdueIndex { progress, ..OverdueIndex::default() }
    }

    pub(super) fn wheel_progress(&self) -> WheelProgress {
        self.progress
    }

    /// Stores the timing wheel's sending progress. All scheduled records that `progress` covers are durable at their
    /// destination.
    pub(super) fn set_wheel_progress(&mut self, progress: WheelProgress) {
        if progress.hour != self.progress.hour {
            self.counts_by_wheel_slot.remove(&wheel_slot_of_hour(self.progress.hour));
        }
        self.progress = progress;
        self.processed_entry_positions.clear();
        self.batches_awaiting_visibility.clear();
    }

    /// Removes scheduled records from the overdue counts once the timing wheel has processed them. `keys` identifies
    /// them within the schedule partition `slot`. `topic` is the id of their target topic, if known.
    pub(super) fn mark_entries_processed(&mut self, slot: i32, keys: &[DueTimeAndOffset], topic: Option<Uuid>) {
        for &(time, offset) in keys {
            if self.processed_entry_positions.insert((slot, offset))
                && let Some(topic) = topic
                && let Some(counts) = self.counts_by_wheel_slot.get_mut(&slot)
                && offset < counts.scan_end_offset
            {
                counts.count_entries_due_until(time);
                counts.remove(topic, time);
            }
        }
    }

    /// Records that the scheduled records `keys` from the schedule partition `slot` were appended to their target
    /// `partition`, up to offset `end`. They keep counting as overdue until they are visible to readers of `partition`.
    pub(super) fn mark_entries_appended_to_target(
        &mut self,
        slot: i32,
        keys: &[DueTimeAndOffset],
        partition: &Arc<Partition>,
        end: Offset,
    ) {
        self.mark_entries_processed(slot, keys, Some(partition.topic_id()));
        let mut batch = OverdueRecordStats::default();
        for (time, _) in keys {
            batch.add(1, *time);
        }
        self.batches_awaiting_visibility.push((Arc::clone(partition), end, batch));
    }

    /// Discards the overdue counts for schedule partition `slot`, because one of its records has become unreadable.
    pub(super) fn invalidate_slot_counts(&mut self, slot: i32) {
        self.counts_by_wheel_slot.remove(&slot);
    }

    /// Reads the next chunk of `slot`, a partition of the schedule topic, and updates its overdue counts. Returns
    /// whether the whole partition has now been counted.
    fn scan_next_entries_of_slot(&mut self, schedule: &Schedule, slot: &Partition, now: Timestamp) -> Result<bool> {
        let number = slot.name().partition();
        let (log_start, end) = (slot.availability().loaded()?.log_start(), slot.high_watermark()?);
        let progress = schedule.left_slots.lock().progress_of(number, self.progress);
        let start = log_start.max(progress.sent_or_moved_below_offset);
        if end <= start || self.counts_by_wheel_slot.get(&number).is_some_and(|counts| !counts.is_valid(start, now)) {
            self.counts_by_wheel_slot.remove(&number);
        }
        if end <= start {
            return Ok(true);
        }
        let counts = self.counts_by_wheel_slot.entry(number).or_insert_with(|| WheelSlotOverdueCounts::new(start, now));
        counts.count_entries_due_until(now);
        let from = counts.scan_end_offset.max(start);
        if from < end {
            let entries = read_skipping_corruption(slot, from)?;
            for entry in &entries {
                let is_processed = progress.is_sent_or_moved((entry.timestamp(), entry.offset()))
                    || self.processed_entry_positions.contains(&(number, entry.offset()));
                counts.count_entry(schedule, &entry, number, is_processed);
            }
            counts.scan_end_offset = entries.next_offset().max(from + 1);
        }
        if end <= counts.scan_end_offset && counts.needs_recount {
            let cancelled = std::mem::take(&mut counts.cancelled);
            *counts = WheelSlotOverdueCounts {
                cancelled,
                ..WheelSlotOverdueCounts::new(counts.scan_start_offset.max(start), now)
            };
        }
        Ok(end <= counts.scan_end_offset.max(start))
    }

    /// Updates the counts of overdue scheduled records to the time `now`. Each call reads a limited amount. Returns
    /// false if more must be read, in which case the caller calls it again.
    fn update_counts(&mut self, schedule: &Schedule, slots: &[Arc<Partition>], now: Timestamp) -> Result<bool> {
        let pending = schedule.left_slots.lock().due_slots(self.progress.hour, hour_of(now));
        self.counts_by_wheel_slot.retain(|number, _| pending.contains(number));
        for slot in pending.into_iter().filter_map(|number| slots.get(usize::try_from(number).ok()?)) {
            if !self.scan_next_entries_of_slot(schedule, slot, now)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn total_overdue_for_topic(&self, topic: Uuid) -> OverdueRecordStats {
        let due = self.counts_by_wheel_slot.values().filter_map(|counts| counts.overdue_by_topic_id.get(&topic));
        let due =
            due.filter_map(|due| Some((due.total, due.overdue_by_due_second.values().next()?.earliest_due_time?)));
        let invisible = self.batches_awaiting_visibility.iter().filter(|(partition, end, _)| {
            partition.topic_id() == topic && partition.high_watermark().is_ok_and(|visible| visible < *end)
        });
        let mut sum = OverdueRecordStats::default();
        for (count, time) in
            due.chain(invisible.filter_map(|(_, _, batch)| Some((batch.count, batch.earliest_due_time?))))
        {
            sum.add(count, time);
        }
        sum
    }
}

impl WheelSlotOverdueCounts {
    fn new(scan_start_offset: Offset, now: Timestamp) -> Self {
        WheelSlotOverdueCounts {
            scan_start_offset,
            scan_end_offset: scan_start_offset,
            due_counted_until: now,
            upcoming_tracked_until: end_of_hour(hour_of(now)),
            ..WheelSlotOverdueCounts::default()
        }
    }

    /// Returns whether the overdue counts of this schedule partition are still correct. They are not if `now` is
    /// outside the time range for which due times were tracked. They are also not if `scan_start_offset` has advanced
    /// past counted records, because those may have been moved to another partition.
    fn is_valid(&self, scan_start_offset: Offset, now: Timestamp) -> bool {
        let is_empty = self.overdue_by_topic_id.is_empty() && self.topic_id_by_upcoming_entry.is_empty();
        (self.due_counted_until..=self.upcoming_tracked_until).contains(&now)
            && (scan_start_offset <= self.scan_start_offset || is_empty)
    }

    fn count_entry(&mut self, schedule: &Schedule, entry: &Record<'_>, slot: i32, is_processed: bool) {
        if self.upcoming_tracked_until < entry.timestamp() {
            return;
        }
        if let Some(id) = cancelled_id(entry) {
            let is_new = self.cancelled.insert(id);
            self.topic_id_by_upcoming_entry.remove(&id);
            self.needs_recount |= is_new && id.at() <= self.due_counted_until;
        } else if !is_processed
            && let Some(scheduled) = ScheduledEntry::decode(entry, slot)
            && !self.cancelled.contains(&scheduled.id)
            && let Ok(topic) = schedule.target_topic(scheduled.topic, slot, entry.offset())
        {
            self.insert(scheduled.id, topic.id());
        }
    }

    fn insert(&mut self, id: ScheduledId, topic: Uuid) {
        if id.at() <= self.due_counted_until {
            let counts = self.overdue_by_topic_id.entry(topic).or_default();
            counts.total += 1;
            counts.overdue_by_due_second.entry(id.at() / 1000).or_default().add(1, id.at());
            return;
        }
        self.topic_id_by_upcoming_entry.insert(id, topic);
        if MAX_UPCOMING_ENTRIES_PER_SLOT.get() < self.topic_id_by_upcoming_entry.len()
            && let Some((last, _)) = self.topic_id_by_upcoming_entry.last_key_value()
        {
            self.upcoming_tracked_until = last.at() - 1;
            while self.topic_id_by_upcoming_entry.pop_last_if(|id| self.upcoming_tracked_until < id.at()).is_some() {}
        }
    }

    fn count_entries_due_until(&mut self, time: Timestamp) {
        self.due_counted_until = self.due_counted_until.max(time);
        while let Some((id, topic)) = self.topic_id_by_upcoming_entry.pop_first_if(|id| id.at() <= time) {
            self.insert(id, topic);
        }
    }

    fn remove(&mut self, topic: Uuid, time: Timestamp) {
        let Some(counts) = self.overdue_by_topic_id.get_mut(&topic) else { return };
        let Some(second) = counts.overdue_by_due_second.get_mut(&(time / 1000)) else { return };
        second.count -= 1;
        counts.total -= 1;
        if second.count == 0 {
            counts.overdue_by_due_second.remove(&(time / 1000));
        }
        if counts.total == 0 {
            self.overdue_by_topic_id.remove(&topic);
        }
    }
}

impl Schedule {
    /// Counts the scheduled records for `topic` that are due and not yet visible in the topic, in amortised constant
    /// time. Fails if a slot that can hold due records is not loaded.
    ///
    /// Call this before inspecting the topic. A record that is being sent concurrently is then seen at least once: in
    /// this count, in the topic, or in both.
    pub(crate) fn overdue(&self, topic: &str) -> Result<OverdueRecordStats> {
        let (Some(slots), Some(topic)) = (self.topic()?, self.topics.find(topic)?) else {
            return Ok(OverdueRecordStats::default());
        };
        loop {
            // Lock the overdue counts for one bounded read at a time, so that a long scan does not block the sending of
            // due records.
            let mut index = self.overdue.lock();
            if index.update_counts(self, slots.partitions(), self.clock.now())? {
                return Ok(index.total_overdue_for_topic(topic.id()));
            }
        }
    }
}

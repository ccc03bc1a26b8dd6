//! Counts of the records that are due and not yet in their topics.
//!
//! The counts must be correct even while the wheel is lagging or stuck, so they come from a separate scan of the slots.
//! That scan runs only on request, and resumes where the previous call stopped. The wheel reports each entry that it
//! has processed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use uuid::Uuid;

use super::entry::{ScheduledEntry, cancelled_id};
use super::id::ScheduledId;
use super::progress::{EntryKey, WheelProgress};
use super::schedule::Schedule;
use super::slot::{end_of_hour, hour_of, pending_slots, slot_of};
use super::wheel::processed_end;
use crate::error::{ErrorKind, Result};
use crate::log::Records;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, Timestamp};

/// The maximum number of not yet due records that are held in memory for one partition of the schedule topic. Records
/// with later due times are found by reading the partition again.
const UPCOMING_MAX: usize = 1 << 18;

/// The records for one topic that are due and not yet visible in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overdue {
    pub(crate) count: u64,
    /// The earliest due time. It can be up to a second too early while records are being sent.
    pub(crate) earliest: Option<Timestamp>,
}

impl Overdue {
    pub(super) fn add(&mut self, count: u64, due: Timestamp) {
        self.count += count;
        self.earliest = Some(self.earliest.map_or(due, |earliest| earliest.min(due)));
    }
}

/// The counts of overdue scheduled records, for the partitions of the schedule topic that have been scanned so far.
#[derive(Debug)]
pub(super) struct OverdueIndex {
    /// The sending progress that the timing wheel last reported.
    progress: WheelProgress,
    /// The schedule partition and offset of each record that the timing wheel has processed since it last reported
    /// `progress`.
    processed: HashSet<(i32, Offset)>,
    /// Batches that were appended to their topics and may not be visible yet, with their end offsets.
    appended: Vec<(Arc<Partition>, Offset, Overdue)>,
    slots: HashMap<i32, SlotCounts>,
}

#[derive(Debug, Default)]
struct SlotCounts {
    /// The first offset that was scanned in this partition of the schedule topic. `read_to` is the end of the scanned
    /// range.
    start: Offset,
    read_to: Offset,
    /// Entries that are due by this time are in `due`.
    counted_until: Timestamp,
    /// Entries that are due after `counted_until` and up to this time are in `upcoming`.
    horizon: Timestamp,
    upcoming: BTreeMap<ScheduledId, Uuid>,
    due: HashMap<Uuid, TopicCounts>,
    cancelled: BTreeSet<ScheduledId>,
    /// Whether a record that is counted as due was cancelled, so that this partition of the schedule topic must be
    /// counted again.
    is_stale: bool,
}

#[derive(Debug, Default)]
struct TopicCounts {
    total: u64,
    by_second: BTreeMap<Timestamp, Overdue>,
}

impl OverdueIndex {
    pub(super) fn new(progress: WheelProgress) -> Self {
        OverdueIndex { progress, processed: HashSet::new(), appended: Vec::new(), slots: HashMap::new() }
    }

    /// Stores the timing wheel's sending progress. All scheduled records that `progress` covers are durable at their
    /// destination.
    pub(super) fn advance(&mut self, progress: WheelProgress) {
        if progress.hour != self.progress.hour {
            self.slots.remove(&slot_of(self.progress.hour));
        }
        self.progress = progress;
        self.processed.clear();
        self.appended.clear();
    }

    /// Removes the records `keys` of schedule partition `slot` from the overdue counts. `topic` is the id of the target
    /// topic that they were counted for, if any.
    pub(super) fn mark_processed(&mut self, slot: i32, keys: &[EntryKey], topic: Option<Uuid>) {
        for &(time, offset) in keys {
            if self.processed.insert((slot, offset))
                && let Some(topic) = topic
                && let Some(counts) = self.slots.get_mut(&slot)
                && offset < counts.read_to
            {
                counts.count_until(time);
                counts.remove(topic, time);
            }
        }
    }

    /// Notes that the records `keys` of schedule partition `slot` were appended to their target `partition`. They still
    /// count as overdue until readers of `partition` can see the offsets below `end`.
    pub(super) fn mark_appended(&mut self, slot: i32, keys: &[EntryKey], partition: &Arc<Partition>, end: Offset) {
        self.mark_processed(slot, keys, Some(partition.topic_id()));
        let mut batch = Overdue::default();
        for (time, _) in keys {
            batch.add(1, *time);
        }
        self.appended.push((Arc::clone(partition), end, batch));
    }

    /// Discards the overdue counts for schedule partition `slot`, because one of its records has become unreadable.
    pub(super) fn invalidate(&mut self, slot: i32) {
        self.slots.remove(&slot);
    }

    /// Reads the next chunk of `slot`, a partition of the schedule topic, and updates its overdue counts. Returns
    /// whether the whole partition has now been counted.
    fn read_slot(&mut self, schedule: &Schedule, slot: &Partition, now: Timestamp) -> Result<bool> {
        let number = slot.name().partition();
        // Skip a schedule partition that cannot be opened. The timing wheel skips it too, and logs the error.
        let (Ok(log_start), Ok(end)) = (slot.log_start(), slot.high_watermark()) else { return Ok(true) };
        let progress = Some(self.progress).filter(|progress| slot_of(progress.hour) == number);
        let start = log_start.max(progress.map_or(0, |progress| progress.moved));
        if end <= start || self.slots.get(&number).is_some_and(|counts| !counts.is_valid(start, now)) {
            self.slots.remove(&number);
        }
        if end <= start {
            return Ok(true);
        }
        let counts =
            self.slots.entry(number).or_insert_with(|| SlotCounts::new(start.max(processed_end(schedule, slot)), now));
        counts.count_until(now);
        let from = counts.read_to.max(start);
        if from < end {
            let entries = read_skipping_corruption(slot, from)?;
            for entry in &entries {
                let is_sent = progress.is_some_and(|progress| progress.covers((entry.timestamp(), entry.offset())));
                counts.count_entry(
                    schedule,
                    &entry,
                    number,
                    is_sent || self.processed.contains(&(number, entry.offset())),
                );
            }
            counts.read_to = entries.next_offset().max(from + 1);
        }
        if end <= counts.read_to && counts.is_stale {
            let cancelled = std::mem::take(&mut counts.cancelled);
            *counts = SlotCounts { cancelled, ..SlotCounts::new(counts.start.max(start), now) };
        }
        Ok(end <= counts.read_to.max(start))
    }

    /// Brings the counts up to `now`. Returns false after a bounded amount of reading if there is more to read.
    fn update(&mut self, schedule: &Schedule, slots: &[Arc<Partition>], now: Timestamp) -> Result<bool> {
        let pending = pending_slots(self.progress.hour, hour_of(now));
        self.slots.retain(|number, _| pending.clone().any(|pending| pending == *number));
        for slot in pending.filter_map(|number| slots.get(usize::try_from(number).ok()?)) {
            if !self.read_slot(schedule, slot, now)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn sum(&self, topic: Uuid) -> Overdue {
        let due = self.slots.values().filter_map(|counts| counts.due.get(&topic));
        let due = due.filter_map(|due| Some((due.total, due.by_second.values().next()?.earliest?)));
        let invisible = self.appended.iter().filter(|(partition, end, _)| {
            partition.topic_id() == topic && partition.high_watermark().is_ok_and(|visible| visible < *end)
        });
        let mut sum = Overdue::default();
        for (count, time) in due.chain(invisible.filter_map(|(_, _, batch)| Some((batch.count, batch.earliest?)))) {
            sum.add(count, time);
        }
        sum
    }
}

impl SlotCounts {
    fn new(start: Offset, now: Timestamp) -> Self {
        SlotCounts {
            start,
            read_to: start,
            counted_until: now,
            horizon: end_of_hour(hour_of(now)),
            ..SlotCounts::default()
        }
    }

    /// Returns whether these counts can still be used. They cannot if `now` is outside the time range that they cover,
    /// or if counted records may have been moved to another partition of the schedule topic.
    fn is_valid(&self, start: Offset, now: Timestamp) -> bool {
        let is_empty = self.due.is_empty() && self.upcoming.is_empty();
        (self.counted_until..=self.horizon).contains(&now) && (start <= self.start || is_empty)
    }

    fn count_entry(&mut self, schedule: &Schedule, entry: &Record<'_>, slot: i32, is_processed: bool) {
        if self.horizon < entry.timestamp() {
            return;
        }
        if let Some(id) = cancelled_id(entry) {
            let is_new = self.cancelled.insert(id);
            self.upcoming.remove(&id);
            self.is_stale |= is_new && id.at() <= self.counted_until;
        } else if !is_processed
            && let Some(scheduled) = ScheduledEntry::decode(entry, slot)
            && !self.cancelled.contains(&scheduled.id)
            && let Ok(topic) = schedule.target_topic(scheduled.topic, slot, entry.offset())
        {
            self.insert(scheduled.id, topic.id());
        }
    }

    fn insert(&mut self, id: ScheduledId, topic: Uuid) {
        if id.at() <= self.counted_until {
            let counts = self.due.entry(topic).or_default();
            counts.total += 1;
            counts.by_second.entry(id.at() / 1000).or_default().add(1, id.at());
            return;
        }
        self.upcoming.insert(id, topic);
        if UPCOMING_MAX < self.upcoming.len()
            && let Some((last, _)) = self.upcoming.last_key_value()
        {
            self.horizon = last.at() - 1;
            self.upcoming.split_off(&ScheduledId::new(self.horizon + 1, i32::MIN, Offset::MIN));
        }
    }

    fn count_until(&mut self, time: Timestamp) {
        self.counted_until = self.counted_until.max(time);
        while let Some(entry) = self.upcoming.first_entry().filter(|entry| entry.key().at() <= time) {
            let (id, topic) = entry.remove_entry();
            self.insert(id, topic);
        }
    }

    fn remove(&mut self, topic: Uuid, time: Timestamp) {
        let Some(counts) = self.due.get_mut(&topic) else { return };
        let Some(second) = counts.by_second.get_mut(&(time / 1000)) else { return };
        second.count -= 1;
        counts.total -= 1;
        if second.count == 0 {
            counts.by_second.remove(&(time / 1000));
        }
        if counts.total == 0 {
            self.due.remove(&topic);
        }
    }
}

impl Schedule {
    /// Counts the scheduled records for `topic` that are due and not yet visible in the topic, in amortised constant
    /// time.
    ///
    /// Call this before inspecting the topic. A record that is being sent concurrently is then seen at least once: in
    /// this count, in the topic, or in both.
    pub(crate) fn overdue(&self, topic: &str) -> Result<Overdue> {
        let (Some(slots), Ok(topic)) = (self.topic()?, self.topics.get(topic)) else { return Ok(Overdue::default()) };
        loop {
            // Unlocked between fetches, so that a long pass does not stall the wheel.
            let mut index = self.overdue.lock();
            if index.update(self, slots.partitions(), self.clock.now())? {
                return Ok(index.sum(topic.id()));
            }
        }
    }
}

/// Reads entries starting at `offset`. Corrupt entries are logged. Corrupt and deleted entries yield an empty result
/// whose next offset skips them.
pub(super) fn read_skipping_corruption(slot: &Partition, offset: Offset) -> Result<Records> {
    slot.fetch(offset, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)).or_else(|error| {
        match error.kind() {
            ErrorKind::CorruptRecord { offset, .. } => {
                tracing::warn!("skipping a corrupt scheduled record while counting overdue records: {error}");
                Ok(Records::empty(slot.name().clone(), offset + 1))
            }
            ErrorKind::OffsetOutOfRange { log_start, .. } => Ok(Records::empty(slot.name().clone(), *log_start)),
            _ => Err(error),
        }
    })
}

//! The calls through which the jobs layer follows scheduled records, and reads those that are still stored.

use super::entry::{HEADER_PREFIX, ScheduledEntry, cancelled_id, is_original_entry, sent_early_id, target_topic_of};
use super::id::ScheduledId;
use super::reading::{for_each_record, for_each_record_within, none_if_unreadable, read_record};
use super::schedule::Schedule;
use super::slot::hour_of;
use super::targets::{SlotEnds, SlotTargets};
use super::unread::UnreadSlots;
use crate::collections::HashSet;
use crate::error::Result;
use crate::record::{Headers, Record};
use crate::sync::Arc;
use crate::topic::{Partition, none_if_unknown};
use crate::types::Offset;

/// The calls that the timing wheel makes into the jobs layer. It holds no lock during them.
pub(crate) trait ScheduleObserver: Send + Sync {
    /// Decides what happens to a due record for `topic`. After an error, the record is deferred.
    fn before_send(&self, topic: &str, id: ScheduledId) -> Result<SendDecision>;

    /// Reports that the records `ids` were appended to `partition`, at consecutive offsets from `base_offset`.
    fn on_sent(&self, partition: &Arc<Partition>, base_offset: Offset, ids: &[ScheduledId]);

    /// Returns whether a record for `topic` is durably cancelled, so that its entry can be removed. A durable cancellation in its
    /// slot, which `has_marker` reports, suffices unless the record is a job. The call must not wake a task.
    fn is_cancelled(&self, topic: &str, id: ScheduledId, has_marker: bool) -> bool;

    /// Lets the records that were sent or skipped so far be deleted, because the progress covers them or their space is needed.
    fn release_sent_records(&self);

    /// Reports that a record is dropped because its topic rejects it. After an error, it is reported as lost.
    fn on_rejected(&self, topic: &str, id: ScheduledId) -> Result<()>;

    /// Reports that records of `slot` are dropped, for example because they are corrupt. After an error, the wheel stays at them.
    fn on_records_lost(&self, slot: &Partition) -> Result<()>;
}

/// What happens to a due record.
#[derive(Debug)]
pub(crate) enum SendDecision {
    Send,
    /// The record is sent with this header before its own.
    SendWithHeader(&'static str, String),
    /// The record counts as sent, but is not appended.
    Skip,
}

/// The findings of a [scan](Schedule::scan) besides the records.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct ScanReport {
    pub(crate) cancelled: HashSet<ScheduledId>,
    pub(crate) sent_early: HashSet<ScheduledId>,
    pub(crate) unread: UnreadSlots,
}

impl ScanReport {
    /// Notes the record that `entry` cancels or marks as sent, if any.
    pub(super) fn add_marker(&mut self, entry: &Record<'_>) {
        match sent_early_id(entry) {
            Some(id) => _ = self.sent_early.insert(id),
            None => self.cancelled.extend(cancelled_id(entry)),
        }
    }
}

/// A scheduled record as the schedule stores it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredEntry<'a> {
    pub(crate) id: ScheduledId,
    pub(crate) topic: &'a str,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    /// The record's own headers.
    pub(crate) headers: Headers<'a>,
    /// Whether this entry is known to have been sent, or to have been copied to another slot.
    pub(crate) is_sent: bool,
}

impl<'a> StoredEntry<'a> {
    pub(super) fn decode(entry: &Record<'a>, slot: i32, is_sent: bool) -> Option<Self> {
        let ScheduledEntry { topic, id, .. } = ScheduledEntry::decode(entry, slot)?;
        let headers = entry.headers().skip_prefixed(HEADER_PREFIX);
        Some(StoredEntry { id, topic, key: entry.key(), value: entry.value(), headers, is_sent })
    }
}

impl Schedule {
    /// Returns whether any record was ever scheduled.
    pub(crate) fn has_topic(&self) -> Result<bool> {
        Ok(self.topic()?.is_some())
    }

    /// Returns the slot that first stored the record `id`.
    pub(crate) fn first_slot_of(&self, id: ScheduledId) -> Result<Option<Arc<Partition>>> {
        Ok(self.topic()?.and_then(|topic| topic.partition(id.wheel_slot()).ok().cloned()))
    }

    /// Returns the hour of the wheel, unless it may be moving entries out of a slot.
    pub(crate) fn resting_hour(&self) -> Option<i64> {
        let position = self.position.read().current_wheel_hour;
        let hour = self.overdue.lock().wheel_progress().hour;
        position.filter(|position| *position == hour && self.left_slots.lock().slots().is_empty())
    }

    /// Returns false once the wheel has passed the record `id` and deleted its first entry. A deferred copy can remain.
    pub(crate) fn may_be_in_first_slot(&self, id: ScheduledId) -> Result<bool> {
        let Some(slot) = self.first_slot_of(id)? else { return Ok(false) };
        let hour = self.overdue.lock().wheel_progress().hour;
        Ok(hour <= hour_of(id.at()) || slot.log_start()? <= id.offset() || !self.left_slots.lock().slots().is_empty())
    }

    /// Converts the record `id`, if it can be read where it was first stored.
    pub(crate) fn read_unmoved<T>(
        &self,
        id: ScheduledId,
        convert: impl FnOnce(StoredEntry<'_>) -> T,
    ) -> Result<Option<T>> {
        let Some(slot) = self.first_slot_of(id)? else { return Ok(None) };
        slot.availability().loaded()?;
        let read = read_record(&slot, id.offset(), |entry| {
            StoredEntry::decode(entry, id.wheel_slot(), false).filter(|_| is_original_entry(entry, id)).map(convert)
        });
        none_if_unreadable(read).map(Option::flatten)
    }

    /// Returns the topic for which the record `id` was scheduled, if that can still be read.
    pub(crate) fn target_of(&self, id: ScheduledId) -> Result<Option<String>> {
        self.read_unmoved(id, |entry| entry.topic.to_owned())
    }

    /// Returns where the loaded slots end, for [`on_queue_created`](Schedule::on_queue_created).
    pub(crate) fn slot_ends(&self) -> SlotEnds {
        let Ok(Some(topic)) = self.topic() else { return SlotEnds::new() };
        let end_of = |slot: &Partition| Some((slot.name().partition(), slot.log_end().ok().filter(|end| 0 < *end)?));
        topic.partitions().iter().filter_map(|slot| end_of(slot)).collect()
    }

    /// Notes where the slots ended before a queue existed. Its first scan starts there.
    pub(crate) fn on_queue_created(&self, queue: &str, ends: SlotEnds) {
        self.known_targets.lock().set_first_offsets(queue, ends);
    }

    /// Returns those offsets, unless an earlier call has.
    pub(crate) fn take_first_offsets(&self, queue: &str) -> SlotEnds {
        self.known_targets.lock().take_first_offsets(queue)
    }

    /// Syncs the schedule and visits each stored record whose topic exists and is wanted. It may visit those of other topics.
    ///
    /// A record that moves meanwhile is visited at least once. The call wakes no task, and holds no lock during a visit.
    pub(crate) fn scan(
        &self,
        is_wanted: &dyn Fn(&str) -> bool,
        visit: &mut dyn FnMut(StoredEntry<'_>),
    ) -> Result<ScanReport> {
        self.scan_from(&SlotEnds::new(), is_wanted, visit)
    }

    /// Like [`scan`](Schedule::scan), for topics that have no entries below `first_offsets`.
    pub(crate) fn scan_from(
        &self,
        first_offsets: &SlotEnds,
        is_wanted: &dyn Fn(&str) -> bool,
        visit: &mut dyn FnMut(StoredEntry<'_>),
    ) -> Result<ScanReport> {
        let mut report = ScanReport::default();
        let topic = match self.topic() {
            Ok(Some(topic)) => topic,
            Ok(None) => return Ok(report),
            Err(error) => return Ok(ScanReport { unread: UnreadSlots::all(error), ..report }),
        };
        let wheel = self.overdue.lock().wheel_progress();
        let (left, now) = (self.left_slots.lock().clone(), self.clock.now());
        let (due_slots, mut slots) = (left.due_slots(wheel.hour, hour_of(now)), Vec::new());
        for (slot, log) in topic.logs() {
            let number = slot.name().partition();
            match log.loaded() {
                Ok(log) => {
                    report.unread.add_truncation(number, log.first_truncation()?);
                    let (mut known, offset) = self.known_targets.lock().find(number, log.log_start(), is_wanted);
                    let first = first_offsets.get(&number).copied().unwrap_or(0);
                    known.retain(|offsets| first < offsets.end);
                    slots.push((slot, known, offset.max(first)));
                }
                Err(error) => report.unread.add(number, due_slots.contains(&number), now, error),
            }
        }
        // The second pass finds the records that were copied to a slot which the first pass had already read.
        for _ in 0..2 {
            for (slot, known, offset) in &mut slots {
                let number = slot.name().partition();
                let progress = left.progress_of(number, wheel);
                let mut visit_entry = |entry: &Record<'_>| {
                    report.add_marker(entry);
                    let is_sent = progress.is_sent_or_moved((entry.timestamp(), entry.offset()));
                    let is_deleted =
                        |topic| matches!(none_if_unknown(self.target_topic(topic, number, entry.offset())), Ok(None));
                    if let Some(stored) = StoredEntry::decode(entry, number, is_sent)
                        && !is_deleted(stored.topic)
                    {
                        visit(stored);
                    }
                };
                let mut has_skipped = false;
                for offsets in known.drain(..) {
                    has_skipped |= for_each_record_within(slot, offsets, &mut visit_entry)?.has_skipped;
                }
                has_skipped |= self.scan_new_entries(slot, offset, &mut visit_entry)?;
                report.unread.add_truncation(number, has_skipped.then_some(0));
            }
        }
        Ok(report)
    }

    /// Syncs and visits the entries from `offset` on, notes their topics, and advances `offset`. Returns whether any was unreadable.
    fn scan_new_entries(
        &self,
        slot: &Arc<Partition>,
        offset: &mut Offset,
        visit: &mut dyn FnMut(&Record<'_>),
    ) -> Result<bool> {
        let (start, end) = (slot.log_start()?.max(*offset), slot.log_end()?);
        if end <= start {
            return Ok(false);
        }
        match slot.sync_to_under_lock(end) {
            Err(error) if error.is_retriable() => return Err(error),
            _ => {} // the unsynced records of a failed slot were not acknowledged
        }
        let mut targets = SlotTargets::default();
        let read = for_each_record(slot, start..end.min(slot.high_watermark()?), &mut |entry| {
            targets.add(target_topic_of(entry), entry.offset());
            visit(entry);
        })?;
        if !read.has_skipped {
            let log_start = slot.log_start()?;
            self.known_targets.lock().add(slot.name().partition(), log_start, start..read.next_offset, targets);
        }
        *offset = read.next_offset;
        Ok(read.has_skipped)
    }
}

//! Freeing the space of entries that will not be sent any more, before the wheel leaves their hour.
//!
//! An entry is obsolete if its topic's entries were [dropped](super::deletions), if it is durably cancelled, or if it is durable
//! in its topic. It is removed like a finished job of a queue: the other entries keep their offsets, and thus their ids.

use std::ops::Range;

use super::entry::ScheduledEntry;
use super::id::ScheduledId;
use super::observer::ScanReport;
use super::reading::for_each_record;
use super::schedule::Schedule;
use super::slot::{hour_of, wheel_slot_of_hour};
use crate::collections::SortedMap;
use crate::error::Result;
use crate::log::{Log, SpaceReclaimUrgency};
use crate::random::random_u64;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::Offset;

/// The slots that may have obsolete entries, each with the urgency of the last attempt to remove them.
pub(super) type SlotsToReclaim = SortedMap<i32, Option<SpaceReclaimUrgency>>;

impl Schedule {
    /// Notes that the entry of `id` has become obsolete.
    pub(crate) fn on_entry_obsolete(&self, id: ScheduledId) {
        self.slots_to_reclaim.lock().insert(id.wheel_slot(), None);
    }

    /// Notes that the wheel has sent entries of `slot`. They are worth removing only if space is short.
    pub(super) fn on_entries_sent(&self, slot: i32) {
        if let Some(last) = self.slots_to_reclaim.lock().entry(slot).or_insert(Some(SpaceReclaimUrgency::Routine)) {
            *last = SpaceReclaimUrgency::Routine;
        }
    }

    /// Removes obsolete entries, and returns the bytes freed and the first error. Waking a task must be deferred during the call.
    /// An erasure visits only the slots that `is_included` accepts when their turn comes.
    pub(crate) fn reclaim(
        &self,
        urgency: SpaceReclaimUrgency,
        is_included: &dyn Fn(&Log) -> bool,
    ) -> (u64, Result<()>) {
        let (mut freed, mut outcome) = (0, Ok(()));
        let Ok(Some(topic)) = self.topic() else { return (freed, outcome) };
        let is_disk_full = self.topics.disk_space_reserve().is_disk_full(); // a rewrite may have lacked space
        let is_due = |last: Option<SpaceReclaimUrgency>| {
            last.is_none_or(|last| last < urgency || urgency.is_short_of_space() && is_disk_full)
        };
        let mut slots = Vec::new();
        self.slots_to_reclaim.lock().retain(|number, last| is_due(*last).then(|| slots.push(*number)).is_none());
        if urgency == SpaceReclaimUrgency::Erasure {
            slots = (0..topic.partition_count()).collect(); // an earlier process may have left obsolete entries in any
            let start = random_u64() as usize % slots.len().max(1); // closes that run out of time must not omit the same slots
            slots.rotate_left(start);
        }
        for slot in slots.into_iter().filter_map(|number| topic.partition(number).ok()) {
            // A slot that is not loaded, or has failed, stays as it is until the next open.
            if !slot.availability().loaded().is_ok_and(|log| log.check_not_failed().is_ok() && 0 < log.size()) {
                continue;
            }
            if urgency == SpaceReclaimUrgency::Erasure && !slot.availability().loaded().is_ok_and(is_included) {
                continue;
            }
            let (bytes, last) = match self.reclaim_slot(slot, urgency) {
                Ok(None) => {
                    slot.wake_all(); // the slot may have been synced
                    continue;
                }
                Ok(Some(bytes)) => (bytes, Some(urgency)),
                Err(error) => {
                    outcome = outcome.and(Err(error));
                    (0, None)
                }
            };
            freed += bytes;
            self.slots_to_reclaim.lock().entry(slot.name().partition()).or_insert(last);
            self.overdue.lock().invalidate_slot_counts(slot.name().partition());
            slot.wake_all();
        }
        (freed, outcome)
    }

    /// Returns whether the slot of `id` has a cancellation of it, which outlasts the entry.
    pub(super) fn has_cancellation(&self, id: ScheduledId) -> Result<bool> {
        let Some(slot) = self.first_slot_of(id)? else { return Ok(false) };
        let (offsets, mut marks) = (id.offset().max(slot.log_start()?)..slot.high_watermark()?, ScanReport::default());
        for_each_record(&slot, offsets, &mut |entry| marks.add_marker(entry))?;
        Ok(marks.cancelled.contains(&id))
    }

    /// Returns the bytes freed, or `None` if the slot has no entry that can be removed.
    fn reclaim_slot(&self, slot: &Arc<Partition>, urgency: SpaceReclaimUrgency) -> Result<Option<u64>> {
        let (number, observer) = (slot.name().partition(), self.observer());
        let offsets = slot.log_start()?..slot.high_watermark()?;
        let mut marks = ScanReport::default();
        let marked_end = for_each_record(slot, offsets.clone(), &mut |entry| marks.add_marker(entry))?.next_offset;
        if !marks.sent_early.is_empty() || !marks.cancelled.is_empty() {
            slot.sync_to_under_lock(marked_end)?;
        }
        // The progress need not be committed, as at the end of an hour: a wheel that restarts earlier only finds less to send again.
        let progress = Some(self.overdue.lock().wheel_progress()).filter(|it| wheel_slot_of_hour(it.hour) == number);
        // After the clock was set back, it can seem to cover entries of a later revolution.
        let is_sent = |entry: &Record<'_>| {
            progress.is_some_and(|it| {
                hour_of(entry.timestamp()) <= it.hour && it.is_sent_or_moved((entry.timestamp(), entry.offset()))
            })
        };
        let is_obsolete = |entry: &Record<'_>| {
            ScheduledEntry::decode(entry, number).is_some_and(|ScheduledEntry { topic, id, .. }| {
                marks.sent_early.contains(&id)
                    || progress.is_some_and(|it| entry.offset() < it.sent_or_moved_below_offset)
                    || is_sent(entry) && !marks.cancelled.contains(&id) // a cancelled job may still need its outcome
                    || self.is_dropped(topic, number, entry.offset())
                    || observer.as_ref().is_some_and(|observer| observer.is_cancelled(topic, id, marks.cancelled.contains(&id)))
            })
        };
        let (mut needed, mut has_obsolete) = (Vec::<Range<Offset>>::new(), false);
        let read = for_each_record(slot, offsets, &mut |entry| match needed.last_mut() {
            _ if is_obsolete(entry) => has_obsolete = true,
            Some(last) if last.end == entry.offset() => last.end += 1,
            _ => needed.push(entry.offset()..entry.offset() + 1),
        })?;
        // The wheel must meet a corrupt entry, because it reports the loss.
        if !has_obsolete && urgency != SpaceReclaimUrgency::Erasure || read.has_skipped {
            return Ok(None);
        }
        needed.push(read.next_offset..Offset::MAX);
        let freed = self.topics.remove_unneeded_records(slot, needed, urgency)?;
        Ok((has_obsolete || 0 < freed).then_some(freed))
    }
}

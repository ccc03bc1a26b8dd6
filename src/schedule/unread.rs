//! The parts of the schedule that a scan could not read.

use super::id::ScheduledId;
use crate::error::{Error, Result};
use crate::types::{Offset, Timestamp};

/// The slots that a scan has not read. A record that the scan did not find may be in one of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreadSlots {
    slots: Vec<UnreadSlot>,
    /// The slots that were read, but were once truncated at this offset. It is 0 for one with a corrupt entry.
    truncations: Vec<(i32, Offset)>,
}

#[derive(Clone, Debug)]
struct UnreadSlot {
    number: i32,
    /// No entry that was moved to this slot is due earlier.
    earliest_due_time: Timestamp,
    error: Error,
}

impl UnreadSlots {
    /// Returns the result of a scan that could read nothing.
    pub(super) fn all(error: Error) -> Self {
        let mut unread = UnreadSlots::default();
        unread.add(0, true, 0, error);
        unread
    }

    /// Adds a slot. `may_have_due_entries` says whether it can hold entries that are due at `now`.
    pub(super) fn add(&mut self, number: i32, may_have_due_entries: bool, now: Timestamp, error: Error) {
        let earliest_due_time = if may_have_due_entries { Timestamp::MIN } else { now.saturating_add(1) };
        self.slots.push(UnreadSlot { number, earliest_due_time, error });
    }

    /// Notes that a slot which was read may lack records from `offset` on.
    pub(super) fn add_truncation(&mut self, number: i32, offset: Option<Offset>) {
        self.truncations.extend(offset.map(|offset| (number, offset)));
    }

    /// Returns whether a truncation may have removed the record `id` before it was sent.
    pub(crate) fn may_have_lost(&self, id: ScheduledId) -> bool {
        self.truncations.iter().any(|&(slot, offset)| slot == id.wheel_slot() && offset <= id.offset())
    }

    /// Fails unless the scan has read every slot.
    pub(crate) fn check_none(&self) -> Result<()> {
        self.slots.first().map_or(Ok(()), |slot| Err(slot.error.clone()))
    }

    /// Fails if an unread slot could hold the record `id`.
    pub(crate) fn check_none_holds(&self, id: ScheduledId) -> Result<()> {
        let first = self.slots.iter().find(|slot| slot.number == id.wheel_slot());
        let holder = first.or_else(|| self.slots.iter().find(|slot| slot.earliest_due_time <= id.at()));
        holder.map_or(Ok(()), |slot| Err(slot.error.clone()))
    }
}

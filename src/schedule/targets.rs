//! Which topics the entries of each slot are for, so that a search for one queue's jobs skips the slots of others.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::collections::HashMap;
use crate::types::Offset;

/// What the scans so far have found in each slot.
#[derive(Debug, Default)]
pub(super) struct KnownTargets(HashMap<i32, SlotTargets>);

#[derive(Debug, Default)]
pub(super) struct SlotTargets {
    topics: BTreeSet<String>,
    /// Whether there is a cancellation, which can be for any topic.
    has_cancellation: bool,
    /// The offset below which the slot has nothing else.
    end: Offset,
}

impl SlotTargets {
    /// Adds an entry for `topic`, or for `None` a cancellation.
    pub(super) fn add(&mut self, topic: Option<&str>) {
        match topic {
            Some(topic) if self.topics.contains(topic) => {}
            Some(topic) => _ = self.topics.insert(topic.to_owned()),
            None => self.has_cancellation = true,
        }
    }
}

impl KnownTargets {
    /// Returns the offset below which a slot has no entry for the wanted topics.
    pub(super) fn first_offset_for(&self, slot: i32, is_wanted: &dyn Fn(&str) -> bool) -> Offset {
        let known =
            self.0.get(&slot).filter(|it| !it.has_cancellation && !it.topics.iter().any(|topic| is_wanted(topic)));
        known.map_or(0, |known| known.end)
    }

    /// Stores what all entries at `offsets` of a slot are for. The slot starts at `log_start`.
    pub(super) fn add(&mut self, slot: i32, log_start: Offset, offsets: Range<Offset>, found: SlotTargets) {
        let known = self.0.entry(slot).or_default();
        if offsets.start <= log_start {
            *known = SlotTargets { end: offsets.end, ..found };
        } else if offsets.start <= known.end {
            known.topics.extend(found.topics);
            known.has_cancellation |= found.has_cancellation;
            known.end = known.end.max(offsets.end);
        }
    }
}

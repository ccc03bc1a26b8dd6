//! The slots that may hold due entries although the wheel is elsewhere, and the stored form of all progress.
//!
//! The wheel does not wait for a partition that needs a reopen or a repair. It skips a slot that is not loaded, passes one that it
//! cannot empty, and defers entries to a later slot if their target accepts no writes. Each such slot keeps its own progress, which
//! is committed together with the wheel's. After an open, the wheel first sends what is due in these slots.
//!
//! | metadata of a slot's commit | meaning |
//! |---|---|
//! | `hour=…` | the wheel is here, see [`WheelProgress`] |
//! | `done` | a left slot whose entries below the committed offset are processed |
//! | `left hour=…` | a left slot with this progress |

use super::progress::{ProgressCommit, WheelProgress};
use super::schedule::slot_topic_partition;
use super::slot::{Hour, slots_that_may_have_due_entries, wheel_slot_of_hour};
use crate::collections::{SortedMap, SortedSet};
use crate::group::GroupOffset;
use crate::topic::SCHEDULE_TOPIC;
use crate::types::Offset;

const PROCESSED_METADATA: &str = "done";
const LEFT_METADATA_PREFIX: &str = "left ";

/// The progress of the slots that the wheel has left unfinished. Only the thread that runs the wheel changes it.
#[derive(Clone, Debug, Default)]
pub(super) struct LeftSlots {
    progress_by_slot: SortedMap<i32, WheelProgress>,
    uncommitted: SortedSet<i32>,
}

impl LeftSlots {
    /// Parses the commits of the schedule's group. Also returns the wheel's own progress, if it has committed any.
    pub(super) fn load(offsets: &[GroupOffset]) -> (Self, Option<WheelProgress>) {
        let (mut left, mut wheel) = (LeftSlots::default(), Vec::new());
        for offset in offsets.iter().filter(|offset| offset.partition.topic() == SCHEDULE_TOPIC) {
            let Some(commit) = &offset.committed else { continue };
            let parse = |text| WheelProgress::from_commit_metadata(text, commit.offset());
            wheel.extend(parse(commit.metadata()));
            let progress = match commit.metadata() {
                PROCESSED_METADATA => Some(WheelProgress::processed_below(commit.offset())),
                text => text.strip_prefix(LEFT_METADATA_PREFIX).and_then(parse),
            };
            left.progress_by_slot.extend(progress.map(|progress| (offset.partition.partition(), progress)));
        }
        (left, wheel.into_iter().max_by_key(|progress| progress.hour))
    }

    pub(super) fn slots(&self) -> Vec<i32> {
        self.progress_by_slot.keys().copied().collect()
    }

    /// Returns the slots that can hold due entries while the wheel is at `hour`.
    pub(super) fn due_slots(&self, hour: Hour, wall_clock_hour: Hour) -> SortedSet<i32> {
        slots_that_may_have_due_entries(hour, wall_clock_hour).chain(self.progress_by_slot.keys().copied()).collect()
    }

    /// Returns the progress with which the wheel starts to process `slot` in `hour`.
    pub(super) fn resume(&self, slot: i32, hour: Hour) -> WheelProgress {
        let left = self.progress_by_slot.get(&slot);
        left.map_or(WheelProgress::at_start_of_hour(hour), |left| WheelProgress { hour, heading_for: None, ..*left })
    }

    /// Returns the progress of any slot, given that of the wheel.
    pub(super) fn progress_of(&self, slot: i32, wheel: WheelProgress) -> WheelProgress {
        if slot == wheel_slot_of_hour(wheel.hour) { wheel } else { self.resume(slot, wheel.hour) }
    }

    pub(super) fn insert(&mut self, slot: i32, progress: WheelProgress) {
        if self.progress_by_slot.insert(slot, progress) != Some(progress) {
            self.uncommitted.insert(slot);
        }
    }

    /// Returns the commit that makes the next open visit `slot`, unless that is stored already.
    pub(super) fn commit_for_deferral(&self, slot: i32) -> Option<ProgressCommit> {
        let is_stored = self.progress_by_slot.contains_key(&slot) && !self.uncommitted.contains(&slot);
        let (offset, metadata) = encode_left(&self.resume(slot, 0));
        (!is_stored).then(|| (slot_topic_partition(slot), offset, metadata))
    }

    /// Records that due entries are deferred to `slot`, and whether [its commit](LeftSlots::commit_for_deferral) is stored.
    pub(super) fn add_deferred(&mut self, slot: i32, is_stored: bool) {
        self.insert(slot, self.resume(slot, 0));
        if is_stored {
            self.uncommitted.remove(&slot);
        }
    }

    /// Forgets a slot whose processed entries are deleted.
    pub(super) fn remove(&mut self, slot: i32) {
        if self.progress_by_slot.remove(&slot).is_some() {
            self.uncommitted.insert(slot);
        }
    }

    pub(super) fn is_committed(&self) -> bool {
        self.uncommitted.is_empty()
    }

    /// Returns the commits that store the changes and the progress `wheel`, which replaces `previous`.
    pub(super) fn to_commits(&self, wheel: WheelProgress, previous: Option<WheelProgress>) -> Vec<ProgressCommit> {
        let current = wheel_slot_of_hour(wheel.hour);
        let mut slots = self.uncommitted.clone();
        slots.extend(previous.map(|previous| wheel_slot_of_hour(previous.hour)));
        slots.remove(&current);
        let commit = |slot| {
            let (offset, metadata) = match self.progress_by_slot.get(&slot) {
                _ if slot == current => (wheel.late_entries_start_offset, wheel.to_commit_metadata()),
                Some(left) => encode_left(left),
                None => {
                    let previous = previous.filter(|previous| wheel_slot_of_hour(previous.hour) == slot);
                    (previous.map_or(0, |previous| previous.late_entries_start_offset), String::new())
                }
            };
            (slot_topic_partition(slot), offset, metadata)
        };
        slots.into_iter().chain([current]).map(commit).collect()
    }

    pub(super) fn mark_committed(&mut self) {
        self.uncommitted.clear();
    }
}

fn encode_left(left: &WheelProgress) -> (Offset, String) {
    if left.late_entries_start_offset <= left.sent_or_moved_below_offset && left.overtaking[0].is_none() {
        (left.sent_or_moved_below_offset, PROCESSED_METADATA.to_owned())
    } else {
        (left.late_entries_start_offset, format!("{LEFT_METADATA_PREFIX}{}", left.to_commit_metadata()))
    }
}

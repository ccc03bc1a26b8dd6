//! The mapping from hours to slots (partitions of `__schedule`), and the order in which the wheel visits hours.

use crate::topic::SCHEDULE_PARTITIONS;
use crate::types::Timestamp;

/// An hour, counted from the Unix epoch.
pub(super) type Hour = i64;

/// The number of hours in one revolution of the wheel.
const HOURS_PER_WHEEL_REVOLUTION: Hour = SCHEDULE_PARTITIONS as Hour;

const HOUR_MS: Timestamp = 60 * 60 * 1000;

pub(super) fn hour_of(time: Timestamp) -> Hour {
    time.div_euclid(HOUR_MS)
}

/// Returns the number of the schedule topic's partition that stores the records due in `hour`.
pub(super) fn wheel_slot_of_hour(hour: Hour) -> i32 {
    hour.rem_euclid(HOURS_PER_WHEEL_REVOLUTION) as i32 // below SCHEDULE_PARTITIONS
}

/// Returns the last millisecond of `hour`.
pub(super) fn end_of_hour(hour: Hour) -> Timestamp {
    hour.saturating_mul(HOUR_MS).saturating_add(HOUR_MS - 1)
}

/// Returns the schedule topic's partitions that can hold due records while the timing wheel is at `hour` and the wall
/// clock is at `wall_clock_hour`. Records that were deferred because a partition failed can be stored up to two hours ahead.
pub(super) fn slots_that_may_have_due_entries(hour: Hour, wall_clock_hour: Hour) -> impl Iterator<Item = i32> + Clone {
    let distance = wall_clock_hour.saturating_sub(hour);
    let count = if distance <= -HOURS_PER_WHEEL_REVOLUTION {
        HOURS_PER_WHEEL_REVOLUTION
    } else {
        distance.clamp(0, HOURS_PER_WHEEL_REVOLUTION - 3) + 3
    };
    (0..count).map(move |ahead| wheel_slot_of_hour(hour.saturating_add(ahead)))
}

/// Returns the hour at which the timing wheel starts if it has no committed progress. That is one full revolution
/// before `wall_clock_hour`, so that every partition of the schedule topic is visited.
pub(super) fn initial_wheel_hour(wall_clock_hour: Hour) -> Hour {
    wall_clock_hour - (HOURS_PER_WHEEL_REVOLUTION - 1)
}

/// Returns the hour that the wheel visits after `hour`, or `None` if `hour` has not ended by the wall clock.
///
/// Past hours are visited in order. If the wheel lags by more than one revolution, it visits each slot once, which
/// finds all due entries. If the clock was set back, the wheel waits for it. It restarts instead if the clock was set
/// back by a revolution or more, because all newly scheduled records would otherwise pile up in one slot.
pub(super) fn next_hour_to_process(hour: Hour, wall_clock_hour: Hour) -> Option<Hour> {
    if hour < wall_clock_hour {
        Some(initial_wheel_hour(wall_clock_hour).max(hour + 1))
    } else if wall_clock_hour <= hour - HOURS_PER_WHEEL_REVOLUTION {
        Some(initial_wheel_hour(wall_clock_hour))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_map_to_timing_wheel_slots_modulo_the_slot_count() {
        assert_eq!((hour_of(0), hour_of(3_599_999), hour_of(3_600_000), hour_of(-1)), (0, 0, 1, -1));
        assert_eq!([0, 1, 255, 256, 257 + 512, -1].map(wheel_slot_of_hour), [0, 1, 255, 0, 1, 255]);
        assert_eq!(wheel_slot_of_hour(hour_of(Timestamp::MAX)), wheel_slot_of_hour(Timestamp::MAX / HOUR_MS));
    }

    #[test]
    fn timing_wheel_advances_hourly_and_catches_up_at_most_one_revolution_after_a_clock_jump() {
        assert_eq!(next_hour_to_process(1000, 1000), None);
        assert_eq!(next_hour_to_process(1000, 1001), Some(1001));
        assert_eq!(next_hour_to_process(1000, 1256), Some(1001));
        assert_eq!(next_hour_to_process(1000, 1257), Some(1002));
        assert_eq!(next_hour_to_process(0, 500_000), Some(500_000 - 255));
        assert_eq!(next_hour_to_process(1000, 745), None, "the wheel waits for a clock that was set back");
        assert_eq!(next_hour_to_process(1000, 744), Some(744 - 255));
    }
}

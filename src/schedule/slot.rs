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

/// Returns the hour that the timing wheel processes after `hour`, or `None` if it must stay at `hour` for now.
///
/// - If `wall_clock_hour` is later than `hour`, the wheel advances by one hour. If it is more than one revolution
///   behind, it skips ahead to the last revolution. That still visits every partition, and so finds all due records.
/// - If the clock was set back by less than a revolution, the wheel waits until the clock has caught up.
/// - If the clock was set back further, the wheel restarts relative to the new time. Otherwise all newly scheduled
///   records would pile up in one partition.
fn next_hour_to_process(hour: Hour, wall_clock_hour: Hour) -> Option<Hour> {
    if hour < wall_clock_hour {
        Some(initial_wheel_hour(wall_clock_hour).max(hour + 1))
    } else if wall_clock_hour <= hour - HOURS_PER_WHEEL_REVOLUTION {
        Some(initial_wheel_hour(wall_clock_hour))
    } else {
        None
    }
}

/// Like [`next_hour_to_process`], but also lets the wheel reach the hour that it was heading for when the clock was set back.
pub(super) fn next_hour_towards(hour: Hour, wall_clock_hour: Hour, heading_for: Option<Hour>) -> Option<Hour> {
    match heading_for.filter(|target| hour.max(wall_clock_hour) < *target) {
        Some(target) => next_hour_to_process(target, wall_clock_hour).or(next_hour_to_process(hour, target)),
        None => next_hour_to_process(hour, wall_clock_hour),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_map_cyclically_to_schedule_partitions() {
        assert_eq!((hour_of(0), hour_of(3_599_999), hour_of(3_600_000), hour_of(-1)), (0, 0, 1, -1));
        assert_eq!([0, 1, 255, 256, 257 + 512, -1].map(wheel_slot_of_hour), [0, 1, 255, 0, 1, 255]);
        assert_eq!(wheel_slot_of_hour(hour_of(Timestamp::MAX)), wheel_slot_of_hour(Timestamp::MAX / HOUR_MS));
    }

    #[test]
    fn timing_wheel_catches_up_by_at_most_one_revolution() {
        assert_eq!(next_hour_to_process(1000, 1000), None);
        assert_eq!(next_hour_to_process(1000, 1001), Some(1001));
        assert_eq!(next_hour_to_process(1000, 1256), Some(1001));
        assert_eq!(next_hour_to_process(1000, 1257), Some(1002));
        assert_eq!(next_hour_to_process(0, 500_000), Some(500_000 - 255));
        assert_eq!(next_hour_to_process(1000, 745), None, "the wheel waits for a clock that was set back");
        assert_eq!(next_hour_to_process(1000, 744), Some(744 - 255));
    }
}

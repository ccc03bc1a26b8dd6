//! Which partition has the records of an hour, and which hour comes next.

use crate::topic::SCHEDULE_PARTITIONS;
use crate::types::Timestamp;

/// An hour, counted from 1970.
pub(super) type Hour = i64;

/// Hours after which the wheel has gone round.
const ROUND: Hour = SCHEDULE_PARTITIONS as Hour;

const HOUR_MS: Timestamp = 60 * 60 * 1000;

pub(super) fn hour_of(time: Timestamp) -> Hour {
    time.div_euclid(HOUR_MS)
}

/// The partition for what is due in `hour`.
pub(super) fn slot_of(hour: Hour) -> i32 {
    hour.rem_euclid(ROUND) as i32 // below SCHEDULE_PARTITIONS
}

/// Returns the last millisecond of `hour`.
pub(super) fn end_of(hour: Hour) -> Timestamp {
    hour.saturating_mul(HOUR_MS).saturating_add(HOUR_MS - 1)
}

/// Returns the slots that can hold due entries while the wheel is at `hour`. Entries that a failed partition could not take wait
/// up to two hours ahead.
pub(super) fn pending_slots(hour: Hour, wall: Hour) -> impl Iterator<Item = i32> + Clone {
    let distance = wall.saturating_sub(hour);
    let count = if distance <= -ROUND { ROUND } else { distance.clamp(0, ROUND - 3) + 3 };
    (0..count).map(move |ahead| slot_of(hour.saturating_add(ahead)))
}

/// Where the wheel begins that has come to nowhere yet: it goes round once, and so past everything that may be there.
pub(super) fn first_hour(wall: Hour) -> Hour {
    wall - (ROUND - 1)
}

/// The hour behind `hour`, once that is over by the wall clock; `None` while it is not.
///
/// Hours that have passed come one after the other, but for what is more than a round ago: then all slots are passed once, which
/// finds what was due in any of them. A clock that was set back is waited for, unless it is by more than a round: what is sent
/// for the time before would all go to one slot until then.
pub(super) fn next_hour(hour: Hour, wall: Hour) -> Option<Hour> {
    if hour < wall {
        Some(first_hour(wall).max(hour + 1))
    } else if wall <= hour - ROUND {
        Some(first_hour(wall))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_has_its_slot() {
        assert_eq!((hour_of(0), hour_of(3_599_999), hour_of(3_600_000), hour_of(-1)), (0, 0, 1, -1));
        assert_eq!([0, 1, 255, 256, 257 + 512, -1].map(slot_of), [0, 1, 255, 0, 1, 255]);
        assert_eq!(slot_of(hour_of(Timestamp::MAX)), slot_of(Timestamp::MAX / HOUR_MS));
    }

    #[test]
    fn the_wheel_goes_on_by_the_hour_and_at_most_once_round() {
        assert_eq!(next_hour(1000, 1000), None);
        assert_eq!(next_hour(1000, 1001), Some(1001));
        assert_eq!(next_hour(1000, 1256), Some(1001));
        assert_eq!(next_hour(1000, 1257), Some(1002));
        assert_eq!(next_hour(0, 500_000), Some(500_000 - 255));
        assert_eq!(next_hour(1000, 745), None, "a clock that was set back is waited for");
        assert_eq!(next_hour(1000, 744), Some(744 - 255));
    }
}

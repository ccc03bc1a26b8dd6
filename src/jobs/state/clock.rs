//! The time by which windows and outcomes expire: the wall clock without its jumps.
//!
//! Retention reacts to a jump differently. It tolerates steps of a minute, and adopts a new time after a day,
//! because records carry wall times. The times here are only compared with each other, so a jump is subtracted for good. The skew is in
//! the queue's record, so that it reaches a backup together with the outcomes that depend on it.

use crate::types::{ClockReading, Timestamp};

/// A smaller step, in milliseconds, can be the time between the readings of the two clocks.
const JUMP_MIN_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::jobs) struct SteadyClock {
    pub(in crate::jobs) last: ClockReading,
    /// The milliseconds that this clock is ahead of the wall clock.
    pub(in crate::jobs) skew: i64,
    /// Whether `skew` is known to hide no downtime. A boot with a clock that is behind hides some. It is not stored.
    is_measured: bool,
}

impl SteadyClock {
    pub(in crate::jobs) fn from_stored(last: ClockReading, skew: i64) -> Self {
        SteadyClock { last, skew, is_measured: false }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.last.wall.saturating_add(self.skew)
    }

    /// Takes a reading, and returns whether the clock must be stored again.
    pub(super) fn advance(&mut self, now: ClockReading) -> bool {
        let (before, last) = (self.now(), std::mem::replace(&mut self.last, now));
        let skew_min = before.saturating_sub(now.wall);
        if now.boot != last.boot || now.uptime_ms < last.uptime_ms {
            // The wall clock may have been corrected during the reboot. Assume the shorter downtime.
            self.skew = [self.skew, 0].into_iter().filter(|skew| skew_min <= *skew).min().unwrap_or(skew_min);
            self.is_measured = false;
            return true;
        }
        self.is_measured |= self.skew <= 0;
        let skew = self.skew.saturating_sub(now.jump_since(&last));
        let has_jumped = JUMP_MIN_MS <= skew.abs_diff(self.skew);
        if has_jumped {
            // A jump that undoes nearly all of the skew is its correction, and the rest is downtime.
            let is_correction = !self.is_measured && skew.unsigned_abs() < self.skew.unsigned_abs() / 16;
            self.skew = if is_correction { 0 } else { skew };
        }
        has_jumped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::id::QueueTag;
    use crate::jobs::state::QueueState;
    use crate::jobs::store::record::QueueRecord;

    #[test]
    fn correction_of_a_large_error_does_not_count_an_earlier_step_as_time() {
        for error in [-86_400_000, 86_400_000] {
            let mut clock = SteadyClock::from_stored(ClockReading::default(), 0);
            for wall in [60_000, 60_000 + error, 60_000] {
                clock.advance(ClockReading { wall, ..ClockReading::default() });
                assert_eq!(clock.now(), 0);
            }
        }
    }

    #[test]
    fn released_queue_follows_the_corrected_clock_after_a_boot_in_1970() {
        let (mut state, stored_at) = (QueueState::new(QueueTag::of(uuid::Uuid::nil())), 1_700_000_000_000);
        state.replay(QueueRecord::default().into_change(), 0, stored_at);
        for (wall, expected) in [(5, stored_at), (stored_at + 60_000, stored_at + 60_000)] {
            state.set_time(ClockReading { wall, uptime_ms: 5, boot: 1 });
            assert_eq!(state.record.clock.now(), expected);
        }
    }
}

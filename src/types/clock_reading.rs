//! Measuring how far the wall clock has jumped. Retention and job queues each decide what a jump means for them.

use std::time::Duration;

use super::Timestamp;
use crate::types::whole_millis;

/// A simultaneous reading of the wall clock and the uptime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockReading {
    pub(crate) wall: Timestamp,
    /// Milliseconds by a clock that cannot be set, and that keeps running during suspend.
    pub(crate) uptime_ms: i64,
    /// Identifies the origin of the uptime. It is 0 if the reading's owner recognises reboots by other means.
    pub(crate) boot: i64,
}

impl ClockReading {
    pub(crate) fn new(wall: Timestamp, uptime: Duration) -> Self {
        ClockReading { wall, uptime_ms: whole_millis(uptime), boot: 0 }
    }

    pub(crate) fn uptime(&self) -> Duration {
        Duration::from_millis(self.uptime_ms.try_into().unwrap_or(0))
    }

    /// Returns the milliseconds by which the wall clock was set forward since an `earlier` reading in the same boot.
    pub(crate) fn jump_since(&self, earlier: &ClockReading) -> i64 {
        let passed = self.uptime_ms.saturating_sub(earlier.uptime_ms).max(0);
        self.wall.saturating_sub(earlier.wall.saturating_add(passed))
    }
}

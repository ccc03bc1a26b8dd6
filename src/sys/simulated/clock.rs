//! A manually advanced clock.

use std::time::{Duration, Instant};

use uuid::Uuid;

use crate::clock::Clock;
use crate::random::random_uuid;
use crate::sync::{Arc, AtomicI64, AtomicU64, Ordering};
use crate::types::Timestamp;

/// A clock that tests move with [`advance`](SimulatedClock::advance). Clones share the same time.
///
/// Each reading of the monotonic time also advances it by 0.1 ms, so that calls with a timeout expire without really
/// waiting. For example, `consumer.poll(Duration::from_secs(1))` on an empty topic takes one second of simulated time.
#[derive(Clone, Debug)]
pub struct SimulatedClock(Arc<ClockState>);

#[derive(Debug)]
struct ClockState {
    /// The instant at which the simulated clock starts. It lies far in the real past, so that the system treats every
    /// deadline on this clock as expired and never blocks on it.
    start: Instant,
    elapsed_us: AtomicU64,
    /// The simulated boot id, which distinguishes this clock from others.
    boot_id: Uuid,
    /// Total adjustment of the wall clock in milliseconds. Negative if it was set back.
    wall_offset_ms: AtomicI64,
}

/// The wall clock at the start: 2023-11-14, 22:13:20 UTC.
const INITIAL_WALL_CLOCK_MS: Timestamp = 1_700_000_000_000;

/// Microseconds by which each reading of the monotonic time advances the clock.
const TICK_PER_READ_US: u64 = 100;

/// How long before the real current time the simulated monotonic clock starts.
const START_INSTANT_BACKDATING: Duration = Duration::from_secs(100 * 365 * 86_400);

impl SimulatedClock {
    #[expect(clippy::disallowed_methods, reason = "a clock implementation needs a real instant as its origin")]
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let start = now.checked_sub(START_INSTANT_BACKDATING).unwrap_or(now);
        SimulatedClock(Arc::new(ClockState {
            start,
            elapsed_us: AtomicU64::new(0),
            boot_id: random_uuid(),
            wall_offset_ms: AtomicI64::new(0),
        }))
    }

    /// Advances both the monotonic time and the wall clock.
    pub fn advance(&self, by: Duration) {
        let by_us = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        let advanced = |elapsed: u64| Some(elapsed.saturating_add(by_us).min(u64::MAX / 2));
        let _ = self.0.elapsed_us.try_update(Ordering::SeqCst, Ordering::SeqCst, advanced);
    }

    /// Moves the wall clock by `by_ms` milliseconds, backward if negative, without changing the monotonic time.
    pub fn set_wall_clock(&self, by_ms: i64) {
        self.0.wall_offset_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// Returns the wall clock in milliseconds since the Unix epoch, as used for record timestamps.
    pub fn timestamp(&self) -> Timestamp {
        #[cfg(feature = "_scheduler")]
        if crate::scheduler::is_active() {
            return crate::clock::SystemClock.now();
        }
        let elapsed_ms = self.0.elapsed_us.load(Ordering::SeqCst) / 1000;
        let time = INITIAL_WALL_CLOCK_MS.saturating_add(Timestamp::try_from(elapsed_ms).unwrap_or(Timestamp::MAX));
        time.saturating_add(self.0.wall_offset_ms.load(Ordering::SeqCst))
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Timestamp {
        self.timestamp()
    }

    fn instant(&self) -> Instant {
        let elapsed_us = self.0.elapsed_us.fetch_add(TICK_PER_READ_US, Ordering::SeqCst);
        let elapsed = Duration::from_micros(elapsed_us);
        self.0.start.checked_add(elapsed).unwrap_or(self.0.start)
    }

    fn uptime(&self) -> Duration {
        Duration::from_micros(self.0.elapsed_us.load(Ordering::SeqCst))
    }

    fn boot_id(&self) -> Option<String> {
        Some(self.0.boot_id.to_string())
    }
}

//! A cached wall clock with millisecond resolution, for record timestamps.
//!
//! Reading the system clock takes as long as all the rest of `send`. So each thread caches the current millisecond,
//! together with the CPU tick count at which it ends. That count is estimated with a safety margin of 10 %. The result
//! equals the system time, unless the system clock was set within the last millisecond.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::clock::Clock;
use crate::sync::native::OnceLock;
use crate::sys::ticks;
use crate::types::Timestamp;

/// A cached timestamp, and the range of CPU ticks in which it is known to be valid.
#[derive(Clone, Copy)]
struct CachedMillisecond {
    timestamp: Timestamp,
    valid_from_cpu_tick: u64,
    valid_until_cpu_tick: u64,
}

thread_local! {
    static CACHED: Cell<CachedMillisecond> = const { Cell::new(CachedMillisecond { timestamp: 0, valid_from_cpu_tick: 0, valid_until_cpu_tick: 0 }) };
}

/// Returns the system time, if this thread has read it within the current millisecond.
#[inline(always)]
pub(super) fn cached_system_time() -> Option<Timestamp> {
    let (tick, last) = (ticks()?, CACHED.try_with(Cell::get).ok()?);
    (last.valid_from_cpu_tick <= tick && tick < last.valid_until_cpu_tick).then_some(last.timestamp)
}

/// Returns the time of `clock`, and caches it if that is the system clock.
#[inline(never)]
pub(super) fn read_and_cache(clock: &dyn Clock) -> Timestamp {
    let Some(tick) = ticks().filter(|_| clock.is_system_clock()) else { return clock.now() };
    let since_epoch = clock.since_epoch();
    let timestamp = Timestamp::try_from(since_epoch.as_millis()).unwrap_or(Timestamp::MAX);
    if let Some(rate) = cpu_ticks_per_nanosecond(clock, tick) {
        let left = 1_000_000 - u64::from(since_epoch.subsec_nanos()) % 1_000_000;
        let until = tick.saturating_add((left as f64 * rate) as u64);
        let _ = CACHED.try_with(|last| {
            last.set(CachedMillisecond { timestamp, valid_from_cpu_tick: tick, valid_until_cpu_tick: until })
        });
    }
    timestamp
}

/// Returns a deliberately low estimate of the CPU ticks per nanosecond, or `None` until it has been calibrated.
fn cpu_ticks_per_nanosecond(clock: &dyn Clock, tick: u64) -> Option<f64> {
    static CALIBRATION_START: OnceLock<(Instant, u64)> = OnceLock::new();
    static CPU_TICKS_PER_NANOSECOND: OnceLock<f64> = OnceLock::new();
    if let Some(rate) = CPU_TICKS_PER_NANOSECOND.get() {
        return Some(*rate);
    }
    let now = clock.instant();
    let (started, first_tick) = *CALIBRATION_START.get_or_init(|| (now, ticks().unwrap_or(tick)));
    let elapsed = now.saturating_duration_since(started);
    if elapsed < TICK_RATE_CALIBRATION_TIME {
        return None;
    }
    // `first_tick` was read after `started`, and `tick` before `now`, so this underestimates the ticks per nanosecond.
    // That is safe, because it only makes cached timestamps expire early.
    let rate = tick.saturating_sub(first_tick) as f64 / elapsed.as_nanos() as f64 * TICK_RATE_SAFETY_FACTOR;
    Some(*CPU_TICKS_PER_NANOSECOND.get_or_init(|| rate))
}

/// Duration of the calibration. Being preempted between two readings only lowers the estimate.
const TICK_RATE_CALIBRATION_TIME: Duration = Duration::from_millis(20);

/// Factor applied to the tick rate, so that a cached millisecond expires early rather than late.
const TICK_RATE_SAFETY_FACTOR: f64 = 0.9;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;

    /// Compares each result with system clock readings taken before and after it.
    #[test]
    fn cached_time_matches_system_clock() {
        let clock = SystemClock;
        let end = clock.instant() + Duration::from_millis(300);
        let (mut hits, mut calls) = (0_u64, 0_u64);
        while clock.instant() < end {
            let (known, before) = (CACHED.get().valid_from_cpu_tick, clock.now());
            let found = cached_system_time().unwrap_or_else(|| read_and_cache(&clock));
            let after = clock.now();
            assert!(before <= found && found <= after, "{before} {found} {after}");
            calls += 1;
            hits += u64::from(known > 0 && CACHED.get().valid_from_cpu_tick == known); // a cache hit
        }
        assert!(ticks().is_none() || hits > calls / 20, "the cache must be used: {hits} hits in {calls} calls");
    }
}

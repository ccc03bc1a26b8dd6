//! The rate limiter for compaction I/O.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Limits a stream of bytes to a rate, averaged over one second.
///
/// It follows the same rule as Kafka's `Throttler`.
#[derive(Debug)]
pub(in crate::broker) struct Throttle {
    /// The limit in bytes per second, or `None` for no limit.
    limit: Option<u64>,
    /// The start of the current measurement window, and the bytes counted in it.
    window: Cell<Option<(Instant, u64)>>,
}

/// The shortest delay that the throttle asks its caller to sleep for.
const MIN_THROTTLE_SLEEP: Duration = Duration::from_millis(20);

impl Throttle {
    pub(in crate::broker) fn new(limit: Option<u64>) -> Self {
        Throttle { limit, window: Cell::new(None) }
    }

    /// Counts `bytes` of I/O, and returns how long the caller must pause to stay within the limit.
    pub(super) fn record_io_and_get_delay(&self, bytes: usize, now: Instant) -> Duration {
        let Some(limit) = self.limit else { return Duration::ZERO };
        let (window_start, before) = self.window.get().unwrap_or((now, 0));
        let (sum, elapsed) = (before + bytes as u64, now.saturating_duration_since(window_start));
        let min_duration = Duration::from_secs_f64(sum as f64 / limit as f64);
        let pause = min_duration.saturating_sub(elapsed);
        let keeps_window = pause < MIN_THROTTLE_SLEEP && elapsed < Duration::from_secs(1);
        self.window.set(keeps_window.then_some((window_start, sum)));
        if pause < MIN_THROTTLE_SLEEP { Duration::ZERO } else { pause }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the simulated seconds for reading 1000 chunks of `chunk_len` bytes, if each read takes `read_time`.
    fn simulated_seconds(limit: Option<u64>, chunk_len: usize, read_time: Duration) -> f64 {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let (throttle, mut now) = (Throttle::new(limit), start);
        for _ in 0..1000 {
            now += read_time;
            now += throttle.record_io_and_get_delay(chunk_len, now);
        }
        now.duration_since(start).as_secs_f64()
    }

    #[test]
    fn throttle_enforces_its_byte_rate_for_any_io_size() {
        let ms = Duration::from_millis(1);
        assert!((simulated_seconds(None, 1 << 20, ms) - 1.0).abs() < 1e-6);
        for chunk_len in [100, 10_000, 1 << 20] {
            let expected = 1000.0 * chunk_len as f64 / 1e6;
            let took = simulated_seconds(Some(1_000_000), chunk_len, Duration::ZERO);
            assert!((took - expected).abs() <= 0.03 + expected / 100.0, "{chunk_len}: {took} s instead of {expected}");
        }
        assert!(simulated_seconds(Some(u64::MAX), 1 << 20, ms) < 1.01, "I/O below the limit must not be throttled");
    }
}

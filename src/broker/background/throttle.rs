//! How fast compaction may read and write.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Keeps a stream of bytes within a rate, on average over a second.
///
/// Rule: Kafka's `Throttler`.
#[derive(Debug)]
pub(in crate::broker) struct Throttle {
    /// Bytes a second, if there is a limit.
    limit: Option<u64>,
    /// When the present second began, and the bytes since then.
    since: Cell<Option<(Instant, u64)>>,
}

/// A pause that is shorter is not worth it.
const PAUSE_MIN: Duration = Duration::from_millis(20);

impl Throttle {
    pub(in crate::broker) fn new(limit: Option<u64>) -> Self {
        Throttle { limit, since: Cell::new(None) }
    }

    /// How long to pause after `bytes` more.
    pub(super) fn pause_after(&self, bytes: usize, now: Instant) -> Duration {
        let Some(limit) = self.limit else { return Duration::ZERO };
        let (began, before) = self.since.get().unwrap_or((now, 0));
        let (sum, elapsed) = (before + bytes as u64, now.saturating_duration_since(began));
        let takes = Duration::from_secs_f64(sum as f64 / limit as f64);
        let pause = takes.saturating_sub(elapsed);
        let goes_on = pause < PAUSE_MIN && elapsed < Duration::from_secs(1);
        self.since.set(goes_on.then_some((began, sum)));
        if pause < PAUSE_MIN { Duration::ZERO } else { pause }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds that a thousand pieces take, each of which is read in `each`.
    fn seconds(limit: Option<u64>, piece: usize, each: Duration) -> f64 {
        #[expect(clippy::disallowed_methods, reason = "any instant will do")]
        let start = Instant::now();
        let (throttle, mut now) = (Throttle::new(limit), start);
        for _ in 0..1000 {
            now += each;
            now += throttle.pause_after(piece, now);
        }
        now.duration_since(start).as_secs_f64()
    }

    #[test]
    fn the_rate_is_kept_whatever_the_pieces() {
        let ms = Duration::from_millis(1);
        assert!((seconds(None, 1 << 20, ms) - 1.0).abs() < 1e-6);
        for piece in [100, 10_000, 1 << 20] {
            let wanted = 1000.0 * piece as f64 / 1e6;
            let took = seconds(Some(1_000_000), piece, Duration::ZERO);
            assert!((took - wanted).abs() <= 0.03 + wanted / 100.0, "{piece}: {took} s instead of {wanted}");
        }
        assert!(seconds(Some(u64::MAX), 1 << 20, ms) < 1.01, "slower than the limit");
    }
}

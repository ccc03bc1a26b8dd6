//! The limit on deliveries per period, by the generic cell rate algorithm.
//!
//! It stores nothing. Each delivery is in the share state log, so an open assumes that the burst was used up at the last write.
//!
//! A power cut or a restore can lose writes. The open then allows no burst, but it does allow one delivery if the known writes do,
//! because a short program would otherwise get none. Each such loss can therefore add one delivery to the limit.

use std::time::Duration;

use crate::config::ShareConsumerConfig;
use crate::share::in_flight::Micros;
use crate::types::Timestamp;

/// A rate, with the number of deliveries that may start at once after an idle time.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) struct RateLimit {
    interval_nanos: u128,
    burst: u128,
}

impl RateLimit {
    pub(in crate::share) fn of(config: &ShareConsumerConfig) -> Option<Self> {
        let (count, period) = (config.get_share_rate_limit_records(), config.get_share_rate_limit_period());
        RateLimit::new(count, period, config.get_share_rate_limit_burst())
    }

    /// Returns the limit of `count` deliveries per `period`, or `None` if `count` is 0.
    fn new(count: usize, period: Duration, burst: usize) -> Option<Self> {
        let interval_nanos = (0 < count).then(|| period.as_nanos().div_ceil(count as u128).max(1))?;
        Some(RateLimit { interval_nanos, burst: burst.max(1) as u128 })
    }

    pub(in crate::share) fn interval_ms(self) -> Timestamp {
        Timestamp::try_from(self.interval_nanos.div_ceil(1_000_000)).unwrap_or(Timestamp::MAX)
    }
}

/// The use that a group has made of its [`RateLimit`].
#[derive(Debug, Default)]
pub(in crate::share) struct RateLimiter {
    /// When a full burst is allowed again, in nanoseconds since the broker was opened.
    refilled_at: u128,
    /// How long before the open no delivery had started. It is applied once the limit is known.
    idle_before_open: Option<Duration>,
}

impl RateLimiter {
    /// Records that an earlier process may have used a whole burst this long before the open.
    pub(in crate::share) fn resume_after(&mut self, idle: Duration) {
        self.idle_before_open = self.idle_before_open.into_iter().chain([idle]).min();
    }

    /// Returns how many deliveries may start at `now`. If none may, the error has the time of the next one.
    pub(in crate::share) fn permits(&mut self, limit: RateLimit, now: Micros) -> Result<usize, Micros> {
        if let Some(idle) = self.idle_before_open.take() {
            self.refilled_at = (limit.burst * limit.interval_nanos).saturating_sub(idle.as_nanos());
        }
        let now = u128::from(now) * 1000;
        let horizon = now + limit.burst * limit.interval_nanos;
        self.refilled_at = self.refilled_at.clamp(now, horizon); // the limit may have been raised
        match (horizon - self.refilled_at) / limit.interval_nanos {
            0 => {
                let next = self.refilled_at - (limit.burst - 1) * limit.interval_nanos;
                Err(Micros::try_from(next.div_ceil(1000)).unwrap_or(Micros::MAX))
            }
            count => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        }
    }

    /// Records the start of `count` deliveries, which [`permits`](RateLimiter::permits) has just allowed.
    pub(in crate::share) fn consume(&mut self, limit: RateLimit, count: usize) {
        self.refilled_at += count as u128 * limit.interval_nanos;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_allowed_once_and_then_refills_at_the_rate() {
        let (limit, mut limiter) = (RateLimit::new(10, Duration::from_secs(1), 3).unwrap(), RateLimiter::default());
        assert_eq!(limiter.permits(limit, 5_000_000), Ok(3));
        limiter.consume(limit, 3);
        assert_eq!(limiter.permits(limit, 5_099_999), Err(5_100_000));
        assert_eq!(limiter.permits(limit, 5_100_000), Ok(1));
        assert_eq!(limiter.permits(limit, 5_250_000), Ok(2));
        assert_eq!(limiter.permits(limit, 60_000_000), Ok(3));
    }

    #[test]
    fn raised_limit_applies_without_waiting_for_the_old_interval() {
        let mut limiter = RateLimiter::default();
        let [slow, fast] = [3600, 1].map(|seconds| RateLimit::new(1, Duration::from_secs(seconds), 1).unwrap());
        assert_eq!(limiter.permits(slow, 0), Ok(1));
        limiter.consume(slow, 1);
        assert_eq!(limiter.permits(fast, 10), Err(1_000_010));
    }
}

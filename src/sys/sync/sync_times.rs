//! Statistics on the duration of syncs.

use std::time::Duration;

use crate::clock::Stopwatch;
use crate::sync::{AtomicU64, Ordering};

/// Number of recent sync durations that are kept: enough for a 99th percentile, and few enough to cover only the last
/// minutes.
const RECENT_SAMPLES: usize = 256;

/// Records the durations of a broker's file syncs. The fields are updated independently, so a snapshot can be slightly
/// inconsistent.
#[derive(Debug)]
pub(crate) struct SyncTimes {
    count: AtomicU64,
    total_nanos: AtomicU64,
    /// Ring buffer of the most recent durations, in nanoseconds, because a sync on tmpfs can take less than a microsecond.
    recent_nanos: [AtomicU64; RECENT_SAMPLES],
}

/// Statistics on the duration of syncs. Files that are synced together count as one sync. The sync of the journal
/// includes its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncStats {
    /// Number of syncs since the broker was opened.
    pub count: u64,
    /// Total duration of all syncs.
    pub total: Duration,
    /// Median duration of the last 256 syncs.
    pub median: Duration,
    /// 99th percentile of the duration of the last 256 syncs.
    pub p99: Duration,
    /// Maximum duration of the last 256 syncs.
    pub max: Duration,
}

impl SyncTimes {
    pub(crate) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let watch = Stopwatch::start();
        let outcome = sync();
        self.record(watch.elapsed());
        outcome
    }

    pub(crate) fn record(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        self.total_nanos.fetch_add(nanos, Ordering::Relaxed);
        if let Some(slot) = self.recent_nanos.get(number as usize % RECENT_SAMPLES) {
            slot.store(nanos, Ordering::Relaxed);
        }
    }

    pub(crate) fn stats(&self) -> SyncStats {
        let count = self.count.load(Ordering::Relaxed);
        let mut last: Vec<_> = self.recent_nanos.iter().map(|nanos| nanos.load(Ordering::Relaxed)).collect();
        last.truncate(usize::try_from(count).unwrap_or(usize::MAX));
        last.sort_unstable();
        let percentile = |percent: usize| {
            let nanos = last.get((last.len() * percent / 100).min(last.len().saturating_sub(1))).copied();
            Duration::from_nanos(nanos.unwrap_or(0))
        };
        let total = Duration::from_nanos(self.total_nanos.load(Ordering::Relaxed));
        SyncStats { count, total, median: percentile(50), p99: percentile(99), max: percentile(100) }
    }
}

impl Default for SyncTimes {
    fn default() -> Self {
        let recent_nanos = std::array::from_fn(|_| AtomicU64::new(0));
        SyncTimes { count: AtomicU64::new(0), total_nanos: AtomicU64::new(0), recent_nanos }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_duration_percentiles_cover_only_recent_syncs() {
        let times = SyncTimes::default();
        assert_eq!(times.stats(), SyncStats::default());
        let millis = Duration::from_millis;
        times.record(millis(7));
        let stats = times.stats();
        assert_eq!([stats.median, stats.p99, stats.max, stats.total], [millis(7); 4]);
        (0..1000).for_each(|_| times.record(millis(1)));
        times.record(millis(100));
        let stats = times.stats();
        assert_eq!((stats.count, stats.total), (1002, millis(1107)));
        assert_eq!([stats.median, stats.p99, stats.max], [1, 1, 100].map(millis));
    }

    #[test]
    fn syncs_shorter_than_a_microsecond_are_not_rounded_to_zero() {
        let times = SyncTimes::default();
        for _ in 0..10 {
            times.record(Duration::from_nanos(300));
        }
        let stats = times.stats();
        assert_eq!((stats.median, stats.total), (Duration::from_nanos(300), Duration::from_micros(3)));
    }
}

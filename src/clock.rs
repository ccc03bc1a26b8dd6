//! The clock abstraction. No other module reads the system time.

use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[cfg(feature = "_scheduler")]
use crate::scheduler;
use crate::types::{Timestamp, duration_from_millis, whole_millis};

/// The engine's source of time, which tests can replace. Layers below the broker receive the time as an argument.
pub(crate) trait Clock: fmt::Debug + Send + Sync {
    /// Returns the wall-clock time, for record timestamps. It may jump.
    fn now(&self) -> Timestamp;

    /// Returns the wall-clock time as a duration since the Unix epoch.
    fn since_epoch(&self) -> Duration {
        duration_from_millis(self.now())
    }

    /// Returns whether this is the real system clock. Only then is a recently cached reading a good estimate of the
    /// current time.
    fn is_system_clock(&self) -> bool {
        false
    }

    /// Returns the monotonic time, for deadlines and durations.
    fn instant(&self) -> Instant;

    /// Returns the time since an arbitrary origin, from a clock that cannot be set and that keeps running during
    /// suspend.
    fn uptime(&self) -> Duration;

    /// Returns an id for the origin of [`uptime`](Clock::uptime), if the system has one. Two processes can compare
    /// their uptime readings if their ids are equal.
    fn boot_id(&self) -> Option<String>;
}

/// Measures real durations, for statistics and for the pacing of syncs. No result of a call depends on its readings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Stopwatch(SystemClock.instant())
    }

    pub(crate) fn elapsed(self) -> Duration {
        SystemClock.instant() - self.0
    }
}

/// The system's clocks, or the virtual ones on a simulated thread.
#[derive(Debug)]
pub(crate) struct SystemClock;

#[expect(clippy::disallowed_methods, reason = "this is the one implementation that may read the system clock")]
impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        whole_millis(self.since_epoch())
    }

    fn since_epoch(&self) -> Duration {
        #[cfg(feature = "_scheduler")]
        if scheduler::is_active() {
            return scheduler::wall_clock();
        }
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO)
    }

    fn is_system_clock(&self) -> bool {
        cfg_select! {
            feature = "_scheduler" => !scheduler::is_active(),
            _ => true,
        }
    }

    fn instant(&self) -> Instant {
        #[cfg(feature = "_scheduler")]
        if scheduler::is_active() {
            return scheduler::now();
        }
        Instant::now()
    }

    #[cfg(all(unix, not(thalweg_portable)))]
    fn uptime(&self) -> Duration {
        use rustix::time::{ClockId, clock_gettime};

        #[cfg(any(target_os = "linux", target_os = "android"))]
        const CLOCK: ClockId = ClockId::Boottime;
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        const CLOCK: ClockId = ClockId::Monotonic;
        #[cfg(feature = "_scheduler")]
        if scheduler::is_active() {
            return scheduler::elapsed();
        }
        let time = clock_gettime(CLOCK);
        Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
    }

    /// Counts from the first call in this process, which is why [`boot_id`](Clock::boot_id) returns `None`. This
    /// fallback may stop during suspend.
    #[cfg(any(not(unix), thalweg_portable))]
    fn uptime(&self) -> Duration {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        #[cfg(feature = "_scheduler")]
        if scheduler::is_active() {
            return scheduler::elapsed();
        }
        START.get_or_init(Instant::now).elapsed()
    }

    #[cfg(any(not(unix), thalweg_portable))]
    fn boot_id(&self) -> Option<String> {
        None
    }

    #[cfg(all(unix, not(thalweg_portable)))]
    fn boot_id(&self) -> Option<String> {
        #[cfg(feature = "_scheduler")]
        if scheduler::is_active() {
            return Some("simulated".to_owned());
        }
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?; // exists only on Linux
        Some(id.trim().to_owned())
    }
}

//! Rate limiting for log messages that clients can trigger at will.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// Allows at most one log message per second.
pub(super) struct LogRateLimiter(Mutex<Option<Instant>>);

impl LogRateLimiter {
    pub(super) const fn new() -> Self {
        LogRateLimiter(Mutex::new(None))
    }

    pub(super) fn should_log(&self) -> bool {
        let mut last = self.0.lock();
        let should_log = last.is_none_or(|last| Duration::from_secs(1) <= last.elapsed());
        if should_log {
            *last = Some(Instant::now());
        }
        should_log
    }
}

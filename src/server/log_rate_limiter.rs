//! Rate limiting for log messages that clients can trigger at will.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// Allows at most one log message per second.
pub(super) struct Seldom(Mutex<Option<Instant>>);

impl Seldom {
    pub(super) const fn new() -> Self {
        Seldom(Mutex::new(None))
    }

    pub(super) fn is_due(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|last| Duration::from_secs(1) <= last.elapsed());
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

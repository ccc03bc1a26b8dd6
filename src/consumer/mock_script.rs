//! What a test double does in the place of other threads and of time.

use std::time::{Duration, Instant};

use super::consumer::{Consumer, ConsumerBackend};
use crate::error::Result;
use crate::sync::Arc;

/// The world around a consumer that waits for nothing.
pub(crate) trait Script: Send + Sync {
    /// Has happen what is to happen inside this poll. Returns how long the poll may take.
    ///
    /// # Errors
    ///
    /// What the poll is to return.
    fn begin_poll(&self, timeout: Duration) -> Result<Duration>;

    /// Has the time pass that the poll would wait for.
    fn pass_until(&self, until: Option<Instant>);
}

impl Consumer {
    /// Has the polls follow `script`, which lives as long as the consumer.
    pub(crate) fn follow(&mut self, script: Arc<dyn Script>) {
        match &mut self.backend {
            ConsumerBackend::Local(consumer) => consumer.follow(script),
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {}
        }
    }

    /// Ends the heartbeats, until it joins its group anew.
    pub(crate) fn stop_heartbeats(&self) {
        match &self.backend {
            ConsumerBackend::Local(consumer) => consumer.stop_heartbeats(),
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {}
        }
    }
}

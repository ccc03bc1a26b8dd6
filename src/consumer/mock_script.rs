//! The hooks through which `MockConsumer` replaces other threads and real time.

use std::time::{Duration, Instant};

use super::consumer::{Consumer, ConsumerBackend};
use crate::error::Result;
use crate::sync::Arc;

/// Drives a mock consumer, whose polls never really wait.
pub(crate) trait MockScript: Send + Sync {
    /// Runs the actions that are scheduled for this poll. Returns the timeout that the poll should use.
    ///
    /// # Errors
    ///
    /// An injected error, which the poll returns.
    fn begin_poll(&self, timeout: Duration) -> Result<Duration>;

    /// Advances the simulated clock to `until`, instead of waiting.
    fn advance_clock_to(&self, until: Option<Instant>);
}

impl Consumer {
    /// Attaches `script` to all further polls. The consumer keeps it alive.
    pub(crate) fn set_mock_script(&mut self, script: Arc<dyn MockScript>) {
        match &mut self.backend {
            ConsumerBackend::Local(consumer) => consumer.set_mock_script(script),
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {}
        }
    }

    /// Stops the consumer's heartbeats until it rejoins its group.
    pub(crate) fn stop_heartbeats(&self) {
        match &self.backend {
            ConsumerBackend::Local(consumer) => consumer.stop_heartbeats(),
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {}
        }
    }
}

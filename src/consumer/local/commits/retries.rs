//! Retries of commits that failed with a transient disk error.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::broker::Engine;
use crate::consumer::local::context::ConsumerContext;
use crate::consumer::local::waiting::PollWaitState;
use crate::error::{Error, ErrorKind};
use crate::sync::Arc;
use crate::wait::Waiter;

/// The retry schedule of one commit: exponential backoff from `retry.backoff.ms`, until a timeout.
#[derive(Debug)]
pub(crate) struct CommitRetries {
    backoff: Duration,
    backoff_max: Duration,
    until: Option<Instant>,
}

impl CommitRetries {
    /// Creates the schedule for a commit that starts now and may take `timeout`.
    pub(in crate::consumer::local) fn new(context: &ConsumerContext, timeout: Duration) -> Self {
        let (backoff, backoff_max) = context.config.initial_and_max_retry_backoff();
        CommitRetries { backoff, backoff_max, until: context.now().checked_add(timeout) }
    }

    /// Blocks until the next retry is due. Returns `false` if `error` must not be retried, or if a wake-up arrives. The
    /// wake-up stays pending for the consumer's next call.
    pub(in crate::consumer::local) fn wait_before_retry(
        &mut self,
        engine: &Engine,
        waiting: &mut PollWaitState,
        is_wakeable: bool,
        error: &Error,
    ) -> bool {
        let Some(next) = self.next_retry_at(error, engine.clock.instant()) else { return false };
        waiting.clear_wakeups(); // the loop below would consume the watch's wake-ups
        while engine.clock.instant() < next {
            waiting.waiter().wait_until(Some(next));
            if is_wakeable && waiting.waiter().take_interruption() {
                waiting.waiter().interrupt();
                return false;
            }
        }
        true
    }

    /// Waits asynchronously until the next retry is due, ignoring wake-ups. Returns `false` if `error` must not be
    /// retried.
    pub(crate) async fn wait_before_retry_async(&mut self, engine: &Engine, error: &Error) -> bool {
        let Some(next) = self.next_retry_at(error, engine.clock.instant()) else { return false };
        let waiter = Arc::<Waiter>::default();
        let _ticket = engine.deadlines.add(next, &waiter);
        poll_fn(|context| {
            while waiter.poll(context.waker()) {}
            if next <= engine.clock.instant() { Poll::Ready(true) } else { Poll::Pending }
        })
        .await
    }

    /// Returns when to retry after `error`, or `None` if there is no retry.
    ///
    /// Only disk errors are retried. Rejections by the group and missing partitions are left to the application.
    fn next_retry_at(&mut self, error: &Error, now: Instant) -> Option<Instant> {
        let is_disk_error =
            matches!(error.kind(), ErrorKind::Io { .. } | ErrorKind::StorageFull | ErrorKind::StoreFull { .. });
        if !is_disk_error || !error.is_retriable() || self.until.is_some_and(|until| until <= now) {
            return None;
        }
        let next = now.checked_add(self.backoff)?;
        self.backoff = self.backoff.saturating_mul(2).min(self.backoff_max);
        tracing::warn!("a commit failed and will be retried: {error}");
        Some(self.until.map_or(next, |until| next.min(until)))
    }
}

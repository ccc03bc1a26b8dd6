//! Trying a commit again that the disk has refused for a reason that can pass.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::broker::Engine;
use crate::consumer::local::context::Setup;
use crate::consumer::local::waiting::Waiting;
use crate::error::{Error, ErrorKind};
use crate::sync::Arc;
use crate::wait::Waiter;

/// When to try again: after `retry.backoff.ms`, then after twice that each time, until the time is up.
#[derive(Debug)]
pub(crate) struct Retries {
    backoff: Duration,
    backoff_max: Duration,
    until: Option<Instant>,
}

impl Retries {
    /// Those of a commit that begins now and may take `timeout`.
    pub(in crate::consumer::local) fn new(setup: &Setup, timeout: Duration) -> Self {
        let (backoff, backoff_max) = setup.config().get_retry_backoff();
        Retries { backoff, backoff_max, until: setup.now().checked_add(timeout) }
    }

    /// Waits until the next try is due. False if there is none, or if somebody wakes the consumer, which ends its next call.
    pub(in crate::consumer::local) fn wait(
        &mut self,
        engine: &Engine,
        waiting: &mut Waiting,
        is_wakeable: bool,
        error: &Error,
    ) -> bool {
        let Some(next) = self.next(error, engine.clock.instant()) else { return false };
        waiting.forget(); // whose wake-ups are taken here
        while engine.clock.instant() < next {
            waiting.waiter().wait_until(Some(next));
            if is_wakeable && waiting.waiter().take_interruption() {
                waiting.waiter().interrupt();
                return false;
            }
        }
        true
    }

    /// The same for a task, which nobody wakes.
    pub(crate) async fn wait_as_task(&mut self, engine: &Engine, error: &Error) -> bool {
        let Some(next) = self.next(error, engine.clock.instant()) else { return false };
        let waiter = Arc::<Waiter>::default();
        let _ticket = engine.deadlines.add(next, &waiter);
        poll_fn(|context| {
            while waiter.poll(context.waker()) {}
            if next <= engine.clock.instant() { Poll::Ready(true) } else { Poll::Pending }
        })
        .await
    }

    /// When the next try is due after this error; `None` if there is none.
    ///
    /// What the group refuses is for the application to decide, and so is a partition that is not there.
    fn next(&mut self, error: &Error, now: Instant) -> Option<Instant> {
        let is_of_disk =
            matches!(error.kind(), ErrorKind::Io { .. } | ErrorKind::StorageFull | ErrorKind::StoreFull { .. });
        if !is_of_disk || !error.is_retriable() || self.until.is_some_and(|until| until <= now) {
            return None;
        }
        let next = now.checked_add(self.backoff)?;
        self.backoff = self.backoff.saturating_mul(2).min(self.backoff_max);
        tracing::warn!("a commit failed and is tried again: {error}");
        Some(self.until.map_or(next, |until| next.min(until)))
    }
}

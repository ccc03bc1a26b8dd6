//! Waiting for the engine without a thread.

use std::future::poll_fn;
use std::task::Poll;

use crate::error::Result;
use crate::group::Recorded;
use crate::sync::Arc;
use crate::wait::Waiter;

/// Waits until `waiter` is woken, if it was not since the last wait.
pub(super) async fn woken(waiter: &Waiter) {
    poll_fn(|context| if waiter.poll(context.waker()) { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Waits until the promise of the topic's durability holds.
pub(super) async fn kept(recorded: &Recorded) -> Result<()> {
    loop {
        if let Some(outcome) = recorded.look() {
            return outcome;
        }
        let listening = Listening { recorded, waiter: Arc::default() };
        recorded.listen(&listening.waiter);
        if recorded.look().is_none() {
            woken(&listening.waiter).await;
        }
    }
}

/// Somebody in the list of those who wait. Dropping it takes them out.
struct Listening<'a> {
    recorded: &'a Recorded,
    waiter: Arc<Waiter>,
}

impl Drop for Listening<'_> {
    fn drop(&mut self) {
        self.recorded.forget(&self.waiter);
    }
}

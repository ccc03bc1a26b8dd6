//! Cooperative scheduling for tasks that take records in a loop.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

/// The number of calls on one thread between two yields.
const CALLS_PER_YIELD: u8 = 8;

thread_local! {
    static CALLS_SINCE_LAST_YIELD: Cell<u8> = const { Cell::new(0) };
}

/// Yields to the async runtime once every few calls. While a queue has a backlog, the next record is always ready, so a
/// task that takes records in a loop would otherwise starve other tasks.
pub(super) async fn yield_periodically() {
    CALLS_SINCE_LAST_YIELD.set((CALLS_SINCE_LAST_YIELD.get() + 1) % CALLS_PER_YIELD);
    if CALLS_SINCE_LAST_YIELD.get() == 0 {
        yield_now().await;
    }
}

/// Lets the async runtime run its other tasks.
pub(super) async fn yield_now() {
    let mut must_yield = true;
    poll_fn(|context| {
        if !std::mem::take(&mut must_yield) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

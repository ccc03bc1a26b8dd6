//! Detection of threads that wait for each record before they send the next.
//!
//! Such a thread gains nothing from lingering, because waiting forces its record to be written as a batch of one
//! anyway. So its next record is appended directly. The hint is per thread, and is cleared by the first record that the
//! thread does not wait for.

use std::cell::Cell;

thread_local! {
    static THREAD_WAITED_FOR_SINGLE_RECORD_BATCH: Cell<bool> = const { Cell::new(false) };
}

/// Records that this thread has just waited for a single-record batch, as a hint that its next record should be
/// appended without lingering.
#[inline]
pub(in crate::producer) fn mark_thread_waited_for_single_record() {
    let _ = THREAD_WAITED_FOR_SINGLE_RECORD_BATCH.try_with(|waits| waits.set(true));
}

/// Returns whether this thread is expected to wait for the record that it is sending now, and clears the hint.
#[inline]
pub(super) fn take_thread_will_wait_hint() -> bool {
    THREAD_WAITED_FOR_SINGLE_RECORD_BATCH.try_with(|waits| waits.replace(false)).unwrap_or(false)
}

//! Whether who sends waits for each record before the next.
//!
//! Lingering gives him nothing then: his record is on its way when he asks for it, alone. So it is written at once, without a
//! batch that others could join. Each thread has its own habit, which the first record that nobody waits for ends.

use std::cell::Cell;

thread_local! {
    static WAITS: Cell<bool> = const { Cell::new(false) };
}

/// This thread has waited for a record that went into the log alone.
#[inline]
pub(in crate::producer) fn note_wait() {
    let _ = WAITS.try_with(|waits| waits.set(true));
}

/// Whether this thread is going to wait for the record that it sends now, as far as anybody can tell.
#[inline]
pub(super) fn take_wait() -> bool {
    WAITS.try_with(|waits| waits.replace(false)).unwrap_or(false)
}

//! Containment of panics that must not end their thread.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::sync::{AtomicU64, Ordering};

/// Runs `work`, and continues after a panic, which the panic hook has already reported.
pub(crate) fn contain_panic(work: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(work));
}

/// Catches panics of background work, so that a panic ends the task but not its thread. Panics are logged, and counted
/// for `Broker::stats`.
#[derive(Debug, Default)]
pub(crate) struct PanicCounter(AtomicU64);

impl PanicCounter {
    /// Runs `work`. Returns `None` if it panicked.
    pub(crate) fn catch<T>(&self, name: &str, work: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(work)).map_err(|panic| self.record(name, panic)).ok()
    }

    fn record(&self, name: &str, _panic: Box<dyn Any + Send>) {
        self.0.fetch_add(1, Ordering::Relaxed);
        tracing::error!("{name} panicked; this is a bug in thalweg, please report it");
    }

    /// Returns the number of panics caught so far.
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

//! The count of a pool's deliveries, for which closing the pool waits.

use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering, fence};
use crate::wait::Waiter;

#[derive(Debug, Default)]
pub(super) struct PoolGate {
    /// Whether the pool is closing and delivers no more records. It is set once, before the idle workers are woken.
    is_closing: AtomicBool,
    /// Whether a record was ever asked for.
    is_used: AtomicBool,
    /// The number of live deliveries plus acquisitions in progress.
    active_deliveries: AtomicUsize,
    /// The `close` calls that wait for `active_deliveries` to reach zero.
    close_waiters: Mutex<Vec<Arc<Waiter>>>,
}

impl PoolGate {
    /// Counts an acquisition. The caller must check [`is_closing`](PoolGate::is_closing) afterwards, so that a concurrent
    /// `close` either waits for the acquisition or prevents it.
    pub(super) fn enter(&self) {
        self.is_used.store(true, Ordering::Relaxed);
        self.active_deliveries.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
    }

    /// Ends a delivery, or an acquisition that has found no record.
    pub(super) fn leave(&self) {
        if self.active_deliveries.fetch_sub(1, Ordering::AcqRel) == 1 {
            let close_waiters = self.close_waiters.lock().clone();
            for closer in &close_waiters {
                closer.wake_catching_panic();
            }
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Stops new deliveries. Returns a waiter that is woken when the last delivery has ended.
    pub(super) fn begin_close(&self) -> Arc<Waiter> {
        let waiter = Arc::<Waiter>::default();
        self.close_waiters.lock().push(Arc::clone(&waiter));
        self.is_closing.store(true, Ordering::Release);
        fence(Ordering::SeqCst); // either this thread sees a worker's increment, or the worker sees `is_closing`
        waiter
    }

    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(super) fn has_active_deliveries(&self) -> bool {
        0 < self.active_deliveries.load(Ordering::Acquire)
    }

    pub(super) fn finish_close(&self, waiter: &Arc<Waiter>) {
        self.close_waiters.lock().retain(|closer| !Arc::ptr_eq(closer, waiter));
    }
}

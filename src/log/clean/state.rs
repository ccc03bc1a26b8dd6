//! How far the cleaning of a log has come, and who is at it.

use std::thread::{self, ThreadId};

use super::finished_jobs::Estimates;
use crate::log::lock_order::{Ordered, OrderedGuard, Place};
use crate::sync::{AtomicBool, AtomicI64, Mutex, MutexGuard, Ordering};
use crate::types::Offset;

/// The state of a log that is cleaned every now and then.
#[derive(Debug)]
pub(in crate::log) struct Cleaning {
    /// Everything below has been cleaned. Raised by the one who cleans, after the last segment was replaced.
    offset: AtomicI64,
    /// Whether no cleaning is to go on. Set once, when the log is closed or its directory given up.
    stopped: AtomicBool,
    /// Held for the length of a cleaning.
    busy: Ordered<()>,
    /// Who cleans, or did.
    cleaner: Mutex<Option<ThreadId>>,
    /// Locked only by the thread that holds `busy`.
    estimates: Mutex<Estimates>,
}

impl Cleaning {
    pub(in crate::log) fn new(offset: Offset) -> Self {
        Cleaning {
            offset: AtomicI64::new(offset),
            stopped: AtomicBool::new(false),
            busy: Ordered::new(Place::Cleaning, ()),
            cleaner: Mutex::default(),
            estimates: Mutex::default(),
        }
    }

    /// The first dirty offset.
    pub(in crate::log) fn offset(&self) -> Offset {
        self.offset.load(Ordering::Acquire)
    }

    pub(super) fn note(&self, offset: Offset) {
        self.offset.store(offset, Ordering::Release);
    }

    /// Begins a cleaning, after the one that is under way; `None` when there is to be none any more.
    pub(super) fn begin(&self) -> Option<OrderedGuard<'_, ()>> {
        let busy = self.busy.lock();
        *self.cleaner.lock() = Some(thread::current().id());
        (!self.is_stopped()).then_some(busy)
    }

    pub(super) fn estimates(&self) -> MutexGuard<'_, Estimates> {
        self.estimates.lock()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Lets no cleaning go on.
    pub(in crate::log) fn forbid(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// As [`forbid`](Cleaning::forbid), and returns when the one that is under way has ended. If that is the caller's own it
    /// ends when he returns to it: a waker that runs in one of its pauses may drop the last handle of the broker.
    pub(in crate::log) fn stop(&self) {
        self.forbid();
        let busy = self.busy.try_lock();
        if busy.is_none() && *self.cleaner.lock() != Some(thread::current().id()) {
            drop(self.busy.lock());
        }
    }
}

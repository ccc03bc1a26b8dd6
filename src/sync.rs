//! All threads, locks and atomics that the crate uses, so that tests can substitute their own.
//!
//! Applications get plain re-exports. The private feature `_scheduler` replaces them with the wrappers of `crate::scheduler`.

mod lock_order;

pub(crate) use std::sync::atomic::{Ordering, fence};
pub(crate) use std::sync::{Arc, Weak};

pub(crate) use arc_swap::Guard;
pub(crate) use crossbeam_utils::CachePadded;
#[cfg(feature = "simulation")]
pub(crate) use parking_lot::ReentrantMutex;

pub(crate) use self::lock_order::{LeafMutex, LockRank, Ranked, RankedGuard, RankedMutex};
#[cfg(not(feature = "_scheduler"))]
pub(crate) use self::native::*;
#[cfg(feature = "_scheduler")]
pub(crate) use crate::scheduler::{
    cells::{ArcSwap, ArcSwapOption, AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, OnceLock},
    locks::{Condvar, Mutex, MutexGuard, RwLock},
};

/// The types that are never substituted. A `static` that threads contend for must use them, because it is shared with threads outside
/// the simulation. No substituted type may be used while such a lock is held.
#[cfg_attr(feature = "_scheduler", allow(unused_imports, reason = "statics need only some of them"))]
#[allow(clippy::disallowed_types, reason = "this module is the seam")]
pub(crate) mod native {
    pub(crate) use std::sync::OnceLock;
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize};

    pub(crate) use arc_swap::{ArcSwap, ArcSwapOption};
    pub(crate) use parking_lot::{Condvar, MutexGuard, RwLock};

    pub(crate) type Mutex<T> = parking_lot::Mutex<T>;
}

/// The parts of `std::thread` that the crate uses.
pub(crate) mod thread {
    #[cfg(not(feature = "_scheduler"))]
    pub(crate) use std::thread::{Builder, JoinHandle, scope, sleep, yield_now};
    pub(crate) use std::thread::{available_parallelism, current};

    #[cfg(feature = "_scheduler")]
    pub(crate) use crate::scheduler::thread::{Builder, JoinHandle, scope, sleep, yield_now};

    /// Starts a thread. Boxing `run` lets all callers share one instance of the standard library's code.
    pub(crate) fn spawn_named<T: Send + 'static>(
        name: &str,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> std::io::Result<JoinHandle<T>> {
        Builder::new().name(name.to_owned()).spawn(Box::new(run) as Box<dyn FnOnce() -> T + Send>)
    }
}

/// Lets a simulation count that it has reached a rare path, if `is_reached` says so. Otherwise it compiles to nothing.
#[inline(always)]
#[cfg_attr(not(feature = "_scheduler"), expect(unused_variables, reason = "only a simulation counts"))]
pub(crate) fn count_rare_path(name: &'static str, is_reached: impl FnOnce() -> bool) {
    #[cfg(feature = "_scheduler")]
    if crate::scheduler::is_active() && is_reached() {
        crate::scheduler::reach(name);
    }
}

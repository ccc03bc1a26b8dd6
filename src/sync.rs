//! Re-exports of all atomics and locks that the crate uses, so that a model checker can substitute its own.

pub(crate) use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering, compiler_fence, fence,
};
pub(crate) use std::sync::{Arc, OnceLock, Weak};

pub(crate) use arc_swap::{ArcSwap, ArcSwapOption, Guard};
pub(crate) use crossbeam_utils::CachePadded;
#[cfg(feature = "simulation")]
pub(crate) use parking_lot::ReentrantMutex;
pub(crate) use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

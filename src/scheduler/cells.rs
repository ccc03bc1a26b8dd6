//! Atomics and cells, before each access to which a simulated thread can be preempted.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, atomic};

use super::locks::{Guard, address};
use super::state::Event;
use super::turns::{is_active, step, wait_for};

/// Offers all methods of `T` through `Deref`, which counts as an operation.
#[derive(Default)]
pub(crate) struct Preemptible<T>(T);

impl<T: fmt::Debug> fmt::Debug for Preemptible<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T> Deref for Preemptible<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        step();
        &self.0
    }
}

impl<T> DerefMut for Preemptible<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

macro_rules! atomics {
    ($($name:ident($value:ty)),*) => {$(
        pub(crate) type $name = Preemptible<atomic::$name>;

        impl $name {
            pub(crate) const fn new(value: $value) -> Self {
                Preemptible(atomic::$name::new(value))
            }
        }

        impl From<$value> for $name {
            fn from(value: $value) -> Self {
                Self::new(value)
            }
        }
    )*};
}

atomics!(AtomicBool(bool), AtomicI64(i64), AtomicU32(u32), AtomicU64(u64), AtomicUsize(usize));

pub(crate) type ArcSwap<T> = Preemptible<arc_swap::ArcSwap<T>>;
pub(crate) type ArcSwapOption<T> = Preemptible<arc_swap::ArcSwapOption<T>>;

impl<T> ArcSwap<T> {
    pub(crate) fn new(value: Arc<T>) -> Self {
        Preemptible(value.into())
    }

    pub(crate) fn from_pointee(value: T) -> Self {
        Self::new(Arc::new(value))
    }
}

impl<T> ArcSwapOption<T> {
    pub(crate) fn empty() -> Self {
        Self::default()
    }
}

/// A `OnceLock` whose initializer may be preempted. Other simulated threads then wait for it in the scheduler.
pub(crate) struct OnceLock<T> {
    value: std::sync::OnceLock<T>,
    initializing: parking_lot::Mutex<()>,
}

impl<T> OnceLock<T> {
    pub(crate) const fn new() -> Self {
        OnceLock { value: std::sync::OnceLock::new(), initializing: parking_lot::Mutex::new(()) }
    }

    pub(crate) fn get(&self) -> Option<&T> {
        step();
        self.value.get()
    }

    pub(crate) fn get_or_init(&self, initialize: impl FnOnce() -> T) -> &T {
        self.get().unwrap_or_else(|| {
            let _initializing = is_active().then(|| Guard::acquire(self, || self.initializing.try_lock()));
            self.value.get_or_init(initialize)
        })
    }

    pub(crate) fn wait(&self) -> &T {
        while step() && self.value.get().is_none() {
            wait_for(Event::Unlock(address(self)), None);
        }
        self.value.wait()
    }

    pub(crate) fn set(&self, value: T) -> Result<(), T> {
        let _initializing = step().then(|| Guard::acquire(self, || self.initializing.try_lock()));
        self.value.set(value)
    }
}

impl<T: fmt::Debug> fmt::Debug for OnceLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl<T> Default for OnceLock<T> {
    fn default() -> Self {
        OnceLock::new()
    }
}

impl<T> From<T> for OnceLock<T> {
    fn from(value: T) -> Self {
        OnceLock { value: value.into(), ..OnceLock::new() }
    }
}

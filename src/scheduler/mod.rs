//! A seeded scheduler with virtual time, for the project's own tests. It is not part of the API.
//!
//! The threads of a [`Simulation`] are real, but only one runs at a time. It runs until it blocks, or until the seed preempts it at a
//! lock or an atomic. The clock jumps to the next deadline when no thread can run. Thread-locals and panics therefore work as usual,
//! and any number of simulations can share a process. On other threads, the wrappers only forward to what they wrap.
//!
//! | module | content |
//! |---|---|
//! | `state` | the choice of the next thread, and the clock |
//! | `turns` | stopping and resuming the real threads |
//! | [`thread`], [`locks`], `cells` | the substitutes for `crate::sync` |
//!
//! A simulated thread must block only through these wrappers, and must share no wrapped lock with a thread outside its simulation. All
//! atomics behave as if they were sequentially consistent; the loom tests cover weaker orderings.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module implements the seams")]

pub(crate) mod cells;
pub mod locks;
mod state;
pub mod thread;
mod turns;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub use turns::interrupt_at_lock;
pub(crate) use turns::is_active;
use turns::with_state;

/// The settings of one deterministic run.
#[derive(Clone, Copy, Debug)]
pub struct Simulation {
    /// Determines the schedule and all random numbers.
    pub seed: u64,
    /// The mean number of operations on locks and atomics between two preemptions.
    pub time_slice: u32,
    /// The longest time for which a preempted thread may stay off its processor. If it is zero, computing takes almost no time.
    pub stall_max: Duration,
    /// The virtual time after which the run fails.
    pub time_limit: Duration,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A hash of all scheduling decisions, with their times and the state of the random generator.
    pub digest: u64,
    /// The first panic of any thread, even if it was caught, or a description of a deadlock or a busy loop.
    pub failure: Option<String>,
    /// How often each rare path was [reached](reach).
    pub reached: BTreeMap<&'static str, u64>,
}

impl Simulation {
    /// Returns settings without stalls, and with a limit of one day.
    pub fn new(seed: u64) -> Self {
        Simulation { seed, time_slice: 20, stall_max: Duration::ZERO, time_limit: Duration::from_secs(86_400) }
    }

    /// Runs `main` until it and all threads that it started have ended. After a failure, those threads stay parked for ever.
    pub fn run(self, main: impl FnOnce() + Send + 'static) -> Outcome {
        turns::run(state::State::new(self), std::thread::current().name().unwrap_or("main"), main)
    }
}

/// Runs `main` in a new simulation that begins with the clocks, the caps and the reached paths of the caller's. No thread of the caller's
/// simulation runs meanwhile, and no time passes in it. `main` must not use a wrapped lock that one of those threads can hold.
pub fn branch(main: impl FnOnce() + Send + 'static) -> Outcome {
    turns::run(with_state(state::State::branch), "branch", main)
}

/// Returns the virtual time since the start of the run. Like the other clocks and [`random`], it panics outside a simulation.
pub fn elapsed() -> Duration {
    with_state(|state| state.elapsed)
}

/// Returns the part of [`elapsed`] during which at least one thread was kept off its processor.
pub fn stalled() -> Duration {
    with_state(|state| state.stalled)
}

/// Lowers about `eighths` of eight of the engine's internal limits, windows and buffers. The seed chooses which. Call it before a
/// broker is opened.
pub fn lower_caps(eighths: usize) {
    with_state(|state| state.lowered_caps_eighths = eighths);
}

/// Returns whether the calling thread's simulation, if it has one, lowers the caps that are defined in this line of their files.
#[inline]
pub(crate) fn is_cap_lowered(line: u32) -> bool {
    is_active() && with_state(|state| state.is_cap_lowered(line))
}

/// Reads the virtual monotonic clock.
pub fn now() -> Instant {
    with_state(state::State::read_monotonic_clock)
}

/// Reads the virtual wall clock, as the time since the Unix epoch.
pub fn wall_clock() -> Duration {
    with_state(state::State::read_wall_clock)
}

/// Moves the wall clock by `by_ms` milliseconds, backward if negative.
pub fn move_wall_clock(by_ms: i64) {
    with_state(|state| state.move_wall_clock(by_ms));
}

/// Returns the next number of the seeded generator.
pub fn random() -> u64 {
    with_state(state::State::random)
}

/// Returns whether any thread of this simulation has [reached](reach) a rare path.
pub fn has_reached(path: &str) -> bool {
    last_reached(path).is_some()
}

/// Returns the [`elapsed`] time at which a thread of this simulation has last [reached](reach) a rare path.
pub fn last_reached(path: &str) -> Option<Duration> {
    with_state(|state| state.last_reached(path))
}

/// Counts that the calling thread has reached a rare path, if it is simulated.
pub fn reach(path: &'static str) {
    if is_active() {
        with_state(|state| state.reach(path));
    }
}

//! Fetches from one or several partitions, blocking or async.
//!
//! [`delayed_fetch`] holds the size limits and the wait that all of them share. [`future`] adds the async wait, and
//! [`fetcher`] the fair order among several partitions. [`read_ahead`] serves readers that are far behind.
//!
//! # Invariants
//!
//! - A fetch that finds enough data takes no lock and registers no waiter.
//! - A waiting fetch reads, registers, and checks again, so it misses no wake-up.
//! - A fetch is registered only while it waits. Dropping it unregisters it.
//!
//! Fetches write nothing, so a crash leaves nothing of them.

pub(super) mod append_watch;
pub(super) mod buffer;
pub(super) mod delayed_fetch;
#[cfg(test)]
mod failure_wakeup_tests;
pub(super) mod fetcher;
pub(super) mod future;
#[cfg(test)]
mod lock_tests;
pub(super) mod options;
pub(super) mod read_ahead;
#[cfg(test)]
mod waiter_tests;

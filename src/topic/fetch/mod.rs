//! TODO

pub(super) mod delayed_fetch;
#[cfg(test)]
mod failure_wakeup_tests;
pub(super) mod fetcher;
pub(super) mod future;
#[cfg(test)]
mod lock_tests;
pub(super) mod options;
#[cfg(test)]
mod waiter_tests;

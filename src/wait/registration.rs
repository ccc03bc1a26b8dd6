//! A waiter's entry in a list, for as long as a guard lives.

use super::waiters::{Waiter, Waiters};
use crate::sync::Arc;

/// The registration of a waiter, which ends when this is dropped.
#[must_use = "dropping the registration removes the waiter"]
pub(crate) struct Registration<'a>(&'a Waiters, &'a Arc<Waiter>);

impl Waiters {
    /// Like [`add_without_target`](Waiters::add_without_target), until the result is dropped.
    pub(crate) fn register<'a>(&'a self, waiter: &'a Arc<Waiter>) -> Registration<'a> {
        self.add_without_target(waiter);
        Registration(self, waiter)
    }

    /// Like [`add`](Waiters::add), until the result is dropped.
    pub(crate) fn register_for<'a>(&'a self, target: i64, waiter: &'a Arc<Waiter>) -> Registration<'a> {
        self.add(target, waiter);
        Registration(self, waiter)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

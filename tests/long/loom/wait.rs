//! A stand-in for the crate's `wait` module, with only what the included files need.

pub(crate) use crate::waiters::Waiter;

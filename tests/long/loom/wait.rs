//! What the included files take from the crate's `wait` module.

pub(crate) use crate::waiters::Waiter;

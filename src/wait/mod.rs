//! Primitives for waiting, shared by threads and async tasks.
//!
//! - [`Waiter`] is one waiting thread or task. [`Waiters`] wakes each waiter when a counter reaches its target.
//! - [`Completion`] is the protocol for waiting on a result, as a blocking call or as a [`CompletionFuture`].
//! - [`Reply`] is the completion of a request to another process. [`ResultSource`] is either that or a local completion.
//! - [`Timer`] runs background tasks when they are due. [`Deadlines`] uses it to wake tasks that have a timeout, and
//!   [`Offload`] to run their blocking calls.
//!
//! The module stores nothing on disk. It holds none of its own locks while a waker or a callback runs, because that is
//! application code and may call back into the crate. The lock that orders the calls of an [`Offload`] is reentrant instead.
//! Callers are responsible for their own locks: they wake after
//! unlocking, or use a [`WakeDeferringMutex`].

mod block_on;
mod completion;
mod deadlines;
mod deferral;
mod due_queue;
mod handles;
mod offload;
mod oneshot;
mod panics;
mod registration;
mod reply;
mod timer;
mod waiters;
#[cfg(test)]
mod waiters_tests;
mod waker;

pub(crate) use block_on::block_on;
pub(crate) use completion::{Completion, CompletionFuture};
pub(crate) use deadlines::{DeadlineRegistration, Deadlines};
pub(crate) use deferral::{WakeDeferringMutex, wake_or_defer};
pub(crate) use due_queue::DueQueue;
pub(crate) use handles::OpenHandles;
pub(crate) use offload::{Offload, Offloaded, is_deferring_blocking_steps, run_blocking_step};
pub(crate) use oneshot::OneShot;
pub(crate) use panics::{PanicCounter, contain_panic};
pub(crate) use reply::{Reply, ResultSource, check_may_wait_for_replies, forbid_waiting_for_replies};
pub(crate) use timer::{Timer, TimerTask};
pub(crate) use waiters::{Waiter, Waiters};
pub use waker::Waker;

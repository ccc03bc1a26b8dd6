//! The consumer for a broker in this process.
//!
//! Its state is split into components. None of them refers back to the consumer.
//!
//! | component | state |
//! |---|---|
//! | `context` | the broker and the configuration, which never change |
//! | `subscription` | the subscribed topics, and when they were subscribed to |
//! | `positions` | the assigned partitions and their positions |
//! | `fetcher` | the `fetch.max.wait.ms` timer and the deferred error; it fills and drains the buffers |
//! | `membership` | the group membership, for either protocol |
//! | `commits` | the automatic commit schedule and the asynchronous commits |
//! | `callbacks` | the application's listener and interceptors, in `notify.rs` |
//! | `waiting` | the wake-up sources of a blocked poll |
//!
//! `consumer` has [`LocalConsumer`], which calls the components in the right order. Only it calls the application's
//! listener and commit callbacks. They receive the whole consumer, so no component may be borrowed at that time.

mod commits;
mod consumer;
mod context;
mod fetcher;
mod membership;
mod positions;
mod subscription;
mod waiting;

pub(super) use consumer::LocalConsumer;

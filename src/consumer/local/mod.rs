//! The consumer of a broker in this process.
//!
//! Its state has owners. Each keeps its fields to itself and does not know the consumer.
//!
//! | owner | has |
//! |---|---|
//! | `setup` | the broker and the settings, which never change |
//! | `subscription` | which topics are wanted, and since when |
//! | `positions` | the assigned partitions, and where each is read on |
//! | `fetcher` | how long records are held back, and the error for the next poll; it fills and empties the buffers |
//! | `membership` | the place in the group, by either protocol |
//! | `commits` | when the next automatic commit is due, and the commits that nobody has waited for |
//! | `callbacks` | the application's listener and interceptors |
//! | `waiting` | what ends a wait, of a thread or of a task |
//!
//! `door` has [`LocalConsumer`], which calls the owners in the right order. Only the door calls the application's listener and
//! its callbacks of commits: they get the whole consumer, so no owner may be borrowed meanwhile.

mod callbacks;
mod commits;
mod consumer;
mod context;
mod fetcher;
mod membership;
mod positions;
mod subscription;
mod waiting;

pub(super) use consumer::LocalConsumer;

//! The threads of a replica.
//!
//! - `thalweg-replica` publishes points. It waits for the store and for syncs, and no append or commit waits for it.
//! - `thalweg-request` makes one of its requests, so that it can repeat one that gets no answer.
//! - `thalweg-pack` uploads one pack of old bytes, and `thalweg-sweep` checks or deletes objects. Points continue meanwhile.
//! - `thalweg-download` threads [help one call](crate::sys::map_in_parallel) that makes several requests, and end with it. A
//!   failed restore can therefore delete its target: no thread still writes there.

use std::io;

use crate::sync::thread::{self, JoinHandle};

pub(super) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::spawn_named(name, run)
}

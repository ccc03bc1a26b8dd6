//! TODO

pub(super) mod cleaner_signal;
mod clock_file;
pub(super) mod clock_jump;
pub(super) mod compaction;
mod eviction;
pub(super) mod flusher;
mod sync_thread;

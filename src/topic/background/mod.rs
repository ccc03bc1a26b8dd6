//! The work that background threads do for topics. The broker starts the threads.
//!
//! | module | responsibility |
//! |---|---|
//! | [`flusher`], [`sync_thread`] | syncs that no caller waits for, and group commits under load |
//! | [`seal_thread`] | sealing rolled segments |
//! | [`compaction`], [`cleaner_signal`] | choosing the next log to compact, and waking the cleaner |
//! | [`reclaimer`] | deciding which disk space to free next |
//! | [`eviction`] | dropping live records at the size limit |
//! | [`clock_jump`], [`clock_file`] | preventing early expiry when the wall clock jumps |
//!
//! # Invariants
//!
//! - A panic fails the partitions that were being processed, and not the thread.
//! - The sync thread never wakes waiters itself, because their tasks could wait for its next sync.
//! - At most one compaction runs at a time.
//!
//! # After a crash
//!
//! The queues are in memory only. The only file is `wall-clock`, which is synced whenever it records a jump.

pub(super) mod cleaner_signal;
mod clock_file;
pub(super) mod clock_jump;
pub(super) mod compaction;
mod compaction_requests;
pub(super) mod eviction;
pub(super) mod flusher;
pub(super) mod reclaimer;
mod release;
pub(super) mod seal_thread;
mod sync_thread;

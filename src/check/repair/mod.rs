//! Offline repair of a data directory.
//!
//! | module | responsibility |
//! |---|---|
//! | [`directory`] | the options, the report, and the loop over topics and partitions |
//! | [`on_open`] | the repair of one log for `on.corruption=skip` |
//! | [`topic_file`] | rebuilding a corrupt topic file |
//! | [`partition`], [`log_dir`] | planning the repair of one log; truncating or resetting it |
//! | [`batches`], [`segment`] | rewriting segments without their corrupt batches |
//! | [`salvage`], [`embedded`] | finding the intact batches of a corrupt segment |
//! | [`lost_markers`] | restoring the transaction markers among the dropped batches |
//!
//! # Invariants
//!
//! - Bytes that are removed from a log are kept in `.corrupt` files.
//! - A `.log` file is replaced and never modified in place, because a backup may share it through a hard link.
//! - The clean-shutdown marker is removed before the first change.
//!
//! # After a crash
//!
//! Each step is durable before the next one starts. Running the same repair again completes an interrupted one.

mod batches;
pub(super) mod directory;
mod embedded;
mod log_dir;
mod lost_markers;
pub(super) mod on_open;
mod partition;
mod salvage;
mod segment;
mod topic_file;

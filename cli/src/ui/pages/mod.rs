//! The pages. Each reads a bounded part of the directory, and takes everything else from the snapshot.

pub(super) mod dead_letters;
pub(super) mod group;
pub(super) mod job;
pub(super) mod overview;
pub(super) mod queue;
pub(super) mod record;
pub(super) mod reset;
mod search;
pub(super) mod topic;

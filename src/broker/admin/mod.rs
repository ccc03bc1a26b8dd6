//! The administrative API of [`Broker`](super::Broker): topics, groups, share groups, scheduled records and compaction.
//!
//! These files hold no state. They forward each call to the module that owns the state, and that module documents its
//! crash behaviour. Operations that span several modules are methods of [`Engine`](super::Engine), so that the server
//! can call them too.

pub(super) mod compaction;
pub(super) mod groups;
#[cfg(test)]
mod repeated_deletion_tests;
mod scheduled;
pub(super) mod share_groups;
mod topic_changes;
mod topics;

//! The administrative API of [`Broker`](super::Broker): topics, groups, share groups, scheduled records and compaction.
//!
//! These files hold no state. They forward to the layers that own it, which also define what a crash leaves. Operations
//! that span several layers are methods of [`Engine`](super::Engine), so that the server can share them.

pub(super) mod compaction;
pub(super) mod groups;
mod scheduled;
pub(super) mod share_groups;
mod topic_changes;
mod topics;

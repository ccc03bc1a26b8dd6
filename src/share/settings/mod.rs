//! The settings of share groups and queues.
//!
//! - [`rules`] holds the settings that are in effect, on which all members of a group must agree.
//! - [`stored`] persists settings in an internal topic, with one record for each group.
//! - [`queue`] maps a queue's configuration to stored keys, and joins the queue's group with it.

pub(super) mod queue;
pub(super) mod rules;
pub(super) mod stored;

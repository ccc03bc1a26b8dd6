//! The persistent state of share-partitions, in the internal topic `__share_group_state`.
//!
//! - [`record`] encodes snapshots and updates in Kafka's format.
//! - [`log`] appends them, and replays them when the broker opens.
//! - [`annotations`] holds failure reasons and crash exemptions, for which Kafka's format has no fields.
//!
//! The state of a share-partition is its latest complete snapshot plus the updates that follow it. A crash in the middle of
//! a snapshot leaves the previous state in effect.

pub(super) mod annotations;
pub(super) mod log;
mod reasons;
pub(super) mod record;

//! The classic group protocol, in which the group leader computes the assignment for each generation.
//!
//! [`ClassicGroup`] is a pure state machine, with no clock, log, thread or randomness. An event can produce responses,
//! immediately or later, and a record that must be appended before the group handles any other event. An assignment
//! takes effect only when its record is applied, whether that was just written or is replayed after a restart. A
//! rebalance in progress, including its new generation id, exists only in memory until the leader's assignment is
//! recorded.
//!
//! | state | waits for | next state |
//! |---|---|---|
//! | `Empty` | a first member | `PreparingRebalance` |
//! | `PreparingRebalance` | members to join | `CompletingRebalance` in a new generation, or `Empty` if no member is left |
//! | `CompletingRebalance` | the leader's assignment | `Stable`, or `PreparingRebalance` if the membership changes |
//! | `Stable` | | `PreparingRebalance` if the membership changes or a member requests a rebalance |
//! | `Dead` | | |
//!
//! Three kinds of timer deal with unresponsive members: each member's session timeout, the join timeout, and the sync
//! timeout. The session of a member does not expire while it is waiting for a response.
//!
//! Follows Kafka's `ClassicGroup` and `GroupMetadataManager`.

mod effects;
mod group;
mod join;
mod member;
mod members;
mod phase;
mod rebalance;
mod record;
mod replacement;
mod sync;
mod timers;

pub(in crate::group) use effects::GroupEffects;
pub(in crate::group) use group::{ClassicConfig, ClassicGroup};

#[cfg(test)]
mod tests;

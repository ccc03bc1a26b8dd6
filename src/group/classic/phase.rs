//! The states of a classic group and their timers.

use std::fmt;
use std::time::Instant;

/// The state of a classic group. [`Display`](fmt::Display) gives Kafka's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(in crate::group) enum ClassicState {
    /// The group has no members.
    Empty,
    /// The group is waiting for members to join the next generation.
    PreparingRebalance,
    /// The group is waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has its assignment or can fetch it with `SyncGroup`.
    Stable,
    /// The engine is closing, or the group was deleted.
    Dead,
}

impl fmt::Display for ClassicState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClassicState::Empty => "Empty",
            ClassicState::PreparingRebalance => "PreparingRebalance",
            ClassicState::CompletingRebalance => "CompletingRebalance",
            ClassicState::Stable => "Stable",
            ClassicState::Dead => "Dead",
        })
    }
}

/// The state of a classic group, together with that state's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClassicStateWithTimer {
    Empty,
    PreparingRebalance {
        /// The time at which the rebalance continues without the members that have not joined.
        join_deadline: Instant,
        /// `Some` during the initial rebalance delay of a group that was empty.
        initial_delay: Option<InitialRebalanceDelay>,
    },
    CompletingRebalance {
        /// The time at which members that have not sent `SyncGroup` are removed.
        sync_deadline: Instant,
    },
    Stable {
        /// The time at which members that have still not sent `SyncGroup` are removed. This timer starts in
        /// `CompletingRebalance`. `None` once it has fired.
        sync_deadline: Option<Instant>,
    },
    Dead,
}

/// The initial rebalance delay of a new group, which is extended while new members keep joining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InitialRebalanceDelay {
    /// The latest time to which the initial rebalance delay can be extended.
    pub(super) latest_deadline: Instant,
    /// Whether a member has joined since the initial rebalance delay was last extended.
    pub(super) has_new_member_joined: bool,
}

impl ClassicStateWithTimer {
    pub(super) fn state(&self) -> ClassicState {
        match self {
            ClassicStateWithTimer::Empty => ClassicState::Empty,
            ClassicStateWithTimer::PreparingRebalance { .. } => ClassicState::PreparingRebalance,
            ClassicStateWithTimer::CompletingRebalance { .. } => ClassicState::CompletingRebalance,
            ClassicStateWithTimer::Stable { .. } => ClassicState::Stable,
            ClassicStateWithTimer::Dead => ClassicState::Dead,
        }
    }

    /// Returns the deadline of this state's timer, if it has one.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match *self {
            ClassicStateWithTimer::Empty | ClassicStateWithTimer::Dead => None,
            ClassicStateWithTimer::PreparingRebalance { join_deadline, .. } => Some(join_deadline),
            ClassicStateWithTimer::CompletingRebalance { sync_deadline } => Some(sync_deadline),
            ClassicStateWithTimer::Stable { sync_deadline } => sync_deadline,
        }
    }
}

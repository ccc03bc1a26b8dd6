//! The states of a classic group and their timers.

use std::time::Instant;

use crate::group::GroupState;

/// The state of a classic group, together with that state's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClassicPhase {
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

impl ClassicPhase {
    pub(super) fn state(&self) -> GroupState {
        match self {
            ClassicPhase::Empty => GroupState::Empty,
            ClassicPhase::PreparingRebalance { .. } => GroupState::PreparingRebalance,
            ClassicPhase::CompletingRebalance { .. } => GroupState::CompletingRebalance,
            ClassicPhase::Stable { .. } => GroupState::Stable,
            ClassicPhase::Dead => GroupState::Dead,
        }
    }

    /// Returns the deadline of this state's timer, if it has one.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match *self {
            ClassicPhase::Empty | ClassicPhase::Dead => None,
            ClassicPhase::PreparingRebalance { join_deadline, .. } => Some(join_deadline),
            ClassicPhase::CompletingRebalance { sync_deadline } => Some(sync_deadline),
            ClassicPhase::Stable { sync_deadline } => sync_deadline,
        }
    }
}

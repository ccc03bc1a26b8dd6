//! The schedule of automatic offset commits.

use std::time::{Duration, Instant};

/// Tracks when the next automatic commit is due.
#[derive(Debug)]
pub(super) struct AutoCommit {
    /// `None` if automatic commits are off.
    interval: Option<Duration>,
    /// Interval at which unchanged positions are committed again, so that they do not expire.
    unchanged_recommit_interval: Duration,
    next_commit_at: Instant,
    /// Whether a position has moved since the last automatic commit.
    has_uncommitted_positions: bool,
}

impl AutoCommit {
    /// Creates a schedule whose first interval starts at `now`.
    pub(super) fn new(interval: Option<Duration>, offsets_retention: Duration, now: Instant) -> Self {
        let due = now + interval.unwrap_or_default();
        AutoCommit {
            interval,
            unchanged_recommit_interval: offsets_retention / 8,
            next_commit_at: due,
            has_uncommitted_positions: false,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.interval.is_some()
    }

    /// Records that a position has changed.
    pub(super) fn mark_position_changed(&mut self) {
        self.has_uncommitted_positions = true;
    }

    /// Returns whether a position has changed since the last successful commit.
    pub(super) fn has_uncommitted_positions(&self) -> bool {
        self.has_uncommitted_positions
    }

    /// Records the result of committing all positions. After a failure, they still count as changed.
    pub(super) fn on_commit_result(&mut self, has_failed: bool) {
        self.has_uncommitted_positions = has_failed;
    }

    /// Schedules the next commit a full interval after `now`.
    pub(super) fn restart_interval(&mut self, now: Instant) {
        self.next_commit_at = now + self.interval.unwrap_or_default();
    }

    /// Schedules the next commit for `due`.
    pub(super) fn set_next_commit_at(&mut self, due: Instant) {
        self.next_commit_at = due;
    }

    /// Returns when the next automatic commit is due. Even unchanged positions are eventually committed again, because
    /// the offsets of an idle consumer with manually assigned partitions would otherwise expire.
    pub(super) fn next_commit_deadline(&self) -> Option<Instant> {
        self.interval?;
        self.next_commit_at.checked_add(if self.has_uncommitted_positions {
            Duration::ZERO
        } else {
            self.unchanged_recommit_interval
        })
    }
}

//! The schedule of automatic offset commits.

use std::time::{Duration, Instant};

/// Tracks when the next automatic commit is due.
#[derive(Debug)]
pub(super) struct AutoCommit {
    /// `None` if automatic commits are off.
    interval: Option<Duration>,
    /// Interval at which unchanged positions are committed again, so that they do not expire.
    repeat_after: Duration,
    due: Instant,
    /// Whether a position has moved since the last automatic commit.
    has_moved: bool,
}

impl AutoCommit {
    /// Creates a schedule whose first interval starts at `now`.
    pub(super) fn new(interval: Option<Duration>, offsets_retention: Duration, now: Instant) -> Self {
        let due = now + interval.unwrap_or_default();
        AutoCommit { interval, repeat_after: offsets_retention / 8, due, has_moved: false }
    }

    /// Returns the commit interval, or `None` if automatic commits are off.
    pub(super) fn interval(&self) -> Option<Duration> {
        self.interval
    }

    /// Records that a position has changed.
    pub(super) fn mark_moved(&mut self) {
        self.has_moved = true;
    }

    /// Returns whether a position has changed since the last successful commit.
    pub(super) fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Records the result of committing all positions. After a failure, they still count as changed.
    pub(super) fn on_commit_result(&mut self, has_failed: bool) {
        self.has_moved = has_failed;
    }

    /// Schedules the next commit a full interval after `now`.
    pub(super) fn restart(&mut self, now: Instant) {
        self.due = now + self.interval.unwrap_or_default();
    }

    /// Schedules the next commit for `due`.
    pub(super) fn set_due(&mut self, due: Instant) {
        self.due = due;
    }

    /// Returns when the next automatic commit is due. Even unchanged positions are eventually committed again, because
    /// the offsets of an idle consumer with manually assigned partitions would otherwise expire.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.interval?;
        self.due.checked_add(if self.has_moved { Duration::ZERO } else { self.repeat_after })
    }
}

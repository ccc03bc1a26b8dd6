//! Tracking of asynchronous commits.

use std::collections::VecDeque;

use super::commit_ack::{AsyncCommit, CommitAck};
use crate::error::Result;
use crate::sync::Arc;
use crate::wait::Completion;

/// A consumer's asynchronous commits in send order, kept until their results have been reported to the application.
#[derive(Debug, Default)]
pub(super) struct PendingCommits {
    /// Total number of commits sent, including synchronous ones.
    total_sent: u64,
    /// Commits whose results are not known yet.
    in_flight: VecDeque<Arc<AsyncCommit>>,
    /// Completed commits whose results have not been reported, and whose `CommitAck` the application still holds.
    completed_awaiting_callback: Vec<Arc<AsyncCommit>>,
}

impl PendingCommits {
    /// Returns the total number of commits sent. It shows whether a newer commit exists, in which case an older one
    /// must not be retried.
    pub(super) fn total_sent(&self) -> u64 {
        self.total_sent
    }

    /// Counts a commit of any kind.
    pub(super) fn count_sent_commit(&mut self) {
        self.total_sent += 1;
    }

    /// Tracks `commit` until its result is reported, and returns its acknowledgement.
    pub(super) fn track(&mut self, commit: Arc<AsyncCommit>) -> CommitAck {
        self.in_flight.push_back(Arc::clone(&commit));
        CommitAck::new(commit)
    }

    /// Returns the number of commits in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the newest commit that has no result yet. Commits complete in the order in which they were written, so
    /// all earlier commits are complete once this one is.
    pub(super) fn newest_incomplete(&self) -> Option<&Arc<AsyncCommit>> {
        self.in_flight.iter().rfind(|commit| commit.try_get().is_none())
    }

    /// Removes and returns the oldest commit in flight, if it has completed.
    pub(super) fn pop_completed(&mut self) -> Option<(Arc<AsyncCommit>, Result<()>)> {
        let outcome = self.in_flight.front()?.try_get()?;
        Some((self.in_flight.pop_front()?, outcome))
    }

    /// Removes and returns all commits in flight.
    pub(super) fn take_all(&mut self) -> VecDeque<Arc<AsyncCommit>> {
        std::mem::take(&mut self.in_flight)
    }

    /// Stores a completed commit that has no callback yet, because the application may still attach one through its
    /// `CommitAck`.
    pub(super) fn keep_until_callback_attached(&mut self, commit: Arc<AsyncCommit>) {
        self.completed_awaiting_callback.push(commit);
    }

    /// Removes and returns the completed commits whose results have not been reported.
    pub(super) fn take_completed_awaiting_callback(&mut self) -> Vec<Arc<AsyncCommit>> {
        std::mem::take(&mut self.completed_awaiting_callback)
    }
}

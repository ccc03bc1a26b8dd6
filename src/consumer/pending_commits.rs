//! Tracking of asynchronous commits.

use std::collections::VecDeque;

use super::commit_ack::{AsyncCommit, CommitAck};
use crate::error::Result;
use crate::sync::Arc;
use crate::wait::Completion;

/// A consumer's asynchronous commits in send order, kept until their results have been reported to the application.
#[derive(Debug, Default)]
pub(super) struct PendingCommits {
    /// Total number of commits sent, including synchronous ones. It shows whether a newer commit exists, in which case
    /// an older one must not be retried.
    pub(super) total_sent: u64,
    /// Commits whose results are not known yet.
    pub(super) in_flight: VecDeque<Arc<AsyncCommit>>,
    /// Completed commits whose results have not been reported, and whose `CommitAck` the application still holds.
    pub(super) completed_awaiting_callback: Vec<Arc<AsyncCommit>>,
}

impl PendingCommits {
    /// Tracks `commit` until its result is reported, and returns its acknowledgement.
    pub(super) fn track(&mut self, commit: Arc<AsyncCommit>) -> CommitAck {
        self.in_flight.push_back(Arc::clone(&commit));
        CommitAck::new(commit)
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
}

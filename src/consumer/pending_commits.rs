//! Tracking of asynchronous commits.

use std::collections::VecDeque;

use super::commit_ack::Commit;
use crate::error::Result;
use crate::sync::Arc;
use crate::wait::Completion;

/// A consumer's asynchronous commits in send order, kept until their results have been reported to the application.
#[derive(Debug, Default)]
pub(super) struct SentCommits {
    /// Total number of commits sent, including synchronous ones.
    count: u64,
    /// Commits whose results are not known yet.
    underway: VecDeque<Arc<Commit>>,
    /// Completed commits whose results have not been reported, and whose `CommitAck` the application still holds.
    untold: Vec<Arc<Commit>>,
}

impl SentCommits {
    /// Returns the total number of commits sent. It shows whether a newer commit exists, in which case an older one
    /// must not be retried.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Counts a commit of any kind.
    pub(super) fn note_sent(&mut self) {
        self.count += 1;
    }

    /// Starts tracking an asynchronous commit.
    pub(super) fn push(&mut self, commit: &Arc<Commit>) {
        self.underway.push_back(Arc::clone(commit));
    }

    /// Returns the number of commits in flight.
    pub(super) fn underway(&self) -> usize {
        self.underway.len()
    }

    /// Returns the newest commit in flight.
    pub(super) fn last(&self) -> Option<&Arc<Commit>> {
        self.underway.back()
    }

    /// Removes and returns the oldest commit in flight, if it has completed.
    pub(super) fn take_known(&mut self) -> Option<(Arc<Commit>, Result<()>)> {
        let outcome = self.underway.front()?.try_get()?;
        Some((self.underway.pop_front()?, outcome))
    }

    /// Removes and returns all commits in flight.
    pub(super) fn take_all(&mut self) -> VecDeque<Arc<Commit>> {
        std::mem::take(&mut self.underway)
    }

    /// Keeps a completed commit whose result the application may still ask for.
    pub(super) fn keep_untold(&mut self, commit: Arc<Commit>) {
        self.untold.push(commit);
    }

    /// Removes and returns the completed commits whose results have not been reported.
    pub(super) fn take_untold(&mut self) -> Vec<Arc<Commit>> {
        std::mem::take(&mut self.untold)
    }
}

//! Commits that were sent and that nobody has waited for.

use std::collections::VecDeque;

use super::commit_ack::Commit;
use crate::error::Result;
use crate::sync::Arc;
use crate::wait::Completion;

/// Those of one consumer, in their order, until its application knows what has become of them.
#[derive(Debug, Default)]
pub(super) struct SentCommits {
    /// How many were sent, also of those that were waited for.
    count: u64,
    /// Those whose outcome is not known yet.
    underway: VecDeque<Arc<Commit>>,
    /// Those whose outcome nobody has asked for, though somebody still can.
    untold: Vec<Arc<Commit>>,
}

impl SentCommits {
    /// How many were sent so far: an old one must not be repeated behind a newer one.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// One more was sent.
    pub(super) fn note_sent(&mut self) {
        self.count += 1;
    }

    /// Nobody waits for this one, the newest.
    pub(super) fn push(&mut self, commit: &Arc<Commit>) {
        self.underway.push_back(Arc::clone(commit));
    }

    /// How many are under way.
    pub(super) fn underway(&self) -> usize {
        self.underway.len()
    }

    /// The newest that is under way.
    pub(super) fn last(&self) -> Option<&Arc<Commit>> {
        self.underway.back()
    }

    /// Takes out the oldest that is under way, if it is known what has become of it.
    pub(super) fn take_known(&mut self) -> Option<(Arc<Commit>, Result<()>)> {
        let outcome = self.underway.front()?.try_get()?;
        Some((self.underway.pop_front()?, outcome))
    }

    /// Takes out all that are under way.
    pub(super) fn take_all(&mut self) -> VecDeque<Arc<Commit>> {
        std::mem::take(&mut self.underway)
    }

    /// Somebody may still ask for the outcome of this one.
    pub(super) fn keep_untold(&mut self, commit: Arc<Commit>) {
        self.untold.push(commit);
    }

    /// Takes out those that somebody may still ask for.
    pub(super) fn take_untold(&mut self) -> Vec<Arc<Commit>> {
        std::mem::take(&mut self.untold)
    }
}

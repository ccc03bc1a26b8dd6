//! What a consumer commits, and when it does so by itself.

mod offsets;
mod retries;

use std::time::Instant;

pub(super) use self::offsets::Offsets;
pub(super) use self::retries::Retries;
use super::context::Setup;
use super::positions::{Positions, is_made_anew};
use super::subscription::Subscription;
use crate::consumer::auto_commit::AutoCommit;
use crate::consumer::commit_ack::{Commit, CommitAck, retriable_commit_failed};
use crate::consumer::pending_commits::SentCommits;
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::PendingWrite;
use crate::wait::Completion;

/// The commits of a consumer: those that are due, and those that were sent.
pub(super) struct Commits {
    auto: AutoCommit,
    sent: SentCommits,
    /// Whether the consumer is being closed or was: who looks at an old commit by then cannot poll any more.
    is_closing: Arc<AtomicBool>,
    /// Has the broker count the consumer, if it commits by itself.
    _committer: Option<Arc<()>>,
}

/// What is committed, and what becomes of it.
impl Commits {
    pub(super) fn new(setup: &Setup) -> Self {
        let (engine, interval) = (setup.engine(), setup.config().get_auto_commit());
        Commits {
            auto: AutoCommit::new(interval, engine.config.get_offsets_retention(), setup.now()),
            sent: SentCommits::default(),
            is_closing: Arc::default(),
            _committer: interval.map(|_| Arc::clone(&engine.committers)),
        }
    }

    /// What polls have returned, and where the application has moved to since. Deleted topics keep no member of a group from
    /// committing the others, however long it takes the group to take them away; one that was recreated is reported, until the
    /// next poll.
    pub(super) fn consumed(&self, setup: &Setup, subscription: &Subscription, positions: &mut Positions) -> Offsets {
        let consumed = Offsets::consumed(positions.consumed(setup.config().get_auto_offset_reset()), self.is_closing());
        if !subscription.is_by_group() {
            return consumed;
        }
        consumed.only(|partition| partition.check_exists().is_ok() || is_made_anew(&setup.engine().topics, partition))
    }

    /// Keeps a commit that nobody waits for, until the application knows what has become of it.
    pub(super) fn keep(&mut self, offsets: Offsets, sent: Result<Option<PendingWrite>>) -> CommitAck {
        let sent = sent.map(Into::into).map_err(retriable_commit_failed);
        let left_out = offsets.check_complete().err().map(retriable_commit_failed);
        let commit = Commit::partial(offsets.into_list(), sent, left_out, &self.is_closing);
        self.sent.push(&commit);
        CommitAck::new(commit)
    }

    /// The group was asked to take a commit.
    pub(super) fn note_sent(&mut self) {
        self.sent.note_sent();
    }

    /// How often it was.
    pub(super) fn count(&self) -> u64 {
        self.sent.count()
    }

    /// The acknowledgement of the newest commit that is under way.
    pub(super) fn last(&self) -> Option<CommitAck> {
        self.sent.last().map(|commit| CommitAck::new(Arc::clone(commit)))
    }

    /// Those that [`Tells`](crate::consumer::notify::Tells) tells of.
    pub(super) fn sent(&mut self) -> &mut SentCommits {
        &mut self.sent
    }

    /// The consumer is not polled any more.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Logs the failures of commits that a callback has made just now: nobody will be told any more.
    pub(super) fn close(&mut self) {
        for commit in self.sent.take_all() {
            if let Some(Err(error)) = commit.try_get() {
                tracing::warn!("a commit failed: {error}");
            }
        }
    }
}

/// Automatic commits.
impl Commits {
    /// Whether commits are automatic. A broker that was closed takes none, which is an error only where one is missing.
    pub(super) fn has_to_commit(&self, setup: &Setup) -> bool {
        self.auto.interval().is_some() && (self.auto.has_moved() || setup.engine().check_open().is_ok())
    }

    /// When the next one is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.auto.next_due()
    }

    /// The time, if one is due.
    pub(super) fn due_now(&self, setup: &Setup) -> Option<Instant> {
        let (due, now) = (self.auto.next_due()?, setup.now());
        (due <= now).then_some(now)
    }

    /// The one that was due at `now` was sent, or has to be tried again soon.
    pub(super) fn note_tried(&mut self, setup: &Setup, now: Instant, has_failed: bool) {
        self.auto.note_committed(has_failed);
        if has_failed {
            self.auto.set_due(now + setup.config().get_retry_backoff().0);
        } else {
            self.auto.restart(now);
        }
    }

    /// Has the next one come at once.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.auto.set_due(now);
    }

    /// Has the next one come a whole interval after `now`.
    pub(super) fn restart(&mut self, now: Instant) {
        self.auto.restart(now);
    }

    /// A position has moved.
    pub(super) fn note_moved(&mut self) {
        self.auto.note_moved();
    }

    /// Whether one has since the last commit of all positions.
    pub(super) fn has_moved(&self) -> bool {
        self.auto.has_moved()
    }

    /// Such a commit has failed, or has not.
    pub(super) fn note_committed(&mut self, has_failed: bool) {
        self.auto.note_committed(has_failed);
    }
}

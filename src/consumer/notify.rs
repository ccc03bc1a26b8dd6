//! Calls into the application: commit callbacks and rebalance listeners.

use std::error::Error as StdError;
use std::thread;

use super::commit_ack::Commit;
use super::consumer::Consumer;
use super::interceptors::Interceptors;
use super::pending_commits::SentCommits;
use super::rebalance::{Event, Rebalance, RebalanceListener};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::TopicPartition;
use crate::wait::Completion;

/// The notification logic that both consumer backends share, and the accessors that it needs from them.
pub(super) trait Tells: Sized {
    /// Wraps this backend in a `Consumer` and lends it to an application callback. A panic in the callback is caught.
    fn lend<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T>;

    /// Returns the consumer's asynchronous commits.
    fn sent_commits(&mut self) -> &mut SentCommits;

    /// Returns the flag that is set while a listener or commit callback is running.
    fn is_telling(&mut self) -> &mut bool;

    fn interceptors(&self) -> &Interceptors;

    /// Reports the results of completed asynchronous commits, in order. Commits that a callback makes are reported by
    /// the next call, because otherwise a callback that retries on failure could loop forever.
    fn tell_commits(&mut self) {
        if std::mem::replace(self.is_telling(), true) {
            return; // a callback re-entered the consumer, for example by unsubscribing
        }
        for commit in self.sent_commits().take_untold() {
            if let Some(outcome) = commit.try_get() {
                self.tell_commit(commit, &outcome); // recomputed, because closing changes the result
            }
        }
        for _ in 0..self.sent_commits().underway() {
            let Some((commit, outcome)) = self.sent_commits().take_known() else { break };
            if outcome.is_ok() || commit.is_partly_committed() {
                self.interceptors().on_commit(commit.offsets());
            }
            self.tell_commit(commit, &outcome);
        }
        *self.is_telling() = false;
    }

    fn tell_commit(&mut self, commit: Arc<Commit>, outcome: &Result<()>) {
        if !commit.tell(self, outcome) {
            self.sent_commits().keep_untold(commit); // the holder of the `CommitAck` may still ask
        }
    }

    /// Blocks until all asynchronous commits have completed, and reports their results.
    fn await_commits(&mut self) {
        if let Some(commit) = self.sent_commits().last() {
            let _ = commit.wait(); // each commit reports its own result
        }
        self.tell_commits();
    }

    /// Calls the listener's method for `event`. The consumer stays consistent even if the listener fails or panics.
    fn tell_listener_of(
        &mut self,
        listener: &mut dyn RebalanceListener,
        event: Event,
        partitions: &[TopicPartition],
    ) -> Result<()> {
        let was_telling = std::mem::replace(self.is_telling(), true);
        let outcome = self.lend(|consumer| {
            let rebalance = &mut Rebalance::new(consumer, event == Event::Lost);
            match event {
                Event::Revoked => listener.on_partitions_revoked(rebalance, partitions),
                Event::Assigned => listener.on_partitions_assigned(rebalance, partitions),
                Event::Lost => listener.on_partitions_lost(rebalance, partitions),
            }
        });
        *self.is_telling() = was_telling;
        let failed = Error::new(ErrorKind::CallbackFailed { callback: event.function() });
        match outcome {
            Ok(Ok(())) => Ok(()),
            Ok(Err(source)) => Err(match source.downcast::<Error>() {
                Ok(error) if *error.kind() == ErrorKind::Wakeup => *error, // pass a wake-up on unchanged
                Ok(error) => failed.caused_by(*error),
                Err(source) => failed.caused_by_boxed(source),
            }),
            Err(_) => Err(failed.caused_by(Panicked)),
        }
    }
}

/// The error source that stands for a panic in a listener.
#[derive(Debug)]
struct Panicked;

impl std::fmt::Display for Panicked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it panicked")
    }
}

impl StdError for Panicked {}

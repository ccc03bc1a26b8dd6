//! Telling the application: what became of its commits, and of its partitions.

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

/// What either side of a consumer has for this.
pub(super) trait Tells: Sized {
    /// Has a function of the application use the consumer, as it knows it. A panic ends the function and nothing else.
    fn lend<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T>;

    /// Commits that nobody has waited for.
    fn sent_commits(&mut self) -> &mut SentCommits;

    /// Whether a listener or a callback of the application is being told something.
    fn is_telling(&mut self) -> &mut bool;

    fn interceptors(&self) -> &Interceptors;

    /// Tells what has become of commits that nobody waited for, in their order, as far as it is known. What a callback commits is
    /// told next time: one that commits again whenever that fails would go on for as long as it does.
    fn tell_commits(&mut self) {
        if std::mem::replace(self.is_telling(), true) {
            return; // a callback may subscribe to something else, or to nothing
        }
        for commit in self.sent_commits().take_untold() {
            if let Some(outcome) = commit.try_get() {
                self.tell_commit(commit, &outcome); // looked at anew: it depends on whether the consumer is closed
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
            self.sent_commits().keep_untold(commit); // whoever holds the acknowledgement may want to know later
        }
    }

    /// Waits for the commits that nobody has waited for, and tells what has become of them.
    fn await_commits(&mut self) {
        if let Some(commit) = self.sent_commits().last() {
            let _ = commit.wait(); // each is told its own outcome
        }
        self.tell_commits();
    }

    /// Tells a listener. The consumer is whole whatever it does.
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
                Ok(error) if *error.kind() == ErrorKind::Wakeup => *error, // whoever woke the consumer wants it to end
                Ok(error) => failed.caused_by(*error),
                Err(source) => failed.caused_by_boxed(source),
            }),
            Err(_) => Err(failed.caused_by(Panicked)),
        }
    }
}

/// The source of an error that was a panic.
#[derive(Debug)]
struct Panicked;

impl std::fmt::Display for Panicked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it panicked")
    }
}

impl StdError for Panicked {}

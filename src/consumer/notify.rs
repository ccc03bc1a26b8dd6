//! Calls into the application: commit callbacks and rebalance listeners.

use std::thread;

use super::commit_ack::AsyncCommit;
use super::consumer::Consumer;
use super::interceptors::Interceptors;
use super::pending_commits::PendingCommits;
use super::rebalance::{ListenerEvent, Rebalance, RebalanceListener};
use crate::config::ConsumerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::TopicPartition;
use crate::wait::Completion;

/// The listener and the interceptors of a consumer.
pub(super) struct ConsumerCallbacks {
    pub(super) listener: Option<Box<dyn RebalanceListener>>,
    /// Whether a listener or commit callback is running, which detects re-entrant calls.
    pub(super) is_in_callback: bool,
    pub(super) interceptors: Interceptors,
}

impl ConsumerCallbacks {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        ConsumerCallbacks { listener: None, is_in_callback: false, interceptors: Interceptors::new(config) }
    }
}

/// Calls the application's commit callbacks and rebalance listeners. The local consumer and the cluster consumer both
/// implement this trait's accessors, and share its provided methods.
pub(super) trait ApplicationCallbackRunner: Sized {
    /// Wraps this backend in a `Consumer` and lends it to an application callback. A panic in the callback is caught.
    fn with_consumer<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T>;

    fn callbacks(&mut self) -> &mut ConsumerCallbacks;

    /// Returns the consumer's asynchronous commits.
    fn pending_commits(&mut self) -> &mut PendingCommits;

    /// Reports the results of completed asynchronous commits, in order. Commits that a callback makes are reported by
    /// the next call, because otherwise a callback that retries on failure could loop forever.
    fn run_completed_commit_callbacks(&mut self) {
        if std::mem::replace(&mut self.callbacks().is_in_callback, true) {
            return; // a callback re-entered the consumer, for example by unsubscribing
        }
        for commit in std::mem::take(&mut self.pending_commits().completed_awaiting_callback) {
            if let Some(outcome) = commit.try_get() {
                self.run_commit_callback(commit, &outcome); // recomputed, because closing changes the result
            }
        }
        for _ in 0..self.pending_commits().in_flight.len() {
            let Some((commit, outcome)) = self.pending_commits().pop_completed() else { break };
            if outcome.is_ok() || commit.is_partly_committed() {
                self.callbacks().interceptors.on_commit(commit.offsets());
            }
            self.run_commit_callback(commit, &outcome);
        }
        self.callbacks().is_in_callback = false;
    }

    fn run_commit_callback(&mut self, commit: Arc<AsyncCommit>, outcome: &Result<()>) {
        if !commit.report_to_callback(self, outcome) {
            self.pending_commits().completed_awaiting_callback.push(commit); // the holder of the `CommitAck` may still ask
        }
    }

    /// Blocks until all asynchronous commits have completed, and reports their results.
    fn await_commits(&mut self) {
        if let Some(commit) = self.pending_commits().newest_incomplete() {
            let _ = commit.wait(); // each commit reports its own result
        }
        self.run_completed_commit_callbacks();
    }

    /// Calls the listener's method for `event`. The consumer stays consistent even if the listener fails or panics.
    fn call_listener(&mut self, event: ListenerEvent, partitions: &[TopicPartition]) -> Result<()> {
        let Some(mut listener) = self.callbacks().listener.take() else { return Ok(()) };
        let was_in_callback = std::mem::replace(&mut self.callbacks().is_in_callback, true);
        let outcome = self.with_consumer(|consumer| {
            let rebalance = &mut Rebalance::new(consumer, event == ListenerEvent::Lost);
            match event {
                ListenerEvent::Revoked => listener.on_partitions_revoked(rebalance, partitions),
                ListenerEvent::Assigned => listener.on_partitions_assigned(rebalance, partitions),
                ListenerEvent::Lost => listener.on_partitions_lost(rebalance, partitions),
            }
        });
        self.callbacks().is_in_callback = was_in_callback;
        self.callbacks().listener = Some(listener);
        let failed = Error::new(ErrorKind::CallbackFailed { callback: event.method_name() });
        match outcome {
            Ok(Ok(())) => Ok(()),
            Ok(Err(source)) => Err(match source.downcast::<Error>() {
                Ok(error) if *error.kind() == ErrorKind::Wakeup => *error, // pass a wake-up on unchanged
                Ok(error) => failed.caused_by(*error),
                Err(source) => failed.caused_by_boxed(source),
            }),
            Err(_) => Err(failed.caused_by_boxed("it panicked".into())),
        }
    }
}

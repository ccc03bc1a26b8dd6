//! The acknowledgement of an asynchronous offset commit.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::consumer::Consumer;
use super::group_errors::to_non_retriable_error;
use super::notify::ApplicationCallbackRunner;
use crate::client_types::OffsetAndMetadata;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::PendingWrite;
use crate::types::TopicPartition;
#[cfg(feature = "kafka")]
use crate::wait::OneShot;
use crate::wait::{Completion, CompletionFuture, Waiter};

/// The acknowledgement of an offset commit. You can [`wait`](CommitAck::wait) for it, `await` it, [check
/// it](CommitAck::try_wait) without blocking, [attach a callback](CommitAck::on_complete), or drop it.
///
/// A failure is logged unless you wait for the acknowledgement, await it or attach a callback.
#[derive(Debug)]
pub struct CommitAck {
    commit: CompletionFuture<Arc<AsyncCommit>>,
}

/// An asynchronous commit, shared between the consumer and its [`CommitAck`].
pub(super) struct AsyncCommit {
    offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
    sent: Result<InFlightCommit>,
    /// The error for offsets that were omitted from the commit because their topic was deleted. It is reported once the
    /// remaining offsets are durable.
    deleted_topic_error: Option<Error>,
    callback_state: Mutex<CommitCallbackState>,
    /// Whether the consumer that sent the commit is closing or closed.
    is_closing: Arc<AtomicBool>,
}

/// What a sent offset commit is waiting for before it completes.
#[derive(Debug)]
pub(super) enum InFlightCommit {
    /// There was nothing to commit.
    Nothing,
    /// The commit waits for its write to the offsets topic to become durable.
    Local(PendingWrite),
    /// The commit waits for the Kafka cluster's response.
    #[cfg(feature = "kafka")]
    Cluster(Arc<OneShot<Result<()>>>),
}

impl InFlightCommit {
    fn try_get(&self) -> Option<Result<()>> {
        match self {
            InFlightCommit::Nothing => Some(Ok(())),
            InFlightCommit::Local(write) => write.try_get(),
            #[cfg(feature = "kafka")]
            InFlightCommit::Cluster(outcome) => {
                outcome.try_get().map(|outcome| outcome.map_err(retriable_commit_failed))
            }
        }
    }

    fn wait(&self) -> Result<()> {
        match self {
            InFlightCommit::Nothing => Ok(()),
            InFlightCommit::Local(write) => write.wait(),
            #[cfg(feature = "kafka")]
            InFlightCommit::Cluster(outcome) => {
                outcome.wait_until(None).unwrap_or(Ok(())).map_err(retriable_commit_failed)
            }
        }
    }
}

/// Wraps a retriable error of an asynchronous commit in `RetriableCommitFailed`, leaving the decision to retry to the
/// application.
pub(super) fn retriable_commit_failed(error: Error) -> Error {
    if error.is_retriable() { Error::new(ErrorKind::RetriableCommitFailed).caused_by(error) } else { error }
}

type CommitCallback = Box<dyn FnOnce(&mut Consumer, &[(TopicPartition, OffsetAndMetadata)], Result<()>) + Send>;

/// Whether and how a commit's result is reported to the application.
#[derive(Default)]
enum CommitCallbackState {
    /// The result has not been reported, and there is no callback.
    #[default]
    Unreported,
    /// This callback receives the result during a later call of the consumer.
    CommitCallback(CommitCallback),
    /// The result has been reported.
    Reported,
}

impl fmt::Debug for AsyncCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commit").field("offsets", &self.offsets).field("sent", &self.sent).finish_non_exhaustive()
    }
}

impl AsyncCommit {
    /// Creates a commit of `offsets`. If other offsets were omitted because their topic was deleted, `deleted_topic_error` is the
    /// error that the commit reports after `offsets` are committed.
    pub(super) fn new(
        offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
        sent: Result<InFlightCommit>,
        deleted_topic_error: Option<Error>,
        is_closing: &Arc<AtomicBool>,
    ) -> Arc<Self> {
        let is_closing = Arc::clone(is_closing);
        Arc::new(AsyncCommit { offsets, sent, deleted_topic_error, callback_state: Mutex::default(), is_closing })
    }

    pub(super) fn offsets(&self) -> &[(TopicPartition, OffsetAndMetadata)] {
        &self.offsets
    }

    /// Returns `error` in the form to report to the application. Once the consumer is closing, an error that asks for
    /// another poll is converted to a permanent commit failure.
    fn make_permanent_if_closing(&self, error: &Error) -> Error {
        if self.is_closing.load(Ordering::Acquire) { to_non_retriable_error(error) } else { error.clone() }
    }

    /// Blocks until the commit has succeeded or failed.
    pub(super) fn wait(&self) -> Result<()> {
        self.sent.as_ref().map_err(|error| self.make_permanent_if_closing(error))?.wait()?;
        self.check_no_offsets_omitted()
    }

    fn check_no_offsets_omitted(&self) -> Result<()> {
        self.deleted_topic_error.as_ref().map_or(Ok(()), |error| Err(self.make_permanent_if_closing(error)))
    }

    /// Returns whether the commit succeeded only in part: some offsets are durably committed, and the others were
    /// omitted because their topic was deleted.
    pub(super) fn is_partly_committed(&self) -> bool {
        let is_durable = || self.sent.as_ref().is_ok_and(|in_flight| matches!(in_flight.try_get(), Some(Ok(()))));
        self.deleted_topic_error.is_some() && !self.offsets.is_empty() && is_durable()
    }

    /// Passes `outcome` to the commit's callback. If the commit has no callback, a failure is logged instead. A panic
    /// in the callback is caught and logged. Must run on the consumer's thread.
    ///
    /// Returns `false` and reports nothing if there is no callback yet, but the application still holds a `CommitAck`
    /// through which it could attach one.
    pub(super) fn report_to_callback(
        self: &Arc<Self>,
        consumer: &mut impl ApplicationCallbackRunner,
        outcome: &Result<()>,
    ) -> bool {
        let is_held = Arc::strong_count(self) > 1; // read first: a dropped ack can no longer add a callback
        let callback = match &mut *self.callback_state.lock() {
            CommitCallbackState::Unreported if is_held => return false,
            report_state => std::mem::replace(report_state, CommitCallbackState::Reported),
        };
        match (callback, outcome) {
            (CommitCallbackState::CommitCallback(callback), outcome) => {
                let called = consumer.with_consumer(|consumer| callback(consumer, &self.offsets, outcome.clone()));
                called.unwrap_or_else(|_| tracing::error!("a commit callback panicked"));
            }
            (CommitCallbackState::Unreported, Err(error)) => tracing::warn!("a commit failed: {error}"),
            _ => {}
        }
        true
    }

    fn mark_reported(&self) {
        let mut report_state = self.callback_state.lock();
        if matches!(*report_state, CommitCallbackState::Unreported) {
            *report_state = CommitCallbackState::Reported;
        }
    }
}

impl Completion for AsyncCommit {
    type Output = Result<()>;

    fn try_get(&self) -> Option<Result<()>> {
        match &self.sent {
            Ok(in_flight) => Some(in_flight.try_get()?.and_then(|()| self.check_no_offsets_omitted())),
            Err(error) => Some(Err(self.make_permanent_if_closing(error))),
        }
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        match &self.sent {
            Ok(InFlightCommit::Nothing) | Err(_) => {}
            Ok(InFlightCommit::Local(write)) => write.register(waiter),
            #[cfg(feature = "kafka")]
            Ok(InFlightCommit::Cluster(response)) => response.register(waiter),
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        match &self.sent {
            Ok(InFlightCommit::Nothing) | Err(_) => {}
            Ok(InFlightCommit::Local(write)) => write.unregister(waiter),
            #[cfg(feature = "kafka")]
            Ok(InFlightCommit::Cluster(response)) => response.unregister(waiter),
        }
    }
}

impl CommitAck {
    pub(super) fn new(commit: Arc<AsyncCommit>) -> Self {
        CommitAck { commit: CompletionFuture::new(commit) }
    }

    fn commit(&self) -> &AsyncCommit {
        self.commit.completion()
    }

    /// Returns the offsets of this commit. Those of deleted topics are left out.
    pub fn offsets(&self) -> &[(TopicPartition, OffsetAndMetadata)] {
        self.commit().offsets()
    }

    /// Blocks until the commit is durable.
    ///
    /// # Errors
    ///
    /// The errors of [`Consumer::commit_sync`]. A retriable error is wrapped in
    /// [`RetriableCommitFailed`](crate::ErrorKind::RetriableCommitFailed). Once the consumer is closed, an error that
    /// another poll would have resolved becomes [`CommitFailed`](crate::ErrorKind::CommitFailed).
    pub fn wait(self) -> Result<()> {
        self.commit().mark_reported();
        self.commit().wait()
    }

    /// Blocks like [`wait`](CommitAck::wait), but for at most `timeout`. The calling thread does not perform the fsync.
    ///
    /// A timeout does not cancel the commit, and you can wait again.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](CommitAck::wait), and [`Timeout`](crate::ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<()> {
        let result = self.commit().wait_timeout(timeout).inspect(|_| self.commit().mark_reported());
        result.unwrap_or_else(|| Err(Error::not_acknowledged_within("the commit", timeout)))
    }

    /// Discards the acknowledgement. The commit still completes, and a failure is logged.
    pub fn detach(self) {}

    /// Returns the commit's result, or `None` if it is not known yet. The call does not block.
    pub fn try_wait(&self) -> Option<Result<()>> {
        self.commit().try_get()
    }

    /// Registers a callback that receives the consumer, the offsets and the result.
    ///
    /// Callbacks run in commit order on the consumer's thread, inside a later `poll`, commit or `close`. A panic in a
    /// callback is logged.
    ///
    /// ```
    /// # use thalweg::{Broker, ConsumerConfig, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// # let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing"))?;
    /// # consumer.assign(&[TopicPartition::new("orders", 0)])?;
    /// consumer.commit_async().on_complete(|_consumer, offsets, outcome| {
    ///     if let Err(error) = outcome {
    ///         eprintln!("{} offsets are not committed: {error}", offsets.len());
    ///     }
    /// });
    /// # consumer.close()
    /// # }
    /// ```
    pub fn on_complete(
        self,
        callback: impl FnOnce(&mut Consumer, &[(TopicPartition, OffsetAndMetadata)], Result<()>) + Send + 'static,
    ) {
        *self.commit().callback_state.lock() = CommitCallbackState::CommitCallback(Box::new(callback));
    }
}

/// The future never blocks on a sync. The broker's background thread performs the sync.
impl Future for CommitAck {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.commit).poll(context));
        self.commit().mark_reported();
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use super::*;

    /// This matters because an unreported failure is logged.
    #[test]
    fn awaiting_failed_commit_marks_its_error_as_reported() {
        let commit = AsyncCommit::new(Vec::new(), Err(Error::closed()), None, &Arc::default());
        let is_reported = |commit: &AsyncCommit| matches!(*commit.callback_state.lock(), CommitCallbackState::Reported);
        let ack = CommitAck::new(Arc::clone(&commit));
        assert!(!is_reported(&commit));
        let polled = pin!(ack).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(polled, Poll::Ready(Err(_))) && is_reported(&commit));
    }
}

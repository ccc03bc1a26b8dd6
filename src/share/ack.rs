//! The result of acknowledging a record of a share group.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::PendingWrite;
use crate::wait::{Completion, CompletionFuture, Reply, Waiter};

/// The result of acknowledging a record.
///
/// You can [`wait`](ShareAck::wait) for it, `await` it, [check it](ShareAck::try_wait) without blocking, or
/// [`detach`](ShareAck::detach) it.
///
/// A successful acknowledgement is already in the log, and survives a process crash. Once this resolves, it is as durable as
/// `share.coordinator.state.topic.durability` requires. If the acknowledgement failed and you drop this without reading the result,
/// the error is logged.
///
/// Through a [`Connection`](crate::Connection) and on a cluster, the acknowledgement is in the log only once this has resolved.
#[derive(Debug)]
pub struct ShareAck {
    write: CompletionFuture<AckStateLogWrite>,
    /// Whether the application has received the result.
    is_result_returned_to_caller: AtomicBool,
}

#[derive(Debug)]
enum AckStateLogWrite {
    /// The result of appending the acknowledgement to the share state log. It is `Ok(None)` if there was nothing to write.
    Local(Result<Option<PendingWrite>>),
    Remote(Reply<()>),
}

impl Completion for AckStateLogWrite {
    type Output = Result<()>;

    fn try_get(&self) -> Option<Result<()>> {
        match self {
            AckStateLogWrite::Local(Ok(Some(write))) => write.try_get(),
            AckStateLogWrite::Local(Ok(None)) => Some(Ok(())),
            AckStateLogWrite::Local(Err(error)) => Some(Err(error.clone())),
            AckStateLogWrite::Remote(reply) => reply.try_get(),
        }
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        match self {
            AckStateLogWrite::Local(Ok(Some(write))) => write.register(waiter),
            AckStateLogWrite::Local(_) => {}
            AckStateLogWrite::Remote(reply) => reply.register(waiter),
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        match self {
            AckStateLogWrite::Local(Ok(Some(write))) => write.unregister(waiter),
            AckStateLogWrite::Local(_) => {}
            AckStateLogWrite::Remote(reply) => reply.unregister(waiter),
        }
    }

    fn wait_timeout(&self, timeout: Duration) -> Option<Result<()>> {
        match self {
            AckStateLogWrite::Local(Ok(Some(write))) => write.wait_timeout(timeout),
            AckStateLogWrite::Local(_) => self.try_get(),
            AckStateLogWrite::Remote(reply) => reply.wait_timeout(timeout), // fails on the thread that delivers replies
        }
    }
}

impl ShareAck {
    pub(crate) fn new(write: Result<Option<PendingWrite>>) -> Self {
        ShareAck::with_state(AckStateLogWrite::Local(write))
    }

    pub(crate) fn from_reply(reply: Reply<()>) -> Self {
        ShareAck::with_state(AckStateLogWrite::Remote(reply))
    }

    fn with_state(write: AckStateLogWrite) -> Self {
        ShareAck { write: CompletionFuture::new(write), is_result_returned_to_caller: AtomicBool::new(false) }
    }

    /// Blocks until the acknowledgement is durable. Threads that wait at the same time share one fsync.
    ///
    /// # Errors
    ///
    /// - [`InvalidRecordState`](crate::ErrorKind::InvalidRecordState) if the record was no longer acquired by this delivery.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if its topic was deleted.
    /// - [`Closed`](crate::ErrorKind::Closed), or a disk error.
    pub fn wait(self) -> Result<()> {
        self.mark_result_returned_to_caller();
        match self.write.completion() {
            AckStateLogWrite::Local(write) => {
                write.as_ref().map_err(Clone::clone)?.as_ref().map_or(Ok(()), PendingWrite::wait)
            }
            AckStateLogWrite::Remote(reply) => reply.wait(),
        }
    }

    /// Blocks like [`wait`](ShareAck::wait), but for at most `timeout`. The calling thread does not perform the fsync.
    ///
    /// A timeout does not undo the acknowledgement, and you can wait again.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](ShareAck::wait), and [`Timeout`](crate::ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<()> {
        let result = self.write.completion().wait_timeout(timeout).inspect(|_| self.mark_result_returned_to_caller());
        result.unwrap_or_else(|| Err(Error::not_acknowledged_within("the record's new state", timeout)))
    }

    /// Returns the result, or `None` if it is not known yet. The call does not block, and does not trigger an fsync.
    pub fn try_wait(&mut self) -> Option<Result<()>> {
        self.write.completion().try_get().inspect(|_| self.mark_result_returned_to_caller())
    }

    /// Discards the result. If the acknowledgement has failed, the error is logged.
    pub fn detach(self) {}

    fn mark_result_returned_to_caller(&self) {
        self.is_result_returned_to_caller.store(true, Ordering::Relaxed);
    }
}

/// The future never blocks on an fsync. The broker's background thread performs it.
impl Future for ShareAck {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.write).poll(context));
        self.mark_result_returned_to_caller();
        Poll::Ready(result)
    }
}

impl Drop for ShareAck {
    fn drop(&mut self) {
        let log = |error: &Error| tracing::warn!("the acknowledgement of a record failed: {error}");
        match self.write.completion() {
            _ if self.is_result_returned_to_caller.load(Ordering::Relaxed) => {}
            AckStateLogWrite::Local(write) => write.as_ref().err().map_or((), log),
            AckStateLogWrite::Remote(reply) => reply.log_failure(log),
        }
    }
}

//! The result of acknowledging a record of a share group.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::sync::{AtomicBool, Ordering};
use crate::topic::PendingWrite;
use crate::wait::{Completion, CompletionFuture, Reply, ResultSource};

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
    write: CompletionFuture<ResultSource<PendingWrite>>,
    /// Whether the application has received the result.
    is_result_returned_to_caller: AtomicBool,
}

impl ShareAck {
    /// Takes the result of appending the acknowledgement to the share state log. It is `Ok(None)` if there was nothing to write.
    pub(crate) fn new(write: Result<Option<PendingWrite>>) -> Self {
        match write {
            Ok(Some(write)) => ShareAck::with_source(ResultSource::Local(write)),
            known => ShareAck::from_reply(Reply::ready(known.map(drop))),
        }
    }

    pub(crate) fn from_reply(reply: Reply<()>) -> Self {
        ShareAck::with_source(ResultSource::Reply(reply))
    }

    fn with_source(write: ResultSource<PendingWrite>) -> Self {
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
            ResultSource::Local(write) => write.wait(),
            ResultSource::Reply(reply) => reply.wait(),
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
        if let ResultSource::Reply(reply) = self.write.completion()
            && !self.is_result_returned_to_caller.load(Ordering::Relaxed)
        {
            reply.log_failure(|error| tracing::warn!("the acknowledgement of a record failed: {error}"));
        }
    }
}

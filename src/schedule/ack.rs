//! The acknowledgement of a scheduled record.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::id::ScheduledId;
use crate::error::{Error, Result};
use crate::topic::PendingWrite;
use crate::wait::{Completion, CompletionFuture, Reply, ResultSource};

/// The acknowledgement of a scheduled record.
///
/// You can [`wait`](ScheduleAck::wait) for it, `await` it, [check it](ScheduleAck::try_wait) without blocking, or
/// [`detach`](ScheduleAck::detach) it. The record stays scheduled in every case.
#[derive(Debug)]
#[must_use = "the record may not be durable yet: call `wait` or `detach` on this acknowledgement, or await it"]
pub struct ScheduleAck {
    id: ScheduledId,
    write: CompletionFuture<ResultSource<PendingWrite>>,
}

impl ScheduleAck {
    pub(crate) fn new(id: ScheduledId, write: PendingWrite) -> Self {
        ScheduleAck { id, write: CompletionFuture::new(ResultSource::Local(write)) }
    }

    pub(crate) fn durable(id: ScheduledId) -> Self {
        ScheduleAck::from_reply(id, Reply::ready(Ok(())))
    }

    pub(crate) fn from_reply(id: ScheduledId, reply: Reply<()>) -> Self {
        ScheduleAck { id, write: CompletionFuture::new(ResultSource::Reply(reply)) }
    }

    pub(crate) fn pending_write(&self) -> Option<&PendingWrite> {
        if let ResultSource::Local(write) = self.write.completion() { Some(write) } else { None }
    }

    /// Returns the id of the scheduled record. The id is not valid if [`wait`](ScheduleAck::wait) fails.
    pub fn id(&self) -> ScheduledId {
        self.id
    }

    /// Blocks until the record is durable. The calling thread performs the fsync unless another thread is already syncing.
    ///
    /// # Errors
    ///
    /// [`Storage`](crate::ErrorKind::Storage) or [`Io`](crate::ErrorKind::Io) if the record may not be durable, and
    /// [`Closed`](crate::ErrorKind::Closed).
    pub fn wait(self) -> Result<ScheduledId> {
        let result = match self.write.completion() {
            ResultSource::Local(write) => write.wait(),
            ResultSource::Reply(reply) => reply.wait(),
        };
        result.map(|()| self.id)
    }

    /// Blocks like [`wait`](ScheduleAck::wait), but for at most `timeout`. The calling thread does not perform the fsync.
    ///
    /// A timeout does not cancel the record, and you can wait again.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](ScheduleAck::wait), and [`Timeout`](crate::ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<ScheduledId> {
        let result = self.write.completion().wait_timeout(timeout);
        result.unwrap_or_else(|| Err(Error::not_acknowledged_within("the scheduled record", timeout))).map(|()| self.id)
    }

    /// Returns the result, or `None` if it is not known yet. The call does not block, and does not trigger an fsync.
    pub fn try_wait(&self) -> Option<Result<ScheduledId>> {
        Some(self.write.completion().try_get()?.map(|()| self.id))
    }

    /// Discards the acknowledgement. The record stays scheduled, but you do not receive an error.
    pub fn detach(self) {}
}

/// The future never blocks on an fsync. The broker's background thread performs it.
impl Future for ScheduleAck {
    type Output = Result<ScheduledId>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.write).poll(context).map_ok(|()| self.id)
    }
}

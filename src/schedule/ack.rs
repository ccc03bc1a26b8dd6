//! What becomes of a record that is being scheduled.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::id::ScheduledId;
use crate::error::Result;
use crate::group::Recorded;
use crate::sync::Arc;
use crate::wait::Waiter;

/// The acknowledgement of a record that is scheduled: [`wait`](ScheduleAck::wait) for it, `await` it, or drop it. The record
/// waits for its time whatever becomes of this.
#[derive(Debug)]
#[must_use = "wait for it, or `detach` it: nobody knows yet whether the record would survive a power cut"]
pub struct ScheduleAck {
    id: ScheduledId,
    recorded: Recorded,
    /// Made when a task first has to wait.
    waiter: Option<Arc<Waiter>>,
}

impl ScheduleAck {
    pub(super) fn new(id: ScheduledId, recorded: Recorded) -> Self {
        ScheduleAck { id, recorded, waiter: None }
    }

    /// The id of the record, which means nothing if [`wait`](ScheduleAck::wait) fails.
    pub fn id(&self) -> ScheduledId {
        self.id
    }

    /// Blocks until the record is durable. The calling thread does the syncing if nobody else is at it.
    ///
    /// # Errors
    ///
    /// [`Storage`](crate::ErrorKind::Storage) and [`Io`](crate::ErrorKind::Io) if it may not survive,
    /// [`Closed`](crate::ErrorKind::Closed).
    pub fn wait(self) -> Result<ScheduledId> {
        self.recorded.wait().map(|()| self.id)
    }

    /// What has become of it, if that is known by now.
    pub fn try_wait(&self) -> Option<Result<ScheduledId>> {
        Some(self.recorded.look()?.map(|()| self.id))
    }

    /// Lets go of the acknowledgement. The record is scheduled all the same, and an error is lost.
    pub fn detach(self) {}
}

/// The future never blocks on the disk's sync: the broker's background thread does that.
impl Future for ScheduleAck {
    type Output = Result<ScheduledId>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(outcome) = self.try_wait() {
            return Poll::Ready(outcome);
        }
        let waiter = Arc::clone(self.waiter.get_or_insert_default());
        self.recorded.forget(&waiter);
        while waiter.poll(context.waker()) {} // wake-ups of earlier polls
        self.recorded.listen(&waiter);
        self.recorded.hurry();
        self.try_wait().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for ScheduleAck {
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiter {
            self.recorded.forget(waiter);
        }
    }
}

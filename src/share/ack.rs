//! What becomes of an acknowledgement that nobody waits for.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::error::Result;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Durability, Offset};
use crate::wait::Waiter;

/// A change of a share group's state that is in the log.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(super) log: Arc<Partition>,
    /// End (exclusive) of its record.
    pub(super) end: Offset,
    /// What it is to survive once somebody has waited for it.
    pub(super) durability: Durability,
}

impl Written {
    /// Blocks until that holds. The calling thread does the syncing if nobody else is at it.
    pub(crate) fn wait(&self) -> Result<()> {
        if self.log.keeps_promise(self.end, self.durability)? { Ok(()) } else { self.log.sync_to(self.end) }
    }

    fn look(&self) -> Option<Result<()>> {
        match self.log.keeps_promise(self.end, self.durability) {
            Ok(true) => Some(Ok(())),
            Ok(false) => self.log.log().and_then(|log| log.check_failure()).err().map(Err),
            Err(error) => Some(Err(error)),
        }
    }
}

/// The outcome of saying what has become of a record: [`wait`](ShareAck::wait) for it, `await` it, or drop it.
///
/// It is in the log already, and survives the end of the process. Whoever waits knows that it survives a power cut as well, as
/// `share.coordinator.state.topic.durability` promises. A failure that nobody learns of is logged.
#[derive(Debug)]
pub struct ShareAck {
    /// `None`: there was nothing to write.
    outcome: Result<Option<Written>>,
    /// Made when a task first has to wait.
    waiter: Option<Arc<Waiter>>,
    is_told: bool,
}

impl ShareAck {
    pub(crate) fn new(outcome: Result<Option<Written>>) -> Self {
        ShareAck { outcome, waiter: None, is_told: false }
    }

    /// Blocks until it is durable. Threads that wait at the same time share one sync.
    ///
    /// # Errors
    ///
    /// [`InvalidRecordState`](crate::ErrorKind::InvalidRecordState) if the record was not in the hands of this delivery any more,
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if its topic was deleted,
    /// [`Closed`](crate::ErrorKind::Closed), and what the disk answers.
    pub fn wait(mut self) -> Result<()> {
        self.is_told = true;
        self.outcome.as_ref().map_err(Clone::clone)?.as_ref().map_or(Ok(()), Written::wait)
    }

    /// Lets go of it: an error is logged.
    pub fn detach(self) {}

    /// What has become of it, if that is known by now.
    pub fn try_wait(&mut self) -> Option<Result<()>> {
        let outcome = match &self.outcome {
            Ok(Some(written)) => written.look(),
            Ok(None) => Some(Ok(())),
            Err(error) => Some(Err(error.clone())),
        };
        self.is_told |= outcome.is_some();
        outcome
    }
}

/// The future never blocks on the disk's sync: the broker's background thread does that.
impl Future for ShareAck {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(outcome) = self.try_wait() {
            return Poll::Ready(outcome);
        }
        let waiter = Arc::clone(self.waiter.get_or_insert_default());
        let Ok(Some(written)) = &self.outcome else { return Poll::Pending };
        written.log.waiters().remove(&waiter);
        while waiter.poll(context.waker()) {} // wake-ups of earlier polls
        written.log.waiters().add(written.end, &waiter);
        written.log.hurry_sync(written.durability);
        self.try_wait().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for ShareAck {
    fn drop(&mut self) {
        if let (Some(waiter), Ok(Some(written))) = (&self.waiter, &self.outcome) {
            written.log.waiters().remove(waiter);
        }
        if let Err(error) = &self.outcome
            && !self.is_told
        {
            tracing::warn!("the acknowledgement of a record failed: {error}");
        }
    }
}

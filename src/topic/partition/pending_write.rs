//! Waiting until an append to a partition is durable.

use super::Partition;
use crate::error::Result;
use crate::sync::Arc;
use crate::types::{Durability, Offset};
use crate::wait::{Completion, Waiter};

/// Records that are in a partition's log, but may not be durable or visible yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite {
    partition: Arc<Partition>,
    /// The offset after the last record.
    end_offset: Offset,
    requirement: CompletionCondition,
}

/// The condition that completes a [`PendingWrite`]. Both include the topic's own durability.
#[derive(Clone, Copy, Debug)]
enum CompletionCondition {
    /// The log is synced as far as any append below `end_offset` has requested. See [`Partition::is_acknowledgeable`].
    Acknowledgeable,
    /// The records have reached at least this durability.
    Durability(Durability),
}

impl PendingWrite {
    /// Tracks the records below `end_offset` until they are as durable as their topic and their appends require.
    pub(crate) fn new(partition: Arc<Partition>, end_offset: Offset) -> Self {
        PendingWrite { partition, end_offset, requirement: CompletionCondition::Acknowledgeable }
    }

    /// Tracks the records below `end_offset` until they are as durable as their topic and `durability` require.
    pub(crate) fn with_durability(partition: Arc<Partition>, end_offset: Offset, durability: Durability) -> Self {
        PendingWrite { partition, end_offset, requirement: CompletionCondition::Durability(durability) }
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// Blocks until the write is complete. The calling thread performs the fsync unless another thread is already syncing.
    pub(crate) fn wait(&self) -> Result<()> {
        if self.is_complete()? { Ok(()) } else { self.partition.sync_to(self.end_offset) }
    }

    /// Like [`wait`](PendingWrite::wait), for a caller that holds a lock. The background thread wakes the partition's waiters.
    pub(crate) fn wait_under_lock(&self) -> Result<()> {
        if self.is_complete()? {
            Ok(())
        } else {
            self.partition.sync_to_with_callback(self.end_offset, Partition::handle_sync_result_under_lock)
        }
    }

    /// Asks the flush thread to sync now if the topic, or the durability given to
    /// [`with_durability`](PendingWrite::with_durability), is `fsync`. A sync that is due at the flush interval is not
    /// brought forward.
    pub(crate) fn request_sync(&self) {
        self.partition.request_immediate_sync_if_needed(match self.requirement {
            CompletionCondition::Acknowledgeable => Durability::Os,
            CompletionCondition::Durability(durability) => durability,
        });
    }

    fn is_complete(&self) -> Result<bool> {
        match self.requirement {
            CompletionCondition::Acknowledgeable => self.partition.is_acknowledgeable(self.end_offset),
            CompletionCondition::Durability(durability) => self.partition.meets_durability(self.end_offset, durability),
        }
    }
}

impl Completion for PendingWrite {
    type Output = Result<()>;

    fn try_get(&self) -> Option<Result<()>> {
        match self.is_complete() {
            Ok(true) => Some(Ok(())),
            Ok(false) => self.partition.log().and_then(|log| log.check_not_failed()).err().map(Err),
            Err(error) => Some(Err(error)),
        }
    }

    /// Also calls [`request_sync`](PendingWrite::request_sync), because a registered waiter does not perform the fsync
    /// itself.
    fn register(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().add(self.end_offset, waiter);
        self.request_sync();
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().remove(waiter);
    }
}

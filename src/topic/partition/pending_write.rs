//! Waiting until an append to a partition is durable.

use super::Partition;
use crate::error::Result;
use crate::sync::Arc;
use crate::types::{Durability, Offset};
use crate::wait::{Completion, Waiter, run_blocking_step};

/// Records that are in a partition's log, but may not be durable or visible yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite {
    partition: Arc<Partition>,
    /// The offset after the last record.
    end_offset: Offset,
    /// The durability to reach, in addition to the topic's own. `None` means the durability that the appends requested: see
    /// [`Partition::is_acknowledgeable`].
    requirement: Option<Durability>,
}

impl PendingWrite {
    /// Tracks the records below `end_offset` until they are as durable as their topic and their appends require.
    pub(crate) fn new(partition: Arc<Partition>, end_offset: Offset) -> Self {
        PendingWrite { partition, end_offset, requirement: None }
    }

    /// Tracks the records below `end_offset` until they are as durable as their topic and `durability` require.
    pub(crate) fn with_durability(partition: Arc<Partition>, end_offset: Offset, durability: Durability) -> Self {
        PendingWrite { partition, end_offset, requirement: Some(durability) }
    }

    /// Returns the same write, which completes only once it has reached `durability`.
    #[cfg(feature = "cron")]
    pub(crate) fn requiring(self, durability: Durability) -> Self {
        PendingWrite::with_durability(self.partition, self.end_offset, durability)
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// Returns the partition and the offset to sync, unless the write is complete.
    pub(crate) fn sync_target(&self) -> Option<(Arc<Partition>, Offset)> {
        (self.is_complete().ok() == Some(false)).then(|| (Arc::clone(&self.partition), self.end_offset))
    }

    /// Blocks until the write is complete. The calling thread performs the fsync unless another thread is already syncing.
    pub(crate) fn wait(&self) -> Result<()> {
        self.partition.on_sender_waits();
        if self.is_complete()? { Ok(()) } else { self.partition.sync_to(self.end_offset) }
    }

    /// Passes the result of [`wait`](PendingWrite::wait) to `then`, as a [blocking step](run_blocking_step) if it needs a sync.
    pub(crate) fn wait_then(self, then: impl FnOnce(Result<()>) -> Result<()> + Send + 'static) -> Result<()> {
        if self.try_get().is_some() { then(self.wait()) } else { run_blocking_step(move || then(self.wait())) }
    }

    /// Like [`wait`](PendingWrite::wait), but safe to call while holding a lock. Woken tasks might need that lock, so
    /// the flush thread wakes the partition's waiters instead of the calling thread.
    pub(crate) fn wait_under_lock(&self) -> Result<()> {
        if self.is_complete()? { Ok(()) } else { self.partition.sync_to_under_lock(self.end_offset) }
    }

    /// Asks the flush thread to sync the records now, if the topic or this write requires `Durability::Fsync`.
    /// Otherwise this does nothing, so a sync that is due at the flush interval is not brought forward.
    pub(crate) fn request_sync(&self) {
        self.partition.on_sender_waits();
        self.partition.request_immediate_sync_if_needed(self.requirement.unwrap_or(Durability::Os));
    }

    fn is_complete(&self) -> Result<bool> {
        match self.requirement {
            None => self.partition.is_acknowledgeable(self.end_offset),
            Some(durability) => self.partition.meets_durability(self.end_offset, durability),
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

    /// Registers `waiter` with the partition, and asks the flush thread for a sync. Unlike a caller of `wait`, a
    /// registered waiter does not perform the fsync itself.
    fn register(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().add(self.end_offset, waiter);
        self.request_sync();
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().remove(waiter);
    }
}

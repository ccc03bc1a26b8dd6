//! Syncs that a caller waits for, with the open batches that they take along, and what is durable by now.

use super::{Partition, RETRY_AFTER};
use crate::error::Result;
use crate::log::Log;
use crate::sync::{Arc, Ordering, Weak};
use crate::topic::background::flusher::Flush;
use crate::types::{Durability, Offset};

/// Batches that are not written yet, of a producer for a partition.
pub(crate) trait OpenBatches: std::fmt::Debug + Send + Sync {
    /// Writes them. Whoever calls this sees to the sync and wakes those who wait. Returns whether somebody waits who is to be
    /// [told](OpenBatches::tell) that they were written: not now, while whoever syncs has its turn.
    fn write(&self) -> bool;

    /// Tells those who wait that they were written. The caller holds no lock: tasks may run inside this call.
    fn tell(&self);
}

impl Partition {
    /// Has `batches` written, with those of others who wait, and waits for a sync that covers them. What came of it, they
    /// and the ends of the log tell. The caller holds no lock.
    ///
    /// While a sync is under way nobody's batches are written: those who wait for it find their records in one batch.
    pub(crate) fn sync_with(self: &Arc<Self>, batches: &Arc<dyn OpenBatches>) -> Result<()> {
        let log = self.log()?;
        {
            let mut queued = self.queued.lock();
            if !queued.last().is_some_and(|last| std::ptr::addr_eq(last.as_ptr(), Arc::as_ptr(batches))) {
                queued.push(Arc::downgrade(batches));
            }
        }
        self.after_sync(log.sync_after(None, || self.write_queued(), || self.flusher.committer.request(self)))
    }

    /// Writes the batches that wait for a sync.
    pub(in crate::topic) fn write_queued(&self) {
        let queued = std::mem::take(&mut *self.queued.lock());
        let mut written: Vec<_> = queued.iter().filter_map(Weak::upgrade).filter(|batches| batches.write()).collect();
        if !written.is_empty() {
            let mut untold = self.untold.lock();
            untold.append(&mut written);
            self.has_untold.store(true, Ordering::Release);
        }
    }

    /// Tells those who wait for batches that were written before a sync. No lock may be held.
    pub(super) fn tell_written(&self) {
        if self.has_untold.load(Ordering::Acquire) {
            let untold = {
                let mut untold = self.untold.lock();
                self.has_untold.store(false, Ordering::Release);
                std::mem::take(&mut *untold)
            };
            untold.iter().for_each(|batches| batches.tell());
        }
    }

    /// Returns once every record below `target` is durable and visible. The caller holds no lock. What could not be synced
    /// and can be tried again, the background thread tries.
    pub(crate) fn sync_to(self: &Arc<Self>, target: Offset) -> Result<()> {
        self.sync_to_then(target, Self::after_sync)
    }

    /// As [`sync_to`](Partition::sync_to), where `after` is what follows each sync.
    pub(crate) fn sync_to_then(
        self: &Arc<Self>,
        target: Offset,
        after: impl Fn(&Arc<Self>, Result<()>) -> Result<()>,
    ) -> Result<()> {
        let log = self.log()?;
        let target = target.min(log.log_end()); // nobody can make more durable than there is
        while log.durable() < target {
            let synced = log.sync_after(Some(target), || self.write_queued(), || self.flusher.committer.request(self));
            after(self, synced)?;
        }
        Ok(())
    }

    /// As [`after_sync`](Partition::after_sync), for a caller that holds what the application's code may wait for.
    pub(crate) fn after_sync_under_lock(self: &Arc<Self>, outcome: Result<()>) -> Result<()> {
        self.wake_in_background(outcome.clone());
        self.unless_deleted(outcome)
    }

    /// What follows a sync, whatever came of it.
    pub(in crate::topic) fn after_sync(self: &Arc<Self>, outcome: Result<()>) -> Result<()> {
        let log = self.log()?;
        match outcome {
            Ok(()) => self.wake_waiters(),
            Err(error) => {
                if log.check_failure().is_ok() {
                    self.request_flush(Flush::Now, RETRY_AFTER);
                }
                self.wake_all();
                return self.unless_deleted(Err(error));
            }
        }
        Ok(())
    }

    /// End (exclusive) of what is known to be durable; 0 where the log could not be opened.
    #[inline]
    pub(crate) fn durable_end(&self) -> Offset {
        self.log.as_ref().map_or(0, Log::durable)
    }

    /// Whether what lies below `end` can be seen and is as durable as the topic promises, or as `wanted`. Records can be
    /// seen that are less durable, if they were appended before the promise was made.
    pub(crate) fn keeps_promise(&self, end: Offset, wanted: Durability) -> Result<bool> {
        let log = self.log()?;
        if end <= log.durable() {
            return Ok(end <= log.high_watermark());
        }
        Ok(match log.config().get_durability().max(wanted) {
            Durability::Fsync => false,
            // There will be no sync any more.
            Durability::Interval => log.check_failure().map(|()| end <= log.high_watermark())?,
            Durability::Os => end <= log.high_watermark(),
        })
    }

    /// Whether all that lies below `end` can be seen and is as durable as the topic, or who sent it, asked for.
    pub(crate) fn keeps_promises(&self, end: Offset) -> Result<bool> {
        let synced_end = self.sync_wanted.load(Ordering::Acquire).min(end);
        Ok(self.keeps_promise(end, Durability::Os)? && synced_end <= self.log()?.durable())
    }

    /// Whether a record is acknowledged after a sync only.
    pub(crate) fn promises_syncs(&self, wanted: Durability) -> Result<bool> {
        Ok(self.log()?.config().get_durability().max(wanted) == Durability::Fsync)
    }

    /// What a record below `offset`, for which `wanted` was asked, survives now.
    pub(crate) fn durability_reached(&self, offset: Offset, wanted: Durability) -> Result<Durability> {
        let log = self.log()?;
        if log.durable() >= offset {
            return Ok(Durability::Fsync);
        }
        // Without the sync, what promises one was agreed on after the append.
        Ok(match log.config().get_durability() {
            Durability::Interval => Durability::Interval,
            Durability::Os | Durability::Fsync => wanted.min(Durability::Interval),
        })
    }
}

//! Jobs that leave the queue without running: by a purge, a reset, or the loss or deletion of their records.

use std::ops::Range;

use super::Tracker;
use super::relocation::location_in;
use crate::error::{ErrorKind, Result};
use crate::jobs::state::QueueState;
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::{OutcomeKind, StoredKey};
use crate::jobs::view::{QueueView, aborted_records};
use crate::topic::Partition;
use crate::types::Offset;

impl Tracker {
    /// Durably removes all unfinished jobs, and returns their number.
    pub(crate) fn purge(&self) -> Result<u64> {
        // The outcomes of scheduled jobs need space, which the other jobs may have to free first.
        let count = match self.purge_scheduled() {
            Err(error) if *error.kind() == ErrorKind::StorageFull => self.purge_queued()? + self.purge_scheduled()?,
            count => count?,
        };
        Ok(count + self.purge_queued()?)
    }

    fn purge_queued(&self) -> Result<u64> {
        let mut count = 0;
        for (_, partition) in self.partitions()? {
            let end = partition.log_end()?;
            partition.sync_to(end)?;
            self.before_skip(&partition, end)?;
            count += self.context.shares.skip_records(self.name(), &partition, end)?;
        }
        self.on_events();
        self.context.shares.reclaim_disk_space();
        Ok(count)
    }

    fn purge_scheduled(&self) -> Result<u64> {
        self.complete_replacements()?;
        let count = self.end_jobs(&self.scheduled_ids(None, usize::MAX)?, QueueState::purge)?;
        self.lock().release_ended_scheduled_keys();
        Ok(count)
    }

    /// Durably forgets the unfinished jobs of `partition` below `end`, which would count as done once they are deleted or skipped.
    pub(in crate::jobs) fn before_skip(&self, partition: &Partition, end: Offset) -> Result<()> {
        let ranges = match self.share_of(partition) {
            Ok(Some(share)) => share.unfinished_ranges(end),
            _ => Vec::from_iter(Some(partition.log_start()?..end).filter(|range| !range.is_empty())),
        };
        self.forget_aborted_jobs(partition).and_then(|()| self.forget(partition, &ranges))
    }

    /// Durably forgets the aborted jobs that workers have skipped, while their records still show which they are.
    fn forget_aborted_jobs(&self, partition: &Partition) -> Result<()> {
        let (true, Ok(Some(share))) = (self.limits().skips_aborted_jobs, self.share_of(partition)) else {
            return Ok(());
        };
        let (key, end) = ((partition.topic_id(), partition.name().partition()), share.end_offset());
        let start = self.lock().backlog().checked_for_aborts.get(&key).copied().unwrap_or(0);
        self.forget(partition, &aborted_records(partition, start..end)?)?;
        self.lock().backlog().checked_for_aborts.insert(key, end);
        Ok(())
    }

    fn forget(&self, partition: &Partition, ranges: &[Range<Offset>]) -> Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }
        // Only its successor shows that a job was replaced.
        let prepared = self.ensure_index_if(false).and_then(|()| self.complete_replacements());
        let mut locked = self.lock();
        let mut redriven = locked.forget_records(location_in(partition.name(), 0), ranges);
        redriven.retain(|id| locked.latest_outcome(*id) == Some(OutcomeKind::Dead));
        let delete = |ids: &[_]| locked.commit(ids.iter().map(|id| (StoredKey::Outcome(*id), None)));
        let deleted = redriven.chunks(CHANGES_PER_BATCH).try_for_each(delete);
        drop(locked);
        match prepared.and(deleted).and_then(|()| self.store_record()) {
            Err(error) if *error.kind() == ErrorKind::StorageFull || self.context.store.check_loaded().is_err() => {
                self.context.record_deletion(self.name())
            }
            result => result,
        }
    }

    /// Handles the loss of unfinished jobs that cannot be identified. After an error, the timer stores it.
    pub(in crate::jobs) fn on_jobs_lost(&self) -> Result<()> {
        let mut locked = self.lock();
        let now = locked.wall_time();
        locked.forget_before(now.saturating_add(1));
        locked.request_rebuild();
        drop(locked);
        self.context
            .store
            .check_loaded()
            .map_or_else(|_| self.context.record_deletion(self.name()), |()| self.store_record())
    }

    pub(super) fn store_record(&self) -> Result<()> {
        self.context.store.create()?;
        self.lock().commit([])?;
        self.context.store.pending_write()?.wait()
    }
}

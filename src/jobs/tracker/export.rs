//! Reading the unfinished jobs of a queue, for a migration to a cluster.

use super::Tracker;
use crate::config::IsolationLevel;
use crate::error::{Error, Result};
use crate::jobs::id::JobId;
use crate::record::Record;
use crate::share::attempts::DeliveryCount;
use crate::share::{JobLocation, RecordProgress};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, Timestamp};

/// A job in one of a queue's partitions that is not finished.
pub(crate) struct ExportedJob<'a> {
    pub(crate) id: JobId,
    pub(crate) record: Record<'a>,
    /// `None` if it was never delivered. A delivery that is still running does not count.
    pub(crate) deliveries: Option<DeliveryCount>,
    /// The time of the next attempt, if it waits for a retry.
    pub(crate) due_at: Option<Timestamp>,
    /// Why it has died, if it only waits for its dead letter to be stored. That needs an open handle of the queue.
    pub(crate) death: Option<String>,
}

impl Tracker {
    /// Syncs a partition, and visits its unfinished jobs from the location `from` on. Fails if a transaction is open in it.
    pub(crate) fn export(
        &self,
        partition: &Arc<Partition>,
        from: JobLocation,
        mut visit: impl FnMut(ExportedJob<'_>) -> Result<()>,
    ) -> Result<()> {
        let end = partition.log_end()?;
        partition.sync_to(end)?;
        let hidden = || {
            let reason = "an open transaction hides jobs: commit or abort it, and migrate again";
            Err(Error::illegal_state(reason).in_partition(partition.name()))
        };
        if partition.last_stable_offset()? < end {
            return hidden();
        }
        let share = self.share_of(partition)?;
        let next_unfinished = |from: Offset| share.as_ref().map_or(from, |share| share.next_unfinished_offset(from));
        let mut offset = next_unfinished(from.offset.max(partition.log_start()?));
        while offset < end {
            let records = partition
                .fetch(offset, &FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted))?
                .decode(true)?;
            for record in records.iter().filter(|record| record.offset() < end) {
                let (total, due_at, death) = match share
                    .as_ref()
                    .map_or(Ok(RecordProgress::Waiting), |share| share.progress_of(record.offset()))?
                {
                    RecordProgress::Finished => continue,
                    RecordProgress::Archiving { attempts, reason } => {
                        (Some(attempts), None, Some(reason.unwrap_or_default()))
                    }
                    RecordProgress::Waiting => (None, None, None),
                    RecordProgress::Acquired { attempt, .. } => (Some(attempt - 1), None, None),
                    RecordProgress::Retrying { attempts, due_at, .. } => (Some(attempts), Some(due_at), None),
                };
                let id = JobId::of_record(self.topic_id(), from.with_offset(record.offset()), &record);
                let locked = self.lock();
                // The successor in a stalled replacement may be lost.
                let is_replaced = locked.replacement_of(id).is_some_and(|it| !it.is_stalled);
                let has_ended = locked.final_outcome(id).is_some() || is_replaced;
                drop(locked);
                if !has_ended {
                    let deliveries =
                        share.as_ref().zip(total).map(|(share, total)| share.with_exemptions(record.offset(), total));
                    visit(ExportedJob { id, record, deliveries, due_at, death })?;
                }
            }
            if records.next_offset() <= offset {
                return hidden();
            }
            offset = next_unfinished(records.next_offset());
        }
        Ok(())
    }
}

//! The state of a queue as a listing needs it, whether it comes from a running broker or from the files.

use std::ops::{Deref, Range};

use uuid::Uuid;

use super::headers::Job;
use super::id::JobId;
#[cfg(feature = "cron")]
use super::recurring::RecurringJob;
use super::state::QueueState;
use super::status::JobStatus;
use crate::clock::Clock;
use crate::config::IsolationLevel;
use crate::error::{ErrorKind, Result};
use crate::random::random_u64;
use crate::record::Record;
use crate::schedule::{StoredEntry, none_if_unreadable, read_batch, read_record, read_skipping_corruption};
use crate::share::{JobLocation, UnfinishedOffsets};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{ClockReading, Offset, Timestamp};

/// The largest number of scheduled jobs that a running broker counts, because it holds the queue's lock meanwhile.
pub(crate) const SCHEDULED_COUNT_MAX: usize = 100_000;

pub(crate) trait QueueView {
    fn queue(&self) -> &str;

    fn topic_id(&self) -> Uuid;

    fn is_paused(&self) -> bool;

    /// Returns the state machine. A running broker keeps it locked until the result is dropped.
    fn state(&self) -> Box<dyn Deref<Target = QueueState> + '_>;

    /// Returns the partitions of all priority levels, highest first, each with the location of its offset 0. Fails unless all
    /// are loaded.
    fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>>;

    fn unfinished(&self, partition: &Partition) -> Result<UnfinishedOffsets>;

    fn dead_letter_topic(&self) -> Result<String>;

    /// Returns the partitions of the dead-letter topic, each with the letters that were neither redriven nor discarded. Those can
    /// be of other queues.
    fn dead_letters(&self) -> Result<Vec<(Arc<Partition>, UnfinishedOffsets)>>;

    fn status(&self, id: JobId) -> Result<JobStatus>;

    /// Returns where an unfinished job is in the queue's topics.
    fn locate(&self, id: JobId) -> Result<Option<JobLocation>>;

    /// Returns when a job has ended, if that is stored.
    fn ended_at(&self, id: JobId) -> Option<Timestamp> {
        self.state().ended_at(id)
    }

    /// Returns the number of scheduled jobs, unless that is unknown without indexing the queue.
    fn scheduled_count(&self) -> Result<Option<u64>>;

    /// Returns up to `max` scheduled jobs that follow `after`, earliest first.
    fn scheduled_ids(&self, after: Option<JobId>, max: usize) -> Result<Vec<JobId>>;

    /// Visits the records of those scheduled jobs that are still in the schedule, in any order.
    fn read_scheduled(&self, ids: &[JobId], visit: &mut dyn FnMut(StoredEntry<'_>)) -> Result<()>;

    /// Returns the stored settings, or `None` if the queue has none.
    fn settings(&self) -> Result<Option<crate::config::ShareConsumerConfig>>;

    /// Returns the number of finished jobs that hold a unique key.
    #[cfg(feature = "kafka")]
    fn key_window_count(&self) -> u64 {
        self.state().key_window_count()
    }

    /// Returns the jobs whose success is in the job store, which include all that have a result.
    #[cfg(feature = "kafka")]
    fn jobs_with_stored_success(&self) -> Vec<JobId> {
        self.state().jobs_with_stored_success()
    }

    #[cfg(feature = "cron")]
    fn recurring_jobs(&self) -> Vec<RecurringJob>;
}

/// Returns the job at `location` of the queue with the topic id `queue`, or `None` if its record is deleted, corrupt or not visible yet.
pub(super) fn read_job(queue: Uuid, partition: &Partition, location: JobLocation) -> Result<Option<Job>> {
    none_if_unreadable(read_record(partition, location.offset, |record| Job::of_record(queue, location, record)))
}

/// Returns whether the log continues after `offset`, but has no record there.
pub(super) fn is_gap(partition: &Partition, offset: Offset) -> bool {
    let read = read_batch(partition, offset);
    read.is_ok_and(|records| offset < records.iter().next().map_or(records.next_offset(), |record| record.offset()))
}

/// Reads the clocks. `boot` is the result of [`boot_of`].
pub(super) fn read_clocks(clock: &dyn Clock, boot: i64) -> ClockReading {
    ClockReading { boot, ..ClockReading::new(clock.now(), clock.uptime()) }
}

/// Returns a number that is equal for processes whose uptimes can be compared.
pub(super) fn boot_of(clock: &dyn Clock) -> i64 {
    clock.boot_id().map_or_else(|| random_u64().cast_signed(), |id| crc32fast::hash(id.as_bytes()).into())
}

/// Visits the records of `partition` that are not corrupt, except those that `next_wanted` jumps over. Returns their number.
pub(crate) fn scan_records(
    partition: &Partition,
    next_wanted: &dyn Fn(Offset) -> Offset,
    visit: &mut dyn FnMut(&Record<'_>),
) -> Result<u32> {
    let (mut offset, end, mut count) = (next_wanted(partition.log_start()?), partition.high_watermark()?, 0_u32);
    while offset < end {
        let records = read_skipping_corruption(partition, offset)?;
        for record in records.iter().filter(|record| next_wanted(record.offset()) == record.offset()) {
            visit(&record);
        }
        count = count.saturating_add(records.len() as u32);
        offset = next_wanted(records.next_offset().max(offset + 1));
    }
    Ok(count)
}

/// Returns those `offsets` whose records are stored, but belong to aborted transactions or cannot be read.
pub(super) fn aborted_records(partition: &Partition, offsets: Range<Offset>) -> Result<Vec<Range<Offset>>> {
    let options = FetchOptions::new().max_bytes(if offsets.start + 1 == offsets.end { 1 } else { 1 << 20 });
    let read = |from: Offset| -> Result<(Offset, Vec<Offset>)> {
        let fetched = partition.fetch(from, &options.clone().isolation_level(IsolationLevel::ReadCommitted))?;
        if fetched.aborted_transactions().next().is_none() {
            return Ok((fetched.next_offset(), Vec::new()));
        }
        let (committed, all) = (fetched.decode(false)?, partition.fetch(from, &options)?.decode(false)?);
        let (end, committed) =
            (committed.next_offset().min(all.next_offset()), Vec::from_iter(committed.iter().map(|it| it.offset())));
        let stored = all.iter().map(|record| record.offset());
        Ok((end, stored.filter(|at| *at < end && committed.binary_search(at).is_err()).collect()))
    };
    let (mut next, mut aborted) = (offsets.start, Vec::new());
    while next < offsets.end.min(partition.last_stable_offset()?) {
        let (end, found) = read(next).or_else(|error| match error.kind() {
            ErrorKind::CorruptRecord { .. } => Ok((next + 1, vec![next])),
            ErrorKind::OffsetOutOfRange { log_start, .. } => Ok((*log_start, Vec::new())),
            _ => Err(error),
        })?;
        aborted.extend(found.into_iter().filter(|offset| *offset < offsets.end).map(|offset| offset..offset + 1));
        next = end.max(next + 1);
    }
    Ok(aborted)
}

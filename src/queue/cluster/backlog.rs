//! Counting and reading the unfinished jobs of a queue, without joining its group.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::job::{PortableJob, is_probe};
use super::loss::Loss;
use super::outage::OutageLog;
use super::progress::{Mark, Progress};
use super::reader::QueueReader;
use super::state::{QueueState, Report, UpgradePhase};
use super::topics::{ClusterQueue, PartitionId, partitions_of};
use super::transport::{Boundary, cluster_error};
use super::upgrade::offsets_of_share_group;
use crate::clock::{Clock, SystemClock};
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::sync::Mutex;
use crate::types::{Offset, TopicPartition};

/// How many bytes a count reads from each partition of the queue's own topic. Each further offset counts as a job.
const COUNTED_BYTES_MAX: usize = 1 << 20;

/// The least size that a record counts with.
const RECORD_BYTES_MIN: usize = 1 << 10;

pub(crate) struct Backlog {
    queue: ClusterQueue,
    /// `None` for the stored level.
    isolation: Option<IsolationLevel>,
    /// The reader of the last call, if that has succeeded.
    reader: Mutex<Option<QueueReader>>,
}

pub(super) struct PartitionBacklog {
    pub(super) id: PartitionId,
    pub(super) name: TopicPartition,
    pub(super) progress: Progress,
    /// The offsets that can be read.
    pub(super) extent: Range<Offset>,
    /// The number of further offsets that an open transaction hides.
    pub(super) hidden: u64,
}

impl PartitionBacklog {
    /// Returns the mark of a record, or `None` if it is finished or deleted.
    pub(super) fn mark_of(&self, offset: Offset) -> Option<Mark> {
        let is_unfinished = self.extent.start <= offset && self.progress.next_unfinished(offset) == offset;
        is_unfinished.then(|| self.progress.marks().get(&offset).copied().unwrap_or_default())
    }

    /// Returns the unfinished records from offset `from` on that were deleted, and that no worker has recorded as a loss.
    fn unrecorded_loss(&self, state: &QueueState, from: Offset) -> Option<Loss> {
        // After a reset of the group, only the state topic knows which of the deleted records were finished.
        let from = from.max(state.progress(self.id).next_unfinished(0));
        Loss::unrecorded(state, self.id, self.progress.unfinished_in(from..self.extent.start, &|_| false))
    }
}

impl Backlog {
    pub(crate) fn new(queue: ClusterQueue, isolation: Option<IsolationLevel>) -> Self {
        Backlog { queue, isolation, reader: Mutex::default() }
    }

    pub(super) fn queue(&self) -> &ClusterQueue {
        &self.queue
    }

    /// Counts the unfinished jobs, except those that are scheduled for later. It may stop once it has found `enough`.
    pub(in crate::queue) fn count(&self, enough: u64) -> Result<u64> {
        self.with_partitions(|reader, partitions| self.count_in(reader, &partitions, enough))
    }

    fn count_in(&self, reader: &mut QueueReader, partitions: &[PartitionBacklog], enough: u64) -> Result<u64> {
        let mut count = 0;
        let now = SystemClock.now();
        for PartitionBacklog { name, progress, extent, hidden, .. } in partitions {
            count += hidden;
            let is_retry = self.queue.topics.is_retry(name);
            let mut from = progress.next_unfinished(extent.start);
            if !is_retry {
                count += progress.marks().range(from..).count() as u64;
                from = from.max(progress.untouched_from());
            }
            if enough <= count {
                break;
            }
            // Only reading tells jobs from transaction markers, and retries from scheduled jobs.
            let mut bytes = 0;
            reader.scan(name, from..extent.end, |offset, record| {
                let is_job = progress.next_unfinished(offset) == offset && !record.as_ref().is_ok_and(is_probe);
                let job = record.map(|record| PortableJob::decode(&self.queue.topics, record));
                count += u64::from(is_job && !job.as_ref().is_ok_and(|job| job.is_scheduled_after(now)));
                bytes += job.map_or(COUNTED_BYTES_MAX, |job| job.size().max(RECORD_BYTES_MIN));
                if !is_retry && COUNTED_BYTES_MAX <= bytes {
                    count += extent.end.abs_diff(offset + 1);
                    return Ok(extent.end);
                }
                Ok(if enough <= count { extent.end } else { progress.next_unfinished(offset + 1) })
            })?;
        }
        for partition in partitions.iter().filter(|partition| count < enough && partition.hidden == 0) {
            reader.check_not_truncated(&partition.name, &partition.extent, &partition.progress)?;
        }
        Ok(count)
    }

    /// Visits the unfinished jobs of each partition in order, from the offset that `resume_at` returns for it.
    /// Logs a warning if some were deleted, unless the workers have done so.
    pub(crate) fn for_each(
        &self,
        resume_at: impl Fn(PartitionId) -> Offset,
        mut visit: impl FnMut(PartitionId, Offset, PortableJob) -> Result<()>,
    ) -> Result<()> {
        self.with_partitions(|reader, partitions| {
            partitions.into_iter().try_for_each(|partition| {
                if let Some(loss) = partition.unrecorded_loss(reader.state(), resume_at(partition.id)) {
                    tracing::warn!(queue = &*self.queue.topics.jobs, "{}", loss.describe(&self.queue, &partition.name));
                }
                let PartitionBacklog { id, name, progress, extent, hidden } = partition;
                if 0 < hidden {
                    return Err(cluster_error(format!("an open transaction hides jobs in {name}"), true));
                }
                reader.check_not_truncated(&name, &extent, &progress)?;
                reader.scan_whole(
                    &name,
                    progress.next_unfinished(extent.start.max(resume_at(id)))..extent.end,
                    |offset, record| {
                        let record = record?;
                        if progress.next_unfinished(offset) == offset && !is_probe(&record) {
                            visit(id, offset, PortableJob::decode(&self.queue.topics, record))?;
                        }
                        Ok(progress.next_unfinished(offset + 1))
                    },
                )
            })
        })
    }

    pub(super) fn with_partitions<T>(
        &self,
        read: impl FnOnce(&mut QueueReader, Vec<PartitionBacklog>) -> Result<T>,
    ) -> Result<T> {
        self.queue.transport.check_open()?;
        let mut cached = self.reader.lock();
        let mut reader = match cached.take() {
            Some(reader) if !reader.is_outdated()? => reader,
            _ => QueueReader::for_scans(&self.queue, self.isolation)?,
        };
        let partitions = read_partitions(&mut reader)?;
        read(&mut reader, partitions).inspect(|_| *cached = Some(reader))
    }
}

/// Reads what is finished before it reads the ends of the logs. A job that moves meanwhile can count twice, but is never missed.
fn read_partitions(reader: &mut QueueReader) -> Result<Vec<PartitionBacklog>> {
    let ClusterQueue { topics, transport } = reader.queue().clone();
    let list_partitions = || -> Result<Vec<TopicPartition>> {
        let [jobs, retry] = [&topics.jobs, &topics.retry]
            .map(|name| transport.describe(name).map(|it| partitions_of(name, it.partitions)));
        Ok([jobs?, retry?].concat())
    };
    let names = list_partitions()?;
    reader.catch_up()?; // before the commits, because a report is deleted once a commit covers it
    check_upgrade(reader)?;
    let commits = reader.fetcher().committed(&names)?;
    if list_partitions()? != names {
        return read_partitions(reader); // a job may have moved to a new partition
    }
    let extents = reader.extents(&names)?;
    let limits = match reader.isolation() {
        IsolationLevel::ReadCommitted => transport.list_offsets(&names, Boundary::LastStable)?,
        _ => vec![Offset::MAX; names.len()],
    };
    let backlog = |((name, commit), (Range { start, end }, limit)): (_, (Range<Offset>, Offset))| {
        let mut progress = reader.progress(&name, commit)?;
        let id = reader.id_of(&name);
        let reports = reader.state().reports_of(id, 0..Offset::MAX);
        for (offset, _) in reports.filter(|(_, report)| *report == Report::Finished) {
            progress.finish(offset);
        }
        Ok(PartitionBacklog { id, name, progress, extent: start..end.min(limit), hidden: end.abs_diff(end.min(limit)) })
    };
    names.into_iter().zip(commits).zip(extents.into_iter().zip(limits)).map(backlog).collect()
}

/// Fails if the queue has a share group whose upgrade is not complete.
fn check_upgrade(reader: &mut QueueReader) -> Result<()> {
    let tag = reader.jobs_tag();
    if reader.state().upgrade_phase(tag) == UpgradePhase::Complete
        || reader.state().start_offsets(tag).is_none() && offsets_of_share_group(reader)?.is_empty()
    {
        return Ok(());
    }
    let queue = &reader.queue().topics.jobs;
    Err(cluster_error(
        format!("the backlog of queue {queue} is unknown until a worker has taken it over from its share group"),
        true,
    ))
}

impl fmt::Debug for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backlog").field("queue", &self.queue.topics.jobs).finish_non_exhaustive()
    }
}

/// Tells the workers of one call when the queue is empty. Only one of them asks the cluster, so that the others stay free.
pub(in crate::queue) struct EmptyCheck<'a> {
    backlog: &'a Backlog,
    /// The time of the next request, or `None` once the queue was empty.
    next_request: Mutex<Option<Instant>>,
    outage: Mutex<OutageLog>,
    /// The time until which an unreported loss keeps the workers running.
    loss_deadline: Instant,
}

impl<'a> EmptyCheck<'a> {
    pub(in crate::queue) const INTERVAL: Duration = Duration::from_millis(100);

    /// How long the workers get to join their group and report a loss. The wait must end, because a delayed job whose record was
    /// deleted looks lost for as long as a member has it in memory.
    const LOSS_WAIT: Duration = Duration::from_secs(30);

    pub(in crate::queue) fn new(backlog: &'a Backlog) -> Self {
        let outage = Mutex::new(OutageLog::new(&backlog.queue.topics.jobs, "the check for an empty queue"));
        let now = SystemClock.instant();
        EmptyCheck { backlog, next_request: Mutex::new(Some(now)), outage, loss_deadline: now + Self::LOSS_WAIT }
    }

    /// Returns whether the workers have neither a job to run nor a loss to report.
    fn ask_cluster(&self) -> Result<bool> {
        self.backlog.with_partitions(|reader, partitions| {
            let state = reader.state();
            let has_loss = partitions.iter().any(|partition| partition.unrecorded_loss(state, 0).is_some());
            if has_loss && SystemClock.instant() < self.loss_deadline {
                return Ok(false);
            }
            Ok(self.backlog.count_in(reader, &partitions, 1)? == 0)
        })
    }

    pub(in crate::queue) fn is_empty(&self) -> Result<bool> {
        let Some(mut next_request) = self.next_request.try_lock() else { return Ok(false) };
        if next_request.is_none_or(|time| SystemClock.instant() < time) {
            return Ok(next_request.is_none());
        }
        let began_at = SystemClock.instant();
        let is_empty = self.ask_cluster();
        let now = SystemClock.instant();
        *next_request = (!matches!(is_empty, Ok(true))).then_some(now + Self::INTERVAL);
        drop(next_request);
        match is_empty {
            // An outage must not end the workers.
            Err(error) if error.is_retriable() => {
                self.outage.lock().on_error(&error, began_at, now);
                Ok(false)
            }
            is_empty => is_empty.inspect(|_| self.outage.lock().on_response(now)),
        }
    }
}

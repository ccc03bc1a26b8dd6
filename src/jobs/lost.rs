//! The record of losses after which a job without an outcome may not have succeeded.
//!
//! Recovery lists its losses in `thalweg.losses`. Records that an operator gives up, while no broker can tell the job store, and corrupt
//! entries of the schedule are listed in [`DROPPED_JOBS_FILE`]. It has the same format, with an offset above the dropped records
//! as the description, and is never cleared.

use std::ops::Range;
use std::path::Path;

use super::headers::Job;
use super::id::{JobId, QueueTag};
use super::state::QueueState;
use super::view::aborted_records;
use crate::cap::Cap;
use crate::collections::SortedMap;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{Log, PossibleLoss, append_loss_line};
use crate::share::{JobLocation, Priority, RecordProgress};
use crate::sync::{Arc, LeafMutex, Mutex, Ranked};
use crate::sys::Disk;
use crate::topic::{
    Availability, DROPPED_JOBS_FILE, DirectoryLayout, JOBS_TOPIC, Partition, RecoveryReport, RestoreHistory,
    SCHEDULE_TOPIC, Topics, parse_partition_dir,
};
use crate::types::{Offset, Timestamp, TopicPartition};

/// The number of offsets after each loss whose push times are stored. It limits their size to about 32 KiB per partition.
const REUSED_OFFSETS_MAX: Cap<Offset> = Cap::new(16_384, 16);

/// Returns whether a restore or a power cut may have lost jobs of `queue`, of any priority.
pub(super) fn may_have_lost_jobs(restores: &RestoreHistory, queue: &str) -> bool {
    restores.may_list_any(Priority::ALL.into_iter().map(|priority| priority.topic_of(queue)))
}

/// Returns the offsets in a partition of `queue` at which a job needs its record or its push time to count as done.
pub(super) fn reused_offsets(restores: &RestoreHistory, queue: &str, partition: JobLocation) -> Vec<Range<Offset>> {
    let ends = restores.ends_before_losses(queue, &partition.priority.topic_of(queue), partition.partition);
    ends.into_iter().map(|end| end..end.saturating_add(REUSED_OFFSETS_MAX.get())).collect()
}

/// Durably records in the data directory `dir` that `partition` loses records below the offset `end`.
pub(crate) fn record_dropped_jobs(
    disk: &dyn Disk,
    dir: &Path,
    partition: &TopicPartition,
    end: Offset,
    now: Timestamp,
) -> Result<()> {
    append(disk, dir, &format!("{now}\t{partition}\t{end}\n"))
}

/// Records the logs of jobs that recovery has just emptied of an interrupted write, or they would pass for [reset
/// ones](LostJobs::is_unrecorded_reset). The time 0 covers no job. After an error, finished jobs become unknown early.
pub(super) fn record_interrupted_first_writes(
    topics: &Topics,
    recovery: &RecoveryReport,
    is_queue: impl Fn(&str) -> bool,
) {
    for name in recovery.partitions.iter().filter(|found| found.cut.is_some()).map(|found| &found.partition) {
        // A higher epoch shows an earlier truncation.
        let was_first = |log: &Log| log.log_start() == log.log_end() && log.leader_epoch_at(log.log_end()) == Some(1);
        let holds_jobs = name.topic() == JOBS_TOPIC || is_queue(Priority::split_topic(name.topic()).0);
        if holds_jobs
            && topics.partition(name).is_ok_and(|partition| partition.log().is_ok_and(was_first))
            && let Err(error) = record_dropped_jobs(&*topics.layout().disk, &topics.layout().dir, name, 0, 0)
        {
            tracing::warn!("{error}; the status of jobs that have finished in {name} may become unknown early");
        }
    }
}

/// Like [`record_dropped_jobs`], and uses the reserve on a full disk. `what` starts with an offset above the dropped records.
pub(super) fn record_loss(layout: &DirectoryLayout, partition: &TopicPartition, what: &str) -> Result<()> {
    let record = || append(&*layout.disk, &layout.dir, &format!("{}\t{partition}\t{what}\n", layout.clock.now()));
    layout.disk_space_reserve.retry_releasing_up_to_half(record, |error| *error.kind() == ErrorKind::StorageFull)
}

/// Records that the jobs of `log` below `end` are deleted, including those that a wrong clock has given a time in the future.
pub(super) fn record_deleted_jobs(layout: &DirectoryLayout, tag: QueueTag, log: &Partition, end: Offset) -> Result<()> {
    let newest = log.log()?.timestamp_upper_bound()?;
    let newest = if layout.clock.now() < newest { format!(" {newest} {tag}") } else { String::new() };
    record_loss(layout, log.name(), &format!("{end}{newest}"))
}

/// Durably copies the possible losses that an operator is about to clear, because no queue may have stored them yet.
pub(crate) fn keep_losses_for_jobs(disk: &dyn Disk, dir: &Path, now: Timestamp) -> Result<()> {
    let line = |loss: PossibleLoss| format!("{}\t{}\t0\n", loss.found_at.unwrap_or(now), loss.file.display());
    let lines: String = PossibleLoss::read_all(disk, dir).into_iter().map(line).collect();
    if lines.is_empty() { Ok(()) } else { append(disk, dir, &lines) }
}

fn append(disk: &dyn Disk, dir: &Path, lines: &str) -> Result<()> {
    append_loss_line(disk, dir, DROPPED_JOBS_FILE, lines)
        .map_err(|error| Error::io("write", &dir.join(DROPPED_JOBS_FILE), error))
}

/// A [recorded deletion](record_deleted_jobs) of jobs from the future.
#[derive(Debug)]
struct Deletion {
    queue: QueueTag,
    records: Range<JobLocation>,
    newest: Timestamp,
}

impl Deletion {
    fn parse(loss: &PossibleLoss) -> Option<Self> {
        let ((topic, partition), mut fields) = (partition_of(loss)?, loss.what.split(' '));
        let first = JobLocation { priority: Priority::split_topic(topic).1, partition, offset: 0 };
        let records = first..first.with_offset(fields.next()?.parse().ok()?);
        Some(Deletion {
            records,
            newest: fields.next()?.parse().ok()?,
            queue: QueueTag::parse(fields.next()?.as_bytes())?,
        })
    }

    fn may_include(&self, id: JobId) -> bool {
        id.queue() == self.queue
            && id.timestamp() <= self.newest
            && id.first_location().is_none_or(|at| self.records.contains(&at))
    }
}

/// The losses that were on record when a directory was opened, and those that the schedule has found since.
#[derive(Debug)]
pub(super) struct LostJobs {
    losses: Vec<PossibleLoss>,
    deletions: Vec<Deletion>,
    /// For each slot of the schedule, an offset above its lost records.
    slot_ends: LeafMutex<SortedMap<i32, Offset>>,
    read_at: Timestamp,
}

impl LostJobs {
    /// Reads the record. `store` is the log of the job store, if it is loaded.
    pub(super) fn read(layout: &DirectoryLayout, store: Option<&Arc<Partition>>) -> Result<Self> {
        let mut losses = PossibleLoss::read_all(&*layout.disk, &layout.dir);
        losses.extend(PossibleLoss::read_file(&*layout.disk, &layout.dir.join(DROPPED_JOBS_FILE)));
        let deletions = losses.iter().filter_map(Deletion::parse).collect();
        let mut slot_ends = SortedMap::new();
        for loss in &losses {
            if let (Some((SCHEDULE_TOPIC, slot)), Ok(end)) = (partition_of(loss), loss.what.parse::<Offset>()) {
                let known = slot_ends.entry(slot).or_insert(end);
                *known = end.max(*known);
            }
        }
        let mut lost =
            LostJobs { losses, deletions, slot_ends: Ranked::new(Mutex::new(slot_ends)), read_at: layout.clock.now() };
        if let Some(store) = store
            && lost.is_unrecorded_reset(store)?
        {
            lost.losses.push(PossibleLoss {
                found_at: None,
                file: store.name().to_string().into(),
                what: String::new(),
            });
        }
        Ok(lost)
    }

    /// Durably records that any job in a `slot` of the schedule may be lost. An entry can be the copy of any earlier one.
    /// Fails only if a retry can succeed.
    pub(super) fn add_scheduled(&self, layout: &DirectoryLayout, slot: &Partition) -> Result<()> {
        let (name, end) = (slot.name(), slot.log_end()?);
        if end <= self.slot_ends.lock().get(&name.partition()).copied().unwrap_or(0) {
            return Ok(());
        }
        match record_loss(layout, name, &end.to_string()) {
            Err(error) if error.is_retriable() || *error.kind() == ErrorKind::StorageFull => return Err(error),
            Err(error) => tracing::error!("{error}; after a restart, a lost scheduled job may be reported as done"),
            Ok(()) => {}
        }
        self.slot_ends.lock().insert(name.partition(), end);
        Ok(())
    }

    /// Returns the time before which a job of `queue`, or its outcome, may have been lost. It is 0 if none was.
    pub(super) fn lost_before(&self, queue: &str) -> Timestamp {
        let holds_jobs = |topic| [JOBS_TOPIC, SCHEDULE_TOPIC, queue].contains(&Priority::split_topic(topic).0);
        // A loss outside the partitions, as in the journal, can affect any of them.
        let losses = self.losses.iter().filter(|loss| partition_of(loss).is_none_or(|(topic, _)| holds_jobs(topic)));
        let times = losses.map(|loss| loss.found_at.unwrap_or(Timestamp::MAX).saturating_add(1));
        times.max().unwrap_or(0).min(self.read_at)
    }

    /// Returns whether an empty log has replaced `partition` without a record of that, as the repair of earlier releases did.
    pub(super) fn is_unrecorded_reset(&self, partition: &Partition) -> Result<bool> {
        let Availability::Loaded(log) = partition.availability() else { return Ok(false) };
        let name = (partition.name().topic(), partition.name().partition());
        // A queue also becomes empty when its jobs finish.
        let is_empty = log.log_end() == if name.0 == JOBS_TOPIC { log.log_start() } else { 0 };
        Ok(is_empty
            && self.losses.iter().all(|loss| loss.found_at.is_none() || partition_of(loss) != Some(name))
            && log.first_truncation()?.is_some())
    }
}

fn partition_of(loss: &PossibleLoss) -> Option<(&str, i32)> {
    parse_partition_dir(loss.file.iter().next()?.to_str()?)
}

/// The losses and restores of a queue. Brokers and readers of the files both ask it whether a job exists.
pub(super) struct QueueHistory<'a> {
    pub(super) queue: &'a str,
    pub(super) state: &'a QueueState,
    pub(super) lost: &'a LostJobs,
    pub(super) restores: &'a RestoreHistory,
}

impl QueueHistory<'_> {
    /// Returns whether a repair, a restore or a power cut may have removed the job `id`, so that another has its position.
    pub(super) fn may_have_lost(&self, id: JobId) -> Result<bool> {
        let QueueHistory { queue, state, lost, restores } = *self;
        match (id.scheduled_id(), id.first_location()) {
            _ if lost.deletions.iter().any(|deletion| deletion.may_include(id)) => Ok(true),
            (Some(id), _) => {
                // The time of a scheduled job says nothing about this, because it is the due time.
                let is_lost = lost.slot_ends.lock().get(&id.wheel_slot()).is_some_and(|end| id.offset() < *end);
                Ok(is_lost || restores.generation_at(id.wheel_slot(), id.offset())? != id.generation())
            }
            (None, Some(JobLocation { priority, partition, offset })) if may_have_lost_jobs(restores, queue) => {
                let pushed_at = if state.wall_time() < id.timestamp() { Timestamp::MIN } else { id.timestamp() }; // by a wrong clock
                restores.has_lost(queue, &priority.topic_of(queue), partition, offset, pushed_at)
            }
            (None, _) => Ok(false),
        }
    }

    /// Returns the `progress` of the record at the position in `id`, or `None` if that record may not be this job. The position must be
    /// below the end of `partition`, and `found` is the job that can be read there.
    ///
    /// A finished record without an outcome counts as done, so an id must never get the progress of another job. A readable record
    /// decides that. Without one, the id is trusted only if no loss can have given its offset to another job.
    pub(super) fn confirm(
        &self,
        id: JobId,
        partition: &Partition,
        found: Option<Job>,
        skips_aborted_jobs: bool,
        progress: &dyn Fn() -> Result<RecordProgress>,
    ) -> Result<Option<RecordProgress>> {
        let offset = id.position().1;
        let progress = match found {
            _ if skips_aborted_jobs && !aborted_records(partition, offset..offset + 1)?.is_empty() => return Ok(None),
            Some(job) => return (job.id == id).then(progress).transpose(),
            None if matches!(self.may_have_lost(id), Ok(true)) => return Ok(None),
            None => progress()?,
        };
        let is_finished = progress == RecordProgress::Finished;
        // The id of a record that is not visible yet has not been returned to any caller.
        let is_hidden = partition.durable_end_offset() <= offset && partition.high_watermark()? <= offset;
        let is_reused = |at| reused_offsets(self.restores, self.queue, at).iter().any(|it| it.contains(&offset));
        let is_unproven = is_finished && self.state.is_from_future(id)
            || (is_finished || is_hidden)
                && id.first_location().is_some_and(is_reused)
                && !self.state.has_push_time(id);
        Ok((!is_unproven).then_some(progress))
    }
}

//! The dead letters of a queue by the ids of their jobs, for the [status](super::status).

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use super::loss::reports_loss;
use super::reader::QueueReader;
use super::topics::{PartitionId, Position, partitions_of};
use super::transport::Boundary;
use crate::clock::{Clock, SystemClock};
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::jobs::{JobId, JobStatus};
use crate::queue::DeadLetter;
use crate::topic::none_if_unknown;
use crate::types::{Offset, Timestamp, TopicPartition};

#[derive(Debug, Default)]
pub(super) struct LetterIndex {
    /// The partitions of the dead-letter topic at the last update. It is empty if the topic is missing.
    partitions: BTreeMap<PartitionId, (TopicPartition, Range<Offset>)>,
    /// The offset up to which each partition is indexed.
    indexed: HashMap<PartitionId, Offset>,
    /// The time and the position of each job's latest letter.
    letters: BTreeMap<JobId, (Timestamp, Position)>,
    /// The time of the last letter whose job is unknown, because one of them is corrupt.
    unreadable_until: Timestamp,
}

impl LetterIndex {
    /// Reads the new letters. Returns whether an open transaction hides any.
    pub(super) fn update(&mut self, reader: &mut QueueReader) -> Result<bool> {
        let (name, queue) = (reader.dead_letter_topic(), reader.queue().clone());
        self.partitions.clear();
        let Some(topic) = none_if_unknown(queue.transport.describe(&name))? else { return Ok(false) };
        let names = partitions_of(&name, topic.partitions);
        let extents = reader.extents(&names)?;
        if reader.isolation() == IsolationLevel::ReadCommitted {
            let limits = queue.transport.list_offsets(&names, Boundary::LastStable)?;
            if limits.iter().zip(&extents).any(|(limit, extent)| *limit < extent.end) {
                return Ok(true);
            }
        }
        for (name, extent) in names.into_iter().zip(extents) {
            let id = PartitionId { tag: topic.tag, number: name.partition() };
            let from = self.indexed.get(&id).copied().filter(|end| *end <= extent.end).unwrap_or(0);
            reader.scan_whole(&name, from.max(extent.start)..extent.end, |offset, record| {
                match record.map(|record| DeadLetter::new(record).filter(|dead| dead.group == *queue.topics.jobs)) {
                    Ok(None) => {}
                    Ok(Some(dead)) => self.add(&dead, (id, offset)),
                    Err(_) => self.unreadable_until = self.unreadable_until.max(SystemClock.now()),
                }
                Ok(offset + 1)
            })?;
            self.indexed.insert(id, extent.end);
            self.partitions.insert(id, (name, extent));
        }
        Ok(false)
    }

    fn add(&mut self, dead: &DeadLetter, position: Position) {
        let time = dead.letter.timestamp;
        match dead.job_id() {
            // The clocks of the workers differ, so times order only the letters of different partitions.
            Some(id) if self.letters.get(&id).is_some_and(|(known, at)| at.0 != position.0 && time < *known) => {}
            Some(id) => _ = self.letters.insert(id, (time, position)),
            None if reports_loss(dead) => {}
            None => self.unreadable_until = self.unreadable_until.max(time),
        }
    }

    pub(super) fn position_of(&self, id: JobId) -> Option<Position> {
        self.letters.get(&id).map(|(_, position)| *position)
    }

    /// Returns the time of a job's latest letter.
    pub(super) fn time_of(&self, id: JobId) -> Option<Timestamp> {
        self.letters.get(&id).map(|(time, _)| *time)
    }

    /// Reads the letters at these positions, and passes the status of their jobs to `answer`. It omits those that were deleted.
    pub(super) fn read(
        &self,
        reader: &mut QueueReader,
        wanted: &BTreeMap<Position, JobId>,
        answer: &mut dyn FnMut(JobId, Result<JobStatus>),
    ) -> Result<()> {
        for (&id, (name, extent)) in &self.partitions {
            let here = wanted.range((id, extent.start)..(id, extent.end.max(extent.start)));
            reader.read_at(name, &here.map(|((_, offset), job)| (*offset, *job)).collect(), |job, record| {
                let dead = |dead: DeadLetter| JobStatus::Dead {
                    attempts: dead.delivery_count.try_into().unwrap_or(i16::MAX),
                    last_failure: dead.message,
                };
                let status = record.map(|record| DeadLetter::new(record).map_or(JobStatus::Unknown, dead));
                answer(*job, status.map_err(|error| error.in_partition(name)));
            })?;
        }
        Ok(())
    }

    /// Returns the time up to which letters may be missing from the index.
    pub(super) fn incomplete_until(&self, reader: &mut QueueReader) -> Result<Timestamp> {
        let (log, tag) = (reader.letter_log(), self.partitions.keys().next().map(|id| id.tag));
        if tag.is_none() || log.is_some_and(|log| Some(log.tag) != tag || log.retry_tag != reader.retry_tag()) {
            return Ok(Timestamp::MAX);
        }
        // A deleted letter is older than those behind it, and than the time at which a worker found it deleted.
        let (mut deleted, mut deleted_until) = (0, 0);
        for (name, extent) in self.partitions.values().filter(|(_, extent)| 0 < extent.start) {
            let first = if extent.is_empty() { None } else { reader.record_at(name, extent.start)? };
            deleted_until =
                deleted_until.max(first.and_then(|first| first.ok()).map_or(Timestamp::MAX, |first| first.timestamp));
            deleted = extent.start.wrapping_add(deleted);
        }
        let found_at = log.filter(|log| log.deleted == deleted).map_or(Timestamp::MAX, |log| log.deleted_since);
        Ok(deleted_until.min(found_at).max(log.map_or(0, |log| log.tag_since)).max(self.unreadable_until))
    }
}

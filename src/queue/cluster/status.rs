//! The status of jobs, from the commits and the dead letters.
//!
//! A cluster records no success. A job is done if it has existed, none of its records is unfinished, and it has no dead letter. That
//! holds for one reading of the commits followed by one of the logs, because a successor is stored before its predecessor is finished.
//! Where records may have been deleted or are unreadable, the answer is `Unknown` instead.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::backlog::PartitionBacklog;
use super::job::{PortableJob, job_id_of};
use super::progress::Mark;
use super::reader::{QueueReader, Scanned};
use super::state::Handling;
use super::topics::{PartitionId, Position, QueueTopics, partitions_of};
use crate::clock::{Clock, SystemClock};
use crate::error::Result;
use crate::jobs::{JobId, JobStatus};
use crate::queue::DeadLetter;
use crate::share::attempts::DeliveryCount;
use crate::topic::none_if_unknown;
use crate::types::{Offset, Timestamp, TopicPartition};

/// How many offsets of each partition the search for a finished job reads first. It goes back eight times as far in each further pass.
const FIRST_SEARCH_SPAN: Offset = 1024;

type Answers = BTreeMap<JobId, Result<JobStatus>>;

/// What earlier lookups have read, so that a later one reads only the new records.
#[derive(Debug, Default)]
pub(super) struct StatusIndex {
    /// The offset up to which each partition is indexed.
    indexed: HashMap<PartitionId, Offset>,
    /// The records that were unfinished when they were read, and that are not at the position in their job's id.
    copies: BTreeMap<(JobId, Position), JobFacts>,
    /// The number of copies after the finished ones were last removed.
    pruned_len: usize,
    /// The time and the position of each job's latest dead letter.
    letters: BTreeMap<JobId, (Timestamp, Position)>,
    /// The end of a job from before this time may be in a record that cannot be read.
    unreadable_until: Option<Timestamp>,
    /// The jobs of the last lookup that are known to have existed, and the tag of the queue's topic at that time.
    existing: BTreeSet<JobId>,
    jobs_tag: u64,
}

#[derive(Clone, Copy, Debug)]
struct JobFacts {
    deliveries: Option<DeliveryCount>,
    runnable_at: Timestamp,
    is_delayed: bool,
}

impl JobFacts {
    fn status(self, mark: Mark, now: Timestamp) -> JobStatus {
        let (count, at) = (mark.crashes.added_to(self.deliveries), self.runnable_at);
        let total = count.unwrap_or_default().total;
        match count {
            _ if !mark.is_waiting() => JobStatus::Running {
                attempt: total.saturating_add(1),
                started_at: at,
                progress: None,
                is_cancel_requested: false,
            },
            Some(_) if 0 < total || now < at => {
                JobStatus::Retrying { attempts: total, next_attempt_at: at, last_failure: None }
            }
            None if self.is_delayed && now < at => JobStatus::Scheduled { due_at: at },
            _ => JobStatus::Waiting,
        }
    }
}

/// Returns the position in a job's id, if the job was pushed to this queue without a delay.
fn origin_of(topics: &QueueTopics, id: JobId) -> Option<(i32, Offset)> {
    let first = id.first_location()?;
    let partition = TopicPartition::new(&*topics.jobs, first.partition);
    (job_id_of(&partition, first.offset, id.parts().0) == id).then_some((first.partition, first.offset))
}

/// Reads the records at the keys of `wanted`, in one pass.
fn read_at<T>(
    reader: &mut QueueReader,
    partition: &TopicPartition,
    wanted: &BTreeMap<Offset, T>,
    mut visit: impl FnMut(&T, Scanned),
) -> Result<()> {
    let (Some(&first), Some(&last)) = (wanted.keys().next(), wanted.keys().next_back()) else { return Ok(()) };
    reader.scan(partition, first..last + 1, |record| {
        let offset = offset_of(&record);
        wanted.get(&offset).into_iter().zip([record]).for_each(|(item, record)| visit(item, record));
        Ok(wanted.range(offset + 1..).next().map_or(last + 1, |(next, _)| *next))
    })
}

fn offset_of(record: &Scanned) -> Offset {
    record.as_ref().map_or_else(|(offset, _)| *offset, |record| record.offset)
}

impl StatusIndex {
    /// Returns the status of each job. `partitions` must have been read after the question was asked.
    pub(super) fn look_up(
        &mut self,
        reader: &mut QueueReader,
        partitions: &[PartitionBacklog],
        ids: &[JobId],
    ) -> Result<Answers> {
        let (mut open, mut answers) = (BTreeSet::from_iter(ids.iter().copied()), Answers::new());
        let is_same_topic = std::mem::replace(&mut self.jobs_tag, reader.jobs_tag()) == reader.jobs_tag();
        self.existing.retain(|id| is_same_topic && open.contains(id));
        self.answer_from_origins(reader, partitions, &open, &mut answers)?;
        open.retain(|id| !answers.contains_key(id));
        if open.is_empty() {
            return Ok(answers);
        }

        let topics = reader.queue().topics.clone();
        let (letter_partitions, has_deleted_letters) = self.index_letters(reader)?;
        // Only a redrive or a migration puts a job into the queue's topic under an id that it already has.
        let may_have_arrived = |id: &JobId| self.letters.contains_key(id) || !topics.has_issued(*id);
        let reads_jobs_topic = open.iter().any(may_have_arrived);
        let searched = Vec::from_iter(partitions.iter().filter(|it| reads_jobs_topic || topics.is_retry(&it.name)));
        searched.iter().try_for_each(|partition| self.index_copies(reader, partition))?;
        self.answer_from_copies(partitions, &open, &mut answers);
        if searched.iter().any(|partition| 0 < partition.hidden) {
            // An open transaction may hide an unfinished record.
            open.iter().for_each(|id| _ = answers.entry(*id).or_insert(Ok(JobStatus::Waiting)));
        }
        open.retain(|id| !answers.contains_key(id));
        self.answer_from_letters(reader, &letter_partitions, &open, &mut answers)?;
        open.retain(|id| !answers.contains_key(id));
        if open.is_empty() {
            return Ok(answers);
        }

        let unseen = open.iter().filter(|id| !self.existing.contains(id) && origin_of(&topics, **id).is_none());
        self.search_finished(reader, &searched, unseen.copied().collect())?;
        let forgotten_until = self.forgotten_until(reader, partitions, has_deleted_letters)?;
        for id in open {
            let is_done =
                self.existing.contains(&id) && !letter_partitions.is_empty() && forgotten_until < Some(id.parts().0);
            answers.insert(id, Ok(if is_done { JobStatus::Done { result: None } } else { JobStatus::Unknown }));
        }
        Ok(answers)
    }

    /// Answers for the jobs whose first records are unfinished, or never existed.
    fn answer_from_origins(
        &mut self,
        reader: &mut QueueReader,
        partitions: &[PartitionBacklog],
        ids: &BTreeSet<JobId>,
        answers: &mut Answers,
    ) -> Result<()> {
        let (topics, now) = (reader.queue().topics.clone(), SystemClock.now());
        let mut by_partition = BTreeMap::<i32, Vec<(Offset, JobId)>>::new();
        for ((number, offset), id) in ids.iter().filter_map(|id| Some((origin_of(&topics, *id)?, *id))) {
            by_partition.entry(number).or_default().push((offset, id));
        }
        for partition in partitions.iter().filter(|partition| !topics.is_retry(&partition.name)) {
            let PartitionBacklog { name, progress, extent, hidden, .. } = partition;
            let Some(jobs) = by_partition.remove(&name.partition()) else { continue };
            let mut unverified = BTreeMap::<Offset, Vec<JobId>>::new();
            for (offset, id) in
                jobs.iter().filter(|(offset, id)| extent.contains(offset) && !self.existing.contains(id))
            {
                unverified.entry(*offset).or_default().push(*id);
            }
            if !unverified.is_empty() && *hidden == 0 {
                reader.check_not_truncated(name, extent, progress)?;
            }
            read_at(reader, name, &unverified, |ids, record| match record {
                Ok(record) => {
                    self.existing.extend(Some(PortableJob::decode(&topics, record).id).filter(|id| ids.contains(id)))
                }
                Err((_, error)) => answers.extend(ids.iter().map(|id| (*id, Err(error.clone().in_partition(name))))),
            })?;
            // A job whose first record was deleted may still have a copy or a dead letter.
            for (offset, id) in jobs.into_iter().filter(|(offset, _)| extent.start <= *offset) {
                let facts = JobFacts { deliveries: None, runnable_at: id.parts().0, is_delayed: false };
                let status = match partition.mark_of(offset) {
                    _ if extent.end <= offset && offset.abs_diff(extent.end) < *hidden => JobStatus::Waiting,
                    _ if !self.existing.contains(&id) => JobStatus::Unknown,
                    Some(mark) => facts.status(mark, now),
                    None => continue,
                };
                answers.entry(id).or_insert(Ok(status));
            }
        }
        answers.extend(by_partition.into_values().flatten().map(|(_, id)| (id, Ok(JobStatus::Unknown))));
        Ok(())
    }

    fn index_copies(&mut self, reader: &mut QueueReader, partition: &PartitionBacklog) -> Result<()> {
        let (PartitionBacklog { id, name, progress, extent, .. }, topics) = (partition, reader.queue().topics.clone());
        let from = self.indexed.get(id).copied().filter(|end| *end <= extent.end).unwrap_or(0).max(extent.start);
        reader.scan(name, progress.next_unfinished(from)..extent.end, |record| {
            let offset = offset_of(&record);
            match record.map(|record| PortableJob::decode(&topics, record)) {
                _ if partition.mark_of(offset).is_none() => {}
                Ok(job) if !topics.is_retry(name) && origin_of(&topics, job.id) == Some((id.number, offset)) => {}
                Ok(PortableJob { id: job, deliveries, due_at, record }) => {
                    let facts = JobFacts {
                        deliveries,
                        runnable_at: due_at.unwrap_or(record.timestamp),
                        is_delayed: due_at.is_some(),
                    };
                    self.copies.insert((job, (*id, offset)), facts);
                }
                Err(_) => self.unreadable_until = self.unreadable_until.max(Some(SystemClock.now())),
            }
            self.indexed.insert(*id, offset + 1);
            Ok(progress.next_unfinished(offset + 1))
        })?;
        self.indexed.insert(*id, extent.end);
        Ok(())
    }

    fn answer_from_copies(&mut self, partitions: &[PartitionBacklog], ids: &BTreeSet<JobId>, answers: &mut Answers) {
        let by_id = HashMap::<_, _>::from_iter(partitions.iter().map(|partition| (partition.id, partition)));
        let (mark_of, now) = (|(id, offset): &Position| by_id.get(id)?.mark_of(*offset), SystemClock.now());
        if 2 * self.pruned_len < self.copies.len() {
            self.copies.retain(|(_, position), _| mark_of(position).is_some());
            self.pruned_len = self.copies.len();
        }
        for &id in ids {
            let copies = self.copies.range((id, (PartitionId::MIN, 0))..).take_while(|((other, _), _)| *other == id);
            let unfinished = copies.filter_map(|((_, position), facts)| Some((*facts, mark_of(position)?)));
            if let Some((facts, mark)) = unfinished.max_by_key(|(facts, _)| facts.deliveries.map(|count| count.total)) {
                self.existing.insert(id);
                answers.insert(id, Ok(facts.status(mark, now)));
            }
        }
    }

    /// Indexes the new dead letters. Returns the partitions of their topic, and whether that has lost records.
    fn index_letters(&mut self, reader: &mut QueueReader) -> Result<(BTreeMap<PartitionId, TopicPartition>, bool)> {
        let (name, queue) = (reader.dead_letter_topic(), reader.queue().clone());
        let topic = none_if_unknown(queue.transport.describe(&name))?;
        let names = partitions_of(&name, topic.map_or(0, |topic| topic.partitions));
        let extents = if names.is_empty() { Vec::new() } else { reader.extents(&names)? };
        let (mut partitions, has_deleted_letters) = (BTreeMap::new(), extents.iter().any(|extent| 0 < extent.start));
        for (name, extent) in names.into_iter().zip(extents) {
            let id = PartitionId { tag: topic.map_or(0, |topic| topic.tag), number: name.partition() };
            let from = self.indexed.get(&id).copied().filter(|end| *end <= extent.end).unwrap_or(0).max(extent.start);
            reader.scan(&name, from..extent.end, |record| {
                let offset = offset_of(&record);
                match record.map(|record| DeadLetter::new(record).filter(|dead| dead.group == *queue.topics.jobs)) {
                    Ok(None) => {}
                    Ok(Some(dead)) => self.note_letter(&dead, (id, offset)),
                    Err(_) => self.unreadable_until = self.unreadable_until.max(Some(SystemClock.now())),
                }
                Ok(offset + 1)
            })?;
            self.indexed.insert(id, extent.end);
            partitions.insert(id, name);
        }
        Ok((partitions, has_deleted_letters))
    }

    fn note_letter(&mut self, dead: &DeadLetter, position: Position) {
        let time = dead.letter.timestamp;
        match dead.job_id() {
            // The clocks of the workers differ, so times order only the letters of different partitions.
            Some(id) if self.letters.get(&id).is_some_and(|(known, at)| at.0 != position.0 && time < *known) => {}
            Some(id) => _ = self.letters.insert(id, (time, position)),
            None => self.unreadable_until = self.unreadable_until.max(Some(time)), // a corrupt job has no id
        }
    }

    fn answer_from_letters(
        &mut self,
        reader: &mut QueueReader,
        partitions: &BTreeMap<PartitionId, TopicPartition>,
        ids: &BTreeSet<JobId>,
        answers: &mut Answers,
    ) -> Result<()> {
        let mut wanted = BTreeMap::<PartitionId, BTreeMap<Offset, JobId>>::new();
        for (id, position) in ids.iter().filter_map(|id| Some((*id, self.letters.get(id)?.1))) {
            let handling = reader.state().handling_of(position);
            if handling == Some(Handling::Redriven) {
                self.existing.insert(id);
                continue;
            }
            answers.insert(id, Ok(JobStatus::Unknown)); // unless the letter can still be read
            if handling != Some(Handling::Unknown) {
                wanted.entry(position.0).or_default().insert(position.1, id);
            }
        }
        for (name, mut wanted) in wanted.into_iter().filter_map(|(id, wanted)| Some((partitions.get(&id)?, wanted))) {
            let extent = reader.extent(name)?;
            wanted.retain(|offset, _| extent.contains(offset));
            read_at(reader, name, &wanted, |id, record| {
                let dead = |dead: DeadLetter| JobStatus::Dead {
                    attempts: dead.delivery_count.try_into().unwrap_or(i16::MAX),
                    last_failure: dead.message,
                };
                let status = record.map(|record| DeadLetter::new(record).map_or(JobStatus::Unknown, dead));
                answers.insert(*id, status.map_err(|(_, error)| error.in_partition(name)));
            })?;
        }
        Ok(())
    }

    /// Finds out which of the `unseen` jobs have existed. Their ids have no position, so this reads the logs, newest records first.
    fn search_finished(
        &mut self,
        reader: &mut QueueReader,
        partitions: &[&PartitionBacklog],
        mut unseen: BTreeSet<JobId>,
    ) -> Result<()> {
        let (topics, mut searched, mut span) = (reader.queue().topics.clone(), 0, FIRST_SEARCH_SPAN);
        while !unseen.is_empty()
            && partitions.iter().any(|partition| searched < partition.extent.end - partition.extent.start)
        {
            for PartitionBacklog { name, extent, .. } in partitions {
                let (from, end) =
                    (extent.end.saturating_sub(span).max(extent.start), extent.end.saturating_sub(searched));
                if unseen.is_empty() {
                    break;
                }
                reader.scan(name, from..end, |record| {
                    let offset = offset_of(&record);
                    self.existing
                        .extend(record.ok().and_then(|record| unseen.take(&PortableJob::decode(&topics, record).id)));
                    Ok(if unseen.is_empty() { end } else { offset + 1 })
                })?;
            }
            (searched, span) = (span, span.saturating_mul(8));
        }
        Ok(())
    }

    /// Returns the time up to which a job may have had a record that is deleted or unreadable.
    fn forgotten_until(
        &self,
        reader: &QueueReader,
        partitions: &[PartitionBacklog],
        has_deleted_letters: bool,
    ) -> Result<Option<Timestamp>> {
        let shortened =
            partitions.iter().filter(|partition| 0 < partition.extent.start).map(|it| it.name.topic().to_owned());
        let mut until = self.unreadable_until;
        for topic in BTreeSet::from_iter(shortened.chain(has_deleted_letters.then(|| reader.dead_letter_topic()))) {
            let retention = reader.queue().transport.topic_config(&topic)?.get_retention();
            let millis = retention.map(|time| Timestamp::try_from(time.as_millis()).unwrap_or(Timestamp::MAX));
            until = until.max(millis.map(|millis| SystemClock.now().saturating_sub(millis)));
        }
        Ok(until)
    }
}

//! The status of jobs, from the commits and the dead letters.
//!
//! A cluster records no success. A job is done if it has a record, none of its records is unfinished, and it has no dead letter. That
//! holds for one reading of the commits followed by one of the logs, because a successor is stored before its predecessor is finished.
//! If a later record of the job may have been deleted or is unreadable, the answer is `Unknown` instead.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::backlog::PartitionBacklog;
use super::job::{PortableJob, job_id_of};
use super::letter_index::LetterIndex;
use super::progress::Mark;
use super::reader::QueueReader;
use super::state::Handling;
use super::topics::{PartitionId, Position, QueueTopics};
use crate::clock::{Clock, SystemClock};
use crate::error::Result;
use crate::jobs::{JobId, JobStatus};
use crate::share::attempts::DeliveryCount;
use crate::types::{Offset, Timestamp, TopicPartition};

/// How many offsets of each partition the search for a finished job reads first. It goes back twice as far in each further pass.
const FIRST_SEARCH_SPAN: Offset = 1024;

/// How long that search takes at most, because all callers of a handle wait for it.
const SEARCH_TIME: Duration = Duration::from_secs(10);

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
    letters: LetterIndex,
    /// When an unfinished record was last found to be corrupt.
    unreadable_until: Timestamp,
    /// The latest known record of each job of the last lookup.
    sightings: BTreeMap<JobId, Sighting>,
}

/// The proof that a job has existed.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    position: Position,
    /// A time at which the job was unfinished.
    time: Timestamp,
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

/// One lookup. Each step answers for some of the open jobs.
struct Lookup<'a> {
    index: &'a mut StatusIndex,
    reader: &'a mut QueueReader,
    topics: QueueTopics,
    partitions: BTreeMap<PartitionId, &'a PartitionBacklog>,
    /// A time before the commits were read.
    asked_at: Timestamp,
    open: BTreeSet<JobId>,
    answers: Answers,
}

impl StatusIndex {
    /// Returns the status of each job. `partitions` must have been read after `asked_at`.
    pub(super) fn look_up(
        &mut self,
        reader: &mut QueueReader,
        partitions: &[PartitionBacklog],
        ids: &[JobId],
        asked_at: Timestamp,
    ) -> Result<Answers> {
        let (open, topics) = (BTreeSet::from_iter(ids.iter().copied()), reader.queue().topics.clone());
        let partitions = BTreeMap::from_iter(partitions.iter().map(|partition| (partition.id, partition)));
        // A record that was deleted may never have run.
        let is_stored = |(id, offset): Position| partitions.get(&id).is_some_and(|it| it.extent.contains(&offset));
        self.sightings.retain(|id, sighting| open.contains(id) && is_stored(sighting.position));
        let mut lookup = Lookup { index: self, reader, topics, partitions, asked_at, open, answers: Answers::new() };
        for step in [
            Lookup::answer_from_origins,
            Lookup::answer_from_copies,
            Lookup::answer_from_letters,
            Lookup::answer_the_rest,
        ] {
            if !lookup.open.is_empty() {
                step(&mut lookup)?;
                lookup.open.retain(|id| !lookup.answers.contains_key(id));
            }
        }
        Ok(lookup.answers)
    }
}

impl<'a> Lookup<'a> {
    /// Answers for the jobs whose first records are unfinished, or never existed.
    fn answer_from_origins(&mut self) -> Result<()> {
        let Lookup { index: StatusIndex { sightings, .. }, reader, topics, answers, .. } = self;
        let mut by_partition = BTreeMap::<i32, Vec<(Offset, JobId)>>::new();
        for ((number, offset), id) in self.open.iter().filter_map(|id| Some((origin_of(topics, *id)?, *id))) {
            by_partition.entry(number).or_default().push((offset, id));
        }
        for partition in self.partitions.values().filter(|partition| !topics.is_retry(&partition.name)) {
            let PartitionBacklog { name, progress, extent, hidden, .. } = partition;
            let Some(jobs) = by_partition.remove(&name.partition()) else { continue };
            let mut unseen = BTreeMap::<Offset, Vec<JobId>>::new();
            for (offset, id) in
                jobs.iter().filter(|(offset, id)| extent.contains(offset) && !sightings.contains_key(id))
            {
                unseen.entry(*offset).or_default().push(*id);
            }
            if !unseen.is_empty() && *hidden == 0 {
                reader.check_not_truncated(name, extent, progress)?;
            }
            reader.read_at(name, &unseen, |ids, record| match record {
                Ok(record) => {
                    let sighting = Sighting { position: (partition.id, record.offset), time: record.timestamp };
                    let id = PortableJob::decode(topics, record).id;
                    sightings.extend(ids.contains(&id).then_some((id, sighting)));
                }
                Err(error) => answers.extend(ids.iter().map(|id| (*id, Err(error.clone().in_partition(name))))),
            })?;
            // A job whose first record was deleted may still have a copy or a dead letter.
            for (offset, id) in jobs.into_iter().filter(|(offset, _)| extent.start <= *offset) {
                let status = match (sightings.get_mut(&id), partition.mark_of(offset)) {
                    _ if extent.end <= offset && offset.abs_diff(extent.end) < *hidden => JobStatus::Waiting,
                    (None, _) => JobStatus::Unknown,
                    (Some(sighting), Some(mark)) => {
                        sighting.time = self.asked_at;
                        JobFacts { deliveries: None, runnable_at: id.parts().0, is_delayed: false }
                            .status(mark, self.asked_at)
                    }
                    (Some(_), None) => continue,
                };
                answers.entry(id).or_insert(Ok(status));
            }
        }
        answers.extend(by_partition.into_values().flatten().map(|(_, id)| (id, Ok(JobStatus::Unknown))));
        Ok(())
    }

    /// Returns the partitions that can have a record of an open job, apart from its first one.
    fn partitions_with_copies(&self) -> Vec<&'a PartitionBacklog> {
        // Only a redrive or a migration puts a job into the queue's topic under an id that it already has.
        let may_have_arrived =
            |id: &JobId| self.index.letters.position_of(*id).is_some() || !self.topics.has_issued(*id);
        let has_arrivals = self.open.iter().any(may_have_arrived);
        self.partitions.values().copied().filter(|it| has_arrivals || self.topics.is_retry(&it.name)).collect()
    }

    fn answer_from_copies(&mut self) -> Result<()> {
        let mut is_hidden = self.index.letters.update(self.reader)?;
        for partition in self.partitions_with_copies() {
            self.index_copies(partition)?;
            is_hidden |= 0 < partition.hidden;
        }
        let StatusIndex { copies, pruned_len, sightings, .. } = self.index;
        let mark_of = |(id, offset): &Position| self.partitions.get(id)?.mark_of(*offset);
        if 2 * *pruned_len < copies.len() {
            copies.retain(|(_, position), _| mark_of(position).is_some());
            *pruned_len = copies.len();
        }
        for &id in &self.open {
            let own = copies.range((id, (PartitionId::MIN, 0))..).take_while(|((other, _), _)| *other == id);
            let unfinished = own.filter_map(|((_, position), facts)| Some((*position, *facts, mark_of(position)?)));
            if let Some((position, facts, mark)) =
                unfinished.max_by_key(|(_, facts, _)| facts.deliveries.map(|it| it.total))
            {
                sightings.insert(id, Sighting { position, time: self.asked_at });
                self.answers.insert(id, Ok(facts.status(mark, self.asked_at)));
            } else if is_hidden {
                self.answers.insert(id, Ok(JobStatus::Waiting)); // until the open transaction has ended
            }
        }
        Ok(())
    }

    fn index_copies(&mut self, partition: &PartitionBacklog) -> Result<()> {
        let (PartitionBacklog { id, name, progress, extent, .. }, Lookup { index, reader, topics, .. }) =
            (partition, self);
        let from = index.indexed.get(id).copied().filter(|end| *end <= extent.end).unwrap_or(0).max(extent.start);
        reader.scan_whole(name, progress.next_unfinished(from)..extent.end, |offset, record| {
            match record.map(|record| PortableJob::decode(topics, record)) {
                _ if partition.mark_of(offset).is_none() => {}
                Ok(job) if !topics.is_retry(name) && origin_of(topics, job.id) == Some((id.number, offset)) => {}
                Ok(PortableJob { id: job, deliveries, due_at, record }) => {
                    let facts = JobFacts {
                        deliveries,
                        runnable_at: due_at.unwrap_or(record.timestamp),
                        is_delayed: due_at.is_some(),
                    };
                    index.copies.insert((job, (*id, offset)), facts);
                }
                Err(_) => index.unreadable_until = index.unreadable_until.max(SystemClock.now()),
            }
            index.indexed.insert(*id, offset + 1);
            Ok(progress.next_unfinished(offset + 1))
        })?;
        index.indexed.insert(*id, extent.end);
        Ok(())
    }

    fn answer_from_letters(&mut self) -> Result<()> {
        let mut wanted = BTreeMap::new();
        for (id, position) in self.open.iter().filter_map(|id| Some((*id, self.index.letters.position_of(*id)?))) {
            let handling = self.reader.state().handling_of(position);
            if handling != Some(Handling::Redriven) {
                self.answers.insert(id, Ok(JobStatus::Unknown)); // unless the letter can be read
                wanted.extend((handling != Some(Handling::Unknown)).then_some((position, id)));
            }
        }
        self.index.letters.read(self.reader, &wanted, &mut |id, status| _ = self.answers.insert(id, status))
    }

    /// Answers for the jobs that have neither an unfinished record nor a dead letter.
    fn answer_the_rest(&mut self) -> Result<()> {
        self.search_finished()?;
        self.reader.catch_up()?; // workers store what they have lost or changed before they commit
        let has_lost_copies =
            |it: &&PartitionBacklog| self.topics.is_retry(&it.name) && it.progress.next_unfinished(0) < it.extent.start;
        let lost_until = if self.partitions.values().any(has_lost_copies) {
            Timestamp::MAX
        } else {
            self.reader.state().lost_at(self.reader.jobs_tag())
        };
        let uncertain_until =
            self.index.letters.incomplete_until(self.reader)?.max(lost_until).max(self.index.unreadable_until);
        let has_lost_jobs = |it: &&PartitionBacklog| {
            it.progress.next_unfinished(0) < it.extent.start || self.reader.state().losses_of(it.id).next().is_some()
        };
        let may_have_lost_redrives = self.partitions.values().any(has_lost_jobs);
        for id in &self.open {
            // A record from before a job's dead letter does not show that the job has run after its redrive.
            let uncertain_until = match self.index.letters.time_of(*id) {
                Some(died_at) if may_have_lost_redrives => uncertain_until.max(died_at),
                _ => uncertain_until,
            };
            let is_done =
                self.index.sightings.get(id).is_some_and(|it| uncertain_until == 0 || uncertain_until < it.time);
            self.answers.insert(*id, Ok(if is_done { JobStatus::Done { result: None } } else { JobStatus::Unknown }));
        }
        Ok(())
    }

    /// Looks for a record of each job that has none yet. Their ids have no position, so this reads the logs, newest records first.
    fn search_finished(&mut self) -> Result<()> {
        let mut unseen =
            BTreeSet::from_iter(self.open.iter().copied().filter(|id| !self.index.sightings.contains_key(id)));
        let (partitions, deadline) = (self.partitions_with_copies(), SystemClock.instant() + SEARCH_TIME);
        let is_over = |unseen: &BTreeSet<JobId>| unseen.is_empty() || deadline <= SystemClock.instant();
        let (mut searched, mut span) = (0, FIRST_SEARCH_SPAN);
        while !is_over(&unseen) && partitions.iter().any(|it| searched < it.extent.end - it.extent.start) {
            for &&PartitionBacklog { id, ref name, ref extent, .. } in &partitions {
                let (from, end) =
                    (extent.end.saturating_sub(span).max(extent.start), extent.end.saturating_sub(searched));
                if is_over(&unseen) {
                    break;
                }
                self.reader.scan(name, from..end, |offset, record| {
                    if let Ok(record) = record {
                        let sighting = Sighting { position: (id, offset), time: record.timestamp };
                        let job = unseen.take(&PortableJob::decode(&self.topics, record).id);
                        self.index.sightings.extend(job.map(|job| (job, sighting)));
                    }
                    Ok(if is_over(&unseen) { end } else { offset + 1 })
                })?;
            }
            (searched, span) = (span, span.saturating_mul(2));
        }
        if let Some(id) = unseen.first().filter(|_| is_over(&unseen)) {
            tracing::warn!(queue = &*self.topics.jobs, job.id = %id, "no record of a job was found within {SEARCH_TIME:?}, so it is unknown");
        }
        Ok(())
    }
}

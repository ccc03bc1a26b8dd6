//! Counting, listing and finding jobs in a [`QueueView`].

use super::types::{BrowsedJob, JobPage, JobPosition, JobState, QueueSummary};
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{JobId, JobStatus, QueueTag, QueueView, application_headers, scan_records};
use crate::log::{OffsetSpec, Records};
use crate::queue::job_record::owned_headers;
use crate::record::{Headers, Record};
use crate::schedule::{read_batch, read_skipping_corruption};
use crate::share::{DEAD_LETTER_PREFIX, DeliveryStage, JobLocation, Priority};
use crate::topic::{MAX_PARTITIONS, Partition};
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

const PAGE_JOBS_MAX: usize = 1000;

/// How much of a key and of a value a page contains, in bytes.
const PREVIEW_BYTES: usize = 256;

/// A page ends early after this many offsets without a listed job, such as those of cancelled jobs.
const SKIPPED_OFFSETS_MAX: usize = 2000;

/// The search for a job's dead letter starts this long before its death, and reads at most this many bytes.
const DEATH_MARGIN_MS: Timestamp = 2000;
const DEAD_LETTER_SEARCH_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Preview,
    Whole,
}

/// Reads single records, and keeps the last batch for the next one.
struct RecordReader<'a> {
    partition: &'a Partition,
    batch: Option<(Offset, Records)>,
}

impl<'a> RecordReader<'a> {
    fn new(partition: &'a Partition) -> Self {
        RecordReader { partition, batch: None }
    }

    /// Returns `None` if the record is deleted or corrupt, or if the offset has none.
    fn read(&mut self, offset: Offset) -> Result<Option<Record<'_>>> {
        if !self.batch.as_ref().is_some_and(|(first, batch)| (*first..batch.next_offset()).contains(&offset)) {
            self.batch = match read_batch(self.partition, offset) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. } | ErrorKind::CorruptRecord { .. }) =>
                {
                    None
                }
                batch => Some((offset, batch?)),
            };
        }
        let mut records = self.batch.iter().flat_map(|(_, batch)| batch.iter());
        Ok(records.find(|record| offset <= record.offset()).filter(|record| record.offset() == offset))
    }
}

/// The content of a job, borrowed from a log.
struct Content<'a> {
    offset: Offset,
    timestamp: Timestamp,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: Headers<'a>,
}

impl<'a> Content<'a> {
    fn of(record: &Record<'a>) -> Self {
        let (offset, timestamp) = (record.offset(), record.timestamp());
        Content { offset, timestamp, key: record.key(), value: record.value(), headers: record.headers() }
    }

    fn into_job(self, partition: &TopicPartition, id: Option<JobId>, status: JobStatus, detail: Detail) -> BrowsedJob {
        let len_max = if detail == Detail::Whole { usize::MAX } else { PREVIEW_BYTES };
        let copy = |bytes: &[u8]| bytes.get(..len_max).unwrap_or(bytes).to_vec();
        let mut headers =
            if detail == Detail::Whole { owned_headers(application_headers(self.headers)) } else { Vec::new() };
        headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
        let (key, value) = (self.key.map(copy), self.value.map(copy));
        BrowsedJob {
            id,
            status,
            priority: Priority::split_topic(partition.topic()).1,
            record: Some(ConsumedRecord {
                partition: partition.clone(),
                offset: self.offset,
                timestamp: self.timestamp,
                key,
                value,
                headers,
            }),
            value_len: self.value.map_or(0, <[u8]>::len),
            dead_letter: None,
        }
    }
}

/// The dead-letter topics that groups have chosen instead of their own, and which can therefore have the letters of several.
#[derive(Debug, Default)]
pub(super) struct ChosenTopics(SortedSet<String>);

/// Finding those topics reads the settings of all queues, which only a queue with dead letters needs.
pub(super) type LazyChosenTopics<'a> = std::cell::LazyCell<ChosenTopics, Box<dyn FnOnce() -> ChosenTopics + 'a>>;

impl ChosenTopics {
    pub(super) fn among<G: AsRef<str>>(groups: impl Iterator<Item = (G, String)>) -> Self {
        let chosen = groups.filter(|(group, topic)| topic.strip_prefix("dlq.") != Some(group.as_ref()));
        ChosenTopics(chosen.map(|(_, topic)| topic).collect())
    }
}

/// Counts the jobs of a queue, except the scheduled ones.
pub(super) fn summarize(view: &dyn QueueView, chosen: &LazyChosenTopics<'_>) -> Result<QueueSummary> {
    let mut summary =
        QueueSummary { name: view.queue().to_owned(), is_paused: view.is_paused(), ..QueueSummary::default() };
    for (_, partition) in view.partitions()? {
        let unfinished = view.unfinished(&partition)?;
        summary.waiting += unfinished.count(DeliveryStage::Waiting);
        summary.running += unfinished.count(DeliveryStage::Running);
        summary.retrying += unfinished.count(DeliveryStage::Retrying);
        if let Some(first) = unfinished.first() {
            let timestamp = RecordReader::new(&partition).read(first)?.map(|record| record.timestamp());
            summary.oldest = summary.oldest.into_iter().chain(timestamp).min();
        }
    }
    summary.oldest = summary.oldest.filter(|_| 0 < summary.waiting + summary.running + summary.retrying);
    let topic = view.dead_letter_topic()?;
    for (partition, unhandled) in view.dead_letters()? {
        if unhandled.first().is_some() && chosen.0.contains(&topic) {
            scan_records(&partition, &unhandled.into_finder(), &mut |letter| {
                summary.dead += u64::from(is_letter_of(view, letter))
            })?;
        } else {
            summary.dead += unhandled.count(DeliveryStage::Waiting);
        }
    }
    Ok(summary)
}

/// Collects a page, and decides when it ends.
struct PageBuilder {
    page: JobPage,
    max: usize,
    skipped: usize,
    last: Option<JobPosition>,
}

impl PageBuilder {
    /// Returns whether the page has ended. The caller has found a further offset, so there is a next page.
    fn is_full(&mut self) -> bool {
        let is_full = self.page.jobs.len() == self.max || self.skipped == SKIPPED_OFFSETS_MAX;
        self.page.next = self.last.filter(|_| is_full);
        is_full
    }

    fn push(&mut self, position: JobPosition, job: Option<BrowsedJob>) {
        self.last = Some(position);
        self.skipped += usize::from(job.is_none());
        self.page.jobs.extend(job);
    }
}

pub(super) fn page(view: &dyn QueueView, state: JobState, after: Option<JobPosition>, max: usize) -> Result<JobPage> {
    if !(1..=PAGE_JOBS_MAX).contains(&max) {
        return Err(Error::illegal_argument(format!("cannot list {max} jobs in a page: pass 1 to {PAGE_JOBS_MAX}")));
    }
    let mut page = PageBuilder { page: JobPage::default(), max, skipped: 0, last: None };
    match state {
        JobState::Waiting => list_queued(view, DeliveryStage::Waiting, after, &mut page)?,
        JobState::Running => list_queued(view, DeliveryStage::Running, after, &mut page)?,
        JobState::Retrying => list_queued(view, DeliveryStage::Retrying, after, &mut page)?,
        JobState::Scheduled => list_scheduled(view, after, &mut page)?,
        JobState::Dead => list_dead(view, after, &mut page)?,
    }
    Ok(page.page)
}

fn list_queued(
    view: &dyn QueueView,
    stage: DeliveryStage,
    after: Option<JobPosition>,
    page: &mut PageBuilder,
) -> Result<()> {
    // A dead job is still in its queue while its dead letter cannot be written.
    let is_listed = |job: &BrowsedJob| match job.status {
        JobStatus::Dead { .. } => stage == DeliveryStage::Waiting,
        ref status => !status.is_finished(),
    };
    for (first, partition) in view.partitions()? {
        let level = Priority::ALL.iter().position(|level| *level == first.priority).unwrap_or(0) as i32;
        let source = level * MAX_PARTITIONS + first.partition;
        let after = match after {
            Some(after) if source < after.source => continue,
            Some(after) if source == after.source => after.offset,
            _ => -1,
        };
        let mut reader = RecordReader::new(&partition);
        for offset in view.unfinished(&partition)?.between(stage, after, Offset::MAX) {
            if page.is_full() {
                return Ok(());
            }
            let job = read_queued(view, &mut reader, JobLocation { offset, ..first }, Detail::Preview)?;
            page.push(JobPosition { source, offset, timestamp: 0 }, job.filter(is_listed));
        }
    }
    Ok(())
}

fn read_queued(
    view: &dyn QueueView,
    reader: &mut RecordReader<'_>,
    location: JobLocation,
    detail: Detail,
) -> Result<Option<BrowsedJob>> {
    let name = reader.partition.name();
    let Some(record) = reader.read(location.offset)? else { return Ok(None) };
    let id = JobId::of_record(view.topic_id(), location, &record);
    Ok(Some(Content::of(&record).into_job(name, Some(id), view.status(id)?, detail)))
}

fn list_scheduled(view: &dyn QueueView, after: Option<JobPosition>, page: &mut PageBuilder) -> Result<()> {
    let to_id = |after: JobPosition| {
        JobId::from_parts(QueueTag::of(view.topic_id()), after.timestamp, after.source.try_into().ok()?, after.offset)
    };
    let ids = view.scheduled_ids(after.and_then(to_id), page.max + 1)?;
    let mut jobs = read_scheduled(view, &ids, Detail::Preview)?;
    for id in ids {
        if page.is_full() {
            break;
        }
        let (timestamp, source, offset) = id.parts();
        page.push(JobPosition { source: source.into(), offset, timestamp }, jobs.remove(&id));
    }
    Ok(())
}

fn read_scheduled(view: &dyn QueueView, ids: &[JobId], detail: Detail) -> Result<SortedMap<JobId, BrowsedJob>> {
    let mut jobs = SortedMap::new();
    view.read_scheduled(ids, &mut |entry| {
        let (id, due_at) = (JobId::scheduled(QueueTag::of(view.topic_id()), entry.id), entry.id.at());
        let content =
            Content { offset: -1, timestamp: due_at, key: entry.key, value: entry.value, headers: entry.headers };
        let status = JobStatus::Scheduled { due_at };
        jobs.insert(id, content.into_job(&TopicPartition::new(entry.topic, 0), Some(id), status, detail));
    })?;
    Ok(jobs)
}

fn list_dead(view: &dyn QueueView, after: Option<JobPosition>, page: &mut PageBuilder) -> Result<()> {
    for (partition, unhandled) in view.dead_letters()? {
        let source = partition.name().partition();
        let before = match after {
            Some(after) if source < after.source => continue,
            Some(after) if source == after.source => after.offset,
            _ => Offset::MAX,
        };
        let mut reader = RecordReader::new(&partition);
        for offset in unhandled.between(DeliveryStage::Waiting, -1, before).rev() {
            if page.is_full() {
                return Ok(());
            }
            let letter = reader.read(offset)?.filter(|letter| is_letter_of(view, letter));
            let job = letter.and_then(|letter| parse_dead_letter(partition.name(), &letter, Detail::Preview));
            page.push(JobPosition { source, offset, timestamp: 0 }, job);
        }
    }
    Ok(())
}

fn letter_header<'a>(letter: &Record<'a>, name: &str) -> Option<&'a str> {
    str::from_utf8(letter.headers().get(&format!("{DEAD_LETTER_PREFIX}errors.{name}"))?.value()?).ok()
}

fn is_letter_of(view: &dyn QueueView, letter: &Record<'_>) -> bool {
    letter_header(letter, "group") == Some(view.queue())
}

fn parse_dead_letter(partition: &TopicPartition, letter: &Record<'_>, detail: Detail) -> Option<BrowsedJob> {
    let header = |name: &str| letter_header(letter, name);
    let status = JobStatus::Dead {
        attempts: header("delivery.count").and_then(|count| count.parse().ok()).unwrap_or(0),
        last_failure: header("message").unwrap_or_default().to_owned(),
    };
    let position =
        JobPosition { source: partition.partition(), offset: letter.offset(), timestamp: letter.timestamp() };
    Some(BrowsedJob {
        priority: Priority::split_topic(header("topic")?).1,
        dead_letter: Some(position),
        ..Content::of(letter).into_job(partition, JobId::of_dead_letter(letter), status, detail)
    })
}

pub(super) fn dead_letter(view: &dyn QueueView, position: JobPosition) -> Result<Option<BrowsedJob>> {
    let mut partitions = view.dead_letters()?.into_iter();
    let found = partitions.find(|(partition, unhandled)| {
        partition.name().partition() == position.source && unhandled.contains(position.offset)
    });
    let Some((partition, _)) = found else { return Ok(None) };
    let mut reader = RecordReader::new(&partition);
    let letter = reader
        .read(position.offset)?
        .filter(|letter| letter.timestamp() == position.timestamp && is_letter_of(view, letter));
    Ok(letter.and_then(|letter| parse_dead_letter(partition.name(), &letter, Detail::Whole)))
}

pub(super) fn job(view: &dyn QueueView, id: JobId) -> Result<BrowsedJob> {
    let status = view.status(id)?;
    let found = match &status {
        JobStatus::Scheduled { .. } => read_scheduled(view, &[id], Detail::Whole)?.remove(&id),
        JobStatus::Done { .. } | JobStatus::Cancelled => None,
        JobStatus::Dead { .. } => {
            find_dead_letter(view, id)?.map_or_else(|| find_queued(view, id), |dead| Ok(Some(dead)))?
        }
        JobStatus::Unknown => find_dead_letter(view, id)?,
        _ => find_queued(view, id)?,
    };
    let priority = id.first_location().map_or(Priority::Normal, |location| location.priority);
    Ok(found.unwrap_or(BrowsedJob { id: Some(id), status, priority, record: None, value_len: 0, dead_letter: None }))
}

fn find_queued(view: &dyn QueueView, id: JobId) -> Result<Option<BrowsedJob>> {
    let Some(location) = view.locate(id)? else { return Ok(None) };
    let found = view.partitions()?.into_iter().find(|(first, _)| *first == JobLocation { offset: 0, ..location });
    let Some((_, partition)) = found else { return Ok(None) };
    Ok(read_queued(view, &mut RecordReader::new(&partition), location, Detail::Whole)?.filter(|job| job.id == Some(id)))
}

fn find_dead_letter(view: &dyn QueueView, id: JobId) -> Result<Option<BrowsedJob>> {
    let since = view.ended_at(id).unwrap_or(id.parts().0).saturating_sub(DEATH_MARGIN_MS).max(0);
    let mut bytes_read = 0;
    for (partition, unhandled) in view.dead_letters()? {
        let Some((start, first)) = partition.list_offset(OffsetSpec::Timestamp(since))?.zip(unhandled.first()) else {
            continue;
        };
        let (mut offset, end) = (start.offset.max(first), partition.high_watermark()?);
        while offset < end && bytes_read < DEAD_LETTER_SEARCH_BYTES {
            let letters = read_skipping_corruption(&partition, offset)?;
            for letter in &letters {
                if JobId::of_dead_letter(&letter) == Some(id) && unhandled.contains(letter.offset()) {
                    return Ok(parse_dead_letter(partition.name(), &letter, Detail::Whole));
                }
                bytes_read += letter.size();
            }
            offset = letters.next_offset().max(offset + 1);
        }
    }
    Ok(None)
}

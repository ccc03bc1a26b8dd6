//! Reading a queue's state topic, its commits and its records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::letter_log::LetterLog;
use super::progress::Progress;
use super::settings::ClusterQueueSettings;
use super::state::{QueueState, StateChange};
use super::topics::{ClusterQueue, PartitionId};
use super::transport::{Boundary, Commit, FetchEvent, Fetcher, cluster_error};
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::config::IsolationLevel;
use crate::error::{Error, ErrorKind, Result};
use crate::record::RecordFingerprint;
use crate::sync::Arc;
use crate::topic::{check_topic_name, none_if_unknown};
use crate::types::{ConsumedRecord, Offset, TopicPartition};
use crate::wait::Waiter;

/// How long a scan waits for its next record.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The age at which a report is outdated even if the clocks differ. A short-lived process would never see it expire.
const CLOCK_SKEW_MAX_MS: i64 = 15 * 60_000;

/// How often a reader that waits for reports checks that it would get them, and the longest gap that is not an outage.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_GAP_MAX: Duration = Duration::from_secs(4);

const SCAN_WAIT: Duration = Duration::from_millis(5);

/// The number of finished offsets above which a reader starts again behind them, instead of reading them.
pub(super) const SEEK_DISTANCE: Offset = 10_000;

pub(super) struct QueueReader {
    queue: ClusterQueue,
    fetcher: Box<dyn Fetcher>,
    isolation: IsolationLevel,
    waiter: Arc<Waiter>,
    /// The tags of the queue's topic, its retry topic and its state topic.
    tags: [u64; 3],
    state: QueueState,
    state_partition: TopicPartition,
    state_position: Offset,
    /// The end of the state topic at the last probe.
    probed_end: Offset,
    is_following: bool,
    /// The latest period in which the state topic is known to have worked.
    readable: Range<Instant>,
}

/// A record, or the error for an offset whose batch is corrupt.
pub(super) type Scanned = Result<ConsumedRecord>;

fn read_tags(ClusterQueue { topics, transport }: &ClusterQueue) -> Result<[u64; 3]> {
    let tag = |topic| transport.describe(topic).map(|topic| topic.tag);
    let jobs = tag(&topics.jobs)?;
    let all = || Ok([jobs, tag(&topics.retry)?, tag(&topics.state)?]);
    match none_if_unknown(all())? {
        Some(tags) => Ok(tags),
        None => transport.create_own_topics(topics).and_then(|_| all()),
    }
}

impl QueueReader {
    /// Creates a reader for scans, which do not wait for new records.
    pub(super) fn for_scans(queue: &ClusterQueue, isolation: Option<IsolationLevel>) -> Result<Self> {
        Self::open(queue, isolation, SCAN_WAIT, &Arc::default())
    }

    /// Creates a reader that works even if the queue's own topic was deleted. Returns `None` if the queue has never existed.
    pub(super) fn for_dead_letters(queue: &ClusterQueue) -> Result<Option<Self>> {
        queue.transport.check_open()?;
        check_topic_name(&queue.topics.jobs)?;
        let exists = |topic: &str| none_if_unknown(queue.transport.describe(topic)).map(|topic| topic.is_some());
        if exists(&queue.topics.state)? {
            return Self::with_tags(queue, [0; 3], IsolationLevel::ReadCommitted, SCAN_WAIT, &Arc::default()).map(Some);
        }
        // A queue of release `58814e4d` gets its state topic now.
        exists(&format!("dlq.{}", queue.topics.jobs))?
            .then(|| Self::for_scans(queue, Some(IsolationLevel::ReadCommitted)))
            .transpose()
    }

    /// Creates a reader for [`record_at`](Self::record_at), from which no transaction hides a record.
    pub(super) fn for_lookups(queue: &ClusterQueue) -> Result<Self> {
        Self::with_tags(queue, [0; 3], IsolationLevel::ReadUncommitted, SCAN_WAIT, &Arc::default())
    }

    /// Creates a reader, and reads the state topic. Without an `isolation`, it uses the stored one.
    pub(super) fn open(
        queue: &ClusterQueue,
        isolation: Option<IsolationLevel>,
        max_wait: Duration,
        waiter: &Arc<Waiter>,
    ) -> Result<Self> {
        let tags = read_tags(queue)?;
        let reader =
            Self::with_tags(queue, tags, isolation.unwrap_or(IsolationLevel::ReadUncommitted), max_wait, waiter)?;
        let stored = reader.stored_settings().filter(|_| isolation.is_none());
        match stored.map(|text| ClusterQueueSettings::from_text(&queue.topics.jobs, text)).transpose()? {
            Some(stored) if stored.isolation != reader.isolation => {
                Self::with_tags(queue, tags, stored.isolation, max_wait, waiter)
            }
            _ => Ok(reader),
        }
    }

    fn with_tags(
        queue: &ClusterQueue,
        tags: [u64; 3],
        isolation: IsolationLevel,
        max_wait: Duration,
        waiter: &Arc<Waiter>,
    ) -> Result<Self> {
        let mut reader = QueueReader {
            queue: queue.clone(),
            tags,
            isolation,
            fetcher: queue.transport.fetcher(&queue.topics.group, isolation, max_wait, waiter)?,
            waiter: Arc::clone(waiter),
            state: QueueState::default(),
            state_partition: TopicPartition::new(Arc::clone(&queue.topics.state), 0),
            state_position: 0,
            probed_end: 0,
            is_following: false,
            readable: SystemClock.instant()..SystemClock.instant(),
        };
        reader.catch_up().map(|()| reader)
    }

    pub(super) fn queue(&self) -> &ClusterQueue {
        &self.queue
    }

    pub(super) fn fetcher(&mut self) -> &mut dyn Fetcher {
        &mut *self.fetcher
    }

    pub(super) fn state(&self) -> &QueueState {
        &self.state
    }

    /// Applies a change before it is read from the topic.
    pub(super) fn apply(&mut self, change: StateChange) {
        self.state.apply(change, Some(SystemClock.instant()));
    }

    pub(super) fn isolation(&self) -> IsolationLevel {
        self.isolation
    }

    pub(super) fn stored_settings(&self) -> Option<&str> {
        self.state.settings.get(&self.jobs_tag()).map(String::as_str)
    }

    pub(super) fn dead_letter_topic(&self) -> String {
        self.state.dead_letter_topic.clone().unwrap_or_else(|| format!("dlq.{}", self.queue.topics.jobs))
    }

    pub(super) fn tags(&self) -> [u64; 3] {
        self.tags
    }

    pub(super) fn jobs_tag(&self) -> u64 {
        self.tags[0]
    }

    pub(super) fn retry_tag(&self) -> u64 {
        self.tags[1]
    }

    pub(super) fn letter_log(&self) -> Option<LetterLog> {
        self.state.letter_logs.get(&self.jobs_tag()).copied()
    }

    pub(super) fn id_of(&self, partition: &TopicPartition) -> PartitionId {
        let tag = if self.queue.topics.is_retry(partition) { self.retry_tag() } else { self.jobs_tag() };
        PartitionId { tag, number: partition.partition() }
    }

    /// Returns whether one of the topics was created again, which makes this reader useless.
    pub(super) fn is_outdated(&self) -> Result<bool> {
        Ok(read_tags(&self.queue)? != self.tags)
    }

    pub(super) fn check_not_outdated(&self) -> Result<()> {
        if self.is_outdated()? { Err(cluster_error("a topic of the queue was created again", true)) } else { Ok(()) }
    }

    /// Returns the start and the end of each partition.
    pub(super) fn extents(&self, partitions: &[TopicPartition]) -> Result<Vec<Range<Offset>>> {
        let starts = self.queue.transport.list_offsets(partitions, Boundary::Start)?;
        let ends = self.queue.transport.list_offsets(partitions, Boundary::End)?;
        Ok(starts.into_iter().zip(ends).map(|(start, end)| start..end).collect())
    }

    pub(super) fn extent(&self, partition: &TopicPartition) -> Result<Range<Offset>> {
        let extent = self.extents(std::slice::from_ref(partition))?.pop();
        extent.ok_or_else(|| cluster_error(format!("the cluster has not returned the offsets of {partition}"), true))
    }

    /// Reads the state topic up to its current end.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        let partition = self.state_partition.clone();
        let Range { start, end } = self.extent(&partition)?;
        let from = if (start..=end).contains(&self.state_position) { self.state_position } else { start };
        let mut state = std::mem::take(&mut self.state);
        let scanned = self.scan(&partition, from..end, |_, record| apply_record(&mut state, &record?));
        (self.state, self.is_following) = (state, self.is_following && self.state_position == end);
        scanned.map(|()| self.state_position = end)
    }

    /// Checks now and then that the state topic can be written and read. Otherwise the absence of a report would mean nothing.
    pub(super) fn probe(&mut self, writer: &mut Writer) -> Result<()> {
        if self.readable.end + PROBE_INTERVAL <= SystemClock.instant() {
            writer.write_state(&[StateChange::Probe])?;
            // Waiting for this record would delay the workers, so the previous one must have arrived instead.
            let end = self.extent(&self.state_partition)?.end;
            if self.state_position < std::mem::replace(&mut self.probed_end, end) {
                self.catch_up()?;
            }
            let now = SystemClock.instant();
            let since = if now < self.readable.end + PROBE_GAP_MAX { self.readable.start } else { now };
            self.readable = since..now;
        }
        Ok(())
    }

    pub(super) fn readable_period(&self) -> &Range<Instant> {
        &self.readable
    }

    /// Applies the records of the state topic that have arrived, without waiting.
    pub(super) fn follow(&mut self) -> Result<()> {
        self.fetcher.check_connection()?;
        if !std::mem::take(&mut self.is_following) {
            self.fetcher.start(&self.state_partition, self.state_position)?;
        }
        while let Some(event) = self.fetcher.poll(&self.state_partition)? {
            match event {
                FetchEvent::Record(record) => self.state_position = apply_record(&mut self.state, &record)?,
                FetchEvent::End => {}
                FetchEvent::OutOfRange | FetchEvent::Corrupt(_) => return self.catch_up(),
            }
        }
        self.is_following = true;
        Ok(())
    }

    /// Passes the records at `offsets` to `visit`, which returns the next offset that it wants.
    pub(super) fn scan(
        &mut self,
        partition: &TopicPartition,
        offsets: Range<Offset>,
        visit: impl FnMut(Offset, Scanned) -> Result<Offset>,
    ) -> Result<()> {
        if offsets.is_empty() {
            return self.fetcher.check_connection();
        }
        let scanned =
            self.fetcher.start(partition, offsets.start).and_then(|()| self.visit_records(partition, offsets, visit));
        self.fetcher.stop(partition);
        scanned.map_err(|error| error.in_partition(partition))
    }

    /// Scans like [`scan`](Self::scan), for a caller that draws conclusions from the absence of a record.
    pub(super) fn scan_whole(
        &mut self,
        partition: &TopicPartition,
        offsets: Range<Offset>,
        mut visit: impl FnMut(Offset, Scanned) -> Result<Offset>,
    ) -> Result<()> {
        let mut wanted = offsets.start;
        self.scan(partition, offsets.clone(), |offset, record| visit(offset, record).inspect(|next| wanted = *next))?;
        if offsets.end <= wanted {
            return Ok(());
        }
        // The rest may be transaction markers, or beyond the high watermark of a new leader, which lists offsets only once it has caught up.
        self.extent(partition)?;
        self.scan(partition, wanted..offsets.end, visit)
    }

    /// Reads the records at the keys of `wanted`, in one pass.
    pub(super) fn read_at<T>(
        &mut self,
        partition: &TopicPartition,
        wanted: &BTreeMap<Offset, T>,
        mut visit: impl FnMut(&T, Scanned),
    ) -> Result<()> {
        let (Some(&first), Some(&last)) = (wanted.keys().next(), wanted.keys().next_back()) else { return Ok(()) };
        self.scan_whole(partition, first..last + 1, |offset, record| {
            if let Some(item) = wanted.get(&offset) {
                visit(item, record);
            }
            Ok(wanted.range(offset + 1..).next().map_or(last + 1, |(next, _)| *next))
        })
    }

    /// Returns the record at an offset within the log, if there is one.
    pub(super) fn record_at(&mut self, partition: &TopicPartition, offset: Offset) -> Result<Option<Scanned>> {
        let mut found = None;
        self.scan(partition, offset..offset + 1, |_, record| {
            found = Some(record);
            Ok(offset + 1)
        })?;
        Ok(found)
    }

    /// Fails if the log, whose offsets are `extent`, has lost the last record of `progress`. It stops the fetch of the partition.
    ///
    /// The point of the truncation is unknown. Only repeating the whole log would be safe, so an operator must choose the offset.
    pub(super) fn check_not_truncated(
        &mut self,
        partition: &TopicPartition,
        extent: &Range<Offset>,
        progress: &Progress,
    ) -> Result<()> {
        let Some(last) = progress.last_read.filter(|last| extent.start <= last.offset) else { return Ok(()) };
        if last.offset < extent.end {
            let found = match self.record_at(partition, last.offset)? {
                // It may be aborted, or beyond the high watermark of a new leader, which lists offsets only once it has caught up.
                None => {
                    self.extent(partition)?;
                    Self::for_lookups(&self.queue)?.record_at(partition, last.offset)?
                }
                found => found,
            };
            // A corrupt record is no sign of a truncation, and must not stop the other jobs.
            if found.is_some_and(|found| !found.is_ok_and(|record| RecordFingerprint::of_consumed(&record) != last)) {
                return Ok(());
            }
        }
        self.check_not_outdated()?;
        let reason = format!(
            "the cluster has lost records up to offset {}, so new jobs may have the offsets of finished ones: stop the \
             workers, and reset group {} in this partition to an offset before the loss, and no later than {}",
            last.offset,
            self.queue.topics.group,
            progress.next_unfinished(0).min(last.offset).min(extent.end)
        );
        Err(cluster_error(reason, false).in_partition(partition))
    }

    fn visit_records(
        &mut self,
        partition: &TopicPartition,
        Range { start: mut wanted, end }: Range<Offset>,
        mut visit: impl FnMut(Offset, Scanned) -> Result<Offset>,
    ) -> Result<()> {
        let (mut position, mut deadline) = (wanted, None);
        while wanted < end {
            let Some(event) = self.fetcher.poll(partition)? else {
                self.fetcher.check_connection()?;
                let now = SystemClock.instant();
                if *deadline.get_or_insert(now + READ_TIMEOUT) <= now {
                    return Err(cluster_error("timed out while reading", true));
                }
                self.waiter.wait_until(Some(now + Duration::from_millis(50)));
                continue;
            };
            deadline = None;
            let must_restart = matches!(event, FetchEvent::Corrupt(_));
            let (offset, scanned) = match event {
                FetchEvent::Record(record) if record.offset < end => (record.offset, Ok(record)),
                FetchEvent::Record(_) | FetchEvent::End => break,
                FetchEvent::OutOfRange => {
                    return Err(cluster_error("records were deleted while they were read", true));
                }
                FetchEvent::Corrupt(reason) => {
                    (position, Err(Error::new(ErrorKind::CorruptRecord { offset: position, reason })))
                }
            };
            position = offset + 1;
            if wanted <= offset {
                wanted = visit(offset, scanned)?.max(position);
            }
            if wanted < end && (must_restart || SEEK_DISTANCE < wanted - position) {
                position = wanted;
                self.fetcher.start(partition, wanted)?;
            }
        }
        Ok(())
    }

    /// Returns the progress of a partition, given its commit.
    pub(super) fn progress(&self, partition: &TopicPartition, commit: Option<Commit>) -> Result<Progress> {
        let id = self.id_of(partition);
        let Some((offset, metadata)) = commit else { return Ok(self.state.progress(id)) };
        match Progress::decode(&metadata) {
            Some((other, _)) if other != id => Ok(self.state.progress(id)),
            Some((_, progress)) if progress.next_unfinished(0) == offset => Ok(progress),
            None if metadata.starts_with("thalweg") => {
                let group = &self.queue.topics.group;
                let reason = format!(
                    "the commit of group {group} is malformed, or is from a later release: upgrade, or reset its offset"
                );
                Err(cluster_error(reason, false).in_partition(partition))
            }
            _ => Ok(Progress::starting_at(offset)), // an operator has reset the offset
        }
    }
}

/// Applies a record of the state topic, and returns the offset after it.
fn apply_record(state: &mut QueueState, record: &ConsumedRecord) -> Result<Offset> {
    let change = StateChange::decode(record).map_err(|()| {
        let reason = "a record of the queue's state is malformed: only thalweg may write to this topic".to_owned();
        Error::new(ErrorKind::CorruptRecord { offset: record.offset, reason }).in_partition(&record.partition)
    })?;
    if let Some(change) = change {
        let is_recent = SystemClock.now() < record.timestamp.saturating_add(CLOCK_SKEW_MAX_MS);
        state.apply(change, is_recent.then(|| SystemClock.instant()));
    }
    Ok(record.offset.saturating_add(1))
}

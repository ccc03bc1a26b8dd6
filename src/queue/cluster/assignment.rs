//! The partitions that the group has assigned to a member: filling their windows, and committing their progress.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::loss::Loss;
use super::progress::Mark;
use super::reader::{QueueReader, SEEK_DISTANCE};
use super::state::{QueueState, StateChange};
use super::topics::{PartitionId, Position};
use super::transport::{Boundary, FetchEvent, GroupMember, cluster_error};
use super::window::{Job, Window};
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::collections::SharedSort;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::record::RecordFingerprint;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

#[derive(Debug, Default)]
pub(super) struct Assignment(BTreeMap<PartitionId, AssignedPartition>);

#[derive(Debug)]
struct AssignedPartition {
    name: TopicPartition,
    window: Window,
    /// Whether the fetcher continues at the window's position.
    is_fetching: bool,
    /// The record that a new fetch must return first, to show that the log was not truncated.
    expected: Option<RecordFingerprint>,
    /// Whether the last fetch was corrupt. Only a second failure shows that the network is not the cause.
    was_corrupt: bool,
    /// When the fetcher last had an event, unless [`Assignment::skip_trailing_markers`] has checked the partition since.
    last_event_at: Option<Instant>,
}

/// An unfinished record that cannot be decoded, and the reason.
pub(super) type CorruptRecord = (Position, ConsumedRecord, String);

impl Assignment {
    pub(super) fn load(
        reader: &mut QueueReader,
        names: &[TopicPartition],
        is_held: impl Fn(Position) -> bool,
        grace: Duration,
    ) -> Result<Self> {
        let commits = reader.fetcher().committed(names)?;
        reader.catch_up()?; // the previous owner has written its reports before its last commit
        let open = |(name, commit): (&TopicPartition, _)| {
            let id = reader.id_of(name);
            let mut progress = reader.progress(name, commit)?;
            // A reset of the group can go back to records that were finished and then deleted. Those are no loss.
            let first = progress.next_unfinished(0);
            let finished_below = reader.state().progress(id).next_unfinished(0);
            if first < finished_below {
                progress.skip(first, finished_below.min(reader.extent(name)?.start));
            }
            let window = Window::open(id, progress, reader.state(), &is_held, SystemClock.instant(), grace);
            let name = name.clone();
            Ok((
                id,
                AssignedPartition {
                    name,
                    window,
                    is_fetching: false,
                    expected: None,
                    was_corrupt: false,
                    last_event_at: None,
                },
            ))
        };
        names.iter().zip(commits).map(open).collect::<Result<_>>().map(Assignment)
    }

    pub(super) fn close(self, reader: &mut QueueReader) {
        self.0.values().for_each(|partition| reader.fetcher().stop(&partition.name));
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn name(&self, id: PartitionId) -> Option<&TopicPartition> {
        self.0.get(&id).map(|partition| &partition.name)
    }

    pub(super) fn window(&mut self, id: PartitionId) -> Option<&mut Window> {
        self.0.get_mut(&id).map(|partition| &mut partition.window)
    }

    /// Reads the records that have arrived, as far as the windows have room. One partition's error does not stop the others.
    pub(super) fn fill(
        &mut self,
        reader: &mut QueueReader,
        writer: &mut Writer,
        is_held: impl Fn(Position) -> bool,
        corrupt: &mut Vec<CorruptRecord>,
    ) -> Result<()> {
        let mut result = Ok(());
        // librdkafka detects a truncation during a fetch by the leader epoch, which a restart of the only broker may keep.
        reader.fetcher().check_connection()?;
        let has_had_outage = reader.fetcher().take_outage();
        for (id, partition) in &mut self.0 {
            partition.is_fetching &= !has_had_outage;
            let filled = partition.fill(*id, reader, &is_held, corrupt);
            partition.is_fetching &= filled.is_ok();
            partition.window.apply_reports(reader.state(), reader.readable_period());
            let recorded = partition.record_loss(*id, reader, writer, &is_held);
            result = result.and(filled.and(recorded).map_err(|error| error.in_partition(&partition.name)));
        }
        result
    }

    /// Passes the transaction markers and aborted jobs that follow the last job of each partition that has been idle for `idle_time`.
    ///
    /// The fetcher does not show them. If the commit stayed before them, their deletion would look like a loss of jobs.
    pub(super) fn skip_trailing_markers(&mut self, reader: &mut QueueReader, idle_time: Duration) -> Result<()> {
        let now = SystemClock.instant();
        let mut idle = Vec::new();
        for partition in self.0.values_mut() {
            let is_idle = partition.last_event_at.take_if(|time| *time + idle_time <= now).is_some();
            let window = &partition.window;
            let has_read_all = !window.is_full() && window.progress().untouched_from() <= window.position();
            // No transaction writes to the retry topic.
            if is_idle && has_read_all && !reader.queue().topics.is_retry(&partition.name) {
                idle.push(partition);
            }
        }
        if idle.is_empty() {
            return Ok(());
        }
        let boundary = match reader.isolation() {
            IsolationLevel::ReadCommitted => Boundary::LastStable,
            _ => Boundary::End,
        };
        let names = Vec::from_iter(idle.iter().map(|partition| partition.name.clone()));
        let ends = reader.queue().transport.list_offsets(&names, boundary)?;
        for (partition, end) in idle.into_iter().zip(ends) {
            let position = partition.window.position();
            if position < end {
                let mut next_record = end;
                partition.is_fetching = false;
                reader.scan_whole(&partition.name, position..end, |offset, _| {
                    next_record = offset;
                    Ok(end)
                })?;
                partition.window.skip_markers(next_record);
            }
        }
        Ok(())
    }

    /// Returns enough due jobs for `workers`, in the order in which they should start.
    pub(super) fn candidates(&self, workers: usize) -> Vec<(Arc<Job>, Mark)> {
        let (mut jobs, now) = (Vec::new(), SystemClock.now());
        for partition in self.0.values() {
            let mut count = 0;
            for (job, mark) in partition.window.due_jobs(now) {
                // A job that has crashed may have to wait, and a delay class is not sorted by due time.
                count += usize::from(mark.crashes.all == 0 && job.content.due_at.is_none());
                if workers < count {
                    break;
                }
                jobs.push((Arc::clone(job), mark));
            }
        }
        jobs.shared_sort_by_key(|(job, _)| job.runnable_at);
        jobs
    }

    /// Returns whether any job runs elsewhere, or `None` while there are no partitions.
    pub(super) fn awaits_reports(&self) -> Option<bool> {
        self.0.values().map(|partition| partition.window.awaits_reports()).max()
    }

    pub(super) fn has_due_jobs(&self) -> bool {
        let now = SystemClock.now();
        self.0.values().any(|partition| partition.window.due_jobs(now).next().is_some())
    }

    pub(super) fn overstaying_jobs(&self, renewal_age: Option<Timestamp>) -> Vec<(Arc<Job>, Mark)> {
        let now = SystemClock.now();
        let jobs = self.0.values().flat_map(|partition| partition.window.overstaying_jobs(now, renewal_age));
        jobs.map(|(job, mark)| (Arc::clone(job), mark)).collect()
    }

    pub(super) fn end_grace(&mut self, state: &QueueState) {
        self.0.values_mut().for_each(|partition| partition.window.end_grace(state));
    }

    /// Commits the partitions that have changed.
    pub(super) fn commit(&mut self, group: &mut dyn GroupMember) -> Result<()> {
        let changed = self.0.iter().filter(|(_, partition)| partition.window.needs_commit());
        let commits: Vec<_> =
            changed.map(|(id, partition)| (partition.name.clone(), partition.window.progress().encode(*id))).collect();
        if !commits.is_empty() {
            group.commit(&commits)?;
            self.0.values_mut().for_each(|partition| partition.window.on_committed());
        }
        Ok(())
    }

    /// Returns the changes that copy the committed progress to the state topic, and delete the reports that it covers.
    pub(super) fn checkpoint(&self, state: &QueueState) -> Vec<StateChange> {
        let mut changes = Vec::new();
        for (&id, partition) in self.0.iter().filter(|(_, partition)| !partition.window.needs_commit()) {
            let progress = partition.window.progress();
            if *progress != state.progress(id) {
                changes.push(StateChange::Progress(id, progress.clone()));
            }
            let reported = state.reports_of(id, 0..Offset::MAX).map(|(offset, _)| offset);
            changes.extend(
                reported
                    .filter(|offset| !progress.marks().contains_key(offset))
                    .map(|offset| StateChange::Job((id, offset), None)),
            );
        }
        changes
    }
}

impl AssignedPartition {
    fn fill(
        &mut self,
        id: PartitionId,
        reader: &mut QueueReader,
        is_held: impl Fn(Position) -> bool,
        corrupt: &mut Vec<CorruptRecord>,
    ) -> Result<()> {
        let now = SystemClock.now();
        let polled_at = SystemClock.instant();
        while !self.window.is_full() {
            let wanted = self.window.progress().next_unfinished(self.window.position());
            if !self.is_fetching || SEEK_DISTANCE < wanted - self.window.position() {
                self.was_corrupt &= wanted == self.window.position();
                self.window.skip_to(wanted);
                self.expected = self.window.progress().last_read;
                reader.fetcher().start(&self.name, self.expected.map_or(wanted, |last| last.offset))?;
                self.is_fetching = true;
            }
            let Some(event) = reader.fetcher().poll(&self.name)? else { break };
            self.last_event_at = Some(polled_at);
            if let Some(last) = self.expected.take() {
                self.verify_and_resume(reader, last, &event)?;
                continue;
            }
            match event {
                FetchEvent::End if self.window.position() < self.window.progress().untouched_from() => {
                    return self.return_into_log(reader);
                }
                FetchEvent::End => {}
                // After a truncation or a reset, the outcome of the earlier job at this offset must not finish the new one.
                FetchEvent::Record(ConsumedRecord { offset, .. })
                    if self.window.progress().untouched_from() <= offset
                        && (is_held((id, offset)) || reader.state().report((id, offset)).is_some()) =>
                {
                    self.is_fetching = false;
                    return Err(cluster_error(format!("offset {offset} is still in use by an earlier job"), true));
                }
                FetchEvent::Record(record) => {
                    let is_unfinished = self.window.advance(record.offset);
                    (self.is_fetching, self.was_corrupt) = (is_unfinished.is_some(), false);
                    if is_unfinished == Some(true) && !is_held((id, record.offset)) {
                        self.window.add(&reader.queue().topics, record, now);
                    }
                }
                FetchEvent::Corrupt(reason) => {
                    let offset = self.window.position();
                    if self.was_corrupt && self.window.advance(offset) == Some(true) && !is_held((id, offset)) {
                        corrupt.push(((id, offset), ConsumedRecord::new(self.name.clone(), offset), reason));
                    }
                    (self.is_fetching, self.was_corrupt) = (false, true);
                }
                FetchEvent::OutOfRange => {
                    self.is_fetching = false;
                    return self.return_into_log(reader);
                }
            }
        }
        Ok(())
    }

    /// Checks the first event of a fetch that has started at `last`, and continues at the window's position.
    fn verify_and_resume(&self, reader: &mut QueueReader, last: RecordFingerprint, event: &FetchEvent) -> Result<()> {
        if !matches!(event, FetchEvent::Record(record) if RecordFingerprint::of_consumed(record) == last) {
            reader.check_not_truncated(&self.name, &reader.extent(&self.name)?, self.window.progress())?;
        } else if self.window.position() == last.offset + 1 {
            return Ok(());
        }
        reader.fetcher().start(&self.name, self.window.position())
    }

    /// Tells the window about records that are missing at either end of the log. [`record_loss`](Self::record_loss) must follow.
    fn return_into_log(&mut self, reader: &mut QueueReader) -> Result<()> {
        let (extent, position) = (reader.extent(&self.name)?, self.window.position());
        reader.check_not_outdated()?;
        if extent.end < self.window.progress().untouched_from() {
            self.is_fetching = false;
            reader.check_not_truncated(&self.name, &extent, self.window.progress())?;
            tracing::error!(partition = %self.name, end = extent.end, position, "the committed offset is beyond the end of the log");
            self.window.truncate(extent.end); // new jobs reuse the offsets
        }
        self.window.set_log_start(extent.start);
        self.is_fetching &= extent.start <= position;
        Ok(())
    }

    /// Stores and logs the [loss](super::loss) of deleted jobs, and only then lets the window pass them.
    fn record_loss(
        &mut self,
        id: PartitionId,
        reader: &mut QueueReader,
        writer: &mut Writer,
        is_held: impl Fn(Position) -> bool,
    ) -> Result<()> {
        let lost = self.window.lost_offsets(is_held);
        let mut unfinished = lost.clone();
        if !lost.is_empty() {
            // This member may have lost the partition without knowing, and its successor may have finished and deleted the jobs.
            reader.catch_up()?;
            let finished_below = reader.state().milestone(id).map_or(0, |milestone| milestone.offset);
            for range in &mut unfinished {
                range.start = range.start.max(finished_below);
            }
            unfinished.retain(|range| !range.is_empty());
        }
        if let Some(loss) = Loss::unrecorded(reader.state(), id, unfinished) {
            let queue = reader.queue();
            let message = loss.describe(queue, &self.name);
            if queue.topics.is_retry(&self.name) {
                // The jobs of these copies would otherwise look done.
                writer.write_state(&[StateChange::Lost(reader.jobs_tag(), SystemClock.now())])?;
            }
            let change = StateChange::Loss { id, loss, is_reported: false };
            writer.write_state(std::slice::from_ref(&change))?;
            tracing::warn!(queue = &*queue.topics.jobs, "{message}");
            reader.apply(change);
        }
        self.window.skip_lost(&lost);
        Ok(())
    }
}

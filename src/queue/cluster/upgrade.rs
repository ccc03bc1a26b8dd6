//! The upgrade of a queue whose progress is in a share group, as release `58814e4d` kept it.
//!
//! librdkafka cannot read that progress. So the consumer group starts at the end of the topic, and one member consumes the earlier
//! jobs from the share group. It copies each to the retry topic, and then accepts it.
//!
//! A share group never says that it is empty, but it delivers its lowest offsets first. The upgrade is therefore complete once each
//! partition has delivered a record that was written after all earlier locks had expired. The member writes a probe for that, because
//! silence can also mean that the share coordinator is unavailable.

use std::collections::BTreeMap;
use std::time::Duration;

use super::job::{PortableJob, dead_letter_without_job, is_probe, probe_record};
use super::member::sleep;
use super::reader::QueueReader;
use super::retry_topic::RetryTopic;
use super::state::{StateChange, UpgradePhase, start_of};
use super::topics::{ClusterQueue, partitions_of};
use super::transport::{Boundary, SharedRecord, cluster_error};
use super::writer::Writer;
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{ConsumedRecord, Offset};
use crate::wait::{Completion, OneShot};

const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const ERROR_BACKOFF: Duration = Duration::from_secs(1);

/// How long the share group must be silent before its available jobs count as moved: after the join, and after its first record.
const SILENCE_AFTER_JOIN: Duration = Duration::from_secs(10);
const SILENCE_AFTER_RECORD: Duration = Duration::from_secs(1);

/// Kafka's default for the longest lock.
const LOCK_DURATION_MAX: Duration = Duration::from_secs(60);

fn end_offsets(ClusterQueue { topics, transport }: &ClusterQueue) -> Result<Vec<Offset>> {
    transport.list_offsets(&partitions_of(&topics.jobs, transport.describe(&topics.jobs)?.partitions), Boundary::End)
}

/// Returns the record that says where the jobs of a queue begin, if it is opened for the first time.
///
/// A topic that has never had a record is exempt from the upgrade. The records that another topic has already lost were never jobs.
pub(crate) fn start_record_of_new_queue(queue: &ClusterQueue) -> Result<Option<OwnedRecord>> {
    let ClusterQueue { topics, transport } = queue;
    let jobs = transport.describe(&topics.jobs)?;
    let partitions = partitions_of(&topics.jobs, jobs.partitions);
    if transport.list_offsets(&partitions, Boundary::End)?.iter().all(|end| *end == 0) {
        return Ok(Some(StateChange::Start(jobs.tag, Vec::new()).encode(topics)));
    }
    if transport.list_offsets(&partitions_of(&topics.state, 1), Boundary::End)? != [0] {
        return Ok(None);
    }
    Ok(Some(StateChange::First(jobs.tag, transport.list_offsets(&partitions, Boundary::Start)?).encode(topics)))
}

/// Returns the offsets below which a share group may have finished jobs, for a queue whose start is not decided.
pub(super) fn offsets_of_share_group(reader: &mut QueueReader) -> Result<Vec<Offset>> {
    let queue = reader.queue().clone();
    let ends = end_offsets(&queue)?;
    let names = partitions_of(&queue.topics.jobs, ends.len() as i32);
    let commits = reader.fetcher().committed(&names)?;
    if commits.iter().any(Option::is_some) {
        // The state topic was deleted, so only the commits know of an incomplete upgrade.
        let upgrade_end = |(name, commit)| reader.progress(name, commit).map(|progress| progress.upgrade_end);
        let ends: Vec<_> = names.iter().zip(commits).map(upgrade_end).collect::<Result<_>>()?;
        return Ok(if ends.iter().any(|end| 0 < *end) { ends } else { Vec::new() });
    }
    let has_share_group =
        ends.iter().any(|end| 0 < *end) && queue.transport.share_lock_duration(&queue.topics.jobs)?.is_some();
    Ok(if has_share_group { ends } else { Vec::new() })
}

/// Makes sure that the state has the start offsets of the consumer group.
pub(super) fn decide_start_offsets(reader: &mut QueueReader, writer: &mut Writer) -> Result<()> {
    let tag = reader.jobs_tag();
    if reader.state().start_offsets(tag).is_none() {
        writer.write_state(&[StateChange::Start(tag, offsets_of_share_group(reader)?)])?;
        reader.catch_up()?; // another member may have been first
    }
    reader
        .state()
        .start_offsets(tag)
        .map(drop)
        .ok_or_else(|| cluster_error("the queue's state is not readable yet", true))
}

/// The handle of the thread that moves the jobs. Dropping it stops the thread.
pub(super) struct Upgrade(Arc<Mover>);

struct Mover {
    retry_topic: Arc<RetryTopic>,
    tag: u64,
    start_offsets: Vec<Offset>,
    dead_letter_topic: Option<String>,
    is_stopped: AtomicBool,
    error: Mutex<Option<Error>>,
    ended: OneShot<()>,
}

impl Upgrade {
    pub(super) fn start(
        reader: &QueueReader,
        retry_topic: &Arc<RetryTopic>,
        dead_letter_topic: Option<String>,
    ) -> Result<Self> {
        let mover = Arc::new(Mover {
            retry_topic: Arc::clone(retry_topic),
            tag: reader.jobs_tag(),
            start_offsets: reader.state().start_offsets(reader.jobs_tag()).unwrap_or_default().to_vec(),
            dead_letter_topic,
            is_stopped: AtomicBool::new(false),
            error: Mutex::default(),
            ended: OneShot::default(),
        });
        let own = Arc::clone(&mover);
        let run = move || {
            let _ = own.retry(|| own.run()); // `retry` has reported the error
            own.ended.complete(());
        };
        reader.queue().transport.spawn(Box::new(run)).map(|()| Upgrade(mover))
    }

    /// Returns the thread's latest error once.
    pub(super) fn check(&self) -> Result<()> {
        self.0.error.lock().take().map_or(Ok(()), Err)
    }

    pub(super) fn stop_and_wait(self) {
        let mover = Arc::clone(&self.0);
        drop(self);
        mover.ended.wait_timeout(SILENCE_AFTER_JOIN);
    }
}

impl Drop for Upgrade {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Release);
    }
}

impl Mover {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    fn retry(&self, mut operation: impl FnMut() -> Result<()>) -> Result<()> {
        loop {
            match operation() {
                Err(error) if !self.is_stopped() => *self.error.lock() = Some(error),
                result => return result,
            }
            sleep(ERROR_BACKOFF);
        }
    }

    fn run(&self) -> Result<()> {
        let ClusterQueue { topics, transport } = self.retry_topic.queue();
        let lock_duration = transport.share_lock_duration(&topics.jobs)?.unwrap_or(LOCK_DURATION_MAX);
        // Kafka discards a record that was fetched too often, so nothing is fetched unless it can be copied.
        let mut writer = Writer::new(self.retry_topic.queue())?;
        writer.write_all(&[probe_record(&topics.retry, 0)])?;
        let mut client = transport.join_share_group(&topics.jobs)?;
        let (mut silent_since, mut has_fetched, mut is_moved) = (SystemClock.instant(), false, false);
        // The offset that each partition must still reach to prove that it has no earlier job.
        let mut awaited: Option<BTreeMap<i32, Offset>> = None;
        // A process that always stopped during its first fetch would use up the deliveries of the same records.
        while !(self.is_stopped() && (has_fetched || is_moved)) {
            let Some(records) = client.poll(POLL_TIMEOUT)? else {
                if self.is_stopped() {
                    break;
                }
                sleep(POLL_TIMEOUT);
                silent_since = SystemClock.instant();
                continue;
            };
            if !records.is_empty() {
                let is_earlier = |(record, _): &(ConsumedRecord, _)| {
                    record.offset < start_of(&self.start_offsets, record.partition.partition())
                };
                let (earlier, later): (Vec<_>, Vec<_>) = records.into_iter().partition(is_earlier);
                let is_silent = (has_fetched || is_moved) && earlier.is_empty();
                self.copy(&mut writer, earlier)?;
                client.accept_all()?;
                if !is_silent {
                    (silent_since, has_fetched, awaited) = (SystemClock.instant(), true, None);
                }
                let is_reached = |number, end| {
                    later.iter().any(|(record, _)| record.partition.partition() == number && end <= record.offset)
                };
                awaited.iter_mut().for_each(|awaited| awaited.retain(|number, end| !is_reached(*number, *end)));
            }
            let silence = SystemClock.instant() - silent_since;
            if !is_moved && silence >= if has_fetched { SILENCE_AFTER_RECORD } else { SILENCE_AFTER_JOIN } {
                writer.write_state(&[StateChange::Phase(self.tag, UpgradePhase::Moved)])?;
                is_moved = true;
            }
            if awaited.as_ref().is_some_and(BTreeMap::is_empty) && !self.is_stopped() {
                writer.write_state(&[StateChange::Phase(self.tag, UpgradePhase::Complete)])?;
                tracing::info!(queue = &*topics.jobs, "the queue no longer needs its share group");
                break;
            }
            // The probes are repeated, because another member of the share group may have taken them.
            if lock_duration.saturating_add(SILENCE_AFTER_JOIN) <= silence {
                let ends = (0..)
                    .zip(end_offsets(self.retry_topic.queue())?)
                    .filter(|(number, _)| 0 < start_of(&self.start_offsets, *number));
                let partitions = awaited.get_or_insert_with(|| ends.collect()).keys();
                writer.write_all(&Vec::from_iter(partitions.map(|number| probe_record(&topics.jobs, *number))))?;
                silent_since = SystemClock.instant();
            }
        }
        Ok(())
    }

    /// Copies jobs. A failed write is repeated even beyond the record's lock, because Kafka may have discarded it by then.
    fn copy(&self, writer: &mut Writer, records: Vec<SharedRecord>) -> Result<()> {
        let (topics, now) = (&self.retry_topic.queue().topics, SystemClock.now());
        // The record stays in the topic, so a dead letter with its position is better than a copy that can never be written.
        let pointer = |at: &ConsumedRecord, reason: &str| {
            let reason = format!("the record cannot be read: {reason}");
            Some(dead_letter_without_job(at, None, &topics.jobs, self.dead_letter_topic.as_ref()?, 0, &reason))
        };
        let successor = |(record, corruption): SharedRecord| {
            let mut position = ConsumedRecord::new(record.partition.clone(), record.offset);
            position.timestamp = record.timestamp; // a redrive recognizes the original by it
            let job = PortableJob::decode(topics, record);
            let copy = || Some(self.retry_topic.copy(&job, job.deliveries, job.record.timestamp.min(now)));
            Some((corruption.map_or_else(copy, |reason| pointer(&position, &reason))?, position))
        };
        let mut unwritten: Vec<_> =
            records.into_iter().filter(|(record, _)| !is_probe(record)).filter_map(successor).collect();
        self.retry(|| {
            let (results, mut outcome) =
                (writer.write(&Vec::from_iter(unwritten.iter().map(|(record, _)| record))), Ok(()));
            for ((record, position), result) in std::mem::take(&mut unwritten).into_iter().zip(results) {
                let Err(error) = result else { continue };
                let is_too_large = matches!(error.kind(), ErrorKind::RecordTooLarge { .. });
                let letter =
                    pointer(&position, "it exceeds the max.message.bytes of the retry topic").filter(|_| is_too_large);
                unwritten.push((letter.unwrap_or(record), position));
                // The error must not end the workers, because each restart would use one of the record's deliveries.
                outcome = Err(cluster_error(format!("could not copy a job from the share group: {error}"), true));
            }
            outcome
        })
    }
}

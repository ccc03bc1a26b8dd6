//! The deletion of finished jobs, for handles that have set [`delete_finished_after`](crate::queue::QueueConfig::delete_finished_after).
//!
//! A cluster does not record when a job has finished. So the state topic has a [`Milestone`] for each partition. Once that is old
//! enough, a pass deletes the records below it, and stores the next one. A partition thus has about one deletion per period,
//! however many processes run passes, and however briefly they live.
//!
//! A pass reads the commits from the cluster, so it does not depend on an assignment.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::backlog::{Backlog, PartitionBacklog};
use super::reader::QueueReader;
use super::state::{Milestone, StateChange};
use super::topics::ClusterQueue;
use super::transport::is_denied;
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::config::IsolationLevel;
use crate::error::{Error, Result};
use crate::queue::DeadLetter;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::types::{Offset, TopicPartition, whole_millis};
use crate::wait::{Completion, OneShot};

/// The shortest time for which finished jobs are kept. A caller of `finished` must see the end of a job before its record is gone.
const KEEP_TIME_MIN: Duration = Duration::from_secs(10);

/// The range of the time between two passes.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// A member's handle, which runs one pass at a time on another thread, so that no job waits for it.
pub(super) struct Cleaner {
    shared: Arc<CleanerCore>,
    next_pass: Instant,
    /// Completes when the latest pass has ended.
    pass_ended: Option<Arc<OneShot<()>>>,
}

struct CleanerCore {
    queue: ClusterQueue,
    keep_time: Duration,
    /// Whether an error of each kind was logged. An outage must not use up the warning about a missing permission.
    has_logged_retriable: AtomicBool,
    has_logged_permanent: AtomicBool,
    has_logged_letter: AtomicBool,
}

impl Cleaner {
    pub(super) fn new(queue: &ClusterQueue, keep_time: Duration) -> Self {
        let shared = Arc::new(CleanerCore {
            queue: queue.clone(),
            keep_time: keep_time.max(KEEP_TIME_MIN),
            has_logged_retriable: AtomicBool::new(false),
            has_logged_permanent: AtomicBool::new(false),
            has_logged_letter: AtomicBool::new(false),
        });
        Cleaner { shared, next_pass: SystemClock.instant(), pass_ended: None }
    }

    pub(super) fn start_pass_if_due(&mut self, writer: &Writer) {
        let now = SystemClock.instant();
        if now < self.next_pass || self.pass_ended.as_ref().is_some_and(|ended| ended.try_get().is_none()) {
            return;
        }
        self.next_pass = now + (self.shared.keep_time / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let ended = Arc::<OneShot<()>>::default();
        let signal = Arc::clone(&ended);
        let core = Arc::clone(&self.shared);
        let mut writer = writer.clone();
        let spawned = self.shared.queue.transport.spawn(Box::new(move || {
            if let Err(error) = core.run_pass(&mut writer) {
                core.log_once(&error);
            }
            signal.complete(());
        }));
        match spawned {
            Ok(()) => self.pass_ended = Some(ended),
            Err(error) => self.shared.log_once(&error),
        }
    }

    /// Waits for a running pass, which the end of a short-lived process would otherwise interrupt every time.
    pub(super) fn wait_for_pass(&self, timeout: Duration) {
        if let Some(ended) = &self.pass_ended {
            ended.wait_timeout(timeout);
        }
    }
}

impl CleanerCore {
    fn log_once(&self, error: &Error) {
        let has_logged = if error.is_retriable() { &self.has_logged_retriable } else { &self.has_logged_permanent };
        if self.queue.transport.check_open().is_ok() && !has_logged.swap(true, Ordering::Relaxed) {
            let topics = &self.queue.topics;
            let (jobs, retry) = (&topics.jobs, &topics.retry);
            let advice = if is_denied(error) {
                format!(
                    "; the deletion needs the permission Delete on topics {jobs} and {retry}, and Read on the dead-letter topic"
                )
            } else {
                String::new()
            };
            tracing::warn!(
                queue = &*topics.jobs,
                "finished jobs keep their disk space until a later attempt succeeds: {error}{advice}"
            );
        }
    }

    fn run_pass(&self, writer: &mut Writer) -> Result<()> {
        // This fails while a share group may still have jobs below the commits.
        let backlog = Backlog::new(self.queue.clone(), Some(IsolationLevel::ReadUncommitted));
        backlog.with_partitions(|reader, partitions| {
            let now = SystemClock.now();
            let mut expired = Vec::new();
            let mut milestones = Vec::new();
            for partition in &partitions {
                // The copy in the state topic replaces a commit that expires, so it must not point at deleted records either.
                let copied = reader.state().progress(partition.id).next_unfinished(0);
                let finished_below = partition.progress.next_unfinished(0).min(copied).min(partition.extent.end);
                match reader.state().milestone(partition.id) {
                    Some(old) if finished_below < old.offset => {} // the group was reset, so the period begins again
                    Some(old) if now < old.time.saturating_add(whole_millis(self.keep_time)) => continue,
                    _ if finished_below <= partition.extent.start => continue,
                    Some(old) if partition.extent.start < old.offset => expired.push((partition, old.offset)),
                    _ => {}
                }
                milestones.push(StateChange::Milestone(partition.id, Milestone { offset: finished_below, time: now }));
            }
            let deleted = self.delete(reader, &expired);
            // The milestones advance after an error too, so that one partition cannot hold back the others.
            deleted.and(writer.write_state(&milestones))
        })
    }

    /// Deletes the records of each partition below its offset, except those that a redrive needs.
    fn delete(&self, reader: &mut QueueReader, expired: &[(&PartitionBacklog, Offset)]) -> Result<()> {
        if expired.is_empty() {
            return Ok(());
        }
        let needed = self.queue.originals_of_letters(&reader.dead_letter_topic())?;
        let mut deletions = Vec::new();
        for &(PartitionBacklog { name, progress, extent, .. }, mut before) in expired {
            // After a truncation, new jobs may have the offsets of finished ones.
            reader.check_not_truncated(name, extent, progress)?;
            for (origin, offset) in &needed {
                if origin == name && extent.contains(offset) {
                    before = before.min(*offset);
                }
            }
            if !self.queue.topics.is_retry(name) {
                before = self.first_letter(reader, name, extent.start..before)?.unwrap_or(before);
            }
            if extent.start < before {
                deletions.push((name.clone(), before));
            }
        }
        if deletions.is_empty() {
            return Ok(());
        }
        reader.check_not_outdated()?; // the request names only the topic, and not its id
        self.queue.transport.delete_records(&deletions)
    }

    /// Returns the first of `offsets` that is a dead letter of another queue. Finishing such a job does not handle the letter, and only
    /// the records show that a topic receives letters.
    fn first_letter(
        &self,
        reader: &mut QueueReader,
        partition: &TopicPartition,
        offsets: Range<Offset>,
    ) -> Result<Option<Offset>> {
        let mut found = None;
        reader.scan_whole(partition, offsets.clone(), |offset, record| {
            if record.is_ok_and(|record| DeadLetter::new(record).is_some()) {
                found = Some(offset);
                return Ok(offsets.end);
            }
            Ok(offset + 1)
        })?;
        if let Some(offset) = found
            && !self.has_logged_letter.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "finished jobs from offset {offset} of {partition} on keep their disk space, because they include dead letters; \
                 do not set delete_finished_after for a queue of dead letters"
            );
        }
        Ok(found)
    }
}

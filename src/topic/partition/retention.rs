//! Deletion of old records and idle producers from a partition, and detection of records deleted unread.

use std::time::Duration;

use super::Partition;
use super::read_marks::{ConsumerReadPosition, DeletedUnreadRanges};
use crate::collections::HashMap;
use crate::error::{Error, Result};
use crate::log::{Log, OldestPart, RetentionStats, SpaceReclaimUrgency, SpoolMark, UnfinishedJobOffsets};
use crate::sync::{Arc, OnceLock, Ordering, Weak};
use crate::topic::topic_name::is_internal;
use crate::types::{Offset, Timestamp, whole_millis};

/// The layer that must store something before the records of a queue are deleted.
pub(crate) trait DeletionObserver: Send + Sync {
    /// Prepares for the loss of the records below `end`. After an error, they are kept. The caller holds no lock.
    fn before_deletion(&self, partition: &Partition, end: Offset) -> Result<()>;

    /// Prepares for the deletion of the records that are finished by now. They are kept unless this returns true. `is_urgent` says
    /// that the disk or the store is full. The caller holds a lock that defers wakers, and that an append may need.
    fn before_reclaim(&self, partition: &Partition, is_urgent: bool) -> Result<bool>;
}

pub(crate) type SharedDeletionObserver = Arc<OnceLock<Weak<dyn DeletionObserver>>>;

impl Partition {
    /// Tells the jobs layer that the records below `end` are about to be deleted, or skipped by the group of their queue.
    pub(crate) fn announce_deletion(&self, end: Offset) -> Result<()> {
        let observer = self.deletion_observer.get().and_then(Weak::upgrade);
        observer.map_or(Ok(()), |observer| observer.before_deletion(self, end))
    }

    /// Asks the jobs layer whether the finished records of a queue may be deleted now.
    pub(crate) fn announce_reclaim(&self, urgency: SpaceReclaimUrgency) -> Result<bool> {
        let observer = self.deletion_observer.get().and_then(Weak::upgrade);
        observer.map_or(Ok(true), |observer| observer.before_reclaim(self, urgency.is_short_of_space()))
    }

    /// Allows the broker to delete the records below the offset `before`. The call does no I/O and takes no lock, so a buffer or a
    /// write-ahead log can make it after every record. An offset below an earlier one has no effect. The call overrides `retention.groups`.
    ///
    /// The broker deletes the records about once a second, at once when a writer lacks space, and when it closes. Until then they stay
    /// readable, and the [log start](Partition::log_start) does not move. **After a crash, they can be back.** Use
    /// [`delete_records`](Partition::delete_records) if they must be gone when the call returns.
    ///
    /// The partition counts as a [spool](crate::manual::buffer) from then on: if retention or `store.full.policy` deletes a record that
    /// was not released, the broker logs a warning and counts it.
    ///
    /// ```
    /// # use thalweg::{Broker, FetchOptions, ProducerRecord, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// broker.create_topic("spool", 1, TopicConfig::new().retention(None))?;
    /// # let name = TopicPartition::new("spool", 0);
    /// # broker.partition_writer(&name)?.append(ProducerRecord::new("spool", "21.5"))?;
    /// let spool = broker.partition(&name)?;
    /// let records = spool.fetch(spool.log_start()?, &FetchOptions::new())?.decode(true)?;
    /// // Ship the records, and then:
    /// spool.release(records.next_offset())?;
    /// broker.close()?;
    /// assert_eq!(spool.log_start()?, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) for an offset that is negative or above the high watermark.
    /// - [`PolicyViolation`](crate::ErrorKind::PolicyViolation) for a queue, or a topic that is only compacted.
    /// - [`InvalidTopic`](crate::ErrorKind::InvalidTopic) for an internal topic.
    /// - [`Closed`](crate::ErrorKind::Closed), or the error of a partition that has become read-only.
    ///
    /// The broker logs an error of the deletion itself, and tries again.
    #[inline]
    pub fn release(&self, before: Offset) -> Result<()> {
        let log = self.log()?;
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::closed().in_partition(&self.name));
        }
        if log.released_below().is_none() && is_internal(self.name.topic()) {
            return Err(Error::invalid_topic(
                self.name.topic(),
                "only the broker can delete the records of an internal topic",
            ));
        }
        log.release(before)
    }

    /// Returns the group of `retention.groups` that was furthest behind at the last check.
    pub(in crate::topic) fn slowest_group(&self) -> Option<String> {
        self.slowest_group.lock().clone()
    }

    pub(in crate::topic) fn set_slowest_group(&self, group: &str) {
        group.clone_into(self.slowest_group.lock().get_or_insert_default());
    }

    /// Deletes the records below the offset `before`, and returns the new log start. It takes several syncs, which
    /// [`release`](Partition::release) leaves to the background.
    ///
    /// The result is larger than `before` if the log already started after it. The deletion is durable when the call returns.
    ///
    /// Records that were already fetched stay readable. The space of a deleted segment is freed when its last reader drops it. A
    /// partly deleted segment keeps its space until the rest of it is deleted. The file of a small active segment can stay until the
    /// next retention check.
    ///
    /// The call marks the partition as a [spool](crate::manual::buffer), also for later processes. If retention or
    /// `store.full.policy` then deletes one of the remaining records, the broker logs a warning and counts it. If groups read the
    /// partition, their progress counts instead. The mark is the file
    /// `thalweg-spool` in the partition's directory. Delete it if the application stops deleting records. Backups do not carry it, and
    /// neither the command nor a Kafka client creates it. To track a spool from its start, call `delete_records(0)`, which deletes nothing.
    ///
    /// # Errors
    ///
    /// - [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) for an offset that is negative or above the high watermark.
    /// - [`PolicyViolation`](crate::ErrorKind::PolicyViolation) for a topic that is only compacted.
    /// - [`Closed`](crate::ErrorKind::Closed) if the broker is closed.
    /// - A disk error.
    pub fn delete_records(&self, before: Offset) -> Result<Offset> {
        let log = self.log()?;
        self.fail_if_topic_deleted(log.check_records_can_be_deleted(before))?;
        // The share groups of a queue tell which of its records are finished.
        if !is_internal(self.name().topic()) && !log.config().get_retention_share_hold() && self.has_directory() {
            log.mark_as_spool(SpoolMark::DeleteRecords);
        }
        self.delete_records_once(before)
    }

    /// Like [`delete_records`](Partition::delete_records), for an operator or a mirror. It does not mark the partition as a spool.
    pub(crate) fn delete_records_once(&self, before: Offset) -> Result<Offset> {
        self.fail_if_topic_deleted(self.log()?.check_records_can_be_deleted(before))?;
        self.announce_deletion(before)?;
        let log_start = self.log()?.delete_records(before, self.clock.now());
        self.wake_all(); // fetches below the new log start must now fail
        self.fail_if_topic_deleted(log_start)
    }

    /// Deletes the records that the topic's retention settings allow, and returns the bytes freed.
    pub(in crate::topic) fn enforce_retention(&self) -> Result<u64> {
        let (log, now) = (self.log()?, self.clock.now());
        let deleted = log.enforce_retention(now, true);
        let trims = deleted.is_ok() && log.needs_trim_for_retention_bytes() && !is_internal(self.name().topic());
        let trimmed = if trims { log.trim_first_segment(true, now) } else { Ok(0) };
        // Wake the partition's waiters if segments were deleted, and also after an error. A failed call may still have
        // moved the log start, or marked the log as failed.
        if trims || !matches!(deleted, Ok(RetentionStats { segments: 0, .. })) {
            self.wake_all();
        }
        self.fail_if_topic_deleted(deleted.and_then(|deleted| Ok(deleted.bytes + trimmed?)))
    }

    /// Frees the space of a queue's completed records, and returns the bytes freed. The caller must wake the waiters.
    pub(in crate::topic) fn reclaim_space_of_completed_jobs(
        &self,
        unfinished: &UnfinishedJobOffsets,
        urgency: SpaceReclaimUrgency,
    ) -> Result<u64> {
        let (log, now) = (self.log()?, self.clock.now());
        log.record_share_group_progress(unfinished);
        let deleted = log.enforce_retention(now, true);
        let rewritten = log.remove_finished_jobs(unfinished, urgency, now);
        self.fail_if_topic_deleted(deleted.and_then(|deleted| Ok(deleted.bytes + rewritten?)))
    }

    /// See [`Log::oldest_evictable_part`].
    pub(in crate::topic) fn oldest_evictable_part(
        &self,
        previous: Option<OldestPart>,
        may_trim: bool,
    ) -> Option<OldestPart> {
        self.log().ok()?.oldest_evictable_part(previous, may_trim, self.clock.now())
    }

    /// Deletes the records up to the end of `part`, and returns the bytes freed. The caller must wake the waiters after releasing its locks.
    pub(in crate::topic) fn evict(&self, part: OldestPart) -> Result<u64> {
        self.fail_if_topic_deleted(self.log()?.evict(part, self.clock.now()))
    }

    /// Removes the state of idempotent producers that have been idle for at least `idle_max` at `now`, and returns
    /// their number.
    pub(crate) fn expire_producers(&self, now: Timestamp, idle_max: Duration) -> Result<usize> {
        Ok(self.log()?.expire_producers(now, whole_millis(idle_max)))
    }

    /// Registers a consumer that starts reading this partition for `group`, and returns the handle through which it
    /// updates its read position.
    pub(crate) fn register_consumer_position(&self, group: &Arc<str>) -> Arc<ConsumerReadPosition> {
        self.consumer_positions.lock().add(group)
    }

    /// Records, for each consumer group, which deleted offsets it had not read yet. A consumer calls this before it
    /// moves its position past deleted records.
    pub(crate) fn record_offsets_deleted_unread(&self) {
        let log_start = self.log.as_ref().map_or(0, Log::log_start);
        self.consumer_positions.lock().record_offsets_deleted_unread(log_start);
    }

    /// Returns whether a consumer of `group` in this process has the partition assigned.
    pub(crate) fn has_consumer_of(&self, group: &str) -> bool {
        self.consumer_positions.lock().has_consumer_of(group)
    }

    /// Returns the first offset that each group with a consumer on this partition has not fetched.
    pub(crate) fn read_positions(&self) -> HashMap<Arc<str>, Offset> {
        self.consumer_positions.lock().positions_by_group()
    }

    /// Returns, for each group with a consumer on this partition, the offsets that were deleted before the group had
    /// read them. Each range is returned only once.
    pub(crate) fn take_ranges_deleted_unread(&self) -> DeletedUnreadRanges {
        let log_start = self.log.as_ref().map_or(0, Log::log_start);
        self.consumer_positions.lock().take_ranges_deleted_unread(log_start)
    }
}

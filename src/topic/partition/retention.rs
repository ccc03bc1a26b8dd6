//! Removing old records and producers, and noticing what was removed unread.

use std::time::Duration;

use super::Partition;
use super::read_marks::{ReadMark, Unread};
use crate::error::Result;
use crate::log::{Log, OldestSegment, Removed, UnfinishedOffsets, Urgency};
use crate::sync::Arc;
use crate::types::{Offset, Timestamp};

impl Partition {
    /// Deletes the records below the offset `before`, and returns the new log start.
    ///
    /// The result is larger than `before` if the log already started after it. The deletion is durable when the call returns.
    ///
    /// Records that were already fetched stay readable. The space of a deleted segment is freed when its last reader drops it. A
    /// partly deleted segment keeps its space until the rest of it is deleted.
    ///
    /// # Errors
    ///
    /// - [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) for an offset that is negative or above the high watermark.
    /// - [`PolicyViolation`](crate::ErrorKind::PolicyViolation) for a topic that is only compacted.
    /// - [`Closed`](crate::ErrorKind::Closed) if the broker is closed.
    /// - A disk error.
    pub fn delete_records(&self, before: Offset) -> Result<Offset> {
        let log_start = self.log()?.delete_records(before, self.clock.now());
        self.wake_all(); // who waits below the new start has to look again
        self.unless_deleted(log_start)
    }

    /// Removes what the topic's settings let go; by its age only if `ages_count`.
    pub(in crate::topic) fn enforce_retention(&self, ages_count: bool) -> Result<Removed> {
        let removed = self.log()?.enforce_retention(self.clock.now(), ages_count);
        // An error can come after the log start has moved, and can be that of a log that fails for good.
        if !matches!(removed, Ok(Removed { segments: 0, .. })) {
            self.wake_all();
        }
        self.unless_deleted(removed)
    }

    /// Frees the space of the finished records of a queue, and returns its size. The caller wakes the waiters.
    pub(in crate::topic) fn free_finished(&self, unfinished: &UnfinishedOffsets, urgency: Urgency) -> Result<u64> {
        let (log, now) = (self.log()?, self.clock.now());
        log.note_shared(unfinished);
        let deleted = log.enforce_retention(now, true);
        let rewritten = log.remove_finished(unfinished, urgency, now);
        self.unless_deleted(deleted.and_then(|deleted| Ok(deleted.bytes + rewritten?)))
    }

    /// The first segment, if it may go. With `is_active` the one that is appended to, where there is no other.
    pub(in crate::topic) fn oldest_segment(&self, is_active: bool) -> Option<OldestSegment> {
        self.log().ok()?.oldest_segment(is_active, self.clock.now())
    }

    /// Removes a segment that [`oldest_segment`](Partition::oldest_segment) returned. The caller wakes those who wait when
    /// it holds no lock any more.
    pub(in crate::topic) fn remove_oldest(&self, oldest: OldestSegment) -> Result<Removed> {
        self.unless_deleted(self.log()?.remove_oldest(oldest, self.clock.now()))
    }

    /// Forgets idempotent producers that have been idle for `idle_max` or longer at `now`. Returns how many.
    pub(crate) fn expire_producers(&self, now: Timestamp, idle_max: Duration) -> Result<usize> {
        let limit = i64::try_from(idle_max.as_millis()).unwrap_or(i64::MAX);
        Ok(self.log()?.expire_producers(now, limit))
    }

    /// A consumer begins to read it for a group.
    pub(crate) fn mark_for(&self, group: &Arc<str>) -> Arc<ReadMark> {
        self.read_marks.add(group)
    }

    /// Takes note of who has not read what is deleted by now, before a reader goes on behind that.
    pub(crate) fn note_unread(&self) {
        self.read_marks.look(self.log.as_ref().map_or(0, Log::log_start));
    }

    /// What was deleted since this was asked last and not read by those groups that have a consumer here.
    pub(crate) fn take_unread(&self) -> Unread {
        self.read_marks.take_unread(self.log.as_ref().map_or(0, Log::log_start))
    }
}

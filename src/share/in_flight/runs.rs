//! The states of unfinished records. Each value describes a run of consecutive records in the same state.

use super::{DeliveryRange, LockRequest, Micros};
use crate::share::run_map::consecutive_offsets;
use crate::types::Offset;

/// A range of consecutive records that any member may acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AvailableOffsetRun {
    pub(super) last: Offset,
    pub(super) delivery_count: i16,
    /// Whether a crash interrupted the last delivery.
    pub(super) was_interrupted_by_crash: bool,
}

/// Like [`Micros`], but negative for a time before the broker was opened.
pub(super) type DueTime = i64;

pub(super) fn due_time(time: Micros) -> DueTime {
    DueTime::try_from(time).unwrap_or(DueTime::MAX)
}

/// A range of consecutive records that become available at a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DelayedOffsetRun {
    pub(super) last: Offset,
    pub(super) due: DueTime,
    pub(super) delivery_count: i16,
}

/// A range of consecutive records that a member has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) struct AcquiredOffsetRun {
    pub(in crate::share) last: Offset,
    pub(in crate::share) delivery_id: u64,
    pub(in crate::share) acquired_at: Micros,
    pub(in crate::share) lock_expiry: Micros,
    pub(in crate::share) member: u32,
    pub(in crate::share) delivery_count: i16,
    pub(super) is_poison_suspect: bool,
    /// Whether a job handler in this process is processing the record.
    pub(super) has_handler: bool,
    /// Whether its time limit has passed, and the lock is kept only until the handler returns.
    pub(super) is_overdue: bool,
    /// Whether its worker can [claim it](super::lent) from the next broker.
    pub(in crate::share) is_lent: bool,
    pub(super) pending_change: PendingChange,
}

/// The state change of a range of acquired records that is being written to the state log, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PendingChange {
    Nothing,
    /// The change finishes the records.
    Finishing,
    /// The change leaves the records unfinished.
    Updating,
}

/// A range of consecutive records that wait to be written to the dead-letter topic and archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ArchivingOffsetRun {
    pub(super) last: Offset,
    pub(super) delivery_count: i16,
    /// Whether the dead letters are durable, although the state log does not record that yet.
    pub(super) is_dead_letter_written: bool,
    /// Whether the change that archives the records is being written.
    pub(super) is_archive_write_pending: bool,
}

impl AvailableOffsetRun {
    /// Creates a run whose last delivery, if any, was not interrupted by a crash.
    pub(super) fn new(last: Offset, delivery_count: i16) -> Self {
        AvailableOffsetRun { last, delivery_count, was_interrupted_by_crash: false }
    }
}

impl AcquiredOffsetRun {
    /// Creates the run that ends with `range`, without a pending change.
    pub(super) fn new(range: DeliveryRange, delivery_count: i16, lock: LockRequest) -> Self {
        AcquiredOffsetRun {
            last: range.last,
            delivery_id: range.delivery_id,
            acquired_at: lock.since,
            lock_expiry: lock.until,
            member: lock.member,
            delivery_count,
            is_poison_suspect: false,
            has_handler: lock.has_handler,
            is_overdue: false,
            is_lent: lock.is_lent,
            pending_change: PendingChange::Nothing,
        }
    }
}

impl DelayedOffsetRun {
    /// Returns the due time, or 0 if that was before the broker was opened.
    pub(super) fn available_at(&self) -> Micros {
        self.due.max(0).unsigned_abs()
    }
}

impl ArchivingOffsetRun {
    /// Creates a run whose dead letters are not written yet.
    pub(super) fn new(last: Offset, delivery_count: i16) -> Self {
        ArchivingOffsetRun { last, delivery_count, is_dead_letter_written: false, is_archive_write_pending: false }
    }
}

consecutive_offsets!(AvailableOffsetRun, merged_by(delivery_count, was_interrupted_by_crash));
consecutive_offsets!(DelayedOffsetRun); // each run has its own due time
consecutive_offsets!(AcquiredOffsetRun); // each run has its own lock
consecutive_offsets!(ArchivingOffsetRun, merged_by(delivery_count, is_dead_letter_written, is_archive_write_pending));

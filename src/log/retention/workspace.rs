//! The workspace of a queue: the disk space that is reserved so that the queue can be drained on a full disk.
//!
//! Finishing jobs writes share state and dead letters, and freeing a segment may first copy its unfinished jobs. Two
//! rules ensure space for that: a queue's segments are small relative to its log, and the reserve grows with the log.

use crate::log::log::Log;
use crate::types::FilePos;

/// A queue rolls its segments before `segment.bytes` to keep them small, but not before they have this many bytes.
const QUEUE_EARLY_ROLL_BYTES_MIN: u64 = 1 << 20;

/// Maximum number of bytes that a queue adds to the disk space reserve for share group state. It covers the state
/// snapshots for 100,000 waiting records, the default limit.
const SHARE_STATE_DISK_WORKSPACE_BYTES_MAX: u64 = 8 << 20;

/// A queue's share of the disk space reserve (its workspace) changes in multiples of this many bytes. For a queue that
/// needs less, `store.reserve.bytes` suffices.
const DISK_WORKSPACE_STEP_BYTES: u64 = 512 << 10;

/// A queue's share of the disk space reserve (its workspace) is recomputed whenever a segment has grown by this many
/// bytes.
const DISK_WORKSPACE_CHECK_INTERVAL_BYTES: u64 = 64 << 10;

impl Log {
    /// Returns whether this log is a queue, whose space is freed as share groups finish its records.
    pub(crate) fn is_job_queue(&self) -> bool {
        let config = self.config();
        config.get_retention_share_hold() && config.get_cleanup_policy().deletes()
    }

    /// Returns whether a queue's active segment of `len` bytes has reached a sixteenth of the log.
    pub(in crate::log) fn should_roll_queue_segment_early(&self, len: FilePos) -> bool {
        let len = u64::from(len);
        QUEUE_EARLY_ROLL_BYTES_MIN <= len
            && self.is_job_queue()
            && !self.config().get_preallocate()
            && self.size() / 16 <= len
    }

    /// Returns the bytes of disk space to reserve so that this queue can be drained on a full disk. That is an eighth
    /// of the log's size: half of it for rewriting one segment, and half for share group state.
    fn queue_disk_workspace_for_log_size(&self) -> u64 {
        let size = self.size();
        let max_bytes = self.config().get_segment_bytes() + SHARE_STATE_DISK_WORKSPACE_BYTES_MAX;
        (size / 8).min(max_bytes).max(size.min(QUEUE_EARLY_ROLL_BYTES_MIN)) / DISK_WORKSPACE_STEP_BYTES
            * DISK_WORKSPACE_STEP_BYTES
    }

    /// Grows the disk space reserve after a queue has grown by `bytes`. If the disk has no space for that, the next
    /// append is rejected.
    pub(in crate::log) fn grow_queue_disk_workspace(&self, bytes: usize) {
        let end = u64::from(self.view.load().active().written_end().file_pos);
        let has_crossed_boundary = end % DISK_WORKSPACE_CHECK_INTERVAL_BYTES <= bytes as u64;
        if has_crossed_boundary && self.is_job_queue() {
            self.context.disk_space_reserve.grow_queue_disk_workspace(self.queue_disk_workspace_for_log_size());
        }
    }

    /// Returns the bytes of reserved disk space that this queue still needs in order to be drained on a full disk.
    /// Allows for large segments that remain from a time when the queue was longer.
    pub(crate) fn required_queue_disk_workspace(&self) -> u64 {
        let largest = self.view.load().segments().iter().map(|segment| segment.written_end().file_pos).max();
        self.queue_disk_workspace_for_log_size()
            .max(u64::from(largest.unwrap_or(0)) / DISK_WORKSPACE_STEP_BYTES * DISK_WORKSPACE_STEP_BYTES)
    }
}

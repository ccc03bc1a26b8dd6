//! The workspace of a queue: the disk space that is reserved so that the queue can be drained on a full disk.
//!
//! Finishing jobs writes share state and dead letters, and freeing a segment may first copy its unfinished jobs. Two
//! rules ensure space for that: a queue's segments are small relative to its log, and the reserve grows with the log.

use crate::log::log::Log;
use crate::types::FilePos;

/// A queue's segment is not rolled early below this size.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// The maximum workspace for share state. It covers the snapshots of the 100,000 waiting records that are allowed by
/// default.
const STATE_BYTES_MAX: u64 = 8 << 20;

/// The workspace changes in multiples of this size. A smaller queue is covered by `store.reserve.bytes`.
const WORKSPACE_STEP_BYTES: u64 = 512 << 10;

/// The workspace is checked whenever a segment has grown by this much.
const CHECK_BYTES: u64 = 64 << 10;

impl Log {
    /// Returns whether this log is a queue, whose space is freed as share groups finish its records.
    pub(crate) fn is_queue(&self) -> bool {
        let config = self.config();
        config.get_retention_share_hold() && config.get_cleanup_policy().deletes()
    }

    /// Returns whether a queue's active segment of `len` bytes has reached a sixteenth of the log.
    pub(in crate::log) fn is_large_for_queue(&self, len: FilePos) -> bool {
        let len = u64::from(len);
        SEGMENT_BYTES_MIN <= len && self.is_queue() && !self.config().get_preallocate() && self.size() / 16 <= len
    }

    /// Returns the workspace for the current size: an eighth of the log, half for one segment and half for share state.
    fn workspace_for_size(&self) -> u64 {
        let size = self.size();
        let max_bytes = self.config().get_segment_bytes() + STATE_BYTES_MAX;
        (size / 8).min(max_bytes).max(size.min(SEGMENT_BYTES_MIN)) / WORKSPACE_STEP_BYTES * WORKSPACE_STEP_BYTES
    }

    /// Grows the reserve after a queue has grown by `bytes`. If the disk has no space for that, the next append is
    /// rejected.
    pub(in crate::log) fn grow_workspace(&self, bytes: usize) {
        let end = u64::from(self.view.load().active().written().file_pos);
        let has_crossed_boundary = end % CHECK_BYTES <= bytes as u64;
        if has_crossed_boundary && self.is_queue() {
            self.context.reserve.grow_workspace(self.workspace_for_size());
        }
    }

    /// Returns the workspace in bytes that the log still needs, allowing for large segments left from an earlier
    /// backlog.
    pub(crate) fn workspace(&self) -> u64 {
        let largest = self.view.load().segments().iter().map(|segment| segment.written().file_pos).max();
        self.workspace_for_size().max(u64::from(largest.unwrap_or(0)) / WORKSPACE_STEP_BYTES * WORKSPACE_STEP_BYTES)
    }
}

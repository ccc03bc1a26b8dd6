//! The part of the disk space reserve that is set aside for a job queue (its workspace), so that its jobs can still be
//! processed and deleted on a full disk.
//!
//! Emptying a queue needs disk space. Finishing jobs writes share group state and dead letters, and a segment's
//! unfinished jobs may have to be copied before the segment is deleted. Two rules ensure that this space exists: a
//! queue's segments are kept small relative to its log, and the disk space reserve grows with the log.
//!
//! Compaction also copies a segment before it frees one, so a compacted log gets a workspace once the disk is half full.

use crate::cap::Cap;
use crate::config::TopicConfig;
use crate::log::log::Log;

/// The minimum size in bytes at which a job queue rolls a segment early. Queues roll before reaching `segment.bytes`,
/// so that a segment can be rewritten with little free disk space.
const QUEUE_EARLY_ROLL_BYTES_MIN: Cap<u64> = Cap::new(1 << 20, 1024);

/// Maximum number of bytes that a queue adds to the disk space reserve for share group state. It covers the state
/// snapshots for 100,000 waiting records, the default limit.
const SHARE_STATE_DISK_WORKSPACE_BYTES_MAX: u64 = 8 << 20;

/// The disk space that is reserved for a job queue is rounded down to a multiple of this many bytes. A queue that needs
/// less than that relies on the general reserve, `store.reserve.bytes`.
const DISK_WORKSPACE_STEP_BYTES: u64 = 512 << 10;

/// The disk space that is reserved for a job queue is recomputed whenever its active segment has grown by this many
/// bytes.
const DISK_WORKSPACE_CHECK_INTERVAL_BYTES: Cap<u64> = Cap::new(64 << 10, 512);

impl Log {
    /// Returns whether this log is a queue, whose space is freed as share groups finish its records.
    pub(crate) fn is_job_queue(&self) -> bool {
        self.config().is_job_queue()
    }

    /// Returns the size in bytes at which a job queue rolls its active segment, even below `segment.bytes`. That is a sixteenth of the
    /// log, unless the segment would be very small. Returns `None` for other logs, and for preallocated segments.
    pub(super) fn queue_roll_len(&self, config: &TopicConfig) -> Option<u64> {
        let rolls_early = config.is_job_queue() && !config.get_preallocate();
        rolls_early.then(|| (self.size() / 16).max(QUEUE_EARLY_ROLL_BYTES_MIN.get()))
    }

    /// Returns the bytes of disk space to reserve so that this queue can be drained on a full disk. That is an eighth
    /// of the log's size: half of it for rewriting one segment, and half for share group state.
    fn queue_workspace_for_log_size(&self) -> u64 {
        let size = self.size();
        let max_bytes = self.config().get_segment_bytes() + SHARE_STATE_DISK_WORKSPACE_BYTES_MAX;
        (size / 8).min(max_bytes).max(size.min(QUEUE_EARLY_ROLL_BYTES_MIN.get())) / DISK_WORKSPACE_STEP_BYTES
            * DISK_WORKSPACE_STEP_BYTES
    }

    /// Returns the bytes of disk space to reserve so that this log can be compacted on a full disk.
    fn compaction_workspace(&self) -> u64 {
        let usage = &self.context.disk_usage;
        let is_needed = usage.disk_capacity_bytes() / 2 <= usage.bytes()
            && self.config().get_cleanup_policy().compacts()
            && !self.partition().topic().starts_with("__");
        let bytes = if is_needed { self.size().min(self.target_segment_bytes()) } else { 0 };
        bytes / DISK_WORKSPACE_STEP_BYTES * DISK_WORKSPACE_STEP_BYTES
    }

    /// Enlarges the disk space reserve to match the size of this log, after `bytes` were appended to it. If the
    /// disk has no space for the larger reserve, the next append is rejected.
    pub(in crate::log) fn grow_disk_workspace(&self, bytes: usize) {
        let end = u64::from(self.view.load().active().written_end().file_pos);
        let has_crossed_boundary = end % DISK_WORKSPACE_CHECK_INTERVAL_BYTES.get() <= bytes as u64;
        if has_crossed_boundary {
            let needed =
                if self.is_job_queue() { self.queue_workspace_for_log_size() } else { self.compaction_workspace() };
            if 0 < needed {
                self.context.disk_space_reserve.grow_disk_workspace(needed);
            }
        }
    }

    /// Returns how many bytes of disk space must stay reserved so that this log can shrink on a full disk. For a queue it
    /// accounts for rewriting the largest segment, which may date from a time when the queue was longer.
    pub(crate) fn required_disk_workspace(&self) -> u64 {
        if !self.is_job_queue() {
            return self.compaction_workspace();
        }
        let largest = self.view.load().segments().iter().map(|segment| segment.written_end().file_pos).max();
        self.queue_workspace_for_log_size()
            .max(u64::from(largest.unwrap_or(0)) / DISK_WORKSPACE_STEP_BYTES * DISK_WORKSPACE_STEP_BYTES)
    }
}

//! The size at which a segment rolls. Space is freed in whole segments, so they must be small relative to the limits in force.

use std::time::Duration;

use crate::cap::Cap;
use crate::config::TopicConfig;
use crate::log::log::Log;
use crate::segment::SegmentEnd;
use crate::types::{FilePos, Offset};

/// No limit makes a segment roll below this size, because each roll costs several syncs.
pub(super) const EARLY_ROLL_BYTES_MIN: Cap<u64> = Cap::new(128 << 10, 512);

/// The same for the size of the disk, which the user has not chosen as a limit.
const DISK_ROLL_BYTES_MIN: Cap<u64> = Cap::new(1 << 20, 1024);

/// The size from which an active segment rolls once half of its records are deleted.
const DELETED_ROLL_BYTES_MIN: Cap<FilePos> = Cap::new(4 << 20, 512);

impl Log {
    /// Returns whether an active segment of `len` bytes should roll although it has not reached `segment.bytes`.
    pub(in crate::log) fn should_roll_early(&self, config: &TopicConfig, len: FilePos) -> bool {
        EARLY_ROLL_BYTES_MIN.get() <= u64::from(len) && self.early_roll_len(config) <= u64::from(len)
    }

    /// Returns the size in bytes from which the active segment should roll, even if it has not reached `segment.bytes`.
    pub(in crate::log) fn early_roll_len(&self, config: &TopicConfig) -> u64 {
        let for_queue = self.queue_roll_len(config).unwrap_or(u64::MAX).max(EARLY_ROLL_BYTES_MIN.get());
        self.segment_bytes_under_limits(config).min(for_queue)
    }

    /// Returns the size in bytes up to which segments grow or are merged.
    pub(in crate::log) fn target_segment_bytes(&self) -> u64 {
        let config = self.config();
        self.segment_bytes_under_limits(&config).min(config.get_segment_bytes())
    }

    /// Returns the largest segment that suits `retention.bytes`, `store.max.bytes` and the size of the disk.
    fn segment_bytes_under_limits(&self, config: &TopicConfig) -> u64 {
        let usage = &self.context.disk_usage;
        let for_retention = size_limit(config).map_or(u64::MAX, |limit| limit / 10);
        // The active segments of all logs together stay within an eighth of the store. A log that is larger than its share has
        // larger segments, so that many idle partitions do not force a busy one into thousands of files.
        let for_total = |limit: u64| {
            let share = limit / usage.written_log_count().max(1);
            (if limit / 2 <= share { limit / 2 } else { share.max(self.size()).min(limit / 2) }) / 8
        };
        let for_store = usage.limit_bytes().map_or(u64::MAX, for_total);
        // A preallocated segment has its space already.
        let capacity = if config.get_preallocate() { u64::MAX } else { usage.disk_capacity_bytes() };
        let for_disk = for_total(capacity).max(DISK_ROLL_BYTES_MIN.get());
        for_retention.min(for_store).min(for_disk).max(EARLY_ROLL_BYTES_MIN.get())
    }

    /// Returns by how many bytes the log exceeds `retention.bytes`. It is 0 for a queue, whose share groups decide what it keeps.
    pub(in crate::log) fn excess_bytes(&self) -> u64 {
        size_limit(&self.config()).map_or(0, |limit| self.size().saturating_sub(limit))
    }

    /// Like [`excess_bytes`](Log::excess_bytes), for a deletion that does not exclude changes of the settings. It reads the size first,
    /// or an old limit could meet records that were appended after it was raised.
    pub(in crate::log) fn excess_bytes_to_delete(&self) -> u64 {
        let size = self.size();
        size_limit(&self.config()).map_or(0, |limit| size.saturating_sub(limit))
    }

    /// Returns whether the oldest segment is beyond `retention.bytes`, and the excess is worth the syncs of a deletion.
    pub(crate) fn has_excess_segment(&self) -> bool {
        let excess = self.excess_bytes();
        let is_beyond = |first: &crate::segment::Segment| u64::from(first.written_end().file_pos) <= excess;
        EARLY_ROLL_BYTES_MIN.get() <= excess && self.view.load().segments().first().is_some_and(|it| is_beyond(it))
    }

    /// Returns whether the log is so far beyond `retention.bytes` that its writers should wait for a deletion.
    pub(crate) fn is_far_beyond_retention_bytes(&self) -> bool {
        8 * EARLY_ROLL_BYTES_MIN.get() <= self.excess_bytes()
    }

    /// Returns whether a segment from before the current `retention.bytes` keeps the log far beyond it.
    pub(crate) fn needs_trim_for_retention_bytes(&self) -> bool {
        self.is_far_beyond_retention_bytes() && self.size() / 4 <= self.excess_bytes()
    }
}

/// Returns whether a deletion up to `log_start` should roll the active segment, which spans `base..end`. A later deletion can then
/// free it, even if the application never deletes its newest records.
pub(super) fn should_roll_for_deletion(base: Offset, end: SegmentEnd, log_start: Offset) -> bool {
    let is_mostly_deleted = DELETED_ROLL_BYTES_MIN.get() <= end.file_pos && end.offset - log_start <= log_start - base;
    0 < end.file_pos && (end.offset <= log_start || is_mostly_deleted)
}

/// Returns the age of its first batch from which a retention check rolls an active segment of `len` bytes, in a log of `segment_count`
/// segments. A large one spans an eighth of `retention`, so that expired records take little space. A small one is not worth its
/// files until it keeps expired records.
pub(super) fn age_to_roll_for_expiry(retention: Duration, len: FilePos, segment_count: usize) -> Option<Duration> {
    let is_large = EARLY_ROLL_BYTES_MIN.get() <= u64::from(len);
    if is_large { Some(retention / 8) } else { (0 < len && segment_count == 1).then_some(retention) }
}

fn size_limit(config: &TopicConfig) -> Option<u64> {
    config.get_retention_bytes().filter(|_| config.expires_records() && !config.get_retention_share_hold())
}

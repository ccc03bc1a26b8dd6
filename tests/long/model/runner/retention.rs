//! The model of record deletion and retention.

use thalweg::{ErrorKind, Offset};

use super::log::{Log, Segment};
use super::op::{FUTURE, InjectedBug};

impl Log {
    /// Deletes the records below `before` and returns the log start.
    pub fn delete(&mut self, before: Offset) -> Result<Offset, ErrorKind> {
        self.check_offset(before, 0)?;
        if self.start < before && self.segments.iter().all(|segment| segment.base != before) {
            self.synced = self.end(); // the checkpoint that stores the start
        }
        self.start = self.start.max(before);
        if self.injected_bug == InjectedBug::ShiftStart {
            self.start = (self.start + 1).min(self.end());
        }
        // Only the first such deletion replaces the active segment, because the segments of a script are small.
        if self.is_active_segment_deleted() && !std::mem::replace(&mut self.has_rolled_on_request, true) {
            self.roll();
        }
        self.finish_removal();
        Ok(self.start)
    }

    /// Removes the segments that the retention settings allow to be deleted.
    pub fn retain(&mut self) {
        self.remove_below_start();
        // Time-based retention starts after the segments deleted by size.
        let over_size = self.count_over_size();
        let count = over_size + self.count_expired(over_size);
        if 0 < count && count == self.segments.len() {
            self.roll();
        }
        self.start = self.start.max(self.segments[count].base);
        self.remove_below_start();
    }

    fn roll(&mut self) {
        self.segments.push(Segment { base: self.end(), batches: Vec::new() });
    }

    /// Removes the segments that lie entirely below the log start. Unlike in Kafka, this can include the active
    /// segment.
    fn remove_below_start(&mut self) {
        if self.is_active_segment_deleted() {
            self.roll();
        }
        self.finish_removal();
    }

    fn is_active_segment_deleted(&self) -> bool {
        self.end() <= self.start && self.segments.last().is_some_and(|active| !active.batches.is_empty())
    }

    /// Removes the segments whose successor starts at or below the log start. Opening a log does this too, because
    /// after a crash the last segment may hold only deleted records, and the next append may roll it.
    pub fn finish_removal(&mut self) {
        let count = self.segments.iter().skip(1).take_while(|next| next.base <= self.start).count();
        self.removed.extend(self.segments.drain(..count));
    }

    /// Returns how many segments can be deleted while at least `retention.bytes` remain.
    fn count_over_size(&self) -> usize {
        let Some(limit) = self.setup.retention_bytes else { return 0 };
        let mut size = self.size() as u64;
        let is_deletable = |segment: &&Segment| {
            size -= segment.size() as u64;
            limit <= size && !segment.batches.is_empty()
        };
        self.segments.iter().take_while(is_deletable).count()
    }

    /// Returns how many consecutive segments, starting at index `from`, have only records older than `retention.ms`.
    fn count_expired(&self, from: usize) -> usize {
        if !self.setup.day_of_retention || self.injected_bug == InjectedBug::NeverExpire {
            return 0;
        }
        let expired = |segment: &&Segment| segment.max_timestamp().is_some_and(|timestamp| timestamp < FUTURE);
        self.segments.iter().skip(from).take_while(expired).count()
    }
}

//! Tracking of how far group consumers have read a partition, to report records that are deleted unread.
//!
//! Committed offsets cannot be used for this, because they lag behind the read position or do not exist yet. Fetched
//! records count as read, since the consumer returns them even if they are deleted afterwards.

use std::ops::Range;

use crate::collections::HashMap;
use crate::sync::{Arc, AtomicI64, Ordering, Weak};
use crate::types::Offset;

/// The read positions of all consumers that read a partition for a group.
#[derive(Debug, Default)]
pub(in crate::topic) struct ConsumerReadPositions {
    /// The read position of each consumer, in order of registration. If a group has several consumers here, the
    /// position of the most recently registered one is used for the group.
    consumers: Vec<Weak<ConsumerReadPosition>>,
    /// The log start offset at the last call to `record_offsets_deleted_unread`. Records deleted below this offset have
    /// already been counted as read or unread.
    last_checked_log_start: Offset,
    deleted_unread: DeletedUnreadRanges,
}

/// The offset ranges that were deleted unread, by group. A group that had read everything has an empty list.
pub(crate) type DeletedUnreadRanges = HashMap<Arc<str>, Vec<Range<Offset>>>;

/// One consumer's read position in a partition. The partition stops tracking the consumer when this value is dropped.
#[derive(Debug)]
pub(crate) struct ConsumerReadPosition {
    group: Arc<str>,
    /// The first offset that the consumer has not fetched, or [`Offset::MIN`] if unknown. Relaxed ordering is enough,
    /// because no other data is synchronized through this value.
    next_offset: AtomicI64,
}

impl ConsumerReadPosition {
    pub(crate) fn group(&self) -> &str {
        &self.group
    }

    /// Records that all offsets below `next_offset` were read or deliberately skipped.
    pub(crate) fn set(&self, next_offset: Offset) {
        self.next_offset.store(next_offset, Ordering::Relaxed);
    }
}

impl ConsumerReadPositions {
    /// Creates an empty set of consumer read positions for a log that starts at `log_start`.
    pub(in crate::topic) fn new(log_start: Offset) -> Self {
        ConsumerReadPositions { last_checked_log_start: log_start, ..ConsumerReadPositions::default() }
    }

    /// Registers a consumer that starts reading for `group`, and returns the handle through which it updates its read
    /// position.
    pub(in crate::topic) fn add(&mut self, group: &Arc<str>) -> Arc<ConsumerReadPosition> {
        let mark =
            Arc::new(ConsumerReadPosition { group: Arc::clone(group), next_offset: AtomicI64::new(Offset::MIN) });
        let marks = &mut self.consumers;
        if marks.len() == marks.capacity() {
            marks.retain(|mark| mark.strong_count() > 0);
        }
        marks.push(Arc::downgrade(&mark));
        mark
    }

    /// Records which offsets below `log_start` were deleted before each group had read them. A consumer must call this
    /// before moving its read position past deleted records.
    pub(in crate::topic) fn record_offsets_deleted_unread(&mut self, log_start: Offset) {
        if log_start <= self.last_checked_log_start {
            return;
        }
        let deleted = std::mem::replace(&mut self.last_checked_log_start, log_start)..log_start;
        for (group, next) in self.positions_by_group() {
            let deleted_unread = next.max(deleted.start)..deleted.end;
            self.deleted_unread
                .entry(group)
                .or_default()
                .extend(Some(deleted_unread).filter(|deleted_unread| !deleted_unread.is_empty()));
        }
    }

    /// Returns, for each consumer group, the offset ranges that were deleted before the group had read them, since the
    /// previous call. `log_start` is the current log start offset. A group that missed nothing has an empty list, if
    /// its read position is known.
    pub(super) fn take_ranges_deleted_unread(&mut self, log_start: Offset) -> DeletedUnreadRanges {
        self.record_offsets_deleted_unread(log_start);
        let mut unread = std::mem::take(&mut self.deleted_unread);
        for group in self.positions_by_group().into_keys() {
            _ = unread.entry(group).or_default();
        }
        unread
    }

    pub(super) fn has_consumer_of(&self, group: &str) -> bool {
        self.consumers.iter().filter_map(Weak::upgrade).any(|consumer| consumer.group() == group)
    }

    /// Returns the read position of each group whose position is known.
    pub(super) fn positions_by_group(&self) -> HashMap<Arc<str>, Offset> {
        let consumers = self.consumers.iter().filter_map(Weak::upgrade);
        let positions = consumers.map(|mark| (Arc::clone(&mark.group), mark.next_offset.load(Ordering::Relaxed)));
        positions.filter(|(_, next)| *next != Offset::MIN).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_deleted_before_a_group_reads_them_are_reported() {
        let (mut marks, [g, h]) = (ConsumerReadPositions::new(10), ["g", "h"].map(Arc::<str>::from));
        let [first, second, other, unknown] = [&g, &g, &h, &Arc::from("i")].map(|group| marks.add(group));
        first.set(100);
        second.set(15);
        other.set(30);
        marks.record_offsets_deleted_unread(20);
        second.set(20); // skips to the new log start
        marks.record_offsets_deleted_unread(20);
        second.set(28);
        marks.record_offsets_deleted_unread(25);
        assert_eq!(
            marks.take_ranges_deleted_unread(30),
            HashMap::from_iter([(g.clone(), vec![15..20, 28..30]), (h, vec![])])
        );
        drop((second, other, unknown));
        // The empty entry shows that the group missed nothing, so its committed offsets need not be checked.
        assert_eq!(marks.take_ranges_deleted_unread(30), HashMap::from_iter([(g.clone(), vec![])]));
        assert_eq!(marks.take_ranges_deleted_unread(40), HashMap::from_iter([(g, vec![])]));
    }

    #[test]
    fn read_positions_of_dropped_consumers_do_not_accumulate() {
        let (mut marks, group) = (ConsumerReadPositions::default(), Arc::from("g"));
        for _ in 0..1000 {
            drop(marks.add(&group));
        }
        assert!(marks.consumers.len() < 10);
    }
}

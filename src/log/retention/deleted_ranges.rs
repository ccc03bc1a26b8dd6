//! The offsets recently deleted from the start of each log, for detecting the deletion of unread records.

use std::collections::hash_map::Entry;
use std::ops::Range;

use crate::collections::HashMap;
use crate::sync::Mutex;
use crate::types::{Offset, TopicPartition};

/// The offsets that were deleted from the start of each partition since the last call of `take`, as one range per
/// partition. Shared by all logs of a data directory.
#[derive(Debug, Default)]
pub(in crate::log) struct DeletedRanges(Mutex<HashMap<TopicPartition, Range<Offset>>>);

impl DeletedRanges {
    /// Records that the offsets `deleted` were deleted from `partition`.
    pub(in crate::log) fn record(&self, partition: &TopicPartition, deleted: Range<Offset>) {
        match self.0.lock().entry(partition.clone()) {
            // Extend the partition's recorded range if the new range continues it. Otherwise the topic has been
            // recreated, and the new range replaces the old one.
            Entry::Occupied(mut known) if known.get().end == deleted.start => known.get_mut().end = deleted.end,
            Entry::Occupied(mut known) => _ = known.insert(deleted),
            Entry::Vacant(vacant) => _ = vacant.insert(deleted),
        }
    }

    /// Returns all recorded ranges, and clears them.
    pub(in crate::log) fn take(&self) -> HashMap<TopicPartition, Range<Offset>> {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_deleted_offset_ranges_are_merged() {
        let deletions = DeletedRanges::default();
        let [old, other] = [0, 1].map(|number| TopicPartition::new("t", number));
        deletions.record(&old, 0..10);
        deletions.record(&other, 3..4);
        deletions.record(&old, 10..15);
        assert_eq!(deletions.take(), HashMap::from_iter([(old.clone(), 0..15), (other, 3..4)]));
        deletions.record(&old, 15..20);
        deletions.record(&old, 0..2); // from a recreated topic
        assert_eq!(deletions.take(), HashMap::from_iter([(old, 0..2)]));
        assert!(deletions.take().is_empty());
    }
}

//! Which records have gone from the beginnings of logs, for those who want to know whether they had been read.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Range;

use crate::sync::Mutex;
use crate::types::{Offset, TopicPartition};

/// What was deleted since somebody last took note of it: one range for each partition, shared by the logs of a data directory.
#[derive(Debug, Default)]
pub(in crate::log) struct Deletions(Mutex<HashMap<TopicPartition, Range<Offset>>>);

impl Deletions {
    /// The records of these offsets are gone.
    pub(in crate::log) fn note(&self, partition: &TopicPartition, deleted: Range<Offset>) {
        match self.0.lock().entry(partition.clone()) {
            // Another topic of the name begins anew.
            Entry::Occupied(mut known) if known.get().end == deleted.start => known.get_mut().end = deleted.end,
            Entry::Occupied(mut known) => _ = known.insert(deleted),
            Entry::Vacant(place) => _ = place.insert(deleted),
        }
    }

    /// All of it, once.
    pub(in crate::log) fn take(&self) -> HashMap<TopicPartition, Range<Offset>> {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_has_one_range_until_it_is_taken() {
        let deletions = Deletions::default();
        let [old, other] = [0, 1].map(|number| TopicPartition::new("t", number));
        deletions.note(&old, 0..10);
        deletions.note(&other, 3..4);
        deletions.note(&old, 10..15);
        assert_eq!(deletions.take(), HashMap::from([(old.clone(), 0..15), (other, 3..4)]));
        deletions.note(&old, 15..20);
        deletions.note(&old, 0..2); // of a topic that was made anew
        assert_eq!(deletions.take(), HashMap::from([(old, 0..2)]));
        assert!(deletions.take().is_empty());
    }
}

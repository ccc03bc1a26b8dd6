//! Where each slot has the entries of each topic, so that a search for one queue's jobs skips those of others.

use std::ops::Range;

use crate::cap::Cap;
use crate::collections::{HashMap, SharedSort, SortedMap};
use crate::types::Offset;

/// A range spans up to this many other entries between two of its own, which take about as long to read as another fetch.
const GAP_MAX: Cap<Offset> = Cap::new(8, 0);

/// What the scans so far have found in each slot.
#[derive(Debug, Default)]
pub(super) struct KnownTargets {
    by_slot: HashMap<i32, SlotTargets>,
    /// Where the entries of each new queue can start, until its first scan.
    first_offsets_by_queue: HashMap<String, SlotEnds>,
}

/// An offset for each slot that is not empty.
pub(crate) type SlotEnds = SortedMap<i32, Offset>;

#[derive(Debug, Default)]
pub(super) struct SlotTargets {
    /// Sorted ranges that cover the entries of each topic. Cancellations can be for any topic, and are listed under the empty name.
    by_topic: HashMap<String, Vec<Range<Offset>>>,
    /// The offset below which the slot has nothing else.
    end: Offset,
}

impl SlotTargets {
    /// Adds an entry for `topic`, or for `None` a cancellation. It must follow the earlier ones.
    pub(super) fn add(&mut self, topic: Option<&str>, offset: Offset) {
        let (topic, range) = (topic.unwrap_or_default(), offset..offset + 1);
        match self.by_topic.get_mut(topic) {
            Some(ranges) => push_range(ranges, range),
            None => self.by_topic.entry(topic.to_owned()).or_default().push(range),
        }
    }
}

/// Adds a range that does not start before the last one.
fn push_range(ranges: &mut Vec<Range<Offset>>, range: Range<Offset>) {
    match ranges.last_mut() {
        Some(last) if range.start - last.end <= GAP_MAX.get() => last.end = last.end.max(range.end),
        _ => ranges.push(range),
    }
}

impl KnownTargets {
    pub(super) fn set_first_offsets(&mut self, queue: &str, offsets: SlotEnds) {
        self.first_offsets_by_queue.extend((!offsets.is_empty()).then(|| (queue.to_owned(), offsets)));
    }

    pub(super) fn take_first_offsets(&mut self, queue: &str) -> SlotEnds {
        self.first_offsets_by_queue.remove(queue).unwrap_or_default()
    }

    /// Returns disjoint, sorted ranges with the known entries of the wanted topics and all cancellations, and the offset from which
    /// the slot is unknown. The slot starts at `log_start`.
    pub(super) fn find(
        &mut self,
        slot: i32,
        log_start: Offset,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> (Vec<Range<Offset>>, Offset) {
        let Some(known) = self.by_slot.get_mut(&slot) else { return (Vec::new(), 0) };
        let (mut wanted, mut merged) = (Vec::new(), Vec::new());
        known.by_topic.retain(|topic, ranges| {
            ranges.drain(..ranges.partition_point(|range| range.end <= log_start));
            if topic.is_empty() || is_wanted(topic) {
                wanted.extend_from_slice(ranges);
            }
            !ranges.is_empty()
        });
        wanted.shared_sort_by_key(|range| range.start);
        wanted.into_iter().for_each(|range| push_range(&mut merged, range));
        (merged, known.end)
    }

    /// Stores what all entries at `offsets` of a slot are for. The slot starts at `log_start`.
    pub(super) fn add(&mut self, slot: i32, log_start: Offset, offsets: Range<Offset>, found: SlotTargets) {
        let known = self.by_slot.entry(slot).or_default();
        if known.end.max(log_start) < offsets.start {
            return;
        }
        for (topic, ranges) in found.by_topic {
            let listed = known.by_topic.entry(topic).or_default();
            // A concurrent scan may have added the first of them.
            for range in ranges.into_iter().filter(|range| known.end < range.end) {
                push_range(listed, range.start.max(known.end)..range.end);
            }
        }
        known.end = known.end.max(offsets.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Broker, ProducerConfig, ProducerRecord, TopicConfig};

    #[test]
    fn overlapping_scans_list_every_wanted_entry_once() {
        let topic_at = |offset: Offset| (offset % 97 != 0).then_some(if offset * offset % 61 < 3 { "a" } else { "b" });
        let mut known = KnownTargets::default();
        for offsets in [0..200, 0..100, 150..400, 450..500] {
            let mut found = SlotTargets::default();
            offsets.clone().for_each(|offset| found.add(topic_at(offset), offset));
            known.add(0, 0, offsets, found);
        }
        let (ranges, end) = known.find(0, 30, &|topic| topic == "a");
        let is_wanted = |offset: &Offset| topic_at(*offset) != Some("b");
        assert!(end == 400 && ranges.into_iter().flatten().filter(is_wanted).eq((30..400).filter(is_wanted)));
    }

    #[test]
    fn later_scan_skips_the_entries_of_other_topics_in_the_same_slot() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        ["own", "other"].iter().for_each(|topic| _ = broker.create_topic(topic, 1, TopicConfig::new()).unwrap());
        let (producer, at) =
            (broker.producer(ProducerConfig::new()).unwrap(), broker.engine().clock.now() + 86_400_000);
        let schedule = |topic| producer.schedule(ProducerRecord::new(topic, "v"), at).unwrap();
        (0..300).for_each(|number| _ = schedule(if number % 100 == 50 { "own" } else { "other" }));
        let cancelled = schedule("own").wait().unwrap();
        assert!(broker.cancel_scheduled(cancelled).unwrap());
        let visits = || {
            let mut count = 0;
            let report = broker.engine().schedule.scan(&|topic| topic == "own", &mut |_| count += 1).unwrap();
            assert!(report.cancelled.contains(&cancelled));
            count
        };
        assert_eq!([visits(), visits()], [301, 4]);
        schedule("own").wait().unwrap();
        assert_eq!([visits(), visits()], [5, 5]);
    }
}

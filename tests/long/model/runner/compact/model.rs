//! The compaction model: the records sent, and which of them must remain.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::{Offset, Timestamp};

/// `delete.retention.ms`.
pub const RETENTION_MS: Timestamp = 1000;

/// A bug that is injected into the model as a negative control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    Nothing,
    /// The first record of each key is retained instead of the last.
    KeepFirstRecord,
    /// Superseded records are retained.
    KeepAllRecords,
    /// Tombstones are never removed.
    KeepTombstones,
    /// Tombstones are removed by the first compaction.
    DropTombstonesEarly,
    /// Unsynced records survive a power cut.
    CrashLosesNothing,
}

/// The key and value of a record.
pub type Record = (u8, Option<Vec<u8>>);

/// The times at which compaction first processed a tombstone, which start its retention period.
#[derive(Clone, Copy, Debug)]
struct TombstoneTimes {
    /// The start of the first compaction that may have set its delete horizon.
    first: Timestamp,
    /// The end of the first compaction that certainly set it.
    certain: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub injected_bug: InjectedBug,
    /// All records sent, indexed by offset.
    pub sent: Vec<Record>,
    pub start: Offset,
    /// All records below this offset survive a power cut.
    pub durable: Offset,
    tombstone_times: BTreeMap<Offset, TombstoneTimes>,
    /// The highest offset that compactions may have reached. The active segment can start below it, if a power cut lost
    /// the last segment.
    reached: Offset,
}

impl Model {
    pub fn new(injected_bug: InjectedBug) -> Self {
        Model { injected_bug, sent: Vec::new(), start: 0, durable: 0, tombstone_times: BTreeMap::new(), reached: 0 }
    }

    pub fn end(&self) -> Offset {
        self.sent.len() as Offset
    }

    /// Returns the offset of each key's last record in `start..end`.
    fn latest(&self, end: Offset) -> BTreeMap<u8, Offset> {
        let mut latest = BTreeMap::new();
        for offset in self.start..end {
            let (key, _) = self.sent[offset as usize];
            match self.injected_bug {
                InjectedBug::KeepFirstRecord => _ = latest.entry(key).or_insert(offset),
                _ => _ = latest.insert(key, offset),
            }
        }
        latest
    }

    /// Records that a compaction starts at `now` and may process offsets up to `end`.
    pub fn begin_compaction(&mut self, end: Offset, now: Timestamp) {
        self.reached = self.reached.max(end);
        for offset in self.start..end {
            if self.sent[offset as usize].1.is_none() {
                self.tombstone_times.entry(offset).or_insert(TombstoneTimes { first: now, certain: None });
            }
        }
    }

    /// Checks that `found` holds exactly the offsets that should remain after a compaction up to `end`, which ran from
    /// `began` to `now`.
    pub fn end_compaction(&mut self, end: Offset, began: Timestamp, now: Timestamp, found: &BTreeSet<Offset>) {
        let latest: BTreeSet<_> = self.latest(end).into_values().collect();
        let latest_of_all: BTreeSet<_> = self.latest(self.reached).into_values().collect();
        for offset in self.start..end {
            let is_due = self
                .tombstone_times
                .get(&offset)
                .is_some_and(|tombstone_times| self.is_due(tombstone_times.certain, began));
            let keeps_all = self.injected_bug == InjectedBug::KeepAllRecords;
            let is_retained = keeps_all || latest.contains(&offset);
            let must_be_retained = (keeps_all || latest.contains(&offset) && latest_of_all.contains(&offset))
                && !self.may_be_gone(offset, now);
            let is_wrong = if found.contains(&offset) { !is_retained || is_due } else { must_be_retained };
            assert!(
                !is_wrong,
                "compacted to {end}, at {now}: {offset} of {found:?}, {:?}",
                self.tombstone_times.get(&offset)
            );
        }
        for tombstone_times in self.tombstone_times.range_mut(..end).map(|(_, tombstone_times)| tombstone_times) {
            tombstone_times.certain = tombstone_times.certain.or(Some(now));
        }
    }

    fn is_due(&self, tombstone_times: Option<Timestamp>, now: Timestamp) -> bool {
        match self.injected_bug {
            InjectedBug::KeepTombstones => false,
            InjectedBug::DropTombstonesEarly => true,
            _ => tombstone_times.is_some_and(|tombstone_times| tombstone_times + RETENTION_MS <= now),
        }
    }

    fn may_be_gone(&self, offset: Offset, now: Timestamp) -> bool {
        self.tombstone_times.get(&offset).is_some_and(|tombstone_times| self.is_due(Some(tombstone_times.first), now))
    }

    /// Asserts that `found`, the offsets read from `from` onward, includes each key's last record. If that was an
    /// expired tombstone, no older record of the key may remain.
    pub fn check(&self, from: Offset, found: &BTreeSet<Offset>, now: Timestamp) {
        for (key, last) in self.latest(self.end()).into_iter().filter(|(_, last)| from <= *last) {
            if found.contains(&last) {
                continue;
            }
            assert!(
                self.may_be_gone(last, now),
                "the last record of key {key}, at offset {last}, is missing at time {now}: {found:?}"
            );
            let older = found.iter().find(|offset| from <= **offset && self.sent[**offset as usize].0 == key);
            assert_eq!(older, None, "key {key} was deleted at offset {last} but has reappeared: {found:?}");
        }
    }

    /// Checks and adopts the log bounds recovered after a power cut that happened between the model state `before` and
    /// now.
    pub fn cut(&mut self, before: &Model, start: Offset, end: Offset) {
        let durable = if self.injected_bug == InjectedBug::CrashLosesNothing { self.end() } else { before.durable };
        assert!(
            (durable..=self.end()).contains(&end),
            "the log ends at {end}, but {durable} records were durable and {} were sent",
            self.end()
        );
        assert!((before.start..=self.start).contains(&start), "the log starts at {start}, expected {}", self.start);
        self.sent.truncate(end as usize);
        self.reached = self.reached.min(end);
        (self.start, self.durable) = (start, end);
        self.tombstone_times.retain(|offset, _| *offset < end);
        for (offset, tombstone_times) in &mut self.tombstone_times {
            tombstone_times.certain =
                before.tombstone_times.get(offset).and_then(|tombstone_times| tombstone_times.certain);
        }
    }
}

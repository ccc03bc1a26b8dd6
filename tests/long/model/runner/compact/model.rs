//! What was sent, and what has to be left of it.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::{Offset, Timestamp};

/// `delete.retention.ms`.
pub const RETENTION_MS: Timestamp = 1000;

/// A mistake that a model makes on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    Nothing,
    /// The first record of a key stays.
    FirstStays,
    /// Superseded records stay.
    AllStays,
    /// Tombstones never go.
    TombstonesStay,
    /// They go with the first compaction.
    TombstonesGo,
    /// What was not synced survives a power cut.
    LoseNothing,
}

/// A record as it was sent, or as it is found.
pub type Record = (u8, Option<Vec<u8>>);

/// When compactions met a tombstone for the first time.
#[derive(Clone, Copy, Debug)]
struct Met {
    /// The first one that may have left a mark on it.
    first: Timestamp,
    /// The first one of which that is certain.
    certain: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub sabotage: Sabotage,
    /// By offset.
    pub sent: Vec<Record>,
    pub start: Offset,
    /// All records below survive a power cut.
    pub durable: Offset,
    met: BTreeMap<Offset, Met>,
    /// How far compactions may have gone. What is appended to begins before that when a power cut takes the last segment.
    reached: Offset,
}

impl Model {
    pub fn new(sabotage: Sabotage) -> Self {
        Model { sabotage, sent: Vec::new(), start: 0, durable: 0, met: BTreeMap::new(), reached: 0 }
    }

    pub fn end(&self) -> Offset {
        self.sent.len() as Offset
    }

    /// The last record of every key, of those from `start` on and below `end`.
    fn latest(&self, end: Offset) -> BTreeMap<u8, Offset> {
        let mut latest = BTreeMap::new();
        for offset in self.start..end {
            let (key, _) = self.sent[offset as usize];
            match self.sabotage {
                Sabotage::FirstStays => _ = latest.entry(key).or_insert(offset),
                _ => _ = latest.insert(key, offset),
            }
        }
        latest
    }

    /// A compaction begins at `now` that may go up to `end`.
    pub fn begin_compaction(&mut self, end: Offset, now: Timestamp) {
        self.reached = self.reached.max(end);
        for offset in self.start..end {
            if self.sent[offset as usize].1.is_none() {
                self.met.entry(offset).or_insert(Met { first: now, certain: None });
            }
        }
    }

    /// One that began and ended at these times has gone up to `end`, and what is found there has to be what stays.
    pub fn end_compaction(&mut self, end: Offset, (began, now): (Timestamp, Timestamp), found: &BTreeSet<Offset>) {
        let latest: BTreeSet<_> = self.latest(end).into_values().collect();
        let latest_of_all: BTreeSet<_> = self.latest(self.reached).into_values().collect();
        for offset in self.start..end {
            let is_due = self.met.get(&offset).is_some_and(|met| self.is_due(met.certain, began));
            let all_stays = self.sabotage == Sabotage::AllStays;
            let stays = all_stays || latest.contains(&offset);
            let has_to_stay = (all_stays || latest.contains(&offset) && latest_of_all.contains(&offset))
                && !self.may_be_gone(offset, now);
            let is_wrong = if found.contains(&offset) { !stays || is_due } else { has_to_stay };
            assert!(!is_wrong, "compacted to {end}, at {now}: {offset} of {found:?}, {:?}", self.met.get(&offset));
        }
        for met in self.met.range_mut(..end).map(|(_, met)| met) {
            met.certain = met.certain.or(Some(now));
        }
    }

    fn is_due(&self, met: Option<Timestamp>, now: Timestamp) -> bool {
        match self.sabotage {
            Sabotage::TombstonesStay => false,
            Sabotage::TombstonesGo => true,
            _ => met.is_some_and(|met| met + RETENTION_MS <= now),
        }
    }

    fn may_be_gone(&self, offset: Offset, now: Timestamp) -> bool {
        self.met.get(&offset).is_some_and(|met| self.is_due(Some(met.first), now))
    }

    /// Whether `found`, which somebody read from `from` on, shows the last value of every key, and no older one as the last.
    pub fn check(&self, from: Offset, found: &BTreeSet<Offset>, now: Timestamp) {
        for (key, last) in self.latest(self.end()).into_iter().filter(|(_, last)| from <= *last) {
            if found.contains(&last) {
                continue;
            }
            assert!(self.may_be_gone(last, now), "the last record of {key}, {last}, is not there at {now}: {found:?}");
            let older = found.iter().find(|offset| from <= **offset && self.sent[**offset as usize].0 == key);
            assert_eq!(older, None, "{key} was deleted at {last} and is back: {found:?}");
        }
    }

    /// The power was cut after `before`, and at the latest now. What was found ends at `end`.
    pub fn cut(&mut self, before: &Model, (start, end): (Offset, Offset)) {
        let durable = if self.sabotage == Sabotage::LoseNothing { self.end() } else { before.durable };
        assert!((durable..=self.end()).contains(&end), "it ends at {end}; {durable} were durable, {} sent", self.end());
        assert!((before.start..=self.start).contains(&start), "it starts at {start}, not {}", self.start);
        self.sent.truncate(end as usize);
        self.reached = self.reached.min(end);
        (self.start, self.durable) = (start, end);
        self.met.retain(|offset, _| *offset < end);
        for (offset, met) in &mut self.met {
            met.certain = before.met.get(offset).and_then(|met| met.certain);
        }
    }
}

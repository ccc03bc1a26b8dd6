//! A model test that applies random operations to [`InFlight`] and to a map from each offset to its state, and compares
//! them.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::config::{ShareConsumerConfig, ShareOrder};
use crate::share::settings::rules::Rules;
use crate::share::state::record::StateRange;
use crate::types::Timestamp;

/// The model's state of an unfinished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Free { is_suspect: bool, was_cut: bool },
    Ready { is_retry: bool },
    Behind,
    Waiting(Micros),
    Held { delivery: u64, until: Micros, member: u32, is_suspect: bool, changing: Changing },
    Dead { goes: bool },
}

/// The state and delivery count of each unfinished record, by offset.
type Cells = BTreeMap<Offset, (Place, i16)>;

const FREE: Place = Place::Free { is_suspect: false, was_cut: false };

/// The number of random operation sequences.
const SEEDS: u64 = 50;

const WAIT_MAX: Micros = 24 * 3600 * 1_000_000;

/// The state machine under test, its model, and a simulated log and clock.
struct World {
    random: Random,
    rules: Rules,
    live: InFlight,
    cells: Cells,
    end: Offset,
    now: Micros,
    /// The log end offset of the partition.
    log_end: Offset,
    /// The ready records, oldest first, each with the end of the log at that time.
    ready: Vec<(Offset, Offset)>,
    /// Whether a successor was delivered since the last new record.
    yields_to_new: bool,
    /// The ranges that were delivered so far.
    parts: Vec<Part>,
    /// The pending changes that wait for the next write. `writing` holds the write in progress.
    marked: Vec<Change>,
    writing: Option<(Vec<Change>, Offset, Vec<StateRange>)>,
    /// The content of the simulated state log: the start offset, and the stored state of each offset.
    stored: (Offset, BTreeMap<Offset, StateRange>),
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end.max(1)
    }

    fn percent(&mut self, share: u64) -> bool {
        self.below(100) < share
    }
}

/// Returns whether a record exists at `offset`. The other offsets simulate gaps left by compaction.
fn exists(offset: Offset) -> bool {
    offset % 11 != 4 && offset % 17 != 5
}

fn key(offset: Offset) -> Option<u64> {
    (exists(offset) && offset % 5 != 0).then(|| offset.unsigned_abs().wrapping_mul(7919) % 4)
}

/// Expands the state machine's runs into one entry for each offset.
fn observe(state: &InFlight) -> Cells {
    let mut cells = Cells::new();
    let mut add = |first, last, place, count| {
        for offset in first..=last {
            assert!(cells.insert(offset, (place, count)).is_none(), "offset {offset} is in two states: {state:#?}");
        }
    };
    for (is_suspect, list) in [(false, &state.free), (true, &state.suspects)] {
        list.iter().for_each(|(first, free)| {
            add(first, free.last, Place::Free { is_suspect, was_cut: free.was_cut }, free.count);
        });
    }
    for (first, run) in state.ready.runs().iter() {
        add(first, run.last, Place::Ready { is_retry: 0 < run.since }, run.count);
    }
    for (offset, count) in state.keys.iter() {
        add(offset, offset, Place::Behind, count);
    }
    for (first, run) in state.waiting.iter() {
        add(first, run.last, Place::Waiting(run.until), run.count);
    }
    for (first, dead) in state.dead.iter() {
        add(first, dead.last, Place::Dead { goes: dead.goes }, dead.count);
    }
    for (first, held) in state.held.iter() {
        let Held { delivery, until, member, is_suspect, changing, .. } = held;
        add(first, held.last, Place::Held { delivery, until, member, is_suspect, changing }, held.count);
    }
    cells
}

fn leaves(place: Place) -> bool {
    matches!(place, Place::Held { changing: Changing::Goes, .. } | Place::Dead { goes: true })
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let config = ShareConsumerConfig::new()
            .group_id("g")
            .share_delivery_count_limit(1 + random.below(5) as i32)
            .share_partition_max_record_locks(1 + random.below(60) as usize)
            .share_partition_max_waiting_records(1 + random.below(100) as usize)
            .share_order(if random.percent(40) { ShareOrder::Key } else { ShareOrder::None })
            .errors_deadletterqueue_topic_name(if random.percent(70) { "dead" } else { "" });
        let start = random.below(3) as Offset;
        World {
            random,
            rules: Rules::new(&config),
            live: InFlight::new(start),
            cells: Cells::new(),
            end: start,
            now: 0,
            log_end: start,
            ready: Vec::new(),
            yields_to_new: false,
            parts: Vec::new(),
            marked: Vec::new(),
            writing: None,
            stored: (start, BTreeMap::new()),
        }
    }

    fn wall(&self) -> Timestamp {
        1_700_000_000_000 + (self.now / 1000) as Timestamp
    }

    fn clock_reading(&self) -> ClockReading {
        ClockReading { monotonic: self.now, wall: self.wall() }
    }

    fn step(&mut self) {
        self.live.observe_log_end(self.log_end);
        match self.random.below(20) {
            0..2 => self.log_end += self.random.below(12) as Offset,
            2..7 => self.take(),
            7..11 => self.end(),
            11 => self.renew(),
            12..15 => self.write(),
            15 => self.pass(),
            16 => self.bury(),
            17 if self.random.percent(20) => self.raise(),
            18 if self.random.percent(20) => self.open_again(),
            _ => self.take_snapshot(),
        }
        self.ready.retain(|(offset, _)| matches!(self.cells.get(offset), Some((Place::Ready { .. }, _))));
        self.check();
    }

    fn check(&self) {
        let (live, cells) = (&self.live, &self.cells);
        assert_eq!(observe(live), *cells);
        let start = |keeps: &dyn Fn(Place) -> bool| {
            cells.iter().find(|(_, (place, _))| keeps(*place)).map_or(self.end, |(offset, _)| *offset)
        };
        let len = |counts: &dyn Fn(Place) -> bool| cells.values().filter(|(place, _)| counts(*place)).count() as i64;
        assert_eq!((live.start(), live.end()), (start(&|_| true), self.end));
        assert_eq!(live.done_count(), self.end - live.start() - len(&|_| true));
        assert_eq!(live.next_start(), start(&|place| !leaves(place)));
        assert_eq!(live.next_done_count(), self.end - live.next_start() - len(&|place| !leaves(place)));
        assert_eq!(live.held_count(), len(&|place| matches!(place, Place::Held { .. })));
        assert_eq!(live.waiting_count(), len(&|place| !matches!(place, Place::Held { .. } | Place::Dead { .. })));
        assert_eq!(live.backlog(self.log_end), self.log_end - self.end + len(&|_| true));
        assert!((0..self.end).all(|offset| live.is_done(offset) != cells.contains_key(&offset)));
        assert_eq!(live.dead_count(), len(&|place| matches!(place, Place::Dead { .. })));
        let held = live.held.iter().filter(|(_, held)| held.changing == Changing::Nothing);
        assert!(held.map(|(first, held)| (held.until, first)).collect::<BTreeSet<_>>() == live.locks);
        let has_time = |(first, waiting): (Offset, Waiting)| {
            live.times.iter().any(|Reverse(time)| *time == (waiting.until, first))
        };
        assert!(live.waiting.iter().all(has_time), "a delayed run has no due time and would never be delivered");
        let out = |place: &Place| match place {
            Place::Held { until, changing: Changing::Nothing, .. } | Place::Waiting(until) => Some(*until),
            _ => None,
        };
        if let Some(due) = cells.values().filter_map(|(place, _)| out(place)).min() {
            assert!(live.next_due().is_some_and(|next| next <= due));
        }
    }

    /// Unblocks the first remaining record of each key, after records were finished or deleted.
    fn settle_keys(&mut self) {
        let mut seen = BTreeSet::new();
        for (offset, (place, _)) in &mut self.cells {
            let is_first = key(*offset).is_none_or(|key| seen.insert(key));
            if *place == Place::Behind && is_first {
                *place = Place::Ready { is_retry: false };
                self.ready.push((*offset, self.log_end));
            }
        }
    }

    /// Returns the record that should be delivered next: the oldest ready record, unless older new records precede it.
    fn next_in_order(&self, has_new: bool) -> Option<(Offset, i16)> {
        let waits = self.cells.values().filter(|(place, _)| matches!(place, Place::Waiting(_) | Place::Ready { .. }));
        let has_new = has_new && waits.count() < self.rules.waiting_max;
        let has_older_new = |log_end| has_new && self.end < log_end;
        let first = |is_retry| self.ready.iter().position(|(at, _)| self.cells[at].0 == Place::Ready { is_retry });
        let retry = first(true).filter(|index| !has_older_new(self.ready[*index].1));
        match retry.into_iter().chain(first(false)).min() {
            Some(index) if Some(index) == retry || !(self.yields_to_new && has_older_new(self.ready[index].1)) => {
                let offset = self.ready[index].0;
                Some((offset, self.cells[&offset].1))
            }
            _ => has_new.then_some((self.end, 0)),
        }
    }

    fn take(&mut self) {
        let (held_max, may_take_suspect) = (self.rules.locks_max as i64, self.random.percent(70));
        if self.live.unplaced_retry().is_some() {
            let is_retry = |offset| self.cells[offset].0 == Place::Ready { is_retry: true };
            let first = self.ready.iter().find(|(offset, _)| is_retry(offset)).unwrap();
            self.live.place_retry(first.1);
        }
        let has_new = self.end < self.log_end;
        let plan = self.live.plan(&self.rules, may_take_suspect, has_new);
        let find = |wanted: bool| {
            let is_wanted = |place| matches!(place, Place::Free { is_suspect, .. } if is_suspect == wanted);
            self.cells.iter().find(|(_, (place, _))| is_wanted(*place)).map(|(offset, (_, count))| (*offset, *count))
        };
        let expected = if held_max <= self.live.held_count() {
            None
        } else if let Some(free) = find(true).filter(|_| may_take_suspect).or_else(|| find(false)) {
            Some(free)
        } else {
            self.next_in_order(has_new)
        };
        assert_eq!(plan.map(|plan| (plan.first, plan.count)), expected);
        let Some(plan) = plan else { return };
        // Simulate the read from the log.
        let (len, last) = (plan.len_max.min(1 + self.random.below(9) as i64), plan.last.min(self.log_end - 1));
        let found: Vec<_> = (plan.first..=last).filter(|offset| exists(*offset)).take(len as usize).collect();
        let next = match found.last() {
            Some(last_found) if found.len() as i64 == len => last_found + 1,
            _ => last + 1,
        };
        if next <= plan.first {
            return;
        }
        let mut runs: Vec<(Offset, Offset)> = Vec::new();
        for offset in &found {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == *offset => *last += 1,
                _ => runs.push((*offset, *offset)),
            }
        }
        let key_of = found.first().and_then(|first| key(*first)).filter(|_| self.rules.by_key);
        let hold = Hold {
            member: 1 + self.random.below(3) as u32,
            since: self.now,
            until: self.now + 5_000_000,
            has_handler: false,
        };
        let was = self.cells.get(&plan.first).map(|(place, _)| *place);
        let begun = self.live.hold(&plan, &runs, next, key_of, hold);
        // Apply the same acquisition to the model.
        for offset in plan.first..next {
            self.cells.remove(&offset);
        }
        self.end = self.end.max(next);
        let is_busy = |first| self.cells.range(..first).any(|(offset, _)| key_of.is_some() && key(*offset) == key_of);
        match found.first() {
            None => assert!(begun.is_none()),
            Some(first) if is_busy(*first) => {
                assert!(begun.is_none());
                self.cells.insert(*first, (Place::Behind, plan.count));
            }
            Some(_) => {
                let (part, count) = begun.unwrap();
                match was {
                    None => self.yields_to_new = false,
                    Some(Place::Ready { is_retry: false }) => self.yields_to_new = true,
                    Some(_) => {}
                }
                assert_eq!((part.len, count), (found.len() as i64, plan.count + 1));
                let (until, changing) = (hold.until, Changing::Stays);
                let is_suspect = plan.is_suspect;
                let place = Place::Held { delivery: part.delivery, until, member: hold.member, is_suspect, changing };
                self.cells.extend(found.iter().map(|offset| (*offset, (place, count))));
                self.parts.push(part);
                self.marked.push(Change::Begun { part, count, was_cut: plan.was_cut });
            }
        }
    }

    /// Picks a random subrange of a recent delivery, which may have ended.
    fn some_part(&mut self) -> Option<Part> {
        let count = self.parts.len();
        let recent = self.random.below(count.min(6) as u64) as usize;
        let mut part = *self.parts.get(count.checked_sub(1 + recent)?)?;
        if self.random.percent(40) {
            let offsets: Vec<_> = (part.first..=part.last).filter(|offset| exists(*offset)).collect();
            let from = self.random.below(offsets.len() as u64) as usize;
            let to = from + self.random.below((offsets.len() - from) as u64) as usize;
            part = Part { first: offsets[from], last: offsets[to], len: (to - from) as i64 + 1, ..part };
        }
        Some(part)
    }

    /// Returns the offsets in `part` if all of them are still acquired by its delivery.
    fn held_of(&self, part: Part) -> Option<Vec<Offset>> {
        let is_own = |place| matches!(place, Place::Held { delivery, changing: Changing::Nothing, .. } if delivery == part.delivery);
        let own = self.cells.range(part.first..=part.last).filter(|(_, (place, _))| is_own(*place));
        let own: Vec<_> = own.map(|(offset, _)| *offset).collect();
        (own.len() as i64 == part.len).then_some(own)
    }

    fn end(&mut self) {
        let Some(part) = self.some_part() else { return };
        let choice = self.random.below(6);
        self.end_with(part, choice);
    }

    fn end_with(&mut self, part: Part, choice: u64) {
        let own = self.held_of(part);
        assert_eq!(self.live.is_held(part), own.is_some());
        let (given_up, limit, wait) = (self.rules.given_up(), self.rules.delivery_limit, self.random.below(9000));
        let (until, not_before) = (self.now + wait * 1000, self.wall() + wait as Timestamp);
        let change = self.live.end_delivery(part, |held| match choice {
            0 | 1 => Next::Accepted,
            2 => given_up,
            3 => Next::GivenBack,
            4 => Next::Waits { until, not_before, counts: false },
            _ if limit <= held.count => given_up,
            5 => Next::Waits { until, not_before, counts: true },
            _ => Next::Free,
        });
        assert_eq!(change.is_some(), own.is_some());
        let (Some(change), Some(own)) = (change, own) else { return };
        let Change::Ended { next, .. } = change else { panic!("{change:?}") };
        for offset in own {
            self.mark(offset, next);
        }
        self.marked.push(change);
    }

    fn mark(&mut self, offset: Offset, next: Next) {
        if let Some((Place::Held { changing, .. }, _)) = self.cells.get_mut(&offset) {
            *changing = if next.is_end() { Changing::Goes } else { Changing::Stays };
        }
    }

    fn renew(&mut self) {
        let Some(part) = self.some_part() else { return };
        let (own, later) = (self.held_of(part), self.now + 7_000_000);
        assert_eq!(self.live.renew(part, later), own.is_some());
        for offset in own.unwrap_or_default() {
            if let Some((Place::Held { until, .. }, _)) = self.cells.get_mut(&offset) {
                *until = later;
            }
        }
    }

    /// Starts a write of the pending changes, or completes the write in progress, which may fail.
    fn write(&mut self) {
        let Some((changes, start, ranges)) = self.writing.take() else {
            let (changes, start) = (std::mem::take(&mut self.marked), self.live.next_start());
            let ranges = InFlight::ranges_of(&changes, start);
            self.writing = Some((changes, start, ranges));
            return;
        };
        let is_written = self.random.percent(80);
        if is_written {
            self.store(start, &ranges);
        }
        self.publish(&changes, is_written);
    }

    fn store(&mut self, start: Offset, ranges: &[StateRange]) {
        for range in ranges {
            self.stored
                .1
                .extend((range.first..=range.last).map(|at| (at, StateRange { first: at, last: at, ..*range })));
        }
        self.stored.0 = start;
        self.stored.1 = self.stored.1.split_off(&start);
    }

    fn publish(&mut self, changes: &[Change], is_written: bool) {
        for change in changes {
            self.live.written(change, is_written);
            let (first, last) = match change {
                Change::Begun { part, .. } | Change::Ended { part, .. } => (part.first, part.last),
                Change::Buried { first, last, .. } => (*first, *last),
            };
            let offsets: Vec<_> = self.cells.range(first..=last).map(|(offset, cell)| (*offset, *cell)).collect();
            for (offset, (place, count)) in offsets {
                let becomes = match (change, place) {
                    (Change::Begun { part, was_cut, .. }, Place::Held { delivery, is_suspect, .. })
                        if delivery == part.delivery && !is_written =>
                    {
                        Some((Place::Free { is_suspect, was_cut: *was_cut }, count - 1))
                    }
                    (Change::Ended { part, next, .. }, Place::Held { delivery, .. })
                        if delivery == part.delivery && is_written =>
                    {
                        match *next {
                            Next::Accepted | Next::Archived => None,
                            Next::Dead => Some((Place::Dead { goes: false }, count)),
                            Next::Free => Some((FREE, count)),
                            Next::GivenBack => Some((FREE, count - 1)),
                            Next::Waits { until, counts, .. } => {
                                Some((Place::Waiting(until), count - i16::from(!counts)))
                            }
                        }
                    }
                    (
                        Change::Begun { part, .. } | Change::Ended { part, .. },
                        Place::Held { delivery, until, member, is_suspect, .. },
                    ) if delivery == part.delivery => {
                        let changing = Changing::Nothing;
                        Some((Place::Held { delivery, until, member, is_suspect, changing }, count))
                    }
                    (Change::Buried { .. }, Place::Dead { .. }) => {
                        (!is_written).then_some((Place::Dead { goes: false }, count))
                    }
                    _ => continue, // a gap in this change's range that belongs to another delivery
                };
                match becomes {
                    Some(cell) => _ = self.cells.insert(offset, cell),
                    None => _ = self.cells.remove(&offset),
                }
            }
            self.settle_keys();
        }
    }

    fn pass(&mut self) {
        self.now += self.random.below(4000) * 1000;
        self.live.free_due(self.clock_reading());
        let mut due = Vec::new();
        for (offset, (place, _)) in &mut self.cells {
            if let Place::Waiting(until) = *place
                && until <= self.now
            {
                *place = Place::Ready { is_retry: true };
                due.push((until, *offset));
            }
        }
        due.sort_unstable();
        self.ready.extend(due.into_iter().map(|(_, offset)| (offset, self.log_end)));
        let late = |place| matches!(place, Place::Held { until, changing: Changing::Nothing, .. } if until <= self.now);
        let late: Vec<_> =
            self.cells.iter().filter(|(_, (place, _))| late(*place)).map(|(offset, _)| *offset).collect();
        let expired = self.live.expired(self.now);
        let mut found: Vec<_> = expired.iter().flat_map(|part| part.first..=part.last).collect();
        found.sort_unstable();
        assert_eq!(found, late);
        if self.random.percent(20) {
            self.live.extend_locks(3000);
            for (place, _) in self.cells.values_mut() {
                if let Place::Held { until, changing: Changing::Nothing, .. } = place {
                    *until += 3000;
                }
            }
            return;
        }
        for part in expired {
            self.end_with(part, 5);
        }
    }

    fn bury(&mut self) {
        let found = self.live.to_bury(1 + self.random.below(4) as i64);
        let found = found.map(|(first, last, count, _)| (first, last, count));
        let expected = self.cells.iter().find(|(_, (place, _))| *place == Place::Dead { goes: false });
        assert_eq!(
            found.map(|(first, _, count)| (first, count)),
            expected.map(|(offset, (_, count))| (*offset, *count))
        );
        let Some((first, last, count)) = found else { return };
        for offset in first..=last {
            assert_eq!(
                self.cells.insert(offset, (Place::Dead { goes: true }, count)),
                Some((Place::Dead { goes: false }, count))
            );
        }
        self.marked.extend(self.live.bury(first, last));
    }

    fn raise(&mut self) {
        let to = self.live.start() + self.random.below(20) as Offset;
        let expected =
            if to <= self.live.start() { 0 } else { self.cells.range(..to).count() as i64 + (to - self.end).max(0) };
        assert_eq!(self.live.raise(to), expected);
        self.cells = self.cells.split_off(&to);
        self.settle_keys();
        (self.end, self.log_end) = (self.end.max(to), self.log_end.max(to));
    }

    fn take_snapshot(&mut self) {
        if self.marked.is_empty() && self.writing.is_none() {
            let ranges = self.live.ranges(self.clock_reading());
            assert!(ranges.is_sorted_by(|one, next| one.last < next.first));
            self.stored = (self.live.start(), BTreeMap::new());
            self.store(self.live.start(), &ranges);
        }
    }

    /// Simulates a crash and a reload from the state log. Acquired and key-blocked records become available, and the
    /// keys are then registered again.
    fn open_again(&mut self) {
        if let Some((changes, ..)) = self.writing.take() {
            self.publish(&changes, false);
        }
        let marked = std::mem::take(&mut self.marked);
        self.publish(&marked, false);
        let start = self.live.start();
        let ranges: Vec<_> = self.stored.1.values().copied().collect();
        self.live = InFlight::load(self.stored.0, &ranges, self.clock_reading(), WAIT_MAX);
        self.live.raise(start.min(self.log_end));
        let by_key = self.rules.by_key;
        let expected = |(place, count): (Place, i16)| match place {
            Place::Free { was_cut, .. } => (Place::Free { is_suspect: false, was_cut: was_cut && !by_key }, count),
            Place::Held { .. } => (Place::Free { is_suspect: false, was_cut: !by_key }, count),
            Place::Behind | Place::Ready { .. } => (FREE, count),
            Place::Waiting(until) if until <= self.now => (FREE, count),
            Place::Waiting(until) => (Place::Waiting(until), count),
            Place::Dead { .. } => (Place::Dead { goes: false }, count),
        };
        let found = observe(&self.live);
        for offset in (self.live.start().min(start)..self.end).filter(|offset| exists(*offset)) {
            let was = self.cells.get(&offset).map(|cell| expected(*cell));
            let is = found.get(&offset).copied().or((self.live.end() <= offset).then_some((FREE, 0)));
            // With key ordering, a record may have been blocked by its key since its delivery was interrupted.
            let is = is.map(|(place, count)| match place {
                Place::Free { .. } if by_key => (FREE, count),
                Place::Ready { .. } => (FREE, count),
                _ => (place, count),
            });
            assert_eq!(is, was, "offset {offset}");
        }
        (self.cells, self.end) = (found, self.live.end());
        let due = self.live.ready.runs().iter().flat_map(|(first, run)| first..=run.last);
        let mut due: Vec<_> = due.map(|offset| (self.stored.1[&offset].not_before, offset)).collect();
        due.sort_unstable();
        self.ready = due.into_iter().map(|(_, offset)| (offset, self.log_end)).collect();
        self.yields_to_new = false;
        self.parts.clear();
        self.begin();
    }

    fn begin(&mut self) {
        if self.rules.by_key {
            let mut seen = BTreeSet::new();
            let unfinished: Vec<_> = self.cells.keys().filter_map(|offset| Some((*offset, key(*offset)?))).collect();
            for (offset, key) in unfinished {
                self.live.claim(offset, key);
                if !seen.insert(key)
                    && let Some((place, _)) =
                        self.cells.get_mut(&offset).filter(|(place, _)| !matches!(place, Place::Dead { .. }))
                {
                    *place = Place::Behind;
                }
            }
            assert_eq!(observe(&self.live), self.cells);
        }
        let changes = self.live.begin(&self.rules);
        for (place, count) in self.cells.values_mut() {
            if let Place::Free { is_suspect, was_cut } = place {
                *is_suspect = *was_cut && self.rules.makes_alone(*count);
            }
        }
        for change in &changes {
            let Change::Ended { part, count, next } = change else { panic!("{change:?}") };
            for offset in part.first..=part.last {
                let changing = if next.is_end() { Changing::Goes } else { Changing::Stays };
                let place = Place::Held { delivery: part.delivery, until: 0, member: 0, is_suspect: false, changing };
                let former = self.cells.insert(offset, (place, *count));
                assert!(matches!(former, Some((Place::Free { .. }, former)) if former == *count));
            }
        }
        let is_left =
            |(place, count): &(Place, i16)| matches!(place, Place::Free { .. }) && self.rules.delivery_limit <= *count;
        assert!(!self.cells.values().any(is_left));
        self.marked.extend(changes);
    }
}

/// Defends D22.
#[test]
fn random_operations_match_per_offset_model() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.step();
        }
    }
}

/// A handler outlives the close of its workers, and accepts its record while another member is reading a run that
/// contains it.
#[test]
fn late_accept_of_any_planned_record_invalidates_the_plan() {
    let rules = Rules::new(&ShareConsumerConfig::new().group_id("g"));
    let lock = Hold { member: 1, since: 0, until: 1000, has_handler: false };
    for accepted in 0..3 {
        let mut state = InFlight::new(0);
        let plan = state.plan(&rules, true, true).unwrap();
        let (part, count) = state.hold(&plan, &[(0, 2)], 3, None, lock).unwrap();
        state.written(&Change::Begun { part, count, was_cut: false }, true);
        let release = state.end_delivery(part, |_| Next::Free).unwrap();
        state.written(&release, true);

        let plan = state.plan(&rules, true, false).unwrap();
        assert_eq!((plan.first, plan.last), (0, 2));
        assert!(state.is_current(&plan));
        assert!(state.reclaim(Part { first: accepted, last: accepted, len: 1, ..part }, count, 0));
        assert!(!state.is_current(&plan), "offset {accepted} would be acquired twice");

        let plan = state.plan(&rules, true, false).unwrap();
        assert!(state.is_current(&plan) && !(plan.first..=plan.last).contains(&accepted));
    }
}

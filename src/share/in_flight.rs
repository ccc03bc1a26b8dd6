//! What a share group knows of one partition: which records are free, in somebody's hands, waiting, or on their way to the
//! dead-letter topic. Whatever lies before the end and is none of that is done, so that only what is unfinished takes memory.
//!
//! No clock, no log, no lock. What must survive changes in two steps: it is marked as changing, which keeps everybody else from
//! it, and becomes what it is to be when that has been written, or stays what it was.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::key_order::KeyOrder;
use super::rules::Rules;
use super::spans::{Span, Spans};
use super::state_record::{RecordState, StateRange};
use crate::types::{Offset, Timestamp};

/// Microseconds since the broker was opened.
pub(super) type Micros = u64;

/// The records of a partition, as a group sees them.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight {
    /// The first offset that nobody has been given yet.
    end: Offset,
    free: Spans<Free>,
    /// Free ones whose last delivery ended with the process, and that may have been the cause.
    suspects: Spans<Free>,
    waiting: Spans<Waiting>,
    /// When those are free again: an entry for each, and for some that are not there any more.
    times: BinaryHeap<Reverse<(Micros, Offset)>>,
    held: Spans<Held>,
    /// When the locks of those end that are not changing.
    locks: BTreeSet<(Micros, Offset)>,
    dead: Spans<Dead>,
    keys: KeyOrder,
    /// Records that will be done when what is being written has been.
    leaving: i64,
    last_delivery: u64,
}

/// Records that anybody may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Free {
    last: Offset,
    count: i16,
    /// Whether the process ended in the middle of the last delivery.
    was_cut: bool,
}

/// Records that are free at a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Waiting {
    last: Offset,
    until: Micros,
    count: i16,
}

/// Records in somebody's hands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) last: Offset,
    pub(super) delivery: u64,
    pub(super) since: Micros,
    pub(super) until: Micros,
    pub(super) member: u32,
    pub(super) count: i16,
    is_suspect: bool,
    changing: Changing,
}

/// What is being written of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Changing {
    Nothing,
    /// They will be done.
    Goes,
    /// They will be something else.
    Stays,
}

/// Records on their way to the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Dead {
    last: Offset,
    count: i16,
    /// Whether their letters are there, which is not written down yet.
    is_sent: bool,
    /// Whether that is being written.
    goes: bool,
}

/// Records to be looked at for somebody who wants some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) first: Offset,
    /// Inclusive.
    pub(super) last: Offset,
    /// Deliveries so far.
    pub(super) count: i16,
    /// Most records to hand out.
    pub(super) len_max: i64,
    /// Whether they are handed out without others.
    pub(super) is_alone: bool,
    pub(super) is_suspect: bool,
    /// Whether the process ended in the middle of the last delivery.
    pub(super) was_cut: bool,
    source: Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Free,
    Suspects,
    New,
}

/// Who takes records, and for how long.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) member: u32,
    pub(super) since: Micros,
    pub(super) until: Micros,
}

/// Records of one delivery that end, or of which something else is said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) first: Offset,
    /// Inclusive.
    pub(crate) last: Offset,
    /// Number of records; there may be holes between them.
    pub(crate) len: i64,
    pub(crate) delivery: u64,
}

/// What becomes of records whose delivery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Accepted,
    /// Given up, and nobody wants a dead letter.
    Archived,
    Dead,
    /// Free, with the same number of deliveries.
    Free,
    /// Free, and the delivery does not count.
    GivenBack,
    /// Free at a later time, which the log has to know as well.
    Waits {
        until: Micros,
        not_before: Timestamp,
        counts: bool,
    },
}

/// A change that is to be written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Begun { part: Part, count: i16, was_cut: bool },
    Ended { part: Part, count: i16, next: Next },
    Buried { first: Offset, last: Offset, count: i16 },
}

impl Span for Free {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Free { last, ..self }
    }

    fn joins(&self, other: &Self) -> bool {
        (self.count, self.was_cut) == (other.count, other.was_cut)
    }
}

impl Span for Waiting {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Waiting { last, ..self }
    }

    fn joins(&self, _: &Self) -> bool {
        false // each has its entry among the times
    }
}

impl Span for Held {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Held { last, ..self }
    }

    fn joins(&self, _: &Self) -> bool {
        false // each has its lock
    }
}

impl Span for Dead {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Dead { last, ..self }
    }

    fn joins(&self, other: &Self) -> bool {
        (self.count, self.is_sent, self.goes) == (other.count, other.is_sent, other.goes)
    }
}

impl InFlight {
    /// Everything before `start` is done, and nothing else has been looked at.
    pub(super) fn new(start: Offset) -> Self {
        InFlight { end: start, ..InFlight::default() }
    }

    /// What the log says. Offsets between `ranges`, which are sorted, are free. `now` is the present by both clocks; nobody
    /// waits for longer than `wait_max`.
    pub(super) fn load(start: Offset, ranges: &[StateRange], now: (Micros, Timestamp), wait_max: Micros) -> Self {
        let (mut free, mut waiting, mut dead) = (Vec::new(), Vec::new(), Vec::new());
        let mut end = start;
        for range in ranges.iter().filter(|range| start <= range.last) {
            let (first, last, count) = (range.first.max(start), range.last, range.count);
            if end < first {
                free.push((end, Free { last: first - 1, count: 0, was_cut: false }));
            }
            match (range.state, range.not_before) {
                (RecordState::Acknowledged | RecordState::Archived, _) => {}
                (RecordState::Archiving, _) => dead.push((first, Dead { last, count, is_sent: false, goes: false })),
                (_, None) => free.push((first, Free { last, count, was_cut: 0 < count })),
                (_, Some(time)) if time <= now.1 => free.push((first, Free { last, count, was_cut: false })),
                (_, Some(time)) => {
                    let wait = u64::try_from(time - now.1).unwrap_or(0).saturating_mul(1000).min(wait_max);
                    waiting.push((first, Waiting { last, until: now.0 + wait, count }));
                }
            }
            end = last + 1;
        }
        InFlight {
            end,
            free: Spans::in_order(free.into_iter()),
            times: waiting.iter().map(|(first, waiting)| Reverse((waiting.until, *first))).collect(),
            waiting: Spans::in_order(waiting.into_iter()),
            dead: Spans::in_order(dead.into_iter()),
            ..InFlight::default()
        }
    }

    /// The first offset that is not done.
    pub(super) fn start(&self) -> Offset {
        let [held, dead] = [self.held.first().map(|(first, _)| first), self.dead.first().map(|(first, _)| first)];
        self.start_with(held, dead)
    }

    /// The same, once what is being written has been.
    pub(super) fn next_start(&self) -> Offset {
        let held = self.held.iter().find(|(_, held)| held.changing != Changing::Goes).map(|(first, _)| first);
        let dead = self.dead.iter().find(|(_, dead)| !dead.goes).map(|(first, _)| first);
        self.start_with(held, dead)
    }

    fn start_with(&self, held: Option<Offset>, dead: Option<Offset>) -> Offset {
        let [free, suspect] = [&self.free, &self.suspects].map(|free| free.first().map(|(first, _)| first));
        let waiting = self.waiting.first().map(|(first, _)| first);
        let all = [held, dead, free, suspect, waiting, self.keys.first()];
        all.into_iter().flatten().fold(self.end, Offset::min)
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Records from the start to the end that are done.
    pub(super) fn done_count(&self) -> i64 {
        self.end - self.start() - self.unfinished()
    }

    /// The same, once what is being written has been.
    pub(super) fn next_done_count(&self) -> i64 {
        self.end - self.next_start() - (self.unfinished() - self.leaving)
    }

    fn unfinished(&self) -> i64 {
        let free = self.free.len() + self.suspects.len();
        free + self.waiting_count() + self.held.len() + self.dead.len()
    }

    /// Records in somebody's hands.
    pub(super) fn held_count(&self) -> i64 {
        self.held.len()
    }

    /// Free records whose last delivery has not ended, as far as the log says.
    pub(super) fn cut_count(&self) -> i64 {
        self.free.iter().filter(|(_, free)| free.was_cut).map(|(first, free)| free.last - first + 1).sum()
    }

    /// Records that wait for a time, or for another one with the same key.
    pub(super) fn waiting_count(&self) -> i64 {
        self.waiting.len() + self.keys.len()
    }

    pub(super) fn dead_count(&self) -> i64 {
        self.dead.len()
    }

    /// When a record came into the hands in which it is.
    pub(super) fn since(&self, offset: Offset) -> Option<Micros> {
        self.held.find(offset).map(|(_, held)| held.since)
    }

    /// Whether nothing is to be done with a record any more.
    pub(super) fn is_done(&self, offset: Offset) -> bool {
        let is_free = self.free.find(offset).is_some() || self.suspects.find(offset).is_some();
        let is_known = is_free || self.waiting.find(offset).is_some() || self.keys.is_behind(offset);
        offset < self.end && !is_known && self.held.find(offset).is_none() && self.dead.find(offset).is_none()
    }

    /// What is in somebody's hands.
    pub(super) fn held(&self) -> impl Iterator<Item = (Offset, Held)> + '_ {
        self.held.iter()
    }

    /// What waits: first and last offset, until when, deliveries.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Offset, Offset, Option<Micros>, i16)> + '_ {
        let by_time = self.waiting.iter().map(|(first, run)| (first, run.last, Some(run.until), run.count));
        by_time.chain(self.keys.iter().map(|(offset, count)| (offset, offset, None, count)))
    }

    /// The rules are known, or others now. Those of the free records whose last delivery ended with the process are suspects that
    /// have many deliveries behind them; and what has none left is given up, which is returned.
    pub(super) fn begin(&mut self, rules: &Rules) -> Vec<Change> {
        let was_cut: Vec<_> = self.suspects.iter().chain(self.free.iter().filter(|(_, free)| free.was_cut)).collect();
        for (first, _) in was_cut {
            // One that is not there any more has been joined with another.
            let Some(free) = self.suspects.remove(first).or_else(|| self.free.remove(first)) else { continue };
            let list = if rules.makes_alone(free.count) { &mut self.suspects } else { &mut self.free };
            list.insert(first, free);
        }
        let is_out = |(_, free): &(Offset, Free)| rules.delivery_limit <= free.count;
        let out: Vec<_> = self.free.iter().chain(self.suspects.iter()).filter(is_out).collect();
        let changes = out.into_iter().map(|(first, free)| {
            let _ = self.free.remove(first).or_else(|| self.suspects.remove(first));
            self.give_up((first, free.last), free.count, rules)
        });
        changes.collect()
    }

    /// Gives up a record of a plan that cannot be read. What lies before it is not there, and done.
    pub(super) fn give_up_unreadable(&mut self, plan: &Plan, offset: Offset, rules: &Rules) -> Change {
        self.take_out(plan, offset + 1);
        self.give_up((offset, offset), plan.count, rules)
    }

    /// Marks records as given up that are nowhere else.
    fn give_up(&mut self, (first, last): (Offset, Offset), count: i16, rules: &Rules) -> Change {
        self.last_delivery += 1;
        let part = Part { first, last, len: last - first + 1, delivery: self.last_delivery };
        let next = rules.given_up();
        let changing = if next == Next::Archived { Changing::Goes } else { Changing::Stays };
        self.leaving += if changing == Changing::Goes { part.len } else { 0 };
        let held = Held {
            last,
            delivery: part.delivery,
            since: 0,
            until: 0, // tried again at once if it cannot be written
            member: 0,
            count,
            is_suspect: false,
            changing,
        };
        self.held.insert(first, held);
        Change::Ended { part, count, next }
    }

    /// What to look at for somebody who wants records.
    pub(super) fn plan(&self, rules: &Rules, may_take_suspect: bool) -> Option<Plan> {
        let held_max = i64::try_from(rules.locks_max).unwrap_or(i64::MAX);
        if held_max <= self.held.len() {
            return None;
        }
        let of = |(first, free): (Offset, Free), source| {
            let is_alone = rules.makes_alone(free.count);
            let len_max = if is_alone || rules.by_key { 1 } else { held_max - self.held.len() };
            let is_suspect = source == Source::Suspects;
            let Free { last, count, was_cut } = free;
            Plan { first, last, count, len_max, is_alone, is_suspect, was_cut, source }
        };
        if let Some(suspect) = self.suspects.first().filter(|_| may_take_suspect) {
            return Some(of(suspect, Source::Suspects));
        }
        if let Some(free) = self.free.first() {
            return Some(of(free, Source::Free));
        }
        if i64::try_from(rules.waiting_max).unwrap_or(i64::MAX) <= self.waiting_count() {
            return None;
        }
        Some(of((self.end, Free { last: Offset::MAX - 1, count: 0, was_cut: false }), Source::New))
    }

    /// A plan to look at records without taking them.
    pub(super) fn look_at(first: Offset, last: Offset) -> Plan {
        let (is_alone, is_suspect, was_cut) = (false, false, false);
        Plan { first, last, count: 0, len_max: i64::MAX, is_alone, is_suspect, was_cut, source: Source::Free }
    }

    /// Whether a record is in somebody's hands that may end the process.
    pub(super) fn has_suspect(&self) -> bool {
        self.held.iter().any(|(_, held)| held.is_suspect)
    }

    /// Records of a plan that are not there any more, those outside of `runs` and before `next`, keep no other of their keys
    /// waiting. Returns whether others have become free. To be called before [`hold`](InFlight::hold).
    pub(super) fn pass_over(&mut self, plan: &Plan, runs: &[(Offset, Offset)], next: Offset) -> bool {
        let (mut from, mut frees) = (plan.first, false);
        for (first, last) in runs.iter().copied().chain([(next, next)]) {
            if from < first {
                frees |= self.release_keys(from, first - 1);
            }
            from = last + 1;
        }
        frees
    }

    /// Hands out what was found by a plan: `runs` of records, one behind the other, before `next`. What lies between them is
    /// not there, and done. Returns them with the number of their deliveries; `None` if there are none, or if the key of the
    /// record is busy.
    pub(super) fn hold(
        &mut self,
        plan: &Plan,
        runs: &[(Offset, Offset)],
        next: Offset,
        key: Option<u64>,
        hold: Hold,
    ) -> Option<(Part, i16)> {
        self.take_out(plan, next);
        let (&(first, _), &(_, last)) = (runs.first()?, runs.last()?);
        if let Some(key) = key
            && !self.keys.begin(key, first, plan.count)
        {
            return None;
        }
        self.last_delivery += 1;
        let mut part = Part { first, last, len: 0, delivery: self.last_delivery };
        for (first, last) in runs {
            part.len += last - first + 1;
            let held = Held {
                last: *last,
                delivery: part.delivery,
                since: hold.since,
                until: hold.until,
                member: hold.member,
                count: plan.count.saturating_add(1),
                is_suspect: plan.is_suspect,
                changing: Changing::Stays,
            };
            self.held.insert(*first, held);
        }
        Some((part, plan.count.saturating_add(1)))
    }

    /// Takes what lies before `next` out of where a plan has found it.
    fn take_out(&mut self, plan: &Plan, next: Offset) {
        match plan.source {
            Source::New => self.end = self.end.max(next),
            Source::Free => _ = self.free.take(plan.first, next - 1),
            Source::Suspects => _ = self.suspects.take(plan.first, next - 1),
        }
    }

    /// Marks records as ending. `None`, without effect, unless all of them are in the hands of this delivery. Those below the start
    /// are done, whatever was said of them.
    pub(super) fn end_delivery(&mut self, part: Part, next: impl FnOnce(&Held) -> Next) -> Option<Change> {
        if !self.is_held(part) {
            return None;
        }
        self.cut_held(part.first);
        self.cut_held(part.last + 1);
        let runs = self.own(part);
        let next = next(&self.held.find(*runs.first()?)?.1);
        let changing = if next.is_end() { Changing::Goes } else { Changing::Stays };
        let mut count = 0;
        for first in runs {
            if let Some(held) = self.held.at(first) {
                held.changing = changing;
                count = held.count;
                self.locks.remove(&(held.until, first));
            }
        }
        self.leaving += if changing == Changing::Goes { part.len } else { 0 };
        Some(Change::Ended { part, count, next })
    }

    /// What is left of records whose first ones have been deleted.
    pub(super) fn rest_of(&self, part: Part) -> Part {
        let first = self.start();
        if first <= part.first {
            return part;
        }
        let own = self.held.within(first, part.last).filter(|(_, held)| held.delivery == part.delivery);
        Part { first, len: own.map(|(first, held)| held.last.min(part.last) - first + 1).sum(), ..part }
    }

    /// Whether all of these records are in the hands of their delivery, and nothing is being written of them.
    pub(super) fn is_held(&self, part: Part) -> bool {
        let from = self.held.find(part.first).map_or(part.first, |(first, _)| first);
        let own = self.held.within(from, part.last);
        let own = own.filter(|(_, held)| held.delivery == part.delivery && held.changing == Changing::Nothing);
        let len = own.map(|(first, held)| held.last.min(part.last) - first.max(part.first) + 1).sum::<i64>();
        0 < len && len == part.len
    }

    /// Has the locks of records begin anew.
    pub(super) fn renew(&mut self, part: Part, until: Micros) -> bool {
        if !self.is_held(part) {
            return false;
        }
        self.cut_held(part.first);
        self.cut_held(part.last + 1);
        for first in self.own(part) {
            if let Some(held) = self.held.at(first) {
                self.locks.remove(&(held.until, first));
                held.until = until;
                self.locks.insert((until, first));
            }
        }
        true
    }

    /// The runs of a delivery, by their first offsets.
    fn own(&self, part: Part) -> Vec<Offset> {
        let runs = self.held.within(part.first, part.last);
        runs.filter(|(_, held)| held.delivery == part.delivery).map(|(first, _)| first).collect()
    }

    fn cut_held(&mut self, at: Offset) {
        if let Some((_, behind)) = self.held.cut(at)
            && behind.changing == Changing::Nothing
        {
            self.locks.insert((behind.until, at));
        }
    }

    /// What was to be written has been, or not. Returns whether records have become free.
    pub(super) fn written(&mut self, change: &Change, is_written: bool) -> bool {
        match *change {
            Change::Begun { part, .. } if is_written => {
                for first in self.own(part) {
                    if let Some(held) = self.held.at(first) {
                        held.changing = Changing::Nothing;
                        self.locks.insert((held.until, first));
                    }
                }
                false
            }
            Change::Begun { part, count, was_cut } => {
                for first in self.own(part) {
                    if let Some(held) = self.held.remove(first) {
                        let list = if held.is_suspect { &mut self.suspects } else { &mut self.free };
                        list.insert(first, Free { last: held.last, count: count - 1, was_cut });
                    }
                }
                true
            }
            Change::Ended { part, next, .. } => {
                let mut frees = false;
                for first in self.own(part) {
                    let len = self.held.find(first).map_or(0, |(_, held)| held.last - first + 1);
                    self.leaving -= if next.is_end() { len } else { 0 };
                    if is_written {
                        frees |= self.held.remove(first).is_some_and(|held| self.become_next(first, held, next));
                    } else if let Some(held) = self.held.at(first) {
                        held.changing = Changing::Nothing;
                        self.locks.insert((held.until, first));
                    }
                }
                frees
            }
            Change::Buried { first, last, .. } => {
                let mut frees = false;
                for (first, dead) in self.dead.take(first, last) {
                    self.leaving -= dead.last - first + 1;
                    if is_written {
                        frees |= self.release_keys(first, dead.last);
                    } else {
                        self.dead.insert(first, Dead { goes: false, ..dead });
                    }
                }
                frees
            }
        }
    }

    fn become_next(&mut self, first: Offset, held: Held, next: Next) -> bool {
        let (last, count) = (held.last, held.count);
        match next {
            Next::Accepted | Next::Archived => self.release_keys(first, last),
            Next::Dead => {
                self.dead.insert(first, Dead { last, count, is_sent: false, goes: false });
                false
            }
            Next::Free => {
                self.free.insert(first, Free { last, count, was_cut: false });
                true
            }
            Next::GivenBack => {
                self.free.insert(first, Free { last, count: count - 1, was_cut: false });
                true
            }
            Next::Waits { until, counts, .. } => {
                self.wait(first, Waiting { last, until, count: count - i16::from(!counts) });
                false
            }
        }
    }

    /// Lets those go on that waited for the keys of records that are done.
    fn release_keys(&mut self, first: Offset, last: Offset) -> bool {
        if self.keys.is_idle() {
            return false;
        }
        let freed = self.keys.end_within(first, last);
        for (offset, count) in &freed {
            self.free.insert(*offset, Free { last: *offset, count: *count, was_cut: false });
        }
        !freed.is_empty()
    }

    fn wait(&mut self, first: Offset, waiting: Waiting) {
        self.times.push(Reverse((waiting.until, first)));
        self.waiting.insert(first, waiting);
    }

    /// Frees what has waited long enough. Returns whether there was any.
    pub(super) fn free_due(&mut self, now: Micros) -> bool {
        let mut frees = false;
        while let Some(Reverse((until, first))) = self.times.peek().copied().filter(|due| due.0.0 <= now) {
            self.times.pop();
            if self.waiting.find(first).is_some_and(|(at, waiting)| (at, waiting.until) == (first, until))
                && let Some(waiting) = self.waiting.remove(first)
            {
                self.free.insert(first, Free { last: waiting.last, count: waiting.count, was_cut: false });
                frees = true;
            }
        }
        frees
    }

    /// The deliveries whose locks have ended.
    pub(super) fn expired(&self, now: Micros) -> Vec<Part> {
        let due = self.locks.iter().take_while(|(until, _)| *until <= now);
        due.filter_map(|(_, first)| Some(part_of(*first, self.held.find(*first)?.1))).collect()
    }

    /// Has all locks end later.
    pub(super) fn extend_locks(&mut self, by: Micros) {
        for (until, first) in std::mem::take(&mut self.locks) {
            let later = until.saturating_add(by);
            if let Some(held) = self.held.at(first) {
                held.until = later;
            }
            self.locks.insert((later, first));
        }
    }

    /// What a member has in its hands, or everybody.
    pub(super) fn held_by(&self, member: Option<u32>) -> Vec<Part> {
        let held = self.held.iter().filter(|(_, held)| held.changing == Changing::Nothing);
        let held = held.filter(|(_, held)| member.is_none_or(|member| held.member == member));
        held.map(|(first, held)| part_of(first, held)).collect()
    }

    /// What a member has in its hands of the records from `first` to `last`.
    #[cfg(feature = "server")]
    pub(super) fn held_within(&self, member: u32, first: Offset, last: Offset) -> impl Iterator<Item = Part> + '_ {
        let held = self.held.within(self.held.find(first).map_or(first, |(from, _)| from), last);
        let own = held.filter(move |(_, held)| held.member == member && held.changing == Changing::Nothing);
        own.map(move |(from, held)| part_of(from.max(first), held.up_to(held.last.min(last))))
    }

    /// When something is to be done by the clock.
    pub(super) fn next_due(&self) -> Option<Micros> {
        let lock = self.locks.first().map(|(until, _)| *until);
        lock.into_iter().chain(self.times.peek().map(|Reverse((until, _))| *until)).min()
    }

    /// Records on their way to the dead-letter topic, at most `max` of them: first, last, deliveries, and whether they are there.
    pub(super) fn to_bury(&self, max: i64) -> Option<(Offset, Offset, i16, bool)> {
        let (first, dead) = self.dead.iter().find(|(_, dead)| !dead.goes)?;
        Some((first, dead.last.min(first + max - 1), dead.count, dead.is_sent))
    }

    /// The dead letters are there, which is to be written.
    pub(super) fn bury(&mut self, first: Offset, last: Offset) -> Option<Change> {
        let mut count = None;
        for (first, dead) in self.dead.take(first, last) {
            self.leaving += dead.last - first + 1;
            count = Some(dead.count);
            self.dead.insert(first, Dead { is_sent: true, goes: true, ..dead });
        }
        count.map(|count| Change::Buried { first, last, count })
    }

    /// Everything below `to` is gone from the log. Returns how many records were not done.
    pub(super) fn raise(&mut self, to: Offset) -> i64 {
        if to <= self.start() {
            return 0;
        }
        let lost = self.unfinished() + (to - self.end).max(0);
        self.free.take(0, to - 1);
        self.suspects.take(0, to - 1);
        self.cut_waiting(to);
        self.waiting.take(0, to - 1);
        self.cut_held(to);
        for (first, held) in self.held.take(0, to - 1) {
            self.locks.remove(&(held.until, first));
            self.leaving -= if held.changing == Changing::Goes { held.last - first + 1 } else { 0 };
        }
        for (first, dead) in self.dead.take(0, to - 1) {
            self.leaving -= if dead.goes { dead.last - first + 1 } else { 0 };
        }
        for (offset, count) in self.keys.raise(to) {
            self.free.insert(offset, Free { last: offset, count, was_cut: false });
        }
        self.end = self.end.max(to);
        lost - self.unfinished()
    }

    fn cut_waiting(&mut self, at: Offset) {
        if let Some((_, behind)) = self.waiting.cut(at) {
            self.times.push(Reverse((behind.until, at)));
        }
    }

    /// The records that are not done, from `from` on: first and last offset of some.
    pub(super) fn unfinished_from(&self, from: Offset) -> Option<(Offset, Offset)> {
        let free = |free: &Spans<Free>| free.next_from(from).map(|(first, free)| (first, free.last));
        let waiting = self.waiting.next_from(from).map(|(first, waiting)| (first, waiting.last));
        let held = self.held.next_from(from).map(|(first, held)| (first, held.last));
        let dead = self.dead.next_from(from).map(|(first, dead)| (first, dead.last));
        let next = [free(&self.free), free(&self.suspects), waiting, held, dead].into_iter().flatten().min();
        next.map(|(first, last)| (first.max(from), last))
    }

    /// A record turns out to have this key. It goes behind others of the same key that were looked at before, unless it is in
    /// somebody's hands or on its way to the dead letters.
    pub(super) fn claim(&mut self, offset: Offset, key: u64) {
        if self.held.find(offset).is_some() || self.dead.find(offset).is_some() {
            self.keys.lead(key, offset);
            return;
        }
        let free = self.free.find(offset).or_else(|| self.suspects.find(offset)).map(|(_, free)| free.count);
        let Some(count) = free.or_else(|| self.waiting.find(offset).map(|(_, waiting)| waiting.count)) else { return };
        if !self.keys.begin(key, offset, count) {
            self.free.take(offset, offset);
            self.suspects.take(offset, offset);
            self.cut_waiting(offset);
            self.cut_waiting(offset + 1);
            self.waiting.take(offset, offset);
        }
    }

    /// What the log has to know of changes, if it knows that everything before `start` is done.
    pub(super) fn ranges_of(changes: &[Change], start: Offset) -> Vec<StateRange> {
        let mut ranges: Vec<_> = changes.iter().map(Change::range).filter(|range| start <= range.last).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        join(ranges)
    }

    /// All that the log has to know, `now` by both clocks.
    pub(super) fn ranges(&self, now: (Micros, Timestamp)) -> Vec<StateRange> {
        let available = |first, last, count, not_before| StateRange {
            first,
            last,
            state: RecordState::Available,
            count,
            not_before,
        };
        let free = self.free.iter().chain(self.suspects.iter());
        let free = free.map(|(first, free)| available(first, free.last, free.count, (!free.was_cut).then_some(0)));
        let waiting = self.waiting.iter().map(|(first, run)| {
            let wait = i64::try_from(run.until.saturating_sub(now.0) / 1000).unwrap_or(i64::MAX);
            available(first, run.last, run.count, Some(now.1.saturating_add(wait).max(0)))
        });
        let behind = self.keys.iter().map(|(offset, count)| available(offset, offset, count, Some(0)));
        let held = self.held.iter().map(|(first, held)| available(first, held.last, held.count, None));
        let dead = self.dead.iter().map(|(first, dead)| StateRange {
            state: RecordState::Archiving,
            ..available(first, dead.last, dead.count, None)
        });
        let mut unfinished: Vec<_> = free.chain(waiting).chain(behind).chain(held).chain(dead).collect();
        unfinished.sort_unstable_by_key(|range| range.first);
        let (mut ranges, mut next) = (Vec::with_capacity(unfinished.len()), self.start());
        let done = |first, last| StateRange { state: RecordState::Acknowledged, ..available(first, last, 0, None) };
        for range in unfinished {
            if next < range.first {
                ranges.push(done(next, range.first - 1));
            }
            next = range.last + 1;
            // What nobody has had yet needs no entry.
            if (range.count, range.state, range.not_before) != (0, RecordState::Available, Some(0)) {
                ranges.push(range);
            }
        }
        if next < self.end {
            ranges.push(done(next, self.end - 1));
        }
        join(ranges)
    }
}

fn part_of(first: Offset, held: Held) -> Part {
    Part { first, last: held.last, len: held.last - first + 1, delivery: held.delivery }
}

/// Makes one of neighbours that say the same.
fn join(ranges: Vec<StateRange>) -> Vec<StateRange> {
    let mut joined: Vec<StateRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match joined.last_mut() {
            Some(last)
                if last.last + 1 == range.first
                    && *last == StateRange { first: last.first, last: last.last, ..range } =>
            {
                last.last = range.last;
            }
            _ => joined.push(range),
        }
    }
    joined
}

impl Next {
    /// Whether the record is done then.
    pub(super) fn is_end(self) -> bool {
        matches!(self, Next::Accepted | Next::Archived)
    }
}

impl Change {
    fn range(&self) -> StateRange {
        let available = |part: &Part, count, not_before| StateRange {
            first: part.first,
            last: part.last,
            state: RecordState::Available,
            count,
            not_before,
        };
        match self {
            Change::Begun { part, count, .. } => available(part, *count, None),
            Change::Ended { part, count, next } => {
                let done = |state| StateRange { state, ..available(part, *count, None) };
                match next {
                    Next::Accepted => done(RecordState::Acknowledged),
                    Next::Archived => done(RecordState::Archived),
                    Next::Dead => done(RecordState::Archiving),
                    Next::Free => available(part, *count, Some(0)),
                    Next::GivenBack => available(part, count - 1, Some(0)),
                    Next::Waits { not_before, counts, .. } => {
                        available(part, count - i16::from(!counts), Some(*not_before))
                    }
                }
            }
            Change::Buried { first, last, count } => {
                StateRange { first: *first, last: *last, state: RecordState::Archived, count: *count, not_before: None }
            }
        }
    }
}

#[cfg(test)]
#[path = "in_flight_tests.rs"]
mod tests;

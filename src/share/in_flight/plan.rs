//! Handing records out: which ones are next, and taking them in hand.

use super::ready::Choice;
use super::runs::{Changing, Free, Held, Waiting};
use super::{Change, InFlight, Micros, Next, Part};
use crate::share::isolation::EXCUSES_BEFORE_ISOLATION;
use crate::share::rules::Rules;
use crate::types::{Offset, Timestamp};

/// Records to be looked at for somebody who wants some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) struct Plan {
    pub(in crate::share) first: Offset,
    /// Inclusive.
    pub(in crate::share) last: Offset,
    /// Deliveries so far.
    pub(in crate::share) count: i16,
    /// Most records to hand out.
    pub(in crate::share) len_max: i64,
    /// Whether they are handed out without others.
    pub(in crate::share) is_alone: bool,
    pub(in crate::share) is_suspect: bool,
    /// Whether the process ended in the middle of the last delivery.
    pub(in crate::share) was_cut: bool,
    source: Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Free,
    Suspects,
    Retry,
    Successor,
    New,
}

impl Plan {
    /// Whether the plan is for records from the end offset on.
    pub(in crate::share) fn is_new(&self) -> bool {
        self.source == Source::New
    }
}

/// Who takes records, and for how long.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) struct Hold {
    pub(in crate::share) member: u32,
    pub(in crate::share) since: Micros,
    pub(in crate::share) until: Micros,
    /// Whether a handler in this process will run the record.
    pub(in crate::share) has_handler: bool,
}

impl InFlight {
    /// The rules are known, or others now. Those of the free records whose last delivery ended with the process are suspects that
    /// have many deliveries behind them; and what has none left is given up, which is returned.
    pub(in crate::share) fn begin(&mut self, rules: &Rules) -> Vec<Change> {
        let was_cut: Vec<_> = self.suspects.iter().chain(self.free.iter().filter(|(_, free)| free.was_cut)).collect();
        for (first, _) in was_cut {
            // One that is not there any more has been joined with another.
            let Some(free) = self.suspects.remove(first).or_else(|| self.free.remove(first)) else { continue };
            let excuses = self.notes.excuse_within(first, free.last).crashes;
            let is_suspect =
                rules.makes_alone(free.count.saturating_sub(excuses)) || EXCUSES_BEFORE_ISOLATION <= excuses;
            let list = if is_suspect { &mut self.suspects } else { &mut self.free };
            list.insert(first, free);
        }
        let is_out =
            |(first, free): &(Offset, Free)| rules.delivery_limit <= self.attempts(*first, free.last, free.count);
        let out: Vec<_> = self.free.iter().chain(self.suspects.iter()).filter(is_out).collect();
        let changes = out.into_iter().map(|(first, free)| {
            let _ = self.free.remove(first).or_else(|| self.suspects.remove(first));
            if free.was_cut {
                self.notes.set_reason(first, free.last, &format!("the process ended during delivery {}", free.count));
            }
            self.give_up((first, free.last), free.count, rules)
        });
        changes.collect()
    }

    /// Returns how many of `count` deliveries of a range of records count towards the delivery limit.
    pub(in crate::share) fn attempts(&self, first: Offset, last: Offset, count: i16) -> i16 {
        // The count saturates, so the excuses must end there too.
        if count == i16::MAX { count } else { count.saturating_sub(self.notes.excuse_within(first, last).crashes) }
    }

    /// Returns the runs whose last delivery was interrupted by a crash, and has not been excused.
    fn new_interruptions(&self) -> impl Iterator<Item = (Offset, Free)> + '_ {
        let interrupted = self.free.iter().filter(|(_, free)| free.was_cut);
        interrupted.filter(|(first, free)| self.notes.excuse_within(*first, free.last).delivery != free.count)
    }

    pub(in crate::share) fn has_new_interruptions(&self) -> bool {
        self.new_interruptions().next().is_some()
    }

    /// Exempts the interrupted deliveries from the delivery limit. Returns whether there were any.
    pub(in crate::share) fn excuse_interruptions(&mut self) -> bool {
        let runs: Vec<_> = self.new_interruptions().collect();
        for (first, free) in &runs {
            self.notes.excuse(*first, free.last, free.count);
        }
        !runs.is_empty()
    }

    /// Returns the time at which the next retry became due, if the end of the log at that time must be looked up.
    pub(in crate::share) fn unplaced_retry(&self) -> Option<Timestamp> {
        self.ready.unplaced_retry()
    }

    /// Sets the result of that lookup.
    pub(in crate::share) fn place_retry(&mut self, log_end: Offset) {
        self.ready.place_retry(log_end);
    }

    /// Gives up a record of a plan that cannot be read. What lies before it is not there, and done.
    pub(in crate::share) fn give_up_unreadable(&mut self, plan: &Plan, offset: Offset, rules: &Rules) -> Change {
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
            has_handler: false,
            changing,
        };
        self.held.insert(first, held);
        Change::Ended { part, count, next }
    }

    /// Chooses the next records to read. `has_new` is false if a read at the end offset has just returned nothing.
    pub(in crate::share) fn plan(&self, rules: &Rules, may_take_suspect: bool, has_new: bool) -> Option<Plan> {
        let held_max = i64::try_from(rules.locks_max).unwrap_or(i64::MAX);
        if held_max <= self.held.len() {
            return None;
        }
        let of = |(first, free): (Offset, Free), source| {
            let is_alone = source == Source::Suspects || rules.makes_alone(free.count);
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
        Some(match self.ready.choose((has_new && !self.is_full(rules)).then_some(self.end))? {
            Choice::Ready(first, run) => {
                let source = if run.since == 0 { Source::Successor } else { Source::Retry };
                of((first, Free { last: run.last, count: run.count, was_cut: false }), source)
            }
            Choice::NewBelow(end) => of((self.end, Free { last: end - 1, count: 0, was_cut: false }), Source::New),
        })
    }

    /// Returns whether the first record of a plan is still there to take. It may have been deleted, or accepted late.
    pub(in crate::share) fn is_current(&self, plan: &Plan) -> bool {
        if plan.is_new() { plan.first == self.end } else { self.count_of_waiting(plan.first).is_some() }
    }

    /// A plan to look at records without taking them.
    pub(in crate::share) fn look_at(first: Offset, last: Offset) -> Plan {
        let (is_alone, is_suspect, was_cut) = (false, false, false);
        Plan { first, last, count: 0, len_max: i64::MAX, is_alone, is_suspect, was_cut, source: Source::Free }
    }

    /// Whether a record is in somebody's hands that may end the process.
    pub(in crate::share) fn has_suspect(&self) -> bool {
        self.held.iter().any(|(_, held)| held.is_suspect)
    }

    /// Records of a plan that are not there any more, those outside of `runs` and before `next`, keep no other of their keys
    /// waiting. Returns whether others have become free. To be called before [`hold`](InFlight::hold).
    pub(in crate::share) fn pass_over(&mut self, plan: &Plan, runs: &[(Offset, Offset)], next: Offset) -> bool {
        let (mut from, mut frees) = (plan.first, false);
        for (first, last) in runs.iter().copied().chain([(next, next)]) {
            if from < first {
                frees |= self.finish(from, first - 1);
            }
            from = last + 1;
        }
        frees
    }

    /// Hands out what was found by a plan: `runs` of records, one behind the other, before `next`. What lies between them is
    /// not there, and done. Returns them with the number of their deliveries; `None` if there are none, or if the key of the
    /// record is busy.
    pub(in crate::share) fn hold(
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
        if matches!(plan.source, Source::New | Source::Successor) {
            self.ready.on_delivery(plan.source == Source::Successor);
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
                has_handler: hold.has_handler,
                changing: Changing::Stays,
            };
            self.held.insert(*first, held);
        }
        Some((part, plan.count.saturating_add(1)))
    }

    /// Makes the one record that a plan has found wait until `until`, without a delivery. Returns false, and changes nothing, if
    /// its key blocks it anyway.
    pub(in crate::share) fn defer(&mut self, plan: &Plan, offset: Offset, key: Option<u64>, until: Micros) -> bool {
        if key.is_some_and(|key| self.keys.head_of(key).is_some_and(|head| head != offset)) {
            return false;
        }
        self.take_out(plan, offset + 1);
        if let Some(key) = key {
            self.keys.lead(key, offset);
        }
        self.wait(offset, Waiting { last: offset, until, count: plan.count });
        true
    }

    /// Acquires a record again for the expired delivery number `count`, unless it was delivered or given up since.
    pub(in crate::share) fn reclaim(&mut self, part: Part, count: i16, now: Micros) -> bool {
        if self.count_of_waiting(part.first) != Some(count) {
            return false;
        }
        self.remove_waiting(part.first, part.first);
        let held = Held {
            last: part.first,
            delivery: part.delivery,
            since: now,
            until: now,
            member: 0,
            count,
            is_suspect: false,
            has_handler: false,
            changing: Changing::Nothing,
        };
        self.held.insert(part.first, held);
        self.locks.insert((now, part.first));
        true
    }

    /// Takes what lies before `next` out of where a plan has found it.
    fn take_out(&mut self, plan: &Plan, next: Offset) {
        match plan.source {
            Source::New => self.end = self.end.max(next),
            Source::Free => _ = self.free.take(plan.first, next - 1),
            Source::Suspects => _ = self.suspects.take(plan.first, next - 1),
            Source::Retry | Source::Successor => self.ready.take(plan.first, next - 1),
        }
    }
}

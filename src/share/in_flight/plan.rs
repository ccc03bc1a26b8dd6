//! Selection of the next records to deliver, and their acquisition.

use super::ready::Choice;
use super::runs::{Changing, Free, Held, Waiting};
use super::{Change, InFlight, Micros, Next, Part};
use crate::share::isolation::EXCUSES_BEFORE_ISOLATION;
use crate::share::settings::rules::Rules;
use crate::types::{Offset, Timestamp};

/// The range of offsets to read next for a member that acquires records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) struct Plan {
    pub(in crate::share) first: Offset,
    /// The last offset, inclusive.
    pub(in crate::share) last: Offset,
    /// The delivery count before this delivery.
    pub(in crate::share) count: i16,
    /// The maximum number of records to acquire.
    pub(in crate::share) len_max: i64,
    /// Whether the record must be delivered on its own, without others in the same poll.
    pub(in crate::share) is_alone: bool,
    pub(in crate::share) is_suspect: bool,
    /// Whether a crash interrupted the last delivery.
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
    /// Returns whether the plan covers new records, from the end offset on.
    pub(in crate::share) fn is_new(&self) -> bool {
        self.source == Source::New
    }
}

/// The owner and the duration of a new acquisition lock.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) struct Hold {
    pub(in crate::share) member: u32,
    pub(in crate::share) since: Micros,
    pub(in crate::share) until: Micros,
    /// Whether a handler in this process will run the record.
    pub(in crate::share) has_handler: bool,
}

impl InFlight {
    /// Applies new or changed group settings to the available records, and returns the changes to write.
    ///
    /// A record whose last delivery was interrupted by a crash becomes a suspected poison record if its delivery count
    /// is high. A record that has reached the delivery limit is archived.
    pub(in crate::share) fn begin(&mut self, rules: &Rules) -> Vec<Change> {
        let was_cut: Vec<_> = self.suspects.iter().chain(self.free.iter().filter(|(_, free)| free.was_cut)).collect();
        for (first, _) in was_cut {
            // A run that is no longer found was merged into an earlier one by this loop.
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
            self.give_up(first, free.last, free.count, rules)
        });
        changes.collect()
    }

    /// Returns how many of `count` deliveries of a range of records count towards the delivery limit.
    pub(in crate::share) fn attempts(&self, first: Offset, last: Offset, count: i16) -> i16 {
        // The delivery count saturates, so exemptions must stop applying at that point.
        if count == i16::MAX { count } else { count.saturating_sub(self.notes.excuse_within(first, last).crashes) }
    }

    /// Returns the runs whose last delivery was interrupted by a crash and is not yet exempt from the delivery limit.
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

    /// Returns when the next retry became due, if the log end offset at that time still has to be looked up.
    pub(in crate::share) fn unplaced_retry(&self) -> Option<Timestamp> {
        self.ready.unplaced_retry()
    }

    /// Sets the log end offset at the time that [`unplaced_retry`](InFlight::unplaced_retry) returned.
    pub(in crate::share) fn place_retry(&mut self, log_end: Offset) {
        self.ready.place_retry(log_end);
    }

    /// Archives the unreadable record at `offset`. Earlier offsets of the plan hold no record and count as finished.
    pub(in crate::share) fn give_up_unreadable(&mut self, plan: &Plan, offset: Offset, rules: &Rules) -> Change {
        self.take_out(plan, offset + 1);
        self.give_up(offset, offset, plan.count, rules)
    }

    /// Marks a run as pending archival or dead-lettering. The caller must have removed the run from its previous state.
    fn give_up(&mut self, first: Offset, last: Offset, count: i16, rules: &Rules) -> Change {
        self.last_delivery += 1;
        let part = Part { first, last, len: last - first + 1, delivery: self.last_delivery };
        let next = rules.given_up();
        let changing = if next == Next::Archived { Changing::Goes } else { Changing::Stays };
        self.leaving += if changing == Changing::Goes { part.len } else { 0 };
        let held = Held {
            last,
            delivery: part.delivery,
            since: 0,
            until: 0, // if the write fails, the lock expires and it is retried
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

    /// Returns whether all records of a plan are still in the state in which the plan found them.
    ///
    /// The caller reads the records without the state lock. Meanwhile the first ones may have been deleted, and a handler
    /// whose delivery had already ended may have [accepted](InFlight::reclaim) any of them.
    pub(in crate::share) fn is_current(&self, plan: &Plan) -> bool {
        let last = match plan.source {
            Source::New => return plan.first == self.end,
            Source::Free => self.free.find(plan.first).map(|(_, run)| run.last),
            Source::Suspects => self.suspects.find(plan.first).map(|(_, run)| run.last),
            Source::Retry | Source::Successor => self.ready.runs().find(plan.first).map(|(_, run)| run.last),
        };
        last.is_some_and(|last| plan.last <= last)
    }

    /// Returns a plan for reading a range of records without acquiring them.
    pub(in crate::share) fn look_at(first: Offset, last: Offset) -> Plan {
        let (is_alone, is_suspect, was_cut) = (false, false, false);
        Plan { first, last, count: 0, len_max: i64::MAX, is_alone, is_suspect, was_cut, source: Source::Free }
    }

    /// Returns whether a suspected poison record is acquired.
    pub(in crate::share) fn has_suspect(&self) -> bool {
        self.held.iter().any(|(_, held)| held.is_suspect)
    }

    /// Unblocks the keys of planned records that are missing from the log: those before `next` and outside `runs`.
    /// Returns whether other records have become available. Call it before [`hold`](InFlight::hold).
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

    /// Acquires the records that were read for a plan. `runs` are sorted and end before `next`. The offsets between
    /// them hold no record and count as finished.
    ///
    /// Returns the acquired range and its delivery count, or `None` if `runs` is empty or an earlier record with the
    /// same key blocks the record.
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

    /// Delays the single record read for a plan until `until`, without counting a delivery. Returns false and changes
    /// nothing if its key blocks the record anyway.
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

    /// Reacquires a record for its expired delivery number `count`, unless it has been redelivered or archived since.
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

    /// Removes the planned offsets below `next` from the state in which the plan found them.
    fn take_out(&mut self, plan: &Plan, next: Offset) {
        match plan.source {
            Source::New => self.end = self.end.max(next),
            Source::Free => _ = self.free.take(plan.first, next - 1),
            Source::Suspects => _ = self.suspects.take(plan.first, next - 1),
            Source::Retry | Source::Successor => self.ready.take(plan.first, next - 1),
        }
    }
}

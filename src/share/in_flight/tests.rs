//! A model test that applies random operations to [`InFlightRecords`] and to a map from each offset to its state, and compares
//! them.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::config::{ShareConsumerConfig, ShareOrder};
use crate::search_size::search_size;
use crate::share::settings::rules::GroupRules;
use crate::share::state::record::StateRange;
use crate::types::{SeededRandom, Timestamp};

/// The model's state of an unfinished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelState {
    Available { is_suspect: bool, was_cut: bool },
    Ready { is_retry: bool },
    KeyBlocked,
    Delayed(Micros),
    Acquired { delivery: u64, until: Micros, member: u32, is_suspect: bool, changing: PendingChange },
    Archiving { goes: bool },
}

/// The state and delivery count of each unfinished record, by offset.
type ModelRecords = BTreeMap<Offset, (ModelState, i16)>;

const FREE: ModelState = ModelState::Available { is_suspect: false, was_cut: false };

/// The number of random operation sequences in a full search.
const SEEDS: u64 = 50;

const WAIT_MAX: Micros = 24 * 3600 * 1_000_000;

/// The state machine under test, its model, and a simulated log and clock.
struct Simulation {
    random: SeededRandom,
    rules: GroupRules,
    actual: InFlightRecords,
    records: ModelRecords,
    end: Offset,
    now: Micros,
    /// The log end offset of the partition.
    log_end: Offset,
    /// The ready records, oldest first, each with the end of the log at that time.
    ready: Vec<(Offset, Offset)>,
    /// Whether a successor was delivered since the last new record.
    yields_to_new: bool,
    /// The ranges that were delivered so far.
    parts: Vec<DeliveryRange>,
    /// The pending changes that wait for the next write. `writing` holds the write in progress.
    pending: Vec<StateChange>,
    writing: Option<(Vec<StateChange>, Offset, Vec<StateRange>)>,
    /// The content of the simulated state log: the start offset, and the stored state of each offset.
    stored: (Offset, BTreeMap<Offset, StateRange>),
}

/// Returns whether a record exists at `offset`. The other offsets simulate gaps left by compaction.
fn exists(offset: Offset) -> bool {
    offset % 11 != 4 && offset % 17 != 5
}

fn key(offset: Offset) -> Option<u64> {
    (exists(offset) && offset % 5 != 0).then(|| offset.unsigned_abs().wrapping_mul(7919) % 4)
}

/// Expands the state machine's runs into one entry for each offset.
fn observe(state: &InFlightRecords) -> ModelRecords {
    let mut records = ModelRecords::new();
    let mut add = |first, last, model_state, count| {
        for offset in first..=last {
            assert!(
                records.insert(offset, (model_state, count)).is_none(),
                "offset {offset} is in two states: {state:#?}"
            );
        }
    };
    for (is_suspect, list) in [(false, &state.available), (true, &state.suspected_poison_records)] {
        list.iter().for_each(|(first, free)| {
            add(
                first,
                free.last,
                ModelState::Available { is_suspect, was_cut: free.was_interrupted_by_crash },
                free.delivery_count,
            );
        });
    }
    for (first, run) in state.due_retries_and_unblocked.runs().iter() {
        add(first, run.last, ModelState::Ready { is_retry: 0 < run.due_at }, run.delivery_count);
    }
    for (offset, count) in state.key_ordering.iter() {
        add(offset, offset, ModelState::KeyBlocked, count);
    }
    for (first, run) in state.delayed.runs().iter() {
        add(first, run.last, ModelState::Delayed(run.available_at()), run.delivery_count);
    }
    for (first, dead) in state.archiving.iter() {
        add(first, dead.last, ModelState::Archiving { goes: dead.is_archive_write_pending }, dead.delivery_count);
    }
    for (first, held) in state.acquired.iter() {
        let AcquiredOffsetRun {
            delivery_id: delivery,
            lock_expiry: until,
            member,
            is_poison_suspect: is_suspect,
            pending_change: changing,
            ..
        } = held;
        add(
            first,
            held.last,
            ModelState::Acquired { delivery, until, member, is_suspect, changing },
            held.delivery_count,
        );
    }
    records
}

fn is_finishing(model_state: ModelState) -> bool {
    matches!(
        model_state,
        ModelState::Acquired { changing: PendingChange::Finishing, .. } | ModelState::Archiving { goes: true }
    )
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = SeededRandom::new(seed, 0);
        let config = ShareConsumerConfig::new()
            .group_id("g")
            .share_delivery_count_limit(1 + random.below(5) as i32)
            .share_partition_max_record_locks(1 + random.below(60))
            .share_partition_max_waiting_records(1 + random.below(100))
            .share_order(if random.below(100) < 40 { ShareOrder::Key } else { ShareOrder::None })
            .errors_deadletterqueue_topic_name(if random.below(100) < 70 { "dead" } else { "" });
        let start = random.below(3) as Offset;
        Simulation {
            random,
            rules: GroupRules::new(&config),
            actual: InFlightRecords::new(start),
            records: ModelRecords::new(),
            end: start,
            now: 0,
            log_end: start,
            ready: Vec::new(),
            yields_to_new: false,
            parts: Vec::new(),
            pending: Vec::new(),
            writing: None,
            stored: (start, BTreeMap::new()),
        }
    }

    fn wall_clock(&self) -> Timestamp {
        1_700_000_000_000 + (self.now / 1000) as Timestamp
    }

    fn clock_reading(&self) -> DeliveryTime {
        DeliveryTime { monotonic: self.now, wall: self.wall_clock() }
    }

    fn step(&mut self) {
        self.actual.set_log_end_offset(self.log_end);
        match self.random.below(20) {
            0..2 => self.log_end += self.random.below(12) as Offset,
            2..7 => self.acquire(),
            7..11 => self.end(),
            11 => self.renew(),
            12..15 => self.write(),
            15 => self.advance_time(),
            16 => self.write_dead_letters(),
            17 if self.random.below(100) < 20 => self.delete_prefix(),
            18 if self.random.below(100) < 20 => self.crash_and_reload(),
            _ => self.take_snapshot(),
        }
        self.ready.retain(|(offset, _)| matches!(self.records.get(offset), Some((ModelState::Ready { .. }, _))));
        self.check();
    }

    fn check(&self) {
        let (actual, records) = (&self.actual, &self.records);
        assert_eq!(observe(actual), *records);
        let start = |keeps: &dyn Fn(ModelState) -> bool| {
            records.iter().find(|(_, (model_state, _))| keeps(*model_state)).map_or(self.end, |(offset, _)| *offset)
        };
        let len = |counts: &dyn Fn(ModelState) -> bool| {
            records.values().filter(|(model_state, _)| counts(*model_state)).count() as i64
        };
        assert_eq!((actual.start(), actual.end()), (start(&|_| true), self.end));
        assert_eq!(actual.finished_count(), self.end - actual.start() - len(&|_| true));
        assert_eq!(actual.start_offset_after_pending_writes(), start(&|model_state| !is_finishing(model_state)));
        assert_eq!(
            actual.finished_count_after_pending_writes(actual.start_offset_after_pending_writes()),
            self.end - actual.start_offset_after_pending_writes() - len(&|model_state| !is_finishing(model_state))
        );
        assert_eq!(actual.acquired_count(), len(&|model_state| matches!(model_state, ModelState::Acquired { .. })));
        assert_eq!(
            actual.awaiting_delivery_count(),
            len(&|model_state| !matches!(model_state, ModelState::Acquired { .. } | ModelState::Archiving { .. }))
        );
        assert_eq!(actual.backlog(self.log_end), self.log_end - self.end + len(&|_| true));
        assert!((0..self.end).all(|offset| actual.is_finished(offset) != records.contains_key(&offset)));
        assert_eq!(actual.archiving_count(), len(&|model_state| matches!(model_state, ModelState::Archiving { .. })));
        let held = actual.acquired.iter().filter(|(_, held)| held.pending_change == PendingChange::Nothing);
        assert!(
            held.map(|(first, held)| (held.lock_expiry, first))
                .collect::<BTreeSet<_>>()
                .iter()
                .eq(&actual.lock_expiries)
        );
        let earliest = actual.delayed.runs().iter().map(|(first, run)| (run.due, first)).min();
        assert_eq!(actual.delayed.earliest(), earliest, "a delayed run would be delivered late");
        let out = |model_state: &ModelState| match model_state {
            ModelState::Acquired { until, changing: PendingChange::Nothing, .. } | ModelState::Delayed(until) => {
                Some(*until)
            }
            _ => None,
        };
        if let Some(due) = records.values().filter_map(|(model_state, _)| out(model_state)).min() {
            assert!(actual.next_lock_expiry_or_retry_time().is_some_and(|next| next <= due));
        }
    }

    /// Unblocks the first remaining record of each key, after records were finished or deleted.
    fn unblock_keys(&mut self) {
        let mut seen = BTreeSet::new();
        for (offset, (model_state, _)) in &mut self.records {
            let is_first = key(*offset).is_none_or(|key| seen.insert(key));
            if *model_state == ModelState::KeyBlocked && is_first {
                *model_state = ModelState::Ready { is_retry: false };
                self.ready.push((*offset, self.log_end));
            }
        }
    }

    /// Returns the record that should be delivered next: the oldest ready record, unless older new records precede it.
    fn next_in_order(&self, has_new: bool) -> Option<(Offset, i16)> {
        let waits = self
            .records
            .values()
            .filter(|(model_state, _)| matches!(model_state, ModelState::Delayed(_) | ModelState::Ready { .. }));
        let has_new = has_new && waits.count() < self.rules.max_waiting_records;
        let has_older_new = |log_end| has_new && self.end < log_end;
        let first =
            |is_retry| self.ready.iter().position(|(at, _)| self.records[at].0 == ModelState::Ready { is_retry });
        let retry = first(true).filter(|index| !has_older_new(self.ready[*index].1));
        match retry.into_iter().chain(first(false)).min() {
            Some(index) if Some(index) == retry || !(self.yields_to_new && has_older_new(self.ready[index].1)) => {
                let offset = self.ready[index].0;
                Some((offset, self.records[&offset].1))
            }
            _ => has_new.then_some((self.end, 0)),
        }
    }

    fn acquire(&mut self) {
        let (held_max, may_take_suspect) = (self.rules.max_record_locks as i64, self.random.below(100) < 70);
        if self.actual.retry_due_time_with_unknown_log_end().is_some() {
            let is_retry = |offset| self.records[offset].0 == ModelState::Ready { is_retry: true };
            let first = self.ready.iter().find(|(offset, _)| is_retry(offset)).unwrap();
            self.actual.set_log_end_at_retry_due_time(first.1);
        }
        let has_new = self.end < self.log_end;
        let plan = self.actual.plan_next_read(&self.rules, may_take_suspect, has_new);
        let find = |suspects: bool| {
            let matches_kind =
                |model_state| matches!(model_state, ModelState::Available { is_suspect, .. } if is_suspect == suspects);
            self.records
                .iter()
                .find(|(_, (model_state, _))| matches_kind(*model_state))
                .map(|(offset, (_, count))| (*offset, *count))
        };
        let expected = if held_max <= self.actual.acquired_count() {
            None
        } else if let Some(free) = find(true).filter(|_| may_take_suspect).or_else(|| find(false)) {
            Some(free)
        } else {
            self.next_in_order(has_new)
        };
        assert_eq!(plan.map(|plan| (plan.first, plan.delivery_count)), expected);
        let Some(plan) = plan else { return };
        // Simulate the read from the log.
        let (len, last) = (plan.max_records.min(1 + self.random.below(9) as i64), plan.last.min(self.log_end - 1));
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
        let key_of = found.first().and_then(|first| key(*first)).filter(|_| self.rules.is_ordered_by_key);
        let hold = LockRequest {
            member: 1 + self.random.below(3) as u32,
            since: self.now,
            until: self.now + 5_000_000,
            has_handler: false,
            is_lent: false,
        };
        let was = self.records.get(&plan.first).map(|(model_state, _)| *model_state);
        let begun = self.actual.acquire(&plan, &runs, next, key_of, hold);
        // Apply the same acquisition to the model.
        for offset in plan.first..next {
            self.records.remove(&offset);
        }
        self.end = self.end.max(next);
        let is_busy = |first| self.records.range(..first).any(|(offset, _)| key_of.is_some() && key(*offset) == key_of);
        match found.first() {
            None => assert!(begun.is_none()),
            Some(first) if is_busy(*first) => {
                assert!(begun.is_none());
                self.records.insert(*first, (ModelState::KeyBlocked, plan.delivery_count));
            }
            Some(_) => {
                let (part, count) = begun.unwrap();
                match was {
                    None => self.yields_to_new = false,
                    Some(ModelState::Ready { is_retry: false }) => self.yields_to_new = true,
                    Some(_) => {}
                }
                assert_eq!((part.record_count, count), (found.len() as i64, plan.delivery_count + 1));
                let (until, changing) = (hold.until, PendingChange::Updating);
                let is_suspect = plan.is_poison_suspect;
                let model_state = ModelState::Acquired {
                    delivery: part.delivery_id,
                    until,
                    member: hold.member,
                    is_suspect,
                    changing,
                };
                self.records.extend(found.iter().map(|offset| (*offset, (model_state, count))));
                self.parts.push(part);
                self.pending.push(StateChange::Acquired {
                    part,
                    count,
                    was_interrupted: plan.was_interrupted,
                    is_lent: false,
                });
            }
        }
    }

    /// Picks a random subrange of a recent delivery, which may have ended.
    fn random_range(&mut self) -> Option<DeliveryRange> {
        let count = self.parts.len();
        let recent = self.random.below(count.clamp(1, 6));
        let mut part = *self.parts.get(count.checked_sub(1 + recent)?)?;
        if self.random.below(100) < 40 {
            let offsets: Vec<_> = (part.first..=part.last).filter(|offset| exists(*offset)).collect();
            let from = self.random.below(offsets.len());
            let to = from + self.random.below(offsets.len() - from);
            part =
                DeliveryRange { first: offsets[from], last: offsets[to], record_count: (to - from) as i64 + 1, ..part };
        }
        Some(part)
    }

    /// Returns the offsets in `part` if all of them are still acquired by its delivery.
    fn acquired_offsets(&self, part: DeliveryRange) -> Option<Vec<Offset>> {
        let is_own = |model_state| matches!(model_state, ModelState::Acquired { delivery, changing: PendingChange::Nothing, .. } if delivery == part.delivery_id);
        let own = self.records.range(part.first..=part.last).filter(|(_, (model_state, _))| is_own(*model_state));
        let own: Vec<_> = own.map(|(offset, _)| *offset).collect();
        (own.len() as i64 == part.record_count).then_some(own)
    }

    fn end(&mut self) {
        let Some(part) = self.random_range() else { return };
        let choice = self.random.below(6);
        self.end_with(part, choice);
    }

    fn end_with(&mut self, part: DeliveryRange, choice: usize) {
        let own = self.acquired_offsets(part);
        assert_eq!(self.actual.is_acquired(part), own.is_some());
        let (archived, limit, wait) =
            (self.rules.state_after_rejection(), self.rules.delivery_limit, self.random.below(9000) as u64);
        let (until, not_before) = (self.now + wait * 1000, self.wall_clock() + wait as Timestamp);
        let count = self.actual.acquired.find(part.first).map_or(0, |(_, held)| held.delivery_count);
        let change = self.actual.end_delivery(
            part,
            match choice {
                0 | 1 => StateAfterDelivery::Accepted,
                2 => archived,
                3 => StateAfterDelivery::AvailableUncounted,
                4 => StateAfterDelivery::Delayed { until, not_before, counts_as_attempt: false },
                _ if limit.is_reached(count) => archived,
                5 => StateAfterDelivery::Delayed { until, not_before, counts_as_attempt: true },
                _ => StateAfterDelivery::Available,
            },
        );
        assert_eq!(change.is_some(), own.is_some());
        let (Some(change), Some(own)) = (change, own) else { return };
        let StateChange::DeliveryEnded { next, .. } = change else { panic!("{change:?}") };
        for offset in own {
            self.mark(offset, next);
        }
        self.pending.push(change);
    }

    fn mark(&mut self, offset: Offset, next: StateAfterDelivery) {
        if let Some((ModelState::Acquired { changing, .. }, _)) = self.records.get_mut(&offset) {
            *changing = if next.is_finished() { PendingChange::Finishing } else { PendingChange::Updating };
        }
    }

    fn renew(&mut self) {
        let Some(part) = self.random_range() else { return };
        let (own, later) = (self.acquired_offsets(part), self.now + 7_000_000);
        assert_eq!(self.actual.renew_lock(part, later), own.is_some());
        for offset in own.unwrap_or_default() {
            if let Some((ModelState::Acquired { until, .. }, _)) = self.records.get_mut(&offset) {
                *until = later;
            }
        }
    }

    /// Starts a write of the pending changes, or completes the write in progress, which may fail.
    fn write(&mut self) {
        let Some((changes, start, ranges)) = self.writing.take() else {
            let (changes, start) = (std::mem::take(&mut self.pending), self.actual.start_offset_after_pending_writes());
            let ranges = InFlightRecords::ranges_of_changes(&changes, start);
            self.writing = Some((changes, start, ranges));
            return;
        };
        let is_written = self.random.below(100) < 80;
        if is_written {
            self.store_ranges(start, &ranges);
        }
        self.complete_write(&changes, is_written);
    }

    fn store_ranges(&mut self, start: Offset, ranges: &[StateRange]) {
        for range in ranges {
            self.stored
                .1
                .extend((range.first..=range.last).map(|at| (at, StateRange { first: at, last: at, ..*range })));
        }
        self.stored.0 = start;
        self.stored.1 = self.stored.1.split_off(&start);
    }

    fn complete_write(&mut self, changes: &[StateChange], is_written: bool) {
        for change in changes {
            self.actual.apply_or_roll_back_change(change, is_written);
            let (first, last) = match change {
                StateChange::Acquired { part, .. } | StateChange::DeliveryEnded { part, .. } => (part.first, part.last),
                StateChange::DeadLettered { first, last, .. } => (*first, *last),
            };
            let offsets: Vec<_> = self.records.range(first..=last).map(|(offset, cell)| (*offset, *cell)).collect();
            for (offset, (model_state, count)) in offsets {
                let becomes = match (change, model_state) {
                    (
                        StateChange::Acquired { part, was_interrupted: was_cut, .. },
                        ModelState::Acquired { delivery, is_suspect, .. },
                    ) if delivery == part.delivery_id && !is_written => {
                        Some((ModelState::Available { is_suspect, was_cut: *was_cut }, count - 1))
                    }
                    (StateChange::DeliveryEnded { part, next, .. }, ModelState::Acquired { delivery, .. })
                        if delivery == part.delivery_id && is_written =>
                    {
                        match *next {
                            StateAfterDelivery::Accepted | StateAfterDelivery::Archived => None,
                            StateAfterDelivery::Archiving => Some((ModelState::Archiving { goes: false }, count)),
                            StateAfterDelivery::Available => Some((FREE, count)),
                            StateAfterDelivery::AvailableUncounted => Some((FREE, count - 1)),
                            StateAfterDelivery::Suspected => unreachable!("the model has no other processes"),
                            StateAfterDelivery::Delayed { until, counts_as_attempt: counts, .. } => {
                                Some((ModelState::Delayed(until), count - i16::from(!counts)))
                            }
                        }
                    }
                    (
                        StateChange::Acquired { part, .. } | StateChange::DeliveryEnded { part, .. },
                        ModelState::Acquired { delivery, until, member, is_suspect, .. },
                    ) if delivery == part.delivery_id => {
                        let changing = PendingChange::Nothing;
                        Some((ModelState::Acquired { delivery, until, member, is_suspect, changing }, count))
                    }
                    (StateChange::DeadLettered { .. }, ModelState::Archiving { .. }) => {
                        (!is_written).then_some((ModelState::Archiving { goes: false }, count))
                    }
                    _ => continue, // a gap in this change's range that belongs to another delivery
                };
                match becomes {
                    Some(cell) => _ = self.records.insert(offset, cell),
                    None => _ = self.records.remove(&offset),
                }
            }
            self.unblock_keys();
        }
    }

    fn advance_time(&mut self) {
        self.now += self.random.below(4000) as Micros * 1000;
        self.actual.queue_due_retries(self.clock_reading());
        let mut due = Vec::new();
        for (offset, (model_state, _)) in &mut self.records {
            if let ModelState::Delayed(until) = *model_state
                && until <= self.now
            {
                *model_state = ModelState::Ready { is_retry: true };
                due.push((until, *offset));
            }
        }
        due.sort_unstable();
        self.ready.extend(due.into_iter().map(|(_, offset)| (offset, self.log_end)));
        let late = |model_state| matches!(model_state, ModelState::Acquired { until, changing: PendingChange::Nothing, .. } if until <= self.now);
        let late: Vec<_> =
            self.records.iter().filter(|(_, (model_state, _))| late(*model_state)).map(|(offset, _)| *offset).collect();
        let expired = self.actual.ranges_with_expired_locks(self.now);
        let mut found: Vec<_> = expired.iter().flat_map(|part| part.first..=part.last).collect();
        found.sort_unstable();
        assert_eq!(found, late);
        if self.random.below(100) < 20 {
            self.actual.extend_locks(3000);
            for (model_state, _) in self.records.values_mut() {
                if let ModelState::Acquired { until, changing: PendingChange::Nothing, .. } = model_state {
                    *until += 3000;
                }
            }
            return;
        }
        for part in expired {
            self.end_with(part, 5);
        }
    }

    fn write_dead_letters(&mut self) {
        let found: Vec<_> = self.actual.offsets_to_archive().map(|(offset, count, _)| (offset, count)).collect();
        let expected = self.records.iter().filter(|(_, (state, _))| *state == ModelState::Archiving { goes: false });
        assert_eq!(found, expected.map(|(offset, (_, count))| (*offset, *count)).collect::<Vec<_>>());
        let Some(run) = found.chunk_by(|a, b| (a.0 + 1, a.1) == *b).next() else { return };
        let (first, count) = run[0];
        let last = first + (self.random.below(4) as Offset).min(run.len() as Offset - 1);
        for offset in first..=last {
            assert_eq!(
                self.records.insert(offset, (ModelState::Archiving { goes: true }, count)),
                Some((ModelState::Archiving { goes: false }, count))
            );
        }
        self.pending.extend(self.actual.mark_dead_lettered(first, last));
    }

    fn delete_prefix(&mut self) {
        let to = self.actual.start() + self.random.below(20) as Offset;
        let expected = if to <= self.actual.start() {
            0
        } else {
            self.records.range(..to).count() as i64 + (to - self.end).max(0)
        };
        assert_eq!(self.actual.advance_start(to), expected);
        self.records = self.records.split_off(&to);
        self.unblock_keys();
        (self.end, self.log_end) = (self.end.max(to), self.log_end.max(to));
    }

    fn take_snapshot(&mut self) {
        if self.pending.is_empty() && self.writing.is_none() {
            let ranges = self.actual.snapshot_ranges(0..Offset::MAX, self.clock_reading());
            assert!(ranges.is_sorted_by(|one, next| one.last < next.first));
            self.stored = (self.actual.start(), BTreeMap::new());
            self.store_ranges(self.actual.start(), &ranges);
        }
    }

    /// Simulates a crash and a reload from the state log. Acquired and key-blocked records become available, and the
    /// keys are then registered again.
    fn crash_and_reload(&mut self) {
        if let Some((changes, ..)) = self.writing.take() {
            self.complete_write(&changes, false);
        }
        let pending = std::mem::take(&mut self.pending);
        self.complete_write(&pending, false);
        let start = self.actual.start();
        let ranges: Vec<_> = self.stored.1.values().copied().collect();
        self.actual = InFlightRecords::load(self.stored.0, &ranges, self.clock_reading(), WAIT_MAX);
        self.actual.advance_start(start.min(self.log_end));
        let by_key = self.rules.is_ordered_by_key;
        let expected = |(model_state, count): (ModelState, i16)| match model_state {
            ModelState::Available { was_cut, .. } => {
                (ModelState::Available { is_suspect: false, was_cut: was_cut && !by_key }, count)
            }
            ModelState::Acquired { .. } => (ModelState::Available { is_suspect: false, was_cut: !by_key }, count),
            ModelState::KeyBlocked | ModelState::Ready { .. } => (FREE, count),
            ModelState::Delayed(until) if until <= self.now => (FREE, count),
            ModelState::Delayed(until) => (ModelState::Delayed(until), count),
            ModelState::Archiving { .. } => (ModelState::Archiving { goes: false }, count),
        };
        let found = observe(&self.actual);
        for offset in (self.actual.start().min(start)..self.end).filter(|offset| exists(*offset)) {
            let was = self.records.get(&offset).map(|cell| expected(*cell));
            let is = found.get(&offset).copied().or((self.actual.end() <= offset).then_some((FREE, 0)));
            // With key ordering, a record may have been blocked by its key since its delivery was interrupted.
            let is = is.map(|(model_state, count)| match model_state {
                ModelState::Available { .. } if by_key => (FREE, count),
                ModelState::Ready { .. } => (FREE, count),
                _ => (model_state, count),
            });
            assert_eq!(is, was, "offset {offset}");
        }
        (self.records, self.end) = (found, self.actual.end());
        let due = self.actual.due_retries_and_unblocked.runs().iter().flat_map(|(first, run)| first..=run.last);
        let mut due: Vec<_> = due.map(|offset| (self.stored.1[&offset].deliver_not_before, offset)).collect();
        due.sort_unstable();
        self.ready = due.into_iter().map(|(_, offset)| (offset, self.log_end)).collect();
        self.yields_to_new = false;
        self.parts.clear();
        self.apply_rules();
    }

    fn apply_rules(&mut self) {
        if self.rules.is_ordered_by_key {
            let mut seen = BTreeSet::new();
            let unfinished: Vec<_> = self.records.keys().filter_map(|offset| Some((*offset, key(*offset)?))).collect();
            for (offset, key) in unfinished {
                self.actual.register_key(offset, key);
                if !seen.insert(key)
                    && let Some((model_state, _)) = self
                        .records
                        .get_mut(&offset)
                        .filter(|(model_state, _)| !matches!(model_state, ModelState::Archiving { .. }))
                {
                    *model_state = ModelState::KeyBlocked;
                }
            }
            assert_eq!(observe(&self.actual), self.records);
        }
        let changes = self.actual.apply_rules(&self.rules);
        for (model_state, count) in self.records.values_mut() {
            if let ModelState::Available { is_suspect, was_cut } = model_state {
                *is_suspect = *was_cut && self.rules.requires_unbatched_delivery(*count);
            }
        }
        for change in &changes {
            let StateChange::DeliveryEnded { part, count, next } = change else { panic!("{change:?}") };
            for offset in part.first..=part.last {
                let changing = if next.is_finished() { PendingChange::Finishing } else { PendingChange::Updating };
                let model_state = ModelState::Acquired {
                    delivery: part.delivery_id,
                    until: 0,
                    member: 0,
                    is_suspect: false,
                    changing,
                };
                let former = self.records.insert(offset, (model_state, *count));
                assert!(matches!(former, Some((ModelState::Available { .. }, former)) if former == *count));
            }
        }
        let is_left = |(model_state, count): &(ModelState, i16)| {
            matches!(model_state, ModelState::Available { .. }) && self.rules.delivery_limit.is_reached(*count)
        };
        assert!(!self.records.values().any(is_left));
        self.pending.extend(changes);
    }
}

/// Defends D22.
#[test]
fn in_flight_state_matches_a_simple_model_under_random_operations() {
    for seed in 0..search_size(6, SEEDS) {
        let mut world = Simulation::new(seed);
        for _ in 0..300 {
            world.step();
        }
    }
}

/// A handler outlives the close of its workers, and accepts its record while another member is reading a run that
/// contains it.
#[test]
fn late_acknowledgement_invalidates_a_concurrent_read_of_the_record() {
    let rules = GroupRules::new(&ShareConsumerConfig::new().group_id("g"));
    let lock = LockRequest { member: 1, since: 0, until: 1000, has_handler: false, is_lent: false };
    for accepted in 0..3 {
        let mut state = InFlightRecords::new(0);
        let plan = state.plan_next_read(&rules, true, true).unwrap();
        let (part, count) = state.acquire(&plan, &[(0, 2)], 3, None, lock).unwrap();
        state.apply_or_roll_back_change(
            &StateChange::Acquired { part, count, was_interrupted: false, is_lent: false },
            true,
        );
        let release = state.end_delivery(part, StateAfterDelivery::Available).unwrap();
        state.apply_or_roll_back_change(&release, true);

        let plan = state.plan_next_read(&rules, true, false).unwrap();
        assert_eq!((plan.first, plan.last), (0, 2));
        assert!(state.is_plan_still_valid(&plan));
        assert!(state.reacquire_expired(
            DeliveryRange { first: accepted, last: accepted, record_count: 1, ..part },
            count,
            0
        ));
        assert!(!state.is_plan_still_valid(&plan), "offset {accepted} would be acquired twice");

        let plan = state.plan_next_read(&rules, true, false).unwrap();
        assert!(state.is_plan_still_valid(&plan) && !(plan.first..=plan.last).contains(&accepted));
    }
}

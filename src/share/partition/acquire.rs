//! Acquisition: choosing the next records of a partition, reading them, and locking them for a member.

use std::time::Duration;

use super::reader::{key_of, runs};
use super::{Round, SharePartition, ShareState, micros};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{OffsetSpec, Records};
use crate::share::in_flight::{Change, Hold, InFlight, Micros, Part, Plan};
use crate::share::isolation::EXCUSES_BEFORE_ISOLATION;
use crate::share::settings::rules::Rules;
use crate::sync::Arc;
use crate::topic::FetchOptions;
use crate::types::Offset;

/// The records of one delivery, which a member has acquired.
#[derive(Debug)]
pub(crate) struct Acquired {
    pub(crate) share: Arc<SharePartition>,
    pub(crate) records: Records,
    pub(crate) part: Part,
    /// The delivery count, including this delivery.
    pub(crate) count: i16,
    /// Whether the record must be delivered on its own, without others in the same poll.
    pub(crate) is_alone: bool,
}

/// A member's request to acquire records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Want {
    pub(crate) member: u32,
    pub(crate) count: usize,
    /// The maximum total size of the records' batches. The first batch may exceed it.
    pub(crate) bytes: usize,
    /// Whether to acquire to the end of the last batch, even if that exceeds `max_records`.
    pub(crate) is_whole: bool,
    /// Whether the poll has no records yet, so that it may get a record that must be delivered on its own.
    pub(crate) is_first: bool,
    /// The duration of the acquisition lock.
    pub(crate) lock: Duration,
    /// Whether a handler in this process will run the record. If so, `max_records` is 1.
    pub(crate) has_handler: bool,
}

/// The maximum number of bytes that one fetch reads from a partition.
const FETCH_BYTES: usize = 1 << 20;

/// How long a record is deferred while an earlier handler conflicts with it. Other kinds of members can take it in between.
const DEFERRAL: Micros = 1_000_000;

impl SharePartition {
    /// With `share.order=key`, reads and registers the keys of all unfinished records, so that none overtakes an
    /// earlier record with its key.
    pub(in crate::share) fn look_at_keys(&self, rules: &Rules) -> Result<()> {
        if !rules.by_key {
            return Ok(());
        }
        let (mut reading, options) = (self.reading.lock(), options(rules));
        reading.set_level(rules.isolation_level);
        let mut from = 0;
        loop {
            let next = {
                let mut state = self.state.lock();
                self.follow_log_start(&mut state)?;
                state.in_flight.unfinished_from(from)
            };
            let Some((first, last)) = next else { return Ok(()) };
            let plan = InFlight::look_at(first, last);
            let records = match reading.read(&self.partition, &plan, KEYS_AT_A_TIME, false, &options) {
                Err(_) if first < self.partition.log_start()? => continue, // deleted meanwhile
                Err(error) => {
                    let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
                    from = first.max(*offset) + 1; // it is archived when it is next due for delivery
                    continue;
                }
                Ok(records) => records,
            };
            let mut state = self.state.lock();
            for record in &records {
                if let Some(key) = record.key() {
                    state.in_flight.claim(record.offset(), self.group.hash(key));
                }
            }
            from = records.next_offset().max(first + 1);
        }
    }

    /// Acquires records, if any are available. The acquisition is appended to the state log before the records are
    /// returned, so that the delivery count reveals a record that crashes the process.
    pub(crate) fn acquire(self: &Arc<Self>, want: Want) -> Result<Option<Acquired>> {
        loop {
            let held = {
                let _rules = self.group.keep_rules();
                let Some(rules) = self.group.rules() else { return Ok(None) };
                self.hold(&rules, want)?
            };
            let Some((acquired, round)) = held else { return Ok(None) };
            self.write(&round)?;
            if acquired.is_some() {
                return Ok(acquired);
            }
        }
    }

    /// Marks the acquisition of the next records as pending, or the archival of an unreadable record. The caller must
    /// write the returned round.
    fn hold(self: &Arc<Self>, rules: &Rules, want: Want) -> Result<Option<(Option<Acquired>, Arc<Round>)>> {
        let mut reading = self.reading.lock();
        reading.set_level(rules.isolation_level);
        let mut has_new = true;
        loop {
            if reading.is_closed() {
                return Ok(None);
            }
            let Some(plan) = self.plan(rules, has_new)? else { return Ok(None) };
            if plan.is_alone && !want.is_first {
                return Ok(None);
            }
            let count = want.count.min(usize::try_from(plan.len_max).unwrap_or(usize::MAX));
            let is_whole = want.is_whole && count == want.count && 1 < plan.len_max;
            if want.bytes < FETCH_BYTES {
                reading.forget(); // the buffer may exceed the byte limit
                let next = || self.partition.fetch(plan.first, &options(rules).max_bytes(1));
                if !want.is_first && next().is_ok_and(|batch| want.bytes < batch.len()) {
                    return Ok(None);
                }
            }
            let options = options(rules).max_bytes(want.bytes.clamp(1, FETCH_BYTES));
            let records = match reading.read(&self.partition, &plan, count, is_whole, &options) {
                Err(_) if plan.first < self.partition.log_start()? => continue, // deleted meanwhile
                Err(error) => return self.give_up_unreadable(rules, &plan, error).map(|round| Some((None, round))),
                Ok(records) => records,
            };
            if records.is_empty() && records.next_offset() <= plan.first {
                if !plan.is_new() {
                    return Ok(None);
                }
                has_new = false; // retries must not wait for records that an open transaction hides
                continue;
            }
            let has_claimed = plan.is_suspect && !records.is_empty() && self.group.claim_suspect();
            if plan.is_suspect && !records.is_empty() && !has_claimed {
                continue; // another member was faster
            }
            if has_claimed && !self.isolate(plan.first) {
                self.group.release_suspect();
                return Ok(None);
            }
            let key = if rules.by_key { key_of(&records, &self.group.hasher) } else { None };
            let now = self.now();
            let until = now.saturating_add(micros(want.lock));
            let hold = Hold { member: want.member, since: now, until, has_handler: want.has_handler };
            let mut state = self.state.lock();
            if state.ended.is_some() || !state.in_flight.is_current(&plan) || self.is_paused() {
                if has_claimed {
                    self.group.release_suspect();
                }
                continue; // the plan is out of date
            }
            let (runs, next) = (runs(&records), records.next_offset());
            self.pass_over(&mut state, &plan, &runs, next);
            let is_deferred = want.has_handler
                && runs.first().is_some_and(|(offset, _)| self.defer(&mut state, &plan, *offset, key, now));
            let begun = if is_deferred { None } else { state.in_flight.hold(&plan, &runs, next, key, hold) };
            let Some((part, count)) = begun else {
                if has_claimed {
                    self.group.release_suspect();
                }
                continue;
            };
            state.has_suspect |= plan.is_suspect;
            state.seen = now;
            state.counts.acquired += u64::try_from(part.len).unwrap_or(0);
            state.changes.push(Change::Begun { part, count, was_cut: plan.was_cut });
            let acquired = Acquired { share: Arc::clone(self), records, part, count, is_alone: plan.is_alone };
            return Ok(Some((Some(acquired), Arc::clone(&state.round))));
        }
    }

    /// Chooses the next records to read. The caller must hold the `reader` lock.
    fn plan(&self, rules: &Rules, has_new: bool) -> Result<Option<Plan>> {
        let mut state = self.usable()?;
        if self.is_paused() {
            return Ok(None);
        }
        self.follow_log_start(&mut state)?;
        if self.queue_due_retries(&mut state) {
            state.frees = true; // the timer wakes the other members
            self.call_timer(&state);
        }
        if let Some(due) = state.in_flight.unplaced_retry() {
            drop(state); // the lookup may read from disk
            let log_end = match self.partition.list_offset(OffsetSpec::Timestamp(due)) {
                Ok(Some(found)) => found.offset,
                Ok(None) => self.partition.high_watermark()?,
                Err(_) => 0, // a corrupt batch must not hold back the retry
            };
            state = self.usable()?;
            state.in_flight.place_retry(log_end);
        }
        Ok(state.in_flight.plan(rules, !self.group.has_suspect(), has_new))
    }

    /// Returns whether another group is delivering an isolated record.
    fn is_paused(&self) -> bool {
        self.group.shared.isolation.pauses(&self.group, || self.now())
    }

    /// Pauses the other groups if the suspected poison record at `offset` needs isolation. Returns whether it may be
    /// delivered now.
    fn isolate(&self, offset: Offset) -> bool {
        let excuses = self.state.lock().in_flight.notes().excuse_within(offset, offset).crashes;
        if excuses < EXCUSES_BEFORE_ISOLATION {
            return true;
        }
        let (may_deliver, until) = self.group.shared.isolation.enter(&self.group, excuses, self.now());
        let mut state = self.state.lock();
        state.isolated_until = Some(until);
        self.call_timer(&state);
        may_deliver
    }

    /// Defers a record if an earlier handler is still running it, or another record with its key.
    fn defer(&self, state: &mut ShareState, plan: &Plan, offset: Offset, key: Option<u64>, now: Micros) -> bool {
        let until = now.saturating_add(DEFERRAL);
        let ShareState { overruns, in_flight, .. } = state;
        let is_deferred = overruns.defer(offset, key, until, || in_flight.defer(plan, offset, key, until));
        if is_deferred {
            self.call_timer(state);
        }
        is_deferred
    }

    /// Unblocks the keys of planned records that are missing from the log.
    fn pass_over(&self, state: &mut ShareState, plan: &Plan, runs: &[(Offset, Offset)], next: Offset) {
        if state.in_flight.pass_over(plan, runs, next) {
            state.frees = true;
            self.call_timer(state);
        }
    }

    /// Archives a corrupt record, which could never be delivered and would block later records.
    fn give_up_unreadable(&self, rules: &Rules, plan: &Plan, error: Error) -> Result<Arc<Round>> {
        let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
        let offset = (*offset).clamp(plan.first, plan.last);
        let mut state = self.usable()?;
        if state.in_flight.is_current(plan) {
            tracing::error!(group = &*self.group.name, "archiving a record that cannot be read: {error}");
            self.pass_over(&mut state, plan, &[(offset, offset)], offset + 1);
            let change = state.in_flight.give_up_unreadable(plan, offset, rules);
            state.counts.rejected += 1;
            state.in_flight.notes_mut().set_reason(offset, offset, &error.to_string());
            state.changes.push(change);
        }
        Ok(Arc::clone(&state.round))
    }
}

fn options(rules: &Rules) -> FetchOptions {
    FetchOptions::new().max_bytes(FETCH_BYTES).isolation_level(rules.isolation_level)
}

/// The number of keys that are registered for each lock of the partition's state.
const KEYS_AT_A_TIME: usize = 10_000;

//! Acquisition: choosing the next records of a partition, reading them, and locking them for a member.

use std::time::Duration;

use super::{Round, SharePartition, ShareState, micros};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::share::in_flight::{Change, Hold, InFlight, Part, Plan};
use crate::share::reading::{key_of, runs};
use crate::share::rules::Rules;
use crate::sync::Arc;
use crate::topic::FetchOptions;
use crate::types::Offset;

/// Records that somebody was given.
#[derive(Debug)]
pub(crate) struct Acquired {
    pub(crate) share: Arc<SharePartition>,
    pub(crate) records: Records,
    pub(crate) part: Part,
    /// Deliveries, this one included.
    pub(crate) count: i16,
    /// Whether nothing else is to be returned with them.
    pub(crate) is_alone: bool,
}

/// Who wants records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Want {
    pub(crate) member: u32,
    pub(crate) count: usize,
    /// Most bytes of the batches that they are in, but for the first.
    pub(crate) bytes: usize,
    /// Whether the last batch is to come whole.
    pub(crate) is_whole: bool,
    /// Whether they may be such as come without others.
    pub(crate) is_first: bool,
    /// How long they are to have them.
    pub(crate) lock: Duration,
}

/// Bytes that a look at a partition fetches at most.
const FETCH_BYTES: usize = 1 << 20;

impl SharePartition {
    /// Where the order of keys counts, reads those of all records that are not done, so that none overtakes another.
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
                    from = first.max(*offset) + 1; // it is given up when its turn comes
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

    /// Takes records, if there are any for now. They are in the log as begun before they are returned, so that a record which ends
    /// the process is known by its number of deliveries.
    pub(crate) fn acquire(self: &Arc<Self>, want: Want) -> Result<Option<Acquired>> {
        let Some(rules) = self.group.rules() else { return Ok(None) };
        loop {
            let Some((acquired, round)) = self.hold(&rules, want)? else { return Ok(None) };
            self.write(&round)?;
            if acquired.is_some() {
                return Ok(acquired);
            }
        }
    }

    /// Marks records as begun, or one that cannot be read as given up.
    fn hold(self: &Arc<Self>, rules: &Rules, want: Want) -> Result<Option<(Option<Acquired>, Arc<Round>)>> {
        let mut reading = self.reading.lock();
        reading.set_level(rules.isolation_level);
        loop {
            if reading.is_closed() {
                return Ok(None);
            }
            let plan = {
                let mut state = self.usable()?;
                self.follow_log_start(&mut state)?;
                let Some(plan) = state.in_flight.plan(rules, !self.group.has_suspect()) else { return Ok(None) };
                plan
            };
            if plan.is_alone && !want.is_first {
                return Ok(None);
            }
            let count = want.count.min(usize::try_from(plan.len_max).unwrap_or(usize::MAX));
            let is_whole = want.is_whole && count == want.count && 1 < plan.len_max;
            if want.bytes < FETCH_BYTES {
                reading.forget(); // it may be more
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
                return Ok(None);
            }
            let has_claimed = plan.is_suspect && !records.is_empty() && self.group.claim_suspect();
            if plan.is_suspect && !records.is_empty() && !has_claimed {
                continue; // somebody was faster
            }
            let key = if rules.by_key { key_of(&records, &self.group.hasher) } else { None };
            let now = self.now();
            let hold = Hold { member: want.member, since: now, until: now.saturating_add(micros(want.lock)) };
            let mut state = self.state.lock();
            if state.ended.is_some() || plan.first < state.in_flight.start() {
                if has_claimed {
                    self.group.release_suspect();
                }
                continue; // the topic or the records were deleted meanwhile
            }
            let (runs, next) = (runs(&records), records.next_offset());
            self.pass_over(&mut state, &plan, &runs, next);
            let begun = state.in_flight.hold(&plan, &runs, next, key, hold);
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

    /// What a plan has not found keeps nobody waiting.
    fn pass_over(&self, state: &mut ShareState, plan: &Plan, runs: &[(Offset, Offset)], next: Offset) {
        if state.in_flight.pass_over(plan, runs, next) {
            state.frees = true;
            self.call_timer(state);
        }
    }

    /// Marks a damaged record as given up: nobody could ever work on it, and those behind it would wait for ever.
    fn give_up_unreadable(&self, rules: &Rules, plan: &Plan, error: Error) -> Result<Arc<Round>> {
        let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
        let offset = (*offset).clamp(plan.first, plan.last);
        let mut state = self.usable()?;
        if state.in_flight.start() <= plan.first {
            tracing::error!(group = &*self.group.name, "a record is given up, because it cannot be read: {error}");
            self.pass_over(&mut state, plan, &[(offset, offset)], offset + 1);
            let change = state.in_flight.give_up_unreadable(plan, offset, rules);
            state.counts.rejected += 1;
            state.reasons.keep(offset, &error.to_string());
            state.changes.push(change);
        }
        Ok(Arc::clone(&state.round))
    }
}

fn options(rules: &Rules) -> FetchOptions {
    FetchOptions::new().max_bytes(FETCH_BYTES).isolation_level(rules.isolation_level)
}

/// Records whose keys are read while others wait for the partition.
const KEYS_AT_A_TIME: usize = 10_000;

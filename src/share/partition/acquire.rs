//! Acquisition: choosing the next records of a partition, reading them, and locking them for a member.

use std::time::Duration;

use super::reader::{first_key_hash, runs};
use super::{SharePartition, SharePartitionState, WriteRound, micros};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{OffsetSpec, Records};
use crate::share::in_flight::{DeliveryRange, InFlight, LockRequest, Micros, ReadPlan, StateChange};
use crate::share::isolation::EXEMPTIONS_BEFORE_ISOLATION;
use crate::share::settings::rules::GroupRules;
use crate::sync::Arc;
use crate::topic::FetchOptions;
use crate::types::Offset;

/// The records of one delivery, which a member has acquired.
#[derive(Debug)]
pub(crate) struct AcquiredRecords {
    pub(crate) share: Arc<SharePartition>,
    pub(crate) records: Records,
    pub(crate) range: DeliveryRange,
    /// The delivery count, including this delivery.
    pub(crate) delivery_count: i16,
    /// Whether the record must be delivered on its own, without others in the same poll.
    pub(crate) is_unbatched: bool,
}

/// A member's request to acquire records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) member: u32,
    pub(crate) max_records: usize,
    /// The maximum total size of the records' batches. The first batch may exceed it.
    pub(crate) max_bytes: usize,
    /// Whether to acquire to the end of the last batch, even if that exceeds `max_records`.
    pub(crate) whole_batches: bool,
    /// Whether the poll has no records yet, so that it may get a record that must be delivered on its own.
    pub(crate) is_poll_empty: bool,
    /// The duration of the acquisition lock.
    pub(crate) lock_duration: Duration,
    /// Whether a handler in this process will run the record. If so, `max_records` is 1.
    pub(crate) has_handler: bool,
}

/// The maximum number of bytes that one fetch reads from a partition.
const FETCH_BYTES: usize = 1 << 20;

/// How long a record is delayed because a handler from an earlier delivery is still processing it, or another record
/// with its key. Between two such delays, members that do not run handlers can acquire the record.
const DEFERRAL: Micros = 1_000_000;

impl SharePartition {
    /// With `share.order=key`, reads and registers the keys of all unfinished records, so that none overtakes an
    /// earlier record with its key.
    pub(in crate::share) fn load_keys(&self, rules: &GroupRules) -> Result<()> {
        if !rules.is_ordered_by_key {
            return Ok(());
        }
        let (mut reader, options) = (self.reader.lock(), options(rules));
        reader.set_level(rules.isolation_level);
        let mut from = 0;
        loop {
            let next = {
                let mut state = self.state.lock();
                self.advance_to_log_start(&mut state)?;
                state.in_flight.unfinished_from(from)
            };
            let Some((first, last)) = next else { return Ok(()) };
            let plan = InFlight::read_only_plan(first, last);
            let records = match reader.read(&self.partition, &plan, KEYS_PER_READ, false, &options) {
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
                    state.in_flight.register_key(record.offset(), self.group.hash_key(key));
                }
            }
            from = records.next_offset().max(first + 1);
        }
    }

    /// Acquires records, if any are available. The acquisition is appended to the state log before the records are
    /// returned, so that the delivery count reveals a record that crashes the process.
    pub(crate) fn acquire(self: &Arc<Self>, request: AcquireRequest) -> Result<Option<AcquiredRecords>> {
        loop {
            let held = {
                let _rules = self.group.read_lock_rules();
                let Some(rules) = self.group.rules() else { return Ok(None) };
                self.mark_acquired(&rules, request)?
            };
            let Some((acquired, round)) = held else { return Ok(None) };
            self.write(&round)?;
            if acquired.is_some() {
                return Ok(acquired);
            }
        }
    }

    /// Acquires the next records in memory, or starts archiving an unreadable record. The change is pending until the
    /// caller writes the returned [`WriteRound`] to the state log.
    fn mark_acquired(
        self: &Arc<Self>,
        rules: &GroupRules,
        request: AcquireRequest,
    ) -> Result<Option<(Option<AcquiredRecords>, Arc<WriteRound>)>> {
        let mut reader = self.reader.lock();
        reader.set_level(rules.isolation_level);
        let mut has_new = true;
        loop {
            if reader.is_closed() {
                return Ok(None);
            }
            let Some(plan) = self.plan(rules, has_new)? else { return Ok(None) };
            if plan.is_unbatched && !request.is_poll_empty {
                return Ok(None);
            }
            let count = request.max_records.min(usize::try_from(plan.max_records).unwrap_or(usize::MAX));
            let whole_batches = request.whole_batches && count == request.max_records && 1 < plan.max_records;
            if request.max_bytes < FETCH_BYTES {
                reader.discard_buffer(); // the buffer may exceed the byte limit
                let next = || self.partition.fetch(plan.first, &options(rules).max_bytes(1));
                if !request.is_poll_empty && next().is_ok_and(|batch| request.max_bytes < batch.len()) {
                    return Ok(None);
                }
            }
            let options = options(rules).max_bytes(request.max_bytes.clamp(1, FETCH_BYTES));
            let records = match reader.read(&self.partition, &plan, count, whole_batches, &options) {
                Err(_) if plan.first < self.partition.log_start()? => continue, // deleted meanwhile
                Err(error) => return self.archive_unreadable(rules, &plan, error).map(|round| Some((None, round))),
                Ok(records) => records,
            };
            if records.is_empty() && records.next_offset() <= plan.first {
                if !plan.is_new() {
                    return Ok(None);
                }
                has_new = false; // retries must not wait for records that an open transaction hides
                continue;
            }
            let has_claimed = plan.is_poison_suspect && !records.is_empty() && self.group.try_claim_poison_slot();
            if plan.is_poison_suspect && !records.is_empty() && !has_claimed {
                continue; // another member was faster
            }
            if has_claimed && !self.isolate(plan.first) {
                self.group.release_poison_slot();
                return Ok(None);
            }
            let key = if rules.is_ordered_by_key { first_key_hash(&records, &self.group.hasher) } else { None };
            let now = self.now();
            let until = now.saturating_add(micros(request.lock_duration));
            let lock = LockRequest { member: request.member, since: now, until, has_handler: request.has_handler };
            let mut state = self.state.lock();
            if state.terminal_error.is_some() || !state.in_flight.is_current(&plan) || self.is_paused() {
                if has_claimed {
                    self.group.release_poison_slot();
                }
                continue; // the plan is out of date
            }
            let (runs, next) = (runs(&records), records.next_offset());
            self.skip_missing(&mut state, &plan, &runs, next);
            let is_deferred = request.has_handler
                && runs.first().is_some_and(|(offset, _)| self.defer(&mut state, &plan, *offset, key, now));
            let delivery = if is_deferred { None } else { state.in_flight.acquire(&plan, &runs, next, key, lock) };
            let Some((part, count)) = delivery else {
                if has_claimed {
                    self.group.release_poison_slot();
                }
                continue;
            };
            state.holds_poison_slot |= plan.is_poison_suspect;
            state.last_activity = now;
            state.counters.acquired += u64::try_from(part.len).unwrap_or(0);
            state.changes.push(StateChange::Acquired { part, count, was_interrupted: plan.was_interrupted });
            let acquired = AcquiredRecords {
                share: Arc::clone(self),
                records,
                range: part,
                delivery_count: count,
                is_unbatched: plan.is_unbatched,
            };
            return Ok(Some((Some(acquired), Arc::clone(&state.round))));
        }
    }

    /// Chooses the next records to read. The caller must hold the `reader` lock.
    fn plan(&self, rules: &GroupRules, has_new: bool) -> Result<Option<ReadPlan>> {
        let mut state = self.lock_open_state()?;
        if self.is_paused() {
            return Ok(None);
        }
        self.advance_to_log_start(&mut state)?;
        if self.queue_due_retries(&mut state) {
            state.needs_wake = true; // the timer wakes the other members
            self.schedule_timer(&state);
        }
        if let Some(due) = state.in_flight.retry_needing_lookup() {
            drop(state); // the lookup may read from disk
            let log_end = match self.partition.list_offset(OffsetSpec::Timestamp(due)) {
                Ok(Some(found)) => found.offset,
                Ok(None) => self.partition.high_watermark()?,
                Err(_) => 0, // a corrupt batch must not hold back the retry
            };
            state = self.lock_open_state()?;
            state.in_flight.set_retry_log_end(log_end);
        }
        Ok(state.in_flight.plan(rules, !self.group.has_poison_suspect(), has_new))
    }

    /// Returns whether this group is paused because another group is delivering a suspected poison record in isolation.
    fn is_paused(&self) -> bool {
        self.group.context.isolation.is_paused(&self.group, || self.now())
    }

    /// Pauses the other groups if the suspected poison record at `offset` needs isolation. Returns whether it may be
    /// delivered now.
    fn isolate(&self, offset: Offset) -> bool {
        let exemptions = self.state.lock().in_flight.annotations().exemption_within(offset, offset).crashes;
        if exemptions < EXEMPTIONS_BEFORE_ISOLATION {
            return true;
        }
        let (may_deliver, until) = self.group.context.isolation.enter(&self.group, exemptions, self.now());
        let mut state = self.state.lock();
        state.isolated_until = Some(until);
        self.schedule_timer(&state);
        may_deliver
    }

    /// Delays a record if a handler from an earlier delivery is still processing that record, or another record with
    /// the same key. Returns whether the record was delayed.
    fn defer(
        &self,
        state: &mut SharePartitionState,
        plan: &ReadPlan,
        offset: Offset,
        key: Option<u64>,
        now: Micros,
    ) -> bool {
        let until = now.saturating_add(DEFERRAL);
        let SharePartitionState { overruns, in_flight, .. } = state;
        let is_deferred = overruns.defer(offset, key, until, || in_flight.defer(plan, offset, key, until));
        if is_deferred {
            self.schedule_timer(state);
        }
        is_deferred
    }

    /// Handles offsets that `plan` covers but that hold no record, by unblocking later records with the same keys.
    fn skip_missing(&self, state: &mut SharePartitionState, plan: &ReadPlan, runs: &[(Offset, Offset)], next: Offset) {
        if state.in_flight.skip_missing(plan, runs, next) {
            state.needs_wake = true;
            self.schedule_timer(state);
        }
    }

    /// Archives a corrupt record, which could never be delivered and would block later records.
    fn archive_unreadable(&self, rules: &GroupRules, plan: &ReadPlan, error: Error) -> Result<Arc<WriteRound>> {
        let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
        let offset = (*offset).clamp(plan.first, plan.last);
        let mut state = self.lock_open_state()?;
        if state.in_flight.is_current(plan) {
            tracing::error!(group = &*self.group.name, "archiving a record that cannot be read: {error}");
            self.skip_missing(&mut state, plan, &[(offset, offset)], offset + 1);
            let change = state.in_flight.archive_unreadable(plan, offset, rules);
            state.counters.rejected += 1;
            state.in_flight.annotations_mut().set_reason(offset, offset, &error.to_string());
            state.changes.push(change);
        }
        Ok(Arc::clone(&state.round))
    }
}

fn options(rules: &GroupRules) -> FetchOptions {
    FetchOptions::new().max_bytes(FETCH_BYTES).isolation_level(rules.isolation_level)
}

/// The maximum number of records whose keys are read and registered at a time, which bounds how long the `state` lock
/// is held.
const KEYS_PER_READ: usize = 10_000;

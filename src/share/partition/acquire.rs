//! Acquisition: choosing the next records of a partition, reading them, and locking them for a member.

use std::time::Duration;

use super::reader::{BufferedRecordReader, consecutive_offset_runs};
use super::{BatchedStateWrite, SharePartition, SharePartitionState, micros};
use crate::cap::Cap;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{OffsetSpec, Records};
use crate::record::Record;
use crate::share::attempts::needs_isolation;
use crate::share::in_flight::{DeliveryRange, LockRequest, Micros, ReadPlan, StateChange};
use crate::share::queue::{Admission, JobLocation, KeySlots, SlotDecision, delivery_limit_of, has_job_headers};
use crate::share::settings::rules::GroupRules;
use crate::share::wakeups::DeferredWakeups;
use crate::sync::Arc;
use crate::topic::FetchOptions;
use crate::types::{MissCause, Offset};

/// The records of one delivery, which a member has acquired.
#[derive(Debug)]
pub(crate) struct AcquiredRecords {
    pub(crate) share_partition: Arc<SharePartition>,
    pub(crate) records: Records,
    pub(crate) range: DeliveryRange,
    /// The delivery count, including this delivery.
    pub(crate) delivery_count: i16,
    /// When the acquisition lock expires, in microseconds since the broker was opened.
    pub(crate) lock_expiry: u64,
    /// Whether the record must be delivered on its own, without others in the same poll.
    pub(crate) must_be_delivered_alone: bool,
}

/// An acquisition that is pending until it is appended to the share state log. Meanwhile no other member can take its
/// records.
#[derive(Debug)]
pub(crate) struct StagedAcquisition {
    share_partition: Arc<SharePartition>,
    /// `None` if records were archived or skipped instead, so that the caller must try again. The records are boxed because
    /// they are large, and are passed through several layers for each job.
    acquired: Option<Box<AcquiredRecords>>,
    round: Option<Arc<BatchedStateWrite>>,
}

impl StagedAcquisition {
    /// Appends the change to the state log, unless another thread already has. Returns the acquired records, or `None`
    /// if the caller must try again.
    pub(crate) fn write(self, wakeups: &mut DeferredWakeups) -> Result<Option<Box<AcquiredRecords>>> {
        if let Some(round) = &self.round {
            self.share_partition.write_state_changes_deferring(round, wakeups)?;
        }
        Ok(self.acquired)
    }
}

/// A member's request to acquire records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) member_number: u32,
    pub(crate) max_records: usize,
    /// The maximum total size of the records' batches. The first batch may exceed it.
    pub(crate) max_bytes: usize,
    /// Whether to acquire to the end of the last batch, even if that exceeds `max_records`.
    pub(crate) whole_batches: bool,
    /// Whether the current poll has acquired no records yet. A record that must be delivered on its own is acquired
    /// only in that case.
    pub(crate) is_first_record_of_poll: bool,
    /// The duration of the acquisition lock.
    pub(crate) lock_duration: Duration,
    /// Whether a handler in this process will run the record. If so, `max_records` is 1.
    pub(crate) is_for_in_process_handler: bool,
    /// Whether the worker is in another process, and claims its record again if this one ends.
    pub(crate) is_lent: bool,
}

impl AcquireRequest {
    pub(super) fn lock_from(&self, since: Micros) -> LockRequest {
        let until = since.saturating_add(micros(self.lock_duration));
        let has_handler = self.is_for_in_process_handler;
        LockRequest { member: self.member_number, since, until, has_handler, is_lent: self.is_lent }
    }
}

/// The maximum number of bytes that one fetch reads from a partition.
const FETCH_BYTES: Cap<usize> = Cap::new(1 << 20, 300);

/// The size of a read for keys. Unfinished records can be far apart, and each read then serves only one.
const KEY_FETCH_BYTES: Cap<usize> = Cap::new(16 << 10, 300);

/// How long to postpone a record if a job handler from an earlier delivery is still processing that record, or another
/// record with the same key. When the delay ends, a member that does not run job handlers can acquire the record before
/// it is postponed again.
const HANDLER_CONFLICT_DELAY_MICROS: Micros = 1_000_000;

/// How long to postpone a record that must wait for another job of its queue, before it is considered again.
const JOB_CONFLICT_DELAY_MICROS: Micros = 200_000;

/// The number of records that an acquisition passes over, for example because of their keys, before it releases the reader.
const SKIPS_PER_STEP: Cap<usize> = Cap::new(64, 1);

/// What an acquisition does next.
enum NextStep {
    Read(ReadPlan),
    /// The next records are withdrawn, and this write archives them.
    Archive(Arc<BatchedStateWrite>),
}

impl SharePartition {
    /// With `share.order=key`, reads and registers the keys of all unfinished records, so that none overtakes an
    /// earlier record with its key.
    pub(in crate::share) fn load_keys_of_unfinished_records(&self, rules: &GroupRules) -> Result<()> {
        if !rules.is_ordered_by_key {
            return Ok(());
        }
        let (mut reader, options) = (self.reader.lock(), fetch_options(rules).max_bytes(KEY_FETCH_BYTES.get()));
        reader.set_isolation_level(rules.isolation_level);
        self.state.lock().in_flight.set_key_concurrency(rules.key_concurrency);
        let mut from = 0;
        loop {
            let next = {
                let mut state = self.state.lock();
                self.advance_to_log_start(&mut state)?;
                let after_retries = state.in_flight.register_retries_without_turn(from, MAX_RECORD_KEYS_PER_READ.get());
                if std::mem::replace(&mut from, after_retries) < after_retries {
                    continue;
                }
                state.in_flight.first_unfinished_range_from(from)
            };
            let Some((first, _)) = next else {
                self.state.lock().in_flight.enforce_key_concurrency();
                reader.discard_buffer(); // the group may stay idle
                return Ok(());
            };
            // Each retry is a range of its own, so one read serves all the ranges that it reaches.
            let count = MAX_RECORD_KEYS_PER_READ.get();
            let records = match reader.read(&self.partition, first..=Offset::MAX - 1, count, false, &options) {
                Err(_) if first < self.partition.log_start()? => continue, // deleted meanwhile
                Err(error) => {
                    let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
                    from = first.max(*offset) + 1; // it is archived when it is next due for delivery
                    continue;
                }
                Ok(records) => records,
            };
            let (mut state, mut unfinished) = (self.state.lock(), next);
            for record in &records {
                if unfinished.is_some_and(|(_, last)| last < record.offset()) {
                    unfinished = state.in_flight.first_unfinished_range_from(record.offset());
                }
                if let Some(key) =
                    record.key().filter(|_| unfinished.is_some_and(|(first, _)| first <= record.offset()))
                {
                    state.in_flight.register_key(record.offset(), self.group.hash_key(key));
                }
            }
            from = records.next_offset().max(first + 1);
        }
    }

    /// Acquires records, if any are available. Their incremented delivery count is appended to the share state log
    /// before they are returned. A record that crashes the process therefore still reaches the delivery limit.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        request: AcquireRequest,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<AcquiredRecords>> {
        while let Some(staged) = self.stage_acquisition(request)? {
            if let Some(acquired) = staged.write(wakeups)? {
                return Ok(Some(*acquired));
            }
        }
        Ok(None)
    }

    /// Marks the next records as acquired in memory. If the next record is corrupt, starts to archive it instead. The
    /// caller must [write](StagedAcquisition::write) the result.
    pub(in crate::share) fn stage_acquisition(
        self: &Arc<Self>,
        request: AcquireRequest,
    ) -> Result<Option<StagedAcquisition>> {
        let _rules = self.group.read_lock_rules();
        let Some(rules) = &*self.group.borrow_rules() else { return Ok(None) };
        let staged = |round| Some(StagedAcquisition { share_partition: Arc::clone(self), acquired: None, round });
        let mut reader = self.reader.lock();
        reader.set_isolation_level(rules.isolation_level);
        let (mut may_have_new_records, mut attempts) = (true, 0);
        loop {
            attempts += 1;
            if 2 < attempts && SKIPS_PER_STEP.get() < attempts {
                return Ok(staged(None));
            }
            if reader.is_closed() {
                return Ok(None);
            }
            let plan = match self.plan_next_read(rules, may_have_new_records)? {
                None => return Ok(None),
                Some(NextStep::Archive(round)) => return Ok(staged(Some(round))),
                Some(NextStep::Read(plan)) => plan,
            };
            if plan.is_unbatched && !request.is_first_record_of_poll {
                return Ok(None);
            }
            let count = request.max_records.min(usize::try_from(plan.max_records).unwrap_or(usize::MAX));
            let whole_batches = request.whole_batches
                && count == request.max_records
                && 1 < plan.max_records
                && rules.rate_limit.is_none();
            if request.max_bytes < FETCH_BYTES.get() {
                reader.discard_buffer(); // the buffer may exceed the byte limit
                let next = || self.partition.fetch(plan.first, &fetch_options(rules).max_bytes(1));
                if !request.is_first_record_of_poll && next().is_ok_and(|batch| request.max_bytes < batch.len()) {
                    return Ok(None);
                }
            }
            let bytes_max = request.max_bytes.min(self.bytes_to_fetch(&plan, count, &reader));
            let options = fetch_options(rules).max_bytes(bytes_max.clamp(1, FETCH_BYTES.get()));
            let mut records = match reader.read(&self.partition, plan.first..=plan.last, count, whole_batches, &options)
            {
                Err(_) if plan.first < self.partition.log_start()? => continue, // deleted meanwhile
                Err(error) => {
                    return self.archive_unreadable(rules, &plan, error).map(|round| staged(Some(round)));
                }
                Ok(records) => records,
            };
            if records.is_empty() && records.next_offset() <= plan.first {
                if !plan.reads_new_records() {
                    return Ok(None);
                }
                (may_have_new_records, attempts) = (false, 0); // retries must not wait for records that an open transaction hides
                continue;
            }
            if rules.is_for_queue && self.withdraw_handled_letters(&records)? {
                continue; // the next plans archive them
            }
            let admission = self.inspect_first_job(&mut records);
            if admission == Admission::Withdraw
                && let Some(record) = records.iter().next()
            {
                self.state.lock().in_flight.mark_withdrawn(record.offset(), false);
                continue; // the next plan archives it
            }
            let needs_permit = plan.is_poison_suspect && !records.is_empty();
            if needs_permit && !self.group.try_acquire_poison_delivery_permit() {
                continue; // another member was faster
            }
            if needs_permit && !self.pause_other_groups_for_poison_record(plan.first) {
                self.group.release_poison_delivery_permit();
                return Ok(None);
            }
            let locked = self.lock_records(&request, rules, &plan, records, admission);
            if locked.is_some() {
                return Ok(locked);
            }
            if needs_permit {
                self.group.release_poison_delivery_permit();
                self.wake_members_soon(&mut self.state.lock()); // other groups may have seen their pause
            }
        }
    }

    /// Returns how much to fetch for `count` records of `plan`. Retries interrupt a queue's sequence of reads, and discard its buffer.
    fn bytes_to_fetch(&self, plan: &ReadPlan, count: usize, reader: &BufferedRecordReader) -> usize {
        const TYPICAL_RECORD_BYTES: usize = 2048;
        if plan.first == plan.last && !plan.reads_new_records() {
            return 1;
        }
        let wanted = count.saturating_mul(TYPICAL_RECORD_BYTES).max(reader.read_ahead_bytes(plan.first));
        if self.queue.is_some() { wanted } else { usize::MAX }
    }

    /// Marks the `records` that were read for `plan` as acquired, or starts to archive them if a lowered limit leaves them no attempts.
    /// Returns `None` if they must wait, or if the plan is out of date. The caller must hold the `reader` lock.
    fn lock_records(
        self: &Arc<Self>,
        request: &AcquireRequest,
        rules: &GroupRules,
        plan: &ReadPlan,
        records: Records,
        admission: Admission,
    ) -> Option<StagedAcquisition> {
        let staged = |acquired, round| Some(StagedAcquisition { share_partition: Arc::clone(self), acquired, round });
        let first_key_hash = || Some(self.group.hash_key(records.iter().next()?.key()?));
        let key = if rules.is_ordered_by_key { first_key_hash() } else { None };
        let now = self.now();
        let lock = request.lock_from(now);
        let mut key_admission = key.and_then(|key| Some((key, self.queue.as_ref()?.controls.lock_key_admission()?)));
        let is_key_busy =
            key_admission.as_mut().filter(|_| admission == Admission::Deliver).is_some_and(|(key, slots)| {
                let job = records.iter().next().and_then(|record| self.queue_location(record.offset()));
                job.is_some_and(|(_, job)| self.must_wait_for_key(slots, *key, job, &lock, rules))
            });
        let state = &mut *self.state.lock();
        let mut rate = rules.rate_limit.map(|limit| (limit, self.group.rate_limiter.lock()));
        if state.terminal_error.is_some()
            || state.is_admission_stale
            || !state.in_flight.is_plan_still_valid(plan)
            || state.in_flight.first_withdrawn(plan.first, records.next_offset() - 1).is_some()
            || rate
                .as_mut()
                .is_some_and(|(limit, limiter)| limiter.permits(*limit, self.now()).unwrap_or(0) < records.len())
            || self.is_paused_for_poison_isolation()
        {
            return None;
        }
        let (offset_runs, next) = (consecutive_offset_runs(&records, plan.first), records.next_offset());
        if state.in_flight.skip_records_missing_from_log(plan, &offset_runs, next) {
            self.wake_members_soon(state);
        }
        if let Some(&(first, last)) = offset_runs.first() {
            if 0 < plan.delivery_count && state.in_flight.is_exhausted(first, last, plan.delivery_count, rules) {
                if plan.is_poison_suspect {
                    // The thread that writes the change wakes the other groups, and their pause must have ended by then.
                    self.group.release_poison_delivery_permit();
                }
                let change = state.in_flight.archive_planned(plan, first, last, rules.state_after_rejection());
                self.report_exhausted(rules, first..last + 1);
                return staged(None, Some(state.stage(change)));
            }
            let mut defer = |until| state.in_flight.defer_delivery(plan, first, key, until);
            let overruns = &mut state.handlers_outliving_delivery;
            if (admission == Admission::Defer || is_key_busy) && defer(now + JOB_CONFLICT_DELAY_MICROS)
                || lock.has_handler
                    && overruns.defer_if_handler_conflicts(first, key, now + HANDLER_CONFLICT_DELAY_MICROS, defer)
            {
                if admission == Admission::Defer {
                    state.must_wake_members |= state.in_flight.pass_on_turn_of_deferred(first);
                }
                self.schedule_timer(state);
                return None;
            }
        }
        let (part, count) = state.in_flight.acquire(plan, &offset_runs, next, key, lock)?;
        if let Some((limit, limiter)) = &mut rate {
            limiter.consume(*limit, records.len());
        }
        if plan.is_poison_suspect {
            state.holds_poison_delivery_permit = true;
            self.group.context.poison_record_isolation.on_suspect_delivered(now);
            if let Some(crash_count) = state.in_flight.crash_count_of_next_suspect() {
                self.has_search_ended(state, crash_count); // for the members that were idle before it started
            }
        }
        (state.last_activity, state.last_delivery) = (now, now);
        state.counters.acquired += u64::try_from(part.record_count).unwrap_or(0);
        let (was_interrupted, is_lent) = (plan.was_interrupted, request.is_lent);
        let round = state.stage(StateChange::Acquired { part, count, was_interrupted, is_lent });
        let acquired = Box::new(AcquiredRecords {
            share_partition: Arc::clone(self),
            records,
            range: part,
            delivery_count: count,
            lock_expiry: lock.until,
            must_be_delivered_alone: plan.is_unbatched,
        });
        staged(Some(acquired), Some(round))
    }

    /// Chooses the next records to read. The caller must hold the `reader` lock.
    fn plan_next_read(&self, rules: &GroupRules, may_have_new_records: bool) -> Result<Option<NextStep>> {
        let mut state = self.lock_state_if_open()?;
        state.is_admission_stale = false;
        if self.is_paused_for_poison_isolation()
            || 0 < state.unreviewed_resets
            || 0 < state.purges
            || self.queue.as_ref().is_some_and(|queue| queue.controls.is_paused())
        {
            return self.check_job_state_is_loaded().map(|()| None);
        }
        self.advance_to_log_start(&mut state)?;
        let has_unblocked = rules.is_ordered_by_key && state.in_flight.set_key_concurrency(rules.key_concurrency);
        if self.queue_due_retries(&mut state) || has_unblocked {
            self.wake_members_soon(&mut state);
        }
        if let Some(due) = state.in_flight.retry_due_time_with_unknown_log_end() {
            drop(state); // the lookup may read from disk
            let log_end = match self.partition.list_offset(OffsetSpec::Timestamp(due)) {
                Ok(Some(found)) => found.offset,
                Ok(None) => self.partition.high_watermark()?,
                Err(_) => 0, // a corrupt batch must not hold back the retry
            };
            state = self.lock_state_if_open()?;
            state.in_flight.set_log_end_at_retry_due_time(log_end);
        }
        let crash_count = state.in_flight.crash_count_of_next_suspect();
        let has_search_ended = crash_count.is_some_and(|count| self.has_search_ended(&mut state, count));
        let may_deliver_suspect = has_search_ended || !self.group.has_suspected_poison_record_in_flight();
        let Some(mut plan) = state.in_flight.plan_next_read(rules, may_deliver_suspect, may_have_new_records) else {
            self.log_reached_limit(&mut state, rules);
            return Ok(None);
        };
        plan.is_poison_suspect &= !has_search_ended;
        if let Some(change) = state.in_flight.exclude_withdrawn(&mut plan) {
            return Ok(Some(NextStep::Archive(state.stage(change))));
        }
        match rules.rate_limit.map(|limit| self.group.rate_limiter.lock().permits(limit, self.now())) {
            None => {}
            Some(Ok(permits)) => plan.max_records = plan.max_records.min(i64::try_from(permits).unwrap_or(i64::MAX)),
            Some(Err(next_permit_at)) => {
                self.wake_members_at(&mut state, next_permit_at);
                return Ok(None);
            }
        }
        Ok(Some(NextStep::Read(plan)))
    }

    /// Returns whether a suspect with `crash_count` exemptions runs like other records. If not, members try again when it does.
    #[cold]
    fn has_search_ended(&self, state: &mut SharePartitionState, crash_count: i16) -> bool {
        let Some(end) = self.group.context.poison_record_isolation.search_end(crash_count) else { return false };
        let has_ended = end <= self.now();
        if !has_ended {
            self.wake_members_at(state, end);
        }
        has_ended
    }

    fn wake_members_at(&self, state: &mut SharePartitionState, time: Micros) {
        state.must_wake_members_at = Some(state.must_wake_members_at.map_or(time, |earlier| earlier.min(time)));
        self.schedule_timer(state);
    }

    /// Shortens `records` so that a record with job headers is acquired on its own. If the first record is one, returns
    /// the decision of the jobs layer about it.
    fn inspect_first_job(&self, records: &mut Records) -> Admission {
        let Some(queue) = self.queue.as_ref().filter(|queue| queue.controls.inspects_jobs()) else {
            return Admission::Deliver;
        };
        let Some(index) = records.iter().position(|record| has_job_headers(&record)) else { return Admission::Deliver };
        if 1 < records.len() {
            *records = records.split_to(index.max(1));
        }
        match (records.iter().next().filter(|_| index == 0), queue.controls.observer()) {
            (Some(record), Some(observer)) => {
                self.note_delivery_limit(&record);
                observer.admit(self, &record)
            }
            _ => Admission::Deliver,
        }
    }

    fn note_delivery_limit(&self, record: &Record<'_>) {
        if let Some(limit) = delivery_limit_of(record) {
            self.state.lock().in_flight.set_delivery_limit(record.offset(), limit);
        }
    }

    /// Reads the own delivery limits of the jobs that a crash may have left without attempts. The queue's limit applies to a job
    /// that is corrupt or that the device cannot read. A transient error fails the call.
    pub(in crate::share) fn load_delivery_limits(&self) -> Result<()> {
        // Whether the queue has job headers is unknown while the job store is unavailable.
        if self.queue.is_none() {
            return Ok(());
        }
        let is_unavailable = self.partition.opened_log().is_none();
        let ranges = self.state.lock().in_flight.ranges_that_may_be_exhausted();
        let (mut reader, options) = (BufferedRecordReader::default(), FetchOptions::new().max_bytes(1));
        for offset in ranges.into_iter().flat_map(|(first, last)| first..=last) {
            match reader.read(&self.partition, offset..=offset, 1, false, &options) {
                Ok(records) => records.iter().for_each(|record| self.note_delivery_limit(&record)),
                // No job of this partition can run before the next open, which then decides.
                Err(_) if is_unavailable => self.state.lock().in_flight.set_delivery_limit(offset, i16::MAX),
                Err(error) if error.is_transient_io() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns whether the slots of a key hash are taken, counting all priority levels, or belong to a higher one. The caller must
    /// hold no `state` lock.
    fn must_wait_for_key(
        &self,
        slots: &mut KeySlots,
        key: u64,
        job: JobLocation,
        lock: &LockRequest,
        rules: &GroupRules,
    ) -> bool {
        let levels = self.group.share_partitions();
        let running = levels.iter().filter(|share| share.queue.is_some()).map(|share| {
            let state = share.state.lock();
            // `defer_if_handler_conflicts` handles the overruns of this level.
            let counts_overruns = lock.has_handler && !std::ptr::eq(self, &**share);
            let overruns = if counts_overruns { state.handlers_outliving_delivery.count_of_key(key) } else { 0 };
            state.in_flight.acquired_count_of_key(key) + overruns
        });
        let decision = slots.request(key, job, running.sum::<usize>() < rules.key_concurrency, lock.since);
        if let SlotDecision::YieldTo(other) = decision
            && let Some(share) =
                levels.iter().find(|share| share.queue_location(other.offset).is_some_and(|(_, at)| at == other))
        {
            let mut state = share.state.lock();
            state.must_wake_members |= state.in_flight.end_deferral(other.offset);
            share.schedule_timer(&state);
        }
        decision != SlotDecision::Start
    }

    /// Returns the offset that the next acquisition will fetch, unless its records are known to be in the page cache.
    pub(in crate::share) fn next_uncached_offset(&self) -> Option<Offset> {
        let (rules, reader) = (self.group.rules()?, self.reader.lock());
        let offset = self.state.lock().in_flight.plan_next_read(&rules, true, true)?.first;
        let is_cached =
            || self.partition.log().and_then(|log| log.is_in_page_cache(offset, FETCH_BYTES.get())).unwrap_or(true);
        (!reader.has_buffered(offset) && !is_cached()).then_some(offset)
    }

    /// Loads the records that the next acquisition will fetch into the page cache. That acquisition reports any error.
    pub(in crate::share) fn prefetch(&self) {
        if let Some(offset) = self.next_uncached_offset() {
            let _ = self.partition.log().and_then(|log| log.load_into_page_cache(offset, FETCH_BYTES.get()));
        }
    }

    /// Returns whether this group is paused because another group is delivering a suspected poison record in isolation.
    fn is_paused_for_poison_isolation(&self) -> bool {
        let is_paused = self.group.context.poison_record_isolation.is_group_paused(&self.group, || self.now());
        crate::sync::count_rare_path("another group's suspect pauses a queue", || is_paused && self.queue.is_some());
        is_paused
    }

    /// Pauses the other groups if the suspected poison record at `offset` needs isolation. Returns whether it may be
    /// delivered now.
    fn pause_other_groups_for_poison_record(&self, offset: Offset) -> bool {
        let exemptions = self.state.lock().in_flight.with_exemptions(offset, offset, 0).exempt;
        if !needs_isolation(exemptions) {
            return true;
        }
        let (may_deliver, until) =
            self.group.context.poison_record_isolation.pause_other_groups(&self.group, exemptions, self.now());
        let is_queue_waiting = || !may_deliver && self.queue.is_some();
        crate::sync::count_rare_path("a queue's suspect waits for other groups", is_queue_waiting);
        let mut state = self.state.lock();
        state.other_groups_paused_until = Some(until);
        self.schedule_timer(&state);
        may_deliver
    }

    /// Lets the timer wake the members, which the caller cannot do under its locks.
    pub(in crate::share) fn wake_members_soon(&self, state: &mut SharePartitionState) {
        state.must_wake_members = true;
        self.schedule_timer(state);
    }

    /// Archives a corrupt record, which could never be delivered and would block later records.
    fn archive_unreadable(&self, rules: &GroupRules, plan: &ReadPlan, error: Error) -> Result<Arc<BatchedStateWrite>> {
        let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
        let offset = (*offset).clamp(plan.first, plan.last);
        if !self.partition.is_corrupt_in_place(offset) {
            return Err(error);
        }
        let mut state = self.lock_state_if_open()?;
        if state.in_flight.is_plan_still_valid(plan) {
            self.report_dropped(std::iter::once(offset), MissCause::Corruption, &error);
            if state.in_flight.skip_records_missing_from_log(plan, &[(offset, offset)], offset + 1) {
                self.wake_members_soon(&mut state);
            }
            let change = state.in_flight.archive_planned(plan, offset, offset, rules.state_after_rejection());
            state.counters.rejected += 1;
            state.in_flight.annotations_mut().set_failure_reason(offset, offset, &error.to_string());
            state.unwritten_changes.push(change);
        }
        Ok(Arc::clone(&state.next_write))
    }
}

pub(super) fn fetch_options(rules: &GroupRules) -> FetchOptions {
    FetchOptions::new().max_bytes(FETCH_BYTES.get()).isolation_level(rules.isolation_level)
}

/// The maximum number of records whose keys are read and registered at a time, which bounds how long the `state` lock
/// is held.
const MAX_RECORD_KEYS_PER_READ: Cap<usize> = Cap::new(10_000, 2);

//! A partition that a group shares: hands out its records, and writes down what becomes of them.
//!
//! A change takes three steps: it is marked, under the lock of the state; whoever comes first appends all that is marked by
//! then; and it takes effect, or is taken back. No lock that others need is held during the append, and nobody waits for a
//! sync.

use std::collections::BTreeMap;
use std::fmt;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use super::ack::Written;
use super::group::ShareGroup;
use super::in_flight::{Change, Hold, InFlight, Micros, Next, Part, Plan};
use super::reading::{Reader, key_of, runs};
use super::rules::Rules;
use super::state_log::StateWriter;
use super::state_record::Update;
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::sync::{Arc, AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, OnceLock, Ordering};
use crate::topic::{FetchOptions, Partition, Task};
use crate::types::{Offset, Timestamp, TopicPartition};

/// What a group knows of one partition, and the way to it.
pub(crate) struct SharePartition {
    pub(super) group: Arc<ShareGroup>,
    pub(super) partition: Arc<Partition>,
    /// Locked by who takes records, before `state`.
    reading: Mutex<Reader>,
    /// Locked by who writes, before `state`.
    pub(super) writing: Mutex<StateWriter>,
    pub(super) state: Mutex<ShareState>,
    /// Nobody writes dead letters any more.
    pub(super) are_buried: Condvar,
    /// When the timer comes next, as far as it was told: so that nobody tells it again. Set by those who have changed the state.
    timer_at: AtomicU64,
    /// Whether it is durable where the group began. Set once.
    is_begun: AtomicBool,
}

/// Without the group, which would show it again.
impl fmt::Debug for SharePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, partition) = (&self.group.name, self.partition.name());
        f.debug_struct("SharePartition").field("group", group).field("partition", partition).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
pub(super) struct ShareState {
    pub(super) in_flight: InFlight,
    /// What is to be written, and what will have become of that.
    changes: Vec<Change>,
    round: Arc<Round>,
    /// Why records were given up or failed last, by their offsets.
    reasons: Reasons,
    /// Records that were deleted before they were done.
    pub(super) lost: u64,
    /// Why the last dead letter could not be written, and when to try again.
    pub(super) dead_letters: Option<(Error, Micros)>,
    /// Who is writing dead letters: others would write the same.
    pub(super) buried_by: Option<ThreadId>,
    /// Whether no more of them are written.
    pub(super) is_closing: bool,
    /// Whether the timer is to say that records are free.
    frees: bool,
    /// When the timer tries again what could not be written.
    paused_until: Micros,
    /// When somebody was last seen to work on it: if the process did not run since, it counts from there.
    seen: Micros,
    /// Whether it has one of the group's suspects in hand.
    has_suspect: bool,
    /// Why it can be used no more.
    pub(super) ended: Option<Error>,
    pub(super) counts: Counts,
}

/// What has happened to records since the open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) acquired: u64,
    pub(crate) accepted: u64,
    pub(crate) released: u64,
    pub(crate) rejected: u64,
    pub(crate) expired: u64,
    pub(crate) dead_letters: u64,
    /// Time from taking to ending, of all of them together.
    pub(crate) in_hand: Micros,
}

/// What is appended together.
#[derive(Debug, Default)]
pub(crate) struct Round(OnceLock<Result<Written>>);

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

/// What somebody says of records in their hands.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    Accept,
    /// Again, at once.
    Release,
    /// Again after a while, or given up.
    Fail(String),
    /// Again after this time, and the delivery does not count.
    Postpone(Duration),
    Reject(String),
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

/// Time until what could not be written is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// If the timer comes so much later than it should, the process did not run: nobody could work on the records.
const PAUSE_MIN: Micros = 1_000_000;

/// Bytes that a look at a partition fetches at most.
const FETCH_BYTES: usize = 1 << 20;

impl SharePartition {
    pub(super) fn new(
        group: &Arc<ShareGroup>,
        partition: Arc<Partition>,
        writer: StateWriter,
        in_flight: InFlight,
    ) -> Arc<Self> {
        let share = Arc::new(SharePartition {
            group: Arc::clone(group),
            partition,
            reading: Mutex::default(),
            writing: Mutex::new(writer),
            state: Mutex::new(ShareState { in_flight, ..ShareState::default() }),
            are_buried: Condvar::new(),
            timer_at: AtomicU64::new(Micros::MAX),
            is_begun: AtomicBool::new(false),
        });
        let task: std::sync::Weak<SharePartition> = Arc::downgrade(&share);
        group.shared.timer.add(task);
        share.call_timer(&share.state.lock());
        share
    }

    pub(crate) fn name(&self) -> &TopicPartition {
        self.partition.name()
    }

    /// The time for locks and waits.
    pub(super) fn now(&self) -> Micros {
        self.group.shared.micros(self.group.shared.clock.instant())
    }

    pub(super) fn is_begun(&self) -> bool {
        self.is_begun.load(Ordering::Acquire)
    }

    pub(super) fn note_begun(&self) {
        self.is_begun.store(true, Ordering::Release);
    }

    /// Makes it durable where the group began. The caller holds no lock.
    pub(super) fn sync_beginning(&self) -> Result<()> {
        let log = Arc::clone(&self.writing.lock().log);
        log.sync_to(log.log_end()?)
    }

    /// The rules of the group have become known, or are others. Returns what is to be [written](SharePartition::write), if there is
    /// anything.
    pub(super) fn begin(&self, rules: &Rules) -> Option<Arc<Round>> {
        let _reading = self.reading.lock(); // nobody is just taking what changes its place here
        let mut state = self.state.lock();
        let changes = state.in_flight.begin(rules);
        self.call_timer(&state);
        let has_some = !changes.is_empty();
        state.changes.extend(changes);
        has_some.then(|| Arc::clone(&state.round))
    }

    /// Where the order of keys counts, reads those of all records that are not done, so that none overtakes another.
    pub(super) fn look_at_keys(&self, rules: &Rules) -> Result<()> {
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

    /// Marks what somebody says of records, all or none. It is to be [written](SharePartition::write).
    ///
    /// # Errors
    ///
    /// `InvalidRecordState` if one of them is not in the hands of its delivery, `UnknownTopicOrPartition`, `Closed`.
    pub(crate) fn end(&self, verdicts: Vec<(Part, Verdict)>) -> Result<Option<Arc<Round>>> {
        let rules = self.group.rules();
        let mut state = self.usable()?;
        let start = state.in_flight.start();
        let verdicts = verdicts.into_iter().filter(|(part, _)| start <= part.last);
        let verdicts: Vec<_> = verdicts.map(|(part, verdict)| (state.in_flight.rest_of(part), verdict)).collect();
        if let Some((part, _)) = verdicts.iter().find(|(part, _)| !state.in_flight.is_held(*part)) {
            return Err(self.not_held(part.first));
        }
        if verdicts.is_empty() {
            return Ok(None);
        }
        let now = (self.now(), self.group.shared.clock.now());
        state.seen = now.0;
        for (part, verdict) in verdicts {
            self.mark(&mut state, part, verdict, rules.as_deref(), now);
        }
        Ok(Some(Arc::clone(&state.round)))
    }

    fn mark(
        &self,
        state: &mut ShareState,
        part: Part,
        verdict: Verdict,
        rules: Option<&Rules>,
        now: (Micros, Timestamp),
    ) {
        let len = u64::try_from(part.len).unwrap_or(0);
        let given_up = rules.map_or(Next::Archived, Rules::given_up);
        let since = state.in_flight.since(part.first).unwrap_or(now.0);
        state.counts.in_hand += now.0.saturating_sub(since).saturating_mul(len);
        let is_out = |count: i16| rules.is_some_and(|rules| rules.delivery_limit <= count);
        let mut reason = None;
        let change = match verdict {
            Verdict::Accept => {
                state.counts.accepted += len;
                state.in_flight.end_delivery(part, |_| Next::Accepted)
            }
            Verdict::Release => {
                state.counts.released += len;
                reason = Some("the consumer released it".to_owned());
                state.in_flight.end_delivery(part, |held| if is_out(held.count) { given_up } else { Next::Free })
            }
            Verdict::Fail(why) => {
                state.counts.released += len;
                reason = Some(why);
                state.in_flight.end_delivery(part, |held| {
                    let seed = part.first.cast_unsigned() ^ part.delivery.rotate_left(32);
                    let wait = rules.map_or(Duration::ZERO, |rules| rules.wait_after(held.count, seed));
                    if is_out(held.count) { given_up } else { waits(wait, true, now) }
                })
            }
            Verdict::Postpone(delay) => {
                state.counts.released += len;
                state
                    .in_flight
                    .end_delivery(part, |_| if delay.is_zero() { Next::GivenBack } else { waits(delay, false, now) })
            }
            Verdict::Reject(why) => {
                state.counts.rejected += len;
                reason = Some(why);
                state.in_flight.end_delivery(part, |_| given_up)
            }
        };
        let is_over = matches!(change, Some(Change::Ended { next, .. }) if next.is_end());
        match reason {
            Some(reason) if !is_over => {
                (part.first..=part.last).for_each(|offset| state.reasons.keep(offset, &reason));
            }
            _ => state.reasons.forget(part.first, part.last),
        }
        state.changes.extend(change);
    }

    /// Has the locks of records begin anew.
    pub(crate) fn renew(&self, part: Part, lock: Duration) -> Result<()> {
        if self.group.rules().is_some_and(|rules| !rules.allows_renewal) {
            return Err(self.not_held(part.first));
        }
        let mut state = self.usable()?;
        state.seen = self.now();
        let until = state.seen.saturating_add(micros(lock));
        if !state.in_flight.renew(part, until) && self.partition.log_start()? <= part.last {
            return Err(self.not_held(part.first)); // also if somebody else is done with it
        }
        self.call_timer(&state); // the locks of the group may have been made shorter
        Ok(())
    }

    /// Gives back what a member has in its hands, or everybody. With `counts` the deliveries count as tries. Returns how many
    /// records that were.
    pub(crate) fn give_back(&self, member: Option<u32>, counts: bool) -> Result<u64> {
        let _ = self.write_rest(); // what is just being handed out
        let (round, len) = {
            let mut state = self.usable()?;
            let held = state.in_flight.held_by(member);
            if held.is_empty() {
                return Ok(0);
            }
            let now = (self.now(), self.group.shared.clock.now());
            let rules = self.group.rules();
            let len = held.iter().map(|part| u64::try_from(part.len).unwrap_or(0)).sum();
            for part in held {
                let verdict = if counts { Verdict::Release } else { Verdict::Postpone(Duration::ZERO) };
                self.mark(&mut state, part, verdict, rules.as_deref(), now);
            }
            (Arc::clone(&state.round), len)
        };
        self.write(&round).map(|_| len)
    }

    /// Appends what is marked, unless somebody has. The caller holds no lock.
    pub(crate) fn write(&self, round: &Arc<Round>) -> Result<Written> {
        if let Some(outcome) = round.0.get() {
            return outcome.clone();
        }
        let shared = &self.group.shared;
        let (outcome, frees) = {
            let mut writer = self.writing.lock();
            if let Some(outcome) = round.0.get() {
                return outcome.clone();
            }
            let now = shared.clock.now();
            // A round without an outcome is the one that is being filled: they are taken one after the other.
            let (changes, update, ended) = {
                let mut state = self.state.lock();
                state.round = Arc::default();
                let changes = std::mem::take(&mut state.changes);
                let start = state.in_flight.next_start();
                let done_count = Some(i32::try_from(state.in_flight.next_done_count()).unwrap_or(i32::MAX));
                let ranges = InFlight::ranges_of(&changes, start);
                let start = Some(start);
                (changes, Update { start, ranges, done_count, ..Update::default() }, state.ended.clone())
            };
            // Nothing may follow the word that the state is gone.
            let outcome = ended.map_or(Ok(()), Err).and_then(|()| self.check_exists());
            let outcome = outcome.and_then(|()| writer.update(update, now));
            let frees = {
                let mut state = self.state.lock();
                let was_held_up = self.is_held_up(&state);
                let mut frees = false;
                for change in &changes {
                    frees |= state.in_flight.written(change, outcome.is_ok());
                }
                frees |= self.let_go_of_suspect(&mut state) || was_held_up && !self.is_held_up(&state);
                state.paused_until = if outcome.is_ok() { 0 } else { self.now() + micros(RETRY_AFTER) };
                self.call_timer(&state);
                frees
            };
            if outcome.is_ok() && writer.wants_snapshot() {
                // What fails is tried again with the next change.
                let _ = self.write_snapshot(&mut writer, false);
            }
            let written = |end| Written { log: Arc::clone(&writer.log), end, durability: shared.log.durability };
            let outcome = outcome.map(written).map_err(|error| error.in_partition(self.partition.name()));
            let _ = round.0.set(outcome.clone());
            (outcome, frees)
        };
        if let Ok(written) = &outcome {
            written.log.wake_waiters();
        }
        if frees {
            self.group.tell_free();
        }
        outcome
    }

    /// Whether so many records are in hand, or wait, that no new ones are taken.
    pub(super) fn is_held_up(&self, state: &ShareState) -> bool {
        let is_full = |count: i64, max: usize| i64::try_from(max).is_ok_and(|max| max <= count);
        self.group.rules().is_some_and(|rules| {
            is_full(state.in_flight.held_count(), rules.locks_max)
                || is_full(state.in_flight.waiting_count(), rules.waiting_max)
        })
    }

    /// Appends all of the state.
    pub(super) fn write_snapshot(&self, writer: &mut StateWriter, is_reset: bool) -> Result<Offset> {
        let now = (self.now(), self.group.shared.clock.now());
        let all = {
            let state = self.state.lock();
            (Some(state.in_flight.start()), state.in_flight.ranges(now), state.in_flight.done_count())
        };
        writer.snapshot(all, is_reset, now.1)
    }

    /// If the record that may end the process has come out of somebody's hands, the next one may be tried.
    fn let_go_of_suspect(&self, state: &mut ShareState) -> bool {
        let is_over = state.has_suspect && !state.in_flight.has_suspect();
        if is_over {
            state.has_suspect = false;
            self.group.release_suspect();
        }
        is_over
    }

    /// Records that are gone from the log cannot be worked on any more.
    pub(super) fn follow_log_start(&self, state: &mut ShareState) -> Result<()> {
        let log_start = self.partition.log_start()?;
        if state.in_flight.start() < log_start {
            let lost = state.in_flight.raise(log_start);
            if 0 < lost {
                state.lost += lost.unsigned_abs();
                let (group, partition) = (&*self.group.name, self.partition.name());
                tracing::warn!(group, %partition, lost, "records were deleted before the share group was done with them");
            }
            state.reasons.forget(0, log_start - 1);
            self.let_go_of_suspect(state);
            state.frees = true; // what waited for them, by key or as a suspect
            self.call_timer(state);
        }
        Ok(())
    }

    /// The state, as long as it is of use.
    pub(super) fn usable(&self) -> Result<MutexGuard<'_, ShareState>> {
        self.check_exists()?;
        let state = self.state.lock();
        match &state.ended {
            Some(error) => Err(error.clone()),
            None => Ok(state),
        }
    }

    fn check_exists(&self) -> Result<()> {
        self.partition.check_process()?;
        self.partition.check_exists()
    }

    /// Writes what is marked, whoever marked it, and waits for what is being written.
    fn write_rest(&self) -> Result<()> {
        let round = {
            let state = self.state.lock();
            (!state.changes.is_empty()).then(|| Arc::clone(&state.round))
        };
        match round {
            Some(round) => self.write(&round).map(drop),
            None => {
                drop(self.writing.lock());
                Ok(())
            }
        }
    }

    /// Gives back what anybody has, without counting it as a try, and hands out nothing more.
    pub(super) fn close(&self) -> Result<()> {
        self.reading.lock().close();
        self.end_dead_letters();
        let given_back = self.give_back(None, false).map(drop);
        self.finish(Error::new(ErrorKind::Closed));
        given_back
    }

    /// Has the group go on at `start`, whatever was done before. The caller holds the lock for writing.
    pub(super) fn begin_anew(&self, start: Offset) -> Result<()> {
        let mut state = self.usable()?;
        state.in_flight = InFlight::new(start);
        state.changes.clear(); // of what was there before
        state.reasons = Reasons::default();
        self.let_go_of_suspect(&mut state);
        Ok(())
    }

    /// Nothing can be done with it from now on.
    pub(super) fn finish(&self, error: Error) {
        let had_suspect = {
            let mut state = self.state.lock();
            state.ended.get_or_insert(error);
            std::mem::take(&mut state.has_suspect)
        };
        self.reading.lock().close();
        if had_suspect {
            self.group.release_suspect();
            self.group.tell_free();
        }
    }

    #[cold]
    pub(super) fn not_held(&self, offset: Offset) -> Error {
        Error::new(ErrorKind::InvalidRecordState { offset }).in_partition(self.partition.name())
    }

    /// Has the timer come when something is due.
    pub(super) fn call_timer(&self, state: &ShareState) {
        let Some(due) = self.next_due(state) else { return };
        if due < self.timer_at.load(Ordering::Relaxed) {
            let due = due.max(self.now());
            self.timer_at.store(due, Ordering::Relaxed);
            self.group.shared.timer.wake_at(self, self.group.shared.instant(due));
        }
    }

    fn next_due(&self, state: &ShareState) -> Option<Micros> {
        let is_free = state.buried_by.is_none() && !state.is_closing;
        let has_dead = is_free && state.in_flight.to_bury(1).is_some() && self.group.rules().is_some();
        let dead = has_dead.then(|| state.dead_letters.as_ref().map_or(0, |(_, at)| *at));
        state
            .in_flight
            .next_due()
            .into_iter()
            .chain(dead)
            .chain(state.frees.then_some(0))
            .min()
            .map(|due| due.max(state.paused_until))
    }

    /// The last reason that somebody gave for a record.
    pub(super) fn reason(state: &ShareState, offset: Offset) -> Option<&str> {
        state.reasons.0.get(&offset).map(|reason| &**reason)
    }

    /// Writes that dead letters are where they belong.
    pub(super) fn bury(&self, first: Offset, last: Offset) -> Result<()> {
        let round = {
            let mut state = self.state.lock();
            let change = state.in_flight.bury(first, last);
            state.counts.dead_letters += u64::try_from(last - first + 1).unwrap_or(0);
            state.reasons.forget(first, last);
            state.changes.extend(change);
            Arc::clone(&state.round)
        };
        self.write(&round).map(drop)
    }

    fn end_locks(&self, now: Micros) -> Result<()> {
        let round = {
            let mut state = self.state.lock();
            let expired = state.in_flight.expired(now);
            if expired.is_empty() {
                return Ok(());
            }
            let (rules, wall) = (self.group.rules(), self.group.shared.clock.now());
            for part in expired {
                state.counts.expired += u64::try_from(part.len).unwrap_or(0);
                let reason = "the worker did not finish in time".to_owned();
                self.mark(&mut state, part, Verdict::Fail(reason), rules.as_deref(), (now, wall));
            }
            Arc::clone(&state.round)
        };
        self.write(&round).map(drop)
    }
}

impl Task for SharePartition {
    fn run(&self, instant: Instant) -> Option<Instant> {
        let now = self.group.shared.micros(instant);
        let frees = {
            let Ok(mut state) = self.usable() else { return None };
            let late = now.saturating_sub(self.timer_at.swap(Micros::MAX, Ordering::Relaxed));
            let unseen = now.saturating_sub(std::mem::replace(&mut state.seen, now));
            if PAUSE_MIN <= late {
                state.in_flight.extend_locks(unseen);
            }
            state.in_flight.free_due(now) | std::mem::take(&mut state.frees)
        };
        if frees {
            self.group.tell_free();
        }
        // What cannot be written pauses the timer.
        let _ = self.end_locks(now).and_then(|()| self.write_dead_letters());
        let state = self.state.lock();
        let next = self.next_due(&state)?.max(self.now());
        self.timer_at.store(next, Ordering::Relaxed);
        Some(self.group.shared.instant(next))
    }
}

fn options(rules: &Rules) -> FetchOptions {
    FetchOptions::new().max_bytes(FETCH_BYTES).isolation_level(rules.isolation_level)
}

/// Records whose keys are read while others wait for the partition.
const KEYS_AT_A_TIME: usize = 10_000;

fn waits(wait: Duration, counts: bool, now: (Micros, Timestamp)) -> Next {
    if wait.is_zero() {
        return if counts { Next::Free } else { Next::GivenBack };
    }
    let millis = Timestamp::try_from(wait.as_millis()).unwrap_or(Timestamp::MAX);
    Next::Waits { until: now.0.saturating_add(micros(wait)), not_before: now.1.saturating_add(millis), counts }
}

pub(super) fn micros(time: Duration) -> Micros {
    Micros::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

/// Why records have failed, by offset: as much as there is memory for.
#[derive(Debug, Default)]
struct Reasons(BTreeMap<Offset, Box<str>>, usize);

/// Longest text that is kept of one, and of one when there are many.
const REASON_LEN_MAX: usize = 4096;
const SHORT_REASON_LEN_MAX: usize = 200;
const REASONS_LEN_MAX: usize = 4 << 20;

impl Reasons {
    fn keep(&mut self, offset: Offset, reason: &str) {
        self.forget(offset, offset);
        let len_max = if self.1 < REASONS_LEN_MAX { REASON_LEN_MAX } else { SHORT_REASON_LEN_MAX };
        let end = (0..=reason.len().min(len_max)).rev().find(|end| reason.is_char_boundary(*end)).unwrap_or(0);
        self.1 += end;
        self.0.insert(offset, reason.get(..end).unwrap_or_default().into());
    }

    fn forget(&mut self, first: Offset, last: Offset) {
        while let Some(offset) = self.0.range(first..=last).next().map(|(offset, _)| *offset) {
            self.1 -= self.0.remove(&offset).map_or(0, |reason| reason.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::ShareConsumerConfig;
    use crate::queue::QueueConfig;

    #[test]
    fn reasons_go_with_their_records() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("");
        let queue = broker.queue_with("mails", QueueConfig::new().group(group)).unwrap();
        queue.push_all(["0", "1", "2"]).unwrap().wait().unwrap();
        let jobs = [(); 3].map(|()| queue.take(Duration::from_secs(10)).unwrap().unwrap());
        let [rejected, failed, _held] = jobs;
        let share = broker.engine().shares.find("mails").unwrap().shares().remove(0);
        let count = || share.state.lock().reasons.0.len();
        rejected.reject("no such address").wait().unwrap();
        assert_eq!(count(), 0, "nobody will ask for it");
        failed.fail("busy").wait().unwrap();
        assert_eq!(count(), 1);
        share.partition.delete_records(2).unwrap();
        share.follow_log_start(&mut share.state.lock()).unwrap();
        assert_eq!((count(), share.state.lock().reasons.1), (0, 0));
    }
}

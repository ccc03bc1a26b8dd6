//! The end of a delivery: acknowledgements, lock renewals, lock expiry, and the release of a member's records.

use std::time::Duration;

use super::{Round, SharePartition, ShareState, micros};
use crate::error::Result;
use crate::share::in_flight::{Change, ClockReading, Micros, Next, Part};
use crate::share::settings::rules::Rules;
use crate::sync::Arc;
use crate::types::Timestamp;

/// A member's acknowledgement of acquired records.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    Accept,
    /// Redeliver immediately, or archive the record if it has reached the delivery limit.
    Release,
    /// Redeliver after the retry backoff, or archive the record if it has reached the delivery limit.
    Fail(String),
    /// Redeliver after this delay. The delivery does not count towards the delivery limit.
    Postpone(Duration),
    /// Redeliver immediately, at the record's previous position. The delivery does not count towards the delivery
    /// limit.
    GiveBack,
    Reject(String),
}

impl SharePartition {
    /// Marks acknowledgements as pending, either all or none. The caller must [write](SharePartition::write) the
    /// returned round.
    ///
    /// # Errors
    ///
    /// `InvalidRecordState` if a record is no longer acquired by its delivery, `UnknownTopicOrPartition`, `Closed`.
    pub(crate) fn end(&self, verdicts: Vec<(Part, Verdict)>) -> Result<Option<Arc<Round>>> {
        self.end_locked(&mut *self.usable()?, verdicts)
    }

    /// Ends delivery number `count` of a single record, like [`end`](SharePartition::end).
    ///
    /// If the lock has expired, a handler's `Accept` still finishes the record, unless it has been redelivered or
    /// archived since.
    pub(crate) fn end_one(&self, part: Part, count: i16, verdict: Verdict) -> Result<Option<Arc<Round>>> {
        let mut state = self.usable()?;
        if !state.in_flight.is_held(part) {
            drop(state);
            let _ = self.write_rest(); // the lock expiry may still be a pending change
            state = self.usable()?;
            if matches!(verdict, Verdict::Accept) && state.overruns.contains(part.delivery) {
                state.in_flight.reclaim(part, count, self.now());
            }
        }
        let deferred = state.overruns.remove(part.delivery);
        let frees = deferred.is_some_and(|(offset, until)| state.in_flight.end_deferral(offset, until));
        let outcome = self.end_locked(&mut state, vec![(part, verdict)]);
        drop(state);
        if frees {
            self.group.tell_free();
        }
        outcome
    }

    fn end_locked(&self, state: &mut ShareState, verdicts: Vec<(Part, Verdict)>) -> Result<Option<Arc<Round>>> {
        let rules = self.group.rules();
        let start = state.in_flight.start();
        let verdicts = verdicts.into_iter().filter(|(part, _)| start <= part.last);
        let verdicts: Vec<_> = verdicts.map(|(part, verdict)| (state.in_flight.rest_of(part), verdict)).collect();
        if let Some((part, _)) = verdicts.iter().find(|(part, _)| !state.in_flight.is_held(*part)) {
            return Err(self.not_held(part.first));
        }
        if verdicts.is_empty() {
            return Ok(None);
        }
        let now = self.group.shared.read_clocks();
        state.seen = now.monotonic;
        for (part, verdict) in verdicts {
            self.mark(state, part, verdict, rules.as_deref(), now);
        }
        Ok(Some(Arc::clone(&state.round)))
    }

    fn mark(&self, state: &mut ShareState, part: Part, verdict: Verdict, rules: Option<&Rules>, now: ClockReading) {
        let len = u64::try_from(part.len).unwrap_or(0);
        let given_up = rules.map_or(Next::Archived, Rules::given_up);
        let since = state.in_flight.since(part.first).unwrap_or(now.monotonic);
        state.counts.in_hand =
            state.counts.in_hand.saturating_add(now.monotonic.saturating_sub(since).saturating_mul(len));
        let attempts = state.in_flight.attempts_of_held(part);
        let is_out = rules.is_some_and(|rules| rules.delivery_limit <= attempts);
        let mut reason = None;
        let change = match verdict {
            Verdict::Accept => {
                state.counts.accepted += len;
                state.in_flight.end_delivery(part, |_| Next::Accepted)
            }
            Verdict::Release => {
                state.counts.released += len;
                reason = Some("the consumer released it".to_owned());
                state.in_flight.end_delivery(part, |_| if is_out { given_up } else { Next::Free })
            }
            Verdict::Fail(why) => {
                state.counts.released += len;
                reason = Some(why);
                state.in_flight.end_delivery(part, |_| {
                    let seed = part.first.cast_unsigned() ^ part.delivery.rotate_left(32);
                    let wait = rules.map_or(Duration::ZERO, |rules| rules.wait_after(attempts, seed));
                    if is_out { given_up } else { waits(wait, true, now) }
                })
            }
            Verdict::Postpone(delay) => {
                state.counts.released += len;
                state.in_flight.end_delivery(part, |_| waits(delay, false, now))
            }
            Verdict::GiveBack => {
                state.counts.released += len;
                state.in_flight.end_delivery(part, |_| Next::GivenBack)
            }
            Verdict::Reject(why) => {
                state.counts.rejected += len;
                reason = Some(why);
                state.in_flight.end_delivery(part, |_| given_up)
            }
        };
        let is_over = matches!(change, Some(Change::Ended { next, .. }) if next.is_end());
        if let Some(reason) = reason.filter(|_| !is_over) {
            state.in_flight.notes_mut().set_reason(part.first, part.last, &reason);
        }
        state.changes.extend(change);
    }

    /// Renews the acquisition locks of `part`, so that they expire `lock` from now.
    pub(crate) fn renew(&self, part: Part, lock: Duration) -> Result<()> {
        if self.group.rules().is_some_and(|rules| !rules.allows_renewal) {
            return Err(self.not_held(part.first));
        }
        let mut state = self.usable()?;
        state.seen = self.now();
        let until = state.seen.saturating_add(micros(lock));
        if !state.in_flight.renew(part, until) && self.partition.log_start()? <= part.last {
            return Err(self.not_held(part.first)); // also if another delivery has finished it
        }
        self.call_timer(&state); // the new lock may expire earlier than the old one
        Ok(())
    }

    /// Releases the records that `member` has acquired, or those of all members for `None`, and returns their number.
    /// With `counts_as_attempt`, the deliveries count towards the delivery limit.
    pub(crate) fn give_back(&self, member: Option<u32>, counts: bool) -> Result<u64> {
        let _ = self.write_rest(); // complete the acquisitions that are still pending
        let (round, len) = {
            let mut state = self.usable()?;
            let held = state.in_flight.held_by(member);
            if held.is_empty() {
                return Ok(0);
            }
            let now = self.group.shared.read_clocks();
            let rules = self.group.rules();
            let len = held.iter().map(|part| u64::try_from(part.len).unwrap_or(0)).sum();
            for part in held {
                if let Some((_, key)) = state.in_flight.handler(part.first) {
                    state.overruns.add(part.delivery, part.first, key);
                }
                let verdict = if counts { Verdict::Release } else { Verdict::GiveBack };
                self.mark(&mut state, part, verdict, rules.as_deref(), now);
            }
            (Arc::clone(&state.round), len)
        };
        self.write(&round).map(|_| len)
    }

    pub(super) fn end_locks(&self, now: Micros) -> Result<()> {
        let mut overrunning = Vec::new();
        let round = {
            let mut state = self.state.lock();
            let expired = state.in_flight.expired(now);
            if expired.is_empty() {
                return Ok(());
            }
            let (rules, wall) = (self.group.rules(), self.group.shared.clock.now());
            for part in expired {
                if let Some((held, key)) = state.in_flight.handler(part.first) {
                    overrunning.push(part.first);
                    // On the last attempt the handler keeps its lock, because a dead letter could not be undone if the
                    // handler then succeeds.
                    if rules
                        .as_ref()
                        .is_some_and(|rules| rules.delivery_limit <= state.in_flight.attempts_of_held(part))
                    {
                        let elapsed = now.saturating_sub(held.since).max(1);
                        state.in_flight.renew(part, now.saturating_add(elapsed));
                        continue;
                    }
                    state.overruns.add(part.delivery, part.first, key);
                }
                state.counts.expired += u64::try_from(part.len).unwrap_or(0);
                let reason = "the worker did not finish in time".to_owned();
                self.mark(
                    &mut state,
                    part,
                    Verdict::Fail(reason),
                    rules.as_deref(),
                    ClockReading { monotonic: now, wall },
                );
            }
            Arc::clone(&state.round)
        };
        for offset in overrunning {
            tracing::warn!(
                group = &*self.group.name,
                partition = %self.name(),
                offset,
                "a handler has exceeded the job timeout; no other handler starts this job or its key until it returns"
            );
        }
        self.write(&round).map(drop)
    }
}

fn waits(wait: Duration, counts: bool, now: ClockReading) -> Next {
    let millis = Timestamp::try_from(wait.as_millis()).unwrap_or(Timestamp::MAX);
    Next::Waits {
        until: now.monotonic.saturating_add(micros(wait)),
        not_before: now.wall.saturating_add(millis),
        counts,
    }
}

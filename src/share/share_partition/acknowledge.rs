//! The end of a delivery: acknowledgements, renewals, expired locks, and records that are given back.

use std::time::Duration;

use super::{Round, SharePartition, ShareState, micros};
use crate::error::Result;
use crate::share::in_flight::{Change, Micros, Next, Part};
use crate::share::rules::Rules;
use crate::sync::Arc;
use crate::types::Timestamp;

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

impl SharePartition {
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

    pub(super) fn end_locks(&self, now: Micros) -> Result<()> {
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

fn waits(wait: Duration, counts: bool, now: (Micros, Timestamp)) -> Next {
    if wait.is_zero() {
        return if counts { Next::Free } else { Next::GivenBack };
    }
    let millis = Timestamp::try_from(wait.as_millis()).unwrap_or(Timestamp::MAX);
    Next::Waits { until: now.0.saturating_add(micros(wait)), not_before: now.1.saturating_add(millis), counts }
}

//! The end of a delivery: acknowledgements, lock renewals, lock expiry, and the release of a member's records.

use std::time::Duration;

use super::{SharePartition, SharePartitionState, WriteRound, micros};
use crate::error::Result;
use crate::share::in_flight::{ClockReading, DeliveryRange, Micros, NextState, StateChange};
use crate::share::settings::rules::GroupRules;
use crate::sync::Arc;
use crate::types::Timestamp;

/// A member's acknowledgement of acquired records.
#[derive(Clone, Debug)]
pub(crate) enum AckAction {
    Accept,
    /// Redeliver immediately, or archive the record if it has reached the delivery limit.
    Release,
    /// Redeliver after the retry backoff, or archive the record if it has reached the delivery limit.
    Fail(String),
    /// Redeliver after this delay. The delivery does not count towards the delivery limit.
    Postpone(Duration),
    /// Redeliver immediately, at the record's previous position. The delivery does not count towards the delivery
    /// limit.
    ReleaseUncounted,
    Reject(String),
}

impl SharePartition {
    /// Marks acknowledgements as pending, either all or none. The caller must [write](SharePartition::write) the
    /// returned round.
    ///
    /// # Errors
    ///
    /// `InvalidRecordState` if a record is no longer acquired by its delivery, `UnknownTopicOrPartition`, `Closed`.
    pub(crate) fn end_deliveries(&self, actions: Vec<(DeliveryRange, AckAction)>) -> Result<Option<Arc<WriteRound>>> {
        self.end_deliveries_locked(&mut *self.lock_open_state()?, actions)
    }

    /// Ends delivery number `count` of a single record, like [`end_deliveries`](SharePartition::end_deliveries).
    ///
    /// If the lock has expired, a handler's `Accept` still finishes the record, unless it has been redelivered or
    /// archived since.
    pub(crate) fn end_single_delivery(
        &self,
        part: DeliveryRange,
        count: i16,
        action: AckAction,
    ) -> Result<Option<Arc<WriteRound>>> {
        let mut state = self.lock_open_state()?;
        if !state.in_flight.is_acquired(part) {
            drop(state);
            let _ = self.write_pending(); // the lock expiry may still be a pending change
            state = self.lock_open_state()?;
            if matches!(action, AckAction::Accept) && state.overruns.contains(part.delivery_id) {
                state.in_flight.reacquire_expired(part, count, self.now());
            }
        }
        let deferred = state.overruns.remove(part.delivery_id);
        let needs_wake = deferred.is_some_and(|(offset, until)| state.in_flight.end_deferral(offset, until));
        let outcome = self.end_deliveries_locked(&mut state, vec![(part, action)]);
        drop(state);
        if needs_wake {
            self.group.notify_available();
        }
        outcome
    }

    fn end_deliveries_locked(
        &self,
        state: &mut SharePartitionState,
        actions: Vec<(DeliveryRange, AckAction)>,
    ) -> Result<Option<Arc<WriteRound>>> {
        let rules = self.group.rules();
        let start = state.in_flight.start();
        let actions = actions.into_iter().filter(|(part, _)| start <= part.last);
        let actions: Vec<_> = actions.map(|(part, action)| (state.in_flight.trim_to_start(part), action)).collect();
        if let Some((part, _)) = actions.iter().find(|(part, _)| !state.in_flight.is_acquired(*part)) {
            return Err(self.not_acquired_error(part.first));
        }
        if actions.is_empty() {
            return Ok(None);
        }
        let now = self.group.context.read_clocks();
        state.last_activity = now.monotonic;
        for (part, action) in actions {
            self.mark_delivery_ended(state, part, action, rules.as_deref(), now);
        }
        Ok(Some(Arc::clone(&state.round)))
    }

    fn mark_delivery_ended(
        &self,
        state: &mut SharePartitionState,
        part: DeliveryRange,
        action: AckAction,
        rules: Option<&GroupRules>,
        now: ClockReading,
    ) {
        let len = u64::try_from(part.len).unwrap_or(0);
        let rejected_state = rules.map_or(NextState::Archived, GroupRules::rejected_state);
        let since = state.in_flight.acquired_at(part.first).unwrap_or(now.monotonic);
        state.counters.processing_time =
            state.counters.processing_time.saturating_add(now.monotonic.saturating_sub(since).saturating_mul(len));
        let attempts = state.in_flight.attempts_of_acquired(part);
        let is_exhausted = rules.is_some_and(|rules| rules.delivery_limit <= attempts);
        let mut reason = None;
        let change = match action {
            AckAction::Accept => {
                state.counters.accepted += len;
                state.in_flight.end_delivery(part, |_| NextState::Accepted)
            }
            AckAction::Release => {
                state.counters.released += len;
                reason = Some("the consumer released it".to_owned());
                state.in_flight.end_delivery(part, |_| if is_exhausted { rejected_state } else { NextState::Available })
            }
            AckAction::Fail(message) => {
                state.counters.released += len;
                reason = Some(message);
                state.in_flight.end_delivery(part, |_| {
                    let seed = part.first.cast_unsigned() ^ part.delivery_id.rotate_left(32);
                    let wait = rules.map_or(Duration::ZERO, |rules| rules.retry_backoff(attempts, seed));
                    if is_exhausted { rejected_state } else { delayed_state(wait, true, now) }
                })
            }
            AckAction::Postpone(delay) => {
                state.counters.released += len;
                state.in_flight.end_delivery(part, |_| delayed_state(delay, false, now))
            }
            AckAction::ReleaseUncounted => {
                state.counters.released += len;
                state.in_flight.end_delivery(part, |_| NextState::AvailableUncounted)
            }
            AckAction::Reject(message) => {
                state.counters.rejected += len;
                reason = Some(message);
                state.in_flight.end_delivery(part, |_| rejected_state)
            }
        };
        let is_finished = matches!(change, Some(StateChange::DeliveryEnded { next, .. }) if next.is_finished());
        if let Some(reason) = reason.filter(|_| !is_finished) {
            state.in_flight.annotations_mut().set_reason(part.first, part.last, &reason);
        }
        state.changes.extend(change);
    }

    /// Renews the acquisition locks of `part`, so that they expire `lock` from now.
    pub(crate) fn renew(&self, part: DeliveryRange, lock: Duration) -> Result<()> {
        if self.group.rules().is_some_and(|rules| !rules.allows_renewal) {
            return Err(self.not_acquired_error(part.first));
        }
        let mut state = self.lock_open_state()?;
        state.last_activity = self.now();
        let until = state.last_activity.saturating_add(micros(lock));
        if !state.in_flight.renew(part, until) && self.partition.log_start()? <= part.last {
            return Err(self.not_acquired_error(part.first)); // also if another delivery has finished it
        }
        self.schedule_timer(&state); // the new lock may expire earlier than the old one
        Ok(())
    }

    /// Releases the records that `member` has acquired, or those of all members for `None`, and returns their number.
    /// With `counts_as_attempt`, the deliveries count towards the delivery limit.
    pub(crate) fn release_all(&self, member: Option<u32>, counts_as_attempt: bool) -> Result<u64> {
        let _ = self.write_pending(); // complete the acquisitions that are still pending
        let (round, len) = {
            let mut state = self.lock_open_state()?;
            let held = state.in_flight.acquired_by(member);
            if held.is_empty() {
                return Ok(0);
            }
            let now = self.group.context.read_clocks();
            let rules = self.group.rules();
            let len = held.iter().map(|part| u64::try_from(part.len).unwrap_or(0)).sum();
            for part in held {
                if let Some((_, key)) = state.in_flight.running_handler(part.first) {
                    state.overruns.add(part.delivery_id, part.first, key);
                }
                let action = if counts_as_attempt { AckAction::Release } else { AckAction::ReleaseUncounted };
                self.mark_delivery_ended(&mut state, part, action, rules.as_deref(), now);
            }
            (Arc::clone(&state.round), len)
        };
        self.write(&round).map(|_| len)
    }

    pub(super) fn expire_locks(&self, now: Micros) -> Result<()> {
        let mut overrunning = Vec::new();
        let round = {
            let mut state = self.state.lock();
            let expired = state.in_flight.expired(now);
            if expired.is_empty() {
                return Ok(());
            }
            let (rules, wall) = (self.group.rules(), self.group.context.clock.now());
            for part in expired {
                if let Some((held, key)) = state.in_flight.running_handler(part.first) {
                    overrunning.push(part.first);
                    // On the last allowed attempt, a running handler keeps its acquisition lock. Expiring the lock
                    // would dead-letter the record, which could not be undone if the handler then succeeded.
                    if rules
                        .as_ref()
                        .is_some_and(|rules| rules.delivery_limit <= state.in_flight.attempts_of_acquired(part))
                    {
                        let elapsed = now.saturating_sub(held.acquired_at).max(1);
                        state.in_flight.renew(part, now.saturating_add(elapsed));
                        continue;
                    }
                    state.overruns.add(part.delivery_id, part.first, key);
                }
                state.counters.expired += u64::try_from(part.len).unwrap_or(0);
                let reason = "the worker did not finish in time".to_owned();
                self.mark_delivery_ended(
                    &mut state,
                    part,
                    AckAction::Fail(reason),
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
                "a job handler has exceeded the job timeout; until it returns, neither this job nor a job with \
                 the same key is delivered again"
            );
        }
        self.write(&round).map(drop)
    }
}

fn delayed_state(wait: Duration, counts_as_attempt: bool, now: ClockReading) -> NextState {
    let millis = Timestamp::try_from(wait.as_millis()).unwrap_or(Timestamp::MAX);
    NextState::Delayed {
        until: now.monotonic.saturating_add(micros(wait)),
        not_before: now.wall.saturating_add(millis),
        counts_as_attempt,
    }
}

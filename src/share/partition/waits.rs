//! Reporting what keeps the records of a share-partition from being delivered.

use super::{SharePartition, SharePartitionState};
use crate::error::{Error, Result};
use crate::share::description::oldest_record_timestamp;
use crate::share::in_flight::{Micros, RecordWaits};
use crate::share::queue::WaitReason;
use crate::share::settings::rules::GroupRules;
use crate::types::{Offset, Timestamp};
use crate::wait::contain_panic;

/// A worker that is between two jobs still counts for this long.
const RECENT_DELIVERY_MICROS: Micros = 1_000_000;

/// The shortest time between two warnings about a limit.
const LIMIT_WARNING_INTERVAL_MICROS: Micros = 60_000_000;

/// What one record, or all records, of a share-partition are waiting for.
#[derive(Debug)]
pub(in crate::share) struct WaitFacts {
    /// Since when a record needs only a worker.
    pub(in crate::share) runnable_since: Option<Timestamp>,
    /// Since when a record waits behind others with its key.
    pub(in crate::share) blocked_since: Option<Timestamp>,
    /// Why an idle worker would not get that record.
    pub(in crate::share) obstacle: Option<WaitReason>,
    pub(in crate::share) waits: RecordWaits,
    /// The error of the last write, if that has failed and a record needs another.
    pub(in crate::share) failure: Option<Error>,
}

impl SharePartitionState {
    /// Returns the key of the setting that keeps new records from being acquired.
    pub(super) fn reached_limit(&self, rules: &GroupRules) -> Option<&'static str> {
        if rules.record_lock_limit() <= usize::try_from(self.in_flight.acquired_count()).unwrap_or(usize::MAX) {
            return Some("share.partition.max.record.locks");
        }
        self.in_flight.has_reached_waiting_record_limit(rules).then_some("share.partition.max.waiting.records")
    }
}

impl SharePartition {
    pub(in crate::share) fn has_recent_delivery(&self) -> bool {
        let state = self.state.lock();
        0 < state.in_flight.acquired_count()
            || 0 < state.counters.acquired && self.now() < state.last_delivery + RECENT_DELIVERY_MICROS
    }

    /// Returns what the record at `offset` waits for, or for `None` all records.
    pub(in crate::share) fn wait_facts(&self, offset: Option<Offset>) -> Result<WaitFacts> {
        let (rules, now) = (self.group.rules(), self.group.context.read_clocks());
        let log_end = self.partition.availability().loaded().and_then(|_| self.partition.high_watermark())?;
        let is_isolated = self.group.context.poison_record_isolation.is_group_paused(&self.group, || now.monotonic);
        let mut state = self.lock_state_if_open()?;
        self.advance_to_log_start(&mut state)?;
        state.must_wake_members |= self.queue_due_retries(&mut state);
        self.schedule_timer(&state);
        let waits =
            offset.map_or_else(|| state.in_flight.waits(log_end, now), |offset| state.in_flight.waits_of(offset, now));
        let wall_time = |time: Micros| {
            now.wall.saturating_add((i128::from(time) - i128::from(now.monotonic)).div_euclid(1000) as i64)
        };
        let rate = rules.as_ref().and_then(|rules| rules.rate_limit);
        let next_permit = rate.and_then(|limit| self.group.rate_limiter.lock().permits(limit, now.monotonic).err());
        let is_searching =
            self.group.has_suspected_poison_record_in_flight() || state.other_groups_paused_until.is_some();
        let limit = rules.as_ref().and_then(|rules| state.reached_limit(rules));
        let obstacle = (is_isolated || waits.has_only_suspects && is_searching).then_some(WaitReason::CrashSearch);
        let obstacle = obstacle.or(next_permit.map(|time| WaitReason::RateLimit { until: wall_time(time) }));
        let obstacle = obstacle.or(limit.map(|setting| WaitReason::Limit { setting: setting.to_owned() }));
        let last_delivery = (0 < state.counters.acquired).then(|| wall_time(state.last_delivery));
        // Letters that wait for room keep no job from running.
        let is_held_by_letters = 0 < state.in_flight.archiving_count() && !state.do_letters_wait_for_room();
        let letter_failure = state.dead_letter_failure.as_ref().filter(|_| offset.is_none() && is_held_by_letters);
        let (write_failure, letter_failure) =
            (state.write_failure.clone(), letter_failure.map(|(error, _)| error.clone()));
        drop(state); // a record may have to be read from disk
        let pushed_at =
            |offset| oldest_record_timestamp(&self.partition, offset).map_or(now.wall, |time| time.min(now.wall));
        // When a record was released or unblocked is not kept, but that was hardly before the last delivery.
        let released_at = |offset| pushed_at(offset).max(last_delivery.unwrap_or(wall_time(0)));
        let available_since = waits.first_available.map(released_at);
        let blocked_since =
            waits.first_blocked.map(|(offset, count)| if count == 0 { pushed_at(offset) } else { released_at(offset) });
        let runnable_since =
            [waits.first_new.map(pushed_at), waits.retry_due_since, available_since].into_iter().flatten().min();
        let failure = if runnable_since.is_some() { write_failure } else { letter_failure };
        Ok(WaitFacts { runnable_since, blocked_since, obstacle, waits, failure })
    }

    /// Warns if a limit keeps an idle member from a record.
    pub(super) fn log_reached_limit(&self, state: &mut SharePartitionState, rules: &GroupRules) {
        let Some(setting) = state.reached_limit(rules) else { return };
        let now = self.now();
        if state.next_limit_warning <= now
            && self.partition.high_watermark().is_ok_and(|end| state.in_flight.end() < end)
        {
            state.next_limit_warning = now + LIMIT_WARNING_INTERVAL_MICROS;
            let (group, partition) = (&*self.group.name, self.name());
            contain_panic(
                || tracing::warn!(group, %partition, "no new record is delivered, because {setting} is reached"),
            );
        }
    }
}

//! The timed work of a share partition: retries that become due, locks that expire, and dead letters.

use std::time::Instant;

use super::{SharePartition, ShareState};
use crate::share::in_flight::Micros;
use crate::sync::Ordering;
use crate::wait::Task;

/// If the timer fires at least this late, the process is assumed to have been suspended, and acquisition locks are
/// extended.
const PAUSE_MIN: Micros = 1_000_000;

/// The timer is never set further ahead than this, so that no delay overflows an `Instant`.
const SLEEP_MAX: Micros = 365 * 86_400 * 1_000_000;

impl SharePartition {
    /// Schedules the timer for the next due event, unless it is already scheduled earlier.
    pub(in crate::share) fn call_timer(&self, state: &ShareState) {
        let Some(due) = self.next_due(state) else { return };
        if due < self.timer_at.load(Ordering::Relaxed) {
            let due = self.clamp_due(due);
            self.timer_at.store(due, Ordering::Relaxed);
            self.group.shared.timer.wake_at(self, self.group.shared.instant(due));
        }
    }

    fn clamp_due(&self, due: Micros) -> Micros {
        let now = self.now();
        due.clamp(now, now.saturating_add(SLEEP_MAX))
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
            .chain(state.isolated_until)
            .chain(state.frees.then_some(0))
            .min()
            .map(|due| due.max(state.paused_until))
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
            let has_pause_ended = state.isolated_until.take_if(|until| *until <= now).is_some();
            if has_pause_ended {
                self.group.shared.isolation.request_wake();
            }
            self.queue_due_retries(&mut state) | std::mem::take(&mut state.frees) | has_pause_ended
        };
        if frees {
            self.group.tell_free();
        }
        // A failed write sets a retry time, which delays the next run.
        let _ = self.end_locks(now).and_then(|()| self.write_dead_letters());
        let state = self.state.lock();
        let next = self.clamp_due(self.next_due(&state)?);
        self.timer_at.store(next, Ordering::Relaxed);
        Some(self.group.shared.instant(next))
    }
}

//! The timed work of a share partition: retries that become due, locks that expire, and dead letters.

use std::time::Instant;

use super::{SharePartition, SharePartitionState};
use crate::share::in_flight::Micros;
use crate::sync::Ordering;
use crate::wait::TimerTask;

/// If the timer fires at least this late, the process is assumed to have been suspended, and acquisition locks are
/// extended.
const PROCESS_SUSPEND_THRESHOLD_MICROS: Micros = 1_000_000;

/// The timer is never set further ahead than this, so that no delay overflows an `Instant`.
const MAX_TIMER_DELAY_MICROS: Micros = 365 * 86_400 * 1_000_000;

impl SharePartition {
    /// Schedules the timer for the next due event, unless it is already scheduled earlier.
    pub(in crate::share) fn schedule_timer(&self, state: &SharePartitionState) {
        let Some(due) = self.next_timer_deadline(state) else { return };
        if due < self.timer_deadline.load(Ordering::Relaxed) {
            let due = self.clamp_timer_deadline(due);
            self.timer_deadline.store(due, Ordering::Relaxed);
            self.group.context.timer.wake_at(self, self.group.context.to_instant(due));
        }
    }

    fn clamp_timer_deadline(&self, due: Micros) -> Micros {
        let now = self.now();
        due.clamp(now, now.saturating_add(MAX_TIMER_DELAY_MICROS))
    }

    fn next_timer_deadline(&self, state: &SharePartitionState) -> Option<Micros> {
        let may_write_dead_letters = state.dead_letter_thread.is_none() && !state.is_closing;
        let has_dead_letters = may_write_dead_letters
            && state.in_flight.offsets_to_archive().next().is_some()
            && self.group.rules().is_some();
        let dead = has_dead_letters.then(|| state.dead_letter_failure.as_ref().map_or(0, |(_, at)| *at));
        state
            .in_flight
            .next_lock_expiry_or_retry_time()
            .into_iter()
            .chain(dead)
            .chain(state.other_groups_paused_until)
            .chain(state.must_wake_members_at)
            .chain(state.must_wake_members.then_some(0))
            .min()
            .map(|due| due.max(state.write_retry_at))
    }
}

impl TimerTask for SharePartition {
    fn run(&self, instant: Instant) -> Option<Instant> {
        let now = self.group.context.micros_since_open(instant);
        let has_lost_deliveries;
        let needs_wake = {
            let mut state = self.lock_state_if_open().ok()?;
            let late = now.saturating_sub(self.timer_deadline.swap(Micros::MAX, Ordering::Relaxed));
            let idle_time = now.saturating_sub(std::mem::replace(&mut state.last_activity, now));
            if PROCESS_SUSPEND_THRESHOLD_MICROS <= late {
                state.in_flight.extend_locks(idle_time);
            }
            let has_pause_ended = state.other_groups_paused_until.take_if(|until| *until <= now).is_some();
            if has_pause_ended {
                self.group.context.poison_record_isolation.request_wake_of_all_groups();
            }
            let may_deliver_more = state.must_wake_members_at.take_if(|until| *until <= now).is_some();
            has_lost_deliveries = std::mem::take(&mut state.must_wake_handlers);
            self.queue_due_retries(&mut state)
                | std::mem::take(&mut state.must_wake_members)
                | has_pause_ended
                | may_deliver_more
        };
        if let Some(queue) = &self.queue {
            queue.controls.dispatch_events();
        }
        if needs_wake {
            self.group.notify_available();
        }
        if has_lost_deliveries {
            self.group.delivery_watchers().wake_all();
        }
        // Errors can be ignored here. A failed write stores the time of its retry, and the timer is rescheduled for
        // that time below.
        let _ = self.expire_locks(now).and_then(|()| self.write_dead_letters());
        let _ = self.write_start_after_miss(); // a failure only repeats a warning
        let state = self.state.lock();
        let next = self.clamp_timer_deadline(self.next_timer_deadline(&state)?);
        self.timer_deadline.store(next, Ordering::Relaxed);
        Some(self.group.context.to_instant(next))
    }
}

//! The occurrences of the recurring entry that must have a job (D31).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::queue::MissedRuns;

use crate::history::Moment;
use crate::models::clock::timestamp;
use crate::models::{Environment, Restart, Span};

/// The entry is due at each multiple of this many milliseconds.
pub(crate) const RECURRENCE_MS: i64 = 2000;

/// The undisturbed free time within which the broker must push an occurrence that is due.
const PUSH_TIME: Duration = Duration::from_millis(150);

/// The undisturbed free time after which it must have retried a failure, or noticed a jump of the clock.
const RETRY_TIME: Duration = Duration::from_millis(1200);

#[derive(Clone)]
pub(crate) struct Recurring {
    environment: Arc<Environment>,
    /// When the entry was known to be stored, and the wall clock then.
    first_declared: Option<(Moment, i64)>,
    /// Since when this process has declared the entry and has been undisturbed, and the wall clock then.
    attended_since: Option<(Moment, i64)>,
    is_declared: bool,
    was_interrupted: bool,
    /// The start of the last stretch of [`PUSH_TIME`], and the wall clock then.
    stretch: (Moment, i64),
    /// The occurrences that no policy for missed runs omits, each with the time within which the broker has decided on it.
    pub(super) required: BTreeMap<i64, Span>,
    /// The occurrences that a wrong clock may have passed, which the entry omits.
    passed: BTreeSet<i64>,
    /// The end of the last stretch.
    last_decision: Moment,
    /// The latest occurrence that was due before that stretch.
    last_decided: i64,
}

impl Recurring {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        Recurring {
            environment: Arc::clone(environment),
            first_declared: None,
            attended_since: None,
            is_declared: false,
            was_interrupted: false,
            stretch: Default::default(),
            required: BTreeMap::new(),
            passed: BTreeSet::new(),
            last_decision: Moment::default(),
            last_decided: 0,
        }
    }

    pub(crate) fn confirm_declaration(&mut self, now: Moment) {
        self.first_declared.get_or_insert((now, timestamp()));
        (self.is_declared, self.attended_since, self.stretch) = (true, Some((now, timestamp())), (now, timestamp()));
    }

    /// Returns whether a declaration has succeeded, and nothing can have removed the entry since.
    pub(crate) fn is_stored(&self) -> bool {
        self.first_declared.is_some()
    }

    /// Requires no further occurrences of this process.
    pub(crate) fn stop_attending(&mut self) {
        self.is_declared = false;
    }

    pub(crate) fn begin_removal(&mut self) {
        (self.is_declared, self.first_declared) = (false, None);
    }

    /// Records that a fault or a jump of the clock may have delayed the entry.
    pub(super) fn interrupt(&mut self) {
        (self.attended_since, self.was_interrupted) = (None, true);
    }

    /// Records that nothing has disturbed the entry since the previous call.
    pub(super) fn attend(&mut self, now: Moment) {
        let Some((_, declared_at)) = self.first_declared.filter(|_| self.is_declared) else { return };
        let (since, attended_at) = *self.attended_since.get_or_insert((now, timestamp()));
        if self.was_interrupted && now.free_since(since) < RETRY_TIME {
            self.stretch = (now, timestamp());
        }
        if now.free_since(self.stretch.0) < PUSH_TIME {
            return;
        }
        let (_, stretch_start) = std::mem::replace(&mut self.stretch, (now, timestamp()));
        let (latest, policy) = (timestamp() / RECURRENCE_MS, self.environment.plan.missed_runs);
        let count = if let MissedRuns::UpTo(count) = policy { i64::from(count) } else { 1 };
        for due in (latest + 1 - count..=latest).map(|index| index * RECURRENCE_MS) {
            let was_on_time = attended_at + i64::from(self.was_interrupted) * (RETRY_TIME.as_millis() as i64) < due;
            let clock = &self.environment.clock;
            if clock.is_near_jump(due) || !was_on_time && clock.has_jumped_since(self.last_decision) {
                self.passed.insert(due);
            }
            // Slow syncs can delay the broker until two occurrences are due, and then both count as missed.
            let is_alone = self.last_decided + RECURRENCE_MS == due;
            if (declared_at + 1..=stretch_start).contains(&due)
                && (was_on_time && is_alone || policy != MissedRuns::Skip)
                && !self.passed.contains(&due)
            {
                self.required.entry(due).or_insert(Span { start: self.last_decision, end: now });
            }
        }
        if latest != stretch_start / RECURRENCE_MS {
            return; // the decision on the occurrence that has just become due may lie in this stretch
        }
        (self.last_decision, self.last_decided) = (now, latest * RECURRENCE_MS);
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.first_declared.take_if(|(at, _)| restart.keep(Some(*at)).is_none());
        self.required.retain(|_, decided| restart.keep(Some(decided.end)).is_some());
        self.last_decision = self.last_decision.min(restart.keeps_changes_before);
        (self.is_declared, self.was_interrupted) = (false, false);
    }
}

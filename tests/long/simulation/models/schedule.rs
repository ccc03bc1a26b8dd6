//! Scheduled records (D20).

use std::sync::Arc;
use std::time::Duration;

use super::clock::timestamp;
use super::faults::Need;
use super::{Environment, Restart};
use crate::allowances::Allowance;
use crate::history::{LATENESS_MAX, Moment};
use crate::known_faults::KnownFault;
use crate::plan::Feature;

/// The most records that one crash repeats. It is 1,000 unless the run lowers it.
const REPEATS_MAX_IF_LOWERED: usize = 3;

/// The free time within which the schedule notices a jump of the clock, or repeats what has failed.
const RECHECK_TIME: Duration = Duration::from_millis(1100);

#[derive(Clone)]
pub(crate) struct Schedule {
    environment: Arc<Environment>,
    entries: Vec<Entry>,
    /// The number of processes that may not have stored their progress.
    interruptions: usize,
    /// Whether this process may have failed to learn that a delivery was stored, and so may have repeated it.
    has_had_failure: bool,
    process_start: Moment,
}

#[derive(Clone, Default)]
struct Entry {
    due: i64,
    added: Moment,
    acknowledged: Option<Moment>,
    /// When this process first saw the entry both acknowledged and due.
    overdue_since: Option<Moment>,
    /// The cancellations that have not been refused.
    possible_cancellations: usize,
    cancelled: Option<Moment>,
    /// The interruptions at which it may have been sent or moved.
    possible_repeats: usize,
}

impl Entry {
    fn is_awaited(&self, time: i64) -> bool {
        self.acknowledged.is_some() && self.possible_cancellations == 0 && self.due <= time
    }
}

impl Schedule {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        let (environment, process_start) = (Arc::clone(environment), Moment::default());
        Schedule { environment, entries: Vec::new(), interruptions: 0, has_had_failure: false, process_start }
    }

    pub(crate) fn add(&mut self, due: i64, now: Moment) -> usize {
        self.entries.push(Entry { due, added: now, ..Entry::default() });
        self.entries.len() - 1
    }

    pub(crate) fn acknowledge(&mut self, entry: usize, now: Moment) {
        self.entries[entry].acknowledged = Some(now);
    }

    pub(crate) fn begin_cancel(&mut self, entry: usize) {
        self.entries[entry].possible_cancellations += 1;
    }

    pub(crate) fn end_cancel(&mut self, entry: usize, is_cancelled: bool, now: Moment) {
        let entry = &mut self.entries[entry];
        entry.possible_cancellations -= usize::from(!is_cancelled);
        entry.cancelled = entry.cancelled.or(is_cancelled.then_some(now));
    }

    /// Checks the content of the target topic, which was read from `start` on.
    pub(crate) fn check(&mut self, delivered: &[usize], start: Moment, now: Moment, may_be_late: bool) {
        let Environment { plan, faults, clock } = &*self.environment;
        let mut repeats = 0;
        for (number, entry) in self.entries.iter_mut().enumerate() {
            let count = delivered.iter().filter(|other| **other == number).count();
            let is_disturbed = faults.disturbs(Need::Schedule, entry.added);
            assert!(
                count == 0 || entry.due <= clock.latest_in_use_since(entry.added),
                "D20: entry#{number} was delivered early"
            );
            assert!(count == 0 || entry.cancelled.is_none(), "D20: entry#{number} was cancelled and delivered");
            assert!(
                count <= 1 + entry.possible_repeats || Allowance::RepeatedEntryAfterFault.applies(is_disturbed),
                "D20: entry#{number} was delivered {count} times"
            );
            repeats += count.saturating_sub(1);
            self.has_had_failure |= is_disturbed;

            let since = entry
                .overdue_since
                .filter(|since| !faults.disturbs(Need::Schedule, *since) && !clock.has_jumped_since(*since));
            entry.overdue_since = (count == 0 && entry.is_awaited(timestamp())).then(|| since.unwrap_or(now));
            let waited = entry.overdue_since.map_or(Duration::ZERO, |since| start.free_since(since));
            let awaits_recheck = waited <= RECHECK_TIME
                && (faults.may_delay_work()
                    || clock.has_jumped_since(self.process_start)
                    || clock.had_reached(entry.due, now)
                    || plan.has(Feature::StoreLimit));
            if LATENESS_MAX < waited && !may_be_late && !Allowance::LateEntryAfterDisturbance.applies(awaits_recheck) {
                let symptom = format!("D20: entry#{number} is due, but is not delivered");
                assert!(plan.may_lower_caps() && clock.was_ahead(), "{symptom}");
                KnownFault::WrongClockFillsScheduleIndex.report(symptom);
            }
        }
        assert!(
            !plan.lowers_all_caps() || self.has_had_failure || repeats <= REPEATS_MAX_IF_LOWERED * self.interruptions,
            "D20: {} crashes have repeated {repeats} entries",
            self.interruptions
        );
    }

    /// Returns an entry that is due by `time` and must still be delivered.
    pub(crate) fn first_missing(&self, delivered: &[usize], time: i64) -> Option<usize> {
        self.entries
            .iter()
            .enumerate()
            .position(|(number, entry)| entry.is_awaited(time) && !delivered.contains(&number))
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        let Environment { faults, clock, .. } = &*self.environment;
        // A close succeeds even if it cannot commit the progress.
        let is_disturbed = faults.disturbs(Need::Schedule, self.process_start);
        let is_interrupted = !restart.is_after_close || is_disturbed;
        self.interruptions += usize::from(is_interrupted);
        self.has_had_failure |= is_disturbed;
        for entry in &mut self.entries {
            // At the end of an hour, the entries of its slot that are not due are copied to another. A wheel that follows the
            // clock back passes later hours too.
            let latest = clock.latest_since(entry.added);
            let may_be_in_progress = entry.due <= latest || clock.has_jumped_since(entry.added) || clock.was_ahead();
            entry.possible_repeats += usize::from(is_interrupted && may_be_in_progress);
            entry.possible_repeats += usize::from(faults.disturbs(Need::Schedule, entry.added));
            (entry.acknowledged, entry.cancelled) = (restart.keep(entry.acknowledged), restart.keep(entry.cancelled));
            entry.overdue_since = None;
        }
        self.process_start = restart.at;
    }
}

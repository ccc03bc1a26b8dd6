//! Which occurrences of a recurring job are still to come, even if the wall clock is wrong at times. It uses no clock or I/O.
//!
//! A single "last due time" would stop a job until the clock again shows the latest time that it ever showed. So an entry keeps the
//! spans of time that it has lived through. No occurrence in them is pushed again, and those between them are free.

use std::ops::RangeInclusive;

use super::calendar::Calendar;
use crate::cap::Cap;
use crate::types::Timestamp;

/// A clock is trusted once it has run this long without a jump. Spans that are more than this far ahead of it are then dropped.
const DAY_MS: Timestamp = 86_400_000;

/// A new entry does not run for this much time before its declaration, so a small correction of the clock adds no runs.
const LEAD_MS: Timestamp = 3_600_000;

/// Beyond this number, the two closest spans are merged.
const SPANS_MAX: Cap<usize> = Cap::new(8, 6);

/// A wider gap beside the current span is never closed, because the right time may be in it.
const NARROW_GAP_MS: Timestamp = 60_000;

pub(super) type Span = RangeInclusive<Timestamp>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The first occurrence that was neither pushed nor skipped, or `None` if there are no more.
    next_due: Option<Timestamp>,
    /// Sorted and disjoint.
    passed: Vec<Span>,
}

impl Progress {
    /// Returns the progress of an entry that is declared at `now`.
    pub(super) fn new(calendar: &Calendar, now: Timestamp) -> Self {
        let span = now.saturating_sub(LEAD_MS)..=now;
        Progress { next_due: calendar.next_after(now, now), passed: vec![span] }
    }

    /// Restores the progress. Release 58814e4d stores no spans.
    pub(super) fn from_stored(next_due: Option<Timestamp>, last_due: Option<Timestamp>, mut passed: Vec<Span>) -> Self {
        if passed.is_empty() {
            passed.extend(last_due.map(|last| last.saturating_sub(DAY_MS)..=last));
        }
        Progress { next_due, passed }
    }

    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.next_due
    }

    /// Returns the latest time before the next occurrence that the entry has passed.
    pub(super) fn last_due(&self) -> Option<Timestamp> {
        self.passed.iter().map(|span| *span.end()).rfind(|end| self.next_due.is_none_or(|next| *end < next))
    }

    pub(super) fn passed(&self) -> &[Span] {
        &self.passed
    }

    /// Returns whether the occurrence `due` is still to be pushed or skipped at `now`.
    ///
    /// It is not if the entry has passed any time from there to `now`: a clock that was behind and is corrected has missed nothing.
    pub(super) fn is_pending(&self, due: Timestamp, now: Timestamp) -> bool {
        let may_be_forgotten = now.saturating_add(DAY_MS) < due;
        self.next_due.is_some_and(|next| next == due || next < due && !may_be_forgotten)
            && !self.passed.iter().any(|span| due <= *span.end() && *span.start() <= now.max(due))
    }

    /// Moves past `time`, and past the occurrences before it.
    pub(super) fn advance_past(&mut self, calendar: &Calendar, time: Timestamp) {
        let follows = |last: &Timestamp| calendar.next_after(*last, time) == Some(time);
        self.add_span(self.last_due().filter(follows).unwrap_or(time)..=time);
        let mut spans = self.passed.iter().skip_while(|span| *span.end() < time);
        if spans.next().is_some_and(|current| DAY_MS <= time.saturating_sub(*current.start())) {
            self.passed.retain(|span| *span.start() <= time.saturating_add(DAY_MS));
        }
        self.skip_to(calendar, time);
    }

    /// Continues after `time` without having lived through it. If the clock is wrong, the skipped occurrences are still to come.
    pub(super) fn skip_to(&mut self, calendar: &Calendar, time: Timestamp) {
        self.next_due = self.first_free_after(calendar, time, self.next_due.unwrap_or(time));
    }

    /// Continues from `now` with other times.
    pub(super) fn change_calendar(&mut self, calendar: &Calendar, now: Timestamp) {
        self.next_due = None;
        self.advance_past(calendar, now);
    }

    /// Moves back if the clock has, and returns whether that has changed the next occurrence.
    pub(super) fn rewind_to(&mut self, calendar: &Calendar, now: Timestamp) -> bool {
        let free = self.first_free_after(calendar, now, self.next_due.unwrap_or(now));
        let earlier = free.filter(|free| self.next_due.is_none_or(|next| *free < next));
        self.next_due = earlier.or(self.next_due);
        earlier.is_some()
    }

    fn first_free_after(&self, calendar: &Calendar, time: Timestamp, anchor: Timestamp) -> Option<Timestamp> {
        self.passed.iter().try_fold(calendar.next_after(time, anchor)?, |due, span| {
            if span.contains(&due) { calendar.next_after(*span.end(), anchor) } else { Some(due) }
        })
    }

    fn add_span(&mut self, span: Span) {
        let current = *span.end();
        self.passed.insert(self.passed.partition_point(|other| other.start() < span.start()), span);
        loop {
            let pairs = self.passed.iter().zip(self.passed.iter().skip(1)).enumerate();
            let gaps =
                pairs.map(|(at, (a, b))| (b.start().saturating_sub(*a.end()), at, *a.start(), *a.end().max(b.end())));
            let closest = gaps
                .filter(|&(gap, _, start, end)| {
                    gap <= 0
                        || SPANS_MAX.get() < self.passed.len()
                            && (gap <= NARROW_GAP_MS || !(start..=end).contains(&current))
                })
                .min();
            let Some((_, at, start, end)) = closest else { return };
            self.passed.splice(at..at + 2, std::iter::once(start..=end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Timestamp = 3_600_000;

    /// Returns the hours for which an hourly job from hour 10,000 is pushed, if the clock shows these hours in turn.
    fn runs(hours: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let calendar = Calendar::Interval(HOUR);
        let mut progress = Progress::new(&calendar, 10_000 * HOUR);
        let is_pushed = |hour: &i64| {
            progress.rewind_to(&calendar, hour * HOUR);
            let is_pending = progress.is_pending(hour * HOUR, hour * HOUR);
            if progress.next_due() <= Some(hour * HOUR) {
                progress.advance_past(&calendar, hour * HOUR);
            }
            assert!(progress.passed().len() <= SPANS_MAX.get());
            is_pending
        };
        hours.into_iter().filter(is_pushed).collect()
    }

    #[test]
    fn corrected_clock_resumes_without_repeating_a_run() {
        assert_eq!(runs([10_003, 10_000, 10_001, 10_002, 10_003, 10_004]), [10_003, 10_001, 10_002, 10_004]);
        assert_eq!(runs([10_001, 0, 1, 2, 10_001, 10_002]), [10_001, 1, 2, 10_002]);
    }

    #[test]
    fn run_of_a_clock_that_was_far_ahead_does_not_replace_the_real_one() {
        assert!(runs([11_000].into_iter().chain(10_000..=11_000)).into_iter().skip(1).eq(10_001..=11_000));
    }

    #[test]
    fn many_downtimes_keep_the_gap_before_a_wrong_time() {
        let hours = (1..20).map(|restart| 10_000 + 10 * restart).chain([10_195, 10_190, 10_191]);
        assert!(runs(hours).ends_with(&[10_190, 10_195, 10_191]));
    }

    #[test]
    fn clock_that_was_behind_has_missed_only_what_follows_the_last_run() {
        let mut progress = Progress::from_stored(Some(101 * HOUR), Some(100 * HOUR), Vec::new());
        assert!(progress.rewind_to(&Calendar::Interval(HOUR), 0));
        assert!((0..200).filter(|hour| progress.is_pending(hour * HOUR, 102 * HOUR)).eq(101..=126));
    }
}

//! When a recurring job is due. This is the only file that uses `croner` and `jiff`.

use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::ZonedDateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::error::{Error, Result};
use crate::share::Priority;
use crate::types::Timestamp;

/// When and how a [recurring job](crate::queue::Queue::recurring) is pushed. Requires the feature `cron`.
///
/// ```
/// use std::time::Duration;
/// use thalweg::queue::{MissedRuns, Recurrence};
///
/// let digest = Recurrence::cron("0 7 * * MON-FRI").time_zone("Europe/Berlin").missed_runs(MissedRuns::Skip);
/// let cleanup = Recurrence::every(Duration::from_secs(90));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recurrence {
    pub(super) times: Times,
    pub(super) time_zone: String,
    pub(super) missed_runs: MissedRuns,
    pub(super) allows_overlap: bool,
    pub(super) priority: Priority,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Times {
    Cron(String),
    EveryMillis(i64),
}

/// What happens to the occurrences of a recurring job that were missed.
///
/// An occurrence is missed if it was due while the broker was closed, if it is more than a minute late, or if the next one is
/// due too. The last two happen when the machine is suspended, when its clock is set forward, and while the disk is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MissedRuns {
    /// One job is pushed for all of them, with the due time of the latest.
    #[default]
    Once,
    /// No job is pushed.
    Skip,
    /// A job is pushed for each of the latest occurrences, up to this number. The range is 1 to 10,000.
    UpTo(u16),
}

const MAX_CATCH_UP_RUNS: u16 = 10_000;
const MAX_CONSECUTIVE_GAPS: usize = 12;
const MAX_EXPRESSION_BYTES: usize = 1024;

/// The shortest interval. Each occurrence takes two syncs on the timer thread.
const MIN_INTERVAL_MS: i64 = 100;

impl Recurrence {
    /// Recurs at the times that a cron expression matches.
    ///
    /// The expression has the five fields minute, hour, day of month, month and day of week, optionally after a field for
    /// seconds. Names such as `MON-FRI` and `@daily`, and the extensions `L`, `W` and `#`, are accepted. Sunday is 0 or 7.
    /// A seventh field is the year. If both kinds of day are given, either may match; write `+MON` to require both. A range
    /// cannot wrap around, and a step needs `*` or a range before it.
    ///
    /// A job at a fixed local time runs once when the clocks change: directly after a gap, or in the first pass of a repeated
    /// hour. An expression with `*` or a step in its time fields follows real time instead.
    pub fn cron(expression: impl Into<String>) -> Self {
        Recurrence::new(Times::Cron(expression.into()))
    }

    /// Recurs at a fixed interval of at least 100 ms, starting one interval after it is first declared.
    pub fn every(interval: Duration) -> Self {
        Recurrence::new(Times::EveryMillis(i64::try_from(interval.as_millis()).unwrap_or(i64::MAX)))
    }

    fn new(times: Times) -> Self {
        let (missed_runs, priority) = Default::default();
        Recurrence { times, time_zone: "UTC".to_owned(), missed_runs, allows_overlap: false, priority }
    }

    /// Sets the IANA time zone of the cron expression, such as `Europe/Berlin`. The default is `UTC`.
    pub fn time_zone(mut self, name: impl Into<String>) -> Self {
        self.time_zone = name.into();
        self
    }

    /// Sets what happens to missed occurrences. The default is [`Once`](MissedRuns::Once).
    pub fn missed_runs(mut self, policy: MissedRuns) -> Self {
        self.missed_runs = policy;
        self
    }

    /// Pushes a job even while the previous one is unfinished. By default, such an occurrence is skipped.
    pub fn allow_overlap(mut self) -> Self {
        self.allows_overlap = true;
        self
    }

    /// Sets the priority of the jobs. The default is [`Normal`](Priority::Normal).
    pub fn priority(mut self, priority: Priority) -> Self {
        self.priority = priority;
        self
    }

    /// Returns the cron expression, or `None` for a fixed interval.
    pub fn get_cron(&self) -> Option<&str> {
        match &self.times {
            Times::Cron(expression) => Some(expression),
            Times::EveryMillis(_) => None,
        }
    }

    /// Returns the fixed interval, or `None` for a cron expression.
    pub fn get_interval(&self) -> Option<Duration> {
        match self.times {
            Times::Cron(_) => None,
            Times::EveryMillis(millis) => Some(Duration::from_millis(millis.unsigned_abs())),
        }
    }

    /// Returns the name of the time zone.
    pub fn get_time_zone(&self) -> &str {
        &self.time_zone
    }

    pub(crate) fn get_missed_runs(&self) -> MissedRuns {
        self.missed_runs
    }

    pub(crate) fn get_priority(&self) -> Priority {
        self.priority
    }

    pub(crate) fn allows_overlap(&self) -> bool {
        self.allows_overlap
    }

    /// Checks all values, and parses the times.
    pub(super) fn calendar(&self) -> Result<Calendar> {
        if let MissedRuns::UpTo(count) = self.missed_runs
            && !(1..=MAX_CATCH_UP_RUNS).contains(&count)
        {
            let reason = format!("cannot catch up on {count} missed runs: the range is 1 to {MAX_CATCH_UP_RUNS}");
            return Err(Error::illegal_argument(reason));
        }
        let name = &self.time_zone;
        let zone = (name.len() <= 100).then(|| TimeZone::get(name).ok()).flatten().filter(|zone| !zone.is_unknown());
        let zone = zone.ok_or_else(|| {
            Error::illegal_argument(format!(
                "unknown time zone {:?}: expected an IANA name such as Europe/Berlin",
                shorten(name)
            ))
        })?;
        match &self.times {
            Times::EveryMillis(millis) if *millis < MIN_INTERVAL_MS => Err(Error::illegal_argument(format!(
                "the interval of a recurring job is {millis} ms, but must be at least {MIN_INTERVAL_MS} ms"
            ))),
            Times::EveryMillis(millis) => Ok(Calendar::Interval(*millis)),
            Times::Cron(expression) => Ok(Calendar::Cron(Box::new(parse_cron(expression)?), zone)),
        }
    }
}

fn parse_cron(expression: &str) -> Result<Cron> {
    let invalid = |reason: &str| {
        let (expression, reason) = (shorten(expression), reason.replace(char::is_control, "?"));
        Error::illegal_argument(format!("invalid cron expression {expression:?}: {reason}"))
    };
    if MAX_EXPRESSION_BYTES < expression.len() {
        return Err(invalid("it is longer than 1024 bytes"));
    }
    // With this rule, `0 1,13 * * *` counts as a job at fixed times, as in Vixie cron.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    parser.parse(expression).map_err(|error| invalid(&error.to_string()))
}

/// Returns the start of a text that is quoted in an error.
fn shorten(text: &str) -> &str {
    text.char_indices().nth(100).and_then(|(end, _)| text.get(..end)).unwrap_or(text)
}

/// The parsed times of a [`Recurrence`].
#[derive(Clone, Debug)]
pub(super) enum Calendar {
    Cron(Box<Cron>, TimeZone),
    Interval(i64),
}

impl Calendar {
    /// Returns whether the next matches of an expression all lie in gaps of daylight saving time. The search for an
    /// occurrence would then visit each of their seconds until the year 5000.
    pub(super) fn matches_only_gaps(&self, now: Timestamp) -> bool {
        let Calendar::Cron(cron, zone) = self else { return false };
        let mut from = whole_second(now, zone).map(|time| time.datetime());
        (0..MAX_CONSECUTIVE_GAPS).all(|_| {
            from = from.and_then(|from| {
                let next = cron.find_next_occurrence(&from, true).ok()?;
                let candidates = zone.to_ambiguous_timestamp(next);
                let AmbiguousOffset::Gap { .. } = candidates.offset() else { return None };
                let gap_end = zone.following(candidates.earlier().ok()?).next()?.timestamp();
                Some(zone.to_datetime(gap_end))
            });
            from.is_some()
        })
    }

    /// Returns the first occurrence after `time`, if there is one. `anchor` is any occurrence of an interval.
    pub(super) fn next_after(&self, time: Timestamp, anchor: Timestamp) -> Option<Timestamp> {
        match self {
            Calendar::Cron(cron, zone) => {
                let next = cron.find_next_occurrence(&whole_second(time, zone)?, false).ok()?;
                Some(next.timestamp().as_millisecond()).filter(|next| time < *next)
            }
            Calendar::Interval(interval) => {
                time.checked_add(interval - time.checked_sub(anchor)?.rem_euclid(*interval))
            }
        }
    }

    /// Returns up to `count` of the latest occurrences from the occurrence `first` to `now`, earliest first. The time
    /// does not depend on how many there are.
    pub(super) fn latest_occurrences(&self, first: Timestamp, now: Timestamp, count: usize) -> Vec<Timestamp> {
        let at_or_before = |time: Timestamp| match self {
            Calendar::Cron(cron, zone) => {
                let previous = cron.find_previous_occurrence(&whole_second(time, zone)?, true).ok()?;
                Some(previous.timestamp().as_millisecond()).filter(|previous| *previous <= time)
            }
            Calendar::Interval(interval) => Some(time - time.checked_sub(first)?.rem_euclid(*interval)),
        };
        let later = std::iter::successors(at_or_before(now), |time| at_or_before(time - 1).filter(|_| first < *time));
        let mut found: Vec<_> = later.take_while(|time| first < *time).chain([first]).take(count).collect();
        found.reverse();
        found
    }
}

fn whole_second(time: Timestamp, zone: &TimeZone) -> Option<ZonedDateTime> {
    Some(jiff::Timestamp::from_second(time.div_euclid(1000)).ok()?.to_zoned_datetime(zone.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(time: &str) -> Timestamp {
        time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
    }

    /// Searching backward must find the same occurrences as stepping forward, also when the clocks change.
    #[test]
    fn latest_occurrences_match_forward_iteration_across_clock_changes() {
        for zone in ["UTC", "Europe/Berlin", "Australia/Lord_Howe"] {
            for expression in ["30 2 * * *", "*/20 * * * *", "15 1,2,3 * * *", "0 2 * * SUN"] {
                let calendar = Recurrence::cron(expression).time_zone(zone).calendar().unwrap();
                for start in
                    ["2024-03-29T00:00:00Z", "2024-04-05T00:00:00Z", "2024-10-04T00:00:00Z", "2024-10-25T00:00:00Z"]
                {
                    let (start, end) = (millis(start), millis(start) + 4 * 86_400_000 + 1);
                    let all =
                        std::iter::successors(calendar.next_after(start, 0), |time| calendar.next_after(*time, 0));
                    let all: Vec<_> = all.take_while(|time| *time <= end).collect();
                    assert_eq!(calendar.latest_occurrences(all[0], end, 10_000), all, "{expression} in {zone}");
                }
            }
        }
    }

    #[test]
    fn interval_keeps_its_phase() {
        let calendar = Recurrence::every(Duration::from_secs(1)).calendar().unwrap();
        assert_eq!([249, 250, 7300].map(|time| calendar.next_after(time, 5250)), [Some(250), Some(1250), Some(8250)]);
        assert_eq!(calendar.latest_occurrences(5250, 9000, 2), [7250, 8250]);
        assert_eq!(calendar.latest_occurrences(5250, 6250, 9), [5250, 6250]);
    }
}

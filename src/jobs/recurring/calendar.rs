//! The search for the occurrences of a recurring job.

use croner::{Cron, JobType};
use jiff::ZonedDateTime;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::types::Timestamp;

const MAX_CONSECUTIVE_GAPS: usize = 12;

/// The parsed times of a [`Recurrence`](super::Recurrence).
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
                let AmbiguousOffset::Gap { .. } = zone.to_ambiguous_timestamp(next).offset() else { return None };
                Some(zone.to_datetime(clock_change_at(next, zone)?))
            });
            from.is_some()
        })
    }

    /// Returns the first occurrence after `time`, if there is one. `anchor` is any occurrence of an interval.
    pub(super) fn next_after(&self, time: Timestamp, anchor: Timestamp) -> Option<Timestamp> {
        match self {
            Calendar::Cron(cron, zone) if cron.determine_job_type() == JobType::FixedTime => {
                let mut matches = cron
                    .iter_after(whole_second(time, zone)?.datetime())
                    .map_while(|local| first_instant_from(local, zone));
                matches.find(|next| time < *next)
            }
            Calendar::Cron(cron, zone) => {
                let next = cron.find_next_occurrence(&whole_second(time, zone)?, false).ok()?;
                Some(next.timestamp().as_millisecond()).filter(|next| time < *next)
            }
            Calendar::Interval(interval) => {
                time.checked_add(interval - time.checked_sub(anchor)?.rem_euclid(*interval))
            }
        }
    }

    /// Returns the next three occurrences of a cron expression, as a person reads them.
    pub(super) fn describe_next_runs(&self, now: Timestamp) -> String {
        let Calendar::Cron(_, zone) = self else { return String::new() };
        let runs = std::iter::successors(self.next_after(now, now), |time| self.next_after(*time, now)).take(3);
        let describe = |time| Some(whole_second(time, zone)?.strftime("%a %F %T %Z").to_string());
        runs.filter_map(describe).collect::<Vec<_>>().join(", ")
    }

    /// Returns up to `count` of the latest occurrences from the occurrence `first` to `now`, earliest first. The time
    /// does not depend on how many there are.
    pub(super) fn latest_occurrences(&self, first: Timestamp, now: Timestamp, count: usize) -> Vec<Timestamp> {
        let at_or_before = |time: Timestamp| match self {
            Calendar::Cron(cron, zone) if cron.determine_job_type() == JobType::FixedTime => {
                first_instant_from(cron.find_previous_occurrence(&latest_local_time(time, zone)?, true).ok()?, zone)
            }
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

/// Returns when the clocks first show `local` or a later time. `croner` skips a time in a gap that ends on the next day.
fn first_instant_from(local: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let candidates = zone.to_ambiguous_timestamp(local);
    let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
    Some(if is_skipped { clock_change_at(local, zone)? } else { candidates.earlier().ok()? }.as_millisecond())
}

/// Returns the latest time that the clocks have shown until `time`. In the second pass of a repeated hour, that is its end.
fn latest_local_time(time: Timestamp, zone: &TimeZone) -> Option<DateTime> {
    let local = whole_second(time, zone)?.datetime();
    if time < first_instant_from(local, zone)? + 1000 {
        return Some(local);
    }
    Some(whole_second(clock_change_at(local, zone)?.as_millisecond() - 1, zone)?.datetime())
}

/// Returns the change of the clocks that skips or repeats `local`.
fn clock_change_at(local: DateTime, zone: &TimeZone) -> Option<jiff::Timestamp> {
    Some(zone.following(zone.to_ambiguous_timestamp(local).earlier().ok()?).next()?.timestamp())
}

fn whole_second(time: Timestamp, zone: &TimeZone) -> Option<ZonedDateTime> {
    Some(jiff::Timestamp::from_second(time.div_euclid(1000)).ok()?.to_zoned_datetime(zone.clone()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::jobs::Recurrence;

    fn millis(time: &str) -> Timestamp {
        time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
    }

    /// Searching backward must find the same occurrences as stepping forward, also when the clocks change.
    #[test]
    fn latest_occurrences_match_forward_iteration_across_clock_changes() {
        for zone in ["UTC", "Europe/Berlin", "Australia/Lord_Howe", "America/Nuuk"] {
            for expression in ["30 2 * * *", "*/20 * * * *", "15 1,2,3 * * *", "0 2 * * SUN", "10,30 23 * * SAT"] {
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
    fn time_in_a_gap_that_ends_at_midnight_is_due_directly_after_it() {
        let calendar = Recurrence::cron("30 23 * * SAT").time_zone("America/Nuuk").calendar().unwrap();
        assert_eq!(calendar.next_after(millis("2024-03-29T00:00:00Z"), 0), Some(millis("2024-03-31T01:00:00Z")));
    }

    #[test]
    fn second_pass_of_a_repeated_hour_comes_after_all_of_the_first() {
        let calendar = Recurrence::cron("30 2 * * *").time_zone("Europe/Berlin").calendar().unwrap();
        let now = millis("2024-10-27T01:10:00Z");
        assert_eq!(calendar.latest_occurrences(0, now, 1), [millis("2024-10-27T00:30:00Z")]);
        assert_eq!(calendar.next_after(now, 0), Some(millis("2024-10-28T01:30:00Z")));
    }

    #[test]
    fn interval_keeps_its_phase() {
        let calendar = Recurrence::every(Duration::from_secs(1)).calendar().unwrap();
        assert_eq!([249, 250, 7300].map(|time| calendar.next_after(time, 5250)), [Some(250), Some(1250), Some(8250)]);
        assert_eq!(calendar.latest_occurrences(5250, 9000, 2), [7250, 8250]);
        assert_eq!(calendar.latest_occurrences(5250, 6250, 9), [5250, 6250]);
    }
}

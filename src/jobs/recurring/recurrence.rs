//! When a recurring job is due.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::calendar::Calendar;
use super::cron::{self, shorten};
use crate::error::{Error, Result};
use crate::share::Priority;
use crate::types::whole_millis;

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
/// An occurrence is missed if it was due while the broker was closed, if it is more than a minute late, or if it is due together
/// with another one. The last two happen when the machine is suspended, when its clock is set forward, and while the disk is full.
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
const DEFAULT_TIME_ZONE: &str = "UTC";

/// The shortest interval. Each occurrence takes two syncs on the timer thread.
const MIN_INTERVAL_MS: i64 = 100;

impl Recurrence {
    /// Recurs at the times that a cron expression matches.
    ///
    /// The expression has the five fields minute, hour, day of month, month and day of week, optionally after a field for
    /// seconds. Names such as `MON-FRI` and `@daily`, and the extensions `L`, `W` and `#`, are accepted. Sunday is 0 or 7.
    /// A seventh field is the year. If both kinds of day are given, either may match; write `+MON` to require both. A range
    /// can wrap around, as in `22-2`, and `5/15` means every 15 from 5 on. The prefix `CRON_TZ=Europe/Berlin` sets the
    /// [time zone](Recurrence::time_zone), and `@every 1h30m` is the same as [`every`](Recurrence::every).
    ///
    /// A declaration logs a warning with the next three runs if its expression probably means something else than intended:
    ///
    /// | expression | runs | write instead |
    /// |---|---|---|
    /// | `0 9 */1 * MON` | daily, whereas crontab requires both days if one starts with `*` | `0 9 */1 * +MON` |
    /// | `*/90 * * * *` | hourly, because a step does not carry over | `@every 90m` |
    /// | `0 0 9 ? * 2-6` | from Tuesday to Saturday, whereas Sunday is 1 in Quartz | `0 0 9 ? * MON-FRI` |
    ///
    /// A job at a fixed local time runs once when the clocks change: directly after a gap, or in the first pass of a repeated
    /// hour. An expression with `*` or a step above 1 in its time fields follows real time instead.
    pub fn cron(expression: impl Into<String>) -> Self {
        Recurrence::new(Times::Cron(expression.into()))
    }

    /// Recurs at a fixed interval of at least 100 ms, starting one interval after it is first declared.
    pub fn every(interval: Duration) -> Self {
        Recurrence::new(Times::EveryMillis(whole_millis(interval)))
    }

    fn new(times: Times) -> Self {
        let (missed_runs, priority) = Default::default();
        Recurrence { times, time_zone: DEFAULT_TIME_ZONE.to_owned(), missed_runs, allows_overlap: false, priority }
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

    /// Pushes a job even while an earlier one is unfinished. By default, such an occurrence is skipped. An entry keeps track of up to
    /// 10,000 unfinished jobs for that, and warns beyond them.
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

    /// Turns the prefix `CRON_TZ=` and the form `@every` into the settings that they stand for.
    pub(super) fn expand_shorthands(mut self) -> Result<Self> {
        let Times::Cron(expression) = self.times.clone() else { return Ok(self) };
        let mut rest = expression.trim();
        if let Some(prefixed) = rest.strip_prefix("CRON_TZ=").or_else(|| rest.strip_prefix("TZ=")) {
            let (zone, fields) = prefixed.split_once(char::is_whitespace).unwrap_or((prefixed, ""));
            if ![DEFAULT_TIME_ZONE, zone].iter().any(|allowed| allowed.eq_ignore_ascii_case(&self.time_zone)) {
                let reason =
                    format!("the time zone is also given as {:?}: remove one of them", shorten(&self.time_zone));
                return Err(cron::invalid(&expression, &reason));
            }
            rest = fields.trim_start();
            (self.time_zone, self.times) = (zone.to_owned(), Times::Cron(rest.to_owned()));
        }
        if let Some((_, interval)) = rest.split_at_checked(6).filter(|(word, _)| word.eq_ignore_ascii_case("@every")) {
            let interval: SignedDuration = interval.trim_start().parse().map_err(|_| {
                cron::invalid(&expression, "write the interval in h, m, s or ms, such as `@every 1h30m`")
            })?;
            self.times = Times::EveryMillis(i64::try_from(interval.as_millis()).unwrap_or(i64::MAX));
        }
        Ok(self)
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
        let zone = find_zone(jiff::tz::db(), name).ok_or_else(|| {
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
            Times::Cron(expression) => Ok(Calendar::Cron(Box::new(cron::parse(expression)?), zone)),
        }
    }
}

/// The system's rules may be newer than the bundled ones, but many systems have only some zones.
fn find_zone(system: &TimeZoneDatabase, name: &str) -> Option<TimeZone> {
    let find = || system.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok();
    (name.len() <= 100).then(find).flatten().filter(|zone| !zone.is_unknown())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_that_the_system_lacks_comes_from_the_bundle() {
        let zone = find_zone(&TimeZoneDatabase::none(), "Asia/Tokyo").unwrap();
        assert_eq!(zone.to_offset(jiff::Timestamp::UNIX_EPOCH).seconds(), 9 * 3600);
    }
}

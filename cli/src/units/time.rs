//! Parsing of times and durations, as people and `date` write them.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, Timestamp, ToSpan, ZonedDateTime};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

const MAX_SECONDS_DIGITS: usize = 10;

/// Parses a time into milliseconds since 1970. The manual's page on the command lists the accepted forms.
pub(crate) fn parse_timestamp(text: &str) -> Result<i64, String> {
    parse_timestamp_relative_to(text, &ZonedDateTime::now())
}

fn parse_timestamp_relative_to(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    let text = text.trim();
    let lowercase = text.to_ascii_lowercase();
    if let Ok(number) = text.parse::<i64>() {
        if (1970..2200).contains(&number) {
            return Err(format!("ambiguous time: {number} looks like a year: write {number}-01-01"));
        }
        return other_reading_of_number(number).map_or(Ok(number), |reading| Err(format!("ambiguous time: {reading}")));
    }
    if let Some(seconds) = text.strip_prefix('@') {
        if MAX_SECONDS_DIGITS < seconds.len() {
            return Err(format!(
                "ambiguous time: {seconds} is too large for seconds since 1970; milliseconds need no @"
            ));
        }
        return seconds.parse::<i64>().ok().and_then(|seconds| seconds.checked_mul(1000)).ok_or_else(invalid_time);
    }
    if lowercase == "now" {
        return Ok(now.timestamp().as_millisecond());
    }
    if let Some(length) = lowercase.strip_suffix("ago").and_then(|length| text.get(..length.len())) {
        if length.contains('-') || lowercase.matches("ago").count() > 1 {
            return Err("ambiguous time: a negative length before `ago` would be in the future".to_owned());
        }
        // A span counts days by the calendar, which matters when the clocks have changed.
        if let Ok(then) = length.trim().parse::<Span>().and_then(|span| now.checked_sub(span)) {
            return Ok(then.timestamp().as_millisecond());
        }
        if length.trim().parse::<i64>().is_ok() {
            return Err(format!("ambiguous time: add a unit, as in \"{}m ago\"", length.trim()));
        }
        return now.timestamp().as_millisecond().checked_sub(parse_duration_millis(length)?).ok_or_else(invalid_time);
    }
    if let Some(time) = text.parse::<Timestamp>().ok().filter(|_| text.ends_with(']')) {
        return Ok(time.as_millisecond());
    }
    let mut fields = Fields::default();
    for word in
        text.split(|character: char| character.is_whitespace() || character == ',').filter(|word| !word.is_empty())
    {
        fields.add(word, now)?;
    }
    fields.resolve(now)
}

fn invalid_time() -> String {
    "invalid time: expected a time such as \"2026-12-21 14:00\", \"yesterday 14:00\" or \"15m ago\"".to_owned()
}

/// Explains what else a number could mean than an offset or milliseconds since 1970, if anything.
pub(crate) fn other_reading_of_number(number: i64) -> Option<String> {
    let digits = number.to_string();
    let date =
        digits.get(..8).and_then(|date| date.parse::<Date>().ok()).filter(|date| (1970..2200).contains(&date.year()));
    match (digits.len(), date) {
        (8, Some(date)) => Some(format!("{number} looks like a date: write {date}")),
        (12 | 14, Some(date)) => {
            Some(format!("{number} looks like a date and a time: write them as in \"{date} 14:00\""))
        }
        (10, _) if 0 < number => Some(format!("{number} looks like seconds since 1970: write @{number}")),
        (15.., _) if 0 < number => {
            Some(format!("{number} looks like micro- or nanoseconds: give milliseconds since 1970"))
        }
        _ => None,
    }
}

/// The parts of a time that were found so far.
#[derive(Default)]
struct Fields {
    date: Option<Date>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// Days since Monday.
    weekday: Option<i8>,
    time: Option<Time>,
    is_pm: Option<bool>,
    zone: Option<TimeZone>,
    /// A name such as `CET`, which is accepted only if the local time zone has it at that time.
    abbreviation: Option<String>,
}

/// Stores a part of a time, which must not be given twice.
fn set<T>(field: &mut Option<T>, value: T) -> Result<(), String> {
    field.replace(value).map_or(Ok(()), |_| Err(invalid_time()))
}

impl Fields {
    fn add(&mut self, word: &str, now: &ZonedDateTime) -> Result<(), String> {
        let lowercase = word.to_ascii_lowercase();
        let is_start_of = |name: &&str| 3 <= lowercase.len() && name.starts_with(&lowercase);
        let from_today = |days: i64| now.date().checked_add(days.days()).map_err(|_| invalid_time());
        let starts_with_digit = word.starts_with(|character: char| character.is_ascii_digit());
        match lowercase.as_str() {
            "today" => set(&mut self.date, from_today(0)?),
            "yesterday" => set(&mut self.date, from_today(-1)?),
            "tomorrow" => set(&mut self.date, from_today(1)?),
            "am" | "pm" => set(&mut self.is_pm, lowercase == "pm"),
            "utc" | "gmt" | "z" => set(&mut self.zone, TimeZone::UTC),
            _ if let Some(index) = WEEKDAYS.iter().position(is_start_of) => set(&mut self.weekday, index as i8),
            _ if let Some(index) = MONTHS.iter().position(is_start_of) => set(&mut self.month, index as i8 + 1),
            _ if word.starts_with(['+', '-']) => set(&mut self.zone, parse_offset(word).ok_or_else(invalid_time)?),
            _ if let Some((date, time)) =
                word.split_once(['T', 't']).filter(|(date, _)| starts_with_digit && !date.contains(':')) =>
            {
                set(&mut self.date, date.parse().map_err(|_| invalid_time())?)?;
                self.add_time(time, now)
            }
            _ if starts_with_digit && word.contains(':') => self.add_time(word, now),
            _ if starts_with_digit && word.contains(['/', '.']) => Err(format!(
                "ambiguous date {word}: the order of day and month differs by country, so write 2026-12-21"
            )),
            _ if let (Ok(year), 4) = (word.parse(), word.len()) => set(&mut self.year, year),
            _ if let (Ok(day), 1..=2) = (word.parse(), word.len()) => set(&mut self.day, day),
            _ if starts_with_digit => set(&mut self.date, word.parse().map_err(|_| invalid_time())?),
            _ if word.contains('/') => {
                set(&mut self.zone, TimeZone::get(word).map_err(|_| format!("unknown time zone {word}"))?)
            }
            _ => set(&mut self.abbreviation, word.to_owned()),
        }
    }

    /// Adds a time of day, which `pm`, `Z` or an offset can follow without a space.
    fn add_time(&mut self, word: &str, now: &ZonedDateTime) -> Result<(), String> {
        let (time, suffix) =
            word.split_at(word.find(|c: char| !c.is_ascii_digit() && !":.".contains(c)).unwrap_or(word.len()));
        let padding = if time.find(':') == Some(1) { "0" } else { "" };
        set(&mut self.time, format!("{padding}{time}").parse().map_err(|_| invalid_time())?)?;
        if suffix.is_empty() { Ok(()) } else { self.add(suffix, now) }
    }

    fn resolve(self, now: &ZonedDateTime) -> Result<i64, String> {
        let date = match (self.date, self.year, self.month, self.day) {
            (Some(date), None, None, None) => date,
            (None, Some(year), Some(month), Some(day)) => Date::new(year, month, day).map_err(|_| invalid_time())?,
            (None, None, None, None) if self.weekday.is_some() => {
                return Err("ambiguous time: a weekday needs its date, or write \"3d ago\"".to_owned());
            }
            (None, None, None, None) if self.time.is_some() => now.date(),
            _ => return Err(invalid_time()),
        };
        if self.weekday.is_some_and(|weekday| weekday != date.weekday().to_monday_zero_offset()) {
            return Err(format!("ambiguous time: {date} is another day of the week"));
        }
        let time = match (self.time, self.is_pm) {
            (time, None) => time.unwrap_or(Time::midnight()),
            (Some(time), Some(is_pm)) if (1..=12).contains(&time.hour()) => {
                time.with().hour(time.hour() % 12 + 12 * i8::from(is_pm)).build().map_err(|_| invalid_time())?
            }
            _ => return Err(invalid_time()),
        };
        let (civil, zone) = (DateTime::from_parts(date, time), self.zone.as_ref().unwrap_or(now.time_zone()));
        if let Some(name) = std::env::var_os("TZ").filter(|name| zone.is_unknown() && !name.is_empty()) {
            return Err(format!("ambiguous time: the variable TZ names the unknown time zone {}", name.display()));
        }
        let candidates = || zone.to_ambiguous_timestamp(civil);
        let instant = match &self.abbreviation {
            Some(name) => {
                let has_name =
                    |instant: &Timestamp| zone.to_offset_info(*instant).abbreviation().eq_ignore_ascii_case(name);
                [candidates().earlier(), candidates().later()].into_iter().flatten().find(has_name).ok_or_else(|| {
                    format!("ambiguous time zone {name}: write UTC, an offset such as +0100, or a name such as Europe/Berlin")
                })?
            }
            None if self.time.is_none() => candidates().compatible().map_err(|_| invalid_time())?,
            None => candidates().unambiguous().map_err(|_| {
                format!("ambiguous time: the clocks skip or repeat {civil}, so add an offset such as +0100")
            })?,
        };
        Ok(instant.as_millisecond())
    }
}

/// Parses `+01`, `+0100` or `+01:00`.
fn parse_offset(word: &str) -> Option<TimeZone> {
    let digits = word.get(1..)?.replacen(':', "", 1);
    let is_valid = matches!(digits.len(), 2 | 4) && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number: i32 = format!("{digits:0<4}").parse().ok().filter(|number| is_valid && number % 100 < 60)?;
    let seconds = number / 100 * 3600 + number % 100 * 60;
    // No zone has a larger offset, so `14:00-15:00` is a range of times.
    let seconds = Some(if word.starts_with('-') { -seconds } else { seconds })
        .filter(|seconds| (-12 * 3600..=14 * 3600).contains(seconds))?;
    Offset::from_seconds(seconds).ok().map(TimeZone::fixed)
}

/// Parses a duration into milliseconds. Accepts `7d`, `1.5d`, `1h 30m`, `PT5M`, or a number of milliseconds.
pub(crate) fn parse_duration_millis(text: &str) -> Result<i64, String> {
    let text = text.trim();
    if let Ok(millis) = text.parse::<i64>() {
        return Ok(millis);
    }
    if text.split(',').skip(1).any(|rest| rest.starts_with(|character: char| character.is_ascii_digit())) {
        return Err("ambiguous duration: write a number without separators, and a fraction with a point".to_owned());
    }
    let as_span = || {
        let span: Span = text.parse().ok()?;
        let time: SignedDuration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
        i64::try_from(time.as_millis()).ok()
    };
    match as_span().map_or_else(|| sum_of_parts(text), Ok)? {
        0 if text.contains(|digit| ('1'..='9').contains(&digit)) => {
            Err("ambiguous duration: it is less than 1 ms".to_owned())
        }
        millis => Ok(millis),
    }
}

/// Adds up parts such as `1.5d` or `7D`, which a [`Span`] does not accept.
fn sum_of_parts(text: &str) -> Result<i64, String> {
    let invalid = || "invalid duration: expected a duration such as 7d, 1.5h or \"1h 30m\"".to_owned();
    let (mut rest, mut sum) = (text, 0.0);
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(invalid)?);
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        let millis_per_unit = match unit.to_ascii_lowercase().as_str() {
            _ if unit == "M" => return Err("ambiguous duration: write m for minutes, or 30d for a month".to_owned()),
            "ms" => 1.0,
            "s" | "sec" | "secs" | "second" | "seconds" => 1e3,
            "m" | "min" | "mins" | "minute" | "minutes" => 6e4,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3.6e6,
            "d" | "day" | "days" => 8.64e7,
            "w" | "week" | "weeks" => 6.048e8,
            "mo" | "month" | "months" | "y" | "year" | "years" => {
                return Err("ambiguous duration: months and years differ in length, so give days".to_owned());
            }
            _ => return Err(invalid()),
        };
        sum += number.parse::<f64>().map_err(|_| invalid())? * millis_per_unit;
        rest = after.trim_start();
        if rest.is_empty() {
            return if sum < i64::MAX as f64 {
                Ok(sum.round() as i64)
            } else {
                Err("the duration is too long".to_owned())
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let now: ZonedDateTime = "2026-12-22T10:30:00+01:00[Europe/Berlin]".parse().unwrap();
        parse_timestamp_relative_to(text, &now).map(|millis| Timestamp::from_millisecond(millis).unwrap().to_string())
    }

    #[test]
    fn usual_spellings_of_a_time_parse() {
        for text in [
            "2026-12-21 14:00",
            "2026-12-21T14:00",
            "2026-12-21 14:00:00.000",
            "2026-12-21T13:00Z",
            "2026-12-21 13:00 UTC",
            "2026-12-21 13:00UTC",
            "2026-12-21T14:00:00+01:00[Europe/Berlin]",
            "20261221T130000Z",
            "2026-12-21 14:00 +0100",
            "2026-12-21 14:00+01:00",
            "2026-12-21 8:00 America/New_York",
            "yesterday 14:00",
            "Yesterday 2:00pm",
            "Mon Dec 21 14:00:00 CET 2026",
            "Mon Dec 21 01:00:00 PM UTC 2026",
            "Mon 21 Dec 2026 10:00:00 -03",
            "Mon, 21 Dec 2026 13:00:00 +0000",
            "20.5h ago",
            "20H 30m AGO",
            "@1797858000",
            "1797858000000",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-12-21T13:00:00Z"), "{text}");
        }
        for (text, expected) in [
            ("2026-12-21", "2026-12-20T23:00:00Z"),
            ("Yesterday", "2026-12-20T23:00:00Z"),
            ("today", "2026-12-21T23:00:00Z"),
            ("9:15", "2026-12-22T08:15:00Z"),
            ("12:05 am", "2026-12-21T23:05:00Z"),
            ("15m ago", "2026-12-22T09:15:00Z"),
            ("1.5d ago", "2026-12-20T21:30:00Z"),
            ("2026-10-25 02:30 CET", "2026-10-25T01:30:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_invalid_times_are_refused_with_the_reason() {
        for (text, reason) in [
            ("1797858000", "@1797858000"),
            ("20261221", "2026-12-21"),
            ("20261221140000", "a date and a time"),
            ("1797858000000000", "micro"),
            ("11/12/2026", "order of day and month"),
            ("2026-12-21 14:00 IST", "ambiguous time zone"),
            ("2026-10-25 02:30", "repeat"),
            ("5 ago", "unit"),
            ("-30d ago", "future"),
            ("1h ago ago", "future"),
            ("2026", "a year"),
            ("2026-12-21 14:00-15:00", "invalid"),
            ("monday 14:00", "needs its date"),
            ("Tue Dec 21 14:00:00 CET 2026", "another day"),
            ("@1797858000000", "too large"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(reason)), "{text}: {:?}", parse(text));
        }
        for text in [
            "",
            "soon",
            "2026-13-01",
            "ago",
            "25:00",
            "13:00 pm",
            "Dec 21",
            "today today",
            "14:00 +1",
            "ü ago",
            "monday",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_parse_in_any_case_and_with_fractions() {
        let day = 86_400_000;
        for (text, expected) in [
            ("7d", 7 * day),
            ("7D", 7 * day),
            ("1.5d", day + day / 2),
            ("1h 30m", 5_400_000),
            ("PT5M", 300_000),
            ("250", 250),
            ("-1", -1),
        ] {
            assert_eq!(parse_duration_millis(text), Ok(expected), "{text}");
        }
        for text in ["", "soon", "1M", "1,000s", "0.5ms", "1 month", "1.5", "d", "1e30d", "99999999999999999999d"] {
            assert!(parse_duration_millis(text).is_err(), "{text}");
        }
        assert_eq!(parse_duration_millis("199999999999d").unwrap_err(), "the duration is too long");
    }
}

//! Parsing and formatting of human-readable sizes, durations and timestamps.

use jiff::civil::{Date, DateTime};
use jiff::{SignedDuration, Span, Timestamp, ToSpan, ZonedDateTime};

/// Parses a size in bytes, such as `64MiB`, `10 kB`, `1g` or `4096`. A single-letter unit is a power of 1024.
pub(crate) fn parse_byte_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(format!("unknown size unit {unit}: expected a size such as 64MiB")),
    };
    let whole = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
    let part = || number.parse::<f64>().ok().map(|number| number * factor as f64);
    match whole
        .or_else(|| part().filter(|bytes| *bytes < u64::MAX as f64 && number.contains('.')).map(|bytes| bytes as u64))
    {
        Some(bytes) => Ok(bytes),
        None => Err("invalid size: expected a size such as 64MiB".to_owned()),
    }
}

/// Parses a timestamp into milliseconds since 1970. Accepts local times such as `2026-12-21 14:00`, times with a zone
/// such as `2026-12-21T14:00Z`, `yesterday`, `today`, `now`, `15m ago`, or a number of milliseconds.
pub(crate) fn parse_timestamp(text: &str) -> Result<i64, String> {
    parse_timestamp_relative_to(text, &ZonedDateTime::now())
}

fn parse_timestamp_relative_to(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    let text = text.trim();
    let millis = |zoned: ZonedDateTime| zoned.timestamp().as_millisecond();
    let day = |days: i64| now.checked_sub(days.days()).and_then(|then| then.start_of_day()).map(millis);
    let local = |time: DateTime| time.to_zoned_datetime(now.time_zone().clone()).map(millis);
    let found = match text.to_ascii_lowercase().as_str() {
        "now" => Ok(millis(now.clone())),
        "today" => day(0),
        "yesterday" => day(1),
        _ if let Ok(millis) = text.parse::<i64>() => Ok(millis),
        _ if let Some(span) = text.strip_suffix("ago") => {
            span.trim().parse::<Span>().and_then(|span| now.checked_sub(span)).map(millis)
        }
        _ if let Ok(time) = text.parse::<Timestamp>() => Ok(time.as_millisecond()),
        _ if text.contains([':', 'T', 't']) => text.parse::<DateTime>().and_then(local),
        _ => text.parse::<Date>().and_then(|date| local(date.at(0, 0, 0, 0))),
    };
    found.map_err(|_| "invalid time: expected a time such as \"2026-12-21 14:00\", yesterday or \"15m ago\"".to_owned())
}

/// Formats a timestamp in the local time zone.
pub(crate) fn time_text(millis: i64) -> String {
    match Timestamp::from_millisecond(millis) {
        Ok(time) if 0 <= millis => {
            time.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S%.3f").to_string()
        }
        _ => "no time".to_owned(),
    }
}

/// Formats a size, such as `1.5 GiB`.
pub(crate) fn bytes_text(bytes: u64) -> String {
    let (mut rest, mut unit) = (bytes as f64, "bytes");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if rest < 1024.0 {
            break;
        }
        (rest, unit) = (rest / 1024.0, larger);
    }
    if unit == "bytes" { format!("{bytes} bytes") } else { format!("{rest:.1} {unit}") }
}

/// Formats a count with a singular or plural noun, such as `1 job` or `2 jobs`.
pub(crate) fn pluralize(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a count compactly, such as `950`, `12.3k` or `4.5M`.
pub(crate) fn count_text(count: f64) -> String {
    match count + 0.0 {
        // The `+ 0.0` above turns -0.0 into 0.0, so that "-0" is never printed. Summing no floats yields -0.0.
        _ if count < 10_000.0 => format!("{count:.0}"),
        _ if count < 1e6 => format!("{:.1}k", count / 1e3),
        _ if count < 1e9 => format!("{:.1}M", count / 1e6),
        _ => format!("{:.1}G", count / 1e9),
    }
}

/// Formats an age, such as `12 s`, `5 min`, `3 h` or `2 days`.
pub(crate) fn age_text(seconds: f64) -> String {
    match seconds {
        _ if seconds < 120.0 => format!("{seconds:.0} s"),
        _ if seconds < 7200.0 => format!("{:.0} min", seconds / 60.0),
        _ if seconds < 172_800.0 => format!("{:.0} h", seconds / 3600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

/// Parses a duration into milliseconds. Accepts `7d`, `1h 30m`, or a number of milliseconds.
pub(crate) fn parse_duration_millis(text: &str) -> Result<i64, String> {
    let invalid = || "invalid duration: expected a duration such as 7d or \"1h 30m\"".to_owned();
    if let Ok(millis) = text.trim().parse::<i64>() {
        return Ok(millis);
    }
    let span: Span = text.trim().parse().map_err(|_| invalid())?;
    let time: SignedDuration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).map_err(|_| invalid())?;
    i64::try_from(time.as_millis()).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        let cases =
            [("64MiB", 64 << 20), ("10 kB", 10_000), ("1g", 1 << 30), ("4096", 4096), (" 1.5k ", 1536), ("0", 0)];
        cases.iter().for_each(|(text, expected)| assert_eq!(parse_byte_size(text), Ok(*expected), "{text}"));
        for text in ["", "MiB", "-1", "1 parsec", "99999999999999999999", "1e3", "1.2.3"] {
            assert!(parse_byte_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn absolute_and_relative_timestamps_parse() {
        let now: ZonedDateTime = "2026-12-22T10:30:00+01:00[Europe/Berlin]".parse().unwrap();
        let at = |text: &str| {
            parse_timestamp_relative_to(text, &now)
                .map(|millis| Timestamp::from_millisecond(millis).unwrap().to_string())
        };
        for (text, expected) in [
            ("2026-12-21 14:00", "2026-12-21T13:00:00Z"),
            ("2026-12-21", "2026-12-20T23:00:00Z"),
            ("2026-12-21T14:00Z", "2026-12-21T14:00:00Z"),
            ("Yesterday", "2026-12-20T23:00:00Z"),
            ("today", "2026-12-21T23:00:00Z"),
            ("15m ago", "2026-12-22T09:15:00Z"),
            ("1766325600000", "2025-12-21T14:00:00Z"),
        ] {
            assert_eq!(at(text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["", "soon", "2026-13-01", "ago", "25:00"] {
            assert!(at(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_parsed_and_byte_sizes_are_formatted() {
        let cases = [("7d", 604_800_000), ("1h 30m", 5_400_000), ("250", 250), ("-1", -1)];
        cases.iter().for_each(|(text, expected)| assert_eq!(parse_duration_millis(text), Ok(*expected), "{text}"));
        assert!(parse_duration_millis("soon").is_err());
        assert_eq!([bytes_text(1023), bytes_text(1536 << 20)], ["1023 bytes", "1.5 GiB"]);
    }
}

//! Parsing and formatting of human-readable sizes, durations and timestamps.

mod time;

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub(crate) use self::time::{other_reading_of_number, parse_duration_millis, parse_timestamp};

/// Converts the value of a setting, such as `7d` or `64MiB`, to the unit of its key. Any other value is left for the library to
/// accept or reject.
pub(crate) fn value_in_base_unit(key: &str, value: &str) -> Result<String, String> {
    let key = key.trim();
    let converted = if key.ends_with(".ms") {
        parse_duration_millis(value).map(|millis| millis.to_string())
    } else if key.split('.').any(|word| word == "bytes") || key.ends_with(".size") || key.ends_with(".memory") {
        parse_byte_size(value).map(|bytes| bytes.to_string())
    } else {
        return Ok(value.to_owned());
    };
    match converted {
        Err(reason) if reason.starts_with("ambiguous") => Err(format!("{key}: {reason}")),
        converted => Ok(converted.unwrap_or_else(|_| value.to_owned())),
    }
}

/// Parses a duration that is not negative.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let millis = u64::try_from(parse_duration_millis(text)?).map_err(|_| "the duration must not be negative")?;
    Ok(Duration::from_millis(millis))
}

/// Parses a size in bytes, such as `64MiB`, `10 kB`, `1g` or `4096`. A single-letter unit is a power of 1024.
pub(crate) fn parse_byte_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" if number.contains('.') => return Err("ambiguous size: write bytes without separators".to_owned()),
        "" | "b" => 1,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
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

/// Formats a timestamp in the local time zone, such as `2026-12-21 14:00:00.000+01:00`. Every option for a time accepts that.
pub(crate) fn time_text(millis: i64) -> String {
    time_text_in(millis, TimeZone::system())
}

/// Formats a timestamp like [`time_text`], in another time zone.
pub(crate) fn time_text_in(millis: i64, zone: TimeZone) -> String {
    match Timestamp::from_millisecond(millis) {
        Ok(time) if 0 <= millis => time.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string(),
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
    let count = count + 0.0; // The sum of no floats is -0.0, which would be printed with its sign.
    match count {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        let cases = [
            ("64MiB", 64 << 20),
            ("10 kB", 10_000),
            ("1g", 1 << 30),
            ("1Gi", 1 << 30),
            ("4096", 4096),
            (" 1.5k ", 1536),
            ("0", 0),
        ];
        cases.iter().for_each(|(text, expected)| assert_eq!(parse_byte_size(text), Ok(*expected), "{text}"));
        for text in ["", "MiB", "-1", "1 parsec", "99999999999999999999", "1e3", "1.2.3", "1.000"] {
            assert!(parse_byte_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn byte_sizes_are_formatted() {
        assert_eq!([bytes_text(1023), bytes_text(1536 << 20)], ["1023 bytes", "1.5 GiB"]);
    }
}

//! The values of `auto.offset.reset`, and Java's text format for durations.

use std::fmt;
use std::time::Duration;

use crate::config::keys::SettingValue;

/// Where a consumer starts reading a partition if its group has no committed offset, or if the records at its position
/// have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AutoOffsetReset {
    /// `earliest`: at the log start offset.
    Earliest,
    /// `latest`: at the end of the log, so the consumer gets only records that are sent later. A partition that was
    /// created after the group subscribed is read from its start.
    #[default]
    Latest,
    /// `none`: the position is not reset. `poll` returns
    /// [`NoOffsetForPartition`](crate::ErrorKind::NoOffsetForPartition) or
    /// [`OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange), and the application must seek.
    None,
    /// `by_duration:<duration>`: at the first record whose timestamp is at most this old at the time of the reset, or
    /// at the end of the log if no record is that recent.
    ByDuration(Duration),
}

impl AutoOffsetReset {
    /// Parses the value of the property: `earliest`, `latest`, `none`, or `by_duration:` followed by an ISO 8601
    /// duration as Java accepts it, such as `P2D`, `PT1H30M` or `PT0.5S`. Returns `None` for any other text and for a
    /// negative duration. The inverse is [`Display`](fmt::Display).
    ///
    /// ```
    /// use std::time::Duration;
    /// use thalweg::AutoOffsetReset;
    ///
    /// let yesterday = AutoOffsetReset::ByDuration(Duration::from_secs(24 * 3600));
    /// assert_eq!(AutoOffsetReset::from_name("by_duration:P1D"), Some(yesterday));
    /// assert_eq!(yesterday.to_string(), "by_duration:PT24H");
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "earliest" => Some(AutoOffsetReset::Earliest),
            "latest" => Some(AutoOffsetReset::Latest),
            "none" => Some(AutoOffsetReset::None),
            _ => name.strip_prefix("by_duration:").and_then(parse_iso8601_duration).map(AutoOffsetReset::ByDuration),
        }
    }
}

impl fmt::Display for AutoOffsetReset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AutoOffsetReset::Earliest => f.write_str("earliest"),
            AutoOffsetReset::Latest => f.write_str("latest"),
            AutoOffsetReset::None => f.write_str("none"),
            AutoOffsetReset::ByDuration(age) => write!(f, "by_duration:{}", format_iso8601_duration(*age)),
        }
    }
}

impl SettingValue for AutoOffsetReset {
    fn to_text(&self) -> Option<String> {
        Some(self.to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        AutoOffsetReset::from_name(text)
    }
}

/// Formats a duration like `java.time.Duration.toString`: hours, minutes and seconds, omitting parts that are zero.
fn format_iso8601_duration(time: Duration) -> String {
    let mut text = "PT".to_owned();
    for (count, unit) in [(time.as_secs() / 3600, 'H'), (time.as_secs() / 60 % 60, 'M')] {
        if count > 0 {
            text += &format!("{count}{unit}");
        }
    }
    let seconds = format!("{}.{:09}", time.as_secs() % 60, time.subsec_nanos());
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    if seconds != "0" || text == "PT" {
        text += &format!("{seconds}S");
    }
    text
}

/// Parses a duration like `java.time.Duration.parse`, but rejects negative results. The format is `PnDTnHnMn.nS`. Parts
/// can be omitted, and both the whole duration and each number can have a sign.
fn parse_iso8601_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(&text)),
    };
    let text = text.strip_prefix('P').filter(|text| !text.is_empty() && !text.ends_with('T'))?;
    let (mut date, mut time) = text.split_once('T').unwrap_or((text, ""));
    let days = take_number_before_unit(&mut date, 'D').parse::<i64>().ok()?;
    let hours = take_number_before_unit(&mut time, 'H').parse::<i64>().ok()?;
    let minutes = take_number_before_unit(&mut time, 'M').parse::<i64>().ok()?;
    let nanos = parse_seconds_as_nanos(take_number_before_unit(&mut time, 'S'))?;
    if !date.is_empty() || !time.is_empty() {
        return None;
    }
    let minutes = (i128::from(days) * 24 + i128::from(hours)) * 60 + i128::from(minutes);
    let nanos = u128::try_from(sign * (minutes * 60 * NANOS_PER_SECOND + nanos)).ok()?;
    let seconds = i64::try_from(nanos / NANOS_PER_SECOND.unsigned_abs()).ok()?; // the range of Java's `Duration`
    Some(Duration::new(seconds.unsigned_abs(), (nanos % NANOS_PER_SECOND.unsigned_abs()) as u32))
}

/// Removes a number and the `unit` after it from the front of `text`, and returns the number. Returns "0" if the unit
/// is absent.
fn take_number_before_unit<'a>(text: &mut &'a str, unit: char) -> &'a str {
    let Some((number, rest)) = text.split_once(unit) else { return "0" };
    *text = rest;
    number
}

/// Parses seconds with up to nine decimal places, and returns nanoseconds.
fn parse_seconds_as_nanos(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let sign = if whole.starts_with('-') { -1 } else { 1 };
    let fraction: i128 = format!("{fraction:0<9}").parse().ok()?;
    Some(i128::from(whole.parse::<i64>().ok()?) * NANOS_PER_SECOND + sign * fraction)
}

/// Nanoseconds per second.
const NANOS_PER_SECOND: i128 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_offset_reset_names_match_kafka() {
        let policies = [AutoOffsetReset::Earliest, AutoOffsetReset::Latest, AutoOffsetReset::None];
        for (name, policy) in ["earliest", "latest", "none"].into_iter().zip(policies) {
            assert_eq!(AutoOffsetReset::from_name(name), Some(policy));
            assert_eq!(policy.to_string(), name);
            assert_eq!(AutoOffsetReset::from_name(&name.to_ascii_uppercase()), None);
        }
        for wrong in ["", "newest", "by_duration", "by_duration:", "By_duration:PT1H", "by_duration: PT1H", "PT1H"] {
            assert_eq!(AutoOffsetReset::from_name(wrong), None, "{wrong}");
        }
    }

    /// The expected values are the results of `Duration.parse` and `Duration.toString` in Java 17.
    #[test]
    fn durations_are_read_and_written_as_in_java() {
        for (text, written, millis) in [
            ("PT1H", "PT1H", 3_600_000),
            ("P2D", "PT48H", 172_800_000),
            ("pt1h", "PT1H", 3_600_000),
            ("P1dT2h", "PT26H", 93_600_000),
            ("P1DT2H3M4.5S", "PT26H3M4.5S", 93_784_500),
            ("PT0.123456789S", "PT0.123456789S", 123),
            ("PT1M0.0005S", "PT1M0.0005S", 60_000),
            ("PT5.S", "PT5S", 5000),
            ("PT1,5S", "PT1.5S", 1500),
            ("PT+5S", "PT5S", 5000),
            ("+PT5S", "PT5S", 5000),
            ("-PT-5S", "PT5S", 5000),
            ("PT5M-10S", "PT4M50S", 290_000),
            ("PT1H-0.5S", "PT59M59.5S", 3_599_500),
            ("P-1DT25H", "PT1H", 3_600_000),
            ("PT0S", "PT0S", 0),
            ("-PT0S", "PT0S", 0),
            ("P0DT0H0M0S", "PT0S", 0),
            ("PT000000000000000000000001S", "PT1S", 1000),
            ("PT10M", "PT10M", 600_000),
            ("PT9223372036854775807S", "PT2562047788015215H30M7S", 9_223_372_036_854_775_807_000),
        ] {
            let time = parse_iso8601_duration(text).unwrap();
            assert_eq!((format_iso8601_duration(time).as_str(), time.as_millis()), (written, millis), "{text}");
            assert_eq!(parse_iso8601_duration(written), Some(time));
        }
    }

    #[test]
    fn malformed_and_negative_durations_are_rejected() {
        for text in [
            "PT0.1234567891S",
            "PT.5S",
            "P",
            "PT",
            "P1DT",
            "P1",
            "P1W",
            "P1Y",
            "P1M",
            "PT1D",
            "PT1.5H",
            "PT1S1M",
            "PT1H1H",
            "PTS",
            " PT1S",
            "PT1S ",
            "P 1D",
            "--PT1S",
            "PT\u{663}S",
            "PT1e3S",
            "PT9223372036854775808S",
            "P106751991167301D",
            "PT99999999999999999999H",
            "PT-5S",
            "-PT5S",
            "PT-0.5S",
            "PT1M-61S",
        ] {
            assert_eq!(parse_iso8601_duration(text), None, "{text}");
        }
    }
}

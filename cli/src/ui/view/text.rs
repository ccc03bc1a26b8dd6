//! Names, numbers and times as text. The templates escape the results.

use std::fmt::Display;
use std::time::SystemTime;

use maud::{Html, html};
use thalweg::Timestamp;

use crate::hint::command_line;
use crate::text::escape_for_terminal;
use crate::units::{age_text, time_text};

/// Returns `text` with visible escapes for control characters and bidirectional overrides. CRLF is a line break.
pub(in crate::ui) fn visible(text: &str) -> String {
    escape_for_terminal(&text.replace("\r\n", "\n"))
}

/// Returns the first `max` characters of `text`, made [`visible`].
pub(in crate::ui) fn shortened(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        Some((end, _)) => visible(&text[..end]) + "…",
        None => visible(text),
    }
}

pub(in crate::ui) fn name(text: &str) -> String {
    shortened(text, 250)
}

/// Prepares a failure reason or an error message.
pub(in crate::ui) fn prose(text: &str) -> String {
    shortened(text, 8192)
}

/// Returns a command line for this directory, with these arguments.
pub(in crate::ui) fn command(arguments: impl Display) -> String {
    visible(&command_line(arguments))
}

/// Formats a count with separators, such as `1,204`.
pub(in crate::ui) fn number(count: impl Into<i128>) -> String {
    let mut text = count.into().to_string();
    let first_digit = usize::from(text.starts_with('-'));
    for at in (first_digit + 1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats a count with a noun, such as `1 job` or `1,204 jobs`.
pub(in crate::ui) fn count_of(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

pub(in crate::ui) fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "–".to_owned(),
        Some(rate) if 0.0 < rate && rate < 10.0 => format!("{rate:.1}/s"),
        Some(rate) => format!("{}/s", number(rate.round() as u64)),
    }
}

fn seconds_since(time: Timestamp) -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() - time as f64 / 1000.0
}

pub(in crate::ui) fn age(time: Option<Timestamp>) -> String {
    time.filter(|time| 0 <= *time).map_or("–".to_owned(), |time| age_text(seconds_since(time).max(0.0)))
}

/// Shows a time as `3 min ago` or `in 2 h`, with the date as a tooltip.
pub(in crate::ui) fn relative_time(time: Timestamp) -> Html {
    let text = match seconds_since(time) {
        _ if time < 0 => "no time".to_owned(),
        seconds if seconds.abs() < 1.0 => "now".to_owned(),
        seconds if seconds < 0.0 => format!("in {}", age_text(-seconds)),
        seconds => format!("{} ago", age_text(seconds)),
    };
    html! { span.nowrap title=(time_text(time)) { (text) } }
}

/// Shows a date in the time zone of this machine, followed by its distance from now.
pub(in crate::ui) fn full_time(time: Timestamp) -> Html {
    html! { span.nowrap { (time_text(time)) } @if 0 <= time { " " span.muted { "(" (relative_time(time)) ")" } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_a_separator_every_three_digits() {
        assert_eq!(
            [0, 999, 1000, -999, -123_456, 1_234_567].map(number),
            ["0", "999", "1,000", "-999", "-123,456", "1,234,567"]
        );
    }
}

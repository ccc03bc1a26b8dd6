//! The library's log on standard error.

use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use crossterm::cursor::MoveToColumn;
use crossterm::terminal::{Clear, ClearType};
use indicatif::{ProgressBar, WeakProgressBar};
use parking_lot::Mutex;
use tracing_subscriber::filter::LevelFilter;

use crate::output::notice;
use crate::text::escape_for_terminal;

/// The time for which a warning is not printed again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// The most warnings that are remembered to detect repetitions, or that wait for the end of a full-screen view.
const WARNINGS_MAX: usize = 1000;

/// The beginnings of the library's warnings that the commands print in their own words.
const REPORTED_BY_COMMANDS: [&str; 5] = [
    "not migrated: ",
    "cannot list what is not migrated: ",
    "a possible loss is on record in ",
    "the mirror failed and will retry: ",
    "the mirror is retrying a blocked partition: ",
];

static WARNINGS: Mutex<Option<Warnings>> = Mutex::new(None);

/// Prints the library's warnings and errors like the command's own warnings.
pub(crate) fn print_warnings() {
    let log = tracing_subscriber::fmt().with_writer(|| EventWriter(print_warning)).without_time().with_level(false);
    log.with_target(false).with_ansi(false).log_internal_errors(false).with_max_level(LevelFilter::WARN).init();
}

/// Prints every event up to `level` with its time and level, as the log of a server.
pub(crate) fn print_log(level: LevelFilter) {
    let log = tracing_subscriber::fmt().with_writer(|| EventWriter(|line| notice(line)));
    log.with_target(false).with_ansi(false).log_internal_errors(false).with_max_level(level).init();
}

/// Makes warnings replace the line of `bar`, which draws itself again below them. Returns the bar.
pub(crate) fn print_warnings_above(bar: ProgressBar) -> ProgressBar {
    WARNINGS.lock().get_or_insert_default().progress_bar = Some(bar.downgrade());
    bar
}

/// Runs `work`, which draws on the whole terminal, and prints the warnings of that time afterwards.
pub(crate) fn defer_warnings<T>(work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() {
        return work();
    }
    WARNINGS.lock().get_or_insert_default().deferred = Some(Deferred::default());
    let result = work();
    let deferred = WARNINGS.lock().get_or_insert_default().deferred.take().unwrap_or_default();
    for line in deferred.lines {
        notice(format_args!("warning: {line}"));
    }
    if 0 < deferred.omitted {
        notice(format_args!("warning: {} further warnings are not shown", deferred.omitted));
    }
    result
}

#[derive(Default)]
struct Warnings {
    printed_at: HashMap<String, Instant>,
    /// The warnings that wait while a full-screen view is shown.
    deferred: Option<Deferred>,
    progress_bar: Option<WeakProgressBar>,
}

#[derive(Default)]
struct Deferred {
    lines: Vec<String>,
    omitted: u64,
}

impl Warnings {
    /// Records a warning, and returns whether to print it now.
    fn admit(&mut self, line: &str, now: Instant) -> bool {
        if REPORTED_BY_COMMANDS.iter().any(|start| line.starts_with(start))
            || self.printed_at.get(line).is_some_and(|then| now < *then + REPEAT_INTERVAL)
        {
            return false;
        }
        if WARNINGS_MAX <= self.printed_at.len() {
            self.printed_at.clear();
        }
        self.printed_at.insert(line.to_owned(), now);
        match &mut self.deferred {
            None => return true,
            Some(deferred) if deferred.lines.len() < WARNINGS_MAX => deferred.lines.push(line.to_owned()),
            Some(deferred) => deferred.omitted += 1,
        }
        false
    }
}

fn print_warning(line: &str) {
    let line = line.trim_start();
    let mut guard = WARNINGS.lock();
    let warnings = guard.get_or_insert_default();
    if !warnings.admit(line, Instant::now()) {
        return;
    }
    let has_bar = warnings.progress_bar.as_ref().is_some_and(|bar| bar.upgrade().is_some());
    drop(guard);

    // `ProgressBar::suspend` could deadlock here, because the bar's owner calls the library while it holds the bar's lock.
    let mut stderr = io::stderr().lock();
    if has_bar && stderr.is_terminal() {
        let _ = crossterm::queue!(stderr, MoveToColumn(0), Clear(ClearType::CurrentLine));
    }
    notice(format_args!("warning: {line}"));
}

/// Passes each event to a function as one line. The subscriber writes an event with one call.
struct EventWriter(fn(&str));

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        (self.0)(&to_line(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes an event, which can contain the text of users, so that it can neither control a terminal nor forge a second line.
fn to_line(event: &[u8]) -> String {
    let event = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
    escape_for_terminal(&event).replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_becomes_one_line_without_control_characters() {
        assert_eq!(to_line("a\nwarning: b\r\u{1b}[2J\u{202e}\n".as_bytes()), "a\\nwarning: b\\u000d\\u001b[2J\\u202e");
    }

    #[test]
    fn warning_is_repeated_only_after_the_interval() {
        let mut warnings = Warnings::default();
        let start = Instant::now();
        assert!(warnings.admit("a", start));
        assert!(warnings.admit("b", start));
        assert!(!warnings.admit("a", start + REPEAT_INTERVAL / 2));
        assert!(warnings.admit("a", start + REPEAT_INTERVAL));
    }

    #[test]
    fn deferred_warnings_are_kept_up_to_a_limit() {
        let mut warnings = Warnings { deferred: Some(Deferred::default()), ..Warnings::default() };
        for number in 0..WARNINGS_MAX + 2 {
            assert!(!warnings.admit(&number.to_string(), Instant::now()));
        }
        let deferred = warnings.deferred.unwrap();
        assert_eq!((deferred.lines.len(), deferred.omitted), (WARNINGS_MAX, 2));
    }
}

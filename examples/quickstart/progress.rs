//! A one-line progress indicator for the terminal.

use std::io::{self, IsTerminal, Write};

/// A progress counter, shown only if stderr is a terminal. Dropping it clears its line.
pub struct Progress {
    label: &'static str,
    done: u64,
    total: u64,
    is_shown: bool,
}

impl Progress {
    pub fn new(label: &'static str, total: u64) -> Self {
        Progress { label, done: 0, total, is_shown: io::stderr().is_terminal() }
    }

    /// Counts one more item, and redraws the line after each percent.
    pub fn step(&mut self) {
        self.done += 1;
        let part = (self.total / 100).max(1);
        if self.is_shown && self.done.is_multiple_of(part) {
            self.show(format_args!("{} {} of {}", self.label, self.done, self.total));
        }
    }

    fn show(&self, line: std::fmt::Arguments<'_>) {
        let _ = write!(io::stderr(), "\r\x1b[K{line}"); // progress output is optional
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            self.show(format_args!(""));
        }
    }
}

//! A one-line progress indicator for the terminal.

use std::io::{self, IsTerminal, Write};

/// A progress counter, shown only if stderr is a terminal. Dropping it clears its line.
pub struct Progress {
    what: &'static str,
    done: u64,
    of: u64,
    is_shown: bool,
}

impl Progress {
    pub fn new(what: &'static str, of: u64) -> Self {
        Progress { what, done: 0, of, is_shown: io::stderr().is_terminal() }
    }

    /// Counts one more item, and redraws the line after each percent.
    pub fn step(&mut self) {
        self.done += 1;
        let part = (self.of / 100).max(1);
        if self.is_shown && self.done.is_multiple_of(part) {
            self.show(format_args!("{} {} of {}", self.what, self.done, self.of));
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

//! Standard output and standard error, which never pass a control character to a terminal.

use std::fmt::Display;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use serde_json::Value;

use crate::table::Table;
use crate::text::escape_for_terminal;

/// The standard output of a command, as text or as one JSON object per line.
pub(crate) struct Output {
    stdout: BufWriter<StdoutLock<'static>>,
    is_json: bool,
    is_terminal: bool,
}

impl Output {
    pub(crate) fn new(is_json: bool) -> Self {
        Output { stdout: BufWriter::new(io::stdout().lock()), is_json, is_terminal: io::stdout().is_terminal() }
    }

    /// Prints `object` if the output is JSON, and `text` otherwise.
    pub(crate) fn report(&mut self, object: &Value, text: impl Display) -> io::Result<()> {
        self.json(object).and_then(|()| self.text(text))
    }

    /// Prints `object` if the output is JSON.
    pub(crate) fn json(&mut self, object: &Value) -> io::Result<()> {
        if self.is_json { self.line(&object.to_string()) } else { Ok(()) }
    }

    /// Prints `text` unless the output is JSON.
    pub(crate) fn text(&mut self, text: impl Display) -> io::Result<()> {
        if self.is_json { Ok(()) } else { self.line(&text.to_string()) }
    }

    /// Prints `table` unless the output is JSON.
    pub(crate) fn table(&mut self, table: &Table) -> io::Result<()> {
        if self.is_json { Ok(()) } else { table.print(&mut self.stdout) }
    }

    /// Says that a command without `--execute` was only a preview.
    pub(crate) fn preview_note(&mut self) -> io::Result<()> {
        self.text("nothing was changed: --execute does it")
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.stdout.flush()
    }

    /// Returns the stream itself, for bytes that the caller has escaped if it is a terminal.
    pub(crate) fn raw(&mut self) -> &mut dyn Write {
        &mut self.stdout
    }

    /// Prints a line, whether the output is JSON or not.
    pub(crate) fn line(&mut self, line: &str) -> io::Result<()> {
        let escaped = self.is_terminal.then(|| escape_for_terminal(line));
        writeln!(self.stdout, "{}", escaped.as_deref().unwrap_or(line))
    }
}

/// Prints a message on standard error. A failure to print is ignored, because it cannot be reported.
pub(crate) fn notice(text: impl Display) {
    let (mut stderr, text) = (io::stderr().lock(), text.to_string());
    let text = if stderr.is_terminal() { escape_for_terminal(&text) } else { text };
    let _ = writeln!(stderr, "{text}");
}

/// Says what a risky change will do. On a terminal, it then asks `question` unless `is_confirmed`, and returns whether to continue.
pub(crate) fn confirm(
    consequence: Option<&str>,
    question: impl FnOnce() -> String,
    is_confirmed: bool,
) -> io::Result<bool> {
    if let Some(consequence) = consequence {
        notice(format_args!("warning: {consequence}"));
    }
    if is_confirmed || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(true);
    }
    notice(format_args!("{} [y/N]", question()));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&&*answer.trim().to_lowercase()))
}

//! The ways in which a command can fail, and their exit codes.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use crate::text::Shown;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum Failure {
    /// The operation failed, with this message. Exit code 1.
    Failed(String),
    /// The arguments are invalid. Exit code 2.
    Usage(String),
    /// Corruption was found, described by this text or else by the earlier output. Exit code 3.
    Damage(Option<String>),
    /// The reader of standard output has closed the pipe. Exit code 0.
    NobodyReads,
}

impl Failure {
    /// Prints the message, if any, to standard error and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        let (text, code) = match &self {
            Failure::Failed(text) => (text, 1),
            Failure::Usage(text) => (text, 2),
            Failure::Damage(None) => return ExitCode::from(3),
            Failure::Damage(Some(text)) => (text, 3),
            Failure::NobodyReads => return ExitCode::SUCCESS,
        };
        let mut stderr = io::stderr().lock();
        let shown = Shown { bytes: text.as_bytes(), escape: stderr.is_terminal() };
        let _ = writeln!(stderr, "thalweg: {shown}"); // a failure to print cannot be reported
        ExitCode::from(code)
    }
}

impl Failure {
    /// Appends `more` to the message.
    pub(crate) fn and(self, more: &str) -> Self {
        match self {
            Failure::Failed(text) => Failure::Failed(text + more),
            Failure::Damage(Some(text)) => Failure::Damage(Some(text + more)),
            other => other,
        }
    }
}

/// Returns a general failure with this message.
pub(crate) fn failed<T>(text: impl fmt::Display) -> Result<T> {
    Err(Failure::Failed(text.to_string()))
}

impl From<thalweg::Error> for Failure {
    fn from(error: thalweg::Error) -> Self {
        match error.kind() {
            thalweg::ErrorKind::CorruptRecord { .. } => Failure::Damage(Some(error.to_string())),
            thalweg::ErrorKind::InvalidConfig { value, .. } if value.is_empty() => {
                Failure::Failed(error.to_string().replacen("cannot be :", "cannot be empty:", 1))
            }
            _ => Failure::Failed(error.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::NobodyReads,
            _ => Failure::Failed(error.to_string()),
        }
    }
}

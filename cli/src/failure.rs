//! How a command ends that does not do what it was asked.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use crate::text::Shown;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum Failure {
    /// It could not be done, and why.
    Failed(String),
    /// It was asked for in a way that makes no sense.
    Usage(String),
    /// There is damage. What was found has been printed, or is the text.
    Damage(Option<String>),
    /// Nobody reads the output any more.
    NobodyReads,
}

impl Failure {
    /// Prints one line, if there is something to say, and returns the exit code.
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
        let _ = writeln!(stderr, "thalweg: {shown}"); // there is nobody else to tell
        ExitCode::from(code)
    }
}

impl Failure {
    /// With something more to say.
    pub(crate) fn and(self, more: &str) -> Self {
        match self {
            Failure::Failed(text) => Failure::Failed(text + more),
            Failure::Damage(Some(text)) => Failure::Damage(Some(text + more)),
            other => other,
        }
    }
}

/// Fails with a text.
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

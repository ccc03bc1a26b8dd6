//! The ways in which a command can fail, and their exit codes.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use crate::hint::with_directory;
use crate::text::DisplayBytes;

pub(crate) type Result<T, E = CommandError> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum CommandError {
    /// The operation failed, with this message. Exit code 1.
    Failed(String),
    /// The arguments are invalid. Exit code 2.
    Usage(String),
    /// Corruption was found, described by this text or else by the earlier output. Exit code 3.
    Damage(Option<String>),
    /// The reader of standard output has closed the pipe. Exit code 0.
    BrokenPipe,
}

impl CommandError {
    /// Prints the message, if any, to standard error and returns the exit code.
    pub(crate) fn print_and_get_exit_code(self) -> ExitCode {
        let (text, code) = match &self {
            CommandError::Failed(text) => (text, 1),
            CommandError::Usage(text) => (text, 2),
            CommandError::Damage(None) => return ExitCode::from(3),
            CommandError::Damage(Some(text)) => (text, 3),
            CommandError::BrokenPipe => return ExitCode::SUCCESS,
        };
        let mut stderr = io::stderr().lock();
        let shown = DisplayBytes { bytes: text.as_bytes(), escape_control_chars: stderr.is_terminal() };
        let _ = writeln!(stderr, "thalweg: {shown}"); // a failure to print cannot be reported
        ExitCode::from(code)
    }
}

impl CommandError {
    /// Appends `more` to the message.
    pub(crate) fn append_to_message(self, more: &str) -> Self {
        match self {
            CommandError::Failed(text) => CommandError::Failed(text + more),
            CommandError::Damage(Some(text)) => CommandError::Damage(Some(text + more)),
            other => other,
        }
    }
}

/// Returns a general failure with this message.
pub(crate) fn failed<T>(text: impl fmt::Display) -> Result<T> {
    Err(CommandError::Failed(text.to_string()))
}

impl From<thalweg::Error> for CommandError {
    fn from(error: thalweg::Error) -> Self {
        let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<io::Error>());
        match error.kind() {
            _ if source.is_some_and(|source| source.kind() == io::ErrorKind::BrokenPipe) => CommandError::BrokenPipe,
            thalweg::ErrorKind::DirectoryLocked { .. } => {
                CommandError::Failed(format!("{error}: stop that process, or pass --wait to wait for it"))
            }
            thalweg::ErrorKind::CorruptRecord { .. }
            | thalweg::ErrorKind::Replica { failure: thalweg::replica::ReplicaFailure::Damaged, .. } => {
                CommandError::Damage(Some(error.to_string()))
            }
            thalweg::ErrorKind::Replica { failure: thalweg::replica::ReplicaFailure::Fenced, .. } => {
                CommandError::Failed(with_directory(&error))
            }
            _ => CommandError::Failed(error.to_string()),
        }
    }
}

impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => CommandError::BrokenPipe,
            _ => CommandError::Failed(error.to_string()),
        }
    }
}

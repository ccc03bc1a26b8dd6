//! A single result of a verification, and its severity.

use std::fmt;
use std::path::PathBuf;

use crate::types::{Offset, TopicPartition};

/// The severity of a [`Finding`]. A larger value is more severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Severity {
    /// Informational. No action is needed.
    Note,
    /// The next open truncates, rebuilds or ignores the affected data, or another tool would reject it.
    Warning,
    /// Records are lost or unreadable, or a read may return a wrong result. Opening the directory does not fix it.
    Error,
}

/// A problem or observation reported by [`verify`](crate::verify).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The severity of the finding.
    pub severity: Severity,
    /// The affected partition, if any.
    pub partition: Option<TopicPartition>,
    /// The affected file or directory.
    pub file: PathBuf,
    /// The byte position in the file, if the finding has one.
    pub file_pos: Option<u64>,
    /// The first affected offset, if known.
    pub offset: Option<Offset>,
    /// A one-line description for the user.
    pub what: String,
}

/// The start of the description of a file that could not be read.
const READ_FAILURE: &str = "could not read";

impl Finding {
    /// Creates a finding without a partition or position, for a tool that adds its own checks to a
    /// [`Verification`](crate::admin::Verification).
    ///
    /// ```
    /// use thalweg::admin::{Finding, Severity};
    ///
    /// assert_eq!(Finding::new(Severity::Note, "data", "no backup").to_string(), "note: data: no backup");
    /// ```
    pub fn new(severity: Severity, file: impl Into<PathBuf>, what: impl Into<String>) -> Self {
        Finding { severity, partition: None, file: file.into(), file_pos: None, offset: None, what: what.into() }
    }

    /// Creates the error for a file or directory that could not be read.
    pub(super) fn read_failure(file: impl Into<PathBuf>, error: impl fmt::Display) -> Self {
        Finding::new(Severity::Error, file, format!("{READ_FAILURE}: {error}"))
    }

    pub(super) fn is_read_failure(&self) -> bool {
        self.what.starts_with(READ_FAILURE)
    }

    pub(super) fn with_location(mut self, file_pos: Option<u64>, offset: Option<Offset>) -> Self {
        self.file_pos = file_pos;
        self.offset = offset;
        self
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error => "error",
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.severity, self.file.display())?;
        if let Some(file_pos) = self.file_pos {
            write!(f, ", byte {file_pos}")?;
        }
        if let Some(offset) = self.offset {
            write!(f, ", offset {offset}")?;
        }
        write!(f, ": {}", self.what)
    }
}

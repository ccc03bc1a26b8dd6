//! Errors that a consumer has still to tell.

use crate::error::{Error, Result};

/// Errors that came when a poll had something else to return, and the one after which nothing works any more.
#[derive(Debug, Default)]
pub(super) struct Failures {
    next: Option<Error>,
    fatal: Option<Error>,
}

impl Failures {
    /// Keeps an error for the next poll. The first one counts: others come again.
    pub(super) fn keep(&mut self, error: Error) {
        self.next.get_or_insert(error);
    }

    /// The error that was kept.
    pub(super) fn take(&mut self) -> Option<Error> {
        self.next.take()
    }

    /// Has every later poll and commit return this error.
    pub(super) fn end_with(&mut self, error: Error) {
        self.fatal = Some(error);
    }

    /// Returns the error that is there for good.
    pub(super) fn check_fatal(&self) -> Result<()> {
        self.fatal.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }
}

//! Errors that the cluster consumer has yet to return.

use crate::error::{Error, Result};

/// An error that was deferred because a poll had records to return, and a fatal error that fails all further calls.
#[derive(Debug, Default)]
pub(super) struct Failures {
    next: Option<Error>,
    fatal: Option<Error>,
}

impl Failures {
    /// Stores an error for the next poll. Only the first is stored, because the others will occur again.
    pub(super) fn keep(&mut self, error: Error) {
        self.next.get_or_insert(error);
    }

    /// Takes the deferred error, if there is one.
    pub(super) fn take(&mut self) -> Option<Error> {
        self.next.take()
    }

    /// Sets the fatal error that every later poll and commit returns.
    pub(super) fn end_with(&mut self, error: Error) {
        self.fatal = Some(error);
    }

    /// Fails with the fatal error, if there is one.
    pub(super) fn check_fatal(&self) -> Result<()> {
        self.fatal.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }
}

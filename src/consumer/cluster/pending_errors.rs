//! Errors that the cluster consumer has yet to return.

use crate::error::{Error, Result};

/// The errors that the consumer has yet to return. One is an error that was postponed because the poll had records to
/// return. The other is a fatal error, which fails all further polls and commits.
#[derive(Debug, Default)]
pub(super) struct PendingErrors {
    deferred: Option<Error>,
    fatal: Option<Error>,
}

impl PendingErrors {
    /// Stores an error for the next poll to return. If an error is already stored, the new one is dropped, because a
    /// later poll will run into it again.
    pub(super) fn defer(&mut self, error: Error) {
        self.deferred.get_or_insert(error);
    }

    /// Takes the deferred error, if there is one.
    pub(super) fn take(&mut self) -> Option<Error> {
        self.deferred.take()
    }

    /// Sets the fatal error that every later poll and commit returns.
    pub(super) fn set_fatal(&mut self, error: Error) {
        self.fatal = Some(error);
    }

    /// Fails with the fatal error, if there is one.
    pub(super) fn check_fatal(&self) -> Result<()> {
        self.fatal.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }
}

//! Conversion of the result of a system call to the crate's result.

use std::io;
use std::path::Path;

use crate::error::{Error, Result};

/// Adds the operation and the path to an I/O error.
pub(crate) trait IoContext<T> {
    /// Converts an error with [`Error::io`].
    fn context(self, operation: &'static str, path: &Path) -> Result<T>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T> {
        self.map_err(|error| Error::io(operation, path, error))
    }
}

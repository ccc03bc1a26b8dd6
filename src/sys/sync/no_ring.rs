//! Where there is no io_uring, or no binding for it.

use std::fs::File;
use std::io;

/// Cannot be had.
#[derive(Debug)]
pub(in crate::sys) enum Ring {}

impl Ring {
    pub(in crate::sys) const ENTRIES: usize = 64;

    pub(in crate::sys) fn open() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "no io_uring on this system"))
    }

    pub(in crate::sys) fn sync(&mut self, _files: &[&File]) -> Vec<Option<io::Result<()>>> {
        match *self {}
    }
}

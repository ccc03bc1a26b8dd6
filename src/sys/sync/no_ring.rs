//! A stand-in for platforms that have no io_uring or no bindings for it.

use std::fs::File;
use std::io;

/// An uninhabited stand-in for the io_uring wrapper.
#[derive(Debug)]
pub(in crate::sys) enum Ring {}

impl Ring {
    pub(in crate::sys) const ENTRIES: usize = 64;

    pub(in crate::sys) fn open() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "io_uring is not available on this platform"))
    }

    pub(in crate::sys) fn sync(&mut self, _files: &[&File]) -> Vec<Option<io::Result<()>>> {
        match *self {}
    }
}

//! Uninhabited stand-ins for the memory map types.

use std::fs::File;
use std::io;
use std::ops::Range;

use crate::sync::{Arc, AtomicU32};
use crate::types::FilePos;

/// An uninhabited stand-in for the read-only map. Files are read with system calls instead.
#[derive(Debug)]
pub(crate) enum Mapping {}

impl Mapping {
    pub(crate) fn new(_file: &File, _capacity: FilePos, _published: &Arc<AtomicU32>) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(feature = "server")]
    pub(crate) fn is_of(&self, _file: &File) -> bool {
        match *self {}
    }

    pub(crate) fn capacity(&self) -> FilePos {
        match *self {}
    }

    pub(crate) fn published(&self) -> FilePos {
        match *self {}
    }

    pub(crate) fn publish(&self, _end: FilePos) {
        match *self {}
    }

    pub(crate) fn slice(&self, _range: Range<FilePos>) -> Option<&[u8]> {
        match *self {}
    }

    pub(crate) fn is_resident(&self, _range: Range<FilePos>) -> bool {
        match *self {}
    }

    pub(crate) fn expect_access(&self, _pattern: crate::sys::AccessPattern) {
        match *self {}
    }

    pub(crate) fn was_page_missing(&self, _position: FilePos) -> bool {
        match *self {}
    }

    pub(crate) fn populate(&self, _range: Range<FilePos>) -> io::Result<()> {
        match *self {}
    }
}

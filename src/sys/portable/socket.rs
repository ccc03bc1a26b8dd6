//! The local socket's types for platforms without one. Every constructor fails with `Unsupported`.

use std::io;
use std::net::Shutdown;
use std::path::Path;
use std::task::Wake;
use std::time::Duration;

use super::super::socket_access::{FileId, PeerRights};
use crate::sync::Arc;

// These are not empty enums, because the compiler would then report the code that uses them as unreachable.
#[derive(Debug)]
pub(crate) struct Listener(());

#[derive(Debug)]
pub(crate) struct Stream(());

#[derive(Debug)]
pub(crate) struct Poller(());

fn unsupported<T>() -> io::Result<T> {
    let reason = "the local socket needs Unix: on this platform, only the process that opens a directory can change it";
    Err(io::Error::new(io::ErrorKind::Unsupported, reason))
}

impl Listener {
    pub(crate) fn bind(_path: &Path, _name: &'static str) -> io::Result<Self> {
        unsupported().map(Listener)
    }

    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        unsupported()
    }

    pub(crate) fn restore_file(&mut self) -> io::Result<bool> {
        unsupported()
    }

    pub(crate) fn accept(&self) -> io::Result<(Stream, PeerRights)> {
        unsupported()
    }
}

impl Stream {
    pub(crate) fn connect(_path: &Path, _name: &str) -> io::Result<(Self, FileId)> {
        unsupported().map(|directory| (Stream(()), directory))
    }

    pub(crate) fn socket_file(_path: &Path, _name: &str) -> Option<FileId> {
        None
    }

    pub(crate) fn read(&self, _buffer: &mut [u8]) -> io::Result<usize> {
        unsupported()
    }

    pub(crate) fn write(&self, _bytes: &[u8]) -> io::Result<usize> {
        unsupported()
    }

    pub(crate) fn shutdown(&self, _direction: Shutdown) {}
}

impl Poller {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        unsupported().map(Poller).map(Arc::new)
    }

    pub(crate) fn notify(&self) {}

    pub(crate) fn sleep(&self, _timeout: Duration) {}

    pub(crate) fn wait_for_connection(&self, _listener: &Listener, _timeout: Duration) {}

    pub(crate) fn wait_for_stream(&self, _stream: &Stream, _reads: bool, _writes: bool, _timeout: Duration) -> bool {
        false
    }
}

impl Wake for Poller {
    fn wake(self: Arc<Self>) {}
}

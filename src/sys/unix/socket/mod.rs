//! Non-blocking Unix sockets in a data directory.

mod address;
#[allow(unsafe_code, reason = "reads a peer's credentials; see the SAFETY comments")]
mod credentials;
mod poller;

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use rustix::fs::{AtFlags, unlinkat};
use rustix::net::SendFlags;

pub(crate) use self::poller::Poller;
use super::super::socket_access::{FileId, PeerRights};

/// A listening socket. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: UnixListener,
    directory: File,
    name: &'static str,
}

/// One end of a connection. No call blocks.
#[derive(Debug)]
pub(crate) struct Stream(UnixStream);

impl Listener {
    /// Creates the socket `name` in a directory. Only the directory's writers have access to the file.
    pub(crate) fn bind(path: &Path, name: &'static str) -> io::Result<Self> {
        let directory = File::open(path)?;
        let socket = address::with_address(&directory, path, name, |address| UnixListener::bind(address))?;
        let listener = Listener { socket, directory, name };
        listener.socket.set_nonblocking(true)?;
        credentials::restrict_to_writers(&listener.directory, name)?;
        Ok(listener)
    }

    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        Ok(file_id(&self.directory.metadata()?))
    }

    /// Accepts a connection, and returns it with the rights of its user. Fails with `WouldBlock` if none is waiting.
    pub(crate) fn accept(&self) -> io::Result<(Stream, PeerRights)> {
        let (socket, _) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        let rights = credentials::peer_rights(&socket, &self.directory)?;
        Ok((Stream(socket), rights))
    }

    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = unlinkat(&self.directory, self.name, AtFlags::empty()); // the next owner removes a stale socket
    }
}

impl Stream {
    /// Connects to the socket `name` in a directory, and returns the identity of that directory.
    pub(crate) fn connect(path: &Path, name: &str) -> io::Result<(Self, FileId)> {
        let directory = rustix::fs::open(path, address::DIRECTORY_FLAGS, rustix::fs::Mode::empty()).map(File::from)?;
        let socket = address::with_address(&directory, path, name, connect_without_blocking)?;
        Ok((Stream(socket), file_id(&directory.metadata()?)))
    }

    /// Returns the identity of the socket's file, if there is one.
    pub(crate) fn socket_file(path: &Path, name: &str) -> Option<FileId> {
        path.join(name).symlink_metadata().ok().map(|metadata| file_id(&metadata))
    }

    /// Reads the bytes that have arrived. Returns 0 once the peer has closed the connection.
    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }

    /// Writes as many bytes as fit into the socket's buffer. It never raises `SIGPIPE`, which an application may not ignore.
    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        #[cfg(not(target_vendor = "apple"))]
        const FLAGS: SendFlags = SendFlags::NOSIGNAL;
        #[cfg(target_vendor = "apple")]
        const FLAGS: SendFlags = SendFlags::empty(); // the standard library sets `SO_NOSIGPIPE`
        Ok(rustix::net::send(&self.0, bytes, FLAGS)?)
    }

    /// Ends the connection, even if a forked child has inherited the descriptor.
    pub(crate) fn shutdown(&self, direction: Shutdown) {
        let _ = self.0.shutdown(direction); // fails if the peer was first
    }

    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// On Linux, a blocking `connect` would wait for as long as the backlog of a stopped process is full.
#[cfg(target_os = "linux")]
fn connect_without_blocking(address: &Path) -> io::Result<UnixStream> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    connect(&socket, &SocketAddrUnix::new(address)?)?;
    Ok(socket.into())
}

#[cfg(not(target_os = "linux"))]
fn connect_without_blocking(address: &Path) -> io::Result<UnixStream> {
    let socket = UnixStream::connect(address)?;
    socket.set_nonblocking(true).map(|()| socket)
}

fn file_id(metadata: &Metadata) -> FileId {
    FileId { device: metadata.dev(), inode: metadata.ino() }
}

//! Non-blocking Unix sockets in a data directory.

mod address;
#[allow(unsafe_code, reason = "reads a peer's credentials; see the SAFETY comments")]
mod credentials;
mod poller;

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, unlinkat};
use rustix::net::SendFlags;

use self::credentials::SocketAccess;
pub(crate) use self::poller::Poller;
use super::super::socket_access::{FileId, PeerRights};
use crate::sys::file_id_at;

/// A listening socket. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: UnixListener,
    access: SocketAccess,
    directory: File,
    path: PathBuf,
    name: &'static str,
}

/// One end of a connection. No call blocks.
#[derive(Debug)]
pub(crate) struct Stream(UnixStream);

impl Listener {
    /// Creates the socket `name` in a directory. Only the directory's writers have access to the file.
    pub(crate) fn bind(path: &Path, name: &'static str) -> io::Result<Self> {
        let directory = File::open(path)?;
        let (socket, access) = listen(&directory, path, name)?;
        Ok(Listener { socket, access, directory, path: path.to_owned(), name })
    }

    /// Listens on a new socket if the file of this one was removed or replaced, and returns whether it was.
    pub(crate) fn restore_file(&mut self) -> io::Result<bool> {
        // Some systems bind by path, which must not lead to another directory.
        if self.access.is_file_in_place(&self.directory, self.name)
            || file_id_at(&self.path) != Some(self.directory_id()?)
        {
            return Ok(false);
        }
        let _ = unlinkat(&self.directory, self.name, AtFlags::empty()); // binding reports what is left
        (self.socket, self.access) = listen(&self.directory, &self.path, self.name)?;
        Ok(true)
    }

    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        Ok(file_id(&self.directory.metadata()?))
    }

    /// Accepts a connection, and returns it with the rights of its user. Fails with `WouldBlock` if none is waiting.
    pub(crate) fn accept(&self) -> io::Result<(Stream, PeerRights)> {
        let (socket, _) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        let rights = self.access.peer_rights(&socket, &self.directory, self.name)?;
        Ok((Stream(socket), rights))
    }
}

/// No peer can connect before the file has its mode, on which the rights of some peers rest.
fn listen(directory: &File, path: &Path, name: &str) -> io::Result<(UnixListener, SocketAccess)> {
    #[cfg(target_os = "linux")]
    let socket = {
        use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};

        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        address::with_address(directory, path, name, |address| Ok(bind(&socket, &SocketAddrUnix::new(address)?)?))?;
        UnixListener::from(socket)
    };
    #[cfg(not(target_os = "linux"))]
    let socket = address::with_address(directory, path, name, |address| UnixListener::bind(address))?;
    let start = || {
        let access = SocketAccess::restrict_to_writers(directory, name)?;
        socket.set_nonblocking(true)?;
        rustix::net::listen(&socket, libc::SOMAXCONN)?;
        Ok(access)
    };
    let access = start().inspect_err(|_: &io::Error| _ = unlinkat(directory, name, AtFlags::empty()))?;
    Ok((socket, access))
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

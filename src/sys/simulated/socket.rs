//! The local socket's types for tests: in memory on the threads of a simulation, and the platform's own elsewhere.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::Shutdown;
use std::path::{Path, PathBuf};
use std::task::Wake;
use std::time::Duration;

use crate::scheduler::is_active;
use crate::sync::{Arc, Condvar, Mutex, Weak, native};
use crate::sys::{FileId, PeerRights, file_system as real};

/// Small enough that frames are often split.
const PIPE_BYTES: usize = 1024;

const DIRECTORY_ID: FileId = FileId { device: 0, inode: 0 };

/// The listeners of all simulations, by their directories.
static PORTS: native::Mutex<BTreeMap<PathBuf, Arc<Mutex<Port>>>> = native::Mutex::new(BTreeMap::new());

#[derive(Debug)]
enum Transport<R, M> {
    Real(R),
    Memory(M),
}

use Transport::{Memory, Real};

#[derive(Debug)]
pub(crate) struct Listener(Transport<real::Listener, (PathBuf, Arc<Mutex<Port>>)>);

#[derive(Debug)]
pub(crate) struct Stream(Transport<real::Stream, End>);

#[derive(Debug)]
pub(crate) struct Poller(Transport<Arc<real::Poller>, Arc<Signal>>);

#[derive(Debug, Default)]
struct Port {
    backlog: VecDeque<End>,
    links: Vec<Weak<Link>>,
    acceptor: Option<Arc<Signal>>,
    is_closed: bool,
}

/// The pipes that the owner and the client read, in this order.
type Link = Mutex<[Pipe; 2]>;

#[derive(Debug, Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    is_closed: bool,
    drops_writes: bool,
    reader: Option<Arc<Signal>>,
}

#[derive(Debug)]
struct End {
    link: Arc<Link>,
    is_client: bool,
}

#[derive(Debug, Default)]
struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    fn set(&self) {
        *self.is_set.lock() = true;
        self.changed.notify_one();
    }

    fn wait(&self, timeout: Duration) {
        let mut is_set = self.is_set.lock();
        self.changed.wait_while_for(&mut is_set, |is_set| !*is_set, timeout);
        *is_set = false;
    }
}

impl End {
    /// Passes the incoming and the outgoing pipe to `access`.
    fn with_pipes<T>(&self, access: impl FnOnce(&mut Pipe, &mut Pipe) -> T) -> T {
        let [owner, client] = &mut *self.link.lock();
        if self.is_client { access(client, owner) } else { access(owner, client) }
    }

    fn shutdown(&self, direction: Shutdown) {
        self.with_pipes(|incoming, outgoing| {
            incoming.is_closed |= direction != Shutdown::Write;
            outgoing.is_closed |= direction != Shutdown::Read;
            incoming.reader.iter().chain(&outgoing.reader).for_each(|reader| reader.set());
        });
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.shutdown(Shutdown::Both);
    }
}

fn find_port(directory: &Path) -> Option<Arc<Mutex<Port>>> {
    PORTS.lock().get(directory).cloned()
}

fn change_links(directory: &Path, change: impl Fn(&mut [Pipe; 2])) {
    let links = find_port(directory).map(|port| port.lock().links.clone()).unwrap_or_default();
    for link in links.iter().filter_map(Weak::upgrade) {
        let mut pipes = link.lock();
        change(&mut pipes);
        pipes.iter().flat_map(|pipe| &pipe.reader).for_each(|reader| reader.set());
    }
}

/// Makes the owner of `directory` lose all its connections, and the requests that it has not read.
#[doc(hidden)]
pub fn lose_connections(directory: &Path) {
    change_links(directory, |[to_owner, _]| (to_owner.bytes, to_owner.is_closed) = (VecDeque::new(), true));
}

/// Closes the socket and the connections of the owner of `directory`, as its death would. `kill_disk` runs in between, so that the
/// owner neither reports the failures of its disk, nor stores that its clients have gone.
#[doc(hidden)]
pub fn kill_socket(directory: &Path, kill_disk: impl FnOnce()) {
    find_port(directory).inspect(|port| port.lock().is_closed = true);
    change_links(directory, |[_, to_client]| to_client.drops_writes = true);
    kill_disk();
    change_links(directory, |pipes| pipes.iter_mut().for_each(|pipe| pipe.is_closed = true));
}

impl Listener {
    pub(crate) fn bind(path: &Path, name: &'static str) -> io::Result<Self> {
        if !is_active() {
            return real::Listener::bind(path, name).map(Real).map(Listener);
        }
        let port = Arc::default();
        PORTS.lock().insert(path.to_owned(), Arc::clone(&port));
        Ok(Listener(Memory((path.to_owned(), port))))
    }

    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        if let Real(real) = &self.0 { real.directory_id() } else { Ok(DIRECTORY_ID) }
    }

    pub(crate) fn restore_file(&mut self) -> io::Result<bool> {
        if let Real(real) = &mut self.0 { real.restore_file() } else { Ok(false) }
    }

    pub(crate) fn accept(&self) -> io::Result<(Stream, PeerRights)> {
        match &self.0 {
            Real(real) => real.accept().map(|(stream, rights)| (Stream(Real(stream)), rights)),
            Memory((_, port)) => {
                let end = port.lock().backlog.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
                Ok((Stream(Memory(end)), PeerRights::SameUser))
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Memory((path, port)) = &self.0 {
            PORTS.lock().remove(path);
            let _refused = std::mem::replace(&mut *port.lock(), Port { is_closed: true, ..Port::default() });
        }
    }
}

impl Stream {
    pub(crate) fn connect(path: &Path, name: &str) -> io::Result<(Self, FileId)> {
        if !is_active() {
            return real::Stream::connect(path, name).map(|(stream, id)| (Stream(Real(stream)), id));
        }
        let port = find_port(path).ok_or(io::ErrorKind::NotFound)?;
        let (mut port, link) = (port.lock(), Arc::<Link>::default());
        if port.is_closed {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        port.links.push(Arc::downgrade(&link));
        port.backlog.push_back(End { link: Arc::clone(&link), is_client: false });
        port.acceptor.iter().for_each(|acceptor| acceptor.set());
        Ok((Stream(Memory(End { link, is_client: true })), DIRECTORY_ID))
    }

    pub(crate) fn socket_file(path: &Path, name: &str) -> Option<FileId> {
        if is_active() { find_port(path).map(|_| DIRECTORY_ID) } else { real::Stream::socket_file(path, name) }
    }

    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Real(real) => real.read(buffer),
            Memory(end) => end.with_pipes(|incoming, outgoing| {
                if incoming.bytes.is_empty() && !incoming.is_closed {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                outgoing.reader.iter().for_each(|writer| writer.set());
                io::Read::read(&mut incoming.bytes, buffer)
            }),
        }
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Real(real) => real.write(bytes),
            Memory(end) => end.with_pipes(|_, outgoing| match bytes.len().min(PIPE_BYTES - outgoing.bytes.len()) {
                _ if outgoing.is_closed => Err(io::ErrorKind::BrokenPipe.into()),
                _ if outgoing.drops_writes => Ok(bytes.len()),
                0 => Err(io::ErrorKind::WouldBlock.into()),
                len => {
                    outgoing.bytes.extend(bytes.iter().take(len));
                    outgoing.reader.iter().for_each(|reader| reader.set());
                    Ok(len)
                }
            }),
        }
    }

    pub(crate) fn shutdown(&self, direction: Shutdown) {
        match &self.0 {
            Real(real) => real.shutdown(direction),
            Memory(end) => end.shutdown(direction),
        }
    }
}

impl Poller {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        Ok(Arc::new(Poller(if is_active() { Memory(Arc::default()) } else { Real(real::Poller::new()?) })))
    }

    pub(crate) fn notify(&self) {
        match &self.0 {
            Real(real) => real.notify(),
            Memory(signal) => signal.set(),
        }
    }

    pub(crate) fn sleep(&self, timeout: Duration) {
        match &self.0 {
            Real(real) => real.sleep(timeout),
            Memory(signal) => signal.wait(timeout),
        }
    }

    pub(crate) fn wait_for_connection(&self, listener: &Listener, timeout: Duration) {
        match (&self.0, &listener.0) {
            (Real(real), Real(listener)) => real.wait_for_connection(listener, timeout),
            (Memory(signal), Memory((_, port))) => {
                port.lock().acceptor = Some(Arc::clone(signal));
                if port.lock().backlog.is_empty() {
                    signal.wait(timeout);
                }
            }
            _ => self.sleep(timeout),
        }
    }

    pub(crate) fn wait_for_stream(&self, stream: &Stream, reads: bool, writes: bool, timeout: Duration) -> bool {
        let (signal, end) = match (&self.0, &stream.0) {
            (Real(real), Real(stream)) => return real.wait_for_stream(stream, reads, writes, timeout),
            (Memory(signal), Memory(end)) => (signal, end),
            _ => return false,
        };
        let poll = |incoming: &mut Pipe, outgoing: &mut Pipe| {
            incoming.reader = Some(Arc::clone(signal));
            let is_readable = incoming.is_closed || !incoming.bytes.is_empty();
            (reads && is_readable, writes && (outgoing.is_closed || outgoing.bytes.len() < PIPE_BYTES))
        };
        if end.with_pipes(poll) == (false, false) {
            signal.wait(timeout);
        }
        end.with_pipes(poll).0
    }
}

impl Wake for Poller {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}

//! The threads of the local socket.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::session::{Session, SessionContext};
use crate::broker::Broker;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::ipc::{FrameWriter, encode_response};
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Arc, Ordering};
use crate::sys::{Listener, PeerRights, Poller, Stream};
use crate::topic::SOCKET;

/// How long the listener pauses after an error, such as a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How often the listener checks that its file is still there.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// Whether this thread belongs to a socket. It can run the application's callbacks, which may close the broker.
    static IS_SOCKET_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// The socket of a running broker. Dropping it removes the socket, and waits until all sessions have ended.
pub(crate) struct IpcListener {
    context: Arc<SessionContext>,
    poller: Arc<Poller>,
    /// Joined before the directory is unlocked, so that this process cannot remove the socket of the next owner.
    acceptor: Option<JoinHandle<Vec<SessionThread>>>,
}

struct SessionThread {
    thread: JoinHandle<()>,
    poller: Arc<Poller>,
}

impl IpcListener {
    /// Starts to listen in the directory that `broker` has open. A failure is logged, because the broker works without it.
    pub(crate) fn start(broker: &Broker, directory: &Path) -> Option<Self> {
        match IpcListener::try_start(broker, directory) {
            Ok(listener) => Some(listener),
            Err(error) if cfg!(any(not(unix), thalweg_portable)) && error.kind() == io::ErrorKind::Unsupported => None,
            Err(error) => {
                let path = directory.join(SOCKET);
                tracing::warn!("other processes cannot connect, because {} cannot be created: {error}", path.display());
                None
            }
        }
    }

    fn try_start(broker: &Broker, directory: &Path) -> io::Result<Self> {
        let (poller, socket) = (Poller::new()?, Listener::bind(directory, SOCKET)?);
        let context = Arc::new(SessionContext::new(broker, directory, socket.directory_id()?));
        let acceptor = Acceptor {
            context: Arc::clone(&context),
            poller: Arc::clone(&poller),
            socket,
            file_checked_at: SystemClock.instant(),
            is_file_missing: false,
            sessions: Vec::new(),
            is_failing: false,
        };
        let acceptor = thread::spawn_named("thalweg-accept", || acceptor.run())?;
        Ok(IpcListener { context, poller, acceptor: Some(acceptor) })
    }
}

impl fmt::Debug for IpcListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IpcListener").finish_non_exhaustive()
    }
}

impl Drop for IpcListener {
    fn drop(&mut self) {
        self.context.is_stopping.store(true, Ordering::Release);
        self.poller.notify();
        let sessions = self.acceptor.take().and_then(|acceptor| acceptor.join().ok()).unwrap_or_default();
        for session in &sessions {
            session.poller.notify();
        }
        if !IS_SOCKET_THREAD.get() {
            for session in sessions {
                let _ = session.thread.join(); // a panic has already been reported
            }
        }
    }
}

struct Acceptor {
    context: Arc<SessionContext>,
    poller: Arc<Poller>,
    socket: Listener,
    file_checked_at: Instant,
    /// Whether the file could not be created again. Only the first of a series of failures is logged.
    is_file_missing: bool,
    sessions: Vec<SessionThread>,
    /// Whether the latest connection was refused. Only the first of a series is logged, because clients retry.
    is_failing: bool,
}

impl Acceptor {
    /// Accepts connections until the broker closes, and returns their threads.
    fn run(mut self) -> Vec<SessionThread> {
        while !self.context.is_stopping.load(Ordering::Acquire) {
            self.restore_file_if_due();
            let admitted = match self.socket.accept() {
                Ok((stream, rights)) => self.admit(stream, rights),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.poller.wait_for_connection(&self.socket, FILE_CHECK_INTERVAL);
                    continue;
                }
                Err(error) => {
                    self.poller.sleep(ACCEPT_BACKOFF);
                    Err(self.io_error(error))
                }
            };
            let was_failing = std::mem::replace(&mut self.is_failing, admitted.is_err());
            if let (Err(error), false) = (admitted, was_failing) {
                tracing::warn!("refused a connection to the local socket: {error}");
            }
        }
        self.sessions
    }

    /// Start scripts often delete the socket, taking it for a stale one.
    fn restore_file_if_due(&mut self) {
        let now = SystemClock.instant();
        if now.duration_since(self.file_checked_at) < FILE_CHECK_INTERVAL {
            return;
        }
        let (restored, path) = (self.socket.restore_file(), self.context.directory.join(SOCKET));
        match (&restored, self.is_file_missing) {
            (Ok(true), _) => tracing::warn!("{} was removed or replaced, and has been created again", path.display()),
            (Err(error), false) => {
                tracing::warn!(
                    "other processes cannot connect, because {} cannot be created again: {error}",
                    path.display()
                )
            }
            _ => {}
        }
        (self.file_checked_at, self.is_file_missing) = (now, restored.is_err());
    }

    fn admit(&mut self, stream: Stream, rights: PeerRights) -> Result<()> {
        self.sessions.retain(|session| !session.thread.is_finished());
        let poller = self.check_may_connect(rights).and_then(|()| Poller::new().map_err(|error| self.io_error(error)));
        let poller = poller.inspect_err(|error| refuse(&stream, error))?;
        let (context, own_poller) = (Arc::clone(&self.context), Arc::clone(&poller));
        let run = move || {
            IS_SOCKET_THREAD.set(true);
            Session::new(&context, &stream, rights, &own_poller).run();
            stream.shutdown(std::net::Shutdown::Both); // only now may the client repeat its requests
        };
        let thread = thread::spawn_named("thalweg-session", run);
        self.sessions.push(SessionThread { thread: thread.map_err(|error| self.io_error(error))?, poller });
        Ok(())
    }

    fn check_may_connect(&self, rights: PeerRights) -> Result<()> {
        if let PeerRights::None { user } = rights {
            let reason = format!("user {user} may not write to the data directory");
            return Err(self.io_error(io::Error::new(io::ErrorKind::PermissionDenied, reason)));
        }
        let limit = self.context.broker.engine().config.get_local_socket_max_connections();
        if limit <= self.sessions.len() {
            let what = format!("all {limit} connections are in use: close some, or raise local.socket.max.connections");
            return Err(Error::timeout(what));
        }
        Ok(())
    }

    fn io_error(&self, error: io::Error) -> Error {
        Error::io("connect", &self.context.directory.join(SOCKET), error)
    }
}

/// Sends `error` in place of the response to the client's first request.
fn refuse(stream: &Stream, error: &Error) {
    let mut output = FrameWriter::for_owner();
    output.push(&encode_response(0, &Err(error.clone())));
    output.write_to(stream);
}

/// Runs a call that may block on a thread of its own.
pub(super) fn spawn_call(call: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = || {
        IS_SOCKET_THREAD.set(true);
        call();
    };
    thread::spawn_named("thalweg-call", run).map(drop)
}

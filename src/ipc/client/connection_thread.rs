//! The thread of a client, which receives the responses and keeps the client connected.

use std::io;
use std::net::Shutdown;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::Shared;
use super::requests::{NO_CALL, Request, request_too_large_error};
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::call::{Heartbeat, Hello, PROTOCOL_VERSION, Welcome};
use crate::ipc::frame::{FrameReader, FrameWriter, decode_response, encode_request};
use crate::ipc::wire::Decoder;
use crate::primitive::Malformed;
use crate::sync::{Arc, Ordering, Weak};
use crate::sys::{FileId, Stream};
use crate::topic::SOCKET;
use crate::wait::forbid_waiting_for_replies;

/// How long a client waits for the response to its [`Hello`].
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between attempts to connect. It doubles up to a limit, which is lower while requests are waiting.
const RECONNECT_INTERVAL_MIN: Duration = Duration::from_millis(2);
const RECONNECT_INTERVAL_MAX: Duration = Duration::from_millis(50);
const IDLE_RECONNECT_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The number of heartbeats within the owner's timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;

pub(super) struct ConnectionThread {
    shared: Arc<Shared>,
    session: Option<(Arc<Stream>, Welcome)>,
    /// The socket's file in the latest session.
    socket_file: Option<FileId>,
    input: FrameReader,
}

impl ConnectionThread {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        ConnectionThread { shared: Arc::clone(shared), session: None, socket_file: None, input: FrameReader::default() }
    }

    /// Runs until the client is closed, and then fails the remaining requests.
    pub(super) fn run(mut self) {
        forbid_waiting_for_replies();
        let mut interval = RECONNECT_INTERVAL_MIN;
        let reason = loop {
            if let Some((stream, terms)) = self.session.take() {
                self.receive_until_session_ends(&stream, terms);
                self.end_session(&stream);
                interval = RECONNECT_INTERVAL_MIN;
            }
            let checked = self.shared.requests.lock().check_open();
            if let Err(reason) = checked {
                break reason;
            }
            if let Err(error) = self.connect() {
                let expired = self.shared.requests.lock().remove_expired(self.shared.reconnect_timeout);
                self.fail(expired, &error);
                let is_idle = self.shared.requests.lock().is_empty();
                interval =
                    (2 * interval).min(if is_idle { IDLE_RECONNECT_INTERVAL_MAX } else { RECONNECT_INTERVAL_MAX });
                self.shared.poller.sleep(interval);
            }
        };
        let remaining = self.shared.requests.lock().remove_expired(Duration::ZERO);
        self.fail(remaining, &reason);
        self.shared.session_watchers.wake_all();
    }

    /// Tries once to open a session.
    pub(super) fn connect(&mut self) -> Result<()> {
        self.socket_file = self.current_socket_file();
        let (stream, directory) =
            Stream::connect(&self.shared.directory, SOCKET).map_err(|error| self.connect_error(error))?;
        if self.socket_file != self.current_socket_file() {
            return Err(self.not_running_error());
        }
        let mut hello = FrameWriter::for_client();
        hello.push(&encode_request(NO_CALL, &Hello { version: PROTOCOL_VERSION, directory }));
        hello.write_to(&stream);
        self.input = FrameReader::default();
        let (stream, terms) = self.receive_welcome(&stream).map(|terms| (Arc::new(stream), terms))?;
        let hooks = self.shared.session_hooks.lock().clone();
        hooks.iter().filter_map(Weak::upgrade).for_each(|hook| hook.before_session());
        let too_large = self.shared.requests.lock().begin_session(&stream, terms);
        self.shared.topics_generation.fetch_add(1, Ordering::AcqRel);
        self.session = Some((stream, terms));
        for request in too_large {
            let error = request_too_large_error(request.size(), terms.request_bytes_max);
            self.fail([request], &error);
        }
        Ok(())
    }

    fn current_socket_file(&self) -> Option<FileId> {
        Stream::socket_file(&self.shared.directory, SOCKET)
    }

    fn receive_welcome(&mut self, stream: &Stream) -> Result<Welcome> {
        let deadline = SystemClock.instant() + HANDSHAKE_TIMEOUT;
        while !self.input.has_frame() {
            self.shared.requests.lock().check_open()?;
            let Some(remaining) = deadline.checked_duration_since(SystemClock.instant()) else {
                let what = format!("the process that has {} open does not respond", self.shared.directory.display());
                return Err(Error::timeout(what));
            };
            if self.shared.poller.wait_for_stream(stream, true, false, remaining) {
                self.input.read_from(stream).map_err(|error| self.connect_error(error))?;
            }
        }
        let (_, result) =
            decode_response(self.input.next_frame().unwrap_or_default()).map_err(malformed_response_error)?;
        let terms = match result {
            Ok(mut body) => body.read::<Welcome>().map_err(malformed_response_error)?,
            Err(error) if matches!(error.kind(), ErrorKind::NotRunning { .. }) => return Err(self.not_running_error()),
            Err(error) => return Err(error),
        };
        if terms.version != PROTOCOL_VERSION {
            return Err(malformed_response_error(Malformed::BadVersion { version: terms.version.cast_signed() }));
        }
        Ok(terms)
    }

    fn receive_until_session_ends(&mut self, stream: &Stream, terms: Welcome) {
        let heartbeat_interval = terms.timeout / HEARTBEATS_PER_TIMEOUT;
        let (mut last_heartbeat, mut is_probing) = (SystemClock.instant(), false);
        loop {
            let (now, mut requests) = (SystemClock.instant(), self.shared.requests.lock());
            if requests.check_open().is_err() {
                return;
            }
            if heartbeat_interval <= now.duration_since(last_heartbeat) {
                // The forked child of a killed owner can keep the connection open. So if there is another socket, the owner must show
                // that it is alive. Every release answers a second greeting.
                let other = self.current_socket_file().filter(|file| Some(*file) != self.socket_file);
                match other {
                    _ if is_probing => return,
                    Some(file) => {
                        requests.send_untracked(&Hello { version: PROTOCOL_VERSION, directory: file });
                        (self.socket_file, is_probing) = (other, true);
                    }
                    None => requests.send_untracked(&Heartbeat {}),
                }
                last_heartbeat = now;
            }
            let is_flushed = requests.flush();
            drop(requests);
            let timeout = heartbeat_interval.saturating_sub(now.duration_since(last_heartbeat));
            let is_readable = self.shared.poller.wait_for_stream(stream, true, !is_flushed, timeout);
            if is_readable && self.input.read_from(stream).is_err() {
                return;
            }
            is_probing &= !is_readable;
            if let Err(error) = self.run_callbacks() {
                // The owner may still be handling the requests, so it would not be safe to repeat them.
                return self.shared.requests.lock().close(error);
            }
        }
    }

    fn run_callbacks(&mut self) -> Result<()> {
        while let Some(frame) = self.input.next_frame() {
            let (id, result) = decode_response(frame).map_err(malformed_response_error)?;
            let request = self.shared.requests.lock().remove(id);
            if let Some(request) = request {
                self.shared.finish(request, result, None);
            } else if let (NO_CALL, Ok(mut farewell)) = (id, result) {
                self.shared.requests.lock().on_farewell(farewell.read().map_err(malformed_response_error)?);
            }
        }
        Ok(())
    }

    fn end_session(&self, stream: &Stream) {
        stream.shutdown(Shutdown::Both);
        let abandoned = self.shared.requests.lock().end_session();
        self.shared.ended_sessions.fetch_add(1, Ordering::AcqRel);
        self.shared.session_watchers.wake_all();
        self.fail(abandoned, &Error::illegal_state("the request is not safe to repeat"));
    }

    /// Fails requests that no owner has answered.
    fn fail(&self, requests: impl IntoIterator<Item = Request>, reason: &Error) {
        for request in requests {
            let error = if request.is_cancelled() {
                Error::new(ErrorKind::Wakeup)
            } else if request.has_unknown_outcome() {
                Error::new(ErrorKind::ConnectionLost { directory: self.shared.directory.clone() })
                    .caused_by(reason.clone())
            } else {
                reason.clone()
            };
            self.shared.finish(request, Err(error.clone()), Some(error));
        }
    }

    fn connect_error(&self, error: io::Error) -> Error {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, NotFound, PermissionDenied, UnexpectedEof};

        let socket = self.shared.directory.join(SOCKET);
        match error.kind() {
            NotFound | ConnectionRefused | ConnectionReset | UnexpectedEof => self.not_running_error(),
            PermissionDenied => {
                let reason = format!("{error}; only users who may write to the data directory can connect");
                Error::io("connect", &socket, io::Error::new(PermissionDenied, reason))
            }
            _ => Error::io("connect", &socket, error),
        }
    }

    fn not_running_error(&self) -> Error {
        Error::new(ErrorKind::NotRunning { directory: self.shared.directory.clone() })
    }
}

impl Shared {
    fn finish(&self, request: Request, result: Result<Decoder<'_>>, connection_failure: Option<Error>) {
        let (kind, on_response) = request.into_callback();
        if catch_unwind(AssertUnwindSafe(|| on_response(result))).is_err() {
            tracing::error!("a callback panicked on the thread of a connection");
        }
        let mut requests = self.requests.lock();
        requests.on_finished(kind, connection_failure);
        if requests.is_drained() {
            self.drained.notify_all();
        }
    }
}

pub(super) fn malformed_response_error(malformed: Malformed) -> Error {
    Error::illegal_state(format!(
        "cannot read a response from the process that has the directory open, which contains {malformed}: use the same \
         release of thalweg in both processes"
    ))
}

//! The client of the local socket, which all handles of one connection share.
//!
//! A caller writes its request to the socket itself, and never blocks on it. One [thread](connection_thread) reads the
//! responses, runs their callbacks, sends what did not fit, and reconnects. No lock is held while a callback runs or is
//! dropped.

mod connection_thread;
mod requests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::connection_thread::ConnectionThread;
use self::requests::{NO_CALL, OnResponse, Requests};
use super::call::{Call, CallKind, Goodbye, Hello, PROTOCOL_VERSION, Welcome};
use super::frame::{Fields, encode_request};
use super::stamps::Stamps;
use super::wire::{Decoder, Wire};
use crate::clock::SystemClock;
use crate::error::{Error, ErrorKind, Result};
use crate::record::BatchStamp;
use crate::sync::{Arc, AtomicU64, Condvar, Mutex, OnceLock, Ordering, Weak, thread};
use crate::sys::{ForkGuard, IoContext, Poller, Stream};
use crate::topic::SOCKET;
use crate::wait::{Completion, Deadlines, Reply, Timer, Waiters, check_may_wait_for_replies};

/// How long a closing client waits for the owner to release its jobs.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of a request, which is unique within its client.
pub(crate) type CallId = u64;

/// State that each new session must learn of.
pub(crate) trait SessionHook: Send + Sync {
    /// Submits requests of the kind [`Opening`](super::CallKind::Opening). It runs on the connection's thread, and must not block.
    fn before_session(self: Arc<Self>);
}

/// Sends one small request to the owner of `directory`, without waiting. Nothing shows whether it has arrived.
pub(crate) fn notify_owner(directory: &Path, call: &impl Call) {
    if let Ok((stream, directory)) = Stream::connect(directory, SOCKET) {
        let hello = encode_request(NO_CALL, &Hello { version: PROTOCOL_VERSION, directory });
        let _ = stream.write(&[hello, encode_request(NO_CALL, call)].concat());
    }
}

/// A connection to the owner of a data directory. After a drop, its threads end once all requests but long polls are answered.
pub(crate) struct Client {
    shared: Arc<Shared>,
    stamps: Arc<Stamps>,
    timer: Arc<Timer>,
    /// Set when the timer's thread has been started, which only async calls need.
    deadlines: OnceLock<Arc<Deadlines>>,
    fork_guard: ForkGuard,
    /// The worker pools of the queue handles.
    pub(crate) queue_pools: crate::wait::OpenHandles,
}

/// The state that a client shares with its thread.
struct Shared {
    directory: PathBuf,
    reconnect_timeout: Duration,
    poller: Arc<Poller>,
    requests: Mutex<Requests>,
    /// Notified when no request but long polls is unfinished.
    drained: Condvar,
    /// The number of sessions that have ended. The thread increments it before it wakes `session_watchers`.
    ended_sessions: AtomicU64,
    session_watchers: Waiters,
    session_hooks: Mutex<Vec<Weak<dyn SessionHook>>>,
    /// Incremented after the owner's topics may have changed.
    topics_generation: AtomicU64,
}

fn decode<T: Wire>(body: Result<Decoder<'_>>) -> Result<T> {
    body?.read().map_err(connection_thread::malformed_response_error)
}

impl Client {
    /// How long dropping a handle waits for the responses to its requests.
    pub(crate) const DROP_TIMEOUT: Duration = Duration::from_secs(5);

    /// Connects to the owner of `directory`.
    ///
    /// # Errors
    ///
    /// `NotRunning` if no process answers, and the owner's error if it refuses the connection.
    pub(crate) fn connect(directory: &Path, reconnect_timeout: Duration) -> Result<Arc<Self>> {
        let client = Client::new(directory, reconnect_timeout)?;
        let mut thread = ConnectionThread::new(&client.shared);
        thread.connect()?;
        client.spawn("thalweg-client", || thread.run())?;
        Ok(client)
    }

    /// Returns at once, and connects as soon as the directory has an owner.
    pub(crate) fn connect_in_background(directory: &Path) -> Result<Arc<Self>> {
        let client = Client::new(directory, Duration::ZERO)?;
        let thread = ConnectionThread::new(&client.shared);
        client.spawn("thalweg-client", || thread.run())?;
        Ok(client)
    }

    fn new(directory: &Path, reconnect_timeout: Duration) -> Result<Arc<Self>> {
        let shared = Shared {
            directory: directory.to_owned(),
            reconnect_timeout,
            poller: Poller::new().context("connect", directory)?,
            requests: Mutex::default(),
            drained: Condvar::new(),
            ended_sessions: AtomicU64::new(0),
            session_watchers: Waiters::default(),
            session_hooks: Mutex::default(),
            topics_generation: AtomicU64::new(0),
        };
        Ok(Arc::new(Client {
            shared: Arc::new(shared),
            stamps: Arc::default(),
            timer: Arc::default(),
            deadlines: OnceLock::new(),
            queue_pools: Default::default(),
            fork_guard: ForkGuard::current(),
        }))
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> Result<()> {
        let spawned = thread::spawn_named(name, run);
        spawned.map(drop).context("start a thread for the connection", &self.shared.directory)
    }

    pub(crate) fn reconnect_timeout(&self) -> Duration {
        self.shared.reconnect_timeout
    }

    /// Fails if the client was closed, or belongs to the parent of this process.
    pub(crate) fn check_open(&self) -> Result<()> {
        self.check_not_forked()?;
        self.shared.requests.lock().check_open()
    }

    pub(crate) fn check_not_forked(&self) -> Result<()> {
        let reason = "a connection cannot be used in a forked child process: fork first, and connect in the child";
        self.fork_guard.check().map_err(|_| Error::illegal_state(reason))
    }

    /// Sends a request, or keeps it until there is a session. `on_response` runs on the connection's thread, or inside
    /// [`cancel`](Client::cancel). It does not run if this call fails.
    pub(crate) fn submit<C: Call>(
        &self,
        call: &C,
        on_response: impl FnOnce(Result<C::Response>) + Send + 'static,
    ) -> Result<CallId> {
        self.submit_encoded(C::KEY, C::KIND, &|out| call.encode(out), Box::new(move |body| on_response(decode(body))))
    }

    fn submit_encoded(&self, key: u16, kind: CallKind, fields: Fields<'_>, on_response: OnResponse) -> Result<CallId> {
        self.check_not_forked()?;
        let mut requests = self.shared.requests.lock();
        let (id, frame) = match requests.encode(key, fields) {
            Ok(encoded) => encoded,
            Err(error) => {
                drop(requests); // before `on_response`
                return Err(error);
            }
        };
        if !requests.send(id, frame, kind, on_response) {
            self.shared.poller.notify();
        }
        Ok(id)
    }

    /// Sends a request, and returns its future result.
    pub(crate) fn start<C: Call>(&self, call: &C) -> Reply<C::Response> {
        let (reply, result) = Reply::pending();
        self.submit(call, move |response| result.complete(response))
            .map_or_else(|error| Reply::ready(Err(error)), |_| reply)
    }

    /// Like [`start`](Client::start), for a request that is cancelled if its reply is dropped.
    pub(crate) fn start_long_poll<C: Call>(self: &Arc<Self>, call: &C) -> Reply<C::Response> {
        let ((reply, result), client) = (Reply::pending(), Arc::clone(self));
        match self.submit(call, move |response| result.complete(response)) {
            Ok(id) => reply.cancel_on_drop(move || client.cancel(id)),
            Err(error) => Reply::ready(Err(error)),
        }
    }

    /// Like [`start`](Client::start), for a request that appends one record with a stamp. It blocks while too many of
    /// these are in flight.
    pub(crate) fn start_stamped<C: Call>(&self, create: impl FnOnce(BatchStamp) -> C) -> Reply<C::Response> {
        let lease = match self.check_not_forked().and_then(|()| self.stamps.lease_for_record()) {
            Ok(lease) => lease,
            Err(error) => return Reply::ready(Err(error)),
        };
        let (call, (reply, result)) = (create(lease.stamp()), Reply::pending());
        let on_response = move |response| {
            drop(lease);
            result.complete(response);
        };
        self.submit(&call, on_response).map_or_else(|error| Reply::ready(Err(error)), |_| reply)
    }

    pub(crate) fn stamps(&self) -> &Arc<Stamps> {
        &self.stamps
    }

    /// Sends a request, and blocks until its response arrives.
    pub(crate) fn call<C: Call>(&self, call: &C) -> Result<C::Response> {
        let body = self.call_encoded(C::KEY, C::KIND, &|out| call.encode(out))?;
        decode(Ok(Decoder::for_response(&body)))
    }

    /// Returns the encoded response, so that all types of calls share the code that waits.
    fn call_encoded(&self, key: u16, kind: CallKind, fields: Fields<'_>) -> Result<Arc<[u8]>> {
        check_may_wait_for_replies()?;
        let (reply, result) = Reply::pending();
        self.submit_encoded(key, kind, fields, Box::new(move |body| result.complete(body.map(|it| it.rest().into()))))?;
        reply.wait()
    }

    /// Returns the path of the data directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.shared.directory
    }

    /// Makes a long poll end soon with `Wakeup`, unless its response is already on the way.
    pub(crate) fn cancel(&self, id: CallId) {
        if self.check_not_forked().is_err() {
            return;
        }
        let (unsent, is_flushed) = self.shared.requests.lock().cancel(id);
        if !is_flushed {
            self.shared.poller.notify();
        }
        if let Some(on_response) = unsent {
            on_response(Err(Error::new(ErrorKind::Wakeup)));
        }
    }

    /// Returns the terms of the current session, or `None` while the client is not connected.
    pub(crate) fn session(&self) -> Option<Welcome> {
        self.check_not_forked().ok().and_then(|()| self.shared.requests.lock().session())
    }

    /// Returns the size limit of a request in the latest session.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.shared.requests.lock().request_bytes_max()
    }

    /// Runs `hook` before each later session, for as long as it exists.
    pub(crate) fn add_session_hook(&self, hook: Weak<dyn SessionHook>) {
        let mut hooks = self.shared.session_hooks.lock();
        hooks.retain(|hook| 0 < hook.strong_count());
        hooks.push(hook);
    }

    /// Returns a number that changes when a session ends.
    pub(crate) fn session_number(&self) -> u64 {
        self.shared.ended_sessions.load(Ordering::Acquire)
    }

    /// Returns the waiters that are woken when a session ends. Users of the client may wake them for their own events.
    pub(crate) fn session_watchers(&self) -> &Waiters {
        &self.shared.session_watchers
    }

    /// Returns a number that changes when cached descriptions of topics must be refreshed.
    pub(crate) fn topics_generation(&self) -> u64 {
        self.shared.topics_generation.load(Ordering::Acquire)
    }

    pub(crate) fn invalidate_topics(&self) {
        self.shared.topics_generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the timer that wakes async tasks at their deadlines.
    pub(crate) fn deadlines(&self) -> &Deadlines {
        self.deadlines.get_or_init(|| {
            let timer = Arc::clone(&self.timer);
            if let Err(error) = self.spawn("thalweg-timeout", move || timer.run(&SystemClock)) {
                tracing::error!("the timeouts of async calls will not expire: {error}");
            }
            Deadlines::new(&self.timer)
        })
    }

    /// Waits for the responses to all requests but long polls, releases this client's jobs, and disconnects.
    ///
    /// # Errors
    ///
    /// The error of a request that failed meanwhile, or `ConnectionLost` if requests are unanswered after the reconnect timeout.
    pub(crate) fn close(&self) -> Result<()> {
        self.check_not_forked().and_then(|()| check_may_wait_for_replies())?;
        self.shared.requests.lock().take_connection_failure();
        let is_drained = self.wait_until_drained(self.shared.reconnect_timeout.max(Client::DROP_TIMEOUT));
        if self.session().is_some() {
            self.start(&Goodbye {}).wait_timeout(GOODBYE_TIMEOUT); // otherwise each released job uses an attempt
        }
        let mut requests = self.shared.requests.lock();
        requests.close(Error::closed());
        self.shared.poller.notify();
        let unanswered = || Error::new(ErrorKind::ConnectionLost { directory: self.shared.directory.clone() });
        requests.take_connection_failure().or_else(|| (!is_drained).then(unanswered)).map_or(Ok(()), Err)
    }

    fn wait_until_drained(&self, timeout: Duration) -> bool {
        let mut requests = self.shared.requests.lock();
        self.shared.drained.wait_while_for(&mut requests, |requests| !requests.is_drained(), timeout);
        requests.is_drained()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.check_not_forked().is_err() {
            return;
        }
        if check_may_wait_for_replies().is_ok() {
            self.wait_until_drained(Client::DROP_TIMEOUT); // the process may be about to exit
        }
        self.shared.requests.lock().close_when_drained();
        self.shared.poller.notify();
        self.timer.stop();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("directory", &self.shared.directory).finish_non_exhaustive()
    }
}

//! The owner's side of one connection.
//!
//! One thread reads the requests, handles them in order, and writes the responses. It never blocks on its socket. It
//! also [syncs the appends](super::group_commit), during which the next requests collect in the socket's buffer.
//!
//! Its memory is bounded: it stops reading while its output is large, and the number and size of the waiting requests are
//! limited.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_util::future::{AbortHandle, Abortable, FutureExt, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::backup::SessionExports;
use super::group_commit::GroupCommit;
use super::listener::spawn_call;
use super::request::{BlockingCall, DecodedFrame, Handling, Request, RequestContext, Requester};
use crate::broker::Broker;
use crate::cap::Cap;
use crate::clock::{Clock, SystemClock};
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{FrameReader, FrameWriter, Hello, PROTOCOL_VERSION, RequestHeader, Welcome, encode, encode_response};
use crate::queue::{LentJobs, WorkerProcesses};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::sys::{FileId, PeerRights, Poller, Stream};

/// The size of unsent responses at which a session stops handling requests.
const OUTPUT_BYTES_MAX: Cap<usize> = Cap::new(1 << 20, 64);

/// The largest number of requests of a session that wait, for each [`Requester`].
const WAITING_REQUESTS_MAX: Cap<usize> = Cap::new(30_000, 12);

/// The largest total size of those requests once they are decoded, in addition to the size limit of one request.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// The largest number of calls of a session that run on threads of their own.
const BLOCKING_CALLS_MAX: Cap<usize> = Cap::new(4, 1);

/// How long an ending session waits for the ends of jobs. The thread that would sync them may be the one that closes the broker.
const ENDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that all sessions of a broker share.
#[derive(Debug)]
pub(super) struct SessionContext {
    pub(super) broker: Broker,
    pub(super) directory: PathBuf,
    directory_id: FileId,
    terms: Welcome,
    workers: WorkerProcesses,
    /// Set once, before the threads of the socket are notified.
    pub(super) is_stopping: AtomicBool,
}

impl SessionContext {
    pub(super) fn new(broker: &Broker, directory: &Path, directory_id: FileId) -> Self {
        let config = &broker.engine().config;
        let terms = Welcome {
            version: PROTOCOL_VERSION,
            process_id: std::process::id(),
            request_bytes_max: config.get_local_socket_request_max_bytes(),
            timeout: config.get_local_socket_timeout(),
        };
        let (is_stopping, workers) = Default::default();
        SessionContext {
            broker: broker.view(),
            directory: directory.to_owned(),
            directory_id,
            terms,
            workers,
            is_stopping,
        }
    }
}

/// The id of a request, and its encoded result.
type Response = (u64, Result<Vec<u8>>);

pub(super) struct Session<'env> {
    context: &'env SessionContext,
    stream: &'env Stream,
    rights: PeerRights,
    poller: &'env Arc<Poller>,
    input: FrameReader,
    output: FrameWriter,
    is_greeted: bool,
    last_handled_id: u64,
    /// When the client last showed that it is running.
    last_activity: Instant,
    appends: GroupCommit,
    tasks: FuturesUnordered<LocalBoxFuture<'static, Response>>,
    ends: FuturesUnordered<LocalBoxFuture<'static, Response>>,
    /// The handle, the sender and the request size of each task.
    task_handles: HashMap<u64, (AbortHandle, Requester, usize)>,
    /// The blocking calls that wait for a thread, with their ids and request sizes.
    queued_calls: VecDeque<(u64, BlockingCall, usize)>,
    /// The requests of `tasks` and `queued_calls`.
    waiting: WaitingRequests,
    blocking_calls: usize,
    blocking_results: Arc<Mutex<Vec<Response>>>,
    jobs: Rc<LentJobs>,
    exports: Arc<SessionExports>,
}

impl<'env> Session<'env> {
    pub(super) fn new(
        context: &'env SessionContext,
        stream: &'env Stream,
        rights: PeerRights,
        poller: &'env Arc<Poller>,
    ) -> Self {
        Session {
            context,
            stream,
            rights,
            poller,
            input: FrameReader::default(),
            output: FrameWriter::for_owner(),
            is_greeted: false,
            last_handled_id: 0,
            last_activity: SystemClock.instant(),
            appends: GroupCommit::default(),
            tasks: FuturesUnordered::new(),
            ends: FuturesUnordered::new(),
            task_handles: HashMap::default(),
            queued_calls: VecDeque::new(),
            waiting: WaitingRequests::default(),
            blocking_calls: 0,
            blocking_results: Arc::default(),
            exports: Arc::default(),
            jobs: LentJobs::new(context.broker.engine()),
        }
    }

    /// Serves the client until it disconnects, breaks the protocol or stalls, or until the broker closes.
    pub(super) fn run(mut self) {
        if let Err(error) = self.serve() {
            tracing::warn!("ended a connection to the local socket: {error}");
        }
        self.commit_appends();
        self.tasks.clear();
        self.complete_ends();
        if self.context.is_stopping.load(Ordering::Acquire) {
            self.jobs.close_for_shutdown();
            let first_unstarted = self.queued_calls.front().map_or(u64::MAX, |(id, ..)| *id);
            if self.is_greeted && self.last_handled_id < first_unstarted {
                self.respond((0, Ok(encode(&self.last_handled_id))));
            }
        }
        // Release the jobs before waiting for the blocking calls. Their responses are still sent, because the client would
        // otherwise not know their outcome.
        self.ends.clear();
        self.jobs = LentJobs::new(self.context.broker.engine());
        self.collect_blocking_results();
        while 0 < self.blocking_calls {
            self.poller.sleep(Duration::MAX);
            self.collect_blocking_results();
        }
        self.output.write_to(self.stream);
    }

    /// Waits for the ends that are in progress, because their jobs would run again otherwise.
    fn complete_ends(&mut self) {
        let (waker, deadline) = (Waker::from(Arc::clone(self.poller)), SystemClock.instant() + ENDS_TIMEOUT);
        self.collect_ends(&waker);
        while !self.ends.is_empty()
            && let Some(left) = deadline.checked_duration_since(SystemClock.instant()).filter(|left| !left.is_zero())
        {
            self.poller.sleep(left);
            self.collect_ends(&waker);
        }
    }

    fn serve(&mut self) -> Result<()> {
        let waker = Waker::from(Arc::clone(self.poller));
        while !self.context.is_stopping.load(Ordering::Acquire) {
            self.handle_requests()?;
            self.collect_responses(&waker);
            let delay = self.appends.delay();
            let is_connected = if delay.is_some_and(|delay| delay.is_zero()) {
                self.output.write_to(self.stream);
                self.commit_appends();
                let is_connected = self.input.has_frame() || self.read();
                self.output.write_to(self.stream);
                is_connected
            } else {
                self.wait_and_read(delay.unwrap_or(Duration::MAX))?
            };
            if !is_connected {
                break;
            }
        }
        Ok(())
    }

    fn can_handle_requests(&self) -> bool {
        self.output.len() < OUTPUT_BYTES_MAX.get()
    }

    /// Writes the output, and waits up to `max_wait` for something to do. Returns false once the client has disconnected.
    fn wait_and_read(&mut self, max_wait: Duration) -> Result<bool> {
        let (unsent, timeout) = (self.output.len(), self.context.terms.timeout);
        self.output.write_to(self.stream);
        // A session that does not read cannot see heartbeats.
        if OUTPUT_BYTES_MAX.get() <= unsent && self.output.len() < unsent {
            self.last_activity = SystemClock.instant();
        }
        let reads = self.can_handle_requests();
        if reads && (self.input.has_frame() || OUTPUT_BYTES_MAX.get() <= unsent) {
            return Ok(true);
        }
        let remaining = timeout.saturating_sub(SystemClock.instant().duration_since(self.last_activity));
        if self.poller.wait_for_stream(self.stream, reads, !self.output.is_empty(), remaining.min(max_wait)) {
            return Ok(self.read());
        }
        if remaining.is_zero() {
            let what = format!(
                "the client has not responded for {timeout:?} (local.socket.timeout.ms); its jobs are released"
            );
            return Err(Error::timeout(what));
        }
        Ok(true)
    }

    /// Reads what has arrived. Returns false once the client has disconnected.
    fn read(&mut self) -> bool {
        let has_read = self.input.read_from(self.stream);
        if has_read.as_ref().is_ok_and(|has_read| *has_read) {
            self.last_activity = SystemClock.instant();
        }
        has_read.is_ok()
    }

    fn handle_requests(&mut self) -> Result<()> {
        while self.can_handle_requests() {
            let limit = self.context.terms.request_bytes_max;
            if let Some(size) = self.input.announced_len().filter(|size| limit < *size) {
                return Err(Error::record_too_large(size, limit));
            }
            let Some(frame) = self.input.next_frame() else { break };
            let DecodedFrame { header, request, size } = Request::decode(frame)?;
            match request {
                Ok(Request::Hello(hello)) if !self.is_greeted => self.greet(header.id, &hello)?,
                _ if !self.is_greeted => return Err(Error::illegal_argument("the first request is not a greeting")),
                Ok(request) => self.handle(header, request, size),
                Err(error) => self.respond((header.id, Err(error))),
            }
        }
        Ok(())
    }

    fn greet(&mut self, id: u64, hello: &Hello) -> Result<()> {
        let terms = if hello.directory != self.context.directory_id {
            let cause = Error::illegal_argument("the client has opened a copy of the directory");
            Err(Error::new(ErrorKind::NotRunning { directory: self.context.directory.clone() }).caused_by(cause))
        } else if hello.version == 0 {
            Err(Error::new(ErrorKind::UnsupportedVersion { feature: "version 0 of the local socket's protocol" }))
        } else {
            Ok(Welcome { version: hello.version.min(PROTOCOL_VERSION), ..self.context.terms })
        };
        self.respond((id, terms.clone().map(|terms| encode(&terms))));
        self.is_greeted = terms.is_ok();
        terms.map(drop)
    }

    fn handle(&mut self, RequestHeader { id, is_repeated, .. }: RequestHeader, request: Request, size: usize) {
        let context = RequestContext {
            broker: &self.context.broker,
            jobs: &self.jobs,
            workers: &self.context.workers,
            rights: self.rights,
            is_repeated,
            exports: &self.exports,
        };
        self.last_handled_id = if id == 0 { self.last_handled_id } else { id };
        match request.handle(&context) {
            Handling::NoResponse => {}
            Handling::Cancel(other) => self.task_handles.get(&other).map_or((), |(handle, ..)| handle.abort()),
            Handling::Respond(result) => self.respond((id, result)),
            Handling::Append(Ok(append)) => {
                if let Some(complete) = self.appends.add(id, append) {
                    self.respond((id, complete.finish()));
                }
            }
            Handling::Append(Err(error)) => self.respond((id, Err(error))),
            Handling::Task(requester, task) => self.start_task(id, requester, task, size),
            Handling::End(mut end) => match end.as_mut().now_or_never() {
                Some(result) => self.respond((id, result)),
                None => self.ends.push(end.map(move |result| (id, result)).boxed_local()),
            },
            Handling::Blocking(call) if self.blocking_calls < BLOCKING_CALLS_MAX.get() => {
                self.start_blocking_call(id, call)
            }
            Handling::Blocking(call) => {
                if self.admit_waiting_request(id, Requester::Other, size) {
                    self.queued_calls.push_back((id, call, size));
                }
            }
        }
    }

    fn respond(&mut self, (id, result): Response) {
        self.output.push(&encode_response(id, &result));
    }

    fn start_task(
        &mut self,
        id: u64,
        requester: Requester,
        mut task: LocalBoxFuture<'static, Result<Vec<u8>>>,
        size: usize,
    ) {
        // The first poll keeps the effects of the requests in order.
        if let Some(result) = task.as_mut().now_or_never() {
            return self.respond((id, result));
        }
        if !self.admit_waiting_request(id, requester, size) {
            return;
        }
        let (handle, registration) = AbortHandle::new_pair();
        let task = Abortable::new(task, registration);
        self.tasks.push(
            task.map(move |result| (id, result.unwrap_or_else(|_| Err(Error::new(ErrorKind::Wakeup))))).boxed_local(),
        );
        self.task_handles.insert(id, (handle, requester, size));
    }

    /// Counts a request that must wait. If that would exceed a limit, it responds with an error and returns false.
    fn admit_waiting_request(&mut self, id: u64, requester: Requester, size: usize) -> bool {
        let load = self.waiting.of(requester);
        let is_admitted = load.count < WAITING_REQUESTS_MAX.get()
            && load.bytes + size <= WAITING_BYTES_MAX + self.context.terms.request_bytes_max
            && !self.task_handles.contains_key(&id);
        if is_admitted {
            load.add(size);
        } else {
            self.respond((id, Err(Error::illegal_state("the connection has too many requests that wait"))));
        }
        is_admitted
    }

    fn start_blocking_call(&mut self, id: u64, call: BlockingCall) {
        let (broker, poller, results) =
            (self.context.broker.view(), Arc::clone(self.poller), Arc::clone(&self.blocking_results));
        let run = move || {
            let panicked = |_| {
                Err(Error::illegal_state(
                    "internal error: the call panicked in the process that has the directory open",
                ))
            };
            let result = catch_unwind(AssertUnwindSafe(move || call(&broker))).unwrap_or_else(panicked);
            results.lock().push((id, result));
            poller.notify();
        };
        match spawn_call(run) {
            Ok(()) => self.blocking_calls += 1,
            Err(error) => {
                self.respond((id, Err(Error::io("start a thread for a call", &self.context.directory, error))))
            }
        }
    }

    fn collect_blocking_results(&mut self) {
        let results = std::mem::take(&mut *self.blocking_results.lock());
        self.blocking_calls -= results.len();
        results.into_iter().for_each(|response| self.respond(response));
    }

    fn collect_ends(&mut self, waker: &Waker) {
        while let Poll::Ready(Some(response)) = self.ends.poll_next_unpin(&mut Context::from_waker(waker)) {
            self.respond(response);
        }
    }

    fn collect_responses(&mut self, waker: &Waker) {
        self.collect_blocking_results();
        self.collect_ends(waker);
        while self.blocking_calls < BLOCKING_CALLS_MAX.get()
            && self.can_handle_requests()
            && let Some((id, call, size)) = self.queued_calls.pop_front()
        {
            self.waiting.of(Requester::Other).remove(size);
            self.start_blocking_call(id, call);
        }
        while self.can_handle_requests()
            && let Poll::Ready(Some(response)) = self.tasks.poll_next_unpin(&mut Context::from_waker(waker))
        {
            if let Some((_, requester, size)) = self.task_handles.remove(&response.0) {
                self.waiting.of(requester).remove(size);
            }
            self.respond(response);
        }
    }

    fn commit_appends(&mut self) {
        for response in self.appends.commit(self.context.broker.engine()) {
            self.respond(response);
        }
    }
}

/// The requests of a session that wait, by their sender.
#[derive(Default)]
struct WaitingRequests {
    of_workers: Load,
    of_others: Load,
}

impl WaitingRequests {
    fn of(&mut self, requester: Requester) -> &mut Load {
        match requester {
            Requester::Worker => &mut self.of_workers,
            Requester::Other => &mut self.of_others,
        }
    }
}

/// A number of requests, and their total size in bytes.
#[derive(Default)]
struct Load {
    count: usize,
    bytes: usize,
}

impl Load {
    fn add(&mut self, size: usize) {
        self.count += 1;
        self.bytes += size;
    }

    fn remove(&mut self, size: usize) {
        self.count -= 1;
        self.bytes -= size;
    }
}

//! The requests of a client that have no response yet.

use std::time::{Duration, Instant};

use super::CallId;
use crate::clock::{Clock, SystemClock};
use crate::collections::{SharedSort, SortedMap};
use crate::error::{Error, Result};
use crate::ipc::call::{Call, CallKind, Cancel, Welcome};
use crate::ipc::frame::{Fields, FrameWriter, encode_frame, encode_request, mark_as_repeated};
use crate::ipc::wire::Decoder;
use crate::sync::Arc;
use crate::sys::Stream;

/// The id of the requests that get no response, and of the response that refuses a connection.
pub(super) const NO_CALL: CallId = 0;

/// The callback of a request, which receives the encoded result.
pub(super) type OnResponse = Box<dyn FnOnce(Result<Decoder<'_>>) + Send>;

pub(super) struct Request {
    /// The frame, which is kept for a repetition.
    frame: Vec<u8>,
    kind: CallKind,
    /// Whether an owner may have received the request.
    was_sent: bool,
    is_cancelled: bool,
    /// Since when the request has been waiting for a session. `None` while there is one.
    waiting_since: Option<Instant>,
    on_response: OnResponse,
}

impl Request {
    /// Returns whether the request may have had an effect that its caller must not assume it can repeat.
    pub(super) fn has_unknown_outcome(&self) -> bool {
        self.was_sent && matches!(self.kind, CallKind::Deduplicated | CallKind::AtMostOnce)
    }

    pub(super) fn size(&self) -> usize {
        self.frame.len()
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled
    }

    pub(super) fn into_callback(self) -> (CallKind, OnResponse) {
        (self.kind, self.on_response)
    }
}

struct Session {
    stream: Arc<Stream>,
    terms: Welcome,
    output: FrameWriter,
}

#[derive(Default)]
pub(super) struct Requests {
    session: Option<Session>,
    /// The size limit of the latest session.
    request_bytes_max: usize,
    last_id: CallId,
    by_id: SortedMap<CallId, Request>,
    /// The number of requests, other than long polls, whose callbacks have not returned.
    unfinished: usize,
    /// The latest error of such a request that could not reach the owner.
    connection_failure: Option<Error>,
    /// Why the client accepts no more requests.
    closed: Option<Error>,
    closes_when_drained: bool,
}

impl Requests {
    pub(super) fn check_open(&self) -> Result<()> {
        let is_abandoned = self.closes_when_drained && self.is_drained();
        self.closed.clone().or_else(|| is_abandoned.then(Error::closed)).map_or(Ok(()), Err)
    }

    pub(super) fn close_when_drained(&mut self) {
        self.closes_when_drained = true;
    }

    pub(super) fn close(&mut self, reason: Error) {
        self.closed.get_or_insert(reason);
    }

    pub(super) fn session(&self) -> Option<Welcome> {
        self.session.as_ref().map(|session| session.terms)
    }

    pub(super) fn request_bytes_max(&self) -> usize {
        self.request_bytes_max
    }

    /// Assigns an id to a call, and returns it with the call's frame.
    pub(super) fn encode(&mut self, key: u16, fields: Fields<'_>) -> Result<(CallId, Vec<u8>)> {
        self.check_open()?;
        self.last_id += 1;
        let frame = encode_frame(self.last_id, key, fields);
        check_size(&frame, self.request_bytes_max).map(|()| (self.last_id, frame))
    }

    /// Adds a request, and writes it if there is a session. Returns false if the connection's thread has work to do.
    pub(super) fn send(&mut self, id: CallId, frame: Vec<u8>, kind: CallKind, on_response: OnResponse) -> bool {
        let (is_flushed, was_sent) = (self.write(&frame), self.session.is_some());
        let waiting_since = (!was_sent).then(|| SystemClock.instant());
        self.unfinished += usize::from(kind.is_awaited());
        self.by_id.insert(id, Request { frame, kind, was_sent, is_cancelled: false, waiting_since, on_response });
        is_flushed
    }

    /// Cancels a long poll. Returns its callback if no owner has the request, and the result of [`write`](Requests::write).
    pub(super) fn cancel(&mut self, id: CallId) -> (Option<OnResponse>, bool) {
        match self.by_id.get_mut(&id) {
            Some(_) if self.session.is_none() => (self.remove(id).map(|request| request.on_response), true),
            Some(request) if !request.is_cancelled => {
                request.is_cancelled = true;
                (None, self.write(&encode_request(NO_CALL, &Cancel { id })))
            }
            _ => (None, true),
        }
    }

    /// Sends a request whose response, if any, is ignored.
    pub(super) fn send_untracked(&mut self, call: &impl Call) {
        self.write(&encode_request(NO_CALL, call));
    }

    /// Records that the owner has closed without handling the requests after `last_handled`.
    pub(super) fn on_farewell(&mut self, last_handled: CallId) {
        for (_, request) in self.by_id.iter_mut().filter(|(id, _)| last_handled < **id) {
            request.was_sent &= request.kind != CallKind::AtMostOnce; // the others may have reached an earlier owner
        }
    }

    /// Appends a frame to the session's output. Returns whether the socket has accepted all of the output.
    fn write(&mut self, frame: &[u8]) -> bool {
        let Some(session) = &mut self.session else { return false };
        let was_flushed = session.output.is_empty();
        session.output.push(frame);
        was_flushed && self.flush()
    }

    /// Writes as much as the socket accepts, and returns whether that was everything.
    pub(super) fn flush(&mut self) -> bool {
        self.session.as_mut().is_none_or(|Session { stream, output, .. }| {
            output.write_to(stream);
            output.is_empty()
        })
    }

    /// Sends the waiting requests in their original order. Returns those that exceed the new owner's size limit.
    pub(super) fn begin_session(&mut self, stream: &Arc<Stream>, terms: Welcome) -> Vec<Request> {
        self.request_bytes_max = terms.request_bytes_max;
        let too_large = self.remove_if(&|request| check_size(&request.frame, terms.request_bytes_max).is_err());
        let mut output = FrameWriter::for_client();
        let mut in_order: Vec<_> = self.by_id.values_mut().collect();
        in_order.shared_sort_by_key(|request| request.kind != CallKind::Opening);
        for request in in_order {
            if request.was_sent {
                mark_as_repeated(&mut request.frame);
            }
            (request.was_sent, request.waiting_since) = (true, None);
            output.push(&request.frame);
        }
        self.session = Some(Session { stream: Arc::clone(stream), terms, output });
        too_large
    }

    /// Returns the requests that will not be repeated.
    pub(super) fn end_session(&mut self) -> Vec<Request> {
        self.session = None;
        let now = SystemClock.instant();
        for request in self.by_id.values_mut() {
            request.waiting_since.get_or_insert(now);
        }
        self.remove_if(&|request| {
            request.is_cancelled || request.was_sent && matches!(request.kind, CallKind::AtMostOnce | CallKind::Opening)
        })
    }

    /// Returns the requests that have waited for a session for at least `timeout`.
    pub(super) fn remove_expired(&mut self, timeout: Duration) -> Vec<Request> {
        let now = SystemClock.instant();
        self.remove_if(&|request| request.waiting_since.is_some_and(|since| timeout <= now.duration_since(since)))
    }

    pub(super) fn remove(&mut self, id: CallId) -> Option<Request> {
        self.by_id.remove(&id)
    }

    fn remove_if(&mut self, is_selected: &dyn Fn(&Request) -> bool) -> Vec<Request> {
        let ids: Vec<_> = self.by_id.iter().filter(|(_, request)| is_selected(request)).map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Records that the callback of a request has returned. `connection_failure` is its error if no owner has answered it.
    pub(super) fn on_finished(&mut self, kind: CallKind, connection_failure: Option<Error>) {
        if kind.is_awaited() {
            self.unfinished -= 1;
            self.connection_failure = connection_failure.or(self.connection_failure.take());
        }
    }

    pub(super) fn is_drained(&self) -> bool {
        self.unfinished == 0
    }

    pub(super) fn take_connection_failure(&mut self) -> Option<Error> {
        self.connection_failure.take()
    }
}

fn check_size(frame: &[u8], limit: usize) -> Result<()> {
    if frame.len() <= limit { Ok(()) } else { Err(request_too_large_error(frame.len(), limit)) }
}

pub(super) fn request_too_large_error(size: usize, limit: usize) -> Error {
    let reason = "the request exceeds local.socket.request.max.bytes of the process that has the directory open";
    Error::record_too_large(size, limit).caused_by(Error::illegal_argument(reason))
}

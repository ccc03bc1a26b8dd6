//! One client connection, which reads requests and sends their responses in the same order.
//!
//! `Produce` requests are pipelined, so that many can share one sync. All other requests are processed one at a time,
//! as in Kafka.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::frames::{FrameReader, MAX_NON_PRODUCE_REQUEST_BYTES};
use super::memory::{MemoryReservation, PER_CONNECTION_BYTES_OUTSIDE_POOL, RequestMemoryPool};
use super::socket::{self, Socket};
use crate::server::client::Client;
use crate::server::handlers::{self, Authenticator, ResponseFuture, SaslReply};
use crate::server::protocol::{Api, Disconnect, OutlineReader, RequestHeader, Response};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;

/// Maximum number of `Produce` requests per connection that wait for a sync at the same time.
const MAX_PIPELINED_PRODUCES: usize = 16;

const REQUEST_TIMED_OUT: &str = "the rest of a request did not arrive within socket.transfer.timeout.ms";

pub(super) struct Connection<'m, S> {
    stream: S,
    client: Arc<Client>,
    authenticator: Authenticator,
    memory: &'m RequestMemoryPool,
    frames: FrameReader<'m>,
    /// The pending responses in request order, each with the memory that was reserved for its request from the shared
    /// pool.
    in_flight: VecDeque<(ResponseFuture, MemoryReservation<'m>)>,
    /// The Kafka API of the requests in `in_flight`, which all have the same one.
    in_flight_api: Api,
    /// The size limit of the next request, if that is larger than most APIs allow. For `Produce` the limit depends on
    /// the topics, and must not change while the request arrives.
    large_request_limit: Option<usize>,
}

impl<'m, S: Socket> Connection<'m, S> {
    pub(super) fn new(
        stream: S,
        client: Arc<Client>,
        authenticator: Authenticator,
        memory: &'m RequestMemoryPool,
    ) -> Self {
        let (frames, in_flight) = (FrameReader::new(memory), VecDeque::new());
        Connection {
            stream,
            client,
            authenticator,
            memory,
            frames,
            in_flight,
            in_flight_api: Api::ApiVersions,
            large_request_limit: None,
        }
    }

    /// Serves the client until it disconnects, violates the protocol or a limit, or `shutdown` becomes `true`. On
    /// shutdown or end of input, requests already received are completed and answered, except those that wait for other
    /// clients.
    pub(super) async fn serve(mut self, mut shutdown: watch::Receiver<bool>) -> Result<(), Disconnect> {
        let mut shutdown = pin!(async move { drop(shutdown.wait_for(|shutdown| *shutdown).await) });
        let (mut is_closing, mut since) = (false, Instant::now());
        let mut timer = pin!(sleep_until(since));
        let mut access_change = pin!(wait_for_access_reload(self.client.server_context.access.reload_notifications()));
        loop {
            while self.start_next_request().await? {
                since = Instant::now();
            }
            if is_closing && (self.in_flight.is_empty() || handlers::may_wait_for_other_clients(self.in_flight_api)) {
                return Ok(());
            }
            let (should_read, was_within_request) = (self.should_read(), self.frames.has_partial_request());
            let grows_since = self.frames.is_full().then(Instant::now);
            let deadline = self.read_deadline_and_close_reason(since);
            if let Some((instant, _)) = deadline {
                timer.as_mut().reset(instant);
            }
            tokio::select! {
                biased;
                changes = &mut access_change => {
                    self.authenticator.revalidate_credentials(&self.client)?;
                    access_change.set(wait_for_access_reload(changes));
                }
                response = poll_fn(|context| poll_responses(&mut self.in_flight, context)) => {
                    self.send(response?).await?;
                    since = Instant::now();
                }
                () = &mut shutdown, if !is_closing => is_closing = true,
                () = &mut timer, if deadline.is_some() => {
                    return deadline.and_then(|(_, reason)| reason).map_or(Ok(()), |reason| Err(Disconnect::because(reason)));
                }
                // Keep reading while a response is pending, to notice a client that has disconnected.
                read = self.frames.read(&mut self.stream), if !is_closing && should_read => {
                    is_closing = !read?;
                    if !was_within_request {
                        since = Instant::now();
                    } else if let Some(began) = grows_since {
                        since += began.elapsed(); // time spent waiting for memory does not count
                    }
                }
            }
        }
    }

    /// Returns whether to read from the socket now. If the next request must wait for earlier requests anyway, reading
    /// pauses once `PER_CONNECTION_BYTES_OUTSIDE_POOL` bytes are buffered. The waiting request then uses no memory from
    /// the pool that all connections share.
    fn should_read(&self) -> bool {
        let is_oversized =
            self.large_request_limit.is_some_and(|limit| self.frames.plausible_size_above(limit).is_some());
        let may_grow = !is_oversized && (self.in_flight.is_empty() || self.in_flight_api == Api::Produce);
        self.frames.len() < PER_CONNECTION_BYTES_OUTSIDE_POOL || may_grow && self.frames.has_partial_request()
    }

    /// Returns the time at which to close the connection if no data arrives after `since`, and the reason to log. The
    /// reason is `None` for the ordinary idle timeout.
    fn read_deadline_and_close_reason(&self, since: Instant) -> Option<(Instant, Option<&'static str>)> {
        let config = &self.client.server_context.config;
        if let Some(deadline) = self.authenticator.deadline() {
            Some((deadline, Some("the client did not authenticate within authentication.timeout.ms")))
        } else if self.frames.has_partial_request() && self.should_read() && !self.frames.is_full() {
            Some((since + config.get_socket_transfer_timeout(), Some(REQUEST_TIMED_OUT)))
        } else {
            // While the server is not reading from the socket, it cannot detect a disconnect, so the idle timeout
            // applies even if responses are pending.
            let is_idle = self.in_flight.is_empty() || !self.should_read();
            is_idle.then(|| (since + config.get_connections_max_idle(), None))
        }
    }

    /// Starts the next request if it is complete and need not wait for earlier ones. Returns whether it started one.
    async fn start_next_request(&mut self) -> Result<bool, Disconnect> {
        let config = &self.client.server_context.config;
        // Keep the requests of unauthenticated clients small, so that they take no memory from the pool that all
        // connections share.
        let is_authenticated = self.client.principal().is_some() && self.authenticator.deadline().is_none();
        let mut size_max = if is_authenticated {
            config.get_socket_request_max_bytes().min(MAX_NON_PRODUCE_REQUEST_BYTES)
        } else {
            PER_CONNECTION_BYTES_OUTSIDE_POOL / 2
        };
        if is_authenticated && let Some(size) = self.frames.plausible_size_above(size_max) {
            let Some(key) = self.frames.api_key() else { return Ok(false) };
            size_max = *self.large_request_limit.get_or_insert_with(|| match config.get_socket_request_max_bytes() {
                _ if key != Api::Produce as i16 => size_max,
                configured if size <= configured => configured,
                _ => handlers::max_produce_request_bytes(&self.client),
            });
            if size_max < size {
                if !self.in_flight.is_empty() {
                    return Ok(false);
                }
                return Box::pin(self.reject_oversized(size, size_max)).await.map(|()| true);
            }
        }
        let Some(frame) = self.frames.peek_request(size_max)? else { return Ok(false) };
        if self.authenticator.expects_bare_token() {
            let token = Bytes::copy_from_slice(frame);
            self.frames.consume_request();
            let reply = Box::pin(self.authenticator.handle_bare_token(&self.client, token)).await?;
            return Box::pin(self.send_sasl_reply(reply)).await.map(|()| true);
        }
        let (header, body_start) = RequestHeader::read(frame)?;
        let overlaps =
            [self.in_flight_api, header.api] == [Api::Produce; 2] && self.in_flight.len() < MAX_PIPELINED_PRODUCES;
        if !self.in_flight.is_empty() && !overlaps {
            return Ok(false);
        }
        self.in_flight_api = header.api;
        self.large_request_limit = None;
        self.authenticator.check_api_is_allowed(&self.client, header.api)?;
        if let Api::SaslHandshake | Api::SaslAuthenticate = header.api {
            if PER_CONNECTION_BYTES_OUTSIDE_POOL / 2 < frame.len() {
                return Err(Disconnect::because(format_args!(
                    "a SASL request exceeds {} bytes",
                    PER_CONNECTION_BYTES_OUTSIDE_POOL / 2
                )));
            }
            let body = Bytes::copy_from_slice(&frame[body_start..]);
            self.frames.consume_request();
            let reply = Box::pin(self.authenticator.handle_sasl_request(&self.client, &header, body)).await?;
            Box::pin(self.send_sasl_reply(reply)).await?;
        } else {
            let in_flight = handlers::dispatch(&self.client, header, &mut frame[body_start..]).await?;
            let reservation = self.frames.consume_request();
            self.in_flight.push_back((
                in_flight,
                if handlers::may_wait_for_other_clients(self.in_flight_api) {
                    MemoryReservation::default()
                } else {
                    reservation
                },
            ));
        }
        Ok(true)
    }

    /// Reads the next request, which has `size` bytes, without buffering it, and responds with an error. No earlier
    /// response may be pending.
    async fn reject_oversized(&mut self, size: usize, limit: usize) -> Result<(), Disconnect> {
        self.large_request_limit = None;
        let start = self.frames.take_start_of_request(size);
        let request = BufReader::new(start.as_slice().chain(&mut self.stream).take(size as u64));
        let mut reader = OutlineReader::new(request, Some(&self.memory.large_rejections));
        let (client, authenticator) = (&self.client, &self.authenticator);
        let read = timeout(client.server_context.config.get_socket_transfer_timeout(), async {
            let header = reader.read_header().await?;
            authenticator.check_api_is_allowed(client, header.api)?;
            reader.read_body(&header).await.map(|outline| (header, outline))
        });
        let (header, outline) = read.await.map_err(|_| Disconnect::because(REQUEST_TIMED_OUT))??;
        let reject = move |client: &Client| handlers::reject_oversized(client, &header, &outline, size, limit);
        let response = client.run_blocking(WorkQueue::LargeRequests, reject).await??;
        drop(reader); // releases its permit
        self.send(response).await
    }

    async fn send_sasl_reply(&mut self, (response, outcome): SaslReply) -> Result<(), Disconnect> {
        if outcome.is_err() {
            sleep(self.client.server_context.config.get_connection_failed_authentication_delay()).await;
        }
        self.send(response).await.and(outcome)
    }

    async fn send(&mut self, response: Response) -> Result<(), Disconnect> {
        let node = &self.client.server_context;
        let reserved = self.memory.try_reserve_response(response.heap_bytes(node.engine.topics.fetches_use_mmap()));
        let limits = [
            reserved.is_none().then_some(Duration::ZERO), // no memory to buffer it: send immediately or fail
            self.authenticator.deadline().map(|deadline| deadline - Instant::now()),
        ];
        let time_limit = limits.into_iter().flatten().fold(node.config.get_socket_transfer_timeout(), Duration::min);
        let sent = timeout(time_limit, socket::send(&mut self.stream, response));
        Ok(sent.await.map_err(|_| Disconnect::because("the client did not read its responses in time"))??)
    }
}

async fn wait_for_access_reload(mut changes: watch::Receiver<()>) -> watch::Receiver<()> {
    let _ = changes.changed().await; // the sender outlives the connections
    changes
}

/// Removes the completed responses from the front of `in_flight`, and concatenates them so that one write sends them
/// all.
fn poll_responses(
    in_flight: &mut VecDeque<(ResponseFuture, MemoryReservation<'_>)>,
    context: &mut Context<'_>,
) -> Poll<Result<Response, Disconnect>> {
    let mut responses: Option<Response> = None;
    while let Some(Poll::Ready(response)) = in_flight.front_mut().map(|(first, _)| first.as_mut().poll(context)) {
        in_flight.pop_front();
        match &mut responses {
            Some(responses) => responses.append(response?),
            None => responses = Some(response?),
        }
    }
    responses.map_or(Poll::Pending, |responses| Poll::Ready(Ok(responses)))
}

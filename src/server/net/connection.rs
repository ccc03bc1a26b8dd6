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
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::frames::Frames;
use super::memory::{FREE, Memory, Portion};
use super::socket::{self, Socket};
use crate::server::client::Client;
use crate::server::handlers::{self, Login, Underway};
use crate::server::protocol::{Answer, Api, Call, Disconnect};
use crate::sync::Arc;

/// Maximum number of `Produce` requests per connection that wait for a sync at the same time.
const OVERLAPPING_MAX: usize = 16;

pub(super) struct Connection<'m, S> {
    stream: S,
    client: Arc<Client>,
    login: Login,
    memory: &'m Memory,
    frames: Frames<'m>,
    /// The pending responses in request order, each with the memory that its request holds.
    underway: VecDeque<(Underway, Portion<'m>)>,
    /// The API of the pending requests.
    api: Api,
}

impl<'m, S: Socket> Connection<'m, S> {
    pub(super) fn new(stream: S, client: Arc<Client>, login: Login, memory: &'m Memory) -> Self {
        let (frames, underway) = (Frames::new(memory), VecDeque::new());
        Connection { stream, client, login, memory, frames, underway, api: Api::ApiVersions }
    }

    /// Serves the client until it disconnects, violates the protocol or a limit, or `shutdown` becomes `true`. On
    /// shutdown or end of input, requests already received are completed and answered, except those that wait for other
    /// clients.
    pub(super) async fn serve(mut self, mut ending: watch::Receiver<bool>) -> Result<(), Disconnect> {
        let mut ending = pin!(async move { drop(ending.wait_for(|ending| *ending).await) });
        let (mut is_over, mut since) = (false, Instant::now());
        let mut timer = pin!(sleep_until(since));
        let mut access_change = pin!(next_change(self.client.node.access.changes()));
        loop {
            while self.begin_next().await? {
                since = Instant::now();
            }
            if is_over && (self.underway.is_empty() || handlers::waits_for_others(self.api)) {
                return Ok(());
            }
            let (reads, was_within_request) = (self.reads(), self.frames.is_within_request());
            let grows_since = self.frames.is_full().then(Instant::now);
            let deadline = self.deadline(since);
            if let Some((instant, _)) = deadline {
                timer.as_mut().reset(instant);
            }
            tokio::select! {
                biased;
                changes = &mut access_change => {
                    self.login.check_again(&self.client)?;
                    access_change.set(next_change(changes));
                }
                answer = poll_fn(|context| poll_answers(&mut self.underway, context)) => {
                    self.send(answer?).await?;
                    since = Instant::now();
                }
                () = &mut ending, if !is_over => is_over = true,
                () = &mut timer, if deadline.is_some() => {
                    return deadline.and_then(|(_, reason)| reason).map_or(Ok(()), |reason| Err(Disconnect::because(reason)));
                }
                // Keep reading while a response is pending, to notice a client that has disconnected.
                read = self.frames.read(&mut self.stream), if !is_over && reads => {
                    is_over = !read?;
                    if !was_within_request {
                        since = Instant::now();
                    } else if let Some(began) = grows_since {
                        since += began.elapsed(); // time spent waiting for memory does not count
                    }
                }
            }
        }
    }

    /// Returns whether to read from the socket now. A request that could not start yet anyway must not take shared
    /// memory.
    fn reads(&self) -> bool {
        let may_grow = self.underway.is_empty() || self.api == Api::Produce;
        self.frames.len() < FREE || may_grow && self.frames.is_within_request()
    }

    /// Returns when to close the connection if nothing arrives after `since`, and the reason to log. An idle timeout
    /// has no reason.
    fn deadline(&self, since: Instant) -> Option<(Instant, Option<&'static str>)> {
        let config = &self.client.node.config;
        if let Some(deadline) = self.login.deadline() {
            Some((deadline, Some("the client did not authenticate within authentication.timeout.ms")))
        } else if self.frames.is_within_request() && self.reads() && !self.frames.is_full() {
            let reason = "the rest of a request did not arrive within socket.transfer.timeout.ms";
            Some((since + config.get_socket_transfer_timeout(), Some(reason)))
        } else {
            // While the buffer is full, a disconnect cannot be detected, so the idle timeout applies too.
            let is_idle = self.underway.is_empty() || !self.reads();
            is_idle.then(|| (since + config.get_connections_max_idle(), None))
        }
    }

    /// Starts the next request if it is complete and need not wait for earlier ones. Returns whether it started one.
    async fn begin_next(&mut self) -> Result<bool, Disconnect> {
        let config = &self.client.node.config;
        // Unauthenticated clients may not use the shared memory pool.
        let size_max = if self.client.principal().is_some() { config.get_socket_request_max_bytes() } else { FREE / 2 };
        let Some(frame) = self.frames.first(size_max)? else { return Ok(false) };
        let (call, at) = Call::read(frame)?;
        let overlaps = [self.api, call.api] == [Api::Produce; 2] && self.underway.len() < OVERLAPPING_MAX;
        if !self.underway.is_empty() && !overlaps {
            return Ok(false);
        }
        self.api = call.api;
        self.login.admit(&self.client, call.api)?;
        if let Api::SaslHandshake | Api::SaslAuthenticate = call.api {
            if FREE / 2 < frame.len() {
                return Err(Disconnect::because(format_args!("a SASL request exceeds {} bytes", FREE / 2)));
            }
            let body = Bytes::copy_from_slice(&frame[at..]);
            self.frames.pop();
            Box::pin(self.log_in(&call, body)).await?;
        } else {
            let underway = handlers::begin(&self.client, call, &mut frame[at..]).await?;
            let portion = self.frames.pop();
            self.underway
                .push_back((underway, if handlers::waits_for_others(self.api) { Portion::default() } else { portion }));
        }
        Ok(true)
    }

    async fn log_in(&mut self, call: &Call, body: Bytes) -> Result<(), Disconnect> {
        let (answer, outcome) = self.login.step(&self.client, call, body).await?;
        if outcome.is_err() {
            sleep(self.client.node.config.get_connection_failed_authentication_delay()).await;
        }
        self.send(answer).await.and(outcome)
    }

    async fn send(&mut self, answer: Answer) -> Result<(), Disconnect> {
        let node = &self.client.node;
        let covered = self.memory.try_cover_answer(answer.memory(node.engine.topics.reads_from_maps()));
        let limits = [
            covered.is_none().then_some(Duration::ZERO), // no memory to buffer it: send immediately or fail
            self.login.deadline().map(|deadline| deadline - Instant::now()),
        ];
        let patience = limits.into_iter().flatten().fold(node.config.get_socket_transfer_timeout(), Duration::min);
        let sent = timeout(patience, socket::send(&mut self.stream, answer));
        Ok(sent.await.map_err(|_| Disconnect::because("the client did not read its responses in time"))??)
    }
}

async fn next_change(mut changes: watch::Receiver<()>) -> watch::Receiver<()> {
    let _ = changes.changed().await; // the sender outlives the connections
    changes
}

/// Removes the leading responses that are ready, and concatenates them for one write.
fn poll_answers(
    underway: &mut VecDeque<(Underway, Portion<'_>)>,
    context: &mut Context<'_>,
) -> Poll<Result<Answer, Disconnect>> {
    let mut answers: Option<Answer> = None;
    while let Some(Poll::Ready(answer)) = underway.front_mut().map(|(first, _)| first.as_mut().poll(context)) {
        underway.pop_front();
        match &mut answers {
            Some(answers) => answers.append(answer?),
            None => answers = Some(answer?),
        }
    }
    answers.map_or(Poll::Pending, |answers| Poll::Ready(Ok(answers)))
}

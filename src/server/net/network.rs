//! The accept loop, which enforces the connection limits and performs the TLS handshake.

use std::future::Future;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::Connection;
use super::connection_limits::{Place, Places};
use super::listener::{Listener, Security};
use super::memory::Memory;
use crate::error::Error;
use crate::server::access::{ANONYMOUS, Chain, explain, principal_of};
use crate::server::client::{Address, Client, Node};
use crate::server::handlers::Login;
use crate::server::log_rate_limiter::Seldom;
use crate::server::protocol::Disconnect;
use crate::sync::Arc;

/// Delay before accepting again after `accept` has failed.
const ACCEPT_AGAIN: Duration = Duration::from_millis(500);

/// The state shared by the connections of all listeners.
pub(in crate::server) struct Network {
    node: Arc<Node>,
    places: Arc<Places>,
    memory: Memory,
    ending: watch::Receiver<bool>,
}

impl Network {
    pub(in crate::server) fn new(node: &Arc<Node>, ending: watch::Receiver<bool>) -> Arc<Self> {
        let memory = Memory::new(node.config.get_queued_max_request_bytes());
        Arc::new(Network { node: Arc::clone(node), places: Arc::default(), memory, ending })
    }

    /// Starts listening and returns the listener's accept loop. The future completes once the server has shut down and
    /// all of these connections have closed.
    pub(in crate::server) fn accept(self: Arc<Self>, listener: Listener) -> Result<impl Future<Output = ()>, Error> {
        let local = listener.local_addr();
        let (socket, advertised, security) = listener.listen()?;
        tracing::info!("listening on {local} with {security}, advertised as {advertised}");
        Ok(self.accept_all(socket, Arc::new(advertised), security))
    }

    async fn accept_all(self: Arc<Self>, socket: TcpListener, advertised: Arc<Address>, security: Security) {
        let (mut tasks, mut ending, config) = (JoinSet::new(), self.ending.clone(), &self.node.config);
        loop {
            let accepted = tokio::select! {
                _ = ending.changed() => break,
                Some(_) = tasks.join_next() => continue,
                accepted = socket.accept() => accepted,
            };
            let Ok((stream, peer)) =
                accepted.inspect_err(|error| tracing::warn!("cannot accept a connection: {error}"))
            else {
                sleep(ACCEPT_AGAIN).await;
                continue;
            };
            let from = peer.ip().to_canonical();
            let Some(place) = self.places.take(from, config, Instant::now()) else {
                static REFUSALS: Seldom = Seldom::new();
                if REFUSALS.is_due() {
                    tracing::warn!(%peer, "connection rejected: reached max.connections, max.connections.per.ip, \
                     max.connection.creation.rate or a third of `ulimit -n`");
                }
                continue;
            };
            let client = Arc::new(Client::new(Arc::clone(&self.node), Arc::clone(&advertised), peer));
            tasks.spawn(Arc::clone(&self).serve(stream, client, security, place));
        }
        drop(socket);
        while tasks.join_next().await.is_some() {}
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, client: Arc<Client>, security: Security, _place: Place) {
        let _ = stream.set_nodelay(true); // only an optimization
        let (peer, deadline) = (client.peer, Instant::now() + self.node.config.get_authentication_timeout());
        let served = if security.has_tls {
            Box::pin(self.serve_encrypted(stream, client, security, deadline)).await
        } else {
            let login = login(&client, ANONYMOUS, security, deadline);
            Connection::new(stream, client, login, &self.memory).serve(self.ending.clone()).await
        };
        if let Err(Disconnect::Because(reason)) = served {
            static CLOSINGS: Seldom = Seldom::new();
            if CLOSINGS.is_due() {
                tracing::info!(%peer, "connection closed: {reason}");
            } else {
                tracing::debug!(%peer, "connection closed: {reason}");
            }
        }
    }

    async fn serve_encrypted(
        &self,
        stream: TcpStream,
        client: Arc<Client>,
        security: Security,
        deadline: Instant,
    ) -> Result<(), Disconnect> {
        let failed =
            |reason: &dyn std::fmt::Display| Disconnect::because(format_args!("the TLS handshake failed: {reason}"));
        let tls = self.node.access.tls().ok_or_else(|| failed(&"no server certificate is configured"))?;
        let mut ending = self.ending.clone();
        let accepted = tokio::select! {
            accepted = timeout_at(deadline, tls.acceptor().accept(stream)) => accepted.map_err(|error| failed(&error))?,
            _ = ending.wait_for(|ending| *ending) => return Ok(()),
        };
        let stream = accepted.map_err(|error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(cause) => failed(&explain(cause)),
            None => Disconnect::Gone,
        })?;
        let principal =
            principal_of(stream.get_ref().1).ok_or_else(|| failed(&"the certificate has no common name"))?;
        let login = login(&client, &principal, security, deadline).with_chain(Chain::of(stream.get_ref().1, tls));
        Connection::new(stream, client, login, &self.memory).serve(self.ending.clone()).await
    }
}

/// Returns the authenticator for a new connection. Without SASL, the client is authenticated as `principal`, which
/// comes from the transport.
fn login(client: &Client, principal: &str, security: Security, deadline: Instant) -> Login {
    if security.has_sasl {
        return Login::by(deadline, security.has_tls || client.node.config.get_sasl_plain_without_tls());
    }
    client.identify(principal);
    Login::not_needed()
}

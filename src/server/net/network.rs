//! The accept loop, which enforces the connection limits and performs the TLS handshake.

use std::future::Future;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::Connection;
use super::connection_limits::{ConnectionLimiter, ConnectionPermit};
use super::listener::{Listener, SecurityProtocol};
use super::memory::RequestMemoryPool;
use crate::error::Error;
use crate::server::access::{ANONYMOUS, ClientCertChain, describe_tls_error, principal_of};
use crate::server::client::{Client, HostAndPort, ServerContext};
use crate::server::handlers::Authenticator;
use crate::server::log_rate_limiter::LogRateLimiter;
use crate::server::protocol::Disconnect;
use crate::sync::Arc;

/// Delay before accepting again after `accept` has failed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The state shared by the connections of all listeners.
pub(in crate::server) struct ConnectionAcceptor {
    node: Arc<ServerContext>,
    limiter: Arc<ConnectionLimiter>,
    memory: RequestMemoryPool,
    shutdown: watch::Receiver<bool>,
}

impl ConnectionAcceptor {
    pub(in crate::server) fn new(node: &Arc<ServerContext>, shutdown: watch::Receiver<bool>) -> Arc<Self> {
        let memory = RequestMemoryPool::new(node.config.get_queued_max_request_bytes());
        Arc::new(ConnectionAcceptor { node: Arc::clone(node), limiter: Arc::default(), memory, shutdown })
    }

    /// Starts listening and returns the listener's accept loop. The future completes once the server has shut down and
    /// all of these connections have closed.
    pub(in crate::server) fn start_listening(
        self: Arc<Self>,
        listener: Listener,
    ) -> Result<impl Future<Output = ()>, Error> {
        let local = listener.local_addr();
        let (socket, advertised, security) = listener.listen()?;
        tracing::info!("listening on {local} with {security}, advertised as {advertised}");
        Ok(self.run_accept_loop(socket, Arc::new(advertised), security))
    }

    async fn run_accept_loop(
        self: Arc<Self>,
        socket: TcpListener,
        advertised: Arc<HostAndPort>,
        security: SecurityProtocol,
    ) {
        let (mut tasks, mut shutdown, config) = (JoinSet::new(), self.shutdown.clone(), &self.node.config);
        loop {
            let accepted = tokio::select! {
                _ = shutdown.changed() => break,
                Some(_) = tasks.join_next() => continue,
                accepted = socket.accept() => accepted,
            };
            let Ok((stream, peer)) =
                accepted.inspect_err(|error| tracing::warn!("cannot accept a connection: {error}"))
            else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let from = peer.ip().to_canonical();
            let Some(permit) = self.limiter.try_acquire(from, config, Instant::now()) else {
                static REJECTION_LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                if REJECTION_LOG_LIMITER.should_log() {
                    tracing::warn!(%peer, "connection rejected: reached max.connections, max.connections.per.ip, \
                     max.connection.creation.rate, or the connection limit of one third of the open-file limit \
                     (`ulimit -n`)");
                }
                continue;
            };
            let client = Arc::new(Client::new(Arc::clone(&self.node), Arc::clone(&advertised), peer));
            tasks.spawn(Arc::clone(&self).serve(stream, client, security, permit));
        }
        drop(socket);
        while tasks.join_next().await.is_some() {}
    }

    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        client: Arc<Client>,
        security: SecurityProtocol,
        _permit: ConnectionPermit,
    ) {
        let _ = stream.set_nodelay(true); // only an optimization
        let (peer, deadline) = (client.peer, Instant::now() + self.node.config.get_authentication_timeout());
        let served = if security.has_tls {
            Box::pin(self.serve_encrypted(stream, client, security, deadline)).await
        } else {
            let login = new_authenticator(&client, ANONYMOUS, None, security, deadline);
            Connection::new(stream, client, login, &self.memory).serve(self.shutdown.clone()).await
        };
        if let Err(Disconnect::Because(reason) | Disconnect::TooManyItems(reason)) = served {
            static DISCONNECT_LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
            if DISCONNECT_LOG_LIMITER.should_log() {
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
        security: SecurityProtocol,
        deadline: Instant,
    ) -> Result<(), Disconnect> {
        let failed =
            |reason: &dyn std::fmt::Display| Disconnect::because(format_args!("the TLS handshake failed: {reason}"));
        let tls = self.node.access.tls().ok_or_else(|| failed(&"no server certificate is configured"))?;
        let mut shutdown = self.shutdown.clone();
        let accepted = tokio::select! {
            accepted = timeout_at(deadline, tls.acceptor.accept(stream)) => accepted.map_err(|error| failed(&error))?,
            _ = shutdown.wait_for(|shutdown| *shutdown) => return Ok(()),
        };
        let stream = accepted.map_err(|error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(cause) => failed(&describe_tls_error(cause)),
            None => Disconnect::ClientClosed,
        })?;
        let principal =
            principal_of(stream.get_ref().1).ok_or_else(|| failed(&"the certificate has no common name"))?;
        let chain = ClientCertChain::from_connection(stream.get_ref().1, tls);
        let login = new_authenticator(&client, &principal, chain, security, deadline);
        Connection::new(stream, client, login, &self.memory).serve(self.shutdown.clone()).await
    }
}

/// Returns the authenticator for a new connection. Without SASL, the client is authenticated as `principal`, which
/// comes from the transport.
fn new_authenticator(
    client: &Client,
    principal: &str,
    chain: Option<Box<ClientCertChain>>,
    security: SecurityProtocol,
    deadline: Instant,
) -> Authenticator {
    if security.has_sasl {
        let with_plain = security.has_tls || client.server_context.config.get_sasl_plain_without_tls();
        return Authenticator::new(Some(deadline), with_plain, chain);
    }
    client.set_principal(principal);
    Authenticator::new(None, false, chain)
}

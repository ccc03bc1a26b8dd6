//! The [`Server`] type: startup, reloading of access files, and shutdown.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::access::AccessControl;
use super::client::ServerContext;
use super::fetch_session::FetchSessionPool;
use super::net::{ConnectionAcceptor, Listener};
use super::resource_limits::ResourceLimits;
use super::store_limit::StoreLimit;
use super::threads::{WorkQueues, shut_down_runtime, start_runtime};
use crate::broker::Broker;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::group::wire::MemberMemoryBudget;
use crate::share::wire::RemoteMembers;
use crate::sync::Arc;

/// How long shutdown waits for connections to send their pending responses.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which the certificate, credentials and ACL files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a broker to Kafka clients, until the server is closed or dropped.
///
/// Clients see the topics and groups of the broker, and share them with the producers and consumers of this process.
///
/// ```
/// use thalweg::Broker;
/// use thalweg::server::{Server, ServerConfig};
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let broker = Broker::open(dir.path())?;
/// let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0"))?;
/// println!("bootstrap.servers={}", server.local_addr());
/// server.close();
/// broker.close()
/// # }
/// ```
pub struct Server {
    addresses: Vec<SocketAddr>,
    advertised: Vec<String>,
    shutdown: watch::Sender<bool>,
    share_group_members: Arc<RemoteMembers>,
    /// The server's threads, or `None` after shutdown.
    threads: Option<Runtime>,
    accept_tasks: Vec<JoinHandle<()>>,
}

impl Server {
    /// Binds the configured listeners and serves clients on background threads. Close the server before closing the
    /// broker.
    ///
    /// # Errors
    ///
    /// - [`InvalidConfig`](crate::ErrorKind::InvalidConfig) for an invalid setting. This includes a non-loopback
    ///   listener without both encryption and authentication, unless
    ///   [`open_to_everyone`](ServerConfig::open_to_everyone) is set.
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if an address cannot be bound.
    /// - [`Io`](crate::ErrorKind::Io) or [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if a certificate,
    ///   credentials or ACL file is unreadable or invalid.
    pub fn bind(broker: &Broker, config: ServerConfig) -> Result<Self> {
        config.check()?;
        broker.engine().check_open()?;
        let config = with_budget_that_fits_in_memory(config);
        let access = AccessControl::load(&config)?;
        let listeners = Listener::open_all(&config)?;
        let (cluster_id, id) = broker.cluster_and_node_id()?;
        let (threads, work_queues) = (start_runtime(&config)?, WorkQueues::new(&config));
        let share_group_members = RemoteMembers::new(&broker.engine().share_groups, &config);
        let node = Arc::new(ServerContext {
            engine: Arc::clone(broker.engine()),
            group_member_memory: MemberMemoryBudget::new(config.get_queued_max_request_bytes() / 2),
            fetch_session_pool: FetchSessionPool::new(config.get_queued_max_request_bytes() / 2),
            config,
            cluster_id,
            node_id: id,
            access,
            work_queues,
            resource_limits: ResourceLimits::new(broker.engine()),
            store_limit: StoreLimit::new(broker.engine()), // after `ResourceLimits` has counted the producers
            share_group_members,
        });
        node.engine.coordinator.mark_server_bound();
        let handle = threads.handle().clone();
        let mut server = Server {
            addresses: listeners.iter().map(Listener::local_addr).collect(),
            advertised: listeners.iter().map(Listener::advertised_addr).collect(),
            shutdown: watch::Sender::new(false),
            share_group_members: Arc::clone(&node.share_group_members),
            threads: Some(threads),
            accept_tasks: Vec::new(),
        };
        let _in_runtime = handle.enter();
        let network = ConnectionAcceptor::new(&node, server.shutdown.subscribe());
        for listener in listeners {
            server.accept_tasks.push(handle.spawn(Arc::clone(&network).start_listening(listener)?));
        }
        if node.access.has_reloadable_files() {
            handle.spawn(reload_access_files_periodically(node));
        }
        Ok(server)
    }

    /// Returns the bound address of the first listener, including the port that the OS chose for port 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.addresses.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], 0)))
    }

    /// Returns the bound addresses of all listeners, in the order of the configuration.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the address that each listener advertises to its clients, as `HOST:PORT`.
    pub fn advertised_addrs(&self) -> &[String] {
        &self.advertised
    }

    /// Shuts the server down. It accepts no more requests, waits up to five seconds to respond to producers whose
    /// records are being synced, and closes all connections. Clients keep trying to reconnect until they are closed
    /// too.
    pub fn close(self) {}
}

impl Drop for Server {
    fn drop(&mut self) {
        let Some(threads) = self.threads.take() else { return };
        self.share_group_members.mark_shutting_down();
        let _ = self.shutdown.send(true);
        shut_down_runtime(threads, async {
            let ended = async {
                for listener in &mut self.accept_tasks {
                    let _ = listener.await;
                }
            };
            let _ = timeout(SHUTDOWN_TIMEOUT, ended).await;
        });
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// Lowers the default of `queued.max.request.bytes` under a memory limit, but not below the size of one request.
fn with_budget_that_fits_in_memory(config: ServerConfig) -> ServerConfig {
    let configured = config.get_queued_max_request_bytes();
    let fitted = crate::sys::fit_default_in_memory(configured, ServerConfig::new().get_queued_max_request_bytes());
    let bytes = fitted.max(config.get_socket_request_max_bytes()).min(configured);
    config.queued_max_request_bytes(bytes)
}

async fn reload_access_files_periodically(node: Arc<ServerContext>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let cloned = Arc::clone(&node);
        // Reload the TLS, credentials and ACL files outside the server's `WorkQueues`. Otherwise a client could flood a
        // queue to delay the revocation of its own permissions.
        let _ = tokio::task::spawn_blocking(move || cloned.access.reload()).await; // retried on the next tick
    }
}

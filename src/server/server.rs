//! The server: its sockets, its threads, and its end.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::access::Access;
use super::client::Node;
use super::net::{Listener, Network};
use super::threads::{Lanes, Threads};
use crate::broker::Broker;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::group::remote::MemberMemory;
use crate::share::remote::RemoteMembers;
use crate::sync::Arc;

/// How long clients wait for their answers once the server ends.
const ENDING_MAX: Duration = Duration::from_secs(5);

/// Time between two looks at the files of certificates, users and rules.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Lets Kafka's clients connect to a broker, until it is closed or dropped.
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
    ending: watch::Sender<bool>,
    share_members: Arc<RemoteMembers>,
    /// `None` once it has ended.
    threads: Option<Threads>,
    accepting: Vec<JoinHandle<()>>,
}

impl Server {
    /// Listens, and serves clients on threads of its own. Close the server before the broker.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig), also for an address that other machines reach without encryption and
    /// authentication, unless [`open_to_everyone`](ServerConfig::open_to_everyone) is set;
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if the system does not give the address;
    /// [`Io`](crate::ErrorKind::Io) or [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a file of certificates, users or
    /// rules that cannot be used.
    pub fn bind(broker: &Broker, config: ServerConfig) -> Result<Self> {
        config.check()?;
        broker.engine().check_open()?;
        let access = Access::load(&config)?;
        let listeners = Listener::open_all(&config)?;
        let (cluster_id, id) = broker.identity()?;
        let (threads, lanes) = (Threads::start(&config)?, Lanes::new(&config));
        let share_members = RemoteMembers::new(&broker.engine().shares, &config);
        let node = Arc::new(Node {
            engine: Arc::clone(broker.engine()),
            member_memory: MemberMemory::new(config.get_queued_max_request_bytes() / 2),
            config,
            cluster_id,
            id,
            access,
            lanes,
            share_members,
        });
        let handle = threads.handle().clone();
        let mut server = Server {
            addresses: listeners.iter().map(Listener::local_addr).collect(),
            advertised: listeners.iter().map(Listener::advertised_addr).collect(),
            ending: watch::Sender::new(false),
            share_members: Arc::clone(&node.share_members),
            threads: Some(threads),
            accepting: Vec::new(),
        };
        let _in_runtime = handle.enter();
        let network = Network::new(&node, server.ending.subscribe());
        for listener in listeners {
            server.accepting.push(handle.spawn(Arc::clone(&network).accept(listener)?));
        }
        if node.access.has_files() {
            handle.spawn(reload(node));
        }
        Ok(server)
    }

    /// The address of the first listener, with the port that was found for it.
    pub fn local_addr(&self) -> SocketAddr {
        self.addresses.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], 0)))
    }

    /// The addresses of all listeners, in the order of the settings.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// What the clients of each listener are told to connect to, as `HOST:PORT`.
    pub fn advertised_addrs(&self) -> &[String] {
        &self.advertised
    }

    /// Ends: takes no more requests, answers producers whose records are on their way to the disk, and closes all connections. Clients
    /// look for the server until they are closed, too.
    pub fn close(self) {}
}

impl Drop for Server {
    fn drop(&mut self) {
        let Some(threads) = self.threads.take() else { return };
        self.share_members.note_ending();
        let _ = self.ending.send(true);
        let accepting = std::mem::take(&mut self.accepting);
        threads.end(async {
            let ended = async {
                for listener in accepting {
                    let _ = listener.await;
                }
            };
            let _ = timeout(ENDING_MAX, ended).await;
        });
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

async fn reload(node: Arc<Node>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let same = Arc::clone(&node);
        // In no lane: clients must not be able to delay the loss of their rights.
        let _ = tokio::task::spawn_blocking(move || same.access.reload()).await; // again in a moment
    }
}

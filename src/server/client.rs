//! Who is connected, and what a call may use on its behalf.

use std::fmt;
use std::net::SocketAddr;

use super::access::{Access, Operation, Resource};
use super::protocol::{Closing, ErrorCode, Refused};
use super::threads::{Lane, Lanes};
use crate::broker::Engine;
use crate::config::ServerConfig;
use crate::group::remote::MemberMemory;
use crate::share::remote::{RemoteMembers, Session};
use crate::sync::{Arc, Mutex, OnceLock};
use crate::topic::is_internal;

/// Longest id of a group, a member or a transaction, in bytes: it has to fit into a record's string, with a little more.
pub(super) const ID_LEN_MAX: usize = 32_700;

/// What all connections have in common.
pub(super) struct Node {
    pub(super) engine: Arc<Engine>,
    pub(super) config: ServerConfig,
    /// Kafka's `cluster.id` of the data directory.
    pub(super) cluster_id: String,
    /// Its `node.id`.
    pub(super) id: i32,
    pub(super) access: Access,
    pub(super) lanes: Lanes,
    pub(super) member_memory: MemberMemory,
    pub(super) share_members: Arc<RemoteMembers>,
}

/// A host by name or number, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// One connection, as calls see it.
pub(super) struct Client {
    pub(super) node: Arc<Node>,
    /// Where the client reaches this server.
    pub(super) server_address: Arc<Address>,
    pub(super) peer: SocketAddr,
    /// They end with the connection, and release their records.
    pub(super) share_sessions: Mutex<Vec<Arc<Session>>>,
    /// Who it is. Until that is known it may do nothing.
    principal: OnceLock<String>,
}

impl Client {
    pub(super) fn new(node: Arc<Node>, server_address: Arc<Address>, peer: SocketAddr) -> Self {
        Client { node, server_address, peer, share_sessions: Mutex::default(), principal: OnceLock::new() }
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.node.engine
    }

    /// Where it comes from, as Kafka shows it.
    pub(super) fn host(&self) -> String {
        format!("/{}", self.peer.ip())
    }

    pub(super) fn principal(&self) -> Option<&str> {
        self.principal.get().map(String::as_str)
    }

    /// Takes note of who it has proved to be. False if it was somebody else before.
    pub(super) fn identify(&self, principal: &str) -> bool {
        self.principal.get_or_init(|| principal.to_owned()) == principal
    }

    pub(super) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.principal().is_some_and(|principal| self.node.access.allows(principal, operation, resource))
    }

    /// Refuses what it may not do, and the names of groups that no client can have.
    pub(super) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Refused> {
        if !self.may(operation, resource) {
            tracing::debug!(peer = %self.peer, principal = self.principal(), "no rule allows {operation:?} on {resource:?}");
            return Err(Refused::from(match resource {
                Resource::Topic(_) | Resource::AnyTopic => ErrorCode::TopicAuthorizationFailed,
                Resource::Group(_) => ErrorCode::GroupAuthorizationFailed,
                Resource::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
                Resource::Cluster => ErrorCode::ClusterAuthorizationFailed,
            }));
        }
        let Resource::Group(group) = resource else { return Ok(()) };
        // The engine reads its own topics in groups of their names.
        let changes_the_engines = is_internal(group) && operation != Operation::Describe;
        let is_invalid = group.is_empty() || ID_LEN_MAX < group.len() || changes_the_engines;
        if is_invalid { Err(ErrorCode::InvalidGroupId.into()) } else { Ok(()) }
    }

    /// What it may do with something, one bit for each operation, if it `has_asked`.
    pub(super) fn operations(&self, resource: Resource<'_>, has_asked: bool) -> i32 {
        let allowed = resource.operations().iter().filter(|operation| self.may(**operation, resource));
        if has_asked { allowed.map(|operation| 1 << *operation as i32).sum() } else { i32::MIN }
    }

    /// Does on a thread that may wait what a task must not wait for.
    pub(super) async fn wait_for<T: Send + 'static>(
        self: &Arc<Self>,
        lane: Lane,
        work: impl FnOnce(&Client) -> T + Send + 'static,
    ) -> Result<T, Closing> {
        let client = Arc::clone(self);
        self.node.lanes.run(lane, move || work(&client)).await
    }
}

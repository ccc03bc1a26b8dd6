//! The state that request handlers use: the connected client, and the context shared by all connections.

use std::fmt;
use std::net::SocketAddr;

use super::access::{AccessControl, Operation, Resource};
use super::fetch_session::{FetchSessionPool, FetchSessions};
use super::log_rate_limiter::LogRateLimiter;
use super::protocol::{ApiError, Disconnect, ErrorCode};
use super::resource_limits::ResourceLimits;
use super::store_limit::StoreLimit;
use super::threads::{WorkQueue, WorkQueues};
use crate::broker::Engine;
use crate::config::ServerConfig;
use crate::group::wire::MemberMemoryBudget;
use crate::share::wire::{RemoteMembers, ShareSession};
use crate::sync::{Arc, Mutex, OnceLock};
use crate::topic::is_internal;

/// Maximum length in bytes of a group id, member id or transactional id. Internal records store these ids in strings of
/// at most 32,767 bytes, and the difference leaves space for a short suffix that the broker may append.
pub(super) const MAX_GROUP_MEMBER_OR_TXN_ID_BYTES: usize = 32_700;

/// The state shared by all connections of a server.
pub(super) struct ServerContext {
    pub(super) engine: Arc<Engine>,
    pub(super) config: ServerConfig,
    /// Kafka's `cluster.id` of the data directory.
    pub(super) cluster_id: String,
    /// Kafka's `node.id` of the data directory.
    pub(super) node_id: i32,
    pub(super) access: AccessControl,
    pub(super) work_queues: WorkQueues,
    pub(super) resource_limits: ResourceLimits,
    pub(super) store_limit: Option<StoreLimit>,
    pub(super) group_member_memory: MemberMemoryBudget,
    pub(super) fetch_session_pool: FetchSessionPool,
    pub(super) share_group_members: Arc<RemoteMembers>,
}

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostAndPort {
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for HostAndPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostAndPort { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// One connected client, as request handlers see it.
pub(super) struct Client {
    pub(super) server_context: Arc<ServerContext>,
    /// The advertised address at which this client reaches the server.
    pub(super) server_address: Arc<HostAndPort>,
    pub(super) peer: SocketAddr,
    pub(super) fetch_sessions: FetchSessions,
    /// The client's share sessions. They end with the connection, which releases their acquired records.
    pub(super) share_sessions: Mutex<Vec<Arc<ShareSession>>>,
    /// The authenticated principal. Until it is set, every operation is denied.
    principal: OnceLock<String>,
}

impl Client {
    pub(super) fn new(server_context: Arc<ServerContext>, server_address: Arc<HostAndPort>, peer: SocketAddr) -> Self {
        Client {
            server_context,
            server_address,
            peer,
            fetch_sessions: FetchSessions::default(),
            share_sessions: Mutex::default(),
            principal: OnceLock::new(),
        }
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.server_context.engine
    }

    /// Returns the client's IP address in Kafka's format, such as `/127.0.0.1`.
    pub(super) fn host(&self) -> String {
        format!("/{}", self.peer.ip())
    }

    pub(super) fn principal(&self) -> Option<&str> {
        self.principal.get().map(String::as_str)
    }

    /// Sets the authenticated principal. Returns `false` if the connection already authenticated as a different
    /// principal.
    pub(super) fn set_principal(&self, principal: &str) -> bool {
        self.principal.get_or_init(|| principal.to_owned()) == principal
    }

    pub(super) fn is_authorized(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.principal().is_some_and(|principal| self.server_context.access.allows(principal, operation, resource))
    }

    /// Returns whether a response may name `topic` although the request did not.
    pub(super) fn can_see_topic(&self, topic: &str) -> bool {
        self.is_authorized(Operation::Describe, Resource::Topic(topic))
    }

    /// Fails if the ACLs deny the operation, or if the resource is a group id that clients may not use.
    pub(super) fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        if !self.is_authorized(operation, resource) {
            tracing::debug!(peer = %self.peer, principal = self.principal(), "no rule allows {operation:?} on {resource:?}");
            return Err(ApiError::from(match resource {
                Resource::Topic(_) | Resource::AnyTopic => ErrorCode::TopicAuthorizationFailed,
                Resource::Group(_) => ErrorCode::GroupAuthorizationFailed,
                Resource::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
                Resource::Cluster => ErrorCode::ClusterAuthorizationFailed,
            }));
        }
        let Resource::Group(group) = resource else { return Ok(()) };
        // The broker reserves the name of each internal topic as a group id for its own use. Clients may only describe
        // such a group.
        let is_reserved = is_internal(group) && operation != Operation::Describe;
        let is_invalid = group.is_empty() || MAX_GROUP_MEMBER_OR_TXN_ID_BYTES < group.len() || is_reserved;
        if is_invalid { Err(ErrorCode::InvalidGroupId.into()) } else { Ok(()) }
    }

    /// Returns the operations that the client may perform on `resource` as Kafka's bit field, or `i32::MIN` unless
    /// `is_requested`.
    pub(super) fn authorized_operations(&self, resource: Resource<'_>, is_requested: bool) -> i32 {
        let allowed =
            resource.applicable_operations().iter().filter(|operation| self.is_authorized(**operation, resource));
        if is_requested { allowed.map(|operation| 1 << *operation as i32).sum() } else { i32::MIN }
    }

    /// Logs why a request was rejected, because many responses have no field for a message.
    pub(super) fn log_limit_exceeded(&self, reason: impl fmt::Display) {
        static LIMITER: LogRateLimiter = LogRateLimiter::new();
        if LIMITER.should_log() {
            tracing::warn!(peer = %self.peer, "rejected a request: {reason}");
        } else {
            tracing::debug!(peer = %self.peer, "rejected a request: {reason}");
        }
    }

    /// Runs blocking `work` on a separate thread, so that the connection's task does not block.
    pub(super) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        queue: WorkQueue,
        work: impl FnOnce(&Client) -> T + Send + 'static,
    ) -> Result<T, Disconnect> {
        let client = Arc::clone(self);
        self.server_context.work_queues.run(queue, move || work(&client)).await
    }
}

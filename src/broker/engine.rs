//! The state that a broker shares with its producers and consumers.

use std::fmt;

use super::directory::producer_ids::ProducerIds;
use super::monitoring::replica::ReplicaHook;
use super::schemas::SchemaCache;
use crate::clock::Clock;
use crate::collections::SortedMap;
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::group::GroupCoordinator;
use crate::jobs::Jobs;
use crate::schedule::Schedule;
use crate::share::ShareGroups;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, OnceLock, Ordering};
use crate::sys::ForkGuard;
use crate::topic::{DeferredAppends, Topics};
use crate::transaction::TransactionCoordinator;
use crate::wait::{Deadlines, Offload, Timer};

/// The broker state that producers and consumers use. They keep it alive after the broker is closed, but their calls
/// then fail.
pub(crate) struct Engine {
    pub(crate) topics: Arc<Topics>,
    pub(crate) coordinator: Arc<GroupCoordinator>,
    pub(crate) share_groups: Arc<ShareGroups>,
    pub(crate) transactions: Arc<TransactionCoordinator>,
    /// Records that are scheduled for later delivery.
    pub(crate) schedule: Arc<Schedule>,
    pub(crate) jobs: Arc<Jobs>,
    /// Runs the blocking calls of async tasks on `linger_timer`.
    pub(crate) offload: Arc<Offload>,
    pub(crate) deferred_appends: DeferredAppends,
    /// The worker pools of the queue handles.
    pub(crate) queue_pools: crate::wait::OpenHandles,
    pub(crate) clock: Arc<dyn Clock>,
    /// The timer for short tasks that never block on disk I/O.
    pub(crate) timer: Arc<Timer>,
    /// The timer for tasks that may block on disk I/O, such as writing batches whose linger time has passed.
    pub(crate) linger_timer: Arc<Timer>,
    /// The deadlines of async waits, driven by `timer`.
    pub(crate) deadlines: Arc<Deadlines>,
    pub(crate) config: BrokerConfig,
    pub(crate) producer_ids: ProducerIds,
    pub(super) schemas: Mutex<SchemaCache>,
    /// Held while deletions are compared with the readers, so that no caller sees the counts in between.
    pub(super) deletion_check: Mutex<()>,
    /// Number of consumers created so far, used to generate their client ids.
    pub(crate) consumers_created: AtomicU64,
    /// The statistics of each mirror to a Kafka cluster, keyed by mirror id.
    pub(crate) mirror_metrics: Mutex<SortedMap<String, MirrorMetrics>>,
    /// The writer of the replica, if there is one.
    pub(crate) replica: OnceLock<Arc<dyn ReplicaHook>>,
    /// Counts the open consumers that have automatic commits enabled. Each holds a clone of this `Arc`, and shutdown
    /// reads the reference count.
    pub(crate) auto_commit_consumer_refcount: Arc<()>,
    /// Set once at the start of shutdown, before any component is closed.
    pub(super) closed: AtomicBool,
    /// See [`Broker::is_wanted`](super::Broker::is_wanted). A stale `false` only delays the handover.
    pub(super) is_wanted: AtomicBool,
    /// The process that opened the broker and runs its threads, for detecting use after a fork.
    pub(super) fork_guard: ForkGuard,
}

/// The statistics of one mirror, for metrics.
#[derive(Clone, Debug, Default)]
pub(crate) struct MirrorMetrics {
    pub(crate) records_mirrored: u64,
    pub(crate) backlog: u64,
    pub(crate) lag: std::time::Duration,
    pub(crate) records_lost: u64,
    /// Whether the mirror currently cannot replicate any records.
    pub(crate) is_failing: bool,
    /// The most recent error, and the last time it occurred.
    pub(crate) last_error: Option<(Error, crate::types::Timestamp)>,
}

impl fmt::Debug for Engine {
    /// Leaves out the topics and groups, whose `Debug` output can be megabytes long. Producers and consumers include
    /// the engine in their own `Debug` output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Engine {
    /// Fails in a child process that was forked from the broker's process. See [`ForkGuard`].
    pub(crate) fn check_not_forked(&self) -> Result<()> {
        self.fork_guard.check().map_err(Error::illegal_state)
    }

    /// Fails once shutdown has started, and in a forked child process.
    pub(crate) fn check_open(&self) -> Result<()> {
        self.check_not_forked()?;
        if self.closed.load(Ordering::Acquire) { Err(Error::closed()) } else { Ok(()) }
    }
}

//! What the clients of a broker share.

use std::collections::BTreeMap;
use std::fmt;

use super::directory::producer_ids::ProducerIds;
use super::schemas::KnownSchemas;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Coordinator;
use crate::schedule::Schedule;
use crate::share::ShareGroups;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::sys::Process;
use crate::topic::Topics;
use crate::transaction::TransactionCoordinator;
use crate::wait::{Deadlines, Timer};

/// What producers and consumers use of their broker. They keep it alive; the broker's close ends their work.
pub(crate) struct Engine {
    pub(crate) topics: Arc<Topics>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) shares: Arc<ShareGroups>,
    pub(crate) transactions: Arc<TransactionCoordinator>,
    /// Records for later.
    pub(crate) schedule: Arc<Schedule>,
    pub(crate) clock: Arc<dyn Clock>,
    /// For what is quickly done.
    pub(crate) timer: Arc<Timer>,
    /// For batches that linger: writing them may take as long as the disk likes.
    pub(crate) lingering: Arc<Timer>,
    /// Ends the waits of tasks, by the first of the two.
    pub(crate) deadlines: Arc<Deadlines>,
    pub(crate) config: BrokerConfig,
    pub(crate) producer_ids: ProducerIds,
    pub(super) schemas: Mutex<KnownSchemas>,
    /// Number of consumers that were made, for their names.
    pub(crate) consumers: AtomicU64,
    /// What mirrors to a cluster have done and have to do, by their ids.
    pub(crate) mirrors: Mutex<BTreeMap<String, MirrorCounts>>,
    /// Held by every consumer that commits by itself.
    pub(crate) committers: Arc<()>,
    /// Set once, by the broker's close, before anything is closed.
    pub(super) closed: AtomicBool,
    /// The one that has the broker's threads.
    pub(super) process: Process,
}

/// A mirror in numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct MirrorCounts {
    pub(crate) handed_over: u64,
    pub(crate) backlog: u64,
    pub(crate) lag: std::time::Duration,
    pub(crate) lost: u64,
    /// Whether nothing can be handed over at the moment.
    pub(crate) is_failing: bool,
    /// With the last time at which it held.
    pub(crate) last_error: Option<(Error, crate::types::Timestamp)>,
}

impl fmt::Debug for Engine {
    /// Without topics and groups, which are megabytes: everybody who uses the engine shows it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Engine {
    /// Refuses work in a process that was forked off the broker's: see [`Process`].
    pub(crate) fn check_process(&self) -> Result<()> {
        self.process.check().map_err(Error::illegal_state)
    }

    /// Refuses work once the broker is being closed, and in a process that was forked off.
    pub(crate) fn check_open(&self) -> Result<()> {
        self.check_process()?;
        if self.closed.load(Ordering::Acquire) { Err(Error::new(ErrorKind::Closed)) } else { Ok(()) }
    }
}

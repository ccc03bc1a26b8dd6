//! What the broker knows of the writer of its replica, which is in a higher layer.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use crate::error::{ReplicaFailure, Result};
use crate::ipc::{wire_enum, wire_struct};
use crate::types::Timestamp;

/// The writer of a broker's replica.
pub(crate) trait ReplicaHook: Any + fmt::Debug + Send + Sync {
    fn stats(&self) -> ReplicaStats;

    /// Flushes the replica, stops, and calls `close_logs`. Fails if the replica lacks anything that was appended before that.
    fn close(&self, close_logs: &mut dyn FnMut()) -> Result<()>;
}

/// What the writer of a replica is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaState {
    /// It has not yet published a point since the broker was opened.
    #[default]
    Starting,
    /// Its last attempt has succeeded.
    Running,
    /// Its last attempt has failed, and it tries again.
    Failing,
    /// The replica belongs to another directory. The writer has stopped until a takeover.
    Fenced,
}

impl ReplicaState {
    /// Returns the name in lower case, as the metrics have it.
    pub fn name(self) -> &'static str {
        match self {
            ReplicaState::Starting => "starting",
            ReplicaState::Running => "running",
            ReplicaState::Failing => "failing",
            ReplicaState::Fenced => "fenced",
        }
    }
}

/// The progress of a broker's replica. Counts start when the broker opens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStats {
    /// What the writer is doing.
    pub state: ReplicaState,
    /// How long ago the replica was last known to have everything, or zero if it has. It grows while the writer hangs, and
    /// continues after a restart.
    pub lag: Duration,
    /// The bytes of batches that were appended after the newest point. Before the first point, all bytes count.
    pub lag_bytes: u64,
    /// The time of the newest point that this broker has published.
    pub newest_point: Option<Timestamp>,
    /// When an attempt last failed, and why. It stays after later attempts have succeeded.
    pub last_error: Option<(Timestamp, String)>,
    /// The class of that error.
    pub last_failure: Option<ReplicaFailure>,
    /// The number of requests to the store. A listing or deletion counts once for each 1,000 objects.
    pub requests: u64,
    /// The number of those requests that were to create an object.
    pub puts: u64,
    /// The bytes of the objects that were created.
    pub uploaded_bytes: u64,
    /// The number of offsets that were written and deleted between two points, so that no point has them.
    pub gap_records: u64,
    /// The number of missing or damaged objects that the last daily check has found.
    pub damaged_objects: u64,
}

wire_enum! { ReplicaState { 0 Starting, 1 Running, 2 Failing, 3 Fenced } }
wire_struct! {
    ReplicaStats {
        state, lag, lag_bytes, newest_point, last_error, last_failure, requests, puts, uploaded_bytes, gap_records, damaged_objects
    }
}

//! The interfaces of a pool of workers and of a delivery, whether the queue is local, in another process or on a cluster.

use std::time::{Duration, Instant};

use super::gate::PoolGate;
use crate::clock::Clock;
use crate::error::Result;
use crate::jobs::JobId;
use crate::share::{DeliveryStanding, Priority};
use crate::wait::{Deadlines, Waiters, contain_panic};

/// A pool of workers, apart from its acquisitions.
pub(super) trait Pool: Sync {
    fn group_name(&self) -> &str;

    fn gate(&self) -> &PoolGate;

    fn check_open(&self) -> Result<()>;

    fn clock(&self) -> &dyn Clock;

    fn deadlines(&self) -> &Deadlines;

    /// Returns the waiters that are woken when the standing of a delivery changes, and when the pool or its broker closes.
    fn watchers(&self) -> &Waiters;

    /// Ends the waits for a record, after the gate was closed.
    fn wake_idle_workers(&self);

    /// Releases the records that are still acquired, leaves the group, and returns their number.
    fn release_all(&self) -> Result<u64>;
}

/// A worker's hold on one record, apart from its end.
pub(super) trait Lease {
    fn pool(&self) -> &dyn Pool;

    fn id(&self) -> JobId;

    fn priority(&self) -> Priority;

    fn delivery_count(&self) -> i16;

    fn is_last_attempt(&self) -> bool;

    fn set_progress(&self, text: String) -> Result<()>;

    fn max_result_bytes(&self) -> Result<usize>;

    fn set_result(&self, result: Vec<u8>);

    fn renew(&self) -> Result<()>;

    /// Returns when the time limit ends.
    fn deadline(&self) -> Instant;

    fn standing(&self) -> DeliveryStanding;

    /// Returns how long an async handler may continue after its job was cancelled.
    fn cancel_grace(&self) -> Duration;

    fn log_failure(&self, reason: &str) {
        if self.pool().check_open().is_ok() && self.standing() != DeliveryStanding::CancelRequested {
            let (queue, attempt) = (self.pool().group_name(), self.delivery_count());
            contain_panic(|| tracing::warn!(queue, job.id = %self.id(), attempt, reason, "a job has failed"));
        }
    }
}

/// Returns the reason with which a job fails if its delivery is dropped.
pub(super) fn reason_for_drop() -> String {
    if std::thread::panicking() { "the worker panicked" } else { "the worker dropped it" }.to_owned()
}

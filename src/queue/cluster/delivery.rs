//! A job that a worker has received from a cluster.

use std::time::{Duration, Instant};

use super::job::{Job, unsupported};
use super::member::Outcome;
use super::pool::{ClusterPool, JobNumber};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::JobId;
use crate::queue::end::End;
use crate::queue::job_record::JobRecord;
use crate::queue::source::{Lease, Pool, reason_for_drop};
use crate::share::{DeliveryStanding, Priority, ShareAck};
use crate::sync::Arc;
use crate::wait::Reply;

#[derive(Debug)]
pub(in crate::queue) struct ClusterDelivery {
    record: JobRecord,
    lease: ClusterLease,
}

/// A delivery that the pool's gate counts.
#[derive(Debug)]
struct ClusterLease {
    pool: Arc<ClusterPool>,
    number: JobNumber,
    job: Arc<Job>,
    deadline: Instant,
    /// Whether dropping the delivery returns the job without using an attempt, instead of failing it.
    is_released_on_drop: bool,
}

impl ClusterDelivery {
    pub(super) fn new(pool: Arc<ClusterPool>, number: JobNumber, job: Arc<Job>, deadline: Instant) -> Result<Self> {
        let lease = ClusterLease { pool, number, job, deadline, is_released_on_drop: false };
        Ok(ClusterDelivery { record: JobRecord::from_consumed(&lease.job.record)?, lease })
    }

    pub(in crate::queue) fn record(&self) -> &JobRecord {
        &self.record
    }

    pub(in crate::queue) fn lease(&self) -> &dyn Lease {
        &self.lease
    }

    pub(in crate::queue) fn release_on_drop(&mut self) {
        self.lease.is_released_on_drop = true;
    }

    /// Ends the job. The acknowledgement resolves once the cluster has stored the outcome.
    pub(in crate::queue) fn end(self, end: End) -> ShareAck {
        let (outcome, refusal) = match end {
            End::Accept => (Outcome::Done, None),
            End::Fail(reason) => (Outcome::Failed(reason), None),
            End::Reject(reason) => (Outcome::Rejected(reason), None),
            End::Postpone(delay) if delay.is_zero() || self.lease.pool.gate().is_closing() => (Outcome::Returned, None),
            // Without the delay, a job that used no attempt would run in a tight loop.
            End::Postpone(_) => {
                let error = unsupported("postponing a job, so the attempt has failed");
                (Outcome::Failed(error.to_string()), Some(error))
            }
        };
        let reply = self.lease.end(outcome);
        ShareAck::from_reply(refusal.map_or(reply, |error| Reply::ready(Err(error))))
    }
}

impl ClusterLease {
    fn end(&self, outcome: Outcome) -> Reply<()> {
        if let Outcome::Failed(reason) | Outcome::Rejected(reason) = &outcome {
            self.log_failure(reason);
        }
        let lost = || Error::new(ErrorKind::InvalidRecordState { offset: self.job.record.offset });
        self.pool.end(self.number, outcome).unwrap_or_else(|| Reply::ready(Err(lost())))
    }
}

impl Lease for ClusterLease {
    fn pool(&self) -> &dyn Pool {
        &*self.pool
    }

    fn id(&self) -> JobId {
        self.job.id
    }

    fn priority(&self) -> Priority {
        Priority::Normal
    }

    fn delivery_count(&self) -> i16 {
        self.job.used_attempts.saturating_add(1)
    }

    fn set_progress(&self, _: String) -> Result<()> {
        Err(unsupported("the progress of a job"))
    }

    fn max_result_bytes(&self) -> Result<usize> {
        Err(unsupported("the result of a job"))
    }

    fn set_result(&self, _: Vec<u8>) {} // `max_result_bytes` has refused it

    fn renew(&self) -> Result<()> {
        Err(unsupported("renewing the lock of a job"))
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn standing(&self) -> DeliveryStanding {
        if self.pool.is_running(self.number) { DeliveryStanding::Acquired } else { DeliveryStanding::Lost }
    }

    fn cancel_grace(&self) -> Duration {
        Duration::ZERO // a job on a cluster is never cancelled
    }
}

impl Drop for ClusterLease {
    fn drop(&mut self) {
        if self.pool.is_running(self.number) {
            self.end(if self.is_released_on_drop { Outcome::Returned } else { Outcome::Failed(reason_for_drop()) });
        }
        self.pool.gate().leave();
    }
}

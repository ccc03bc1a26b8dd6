//! A job that a worker has received from a cluster.

use std::time::{Duration, Instant};

use super::held::Attempt;
use super::job::unsupported;
use super::pool::{ClusterPool, JobNumber};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::JobId;
use crate::queue::end::End;
use crate::queue::job_record::JobRecord;
use crate::queue::signal::effective_end;
use crate::queue::source::{Lease, Pool, reason_for_drop};
use crate::share::{DeliveryStanding, Priority, ShareAck};
use crate::sync::{Arc, Mutex};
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
    attempt: Arc<Attempt>,
    deadline: Mutex<Instant>,
    /// Whether dropping the delivery returns the job without using an attempt, instead of failing it.
    is_released_on_drop: bool,
}

impl ClusterDelivery {
    pub(super) fn new(
        pool: Arc<ClusterPool>,
        number: JobNumber,
        attempt: Arc<Attempt>,
        deadline: Instant,
    ) -> Result<Self> {
        let lease = ClusterLease { pool, number, attempt, deadline: Mutex::new(deadline), is_released_on_drop: false };
        Ok(ClusterDelivery { record: JobRecord::from_consumed(&lease.attempt.job.content.record)?, lease })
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
        ShareAck::from_reply(self.lease.end(Some(end)))
    }
}

impl ClusterLease {
    /// Ends the delivery. Without an `end`, the job is returned and uses no attempt.
    fn end(&self, end: Option<End>) -> Reply<()> {
        let outcome = end.map(|end| effective_end(self, end));
        if let Some(End::Fail(reason) | End::Reject(reason) | End::RetryAfter(_, reason)) = &outcome {
            self.log_failure(reason);
        }
        self.pool.end(self.number, outcome).unwrap_or_else(|| Reply::ready(Err(self.lost())))
    }

    fn lost(&self) -> Error {
        Error::new(ErrorKind::InvalidRecordState { offset: self.attempt.job.content.record.offset })
    }
}

impl Lease for ClusterLease {
    fn pool(&self) -> &dyn Pool {
        &*self.pool
    }

    fn id(&self) -> JobId {
        self.attempt.job.content.id
    }

    fn priority(&self) -> Priority {
        Priority::Normal
    }

    fn delivery_count(&self) -> i16 {
        self.attempt.count.total
    }

    fn is_last_attempt(&self) -> bool {
        self.pool.attempt_limit().is_reached(self.attempt.count.attempts())
    }

    fn set_progress(&self, _: String) -> Result<()> {
        Err(unsupported("the progress of a job"))
    }

    fn max_result_bytes(&self) -> Result<usize> {
        Err(unsupported("the result of a job"))
    }

    fn set_result(&self, _: Vec<u8>) {} // `max_result_bytes` has refused it

    fn renew(&self) -> Result<()> {
        *self.deadline.lock() = self.pool.renew(self.number).ok_or_else(|| self.lost())?;
        Ok(())
    }

    fn deadline(&self) -> Instant {
        *self.deadline.lock()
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
            self.end((!self.is_released_on_drop).then(|| End::Fail(reason_for_drop())));
        }
        self.pool.gate().leave();
    }
}

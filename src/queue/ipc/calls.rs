//! The requests of workers in another process. [`LentJobs`](super::LentJobs) serves them.

use std::time::Duration;

use crate::ipc::{Added, calls, wire_enum, wire_struct};
use crate::jobs::JobId;
use crate::queue::end::End;
use crate::share::{DeliveryStanding, JobLocation, Priority};
use crate::sync::Arc;
use crate::types::ConsumedRecord;

/// The number of a delivery. It is random across sessions, so that a claim can keep it and an owner never mistakes it.
pub(super) type DeliveryNumber = u64;

calls! {
    /// Acquires a job. Without one, it waits.
    50 LongPoll TakeJob {
        pool: PoolSpec,
        is_for_handler: bool,
        /// Whether to acquire after the wait. Otherwise the response only says that it is worth asking again.
        acquires_after_wait: bool,
    } -> Option<LentJob>;
    /// Ends a delivery. Without an `end`, the job is released and uses no attempt. A repetition finds no delivery.
    51 Deduplicated EndJob { delivery: DeliveryNumber, end: Option<End>, result: Option<Vec<u8>>, waits_for_sync: bool } -> ();
    /// Renews a delivery's lock, and returns the time until it expires.
    52 LongPoll RenewJob { delivery: DeliveryNumber } -> Duration;
    53 LongPoll SetJobProgress { delivery: DeliveryNumber, text: String } -> ();
    /// Waits until deliveries of the pool have been cancelled or released, and returns them.
    54 LongPoll WatchJobs { pool: PoolSpec } -> Vec<(DeliveryNumber, DeliveryStanding)>;
    /// Releases the jobs of a pool without using attempts, and returns their number.
    55 Idempotent ClosePool { pool: u64 } -> u64;
    /// Takes back the jobs of an earlier session, and returns those that are gone. It also announces that the client makes such claims.
    /// `process` is equal for the clients of one process, which crash together.
    56 Opening ReclaimJobs { pool: PoolSpec, process: u64, claims: Vec<Claim> } -> Vec<DeliveryNumber>;
}

/// A job that a worker has received and not ended.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(in crate::queue) delivery: DeliveryNumber,
    pub(in crate::queue) id: JobId,
    pub(in crate::queue) location: JobLocation,
    pub(in crate::queue) delivery_count: i16,
    pub(in crate::queue) time_left: Duration,
    pub(in crate::queue) is_for_handler: bool,
    /// Whether an owner has already taken the job away, so that only its handler matters.
    pub(in crate::queue) is_lost: bool,
}

/// A pool of workers. The owner opens it when a request first names it, so that a new session needs no setup.
#[derive(Clone, Debug)]
pub(crate) struct PoolSpec {
    /// A number that is unique in the client.
    pub(super) number: u64,
    pub(super) queue: Arc<str>,
    /// Only clients of release 58814e4d set it. The owner uses the stored setting instead.
    pub(super) job_timeout: Option<Duration>,
}

/// A job that the owner has acquired for a remote worker.
#[derive(Clone, Debug)]
pub(crate) struct LentJob {
    pub(super) record: ConsumedRecord,
    pub(super) terms: LeaseTerms,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseTerms {
    pub(super) delivery: DeliveryNumber,
    pub(super) id: JobId,
    pub(super) priority: Priority,
    pub(super) delivery_count: i16,
    pub(super) time_left: Duration,
    pub(super) cancel_grace: Duration,
    pub(super) max_result_bytes: usize,
    pub(super) is_last_attempt: Added<bool>,
}

wire_struct! {
    PoolSpec { number, queue, job_timeout }
    LentJob { record, terms }
    Claim { delivery, id, location, delivery_count, time_left, is_for_handler, is_lost }
    JobLocation { priority, partition, offset }
    LeaseTerms { delivery, id, priority, delivery_count, time_left, cancel_grace, max_result_bytes, is_last_attempt }
}

wire_enum! { End { 0 Accept, 1 Fail(reason), 2 Postpone(delay), 3 Reject(reason), 4 RetryAfter(delay, reason) } }

//! The parts of a share group that only job queues use, and their interface to the [`jobs`](crate::jobs) layer.
//!
//! A queue is a topic with a share group of the same name. Its jobs of high and low [`Priority`] are in two more topics.
//! All share-partitions of a queue share one [`QueueControls`], through which the jobs layer pauses the queue and
//! subscribes to events. They call that layer through [`QueueObserver`].
//!
//! Nothing here is stored. The jobs layer restores it before any record can be acquired.

mod access;
mod controls;
mod deletion;
mod key_slots;
mod priority;
mod rate_limit;
mod wait;

pub(crate) use controls::{QueueControls, QueueEvent, RecordEnd};
pub(super) use controls::{QueueLink, QueueRegistry};
pub(super) use key_slots::{KeySlots, SlotDecision};
pub use priority::Priority;
pub(super) use rate_limit::{RateLimit, RateLimiter};
pub use wait::{Wait, WaitReason};

use super::SharePartition;
use crate::error::Result;
use crate::log::{Log, SpaceReclaimUrgency};
use crate::record::{Headers, Record};
use crate::sync::Arc;
use crate::topic::{OutcomeScope, Partition, PendingWrite};
pub(crate) use crate::types::JOB_HEADER_PREFIX;
use crate::types::Offset;

/// Returns whether the jobs layer has added headers to `record`.
pub(crate) fn has_job_headers(record: &Record<'_>) -> bool {
    record.headers().next().is_some_and(|header| header.key_bytes().starts_with(JOB_HEADER_PREFIX.as_bytes()))
}

/// The header with a job's own limit of attempts, as a decimal number.
pub(crate) const ATTEMPTS_HEADER: &str = "__job.attempts";

/// Parses the value of [`ATTEMPTS_HEADER`].
pub(crate) fn parse_attempts(value: &[u8]) -> Option<i16> {
    str::from_utf8(value).ok()?.parse().ok().filter(|count| 0 < *count)
}

/// Returns the value of one of the leading job headers.
pub(crate) fn job_header<'a>(headers: Headers<'a>, name: &str) -> Option<&'a [u8]> {
    let mut leading = headers.take_while(|header| header.key_bytes().starts_with(JOB_HEADER_PREFIX.as_bytes()));
    leading.find(|header| header.key_bytes() == name.as_bytes())?.value()
}

pub(super) fn delivery_limit_of(record: &Record<'_>) -> Option<i16> {
    parse_attempts(job_header(record.headers(), ATTEMPTS_HEADER)?)
}

/// The position of a record in the topics of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct JobLocation {
    pub(crate) priority: Priority,
    pub(crate) partition: i32,
    pub(crate) offset: Offset,
}

impl JobLocation {
    /// Returns the location of `offset` in the same partition.
    pub(crate) fn with_offset(self, offset: Offset) -> Self {
        JobLocation { offset, ..self }
    }
}

/// A job that was rejected or has no attempts left.
#[derive(Debug)]
pub(crate) struct DeadJob<'a> {
    pub(crate) location: JobLocation,
    /// The job's record, or `None` if it is corrupt.
    pub(crate) record: Option<&'a Record<'a>>,
    pub(crate) attempts: i16,
    pub(crate) reason: &'a str,
}

/// What the jobs layer has recorded about a [`DeadJob`].
#[derive(Debug, Default)]
pub(crate) struct DeathRecord {
    /// Whether the job was cancelled or completed earlier, so that it gets no dead letter.
    pub(crate) has_other_outcome: bool,
    /// The job's id as text, for the dead letter.
    pub(crate) id: Option<String>,
    /// A partition and an end offset that must be durable before the job is archived.
    pub(crate) write: Option<(Arc<Partition>, Offset)>,
}

/// The decision about a record with job headers that is next in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Deliver,
    /// The job must wait for another one.
    Defer,
    /// The job has ended, so the record is archived.
    Withdraw,
}

/// The calls that share-partitions make into the jobs layer. No lock of a share-partition is held, unless noted.
pub(crate) trait QueueObserver: Send + Sync {
    /// Decides whether a record with [job headers](has_job_headers) may be delivered now.
    ///
    /// The caller holds the share-partition's `reader` lock, so this must neither sync nor wake a task.
    fn admit(&self, share: &SharePartition, record: &Record<'_>) -> Admission;

    /// Consumes the queue's [events](QueueControls::take_events).
    fn on_events(&self, queue: &QueueControls);

    /// Appends what the success of these jobs must store before a share consumer accepts them, and returns that write.
    fn before_accept(&self, queue: &QueueControls, first: JobLocation, last: Offset) -> Result<Option<PendingWrite>>;

    /// Withdraws the cancelled jobs again, after a share-partition of the queue was created or reset.
    fn on_delivery_state_reset(&self, queue: &QueueControls) -> Result<()>;

    /// Frees the space of scheduled jobs that will never run. Returns the bytes freed, and the first error. Wakers are deferred.
    fn reclaim_scheduled_jobs(
        &self,
        urgency: SpaceReclaimUrgency,
        is_included: &dyn Fn(&Log) -> bool,
    ) -> (u64, Result<()>);

    /// Implements [`QueueSpace::give_up_outcomes`](crate::topic::QueueSpace::give_up_outcomes).
    fn give_up_outcomes(&self, scope: OutcomeScope, wanted_bytes: &dyn Fn() -> u64) -> Result<bool>;

    /// Records that a job is dead. After an error, the job stays in its queue and the call is repeated.
    fn record_death(&self, queue: &QueueControls, job: DeadJob<'_>) -> Result<DeathRecord>;
}

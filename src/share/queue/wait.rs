//! The reason why the jobs of a queue are not running.

use std::fmt;

use super::JobLocation;
use crate::error::{Error, Result};
use crate::share::groups::ShareGroups;
use crate::share::partition::WaitFacts;
use crate::types::Timestamp;
use crate::wait::Waiters;

/// Why a job, or the next job of a queue, is not running. [`Queue::why_waiting`](crate::queue::Queue::why_waiting) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wait {
    /// What keeps the job from starting.
    pub reason: WaitReason,
    /// Since when a job has waited for a worker or for its key, in milliseconds since the Unix epoch. For a queue, it is that
    /// of the job which has waited longest. It is `None` if there is no such job.
    pub runnable_since: Option<Timestamp>,
}

/// What keeps a job from starting. Times are in milliseconds since the Unix epoch. `Display` explains the reason, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitReason {
    /// No worker waits for a job, has one, or has taken one in the last second.
    NoWorker,
    /// The workers have other jobs.
    WorkersBusy,
    /// The queue is [paused](crate::queue::Queue::pause).
    Paused,
    /// The [rate limit](crate::queue::QueueConfig::rate_limit) allows no start.
    RateLimit {
        /// When it allows the next one.
        until: Timestamp,
    },
    /// An earlier job with the same key is unfinished.
    KeyBusy,
    /// The job has failed or was postponed.
    Retry {
        /// When it is due.
        until: Timestamp,
    },
    /// The job has not entered the queue yet.
    Scheduled {
        /// When it is due.
        until: Timestamp,
    },
    /// A job that may crash the process runs alone.
    CrashSearch,
    /// The jobs cannot be read, or their state cannot be written.
    Storage {
        /// The error.
        error: String,
    },
    /// So many jobs are running or waiting that a limit is reached.
    Limit {
        /// The key of the setting.
        setting: String,
    },
}

impl WaitReason {
    /// Returns the name of the variant in snake case, such as `"no_worker"`.
    pub fn name(&self) -> &'static str {
        match self {
            WaitReason::NoWorker => "no_worker",
            WaitReason::WorkersBusy => "workers_busy",
            WaitReason::Paused => "paused",
            WaitReason::RateLimit { .. } => "rate_limit",
            WaitReason::KeyBusy => "key_busy",
            WaitReason::Retry { .. } => "retry",
            WaitReason::Scheduled { .. } => "scheduled",
            WaitReason::CrashSearch => "crash_search",
            WaitReason::Storage { .. } => "storage",
            WaitReason::Limit { .. } => "limit",
        }
    }

    /// Returns when the reason ends by itself, if that is known.
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            WaitReason::RateLimit { until } | WaitReason::Retry { until } | WaitReason::Scheduled { until } => {
                Some(*until)
            }
            _ => None,
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WaitReason::NoWorker => "the queue has no worker",
            WaitReason::WorkersBusy => "all workers are busy",
            WaitReason::Paused => "the queue is paused",
            WaitReason::RateLimit { .. } => "the rate limit is reached",
            WaitReason::KeyBusy => "an earlier job with the same key is unfinished",
            WaitReason::Retry { .. } => "the next attempt is not due",
            WaitReason::Scheduled { .. } => "the job is not due",
            WaitReason::CrashSearch => "a job that may crash the process runs alone",
            WaitReason::Storage { error } => return write!(f, "the storage is unavailable: {error}"),
            WaitReason::Limit { setting } => return write!(f, "the limit {setting} is reached"),
        })
    }
}

impl Wait {
    pub(crate) fn new(reason: WaitReason, runnable_since: Option<Timestamp>) -> Self {
        Wait { reason, runnable_since }
    }

    pub(crate) fn for_error(error: &Error) -> Self {
        Wait::new(WaitReason::Storage { error: error.to_string() }, None)
    }
}

impl ShareGroups {
    /// Returns why the job at `job`, or else the next job of a queue, is not running, apart from a pause. Returns `None` if none waits.
    pub(crate) fn why_waiting(&self, queue: &str, job: Option<JobLocation>) -> Result<Option<Wait>> {
        let group = self.existing_group(queue)?;
        let (mut facts, mut has_worker) = (Vec::new(), !Waiters::are_both_empty([group.waiters(); 2]));
        for share in group.share_partitions() {
            has_worker |= share.has_recent_delivery();
            let Some((_, first)) = share.queue_location(0) else { continue };
            if job.is_none_or(|job| job.with_offset(0) == first) {
                facts.push(share.wait_facts(job.map(|job| job.offset))?);
            }
        }
        let next = facts.iter().filter(|facts| facts.runnable_since.is_some()).min_by_key(|facts| facts.runnable_since);
        let failure = facts.iter().find_map(|facts| facts.failure.as_ref());
        let blocked_since = facts.iter().filter_map(|facts| facts.blocked_since).min();
        let since = next.and_then(|next| next.runnable_since).into_iter().chain(blocked_since).min();
        let reason = match (failure, next) {
            (Some(error), _) => Some(Wait::for_error(error).reason),
            (None, Some(_)) if !has_worker => Some(WaitReason::NoWorker),
            (None, Some(next)) if next.obstacle.is_none() && since < next.runnable_since => Some(WaitReason::KeyBusy),
            (None, Some(next)) => Some(next.obstacle.clone().unwrap_or(WaitReason::WorkersBusy)),
            (None, None) if blocked_since.is_some() => Some(WaitReason::KeyBusy),
            (None, None) => {
                let retry = facts
                    .iter()
                    .filter_map(|facts| facts.waits.next_retry)
                    .min()
                    .map(|until| WaitReason::Retry { until });
                let is_key_busy = |facts: &WaitFacts| facts.waits.waits_for_key;
                retry.or_else(|| facts.iter().any(is_key_busy).then_some(WaitReason::KeyBusy))
            }
        };
        Ok(reason.map(|reason| Wait::new(reason, since)))
    }
}

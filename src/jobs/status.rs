//! The status of a job.

use std::fmt;

use crate::types::Timestamp;

/// The status of a job. Times are in milliseconds since the Unix epoch.
///
/// `Display` prints the [name](JobStatus::name). With the feature `serde`, a status is serialized as a map with that name
/// under `status`, and with its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobStatus {
    /// The job has not entered the queue yet.
    Scheduled {
        /// When it is due.
        due_at: Timestamp,
    },
    /// The job waits for a worker, and has not used an attempt.
    Waiting,
    /// A worker has the job.
    #[non_exhaustive]
    Running {
        /// The number of this delivery, counted from 1.
        attempt: i16,
        /// When the worker took the job.
        started_at: Timestamp,
        /// The latest [progress](crate::queue::Delivery::set_progress) of this attempt.
        progress: Option<String>,
        /// Whether the job was [cancelled](crate::queue::Queue::cancel). It is still done if this attempt succeeds.
        is_cancel_requested: bool,
    },
    /// The job has failed, was postponed, or was interrupted by a crash. It will be delivered again.
    #[non_exhaustive]
    Retrying {
        /// The number of attempts so far.
        attempts: i16,
        /// The earliest time of the next attempt.
        next_attempt_at: Timestamp,
        /// Why the job last failed, if it has.
        last_failure: Option<String>,
    },
    /// The job has succeeded.
    Done {
        /// The [result](crate::queue::Delivery::set_result), if the handler has set one and the queue still keeps it.
        result: Option<Vec<u8>>,
    },
    /// The job was rejected, or has no attempts left.
    #[non_exhaustive]
    Dead {
        /// The number of attempts.
        attempts: i16,
        /// Why the last attempt failed.
        last_failure: String,
    },
    /// The job was cancelled, or was replaced by another job.
    Cancelled,
    /// The job is older than what the queue remembers, was deleted unfinished, or never existed.
    Unknown,
}

impl JobStatus {
    /// Returns the name of the variant in lowercase, such as `"running"`.
    pub fn name(&self) -> &'static str {
        match self {
            JobStatus::Scheduled { .. } => "scheduled",
            JobStatus::Waiting => "waiting",
            JobStatus::Running { .. } => "running",
            JobStatus::Retrying { .. } => "retrying",
            JobStatus::Done { .. } => "done",
            JobStatus::Dead { .. } => "dead",
            JobStatus::Cancelled => "cancelled",
            JobStatus::Unknown => "unknown",
        }
    }

    /// Returns whether the job is done, dead, cancelled or unknown. Only a redrive makes such a job run again.
    pub fn is_finished(&self) -> bool {
        matches!(self, JobStatus::Done { .. } | JobStatus::Dead { .. } | JobStatus::Cancelled | JobStatus::Unknown)
    }
}

impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A result is serialized as a string if it is valid UTF-8, and as bytes otherwise.
#[cfg(feature = "serde")]
impl serde::Serialize for JobStatus {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;

        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("status", self.name())?;
        match self {
            JobStatus::Scheduled { due_at } => map.serialize_entry("due_at", due_at)?,
            JobStatus::Running { attempt, started_at, progress, is_cancel_requested } => {
                map.serialize_entry("attempt", attempt)?;
                map.serialize_entry("started_at", started_at)?;
                map.serialize_entry("progress", progress)?;
                map.serialize_entry("is_cancel_requested", is_cancel_requested)?;
            }
            JobStatus::Retrying { attempts, next_attempt_at, last_failure } => {
                map.serialize_entry("attempts", attempts)?;
                map.serialize_entry("next_attempt_at", next_attempt_at)?;
                map.serialize_entry("last_failure", last_failure)?;
            }
            JobStatus::Done { result } => match result.as_deref().map(str::from_utf8) {
                Some(Ok(text)) => map.serialize_entry("result", text)?,
                _ => map.serialize_entry("result", result)?,
            },
            JobStatus::Dead { attempts, last_failure } => {
                map.serialize_entry("attempts", attempts)?;
                map.serialize_entry("last_failure", last_failure)?;
            }
            JobStatus::Waiting | JobStatus::Cancelled | JobStatus::Unknown => {}
        }
        map.end()
    }
}

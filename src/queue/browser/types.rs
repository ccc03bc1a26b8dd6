//! The results of a [`JobBrowser`](super::JobBrowser).

use std::fmt;
use std::str::FromStr;

use crate::error::Error;
use crate::ipc::{wire_enum, wire_struct};
use crate::jobs::{JobId, JobStatus};
use crate::share::Priority;
use crate::types::{ConsumedRecord, Timestamp};

/// A state in which jobs can be listed. A queue does not keep the jobs that are done or cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum JobState {
    /// The job waits for a worker, and has not used an attempt.
    Waiting,
    /// A worker has the job.
    Running,
    /// The job has failed or was postponed, and will be delivered again.
    Retrying,
    /// The job is not in the queue yet.
    Scheduled,
    /// The job is a dead letter that was neither redriven nor discarded.
    Dead,
}

/// The number of jobs in each state of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueSummary {
    /// The queue's name.
    pub name: String,
    /// Whether the queue is [paused](crate::queue::Queue::pause).
    pub is_paused: bool,
    /// The number of waiting jobs. It includes dead jobs whose dead letters cannot be written now.
    pub waiting: u64,
    /// The number of running jobs.
    pub running: u64,
    /// The number of retrying jobs.
    pub retrying: u64,
    /// The number of scheduled jobs, or `None` if they were not counted. A running broker counts up to 100,000, and only if the
    /// queue keeps track of its scheduled jobs.
    pub scheduled: Option<u64>,
    /// The number of the queue's dead letters that were neither redriven nor discarded.
    pub dead: u64,
    /// The timestamp of the oldest job that is waiting, running or retrying, in milliseconds since the Unix epoch.
    pub oldest: Option<Timestamp>,
    /// The number of jobs that have succeeded since the broker was opened, or `None` for the stored state.
    pub done: Option<u64>,
    /// Why the queue cannot be read, or why its dead letters cannot be written.
    pub error: Option<String>,
}

impl QueueSummary {
    pub(super) fn unreadable(name: &str, error: &Error) -> Self {
        QueueSummary { name: name.to_owned(), error: Some(error.to_string()), ..QueueSummary::default() }
    }
}

/// A job that a [`JobBrowser`](super::JobBrowser) has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrowsedJob {
    /// The job's id. Some dead letters [have none](crate::queue::DeadLetter::job_id).
    pub id: Option<JobId>,
    /// Its status when it was read.
    pub status: JobStatus,
    /// Its priority.
    pub priority: Priority,
    /// Its record with the application's headers, or `None` if the queue no longer has it. The timestamp is the time of the push,
    /// the due time of a scheduled job, or the time at which a job has died.
    pub record: Option<ConsumedRecord>,
    /// The length of the whole value, in bytes.
    pub value_len: usize,
    /// The position of its dead letter, if it is dead.
    pub dead_letter: Option<JobPosition>,
}

/// One page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPage {
    /// The jobs. There can be fewer than requested, even none, although more follow.
    pub jobs: Vec<BrowsedJob>,
    /// Where the next page starts, or `None` if this is the last one.
    pub next: Option<JobPosition>,
}

/// A position in the listing of one [`JobState`]. Its text can be part of a URL, and stays valid across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct JobPosition {
    /// The partition of a dead letter, the priority level and partition of a queued job, or the source of a scheduled one.
    pub(crate) source: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: Timestamp,
}

impl fmt::Display for JobPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", self.source, self.offset, self.timestamp)
    }
}

impl FromStr for JobPosition {
    type Err = Error;

    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the text is not a position.
    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let (source, rest) = text.split_once('_')?;
            let (offset, timestamp) = rest.split_once('_')?;
            Some(JobPosition {
                source: source.parse().ok()?,
                offset: offset.parse().ok()?,
                timestamp: timestamp.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Error::illegal_argument("invalid position of a job: expected three numbers, such as 0_17_1798000000000")
        })
    }
}

wire_enum! { JobState { 0 Waiting, 1 Running, 2 Retrying, 3 Scheduled, 4 Dead } }
wire_struct! {
    QueueSummary { name, is_paused, waiting, running, retrying, scheduled, dead, oldest, done, error }
    BrowsedJob { id, status, priority, record, value_len, dead_letter }
    JobPage { jobs, next }
    JobPosition { source, offset, timestamp }
}

//! The operations on a queue other than working on it. A handle runs them directly, or sends them to the directory's owner.

use std::cell::Cell;

use super::browser::JobState;
pub(crate) use super::browser::calls::{
    BrowseDeadLetter, BrowseJob, BrowsePage, GetQueueSettings, SummarizeQueue, SummarizeQueues,
};
use super::builder::new_job;
use super::control::{JobInfo, copy_job};
pub(crate) use super::ipc::calls::{ClosePool, EndJob, ReclaimJobs, RenewJob, SetJobProgress, TakeJob, WatchJobs};
use crate::broker::Engine;
use crate::client_types::{OwnedRecord, RecordMetadata};
use crate::config::{ShareConsumerConfig, TopicConfig};
use crate::error::{Error, Result};
use crate::ipc::{PendingAppend, Properties, calls, wire_enum, wire_struct, with_borrowed_properties};
use crate::jobs::{JobCompletion, JobId, JobStatus, KeyMode, ListedJob, NewJob, Pushed, Tracker};
#[cfg(feature = "cron")]
use crate::jobs::{Payload, Recurrence, RecurringJob};
use crate::record::BatchStamp;
use crate::schedule::ScheduledId;
use crate::share::{Priority, ShareGroupDescription, Wait, WaitReason};
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::types::Timestamp;

/// The largest total size of the jobs in one listing for another process.
const LISTING_BYTES_MAX: usize = 64 << 20;

/// The bytes that a listed job counts toward that size, in addition to its content.
const LISTED_JOB_OVERHEAD_BYTES: usize = 256;

/// Returns the state of a queue's jobs. It is looked up for each call, because a handle outlives a deletion of its queue.
pub(super) fn tracker(engine: &Engine, queue: &str) -> Result<Arc<Tracker>> {
    engine.check_open()?;
    engine.jobs.tracker(queue)
}

/// Like [`tracker`], for the calls that work without the stored state of jobs.
pub(super) fn tracker_for_push(engine: &Engine, queue: &str) -> Result<Arc<Tracker>> {
    engine.check_open()?;
    engine.jobs.tracker_for_push(queue)
}

calls! {
    /// Creates a queue or changes its settings, and returns its topic's `max.message.bytes`.
    30 Idempotent OpenQueue { queue: Arc<str>, settings: Option<Properties>, topic: Properties } -> usize = |engine: &Engine| {
        let settings = settings.as_ref().map(with_borrowed_properties).map(ShareConsumerConfig::from_properties);
        let topic = TopicConfig::from_stored_properties(with_borrowed_properties(&topic))?;
        engine.open_queue(&queue, settings.transpose()?, topic).map(|(_, topic)| topic.get_max_message_bytes())
    };
    /// Changes the settings of a queue's topics, and returns their `max.message.bytes`.
    117 Idempotent ChangeQueueTopics { queue: Arc<str>, changes: Properties } -> usize = |engine: &Engine| {
        let changes = TopicConfig::from_stored_properties(with_borrowed_properties(&changes))?;
        engine.change_queue_topics(&queue, &changes).map(|topic| topic.get_max_message_bytes())
    };
    31 Deduplicated PushJob {
        queue: Arc<str>,
        record: OwnedRecord,
        priority: Priority,
        due_at: Option<Timestamp>,
        key: Option<(Vec<u8>, KeyMode)>,
        stamp: BatchStamp,
    } -> Pushed;
    32 Idempotent GetJobStatus { queue: Arc<str>, id: JobId } -> JobStatus = |engine: &Engine| {
        tracker(engine, &queue)?.status(id)
    };
    33 LongPoll AwaitJob { queue: Arc<str>, id: JobId } -> JobStatus;
    34 Idempotent CancelJob { queue: Arc<str>, id: JobId } -> JobStatus = |engine: &Engine| {
        let tracker = tracker(engine, &queue)?;
        tracker.begin_cancel(id)?.as_ref().map_or(Ok(()), PendingWrite::wait)?;
        tracker.status(id)
    };
    35 Idempotent GetIdOfSent { queue: Arc<str>, sent: RecordMetadata } -> JobId = |engine: &Engine| {
        tracker_for_push(engine, &queue)?.id_of_sent(&sent)
    };
    36 Idempotent GetIdOfScheduled { queue: Arc<str>, scheduled: ScheduledId } -> JobId = |engine: &Engine| {
        tracker(engine, &queue)?.id_of_scheduled(scheduled)
    };
    37 Idempotent ListJobs { queue: Arc<str>, is_scheduled: bool, max: usize } -> Vec<JobInfo> = |engine: &Engine| {
        let size = Cell::new(0);
        list_jobs(&*tracker(engine, &queue)?, is_scheduled, max, |job| copy_job_within_limit(job, &size))
    };
    38 Idempotent SetPaused { queue: Arc<str>, is_paused: bool } -> () = |engine: &Engine| {
        tracker(engine, &queue)?.set_paused(is_paused)
    };
    39 Idempotent GetPaused { queue: Arc<str> } -> bool = |engine: &Engine| Ok(tracker(engine, &queue)?.is_paused());
    40 Idempotent CountJobs { queue: Arc<str> } -> u64 = |engine: &Engine| {
        engine.check_open()?;
        engine.jobs.check_loaded()?; // cancelled jobs do not count
        // Count the overdue scheduled jobs first, and the jobs in the topic second. In the opposite order, a job that
        // moves from the schedule to the topic between the two counts would be missed.
        let overdue = Priority::ALL.iter().map(|priority| Ok(engine.schedule.overdue(&priority.topic_of(&queue))?.count));
        Ok(overdue.sum::<Result<u64>>()? + engine.share_groups.queue_backlog(&queue)?)
    };
    41 Idempotent DescribeShareGroup { group: Arc<str> } -> ShareGroupDescription = |engine: &Engine| {
        engine.check_open()?;
        engine.describe_share_group(&group)
    };
    48 AtMostOnce PurgeQueue { queue: Arc<str> } -> u64 = |engine: &Engine| {
        let tracker = tracker(engine, &queue)?;
        engine.deferred_appends.finish(&queue);
        tracker.purge()
    };
    /// Says why a job is not running, or without an id the queue's next one.
    118 Idempotent WhyWaiting { queue: Arc<str>, id: Option<JobId> } -> Option<Wait> = |engine: &Engine| {
        tracker_for_push(engine, &queue)?.why_waiting(id)
    };
    119 AtMostOnce RunJobNow { queue: Arc<str>, id: JobId } -> JobStatus = |engine: &Engine| {
        let tracker = tracker(engine, &queue)?;
        tracker.run_now(id).and_then(|()| tracker.status(id))
    };
    120 AtMostOnce RunJobsNow { queue: Arc<str>, state: JobState } -> u64 = |engine: &Engine| match state {
        JobState::Retrying => tracker(engine, &queue)?.run_retries_now(),
        JobState::Scheduled => {
            engine.deferred_appends.finish(&queue);
            tracker(engine, &queue)?.run_scheduled_now()
        }
        _ => Err(Error::illegal_argument(format!("only retrying and scheduled jobs wait for a time, but not those that are {state:?}"))),
    };
    /// Does the timed work that keeps jobs from being available. The name is that of the released protocol.
    42 Idempotent CompleteReplacements { queue: Arc<str> } -> () = |engine: &Engine| {
        let Ok(tracker) = tracker(engine, &queue) else { return Ok(()) };
        #[cfg(feature = "cron")]
        tracker.push_missed_runs();
        tracker.complete_replacements()
    };
}

#[cfg(feature = "cron")]
calls! {
    43 Idempotent DeclareRecurring {
        queue: Arc<str>,
        name: String,
        recurrence: Recurrence,
        record: OwnedRecord,
    } -> () = |engine: &Engine| {
        tracker(engine, &queue)?.declare_recurring(&name, recurrence, Payload::of(&record.as_record()))
    };
    44 Idempotent ListRecurring { queue: Arc<str> } -> Vec<RecurringJob> = |engine: &Engine| {
        Ok(tracker(engine, &queue)?.list_recurring())
    };
    45 AtMostOnce TriggerRecurring { queue: Arc<str>, name: String } -> JobId = |engine: &Engine| {
        tracker(engine, &queue)?.trigger_recurring(&name)
    };
    46 Idempotent SetRecurringPaused { queue: Arc<str>, name: String, is_paused: bool } -> () = |engine: &Engine| {
        tracker(engine, &queue)?.set_recurring_paused(&name, is_paused)
    };
    47 AtMostOnce RemoveRecurring { queue: Arc<str>, name: String } -> bool = |engine: &Engine| {
        tracker(engine, &queue)?.remove_recurring(&name)
    };
}

wire_struct! {
    JobInfo { id, status, priority, key, value, headers }
    Wait { reason, runnable_since }
}

wire_enum! {
    WaitReason {
        0 NoWorker, 1 WorkersBusy, 2 Paused, 3 RateLimit { until }, 4 KeyBusy, 5 Retry { until }, 6 Scheduled { until }, 7 CrashSearch,
        8 Storage { error }, 9 Limit { setting },
    }
}

impl PushJob {
    pub(crate) fn serve(self, engine: &Engine, is_repeated: bool) -> Result<PendingAppend> {
        let PushJob { queue, record, priority, due_at, key, stamp } = self;
        let (tracker, stamp) = (tracker_for_push(engine, &queue)?, stamp.check()?);
        let pending = match if is_repeated { tracker.find_stamped(stamp, due_at)? } else { None } {
            Some(stored) => stored,
            None => tracker.push(NewJob { stamp: Some(stamp), ..new_job(&record, priority, due_at, key.as_ref()) })?,
        };
        Ok(PendingAppend::new(Some(pending.write().clone()), move || pending.wait()))
    }
}

impl AwaitJob {
    pub(crate) fn serve(&self, engine: &Engine) -> JobCompletion {
        JobCompletion::new(tracker(engine, &self.queue), self.id)
    }
}

pub(super) fn list_jobs<T>(
    tracker: &Tracker,
    is_scheduled: bool,
    max: usize,
    convert: impl Fn(ListedJob<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    if !is_scheduled {
        return crate::jobs::list_unfinished(tracker, max, &convert);
    }
    tracker.index_scheduled_jobs()?;
    crate::jobs::list_scheduled(tracker, max, &convert)
}

/// Copies a job, and adds its size to `total`.
fn copy_job_within_limit(job: ListedJob<'_>, total: &Cell<usize>) -> Result<JobInfo> {
    if LISTING_BYTES_MAX < total.get() {
        let reason = format!(
            "the listing has more than {LISTING_BYTES_MAX} bytes, which is the limit for a connection: list fewer jobs"
        );
        return Err(Error::illegal_argument(reason));
    }
    let job = copy_job(job)?;
    let header_bytes: usize =
        job.headers.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, Vec::len)).sum();
    total.set(
        total.get() + LISTED_JOB_OVERHEAD_BYTES + job.key.as_ref().map_or(0, Vec::len) + job.value.len() + header_bytes,
    );
    Ok(job)
}

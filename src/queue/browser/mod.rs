//! Counting and paging through the jobs of all queues, for dashboards.

pub(crate) mod calls;
mod paging;
mod types;

use self::calls::{BrowseDeadLetter, BrowseJob, BrowsePage, GetQueueSettings, SummarizeQueue, SummarizeQueues};
use self::paging::{ChosenTopics, LazyChosenTopics};
pub use self::types::{BrowsedJob, JobPage, JobPosition, JobState, QueueSummary};
#[cfg(feature = "cron")]
use super::calls::ListRecurring;
use super::calls::{GetJobStatus, GetPaused, ListJobs, WhyWaiting};
use super::control::{JobInfo, copy_job};
use super::queue::QueueConfig;
use crate::broker::{Broker, Engine, ReadOnlyBroker};
use crate::collections::SortedMap;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{Client, Run};
#[cfg(feature = "cron")]
use crate::jobs::RecurringJob;
use crate::jobs::{JobId, JobStatus, QueueView, StoredQueueView, list_scheduled, list_unfinished, read_stored_queues};
use crate::share::{Wait, WaitReason};
use crate::sync::Arc;

/// Read access to the jobs of a directory's queues, in pages. It never creates a queue or joins its workers.
///
/// A browser of a [`Broker`] or a [`Connection`](crate::Connection) shows the current state. That of a [`ReadOnlyBroker`] shows the
/// stored state at the time of its creation, in which no job is running.
///
/// The time of a call does not depend on the number of waiting jobs or dead letters. The exception is a queue whose dead-letter topic
/// is not `dlq.<name>` or is shared: its summary reads the unhandled letters, to count its own.
///
/// ```
/// use thalweg::queue::JobState;
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let broker = thalweg::Broker::open(dir.path())?;
/// broker.queue("mails")?.job("to: ann").push().wait()?;
///
/// let browser = broker.browse_jobs();
/// assert_eq!(browser.queue("mails")?.waiting, 1);
/// let page = browser.page("mails", JobState::Waiting, None, 50)?;
/// assert_eq!(page.jobs[0].value_len, 7);
/// # broker.close()
/// # }
/// ```
///
/// # Errors
///
/// A call that names a queue fails with [`GroupIdNotFound`](ErrorKind::GroupIdNotFound) if there is no such queue. All calls can
/// fail with an error from reading the directory.
#[derive(Clone, Debug)]
pub struct JobBrowser(Origin);

#[derive(Clone, Debug)]
enum Origin {
    Local(Arc<Engine>),
    Ipc(Arc<Client>),
    Stored(Arc<SortedMap<String, Result<StoredQueueView>>>),
}

impl Broker {
    /// Returns a browser for the jobs of all queues.
    pub fn browse_jobs(&self) -> JobBrowser {
        JobBrowser(Origin::Local(Arc::clone(self.engine())))
    }
}

impl ReadOnlyBroker {
    /// Reads the stored state of all queues, and returns a browser for it. The call takes about as long as opening a broker. If any
    /// record was ever scheduled, it also reads all unfinished jobs.
    ///
    /// # Errors
    ///
    /// An error from reading the internal topics.
    pub fn browse_jobs(&self) -> Result<JobBrowser> {
        Ok(JobBrowser(Origin::Stored(Arc::new(read_stored_queues(self.layout())?))))
    }
}

/// Answers a call from the files of a queue, when no broker runs.
type Offline<'a, T> = dyn Fn(&dyn QueueView) -> Result<T> + 'a;

impl JobBrowser {
    pub(crate) fn for_client(client: &Arc<Client>) -> Self {
        JobBrowser(Origin::Ipc(Arc::clone(client)))
    }

    /// Runs `call` in the process that has the directory open, or `read` on the stored state of `queue`.
    fn ask<C: Run<Engine>>(&self, queue: &str, call: C, read: &Offline<'_, C::Response>) -> Result<C::Response> {
        match &self.0 {
            Origin::Local(engine) => call.run(engine),
            Origin::Ipc(client) => client.call(&call),
            Origin::Stored(queues) => {
                read(queues.get(queue).ok_or_else(|| Error::unknown_group(queue))?.as_ref().map_err(Error::clone)?)
            }
        }
    }

    /// Returns when the stored state of a queue was read.
    fn read_at(&self, queue: &str) -> Option<crate::types::Timestamp> {
        let Origin::Stored(queues) = &self.0 else { return None };
        Some(queues.get(queue)?.as_ref().ok()?.read_at())
    }

    fn chosen_topics(&self) -> LazyChosenTopics<'_> {
        LazyChosenTopics::new(Box::new(|| {
            let Origin::Stored(queues) = &self.0 else { return ChosenTopics::default() };
            ChosenTopics::among(
                queues.iter().filter_map(|(name, view)| Some((name, view.as_ref().ok()?.dead_letter_topic().ok()?))),
            )
        }))
    }

    /// Like [`ask`](Self::ask), for a call of [`Queue`](super::Queue), which would also accept a plain topic.
    fn ask_as_queue<C: Run<Engine>>(
        &self,
        queue: &str,
        call: C,
        read: &Offline<'_, C::Response>,
    ) -> Result<C::Response> {
        // No position has a negative partition, so this only checks that the queue exists.
        let position = JobPosition { source: -1, offset: 0, timestamp: 0 };
        match self.ask(queue, BrowseDeadLetter { queue: queue.into(), position }, &|_| Ok(None)) {
            Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Err(error),
            _ => self.ask(queue, call, read),
        }
    }

    /// Returns the status of a job, like [`Queue::status`](super::Queue::status).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the id is of another queue. See also [`JobBrowser`].
    pub fn status(&self, queue: &str, id: JobId) -> Result<JobStatus> {
        self.ask_as_queue(queue, GetJobStatus { queue: queue.into(), id }, &|view| view.status(id))
    }

    /// Returns the stored settings of a queue, as [`Queue::config`](super::Queue::config) does.
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](ErrorKind::GroupIdNotFound) if there is no such queue, and the error of unreadable settings.
    pub fn config(&self, queue: &str) -> Result<QueueConfig> {
        QueueConfig::from_stored(&self.ask(queue, GetQueueSettings { queue: queue.into() }, &calls::settings_of)?)
    }

    /// Returns why a job is not running, or without an `id` the queue's next one, like [`Queue::why_waiting`](super::Queue::why_waiting).
    /// The stored state has no workers, and does not show since when a job is runnable.
    ///
    /// # Errors
    ///
    /// The same as [`status`](Self::status).
    pub fn why_waiting(&self, queue: &str, id: Option<JobId>) -> Result<Option<Wait>> {
        self.ask_as_queue(queue, WhyWaiting { queue: queue.into(), id }, &|view| {
            let idle = if view.is_paused() { WaitReason::Paused } else { WaitReason::NoWorker };
            let reason = match id.map(|id| view.status(id)).transpose()? {
                Some(JobStatus::Scheduled { due_at }) => Some(WaitReason::Scheduled { until: due_at }),
                Some(JobStatus::Retrying { next_attempt_at: until, .. })
                    if !view.is_paused() && self.read_at(queue) < Some(until) =>
                {
                    Some(WaitReason::Retry { until })
                }
                Some(status) => (!status.is_finished()).then_some(idle),
                None => paging::summarize(view, &self.chosen_topics())?.oldest.map(|_| idle),
            };
            Ok(reason.map(|reason| Wait::new(reason, None)))
        })
    }

    /// Returns whether a queue is [paused](super::Queue::pause).
    ///
    /// # Errors
    ///
    /// See [`JobBrowser`].
    pub fn is_paused(&self, queue: &str) -> Result<bool> {
        self.ask_as_queue(queue, GetPaused { queue: queue.into() }, &|view| Ok(view.is_paused()))
    }

    /// Returns the first `max` unfinished jobs with their whole records, like [`Queue::unfinished_jobs`](super::Queue::unfinished_jobs).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if a running broker finds more than 64 MiB. See also [`JobBrowser`].
    pub fn unfinished_jobs(&self, queue: &str, max: usize) -> Result<Vec<JobInfo>> {
        self.ask_as_queue(queue, ListJobs { queue: queue.into(), is_scheduled: false, max }, &|view| {
            list_unfinished(view, max, &copy_job)
        })
    }

    /// Returns the first `max` scheduled jobs with their whole records, like [`Queue::scheduled_jobs`](super::Queue::scheduled_jobs).
    ///
    /// # Errors
    ///
    /// The same as [`unfinished_jobs`](Self::unfinished_jobs).
    pub fn scheduled_jobs(&self, queue: &str, max: usize) -> Result<Vec<JobInfo>> {
        self.ask_as_queue(queue, ListJobs { queue: queue.into(), is_scheduled: true, max }, &|view| {
            list_scheduled(view, max, &copy_job)
        })
    }

    /// Summarizes all queues, sorted by name. It does not count [scheduled](QueueSummary::scheduled) jobs, and reports a queue
    /// that cannot be read in [`error`](QueueSummary::error).
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed), and the errors of a connection.
    pub fn queues(&self) -> Result<Vec<QueueSummary>> {
        match &self.0 {
            Origin::Local(engine) => SummarizeQueues {}.run(engine),
            Origin::Ipc(client) => client.call(&SummarizeQueues {}),
            Origin::Stored(queues) => {
                let chosen = self.chosen_topics();
                let summarize = |(name, view): (&String, &Result<StoredQueueView>)| {
                    let summary = view.as_ref().map_err(Error::clone).and_then(|view| paging::summarize(view, &chosen));
                    summary.unwrap_or_else(|error| QueueSummary::unreadable(name, &error))
                };
                Ok(queues.iter().map(summarize).collect())
            }
        }
    }

    /// Summarizes one queue.
    ///
    /// # Errors
    ///
    /// See [`JobBrowser`].
    pub fn queue(&self, queue: &str) -> Result<QueueSummary> {
        self.ask(queue, SummarizeQueue { queue: queue.into() }, &|view| {
            Ok(QueueSummary { scheduled: view.scheduled_count()?, ..paging::summarize(view, &self.chosen_topics())? })
        })
    }

    /// Returns up to `max` jobs in a state, continuing `after` the [end](JobPage::next) of the previous page. `max` is 1 to 1000.
    ///
    /// Scheduled jobs are sorted by due time, dead ones newest first, and the others by priority and arrival. The records have no
    /// headers, and at most the first 256 bytes of their keys and values.
    ///
    /// The first page with a job that was scheduled indexes a running queue, like [`Queue::status`](super::Queue::status).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if `max` is out of range. See also [`JobBrowser`].
    pub fn page(&self, queue: &str, state: JobState, after: Option<JobPosition>, max: usize) -> Result<JobPage> {
        self.ask(queue, BrowsePage { queue: queue.into(), state, after, max }, &|view| {
            paging::page(view, state, after, max)
        })
    }

    /// Returns a job with its whole record. A job that is done or cancelled has only its status.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the id is of another queue. See also [`JobBrowser`].
    pub fn job(&self, queue: &str, id: JobId) -> Result<BrowsedJob> {
        self.ask(queue, BrowseJob { queue: queue.into(), id }, &|view| paging::job(view, id))
    }

    /// Returns the dead job at a position from a [page](JobBrowser::page), or `None` if it was redriven or discarded.
    ///
    /// # Errors
    ///
    /// See [`JobBrowser`].
    pub fn dead_letter(&self, queue: &str, position: JobPosition) -> Result<Option<BrowsedJob>> {
        self.ask(queue, BrowseDeadLetter { queue: queue.into(), position }, &|view| paging::dead_letter(view, position))
    }

    /// Returns the recurring jobs of a queue, like [`Queue::recurring_jobs`](super::Queue::recurring_jobs).
    ///
    /// # Errors
    ///
    /// See [`JobBrowser`].
    #[cfg(feature = "cron")]
    pub fn recurring_jobs(&self, queue: &str) -> Result<Vec<RecurringJob>> {
        self.ask(queue, ListRecurring { queue: queue.into() }, &|view| Ok(view.recurring_jobs()))
    }
}

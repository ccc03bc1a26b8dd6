//! The calls of a [`Queue`](crate::queue::Queue) on a cluster, apart from those of its workers.

use std::time::Duration;

use super::backlog::Backlog;
use super::job::{delayed_record, scheduled_job_id_of};
use super::pool::CLOSE_TIMEOUT;
use super::pushes::{PUSH_TIMEOUT, Pushes};
use super::retry_topic::RetryTopic;
use super::settings::ClusterQueueSettings;
use super::watcher::{Awaited, JobWatcher};
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::jobs::{JobCompletion, JobId, JobStatus, Pushed};
use crate::producer::Producer;
use crate::queue::queue::QueueConfig;
use crate::sync::{Arc, AtomicUsize};
use crate::types::Timestamp;
use crate::wait::{Completion, Reply};

/// How long dropping a handle waits for its deferred pushes.
const DROP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(in crate::queue) struct ClusterBackend {
    retry: Arc<RetryTopic>,
    max_job_bytes: usize,
    pushes: Arc<Pushes>,
    pub(in crate::queue) backlog: Backlog,
    watcher: Arc<JobWatcher>,
}

impl ClusterBackend {
    /// Creates the back end of a handle. It keeps `deferred_pushes` equal to the number of pushes that `producer` does not have yet.
    pub(in crate::queue) fn new(
        retry: &Arc<RetryTopic>,
        settings: &ClusterQueueSettings,
        max_job_bytes: usize,
        producer: &Arc<Producer>,
        deferred_pushes: &Arc<AtomicUsize>,
    ) -> Self {
        ClusterBackend {
            retry: Arc::clone(retry),
            max_job_bytes,
            pushes: Pushes::new(producer, &retry.queue().transport, deferred_pushes),
            backlog: Backlog::new(retry.queue().clone(), settings.given_isolation()),
            watcher: JobWatcher::new(retry.queue(), settings),
        }
    }

    pub(in crate::queue) fn push(&self, record: OwnedRecord, due_at: Option<Timestamp>) -> Result<Reply<Pushed>> {
        let queue = &*self.retry.queue().topics.jobs;
        let record = OwnedRecord { topic: queue.into(), ..record };
        let Some(at) = due_at else { return self.pushes.push(record, None) };
        let (id, delayed) = delayed_record(&self.retry, self.max_job_bytes, &record.as_record(), at)?;
        self.pushes.push(delayed, Some(scheduled_job_id_of(queue, id)))
    }

    /// Blocks until a record of the producer cannot overtake a deferred push, which waits for room at most twice.
    pub(in crate::queue) fn finish_deferred_pushes(&self) {
        self.pushes.finish(2 * PUSH_TIMEOUT);
    }

    /// Runs `close`, and meanwhile waits for the earlier pushes, which the end of the process would lose.
    pub(in crate::queue) fn flush_during<T>(&self, close: impl FnOnce() -> Result<T>) -> Result<T> {
        let (flushed, deadline) = (self.pushes.flush(), SystemClock.instant() + CLOSE_TIMEOUT);
        let closed = close()?;
        let left = deadline.saturating_duration_since(SystemClock.instant());
        flushed.wait_timeout(left).unwrap_or_else(|| Err(unconfirmed_pushes())).map(|()| closed)
    }

    /// Works like [`flush_during`](Self::flush_during), without blocking the task.
    pub(in crate::queue) async fn flush_during_async<T>(&self, close: impl Future<Output = Result<T>>) -> Result<T> {
        let (flushed, deadline) = (self.pushes.flush(), SystemClock.instant() + CLOSE_TIMEOUT);
        let closed = close.await?;
        let flushed = flushed.wait_async(self.retry.queue().transport.deadlines(), deadline).await;
        flushed.unwrap_or_else(|| Err(unconfirmed_pushes())).map(|()| closed)
    }

    pub(in crate::queue) fn config(&self) -> Result<QueueConfig> {
        let settings = self.watcher.settings_in_effect()?;
        let config = QueueConfig::new().group(ClusterQueueSettings::supported_part_of(&settings.group)?);
        Ok(settings.delete_finished_after.into_iter().fold(config, QueueConfig::delete_finished_after))
    }

    pub(in crate::queue) fn status(&self, id: JobId) -> Result<JobStatus> {
        self.watcher.ask(id, Awaited::Status).wait()
    }

    pub(in crate::queue) fn finished(&self, id: JobId) -> JobCompletion {
        JobCompletion::from_reply(self.watcher.ask(id, Awaited::End), id)
    }
}

fn unconfirmed_pushes() -> Error {
    Error::timeout("the cluster did not confirm the last pushes, so their jobs may not be stored")
}

impl Drop for ClusterBackend {
    fn drop(&mut self) {
        self.pushes.finish(DROP_TIMEOUT);
    }
}

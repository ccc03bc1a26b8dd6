//! The reason why a job, or the next job of a queue, is not running.

use super::Tracker;
use crate::error::{ErrorKind, Result};
use crate::jobs::id::JobId;
use crate::jobs::status::JobStatus;
use crate::jobs::view::QueueView;
use crate::share::{Priority, Wait, WaitReason};
use crate::types::Timestamp;

impl Tracker {
    /// Implements [`Queue::why_waiting`](crate::queue::Queue::why_waiting), and with an `id` its form for one job.
    pub(crate) fn why_waiting(&self, id: Option<JobId>) -> Result<Option<Wait>> {
        self.topic()?;
        let found = self
            .context
            .store
            .check_loaded()
            .and_then(|()| id.map_or_else(|| self.wait_of_queue(), |id| self.wait_of_job(id)));
        let is_unavailable = |wait: &Wait| matches!(wait.reason, WaitReason::Storage { .. });
        match found {
            Ok(Some(wait))
                if self.is_paused()
                    && !is_unavailable(&wait)
                    && !matches!(wait.reason, WaitReason::Scheduled { .. }) =>
            {
                Ok(Some(Wait::new(WaitReason::Paused, wait.runnable_since)))
            }
            Err(error) if error.is_unknown_topic() => Err(error),
            Err(error) => match error.kind() {
                ErrorKind::Closed | ErrorKind::IllegalArgument { .. } | ErrorKind::GroupIdNotFound { .. } => Err(error),
                _ => Ok(Some(Wait::for_error(&error))),
            },
            found => found,
        }
    }

    fn wait_of_queue(&self) -> Result<Option<Wait>> {
        for (_, partition) in self.partitions()? {
            self.share_of(&partition)?; // its delivery state may be lost
        }
        let wait = self.context.shares.why_waiting(self.name(), None)?;
        if wait.as_ref().is_some_and(|wait| wait.runnable_since.is_some()) {
            return Ok(wait);
        }
        let overdue = Priority::ALL.map(|priority| self.context.schedule.overdue(&priority.topic_of(self.name())));
        let due_times = overdue.into_iter().map(|stats| Ok(stats?.earliest_due_time)).collect::<Result<Vec<_>>>()?;
        Ok(due_times.into_iter().flatten().min().and_then(|due_at| self.wait_if_overdue(due_at)).or(wait))
    }

    fn wait_of_job(&self, id: JobId) -> Result<Option<Wait>> {
        match self.status(id)? {
            JobStatus::Scheduled { due_at } => {
                Ok(self.wait_if_overdue(due_at).or(Some(Wait::new(WaitReason::Scheduled { until: due_at }, None))))
            }
            JobStatus::Waiting | JobStatus::Retrying { .. } => {
                let location = self.lock().location_of(id);
                location.map_or(Ok(None), |location| self.context.shares.why_waiting(self.name(), Some(location)))
            }
            _ => Ok(None),
        }
    }

    /// Returns the wait of a due job while the schedule fails.
    fn wait_if_overdue(&self, due_at: Timestamp) -> Option<Wait> {
        let (context, now) = (&self.context, self.context.clock.now());
        let error = context.schedule.last_error().filter(|_| due_at <= now)?;
        Some(Wait::new(Wait::for_error(&error).reason, Some(due_at)))
    }
}

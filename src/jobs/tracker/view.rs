//! The view of a queue that a running broker has open.

use std::ops::Deref;

use uuid::Uuid;

use super::Tracker;
use crate::collections::HashSet;
use crate::error::Result;
use crate::jobs::id::JobId;
#[cfg(feature = "cron")]
use crate::jobs::recurring::RecurringJob;
use crate::jobs::state::QueueState;
use crate::jobs::status::JobStatus;
use crate::jobs::view::{QueueView, SCHEDULED_COUNT_MAX};
use crate::schedule::{StoredEntry, UnreadSlots};
use crate::share::{JobLocation, RecordProgress, UnfinishedOffsets, redrive_tracking_group_id};
use crate::sync::Arc;
use crate::topic::Partition;

impl Tracker {
    /// Starts to keep track of scheduled jobs, unless nothing was ever scheduled.
    pub(crate) fn index_scheduled_jobs(&self) -> Result<()> {
        self.topic()?;
        self.ensure_index_if(self.context.schedule.has_topic()?)
    }

    /// Returns whether the schedule has an unsent record for this queue. It does not take the queue's lock.
    fn is_target_of_schedule(&self) -> Result<bool> {
        let mut is_target = false;
        let unread = self.scan_schedule(&mut |entry| is_target |= !entry.is_sent && self.owns_topic(entry.topic))?;
        unread.check_none().map(|()| is_target)
    }

    /// Visits the entries of this queue in the schedule, and perhaps others.
    pub(super) fn scan_schedule(&self, visit: &mut dyn FnMut(StoredEntry<'_>)) -> Result<UnreadSlots> {
        Ok(self.context.schedule.scan(&|topic| self.owns_topic(topic), visit)?.unread)
    }
}

impl QueueView for Tracker {
    fn queue(&self) -> &str {
        self.name()
    }

    fn topic_id(&self) -> Uuid {
        self.topic_id()
    }

    fn is_paused(&self) -> bool {
        self.is_paused()
    }

    fn partitions(&self) -> Result<Vec<(JobLocation, Arc<Partition>)>> {
        let mut unread = None;
        let opened = self.opened_partitions(&mut unread)?;
        unread.map_or(Ok(opened), Err)
    }

    fn unfinished(&self, partition: &Partition) -> Result<UnfinishedOffsets> {
        self.context.shares.unfinished_offsets(self.name(), partition)
    }

    fn dead_letter_topic(&self) -> Result<String> {
        Ok(self.context.shares.dead_letter_topic(self.name())?.unwrap_or_else(|| format!("dlq.{}", self.name())))
    }

    fn dead_letters(&self) -> Result<Vec<(Arc<Partition>, UnfinishedOffsets)>> {
        let name = self.dead_letter_topic()?;
        let Some(topic) = self.context.topics.find(&name)? else { return Ok(Vec::new()) };
        let group = redrive_tracking_group_id(&name);
        let unhandled = |partition: &Arc<Partition>| {
            Ok((Arc::clone(partition), self.context.shares.unfinished_offsets(&group, partition)?))
        };
        topic.loaded_partitions()?.iter().map(unhandled).collect()
    }

    fn status(&self, id: JobId) -> Result<JobStatus> {
        self.status(id)
    }

    fn locate(&self, id: JobId) -> Result<Option<JobLocation>> {
        let location = self.lock().location_of(id);
        location.map_or(Ok(None), |at| Ok((self.progress_at(at)? != RecordProgress::Finished).then_some(at)))
    }

    fn state(&self) -> Box<dyn Deref<Target = QueueState> + '_> {
        Box::new(self.lock())
    }

    fn scheduled_count(&self) -> Result<Option<u64>> {
        if !self.context.schedule.has_topic()? {
            return Ok(Some(0));
        }
        let locked = self.lock();
        let count = locked.scheduled_after(None)?.take(SCHEDULED_COUNT_MAX).count() as u64;
        Ok(locked.has_index().then_some(count))
    }

    fn scheduled_ids(&self, after: Option<JobId>, max: usize) -> Result<Vec<JobId>> {
        self.topic()?;
        // Building an index blocks the queue, now and in each later open, so an empty listing must not cause it.
        let has_index = self.lock().has_index();
        self.ensure_index_if(!has_index && self.is_target_of_schedule()?)?;
        Ok(self.lock().scheduled_after(after)?.take(max).collect())
    }

    fn read_scheduled(&self, ids: &[JobId], visit: &mut dyn FnMut(StoredEntry<'_>)) -> Result<()> {
        let (schedule, mut moved) = (&self.context.schedule, HashSet::<_>::default());
        for id in ids.iter().filter_map(|id| id.scheduled_id()) {
            if schedule.read_unmoved(id, &mut *visit)?.is_none() {
                moved.insert(id);
            }
        }
        if !moved.is_empty() {
            let unread = self.scan_schedule(&mut |entry| {
                if moved.remove(&entry.id) {
                    visit(entry);
                }
            })?;
            moved.into_iter().try_for_each(|id| unread.check_none_holds(id))?;
        }
        Ok(())
    }

    fn settings(&self) -> Result<Option<crate::config::ShareConsumerConfig>> {
        self.context.shares.stored_queue_config(self.name())
    }

    #[cfg(feature = "cron")]
    fn recurring_jobs(&self) -> Vec<RecurringJob> {
        self.list_recurring()
    }
}

//! Predicting which calls would sync, so that async callers can leave them to another thread.

use super::{NewJob, Tracker};
use crate::error::Result;
use crate::jobs::id::JobId;
use crate::record::BatchBuilder;
use crate::share::Priority;
use crate::sync::Arc;
use crate::topic::SpaceRequest;
use crate::wait::{Offload, Offloaded};

/// An upper bound for the bytes that the header with a job's key adds to its record.
const KEY_HEADER_BYTES_MAX: usize = 4096;

impl Tracker {
    /// Returns whether [`push`](Tracker::push) would have to create something, to free space, or to store the death of a key's holder.
    ///
    /// This only chooses the thread. `push` decides each step again, so a stale answer can block an executor, but cannot affect the job.
    pub(crate) fn push_may_sync(&self, job: &NewJob<'_>) -> bool {
        let NewJob { record, priority, due_at, .. } = job;
        let topics = &self.context.topics;
        let size = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers());
        let has_level = || matches!((topics.get(&priority.topic_of(self.name())), self.topic()), (Ok(level), Ok(queue)) if level.config() == queue.config());
        topics.needs_room()
            || !topics.try_admit(SpaceRequest::new(job.kind, (size + KEY_HEADER_BYTES_MAX) as u64))
            || *priority != Priority::Normal && !has_level()
            || due_at.is_some_and(|due_at| self.context.schedule.lacks_slot(due_at))
            || job.key.is_some() && self.context.shares.has_pending_dead_letters(self.name())
            || job.needs_index() && self.lacks_index()
    }

    /// Starts to build the index on a timer thread, if a lookup of `id` needs it. The returned queue must outlive the wait.
    pub(in crate::jobs) fn prepare_lookup_in_background(
        self: &Arc<Self>,
        id: JobId,
    ) -> Option<(Arc<Offload>, Offloaded<Result<()>>)> {
        id.scheduled_id().filter(|_| self.lacks_index())?;
        let (offload, this) = (Offload::new(&self.context.timer, &self.context.clock), Arc::clone(self));
        let prepared = offload.run(move || this.prepare_lookup(id));
        self.context.check_open().is_ok().then_some((offload, prepared)) // a later close runs all timer tasks
    }

    fn lacks_index(&self) -> bool {
        !self.state.lock().0.has_index()
    }
}

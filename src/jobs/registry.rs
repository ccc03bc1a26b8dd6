//! The trackers of all queues, and the calls that reach them from share groups and from the schedule.

use uuid::Uuid;

use super::giving_up::OutcomeReclaimer;
use super::lost::{LostJobs, may_have_lost_jobs, record_dropped_jobs, record_interrupted_first_writes, record_loss};
use super::scheduled::ScheduledJobs;
use super::store::record::StoredKey;
use super::store::{JobStore, StoredQueue};
use super::tracker::{Tracker, ignore_permanent_error};
use super::view::boot_of;
use crate::client_types::ProducerRecord;
use crate::clock::Clock;
use crate::collections::{SharedSort, SortedMap};
use crate::error::{Error, Result};
use crate::log::{Log, SpaceReclaimUrgency};
use crate::record::BatchStamp;
use crate::record::Record;
use crate::schedule::{Schedule, ScheduleAck, ScheduleObserver, ScheduledId, SendDecision};
use crate::share::{
    Admission, DeadJob, DeathRecord, JobLocation, Priority, QueueControls, QueueObserver, RetainedRecords, ShareGroups,
    SharePartition, Wait,
};
use crate::sync::{Arc, AtomicBool, LeafMutex, LockRank, Ordering, Ranked, RwLock, Weak};
use crate::topic::{DeletionObserver, OutcomeScope, Partition, PendingWrite, RecoveryReport, Topic, Topics};
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::{Offload, Timer};

/// The job state of a broker.
#[derive(Debug)]
pub(crate) struct Jobs {
    context: Arc<JobsContext>,
    /// The trackers by the id of their queue's topic. No other lock is taken while this one is held, except to create
    /// a tracker.
    trackers: Ranked<RwLock<SortedMap<Uuid, Arc<Tracker>>>, { LockRank::Branch as u8 }>,
    outcome_reclaimer: OutcomeReclaimer,
}

/// The services that all trackers use.
#[derive(Debug)]
pub(super) struct JobsContext {
    pub(super) topics: Arc<Topics>,
    pub(super) shares: Arc<ShareGroups>,
    pub(super) schedule: Arc<Schedule>,
    pub(super) clock: Arc<dyn Clock>,
    /// The timer for tasks that may block on disk I/O.
    pub(super) timer: Arc<Timer>,
    /// Runs the searches for copies of expired jobs, one at a time.
    pub(super) searches: Arc<Offload>,
    pub(super) store: JobStore,
    /// When the broker was opened.
    #[cfg(feature = "cron")]
    pub(super) opened_at: Timestamp,
    #[cfg(feature = "cron")]
    pub(super) declaration_waits: super::recurring::DeclarationWaits,
    pub(super) boot: i64,
    pub(super) lost: LostJobs,
    /// The jobs that the schedule would send again after a crash. Only their records show recovery that it must not.
    pub(super) uncommitted_sends: LeafMutex<Vec<Arc<RetainedRecords>>>,
    /// Set once, before the waiters are woken.
    closed: AtomicBool,
}

impl JobsContext {
    /// Records that unknown, unfinished jobs of `queue` were deleted, for a store that cannot record it.
    pub(super) fn record_deletion(&self, queue: &str) -> Result<()> {
        record_loss(self.topics.layout(), &TopicPartition::new(queue, 0), "0")
    }

    /// Returns whether `partition` was reset without a record. It adds one, so that later opens do not forget newer jobs too.
    pub(super) fn record_if_reset(&self, partition: &Partition) -> Result<bool> {
        let (layout, is_reset) = (self.topics.layout(), self.lost.is_unrecorded_reset(partition)?);
        if is_reset {
            // After an error, the next open finds the reset again.
            let _ = record_dropped_jobs(&*layout.disk, &layout.dir, partition.name(), 0, self.clock.now());
        }
        Ok(is_reset)
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(Error::closed()) } else { Ok(()) }
    }
}

impl Jobs {
    /// Loads the state of all queues. The schedule must not have started, and no finished job may be deleted meanwhile.
    /// Also returns the error of stored state that could not be loaded.
    ///
    /// # Errors
    ///
    /// An I/O error, or a full disk while outcomes of lost records are deleted. The broker must not accept appends then.
    pub(crate) fn open(
        topics: &Arc<Topics>,
        shares: &Arc<ShareGroups>,
        schedule: &Arc<Schedule>,
        clock: &Arc<dyn Clock>,
        timer: &Arc<Timer>,
        recovery: &RecoveryReport,
    ) -> Result<(Arc<Self>, Option<Error>)> {
        record_interrupted_first_writes(topics, recovery, |topic| shares.is_share_group(topic));
        let (store, mut loaded) = JobStore::open(topics)?;
        let lost = LostJobs::read(topics.layout(), store.partition().ok())?;
        let context = Arc::new(JobsContext {
            topics: Arc::clone(topics),
            shares: Arc::clone(shares),
            schedule: Arc::clone(schedule),
            clock: Arc::clone(clock),
            timer: Arc::clone(timer),
            searches: Offload::new(timer, clock),
            store,
            #[cfg(feature = "cron")]
            opened_at: clock.now(),
            #[cfg(feature = "cron")]
            declaration_waits: Default::default(),
            boot: boot_of(&**clock),
            lost,
            uncommitted_sends: Ranked::default(),
            closed: AtomicBool::new(false),
        });
        if let Ok(store) = context.store.partition() {
            context.record_if_reset(store)?;
        }
        let jobs =
            Arc::new(Jobs { context, trackers: Ranked::default(), outcome_reclaimer: OutcomeReclaimer::default() });
        let weak: Weak<Jobs> = Arc::downgrade(&jobs);
        shares.set_queue_observer(weak.clone());
        let _ = topics.layout().deletion_observer.set(weak.clone());
        schedule.set_observer(weak);
        let mut indexed = topics.all();
        indexed.retain(|topic| loaded.queues.get(&topic.id()).is_some_and(|stored| stored.state.is_index_declared()));
        let indexed: Vec<_> = indexed.iter().map(|topic| (Arc::clone(topic.name()), topic.id())).collect();
        // After an error, each queue tries on its own, and reports it.
        let scheduled = (!indexed.is_empty()).then(|| ScheduledJobs::read(schedule, indexed).ok()).flatten();
        for topic in topics.all() {
            jobs.stop_deliveries_if_not_loaded(&topic);
            // Each queue stores that it has lost outcomes, so that it no longer depends on the record of losses.
            let is_affected = jobs.check_loaded().is_ok()
                && 0 < jobs.context.lost.lost_before(topic.name())
                && shares.is_share_group(topic.name());
            if let Some(stored) =
                loaded.queues.remove(&topic.id()).or_else(|| is_affected.then(|| StoredQueue::new(topic.id())))
            {
                let tracker = Tracker::new(&jobs.context, &topic, stored);
                jobs.trackers.write().insert(topic.id(), Arc::clone(&tracker));
                tracker.recover(scheduled.as_ref())?;
            }
        }
        // A topic that is unreadable, or whose files are all missing, was not deleted.
        let consumed = shares.consumed_topic_ids();
        let is_deleted =
            |queue: &_| topics.are_all_readable() && consumed.as_ref().is_ok_and(|ids| !ids.contains(queue));
        for (queue, mut stored) in loaded.queues.into_iter().filter(|(queue, _)| is_deleted(queue)) {
            let mut keys = if stored.state.is_empty() { Vec::new() } else { stored.state.delete() };
            keys.extend(stored.recurring.keys().map(|name| StoredKey::Recurring(name)));
            let _ = jobs.context.store.delete(queue, &keys, clock.now()); // the next open tries again
        }
        let load_error = jobs.check_loaded().err();
        if let Some(error) = &load_error {
            tracing::error!("no queue delivers jobs until the stored job state is put back or repaired: {error}");
        }
        Ok((jobs, load_error))
    }

    /// Fails if the stored state of jobs could not be loaded.
    pub(crate) fn check_loaded(&self) -> Result<()> {
        self.context.store.check_loaded()
    }

    /// Makes the deliveries of the queue with this topic fail if the stored state could not be loaded. That includes a new queue,
    /// because its dead jobs could not be recorded, and would later count as done.
    pub(crate) fn stop_deliveries_if_not_loaded(&self, topic: &Topic) {
        if let Err(error) = self.check_loaded()
            && topic.config().get_retention_share_hold()
        {
            self.context.shares.queue_controls(topic).set_unavailable(error);
        }
    }

    /// Returns the tracker of the queue `name`.
    ///
    /// # Errors
    ///
    /// `UnknownTopicOrPartition` if the queue's topic was deleted, `Closed`, and the error of a store that is not loaded.
    pub(crate) fn tracker(&self, name: &str) -> Result<Arc<Tracker>> {
        let tracker = self.tracker_for_push(name)?;
        self.check_loaded().map(|()| tracker)
    }

    /// Returns the tracker of the queue `name` even if the store is not loaded, because a plain push does not need it.
    pub(crate) fn tracker_for_push(&self, name: &str) -> Result<Arc<Tracker>> {
        self.context.check_open()?;
        Ok(self.tracker_for(&*self.context.topics.get(name)?))
    }

    fn tracker_for(&self, topic: &Topic) -> Arc<Tracker> {
        self.existing_tracker(topic.id()).unwrap_or_else(|| {
            let create = || Tracker::new(&self.context, topic, StoredQueue::new(topic.id()));
            Arc::clone(self.trackers.write().entry(topic.id()).or_insert_with(create))
        })
    }

    fn existing_tracker(&self, topic_id: Uuid) -> Option<Arc<Tracker>> {
        self.trackers.read().get(&topic_id).cloned()
    }

    fn all_trackers(&self) -> Vec<Arc<Tracker>> {
        let mut trackers: Vec<_> = self.trackers.read().values().cloned().collect();
        trackers.shared_sort_by(|a, b| a.name().cmp(b.name())); // so that simulations are repeatable
        trackers
    }

    /// Returns why the next job of the queue `name` is not running, if there is such a queue and a job waits.
    pub(crate) fn why_waiting(&self, name: &str) -> Option<Wait> {
        let topic = self.context.topics.get(name).ok().filter(|topic| topic.config().get_retention_share_hold())?;
        self.tracker_for(&topic).why_waiting(None).ok()?
    }

    /// Durably pauses every queue, and returns their names.
    pub(crate) fn pause_all(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for topic in self.context.topics.matching(&|_| true)? {
            if let Some(tracker) = self.tracker_of_topic(topic.name())?.filter(|it| it.topic_id() == topic.id()) {
                tracker.set_paused(true)?;
                names.push(topic.name().to_string());
            }
        }
        Ok(names)
    }

    /// Returns the tracker of a queue, unless the queue was deleted.
    pub(crate) fn tracker_of_controls(&self, queue: &QueueControls) -> Option<Arc<Tracker>> {
        self.existing_tracker(queue.topic_id()).or_else(|| {
            let topic = self.context.topics.get(queue.name()).ok().filter(|topic| topic.id() == queue.topic_id())?;
            Some(self.tracker_for(&topic))
        })
    }

    /// Returns the tracker of the queue whose jobs the topic `name` stores, if there is such a queue. Fails if that is unknown,
    /// or if the queue's stored state is not loaded.
    pub(crate) fn tracker_of_topic(&self, name: &str) -> Result<Option<Arc<Tracker>>> {
        let (queue, _) = Priority::split_topic(name);
        let Some(topic) = self.context.topics.find(queue)? else { return Ok(None) };
        let is_queue = self.existing_tracker(topic.id()).is_some()
            || topic.config().get_retention_share_hold() && self.context.shares.has_share_group(queue)?;
        is_queue.then(|| self.check_loaded().map(|()| self.tracker_for(&topic))).transpose()
    }

    /// Returns the topic of the queue whose jobs `partition` stores. The queue's group may be deleted or unavailable.
    fn queue_of(&self, partition: &Partition) -> Result<Option<Arc<Topic>>> {
        let (shares, (queue, _)) = (&self.context.shares, Priority::split_topic(partition.name().topic()));
        let is_queue = |topic: &Arc<Topic>| {
            self.existing_tracker(topic.id()).is_some()
                || topic.config().get_retention_share_hold()
                    && (shares.has_ever_had_queue(queue) || shares.has_share_group(queue).is_err())
        };
        Ok(self.context.topics.find(queue)?.filter(is_queue).filter(|_| partition.check_exists().is_ok()))
    }

    /// Schedules a record for any topic, like [`Schedule::add`].
    pub(crate) fn schedule(
        &self,
        record: &ProducerRecord<'_>,
        partition: Option<i32>,
        at: Timestamp,
        stamp: Option<BatchStamp>,
    ) -> Result<ScheduleAck> {
        let reserves_job_headers = |topic: Arc<Topic>| topic.config().reserves_job_headers();
        if record.has_job_headers() && self.context.topics.get(record.get_topic()).is_ok_and(reserves_job_headers) {
            return self.schedule(&record.without_job_headers(), partition, at, stamp);
        }
        let entry = self.context.schedule.prepare(record, partition, at, stamp)?;
        match self.tracker_of_topic(record.get_topic()) {
            Ok(Some(tracker)) => tracker.schedule_record(entry),
            // A queue whose state is not loaded has no index to update. The open that loads it finds the record.
            Ok(None) | Err(_) => self.context.schedule.add(entry),
        }
    }

    /// Cancels a scheduled record of any topic, like [`Schedule::cancel`].
    pub(crate) fn cancel_scheduled(&self, id: ScheduledId) -> Result<bool> {
        // A cancelled job needs an outcome, or it would count as done once the schedule has deleted it.
        match self.context.schedule.target_of(id)? {
            Some(topic) if self.tracker_of_topic(&topic)?.is_some_and(|tracker| tracker.has_left_schedule(id)) => {
                return Ok(false);
            }
            Some(_) => {}
            None if self.all_trackers().iter().any(|tracker| tracker.has_received(id)) => return Ok(false),
            None => self.check_loaded()?,
        }
        let is_cancelled = self.context.schedule.cancel(id)?;
        if is_cancelled {
            self.all_trackers().iter().try_for_each(|tracker| tracker.on_schedule_cancelled(id))?;
        }
        Ok(is_cancelled)
    }

    /// Stores that a queue loses jobs if the topic `name` has one of its priorities, so that a crash during the deletion cannot
    /// hide that. If the store cannot take it, the record of losses does.
    pub(crate) fn before_topic_deletion(&self, name: &str) -> Result<()> {
        if Priority::split_topic(name).1 != Priority::Normal
            && self.context.topics.get(name).is_ok()
            && let Ok(Some(tracker)) = self.tracker_of_topic(name)
        {
            tracker.on_priority_lost()?;
        }
        Ok(())
    }

    /// Updates the trackers after an attempt to delete the topic `name`. The caller must not hold a lock.
    pub(crate) fn on_topic_deleted(&self, name: &str, has_existed: bool) -> Result<()> {
        let ((queue, _), mut result) = (Priority::split_topic(name), Ok(()));
        for tracker in self.all_trackers().iter().filter(|tracker| **tracker.name() == *queue) {
            if tracker.is_deleted() {
                self.trackers.write().remove(&tracker.topic_id());
                tracker.delete_state();
            } else if queue != name && has_existed {
                // The rebuild frees the keys of the lost jobs before the deletion returns.
                result = tracker
                    .on_priority_lost()
                    .and(tracker.truncate_to_log_ends())
                    .and(tracker.on_delivery_state_reset());
            }
        }
        ignore_permanent_error(result) // a store that has failed takes no further jobs
    }

    #[cfg(feature = "cron")]
    pub(crate) fn declaration_waits(&self) -> &super::recurring::DeclarationWaits {
        &self.context.declaration_waits
    }

    /// Ends the wait of missed runs for their declaration if a worker has found `queue` empty. Returns whether it has ended one.
    #[cfg(feature = "cron")]
    pub(crate) fn push_missed_runs_for_worker(&self, queue: &str) -> bool {
        self.declaration_waits().delays_worker(queue) && self.tracker(queue).map(|it| it.push_missed_runs()).is_ok()
    }

    /// Stops the background work, and fails all waits for jobs.
    pub(crate) fn close(&self) {
        // A short worker that declares nothing would otherwise never get its missed runs.
        #[cfg(feature = "cron")]
        self.all_trackers().iter().for_each(|tracker| _ = self.push_missed_runs_for_worker(tracker.name()));
        self.context.closed.store(true, Ordering::Release);
        self.context.searches.close();
        for tracker in self.all_trackers() {
            tracker.close();
        }
    }
}

impl QueueObserver for Jobs {
    fn admit(&self, share: &SharePartition, record: &Record<'_>) -> Admission {
        let Some((queue, at)) = share.queue_location(record.offset()) else { return Admission::Deliver };
        self.existing_tracker(queue.topic_id()).map_or(Admission::Deliver, |tracker| tracker.admit(share, at, record))
    }

    fn on_events(&self, queue: &QueueControls) {
        if let Some(tracker) = self.tracker_of_controls(queue) {
            tracker.on_events();
        }
    }

    fn before_accept(&self, queue: &QueueControls, first: JobLocation, last: Offset) -> Result<Option<PendingWrite>> {
        self.existing_tracker(queue.topic_id()).map_or(Ok(None), |tracker| tracker.before_accept(first, last))
    }

    fn on_delivery_state_reset(&self, queue: &QueueControls) -> Result<()> {
        self.tracker_of_controls(queue).map_or(Ok(()), |tracker| tracker.on_delivery_state_reset())
    }

    fn reclaim_scheduled_jobs(
        &self,
        urgency: SpaceReclaimUrgency,
        is_included: &dyn Fn(&Log) -> bool,
    ) -> (u64, Result<()>) {
        self.context.schedule.reclaim(urgency, is_included)
    }

    fn give_up_outcomes(&self, scope: OutcomeScope, wanted_bytes: &dyn Fn() -> u64) -> Result<bool> {
        self.context.check_open()?;
        self.outcome_reclaimer.give_up(&self.context, &self.all_trackers(), scope, wanted_bytes)
    }

    fn record_death(&self, queue: &QueueControls, job: DeadJob<'_>) -> Result<DeathRecord> {
        self.check_loaded()?;
        self.tracker_of_controls(queue).map_or(Ok(DeathRecord::default()), |tracker| tracker.record_death(&job))
    }
}

impl DeletionObserver for Jobs {
    fn before_deletion(&self, partition: &Partition, end: Offset) -> Result<()> {
        self.queue_of(partition)?.map_or(Ok(()), |queue| self.tracker_for(&queue).before_skip(partition, end))
    }

    fn before_reclaim(&self, partition: &Partition, is_urgent: bool) -> Result<bool> {
        let Ok(queue) = self.queue_of(partition) else { return Ok(is_urgent) };
        let Some(queue) = queue else { return Ok(true) };
        if self.check_loaded().is_err() {
            return Ok(is_urgent); // a finished record may be all that keeps the schedule from sending its job again
        }
        let needs_tracker = self.context.shares.job_limits(queue.name()).skips_aborted_jobs
            || may_have_lost_jobs(&self.context.topics.restores, queue.name());
        let tracker = if needs_tracker { Some(self.tracker_for(&queue)) } else { self.existing_tracker(queue.id()) };
        tracker.map_or(Ok(true), |tracker| tracker.before_reclaim(partition, is_urgent))
    }
}

impl ScheduleObserver for Jobs {
    fn before_send(&self, topic: &str, id: ScheduledId) -> Result<SendDecision> {
        Ok(self.tracker_of_topic(topic)?.map_or(SendDecision::Send, |tracker| tracker.before_scheduled_send(id)))
    }

    fn on_sent(&self, partition: &Arc<Partition>, base_offset: Offset, ids: &[ScheduledId]) {
        // `before_send` has succeeded, so the lookup does too.
        if let Ok(Some(tracker)) = self.tracker_of_topic(partition.name().topic()) {
            tracker.on_scheduled_sent(partition, base_offset, ids);
        }
    }

    fn is_cancelled(&self, topic: &str, id: ScheduledId, has_marker: bool) -> bool {
        self.tracker_of_topic(topic)
            .is_ok_and(|tracker| tracker.map_or(has_marker, |it| it.is_scheduled_job_cancelled(id)))
    }

    fn release_sent_records(&self) {
        let _released = std::mem::take(&mut *self.context.uncommitted_sends.lock());
    }

    fn on_rejected(&self, topic: &str, id: ScheduledId) -> Result<()> {
        self.tracker_of_topic(topic)?.map_or(Ok(()), |tracker| tracker.on_rejected(id))
    }

    fn on_records_lost(&self, slot: &Partition) -> Result<()> {
        self.context.lost.add_scheduled(self.context.topics.layout(), slot)?;
        for tracker in self.all_trackers() {
            let _ = tracker.on_jobs_lost();
        }
        Ok(())
    }
}

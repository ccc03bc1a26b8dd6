//! The switches and the event list that the share-partitions of a queue share with the jobs layer.

use std::ops::Range;

use uuid::Uuid;

use super::{JobLocation, KeySlots, Priority, QueueObserver};
use crate::collections::HashMap;
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, LeafMutex, LockRank, Mutex, OnceLock, Ordering, Ranked, RankedGuard, Weak};
use crate::topic::{Partition, Topic, Topics};
use crate::types::Offset;

/// The in-memory state of one queue. A queue that is deleted and created again gets a new one.
#[derive(Debug, Default)]
pub(crate) struct QueueControls {
    name: Arc<str>,
    topic_id: Uuid,
    observer: Arc<OnceLock<Weak<dyn QueueObserver>>>,
    /// Whether no record may be acquired. A stale `false` lets one job start concurrently with the pause.
    is_paused: AtomicBool,
    /// Why the queue's cancellations and pause are unknown. `is_paused` is set too, so that other queues pay for no check.
    unavailable: OnceLock<Error>,
    /// Whether records with job headers pass [`QueueObserver::admit`]. It is read under a `reader` lock, and never
    /// cleared.
    inspects_jobs: AtomicBool,
    /// Whether finished records are reported. It is read under a `state` lock. A caller that sets it and then reads a
    /// record's state therefore either sees the record finished, or gets its event.
    reports_finished: AtomicBool,
    /// Whether a topic for high or low priority exists. It is set before a record can be acquired from that topic.
    has_priority_topics: AtomicBool,
    /// Held from counting the running jobs of a key in all levels until the acquisition.
    key_admission: Ranked<Mutex<KeySlots>, { LockRank::KeyAdmission as u8 }>,
    events: LeafMutex<Vec<QueueEvent>>,
}

/// A change in a share-partition of a queue. `handlers` are the offsets whose handlers still run although their deliveries have ended.
#[derive(Debug)]
pub(crate) enum QueueEvent {
    /// The records from `first` to the offset `last` are not delivered again.
    Ended { first: JobLocation, last: Offset, end: RecordEnd, handlers: Vec<Offset> },
    /// These unfinished records were deleted, purged or skipped by a reset.
    Skipped { partition: JobLocation, ranges: Vec<Range<Offset>>, handlers: Vec<Offset> },
    /// A handler has returned after its delivery had ended.
    HandlerReturned(JobLocation),
    /// The delivery state was reset, and delivers nothing until the jobs layer has reviewed it.
    Reset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordEnd {
    Accepted,
    /// The records wait for their dead letters, and are archived then.
    Rejected,
    Archived,
}

impl QueueControls {
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the id of the queue's own topic.
    pub(crate) fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    pub(in crate::share) fn observer(&self) -> Option<Arc<dyn QueueObserver>> {
        self.observer.get()?.upgrade()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Acquire)
    }

    /// Pauses or resumes deliveries. After resuming, the caller must wake the group's members.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused || self.unavailable.get().is_some(), Ordering::Release);
    }

    /// Makes acquisitions and resets fail with `error` until the next open.
    pub(crate) fn set_unavailable(&self, error: Error) {
        self.unavailable.get_or_init(|| error);
        self.set_paused(true);
    }

    pub(in crate::share) fn check_available(&self) -> Result<()> {
        self.unavailable.get().cloned().map_or(Ok(()), Err)
    }

    pub(in crate::share) fn inspects_jobs(&self) -> bool {
        self.inspects_jobs.load(Ordering::Acquire)
    }

    pub(in crate::share) fn start_inspecting_jobs(&self) {
        self.inspects_jobs.store(true, Ordering::Release);
    }

    pub(crate) fn reports_finished(&self) -> bool {
        self.reports_finished.load(Ordering::Acquire)
    }

    pub(crate) fn set_reports_finished(&self, reports: bool) {
        self.reports_finished.store(reports, Ordering::Release);
    }

    /// Serializes acquisitions across the priority levels. Returns `None` if the queue has only one level.
    pub(in crate::share) fn lock_key_admission(&self) -> Option<RankedGuard<'_, KeySlots>> {
        self.has_priority_topics.load(Ordering::Acquire).then(|| self.key_admission.lock())
    }

    pub(in crate::share) fn push_event(&self, event: QueueEvent) {
        self.events.lock().push(event);
    }

    /// Removes and returns the events since the last call, oldest first.
    pub(crate) fn take_events(&self) -> Vec<QueueEvent> {
        std::mem::take(&mut self.events.lock())
    }

    /// Calls the observer if there are events. The caller must not hold a lock.
    pub(in crate::share) fn dispatch_events(&self) {
        let has_events = !self.events.lock().is_empty();
        if let Some(observer) = self.observer().filter(|_| has_events) {
            observer.on_events(self);
        }
    }
}

/// The queue and the priority level that a share-partition belongs to.
#[derive(Debug)]
pub(in crate::share) struct QueueLink {
    pub(in crate::share) controls: Arc<QueueControls>,
    priority: Priority,
    partition: i32,
}

impl QueueLink {
    pub(in crate::share) fn location(&self, offset: Offset) -> JobLocation {
        JobLocation { priority: self.priority, partition: self.partition, offset }
    }
}

/// The controls of all queues, by the id of the queue's own topic.
#[derive(Debug, Default)]
pub(in crate::share) struct QueueRegistry {
    observer: Arc<OnceLock<Weak<dyn QueueObserver>>>,
    by_topic_id: LeafMutex<HashMap<Uuid, Arc<QueueControls>>>,
}

impl QueueRegistry {
    pub(in crate::share) fn set_observer(&self, observer: Weak<dyn QueueObserver>) {
        let _ = self.observer.set(observer); // a broker has one jobs layer
    }

    pub(in crate::share) fn observer(&self) -> Option<Arc<dyn QueueObserver>> {
        self.observer.get()?.upgrade()
    }

    /// Returns the controls of the queue whose own topic is `topic`.
    pub(in crate::share) fn controls(&self, topic: &Topic) -> Arc<QueueControls> {
        let create = || {
            Arc::new(QueueControls {
                name: Arc::clone(topic.name()),
                topic_id: topic.id(),
                observer: Arc::clone(&self.observer),
                ..QueueControls::default()
            })
        };
        Arc::clone(self.by_topic_id.lock().entry(topic.id()).or_insert_with(create))
    }

    /// Returns the link for a share-partition of `group`, if `partition` belongs to a queue with the group's name.
    pub(in crate::share) fn link(&self, topics: &Topics, group: &str, partition: &Partition) -> Option<QueueLink> {
        let (queue, priority) = Priority::split_topic(partition.name().topic());
        let controls = self.controls(&*topics.get(queue).ok().filter(|_| queue == group)?);
        controls.has_priority_topics.fetch_or(priority != Priority::Normal, Ordering::AcqRel);
        Some(QueueLink { controls, priority, partition: partition.name().partition() })
    }

    /// Forgets the controls of the queues with this name that were deleted.
    pub(in crate::share) fn remove_deleted(&self, topics: &Topics, name: &str) {
        let mut by_topic_id = self.by_topic_id.lock();
        let current = topics.get(name).ok().map(|topic| topic.id());
        by_topic_id.retain(|id, controls| *controls.name != *name || Some(*id) == current);
    }
}

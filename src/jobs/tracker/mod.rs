//! The driver of a queue's [state machine](super::state) in a broker. It reads, appends, syncs and wakes, and decides nothing.
//!
//! The machine is behind one mutex, under which its changes are appended, so that the store has them in order. Only rare steps, such as the scan
//! for the index, sync under it. [`LockRank`] has the order of the locks. No task is woken while it is held.

mod blocking;
mod cancel;
mod delivery;
#[cfg(feature = "kafka")]
mod export;
mod giving_up;
mod index;
mod locked;
mod lookup;
mod maintenance;
mod purge;
mod push;
mod relocation;
mod run_now;
mod view;
mod waiting;

use std::fmt;
use std::time::Duration;

use uuid::Uuid;

pub(super) use self::locked::Wakeups;
use self::locked::{Backlog, Locked};
pub(crate) use self::push::NewJob;
pub(crate) use self::relocation::RedriveDecision;
use super::id::QueueTag;
#[cfg(feature = "cron")]
use super::recurring::Entry as RecurringEntry;
use super::registry::JobsContext;
use super::state::QueueState;
use super::store::StoredQueue;
use crate::collections::SortedMap;
use crate::error::{Error, Result};
use crate::share::{JobLimits, QueueControls};
use crate::sync::{Arc, AtomicI64, AtomicUsize, LockRank, Mutex, Ranked, Weak};
use crate::topic::Topic;

/// Without the feature `cron`, stored entries do not run. Their names are kept, so that they are deleted with the queue.
#[cfg(not(feature = "cron"))]
type RecurringEntry = ();

/// The job state of one queue.
pub(crate) struct Tracker {
    this: Weak<Tracker>,
    pub(super) context: Arc<JobsContext>,
    controls: Arc<QueueControls>,
    state: Ranked<Mutex<(QueueState, Backlog)>, { LockRank::Tracker as u8 }>,
    /// Held while an entry is changed or pushes its jobs, including the syncs.
    /// A thread must wake no task while it holds this lock.
    pub(super) recurring: Ranked<Mutex<SortedMap<String, RecurringEntry>>, { LockRank::Recurring as u8 }>,
    /// The highest sequence number in a key header.
    last_key_sequence: AtomicI64,
    /// Chooses the partition of jobs without a key.
    next_partition: AtomicUsize,
}

/// Leaves out the state, which can have millions of entries.
impl fmt::Debug for Tracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracker").field("queue", self.name()).finish_non_exhaustive()
    }
}

impl Tracker {
    pub(super) fn new(context: &Arc<JobsContext>, topic: &Topic, stored: StoredQueue) -> Arc<Self> {
        let (controls, mut state) = (context.shares.queue_controls(topic), stored.state);
        state.forget_before(context.lost.lost_before(topic.name()));
        state.on_durable(context.store.durable_end());
        controls.set_paused(state.is_paused());
        let tracker = Arc::new_cyclic(|this| Tracker {
            this: Weak::clone(this),
            context: Arc::clone(context),
            recurring: Ranked::new(Mutex::new(load_recurring(topic, stored.recurring))),
            controls,
            state: Ranked::new(Mutex::new((state, Backlog::default()))),
            last_key_sequence: AtomicI64::new(0),
            next_partition: AtomicUsize::new(0),
        });
        let task: Weak<Tracker> = Arc::downgrade(&tracker);
        context.timer.add(task);
        tracker
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        self.controls.name()
    }

    pub(crate) fn topic_id(&self) -> Uuid {
        self.controls.topic_id()
    }

    fn tag(&self) -> QueueTag {
        QueueTag::of(self.topic_id())
    }

    pub(crate) fn limits(&self) -> JobLimits {
        self.context.shares.job_limits(self.name())
    }

    /// Returns the queue's own topic. Fails if the broker is closed, or if the queue was deleted.
    pub(super) fn topic(&self) -> Result<Arc<Topic>> {
        self.context.check_open()?;
        let deleted = || Error::unknown_topic(self.name());
        Some(self.context.topics.get(self.name())?).filter(|topic| topic.id() == self.topic_id()).ok_or_else(deleted)
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.topic().is_err_and(|error| error.is_unknown_topic())
    }

    /// Makes the timer run this tracker's maintenance after `delay` at the latest.
    pub(super) fn schedule_maintenance(&self, delay: Duration) {
        self.context.timer.wake_at(self, self.context.clock.instant() + delay);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.controls.is_paused()
    }

    /// Pauses or resumes the queue. The change is durable on return.
    pub(crate) fn set_paused(&self, is_paused: bool) -> Result<()> {
        if !is_paused && !self.is_paused() && !self.context.store.exists() {
            return Ok(());
        }
        self.context.store.create()?;
        {
            let mut locked = self.lock();
            let change = locked.set_paused(is_paused);
            locked.commit([change])?;
            self.controls.set_paused(is_paused);
            self.context.shares.wake_workers(self.name(), &mut locked.wakeups.shares);
        }
        self.context.store.sync()
    }
}

#[cfg(feature = "cron")]
fn load_recurring(topic: &Topic, stored: SortedMap<String, Vec<u8>>) -> SortedMap<String, RecurringEntry> {
    let load = |(name, bytes): (String, Vec<u8>)| Some((name.clone(), RecurringEntry::load(topic, &name, &bytes)?));
    stored.into_iter().filter_map(load).collect()
}

#[cfg(not(feature = "cron"))]
fn load_recurring(topic: &Topic, stored: SortedMap<String, Vec<u8>>) -> SortedMap<String, RecurringEntry> {
    if !stored.is_empty() {
        tracing::warn!(queue = &**topic.name(), "recurring jobs do not run, because thalweg lacks the feature `cron`");
    }
    stored.into_keys().map(|name| (name, ())).collect()
}

/// Keeps an error only if a retry can succeed.
pub(super) fn ignore_permanent_error(result: Result<()>) -> Result<()> {
    result.or_else(|error| if error.is_retriable() { Err(error) } else { Ok(()) })
}

//! The job state of one queue.
//!
//! All of it is behind one mutex. Lock order: a share-partition's `reader` and the recurring jobs come before that mutex,
//! and all other locks of share groups and the schedule after it. No task is woken while it is held. Its guard,
//! [`Locked`], collects the wake-ups instead.
//!
//! - [`lookup`] finds a job and determines its status.
//! - [`push`] adds jobs, and [`relocation`] follows them from the schedule or the dead-letter topic into the queue.
//! - [`cancel`] cancels and replaces jobs, and [`delivery`] records what happens to those that are delivered.
//! - [`index`] builds the index of keys and of jobs that have moved.
//! - [`maintenance`] recovers the state, and expires it on a timer.

mod blocking;
mod cancel;
mod delivery;
#[cfg(feature = "kafka")]
mod export;
mod index;
mod listing;
mod lookup;
mod maintenance;
mod push;
mod relocation;
mod view;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use uuid::Uuid;

use self::index::JobIndex;
pub(crate) use self::listing::ListedJob;
pub(crate) use self::push::NewJob;
pub(crate) use self::relocation::{RedriveDecision, RedriveTicket};
use super::headers::JobKey;
use super::id::{JobId, QueueTag};
use super::keys::KeyTable;
#[cfg(feature = "cron")]
use super::recurring::Entry as RecurringEntry;
use super::registry::JobsContext;
use super::store::record::{Outcome, OutcomeKind, QueueRecord, StoredKey, StoredValue};
use super::store::{BATCH_BYTES, OutcomeEntry, StoredQueue};
use super::turns::KeyTurns;
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind, Result};
use crate::share::{DeferredWakeups, JobLimits, JobLocation, QueueControls};
use crate::sync::{Arc, AtomicI64, AtomicUsize, Mutex, MutexGuard, Weak};
use crate::topic::{Partition, Topic};
use crate::types::{Offset, Timestamp};
use crate::wait::Waiter;

/// Without the feature `cron`, stored entries do not run. Their names are kept, so that they are deleted with the queue.
#[cfg(not(feature = "cron"))]
type RecurringEntry = ();

/// The job state of one queue.
pub(crate) struct Tracker {
    context: Arc<JobsContext>,
    controls: Arc<QueueControls>,
    state: Mutex<TrackerState>,
    /// Held while an entry is changed or pushes its jobs, including the syncs.
    recurring: Mutex<BTreeMap<String, RecurringEntry>>,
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

struct TrackerState {
    /// The queue's record, which may be newer than the stored one.
    record: QueueRecord,
    is_record_unwritten: bool,
    /// Whether the queue maintains its expiry mark. A queue that no caller asks about stores nothing.
    expires_outcomes: bool,
    outcomes: BTreeMap<JobId, OutcomeEntry>,
    /// `None` until a job has a key, or the id of a job that has moved is needed.
    index: Option<JobIndex>,
    is_index_stale: bool,
    /// The number of redriven jobs whose records may not be visible yet. The index is not rebuilt meanwhile.
    redrives_in_progress: usize,
    keys: KeyTable,
    turns: KeyTurns,
    /// The highest sequence number of a job that was given a key.
    last_assigned_sequence: i64,
    /// The cancelled jobs that the timer has not checked yet, oldest first.
    recent_cancellations: VecDeque<JobId>,
    /// The unfinished records whose end must update this state.
    watched: BTreeMap<JobLocation, WatchedJob>,
    waiters: HashMap<JobId, Vec<Arc<Waiter>>>,
    /// The progress of running jobs, with the id of the delivery that has set it.
    progress: HashMap<JobId, (u64, String)>,
    /// The job whose death was recorded last. Its dead letter may need many attempts, which must not repeat the record.
    last_death: Option<(JobId, JobLocation)>,
    outcomes_checked_at: Timestamp,
    windows_checked_at: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct WatchedJob {
    id: JobId,
    key: Option<JobKey>,
}

/// The locked state of a tracker. The fields are dropped in order, so the wake-ups run after the unlock.
struct Locked<'a> {
    tracker: &'a Tracker,
    state: MutexGuard<'a, TrackerState>,
    wakeups: Wakeups,
}

/// Wake-ups that run when this value is dropped.
#[derive(Default)]
pub(super) struct Wakeups {
    shares: DeferredWakeups,
    partitions: Vec<Arc<Partition>>,
    waiters: Vec<Arc<Waiter>>,
}

impl Wakeups {
    /// Defers waking the waiters of a partition that was appended to.
    pub(super) fn wake_partition(&mut self, partition: &Arc<Partition>) {
        if !self.partitions.iter().any(|other| Arc::ptr_eq(other, partition)) {
            self.partitions.push(Arc::clone(partition));
        }
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        for partition in &self.partitions {
            partition.wake_waiters();
        }
        for waiter in &self.waiters {
            waiter.wake_catching_panic();
        }
    }
}

impl Tracker {
    pub(super) fn new(context: &Arc<JobsContext>, topic: &Topic, stored: StoredQueue) -> Arc<Self> {
        let controls = context.shares.queue_controls(topic);
        let mut record = stored.record.unwrap_or_default();
        record.remembered_since = record.remembered_since.max(context.lost.lost_before(topic.name()));
        controls.set_paused(record.is_paused);
        let mut keys = KeyTable::new(QueueTag::of(topic.id()));
        for (hash, holder) in stored.windows {
            keys.insert(hash, holder);
        }
        let state = TrackerState {
            record,
            is_record_unwritten: record != stored.record.unwrap_or_default(),
            expires_outcomes: record.mark.is_some() || !stored.outcomes.is_empty(),
            outcomes: stored.outcomes,
            index: None,
            is_index_stale: false,
            redrives_in_progress: 0,
            keys,
            turns: KeyTurns::default(),
            last_assigned_sequence: 0,
            recent_cancellations: VecDeque::new(),
            watched: BTreeMap::new(),
            waiters: HashMap::default(),
            progress: HashMap::default(),
            last_death: None,
            outcomes_checked_at: Timestamp::MIN,
            windows_checked_at: Timestamp::MIN,
        };
        let tracker = Arc::new(Tracker {
            context: Arc::clone(context),
            recurring: Mutex::new(load_recurring(topic, stored.recurring)),
            controls,
            state: Mutex::new(state),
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

    #[cfg(feature = "cron")]
    pub(super) fn context(&self) -> &JobsContext {
        &self.context
    }

    /// Locks the recurring jobs. The caller must wake no task until it has released them.
    #[cfg(feature = "cron")]
    pub(super) fn lock_recurring(&self) -> MutexGuard<'_, BTreeMap<String, RecurringEntry>> {
        self.recurring.lock()
    }

    pub(crate) fn limits(&self) -> JobLimits {
        self.context.shares.job_limits(self.name())
    }

    /// Returns false in a simulation, where only the calling thread can sync.
    pub(crate) fn has_background_threads(&self) -> bool {
        self.context.timer.has_thread()
    }

    /// Returns the queue's own topic. Fails if the broker is closed, or if the queue was deleted.
    pub(super) fn topic(&self) -> Result<Arc<Topic>> {
        self.context.check_open()?;
        let deleted =
            || Error::new(ErrorKind::UnknownTopicOrPartition { topic: self.name().to_string(), partition: None });
        Some(self.context.topics.get(self.name())?).filter(|topic| topic.id() == self.topic_id()).ok_or_else(deleted)
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.topic().is_err_and(|error| is_missing(&error))
    }

    fn lock(&self) -> Locked<'_> {
        Locked { tracker: self, state: self.state.lock(), wakeups: Wakeups::default() }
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
            locked.write_record(QueueRecord { is_paused, ..locked.state.record })?;
            self.controls.set_paused(is_paused);
            self.context.shares.wake_workers(self.name(), &mut locked.wakeups.shares);
        }
        self.context.store.pending_write()?.wait()
    }
}

#[cfg(feature = "cron")]
fn load_recurring(topic: &Topic, stored: BTreeMap<String, Vec<u8>>) -> BTreeMap<String, RecurringEntry> {
    let load = |(name, bytes): (String, Vec<u8>)| Some((name.clone(), RecurringEntry::load(topic, &name, &bytes)?));
    stored.into_iter().filter_map(load).collect()
}

#[cfg(not(feature = "cron"))]
fn load_recurring(topic: &Topic, stored: BTreeMap<String, Vec<u8>>) -> BTreeMap<String, RecurringEntry> {
    if !stored.is_empty() {
        tracing::warn!(queue = &**topic.name(), "recurring jobs do not run, because thalweg lacks the feature `cron`");
    }
    stored.into_keys().map(|name| (name, ())).collect()
}

pub(super) fn is_missing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. })
}

impl Locked<'_> {
    fn now(&self) -> Timestamp {
        self.tracker.context.clock.now()
    }

    /// Appends records of this queue to the store, and returns the offset of the first.
    fn append(&mut self, records: &[(StoredKey<'_>, Option<StoredValue<'_>>)]) -> Result<Offset> {
        let store = &self.tracker.context.store;
        self.wakeups.wake_partition(store.partition()?);
        store.append(self.tracker.topic_id(), records, self.now())
    }

    /// Appends tombstones for keys of this queue to the store.
    fn delete(&mut self, keys: &[StoredKey<'_>]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let store = &self.tracker.context.store;
        self.wakeups.wake_partition(store.partition()?);
        store.delete(self.tracker.topic_id(), keys, self.now())?;
        let outcome =
            |key: &StoredKey<'_>| if let StoredKey::Outcome(id) = key { self.state.outcomes.get(id) } else { None };
        store.count_deleted(
            keys.iter().map(|key| outcome(key).map_or(BATCH_BYTES.into(), |entry| entry.stored_bytes())).sum(),
        );
        Ok(())
    }

    fn write_record(&mut self, record: QueueRecord) -> Result<()> {
        self.append(&[(StoredKey::Queue, Some(StoredValue::Queue(record)))])?;
        (self.state.record, self.state.is_record_unwritten) = (record, false);
        Ok(())
    }

    /// Appends the outcome of a job, which replaces any earlier one.
    fn write_outcome(&mut self, id: JobId, kind: OutcomeKind, attempts: i16, detail: Option<&[u8]>) -> Result<()> {
        let outcome = Outcome { kind, ended_at: self.now(), attempts, detail };
        let store_offset = self.append(&[(StoredKey::Outcome(id), Some(StoredValue::Outcome(outcome)))])?;
        self.state.outcomes.insert(id, OutcomeEntry::new(outcome, store_offset));
        self.start_expiring_outcomes();
        Ok(())
    }

    fn start_expiring_outcomes(&mut self) {
        if !std::mem::replace(&mut self.state.expires_outcomes, true) {
            self.tracker.schedule_maintenance(Duration::from_secs(1));
        }
    }

    /// Makes finished jobs without an outcome unknown if they are older than `time`, because some of them did not succeed.
    fn forget_jobs_before(&mut self, time: Timestamp) {
        if self.state.record.remembered_since < time {
            (self.state.record.remembered_since, self.state.is_record_unwritten) = (time, true);
            self.tracker.context.record_deletion_without_store(self.tracker.name());
            self.tracker.schedule_maintenance(Duration::ZERO);
        }
    }

    fn wake_waiters_of(&mut self, id: JobId) {
        if !self.state.waiters.is_empty() {
            self.wakeups.waiters.extend(self.state.waiters.remove(&id).unwrap_or_default());
        }
    }

    fn wake_all_waiters(&mut self) {
        self.wakeups.waiters.extend(self.state.waiters.drain().flat_map(|(_, waiters)| waiters));
    }
}

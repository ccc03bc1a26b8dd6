//! Fetch sessions (KIP-227), with which a client names its partitions once and then sends only changes.
//!
//! A session also spares the server from reading idle partitions. A partition that the client has read to its end is
//! *parked*: it waits in the partition's list of waiters, and no fetch visits it until its high watermark advances. All
//! other partitions are *active*. A fetch therefore takes time in proportion to its active partitions.
//!
//! Unlike in Kafka, a session belongs to its connection, so no client can evict the session of another.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Wake, Waker};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use uuid::Uuid;

use crate::collections::SortedMap;
use crate::sync::{AtomicUsize, Mutex, Ordering};
use crate::topic::Partition;
use crate::types::Offset;
use crate::wait::Waiter;

/// Maximum number of sessions of one connection. A consumer uses one.
const MAX_SESSIONS_PER_CONNECTION: usize = 8;

/// An estimate of the memory that a session needs for one partition, apart from the topic's name.
const BYTES_PER_PARTITION: usize = 448;

/// A topic as the client identifies it: by name before `Fetch` version 13, and by id from then on.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct TopicKey {
    pub(super) name: String,
    pub(super) id: Uuid,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PartitionKey {
    pub(super) topic: Arc<TopicKey>,
    pub(super) index: i32,
}

/// A client's request for one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionRequest {
    pub(super) offset: Offset,
    pub(super) max_bytes: usize,
    pub(super) current_leader_epoch: i32,
    pub(super) last_fetched_epoch: i32,
}

/// The offsets that a fetch response reports for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PartitionOffsets {
    pub(super) log_start: Offset,
    pub(super) last_stable: Offset,
    pub(super) high_watermark: Offset,
}

/// The memory that the sessions of all connections share, and the source of their ids.
#[derive(Debug)]
pub(super) struct FetchSessionPool {
    bytes: Arc<Semaphore>,
    sessions_created: AtomicUsize,
}

impl FetchSessionPool {
    pub(super) fn new(bytes: usize) -> Self {
        let bytes = Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)));
        FetchSessionPool { bytes, sessions_created: AtomicUsize::new(0) }
    }

    /// Reserves the memory for `count` partitions, or returns `None` if the pool is exhausted.
    pub(super) fn try_reserve_partitions(&self, count: usize) -> Option<OwnedSemaphorePermit> {
        self.try_reserve(count.saturating_mul(BYTES_PER_PARTITION))
    }

    fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.bytes).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Returns an empty session. Its id is positive, because 0 means "no session".
    pub(super) fn create_session(&self, uses_topic_ids: bool) -> FetchSession {
        let number = self.sessions_created.fetch_add(1, Ordering::Relaxed) % i32::MAX as usize;
        FetchSession {
            id: number as i32 + 1,
            next_epoch: 1,
            uses_topic_ids,
            partitions: HashMap::new(),
            active: ActivePartitions::default(),
            woken: Arc::default(),
        }
    }
}

/// The sessions of one connection, least recently used first. A fetch takes its session out while it runs.
#[derive(Debug, Default)]
pub(super) struct FetchSessions(Mutex<Vec<FetchSession>>);

impl FetchSessions {
    pub(super) fn take(&self, id: i32) -> Option<FetchSession> {
        let mut sessions = self.0.lock();
        let index = sessions.iter().position(|session| session.id == id)?;
        Some(sessions.remove(index))
    }

    /// Stores `session`, and evicts the least recently used session if the connection has too many.
    pub(super) fn put(&self, session: FetchSession) {
        let mut sessions = self.0.lock();
        sessions.push(session);
        let evicted = (MAX_SESSIONS_PER_CONNECTION < sessions.len()).then(|| sessions.remove(0));
        drop(sessions);
        drop(evicted); // This locks the waiters of its partitions.
    }
}

#[derive(Debug)]
pub(super) struct FetchSession {
    id: i32,
    next_epoch: i32,
    uses_topic_ids: bool,
    partitions: HashMap<PartitionKey, SessionPartition>,
    active: ActivePartitions,
    woken: Arc<WokenPartitions>,
}

#[derive(Debug)]
struct SessionPartition {
    request: PartitionRequest,
    /// The offsets in the latest response that included the partition, or `None` if it reported an error.
    reported: Option<PartitionOffsets>,
    state: PartitionState,
    _memory: OwnedSemaphorePermit,
}

#[derive(Debug)]
enum PartitionState {
    /// The partition is at this position of [`ActivePartitions`].
    Active {
        position: u64,
    },
    Parked {
        _registration: Registration,
    },
}

/// The partitions that a fetch must read, in the order in which it reads them.
#[derive(Debug, Default)]
struct ActivePartitions {
    by_position: SortedMap<u64, PartitionKey>,
    next_position: u64,
}

impl ActivePartitions {
    fn push_back(&mut self, key: &PartitionKey) -> PartitionState {
        self.next_position += 1;
        self.by_position.insert(self.next_position, key.clone());
        PartitionState::Active { position: self.next_position }
    }

    fn remove(&mut self, state: &PartitionState) {
        if let PartitionState::Active { position } = state {
            self.by_position.remove(position);
        }
    }

    /// Moves `partition` to the end of the order if it is parked.
    fn activate(&mut self, key: &PartitionKey, partition: &mut SessionPartition) {
        if matches!(partition.state, PartitionState::Parked { .. }) {
            partition.state = self.push_back(key);
        }
    }
}

impl FetchSession {
    pub(super) fn id(&self) -> i32 {
        self.id
    }

    pub(super) fn uses_topic_ids(&self) -> bool {
        self.uses_topic_ids
    }

    pub(super) fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Advances to the next epoch. Returns `false` and changes nothing if `epoch` is not the expected one.
    pub(super) fn try_advance_epoch(&mut self, epoch: i32) -> bool {
        let is_expected = epoch == self.next_epoch;
        if is_expected {
            self.next_epoch = epoch.checked_add(1).unwrap_or(1);
        }
        is_expected
    }

    /// Adds a partition or changes its request. Returns `false` if `pool` has no memory for a new partition.
    pub(super) fn try_update(&mut self, key: PartitionKey, request: PartitionRequest, pool: &FetchSessionPool) -> bool {
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.request = request;
            self.active.activate(&key, partition);
            return true;
        }
        let Some(_memory) = pool.try_reserve(BYTES_PER_PARTITION + key.topic.name.len()) else { return false };
        let state = self.active.push_back(&key);
        self.partitions.insert(key, SessionPartition { request, reported: None, state, _memory });
        true
    }

    pub(super) fn forget(&mut self, key: &PartitionKey) {
        if let Some(partition) = self.partitions.remove(key) {
            self.active.remove(&partition.state);
        }
        if self.partitions.len() < self.partitions.capacity() / 4 {
            self.partitions.shrink_to_fit(); // The pool no longer accounts for the unused capacity.
        }
    }

    /// Activates the parked partitions that have received records, failed or been deleted.
    pub(super) fn activate_woken(&mut self) {
        let woken = std::mem::take(&mut *self.woken.keys.lock());
        for key in woken {
            if let Some(partition) = self.partitions.get_mut(&key) {
                self.active.activate(&key, partition);
            }
        }
    }

    pub(super) fn activate_all(&mut self) {
        self.partitions.iter_mut().for_each(|(key, partition)| self.active.activate(key, partition));
    }

    /// Waits until [`activate_woken`](FetchSession::activate_woken) may have a partition to activate.
    pub(super) async fn woken(&self) {
        self.woken.added.notified().await;
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (&PartitionKey, PartitionRequest)> {
        self.active.by_position.values().filter_map(|key| Some((key, self.partitions.get(key)?.request)))
    }

    /// Records that the response has records or an error for a partition. For fairness, the next fetch reads it last.
    pub(super) fn on_output(&mut self, key: &PartitionKey, offsets: Option<PartitionOffsets>) {
        if let Some(partition) = self.partitions.get_mut(key) {
            partition.reported = offsets;
            self.active.remove(&partition.state);
            partition.state = self.active.push_back(key);
        }
    }

    /// Records that a read of `source` found no records, and parks the partition if the client is at its end. Returns
    /// whether the response must include the partition, because its offsets have changed.
    pub(super) fn on_empty(&mut self, key: &PartitionKey, source: &Arc<Partition>, offsets: PartitionOffsets) -> bool {
        let Some(partition) = self.partitions.get_mut(key) else { return true };
        // A partition with an open transaction stays active, because only the high watermark wakes a parked one.
        let is_at_end =
            offsets.high_watermark <= partition.request.offset && offsets.high_watermark == offsets.last_stable;
        if is_at_end {
            let on_wake = WakePartition { key: key.clone(), woken: Arc::clone(&self.woken) };
            let _registration = Registration::new(source, offsets.high_watermark, on_wake);
            self.active.remove(&partition.state);
            partition.state = PartitionState::Parked { _registration };
        }
        partition.reported.replace(offsets) != Some(offsets)
    }
}

/// The parked partitions of a session that were woken and are not yet active.
#[derive(Debug, Default)]
struct WokenPartitions {
    keys: Mutex<Vec<PartitionKey>>,
    added: Notify,
}

struct WakePartition {
    key: PartitionKey,
    woken: Arc<WokenPartitions>,
}

impl Wake for WakePartition {
    fn wake(self: Arc<Self>) {
        self.woken.keys.lock().push(self.key.clone());
        self.woken.added.notify_one();
    }
}

/// A parked partition's entry in the partition's list of waiters. Dropping it removes the entry.
#[derive(Debug)]
struct Registration {
    partition: Arc<Partition>,
    waiter: Arc<Waiter>,
}

impl Registration {
    /// Arranges for `on_wake` to run once, when the partition advances past `high_watermark` or becomes unusable. It
    /// runs immediately if that has already happened.
    fn new(partition: &Arc<Partition>, high_watermark: Offset, on_wake: WakePartition) -> Self {
        let waiter = Arc::<Waiter>::default();
        waiter.poll(&Waker::from(Arc::new(on_wake)));
        partition.waiters().add(high_watermark.saturating_add(1), &waiter);
        let is_unchanged = partition.high_watermark().is_ok_and(|current| current == high_watermark);
        if !is_unchanged || partition.check_can_receive_records().is_err() {
            waiter.wake();
        }
        Registration { partition: Arc::clone(partition), waiter }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.partition.waiters().remove(&self.waiter);
    }
}
